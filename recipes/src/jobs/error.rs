//! Errors of the job system and of job handlers.

use std::fmt::Display;
use std::time::Duration;

use super::{MAX_CHECKPOINT_BYTES, MAX_DATA_BYTES, MAX_NAME_BYTES, MAX_SNOOZE};
use crate::RecipeError;

pub(super) type Result<T, E = JobError> = std::result::Result<T, E>;

/// Error of a job operation.
#[derive(Debug, Clone, thiserror::Error)]
#[non_exhaustive]
pub enum JobError {
    /// A ZooKeeper request failed permanently.
    #[error(transparent)]
    Recipe(#[from] RecipeError),
    /// No job has this ID.
    #[error(
        "job {0:?} not found: it was never submitted, or was deleted by a client, by its retention or by the queue's limit"
    )]
    NotFound(String),
    /// The ID belongs to a job with another kind, payload, key, dependencies or shards.
    #[error(
        "job {0:?} already exists with a different payload or rules; use another ID, or delete that job first"
    )]
    Conflict(String),
    /// The job that was waited for is not of the [kind](super::Job) whose result was expected.
    #[error("job {id:?} is of another kind ({kind:?}), so its result has another type")]
    WrongKind {
        /// The job's ID.
        id: String,
        /// Its kind.
        kind: String,
    },
    /// A fan-out was submitted again, but only some of its jobs exist.
    #[error(
        "fan-out {id:?} exists without {}: deleted, expired or never submitted; use another ID, or delete its other jobs first",
        name_some(missing)
    )]
    IncompleteFanOut {
        /// The fan-out's ID.
        id: String,
        /// The IDs of the jobs that do not exist.
        missing: Vec<String>,
    },
    /// The job failed and will not be retried automatically.
    #[error("job {id:?} failed: {error}")]
    Failed {
        /// The job's ID.
        id: String,
        /// The error of the last attempt.
        error: String,
    },
    /// The job has the format of an earlier release, so it cannot be changed until a master has converted the queue.
    #[error(
        "the job was stored by an earlier release; stop that release's workers and start one of this release, which converts the queue"
    )]
    OutdatedMaster,
    /// The job was cancelled.
    #[error("job {0:?} was cancelled")]
    Cancelled(String),
    /// A job ID, worker name or master name is not a valid znode name.
    #[error(
        "invalid name {0:?}: expected 1 to {MAX_NAME_BYTES} bytes without '/' or control characters, and not \".\" or \"..\""
    )]
    InvalidName(String),
    /// The encoded payload has this many bytes, more than [`MAX_DATA_BYTES`].
    #[error("payload of {0} bytes exceeds the limit of {MAX_DATA_BYTES} bytes")]
    PayloadTooLarge(usize),
    /// The submission would exceed the queue's [limit](super::JobQueue::limit_unfinished). It can be repeated once jobs have finished.
    #[error("the queue has {unfinished} unfinished jobs, and {jobs} more would exceed its limit of {limit}")]
    #[non_exhaustive]
    QueueFull {
        /// The number of jobs that were to be created together.
        jobs: u64,
        /// The number of pending and running jobs.
        unfinished: u64,
        /// The queue's limit.
        limit: u64,
    },
    /// The server has refused the queue's writes with QUOTA_EXCEEDED, and the master needs the room to run the accepted jobs.
    #[error(
        "the server is out of space (QUOTA_EXCEEDED), so the queue takes no job until its master has made room"
    )]
    OutOfSpace,
    /// A long list of [`submit_many`](super::JobQueue::submit_many) was submitted only in part.
    #[error("only the first {submitted} jobs of the list are known to be submitted: {cause}")]
    #[non_exhaustive]
    PartlySubmitted {
        /// The index of the job with which to resume.
        submitted: usize,
        /// Why the next part has failed.
        cause: Box<JobError>,
    },
    /// A running job cannot be deleted.
    #[error("job {0:?} is running; cancel it first")]
    Running(String),
    /// A worker has no handler, two for one kind, a compensation without its handler, or an invalid kind.
    #[error("invalid worker: {0}")]
    InvalidWorker(String),
    /// A cron expression, time zone or schedule name is invalid.
    #[error("invalid schedule: {0}")]
    InvalidSchedule(String),
    /// No schedule has this name.
    #[error("schedule {0:?} not found")]
    ScheduleNotFound(String),
    /// A schedule that forbids overlap cannot be run now, or one of its fan-outs cannot be retried now.
    #[error("schedule {name:?} does not allow overlap, and its job {job:?} has not finished")]
    ScheduleBusy {
        /// The schedule's name.
        name: String,
        /// One of its unfinished jobs.
        job: String,
    },
    /// A job's [context](super::JobQueue::with_context) is too large, or has an invalid key or value.
    #[error("invalid job context: {0}")]
    InvalidContext(String),
    /// A key, a list of dependencies or a fan-out is invalid or too large.
    #[error("invalid job rules: {0}")]
    InvalidRules(String),
    /// A job cannot be retried, or cannot read a result, because of a dependency.
    #[error("dependency {id:?} {reason}")]
    Dependency {
        /// The dependency's ID.
        id: String,
        /// What is wrong with it.
        reason: String,
    },
    /// The checkpoint would have this many bytes, more than [`MAX_CHECKPOINT_BYTES`]. It stays as it was.
    #[error(
        "checkpoint of {0} bytes exceeds the limit of {MAX_CHECKPOINT_BYTES} bytes for a job's state and steps"
    )]
    CheckpointTooLarge(usize),
    /// The attempt has ended, or was cancelled or revoked, so it cannot change the job's checkpoint.
    #[error("this attempt no longer owns its job")]
    Superseded,
    /// A [debounced](super::NewJob::submit_debounced) job cannot be retried, because its payload is outdated.
    #[error("job {0:?} is not retried, because its name has been submitted again since")]
    Outdated(String),
    /// A job cannot be retried, because its compensation has run, or another job has acted on its failure.
    #[error(
        "job {id:?} is not retried, because {}; submit a new job",
        by.as_ref().map_or("it has been compensated".to_owned(), |by| format!("job {by:?} has acted on its failure"))
    )]
    Undone {
        /// The job's ID.
        id: String,
        /// That other job.
        by: Option<String>,
    },
    /// An action on many jobs has left this one alone, because that would leave a workflow half done.
    #[error("job {0:?} belongs to a workflow that is under way; to change it nevertheless, name it alone")]
    UnderWay(String),
    /// The job is not going to receive this event.
    #[error(
        "the event {name:?} comes too late: job {id:?} has finished or is being undone, or its wait has timed out"
    )]
    EventTooLate {
        /// The job's ID.
        id: String,
        /// The event's name.
        name: String,
    },
    /// An event is too large, or its job has too many.
    #[error("invalid event: {0}")]
    InvalidEvent(String),
    /// The limits of a tenant are out of range, or there are too many exceptions.
    #[error("invalid tenant limits: {0}")]
    InvalidLimits(String),
}

fn name_some(ids: &[String]) -> String {
    const NAMED: usize = 5;
    let named = ids.iter().take(NAMED).map(|id| format!("{id:?}")).collect::<Vec<_>>().join(", ");
    if ids.len() > NAMED { format!("{named} and {} more", ids.len() - NAMED) } else { named }
}

impl From<zk_client::Error> for JobError {
    fn from(error: zk_client::Error) -> Self {
        JobError::Recipe(error.into())
    }
}

/// The error that a handler returns. `?` and `into()` turn any error or string into a retryable failure.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Failure {
    pub(super) message: String,
    pub(super) kind: FailureKind,
    retry_delay: Option<Duration>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum FailureKind {
    Retryable,
    Permanent,
    WorkerFault,
    Unsupported,
    Snooze,
}

impl Failure {
    /// Fails the job without further attempts.
    pub fn permanent(error: impl Display) -> Self {
        Failure { kind: FailureKind::Permanent, ..Failure::from(format!("{error:#}")) }
    }

    /// This worker cannot run any job at the moment, for example because its disk is full. The job is requeued
    /// without using an attempt, and the worker gets no jobs for 1 s, doubling up to 30 s while the fault persists.
    ///
    /// Return it only before the job has had any effect, because the next attempt reuses this one's number.
    pub fn worker_fault(error: impl Display) -> Self {
        Failure { kind: FailureKind::WorkerFault, ..Failure::from(format!("{error:#}")) }
    }

    /// This worker does not understand the job, but another may. The job goes to the other workers in turn, and uses
    /// an attempt only once all have declined it. A job that has recorded a step then waits for a new worker instead.
    /// A payload that cannot be decoded has the same effect.
    ///
    /// Return it only before the job has had any effect, because the next attempt reuses this one's number.
    pub fn unsupported(error: impl Display) -> Self {
        Failure { kind: FailureKind::Unsupported, ..Failure::from(format!("{error:#}")) }
    }

    /// Gives the worker's slot back, and runs the job again after `delay`. It uses no attempt, and the job keeps its place in its
    /// key. A delay above [`MAX_SNOOZE`] fails the job.
    pub fn snooze(delay: Duration) -> Self {
        if delay > MAX_SNOOZE {
            return Failure::permanent(format!("a snooze of {delay:?} exceeds the limit of ten years"));
        }
        // Rounding down would wake the job early.
        let delay = Duration::from_millis(delay.as_nanos().div_ceil(1_000_000) as u64);
        Failure {
            message: format!("snoozed for {delay:?}"),
            kind: FailureKind::Snooze,
            retry_delay: Some(delay),
        }
    }

    /// Sets the delay before the next attempt, in place of the job's backoff. The attempt still counts as failed.
    #[must_use]
    pub fn retry_after(self, delay: Duration) -> Self {
        Failure { retry_delay: Some(delay), ..self }
    }

    /// The delay that was set by [`Failure::retry_after`] or [`Failure::snooze`].
    pub fn retry_delay(&self) -> Option<Duration> {
        self.retry_delay
    }

    /// Wraps this for a handler with another error type. It keeps its meaning when the handler returns it, also as the cause of
    /// another error. For `anyhow` and `Box<dyn Error>`, `?` does that.
    pub fn into_error(self) -> impl std::error::Error + Send + Sync + 'static {
        Wrapper(Carried(self))
    }

    /// A failure with the message of `error`, and the meaning of a `Failure` among its causes.
    fn caused_by(error: &(dyn std::error::Error + 'static)) -> Self {
        let mut causes = std::iter::successors(Some(error), |cause| cause.source());
        let carried = causes.find_map(|cause| cause.downcast_ref::<Carried>()).map(|carried| &carried.0);
        let (kind, retry_delay) =
            carried.map_or((FailureKind::Retryable, None), |failure| (failure.kind, failure.retry_delay));
        Failure { message: crate::error::with_causes(error), kind, retry_delay }
    }

    /// The text that is recorded as the job's error.
    pub fn message(&self) -> &str {
        &self.message
    }

    /// Whether this was created by [`Failure::permanent`].
    pub fn is_permanent(&self) -> bool {
        self.kind == FailureKind::Permanent
    }

    /// Whether this was created by [`Failure::snooze`].
    pub fn is_snooze(&self) -> bool {
        self.kind == FailureKind::Snooze
    }

    /// Whether this was created by [`Failure::worker_fault`].
    pub fn is_worker_fault(&self) -> bool {
        self.kind == FailureKind::WorkerFault
    }

    /// Whether this was created by [`Failure::unsupported`].
    pub fn is_unsupported(&self) -> bool {
        self.kind == FailureKind::Unsupported
    }
}

/// A `Failure` as an error. `anyhow` hides the type of its outermost error, so the failure is in the cause.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
struct Wrapper(#[source] Carried);

#[derive(Debug, thiserror::Error)]
#[error("{}", .0.message)]
struct Carried(Failure);

impl<E: Into<crate::error::BoxError>> From<E> for Failure {
    fn from(error: E) -> Self {
        Failure::caused_by(&*error.into())
    }
}

impl From<Failure> for anyhow::Error {
    fn from(failure: Failure) -> Self {
        failure.into_error().into()
    }
}

impl From<Failure> for Box<dyn std::error::Error> {
    fn from(failure: Failure) -> Self {
        failure.into_error().into()
    }
}

/// What a handler may fail with: a [`Failure`], or any [`TaskError`](crate::TaskError). The compiler infers `Kind`.
pub trait HandlerError<Kind> {
    /// Any error but a `Failure` makes the job run again.
    fn into_failure(self) -> Failure;
}

impl<E: Into<Failure>> HandlerError<Failure> for E {
    fn into_failure(self) -> Failure {
        self.into()
    }
}

impl HandlerError<()> for Box<dyn std::error::Error> {
    fn into_failure(self) -> Failure {
        Failure::caused_by(&*self)
    }
}

pub(super) fn bad_data(message: String) -> JobError {
    RecipeError::BadData(message).into()
}

pub(super) fn validate_name(name: &str) -> Result<(), JobError> {
    let forbidden = name.contains(|c: char| c == '/' || c.is_control());
    if forbidden || matches!(name, "" | "." | "..") || name.len() > MAX_NAME_BYTES {
        return Err(JobError::InvalidName(name.chars().take(MAX_NAME_BYTES + 1).collect()));
    }
    Ok(())
}
