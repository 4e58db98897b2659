//! The catalog: pages that name a queue's jobs, so that nobody has to list `tasks` or read finished jobs.
//!
//! Only the master writes it. It deletes an entry of `changes` only after the catalog has that change, so every job is named by such
//! an entry, by a page of unfinished jobs, or by a page of finished ones. The records remain the truth: a page may name a job
//! that has changed since.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::json::{is_default, to_json};
use super::names::{Name, parent_of};
use super::record::Job;
use super::status::JobState;

/// Clients and the master's audit list a queue with at most this many jobs, which is cheap and misses nothing.
pub(crate) const SMALL_QUEUE: usize = 1000;
/// The most jobs that are listed in one request where the catalog would do. Their IDs fit a reply if they are UUIDs.
pub(crate) const LISTING_MAX: usize = 1_500_000;
/// What a node costs a server besides its name and data.
pub(crate) const NODE_BYTES: u64 = 128;
/// The same for a job's node, and for its place in the catalog.
const JOB_BYTES: u64 = NODE_BYTES + 60;

/// The data of a page of unfinished jobs: their IDs and `czxid`s. Nodes that are not jobs are listed there too.
pub(crate) type UnfinishedPage = Vec<(Name, i64)>;

/// What decides a job's turn: its priority, its position in its transaction, when it is due by the server's clock, its key
/// with that key's concurrency, and its tenant and kind.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Hint(
    pub i32,
    pub u16,
    pub i64,
    pub Option<(String, u16)>,
    #[serde(default, skip_serializing_if = "is_default")] pub (Option<String>, Name),
);

impl Hint {
    pub fn key(&self) -> Option<&str> {
        self.3.as_ref().map(|(key, _)| key.as_str())
    }
}

/// The hints for the jobs of a page, in their order. A job without one must be read.
pub(crate) type Hints = Vec<Option<Hint>>;

/// Identifies a finished job by the write that finished it. Each page is named after the lowest key that it can hold.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct EntryKey {
    pub mzxid: i64,
    pub id: Name,
}

impl EntryKey {
    pub fn of(job: &Job) -> Self {
        EntryKey { mzxid: job.stat.mzxid, id: job.id.clone() }
    }

    pub fn page_name(&self) -> String {
        format!("{:016x}-{}", self.mzxid, self.id)
    }

    pub fn from_page_name(name: &str) -> Option<Self> {
        let (mzxid, id) = name.split_once('-')?;
        let key = EntryKey { mzxid: i64::from_str_radix(mzxid, 16).ok()?, id: id.into() };
        (key.page_name() == name).then_some(key)
    }
}

/// What the catalog knows of a finished job.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Entry {
    pub czxid: i64,
    pub state: JobState,
    /// The end of its retention, by the server's clock.
    pub expires_ms: i64,
    /// The server's memory that it takes.
    pub bytes: u64,
    pub duration_ms: Option<u64>,
    /// The dependencies that a retry would need: IDs, and the names for its [shards](shards_of) and its children.
    pub needs: Vec<String>,
}

impl Entry {
    /// `finished_ms` is when the job's retention began.
    pub fn of(job: &Job, finished_ms: i64) -> Self {
        let (record, rules) = (&job.record, job.record.rules());
        let shards = rules.after_shards.map(|_| shards_of(&job.id));
        let children = record.has_children.then(|| children_of(&job.id));
        Entry {
            czxid: job.stat.czxid,
            state: record.state,
            expires_ms: finished_ms.saturating_add(record.due_after().as_millis() as i64),
            bytes: bytes_of(job),
            duration_ms: record.duration_ms,
            needs: match record.state {
                state if state == JobState::Succeeded || record.skipped => Vec::new(),
                _ => rules.after.iter().cloned().chain(shards).chain(children).collect(),
            },
        }
    }
}

/// The server's memory that a finished job takes.
pub(crate) fn bytes_of(job: &Job) -> u64 {
    let data_bytes =
        u64::from(job.stat.data_length.unsigned_abs()).saturating_add(job.record.bytes.unwrap_or(0));
    JOB_BYTES
        + NODE_BYTES * u64::from(job.stat.num_children.unsigned_abs())
        + 2 * job.id.len() as u64
        + data_bytes.min(u32::MAX.into())
}

/// Stands for all shards of a fan-out. No ID has a slash.
fn shards_of(id: &str) -> String {
    format!("{id}/")
}

/// Stands for all children of a job.
fn children_of(id: &str) -> String {
    format!("{id}//")
}

/// The name that stands for `id` and its siblings, if it has the form of a child's or a shard's.
pub(crate) fn siblings_of(id: &str) -> Option<String> {
    parent_of(id).map(children_of).or_else(|| shards_with(id))
}

fn shards_with(id: &str) -> Option<String> {
    id.rsplit_once('.').filter(|(_, index)| index.parse::<u32>().is_ok()).map(|(id, _)| shards_of(id))
}

/// Whether a failed or cancelled job needs the finished job `id`. `newest` finds the highest `czxid` among the jobs whose
/// [`needs`](Entry::needs) have a name. A dependency is never newer than its dependent, and a child
/// has none, so no two jobs retain each other.
pub(crate) fn is_needed(id: &str, czxid: i64, newest: impl Fn(&str) -> Option<i64>) -> bool {
    newest(id) > Some(czxid)
        || shards_with(id).is_some_and(|shards| newest(&shards) >= Some(czxid))
        || parent_of(id).and_then(|parent| newest(&children_of(parent))).is_some_and(|parent| parent < czxid)
}

/// The entries of a page of finished jobs.
pub(crate) type Entries = BTreeMap<EntryKey, Entry>;

pub(crate) fn encode_entries(entries: &Entries) -> Vec<u8> {
    let rows = entries.iter().map(|(key, entry)| {
        let Entry { czxid, state, expires_ms, bytes, duration_ms, needs } = entry;
        (&key.id, key.mzxid, czxid, state, expires_ms, bytes, duration_ms, needs)
    });
    to_json(&rows.collect::<Vec<_>>())
}

/// A damaged page is empty. The master then finds that jobs are missing, and enters them again.
pub(crate) fn decode_entries(data: &[u8]) -> Entries {
    type Row = (Name, i64, i64, JobState, i64, u32, Option<u64>, Vec<String>);
    let rows: Vec<Row> = serde_json::from_slice(data).unwrap_or_default();
    let entry = |(id, mzxid, czxid, state, expires_ms, bytes, duration_ms, needs): Row| {
        (EntryKey { mzxid, id }, Entry { czxid, state, expires_ms, bytes: bytes.into(), duration_ms, needs })
    };
    rows.into_iter().map(entry).filter(|(_, entry)| entry.state.is_finished()).collect()
}

/// What a page of finished jobs holds. It has a node of its own, so that nobody needs the entries to count them.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Summary {
    pub succeeded: u32,
    pub failed: u32,
    pub cancelled: u32,
    pub bytes: u64,
    /// Of the largest job.
    pub largest_bytes: u64,
    /// The earliest end of a retention.
    pub expires_ms: Option<i64>,
    /// The names in the [`needs`](Entry::needs) of its entries, each with the highest `czxid` of those.
    #[serde(skip_serializing_if = "is_default")]
    pub needs: BTreeMap<String, i64>,
}

impl Summary {
    pub fn of(entries: &Entries) -> Self {
        let mut summary = Summary::default();
        for entry in entries.values() {
            *match entry.state {
                JobState::Succeeded => &mut summary.succeeded,
                JobState::Failed => &mut summary.failed,
                _ => &mut summary.cancelled,
            } += 1;
            summary.bytes += entry.bytes;
            summary.largest_bytes = summary.largest_bytes.max(entry.bytes);
            summary.expires_ms = Some(summary.expires_ms.unwrap_or(i64::MAX).min(entry.expires_ms));
            for name in &entry.needs {
                let newest = summary.needs.entry(name.clone()).or_default();
                *newest = entry.czxid.max(*newest);
            }
        }
        summary
    }

    pub fn count(&self, state: JobState) -> u64 {
        u64::from(match state {
            JobState::Succeeded => self.succeeded,
            JobState::Failed => self.failed,
            JobState::Cancelled => self.cancelled,
            JobState::Pending | JobState::Running => 0,
        })
    }

    pub fn jobs(&self) -> u64 {
        u64::from(self.succeeded) + u64::from(self.failed) + u64::from(self.cancelled)
    }
}
