//! The order of a job queue's jobs, which is that of their creation. A copy keeps it only if it creates them in that order.

use std::collections::HashSet;

use futures::StreamExt;
use zk_client::Client;
use zk_proto::path::join;

/// Whether the node's children may be jobs. Only its name counts, because the rest of a queue can be missing after a deletion.
pub fn may_hold_jobs(path: &str) -> bool {
    path.ends_with("/tasks")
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

/// Sorts the children of `path` into submission order, if they may be jobs. Returns whether it has done so.
pub async fn sort_children(zk: &Client, path: &str, names: &mut Vec<String>) -> zk_client::Result<bool> {
    if !may_hold_jobs(path) {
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
