//! Priority, delay, retry, timeout and retention settings of a job.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use serde::ser::SerializeMap;
use serde::{Deserialize, Serialize, Serializer};

use crate::jobs::format::json::is_default;

const HOUR_MS: u64 = 3_600_000;
/// Longer durations are clamped, so that deadlines cannot overflow the clock.
pub(crate) const MAX_MS: u64 = 10 * 365 * 24 * HOUR_MS;

/// Settings that are stored with each job, so masters and workers need no configuration.
/// Durations have millisecond precision and are capped at ten years.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[must_use]
pub struct JobOptions {
    pub(crate) max_attempts: u32,
    pub(crate) max_interruptions: u32,
    timeout_ms: u64,
    backoff_ms: u64,
    max_backoff_ms: u64,
    retention_ms: u64,
    failed_retention_ms: u64,
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) priority: i32,
    #[serde(skip_serializing_if = "is_default")]
    delay_ms: u64,
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) run_at_ms: Option<i64>,
}

/// A job's record omits these values, so they are part of its format.
impl Default for JobOptions {
    fn default() -> Self {
        JobOptions {
            max_attempts: 25,
            max_interruptions: 10,
            timeout_ms: HOUR_MS,
            backoff_ms: 1000,
            max_backoff_ms: HOUR_MS / 4,
            retention_ms: 24 * HOUR_MS,
            failed_retention_ms: 7 * 24 * HOUR_MS,
            priority: 0,
            delay_ms: 0,
            run_at_ms: None,
        }
    }
}

impl JobOptions {
    /// The job fails after this many attempts have failed or timed out. Default 25, which outlast an outage of three hours. Minimum 1.
    pub fn max_attempts(self, max_attempts: u32) -> Self {
        JobOptions { max_attempts, ..self }
    }

    /// The job fails after this many attempts have lost their worker, so that a job that crashes its process cannot
    /// do so forever. Counted separately from failed attempts. Default 10, minimum 1.
    pub fn max_interruptions(self, max_interruptions: u32) -> Self {
        JobOptions { max_interruptions, ..self }
    }

    /// Time limit of each attempt. Default 1 hour.
    pub fn timeout(self, timeout: Duration) -> Self {
        JobOptions { timeout_ms: to_millis(timeout), ..self }
    }

    /// Delay before the second attempt. It doubles with each failure, up to `max`. Default 1 s to 15 min. Each delay is
    /// lengthened by up to a quarter, so that jobs that fail together are not retried together.
    pub fn backoff(self, initial: Duration, max: Duration) -> Self {
        JobOptions { backoff_ms: to_millis(initial), max_backoff_ms: to_millis(max.max(initial)), ..self }
    }

    /// How long a succeeded or cancelled job is retained. Afterwards its result is gone, and submitting its ID
    /// creates a new job. Default 24 hours.
    pub fn retention(self, retention: Duration) -> Self {
        JobOptions { retention_ms: to_millis(retention), ..self }
    }

    /// How long a failed job is retained. Default 7 days.
    pub fn failed_retention(self, retention: Duration) -> Self {
        JobOptions { failed_retention_ms: to_millis(retention), ..self }
    }

    /// Jobs with a higher priority are assigned first. Running jobs are not preempted. Default 0.
    pub fn priority(self, priority: i32) -> Self {
        JobOptions { priority, ..self }
    }

    /// The job starts no earlier than this long after its submission.
    pub fn delay(self, delay: Duration) -> Self {
        JobOptions { delay_ms: to_millis(delay), ..self }
    }

    /// The job starts no earlier than `time`, by the clock of the ZooKeeper servers.
    pub fn run_at(self, time: SystemTime) -> Self {
        let since_epoch = time.duration_since(UNIX_EPOCH).unwrap_or_default();
        let millis = since_epoch.as_nanos().div_ceil(1_000_000);
        JobOptions { run_at_ms: Some(i64::try_from(millis).unwrap_or(i64::MAX)), ..self }
    }

    /// Writes the fields that differ from their defaults.
    pub(crate) fn serialize_changes<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let (mut map, default) = (serializer.serialize_map(None)?, JobOptions::default());
        macro_rules! changed {
            ($($field:ident)*) => {
                // The pattern fails to compile if a field is missing here.
                let JobOptions { $($field),* } = *self;
                $(if $field != default.$field {
                    map.serialize_entry(stringify!($field), &$field)?;
                })*
            };
        }
        changed!(max_attempts max_interruptions timeout_ms backoff_ms max_backoff_ms retention_ms failed_retention_ms priority delay_ms run_at_ms);
        map.end()
    }

    /// The earliest start of a delayed job that was submitted at `submitted_ms`.
    pub(crate) fn start_ms(&self, submitted_ms: i64) -> Option<i64> {
        let delay_ms = Some(self.start_delay().as_millis() as i64).filter(|delay_ms| *delay_ms > 0);
        delay_ms.map(|delay_ms| submitted_ms.saturating_add(delay_ms)).max(self.run_at_ms)
    }

    pub(crate) fn start_delay(&self) -> Duration {
        from_millis(self.delay_ms)
    }

    pub(crate) fn undelayed(self) -> Self {
        JobOptions { delay_ms: 0, run_at_ms: None, ..self }
    }

    pub(crate) fn time_limit(&self) -> Duration {
        from_millis(self.timeout_ms)
    }

    pub(crate) fn delay_after(&self, failures: u32) -> Duration {
        let factor = 2u64.saturating_pow(failures.saturating_sub(1));
        from_millis(self.backoff_ms.saturating_mul(factor).min(self.max_backoff_ms))
    }

    pub(crate) fn retained_for(&self, failed: bool) -> Duration {
        from_millis(if failed { self.failed_retention_ms } else { self.retention_ms })
    }
}

pub(crate) fn to_millis(duration: Duration) -> u64 {
    duration.as_millis().min(MAX_MS.into()) as u64
}

/// For a duration that is validated later.
pub(crate) fn to_unclamped_millis(duration: Duration) -> u64 {
    duration.as_millis().try_into().unwrap_or(u64::MAX)
}

/// Whole milliseconds, up to [`MAX_MS`].
pub(crate) fn clamped(time: Duration) -> Duration {
    from_millis(to_millis(time))
}

pub(crate) fn from_millis(millis: u64) -> Duration {
    Duration::from_millis(millis.min(MAX_MS))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backoff_doubles_up_to_its_limit() {
        let delays = [1, 2, 3, 7, u32::MAX].map(|n| JobOptions::default().delay_after(n).as_secs());
        assert_eq!(delays, [1, 2, 4, 64, 900]);
    }
}
