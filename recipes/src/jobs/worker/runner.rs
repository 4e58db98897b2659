//! Runs a worker: registers once for each kind, watches the grants, and runs each in a task.

use std::collections::{BTreeMap, BTreeSet};
use std::future::pending;
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures::FutureExt;
use futures::future::try_join_all;
use tokio::sync::{Semaphore, watch};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use zk_client::{Mode, Result};

use super::compensation::{Cancel, Handler, Handlers};
use super::condition::Condition;
use super::executor::{Executor, lease_expired};
use super::grant::Grant;
use super::plain_tasks;
use super::registration::{Presence, Registration};
use super::signal::Stop;
use crate::internal::started::Started;
use crate::jobs::error::validate_name;
use crate::jobs::format::json::to_json;
use crate::jobs::format::names::{Name, nonce, without_nonce};
use crate::jobs::format::options::to_millis;
use crate::jobs::format::rules::validate_kind;
use crate::jobs::format::version::FORMAT;
use crate::jobs::format::worker::{Assignment, STOPPING, WorkerCondition, WorkerRecord};
use crate::jobs::store::arrivals::Arrivals;
use crate::jobs::store::reserve::PIECES_FOR_JOBS;
use crate::jobs::store::{ASSIGN, Backoff, Store, WORKERS, is_node_error, is_out_of_space, retrying};
use crate::jobs::{JobError, JobOptions, master};

const MAX_CONCURRENCY: usize = 1024;
/// Interval at which a worker checks that it can still read its nodes. A change of ACL triggers no watch.
const ACL_CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// What applies to all kinds of a worker.
pub(crate) struct Settings {
    store: Store,
    pub name: String,
    pub stand_for_master: bool,
    pub grace: Duration,
    pub drain_timeout: Option<Duration>,
    pub plain_tasks: bool,
    /// Reached once every kind is registered.
    pub started: Started,
    /// For plain tasks.
    options: JobOptions,
    cancel: Cancel,
}

/// What a worker does for one kind.
pub(super) struct Role {
    pub kind: Name,
    pub concurrency: usize,
    pub handler: Handler,
    pub compensation: Option<Handler>,
}

/// The setters of a builder's field `settings`.
macro_rules! worker_setters {
    () => {
        /// Whether the worker is also a candidate for master. Default `true`, so one worker is a complete system.
        pub fn stand_for_master(mut self, stand_for_master: bool) -> Self {
            self.settings.stand_for_master = stand_for_master;
            self
        }

        /// How long a handler may clean up after [`Attempt::stop_requested`] before its future is dropped. It keeps its
        /// slot meanwhile. Default zero. It does not apply once the session can no longer be proven alive.
        pub fn grace(mut self, grace: Duration) -> Self {
            self.settings.grace = crate::jobs::format::options::clamped(grace);
            self
        }

        /// How long a [drain](Self::run_until) waits for the running jobs. Their handlers are then told to stop and get the
        /// [grace period](Self::grace), and the jobs go back to the queue without using an attempt. Default: no limit.
        pub fn drain_timeout(mut self, timeout: Duration) -> Self {
            self.settings.drain_timeout = Some(crate::jobs::format::options::clamped(timeout));
            self
        }
    };
}
pub(super) use worker_setters;

impl Settings {
    pub fn new(store: Store, name: &str, options: JobOptions, cancel: Cancel) -> Self {
        let (grace, drain_timeout, plain_tasks, started) = Default::default();
        let name = name.to_owned();
        Settings {
            store,
            name,
            stand_for_master: true,
            grace,
            drain_timeout,
            plain_tasks,
            started,
            options,
            cancel,
        }
    }

    pub(super) async fn run_until(
        mut self,
        shutdown: impl Future<Output = ()>,
        roles: Vec<Role>,
    ) -> Result<(), JobError> {
        let started = std::mem::take(&mut self.started);
        let (store, name) = (&self.store, self.name.as_str());
        let drain_ended = self.drain_timeout.map(|_| Stop::default());
        let (drain, draining) = watch::channel(false);
        let process = (roles.len() > 1).then(|| store.next_nonce());
        let runner = |Role { kind, concurrency, handler, compensation }| {
            let concurrency = concurrency.clamp(1, MAX_CONCURRENCY);
            Runner {
                store: store.clone(),
                name: name.to_owned(),
                kind,
                process,
                concurrency,
                grace: self.grace,
                slots: Arc::new(Semaphore::new(concurrency)),
                handlers: Handlers { handler, compensation, cancel: self.cancel },
                draining: draining.clone(),
                drain_ended: drain_ended.clone(),
                started: started.part(),
            }
        };
        let runners = Vec::from_iter(roles.into_iter().map(runner));
        started.reach();
        let abandoned = async {
            shutdown.await;
            drain.send_replace(true);
            let deadline = async {
                if let Some((timeout, ended)) = self.drain_timeout.zip(drain_ended.as_ref()) {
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
            runners
                .iter()
                .try_for_each(|runner| validate_kind(&runner.kind))
                .map_err(JobError::InvalidWorker)?;
            let runs = try_join_all(Vec::from_iter(runners.iter().map(|runner| runner.run().boxed())));
            tokio::select! {
                result = runs => Ok(result.map(drop)?),
                result = master::run(store, name).boxed(), if self.stand_for_master => Ok(result?),
                result = plain_tasks::adopt(store, self.options).boxed(), if self.plain_tasks => Ok(result?),
                () = abandoned => Ok(()),
            }
        };
        run.await.inspect_err(
            |error| tracing::error!(queue = store.name(), worker = name, %error, "job worker stopped"),
        )
    }
}

/// Keeps the registration for one kind.
struct Runner {
    store: Store,
    name: String,
    kind: Name,
    process: Option<u64>,
    concurrency: usize,
    grace: Duration,
    slots: Arc<Semaphore>,
    handlers: Handlers,
    draining: watch::Receiver<bool>,
    drain_ended: Option<Stop>,
    started: Started,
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
            kind: self.kind.clone(),
            process: self.process,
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
            _ => tracing::info!(worker, kind = &*self.kind, "job worker registered"),
        }
        self.started.reach();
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
