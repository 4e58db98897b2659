//! Reads the workers and their grants, and stops attempts.

use std::collections::BTreeMap;

use futures::future::try_join_all;
use serde::Deserialize;
use zk_client::{Mode, Multi, Result};

use super::{ASSIGN, Store, WORKERS, is_node_error, or_default};
use crate::jobs::format::json::to_json;
use crate::jobs::format::names::{Name, named_job};
use crate::jobs::format::record::Job;
use crate::jobs::format::version::FORMAT;
use crate::jobs::format::worker::{
    Assignment, STOPPING, Stopping, WorkerCondition, WorkerRecord, granted_ids,
};

/// The content of `assign/<worker>`.
#[derive(Debug, Default)]
pub(crate) struct WorkerDirectory {
    pub condition: WorkerCondition,
    /// The names of the grants.
    pub grants: Vec<String>,
    /// Their jobs. A shared grant also names those that have ended since.
    pub jobs: Vec<Name>,
    pub stopping: Vec<(String, Stopping)>,
}

/// The format that a registration states.
pub(crate) fn format_of_worker(data: &[u8]) -> Option<u32> {
    #[derive(Deserialize)]
    struct Versioned {
        #[serde(default)]
        format: u32,
    }
    serde_json::from_slice(data).ok().map(|worker: Versioned| worker.format)
}

impl Store {
    pub fn grant(&self, grant: &Assignment) -> String {
        self.path(&[ASSIGN, &grant.worker, &grant.node])
    }

    /// The node that holds the progress of a job's attempt.
    pub fn progress(&self, grant: &Assignment, id: &str) -> String {
        if grant.is_shared() {
            self.path(&[ASSIGN, &grant.worker, &grant.node, id])
        } else {
            self.grant(grant)
        }
    }

    /// Reads a worker's registration. The inner error says why the node is not one.
    pub async fn worker(&self, node: &str) -> Result<Option<Result<WorkerRecord, String>>> {
        Ok(match self.get(&self.path(&[WORKERS, node])).await {
            Ok(None) => None,
            Ok(Some((_, stat))) if stat.ephemeral_owner == 0 => Some(Err("it is not ephemeral".to_owned())),
            Ok(Some((data, stat))) => {
                Some(match (format_of_worker(&data), serde_json::from_slice::<WorkerRecord>(&data)) {
                    (Some(format @ ..FORMAT), _) => Err(format!(
                        "it states job format {format}, and workers need at least {FORMAT}; upgrade or stop it"
                    )),
                    // Grants are conditional on version 0, so any write to the node drains the worker.
                    (_, Ok(record)) => {
                        Ok(WorkerRecord { draining: record.draining || stat.version != 0, ..record })
                    }
                    (_, Err(error)) => Err(format!("invalid worker record: {error}")),
                })
            }
            Err(error) if is_node_error(&error) => Some(Err(error.to_string())),
            Err(error) => return Err(error),
        })
    }

    /// Reads a worker's directory. One that is missing or unreadable is empty.
    pub async fn worker_directory(&self, worker: &str) -> Result<WorkerDirectory> {
        let (dir, path) = ([ASSIGN, worker], self.path(&[ASSIGN, worker]));
        let (nodes, condition) =
            tokio::try_join!(async { or_default(self.list(&dir).await) }, self.json(&path))?;
        let (stopping, grants): (Vec<_>, Vec<_>) =
            nodes.into_iter().partition(|node| node.ends_with(STOPPING));
        let stopping = stopping.into_iter().map(async |node| {
            self.json(&self.path(&[ASSIGN, worker, &node])).await.map(|stopping| (node, stopping))
        });
        let jobs = grants.iter().map(|grant| self.granted_jobs(worker, grant)).collect::<Vec<_>>();
        let (stopping, jobs) = tokio::try_join!(try_join_all(stopping), try_join_all(jobs))?;
        Ok(WorkerDirectory { condition, jobs: jobs.concat(), grants, stopping })
    }

    /// The IDs in a grant. A shared one that is gone or unreadable has none.
    pub async fn granted_jobs(&self, worker: &str, grant: &str) -> Result<Vec<Name>> {
        if let Some(id) = named_job(grant) {
            return Ok(vec![id.into()]);
        }
        let node = or_default(self.get(&self.path(&[ASSIGN, worker, grant])).await)?;
        Ok(node.map(|(data, _)| granted_ids(&data)).unwrap_or_default())
    }

    /// Whether a worker has more of these jobs than it can have started, so that it or the master is going to requeue some.
    pub async fn has_jobs_to_return(&self, jobs: impl Iterator<Item = &Job>) -> Result<bool> {
        let mut counts = BTreeMap::<&str, usize>::new();
        jobs.filter_map(|job| job.record.running())
            .for_each(|grant| *counts.entry(&grant.worker).or_default() += 1);
        let has_surplus = counts.into_iter().map(async |(worker, jobs)| {
            let (record, directory) = tokio::try_join!(self.worker(worker), self.worker_directory(worker))?;
            Ok::<_, zk_client::Error>(match record {
                Some(Ok(record)) => jobs > record.concurrency && !directory.condition.out_of_space,
                _ => self.master_state().await?.is_some_and(|master| !master.out_of_space),
            })
        });
        Ok(try_join_all(has_surplus.collect::<Vec<_>>()).await?.contains(&true))
    }

    /// Lists the cancelled attempts whose handlers are still stopping, by the names of their nodes.
    pub async fn cancelled_attempts(&self) -> Result<Vec<(String, Stopping)>> {
        let workers = self.list(&[WORKERS]).await?;
        let directories = try_join_all(workers.iter().map(|worker| self.worker_directory(worker))).await?;
        let stopping = directories.into_iter().flat_map(|directory| directory.stopping);
        Ok(stopping.filter(|(_, attempt)| !attempt.overdue).collect())
    }

    /// Adds the node that tells a worker to stop the attempt of a job, and keeps its slot until then. It replaces a grant of that job
    /// alone. The grant must have `version`, if there is one.
    pub fn stopping<'a>(
        &self,
        multi: Multi<'a>,
        id: &str,
        grant: &Assignment,
        version: Option<i32>,
        stopping: &Stopping,
    ) -> Multi<'a> {
        let path = self.grant(grant);
        let multi = if grant.is_shared() { multi.check(&path, None) } else { multi.delete(&path, version) };
        multi.create(
            &self.path(&[ASSIGN, &grant.worker, &grant.stopping(id)]),
            to_json(stopping),
            Mode::Persistent,
        )
    }

    /// Whether an attempt that was [taken from](crate::jobs::format::record::Record::taken_from) a shared grant has yet to stop.
    pub async fn is_stopping(&self, job: &Job) -> Result<bool> {
        for grant in &job.record.taken_from {
            let paths = [
                self.path(&[WORKERS, &grant.worker]),
                self.path(&[ASSIGN, &grant.worker, &grant.stopping(&job.id)]),
            ];
            if let (Some(_), Some(_)) =
                or_default(tokio::try_join!(self.stat(&paths[0]), self.stat(&paths[1])))?
            {
                return Ok(true);
            }
        }
        Ok(false)
    }
}
