//! What one master leaves for the next, and for clients.

use serde::{Deserialize, Serialize};

use super::json::to_padded_json;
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
    /// The term in which the catalog was last known to be complete.
    pub catalog: Option<TermId>,
    /// The server has refused the last assignment for lack of space.
    pub out_of_space: bool,
}

impl MasterState {
    pub fn encode(&self) -> Vec<u8> {
        to_padded_json(self, 512)
    }
}

/// Identifies a master's term. A catalog is complete only if no term has passed without maintaining it, and the queue is not
/// a copy.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct TermId {
    /// The `czxid` of `tasks`.
    pub queue: i64,
    /// The version of `master-ext/epoch`, which every election increments.
    pub epoch: i32,
}

impl TermId {
    pub fn previous(self) -> Self {
        TermId { epoch: self.epoch.wrapping_sub(1), ..self }
    }
}
