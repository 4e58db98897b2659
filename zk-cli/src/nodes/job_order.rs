//! The order of a job queue's jobs, which is that of their creation. A copy keeps it only if it creates them in that order.

use futures::StreamExt;
use serde::de::DeserializeOwned;
use serde_json::Value;
use zk_client::Client;
use zk_proto::path::join;

/// The directory in which a queue's master is notified. A queue that has yet to be converted has only the second.
pub const NOTIFICATIONS: [&str; 2] = ["changes", "inbox"];

/// Whether the node's children may be jobs. Only its name counts, because the rest of a queue can be missing after a deletion.
pub fn may_hold_jobs(path: &str) -> bool {
    path.ends_with("/tasks")
}

/// The record at the start of a job's node, or the default if there is none.
pub fn record_of<T: DeserializeOwned + Default>(node: &[u8]) -> T {
    serde_json::Deserializer::from_slice(node).into_iter().next().and_then(Result::ok).unwrap_or_default()
}

/// The payload in a job's node. It is `None` if the job has a child for that.
pub fn inline_payload(node: &[u8]) -> Option<&[u8]> {
    let record: Value = record_of(node);
    let body = node.splitn(2, |byte| *byte == b'\n').nth(1).unwrap_or_default();
    let end = body.len().saturating_sub(record["result_bytes"].as_u64().unwrap_or(0) as usize);
    (record["format"].is_u64() && record["payload_node"] != true).then(|| &body[..end])
}

/// A job's place within its transaction, given its record. Shards go by their index, and then their final job.
pub fn position(record: &[u8]) -> u64 {
    let record: Value = record_of(record);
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
