//! The workers, their stopping attempts, and how well they do.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::time::Duration;

use tokio::time::Instant;

use super::index::Index;
use super::messages::{Outcome, WorkersRead};
use super::placement::Candidate;
use crate::jobs::format::record::{Job, Returned, without_nonce};
use crate::jobs::format::worker::{Assignment, Stopping, WorkerRecord};
use crate::jobs::{AttemptOutcome, JobState};

const FIRST_SUSPENSION: Duration = Duration::from_secs(1);
const LONGEST_SUSPENSION: Duration = Duration::from_secs(30);
/// A worker on which this many different jobs have failed since its last success may be misconfigured.
const SUSPECT_AFTER: usize = 3;

#[derive(Default)]
pub(super) struct Workers {
    /// The children of `workers`.
    workers: BTreeMap<String, Worker>,
    /// The attempts whose handlers are still stopping, by the names of their nodes.
    stopping: BTreeMap<String, Stopping>,
    /// The assignments of the last read, until the running jobs have been compared with them.
    assignments: Option<BTreeSet<Assignment>>,
    /// The directories of dead workers. `true` if the server has refused to delete one.
    dead: BTreeMap<String, bool>,
}

#[derive(Default)]
struct Worker {
    /// `None` if the node is not a usable registration.
    record: Option<WorkerRecord>,
    /// Slots that stopping attempts hold.
    occupied: usize,
    is_out_of_space: bool,
    /// The end and length of its last suspension, if it has had a fault.
    suspension: Option<(Instant, Duration)>,
    /// Jobs that have failed on it since its last success.
    failures: BTreeSet<String>,
}

impl Workers {
    pub fn update(&mut self, queue: &str, read: WorkersRead, index: &mut Index) {
        let (mut previous, mut assignments) = (std::mem::take(&mut self.workers), BTreeSet::new());
        let was_stopping = std::mem::take(&mut self.stopping);
        for (name, (record, directory)) in read.registered {
            let known = previous.remove(&name);
            if let Err(error) = &record
                && known.as_ref().is_none_or(|known| known.record.is_some())
            {
                tracing::warn!(queue, node = name, error, "skipping a node that is not a worker");
            }
            let (occupied, is_out_of_space) = (directory.stopping.len(), directory.condition.out_of_space);
            assignments
                .extend(directory.running.into_iter().map(|node| Assignment { worker: name.clone(), node }));
            self.stopping.extend(directory.stopping);
            self.workers.insert(
                name,
                Worker { record: record.ok(), occupied, is_out_of_space, ..known.unwrap_or_default() },
            );
        }
        index.replace_stopping(&was_stopping, &self.stopping);
        self.assignments = Some(assignments);
        let is_undeletable = |dir: &String| self.dead.get(dir) == Some(&true);
        self.dead = read.dead.into_iter().map(|dir| (dir.clone(), is_undeletable(&dir))).collect();
    }

    pub fn record(&self, worker: &str) -> Option<&WorkerRecord> {
        self.workers.get(worker)?.record.as_ref()
    }

    pub fn is_out_of_space(&self, worker: &str) -> bool {
        self.workers.get(worker).is_some_and(|worker| worker.is_out_of_space)
    }

    pub fn candidates(&self, now: Instant) -> Vec<Candidate<'_>> {
        let candidates = self.workers.iter().filter_map(|(node, worker)| {
            let record = worker.record.filter(|record| !record.draining)?;
            Some(Candidate {
                node,
                concurrency: record.concurrency.saturating_sub(worker.occupied),
                suspended: worker.suspension.is_some_and(|(end, _)| end > now),
                suspect: worker.failures.len() >= SUSPECT_AFTER,
                format: record.format,
            })
        });
        candidates.collect()
    }

    /// The stopping attempts that count towards the queue's limits, by the IDs of their jobs.
    pub fn cancelled_attempts(&self) -> impl Iterator<Item = &str> {
        self.stopping.iter().filter(|(_, attempt)| !attempt.overdue).map(|(node, _)| without_nonce(node))
    }

    pub fn is_stopping(&self, id: &str) -> bool {
        let mut nodes =
            self.stopping.range::<str, _>((Bound::Included(id), Bound::Unbounded)).map(|(node, _)| node);
        nodes.by_ref().take_while(|node| node.starts_with(id)).any(|node| without_nonce(node) == id)
    }

    pub fn take_assignments(&mut self) -> Option<BTreeSet<Assignment>> {
        self.assignments.take()
    }

    /// The directories to delete.
    pub fn take_dead(&mut self) -> Vec<String> {
        let deletable =
            self.dead.iter().filter(|(_, is_refused)| !**is_refused).map(|(dir, _)| dir.clone()).collect();
        self.dead.retain(|_, is_refused| *is_refused);
        deletable
    }

    pub fn on_removed(&mut self, worker: String, outcome: Outcome) {
        tracing::info!(worker, "job worker left");
        if outcome == Outcome::Refused {
            self.dead.insert(worker, true);
        }
    }

    /// Stops assigning to a worker for a while. The time doubles until it completes a job.
    pub fn suspend(&mut self, worker: &str, now: Instant) {
        let Some(worker) = self.workers.get_mut(worker) else { return };
        let length = match worker.suspension {
            Some((end, _)) if end > now => return,
            Some((_, length)) => LONGEST_SUSPENSION.min(2 * length),
            None => FIRST_SUSPENSION,
        };
        worker.suspension = Some((now + length, length));
    }

    pub fn next_resumption(&self, now: Instant) -> Option<Instant> {
        self.workers.values().filter_map(|worker| Some(worker.suspension?.0)).filter(|end| *end > now).min()
    }

    /// Judges a worker by the record that it has written.
    pub fn note_report(&mut self, Job { id, record, .. }: &Job, now: Instant) {
        let Some(name) = record.assignment.as_ref().map(|assignment| &assignment.worker) else { return };
        if record.returned == Some(Returned::WorkerFault) {
            return self.suspend(name, now);
        }
        let Some(worker) = self.workers.get_mut(name) else { return };
        if record.state == JobState::Succeeded {
            (worker.suspension, worker.failures) = (None, BTreeSet::new());
        } else if record.last_setback() == Some(AttemptOutcome::Failed)
            && worker.failures.len() < SUSPECT_AFTER
        {
            worker.failures.insert(id.clone());
        }
    }
}
