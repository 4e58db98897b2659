//! Tracks the workers, and takes jobs away from those that are dead or overdue.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use futures::future::try_join_all;
use tokio::time::Instant;

use super::index::Candidate;
use super::{Term, Write};
use crate::Result;
use crate::jobs::format::record::{Assignment, FORMAT, Job, Record, STOPPING, WorkerRecord};
use crate::jobs::format::rules::Rules;
use crate::jobs::store::{ASSIGN, WORKERS, failed_operation, is_node_error, retrying};

const FIRST_SUSPENSION: Duration = Duration::from_secs(1);
const LONGEST_SUSPENSION: Duration = Duration::from_secs(30);
/// A worker on which this many different jobs have failed since its last success may be misconfigured.
const SUSPECT_AFTER: usize = 3;

/// The children of `workers`.
#[derive(Default)]
pub(super) struct Workers {
    /// `None` if the node is not a usable registration.
    records: BTreeMap<String, Option<WorkerRecord>>,
    /// The end and length of the last suspension of each worker that has had a fault.
    suspensions: BTreeMap<String, (Instant, Duration)>,
    /// Jobs that have failed on each worker since its last success.
    failures: BTreeMap<String, BTreeSet<String>>,
}

impl Workers {
    pub fn record(&self, node: &str) -> Option<&WorkerRecord> {
        self.records.get(node)?.as_ref()
    }

    pub fn candidates(&self) -> Vec<Candidate<'_>> {
        let now = Instant::now();
        let candidates = self.records.iter().filter_map(|(node, record)| {
            let WorkerRecord { concurrency, format, .. } = record.filter(|record| !record.draining)?;
            let suspended = self.suspensions.get(node).is_some_and(|(end, _)| *end > now);
            let suspect = self.failures.get(node).is_some_and(|jobs| jobs.len() >= SUSPECT_AFTER);
            Some(Candidate { node, concurrency, suspended, suspect, supports_rules: format >= FORMAT })
        });
        candidates.collect()
    }

    /// Stops assigning to a worker for a while. The time doubles until the worker [recovers](Workers::recovered).
    pub fn suspend(&mut self, node: &str) {
        let now = Instant::now();
        let length = match self.suspensions.get(node) {
            Some((end, _)) if *end > now => return,
            Some((_, length)) => LONGEST_SUSPENSION.min(2 * *length),
            None => FIRST_SUSPENSION,
        };
        self.suspensions.insert(node.to_owned(), (now + length, length));
    }

    pub fn recovered(&mut self, node: &str) {
        self.suspensions.remove(node);
        self.failures.remove(node);
    }

    pub fn note_failure(&mut self, node: &str, id: &str) {
        let jobs = self.failures.entry(node.to_owned()).or_default();
        if jobs.len() < SUSPECT_AFTER {
            jobs.insert(id.to_owned());
        }
    }

    /// The next end of a suspension after `since`.
    pub fn next_resumption(&self, since: Instant) -> Option<Instant> {
        self.suspensions.values().map(|(end, _)| *end).filter(|end| *end > since).min()
    }
}

impl Term {
    pub(super) async fn read_workers(&mut self) -> Result<()> {
        let (nodes, _, changed) = self.store.watch_children(&[WORKERS]).await?;
        self.watches.workers = Some(changed);
        let reads = try_join_all(nodes.iter().map(|node| self.store.worker(node))).await?;
        let previous = std::mem::take(&mut self.workers.records);
        for (node, read) in nodes.into_iter().zip(reads) {
            if let Some(Err(error)) = &read
                && previous.get(&node).is_none_or(Option::is_some)
            {
                tracing::warn!(
                    node = self.store.path(&[WORKERS, &node]),
                    error,
                    "skipping a node that is not a worker"
                );
            }
            self.workers.records.extend(read.map(|read| (node, read.ok())));
        }
        let Workers { records, suspensions, failures } = &mut self.workers;
        suspensions.retain(|node, _| records.contains_key(node));
        failures.retain(|node, _| records.contains_key(node));
        Ok(())
    }

    /// Reloads the workers, requeues jobs whose worker or assignment is gone, and cleans up after dead workers.
    pub(super) async fn audit_workers(&mut self) -> Result<()> {
        // A worker creates its directory and its registration atomically. A directory that is listed first and has no
        // registration afterwards therefore belongs to a dead worker.
        let mut dead = self.store.list(&[ASSIGN]).await?;
        self.read_workers().await?;
        dead.retain(|dir| dir.contains('@') && !self.workers.records.contains_key(dir));

        let listings = try_join_all(self.workers.records.keys().map(|worker| self.assignments_of(worker)));
        let live: BTreeSet<Assignment> = listings.await?.into_iter().flatten().collect();
        let stopping = live.iter().filter(|assignment| assignment.node.ends_with(STOPPING));
        let stopping =
            try_join_all(stopping.map(|assignment| self.read_stopping(assignment)).collect::<Vec<_>>());
        let stopping = stopping.await?.into_iter().collect();
        self.index.order.set_stopping(stopping);
        let orphans = self.index.running().filter(|(assignment, _)| !live.contains(*assignment));
        self.revoke_all(orphans.map(|(_, job)| job.clone()).collect(), Record::interrupted).await?;

        self.undeletable_dirs.retain(|dir| dead.contains(dir));
        dead.retain(|dir| !self.undeletable_dirs.contains(dir));
        let writes = try_join_all(dead.iter().map(|worker| self.delete_assignments(worker))).await?;
        for (worker, write) in dead.into_iter().zip(writes) {
            tracing::info!(worker, "job worker left");
            if write == Write::Refused {
                self.undeletable_dirs.insert(worker);
            }
        }
        Ok(())
    }

    async fn read_stopping(&self, Assignment { worker, node }: &Assignment) -> Result<(String, Rules)> {
        Ok((node.clone(), self.store.stopping_rules(worker, node).await?))
    }

    async fn assignments_of(&self, worker: &str) -> Result<Vec<Assignment>> {
        let nodes = match self.store.list(&[ASSIGN, worker]).await {
            Err(error) if is_node_error(&error) => Vec::new(),
            listed => listed?,
        };
        Ok(nodes.into_iter().map(|node| Assignment { worker: worker.to_owned(), node }).collect())
    }

    async fn delete_assignments(&self, worker: &str) -> Result<Write> {
        let (store, dir) = (&self.store, self.store.path(&[ASSIGN, worker]));
        let assignments = self.assignments_of(worker).await?;
        let delete = || {
            let paths = assignments.iter().map(|assignment| store.assignment(assignment));
            paths.fold(self.fenced(), |multi, path| multi.delete(&path, None)).delete(&dir, None)
        };
        self.outcome(&dir, retrying!(store, delete()))
    }

    /// Takes jobs away from their workers. Each record becomes `if_started`, unless its attempt never started.
    pub(super) async fn revoke_all(
        &mut self,
        jobs: Vec<Job>,
        if_started: fn(&Record) -> Record,
    ) -> Result<()> {
        let writes = try_join_all(jobs.iter().map(|job| self.revoke(job, if_started))).await?;
        self.reload(jobs.into_iter().zip(writes).collect()).await
    }

    async fn revoke(&self, job: &Job, if_started: fn(&Record) -> Record) -> Result<Write> {
        let (store, record) = (&self.store, &job.record);
        let Some(assignment) = record.running() else { return Ok(Write::Refused) };
        let path = store.assignment(assignment);
        let version = match store.stat(&path).await {
            Err(error) if is_node_error(&error) => None,
            stat => stat?.map(|stat| stat.version),
        };
        let (next, required_version) = match version {
            None => return self.transition(job, &record.interrupted()).await,
            Some(0) if !record.starts_eagerly() => (record.unassigned(), Some(0)),
            Some(_) => (if_started(record), None),
        };
        let begin = || self.fenced().delete(&path, required_version);
        let result = store.transition(begin, job, &next, Bytes::new()).await;
        let at_assignment = result.as_ref().err().and_then(failed_operation) == Some(self.fenced().len());
        match self.outcome(&path, result)? {
            // The job must not share the fate of a node that was changed by hand. The record's version fences it.
            Write::Refused if at_assignment => self.transition(job, &next).await,
            write => Ok(write),
        }
    }
}
