//! Keeps workflows whole: an action reaches a job's children, and one on many jobs leaves the parts of a started workflow alone.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::sync::Arc;

use futures::future::try_join_all;

use super::{Action, Choice, Results};
use crate::jobs::error::Result;
use crate::jobs::format::names::parent_of;
use crate::jobs::format::record::{Job, JobKind};
use crate::jobs::store::{Store, WORKERS};
use crate::jobs::{JobError, JobState};

/// Adds the descendants of the jobs, as far as the action changes them.
pub(super) async fn add_children(store: &Store, action: Action, jobs: &mut Vec<Job>) -> Result<()> {
    let may_have_children = |job: &&Job| job.record.has_started() && job.stat.num_children > 0;
    let (mut visited, mut known) = (0, None);
    loop {
        let parents =
            Vec::from_iter(jobs[visited..].iter().filter(may_have_children).map(|job| job.id.clone()));
        if parents.is_empty() {
            return Ok(());
        }
        let known = known
            .get_or_insert_with(|| HashSet::<String>::from_iter(jobs.iter().map(|job| job.id.to_string())));
        let mut ids = store.children_of(parents).await?;
        ids.retain(|id| known.insert(id.clone()));
        let children = store.jobs(&ids).await?.into_iter().flatten();
        visited = jobs.len();
        jobs.extend(
            children
                .filter(|job| job.kind == JobKind::Regular && action.result_without_change(job).is_none()),
        );
    }
}

/// Removes the jobs that a started workflow needs, and gives them their results: the children of an unfinished job, the jobs that would
/// react to the failure of a started one, and that job itself until they have.
pub(super) async fn spare(
    store: &Store,
    action: Action,
    is_plural: bool,
    jobs: &mut Vec<Job>,
    results: &mut Results,
) -> Result<()> {
    // A cancellation reaches the children of its jobs afterwards.
    let (spares_orphans, is_deletion) = match action {
        Action::Cancel { running, choice: Choice::State } => (!running, false),
        Action::Cancel { choice: Choice::Name, .. } if is_plural => (false, false),
        Action::Delete(Some(_)) => (true, true),
        _ => return Ok(()),
    };
    let parent = |job: &Job| parent_of(&job.id).map(str::to_owned);
    let causes = |job: &Job| {
        Vec::from_iter(job.record.rules().reacts_to().filter(|_| !job.record.state.is_finished()).cloned())
    };
    let ids = Vec::from_iter(BTreeSet::from_iter(
        jobs.iter().flat_map(|job| causes(job).into_iter().chain(parent(job))),
    ));
    let others: HashMap<_, _> =
        store.jobs(&ids).await?.into_iter().flatten().map(|job| (job.id.to_string(), job)).collect();
    let has_failed = |job: &Job| {
        matches!(job.record.state, JobState::Failed | JobState::Cancelled)
            && job.record.has_started()
            && job.stat.num_children > 0
    };
    let mut awaited = HashSet::new();
    if is_deletion && jobs.iter().any(has_failed) {
        awaited.extend(store.unfinished_jobs(|_| true).await?.iter().flat_map(causes));
    }
    let is_needed = |job: &Job| {
        let older = |id: &String| {
            others.get(id).filter(|other| other.sequence() < job.sequence()).map(|other| &other.record)
        };
        (spares_orphans && parent(job).is_some() && !job.record.state.is_finished())
            || parent(job).and_then(|id| older(&id)).is_some_and(|parent| !parent.state.is_finished())
            || causes(job)
                .iter()
                .filter_map(older)
                .any(|cause| cause.has_started() && cause.state != JobState::Succeeded)
            || (has_failed(job) && awaited.contains(&*job.id))
    };
    let spared = jobs.extract_if(.., |job| is_needed(job));
    results.extend(spared.map(|job| (job.id.to_string(), Err(JobError::UnderWay(job.id.into())))));
    Ok(())
}

/// Gives the workflows that have started without a compensation the one that has been deployed since.
pub(super) async fn adopt_compensation(store: &Store, mut jobs: Vec<&mut Job>) -> Result<()> {
    jobs.retain(|job| job.record.is_under_way() && !job.record.compensates);
    let names = if jobs.is_empty() { Vec::new() } else { store.list(&[WORKERS]).await? };
    let workers = try_join_all(names.iter().map(|name| store.worker(name)).collect::<Vec<_>>()).await?;
    if workers.into_iter().flatten().flatten().any(|worker| worker.compensates) {
        jobs.into_iter().for_each(|job| Arc::make_mut(&mut job.record).compensates = true);
    }
    Ok(())
}
