//! Checks that an import into a job queue keeps its keys and dependencies. A queue orders its jobs by their creation, so an
//! imported job is newer than all that exist.

use std::collections::{HashMap, HashSet};
use std::fs::File;
use std::io::{BufReader, Seek};

use serde::Deserialize;
use zk_client::Client;
use zk_proto::path::split;
use zk_recipes::jobs::{JobQueue, JobState, JobStatus, shard_id};

use super::archive::Reader;
use super::plan::Plan;
use crate::error::Result;
use crate::nodes::job_order::inbox_beside;
use crate::source::below_root;

const REMEDY: &str = "delete the queue and import it whole, or pass --force";

#[derive(Default, Deserialize)]
#[serde(default)]
struct Job {
    state: Option<String>,
    rules: Option<Rules>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Rules {
    key: Option<String>,
}

/// A queue that has jobs, and gains more.
struct Queue {
    /// Its jobs that the file has not named yet.
    later_jobs: u32,
    /// The jobs that the import would create.
    missing: HashSet<String>,
}

/// Fails if a job that may still run would come after a later one of its key, or after a job that depends on it.
pub async fn check_order(zk: &Client, root: &str, mut file: &File, plan: &Plan) -> Result<()> {
    let mut queues = growing_queues(zk, root, plan).await;
    if queues.is_empty() {
        return Ok(());
    }
    file.rewind()?;
    let mut reader = Reader::new(BufReader::new(file))?;
    while let Some(record) = reader.next()? {
        let path = below_root(root, &record.path);
        let Some((queue, id)) = split(&path).and_then(|(dir, id)| Some((queues.get_mut(dir)?, id))) else {
            continue;
        };
        let job: Job = serde_json::from_slice(&record.data.unwrap_or_default()).unwrap_or_default();
        let rules = job.rules.filter(|_| job.state.as_deref() != Some("succeeded")).unwrap_or_default();
        if plan.0.get(&record.path).is_some_and(|entry| entry.existing.is_some()) {
            queue.later_jobs = queue.later_jobs.saturating_sub(1);
        } else if let Some(key) = rules.key.filter(|_| queue.later_jobs > 0) {
            return Err(
                format!("job {path} would run after any later job of its key {key:?}; {REMEDY}").into()
            );
        } else {
            queue.missing.insert(id.to_owned());
        }
    }
    for (dir, Queue { missing, .. }) in &queues {
        let queue = JobQueue::raw(zk, split(dir).map_or("/", |(root, _)| root));
        let lost = |job: &JobStatus| {
            let shards = (0..job.after_shards.unwrap_or(0)).map(|index| shard_id(&job.id, index));
            job.after.iter().cloned().chain(shards).find(|id| missing.contains(id))
        };
        for state in [JobState::Pending, JobState::Failed, JobState::Cancelled] {
            let dependents = Box::pin(queue.list_newest(1, Some(state), |job| lost(job).is_some())).await?;
            if let Some((id, lost)) = dependents.first().and_then(|job| Some((&job.id, lost(job)?))) {
                return Err(format!(
                    "job {dir}/{id} would not accept the imported {lost:?} as its dependency; {REMEDY}"
                )
                .into());
            }
        }
    }
    Ok(())
}

/// The queues that have jobs and would gain more, by the paths of their `tasks` nodes.
async fn growing_queues(zk: &Client, root: &str, plan: &Plan) -> HashMap<String, Queue> {
    let missing =
        plan.0.iter().filter(|(_, entry)| entry.existing.is_none()).map(|(path, _)| below_root(root, path));
    let dirs = missing.filter_map(|path| {
        let (dir, _) = split(&path)?;
        Some((inbox_beside(dir)?, dir.to_owned()))
    });
    let mut queues = HashMap::new();
    for (inbox, dir) in dirs.collect::<HashSet<_>>() {
        if let (Ok(Some(_)), Ok(Some(stat))) = tokio::join!(zk.exists(&inbox), zk.exists(&dir))
            && stat.num_children > 0
        {
            queues
                .insert(dir, Queue { later_jobs: stat.num_children.unsigned_abs(), missing: HashSet::new() });
        }
    }
    queues
}
