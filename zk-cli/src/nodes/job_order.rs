//! The order of a job queue's jobs, which is that of their creation. A copy keeps it only if it creates them in that order.

use futures::StreamExt;
use serde_json::Value;
use zk_client::Client;
use zk_proto::path::join;

/// Whether the node's children may be jobs. Only its name counts, because the rest of a queue can be missing after a deletion.
pub fn may_hold_jobs(path: &str) -> bool {
    path.ends_with("/tasks")
}

/// A job's place within its transaction, given its record. Shards go by their index, and then their final job.
pub fn position(record: &[u8]) -> u64 {
    let record: Value = serde_json::from_slice(record).unwrap_or_default();
    let fields = ["/rules/after_shards", "/rules/shard/index", "/rules/position", "/position"];
    fields.iter().find_map(|field| record.pointer(field)?.as_u64()).unwrap_or(0)
}

/// Sorts the children of `path` into submission order, if they may be jobs. Returns whether it has done so.
pub async fn sort_children(zk: &Client, path: &str, names: &mut Vec<String>) -> zk_client::Result<bool> {
    if !may_hold_jobs(path) {
        return Ok(false);
    }
    let mut jobs = Vec::with_capacity(names.len());
    let mut nodes =
        zk.pipeline(names.drain(..).map(async |name| (zk.get(&join(path, &name)).optional().await, name)));
    while let Some((node, name)) = nodes.next().await {
        jobs.extend(node?.map(|(record, stat)| (stat.czxid, position(&record), name)));
    }
    drop(nodes);
    jobs.sort_unstable();
    names.extend(jobs.into_iter().map(|(.., name)| name));
    Ok(true)
}
