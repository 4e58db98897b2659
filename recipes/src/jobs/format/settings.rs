//! The settings that apply to a whole queue.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::jobs::format::json::is_default;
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
    /// How many finished jobs are retained.
    #[serde(skip_serializing_if = "is_default")]
    pub retention: RetentionLimit,
    /// The number of pending and running jobs from which submissions are refused.
    #[serde(skip_serializing_if = "is_default")]
    pub max_unfinished: Option<u64>,
    /// Whether a job that may have crashed its workers still shares one with other jobs.
    #[serde(skip_serializing_if = "is_default")]
    pub isolation_disabled: bool,
    /// Whether the keys [take turns](crate::jobs::JobQueue::set_fairness).
    #[serde(skip_serializing_if = "is_default")]
    pub fair: bool,
}

/// The data of `job-settings/ext`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct ExtSettings {
    pub max_unfinished: Option<u64>,
    pub isolation_disabled: bool,
    pub fair: bool,
}

impl QueueSettings {
    /// Divides the settings among their nodes.
    pub(crate) fn split(self) -> (QueueSettings, RetentionLimit, ExtSettings) {
        let QueueSettings { paused, concurrency, rate, retention, max_unfinished, isolation_disabled, fair } =
            self;
        let base = QueueSettings { paused, concurrency, rate, ..QueueSettings::default() };
        (base, retention, ExtSettings { max_unfinished, isolation_disabled, fair })
    }

    pub(crate) fn joined(self, retention: RetentionLimit, ext: ExtSettings) -> Self {
        let ExtSettings { max_unfinished, isolation_disabled, fair } = ext;
        QueueSettings { retention, max_unfinished, isolation_disabled, fair, ..self }
    }
}

/// A limit on the finished jobs that a queue retains. Beyond it, the master deletes those that are closest to the end of their
/// [retention](crate::jobs::JobOptions::retention), except dependencies that are still needed.
///
/// With the default value, the succeeded and cancelled jobs may take [`DEFAULT_RETAINED_BYTES`](crate::jobs::DEFAULT_RETAINED_BYTES), or
/// more if they have finished within the last minute. Failed jobs then stay for their whole retention.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
#[must_use]
pub struct RetentionLimit {
    /// Maximum number of finished jobs.
    pub jobs: Option<u64>,
    /// Maximum memory that they take on a server: their payloads, contexts and results, and about 1 KB each.
    pub bytes: Option<u64>,
}

impl RetentionLimit {
    /// Retains at most this many finished jobs.
    pub fn jobs(self, jobs: u64) -> Self {
        RetentionLimit { jobs: Some(jobs), ..self }
    }

    /// Retains finished jobs that take at most this much memory on a server.
    pub fn bytes(self, bytes: u64) -> Self {
        RetentionLimit { bytes: Some(bytes), ..self }
    }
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
