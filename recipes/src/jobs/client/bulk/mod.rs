//! Applies an action to any number of jobs, as if at one instant.
//!
//! The jobs are changed in one transaction if that holds them all and meets no conflict. Otherwise the action takes a [`Hold`],
//! under which the master assigns, fails and deletes nothing. A client may stop half way, so
//! the transactions also go in an order in which no job is released or failed too early.

mod hold;
mod selection;
mod workflows;

use std::cmp::Reverse;
use std::collections::{BTreeSet, HashMap, VecDeque};
use std::time::Duration;

use futures::future::{BoxFuture, try_join_all};
use zk_client::{Error, Multi};

pub(super) use self::hold::Hold;
use super::schedules::{Turn, schedule_turn, turn_group};
use crate::internal::retry::is_conflict;
use crate::jobs::error::{Result, bad_data};
use crate::jobs::format::names::Name;
use crate::jobs::format::notice::Notice;
use crate::jobs::format::record::{Job, JobKind};
use crate::jobs::format::version;
use crate::jobs::format::worker::{AHEAD_WAIT, Stopping};
use crate::jobs::store::identity::Identity;
use crate::jobs::store::{
    BATCH, Backoff, CANCELLATIONS, DELETIONS, INBOX, STATUS, Store, TASKS, failed_operation, is_node_error,
    is_out_of_space, or_default,
};
use crate::jobs::{JobError, JobState};

/// No further job joins a transaction of this size.
const TRANSACTION_BYTES: usize = 512 << 10;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Action {
    Cancel {
        running: bool,
        choice: Choice,
    },
    Retry,
    Start,
    /// Only in this state, if there is one.
    Delete(Option<JobState>),
}

/// By what the jobs of a cancellation were chosen.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Choice {
    Name,
    State,
    Parent,
}

/// The result for each job that needs no further change.
type Results = HashMap<String, Result<bool>>;

impl Action {
    pub const CANCEL: Action = Action::Cancel { running: true, choice: Choice::Name };

    fn needs_no_space(self) -> bool {
        matches!(self, Action::Cancel { .. } | Action::Delete(_))
    }

    /// The result for a job that this action leaves as it is.
    fn result_without_change(self, job: &Job) -> Option<Result<bool>> {
        if let Err(error) = version::require(job.record.format()) {
            return Some(Err(bad_data(format!("cannot change job {:?}: {error}", job.id))));
        }
        match (self, job.record.state) {
            // A conversion on a full server may need the room that a deletion frees.
            _ if job.record.is_outdated() && !matches!(self, Action::Delete(_)) => {
                Some(Err(JobError::OutdatedMaster))
            }
            (Action::Cancel { running: false, .. }, JobState::Running) => Some(Ok(false)),
            (
                Action::Cancel { running: false, .. } | Action::Delete(Some(JobState::Pending)),
                JobState::Pending,
            ) if job.record.is_under_way() => Some(Err(JobError::UnderWay(job.id.to_string()))),
            (Action::Cancel { .. }, _) if let Some(undo) = &job.record.undo => Some(Ok(undo.error.is_none())),
            (Action::Retry, JobState::Failed | JobState::Cancelled)
                if job.record.undo.is_some() || job.record.handled_by.is_some() =>
            {
                let by =
                    job.record.handled_by.as_deref().filter(|_| job.record.undo.is_none()).map(str::to_owned);
                Some(Err(JobError::Undone { id: job.id.to_string(), by }))
            }
            (Action::Cancel { .. }, state) => state.is_finished().then_some(Ok(state == JobState::Cancelled)),
            (Action::Retry, state) => {
                (!matches!(state, JobState::Failed | JobState::Cancelled)).then_some(Ok(false))
            }
            (Action::Start, state) => (state != JobState::Pending).then_some(Ok(false)),
            (Action::Delete(Some(wanted)), state) if state != wanted => Some(Ok(false)),
            (Action::Delete(_), state) => {
                (state == JobState::Running).then(|| Err(JobError::Running(job.id.to_string())))
            }
        }
    }

    /// The same, after a transaction for `old` that may have been applied.
    fn result_after_conflict(self, old: &Job, new: Option<&Job>) -> Option<Result<bool>> {
        match (self, new.filter(|new| new.stat.czxid == old.stat.czxid)) {
            (Action::Delete(_), None) => Some(Ok(true)),
            (_, None) => Some(Err(JobError::NotFound(old.id.to_string()))),
            (_, Some(new)) if new.kind == JobKind::Foreign => Some(Ok(false)),
            // The job has been requeued, and may even have failed again.
            (Action::Retry, Some(new))
                if new.record.state != old.record.state || new.record.attempts != old.record.attempts =>
            {
                Some(Ok(true))
            }
            (Action::Start, Some(new)) if new.record.attempts > old.record.attempts => Some(Ok(true)),
            (_, Some(new)) => self.result_without_change(new),
        }
    }
}

/// A job with what its change must know of its other nodes.
struct Target {
    job: Job,
    /// The children of its task node.
    children: Vec<String>,
    /// Whether it runs, and its grant exists.
    has_grant: bool,
}

struct Bulk<'a> {
    store: &'a Store,
    action: Action,
    /// The jobs that are still to be changed, in order.
    jobs: VecDeque<Job>,
    results: Results,
    hold: Hold,
    /// The version of `deletions` before the jobs were first read.
    deletions: Option<i32>,
    /// Jobs per transaction. It shrinks to isolate an error.
    limit: usize,
    /// There has been a conflict, so nothing is assumed of a job's other nodes.
    is_careful: bool,
    /// The server is out of space, so a change gets no entry. Cancelling a pending job does not lengthen its record.
    is_frugal: bool,
    /// So the totals need a write of `cancellations` for each job.
    counts_cancellations: bool,
    /// The action was given more than one job.
    is_plural: bool,
    /// The jobs that were cancelled while they ran, and so may have submitted further children.
    stopped: Vec<Name>,
}

/// `hold` has been taken if the IDs come from a listing that must not become outdated.
pub(super) async fn run(
    store: &Store,
    action: Action,
    ids: &[String],
    hold: Hold,
) -> Result<Vec<Result<bool>>> {
    let (deletions, selected, acl) = tokio::join!(biased; store.deletions(), selection::select(store, action, ids), store.refresh_acl(Duration::ZERO));
    let (deletions, (jobs, results)) = (deletions?, selected?);
    if !jobs.is_empty() {
        acl?;
    }
    let mut bulk = Bulk {
        store,
        action,
        jobs,
        results,
        hold,
        deletions,
        limit: BATCH,
        is_careful: false,
        is_frugal: false,
        counts_cancellations: false,
        is_plural: ids.len() > 1,
        stopped: Vec::new(),
    };
    // Deleting finished jobs changes no order.
    let may_hold = bulk.jobs.len() > 1
        && bulk.jobs.iter().any(|job| action == Action::Retry || !job.record.state.is_finished());
    let (mut backoff, mut has_written) = (Backoff::default(), false);
    let mut may_have_missed =
        matches!(action, Action::Cancel { running: false, .. } | Action::Delete(Some(JobState::Pending)));
    while !bulk.jobs.is_empty() || (std::mem::take(&mut may_have_missed) && bulk.add_returned_jobs().await?) {
        let (targets, turn) = bulk.prepare().await?;
        let Some(identity) = bulk.identify(&targets).await? else {
            bulk.reconsider(targets.len()).await?;
            continue;
        };
        let (multi, ends) = bulk.transaction(&targets, &identity, turn.as_ref());
        if may_hold && (bulk.is_careful || ends.len() < bulk.jobs.len()) && bulk.hold.take(store).await? {
            // Jobs may have started or failed since they were read.
            match has_written {
                false => (bulk.jobs, bulk.results) = selection::select(store, action, ids).await?,
                true => bulk.reconsider(bulk.jobs.len()).await?,
            }
        } else if !ends.is_empty() {
            has_written = true;
            store.client.gate("jobs: change").await;
            let result = multi.commit().await.map(drop);
            match bulk.conclude(result, &ends).await? {
                true => backoff = Backoff::default(),
                false => backoff.wait().await,
            }
        }
    }
    let mut late = store.children_of(&bulk.stopped).await?;
    late.retain(|id| !bulk.results.contains_key(id));
    if !late.is_empty() {
        drop(std::mem::take(&mut bulk.hold));
        cancel_children(store, &late).await?;
    }
    Ok(ids.iter().map(|id| bulk.results.get(id).cloned().unwrap_or(Ok(false))).collect())
}

pub(super) fn cancel_children<'a>(store: &'a Store, ids: &'a [String]) -> BoxFuture<'a, Result<()>> {
    Box::pin(async move {
        let results =
            run(store, Action::Cancel { running: true, choice: Choice::Parent }, ids, Hold::default())
                .await?;
        let mut errors = results.into_iter().filter_map(Result::err);
        errors.find(|error| !matches!(error, JobError::NotFound(_))).map_or(Ok(()), Err)
    })
}

impl<'a> Bulk<'a> {
    /// Adds the jobs that only seemed to run, because they were granted ahead, once their workers have given them back. Returns
    /// whether there are any.
    async fn add_returned_jobs(&mut self) -> Result<bool> {
        let unchanged = self.results.iter().filter(|(_, result)| matches!(result, Ok(false)));
        let (ids, store) =
            (Vec::from_iter(BTreeSet::from_iter(unchanged.map(|(id, _)| id.clone()))), self.store.synced());
        let mut jobs = store.jobs(&ids).await?;
        if jobs.iter().flatten().any(|job| job.record.running().is_some() && job.record.is_ahead) {
            self.hold.take(self.store).await?;
            loop {
                tokio::time::sleep(2 * AHEAD_WAIT).await;
                jobs = store.jobs(&ids).await?;
                // Without the hold, the master keeps granting jobs ahead.
                if self.hold.path().is_none() || !store.has_jobs_to_return(jobs.iter().flatten()).await? {
                    break;
                }
            }
        }
        let was_ahead = |job: &Job| job.record.is_ahead && job.record.state == JobState::Pending;
        let mut jobs =
            Vec::from_iter(jobs.into_iter().flatten().filter(|job| job.record.is_fresh() || was_ahead(job)));
        jobs.retain(|job| !job.record.is_under_way());
        workflows::spare(self.store, self.action, self.is_plural, &mut jobs, &mut self.results).await?;
        jobs.sort_by_key(|job| Reverse(job.sequence()));
        self.jobs = jobs.into();
        Ok(!self.jobs.is_empty())
    }

    /// Reads what the next transaction needs. Drops the jobs at the front that cannot be changed.
    async fn prepare(&mut self) -> Result<(Vec<Target>, Option<Turn>)> {
        let store = self.store;
        let (mut count, mut turn) = (self.limit.min(self.jobs.len()), None);
        if let (Action::Retry, Some(first)) = (self.action, self.jobs.front()) {
            let refusal = match self.failed_dependency(first) {
                Some(error) => Err(error),
                None => schedule_turn(store, first).await,
            };
            match refusal {
                Ok(granted) => turn = granted,
                Err(error) => {
                    self.results.extend(self.jobs.pop_front().map(|job| (job.id.into(), Err(error))));
                    return Ok((Vec::new(), None));
                }
            }
            let is_alike =
                |job: &&Job| turn_group(job) == turn_group(first) && self.failed_dependency(job).is_none();
            count = self.jobs.iter().take(count).take_while(is_alike).count();
        }
        if matches!(self.action, Action::Cancel { .. }) {
            workflows::adopt_compensation(store, self.jobs.iter_mut().take(count).collect()).await?;
        }
        let targets = self.jobs.iter().take(count).map(async |job| {
            let children = match (self.action, self.is_careful) {
                (Action::Delete(_), false) if job.kind == JobKind::Regular && job.stat.num_children == 0 => {
                    Vec::new()
                }
                (Action::Delete(_), _) | (_, true) => or_default(store.list(&[TASKS, &job.id]).await)?,
                _ => Vec::from_iter(job.has_status_with(&job.record).then(|| STATUS.to_owned())),
            };
            let mut backoff = Backoff::default();
            while matches!(self.action, Action::Delete(_)) && store.is_stopping(job).await? {
                backoff.wait().await;
            }
            let has_grant = match job.record.running() {
                Some(grant) => or_default(store.stat(&store.grant(grant)).await)?.is_some(),
                None => false,
            };
            Ok::<_, Error>(Target { job: job.clone(), children, has_grant })
        });
        Ok((try_join_all(targets.collect::<Vec<_>>()).await?, turn))
    }

    /// Returns `None` if a target is gone. A deletion needs no check, because it carries nothing over to a later job.
    async fn identify(&self, targets: &[Target]) -> zk_client::Result<Option<Identity>> {
        match self.action {
            Action::Delete(_) => Ok(Some(Identity::default())),
            _ if self.is_careful => {
                self.store.pin(&Vec::from_iter(targets.iter().map(|target| &target.job))).await
            }
            _ => Ok(Some(Identity::since(self.deletions))),
        }
    }

    /// Why a dependency of this job could not be retried.
    fn failed_dependency(&self, job: &Job) -> Option<JobError> {
        job.record.rules().required(&job.id).iter().find_map(|id| self.results.get(id)?.clone().err())
    }

    /// A transaction for as many of the targets as fit, and the index at which the operations of each end.
    fn transaction(
        &self,
        targets: &[Target],
        identity: &Identity,
        turn: Option<&Turn>,
    ) -> (Multi<'a>, Vec<usize>) {
        let store = self.store;
        let multi =
            self.hold.path().into_iter().fold(store.client.multi(), |multi, path| multi.check(path, None));
        let mut multi = turn.into_iter().fold(multi, |multi, turn| turn.taking(store, multi));
        multi = identity.checking(store, multi);
        if self.is_frugal {
            multi = multi.set(&store.path(&[INBOX]), "", None);
        }
        if matches!(self.action, Action::Delete(_)) && self.deletions.is_some() {
            multi = multi.set(&store.path(&[DELETIONS]), "", None);
        }
        let (mut ends, mut bytes, mut notice) = (Vec::new(), 0, Notice::default());
        for target in targets {
            if bytes >= TRANSACTION_BYTES.min(store.client.max_request_bytes() / 2) {
                break;
            }
            bytes +=
                target.job.stat.data_length.unsigned_abs() as usize + 8 * store.task(&target.job.id).len();
            multi = self.changing(multi, target, &mut notice);
            if self.counts_cancellations && !target.job.record.needs_compensation() {
                multi = multi.set(&store.path(&[CANCELLATIONS]), "", None);
            }
            ends.push(multi.len());
        }
        // The entry comes last, because a quota is checked for each operation.
        (if self.is_frugal { multi } else { store.notify(multi, notice) }, ends)
    }

    fn changing(
        &self,
        multi: Multi<'a>,
        Target { job, children, has_grant }: &Target,
        notice: &mut Notice,
    ) -> Multi<'a> {
        let (store, rules) = (self.store, job.record.rules());
        let next = match self.action {
            Action::Cancel { .. } => job.record.cancelled(),
            Action::Retry => job.record.retried(),
            Action::Start => job.record.due_now(),
            Action::Delete(_) => {
                notice.add(job, None);
                return store.deleting(multi, job, children);
            }
        };
        notice.add(job, Some(next.state));
        let pointer = store.name_pointer(&job.id).filter(|_| matches!(self.action, Action::Retry));
        let multi = pointer.iter().fold(multi, |multi, path| multi.check(path, None));
        let multi = job.record.running().filter(|_| *has_grant).into_iter().fold(multi, |multi, grant| {
            let stopping = Stopping {
                key: rules.key.clone(),
                key_concurrency: rules.key_concurrency,
                tenant: rules.tenant.clone(),
                overdue: false,
            };
            store.stopping(multi, &job.id, grant, None, &stopping)
        });
        store.changing(multi, job, &next, children.iter().any(|child| child == STATUS))
    }

    /// Takes the result of a transaction. Returns `false` if the next one should wait.
    async fn conclude(&mut self, result: zk_client::Result<()>, ends: &[usize]) -> Result<bool> {
        let store = self.store;
        let Err(error) = result else {
            if matches!(self.action, Action::Delete(_)) {
                let releases = self.jobs.iter().take(ends.len()).map(|job| store.release_name(&job.id));
                try_join_all(releases.collect::<Vec<_>>()).await?;
            }
            for job in self.jobs.drain(..ends.len()) {
                if matches!(self.action, Action::Cancel { .. }) {
                    if !job.record.needs_compensation() {
                        store.count_outcome(JobState::Cancelled);
                    }
                    self.stopped.extend(job.record.running().map(|_| job.id.clone()));
                }
                self.results.insert(job.id.into(), Ok(true));
            }
            // A deletion may have made room.
            self.is_frugal &= !matches!(self.action, Action::Delete(_));
            self.limit = BATCH.min(2 * self.limit);
            return Ok(true);
        };
        // The jobs before the one that has failed can still go together.
        let before = failed_operation(&error).map(|index| {
            ends.partition_point(|end| *end <= index).clamp(1, ends.len().saturating_sub(1).max(1))
        });
        if is_conflict(&error) || store.is_transient(&error) {
            if self.hold.path().is_some() && failed_operation(&error) == Some(0) {
                self.hold = Hold::default();
            } else if self.is_careful {
                // Jobs keep changing in spite of the hold.
                self.limit = before.unwrap_or(self.limit);
            }
            store.ensure(&[INBOX]).await?;
            self.deletions = store.deletions().await?;
            let left = self.jobs.len();
            self.reconsider(ends.len()).await?;
            return Ok(!std::mem::replace(&mut self.is_careful, true) || self.jobs.len() < left);
        }
        if !is_node_error(&error) {
            return Err(error.into());
        } else if is_out_of_space(&error) && self.action.needs_no_space() && !self.is_frugal {
            self.is_frugal = true;
            self.counts_cancellations = matches!(self.action, Action::Cancel { .. })
                && or_default(store.stat(&store.path(&[CANCELLATIONS])).await)?.is_some();
        } else if ends.len() > 1 {
            self.limit = before.unwrap_or(1);
        } else {
            self.limit = 1;
            self.results.extend(self.jobs.pop_front().map(|job| (job.id.into(), Err(error.into()))));
        }
        Ok(true)
    }

    /// Reads the first jobs again, and keeps those that still need the change.
    async fn reconsider(&mut self, count: usize) -> Result<()> {
        let (old, mut kept) = (Vec::from_iter(self.jobs.drain(..count)), Vec::new());
        let ids: Vec<_> = old.iter().map(|job| job.id.to_string()).collect();
        for (old, new) in old.into_iter().zip(self.store.synced().jobs(&ids).await?).rev() {
            match self.action.result_after_conflict(&old, new.as_ref()) {
                Some(result) => drop(self.results.insert(old.id.into(), result)),
                None if matches!(self.action, Action::Retry) && self.store.is_replaced(&old.id).await? => {
                    self.results.insert(old.id.to_string(), Err(JobError::Outdated(old.id.into())));
                }
                None => kept.extend(new),
            }
        }
        workflows::spare(self.store, self.action, self.is_plural, &mut kept, &mut self.results).await?;
        kept.into_iter().for_each(|job| self.jobs.push_front(job));
        Ok(())
    }
}
