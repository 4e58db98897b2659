//! The jobs of one submission, and the transaction that creates them all.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::future::try_join_all;
use zk_client::{Mode, Multi};

use crate::internal::retry::is_conflict;
use crate::jobs::error::{Result, validate_name};
use crate::jobs::format::notice::Notice;
use crate::jobs::format::record::{JobKind, Record};
use crate::jobs::format::rules::Rules;
use crate::jobs::store::conversion::beside;
use crate::jobs::store::{
    CANCELLATIONS, INBOX, JobInput, NEEDED, Store, TASKS, failed_operation, is_out_of_space, or_default,
    retrying,
};
use crate::jobs::{Condition, JobError, JobOptions, JobState, Shard, Submission, shard_id};

/// Maximum size of the operations that create a fan-out. Leaves room for the rest of a 1 MiB request.
pub(crate) const MAX_PLAN_BYTES: usize = 1_040_000;

/// A shard is retained until its final job has succeeded, so on a full server nothing may be left to delete for its outcome. It
/// brings this much room for that along.
const SHARD_ROOM_BYTES: usize = 320;

/// Whether two encoded payloads are the same.
pub(crate) type SameValue<'a> = &'a (dyn Fn(&[u8], &[u8]) -> bool + Sync);

/// The jobs of one submission.
pub(crate) struct Plan<'a> {
    pub options: JobOptions,
    pub rules: Rules,
    pub input: &'a JobInput,
    pub shards: Option<u32>,
    pub final_input: Option<&'a JobInput>,
}

impl Plan<'_> {
    pub fn validate(&self, id: &str) -> Result<()> {
        let invalid = |reason: &str| Err(JobError::InvalidRules(reason.to_owned()));
        Rules { after_shards: self.shards, ..self.rules.clone() }
            .validate()
            .map_err(JobError::InvalidRules)?;
        if self.rules.shard_condition != Condition::Succeeded && self.final_input.is_none() {
            return invalid("only a final job can tolerate failed shards");
        }
        match self.shards {
            Some(count) => validate_name(&shard_id(id, count - 1))?,
            None if self.final_input.is_some() => return invalid("a final job needs shards"),
            None => {}
        }
        if !self.rules.after.is_empty() && self.ids(id).iter().any(|id| self.rules.after.contains(id)) {
            return invalid("a job cannot depend on itself or on its own shards");
        }
        Ok(())
    }

    /// The shards and then the final job, or the only job.
    fn jobs(&self, id: &str) -> Vec<(String, Rules, &JobInput)> {
        let Some(count) = self.shards else { return vec![(id.to_owned(), self.rules.clone(), self.input)] };
        let shards = (0..count).map(|index| {
            (
                shard_id(id, index),
                Rules {
                    shard: Some(Shard { index, count }),
                    shard_condition: Condition::Succeeded,
                    ..self.rules.clone()
                },
                self.input,
            )
        });
        let rules = Rules {
            after_shards: Some(count),
            after: Vec::new(),
            conditions: BTreeMap::new(),
            // It cannot start before the shards have ended.
            start_within_ms: None,
            ..self.rules.clone()
        };
        shards.chain(self.final_input.map(|input| (id.to_owned(), rules, input))).collect()
    }

    pub fn ids(&self, id: &str) -> Vec<String> {
        self.jobs(id).into_iter().map(|(id, ..)| id).collect()
    }

    /// The size of the operations that [`creating`](Plan::creating) adds, or some size above [`MAX_PLAN_BYTES`].
    pub fn size(&self, store: &Store, id: &str) -> usize {
        // An oversized fan-out could take a gigabyte to encode.
        match self.input.len().saturating_mul(self.shards.unwrap_or(1) as usize) {
            data if data > MAX_PLAN_BYTES => data,
            _ => self.creating(store, store.client.multi(), id, false).request_bytes(),
        }
    }

    /// Adds the creation of the jobs and of their entry.
    pub fn creating<'a>(&self, store: &Store, multi: Multi<'a>, id: &str, is_beside_old: bool) -> Multi<'a> {
        let (mut multi, mut notice) = (multi, Notice::default());
        for (id, rules, input) in self.jobs(id) {
            let room = if rules.shard.is_some() && self.final_input.is_some() { SHARD_ROOM_BYTES } else { 0 };
            let (path, mut record) =
                (store.task(&id), input.in_record(&id, Record::new(self.options).with_rules(rules)));
            if is_beside_old {
                multi = beside::announcing(store, multi, &id, &mut record);
            }
            multi = multi.create(&path, record.encode_with_room(room), Mode::Persistent);
            multi = input.creating(multi, &path, record.has_payload_node);
            notice.jobs.push(id.into());
        }
        store.notify(multi, notice)
    }

    /// The plan must be [valid](Plan::validate).
    pub async fn submit(&self, store: &Store, id: &str, same: SameValue<'_>) -> Result<Submission> {
        if let Some(count) = self.shards {
            // The size depends on the ACL.
            store.refresh_acl(Duration::ZERO).await?;
            if let size @ MAX_PLAN_BYTES.. = self.size(store, id) {
                return Err(JobError::InvalidRules(format!(
                    "{count} shards take at least {size} bytes, but a fan-out is limited to {MAX_PLAN_BYTES}; \
                     use fewer shards or a smaller payload"
                )));
            }
        }
        let after = Vec::from_iter(BTreeSet::from_iter(&self.rules.after));
        let count = self.shards.unwrap_or(1) as usize + usize::from(self.final_input.is_some());
        let jobs = |is_beside_old| self.creating(store, store.client.multi(), id, is_beside_old);
        let mut rival = self.rival(id);
        loop {
            match commit(store, count, &after, rival.as_deref(), jobs).await? {
                Commit::Created => return Ok(Submission::Created),
                // Jobs that have just been deleted may be this call's own, so they must not be submitted again.
                Commit::Taken => {
                    return Ok(self.compare(store, id, same).await?.unwrap_or(Submission::Created));
                }
                Commit::Refused(error) => return self.compare(store, id, same).await?.ok_or(error),
                Commit::HasRival => self.refuse_rival(store, id, &rival.take().unwrap_or_default()).await?,
            }
        }
    }

    /// The job that would show `id` to be in use in another form: as a fan-out, or as a single job.
    fn rival(&self, id: &str) -> Option<String> {
        match self.shards {
            None => Some(shard_id(id, 0)),
            Some(_) => self.final_input.is_none().then(|| id.to_owned()),
        }
    }

    /// Fails unless the rival is an unrelated node with the name of a shard.
    async fn refuse_rival(&self, store: &Store, id: &str, rival: &str) -> Result<()> {
        let rival = or_default(store.job(rival).await)?.filter(|job| job.kind != JobKind::Foreign);
        match rival.is_some_and(|job| self.shards.is_some() || job.record.rules().shard.is_some()) {
            true => Err(JobError::Conflict(id.to_owned())),
            false => Ok(()),
        }
    }

    /// Decides whether the jobs that have this plan's IDs come from an earlier submission of it. `None` if there are none.
    async fn compare(&self, store: &Store, id: &str, same: SameValue<'_>) -> Result<Option<Submission>> {
        let planned = self.jobs(id);
        let existing = store.jobs(&self.ids(id)).await?;
        let found: Vec<_> = planned
            .iter()
            .zip(&existing)
            .filter_map(|(planned, job)| Some((planned, job.as_ref()?)))
            .collect();
        let (Some(first), Some(last)) = (found.first(), found.last()) else { return Ok(None) };
        let conflict = |id: &str| Err(JobError::Conflict(id.to_owned()));
        for ((id, rules, _), job) in &found {
            if job.kind != JobKind::Regular || !job.record.rules().matches(rules) {
                return conflict(id);
            }
        }
        for ((id, _, input), job) in [first, last].into_iter().take(found.len()) {
            if store.payload_of(job).await?.is_some_and(|stored| !same(&stored, &input.payload)) {
                return conflict(id);
            }
        }
        let final_state = (last.1.id == id).then_some(last.1.record.state);
        // Shards may expire once the final job has succeeded.
        if found.len() < planned.len() && final_state != Some(JobState::Succeeded) {
            let missing = planned.iter().zip(&existing).filter(|(_, job)| job.is_none());
            let missing = missing.map(|((id, ..), _)| id.clone()).collect();
            return Err(JobError::IncompleteFanOut { id: id.to_owned(), missing });
        }
        let states = || found.iter().map(|(_, job)| job.record.state);
        let state = final_state.or(states().filter(|state| !state.is_finished()).max()).or(states().max());
        Ok(Some(Submission::Existing(state.unwrap_or(last.1.record.state))))
    }
}

pub(super) enum Commit {
    Created,
    /// One of the IDs is in use.
    Taken,
    HasRival,
    /// The queue or the server has no room. The jobs may exist nevertheless.
    Refused(JobError),
}

/// Commits the operations that create `count` jobs, provided that the jobs `after` exist and `rival` does not.
pub(super) async fn commit<'a>(
    store: &'a Store,
    count: usize,
    after: &[&String],
    rival: Option<&str>,
    jobs: impl Fn(bool) -> Multi<'a>,
) -> Result<Commit> {
    let read_marks = || try_join_all(after.iter().map(|dependency| Mark::read(store, dependency)));
    let (marks, acl, admitted) =
        tokio::join!(read_marks(), store.refresh_acl(Duration::ZERO), store.admit(count));
    let (mut marks, (), mut admitted) = (marks?, acl?, admitted?);
    store.client.gate("jobs: submit").await;
    let mut may_ask_for_room = true;
    loop {
        let admission = match &admitted {
            Ok(admission) => admission,
            Err(error) => return Ok(Commit::Refused(error.clone())),
        };
        let jobs = || jobs(admission.is_beside_old());
        // The jobs come first, so that a repeated submission is recognized after a dependency has expired.
        let multi = || {
            let multi =
                after.iter().zip(&marks).fold(jobs(), |multi, (id, mark)| mark.adding(store, multi, id));
            // No operation checks that a node does not exist, but this pair does.
            let paths = rival.iter().map(|rival| store.task(rival));
            let multi = paths
                .fold(multi, |multi, path| multi.create(&path, "", Mode::Persistent).delete(&path, None));
            admission.checking(store, multi)
        };
        let Err(error) = retrying!(store, multi().commit()) else { return Ok(Commit::Created) };
        match failed_operation(&error).and_then(|index| index.checked_sub(jobs().len())) {
            None if error.is_no_node() => {
                store.ensure(&[TASKS, INBOX, CANCELLATIONS]).await?;
                if store.has_outlived(admission, &error).await? {
                    drop(admitted);
                    admitted = store.admit(count).await?;
                }
            }
            None if error.is_node_exists() => return Ok(Commit::Taken),
            None if is_out_of_space(&error) => {
                if !(std::mem::take(&mut may_ask_for_room) && store.ask_for_room().await?) {
                    return Ok(Commit::Refused(error.into()));
                }
            }
            None if store.has_outlived(admission, &error).await? => {
                drop(admitted);
                admitted = store.admit(count).await?;
            }
            None => return Err(error.into()),
            Some(index) if index >= marks.len() + 2 * rival.iter().len() => {
                store.forget_intake();
                drop(admitted);
                admitted = store.admit(count).await?;
            }
            Some(index) if index >= marks.len() => return Ok(Commit::HasRival),
            Some(index) if marks[index] == Mark::Check && error.is_no_node() => {
                return Err(JobError::NotFound(after[index].clone()));
            }
            Some(index) if marks[index] == Mark::Check => return Err(error.into()),
            Some(_) if is_conflict(&error) => marks = read_marks().await?,
            // The submitter may not change the dependency.
            Some(index) => marks[index] = Mark::Check,
        }
    }
}

/// What a submission does to one of its dependencies.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Mark {
    /// It creates or writes the `needed` node, so that a master which has not seen the submission cannot delete the dependency.
    Create,
    Write,
    /// It only checks that the dependency exists. A plain task must have no child before its status.
    Check,
}

impl Mark {
    async fn read(store: &Store, id: &str) -> zk_client::Result<Mark> {
        let path = store.path(&[TASKS, id, NEEDED]);
        let (mark, job) = or_default(tokio::try_join!(store.stat(&path), store.job(id)))?;
        let may_have_child =
            job.is_some_and(|job| job.kind == JobKind::Regular || job.has_status_with(&job.record));
        Ok(match (mark.is_some(), may_have_child) {
            (true, _) => Mark::Write,
            (false, true) => Mark::Create,
            (false, false) => Mark::Check,
        })
    }

    /// Adds one operation.
    fn adding<'a>(self, store: &Store, multi: Multi<'a>, id: &str) -> Multi<'a> {
        let path = store.path(&[TASKS, id, NEEDED]);
        match self {
            Mark::Create => multi.create(&path, "", Mode::Persistent),
            Mark::Write => multi.set(&path, "", None),
            Mark::Check => multi.check(&store.task(id), None),
        }
    }
}
