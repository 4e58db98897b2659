// Draining and restoring a Dubbo provider.

import { api } from "./api.js";
import { action, badge, card, h, keyed, notice, openDialog, render, table } from "./dom.js";

const DRAINABLE = ["provider", "tagged", "excluded", "unlisted", "unresolved"];

/** Keeps the dialog open if a change was made with notes that the user has not seen. */
function reportNotes({ notes }, seen = []) {
  const unseen = notes.filter((note) => !seen.includes(note));
  if (unseen.length) throw new Error(`Done, with an exception. ${unseen.join(" ")}`);
}

function drain(path, address) {
  const findings = h("div.stack", h("div.muted", "Checking the effect…"));
  // Only a warning that the dialog has shown is confirmed.
  let force = false;
  let seen = [];
  // `reported` is an error that the dialog shows already.
  const preview = (reported) => api("providers/drain", { path, address }).then(({ rules, warnings, notes, caveat }) => {
    force = warnings.length > 0;
    seen = notes;
    dialog.classList.toggle("danger", force);
    render(findings,
      force && notice(`${warnings.join(" ")} Calls may fail if you drain it.`),
      [...notes, caveat].map((note) => notice(note, "warn")),
      rules.length > 0 && h("div.muted", "Adds conditions to these rules, and keeps their others:", rules.map((rule) => h("div.mono.wrap", rule))));
  }, (error) => render(findings, error.message !== reported?.message && notice(error.message)));
  const effect = h("div", "Consumers that read the rule stop sending calls for this service to this address until you restore it, "
    + "even if the provider restarts. Calls in progress finish.");
  const dialog = openDialog(`Drain ${address}?`, "Drain provider", [effect, findings],
    () => api("providers/drain", { path, address, force }, { method: "POST" }).then((reply) => reportNotes(reply, seen), async (error) => {
      await preview(error);
      throw error;
    }));
  preview();
}

const restoreAction = (path, address) => keyed("drain", action("Restore", () =>
  openDialog(`Restore ${address}?`, "Restore provider", h("div", "This removes the conditions that drain it, so consumers can call it again."),
    () => api("providers/restore", { path, address }, { method: "POST" }).then(reportNotes))));

/** The button of a row in a service's table. `drained` lists the addresses that can be restored. */
export function drainAction(path, drained, { state, id }) {
  const address = id.replace(/^.*:\/\//, "");
  if (![...DRAINABLE, "drained", "disabled"].includes(state)) return null;
  if (drained.includes(address)) return restoreAction(path, address);
  return DRAINABLE.includes(state) && keyed("drain", action("Drain", () => drain(path, address)));
}

/** Also lists providers that have stopped: the next one at such an address would receive no calls. */
export const drainedCard = (path, drained) => drained.length > 0 && h("div.list", { role: "region", "aria-label": "Drained addresses" },
  card("Drained addresses", null, table(["State", "Address", ""],
    drained.map((address) => keyed(address, [badge("drained", "warn"), h("span.mono", address), restoreAction(path, address)])))));
