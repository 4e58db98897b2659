//! Writes assignments.

use std::collections::BTreeMap;

use bytes::Bytes;
use futures::future::try_join_all;
use zk_client::{Mode, MultiResult, Stat};

use super::Driver;
use crate::Result;
use crate::jobs::format::inbox::BATCHED;
use crate::jobs::format::json::to_json;
use crate::jobs::format::record::{Job, Record};
use crate::jobs::format::worker::Assignment;
use crate::jobs::master::engine::messages::{Assigned, Outcome, WindowWrite};
use crate::jobs::store::identity::Identity;
use crate::jobs::store::{BATCH, WORKERS, failed_operation, retrying};

/// Maximum number of assignments per transaction. Several smaller transactions let a worker start earlier.
const ASSIGNMENTS_PER_WRITE: usize = BATCH / 4;

/// A job and the record that assigns it.
struct Planned<'a> {
    /// Of its key's rate limit.
    window: Option<&'a WindowWrite>,
    job: Job,
    next: Record,
    assignment: Assignment,
}

impl Planned<'_> {
    fn applied(self, stat: Stat) -> Assigned {
        Assigned::Applied(Box::new(Job::new(self.job.id, self.next, stat, self.job.kind)))
    }
}

impl Driver<'_> {
    pub(super) async fn assign(
        &self,
        mut pairs: Vec<(Job, String)>,
        windows: &BTreeMap<String, WindowWrite>,
        settings: Option<i32>,
    ) -> Result<Vec<Assigned>> {
        let window_of = |job: &Job| {
            job.record.rules().key_rate.and_then(|_| windows.get(job.record.rules().key.as_ref()?))
        };
        let new: Vec<_> =
            windows.values().filter(|window| window.is_new).map(|window| window.digest).collect();
        let created = Box::pin(self.create_key_windows(&new)).await?;
        let uncounted = pairs.extract_if(.., |(job, _)| {
            created != Outcome::Applied && window_of(job).is_some_and(|window| window.is_new)
        });
        let uncounted: Vec<_> = uncounted.map(|(job, _)| Assigned::JobUnavailable(job.id, created)).collect();
        let mut planned = pairs.into_iter().map(|(job, worker)| {
            let assignment =
                Assignment { worker, node: format!("{}{BATCHED}", self.store.with_nonce(&job.id)) };
            Planned {
                window: window_of(&job),
                next: job.record.assigned(assignment.clone()),
                job,
                assignment,
            }
        });
        let batches = std::iter::from_fn(|| {
            Some(planned.by_ref().take(ASSIGNMENTS_PER_WRITE).collect::<Vec<_>>())
                .filter(|batch| !batch.is_empty())
        });
        let batches: Vec<_> = batches.collect();
        self.store.client.gate("jobs: assign").await;
        let outcomes =
            try_join_all(batches.into_iter().map(|batch| self.assign_each(batch, settings))).await?;
        Ok(outcomes.into_iter().flatten().chain(uncounted).collect())
    }

    /// Tries one transaction for the whole batch, then one per job.
    async fn assign_each(&self, batch: Vec<Planned<'_>>, settings: Option<i32>) -> Result<Vec<Assigned>> {
        let result = self.write_assignments(&batch, self.identity(), settings).await;
        if let Ok(results) = result {
            let stats = results.into_iter().filter_map(|result| match result {
                MultiResult::Set { stat } => Some(stat),
                _ => None,
            });
            return Ok(batch.into_iter().zip(stats).map(|(planned, stat)| planned.applied(stat)).collect());
        }
        self.classify(&result)?;
        try_join_all(batch.into_iter().map(|planned| self.assign_one(planned, settings))).await
    }

    /// The position of the failed operation shows the cause of a failure.
    async fn assign_one(&self, planned: Planned<'_>, settings: Option<i32>) -> Result<Assigned> {
        let result = self
            .write_to(&planned.job, |identity| {
                self.write_assignments(std::slice::from_ref(&planned), identity, settings)
            })
            .await;
        let (outcome, worker_check) = (self.classify(&result)?, self.under(&self.identity(), settings).len());
        if let Some(MultiResult::Set { stat }) =
            result.as_ref().ok().and_then(|results| results.get(worker_check + 1))
        {
            return Ok(planned.applied(*stat));
        }
        let (job, worker) = (planned.job.id, planned.assignment.worker);
        Ok(match result.as_ref().err().and_then(failed_operation) {
            // The engine logs this once, and not for each job.
            _ if outcome == Outcome::OutOfSpace => Assigned::JobUnavailable(job, outcome),
            Some(index) if index < worker_check => Assigned::SettingsChanged(job),
            Some(index) if index == worker_check || index == worker_check + 2 => {
                self.outcome(&worker, result)?;
                Assigned::WorkerUnavailable { job, worker }
            }
            _ => Assigned::JobUnavailable(job.clone(), self.outcome(&job, result)?),
        })
    }

    async fn write_assignments(
        &self,
        batch: &[Planned<'_>],
        identity: Identity,
        settings: Option<i32>,
    ) -> zk_client::Result<Vec<MultiResult>> {
        let store = self.store;
        let mut workers: Vec<_> = batch.iter().map(|planned| planned.assignment.worker.as_str()).collect();
        workers.sort_unstable();
        workers.dedup();
        let windows: BTreeMap<_, _> = batch
            .iter()
            .filter_map(|planned| planned.window)
            .map(|window| (window.digest, &window.data))
            .collect();
        let multi = || {
            let paths = workers.iter().map(|worker| store.path(&[WORKERS, worker]));
            let multi =
                paths.fold(self.under(&identity, settings), |multi, path| multi.check(&path, Some(0)));
            let multi = batch.iter().fold(multi, |multi, Planned { job, next, assignment, .. }| {
                let multi = multi.set(&store.record(job), to_json(next), Some(job.stat.version));
                multi.create(&store.assignment(assignment), Bytes::new(), Mode::Persistent)
            });
            windows.iter().fold(multi, |multi, (digest, data)| {
                multi.set(&store.key_window(*digest), (*data).clone(), None)
            })
        };
        retrying!(store, multi())
    }
}
