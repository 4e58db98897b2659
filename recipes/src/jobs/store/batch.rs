//! Submits several independent jobs in one transaction: those of `submit_many`, or those of concurrent calls.

use std::collections::BTreeSet;
use std::time::Duration;

use futures::future::join_all;
use zk_client::{Mode, Multi};

use super::combiner::{Call, Combiner, while_awaited};
use super::submission::{Commit, MAX_PLAN_BYTES, SameValue, commit};
use super::{JobInput, Store, Unreadable};
use crate::jobs::error::Result;
use crate::jobs::format::json::is_default;
use crate::jobs::format::names::name_of;
use crate::jobs::format::notice::{Notice, positions};
use crate::jobs::format::record::{INLINE_BYTES, Job, JobKind, Record};
use crate::jobs::format::rules::Rules;
use crate::jobs::store::conversion::beside;
use crate::jobs::{JobError, JobOptions, MAX_ATOMIC_JOBS, Submission, shard_id};

/// Concurrent calls share a transaction of up to this many jobs and bytes. Smaller ones let the master start earlier.
const COMBINED_JOBS: usize = 100;
const COMBINED_BYTES: usize = 64 << 10;
/// The most that a record without options and rules takes.
const RECORD_BYTES: usize = 120;

/// Answers a call only if it has created the job.
pub(crate) type Submissions = Combiner<Item, ()>;

/// A valid job that is no fan-out.
#[derive(Debug, Clone)]
pub(crate) struct Item {
    pub id: String,
    pub options: JobOptions,
    pub rules: Rules,
    pub input: JobInput,
}

impl Item {
    fn record(&self) -> Record {
        Record::new(self.options).with_rules(self.rules.clone())
    }

    /// An upper bound for the size of its operations, if one without a name and data takes `node_bytes`.
    fn size(&self, node_bytes: usize, is_beside_old: bool) -> usize {
        let has_payload_node = self.input.payload.len() > INLINE_BYTES || name_of(&self.id).is_some();
        let nodes = if is_beside_old { 4 } else { 1 + usize::from(has_payload_node) }
            + usize::from(self.input.context.is_some());
        let marks: usize = self.rules.after.iter().map(|id| node_bytes + id.len()).sum();
        let is_plain = is_default(&self.options) && self.rules == *Rules::NONE;
        let record = RECORD_BYTES + if is_plain { 0 } else { self.record().encode().len() };
        // The entry escapes some characters.
        let name = 3 + self.id.len() + self.id.bytes().filter(|byte| matches!(byte, b'"' | b'\\')).count();
        record + self.input.len() + nodes * (node_bytes + self.id.len()) + name + marks
    }

    pub fn may_be_combined(&self) -> bool {
        self.rules.after.is_empty() && self.input.len() <= COMBINED_BYTES / 4
    }
}

/// Divides items into transactions of up to `jobs` and `bytes`.
fn divide<T>(
    store: &Store,
    items: Vec<T>,
    item: impl Fn(&T) -> &Item,
    (jobs, bytes): (usize, usize),
    is_beside_old: bool,
) -> Vec<Vec<T>> {
    let node_bytes = store.client.multi().create(&store.payload("x"), "", Mode::Persistent).request_bytes();
    let bytes = bytes.min(store.client.max_request_bytes().saturating_sub(5 * node_bytes));
    let (mut groups, mut size) = (Vec::<Vec<T>>::new(), 0);
    for next in items {
        let own = item(&next).size(node_bytes, is_beside_old);
        match groups.last_mut().filter(|group| group.len() < jobs && size + own <= bytes) {
            Some(group) => group.push(next),
            None => {
                size = 0;
                groups.push(vec![next]);
            }
        }
        size += own;
    }
    groups
}

/// Adds the operations that create jobs in this order, and their entry.
pub(crate) fn creating<'a>(
    store: &Store,
    multi: Multi<'a>,
    items: &[&Item],
    is_beside_old: bool,
) -> Multi<'a> {
    let positions = positions(items.iter().map(|item| item.id.as_str()));
    let multi = items.iter().zip(positions).fold(multi, |multi, (item, position)| {
        let record = item.record().at_position(position);
        let (path, mut record) = (store.task(&item.id), item.input.in_record(&item.id, record));
        let multi =
            if is_beside_old { beside::announcing(store, multi, &item.id, &mut record) } else { multi };
        item.input.creating(
            multi.create(&path, record.encode(), Mode::Persistent),
            &path,
            record.has_payload_node,
        )
    });
    let mut notice = Notice::of_jobs(items.iter().map(|item| &item.id));
    notice.are_alike = items.len() > 1
        && items[0].rules.are_plain()
        && items.iter().all(|item| item.rules == items[0].rules && item.options == items[0].options);
    store.notify(multi, notice)
}

/// The first shard of the fan-out that each ID would name.
fn rivals<'a>(items: impl Iterator<Item = &'a Item>) -> Vec<String> {
    items.map(|item| shard_id(&item.id, 0)).collect()
}

/// Submits jobs in order, in as few transactions as they fit.
pub(crate) async fn submit_many(
    store: &Store,
    items: Vec<Item>,
    same: SameValue<'_>,
) -> Result<Vec<Submission>> {
    // The size of an operation depends on the ACL.
    let (acl, is_beside_old) = tokio::join!(store.refresh_acl(Duration::ZERO), store.is_beside_old());
    acl?;
    let mut submissions = Vec::with_capacity(items.len());
    for group in divide(store, items, |item| item, (MAX_ATOMIC_JOBS, MAX_PLAN_BYTES), is_beside_old?) {
        let submitted = submissions.len();
        submissions.extend(submit_group(store, &group, same).await.map_err(|cause| match submitted {
            0 => cause,
            _ => JobError::PartlySubmitted { submitted, cause: cause.into() },
        })?);
    }
    Ok(submissions)
}

async fn submit_group(store: &Store, group: &[Item], same: SameValue<'_>) -> Result<Vec<Submission>> {
    for (item, rival) in group.iter().zip(store.jobs(&rivals(group.iter())).await?) {
        if rival.is_some_and(|job| job.record.rules().shard.is_some()) {
            return Err(JobError::Conflict(item.id.clone()));
        }
    }
    let mut submissions = vec![Submission::Created; group.len()];
    let mut missing: Vec<usize> = (0..group.len()).collect();
    while !missing.is_empty() {
        let items: Vec<_> = missing.iter().map(|index| &group[*index]).collect();
        let after = BTreeSet::from_iter(items.iter().flat_map(|item| &item.rules.after));
        let jobs = |is_beside_old| creating(store, store.client.multi(), &items, is_beside_old);
        let refusal = match commit(store, items.len(), &Vec::from_iter(after), None, jobs).await? {
            Commit::Created => break,
            Commit::Refused(error) => Some(error),
            Commit::Taken | Commit::HasRival => None,
        };
        let existing = compare(store, &items, same).await?;
        if let Some(error) = refusal.filter(|_| existing.iter().all(Option::is_none)) {
            return Err(error);
        }
        let mut existing = existing.into_iter();
        missing.retain(|index| existing.next().flatten().map(|found| submissions[*index] = found).is_none());
    }
    Ok(submissions)
}

/// Finds the jobs that an earlier submission has created, and fails if one of the IDs belongs to another job.
async fn compare(store: &Store, items: &[&Item], same: SameValue<'_>) -> Result<Vec<Option<Submission>>> {
    let jobs = store.jobs(&Vec::from_iter(items.iter().map(|item| item.id.clone()))).await?;
    let compare = async |item: &Item, job: &Option<Job>| {
        let Some(job) = job else { return Ok(None) };
        let is_other = job.kind != JobKind::Regular
            || !job.record.rules().matches(&item.rules)
            || store.payload_of(job).await?.is_some_and(|stored| !same(&stored, &item.input.payload));
        if is_other {
            Err(JobError::Conflict(item.id.clone()))
        } else {
            Ok(Some(Submission::Existing(job.record.state)))
        }
    };
    // Read in parts, because the payloads of other jobs can be large.
    let mut submissions = Vec::with_capacity(items.len());
    for (items, jobs) in items.chunks(COMBINED_JOBS).zip(jobs.chunks(COMBINED_JOBS)) {
        let part: Vec<_> = items.iter().zip(jobs).map(|(item, job)| compare(item, job)).collect();
        for submission in join_all(part).await {
            submissions.push(submission?);
        }
    }
    Ok(submissions)
}

/// Tries once to create the jobs of concurrent calls. After any obstacle each goes on alone, which gives it its own outcome.
pub(crate) async fn submit_together(store: Store, calls: Vec<Call<Item, ()>>) {
    let groups = divide(&store, calls, |(item, _)| item, (COMBINED_JOBS, COMBINED_BYTES), false);
    join_all(groups.into_iter().map(|calls| try_group(&store, calls)).collect::<Vec<_>>()).await;
}

async fn try_group(store: &Store, mut calls: Vec<Call<Item, ()>>) -> Option<()> {
    let (ids, count) = (rivals(calls.iter().map(|(item, _)| item)), calls.len());
    let paths: Vec<_> = ids.iter().map(|id| store.task(id)).collect();
    let prepare = async {
        tokio::join!(
            store.get_many(&paths, Unreadable::Fails),
            store.admit(count),
            store.refresh_acl(Duration::ZERO)
        )
    };
    let (Ok(rivals), Ok(Ok(admission)), Ok(())) = while_awaited(&mut calls, prepare).await? else {
        return None;
    };
    let mut rivals = rivals.into_iter();
    calls.retain(|(_, result)| rivals.next().flatten().is_none() && !result.is_closed());
    let items = Some(Vec::from_iter(calls.iter().map(|(item, _)| item))).filter(|items| !items.is_empty())?;
    let multi =
        admission.checking(store, creating(store, store.client.multi(), &items, admission.is_beside_old()));
    let write = async {
        store.client.gate("jobs: submit").await;
        multi.commit().await
    };
    while_awaited(&mut calls, write).await?.inspect_err(|_| store.forget_intake()).ok()?;
    for (_, result) in calls {
        let _ = result.send(());
    }
    Some(())
}
