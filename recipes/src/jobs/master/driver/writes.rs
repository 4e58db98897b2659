//! The master's writes to its state, to single jobs and to the directories of dead workers.

use futures::FutureExt;
use futures::future::{OptionFuture, try_join_all};
use zk_client::{Multi, MultiResult};

use super::Driver;
use crate::Result;
use crate::jobs::JobState;
use crate::jobs::format::activity::StoredActivity;
use crate::jobs::format::catalog::EntryKey;
use crate::jobs::format::json::from_json;
use crate::jobs::format::json::to_json;
use crate::jobs::format::master_state::MasterState;
use crate::jobs::format::notice::Report;
use crate::jobs::format::options::from_millis;
use crate::jobs::format::record::{Job, Record, Revocation};
use crate::jobs::format::worker::Stopping;
use crate::jobs::master::engine::messages::{Expiring, Input, Outcome, Read, Version, Write, Writes};
use crate::jobs::store::acl::ACL_MAX_AGE;
use crate::jobs::store::identity::Identity;
use crate::jobs::store::reserve::{PIECES, Room};
use crate::jobs::store::{
    ACTIVITY, ASSIGN, CHECKPOINT, DELETIONS, KINDS, MASTER_STATE, NEEDED, PAYLOAD, STATUS, TASKS,
    failed_operation, is_out_of_space, or_default, retrying,
};

impl Driver<'_> {
    pub(super) async fn write(
        &self,
        Writes { state, settings_version, writes, reads }: Writes,
    ) -> Result<Vec<Input>> {
        let state = OptionFuture::from(state.map(|state| self.write_state(state))).await.transpose()?;
        if writes.iter().any(|write| !matches!(write, Write::Metrics(_))) {
            self.store.refresh_acl(ACL_MAX_AGE).await?;
        }
        let read = OptionFuture::from((!reads.is_empty()).then(|| self.read(Read::Jobs(reads)).boxed()));
        let writes =
            try_join_all(writes.into_iter().map(|write| self.write_one(write, settings_version).boxed()));
        let (read, results) = tokio::try_join!(biased; read.map(Option::transpose), writes)?;
        Ok(state.into_iter().chain(results.into_iter().flatten()).chain(read).collect())
    }

    async fn write_one(&self, write: Write, settings_version: Option<i32>) -> Result<Vec<Input>> {
        Ok(vec![match write {
            Write::Flush { changes, may_grow, activity } => {
                return self.write_flush(changes, may_grow, activity).await;
            }
            Write::Assign { pairs, windows } => {
                Input::Assigned(self.assign(pairs, &windows, settings_version).await?)
            }
            Write::DeleteKeyWindows(digests) => {
                return self.delete_key_windows(&digests).await.map(|()| Vec::new());
            }
            Write::Activity(activity) => return self.write_activity(activity).await,
            Write::Change { job, next, dependency } => Input::JobChanged(
                job.id.clone(),
                self.change(&job, &next, dependency.as_ref(), settings_version).await?,
            ),
            Write::Apply { job, report } => {
                Input::JobChanged(job.id.clone(), self.apply(&job, &report).await?)
            }
            Write::Revoke { job, cause, idle_since_ms } => match self.read_progress(&job).await? {
                (_, Some(written_ms)) if written_ms > idle_since_ms => {
                    let time = from_millis(written_ms.abs_diff(idle_since_ms)).min(job.due_after());
                    Input::Progressed(job.id, time)
                }
                (record, _) => Input::JobChanged(job.id.clone(), self.revoke(&job, &record, cause).await?),
            },
            Write::Expire(jobs) => Input::Expired(self.expire(jobs).await?),
            Write::RemoveWorker(worker) => {
                Input::WorkerRemoved(worker.clone(), self.remove_worker(&worker).await?)
            }
            Write::Schedule(due) => {
                Input::ScheduleAdvanced(due.name.clone(), self.advance(&due, settings_version).await?)
            }
            Write::ReleaseReserve => {
                for _ in 0..PIECES / 2 {
                    self.store.release_reserve(0).await?;
                }
                return Ok(Vec::new());
            }
            Write::RestoreReserve => {
                let restored = self.store.restore_reserve(Room::Any).await;
                Input::ReserveRestored { lacks_room: restored.is_err_and(|error| is_out_of_space(&error)) }
            }
            Write::KindCounts(counts) => {
                self.write_own(KINDS, to_json(&counts)).await?;
                return Ok(Vec::new());
            }
            Write::Metrics(gauges) => {
                self.report(&gauges);
                return Ok(Vec::new());
            }
        }])
    }

    pub(super) async fn write_state(&self, state: MasterState) -> Result<Input> {
        self.write_own(MASTER_STATE, state.encode()).await.map(Input::StateWritten)
    }

    /// A full server still accepts the totals without the minutes.
    pub(super) async fn write_activity(&self, mut stored: StoredActivity) -> Result<Vec<Input>> {
        if self.write_own(ACTIVITY, stored.encode()).await?.is_some() {
            return Ok(Vec::new());
        }
        stored.activity.minutes.clear();
        self.write_own(ACTIVITY, stored.encode()).await?;
        Ok(vec![Input::ActivityRefused])
    }

    /// Writes one of the master's own nodes, and returns the server's time if that succeeds.
    async fn write_own(&self, node: &str, data: Vec<u8>) -> Result<Option<i64>> {
        let (store, path) = (self.store, self.store.path(&[node]));
        let write = async || retrying!(store, self.fenced().set(&path, data.clone(), None));
        let result = match write().await {
            Err(error) if error.is_no_node() && !self.is_fenced_off(&error) => {
                match store.ensure(&[node]).await {
                    Ok(()) => write().await,
                    Err(error) => Err(error),
                }
            }
            result => result,
        };
        let time_ms = match result.as_deref() {
            Ok([.., MultiResult::Set { stat }]) => Some(stat.mtime),
            _ => None,
        };
        self.outcome(&path, result).map(|_| time_ms)
    }

    async fn change(
        &self,
        job: &Job,
        next: &Record,
        dependency: Option<&Version>,
        settings: Option<i32>,
    ) -> Result<Outcome> {
        let write = async |identity: Identity| {
            let check = |multi, Version { id, kind, number }: &Version| {
                Multi::check(multi, &self.store.record_of(id, *kind), Some(*number))
            };
            let begin = || dependency.into_iter().fold(self.under(&identity, settings), check);
            self.store.transition(begin, job, next, false).await
        };
        self.outcome(&job.id, self.write_to(job, &write).await)
    }

    /// A success also deletes the checkpoint.
    async fn apply(&self, job: &Job, report: &Report) -> Result<Outcome> {
        let next = &report.ending(&self.read_progress(job).await?.0);
        let (store, path) = (self.store, self.store.path(&[TASKS, &job.id, CHECKPOINT]));
        let has_checkpoint =
            next.state == JobState::Succeeded && or_default(store.stat(&path).await)?.is_some();
        let write = async |identity: Identity| {
            let begin = || {
                if has_checkpoint {
                    self.under(&identity, None).delete(&path, None)
                } else {
                    self.under(&identity, None)
                }
            };
            store.transition(begin, job, next, false).await
        };
        self.outcome(&job.id, self.write_to(job, &write).await)
    }

    /// The record of a running job with the progress in its checkpoint, and the time at which its attempt last wrote that.
    async fn read_progress(&self, job: &Job) -> Result<(Record, Option<i64>)> {
        let node = or_default(self.store.get(&self.store.checkpoint_path(&job.id)).await)?;
        let Some((data, stat)) = node else { return Ok(((*job.record).clone(), None)) };
        let record =
            from_json(&data).map_or_else(|_| (*job.record).clone(), |read| job.record.with_progress(&read));
        Ok((record, (stat.mzxid > job.stat.mzxid).then_some(stat.mtime)))
    }

    async fn revoke(&self, job: &Job, record: &Record, cause: Revocation) -> Result<Outcome> {
        let store = self.store;
        let Some(grant) = record.running() else { return Ok(Outcome::Refused) };
        let path = store.grant(grant);
        let Some(stat) = or_default(store.stat(&path).await)? else {
            let cause = if cause == Revocation::Overdue { Revocation::Orphaned } else { cause };
            return self.change(job, &record.revoked(cause, true), None, None).await;
        };
        let next = record.revoked(cause, stat.version != 0);
        // An attempt that is not charged must not start meanwhile.
        let version = (next.attempts < record.attempts && !record.is_ahead).then_some(0);
        let begin = |identity: &Identity| match (self.under(identity, None), cause) {
            (multi, Revocation::Overdue) => store.stopping(
                multi,
                &job.id,
                grant,
                version,
                &Stopping { overdue: true, ..Stopping::default() },
            ),
            (multi, _) if grant.is_shared() => multi,
            (multi, _) => multi.delete(&path, version),
        };
        let write = async |identity: Identity| store.transition(|| begin(&identity), job, &next, false).await;
        let result = self.write_to(job, &write).await;
        let at_assignment = result
            .as_ref()
            .err()
            .and_then(failed_operation)
            .is_some_and(|index| index < begin(&self.identity()).len());
        match self.outcome(&path, result)? {
            // The job must not share the fate of a node that was changed by hand. The record's version fences it.
            Outcome::Refused if at_assignment => self.change(job, &next, None, None).await,
            outcome => Ok(outcome),
        }
    }

    /// Adds the deletion of a job with these children, and with its `needed` node only as that was read.
    fn expiring<'a>(
        &self,
        multi: Multi<'a>,
        Expiring { job, needed }: &Expiring,
        children: &[impl AsRef<str>],
    ) -> Multi<'a> {
        let mark = self.store.path(&[TASKS, &job.id, NEEDED]);
        self.store.deleting(
            needed.iter().fold(multi, |multi, version| multi.delete(&mark, Some(*version))),
            job,
            children,
        )
    }

    /// Starts a transaction that fails the writes which clients have prepared for the jobs that it deletes.
    fn fenced_deletion(&self) -> Multi<'_> {
        match *self.deletions.lock() {
            Some(_) => self.fenced().set(&self.store.path(&[DELETIONS]), "", None),
            None => self.fenced(),
        }
    }

    /// The master knows of its own deletions, so they need not fail its other writes.
    async fn commit_deletion(&self, multi: Multi<'_>) -> zk_client::Result<()> {
        if let Some(MultiResult::Set { stat }) = multi.commit().await?.get(self.fenced().len()) {
            let mut known = self.deletions.lock();
            known
                .iter_mut()
                .filter(|known| known.wrapping_add(1) == stat.version)
                .for_each(|known| *known = stat.version);
        }
        Ok(())
    }

    /// The children of a job's node other than `needed`. It lists them only if its record does not explain them.
    async fn children_of(&self, Expiring { job, needed }: &Expiring) -> zk_client::Result<Vec<String>> {
        let known = [(PAYLOAD, job.record.has_payload_node), (STATUS, job.has_status_with(&job.record))];
        let mut children = Vec::from_iter(
            known.into_iter().filter(|(_, exists)| *exists).map(|(child, _)| child.to_owned()),
        );
        if job.stat.num_children.unsigned_abs() as usize > children.len() + usize::from(needed.is_some()) {
            children = or_default(self.store.list(&[TASKS, &job.id]).await)?;
            children.retain(|child| child != NEEDED);
        }
        Ok(children)
    }

    async fn expire(&self, jobs: Vec<Expiring>) -> Result<Vec<(EntryKey, Outcome)>> {
        let children =
            try_join_all(jobs.iter().map(|expiring| self.children_of(expiring)).collect::<Vec<_>>()).await?;
        let batch = || {
            let deletions = jobs.iter().zip(&children);
            deletions.fold(self.fenced_deletion(), |multi, (expiring, children)| {
                self.expiring(multi, expiring, children)
            })
        };
        try_join_all(
            jobs.iter().map(|expiring| self.store.release_name(&expiring.job.id)).collect::<Vec<_>>(),
        )
        .await?;
        self.store.client.gate("jobs: expire").await;
        // Not repeated blindly: after a lost reply, an ID may already belong to a new job.
        let result = self.commit_deletion(batch()).await;
        let outcomes = match self.classify(&result)? {
            Outcome::Applied => vec![Outcome::Applied; jobs.len()],
            _ if result.is_err_and(|error| self.store.is_transient(&error)) => {
                vec![Outcome::Conflict; jobs.len()]
            }
            _ => try_join_all(jobs.iter().map(|job| self.expire_alone(job))).await?,
        };
        Ok(jobs.iter().map(|expiring| EntryKey::of(&expiring.job)).zip(outcomes).collect())
    }

    async fn expire_alone(&self, expiring: &Expiring) -> Result<Outcome> {
        let (store, id) = (self.store, &expiring.job.id);
        let result = async {
            let children = store.list(&[TASKS, id]).await?;
            let children: Vec<_> =
                children.iter().map(String::as_str).filter(|child| *child != NEEDED).collect();
            self.commit_deletion(self.expiring(self.fenced_deletion(), expiring, &children)).await
        };
        match result.await {
            Err(error) if store.is_transient(&error) => Ok(Outcome::Conflict),
            // A submission has just come to depend on the job.
            Err(error) if error.is_not_empty() && expiring.needed.is_none() && self.is_marked(id).await? => {
                Ok(Outcome::Conflict)
            }
            result => self.outcome(id, result),
        }
    }

    async fn is_marked(&self, id: &str) -> Result<bool> {
        Ok(or_default(self.store.get(&self.store.path(&[TASKS, id, NEEDED])).await)?.is_some())
    }

    async fn remove_worker(&self, worker: &str) -> Result<Outcome> {
        let (store, dir) = (self.store, self.store.path(&[ASSIGN, worker]));
        self.outcome(&dir, retrying!(store, store.client.delete(&dir).recursive().if_exists()))
    }
}
