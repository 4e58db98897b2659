//! The master's count of a queue's outcomes, which does not fall when jobs are deleted.

use serde::{Deserialize, Serialize};

use super::json::to_padded_json;
use crate::jobs::JobState;

const MINUTE_MS: i64 = 60_000;
const RETAINED_MS: i64 = 60 * MINUTE_MS;

/// What a queue has done, from [`JobQueue::activity`](crate::jobs::JobQueue::activity).
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct QueueActivity {
    /// All outcomes so far, including those of jobs that were deleted or retried since.
    pub totals: OutcomeCounts,
    /// The last hour in which anything has happened, oldest first. Minutes without outcomes or waiting jobs are omitted.
    pub minutes: Vec<MinuteActivity>,
}

/// Numbers of jobs by their final state.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct OutcomeCounts {
    /// Jobs that have succeeded.
    pub succeeded: u64,
    /// Jobs that have failed for good.
    pub failed: u64,
    /// Jobs that were cancelled or skipped.
    pub cancelled: u64,
}

/// One minute of a [`QueueActivity`].
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct MinuteActivity {
    /// Its start by the server's clock, in milliseconds since the Unix epoch.
    pub start_ms: i64,
    /// The jobs that have finished in it.
    pub finished: OutcomeCounts,
    /// The highest [longest wait](crate::jobs::QueueStats::longest_wait) among samples that are five seconds apart.
    pub longest_wait_ms: u64,
}

/// The data of `leader-ext/activity`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct StoredActivity {
    pub activity: QueueActivity,
    /// The `czxid` of `tasks`, which differs in a copy, and the `czxid` of the newest entry of `changes` that is counted.
    pub queue: i64,
    pub zxid: i64,
    /// The version of `cancellations` that is counted.
    pub cancellations: u32,
}

impl StoredActivity {
    /// In a copy, zxids and versions start again. Its entries are yet to be counted, because the count is stored with their deletion.
    pub fn of_queue(self, queue: i64) -> Self {
        if self.queue == queue { self } else { StoredActivity { queue, zxid: 0, cancellations: 0, ..self } }
    }

    /// Counts the cancellations up to this version of their node. Returns whether there were any.
    pub fn count_cancellations(&mut self, version: u32) -> bool {
        let jobs = version.saturating_sub(std::mem::replace(&mut self.cancellations, version));
        self.activity.totals.add(JobState::Cancelled, jobs.into());
        jobs > 0
    }

    /// It always has room for the totals, however large they become.
    pub fn encode(&self) -> Vec<u8> {
        to_padded_json(self, 230)
    }
}

impl OutcomeCounts {
    fn add_all(&mut self, other: OutcomeCounts) {
        self.add(JobState::Succeeded, other.succeeded);
        self.add(JobState::Failed, other.failed);
        self.add(JobState::Cancelled, other.cancelled);
    }

    pub(crate) fn add(&mut self, state: JobState, jobs: u64) {
        let count = match state {
            JobState::Succeeded => &mut self.succeeded,
            JobState::Failed => &mut self.failed,
            _ => &mut self.cancelled,
        };
        *count = count.saturating_add(jobs);
    }
}

impl QueueActivity {
    pub(crate) fn count(&mut self, outcomes: OutcomeCounts, time_ms: i64, now_ms: i64) {
        self.totals.add_all(outcomes);
        self.minute(time_ms, now_ms).into_iter().for_each(|minute| minute.finished.add_all(outcomes));
    }

    /// The minute of `time_ms`, unless that is more than an hour before `now_ms`. Drops those that are, or are in the future.
    pub(crate) fn minute(&mut self, time_ms: i64, now_ms: i64) -> Option<&mut MinuteActivity> {
        let hour = now_ms.saturating_sub(RETAINED_MS)..=now_ms.saturating_add(MINUTE_MS);
        let start_ms =
            Some(time_ms.saturating_sub(time_ms.rem_euclid(MINUTE_MS))).filter(|ms| hour.contains(ms))?;
        if self.minutes.last().is_some_and(|last| last.start_ms == start_ms) {
            return self.minutes.last_mut();
        }
        self.minutes.retain(|minute| hour.contains(&minute.start_ms));
        let index =
            self.minutes.binary_search_by_key(&start_ms, |minute| minute.start_ms).unwrap_or_else(|index| {
                self.minutes.insert(index, MinuteActivity { start_ms, ..MinuteActivity::default() });
                index
            });
        self.minutes.get_mut(index)
    }
}
