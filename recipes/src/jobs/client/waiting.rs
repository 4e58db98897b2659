//! Explains why a pending job has not been assigned.

use std::collections::BTreeMap;
use std::fmt;

use jiff::Timestamp;
use serde::Serialize;

use crate::jobs::error::Result;
use crate::jobs::format::json::from_json;
use crate::jobs::format::master_state::MasterState;
use crate::jobs::format::names::Name;
use crate::jobs::format::names::{name_of, nonce, without_nonce};
use crate::jobs::format::rate::{KeyDigest, KeyWindow};
use crate::jobs::format::record::Job;
use crate::jobs::format::rules::{Verdict, admitted};
use crate::jobs::store::{HOLD, KEY_WINDOWS, MASTER, MASTER_STATE, SETTINGS, WORKERS, or_default};
use crate::jobs::{
    Condition, JobError, JobQueue, JobState, JobStatus, MAX_RATED_KEYS, RateLimit, TenantSettings, WorkerInfo,
};

const JOBS_PER_READ: usize = 1000;

/// Why a pending job waits, from [`JobQueue::waiting`]. Times are milliseconds since the Unix epoch.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(tag = "reason", rename_all = "snake_case")]
#[non_exhaustive]
pub enum Waiting {
    /// Its start time has not come.
    Delayed {
        /// The start time.
        until_ms: i64,
    },
    /// Its last attempt did not succeed, and the next is not due.
    Backoff {
        /// When the next attempt is due.
        until_ms: i64,
    },
    /// A dependency has not succeeded.
    Dependency {
        /// The first such dependency.
        job: String,
        /// The number of such dependencies.
        remaining: usize,
    },
    /// Other jobs with its key are running or come first.
    Key {
        /// The job at the head of the key.
        job: String,
    },
    /// The queue is paused.
    Paused,
    /// No master is elected.
    NoMaster,
    /// The job needs a later release than the master's.
    OutdatedMaster,
    /// No registered worker can take the job.
    NoWorker,
    /// Workers are registered, but none has a handler for its [kind](crate::jobs::Job).
    UnservedKind {
        /// That kind, which is empty if it has none.
        kind: String,
    },
    /// The queue runs as many jobs as its concurrency limit allows.
    ConcurrencyLimit,
    /// The queue has reached its rate limit.
    RateLimit,
    /// The workers that it can go to are busy, or other jobs come first.
    Turn,
    /// The server refuses assignments or results, because its tree is full or a quota is exceeded.
    OutOfSpace,
    /// The master waits for the end of an action on many jobs.
    BulkAction,
    /// Its own attempt was cancelled, and has not stopped yet.
    Stopping,
    /// It [runs alone](crate::jobs::JobStatus::runs_alone), so it needs a worker without jobs.
    IdleWorker,
    /// Workers are free, but it has failed before, and prefers one that has not tried it.
    OtherWorker,
    /// Its handler has [snoozed](crate::jobs::Failure::snooze).
    Snoozed {
        /// The end of the snooze.
        until_ms: i64,
    },
    /// It is [debounced](crate::jobs::NewJob::submit_debounced), and its quiet period has not ended.
    Debounced {
        /// Its start, unless another submission postpones it.
        until_ms: i64,
    },
    /// A dependency that need not succeed has not finished.
    Outcome {
        /// The first dependency that the job waits for.
        job: String,
        /// The number of all those.
        remaining: usize,
    },
    /// Its key has reached its [rate limit](crate::jobs::NewJob::key_rate).
    KeyRateLimit,
    /// The workers are busy, or other keys have their [turn](JobQueue::set_fairness) first.
    KeyTurn,
    /// Its handler waits for an [event](crate::jobs::Attempt::event).
    Event {
        /// The name of the first such event.
        name: String,
        /// When the job runs again without one.
        timeout_ms: i64,
    },
    /// Its handler or its compensation waits for [children](crate::jobs::Attempt::child).
    Child {
        /// One that has not finished.
        job: String,
    },
    /// It has recorded steps, and every worker has declined it, for example because a recorded value does not decode.
    VersionMismatch,
    /// It is to be compensated, and no registered worker has a [compensation](crate::jobs::Worker::compensation).
    NoCompensation,
    /// Its tenant is paused.
    TenantPaused,
    /// Its tenant has reached its concurrency or its rate.
    TenantLimit,
}

impl fmt::Display for Waiting {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let time = |ms: &i64| Timestamp::from_millisecond(*ms).unwrap_or(Timestamp::MAX);
        match self {
            Waiting::Delayed { until_ms } => write!(f, "it is delayed until {:.0}", time(until_ms)),
            Waiting::Backoff { until_ms } => write!(f, "its next attempt is due at {:.0}", time(until_ms)),
            Waiting::Dependency { job, remaining: 1 } => write!(f, "dependency {job:?} has not succeeded"),
            Waiting::Dependency { job, remaining } => {
                write!(f, "{remaining} dependencies have not succeeded, the first of which is {job:?}")
            }
            Waiting::Outcome { job, remaining: 1 } => write!(f, "dependency {job:?} has not finished"),
            Waiting::Outcome { job, remaining } => {
                write!(f, "{remaining} dependencies have not finished, the first of which is {job:?}")
            }
            Waiting::Snoozed { until_ms } => write!(f, "it snoozes until {:.0}", time(until_ms)),
            Waiting::Debounced { until_ms } => write!(f, "it collects further submissions until {:.0}", time(until_ms)),
            Waiting::Event { name, timeout_ms } => write!(f, "it waits for the event {name:?} until {:.0}", time(timeout_ms)),
            Waiting::Child { job } => write!(f, "its child {job:?} has not finished"),
            Waiting::VersionMismatch => {
                f.write_str("no worker understands its payload or what it has recorded; see its error, and deploy one that does")
            }
            Waiting::NoCompensation => f.write_str("it needs a worker with a compensation"),
            Waiting::TenantPaused => f.write_str("its tenant is paused"),
            Waiting::TenantLimit => f.write_str("its tenant is at its concurrency or rate limit"),
            Waiting::KeyRateLimit => f.write_str("its key is at its rate limit"),
            Waiting::KeyTurn => f.write_str("the workers are busy, and the keys take turns"),
            Waiting::Key { job } => write!(f, "job {job:?} holds its key"),
            Waiting::Paused => f.write_str("the queue is paused"),
            Waiting::NoMaster => f.write_str("the queue has no master; start a worker"),
            Waiting::OutdatedMaster => f.write_str("it needs a master of a later release"),
            Waiting::NoWorker => f.write_str("no registered worker can take it"),
            Waiting::UnservedKind { kind } if kind.is_empty() => f.write_str("no worker takes jobs without a kind"),
            Waiting::UnservedKind { kind } => write!(f, "no worker has a handler for the kind {kind:?}"),
            Waiting::ConcurrencyLimit => f.write_str("the queue is at its concurrency limit"),
            Waiting::RateLimit => f.write_str("the queue is at its rate limit"),
            Waiting::OutOfSpace => f.write_str(
                "the server is out of space; retain fewer finished jobs (`zk job limit`), delete jobs, or raise its limit or the quota",
            ),
            Waiting::BulkAction => f.write_str("a client is changing many jobs, and the master waits for it"),
            Waiting::Stopping => f.write_str("its cancelled attempt is still stopping"),
            Waiting::IdleWorker => f.write_str("it may have crashed its workers, so it waits for a whole one"),
            Waiting::OtherWorker => f.write_str("it waits up to 5 min for a worker on which it has not failed"),
            Waiting::Turn => f.write_str("the workers are busy, or other jobs come first"),
        }
    }
}

impl<P: 'static, R: 'static> JobQueue<P, R> {
    /// Returns the first reason why a job waits, or `None` if it is not pending. Not an atomic snapshot, and times
    /// are compared with this host's clock.
    pub async fn waiting(&self, id: &str) -> Result<Option<Waiting>> {
        let mut jobs = [Some(self.find(id).await?)];
        self.store.note_wakeups(&mut jobs).await?;
        let [Some(job)] = jobs else { return Ok(None) };
        if job.record.state != JobState::Pending {
            return Ok(None);
        }
        let (rules, now_ms) = (job.record.rules(), Timestamp::now().as_millisecond());
        let can_run =
            |worker: &&WorkerInfo| worker.kind == rules.kind && worker.format >= job.record.format();
        if let Some(until_ms) =
            job.start_ms().filter(|start_ms| *start_ms > now_ms && job.record.attempts == 0)
        {
            return Ok(Some(if name_of(id).is_some() {
                Waiting::Debounced { until_ms }
            } else {
                Waiting::Delayed { until_ms }
            }));
        }
        if let Some(until_ms) = job.backoff_end_ms().filter(|end_ms| *end_ms > now_ms) {
            let awaits = job.record.awaits.as_deref().cloned().unwrap_or_default();
            return Ok(Some(if let Some(name) = awaits.events.into_iter().next() {
                Waiting::Event { name, timeout_ms: until_ms }
            } else if let Some(job) = awaits.jobs.into_iter().next() {
                Waiting::Child { job }
            } else if job.record.is_snoozed() {
                Waiting::Snoozed { until_ms }
            } else {
                Waiting::Backoff { until_ms }
            }));
        }
        let master = self.store.stat(&self.store.path(&[MASTER])).await?;
        let saved = self.store.get(&self.store.path(&[MASTER_STATE])).await?;
        let mut state: MasterState =
            saved.as_ref().and_then(|(data, _)| from_json(data).ok()).unwrap_or_default();
        if MasterState::format_of(master.as_ref(), saved.as_ref())
            .is_some_and(|format| format < job.record.format())
        {
            return Ok(Some(Waiting::OutdatedMaster));
        }
        let ids = job.record.dependencies(id);
        let dependencies = self.store.jobs(&ids).await?.into_iter().zip(ids);
        let mut unmet =
            dependencies.filter(|(dependency, id)| job.verdict(id, dependency.as_ref()) != Verdict::Run);
        if let Some((_, job)) = unmet.next() {
            let remaining = 1 + unmet.count();
            return Ok(Some(match rules.condition(&job) {
                Condition::Succeeded => Waiting::Dependency { job, remaining },
                _ => Waiting::Outcome { job, remaining },
            }));
        }
        if let Some(job) = self.key_holder(&job).await? {
            return Ok(Some(if job == id { Waiting::Stopping } else { Waiting::Key { job } }));
        }
        let (settings, workers) = (self.settings().await?, self.workers().await?);
        let tenants = if rules.tenant.is_some() { self.tenants().await? } else { TenantSettings::default() };
        let limits = rules.tenant.as_ref().map(|tenant| tenants.of(tenant)).unwrap_or_default();
        let holds = or_default(self.store.list(&[SETTINGS]).await)?;
        let running: usize = workers.iter().map(|worker| worker.running).sum();
        let mut usable = workers.iter().filter(can_run);
        let is_free = |worker: &WorkerInfo| {
            can_run(&worker)
                && !worker.draining
                && worker.isolated_job.is_none()
                && worker.running < worker.concurrency
        };
        Ok(Some(if settings.paused {
            Waiting::Paused
        } else if master.is_none() {
            Waiting::NoMaster
        } else if holds.iter().any(|child| without_nonce(child) == HOLD) {
            Waiting::BulkAction
        } else if state.out_of_space || workers.iter().any(|worker| worker.out_of_space) {
            Waiting::OutOfSpace
        } else if !workers.is_empty() && workers.iter().all(|worker| worker.kind != rules.kind) {
            Waiting::UnservedKind { kind: rules.kind.to_string() }
        } else if usable.all(|worker| worker.draining) {
            Waiting::NoWorker
        } else if let Some(reason) = self.lack_of_worker(&job).await? {
            reason
        } else if limits.paused {
            Waiting::TenantPaused
        } else if self.is_tenant_full(&job, limits.concurrency).await? {
            Waiting::TenantLimit
        } else if settings.concurrency.is_some_and(|limit| running >= limit) {
            Waiting::ConcurrencyLimit
        } else if settings.rate.is_some_and(|limit| state.rate_log.available(limit, now_ms) == 0) {
            Waiting::RateLimit
        } else if self.is_at_rate(tenants.rate_of(rules), now_ms).await? {
            if rules.tenant.is_some() { Waiting::TenantLimit } else { Waiting::KeyRateLimit }
        } else if job.record.runs_alone() && !settings.isolation_disabled {
            Waiting::IdleWorker
        } else if !job.record.avoid.is_empty() && workers.iter().any(is_free) {
            Waiting::OtherWorker
        } else if settings.fair && rules.tenant.is_none() {
            Waiting::KeyTurn
        } else {
            Waiting::Turn
        }))
    }

    /// Why no worker is going to take a job that is under way.
    async fn lack_of_worker(&self, Job { record, .. }: &Job) -> Result<Option<Waiting>> {
        if record.undo.is_none() && (record.steps == 0 || record.declined.is_empty()) {
            return Ok(None);
        }
        let mut reason = Waiting::NoCompensation;
        for node in self.store.list(&[WORKERS]).await? {
            let worker = self.store.worker(&node).await?.and_then(Result::ok);
            let worker = worker.filter(|worker| worker.kind == record.rules().kind);
            if worker.is_some_and(|worker| !worker.draining && (worker.compensates || record.undo.is_none()))
            {
                if !record.declined.iter().any(|other| other == nonce(&node)) {
                    return Ok(None);
                }
                reason = Waiting::VersionMismatch;
            }
        }
        Ok(Some(reason))
    }

    async fn is_tenant_full(&self, job: &Job, concurrency: Option<u32>) -> Result<bool> {
        let Some(limit) = concurrency else { return Ok(false) };
        let is_own = |other: &JobStatus| other.tenant == job.record.rules().tenant;
        Ok(self.list_newest(usize::MAX, Some(JobState::Running), is_own).await?.len() >= limit as usize)
    }

    async fn is_at_rate(&self, rate: Option<(String, RateLimit)>, now_ms: i64) -> Result<bool> {
        let (store, Some((key, rate))) = (&self.store, rate) else { return Ok(false) };
        Ok(match store.get(&store.key_window(KeyDigest::of(&key))).await? {
            Some((data, stat)) => KeyWindow::decode(&data, stat.mtime).log.available(rate, now_ms) == 0,
            None => store
                .stat(&store.path(&[KEY_WINDOWS]))
                .await?
                .is_some_and(|dir| dir.num_children >= MAX_RATED_KEYS as i32),
        })
    }

    /// The first of the jobs that leave `job` no place in its key.
    async fn key_holder(&self, job: &Job) -> Result<Option<String>> {
        let (store, rules) = (&self.store, job.record.rules());
        let Some(key) = &rules.key else { return Ok(None) };
        let read = async |ids: &[String], state| {
            let jobs = store.jobs(ids).await?.into_iter().flatten();
            let jobs =
                jobs.filter(|other| other.record.state == state && other.record.rules().key == rules.key);
            Ok::<Vec<_>, JobError>(jobs.collect())
        };
        let order = |job: &Job| (job.sequence(), job.id.clone());
        let stopping = store.cancelled_attempts().await?;
        let stopping = stopping.iter().filter(|(_, attempt)| attempt.key == rules.key);
        let mut running = read(
            &Vec::from_iter(store.directory_of_running().await?.unfinished.into_keys()),
            JobState::Running,
        )
        .await?;
        running.sort_by_key(order);
        let active: Vec<_> = stopping
            .map(|(node, attempt)| (without_nonce(node), attempt.key_limit()))
            .chain(running.iter().map(|job| (job.id.as_str(), job.record.rules().key_limit())))
            .collect();
        let mut pending = BTreeMap::from([(order(job), rules.key_limit())]);
        let has_place = |pending: &BTreeMap<(_, Name), u32>| {
            let pending = pending.iter().map(|((_, id), limit)| (id, *limit));
            admitted(active.iter().map(|(_, limit)| *limit), pending).any(|id| *id == job.id)
        };
        // The backlog is searched only as far as it takes to find a holder.
        let ids = if has_place(&pending) {
            store.candidates_of_key(key, job.stat.czxid).await?
        } else {
            Vec::new()
        };
        for ids in ids.chunks(JOBS_PER_READ) {
            let jobs = read(ids, JobState::Pending).await?;
            pending.extend(jobs.iter().map(|job| (order(job), job.record.rules().key_limit())));
            if !has_place(&pending) {
                break;
            }
        }
        let first = active.iter().map(|(id, _)| *id).chain(pending.keys().map(|(_, id)| id.as_str())).next();
        Ok(first.filter(|_| !has_place(&pending)).map(str::to_owned))
    }
}
