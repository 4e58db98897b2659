//! What one master leaves for the next, and for clients.

use serde::{Deserialize, Serialize};

use super::json::{is_default, to_padded_json};
use super::rate::RateLog;

/// The data of `master-ext/state`. A master drops the fields that its release does not know.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct MasterState {
    #[serde(flatten)]
    pub rate_log: RateLog,
    pub format: u32,
    /// The master's estimate of the server's clock, and a step forward that it has not confirmed yet.
    pub time_ms: Option<i64>,
    pub jumped_ms: Option<i64>,
    /// Set if the catalog is complete.
    pub catalog: Option<Stamp>,
    /// The server has refused the last assignment for lack of space.
    pub out_of_space: bool,
    /// The master is making room after a shortage, so submitters must not add jobs.
    #[serde(skip_serializing_if = "is_default")]
    pub refuses_jobs: bool,
    /// The last count of the unfinished jobs, if there are more than [`LARGE_BACKLOG`].
    #[serde(skip_serializing_if = "Option::is_none")]
    pub backlog: Option<Backlog>,
    /// The number of finished jobs, while the queue limits its unfinished ones.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub finished_jobs: Option<u64>,
}

/// Clients count up to this many unfinished jobs themselves.
pub(crate) const LARGE_BACKLOG: usize = 10_000;

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Backlog {
    pub delayed: u64,
    pub pending: u64,
    pub running: u64,
    /// Nodes that are not jobs.
    pub foreign: u64,
    pub longest_wait_ms: u64,
}

impl MasterState {
    pub fn encode(&self) -> Vec<u8> {
        to_padded_json(self, 512)
    }
}

/// A catalog stays complete while this is unchanged: the queue is not a copy, and no earlier release has been its master.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Stamp {
    /// The `czxid` of `tasks`.
    pub queue: i64,
    /// Every election writes `master-ext/epoch`, and those since 0.1.3 also write `master-ext`. This is the difference of their
    /// versions.
    pub earlier_terms: i32,
}
