// One job's page, and the dialog that retries, cancels or starts jobs.

import { api, live } from "./api.js";
import { dataCard } from "./data.js";
import {
  action, age, badge, card, count, dateTime, duration, facts, h, heading, href, keyed, link, notice, number, openDialog, render,
} from "./dom.js";
import { label } from "./names.js";
import { jobHref, stateBadge } from "./recipe.js";

const IDS_PER_REQUEST = 500;
const EFFECTS = {
  Retry: "A retried job is queued again with a fresh budget of attempts, and so are the failed jobs that it needs. It resumes from its checkpoint.",
  Cancel: "A cancelled job does not start. If it is running, its handler is stopped. Its children are cancelled too, and its compensation runs.",
  Start: "The job's delay or snooze ends now. Its key, its dependencies, the pause and the limits still apply.",
};
const OUTCOME_TONES = { running: "accent", succeeded: "good", failed: "bad", timed_out: "bad", interrupted: "warn" };

/** `verb` is Retry, Cancel or Start. One request changes all the jobs. It names their `selection`, and lists them unless they are too many. */
export function changeJobs(path, verb, ids, description, selection) {
  const progress = h("div.muted", { role: "status" });
  const [query, body] = [{ path, ...selection }, ids.length > IDS_PER_REQUEST ? "" : JSON.stringify(ids)];
  openDialog(`${verb} ${description}?`, `${verb} job${ids.length === 1 ? "" : "s"}`, [h("div", EFFECTS[verb]), progress], async () => {
    const { changed, unchanged, errors } = await api(`jobs/${verb.toLowerCase()}`, query, { method: "POST", body });
    render(progress, `${number(changed)} of ${number(changed + unchanged)} changed`);
    if (unchanged) throw new Error(`${number(unchanged)} not changed: ${errors.slice(0, 3).join("; ")}${unchanged > 3 ? "; …" : ""}`);
  }, "Close");
}

export function jobAction(queue, { id, state, skipped, is_undone: isUndone }) {
  const verb = ["failed", "cancelled"].includes(state) ? "Retry" : "Cancel";
  return state !== "succeeded" && !skipped && !isUndone && keyed("change", action(verb, () => changeJobs(queue, verb, [id], `job ${id}`)));
}

function sendEvent(queue, id, name) {
  const value = h("textarea", { "aria-label": "Value", rows: 4 }, "null");
  const hint = h("div", "The first value of an event stays. A handler in Rust expects JSON.");
  openDialog(`Send the event ${name} to job ${id}?`, "Send event", [hint, value],
    () => api("job/event", { path: queue, id, name }, { method: "POST", body: value.value }));
}

const span = (ms) => (ms < 60_000 ? `${number(ms / 1000, 3)} s` : duration(ms));
const time = (ms) => ms > 0 && [dateTime(ms), ms <= Date.now() && h("div.muted", `${age(ms)} ago`)];

const jobLink = (queue, id, text = label(id)) => h("a.link", { href: jobHref(queue, id) }, text);

function waitingNotice(queue, waiting) {
  return waiting && notice([`Waiting: ${waiting.text}`, waiting.job && [" ", jobLink(queue, waiting.job, "Show that job")]], "accent");
}

function orderCard(queue, job, keyConcurrency) {
  const search = (text, title) => h("a.link", { href: href("jobs", { queue, search: text }) }, title);
  const siblings = job.id.replace(/\d+$/, "");
  const pairs = [
    ["Kind", job.kind && h("a.link", { href: href("jobs", { queue, kind: job.kind }) }, job.kind)],
    ["Parent", job.parent && jobLink(queue, job.parent)],
    ["Tenant", job.tenant && search(job.tenant, job.tenant)],
    ["Key", job.key && [search(job.key, job.key), keyConcurrency > 1 && h("div.muted", `${number(keyConcurrency)} at a time`)]],
    ["Rate of its key", job.key_rate && `at most ${number(job.key_rate.jobs)} per ${span(job.key_rate.period_ms)}`],
    ["Shard", job.shard && search(siblings, `index ${job.shard.index} of ${count(job.shard.count, "shard")}`)],
    ["Runs after", job.after_shards && search(`${job.id}.`, `its ${count(job.after_shards, "shard")}`)],
    ["Failed shards", job.shard_condition === "finished" && "tolerated"],
    ["Depends on", job.after?.map((id) => h("div", jobLink(queue, id), job.conditions?.[id] && h("span.muted", ` having ${job.conditions[id]}`)))],
  ].filter(([, value]) => value);
  return pairs.length > 0 && card("Order", null, facts(pairs));
}

function checkpointCard(checkpoint) {
  const entry = (title, text) => keyed(title, h("div", h("div.foot.wrap", title), text && h("pre", text)));
  return checkpoint && card("Checkpoint", h("span.muted", "later attempts skip its steps"),
    checkpoint.state !== undefined && entry("State", checkpoint.state),
    checkpoint.steps?.filter(({ kind }) => kind !== "sleep").map(({ name, result, kind = "step", compensates }) =>
      entry(`${kind[0].toUpperCase()}${kind.slice(1)} ${label(name)}${compensates ? " of the compensation" : ""}`, result)));
}

function timelineCard(queue, id, timeline) {
  const title = (kind, name) => (kind === "children"
    ? h("a.link", { href: href("jobs", { queue, search: `${id}:child-${name}` }) }, `children ${label(name)}`)
    : `${kind} ${kind === "attempt" ? "on " : ""}${label(name)}`);
  const entry = ({ kind, name, started_ms: started, ended_ms: ended, outcome }) => h("div.foot.row",
    h("span.grow.wrap", title(kind, name)),
    outcome && badge(outcome, OUTCOME_TONES[outcome.replace(" ", "_")]),
    h("span.muted", dateTime(started), ` · ${ended === null ? "no end" : span(Math.max(0, ended - started))}`));
  return timeline.length > 0 && card("Timeline", h("span.muted", "oldest first"), timeline.map(entry));
}

function logCard(log) {
  const text = log.map(({ time_ms: time, text: line }) => `${dateTime(time)} ${line}`).join("\n");
  return log.length > 0 && card("Log", log[0].number > 0 && h("span.muted", `without the first ${count(log[0].number, "line")}`), h("pre", text));
}

function historyCard(history) {
  const entry = ({ number: attempt, outcome, worker, started_ms: started, ended_ms: ended, error }) => keyed(attempt, h("div",
    h("div.foot.row",
      badge(outcome.replace("_", " "), OUTCOME_TONES[outcome]),
      h("span.grow.wrap", `Attempt ${attempt} on ${worker}`),
      h("span.muted", dateTime(started), ended !== null && ` · ${span(Math.max(0, ended - started))}`)),
    error && h("pre", error)));
  return history.length > 0 && card("History", h("span.muted", "newest first"), [...history].reverse().map(entry));
}

export function jobPage({ id, signal }, queue) {
  const [controls, content] = [h("div.row.live"), h("div.stack.live", h("div.empty", "Loading…"))];
  const [payloadView, resultView] = ["Payload", "Result"].map((title) => dataCard(title, () => draw(last)));
  let last;

  function draw(reply) {
    last = reply;
    const { job, options, payload, result } = reply;
    const missing = (title, text) => card(title, null, h("div.empty", text));
    render(controls, stateBadge(job.state), h("a.link", { href: href("tree", reply.node) }, "Show in the tree"),
      reply.waiting?.until_ms && action("Start now", () => changeJobs(queue, "Start", [id], `job ${id} now`)),
      job.awaited_events?.map((name) => keyed(`event ${name}`, action(`Send ${label(name)}`, () => sendEvent(queue, id, name)))),
      jobAction(queue, job));
    render(content,
      waitingNotice(queue, reply.waiting),
      job.error && job.error !== reply.history.at(-1)?.error && card(job.skipped ? "Reason" : "Last error", null, h(job.skipped ? "pre" : "pre.bad", job.error)),
      job.progress && card("Progress", null, h("pre", job.progress)),
      job.is_undone && notice(["failed", "cancelled"].includes(job.state) ? "Its compensation has run." : "It is being undone.", "accent"),
      timelineCard(queue, id, reply.timeline),
      logCard(reply.log),
      checkpointCard(reply.checkpoint),
      historyCard(reply.history),
      orderCard(queue, job, reply.key_concurrency),
      h("div.grid",
        card("Attempts", null, facts([
          ["Attempts", number(job.attempts)],
          ["Snoozes", job.snoozes && number(job.snoozes)],
          ["Failures", `${number(reply.failures)} of ${number(options.max_attempts)} allowed`],
          ["Interruptions", `${number(reply.interruptions)} of ${number(options.max_interruptions)} allowed`],
          [job.state === "running" ? "Worker" : "Last worker", job.worker],
          ["Last duration", job.duration_ms !== null && span(job.duration_ms)],
          ["Unsuccessful on", reply.unsuccessful_workers.join(", ")],
        ])),
        card("Timing", null, facts([
          ["Submitted", time(job.submitted_ms)],
          ["Updated", time(job.updated_ms)],
          ["Earliest start", time(job.run_at_ms)],
          ["Start deadline", time(job.start_by_ms)],
          ["Priority", String(job.priority)],
          ["Timeout", span(options.timeout_ms)],
          ["Backoff", `${span(options.backoff_ms)} to ${span(options.max_backoff_ms)}`],
          ["Retained for", span(job.state === "failed" ? options.failed_retention_ms : options.retention_ms)],
        ])),
        payload === null ? missing("Payload", "Missing or unreadable") : payloadView(payload),
        job.state !== "succeeded" ? missing("Result", "Only a job that has succeeded has a result")
          : result === null ? missing("Result", "Missing or unreadable") : resultView(result)));
  }

  live({ route: "job", query: { path: queue, id }, signal }, draw, (error) => {
    render(controls);
    render(content, notice(error.message));
  });
  return h("div.stack", h("div.row", heading([link("jobs", {}, "Jobs"), link("jobs", { queue }, queue)], label(id)), controls), content);
}
