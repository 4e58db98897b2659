//! The worker: registers, watches its grants, and runs each in a task.

pub mod attempt;
pub mod blocking;
mod call;
mod checkpoint;
pub mod children;
pub mod compensation;
mod condition;
pub mod executor;
mod flow;
mod grant;
mod input;
mod journal;
pub mod log;
mod order;
mod outcome;
mod plain_tasks;
mod registration;
mod reports;
mod signal;
mod steps;
pub mod test_attempt;
mod test_world;
mod waits;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::future::pending;
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use tokio::sync::{Semaphore, watch};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use zk_client::{Mode, Result};

use crate::jobs::error::validate_name;
use crate::jobs::format::json::to_json;
use crate::jobs::format::names::{nonce, without_nonce};
use crate::jobs::format::options::{from_millis, to_millis};
use crate::jobs::format::version::FORMAT;
use crate::jobs::format::worker::{Assignment, STOPPING, WorkerCondition, WorkerRecord};
use crate::jobs::store::arrivals::Arrivals;
use crate::jobs::store::reserve::PIECES_FOR_JOBS;
use crate::jobs::store::{ASSIGN, Backoff, Store, WORKERS, is_node_error, is_out_of_space, retrying};
use crate::jobs::worker::compensation::{Cancel, Handler, Handlers};
use crate::jobs::worker::condition::Condition;
use crate::jobs::worker::executor::{Codecs, Executor, lease_expired};
use crate::jobs::worker::grant::Grant;
use crate::jobs::worker::registration::{Presence, Registration};
use crate::jobs::worker::signal::Stop;
use crate::jobs::{Attempt, Failure, JobError, JobOptions, master};

const MAX_CONCURRENCY: usize = 1024;
/// Interval at which a worker checks that it can still read its nodes. A change of ACL triggers no watch.
const ACL_CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// A worker that is not running yet. Created by [`JobQueue::worker`](crate::jobs::JobQueue::worker).
#[must_use = "call run or run_until"]
pub struct Worker<P, R> {
    store: Store,
    codecs: Arc<Codecs<P, R>>,
    name: String,
    concurrency: usize,
    stand_for_master: bool,
    grace: Duration,
    drain_timeout: Option<Duration>,
    plain_tasks: bool,
    compensation: Option<Handler>,
    cancel: Cancel,
    /// For plain tasks.
    options: JobOptions,
}

impl<P, R> fmt::Debug for Worker<P, R> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Worker").field("name", &self.name).finish_non_exhaustive()
    }
}

impl<P, R> Worker<P, R> {
    pub(crate) fn new(
        store: Store,
        codecs: Arc<Codecs<P, R>>,
        name: &str,
        options: JobOptions,
        cancel: Cancel,
    ) -> Self {
        let (name, grace) = (name.to_owned(), Duration::ZERO);
        Worker {
            store,
            codecs,
            name,
            concurrency: 1,
            stand_for_master: true,
            grace,
            drain_timeout: None,
            plain_tasks: false,
            compensation: None,
            cancel,
            options,
        }
    }

    /// Maximum number of jobs that run at once. Default 1, clamped to between 1 and 1024. While they take less than 50 ms, the worker
    /// gets some more ahead. It gives those back unless they start within 250 ms.
    pub fn concurrency(self, jobs: usize) -> Self {
        Worker { concurrency: jobs.clamp(1, MAX_CONCURRENCY), ..self }
    }

    /// Whether the worker is also a candidate for master. Default `true`, so one worker is a complete system.
    pub fn stand_for_master(self, stand_for_master: bool) -> Self {
        Worker { stand_for_master, ..self }
    }

    /// How long a handler may clean up after [`Attempt::stop_requested`] before its future is dropped. It keeps its
    /// slot meanwhile. Default zero. It does not apply once the session can no longer be proven alive.
    pub fn grace(self, grace: Duration) -> Self {
        Worker { grace: from_millis(to_millis(grace)), ..self }
    }

    /// How long a [drain](Worker::run_until) waits for the running jobs. Their handlers are then told to stop and get the
    /// [grace period](Worker::grace), and the jobs go back to the queue without using an attempt. Default: no limit.
    pub fn drain_timeout(self, timeout: Duration) -> Self {
        Worker { drain_timeout: Some(from_millis(to_millis(timeout))), ..self }
    }

    /// Whether other nodes in `tasks` become jobs, such as those of `create -s /tasks/task- "cmd"`. Default `false`.
    ///
    /// The node's data is the payload, and the job has the [options](crate::jobs::JobQueue::options) of this queue handle.
    /// The node gets a child `status` with the result, and is deleted after the retention period. Nodes that are
    /// ephemeral or already have a `status` are left alone. Requires server 3.6.
    pub fn plain_tasks(self, plain_tasks: bool) -> Self {
        Worker { plain_tasks, ..self }
    }
}

impl<P: Send + 'static, R: Send + 'static> Worker<P, R> {
    /// Sets what undoes a job that has started on such a worker, and then fails for good or is cancelled. It gets the job's payload,
    /// and can have steps of its own. [`Attempt::has_begun`] and [`Attempt::recorded`] say what the handler has done.
    ///
    /// The job stays unfinished until the compensation has succeeded, however many attempts that takes, and cannot be retried
    /// afterwards. After a cancellation, a step that has begun is completed first, and if it was the last, the job succeeds instead.
    ///
    /// ```no_run
    /// # use zk_recipes::jobs::{Attempt, Failure, JobError, JobQueue};
    /// # async fn fulfil(_: u64, _: Attempt) -> Result<(), Failure> { Ok(()) }
    /// # async fn refund(_: u64) -> std::io::Result<()> { Ok(()) }
    /// async fn undo(order: u64, attempt: Attempt) -> Result<(), Failure> {
    ///     if attempt.has_begun("charge").await? {
    ///         refund(order).await?;
    ///     }
    ///     Ok(())
    /// }
    ///
    /// # async fn example(queue: JobQueue<u64, ()>) -> Result<(), JobError> {
    /// queue.worker("worker-1").compensation(undo).run(fulfil).await
    /// # }
    /// ```
    pub fn compensation<F, Fut, E, K>(self, compensation: F) -> Self
    where
        F: FnOnce(P, Attempt) -> Fut + Clone + Send + Sync + 'static,
        Fut: Future<Output = Result<(), E>> + Send + 'static,
        E: super::HandlerError<K>,
    {
        let compensation = with_codecs(compensation, self.codecs.clone(), |_, ()| Ok(Bytes::new()));
        Worker { compensation: Some(compensation), ..self }
    }

    /// Runs jobs, and registers again after each session expiry. Returns only on a permanent error, which it also
    /// logs. Do not discard the result: a worker that has stopped runs no jobs.
    ///
    /// Attempts run in parallel tasks. The handler's future is dropped when the job is cancelled or times out
    /// (after the [grace period](Worker::grace)), and when the session can no longer be proven alive. A panic fails only that attempt.
    /// A handler that blocks its thread needs [`blocking`](crate::jobs::blocking). Each attempt gets a clone of `handler`.
    /// It may fail with a [`Failure`], or with any other error, whose causes are recorded and whose job is retried.
    /// Dropping the returned future aborts the running attempts, and their jobs are requeued without charge. That of a blocking
    /// handler waits until its thread has returned.
    pub async fn run<F, Fut, E, K>(self, handler: F) -> Result<(), JobError>
    where
        F: FnOnce(P, Attempt) -> Fut + Clone + Send + Sync + 'static,
        Fut: Future<Output = Result<R, E>> + Send + 'static,
        E: super::HandlerError<K>,
    {
        self.run_until(pending(), handler).await
    }

    /// Like [`run`](Worker::run), but drains once `shutdown` resolves: accepts no more jobs, finishes the assigned
    /// ones or leaves them at their next [step](Attempt::step), deregisters and returns. Stops waiting for unreachable servers when its session lease expires. If the process is
    /// killed meanwhile, its jobs are not charged with an interruption.
    pub async fn run_until<F, Fut, E, K>(
        self,
        shutdown: impl Future<Output = ()>,
        handler: F,
    ) -> Result<(), JobError>
    where
        F: FnOnce(P, Attempt) -> Fut + Clone + Send + Sync + 'static,
        Fut: Future<Output = Result<R, E>> + Send + 'static,
        E: super::HandlerError<K>,
    {
        let Worker {
            store,
            codecs,
            name,
            concurrency,
            stand_for_master,
            grace,
            drain_timeout,
            plain_tasks,
            compensation,
            cancel,
            options,
        } = self;
        let drain_ended = drain_timeout.map(|_| Stop::default());
        let (drain, draining) = watch::channel(false);
        let encode = |codecs: &Codecs<P, R>, result: R| {
            codecs
                .result
                .encode(&result)
                .map_err(|e| Failure::from(format!("failed to encode the result: {e}")))
        };
        let handlers = Handlers { handler: with_codecs(handler, codecs, encode), compensation, cancel };
        let slots = Arc::new(Semaphore::new(concurrency));
        let runner = Runner { store, name, concurrency, grace, slots, handlers, draining, drain_ended };
        let (store, name) = (&runner.store, runner.name.as_str());
        let abandoned = async {
            shutdown.await;
            drain.send_replace(true);
            let deadline = async {
                if let Some((timeout, ended)) = drain_timeout.zip(runner.drain_ended.as_ref()) {
                    sleep(timeout).await;
                    ended.request();
                }
                pending().await
            };
            tokio::select! {
                () = deadline => {}
                () = lease_expired(&store.client) => {}
            }
        };
        let run = async {
            validate_name(name)?;
            tokio::select! {
                result = runner.run().boxed() => Ok(result?),
                result = master::run(store, name).boxed(), if stand_for_master => Ok(result?),
                result = plain_tasks::adopt(store, options).boxed(), if plain_tasks => Ok(result?),
                () = abandoned => Ok(()),
            }
        };
        run.await.inspect_err(
            |error| tracing::error!(queue = store.name(), worker = name, %error, "job worker stopped"),
        )
    }
}

/// Wraps a typed handler. All user code runs inside the returned future, where panics are caught.
fn with_codecs<P, R, T, F, Fut, E, K>(
    handler: F,
    codecs: Arc<Codecs<P, R>>,
    encode: fn(&Codecs<P, R>, T) -> Result<Bytes, Failure>,
) -> Handler
where
    P: Send + 'static,
    R: Send + 'static,
    T: 'static,
    F: FnOnce(P, Attempt) -> Fut + Clone + Send + Sync + 'static,
    Fut: Future<Output = Result<T, E>> + Send + 'static,
    E: super::HandlerError<K>,
{
    let handler = Arc::new(handler);
    Arc::new(move |data: Bytes, attempt| {
        let (handler, codecs) = (handler.clone(), codecs.clone());
        Box::pin(async move {
            // During a rolling upgrade, another worker may understand the payload.
            let payload = (codecs.payload.decode(&data))
                .map_err(|e| Failure::unsupported(format!("failed to decode the payload: {e}")))?;
            let result = F::clone(&handler)(payload, attempt).await.map_err(E::into_failure)?;
            encode(&codecs, result)
        })
    })
}

struct Runner {
    store: Store,
    name: String,
    concurrency: usize,
    grace: Duration,
    slots: Arc<Semaphore>,
    handlers: Handlers,
    draining: watch::Receiver<bool>,
    drain_ended: Option<Stop>,
}

impl Runner {
    async fn run(&self) -> Result<()> {
        let mut backoff = Backoff::default();
        while !*self.draining.borrow() {
            let error = match self.register().await {
                Ok(registration) => match self.work(registration).await {
                    Ok(()) => continue,
                    // The worker's own nodes were changed by hand. A new registration has new ones.
                    Err(error) if is_node_error(&error) || self.store.is_transient(&error) => error,
                    Err(error) => return Err(error),
                },
                Err(error) if is_out_of_space(&error) => {
                    tracing::warn!(worker = self.name, %error, "job worker cannot register yet");
                    if !self.store.release_reserve(PIECES_FOR_JOBS).await? {
                        backoff.wait().await;
                    }
                    continue;
                }
                Err(error) if error.is_no_node() || self.store.is_transient(&error) => error,
                Err(error) => return Err(error),
            };
            tracing::warn!(worker = self.name, %error, "job worker lost its registration");
            backoff.wait().await;
        }
        Ok(())
    }

    fn record(&self, draining: bool) -> Vec<u8> {
        let (concurrency, grace_ms) = (self.concurrency, to_millis(self.grace));
        // A job that is granted ahead has not started, which its cancellation could not tell.
        let compensates = self.handlers.compensation.is_some();
        to_json(&WorkerRecord {
            concurrency,
            prefetches: !compensates,
            compensates,
            draining,
            grace_ms,
            format: FORMAT,
        })
    }

    async fn register(&self) -> Result<Registration> {
        self.store.refresh_acl(Duration::ZERO).await?;
        self.store.ensure(&[WORKERS, ASSIGN]).await?;
        let store = self.store.with_client(self.store.client.pinned());
        // With a fresh nonce, a restarted worker need not wait for its previous session to expire.
        let worker = store.with_nonce(&self.name);
        let (path, dir) = (store.path(&[WORKERS, &worker]), store.path(&[ASSIGN, &worker]));
        let registration = Registration::new(store.clone(), worker.clone(), self.record(true));
        let register = || {
            let multi = store.client.multi().create(&path, self.record(false), Mode::Ephemeral);
            multi.create(&dir, WorkerCondition::default().encode(), Mode::Persistent).commit()
        };
        match retrying!(store, register()) {
            Err(error) if !error.is_node_exists() => return Err(error),
            _ => tracing::info!(worker, "job worker registered"),
        }
        Ok(registration)
    }

    /// Works under one registration, until it is drained or lost.
    async fn work(&self, mut registration: Registration) -> Result<()> {
        let Registration { store, worker, presence, is_working, .. } = &mut registration;
        let (path, dir) = (store.path(&[WORKERS, worker]), store.path(&[ASSIGN, worker]));
        let _lease = store.client.hold_lease(&path);
        *is_working = true;
        let followed = self.follow_grants(store, worker, Arc::downgrade(presence)).await;
        *is_working = false;
        followed?;
        match retrying!(store, store.client.multi().delete(&dir, None).delete(&path, None)) {
            // A job was cancelled as it finished. The master deletes the directory.
            Err(error) if error.is_not_empty() => retrying!(store, store.client.delete(&path).if_exists()),
            deleted => deleted.map(drop),
        }
    }

    /// Keeps one task running per grant. Returns when the registration is drained.
    async fn follow_grants(&self, store: &Store, worker: &str, presence: Weak<Presence>) -> Result<()> {
        let path = store.path(&[WORKERS, worker]);
        let executor = Arc::new(Executor {
            store: store.clone(),
            client: store.application_client(),
            handlers: self.handlers.clone(),
            draining: self.draining.clone(),
            grace: self.grace,
            slots: self.slots.clone(),
            turn: Default::default(),
            reports: Default::default(),
            reads: Default::default(),
            expects_children: false.into(),
            condition: Arc::new(Condition::new(store.path(&[ASSIGN, worker]))),
            drain_ended: self.drain_ended.clone(),
            presence,
        });
        let mut drain_requested = self.draining.clone();
        // The master assigns only to version 0 of the registration. If someone else writes to it, the worker finishes
        // its jobs and registers again.
        let mut must_drain = std::pin::pin!(async {
            tokio::select! {
                _ = drain_requested.wait_for(|requested| *requested).map(drop) => Ok(()),
                modified = modified(store, worker) => modified,
            }
        });
        let mut draining = false;
        let (mut tasks, mut reporter, reporting) = (JoinSet::new(), JoinSet::new(), executor.clone());
        reporter.spawn(async move { reporting.reports.commit(&reporting.store).boxed().await });
        // By their nonces.
        let mut grants: BTreeMap<String, Arc<Grant>> = BTreeMap::new();
        let mut stopping = BTreeSet::new();
        let mut arrivals = Arrivals::watch(store, &[ASSIGN, worker]).await?;
        loop {
            let assignment = |node: &str| Assignment { worker: worker.into(), node: node.into() };
            let mut start = |node: &str| {
                let grant = executor.grant(assignment(node));
                tasks.spawn(Box::pin(executor.clone().run(grant.clone(), executor.queue_for_turn())));
                grant
            };
            for node in in_order(arrivals.take().into_iter().filter(|node| !node.ends_with(STOPPING))) {
                grants.entry(nonce(&node).to_owned()).or_insert_with(|| start(&node));
            }
            let (nodes, _, mut changed) = store.watch_children(&[ASSIGN, worker]).await?;
            arrivals.listed(&nodes);
            let (stops, nodes): (BTreeSet<_>, _) =
                nodes.into_iter().partition(|node| node.ends_with(STOPPING));
            let mut revoked = std::mem::take(&mut grants);
            for node in in_order(nodes) {
                let (nonce, grant) = revoked
                    .remove_entry(nonce(&node))
                    .unwrap_or_else(|| (nonce(&node).to_owned(), start(&node)));
                grants.insert(nonce, grant);
            }
            // All jobs are barred before any handler frees its slot for them.
            let bar = |node: &String| {
                let nonce = nonce(node).trim_end_matches(STOPPING);
                let grant = grants.get(nonce).or(revoked.get(nonce));
                (assignment(node), grant.and_then(|grant| grant.signals.lock().bar(without_nonce(node))))
            };
            let barred: Vec<_> = stops.difference(&stopping).map(bar).collect();
            revoked.values().rev().for_each(|grant| grant.signals.lock().stop_all());
            for (node, stop) in barred {
                stop.iter().for_each(|stop| stop.request());
                let executor = executor.clone();
                tasks.spawn(async move { executor.confirm_stop(&node, stop).await });
            }
            stopping = stops;
            loop {
                if draining && tasks.is_empty() {
                    return Ok(());
                }
                tokio::select! {
                    biased;
                    // Handlers' panics are caught, so a join error means that the runtime is shutting down.
                    Some(joined) = tasks.join_next() => joined.unwrap_or(Ok(()))?,
                    Some(joined) = reporter.join_next() => return joined.unwrap_or(Ok(())),
                    result = &mut must_drain, if !draining => {
                        result?;
                        // No job arrives after this write, so the next listing is complete.
                        let drain = async { retrying!(store, store.client.set(&path, self.record(true))) };
                        tokio::try_join!(executor.condition.note_stop(store), drain)?;
                        draining = true;
                        break;
                    }
                    _ = &mut changed => break,
                    // A recursive watch omits the nodes that this client may not read.
                    () = sleep(ACL_CHECK_INTERVAL) => break,
                }
            }
        }
    }
}

/// A master numbers its grants as it makes them.
fn in_order(grants: impl IntoIterator<Item = String>) -> Vec<String> {
    let mut grants = Vec::from_iter(grants);
    grants.sort_by(|a, b| nonce(a).cmp(nonce(b)));
    grants
}

/// Resolves when a worker's registration has been written to. Fails if it is deleted, or if its nodes become
/// unreadable.
async fn modified(store: &Store, worker: &str) -> Result<()> {
    let path = store.path(&[WORKERS, worker]);
    loop {
        let (stat, mut changed) =
            retrying!(store, store.client.get(&path).watched()).map(|read| (read.1, read.2))?;
        if stat.version != 0 {
            return Ok(());
        }
        while timeout(ACL_CHECK_INTERVAL, &mut changed).await.is_err() {
            store.get(&path).await?;
            store.get(&store.path(&[ASSIGN, worker])).await?;
        }
    }
}
