//! The workers, their stopping attempts, and how well they do.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::time::Duration;

use tokio::time::Instant;

use super::index::Index;
use super::kinds::KindId;
use super::messages::{Outcome, WorkersRead};
use super::pool::{Offer, Pool};
use crate::jobs::format::names::without_nonce;
use crate::jobs::format::record::{Job, Returned};
use crate::jobs::format::worker::{Assignment, Stopping, WorkerCondition, WorkerRecord};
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
    /// The grants of a cycle's first read, until the running jobs have been compared with them.
    assignments: Option<BTreeSet<Assignment>>,
    /// A later read of that cycle has found others.
    pub has_newer_assignments: bool,
    /// The directories of dead workers. `true` if the server has refused to delete one.
    dead: BTreeMap<String, bool>,
    /// The conditions that are not the default, of live and dead workers.
    conditions: BTreeMap<String, WorkerCondition>,
    /// The ends of the current suspensions.
    resumptions: BTreeSet<(Instant, String)>,
}

#[derive(Default)]
struct Worker {
    /// `None` if the node is not a usable registration.
    record: Option<WorkerRecord>,
    kind: KindId,
    /// Slots that stopping attempts hold.
    occupied: usize,
    is_suspended: bool,
    /// The length of its last suspension, if it has had a fault since its last success.
    suspension: Option<Duration>,
    /// Jobs that have failed on it since its last success.
    failures: BTreeSet<String>,
}

impl Worker {
    fn offer(&self) -> Option<Offer> {
        self.record.as_ref().filter(|record| !record.draining).map(|record| Offer {
            kind: self.kind,
            concurrency: record.concurrency.saturating_sub(self.occupied),
            suspended: self.is_suspended,
            suspect: self.failures.len() >= SUSPECT_AFTER,
            format: record.format,
            prefetches: record.prefetches,
            compensates: record.compensates,
        })
    }
}

impl Workers {
    pub fn update(&mut self, queue: &str, read: WorkersRead, index: &mut Index) {
        let conditions = read.directories().map(|(name, directory)| (name, directory.condition));
        let conditions = conditions.filter(|(_, condition)| *condition != WorkerCondition::default());
        self.conditions = conditions.map(|(name, condition)| (name.clone(), condition)).collect();
        let (mut previous, mut assignments) = (std::mem::take(&mut self.workers), BTreeSet::new());
        let was_stopping = std::mem::take(&mut self.stopping);
        for (name, (record, directory)) in read.registered {
            let known = previous.remove(&name);
            if let Err(error) = &record
                && known.as_ref().is_none_or(|known| known.record.is_some())
            {
                tracing::warn!(queue, node = name, error, "skipping a node that is not a usable worker");
            }
            let process = record.as_ref().ok().and_then(|record| record.process);
            let worker = Worker {
                kind: record.as_ref().map(|record| index.kinds.id(&record.kind)).unwrap_or_default(),
                record: record.ok(),
                occupied: directory.stopping.len(),
                ..known.unwrap_or_default()
            };
            assignments.extend(
                directory
                    .grants
                    .into_iter()
                    .map(|node| Assignment { worker: (&name).into(), node: node.into() }),
            );
            self.stopping.extend(directory.stopping);
            index.pool.change(&name, |slots| (slots.offer, slots.process) = (worker.offer(), process));
            self.workers.insert(name, worker);
        }
        previous
            .keys()
            .for_each(|name| index.pool.change(name, |slots| (slots.offer, slots.process) = (None, None)));
        index.replace_stopping(&was_stopping, &self.stopping);
        match &self.assignments {
            Some(first) => self.has_newer_assignments |= *first != assignments,
            None => self.assignments = Some(assignments),
        }
        let is_undeletable = |dir: &String| self.dead.get(dir) == Some(&true);
        self.dead = read.dead.into_keys().map(|dir| (dir.clone(), is_undeletable(&dir))).collect();
    }

    pub fn record(&self, worker: &str) -> Option<&WorkerRecord> {
        self.workers.get(worker)?.record.as_ref()
    }

    pub fn condition(&self, worker: &str) -> WorkerCondition {
        self.conditions.get(worker).copied().unwrap_or_default()
    }

    pub fn is_any_out_of_space(&self) -> bool {
        self.conditions
            .iter()
            .any(|(name, condition)| condition.out_of_space && self.workers.contains_key(name))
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

    pub fn has_assignments(&self) -> bool {
        self.assignments.is_some()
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

    fn change(&mut self, name: &str, pool: &mut Pool, change: impl FnOnce(&mut Worker)) {
        let Some(worker) = self.workers.get_mut(name) else { return };
        let before = worker.offer();
        change(worker);
        if worker.offer() != before {
            pool.change(name, |slots| slots.offer = worker.offer());
        }
    }

    /// Stops assigning to a worker for a while. The time doubles until it completes a job.
    pub fn suspend(&mut self, name: &str, pool: &mut Pool, now: Instant) {
        let Some(worker) = self.workers.get(name).filter(|worker| !worker.is_suspended) else { return };
        let length = worker.suspension.map_or(FIRST_SUSPENSION, |length| LONGEST_SUSPENSION.min(2 * length));
        self.resumptions.insert((now + length, name.to_owned()));
        self.change(name, pool, |worker| (worker.is_suspended, worker.suspension) = (true, Some(length)));
    }

    pub fn next_resumption(&self) -> Option<Instant> {
        self.resumptions.first().map(|(end, _)| *end)
    }

    pub fn end_suspensions(&mut self, pool: &mut Pool, now: Instant) {
        while self.next_resumption().is_some_and(|end| end <= now) {
            let Some((_, name)) = self.resumptions.pop_first() else { return };
            self.change(&name, pool, |worker| worker.is_suspended = false);
        }
    }

    /// Judges a worker by the record that it has written.
    pub fn note_report(&mut self, Job { id, record, .. }: &Job, pool: &mut Pool, now: Instant) {
        let Some(name) = record.assignment.as_ref().map(|assignment| &*assignment.worker) else { return };
        if record.returned == Some(Returned::WorkerFault) {
            self.suspend(name, pool, now);
        } else if record.state == JobState::Succeeded {
            if self.workers.get(name).is_some_and(|worker| worker.is_suspended) {
                self.resumptions.retain(|(_, other)| other != name);
            }
            self.change(name, pool, |worker| {
                (worker.is_suspended, worker.suspension, worker.failures) = (false, None, BTreeSet::new());
            });
        } else if record.last_setback() == Some(AttemptOutcome::Failed) {
            self.change(name, pool, |worker| {
                worker.failures.extend((worker.failures.len() < SUSPECT_AFTER).then(|| id.to_string()));
            });
        }
    }
}
