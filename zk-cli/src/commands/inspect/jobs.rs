//! An index of the jobs of a queue, which rereads only the jobs that have changed, and the queue's view.

use std::cell::{Cell, RefCell};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::time::{Duration, Instant};

use bytes::Bytes;
use jiff::Timestamp;
use serde::Serialize;
use zk_client::Client;
use zk_proto::path::join;
use zk_recipes::jobs::{
    JobError, JobQueue, JobState, JobStatus, QueueActivity, QueueSettings, QueueStats, ScheduleStatus,
    Waiting, WorkerInfo,
};

use super::job_text;
use super::view::{Entry, Kind, View, count, preview};
use crate::error::{Error, Exit, Result};

/// Jobs per step of a refresh.
const STEP: usize = 1000;
/// Of a larger queue, the index holds this many of the most recently finished jobs, and as many failed ones. It only counts
/// the others.
const MAX_FINISHED: usize = 100_000;
/// How often they are counted while the queue changes.
const COUNT_INTERVAL: Duration = Duration::from_secs(10);
/// The least pause after a count, in multiples of its duration. Without a catalog, it reads every job.
const COUNT_PAUSE: u32 = 20;
/// Without a master, counting a queue means reading its unfinished jobs. A summary does that for up to so many.
const COUNTED_WITHOUT_MASTER: u64 = 10_000;
/// The kinds without a worker that a warning names.
const NAMED_KINDS: usize = 5;
/// The states in the order of their urgency. `delayed` jobs are pending, but not due yet.
pub const STATES: [&str; 6] = ["failed", "running", "pending", "delayed", "succeeded", "cancelled"];

/// Everything about a queue except its jobs.
#[derive(Default, Serialize)]
pub struct Overview {
    master: Option<String>,
    workers: Vec<WorkerInfo>,
    schedules: Vec<ScheduleStatus>,
    settings: QueueSettings,
    activity: QueueActivity,
    #[serde(skip)]
    is_out_of_space: bool,
    /// Why some of the above could not be read.
    #[serde(skip)]
    problems: Vec<String>,
}

impl Overview {
    async fn read(queue: &JobQueue<Bytes, Bytes>) -> Self {
        let (master, workers, schedules, settings, activity, is_out_of_space) = tokio::join!(
            queue.master(),
            queue.workers(),
            queue.schedules(),
            queue.settings(),
            queue.activity(),
            queue.is_out_of_space()
        );
        let errors = [
            master.as_ref().err(),
            workers.as_ref().err(),
            schedules.as_ref().err(),
            settings.as_ref().err(),
        ];
        Overview {
            problems: errors.into_iter().flatten().map(JobError::to_string).collect(),
            master: master.unwrap_or_default(),
            workers: workers.unwrap_or_default(),
            schedules: schedules.unwrap_or_default(),
            settings: settings.unwrap_or_default(),
            activity: activity.unwrap_or_default(),
            is_out_of_space: is_out_of_space.unwrap_or_default(),
        }
    }

    /// `view` has the numbers of jobs, and `waiting` the kinds of the pending ones.
    fn warn(&self, view: &mut View, waiting: BTreeSet<String>) {
        let has = |state| view.counts.contains_key(state);
        let (has_work, has_worker) = (
            has("pending") || has("running") || has("delayed"),
            self.workers.iter().any(|worker| !worker.draining),
        );
        if self.settings.paused {
            view.warn("the queue is paused");
        }
        if self.is_out_of_space {
            view.warn(Waiting::OutOfSpace.to_string());
        }
        if has_work && self.master.is_none() {
            view.warn("there is no master to assign jobs");
        } else if has_work && !has_worker {
            view.warn("no worker accepts jobs");
        } else {
            let is_served =
                |kind: &String| self.workers.iter().any(|worker| worker.kind == *kind && !worker.draining);
            let unserved = waiting.into_iter().filter(|kind| !is_served(kind)).take(NAMED_KINDS);
            unserved.for_each(|kind| view.warn(Waiting::UnservedKind { kind }));
        }
        for schedule in &self.schedules {
            schedule.error.iter().for_each(|error| view.warn(format!("schedule {}: {error}", schedule.name)));
            if schedule.suspended {
                view.warn(format!("schedule {} is suspended", schedule.name));
            }
        }
        self.problems.iter().for_each(|problem| view.warn(problem));
    }
}

/// A queue's numbers of jobs and its warnings. Unlike an index, this does not read all jobs.
pub async fn summarize(zk: &Client, path: &str) -> Result<View> {
    let queue = JobQueue::raw(zk, path);
    let read = async {
        let overview = Overview::read(&queue).await;
        let is_countable = overview.master.is_some() || queue.count().await? <= COUNTED_WITHOUT_MASTER;
        Ok((if is_countable { Some(queue.stats().await?) } else { None }, overview))
    };
    let (stats, overview) = while_connected(zk, Box::pin(read)).await?;
    let mut view = View { kind: Kind::Jobs, ..View::new(path) };
    let stats = stats.unwrap_or_else(|| {
        view.warn("there is no master to assign and count its jobs");
        QueueStats::default()
    });
    let counts = [
        ("failed", stats.failed),
        ("running", stats.running),
        ("pending", stats.pending),
        ("delayed", stats.delayed),
    ];
    let counts = counts
        .into_iter()
        .filter(|(_, jobs)| *jobs > 0)
        .map(|(state, jobs)| (state, jobs as usize))
        .collect();
    view.counts = counts;
    let is_unnamed = stats.kinds.is_empty() && stats.pending > 0;
    let waiting = stats.kinds.into_iter().filter(|(_, jobs)| jobs.pending > 0).map(|(kind, _)| kind);
    overview.warn(&mut view, waiting.chain(is_unnamed.then(String::new)).collect());
    Ok(view)
}

#[derive(Default)]
struct Jobs {
    /// Most recently changed first.
    ordered: BTreeMap<(Reverse<i64>, String), JobStatus>,
    updated_ms: HashMap<String, i64>,
}

impl Jobs {
    fn remove(&mut self, id: &str) {
        if let Some((id, time)) = self.updated_ms.remove_entry(id) {
            self.ordered.remove(&(Reverse(time), id));
        }
    }

    fn insert(&mut self, job: JobStatus) {
        self.updated_ms.insert(job.id.clone(), job.updated_ms);
        self.ordered.insert((Reverse(job.updated_ms), job.id.clone()), job);
    }
}

pub struct JobIndex {
    zk: Client,
    path: String,
    jobs: RefCell<Jobs>,
    pub overview: RefCell<Overview>,
    /// The finished jobs that are not in the index, by state.
    pub unlisted: RefCell<BTreeMap<&'static str, usize>>,
    next_count: Cell<Instant>,
    /// The value of `changes` at the last two counts.
    counted_changes: Cell<[Option<u64>; 2]>,
    /// Changes that have been reported but not read yet.
    stale_jobs: RefCell<BTreeSet<String>>,
    stale_list: Cell<bool>,
    stale_overview: Cell<bool>,
    /// Counts the reported changes.
    pub changes: Cell<u64>,
    /// Counts those that concern a checkpoint or a log.
    pub checkpoints: Cell<u64>,
    /// Whether the first refresh has finished.
    complete: Cell<bool>,
    /// Jobs that the running refresh has yet to read.
    unread: RefCell<Vec<String>>,
    refreshing: tokio::sync::Mutex<()>,
}

impl JobIndex {
    pub fn new(zk: &Client, path: &str) -> Self {
        JobIndex {
            zk: zk.clone(),
            path: path.to_owned(),
            jobs: RefCell::default(),
            overview: RefCell::default(),
            unlisted: RefCell::default(),
            next_count: Cell::new(Instant::now()),
            counted_changes: Cell::default(),
            stale_jobs: RefCell::default(),
            stale_list: Cell::new(true),
            stale_overview: Cell::new(true),
            changes: Cell::new(0),
            checkpoints: Cell::new(0),
            complete: Cell::new(false),
            unread: RefCell::default(),
            refreshing: tokio::sync::Mutex::new(()),
        }
    }

    /// Records a change to the node at `relative`, a path below the queue's root without the leading slash.
    pub fn invalidate(&self, relative: &str) {
        self.changes.set(self.changes.get() + u64::from(!relative.starts_with("leader-ext")));
        self.checkpoints.set(
            self.checkpoints.get()
                + u64::from(relative.ends_with("/checkpoint") || relative.ends_with("/log")),
        );
        let mut names = relative.split('/');
        let id = match (names.next().unwrap_or(""), names.next(), names.next()) {
            ("leader-ext", Some("state" | "activity"), _) => return self.stale_overview.set(true),
            ("changes" | "leader-ext" | "job-names", ..) => return,
            ("tasks" | "plain-tasks", Some(id), _) => id,
            ("assign", _, Some(grant)) => {
                self.stale_overview.set(true);
                // The children of a shared grant hold the progress of its jobs.
                names.next().unwrap_or_else(|| grant.rsplit_once('@').map_or(grant, |(id, _)| id))
            }
            _ => return self.stale_overview.set(true),
        };
        self.stale_jobs.borrow_mut().insert(id.to_owned());
    }

    pub fn invalidate_all(&self) {
        self.changes.set(self.changes.get() + 1);
        self.checkpoints.set(self.checkpoints.get() + 1);
        self.stale_list.set(true);
        self.stale_overview.set(true);
    }

    pub fn is_refreshing(&self) -> bool {
        self.refreshing.try_lock().is_err()
    }

    /// Whether a job that the index lacks does not exist.
    pub fn is_whole(&self) -> bool {
        self.complete.get() && !self.is_refreshing() && self.unlisted.borrow().is_empty()
    }

    /// Reads what has changed. Not cancel safe.
    pub async fn refresh(&self) -> Result<()> {
        let _exclusive = self.refreshing.lock().await;
        let result = while_connected(&self.zk, Box::pin(self.read_changes())).await;
        result.inspect_err(|_| self.invalidate_all())
    }

    async fn read_changes(&self) -> Result<(), JobError> {
        let queue = JobQueue::raw(&self.zk, &self.path);
        if self.stale_overview.replace(false) {
            self.overview.replace(Overview::read(&queue).await);
        }
        let mut ids = BTreeSet::new();
        if self.stale_list.replace(false) {
            ids.extend(queue.list_ids(MAX_FINISHED).await?);
            ids.extend(self.jobs.borrow().updated_ms.keys().cloned());
        }
        ids.append(&mut self.stale_jobs.take());
        ids.extend(self.unread.take());
        self.unread.replace(ids.into_iter().collect());
        loop {
            let step: Vec<_> = self.unread.borrow().iter().rev().take(STEP).cloned().collect();
            if step.is_empty() {
                self.count_unlisted(&queue).await?;
                self.complete.set(true);
                return Ok(());
            }
            let found = queue.list_by_id(&step).await?;
            let (mut jobs, mut unread) = (self.jobs.borrow_mut(), self.unread.borrow_mut());
            step.iter().for_each(|id| jobs.remove(id));
            found.into_iter().for_each(|job| jobs.insert(job));
            let left = unread.len() - step.len();
            unread.truncate(left);
        }
    }

    /// Drops the jobs that no longer belong in a large index, and returns the numbers of the finished ones that it keeps.
    fn trim(&self) -> BTreeMap<JobState, usize> {
        let (mut jobs, mut listed) = (self.jobs.borrow_mut(), BTreeMap::<JobState, usize>::new());
        let finished = jobs.ordered.values().filter(|job| job.state.is_finished());
        let outdated = finished.filter(|job| {
            let count = listed.entry(job.state).or_default();
            // The margin covers the pages that a listing reads beyond its limit.
            let is_kept = *count < MAX_FINISHED + MAX_FINISHED / 10;
            *count += usize::from(is_kept);
            !is_kept
        });
        outdated.map(|job| job.id.clone()).collect::<Vec<_>>().iter().for_each(|id| jobs.remove(id));
        listed
    }

    /// Counts the jobs that a large index lacks.
    async fn count_unlisted(&self, queue: &JobQueue<Bytes, Bytes>) -> Result<(), JobError> {
        let is_partial =
            self.jobs.borrow().ordered.len() >= MAX_FINISHED || !self.unlisted.borrow().is_empty();
        let started = Instant::now();
        // The catalog lags behind a change, so the count is final only when two in a row have seen the same changes.
        let is_final = self.counted_changes.get() == [Some(self.changes.get()); 2];
        if !is_partial || is_final || started < self.next_count.get() {
            return Ok(());
        }
        let (listed, changes) = (self.trim(), self.changes.get());
        let is_whole = queue.count().await? <= self.jobs.borrow().ordered.len() as u64;
        let stats = if is_whole { QueueStats::default() } else { queue.stats().await? };
        let totals = [
            ("succeeded", JobState::Succeeded, stats.succeeded),
            ("failed", JobState::Failed, stats.failed),
            ("cancelled", JobState::Cancelled, stats.cancelled),
        ];
        let unlisted = totals.map(|(name, state, total)| {
            (name, (total as usize).saturating_sub(listed.get(&state).copied().unwrap_or(0)))
        });
        self.unlisted.replace(unlisted.into_iter().filter(|(_, count)| *count > 0).collect());
        self.counted_changes.set([self.counted_changes.get()[1], Some(changes)]);
        self.next_count.set(Instant::now() + COUNT_INTERVAL.max(COUNT_PAUSE * started.elapsed()));
        Ok(())
    }

    pub fn status(&self, id: &str) -> Option<JobStatus> {
        let jobs = self.jobs.borrow();
        jobs.ordered.get(&(Reverse(*jobs.updated_ms.get(id)?), id.to_owned())).cloned()
    }

    /// While the first refresh runs: the numbers of jobs read and in total.
    pub fn progress(&self) -> Option<(usize, usize)> {
        let read = self.jobs.borrow().ordered.len();
        (!self.complete.get()).then(|| (read, read + self.unread.borrow().len()))
    }

    /// Calls `read` with the jobs and their entries of [`STATES`], most recently changed first.
    pub fn with_jobs<T>(
        &self,
        read: impl FnOnce(&mut dyn Iterator<Item = (&'static str, &JobStatus)>) -> T,
    ) -> T {
        let (jobs, now_ms) = (self.jobs.borrow(), Timestamp::now().as_millisecond());
        read(&mut jobs.ordered.values().map(|job| (state_of(job, now_ms), job)))
    }

    /// The queue's view, with at most `limit` jobs per state. Finished jobs are only counted, unless they failed.
    pub fn view(&self, limit: usize) -> View {
        let (mut view, overview) = (View::new(&self.path), self.overview.borrow());
        let entry = |state, id: &str, node: &str, detail: String| Entry {
            detail: preview(detail.as_bytes()),
            ..Entry::new(state, join(&self.path, node)).named(id)
        };
        view.kind = Kind::Jobs;
        view.add(overview.master.iter().map(|name| entry("master", name, "master", String::new())));
        view.add(overview.workers.iter().map(|worker| {
            let kind = if worker.kind.is_empty() { String::new() } else { format!("{}: ", worker.kind) };
            let detail = format!("{kind}{} of {} busy", worker.running, count(worker.concurrency, "slot"));
            entry(if worker.draining { "draining" } else { "worker" }, &worker.name, "workers", detail)
        }));
        let mut summary = vec![count(WorkerInfo::count(&overview.workers), "worker")];
        if let Some((read, total)) = self.progress() {
            view.summary = format!("{}, counting jobs: {read} of {total}", summary[0]);
            return view;
        }
        let mut states: [(usize, Vec<Entry>); STATES.len()] = Default::default();
        let mut waiting = BTreeSet::new();
        self.with_jobs(|jobs| {
            for (state, job) in jobs {
                waiting
                    .extend((state == "pending" && !waiting.contains(&job.kind)).then(|| job.kind.clone()));
                let (total, entries) =
                    &mut states[STATES.iter().position(|name| *name == state).unwrap_or(0)];
                *total += 1;
                if is_listed(state) && entries.len() < limit {
                    let attempt =
                        job.worker.as_ref().map(|worker| format!("attempt {} on {worker}", job.attempts));
                    let detail: Vec<_> = attempt.into_iter().chain(job_text::detail(job)).collect();
                    let entry = entry(state, &job.id, &format!("tasks/{}", job.id), detail.join(": "));
                    entries.push(Entry { created_ms: Some(job.submitted_ms), ..entry });
                }
            }
        });
        for (state, (total, _)) in STATES.iter().zip(&mut states) {
            *total += self.unlisted.borrow().get(state).unwrap_or(&0);
        }
        for (state, (total, entries)) in STATES.into_iter().zip(states).filter(|(_, (total, _))| *total > 0) {
            summary.push(format!("{total} {state}"));
            view.omitted += if is_listed(state) { total - entries.len() } else { 0 };
            view.add(entries);
            view.counts.insert(state, total);
        }
        view.summary = summary.join(", ");
        overview.warn(&mut view, waiting);
        view
    }
}

fn is_listed(state: &str) -> bool {
    !matches!(state, "succeeded" | "cancelled")
}

pub fn state_of(job: &JobStatus, now_ms: i64) -> &'static str {
    match job.state {
        JobState::Pending if job.run_at_ms.is_some_and(|time_ms| time_ms > now_ms) => "delayed",
        JobState::Pending => "pending",
        JobState::Running => "running",
        JobState::Succeeded => "succeeded",
        JobState::Cancelled => "cancelled",
        _ => "failed",
    }
}

/// Runs a job operation, which on its own would retry for as long as the client is disconnected.
pub async fn while_connected<T>(
    zk: &Client,
    operation: impl Future<Output = Result<T, JobError>>,
) -> Result<T> {
    let mut states = zk.states();
    tokio::select! {
        result = operation => result.map_err(|error| match error {
            JobError::Recipe(error) => error.into(),
            error => error.into(),
        }),
        _ = states.wait_for(|state| state.connected_session().is_none()) => {
            Err(Error::new(Exit::Unavailable, "connection lost"))
        }
    }
}
