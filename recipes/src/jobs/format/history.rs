//! The bounded history of a job's attempts.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::jobs::MAX_HISTORY;
use crate::jobs::format::json::to_json;

/// Size of the encoded history above which its oldest attempts are dropped. A record must fit one request together
/// with the largest result.
const MAX_HISTORY_BYTES: usize = 16 << 10;

/// One attempt in a job's [history](crate::jobs::JobDetails::history).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct AttemptInfo {
    /// The attempt's [number](crate::jobs::Attempt::number).
    pub number: u32,
    /// The name of its worker.
    pub worker: String,
    /// When it started, by the server's clock, in milliseconds since the Unix epoch.
    pub started_ms: i64,
    /// When its outcome was recorded, by the same clock. `None` while it runs.
    pub ended_ms: Option<i64>,
    /// How it ended.
    pub outcome: AttemptOutcome,
    /// Why it did not succeed. May have several lines.
    pub error: Option<String>,
}

/// How an attempt ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum AttemptOutcome {
    /// It has not ended.
    Running,
    /// It recorded the job's result.
    Succeeded,
    /// Its handler returned an error or panicked.
    Failed,
    /// It exceeded the job's timeout.
    TimedOut,
    /// Its worker stopped or lost its session.
    Interrupted,
    /// Every worker declined the job.
    Declined,
    /// The job was cancelled.
    Cancelled,
}

impl fmt::Display for AttemptOutcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            AttemptOutcome::Running => "running",
            AttemptOutcome::Succeeded => "succeeded",
            AttemptOutcome::Failed => "failed",
            AttemptOutcome::TimedOut => "timed out",
            AttemptOutcome::Interrupted => "interrupted",
            AttemptOutcome::Declined => "declined",
            AttemptOutcome::Cancelled => "cancelled",
        })
    }
}

pub(crate) fn append(history: &mut Vec<AttemptInfo>, attempt: AttemptInfo) {
    history.push(attempt);
    while history.len() > MAX_HISTORY || (history.len() > 1 && to_json(history).len() > MAX_HISTORY_BYTES) {
        history.remove(0);
    }
}
