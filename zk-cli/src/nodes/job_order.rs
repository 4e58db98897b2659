//! The order of a job queue's jobs, which is that of their creation. A copy keeps it only if it creates them in that order.

use std::collections::HashSet;

use futures::StreamExt;
use zk_client::Client;
use zk_proto::path::{join, split};

/// The inbox that would show `path` to hold the jobs of a queue.
pub fn inbox_beside(path: &str) -> Option<String> {
    split(path).filter(|(_, name)| *name == "tasks").map(|(queue, _)| join(queue, "inbox"))
}

/// Sorts jobs into submission order, given the name and `czxid` of each. Within a transaction, shards go by their index, and
/// then their final job.
pub fn sort<T>(jobs: &mut [T], describe: impl Fn(&T) -> (String, i64)) {
    let all: HashSet<_> = jobs.iter().map(&describe).collect();
    jobs.sort_by_cached_key(|job| {
        let (name, czxid) = describe(job);
        let index = name.rsplit_once('.').and_then(|(_, index)| index.parse().ok());
        let is_final = all.contains(&(format!("{name}.0"), czxid));
        (czxid, index.filter(|_| !is_final).unwrap_or(u32::MAX), name)
    });
}

/// Sorts the children of `path` into submission order, if they are jobs. Returns whether they are.
pub async fn sort_children(zk: &Client, path: &str, names: &mut Vec<String>) -> zk_client::Result<bool> {
    let Some(inbox) = inbox_beside(path) else { return Ok(false) };
    if matches!(zk.exists(&inbox).await, Ok(None)) {
        return Ok(false);
    }
    let mut jobs = Vec::with_capacity(names.len());
    let mut stats =
        zk.pipeline(names.drain(..).map(async |name| (zk.exists(&join(path, &name)).await, name)));
    while let Some((stat, name)) = stats.next().await {
        jobs.extend(stat?.map(|stat| (name, stat.czxid)));
    }
    drop(stats);
    sort(&mut jobs, Clone::clone);
    names.extend(jobs.into_iter().map(|(name, _)| name));
    Ok(true)
}
