// The jobs page: the job queues, and one queue with its jobs, workers and schedules.

import { api, liveList } from "./api.js";
import { found, searchNotes } from "./coordination.js";
import {
  action, age, badge, card, count, dateTime, duration, h, heading, keyed, link, notice, number, openDialog, pager, pathForm, render,
  searchBox, tab, table, toolbar,
} from "./dom.js";
import { changeJobs, jobAction, jobPage } from "./job.js";
import { label as nameLabel } from "./names.js";
import { plot } from "./plot.js";
import { jobHref, recipeCard, recipeHref, stateBadge, warningNotice } from "./recipe.js";

const STATES = { failed: "Failed", running: "Running", pending: "Pending", delayed: "Delayed", succeeded: "Succeeded", cancelled: "Cancelled" };
const DETAIL_CHARS = 160;
const MINUTE_MS = 60_000;
const SCHEDULE_EFFECTS = {
  Run: "Its job is submitted now. Its timetable does not change.",
  Suspend: "It submits nothing until it is resumed. Jobs that it has submitted are not affected.",
  Resume: "Its policy for missed occurrences applies to those in between.",
};

export function jobsPage(context) {
  const queue = context.params.get("queue");
  if (!queue) return queueList(context);
  return context.id ? jobPage(context, queue) : queuePage(context, queue);
}

function queueList(context) {
  const { path } = context;
  const [total, content] = [h("div.muted.live"), h("div.stack.live", h("div.empty", "Searching…"))];
  const list = { route: "recipes", query: { path, kind: "jobs" }, filters: ["search"], content };
  const [state, change] = liveList(context, list, (reply) => {
    const { views, paging } = reply;
    const isTyping = document.activeElement instanceof HTMLInputElement;
    if (views.length === 1 && !state.search && !reply.notes.length && !isTyping) return location.replace(recipeHref(views[0]));
    render(total, `Job queues: ${found(reply, paging.total)}`);
    render(content,
      searchNotes(reply),
      h("div.grid.cards", views.map(recipeCard)),
      !views.length && h("div.card.empty", state.search ? "No matches" : `There are no job queues under ${path}.`),
      paging.pages > 1 && h("div.card.bare", pager(paging, "queue", (page) => change({ page }))));
  });
  return h("div.stack",
    h("div.row", h("h1.grow", "Jobs"), pathForm("jobs", path)),
    toolbar(total, searchBox("Search by path", state.search, (search) => change({ search }))),
    content);
}

function queuePage(context, path) {
  const [controls, notes, tabs, kindTabs] = [h("div.row.live"), h("div.stack.live"), h("div.row.live"), h("div.row.live")];
  const [content, overview] = [h("div.stack.live", h("div.empty", "Loading…")), h("div.grid.live")];
  const [state, change] = liveList(context, { route: "jobs", query: { path }, filters: ["state", "kind", "search"], content }, draw);

  function draw({ queue, warning, loading, counts, kinds, jobs, paging, ...reply }) {
    const { paused } = queue.settings;
    const total = (value) => `${number(value)}${loading ? "+" : ""}`;
    const stateTab = (label, name, value) => tab(label, total(value), name === state.state, () => change({ state: name }));
    const bulk = (verb, name) => !loading && counts[name] > 0
      && keyed(verb, action(`${verb} ${number(counts[name])} ${name}`, () => changeAll(path, verb, name, state)));
    render(controls,
      badge(paused ? "paused" : "active", paused ? "warn" : "good"),
      bulk("Retry", state.state === "cancelled" ? "cancelled" : "failed"),
      ["pending", "delayed", "running"].includes(state.state) && bulk("Cancel", state.state),
      keyed("pause", action(paused ? "Resume queue" : "Pause queue", () => setPaused(path, !paused))));
    render(notes,
      loading && notice(`Reading jobs: ${number(loading[0])} of ${number(loading[1])} so far.`, "accent"),
      searchNotes(reply),
      warningNotice(warning));
    render(tabs,
      stateTab("All", "", Object.values(counts).reduce((a, b) => a + b)),
      Object.entries(STATES).map(([name, label]) => stateTab(label, name, counts[name])));
    const kindTab = (label, kind, value) => keyed(`kind ${kind}`, tab(label, total(value), kind === state.kind, () => change({ kind: kind === state.kind ? "" : kind })));
    const shownKinds = Object.entries({ ...state.kind && { [state.kind]: 0 }, ...kinds });
    kindTabs.hidden = !shownKinds.length;
    render(kindTabs, h("span.muted", "Kinds"), shownKinds.map(([kind, value]) => kindTab(nameLabel(kind), kind, value)));
    render(content, h("section.card.list.jobs", { "aria-label": "Jobs" },
      jobs.length ? table(["State", "Job", "Attempts", "Worker", "Updated", ""], jobs.map((job) => jobRow(path, job)))
        : h("div.empty", state.search || state.kind ? "No matches" : `No ${state.state} jobs`),
      pager(paging, "job", (page) => change({ page }))));
    render(overview, keyed("workers", workers(queue)), keyed("schedules", schedules(path, queue.schedules)), activity(queue.activity));
  }

  return h("div.stack",
    h("div.row", heading([link("jobs", {}, "Jobs")], path), controls),
    notes,
    overview,
    toolbar(tabs, searchBox("Search by ID, key, worker or error", state.search, (search) => change({ search }))),
    kindTabs,
    content);
}

function jobRow(queue, job) {
  const detail = [job.kind, job.detail, job.state === "delayed" && `${job.is_snoozed ? "snoozes until" : "starts"} ${dateTime(job.run_at_ms)}`].filter(Boolean).join("; ");
  return keyed(job.id, [
    stateBadge(job.state),
    [
      h("a", { href: jobHref(queue, job.id) }, nameLabel(job.id)),
      h("span.muted", detail.length > DETAIL_CHARS ? `${detail.slice(0, DETAIL_CHARS)}…` : detail),
    ],
    number(job.attempts),
    job.worker,
    job.updated_ms > 0 && h("span.muted", { title: dateTime(job.updated_ms) }, `${age(job.updated_ms)} ago`),
    jobAction(queue, job),
  ]);
}

/** Plots the last hour. The minute that has not ended is the last sample. */
function activity({ totals, minutes }) {
  const now = Math.max(Math.floor(Date.now() / MINUTE_MS) * MINUTE_MS, minutes.at(-1)?.start_ms ?? 0);
  const samples = Array.from({ length: 61 }, (_, index) => now - (60 - index) * MINUTE_MS)
    .map((time) => ({ time, ...minutes.find((minute) => minute.start_ms === time) }));
  const outcomes = [["succeeded", 1], ["failed", 4], ["cancelled", 2]]
    .map(([state, color]) => [`${STATES[state]} in this hour`, (sample) => sample.finished?.[state] ?? 0, color]);
  const wait = ["Longest in this hour", (sample) => (sample.longest_wait_ms ?? 0) / 1000, 0];
  return [
    keyed("outcomes", plot("Jobs finished per minute", `in total ${number(totals.succeeded)} succeeded, ${number(totals.failed)} failed`,
      outcomes, { samples, seconds: 3600, summary: (values) => values.reduce((a, b) => a + b) })),
    keyed("wait", plot("Wait in seconds", "of the job that has been due longest", [wait],
      { samples, seconds: 3600, summary: (values) => Math.max(...values) })),
  ];
}

function workers({ master, workers: all, settings: { concurrency, rate, retention, fair } }) {
  const limits = [
    master && `master ${master}`,
    fair && "keys take turns",
    concurrency !== null && `at most ${number(concurrency)} at once`,
    rate && `at most ${number(rate.jobs)} per ${rate.period_ms < 1000 ? `${rate.period_ms} ms` : duration(rate.period_ms)}`,
    retention?.jobs && `retains at most ${count(retention.jobs, "job")}`,
    retention?.bytes && `retains at most ${number(retention.bytes / 2 ** 20)} MiB`,
  ];
  const row = (worker) => keyed(`${worker.name} ${worker.kind}`, [
    stateBadge(worker.draining ? "draining" : "worker"),
    [nameLabel(worker.name), worker.kind && [" ", h("span.muted", worker.kind)]],
    `${number(worker.running)} of ${number(worker.concurrency)}`,
  ]);
  return card(count(all.length, "worker"), h("span.muted.wrap", limits.filter(Boolean).join(" · ")),
    all.length ? h("div.list.short", table(["State", "Name", "Busy slots"], all.map(row))) : h("div.empty.slim", "No workers are running"));
}

function schedules(queue, all) {
  const next = ({ suspended, next_ms: time, upcoming_ms: upcoming }) => (suspended ? badge("suspended", "warn")
    : time !== null && h("span", { title: upcoming.map(dateTime).join("\n") },
      time > Date.now() ? `in ${duration(time - Date.now())}` : `due for ${age(time)}`));
  const change = (verb, { name }) => action(verb, () => changeSchedule(queue, verb, name));
  const row = (schedule) => keyed(schedule.name, [
    schedule.error ? badge("invalid", "bad") : h("span.mono", schedule.cron),
    [
      schedule.last_job ? h("a", { href: jobHref(queue, schedule.last_job), title: "Last job" }, nameLabel(schedule.name))
        : [nameLabel(schedule.name), " "],
      h("span.muted", { title: `missed: ${schedule.missed}, overlap: ${schedule.overlap}` }, schedule.error ?? schedule.time_zone,
        schedule.kind && ` · ${schedule.kind}`, schedule.service && ` · declared by ${schedule.service}`,
        schedule.shards && ` · ${count(schedule.shards, "shard")}`, schedule.has_final_job && " and a final job"),
      schedule.notes.map((note) => h("details.muted", h("summary", "Check its days"), note)),
    ],
    next(schedule),
    !schedule.error && [change("Run", schedule), " ", keyed("suspend", change(schedule.suspended ? "Resume" : "Suspend", schedule))],
  ]);
  return card(count(all.length, "schedule"), null,
    all.length ? h("div.list.short", table(["Cron", "Name", "Next run", ""], all.map(row))) : h("div.empty.slim", "No recurring jobs"));
}

function changeSchedule(path, verb, name) {
  openDialog(`${verb} schedule ${name}?`, `${verb} schedule`, h("div", SCHEDULE_EFFECTS[verb]),
    () => api(`schedules/${verb.toLowerCase()}`, { path, name }, { method: "POST" }));
}

function setPaused(path, paused) {
  const verb = paused ? "Pause" : "Resume";
  const effect = paused
    ? "No job is assigned until the queue is resumed. Running jobs finish, and schedules miss their occurrences."
    : "Pending jobs are assigned again.";
  openDialog(`${verb} ${path}?`, verb, h("div", effect), () => api(`jobs/${verb.toLowerCase()}`, { path }, { method: "POST" }));
}

async function changeAll(path, verb, state, { kind, search }) {
  const ids = await api("jobs/ids", { path, state, kind, search }).catch((error) => error);
  if (ids instanceof Error) openDialog("The jobs could not be listed", "Close", notice(ids.message), async () => {});
  else changeJobs(path, verb, ids, `${count(ids.length, `${state} job`)}${kind && ` of the kind “${kind}”`}${search && ` that match “${search}”`}`,
    { state, kind, search });
}
