//! The master: assigns jobs, submits scheduled ones, revokes lost and overdue attempts, and deletes jobs after their
//! retention. This module has the election and the main loop, and keeps the index in step with the records.

mod assign;
mod clock;
mod dependencies;
mod inbox;
mod index;
mod metrics;
mod order;
mod retention;
mod schedules;
mod state;
mod workers;

use std::collections::{BTreeMap, BTreeSet};
use std::future::poll_fn;
use std::task::Poll;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use tokio::time::{Instant, sleep, sleep_until};
use zk_client::{Multi, OneShot};

use self::clock::{ServerClock, span};
use self::inbox::Inbox;
use self::index::Index;
use self::schedules::ActiveSchedule;
use self::state::SHORT_REFRESH_INTERVAL;
pub(super) use self::state::SavedState;
use self::workers::Workers;
use crate::internal::retry::is_conflict;
use crate::jobs::format::rate::RateLog;
use crate::jobs::format::record::{Job, JobKind, Record, Returned};
use crate::jobs::store::acl::ACL_MAX_AGE;
use crate::jobs::store::arrivals::Arrivals;
use crate::jobs::store::{
    ASSIGN, BATCH, Backoff, INBOX, MASTER, MASTER_EPOCH, PLAIN_TASKS, Store, TASKS, WORKERS,
    failed_operation, is_out_of_space,
};
use crate::jobs::{AttemptOutcome, JobState, QueueSettings};
use crate::{Held, LossReason, OnSuspend, RecipeError, Result, SingleNodeGuard, SingleNodeLock};

/// Interval of the check for changes that trigger no watch: draining workers, and nodes created or deleted by hand.
const AUDIT_INTERVAL: Duration = Duration::from_secs(5);
/// Delay before a job is handled again after a write conflict.
const CONFLICT_DELAY: Duration = Duration::from_secs(1);
/// Delay before a job is handled again after the server had no space for its record.
const OUT_OF_SPACE_DELAY: Duration = Duration::from_secs(5);

/// Stands for election, term after term. Returns only on a permanent error.
pub(super) async fn run(store: &Store, name: &str) -> Result<()> {
    // Every write of a master is fenced, so it can keep its term and its index through a long disconnection.
    let lock = SingleNodeLock::new(&store.client, &store.path(&[MASTER]))
        .on_suspend(OnSuspend::Never)
        .name("job_master");
    let mut backoff = Backoff::default();
    loop {
        match run_term(store, &lock, name).await {
            Err(RecipeError::Client(error)) if store.is_transient(&error) || error.is_no_node() => {}
            Err(RecipeError::Client(error)) if is_out_of_space(&error) => {
                tracing::warn!(master = name, %error, "job master cannot create its nodes yet");
            }
            Ok(()) | Err(RecipeError::Lost(_) | RecipeError::NodeDeleted) => {}
            Err(error) => return Err(error),
        }
        tracing::info!(master = name, "rejoining the job master election");
        backoff.wait().await;
    }
}

async fn run_term(store: &Store, lock: &SingleNodeLock, name: &str) -> Result<()> {
    // With the epoch, masters of all releases fence each other.
    tokio::try_join!(store.refresh_acl(Duration::ZERO), store.ensure(&[MASTER_EPOCH]))?;
    let guard = tokio::select! {
        guard = lock.acquire(name.to_owned()) => guard?,
        error = stand_by(store) => return Err(error.into()),
    };
    tracing::info!(master = name, "elected job master");
    let store = store.with_client(guard.client().clone());
    store.ensure(&[TASKS, INBOX, WORKERS, ASSIGN]).await?;
    let elected_ms = store.stat(guard.path()).await?.ok_or(RecipeError::NodeDeleted)?.ctime;
    let (lost, now) = (guard.lost(), Instant::now());
    let mut term = Term {
        store,
        guard,
        started: now,
        elected_ms,
        clock: ServerClock::new(elected_ms),
        index: Index::default(),
        skipped: BTreeSet::new(),
        inbox: Inbox::default(),
        workers: Workers::default(),
        undeletable_dirs: BTreeSet::new(),
        settings: QueueSettings::default(),
        settings_version: None,
        rate_log: RateLog::default(),
        schedules: BTreeMap::new(),
        watches: Watches::default(),
        tasks_zxid: None,
        next_audit: now,
        next_refresh: now + SHORT_REFRESH_INTERVAL,
        assign_at: now,
        fail_doomed_at: now,
        must_reset_timers: false,
        next_settings_read: None,
        next_schedules_read: None,
        has_more_work: false,
    };
    tokio::select! {
        result = term.lead().boxed() => result,
        _ = lost => Ok(()),
    }
}

/// Keeps a candidate's ACL current for its master node, and reports a node that blocks the election for good.
async fn stand_by(store: &Store) -> zk_client::Error {
    let path = store.path(&[MASTER]);
    let mut reported = false;
    loop {
        sleep(AUDIT_INTERVAL).await;
        if let Err(error) = store.refresh_acl(ACL_MAX_AGE).await {
            return error;
        }
        if !reported
            && store.stat(&path).await.is_ok_and(|stat| stat.is_some_and(|stat| stat.ephemeral_owner == 0))
        {
            tracing::error!(
                node = path,
                "no job master can be elected until this persistent node is deleted"
            );
            reported = true;
        }
    }
}

/// The outcome of a fenced write.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Write {
    Applied,
    Conflict,
    Refused,
    OutOfSpace,
}

/// A watch is `None` if its nodes must be read again.
#[derive(Default)]
struct Watches {
    inbox: Option<OneShot>,
    workers: Option<OneShot>,
    settings: Option<OneShot>,
    schedules: Option<OneShot>,
}

impl Watches {
    fn reset(&mut self) {
        *self = Watches::default();
    }

    /// Waits until a watch fires, and clears all that have.
    async fn fired(&mut self) {
        poll_fn(|cx| {
            let watches = [&mut self.inbox, &mut self.workers, &mut self.settings, &mut self.schedules];
            let fired = watches
                .into_iter()
                .filter_map(|watch| watch.take_if(|watch| watch.poll_unpin(cx).is_ready()));
            if fired.count() > 0 { Poll::Ready(()) } else { Poll::Pending }
        })
        .await;
    }
}

struct Term {
    store: Store,
    guard: SingleNodeGuard,
    started: Instant,
    /// Start of the term by the server's clock. Gives the age of older records without using this host's clock.
    elected_ms: i64,
    clock: ServerClock,
    index: Index,
    /// Nodes in `tasks` that are not jobs, or that the server refused to change.
    skipped: BTreeSet<String>,
    inbox: Inbox,
    workers: Workers,
    /// Directories of dead workers that the server refused to delete.
    undeletable_dirs: BTreeSet<String>,
    settings: QueueSettings,
    /// `None` if the settings cannot be read.
    settings_version: Option<i32>,
    rate_log: RateLog,
    schedules: BTreeMap<String, ActiveSchedule>,
    watches: Watches,
    /// The last change to the children of `tasks`, as of the last audit.
    tasks_zxid: Option<i64>,
    next_audit: Instant,
    next_refresh: Instant,
    /// No job is assigned before this time, because the server was out of space.
    assign_at: Instant,
    fail_doomed_at: Instant,
    /// Set after a step of the clock.
    must_reset_timers: bool,
    /// Set while the node cannot be watched.
    next_settings_read: Option<Instant>,
    /// Set while the node cannot be watched.
    next_schedules_read: Option<Instant>,
    has_more_work: bool,
}

impl Term {
    async fn lead(&mut self) -> Result<()> {
        self.read_state().await;
        self.write_state().await?;
        self.inbox.arrivals = Arrivals::watch(&self.store, &[INBOX]).await?;
        self.read_workers().await?;
        self.load_unknown_jobs().await?;
        loop {
            let round = Instant::now();
            self.read_changes(round).await?;
            self.submit_occurrences().await?;
            self.handle_due_jobs().await?;
            self.fail_doomed_jobs().await?;
            self.fail_declined_jobs().await?;
            self.assign_jobs().await?;
            let wake = self.next_wake(round);
            tokio::select! {
                biased;
                () = self.watches.fired() => {}
                // A timer would round up to the next millisecond.
                () = std::future::ready(()), if wake <= Instant::now() => {}
                () = sleep_until(wake) => {}
            }
        }
    }

    async fn read_changes(&mut self, now: Instant) -> Result<()> {
        // Only together with an audit, so that fewer jobs wait for either.
        if self.next_refresh <= now && self.next_audit <= now {
            self.refresh().await?;
        }
        if std::mem::take(&mut self.must_reset_timers) {
            self.reset_timers(|_| true);
        }
        if self.watches.settings.is_none() && self.next_settings_read.is_none_or(|due| due <= now) {
            self.read_settings().await?;
        }
        if self.watches.schedules.is_none() && self.next_schedules_read.is_none_or(|due| due <= now) {
            self.read_schedules().await?;
        }
        if self.next_audit <= now {
            self.audit_tasks().await?;
            metrics::report(&self.store, self.index.jobs(), self.clock.now_ms());
            self.watches.workers = None;
            self.inbox.delete_at = Some(now);
            self.next_audit = Instant::now() + AUDIT_INTERVAL;
        } else if self.watches.inbox.is_none() {
            self.read_inbox().await?;
        }
        if self.watches.workers.is_none() {
            self.store.refresh_acl(ACL_MAX_AGE).await?;
            self.audit_workers().await?;
        }
        Ok(())
    }

    fn next_wake(&mut self, round: Instant) -> Instant {
        let timers = [
            std::mem::take(&mut self.has_more_work).then_some(round),
            (self.watches.inbox.is_none() || self.watches.workers.is_none()).then_some(round),
            (self.index.settle(round) || self.must_reset_timers).then_some(round),
            self.index.order.has_doomed().then_some(self.fail_doomed_at),
            Some(self.assign_at).filter(|time| *time > round),
            self.index.next_due(),
            self.inbox.delete_at,
            self.workers.next_resumption(round),
            self.next_rate_slot(),
            self.next_occurrence(),
        ];
        timers.into_iter().flatten().fold(self.next_audit, Instant::min)
    }

    /// Reads the inbox, and then finds jobs that were created or deleted without an entry in it.
    async fn audit_tasks(&mut self) -> Result<()> {
        let tasks = self.store.stat(&self.store.path(&[TASKS])).await?.ok_or(RecipeError::NodeDeleted)?;
        self.read_inbox().await?;
        // The index can be ahead of the count, unless nothing has changed for a while.
        let (known, actual) = (self.index.len() + self.skipped.len(), tasks.num_children as usize);
        let is_quiet = self.tasks_zxid.replace(tasks.pzxid) == Some(tasks.pzxid);
        if known < actual || (is_quiet && known > actual) {
            self.load_unknown_jobs().await?;
        }
        self.index.order.advance_horizon(tasks.pzxid);
        Ok(())
    }

    /// Lists `tasks`, and loads the IDs on which it differs from the index.
    async fn load_unknown_jobs(&mut self) -> Result<()> {
        let listed: BTreeSet<String> = self.store.list(&[TASKS]).await?.into_iter().collect();
        let known: BTreeSet<String> =
            self.index.jobs().map(|job| &job.id).chain(&self.skipped).cloned().collect();
        self.load(&listed.symmetric_difference(&known).cloned().collect::<Vec<_>>()).await
    }

    /// Updates the index from the current records.
    async fn load(&mut self, ids: &[String]) -> Result<()> {
        let jobs = self.store.jobs(ids).await?;
        self.update_index(ids, jobs).await;
        Ok(())
    }

    /// An unchanged job keeps its timer.
    async fn update_index(&mut self, ids: &[String], jobs: Vec<Option<Job>>) {
        // Where plain tasks are in use, a worker is about to adopt such nodes.
        let expects_adoption = jobs.iter().flatten().any(Job::is_adoptable)
            && matches!(self.store.stat(&self.store.path(&[PLAIN_TASKS])).await, Ok(Some(_)));
        for (job, id) in jobs.into_iter().zip(ids) {
            if self.may_start_or_end_a_stop(id, job.as_ref()) {
                self.watches.workers = None;
            }
            match job {
                None => {
                    self.index.forget(id);
                    self.skipped.remove(id);
                }
                Some(job) if job.kind == JobKind::Foreign => {
                    if self.skip(id) && !(expects_adoption && job.is_adoptable()) {
                        tracing::warn!(
                            node = self.store.task(id),
                            error = job.record.error,
                            "skipping a node that is not a job"
                        );
                    }
                }
                Some(job) if self.is_current(&job) => {}
                Some(job) => {
                    self.note_report(&job);
                    self.skipped.remove(id);
                    self.track(job);
                }
            }
        }
    }

    /// Whether a cancelled attempt of this job may have begun or finished stopping.
    fn may_start_or_end_a_stop(&self, id: &str, job: Option<&Job>) -> bool {
        let was_running = |known: &Job| known.record.state == JobState::Running;
        self.index.order.is_stopping(id)
            || match job {
                Some(job) if job.record.last_setback() == Some(AttemptOutcome::Cancelled) => {
                    !self.is_current(job)
                }
                // It may have been cancelled and then deleted.
                _ => self.index.get(id).is_some_and(|known| {
                    was_running(known) && job.is_none_or(|job| job.stat.czxid != known.stat.czxid)
                }),
            }
    }

    /// Returns whether the job was not skipped already.
    fn skip(&mut self, id: &str) -> bool {
        self.index.remove(id);
        self.skipped.insert(id.to_owned())
    }

    /// Suspends a worker that reports a fault of its own, until it completes a job.
    fn note_report(&mut self, Job { id, record, .. }: &Job) {
        match (&record.assignment, record.returned) {
            (Some(assignment), Some(Returned::WorkerFault)) => self.workers.suspend(&assignment.worker),
            (Some(assignment), None) if record.state == JobState::Succeeded => {
                self.workers.recovered(&assignment.worker)
            }
            (Some(assignment), None) if record.last_setback() == Some(AttemptOutcome::Failed) => {
                self.workers.note_failure(&assignment.worker, id)
            }
            _ => {}
        }
    }

    fn is_current(&self, job: &Job) -> bool {
        self.index.get(&job.id).is_some_and(|known| known.stat.mzxid == job.stat.mzxid)
    }

    fn track(&mut self, job: Job) {
        let due = self.due(&job);
        self.index.insert(job, due);
    }

    /// The time at which a job's state requires an action.
    fn due(&self, job: &Job) -> Instant {
        let inherited = (job.stat.mzxid as u64) < self.guard.token().0;
        let age = if inherited { span(job.stat.mtime, self.elected_ms) } else { Duration::ZERO };
        let worker = job.record.running().and_then(|assignment| self.workers.record(&assignment.worker));
        let wait = job.record.due_after() + worker.map(|worker| worker.report_delay()).unwrap_or_default();
        let (due, options) = (job.seen + wait.saturating_sub(age), job.record.options);
        match job.record.state {
            JobState::Pending if job.record.attempts == 0 && job.start_ms().is_some() => {
                // The clock may have been ahead at the submission, but that was no later than the job was seen.
                let delay = options.start_delay();
                let delayed = self.clock.instant(job.stat.ctime.saturating_add(delay.as_millis() as i64));
                let run_at = options.run_at_ms.map(|time_ms| self.clock.instant(time_ms));
                run_at.into_iter().fold(due.max(delayed.min(job.seen + delay)), Instant::max)
            }
            JobState::Pending | JobState::Running => due,
            // Round up to a whole second, so that deletions form batches.
            _ => self.started + Duration::from_secs((due - self.started).as_secs() + 1),
        }
    }

    /// Reloads jobs after attempts to change them, and postpones those for which the attempt failed.
    async fn reload(&mut self, writes: Vec<(Job, Write)>) -> Result<()> {
        let ids: Vec<_> = writes.iter().map(|(job, _)| job.id.clone()).collect();
        ids.iter().for_each(|id| drop(self.index.remove(id)));
        self.load(&ids).await?;
        for (job, write) in writes {
            match write {
                Write::Conflict if self.is_current(&job) => {
                    self.index.insert(job, Instant::now() + CONFLICT_DELAY)
                }
                Write::OutOfSpace if self.is_current(&job) => {
                    self.index.insert(job, Instant::now() + OUT_OF_SPACE_DELAY)
                }
                // The write may have been an assignment that was applied, and then cancelled.
                Write::Conflict => self.watches.workers = None,
                Write::Refused if self.is_current(&job) => drop(self.skip(&job.id)),
                _ => {}
            }
        }
        Ok(())
    }

    async fn handle_due_jobs(&mut self) -> Result<()> {
        let due = self.index.take_due(Instant::now(), BATCH);
        let (expired, overdue) = due.into_iter().partition(|job| job.record.state.is_finished());
        self.revoke_all(overdue, Record::timed_out).await?;
        self.delete_jobs(expired).await
    }

    fn fenced(&self) -> Multi<'_> {
        self.guard.fenced()
    }

    fn is_fenced_off(&self, error: &zk_client::Error) -> bool {
        failed_operation(error).is_some_and(|index| index < self.fenced().len())
    }

    async fn transition(&self, job: &Job, next: &Record) -> Result<Write> {
        self.outcome(&job.id, self.store.transition(|| self.fenced(), job, next, Bytes::new()).await)
    }

    /// Separates errors that end the term from those that concern only the nodes of one write.
    fn classify<T>(&self, result: &zk_client::Result<T>) -> Result<Write> {
        match result {
            Ok(_) => Ok(Write::Applied),
            Err(error) if error.is_session_fatal() => Err(error.clone().into()),
            Err(error) if self.is_fenced_off(error) => Err(RecipeError::Lost(LossReason::NodeDeleted)),
            Err(error) if is_conflict(error) => Ok(Write::Conflict),
            Err(error) if is_out_of_space(error) => Ok(Write::OutOfSpace),
            Err(_) => Ok(Write::Refused),
        }
    }

    /// Like [`classify`](Term::classify), and logs a refusal.
    fn outcome<T>(&self, node: &str, result: zk_client::Result<T>) -> Result<Write> {
        let write = self.classify(&result)?;
        match (write, result) {
            (Write::Refused, Err(error)) => {
                tracing::warn!(node, %error, "job master failed to update a node; skipping it");
            }
            (Write::OutOfSpace, Err(error)) => {
                tracing::warn!(node, %error, "job master failed to update a node; it will try again");
            }
            _ => {}
        }
        Ok(write)
    }
}

impl Drop for Term {
    /// A former master must not keep exporting the figures of its last audit.
    fn drop(&mut self) {
        metrics::report(&self.store, std::iter::empty(), 0);
    }
}
