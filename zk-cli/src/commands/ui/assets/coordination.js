// The coordination page: the recipes under a path, by kind.

import { liveList } from "./api.js";
import { h, keyed, link, notice, number, pager, pathForm, render, searchBox, tab, toolbar } from "./dom.js";
import { recipeCard, recipeHref, recipePage } from "./recipe.js";

const KINDS = {
  lock: "Locks", election: "Elections", semaphore: "Semaphores", shards: "Shards", jobs: "Job queues", queue: "Queues",
  service: "Services", group: "Groups", ephemeral: "Ephemeral nodes", unknown: "Unreadable",
};

const sum = (counts) => Object.values(counts).reduce((a, b) => a + b, 0);
/** Marks a count as a lower bound if the search was incomplete. */
export const found = (reply, total = 0) => `${number(total)}${reply.complete ? "" : "+"}`;
export const searchNotes = (reply) => reply.notes.map((note) => notice(note, "warn"));

export function coordinationPage(context) {
  if (context.id) return recipePage(context, link("coordination", {}, "Coordination"));
  const { path } = context;
  const [tabs, content] = [h("div.row.live"), h("div.stack.live", h("div.empty", "Searching…"))];
  const filters = ["kind", "warnings", "search"];
  const [state, change] = liveList(context, { route: "recipes", query: { path }, filters, content }, draw);

  function draw(reply) {
    const { views, kinds, warnings, paging } = reply;
    if (views[0]?.path === path) return location.replace(recipeHref(views[0]));
    const shownKinds = Object.keys(KINDS).filter((kind) => kinds[kind] || kind === state.kind);
    const kindTab = (label, kind, total) =>
      tab(label, found(reply, total), kind === state.kind && !state.warnings, () => change({ kind, warnings: "" }));
    render(tabs,
      kindTab("All", "", sum(kinds)),
      shownKinds.map((kind) => kindTab(KINDS[kind], kind, kinds[kind])),
      (sum(warnings) > 0 || state.warnings) && tab(h("span.warn", "Warnings"), found(reply, sum(warnings)),
        Boolean(state.warnings), () => change({ kind: "", warnings: true })));
    const cards = (shown) => h("div.grid.cards", shown.map(recipeCard));
    const section = (kind) => {
      const shown = views.filter((view) => view.kind === kind);
      return keyed(kind, h(shown.length > 1 ? "div.stack.wide" : "div.stack",
        h("div.row.section", h("h2", KINDS[kind]),
          h("span.grow.muted", `${number(shown.length)} of ${found(reply, kinds[kind])}`,
            warnings[kind] > 0 && ` · ${number(warnings[kind])} with a warning`),
          kinds[kind] > shown.length && h("span.link", link("coordination", { path, kind, search: state.search }, "Show all"))),
        cards(shown)));
    };
    render(content,
      searchNotes(reply),
      reply.overview ? h("div.grid.cards", shownKinds.map(section)) : cards(views),
      !views.length && h("div.card.empty", filters.some((name) => state[name]) ? "No matches"
        : `No locks, elections, queues, groups, services or jobs are in use under ${path}. New ones appear automatically.`),
      state.search && ["", "jobs", "queue"].includes(state.kind)
        && h("div.muted", "To search all jobs or items of a queue, open that queue."),
      paging.pages > 1 && h("div.card.bare", pager(paging, "recipe", (page) => change({ page }))));
  }

  return h("div.stack",
    h("div.row", h("h1.grow", "Coordination"), pathForm("coordination", path)),
    toolbar(tabs, searchBox("Search by path, participant or session", state.search, (search) => change({ search }))),
    content);
}
