//! A job system: clients submit jobs, an elected master assigns them, and workers run them.
//!
//! ```no_run
//! # async fn example(zk: &zk_client::Client) -> Result<(), zk_recipes::jobs::JobError> {
//! use zk_recipes::jobs::JobQueue;
//!
//! let queue = JobQueue::<String, usize>::new(zk, "/jobs");
//! queue.submit("greeting", &"hello".to_owned()).await?;
//!
//! let worker = queue.worker("worker-1").concurrency(4);
//! tokio::select! {
//!     stopped = worker.run(|text, _attempt| async move { Ok(text.len()) }) => stopped?,
//!     length = queue.wait("greeting") => assert_eq!(length?, 5),
//! }
//! # Ok(())
//! # }
//! ```
//!
//! # Guarantees
//!
//! * A job that is not cancelled runs **at least once**. It can run again after a crash, so handlers must be
//!   idempotent or use the fencing token.
//! * **Exactly one result** is recorded. Only [`JobQueue::retry`] discards one, and never a success.
//! * Each attempt has a [fencing token](Attempt::token) greater than those of the job's earlier attempts.
//! * Each occurrence of a [`Schedule`] is submitted at most once, and is skipped only as its policies say.
//!
//! Every state change is one transaction that is conditional on the version of the job's record, so a stale master
//! or worker changes nothing.

mod acl;
mod arrivals;
mod attempt;
mod context;
mod control;
mod details;
mod error;
mod master;
mod options;
mod plain;
mod queue;
mod record;
mod schedule;
mod settings;
mod status;
mod store;
mod submitter_context;
mod worker;

pub use context::{Attempt, TestAttempt};
pub use details::JobDetails;
pub use error::{Failure, JobError};
pub use options::JobOptions;
pub use queue::JobQueue;
pub use schedule::{MissedPolicy, OverlapPolicy, Schedule, ScheduleStatus};
pub use settings::{QueueSettings, RateLimit};
pub use status::{JobState, JobStatus, Submission, WorkerInfo};
pub use worker::Worker;

/// Maximum size of an encoded payload or result. Leaves room for the rest of a 1 MiB request.
pub const MAX_DATA_BYTES: usize = 1_000_000;
/// Maximum size of a job's [context](JobQueue::with_context), as a JSON object.
pub const MAX_CONTEXT_BYTES: usize = 8192;
/// Maximum length of a job ID or of the name of a worker or master.
pub const MAX_NAME_BYTES: usize = 200;
/// Error and progress messages are truncated to this length.
pub const MAX_MESSAGE_BYTES: usize = 2048;
