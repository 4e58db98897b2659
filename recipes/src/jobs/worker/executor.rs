//! Runs the attempts of a grant: starts each when it has a slot, keeps its handler within its limits, and reports the outcome.

use std::collections::HashMap;
use std::future::poll_fn;
use std::panic::AssertUnwindSafe;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::task::Poll;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::{BoxFuture, OptionFuture};
use tokio::sync::{Mutex, Semaphore, oneshot, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until, timeout_at};
use tracing::Instrument;
use zk_client::{Client, Result};

use crate::Codec;
use crate::internal::retry::is_conflict;
use crate::internal::task::panic_message;
use crate::jobs::format::context::Context;
use crate::jobs::format::names::{named_job, without_nonce};
use crate::jobs::format::options::to_millis;
use crate::jobs::format::record::{Job, JobKind, Record};
use crate::jobs::format::rules::Verdict;
use crate::jobs::format::worker::{AHEAD_WAIT, Assignment};
use crate::jobs::store::acl::ACL_MAX_AGE;
use crate::jobs::store::combiner::JobReads;
use crate::jobs::store::{Backoff, CONTEXT, Node, Store, TASKS, context_from, is_node_error, retrying};
use crate::jobs::worker::attempt::{Slot, stop_requested};
use crate::jobs::worker::blocking::warn_if_blocking;
use crate::jobs::worker::condition::Condition;
use crate::jobs::worker::grant::{Claim, Grant};
use crate::jobs::worker::reports::Reports;
use crate::jobs::{Attempt, AttemptOutcome, DependencyOutcome, Failure, JobState};

/// How long an attempt waits for a slot before it is returned.
const SLOT_WAIT: Duration = Duration::from_secs(1);
/// The delay of a job whose dependency has changed since its assignment.
const RECHECK_DELAY: Duration = Duration::from_secs(1);

/// A handler that works on encoded payloads and results.
pub(crate) type Handler =
    Arc<dyn Fn(Bytes, Attempt) -> BoxFuture<'static, Result<Bytes, Failure>> + Send + Sync>;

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
    pub handler: Handler,
    pub grace: Duration,
    /// Enforces the concurrency even while a revoked handler is stopping, or blocks its thread.
    pub slots: Arc<Semaphore>,
    /// Held by the grant whose jobs are starting, so that they start in the order of their grants.
    pub turn: Mutex<()>,
    /// For the grants of one job, and for the shared ones.
    pub reports: [Reports; 2],
    pub reads: JobReads,
    /// Whether the last job with a grant of its own had children. Those of the next are then read together with its node.
    pub expects_children: AtomicBool,
    pub condition: Arc<Condition>,
    /// Set when a drain has reached its deadline. `None` if it has none.
    pub drain_ended: Option<watch::Sender<bool>>,
}

/// What a handler gets besides the record.
#[derive(Default)]
struct Input {
    payload: Bytes,
    context: Context,
    unsuccessful: HashMap<String, DependencyOutcome>,
    /// The data in the job's children.
    node_bytes: usize,
    has_checkpoint: bool,
}

/// The reads of a job's children.
struct Children {
    payload: Result<Option<Node>>,
    context: Result<Option<Node>>,
    may_have_checkpoint: bool,
}

enum Outcome {
    Returned(Result<Bytes, Failure>),
    /// With the error that the handler returned in its grace period.
    TimedOut(Option<Failure>),
    /// The session may have expired.
    Interrupted,
    /// The worker's drain has reached its deadline.
    Stopped,
    /// The job was taken from this attempt, so there is nothing to report.
    Revoked,
}

impl Outcome {
    fn name(&self) -> &'static str {
        match self {
            Outcome::Returned(Ok(_)) => "succeeded",
            Outcome::Returned(Err(failure)) if failure.is_worker_fault() || failure.is_unsupported() => {
                "declined"
            }
            Outcome::Returned(Err(failure)) if failure.is_snooze() => "snoozed",
            Outcome::Returned(Err(_)) => "failed",
            Outcome::TimedOut(_) => "timed_out",
            Outcome::Interrupted | Outcome::Stopped => "interrupted",
            Outcome::Revoked => "revoked",
        }
    }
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
        })
    }

    /// Runs the jobs of a grant to their ends. Fails only if the session does.
    pub async fn run(self: Arc<Self>, grant: Arc<Grant>) -> Result<()> {
        let (arrived, is_shared) = (Instant::now(), grant.assignment.is_shared());
        let expected =
            named_job(&grant.assignment.node).filter(|_| self.expects_children.load(Ordering::Relaxed));
        let (jobs, children, (), turn) = tokio::join!(
            self.read_jobs(&grant),
            OptionFuture::from(expected.map(|id| Box::pin(self.read_children(id)))),
            self.store.prefetch_acl(),
            OptionFuture::from(is_shared.then(|| self.turn.lock()))
        );
        let jobs = unless_fatal(&grant, jobs)?.unwrap_or_default().into_iter();
        let mut jobs: Vec<_> =
            jobs.filter_map(|job| Some((grant.signals.lock().begin(&job.id)?, job))).collect();
        let mut is_deleted = false;
        if let Some((_unfinished, job)) = jobs.pop_if(|_| !is_shared) {
            self.expects_children.store(job.stat.num_children > 0, Ordering::Relaxed);
            let turn = OptionFuture::from(
                job.record.is_ahead.then(|| timeout_at(arrived + AHEAD_WAIT, self.turn.lock())),
            )
            .await;
            let slot = self.slot(&grant, &job, arrived).await;
            drop(turn);
            let run = Box::pin(self.run_job(&grant, job, children.map(Box::new), slot));
            is_deleted = unless_fatal(&grant, run.await)? == Some(true);
        }
        let mut attempts = JoinSet::new();
        for (unfinished, job) in jobs {
            let (slot, executor, grant) =
                (self.slot(&grant, &job, arrived).await, self.clone(), grant.clone());
            // The runtime copies a task several times, and this future is large.
            attempts.spawn(async move {
                let _unfinished = unfinished;
                unless_fatal(&grant, Box::pin(executor.run_job(&grant, job, None, slot)).await)
            });
        }
        drop(turn);
        while let Some(joined) = attempts.join_next().await {
            // Handlers' panics are caught, so a join error means that the runtime is shutting down.
            joined.unwrap_or(Ok(None))?;
        }
        // If a job still runs under the grant, the master requeues it.
        if is_deleted { Ok(()) } else { self.discard(&grant.path).await }
    }

    /// The jobs that still run under a grant.
    async fn read_jobs(&self, grant: &Grant) -> Result<Vec<Job>> {
        let Assignment { worker, node } = &grant.assignment;
        let jobs = match &self.store.granted_jobs(worker, node).await?[..] {
            [id] => vec![self.reads.job(&self.store, id).await?],
            ids => self.store.jobs(ids).await?,
        };
        let is_own = |job: &Job| job.record.running() == Some(&grant.assignment) && !job.record.is_too_new();
        Ok(jobs.into_iter().flatten().filter(is_own).collect())
    }

    /// Waits for a slot, for as long as the job may since its grant has `arrived`.
    async fn slot(&self, grant: &Grant, job: &Job, arrived: Instant) -> Option<Arc<Slot>> {
        let deadline = arrived + if job.record.is_ahead { AHEAD_WAIT } else { SLOT_WAIT };
        let _permit = match self.slots.clone().try_acquire_owned() {
            _ if job.record.is_ahead && deadline <= Instant::now() => return None,
            Ok(permit) => permit,
            Err(_) => timeout_at(deadline, self.slots.clone().acquire_owned()).await.ok()?.ok()?,
        };
        let stop = grant.signals.lock().of(&job.id);
        Some(Arc::new(Slot { _running: stop.subscribe(), stop, _permit, release: OnceLock::new() }))
    }

    /// Deletes the node that a cancellation has left, once the attempt that `stop` belongs to can write no more.
    pub async fn confirm_stop(&self, node: &Assignment, stop: Option<watch::Sender<bool>>) -> Result<()> {
        if let Some(stop) = stop {
            stop.closed().await;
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

    /// Returns whether it has reported an outcome.
    async fn run_job(
        &self,
        grant: &Arc<Grant>,
        mut job: Job,
        children: Option<Box<Children>>,
        slot: Option<Arc<Slot>>,
    ) -> Result<bool> {
        let store = &self.store;
        let Some(slot) = slot else {
            // The master cannot know of a handler from an earlier registration.
            let failure =
                Failure::worker_fault("its worker's slots were held by handlers that had not stopped");
            let next = if job.record.is_ahead { job.record.unstarted() } else { job.record.failed(&failure) };
            return Box::pin(self.report(grant, &job, &next, None)).await;
        };
        let input = match job.kind == JobKind::Regular
            && job.stat.num_children == 0
            && !job.record.has_payload_node
            && !job.record.rules().has_conditions()
        {
            true => Input { payload: job.record.payload.clone(), ..Input::default() },
            false => match Box::pin(self.read_input(&job, children)).await? {
                Ok(input) => input,
                Err(next) => return Box::pin(self.report(grant, &job, &next, None)).await,
            },
        };
        job.record.bytes = Some(input.node_bytes as u64);
        let claim = Arc::new(Claim::new(grant.clone(), &job, input.has_checkpoint));
        let attempt = Attempt::new(claim.clone(), &job, input.context, input.unsuccessful, &slot);
        let span = tracing::info_span!(
            target: "zk_recipes::jobs",
            parent: None,
            "job",
            queue = store.name(),
            id = job.id,
            attempt = attempt.number(),
            token = attempt.token().0,
            traceparent = attempt.context().get("traceparent"),
        );
        let reported = self.run_attempt(&claim, job, input.payload, attempt, slot).instrument(span).await;
        claim.end();
        reported
    }

    async fn read_children(&self, id: &str) -> Children {
        let store = &self.store;
        let paths = [store.payload(id), store.path(&[TASKS, id, CONTEXT]), store.checkpoint_path(id)];
        let (payload, context, checkpoint) =
            tokio::join!(store.get(&paths[0]), store.get(&paths[1]), store.stat(&paths[2]));
        Children { payload, context, may_have_checkpoint: !matches!(checkpoint, Ok(None)) }
    }

    /// Reads what a job has beyond its node. The inner error is the record of a job that cannot start.
    async fn read_input(
        &self,
        job: &Job,
        children: Option<Box<Children>>,
    ) -> Result<Result<Input, Box<Record>>> {
        let store = &self.store;
        let Children { payload, context, may_have_checkpoint } = match children {
            Some(children) => *children,
            None => self.read_children(&job.id).await,
        };
        let payload = match job.kind == JobKind::Regular && job.record.has_payload_node {
            true => payload.map(|node| node.map(|(data, _)| data)),
            false => store.payload_of(job).await,
        };
        let unreadable = |error: &dyn std::fmt::Display| {
            Ok(Err(Box::new(job.record.failed(&format!("failed to read the payload: {error}").into()))))
        };
        let payload = match payload {
            Ok(Some(payload)) => payload,
            Ok(None) => return unreadable(&"its node does not exist"),
            Err(error) if error.is_session_fatal() => return Err(error),
            Err(error) => return unreadable(&error),
        };
        let unsuccessful = if job.record.rules().has_conditions() {
            self.unsuccessful_dependencies(job).await?
        } else {
            Some(HashMap::new())
        };
        let Some(unsuccessful) = unsuccessful else {
            return Ok(Err(Box::new(job.record.deferred(RECHECK_DELAY))));
        };
        let context_bytes = context.as_ref().ok().and_then(Option::as_ref).map_or(0, |(data, _)| data.len());
        let context = context_from(context)?.unwrap_or_else(|error| {
            tracing::warn!(queue = store.name(), job = job.id, error, "ignoring an invalid job context");
            Default::default()
        });
        Ok(Ok(Input {
            node_bytes: payload.len() - job.record.payload.len().min(payload.len()) + context_bytes,
            payload,
            context,
            unsuccessful,
            has_checkpoint: may_have_checkpoint,
        }))
    }

    /// Returns whether it has reported an outcome.
    async fn run_attempt(
        &self,
        claim: &Claim,
        job: Job,
        payload: Bytes,
        attempt: Attempt,
        slot: Arc<Slot>,
    ) -> Result<bool> {
        let (store, grant, stop) = (&self.store, &claim.grant, &slot.stop.clone());
        if !job.record.starts_eagerly() || store.client.lease_deadline() <= Instant::now() {
            Box::pin(mark_started(claim)).await?;
        }
        let started = Instant::now();
        tracing::debug!("job attempt started");
        let checkpointer = attempt.shared.checkpointer.clone();
        let outcome = self.supervise(&job, payload, attempt, stop).await;
        if let Err(shared) = Arc::try_unwrap(slot) {
            // The job keeps its key while a blocking handler is still running.
            let (release, released) = oneshot::channel();
            drop(shared.release.set(release));
            drop(shared);
            futures::future::select(released, Box::pin(lease_expired(&store.client))).await;
        }
        let duration = started.elapsed();
        tracing::debug!(outcome = outcome.name(), ?duration, "job attempt ended");
        if let Some(metrics) = store.client.metrics() {
            metrics.job_attempt(store.name(), outcome.name(), duration);
        }
        let _frozen = checkpointer.freeze().await;
        let mut next = match outcome {
            Outcome::Returned(outcome) => job.record.ended(outcome),
            Outcome::TimedOut(failure) => job.record.timed_out_with(failure.as_ref().map(Failure::message)),
            Outcome::Interrupted => job.record.interrupted(),
            Outcome::Stopped => job.record.released(),
            Outcome::Revoked => return Ok(false),
        };
        next.duration_ms = Some(to_millis(duration));
        let mut obsolete = None;
        if claim.may_have_checkpoint.load(Ordering::SeqCst) {
            let path = store.checkpoint_path(&job.id);
            match Box::pin(store.stat(&path)).await? {
                Some(_) if next.state == JobState::Succeeded => obsolete = Some(path),
                // The job has started, even if this attempt is not charged.
                Some(_) => next = next.without_deadline(),
                None => {}
            }
        }
        store.client.gate("jobs: report").await;
        match self.report(grant, &job, &next, obsolete.as_deref()).await {
            // For example, the result exceeds the client's request limit.
            Err(error) if !is_conflict(&error) && !error.is_session_fatal() => {
                let next = job.record.failed(&format!("failed to store the result: {error}").into());
                Box::pin(self.report(grant, &job, &next, None)).await
            }
            reported => reported,
        }
    }

    /// Runs the handler, and drops it before it returns.
    async fn supervise(
        &self,
        job: &Job,
        payload: Bytes,
        attempt: Attempt,
        stop: &watch::Sender<bool>,
    ) -> Outcome {
        if *stop.borrow() {
            return Outcome::Revoked;
        } else if self.drain_ended.as_ref().is_some_and(|ended| *ended.borrow()) {
            return Outcome::Stopped;
        }
        let (now, mut handler) = (Instant::now(), pin!(call(&self.handler, payload, attempt)));
        let returned = |result| if *stop.borrow() { Outcome::Revoked } else { Outcome::Returned(result) };
        // A handler that is done at once needs no timers.
        if self.store.client.lease_deadline() > now
            && let Poll::Ready(result) = poll_fn(|cx| Poll::Ready(handler.as_mut().poll(cx))).await
        {
            return returned(result);
        }
        let deadline = now + job.record.options.time_limit();
        let mut lease_expired = pin!(lease_expired(&self.store.client));
        let mut stopped = tokio::select! {
            // Check the lease before every poll of the handler: the process may have been suspended since the last one.
            biased;
            () = &mut lease_expired => return Outcome::Interrupted,
            result = &mut handler => return returned(result),
            () = stop_requested(stop) => Outcome::Revoked,
            Some(()) = OptionFuture::from(self.drain_ended.as_ref().map(stop_requested)) => Outcome::Stopped,
            () = sleep_until(deadline) => Outcome::TimedOut(None),
        };
        stop.send_replace(true);
        if !self.grace.is_zero() {
            tokio::select! {
                biased;
                () = lease_expired => {}
                result = handler => {
                    if let Outcome::TimedOut(failure) = &mut stopped {
                        *failure = result.err().filter(|failure| !failure.is_snooze());
                    }
                }
                () = sleep(self.grace) => {}
            }
        }
        stopped
    }

    /// Also deletes the node `obsolete`.
    async fn report(&self, grant: &Grant, job: &Job, next: &Record, obsolete: Option<&str>) -> Result<bool> {
        match (&next.error, next.returned) {
            (Some(error), Some(_)) => {
                tracing::warn!(job = job.id, error, "returned a job without running it")
            }
            (Some(error), None) if next.last_setback() == Some(AttemptOutcome::Interrupted) => {
                tracing::warn!(job = job.id, attempt = next.attempts, error, "job attempt was interrupted")
            }
            (Some(error), None) => {
                tracing::warn!(job = job.id, attempt = next.attempts, error, "job attempt failed")
            }
            (None, _) => {}
        }
        let (store, is_shared) = (&self.store, grant.assignment.is_shared());
        store.refresh_acl(ACL_MAX_AGE).await?;
        if obsolete.is_none() && Reports::takes(job, next) {
            if self.reports[usize::from(is_shared)].commit(grant, job, next).await {
                return Ok(true);
            }
            Box::pin(store.require_unchanged(job)).await?;
        }
        let begin = || {
            let multi = store.client.multi();
            let multi =
                if is_shared { multi.check(&grant.path, None) } else { multi.delete(&grant.path, None) };
            obsolete.into_iter().fold(multi, |multi, node| multi.delete(node, None))
        };
        let write = || store.transition(begin, job, next, true);
        Box::pin(self.condition.with_room(store, &grant.path, next.result.len(), write)).await
    }

    /// The dependencies that have not succeeded, or `None` if one no longer meets its condition, because it has just been retried.
    async fn unsuccessful_dependencies(
        &self,
        job: &Job,
    ) -> Result<Option<HashMap<String, DependencyOutcome>>> {
        let (ids, mut outcomes) = (job.record.rules().dependencies(&job.id), HashMap::new());
        for (dependency, id) in self.store.jobs(&ids).await?.into_iter().zip(ids) {
            let verdict = job.verdict(&id, dependency.as_ref());
            let Some(Job { record, .. }) = dependency.filter(|_| verdict == Verdict::Run) else {
                return Ok(None);
            };
            if record.state != JobState::Succeeded {
                outcomes
                    .insert(id.clone(), DependencyOutcome { id, state: record.state, error: record.error });
            }
        }
        Ok(Some(outcomes))
    }
}

/// Treats an error that concerns only one job as no outcome.
fn unless_fatal<T>(grant: &Grant, result: Result<T>) -> Result<Option<T>> {
    match result {
        Err(error) if error.is_session_fatal() => Err(error),
        Err(error) if !is_conflict(&error) && !error.is_lost() => {
            tracing::warn!(grant = grant.path, %error, "failed to run or report a job");
            Ok(None)
        }
        result => Ok(result.ok()),
    }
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

async fn call(handler: &Handler, payload: Bytes, attempt: Attempt) -> Result<Bytes, Failure> {
    let outcome = warn_if_blocking(AssertUnwindSafe(handler(payload, attempt)).catch_unwind()).await;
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
