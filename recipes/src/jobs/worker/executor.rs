//! Runs the attempts of a grant: starts each when it has a slot, keeps its handler within its limits, and reports the outcome.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::iter::{from_fn, once};
use std::panic::AssertUnwindSafe;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::task::Poll;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::{BoxFuture, OptionFuture};
use tokio::sync::{Mutex, OwnedMutexGuard, OwnedSemaphorePermit, Semaphore, oneshot, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until, timeout_at};
use tracing::Instrument;
use zk_client::{Client, Result};

use crate::Codec;
use crate::internal::task::panic_message;
use crate::jobs::format::names::{named_job, without_nonce};
use crate::jobs::format::options::to_millis;
use crate::jobs::format::record::{Job, JobKind, Record};
use crate::jobs::format::worker::{AHEAD_WAIT, Assignment};
use crate::jobs::store::combiner::JobReads;
use crate::jobs::store::{Backoff, Store, is_node_error, retrying};
use crate::jobs::worker::attempt::{Shared, Slot};
use crate::jobs::worker::blocking::warn_if_blocking;
use crate::jobs::worker::compensation::Handlers;
use crate::jobs::worker::condition::Condition;
use crate::jobs::worker::grant::{Claim, Grant};
use crate::jobs::worker::input::{Children, Input, read_children, read_input};
use crate::jobs::worker::log::CURRENT;
use crate::jobs::worker::outcome::Outcome;
use crate::jobs::worker::registration::Presence;
use crate::jobs::worker::reports::{Report, Reports};
use crate::jobs::worker::signal::{Stop, Unfinished};
use crate::jobs::{Attempt, AttemptOutcome, Failure, JobState};

/// How long an attempt waits for a slot before it is returned.
const SLOT_WAIT: Duration = Duration::from_secs(1);
/// The tasks that a shared grant starts before it lets them run.
const TASKS_PER_WAVE: usize = 32;
type Turn = BoxFuture<'static, OwnedMutexGuard<()>>;

/// A job of a grant, from its read to the end of its report.
type Begun = (Job, Unfinished);

pub(crate) struct Codecs<P, R> {
    pub payload: Box<dyn Codec<P>>,
    pub result: Box<dyn Codec<R>>,
}

/// Runs the attempts of one worker registration.
pub(crate) struct Executor {
    /// Pinned to the worker's session.
    pub store: Store,
    /// The handle that handlers get.
    pub client: Client,
    pub handlers: Handlers,
    pub draining: watch::Receiver<bool>,
    pub grace: Duration,
    /// Enforces the concurrency even while a revoked handler is stopping, or blocks its thread.
    pub slots: Arc<Semaphore>,
    /// Held by the grant whose jobs are starting, so that they start in the order of their grants.
    pub turn: Arc<Mutex<()>>,
    pub reports: Reports,
    pub reads: JobReads,
    /// Whether the last job with a grant of its own had children. Those of the next are then read together with its node.
    pub expects_children: AtomicBool,
    pub condition: Arc<Condition>,
    /// Set when a drain has reached its deadline. `None` if it has none.
    pub drain_ended: Option<Stop>,
    pub presence: Weak<Presence>,
}

impl Executor {
    pub fn grant(&self, assignment: Assignment) -> Arc<Grant> {
        let (store, client, condition) = (self.store.clone(), self.client.clone(), self.condition.clone());
        Arc::new(Grant {
            path: store.grant(&assignment),
            store,
            client,
            condition,
            assignment,
            signals: Default::default(),
            is_deleted: false.into(),
            presence: self.presence.clone(),
            draining: self.draining.clone(),
        })
    }

    /// Takes a place in the line for the turn at once. The tasks of grants run in any order.
    pub fn queue_for_turn(&self) -> Turn {
        let mut turn = tokio::task::coop::unconstrained(self.turn.clone().lock_owned()).boxed();
        (&mut turn).now_or_never().map_or(turn, |guard| std::future::ready(guard).boxed())
    }

    /// Runs the jobs of a grant to their ends. Fails only if the session does.
    pub async fn run(self: Arc<Self>, grant: Arc<Grant>, turn: Turn) -> Result<()> {
        let (arrived, is_shared) = (Instant::now(), grant.assignment.is_shared());
        let expected =
            named_job(&grant.assignment.node).filter(|_| self.expects_children.load(Ordering::Relaxed));
        let (jobs, children, ()) = tokio::join!(
            self.read_jobs(&grant),
            OptionFuture::from(expected.map(|id| Box::pin(read_children(&self.store, id)))),
            self.store.prefetch_acl()
        );
        let jobs = grant.unless_fatal(jobs)?.unwrap_or_default();
        let mut jobs = VecDeque::from(grant.signals.lock().begin(jobs));
        if is_shared {
            Box::pin(self.run_shared(&grant, jobs, arrived, turn.await)).await?;
        } else if let Some((job, unfinished)) = jobs.pop_front() {
            self.expects_children.store(job.stat.num_children > 0, Ordering::Relaxed);
            let deadline = latest_start(&job, arrived);
            let turn = job.record.is_ahead.then(move || timeout_at(deadline, turn));
            let turn = OptionFuture::from(turn).await;
            let permit = self.permit(deadline).await.filter(|_| !is_late(&job, arrived));
            drop(turn);
            match permit {
                Some(permit) => {
                    let run = self.run_job(&grant, (job, unfinished), children.map(Box::new), permit);
                    grant.unless_fatal(Box::pin(run).await)?;
                }
                None => self.give_back(&grant, (job, unfinished)),
            }
        } else {
            drop(turn);
        }
        let finished = grant.signals.lock().all_finished();
        finished.await;
        // If a job still runs under the grant, the master requeues it.
        if grant.is_deleted.load(Ordering::Relaxed) { Ok(()) } else { self.discard(&grant.path).await }
    }

    /// Starts a task for each slot that it gets, which then runs one job after another.
    async fn run_shared(
        self: &Arc<Self>,
        grant: &Arc<Grant>,
        jobs: VecDeque<Begun>,
        arrived: Instant,
        turn: OwnedMutexGuard<()>,
    ) -> Result<()> {
        let (count, jobs) = (jobs.len(), Arc::new(parking_lot::Mutex::new(jobs)));
        // The jobs that were granted ahead come last.
        let next_deadline = || jobs.lock().back().map(|(job, _)| latest_start(job, arrived));
        let mut tasks = JoinSet::new();
        while let Some(deadline) = next_deadline().filter(|_| tasks.len() < count) {
            let Some(permit) = self.permit(deadline).await else {
                let late = || jobs.lock().pop_back_if(|(job, _)| latest_start(job, arrived) <= deadline);
                from_fn(late).for_each(|job| self.give_back(grant, job));
                continue;
            };
            let (executor, grant, jobs) = (self.clone(), grant.clone(), jobs.clone());
            tasks.spawn(async move {
                let next = || jobs.lock().pop_front();
                // The runtime copies a task several times, and this future is large.
                let run =
                    |first| executor.run_jobs(&grant, once(first).chain(from_fn(next)), arrived, permit);
                OptionFuture::from(next().map(|first| Box::pin(run(first)))).await.unwrap_or(Ok(()))
            });
            // If the jobs are short, these tasks leave none for further ones.
            if tasks.len().is_multiple_of(TASKS_PER_WAVE) {
                tokio::task::yield_now().await;
            }
        }
        drop(turn);
        while let Some(joined) = tasks.join_next().await {
            // Handlers' panics are caught, so a join error means that the runtime is shutting down.
            joined.unwrap_or(Ok(()))?;
        }
        Ok(())
    }

    /// Runs jobs until there are none, or until one of them does not leave the slot to the next.
    async fn run_jobs(
        &self,
        grant: &Arc<Grant>,
        jobs: impl Iterator<Item = Begun>,
        arrived: Instant,
        mut permit: OwnedSemaphorePermit,
    ) -> Result<()> {
        for job in jobs {
            if is_late(&job.0, arrived) {
                self.give_back(grant, job);
                continue;
            }
            match grant.unless_fatal(self.run_job(grant, job, None, permit).await)?.flatten() {
                Some(free) => permit = free,
                None => break,
            }
            tokio::task::coop::consume_budget().await;
        }
        Ok(())
    }

    /// The jobs that still run under a grant.
    async fn read_jobs(&self, grant: &Grant) -> Result<Vec<Job>> {
        let Assignment { worker, node } = &grant.assignment;
        let jobs = match &self.store.granted_jobs(worker, node).await?[..] {
            [id] => vec![self.reads.job(&self.store, id).await?],
            ids => self.store.jobs(ids).await?,
        };
        let is_own = |job: &Job| job.record.running() == Some(&grant.assignment) && !job.record.is_too_new();
        Ok(jobs.into_iter().filter_map(|job| job.filter(is_own)).collect())
    }

    /// Waits for a slot.
    async fn permit(&self, deadline: Instant) -> Option<OwnedSemaphorePermit> {
        match self.slots.clone().try_acquire_owned() {
            Ok(permit) => Some(permit),
            Err(_) => timeout_at(deadline, self.slots.clone().acquire_owned()).await.ok()?.ok(),
        }
    }

    /// Returns a job that has found no slot in time.
    fn give_back(&self, grant: &Arc<Grant>, (job, unfinished): Begun) {
        let next = match job.record.is_ahead {
            true => job.record.unstarted(),
            // The master cannot know of a handler from an earlier registration.
            false => job.record.failed(&Failure::worker_fault(
                "its worker's slots were held by handlers that had not stopped",
            )),
        };
        self.report(grant, (job, unfinished), next, false);
    }

    /// Deletes the node that a cancellation has left, once the attempt that `stop` belongs to can write no more.
    pub async fn confirm_stop(&self, node: &Assignment, stop: Option<Stop>) -> Result<()> {
        if let Some(stop) = stop {
            stop.finished().await;
        }
        let (store, path) = (&self.store, self.store.grant(node));
        match retrying!(store, store.notifying(without_nonce(&node.node)).delete(&path, None)) {
            Ok(_) => Ok(()),
            Err(_) => self.discard(&path).await,
        }
    }

    async fn discard(&self, path: &str) -> Result<()> {
        let store = &self.store;
        let deleted = match retrying!(store, store.client.delete(path).if_exists()) {
            Err(error) if error.is_not_empty() => {
                retrying!(store, store.client.delete(path).recursive().if_exists())
            }
            deleted => deleted,
        };
        match deleted {
            Err(error) if is_node_error(&error) => {
                tracing::warn!(grant = path, %error, "skipping a grant that cannot be deleted");
                Ok(())
            }
            deleted => deleted,
        }
    }

    /// Returns the slot, unless the thread of a blocking handler has kept it.
    async fn run_job(
        &self,
        grant: &Arc<Grant>,
        (job, unfinished): Begun,
        children: Option<Box<Children>>,
        permit: OwnedSemaphorePermit,
    ) -> Result<Option<OwnedSemaphorePermit>> {
        let input = match job.kind == JobKind::Regular
            && job.stat.num_children == 0
            && !job.record.has_payload_node
            && !job.record.rules().has_conditions()
        {
            true => Input { payload: job.record.payload.clone(), ..Input::default() },
            false => match Box::pin(read_input(grant, &job, children)).await? {
                Ok(input) => input,
                Err(next) => {
                    self.report(grant, (job, unfinished), *next, false);
                    return Ok(Some(permit));
                }
            },
        };
        let slot = Arc::new(Slot { _unfinished: unfinished.clone(), permit, release: OnceLock::new() });
        let claim = Arc::new(Claim::new(grant.clone(), &job, input.has_checkpoint));
        let stop = unfinished.stop().clone();
        let attempt = Attempt::new(claim.clone(), &job, input.context, input.unsuccessful, stop, &slot);
        let span = tracing::info_span!(
            target: "zk_recipes::jobs",
            parent: None,
            "job",
            queue = self.store.name(),
            id = &*job.id,
            attempt = attempt.number(),
            token = attempt.token().0,
            traceparent = attempt.context().get("traceparent"),
        );
        let run =
            self.run_attempt(&claim, (job, unfinished), (input.payload, input.node_bytes), attempt, slot);
        run.instrument(span).await
    }

    async fn run_attempt(
        &self,
        claim: &Claim,
        (job, unfinished): Begun,
        (payload, node_bytes): (Bytes, usize),
        attempt: Attempt,
        slot: Arc<Slot>,
    ) -> Result<Option<OwnedSemaphorePermit>> {
        let store = &self.store;
        let (mut started, mut lease) = (Instant::now(), store.client.lease_deadline());
        if !job.record.starts_eagerly() || lease <= started {
            Box::pin(mark_started(claim)).await?;
            (started, lease) = (Instant::now(), store.client.lease_deadline());
        }
        tracing::debug!("job attempt started");
        let limit = (started, job.record.options.time_limit());
        let outcome = self.supervise(payload, &attempt, limit, lease > started).await;
        let Shared { flow, log, checkpointer, .. } = &*attempt.shared;
        // A thread or a task may have outlived the handler.
        if flow.is_used() || Arc::strong_count(&attempt.shared) > 1 {
            flow.close();
        }
        let permit = match Arc::try_unwrap(slot) {
            Ok(slot) => Some(slot.permit),
            Err(shared) => {
                // The job keeps its key while a blocking handler is still running.
                let (release, released) = oneshot::channel();
                drop(shared.release.set(release));
                drop(shared);
                futures::future::select(released, Box::pin(lease_expired(&store.client))).await;
                None
            }
        };
        let duration = started.elapsed();
        tracing::debug!(outcome = outcome.name(), ?duration, "job attempt ended");
        if let Some(metrics) = store.client.metrics() {
            metrics.job_attempt(store.name(), outcome.name(), duration);
        }
        let has_notes = log.is_used() || claim.may_have_checkpoint.load(Ordering::SeqCst);
        let has_notes = has_notes && !matches!(outcome, Outcome::Revoked);
        let checkpoint = if has_notes { Box::pin(outcome.store_notes(&attempt, claim)).await } else { None };
        checkpointer.after_writes(|| claim.end()).await;
        let has_checkpoint =
            has_notes && Box::pin(store.stat(&store.checkpoint_path(&job.id))).await?.is_some();
        let Some(mut next) = outcome.record(&job.record, checkpoint.as_ref()) else { return Ok(permit) };
        store.client.gate("jobs: report").await;
        // The master measures a job that has further nodes.
        (next.duration_ms, next.bytes) =
            (Some(to_millis(duration)), (!has_notes).then_some(node_bytes as u64));
        let has_succeeded = next.state == JobState::Succeeded;
        if has_checkpoint && !has_succeeded {
            // The job has started, even if this attempt is not charged.
            next = next.without_deadline();
        }
        self.report(&claim.grant, (job, unfinished), next, has_checkpoint && has_succeeded);
        Ok(permit)
    }

    /// Runs the handler, and drops it before it returns.
    async fn supervise(
        &self,
        payload: Bytes,
        attempt: &Attempt,
        (started, limit): (Instant, Duration),
        has_lease: bool,
    ) -> Outcome {
        let Shared { stop, flow, .. } = &*attempt.shared;
        if stop.is_requested() {
            return Outcome::Revoked;
        } else if self.drain_ended.as_ref().is_some_and(|ended| ended.is_requested()) {
            return Outcome::Stopped;
        }
        let mut handler = pin!(call(&self.handlers, payload, attempt));
        let returned = |result| match flow.ending() {
            _ if stop.is_requested() => Outcome::Revoked,
            Some(ending) => ending.into(),
            None => Outcome::Returned(result),
        };
        // A handler that is done at once needs no timers.
        if has_lease && let Poll::Ready(result) = poll_fn(|cx| Poll::Ready(handler.as_mut().poll(cx))).await {
            return returned(result);
        }
        let mut lease_expired = pin!(lease_expired(&self.store.client));
        let mut stopped = tokio::select! {
            // Check the lease before every poll of the handler: the process may have been suspended since the last one.
            biased;
            () = &mut lease_expired => return Outcome::Interrupted,
            result = &mut handler => return returned(result),
            () = stop.requested() => Outcome::Revoked,
            ending = flow.ended() => return ending.into(),
            Some(()) = OptionFuture::from(self.drain_ended.as_ref().map(|ended| ended.requested())) => Outcome::Stopped,
            () = flow.timed_out(started, limit) => Outcome::TimedOut(None),
        };
        stop.request();
        if !self.grace.is_zero() {
            tokio::select! {
                biased;
                () = lease_expired => {}
                result = handler => {
                    if let Outcome::TimedOut(failure) = &mut stopped {
                        *failure = result.err().filter(|failure| !failure.is_snooze());
                    }
                }
                _ = flow.ended() => {}
                () = sleep(self.grace) => {}
            }
        }
        stopped
    }

    fn report(
        &self,
        grant: &Arc<Grant>,
        (job, _unfinished): Begun,
        next: Record,
        has_obsolete_checkpoint: bool,
    ) {
        let (id, attempt) = (&*job.id, next.attempts);
        match (&next.error, next.returned) {
            (Some(error), Some(_)) => tracing::warn!(job = id, error, "returned a job without running it"),
            (Some(error), None) if next.last_setback() == Some(AttemptOutcome::Interrupted) => {
                tracing::warn!(job = id, attempt, error, "job attempt was interrupted")
            }
            (Some(error), None) => tracing::warn!(job = id, attempt, error, "job attempt failed"),
            (None, _) => {}
        }
        self.reports.add(Report { grant: grant.clone(), job, next, has_obsolete_checkpoint, _unfinished });
    }
}

/// The time until which a job waits for a slot.
fn latest_start(job: &Job, arrived: Instant) -> Instant {
    arrived + if job.record.is_ahead { AHEAD_WAIT } else { SLOT_WAIT }
}

/// Whether a job that was granted ahead may no longer start, even with a slot.
fn is_late(job: &Job, arrived: Instant) -> bool {
    job.record.is_ahead && latest_start(job, arrived) <= Instant::now()
}

/// Records that the attempt starts. The write fails if it was revoked, and it renews the session lease.
async fn mark_started(claim: &Claim) -> Result<()> {
    let (Grant { store, assignment, path, .. }, mut backoff) = (&*claim.grant, Backoff::default());
    let mark = || {
        if assignment.is_shared() {
            claim.fenced(&store.client)
        } else {
            claim.fenced(&store.client).set(path, "", None)
        }
    };
    loop {
        retrying!(store, mark())?;
        if store.client.lease_deadline() > Instant::now() {
            return Ok(());
        }
        backoff.wait().await;
    }
}

async fn call(handlers: &Handlers, payload: Bytes, attempt: &Attempt) -> Result<Bytes, Failure> {
    let run = CURRENT.scope(attempt.clone(), handlers.run(payload, attempt));
    let outcome = warn_if_blocking(AssertUnwindSafe(run).catch_unwind()).await;
    outcome.map_err(|panic| format!("handler panicked: {}", panic_message(&*panic)))?
}

/// Resolves when the session can no longer be proven alive. Reads the clock on every poll, because a timer that is
/// overdue after a stall may not have fired yet.
pub(crate) async fn lease_expired(client: &Client) {
    let mut timer = pin!(sleep_until(client.lease_deadline()));
    poll_fn(|cx| {
        let deadline = client.lease_deadline();
        if deadline <= Instant::now() {
            return Poll::Ready(());
        }
        timer.as_mut().reset(deadline);
        timer.as_mut().poll(cx)
    })
    .await;
}
