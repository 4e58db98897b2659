//! The job pages' data, and the operations on jobs.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Instant;

use base64::prelude::{BASE64_STANDARD, Engine};
use jiff::Timestamp;
use serde_json::{Value, json};
use zk_proto::path::join;
use zk_recipes::jobs::{JobError, JobQueue, JobState, JobStatus};

use super::{Live, Queue};
use crate::commands::inspect::job_text::{detail, matches};
use crate::commands::inspect::jobs::{JobIndex, STATES, state_of, while_connected};
use crate::commands::inspect::shape::Shape;
use crate::commands::inspect::shape_of;
use crate::commands::inspect::view::Filter;
use crate::commands::ui::query::{Page, Query};
use crate::error::Result;

const JOBS_PER_PAGE: usize = 50;
const MAX_IDS_PER_REQUEST: usize = 500;
const MAX_KINDS: usize = 100;
const MAX_CACHED_JOBS: usize = 16;

/// What was last read about the jobs that were last opened.
#[derive(Default)]
pub struct OpenJobs {
    /// The node's path, the job's status at the time, and the reply.
    details: RefCell<Vec<(String, JobStatus, Value)>>,
    reasons: RefCell<Vec<Reason>>,
}

/// Why a job was waiting.
struct Reason {
    queue: String,
    job: JobStatus,
    /// The index's count of changes at the time.
    changes: u64,
    reusable_until: Instant,
    reply: Value,
}

/// Keeps a mistyped path from getting a queue's nodes.
async fn ensure_queue(live: &Live, path: &str) -> Result<()> {
    match shape_of(&live.cache.reader(), path).await? {
        Some(Shape::Jobs) => Ok(()),
        _ => Err(format!("{path} is not a job queue").into()),
    }
}

async fn open(live: &Live, query: &Query) -> Result<Rc<Queue>> {
    ensure_queue(live, query.text("path")).await?;
    live.queue(query.text("path")).await
}

fn has_kind(query: &Query, job: &JobStatus) -> bool {
    query.text("kind").is_empty() || query.text("kind") == job.kind
}

fn is_unfiltered(query: &Query) -> bool {
    query.text("kind").is_empty() && query.text("search").is_empty()
}

fn row(state: &str, job: &JobStatus) -> Value {
    let mut row = json!(job);
    (row["state"], row["detail"]) = (state.into(), detail(job).into());
    row
}

/// A queue with a page of its jobs. The counts of the states apply the search and the kind, and those of the kinds the search and the state.
pub async fn list(live: &Live, query: &Query) -> Result<Value> {
    let index = &open(live, query).await?.index;
    let (wanted, filter) = (query.text("state"), Filter::new(None, query.text("search"), false));
    let mut counts = BTreeMap::from(STATES.map(|state| (state, 0)));
    if !wanted.is_empty() && !counts.contains_key(wanted) {
        return Err(format!("unknown job state {wanted:?}").into());
    }
    let mut kinds = BTreeMap::<String, usize>::new();
    let (rows, page) = index.with_jobs(|jobs| {
        let found = jobs.filter(|(_, job)| matches(&filter, job)).inspect(|(state, job)| {
            if !job.kind.is_empty() && (kinds.len() < MAX_KINDS || kinds.contains_key(&job.kind)) {
                *kinds.entry(job.kind.clone()).or_default() +=
                    usize::from(wanted.is_empty() || *state == wanted);
            }
        });
        let found = found.filter(|(_, job)| has_kind(query, job));
        let found = found.inspect(|(state, _)| *counts.entry(state).or_default() += 1);
        let found: Vec<_> = found.filter(|(state, _)| wanted.is_empty() || *state == wanted).collect();
        let page = Page::new(query, found.len(), JOBS_PER_PAGE);
        (page.of(found.into_iter()).map(|(state, job)| row(state, job)).collect::<Vec<_>>(), page)
    });
    let unlisted = index.unlisted.borrow();
    if is_unfiltered(query) {
        unlisted.iter().for_each(|(state, count)| *counts.entry(state).or_default() += count);
    }
    let omitted = (!unlisted.is_empty()).then(|| {
        let count: usize = unlisted.values().sum();
        format!("{count} older finished jobs are counted, but not listed or searched here. `zk job list` finds them.")
    });
    Ok(json!({
        "queue": *index.overview.borrow(),
        "warning": index.view(0).warning,
        "loading": index.progress(),
        "counts": counts,
        "kinds": kinds,
        "jobs": rows,
        "paging": page,
        "notes": Vec::from_iter(live.notes().into_iter().chain(omitted)),
    }))
}

pub async fn ids(live: &Live, query: &Query) -> Result<Value> {
    Ok(json!(select(live, query).await?))
}

/// The IDs of all jobs in a state that match a kind and a search: those that the page counts.
async fn select(live: &Live, query: &Query) -> Result<Vec<String>> {
    let (index, zk, state) = (&open(live, query).await?.index, &live.cache.zk, query.text("state"));
    if index.progress().is_some() {
        return Err("the jobs are still being read; try again in a moment".into());
    }
    if is_unfiltered(query) && index.unlisted.borrow().contains_key(state) {
        let (queue, state) = (JobQueue::raw(zk, query.text("path")), serde_json::from_value(state.into())?);
        let jobs =
            while_connected(zk, Box::pin(queue.list_newest(usize::MAX, Some(state), |_| true))).await?;
        return Ok(jobs.into_iter().map(|job| job.id).collect());
    }
    let filter = Filter::new(None, query.text("search"), false);
    Ok(index.with_jobs(|jobs| {
        let found =
            jobs.filter(|(other, job)| *other == state && has_kind(query, job) && matches(&filter, job));
        found.map(|(_, job)| job.id.clone()).collect()
    }))
}

pub async fn job(live: &Live, query: &Query) -> Result<Value> {
    let (path, id, zk) = (query.text("path"), query.text("id"), &live.cache.zk);
    let (node, index) = (join(&join(path, "tasks"), id), &open(live, query).await?.index);
    let (indexed, checkpoints) = (index.status(id), index.checkpoints.get());
    let cached = live.open_jobs.details.borrow().iter().find(|job| job.0 == node).cloned();
    let (status, mut reply) = match cached {
        // A checkpoint or a log changes while the status does not.
        Some((_, status, reply))
            if indexed.as_ref() == Some(&status)
                && (status.state != JobState::Running || reply["checkpoints"] == checkpoints) =>
        {
            (status, reply)
        }
        _ if indexed.is_none() && index.is_whole() => {
            return Err(JobError::NotFound(id.to_owned()).into());
        }
        _ => {
            let job = while_connected(zk, Box::pin(JobQueue::raw(zk, path).details(id))).await?;
            let reply = json!({
                "node": node,
                "checkpoints": checkpoints,
                "options": job.options,
                "failures": job.failures,
                "interruptions": job.interruptions,
                "unsuccessful_workers": job.unsuccessful_workers,
                "history": job.history,
                "checkpoint": job.checkpoint,
                "timeline": job.timeline,
                "log": job.log,
                "key_concurrency": job.key_concurrency,
                "payload": job.payload.map(|data| BASE64_STANDARD.encode(data)),
                "result": job.result.map(|data| BASE64_STANDARD.encode(data)),
            });
            let mut jobs = live.open_jobs.details.borrow_mut();
            jobs.retain(|job| job.0 != node);
            jobs.insert(0, (node, job.status.clone(), reply.clone()));
            jobs.truncate(MAX_CACHED_JOBS);
            (job.status, reply)
        }
    };
    reply["job"] = row(state_of(&status, Timestamp::now().as_millisecond()), &status);
    reply["waiting"] = waiting(live, path, index, &status).await;
    Ok(reply)
}

/// Why a pending job waits. Finding out can take a read of every unfinished job, so the answer is reused until the queue has
/// changed, and then for twenty times as long as it took.
async fn waiting(live: &Live, path: &str, index: &JobIndex, job: &JobStatus) -> Value {
    if job.state != JobState::Pending {
        return Value::Null;
    }
    let (zk, changes, started) = (&live.cache.zk, index.changes.get(), Instant::now());
    let is_job = |known: &Reason| known.queue == path && known.job == *job;
    let is_current = |known: &&Reason| {
        let has_passed =
            |time: &Value| time.as_i64().is_some_and(|ms| ms <= Timestamp::now().as_millisecond());
        started < known.reusable_until || (known.changes == changes && !has_passed(&known.reply["until_ms"]))
    };
    if let Some(known) = live.open_jobs.reasons.borrow().iter().find(|known| is_job(known)).filter(is_current)
    {
        return known.reply.clone();
    }
    let reply = match while_connected(zk, Box::pin(JobQueue::raw(zk, path).waiting(&job.id))).await {
        Ok(None) => Value::Null,
        Ok(Some(waiting)) => {
            let mut reply = json!(waiting);
            reply["text"] = waiting.to_string().into();
            reply
        }
        Err(error) => return json!({ "text": format!("unknown: {error}") }),
    };
    let reusable_until = Instant::now() + 20 * started.elapsed();
    let mut reasons = live.open_jobs.reasons.borrow_mut();
    reasons.retain(|known| !is_job(known));
    reasons.insert(
        0,
        Reason { queue: path.to_owned(), job: job.clone(), changes, reusable_until, reply: reply.clone() },
    );
    reasons.truncate(MAX_CACHED_JOBS);
    reply
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum JobChange {
    Retry,
    Cancel,
    Start,
}

/// Changes the jobs whose IDs the body lists, or without a body those that the query [selects](select). One job's error does
/// not stop the others.
pub async fn change(live: &Live, query: &Query, body: &[u8], change: JobChange) -> Result<Value> {
    let (path, zk) = (query.text("path"), &live.cache.zk);
    ensure_queue(live, path).await?;
    let ids: Vec<String> = match body.is_empty() && !query.text("state").is_empty() {
        true => select(live, query).await?,
        false => serde_json::from_slice(body)
            .map_err(|error| format!("expected a JSON array of job IDs: {error}"))?,
    };
    if ids.len() > MAX_IDS_PER_REQUEST && !body.is_empty() {
        return Err(format!("a request can list at most {MAX_IDS_PER_REQUEST} jobs").into());
    }
    let (zk, queue) = (zk.clone(), JobQueue::raw(zk, path));
    let is_by_state = matches!(query.text("state"), "pending" | "delayed");
    // In a task of its own, the action does not stop half way if the browser goes away.
    let action = tokio::task::spawn_local(async move {
        let apply = async {
            match change {
                JobChange::Retry => queue.retry_many(&ids).await,
                JobChange::Cancel if is_by_state => queue.cancel_if_pending(&ids).await,
                JobChange::Cancel => queue.cancel_many(&ids).await,
                JobChange::Start => queue.start_many(&ids).await,
            }
        };
        (while_connected(&zk, Box::pin(apply)).await, ids)
    });
    let (results, ids) = action.await.map_err(|error| error.to_string())?;
    let results = results?;
    let refusal = match change {
        JobChange::Retry => "is neither failed nor cancelled",
        JobChange::Cancel if !is_by_state => "has already finished",
        JobChange::Cancel | JobChange::Start => "is not pending",
    };
    let errors = ids.iter().zip(results).filter_map(|(id, result)| match result {
        Ok(true) => None,
        Ok(false) => Some((id, format!("job {id:?} {refusal}"))),
        Err(error) => Some((id, format!("{id}: {error}"))),
    });
    let errors: Vec<_> = errors.collect();
    let unchanged = errors.len();
    let (unchanged_ids, errors): (Vec<_>, Vec<_>) = errors.into_iter().take(MAX_IDS_PER_REQUEST).unzip();
    Ok(json!({
        "changed": ids.len() - unchanged,
        "unchanged": unchanged,
        "unchanged_ids": unchanged_ids,
        "errors": errors,
    }))
}

/// Sends a job the event whose value is the body.
pub async fn send_event(live: &Live, query: &Query, body: &[u8]) -> Result<Value> {
    let (path, zk) = (query.text("path"), &live.cache.zk);
    ensure_queue(live, path).await?;
    let (queue, value) =
        (JobQueue::raw(zk, path), str::from_utf8(body).map_err(|_| "the value is not UTF-8 text")?);
    let send = queue.send_raw_event(query.text("id"), query.text("name"), value);
    Ok(json!({ "new": while_connected(zk, Box::pin(send)).await? }))
}

pub async fn set_paused(live: &Live, query: &Query, paused: bool) -> Result<Value> {
    let (path, zk) = (query.text("path"), &live.cache.zk);
    ensure_queue(live, path).await?;
    let queue = JobQueue::raw(zk, path);
    let change = async { if paused { queue.pause().await } else { queue.resume().await } };
    while_connected(zk, Box::pin(change)).await?;
    Ok(json!({ "paused": paused }))
}

/// Submits a schedule's job now.
pub async fn run_schedule(live: &Live, query: &Query) -> Result<Value> {
    let (path, zk) = (query.text("path"), &live.cache.zk);
    ensure_queue(live, path).await?;
    let ids =
        while_connected(zk, Box::pin(JobQueue::raw(zk, path).run_schedule_now(query.text("name")))).await?;
    Ok(json!({ "ids": ids }))
}

pub async fn set_suspended(live: &Live, query: &Query, suspended: bool) -> Result<Value> {
    let (path, name, zk) = (query.text("path"), query.text("name"), &live.cache.zk);
    ensure_queue(live, path).await?;
    let queue = JobQueue::raw(zk, path);
    let change = async {
        if suspended { queue.suspend_schedule(name).await } else { queue.resume_schedule(name).await }
    };
    if !while_connected(zk, Box::pin(change)).await? {
        return Err(JobError::ScheduleNotFound(name.to_owned()).into());
    }
    Ok(json!({ "suspended": suspended }))
}
