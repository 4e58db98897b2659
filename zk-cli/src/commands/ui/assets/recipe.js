// One recipe: its card in a list, and its own page.

import { liveList } from "./api.js";
import {
  age, badge, card, decoded, h, heading, href, keyed, link, notice, number, pager, render, searchBox, sessionLink, table, toolbar,
} from "./dom.js";
import { drainAction, drainedCard } from "./drain.js";
import { label, labels } from "./names.js";

const TONES = {
  holder: "good", leader: "good", master: "good", owner: "good", lease: "good", provider: "good", member: "good", succeeded: "good",
  replica: "good", served: "good",
  running: "accent", claimed: "accent", tagged: "accent",
  waiter: "warn", draining: "warn", drained: "warn", disabled: "warn", excluded: "warn", unlisted: "warn", leaving: "warn",
  failed: "bad", stranded: "bad", invalid: "bad", failing: "bad", unserved: "bad",
};

export const stateBadge = (state, text = state) => badge(text, TONES[state]);
export const warningNotice = (warning) => warning && notice(`Warning: ${warning}`, "warn");
export const jobHref = (queue, id) => href(`jobs/${encodeURIComponent(id)}`, { queue });

export function recipeHref({ kind, path }) {
  if (kind === "jobs") return href("jobs", { queue: path });
  return href(kind === "service" ? "services/service" : "coordination/recipe", path);
}

const subtitle = (view) => h("span.muted",
  view.summary.replace(/\d{4,}/g, (digits) => number(Number(digits))), view.layout && ` · ${view.layout} layout`);

/** `drained` is given for a Dubbo service on its own page. */
function entryTable(view, withUrls, drained) {
  const tasks = `${view.path.replace(/\/$/, "")}/tasks/`;
  const target = ({ node }) =>
    (view.kind === "jobs" && node.startsWith(tasks) ? jobHref(view.path, node.slice(tasks.length)) : href("tree", node));
  // A name often comes from the node's data, which need not be unique.
  const text = ({ id, detail, session }) => JSON.stringify([id, detail, session]);
  const twins = (entry) => view.entries.filter((other) => other.id === entry.id && text(other) === text(entry));
  const nodeName = (entry) => labels(twins(entry).map(({ node }) => node.slice(node.lastIndexOf("/") + 1)))[twins(entry).indexOf(entry)];
  const row = (entry) => keyed(`${entry.node} ${entry.url}`, [
    stateBadge(entry.state, entry.state === "waiter" && entry.position ? `waiter ${entry.position}` : entry.state),
    [
      h("a", { href: target(entry) }, label(entry.id)),
      h("span.muted", entry.detail),
      twins(entry).length > 1 && h("div.muted.mono", nodeName(entry)),
      withUrls && entry.url && urlDetails(entry),
    ],
    sessionLink(entry.session),
    entry.created_ms !== null && h("span.muted", age(entry.created_ms)),
    ...drained ? [drainAction(view.path, drained, entry)] : [],
  ]);
  const hasSessions = view.entries.some((entry) => entry.session);
  return view.entries.length > 0 && table(["State", "Name", hasSessions && "Session", "Age", ...drained ? [""] : []], view.entries.map(row));
}

function urlDetails({ url, overrides = {} }) {
  const [base, ...query] = url.split("?");
  const pairs = query.join("?").split("&").filter(Boolean).map((pair) => pair.match(/^([^=]*)=?(.*)/s).slice(1));
  const parameters = new Map([...pairs, ...Object.entries(overrides)]);
  return h("details", h("summary", "URL"), h("pre", base),
    h("dl.mono", [...parameters].map(([key, value]) => [
      h("dt.muted", key),
      h("dd", decoded(value), Object.hasOwn(overrides, key) && [" ", badge("overridden", "accent")]),
    ])));
}

export const recipeCard = (view) => h("section.card.recipe", { "aria-label": view.path },
  h("div.head.row",
    h("div.grow", h("h2", h("a", { href: recipeHref(view) }, label(view.path))), subtitle(view)),
    badge(view.kind, "accent")),
  warningNotice(view.warning),
  entryTable(view),
  view.omitted > 0 && h("div.foot.muted", h("a", { href: recipeHref(view) }, `${number(view.omitted)} more…`)));

const rule = ({ kind, id, node, text, enabled, problems }) => keyed(node, h("div.rule",
  h("div.row",
    badge(kind, "accent"),
    h("span.grow.wrap", link("tree", node, id === text ? "URL rule" : id)),
    problems.some((problem) => problem.startsWith("invalid rule"))
      ? badge("invalid", "bad") : badge(enabled ? "in force" : "disabled", enabled ? "good" : "muted")),
  problems.map((problem) => notice(problem, "warn")),
  h("pre", text.includes("\n") ? text.replaceAll("\r\n", "\n").trimEnd() : decoded(text))));

/** `parent` links to the list that the recipe is in. */
export function recipePage(context, parent) {
  const { path } = context;
  const [summary, content] = [h("div.row.live"), h("div.stack.live", h("div.empty", "Loading…"))];
  const [state, change] = liveList(context, { route: "recipe", query: { path }, filters: ["search"], content }, ({ view, rules, drained, paging }) => {
    if (view.kind === "jobs") return location.replace(recipeHref(view));
    render(summary, view.kind !== "unknown" && badge(view.kind, "accent"), subtitle(view));
    render(content,
      warningNotice(view.warning),
      h("section.card.recipe", { "aria-label": path },
        entryTable(view, true, drained) || h("div.empty", state.search ? "No matches" : "No participants"),
        pager(paging, "row", (page) => change({ page }))),
      drained && drainedCard(path, drained),
      view.layout === "Dubbo" && card("Rules", null, rules.map(rule), !rules.length && h("div.empty", "No rules apply to this service.")));
  });
  return h("div.stack",
    h("div.row", heading([parent], label(path)), h("a.link", { href: href("tree", path) }, "Show in the tree")),
    toolbar(summary, searchBox("Search by name, state or session", state.search, (search) => change({ search }))),
    content);
}
