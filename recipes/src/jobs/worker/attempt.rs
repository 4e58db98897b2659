//! The `Attempt` that a handler receives.

use std::collections::HashMap;
use std::sync::{Arc, Weak};

use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};
use serde::de::DeserializeOwned;
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::Instant;
use zk_client::Multi;

use super::checkpoint::{Backing, Checkpointer};
use super::flow::Flow;
use super::grant::Claim;
use super::journal::Log;
use super::signal::{Stop, Unfinished};
use super::test_world::TestBackend;
use crate::FencingToken;
use crate::jobs::format::context::Context;
use crate::jobs::format::names::Name;
use crate::jobs::format::record::{Job, Phase, Undo, truncate};
use crate::jobs::format::rules::Rules;
use crate::jobs::store::{BATCH, is_out_of_space};
use crate::jobs::{JobError, JobOptions, JobState, Shard};

/// One unit of a worker's concurrency. The thread of a blocking handler shares it, and can outlive its attempt.
#[derive(Debug)]
pub(crate) struct Slot {
    pub _unfinished: Unfinished,
    pub permit: OwnedSemaphorePermit,
    /// Its drop tells the attempt that its blocking handler has returned.
    pub release: std::sync::OnceLock<tokio::sync::oneshot::Sender<()>>,
}

/// What a handler receives with its payload. [`TestAttempt`](crate::jobs::TestAttempt) builds one for a unit test.
#[derive(Debug, Clone)]
pub struct Attempt {
    pub(super) shared: Arc<Shared>,
}

/// How a dependency or a child has ended, from [`Attempt::outcomes`] or [`Children::outcomes`](crate::jobs::Children::outcomes).
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct DependencyOutcome {
    /// Its ID.
    pub id: String,
    /// Whether it has succeeded, failed or been cancelled.
    pub state: JobState,
    /// Its last error, unless it has succeeded.
    pub error: Option<String>,
}

/// What the clones of an attempt share.
#[derive(Debug)]
pub(super) struct Shared {
    pub id: Name,
    pub number: u32,
    pub token: FencingToken,
    pub context: Context,
    pub rules: Rules,
    pub stop: Stop,
    pub slot: Weak<Slot>,
    pub backend: Backend,
    pub checkpointer: Arc<Checkpointer>,
    pub flow: Flow,
    pub log: Log,
    /// The dependencies that had not succeeded at its start.
    pub unsuccessful: HashMap<String, DependencyOutcome>,
    /// The remaining fields are those of the record.
    pub all_snoozes: u32,
    pub recent_snoozes: u32,
    pub woken: u32,
    pub options: JobOptions,
    pub compensates: bool,
    pub undo: Option<Box<Undo>>,
}

impl Shared {
    /// What the thread of a blocking handler holds until it returns. There is none once the worker has left.
    pub fn for_thread(&self) -> Option<impl Send + use<>> {
        let presence = match &self.backend {
            Backend::Queue(claim) => {
                Some(claim.grant.presence.upgrade()?.for_thread(self.id.clone(), self.token.0 as i64)?)
            }
            Backend::Test(_) => None,
        };
        Some((self.slot.upgrade(), presence))
    }

    pub fn phase(&self) -> Option<Phase> {
        self.undo.as_ref().map(|undo| undo.phase)
    }

    pub fn is_draining(&self) -> bool {
        matches!(&self.backend, Backend::Queue(claim) if *claim.grant.draining.borrow())
    }
}

#[derive(Debug, Clone)]
pub(super) enum Backend {
    Queue(Arc<Claim>),
    Test(Box<TestBackend>),
}

impl Attempt {
    pub(crate) fn new(
        claim: Arc<Claim>,
        job: &Job,
        context: Context,
        unsuccessful: HashMap<String, DependencyOutcome>,
        stop: Stop,
        slot: &Arc<Slot>,
    ) -> Self {
        Attempt {
            shared: Arc::new(Shared {
                id: job.id.clone(),
                number: job.record.attempts,
                token: FencingToken(job.stat.mzxid as u64),
                context,
                rules: job.record.rules().clone(),
                stop,
                slot: Arc::downgrade(slot),
                backend: Backend::Queue(claim.clone()),
                checkpointer: Arc::new(Checkpointer::new(Backing::Queue(claim))),
                flow: Flow::new(job.stat.mtime, Some(Instant::now())),
                log: Log::default(),
                unsuccessful,
                all_snoozes: job.record.snoozes,
                recent_snoozes: job.record.recent_snoozes(),
                woken: job.record.woken,
                options: job.record.options,
                compensates: job.record.compensates,
                undo: job.record.undo.clone(),
            }),
        }
    }

    /// The job's ID.
    pub fn job_id(&self) -> &str {
        &self.shared.id
    }

    /// The number of this attempt, starting at 1. A snooze does not change it.
    pub fn number(&self) -> u32 {
        self.shared.number
    }

    /// How often the job has [snoozed](crate::jobs::Failure::snooze) since it was submitted or last retried, for example to end a poll.
    pub fn snoozes(&self) -> u32 {
        self.shared.recent_snoozes
    }

    /// The zxid of the assignment. It is greater than the token of every earlier attempt at this job, so an external
    /// resource can reject writes from a superseded one. Different jobs can have the same token.
    pub fn token(&self) -> FencingToken {
        self.shared.token
    }

    /// The map that the submitter passed to [`JobQueue::with_context`](crate::jobs::JobQueue::with_context). It is empty if
    /// there was none, or if another program has stored an invalid one.
    pub fn context(&self) -> &HashMap<String, String> {
        &self.shared.context
    }

    /// The job's [key](crate::jobs::NewJob::key).
    pub fn key(&self) -> Option<&str> {
        self.shared.rules.key.as_deref()
    }

    /// The job's [kind](crate::jobs::Job::KIND), which is empty if it has none.
    pub fn kind(&self) -> &str {
        &self.shared.rules.kind
    }

    /// The job's [tenant](crate::jobs::NewJob::tenant).
    pub fn tenant(&self) -> Option<&str> {
        self.shared.rules.tenant.as_deref()
    }

    /// Makes a call that would suspend the job return a failure instead, for a handler that must first stop a process. The attempt
    /// ends in the same way, whatever the handler returns.
    #[doc(hidden)]
    pub fn return_endings(&self) {
        self.shared.flow.state().returns_endings = true;
    }

    /// The job's place in a [fan-out](crate::jobs::NewJob::shards).
    pub fn shard(&self) -> Option<Shard> {
        self.shared.rules.shard
    }

    /// The IDs of the jobs that this one [depends on](crate::jobs::NewJob::after), in the order given. For a final job, they
    /// are its shards. All have finished.
    pub fn dependencies(&self) -> Vec<String> {
        self.shared.rules.dependencies(&self.shared.id)
    }

    /// How each of the [dependencies](Attempt::dependencies) had ended when this attempt started, in their order.
    pub fn outcomes(&self) -> Vec<DependencyOutcome> {
        let succeeded = |id| DependencyOutcome { id, state: JobState::Succeeded, error: None };
        let outcome =
            |id: String| self.shared.unsuccessful.get(&id).cloned().unwrap_or_else(|| succeeded(id));
        self.dependencies().into_iter().map(outcome).collect()
    }

    /// Reads the results of all [dependencies](Attempt::dependencies), in their order, and decodes them as JSON. Fails if one
    /// has not succeeded.
    pub async fn results<T: DeserializeOwned>(&self) -> Result<Vec<T>, JobError> {
        let read = |id: String| async move { self.result(&id).await };
        stream::iter(self.dependencies()).map(read).buffered(BATCH).try_collect().await
    }

    /// Like [`raw_result`](Attempt::raw_result), and decodes it as JSON.
    pub async fn result<T: DeserializeOwned>(&self, id: &str) -> Result<T, JobError> {
        serde_json::from_slice(&self.raw_result(id).await?).map_err(|error| JobError::Dependency {
            id: id.to_owned(),
            reason: format!("has an undecodable result: {error}"),
        })
    }

    /// Reads the encoded result of one [dependency](Attempt::dependencies). Fails with [`JobError::Dependency`] if `id`
    /// is not one, has not succeeded, or has been deleted since this attempt started.
    pub async fn raw_result(&self, id: &str) -> Result<Bytes, JobError> {
        let reason = if !self.shared.rules.depends_on(&self.shared.id, id) {
            format!("is not named by job {:?}", self.shared.id)
        } else if self.shared.unsuccessful.contains_key(id) {
            "has not succeeded, so it has no result".to_owned()
        } else {
            return self.read_result(id).await;
        };
        Err(JobError::Dependency { id: id.to_owned(), reason })
    }

    async fn read_result(&self, id: &str) -> Result<Bytes, JobError> {
        let result = match &self.shared.backend {
            Backend::Queue(claim) => {
                let store = &claim.grant.store;
                // A job that is newer than this attempt is another one with that ID.
                let is_dependency = |job: &Job| {
                    job.record.state == JobState::Succeeded && (job.stat.czxid as u64) < self.shared.token.0
                };
                match store.job(id).await?.filter(is_dependency) {
                    Some(job) => store.result_of(&job).await?,
                    None => None,
                }
            }
            Backend::Test(test) => test.results.get(id).cloned(),
        };
        result.ok_or_else(|| JobError::Dependency { id: id.to_owned(), reason: "was deleted".to_owned() })
    }

    /// Starts a transaction that commits only while this attempt owns the job.
    ///
    /// # Panics
    ///
    /// If the attempt comes from a [`TestAttempt`](crate::jobs::TestAttempt) without a [client](crate::jobs::TestAttempt::client).
    pub fn fenced(&self) -> Multi<'_> {
        match &self.shared.backend {
            Backend::Queue(claim) => claim.fenced(&claim.grant.client),
            Backend::Test(test) => test.client.as_ref().expect("call TestAttempt::client first").multi(),
        }
    }

    /// Publishes a [progress message](crate::jobs::JobStatus::progress), at the cost of one write.
    /// Fails if this attempt no longer owns the job. A message for which the server has no space is dropped.
    pub async fn progress(&self, message: &str) -> Result<(), JobError> {
        let message = truncate(message);
        match &self.shared.backend {
            Backend::Queue(claim) => match claim.set_progress(message).await {
                Err(error) if !is_out_of_space(&error) => return Err(error.into()),
                _ => {}
            },
            Backend::Test(test) => test.world.lock().progress.push(message.to_owned()),
        }
        Ok(())
    }

    /// Resolves when the attempt is cancelled, revoked or timed out. The handler then has the worker's
    /// [grace period](crate::jobs::Worker::grace) to clean up, and its result is ignored. After a timeout, an error that it
    /// returns in that time is appended to the attempt's error. Cancel safe.
    pub async fn stop_requested(&self) {
        self.shared.stop.requested().await;
    }

    /// Whether [`stop_requested`](Attempt::stop_requested) has resolved, for a [blocking](crate::jobs::blocking) handler. Such
    /// a handler is also asked to stop when its worker stops or can no longer prove its session alive.
    pub fn is_stop_requested(&self) -> bool {
        self.shared.stop.is_requested()
    }
}
