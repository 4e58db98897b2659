//! Finds the jobs that an action changes, and their order.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

use futures::{StreamExt, TryStreamExt, stream};

use super::{Action, Results, workflows};
use crate::jobs::error::{Result, bad_data, validate_name};
use crate::jobs::format::record::{Job, JobKind};
use crate::jobs::format::rules::{Standing, Verdict};
use crate::jobs::store::{BATCH, Store};
use crate::jobs::{Condition, JobError, JobState, shard_id};

/// Returns the jobs to change in order, and the results for those of `ids` that stay as they are.
pub(super) async fn select(
    store: &Store,
    action: Action,
    ids: &[String],
) -> Result<(VecDeque<Job>, Results)> {
    let is_plural = ids.len() > 1;
    let mut results: Results =
        ids.iter().filter_map(|id| Some((id.clone(), Err(validate_name(id).err()?)))).collect();
    let ids: BTreeSet<_> = ids.iter().filter(|id| !results.contains_key(*id)).cloned().collect();
    let (ids, mut jobs) = (Vec::from_iter(ids), Vec::new());
    for (job, id) in store.synced().jobs(&ids).await?.into_iter().zip(ids) {
        let result = match &job {
            None => Some(Err(JobError::NotFound(id.clone()))),
            Some(job) if job.kind == JobKind::Foreign => Some(foreign_result(store, action, job).await),
            Some(job) => action.result_without_change(job),
        };
        match result {
            Some(result) => drop(results.insert(id, result)),
            None => jobs.extend(job),
        }
    }
    workflows::spare(store, action, is_plural, &mut jobs, &mut results).await?;
    if matches!(action, Action::Cancel { running: true, .. } | Action::Retry) {
        workflows::add_children(store, action, &mut jobs).await?;
    }
    match action {
        // The newest go first, so that no change releases or fails a job that waits. Pending jobs go before running ones, so
        // that none gets a slot that a cancellation frees.
        Action::Cancel { .. } | Action::Delete(_) => {
            jobs.sort_by_key(|job| (job.record.state == JobState::Running, Reverse(job.sequence())));
        }
        Action::Retry => jobs = with_failed_dependencies(store, jobs, &mut results).await?,
        Action::Start => jobs = with_pending_shards(store, jobs).await?,
    }
    Ok((jobs.into(), results))
}

async fn foreign_result(store: &Store, action: Action, node: &Job) -> Result<bool> {
    let path = store.task(&node.id);
    // An unreadable node has no `czxid`. Reading it alone gives the error.
    if node.stat.czxid == 0 {
        store.get(&path).await?;
    }
    match action {
        Action::Cancel { .. } => Ok(false),
        _ => Err(bad_data(format!("{path} is not a job record"))),
    }
}

async fn with_pending_shards(store: &Store, mut jobs: Vec<Job>) -> Result<Vec<Job>> {
    for job in
        jobs.iter().filter(|job| job.record.rules().after_shards.is_some()).cloned().collect::<Vec<_>>()
    {
        let ids: Vec<_> =
            (0..job.record.rules().after_shards.unwrap_or(0)).map(|index| shard_id(&job.id, index)).collect();
        let shards = store.jobs(&ids).await?.into_iter().flatten();
        jobs.extend(shards.filter(|shard| {
            Action::Start.result_without_change(shard).is_none() && shard.sequence() < job.sequence()
        }));
    }
    jobs.sort_by(|a, b| (a.sequence(), &a.id).cmp(&(b.sequence(), &b.id)));
    jobs.dedup_by(|a, b| a.id == b.id);
    Ok(jobs)
}

/// The jobs that can be retried, with the failed jobs that they depend on, oldest first: a job that was requeued before its
/// dependency would fail again, and one that was requeued before an older job of its key would overtake it.
async fn with_failed_dependencies(
    store: &Store,
    wanted: Vec<Job>,
    results: &mut Results,
) -> Result<Vec<Job>> {
    let dependencies = |job: &Job| job.record.rules().dependencies(&job.id);
    let wanted_ids: BTreeSet<_> = wanted.iter().map(|job| job.id.to_string()).collect();
    let mut read: BTreeMap<_, _> = wanted.iter().map(|job| (job.id.to_string(), Some(job.clone()))).collect();
    let required = |job: &Job| job.record.rules().required(&job.id);
    let (mut jobs, mut unvisited, mut visited) = (Vec::new(), wanted, wanted_ids.clone());
    while !unvisited.is_empty() {
        let ids: BTreeSet<_> =
            unvisited.iter().flat_map(dependencies).filter(|id| !read.contains_key(id)).collect();
        let ids = Vec::from_iter(ids);
        read.extend(store.jobs(&ids).await?.into_iter().zip(ids).map(|(job, id)| (id, job)));
        let next: Vec<_> =
            unvisited.iter().flat_map(required).filter(|id| visited.insert(id.clone())).collect();
        jobs.append(&mut unvisited);
        let next = next.iter().filter_map(|id| read.get(id)?.as_ref());
        unvisited.extend(
            next.filter(|job| job.kind != JobKind::Foreign && job.record.state == JobState::Failed).cloned(),
        );
    }
    jobs.sort_by_key(Job::sequence);

    let mut obstacles: BTreeMap<String, JobError> = BTreeMap::new();
    let replaced =
        stream::iter(0..jobs.len()).map(|index| store.is_replaced(&jobs[index].id)).buffered(BATCH);
    for (job, is_replaced) in jobs.iter().zip(replaced.try_collect::<Vec<_>>().await?) {
        if is_replaced {
            obstacles.insert(job.id.to_string(), JobError::Outdated(job.id.to_string()));
            continue;
        }
        // Only a dependency can need a later release, or have been undone.
        if let Some(Err(error)) = Action::Retry.result_without_change(job) {
            obstacles.insert(job.id.to_string(), error);
            continue;
        }
        let obstacle = dependencies(job).into_iter().find_map(|id| {
            let dependency = read.get(&id).and_then(Option::as_ref);
            let is_required = job.record.rules().condition(&id) == Condition::Succeeded;
            let reason = match job.standing(dependency) {
                standing if job.verdict(&id, dependency) == Verdict::Skip => {
                    format!("{}, so job {:?} is not needed", standing.describe(), job.id)
                }
                Standing::Gone => {
                    let shards =
                        if job.record.rules().after_shards.is_some() { " with its shards" } else { "" };
                    format!(
                        "was deleted or has expired; delete job {:?}{shards}, and submit it again",
                        job.id
                    )
                }
                _ if !is_required => return None,
                Standing::Cancelled if !wanted_ids.contains(&id) => {
                    "was cancelled; retry it first".to_owned()
                }
                _ => return obstacles.get(&id).cloned(),
            };
            Some(JobError::Dependency { id, reason })
        });
        obstacles.extend(obstacle.map(|error| (job.id.to_string(), error)));
    }
    let mut needed: BTreeSet<_> =
        wanted_ids.iter().filter(|id| !obstacles.contains_key(*id)).cloned().collect();
    for job in jobs.iter().rev() {
        if needed.contains(&*job.id) {
            needed.extend(required(job));
        }
    }
    jobs.retain(|job| needed.contains(&*job.id));
    results.extend(obstacles.into_iter().map(|(id, error)| (id, Err(error))));
    Ok(jobs)
}
