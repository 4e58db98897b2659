//! The settings that apply to a whole queue.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::jobs::format::options::{from_millis, to_millis};

/// The pause flag and the limits of a queue, across all its workers.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct QueueSettings {
    /// Whether the master assigns no jobs and submits no scheduled ones.
    pub paused: bool,
    /// Maximum number of jobs that are assigned at once.
    pub concurrency: Option<usize>,
    /// Maximum rate at which attempts are assigned.
    pub rate: Option<RateLimit>,
}

/// At most a number of attempts in any period of a given length.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct RateLimit {
    jobs: u32,
    period_ms: u64,
}

impl RateLimit {
    /// At most `jobs` attempts in any `period`. The period has millisecond precision and is capped at ten years.
    pub fn new(jobs: u32, period: Duration) -> Self {
        RateLimit { jobs, period_ms: to_millis(period).max(1) }
    }

    /// The number of attempts per period.
    pub fn jobs(&self) -> u32 {
        self.jobs
    }

    /// The length of the period.
    pub fn period(&self) -> Duration {
        from_millis(self.period_ms)
    }
}
