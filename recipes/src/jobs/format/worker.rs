//! The nodes of a worker: its registration, its directory of grants, and the attempts in it.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::json::{is_default, to_padded_json};
use super::options::from_millis;
use crate::jobs::format::names::{Name, named_job, nonce};

/// Appended to the name of an attempt that was taken from its worker, until its handler has stopped.
pub(crate) const STOPPING: &str = ".stopping";

/// The most jobs of one grant.
pub(crate) const JOBS_PER_GRANT: usize = 250;
/// A worker gives back a job that was granted ahead, unless it has started within this time.
pub(crate) const AHEAD_WAIT: Duration = Duration::from_millis(250);

/// Names a *grant*, the node `assign/<worker>/<node>`. That of one job is `<id>@<nonce>`, and its data is the job's progress. A
/// *shared* one is `@<nonce>`. Its data is a line for each ID, and its children hold their progress.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Assignment {
    pub worker: Name,
    /// Empty once the job has succeeded.
    #[serde(default, skip_serializing_if = "is_default")]
    pub node: Name,
}

impl Assignment {
    pub fn is_shared(&self) -> bool {
        named_job(&self.node).is_none()
    }

    /// The name of the node that says that the attempt of a job is to stop.
    pub fn stopping(&self, id: &str) -> String {
        format!("{id}@{}{STOPPING}", nonce(&self.node))
    }
}

/// The IDs in a shared grant.
pub(crate) fn granted_ids(data: &[u8]) -> Vec<Name> {
    String::from_utf8_lossy(data).lines().map(Name::new).collect()
}

/// The data of `workers/<worker>`.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct WorkerRecord {
    #[serde(rename = "slots")]
    pub concurrency: usize,
    /// It gets only the jobs of this kind.
    #[serde(default, skip_serializing_if = "is_default")]
    pub kind: Name,
    /// The same number in the registrations of one process, which a job can crash together.
    #[serde(default, skip_serializing_if = "is_default")]
    pub process: Option<u64>,
    /// It accepts shared grants, and jobs ahead of its slots.
    #[serde(default)]
    pub prefetches: bool,
    /// It has a compensation for the jobs that it starts.
    #[serde(default, skip_serializing_if = "is_default")]
    pub compensates: bool,
    #[serde(default)]
    pub draining: bool,
    #[serde(default)]
    pub grace_ms: u64,
    #[serde(default)]
    pub format: u32,
}

impl WorkerRecord {
    /// How much the grace period can delay a report, as the manual states for workers in other languages.
    pub fn report_delay(&self) -> Duration {
        2 * from_millis(self.grace_ms)
    }
}

/// The data of `assign/<worker>`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct WorkerCondition {
    /// The worker has outcomes that the server refuses for lack of space.
    pub out_of_space: bool,
    /// It was asked to stop, so the jobs that it leaves behind have not crashed it.
    pub stopped: bool,
}

impl WorkerCondition {
    pub fn encode(self) -> Vec<u8> {
        to_padded_json(&self, 40)
    }
}

/// The data of a [stopping](STOPPING) attempt, which keeps its worker's slot.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Stopping {
    #[serde(skip_serializing_if = "is_default")]
    pub key: Option<String>,
    #[serde(skip_serializing_if = "is_default")]
    pub key_concurrency: Option<u32>,
    #[serde(skip_serializing_if = "is_default")]
    pub tenant: Option<String>,
    /// The master has given up on the attempt, which may never stop. Unlike a cancelled one, it holds back no other worker.
    #[serde(skip_serializing_if = "is_default")]
    pub overdue: bool,
}

impl Stopping {
    pub fn key_limit(&self) -> u32 {
        self.key_concurrency.unwrap_or(1)
    }
}
