//! The worker. This module has its builder for one kind of job.

pub mod attempt;
pub mod blocking;
mod call;
mod checkpoint;
pub mod children;
pub mod compensation;
mod condition;
pub mod executor;
mod flow;
mod grant;
mod handler;
mod input;
mod journal;
pub mod kinds;
pub mod log;
mod order;
mod outcome;
mod plain_tasks;
mod registration;
mod reports;
pub mod runner;
mod signal;
mod steps;
pub mod test_attempt;
mod test_world;
mod waits;

use std::fmt;
use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use crate::jobs::format::names::Name;
use crate::jobs::worker::compensation::Handler;
use crate::jobs::worker::executor::Codecs;
use crate::jobs::worker::runner::{Role, Settings, worker_setters};
use crate::jobs::{Attempt, JobError};

/// A worker that is not running yet. Created by [`JobQueue::worker`](crate::jobs::JobQueue::worker).
#[must_use = "call run or run_until"]
pub struct Worker<P, R> {
    settings: Settings,
    codecs: Arc<Codecs<P, R>>,
    kind: Name,
    concurrency: usize,
    compensation: Option<Handler>,
}

impl<P, R> fmt::Debug for Worker<P, R> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Worker").field("name", &self.settings.name).finish_non_exhaustive()
    }
}

impl<P, R> Worker<P, R> {
    pub(crate) fn new(settings: Settings, codecs: Arc<Codecs<P, R>>, kind: Name) -> Self {
        Worker { settings, codecs, kind, concurrency: 1, compensation: None }
    }

    /// Maximum number of jobs that run at once. Default 1, clamped to between 1 and 1024. While they take less than 50 ms, the worker
    /// gets some more ahead. It gives those back unless they start within 250 ms.
    pub fn concurrency(self, concurrency: usize) -> Self {
        Worker { concurrency, ..self }
    }

    worker_setters!();

    /// Whether other nodes in `tasks` become jobs, such as those of `create -s /tasks/task- "cmd"`. Default `false`.
    ///
    /// The node's data is the payload, and the job has the [options](crate::jobs::JobQueue::options) of this queue handle.
    /// The node gets a child `status` with the result, and is deleted after the retention period. Nodes that are
    /// ephemeral or already have a `status` are left alone. Requires server 3.6.
    pub fn plain_tasks(mut self, plain_tasks: bool) -> Self {
        self.settings.plain_tasks = plain_tasks;
        self
    }
}

impl<P: Send + 'static, R: Send + 'static> Worker<P, R> {
    /// Sets what undoes a job that has started on such a worker, and then fails for good or is cancelled. It gets the job's payload,
    /// and can have steps of its own. [`Attempt::has_begun`] and [`Attempt::recorded`] say what the handler has done.
    ///
    /// The job stays unfinished until the compensation has succeeded, however many attempts that takes, and cannot be retried
    /// afterwards. After a cancellation, a step that has begun is completed first, and if it was the last, the job succeeds instead.
    ///
    /// ```no_run
    /// # use zk_recipes::jobs::{Attempt, Failure, JobError, JobQueue};
    /// # async fn fulfil(_: u64, _: Attempt) -> Result<(), Failure> { Ok(()) }
    /// # async fn refund(_: u64) -> std::io::Result<()> { Ok(()) }
    /// async fn undo(order: u64, attempt: Attempt) -> Result<(), Failure> {
    ///     if attempt.has_begun("charge").await? {
    ///         refund(order).await?;
    ///     }
    ///     Ok(())
    /// }
    ///
    /// # async fn example(queue: JobQueue<u64, ()>) -> Result<(), JobError> {
    /// queue.worker("worker-1").compensation(undo).run(fulfil).await
    /// # }
    /// ```
    pub fn compensation<F, Fut, E, K>(self, compensation: F) -> Self
    where
        F: FnOnce(P, Attempt) -> Fut + Clone + Send + Sync + 'static,
        Fut: Future<Output = Result<(), E>> + Send + 'static,
        E: super::HandlerError<K>,
    {
        Worker { compensation: Some(self.codecs.compensation(compensation)), ..self }
    }

    /// Runs jobs, and registers again after each session expiry. Returns only on a permanent error, which it also
    /// logs. Do not discard the result: a worker that has stopped runs no jobs.
    ///
    /// Attempts run in parallel tasks. The handler's future is dropped when the job is cancelled or times out
    /// (after the [grace period](Worker::grace)), and when the session can no longer be proven alive. A panic fails only that attempt.
    /// A handler that blocks its thread needs [`blocking`](crate::jobs::blocking). Each attempt gets a clone of `handler`.
    /// It may fail with a [`Failure`](crate::jobs::Failure), or with any other error, whose causes are recorded and whose job is retried.
    /// Dropping the returned future aborts the running attempts, and their jobs are requeued without charge. That of a blocking
    /// handler waits until its thread has returned.
    pub async fn run<F, Fut, E, K>(self, handler: F) -> Result<(), JobError>
    where
        F: FnOnce(P, Attempt) -> Fut + Clone + Send + Sync + 'static,
        Fut: Future<Output = Result<R, E>> + Send + 'static,
        E: super::HandlerError<K>,
    {
        self.run_until(pending(), handler).await
    }

    /// Like [`run`](Worker::run), but drains once `shutdown` resolves: accepts no more jobs, finishes the assigned
    /// ones or leaves them at their next [step](Attempt::step), deregisters and returns. Stops waiting for unreachable servers when its session lease expires. If the process is
    /// killed meanwhile, its jobs are not charged with an interruption.
    pub async fn run_until<F, Fut, E, K>(
        self,
        shutdown: impl Future<Output = ()>,
        handler: F,
    ) -> Result<(), JobError>
    where
        F: FnOnce(P, Attempt) -> Fut + Clone + Send + Sync + 'static,
        Fut: Future<Output = Result<R, E>> + Send + 'static,
        E: super::HandlerError<K>,
    {
        let Worker { settings, codecs, kind, concurrency, compensation } = self;
        let role = Role { kind, concurrency, handler: codecs.handler(handler), compensation };
        settings.run_until(shutdown, vec![role]).await
    }
}
