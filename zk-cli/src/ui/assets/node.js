// One node: its data as text, JSON or hex, its stat and ACL, and the dialogs that change it.

import { api, isOffline, poll } from "./api.js";
import { card, h, href, notice, number, openDialog, render, toggle, visible } from "./dom.js";

/** Longer data is shown in full only on request, because laying it out stalls the page. */
const PREVIEW_CHARS = 65_536;

export function nodePanel({ path, session, signal }) {
  const panel = h("div.stack");
  let node, data, chosen, showAll;

  const load = () => api("node", { path }, { signal }).then((reply) => {
    if (reply.base64 !== node?.base64) data = decode(reply.base64);
    node = reply;
    draw();
  }, (error) => isOffline(error) || render(panel, notice(error.message)));

  function draw() {
    const format = [chosen, "JSON", "Text", "Hex"].find((name) => data[name] !== undefined);
    const text = data[format];
    const truncated = !showAll && text.length > PREVIEW_CHARS;
    const formats = ["Text", "JSON", "Hex"].map((name) =>
      toggle(name, name === format, () => { chosen = name; draw(); }, data[name] === undefined));
    render(panel,
      card("Data", formats,
        text ? h("pre.data", truncated ? text.slice(0, PREVIEW_CHARS) + "…" : text) : h("div.empty", "No data"),
        h("div.foot.row",
          h("span.grow.muted", `${number(data.bytes.length)} B · version ${node.version}`),
          truncated && h("button", { onclick: () => { showAll = true; draw(); } }, "Show all"),
          session.write && [
            h("button", { onclick: () => edit(path, node, data, format, load) }, "Edit"),
            h("button", { onclick: () => create(path) }, "Add child"),
            h("button.bad", { onclick: () => remove(path, node), disabled: path === "/" }, "Delete"),
          ])),
      card("Stat", null, h("dl", node.stat.map(([name, value]) => h("div", h("dt.muted", name), h("dd.mono", value))))),
      card("ACL", h("span.muted", "c create · d delete · r read · w write · a admin"), h("pre", node.acl.join("\n"))));
  }

  poll(2000, signal, load);
  return panel;
}

/** The bytes, and their rendering in each format that applies. */
function decode(base64) {
  const bytes = Uint8Array.from(atob(base64), (c) => c.charCodeAt(0));
  let dump;
  const data = { bytes, get Hex() { return (dump ??= hexDump(bytes)); } };
  try {
    data.Text = new TextDecoder("utf-8", { fatal: true, ignoreBOM: true }).decode(bytes);
    JSON.parse(data.Text);
    data.JSON = indentJson(data.Text);
  } catch {
    // Not UTF-8, or not JSON.
  }
  return data;
}

/** Indents token by token: parsing and printing would round 64-bit numbers and reorder keys. */
function indentJson(text) {
  let depth = 0;
  const newline = (change) => "\n" + "  ".repeat(Math.min((depth += change), 20));
  return text.replace(/"[^"\\]*(?:\\.[^"\\]*)*"|\{\}|\[\]|[{}[\],:]|\s+/g, (token) => {
    if (token === "{" || token === "[") return token + newline(1);
    if (token === "}" || token === "]") return newline(-1) + token;
    if (token === ",") return token + newline(0);
    return token === ":" ? ": " : token.trim();
  });
}

const toHex = (bytes) => Array.from(bytes, (byte) => byte.toString(16).padStart(2, "0")).join(" ");

function fromHex(text) {
  const digits = text.replace(/\s/g, "");
  if (digits.length % 2 || /[^\da-f]/i.test(digits)) throw new Error("Enter pairs of hexadecimal digits.");
  return Uint8Array.from(digits.match(/../g) ?? [], (pair) => parseInt(pair, 16));
}

function hexDump(bytes) {
  const lines = [];
  for (let offset = 0; offset < bytes.length; offset += 16) {
    const row = bytes.subarray(offset, offset + 16);
    const text = String.fromCharCode(...row).replace(/[^ -~]/g, ".");
    lines.push(`${offset.toString(16).padStart(8, "0")}  ${toHex(row).padEnd(47)}  ${text}`);
  }
  return lines.join("\n");
}

const dataField = (value) =>
  Object.assign(h("textarea", { rows: 12, "aria-label": "Data", placeholder: "Data", spellcheck: "false" }), { value });

function edit(path, { version, czxid }, data, format, reload) {
  // A text area would hide control characters and rewrite carriage returns.
  const asHex = format === "Hex" || visible(data.Text) !== data.Text;
  const field = dataField(asHex ? toHex(data.bytes) : data.Text);
  const hint = h("div.muted", `Editing as ${asHex ? "Hex" : format}. Saving requires the node to still have version ${version}.`);
  openDialog(`Edit ${path}`, "Save", [field, hint], async () => {
    if (format === "JSON" && !asHex) JSON.parse(field.value);
    await api("node", { path, version, czxid }, { method: "PUT", body: asHex ? fromHex(field.value) : field.value });
    await reload();
  });
}

function create(parent) {
  const name = h("input", { required: true, placeholder: "Name", "aria-label": "Name" });
  const field = dataField("");
  const hint = h("div.muted", "The node is persistent and gets the ACL of its parent.");
  openDialog(`Add a child to ${parent}`, "Create", [name, field, hint], async () => {
    const path = `${parent === "/" ? "" : parent}/${name.value}`;
    await api("node", { path }, { method: "POST", body: field.value });
    location.hash = href("tree", path);
  });
}

function remove(path, { version, czxid }) {
  const warning = h("div", "This cannot be undone. Deleting a lock or election node revokes it from its owner.");
  openDialog(`Delete ${path}?`, "Delete node", warning, async () => {
    await api("node", { path, version, czxid }, { method: "DELETE" });
    location.hash = href("tree", path.slice(0, path.lastIndexOf("/")));
  });
}
