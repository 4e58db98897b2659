//! What one master leaves for the next, and for clients.

use std::collections::BTreeMap;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use zk_client::Stat;

use super::json::{from_json, is_default, to_padded_json};
use super::rate::RateLog;
use super::status::KindStats;

/// The data of `leader-ext/state`. A master drops the fields that its release does not know.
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
    /// Whether `tasks` has nodes that are no jobs.
    #[serde(skip_serializing_if = "is_default")]
    pub has_foreign_nodes: bool,
    /// The longest wait for a worker at the last count.
    #[serde(skip_serializing_if = "is_default")]
    pub longest_wait_ms: u64,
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
}

/// The data of `leader-ext/kinds`: the [`Backlog`] by kind, up to [`COUNTED_KINDS`]. It is empty if no job has one.
pub(crate) type KindCounts = BTreeMap<String, KindStats>;
pub(crate) const COUNTED_KINDS: usize = 1000;

impl MasterState {
    /// The format of the elected master, given its node and the saved state. `None` until it has saved that, just after its
    /// election. The first master creates the state's node empty.
    pub fn format_of(master: Option<&Stat>, saved: Option<&(Bytes, Stat)>) -> Option<u32> {
        let (master, (data, saved)) = master.zip(saved)?;
        let state =
            from_json::<MasterState>(data).ok().filter(|_| master.czxid < saved.mzxid && !data.is_empty())?;
        Some(state.format)
    }

    /// The count of the unfinished jobs, if clients cannot make their own and the catalog has all others.
    pub fn large_backlog(&self) -> Option<Backlog> {
        self.backlog.filter(|_| self.catalog.is_some())
    }

    pub fn encode(&self) -> Vec<u8> {
        to_padded_json(self, 512)
    }
}

/// A catalog stays complete while this is unchanged: the queue is not a copy, and nothing has invalidated the catalog.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Stamp {
    /// The `czxid` of `tasks`.
    pub queue: i64,
    /// The writes to `leader-ext/epoch` without one to `leader-ext`. An election writes both, and `zk import` only the first.
    pub invalidations: i32,
}
