//! Read-only views of jobs and workers.

use std::collections::BTreeMap;
use std::fmt;

use serde::{Deserialize, Serialize};

use crate::jobs::format::json::is_default;
use crate::jobs::{Condition, RateLimit, Shard};

/// The lifecycle state of a job.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum JobState {
    /// Waiting for a worker, its start time, the end of its backoff, its key or a dependency.
    Pending,
    /// Assigned to a worker.
    Running,
    /// Finished with a result.
    Succeeded,
    /// Failed permanently or exhausted its attempts.
    Failed,
    /// Cancelled before it finished.
    Cancelled,
}

impl JobState {
    /// Whether the job has succeeded, failed or been cancelled.
    pub fn is_finished(self) -> bool {
        !matches!(self, JobState::Pending | JobState::Running)
    }

    pub(crate) fn name(self) -> &'static str {
        match self {
            JobState::Pending => "pending",
            JobState::Running => "running",
            JobState::Succeeded => "succeeded",
            JobState::Failed => "failed",
            JobState::Cancelled => "cancelled",
        }
    }
}

impl fmt::Display for JobState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.name())
    }
}

/// A job without its payload and result.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct JobStatus {
    /// The ID that the job was submitted with.
    pub id: String,
    /// Its [kind](crate::jobs::Job::KIND), which is empty if it has none.
    #[serde(skip_serializing_if = "is_default")]
    pub kind: String,
    /// The current state.
    pub state: JobState,
    /// Number of attempts, including a running one.
    pub attempts: u32,
    /// The worker of the current or last attempt.
    pub worker: Option<String>,
    /// Why the last unsuccessful attempt ended. Cleared when the job succeeds.
    pub error: Option<String>,
    /// The latest progress message of the running attempt.
    pub progress: Option<String>,
    /// Submission time by the server's clock, in milliseconds since the Unix epoch.
    pub submitted_ms: i64,
    /// Time of the last state change, by the same clock.
    pub updated_ms: i64,
    /// The job's [priority](crate::jobs::JobOptions::priority).
    pub priority: i32,
    /// The earliest start of a job that is delayed, snoozes or waits for a retry, by the same clock.
    pub run_at_ms: Option<i64>,
    /// How long the handler ran in the last attempt that reported an outcome.
    pub duration_ms: Option<u64>,
    /// The job's [key](crate::jobs::NewJob::key).
    #[serde(skip_serializing_if = "is_default")]
    pub key: Option<String>,
    /// Its [tenant](crate::jobs::NewJob::tenant).
    #[serde(skip_serializing_if = "is_default")]
    pub tenant: Option<String>,
    /// The job whose [child](crate::jobs::Attempt::child) it is.
    #[serde(skip_serializing_if = "is_default")]
    pub parent: Option<String>,
    /// The [events](crate::jobs::Attempt::event) that it is suspended for.
    #[serde(skip_serializing_if = "is_default")]
    pub awaited_events: Vec<String>,
    /// Some of the children that it is suspended for.
    #[serde(skip_serializing_if = "is_default")]
    pub awaited_jobs: Vec<String>,
    /// Whether it has failed or was cancelled with a [compensation](crate::jobs::Worker::compensation). It is unfinished until that
    /// has run.
    #[serde(skip_serializing_if = "is_default")]
    pub is_undone: bool,
    /// The jobs that it [depends on](crate::jobs::NewJob::after).
    #[serde(skip_serializing_if = "is_default")]
    pub after: Vec<String>,
    /// The conditions for those of them that need not succeed.
    #[serde(skip_serializing_if = "is_default")]
    pub conditions: BTreeMap<String, Condition>,
    /// For a final job, the condition for its shards.
    #[serde(skip_serializing_if = "is_default")]
    pub shard_condition: Condition,
    /// Whether it is cancelled because a dependency has made it [unnecessary](crate::jobs::NewJob::after_failed).
    #[serde(skip_serializing_if = "is_default")]
    pub skipped: bool,
    /// The [rate limit](crate::jobs::NewJob::key_rate) of its key.
    #[serde(skip_serializing_if = "is_default")]
    pub key_rate: Option<RateLimit>,
    /// Its [deadline](crate::jobs::NewJob::start_within) by the server's clock, while it has yet to start.
    #[serde(skip_serializing_if = "is_default")]
    pub start_by_ms: Option<i64>,
    /// How often it has [snoozed](crate::jobs::Failure::snooze) since it was submitted or last retried.
    #[serde(skip_serializing_if = "is_default")]
    pub snoozes: u32,
    /// Whether it is pending because its last attempt has snoozed.
    #[serde(skip_serializing_if = "is_default")]
    pub is_snoozed: bool,
    /// Its place in a fan-out.
    #[serde(skip_serializing_if = "is_default")]
    pub shard: Option<Shard>,
    /// For the [final job](crate::jobs::NewJob::final_job) of a fan-out, the number of shards.
    #[serde(skip_serializing_if = "is_default")]
    pub after_shards: Option<u32>,
    /// Whether it is unfinished and has lost so many workers that it gets a whole one, unless the queue's
    /// [isolation](crate::jobs::JobQueue::set_isolation) is off.
    #[serde(skip_serializing_if = "is_default")]
    pub runs_alone: bool,
    /// Whether `error` is that of an attempt that exceeded its time limit. Releases before 0.1.2 did not record this.
    /// Not serialized.
    #[serde(skip)]
    pub has_timed_out: bool,
}

/// The unfinished jobs of one kind, from [`QueueStats::kinds`](crate::jobs::QueueStats::kinds).
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct KindStats {
    /// Pending jobs whose delay or backoff has not ended.
    pub delayed: u64,
    /// The other pending jobs.
    pub pending: u64,
    /// Running jobs.
    pub running: u64,
}

/// The effect of [`JobQueue::submit_with`](crate::jobs::JobQueue::submit_with).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Submission {
    /// The job was created.
    Created,
    /// A job with this ID and payload exists in this state, so nothing changed. A finished job does not run again.
    /// After a connection loss, it may be the job that this call created.
    Existing(JobState),
}

/// A registered worker. One that has several kinds is listed once for each.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct WorkerInfo {
    /// The worker's name.
    pub name: String,
    /// The [kind](crate::jobs::Job::KIND) of its jobs, which is empty for those without one.
    #[serde(skip_serializing_if = "is_default")]
    pub kind: String,
    /// Maximum number of jobs that it runs at once.
    pub concurrency: usize,
    /// Number of jobs assigned to it. While its jobs are short, that includes some that wait for a slot.
    pub running: usize,
    /// Whether it is shutting down and accepts no new jobs.
    pub draining: bool,
    /// The version of the job format that it knows. It gets no job that needs a later one.
    pub format: u32,
    /// Whether it has finished attempts whose outcomes the server refuses for lack of space. Their jobs stay running.
    #[serde(skip_serializing_if = "is_default")]
    pub out_of_space: bool,
    /// The job that [runs alone](JobStatus::runs_alone) on it, and leaves its other slots unused.
    #[serde(skip_serializing_if = "is_default")]
    pub isolated_job: Option<String>,
}

impl WorkerInfo {
    /// The number of workers in a listing, in which each counts once, whatever its kinds.
    pub fn count(workers: &[WorkerInfo]) -> usize {
        // Several workers can have one name.
        let mut listings = BTreeMap::<_, BTreeMap<_, usize>>::new();
        for worker in workers {
            *listings.entry(&worker.name).or_default().entry(&worker.kind).or_default() += 1;
        }
        listings.values().filter_map(|kinds| kinds.values().max()).sum()
    }
}
