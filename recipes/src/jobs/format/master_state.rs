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
    /// Set if the catalog is complete.
    pub catalog: Option<Stamp>,
    /// The server has refused the last assignment for lack of space.
    pub out_of_space: bool,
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
