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
//!     stopped = worker.run(|text, _attempt| async move { Ok::<_, zk_recipes::jobs::Failure>(text.len()) }) => stopped?,
//!     length = queue.wait("greeting") => assert_eq!(length?, 5),
//! }
//! # Ok(())
//! # }
//! ```
//!
//! For several kinds of job in one queue, see [`Jobs`].
//!
//! # Guarantees
//!
//! * A job that is not cancelled runs **at least once**. It can run again after a crash, so handlers must be
//!   idempotent or use the fencing token.
//! * **Exactly one result** is recorded. Only [`JobQueue::retry`] discards one, and never a success.
//! * Each attempt has a [fencing token](Attempt::token) greater than those of the job's earlier attempts.
//! * Jobs with the same [key](NewJob::key) run in submission order, and a job runs only after its
//!   [dependencies](NewJob::after) have succeeded, or have met another [`Condition`].
//! * No later attempt runs a recorded [step](Attempt::step). The step in progress can run twice.
//! * A handler cannot skip a [sleep](Attempt::sleep), misses no [event](Attempt::event), and submits each
//!   [child](Attempt::child) exactly once.
//! * A job that has started with a [compensation](Worker::compensation) either succeeds or is compensated, unless it is deleted by name.
//! * Each occurrence of a [`Schedule`] is submitted at most once, and is skipped only as its policies say.
//!
//! Every state change is one transaction that is conditional on the version of the job's record, so a stale master
//! or worker changes nothing.

mod client;
mod error;
mod format;
#[cfg(feature = "fuzzing")]
#[doc(hidden)]
pub mod fuzzing;
mod master;
mod store;
mod worker;

pub use client::JobQueue;
pub(crate) use client::declared::Declared;
pub use client::details::JobDetails;
pub use client::kinds::Jobs;
pub use client::listing::QueueStats;
pub use client::new_job::NewJob;
pub use client::waiting::Waiting;
pub use error::{Failure, HandlerError, JobError};
pub use format::activity::{MinuteActivity, OutcomeCounts, QueueActivity};
pub use format::checkpoint::{Checkpoint, RecordedStep};
pub use format::history::{AttemptInfo, AttemptOutcome};
pub use format::journal::{LogLine, Span, SpanKind};
pub use format::kind::Job;
pub use format::options::JobOptions;
pub use format::rules::{Condition, Shard, shard_id};
pub use format::schedule::{MissedPolicy, OverlapPolicy, Schedule, ScheduleStatus};
pub use format::settings::{QueueSettings, RateLimit, RetentionLimit};
pub use format::status::{JobState, JobStatus, KindStats, Submission, WorkerInfo};
pub use format::tenants::{TenantLimits, TenantSettings};
pub use store::debounce::Debounced;
pub use worker::Worker;
pub use worker::attempt::{Attempt, DependencyOutcome};
pub use worker::blocking::blocking;
pub use worker::children::{Children, NewChildren};
pub use worker::kinds::KindWorker;
pub use worker::log::log_layer;
pub use worker::test_attempt::TestAttempt;

/// Maximum size of an encoded payload or result. Leaves room for the rest of a 1 MiB request.
pub const MAX_DATA_BYTES: usize = 1_000_000;
/// What the succeeded and cancelled jobs of a queue may take, unless it has a [`RetentionLimit`].
pub const DEFAULT_RETAINED_BYTES: u64 = 64 << 20;
/// Maximum size of a job's [context](JobQueue::with_context), as a JSON object.
pub const MAX_CONTEXT_BYTES: usize = 8192;
/// Maximum length of a job ID, a key, a kind, or the name of a worker or master.
pub const MAX_NAME_BYTES: usize = 200;
/// Error and progress messages are truncated to this length.
pub const MAX_MESSAGE_BYTES: usize = 2048;
/// Maximum number of jobs that one job [depends on](NewJob::after), not counting the shards of a final job.
pub const MAX_DEPENDENCIES: usize = 100;
/// Maximum number of [shards](NewJob::shards) of a fan-out.
pub const MAX_SHARDS: u32 = 1000;
/// Maximum number of jobs that [`JobQueue::submit_many`] creates in one transaction.
pub const MAX_ATOMIC_JOBS: usize = 1000;
/// Maximum [concurrency of a key](NewJob::key_concurrency).
pub const MAX_KEY_CONCURRENCY: u32 = 1000;
/// Maximum number of unsuccessful attempts in a job's [history](JobDetails::history).
pub const MAX_HISTORY: usize = 10;
/// Maximum size of a job's [`Checkpoint`] as JSON: its state and all its steps.
pub const MAX_CHECKPOINT_BYTES: usize = 64 << 10;
/// Maximum size of an [event](JobQueue::send_event)'s encoded value. Once received, it counts towards the job's checkpoint.
pub const MAX_EVENT_BYTES: usize = 16 << 10;
/// About the maximum number of events of one job.
pub const MAX_EVENTS: usize = 1000;
/// Size of a job's [log](Attempt::log) above which its oldest lines are dropped. Each line counts with 50 bytes more.
pub const MAX_LOG_BYTES: usize = 16 << 10;
/// Maximum [weight](TenantLimits::weight) of a tenant.
pub const MAX_TENANT_WEIGHT: u32 = 1000;
/// Maximum length of a [snooze](Failure::snooze): ten years.
pub const MAX_SNOOZE: std::time::Duration = std::time::Duration::from_millis(format::options::MAX_MS);
/// Maximum number of keys that have started a job within the period of their [rate](NewJob::key_rate). Further keys wait.
const MAX_RATED_KEYS: usize = 1_000_000;
