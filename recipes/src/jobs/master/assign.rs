//! Assigns jobs to workers, within the queue's settings.

use std::time::Duration;

use bytes::Bytes;
use futures::future::try_join_all;
use tokio::time::Instant;
use zk_client::{Mode, MultiResult, Stat};

use super::{CONFLICT_DELAY, Term, Write};
use crate::Result;
use crate::jobs::format::json::{from_json, to_json};
use crate::jobs::format::record::{Assignment, BATCHED, Job, Record};
use crate::jobs::store::acl::ACL_MAX_AGE;
use crate::jobs::store::{
    BATCH, SETTINGS, WORKERS, failed_operation, is_node_error, is_out_of_space, retrying,
};

/// Maximum number of assignments per transaction. Several smaller transactions let a worker start earlier.
const ASSIGNMENTS_PER_WRITE: usize = BATCH / 4;
/// Delay before the master reads the settings again, if it can neither read nor watch them.
const SETTINGS_POLL_INTERVAL: Duration = Duration::from_secs(5);

/// A job and the record that assigns it.
struct Planned {
    job: Job,
    next: Record,
    assignment: Assignment,
}

enum Assigned {
    /// With the new `Stat` of the record.
    Applied(Stat),
    SettingsChanged,
    /// The worker has left or is draining, or its nodes are unusable.
    WorkerUnavailable,
    JobUnavailable(Write),
}

impl Term {
    /// Reads the settings. If they are invalid or unreadable, the previous ones stay in force.
    pub(super) async fn read_settings(&mut self) -> Result<()> {
        let (store, path) = (&self.store, self.store.path(&[SETTINGS]));
        let read = async {
            store.ensure(&[SETTINGS]).await?;
            retrying!(store, store.client.get(&path).watched())
        };
        self.next_settings_read = None;
        let problem = match read.await {
            Ok((data, stat, changed)) => {
                self.watches.settings = Some(changed);
                self.settings_version = Some(stat.version);
                from_json(&data).map(|settings| self.settings = settings).err().map(|error| error.to_string())
            }
            // A refused watch ends the term instead, because the settings that it hides may pause the queue.
            Err(error) if is_node_error(&error) && !is_out_of_space(&error) => {
                self.settings_version = None;
                self.next_settings_read = Some(Instant::now() + SETTINGS_POLL_INTERVAL);
                Some(error.to_string())
            }
            Err(error) => return Err(error.into()),
        };
        if let Some(error) = problem {
            tracing::warn!(node = path, error, "ignoring unusable queue settings");
        }
        Ok(())
    }

    /// Starts a fenced transaction that also fails if the settings have changed, for example to pause the queue.
    pub(super) fn under_settings(&self) -> zk_client::Multi<'_> {
        match self.settings_version {
            Some(version) => self.fenced().check(&self.store.path(&[SETTINGS]), Some(version)),
            None => self.fenced(),
        }
    }

    /// The number of jobs that the settings allow to be assigned now.
    fn capacity(&mut self) -> usize {
        // Until the workers are read again, a cancelled attempt may hold a key or a slot unnoticed.
        if self.watches.workers.is_none() || self.assign_at > Instant::now() {
            return 0;
        }
        let settings = self.settings;
        let concurrency = settings.concurrency.map(|limit| limit.saturating_sub(self.index.running_count()));
        let rate = settings.rate.map(|limit| self.rate_log.available(limit, self.clock.now_ms()));
        [settings.paused.then_some(0), concurrency, rate].into_iter().flatten().min().unwrap_or(usize::MAX)
    }

    /// When the rate limit next admits a waiting job.
    pub(super) fn next_rate_slot(&self) -> Option<Instant> {
        let limit = self.settings.rate.filter(|_| self.index.has_ready())?;
        Some(self.clock.instant(self.rate_log.next_expiry_ms(limit)?))
    }

    /// Assigns what can be assigned, and deletes handled inbox entries in the same round trip.
    pub(super) async fn assign_jobs(&mut self) -> Result<()> {
        let capacity = self.capacity();
        let pairs = self.index.take_assignments(&self.workers.candidates(), capacity);
        let plan = |(job, worker): (Job, String)| {
            let assignment =
                Assignment { worker, node: format!("{}{BATCHED}", self.store.with_nonce(&job.id)) };
            Planned { next: job.record.assigned(assignment.clone()), job, assignment }
        };
        let planned: Vec<_> = pairs.into_iter().map(plan).collect();
        let rate = self.settings.rate.filter(|_| !planned.is_empty());
        if let Some(limit) = rate {
            // The next master must know of these assignments.
            self.rate_log.record(limit, self.clock.now_ms(), planned.len());
            self.write_state().await?;
        }
        if !planned.is_empty() {
            self.store.refresh_acl(ACL_MAX_AGE).await?;
            self.store.client.gate("jobs: assign").await;
        }
        let entries = self.inbox.take_handled(!planned.is_empty());
        let writes = try_join_all(planned.chunks(ASSIGNMENTS_PER_WRITE).map(|batch| self.assign_each(batch)));
        let (outcomes, undeletable) = tokio::try_join!(writes, self.delete_entries(&entries))?;
        self.inbox.add_undeletable(undeletable);
        let stats = outcomes.iter().flatten().filter_map(|outcome| match outcome {
            Assigned::Applied(stat) => Some(stat.mtime),
            _ => None,
        });
        let committed_ms = stats.max();
        if let Some(time_ms) = committed_ms.filter(|time_ms| !self.clock.agrees_with(*time_ms)) {
            self.observe_clock(time_ms);
        }
        let committed_ms = committed_ms.filter(|time_ms| self.clock.agrees_with(*time_ms));
        self.rate_log.settle(committed_ms.into_iter().fold(self.clock.now_ms(), i64::max));

        let mut unavailable = Vec::new();
        for (Planned { job, next, assignment }, outcome) in
            planned.into_iter().zip(outcomes.into_iter().flatten())
        {
            match outcome {
                Assigned::Applied(stat) => self.track(Job::new(job.id, next, stat, job.kind)),
                Assigned::JobUnavailable(write) => {
                    if write == Write::OutOfSpace {
                        self.assign_at = Instant::now() + CONFLICT_DELAY;
                    }
                    unavailable.push((job, write));
                }
                Assigned::SettingsChanged => {
                    self.watches.settings = None;
                    unavailable.push((job, Write::Applied));
                }
                Assigned::WorkerUnavailable => {
                    self.workers.suspend(&assignment.worker);
                    self.watches.workers = None;
                    unavailable.push((job, Write::Applied));
                }
            }
        }
        if !unavailable.is_empty() {
            // Other jobs can use the slots.
            self.has_more_work = true;
            self.reload(unavailable).await?;
        }
        Ok(())
    }

    /// Tries one transaction for the whole batch, then one per job.
    async fn assign_each(&self, batch: &[Planned]) -> Result<Vec<Assigned>> {
        let result = self.write_assignments(batch).await;
        if let Ok(results) = result {
            let stats = results.into_iter().filter_map(|result| match result {
                MultiResult::Set { stat } => Some(Assigned::Applied(stat)),
                _ => None,
            });
            return Ok(stats.collect());
        }
        self.classify(&result)?;
        try_join_all(batch.chunks(1).map(|single| self.assign_one(single))).await
    }

    async fn assign_one(&self, single: &[Planned]) -> Result<Assigned> {
        let result = self.write_assignments(single).await;
        match result.as_deref() {
            Ok([.., MultiResult::Set { stat }, _]) => Ok(Assigned::Applied(*stat)),
            _ => self.blame(&single[0], result),
        }
    }

    async fn write_assignments(&self, batch: &[Planned]) -> zk_client::Result<Vec<MultiResult>> {
        let store = &self.store;
        let mut workers: Vec<_> = batch.iter().map(|planned| planned.assignment.worker.as_str()).collect();
        workers.sort_unstable();
        workers.dedup();
        let multi = || {
            let paths = workers.iter().map(|worker| store.path(&[WORKERS, worker]));
            let multi = paths.fold(self.under_settings(), |multi, path| multi.check(&path, Some(0)));
            batch.iter().fold(multi, |multi, Planned { job, next, assignment }| {
                let multi = multi.set(&store.record(job), to_json(next), Some(job.stat.version));
                multi.create(&store.assignment(assignment), Bytes::new(), Mode::Persistent)
            })
        };
        retrying!(store, multi())
    }

    /// Finds the cause of a failed assignment from the position of the failed operation.
    fn blame(&self, planned: &Planned, result: zk_client::Result<Vec<MultiResult>>) -> Result<Assigned> {
        let write = self.classify(&result)?;
        let worker_check = self.under_settings().len();
        Ok(match result.as_ref().err().and_then(failed_operation) {
            Some(index) if index < worker_check => Assigned::SettingsChanged,
            Some(index) if index != worker_check + 1 && write != Write::OutOfSpace => {
                self.outcome(&planned.assignment.worker, result)?;
                Assigned::WorkerUnavailable
            }
            _ => Assigned::JobUnavailable(self.outcome(&planned.job.id, result)?),
        })
    }

    /// Charges one attempt to the jobs that every worker has declined.
    pub(super) async fn fail_declined_jobs(&mut self) -> Result<()> {
        let jobs = self.index.take_declined(&self.workers.candidates());
        let writes = jobs.iter().map(async |job| self.transition(job, &job.record.declined_by_all()).await);
        let writes = try_join_all(writes).await?;
        self.reload(jobs.into_iter().zip(writes).collect()).await
    }
}
