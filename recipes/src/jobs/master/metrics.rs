//! The queue's gauges, which only the active master can report.

use std::collections::BTreeMap;

use super::clock::span;
use crate::jobs::JobState;
use crate::jobs::format::record::Job;
use crate::jobs::store::Store;

pub(super) fn report<'a>(store: &Store, jobs: impl Iterator<Item = &'a Job>, now_ms: i64) {
    let Some(metrics) = store.client.metrics() else { return };
    let states = ["delayed", "pending", "running", "succeeded", "failed", "cancelled"];
    let mut depth = BTreeMap::from(states.map(|state| (state, 0)));
    let mut oldest_ms = now_ms;
    for job in jobs {
        let state = match (job.record.state, job.due_ms()) {
            (JobState::Pending, Some(start_ms)) if start_ms > now_ms => "delayed",
            (JobState::Pending, start_ms) => {
                oldest_ms = oldest_ms.min(job.stat.mtime.max(start_ms.unwrap_or_default()));
                "pending"
            }
            (state, _) => state.name(),
        };
        *depth.entry(state).or_default() += 1;
    }
    depth.into_iter().for_each(|(state, jobs)| metrics.job_depth(store.name(), state, jobs));
    metrics.job_age(store.name(), span(oldest_ms, now_ms));
}
