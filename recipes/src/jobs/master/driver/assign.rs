//! Writes grants.

use std::collections::BTreeMap;

use futures::future::try_join_all;
use zk_client::{Mode, MultiResult, Stat};

use super::Driver;
use crate::Result;
use crate::jobs::format::names::Name;
use crate::jobs::format::record::{Job, Record};
use crate::jobs::format::worker::{Assignment, JOBS_PER_GRANT};
use crate::jobs::master::engine::messages::{Assigned, Outcome, Pair, WindowWrite};
use crate::jobs::store::identity::Identity;
use crate::jobs::store::{BATCH, WORKERS, failed_operation, retrying};

/// Maximum number of unshared grants per transaction. Several smaller transactions let a worker start earlier.
const GRANTS_PER_WRITE: usize = BATCH / 4;
/// No further job joins a transaction whose nodes have this size.
const WRITE_BYTES: usize = 384 << 10;

/// A job and the record that assigns it.
struct Planned<'a> {
    /// Of its key's or its tenant's rate limit.
    window: Option<&'a WindowWrite>,
    job: Job,
    next: Record,
}

impl Planned<'_> {
    fn grant(&self) -> &Assignment {
        self.next.running().expect("the record assigns its job")
    }

    fn applied(self, stat: Stat) -> Assigned {
        Assigned::Applied(Job::new(self.job.id, self.next, stat, self.job.kind))
    }
}

/// Divides pairs into transactions of up to `jobs`.
fn batches(pairs: Vec<Pair>, jobs: usize) -> impl Iterator<Item = Vec<Pair>> {
    let mut pairs = pairs.into_iter().peekable();
    std::iter::from_fn(move || {
        let (mut batch, mut bytes) = (Vec::new(), 0);
        while let Some(pair) = pairs.next_if(|_| batch.len() < jobs && bytes < WRITE_BYTES) {
            bytes +=
                pair.job.stat.data_length.unsigned_abs() as usize + 4 * pair.job.id.len() + pair.worker.len();
            batch.push(pair);
        }
        (!batch.is_empty()).then_some(batch)
    })
}

impl Driver<'_> {
    pub(super) async fn assign(
        &self,
        mut pairs: Vec<Pair>,
        windows: &BTreeMap<String, WindowWrite>,
        settings: Option<i32>,
    ) -> Result<Vec<Assigned>> {
        let window_of = |pair: &Pair| windows.get(pair.window.as_ref()?);
        let new: Vec<_> =
            windows.values().filter(|window| window.is_new).map(|window| window.digest).collect();
        let created = Box::pin(self.create_key_windows(&new)).await?;
        let uncounted = pairs.extract_if(.., |pair| {
            created != Outcome::Applied && window_of(pair).is_some_and(|window| window.is_new)
        });
        let uncounted: Vec<_> =
            uncounted.map(|pair| Assigned::JobUnavailable(pair.job.id, created)).collect();
        let mut by_worker = BTreeMap::<_, Vec<_>>::new();
        for pair in pairs.extract_if(.., |pair| pair.may_share) {
            by_worker.entry(pair.worker.clone()).or_default().push(pair);
        }
        // A job's own grant names it, which saves its worker a round trip.
        let (shared, lone): (Vec<_>, Vec<_>) = by_worker.into_values().partition(|pairs| pairs.len() > 1);
        pairs.extend(lone.into_iter().flatten());
        let plan = |pair: Pair, node: Name| {
            let (window, Pair { job, worker, is_ahead, compensates, .. }) = (window_of(&pair), pair);
            let mut next = job.record.assigned(Assignment { worker: Name::new(&worker), node });
            (next.is_ahead, next.compensates) = (is_ahead, next.compensates || compensates);
            Planned { window, job, next }
        };
        let single = batches(pairs, GRANTS_PER_WRITE).map(|batch| {
            batch
                .into_iter()
                .map(|pair| (self.store.with_nonce(&pair.job.id).into(), pair))
                .map(|(node, pair)| plan(pair, node))
                .collect()
        });
        let shared = shared.into_iter().flat_map(|pairs| batches(pairs, JOBS_PER_GRANT)).map(|batch| {
            let node = Name::from(self.store.with_nonce(""));
            batch.into_iter().map(|pair| plan(pair, node.clone())).collect()
        });
        let batches: Vec<Vec<_>> = single.chain(shared).collect();
        self.store.client.gate("jobs: assign").await;
        let outcomes =
            try_join_all(batches.into_iter().map(|batch| self.assign_each(batch, settings))).await?;
        Ok(outcomes.into_iter().flatten().chain(uncounted).collect())
    }

    /// Tries one transaction for the whole batch, then one per job.
    async fn assign_each(&self, batch: Vec<Planned<'_>>, settings: Option<i32>) -> Result<Vec<Assigned>> {
        let result = self.write_grants(&batch, self.identity(), settings).await;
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
    async fn assign_one(&self, mut planned: Planned<'_>, settings: Option<i32>) -> Result<Assigned> {
        if let Some(grant) = planned.next.assignment.as_mut().filter(|grant| grant.is_shared()) {
            grant.node = self.store.with_nonce(&planned.job.id).into();
        }
        let write = |identity| self.write_grants(std::slice::from_ref(&planned), identity, settings);
        let result = self.write_to(&planned.job, write).await;
        let (outcome, worker_check) = (self.classify(&result)?, self.under(&self.identity(), settings).len());
        if let Some(MultiResult::Set { stat }) =
            result.as_ref().ok().and_then(|results| results.get(worker_check + 1))
        {
            return Ok(planned.applied(*stat));
        }
        let (worker, job) = (planned.grant().worker.clone(), planned.job.id);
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

    /// The batch has one shared grant, or else one grant for each job.
    async fn write_grants(
        &self,
        batch: &[Planned<'_>],
        identity: Identity,
        settings: Option<i32>,
    ) -> zk_client::Result<Vec<MultiResult>> {
        let (store, shared) =
            (self.store, batch.first().map(Planned::grant).filter(|grant| grant.is_shared()));
        let mut workers: Vec<_> = batch.iter().map(|planned| planned.grant().worker.as_str()).collect();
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
            let multi = batch.iter().fold(multi, |multi, planned @ Planned { job, next, .. }| {
                let multi = multi.set(&store.record(job), next.encode(), Some(job.stat.version));
                if shared.is_some() {
                    multi
                } else {
                    multi.create(&store.grant(planned.grant()), "", Mode::Persistent)
                }
            });
            let multi = shared.into_iter().fold(multi, |multi, grant| {
                let ids: String = batch.iter().flat_map(|planned| [&*planned.job.id, "\n"]).collect();
                multi.create(&store.grant(grant), ids, Mode::Persistent)
            });
            windows.iter().fold(multi, |multi, (digest, data)| {
                multi.set(&store.key_window(*digest), (*data).clone(), None)
            })
        };
        retrying!(store, multi())
    }
}
