//! The methods that give a service job handlers and schedules.

use std::time::Duration;

use futures::future::BoxFuture;

use super::builder::ServiceBuilder;
use crate::jobs::{Attempt, Failure, HandlerError, Job, Jobs, Schedule};

impl<S: Clone + Send + Sync + 'static> ServiceBuilder<S> {
    /// Runs the jobs of the kind `J` from this queue, up to `concurrency` at once. See [`KindWorker::handle`](crate::jobs::KindWorker::handle).
    pub fn handle<J, F, Fut, E, K>(mut self, jobs: &Jobs, handler: F, concurrency: usize) -> Self
    where
        J: Job,
        F: FnOnce(S, J, Attempt) -> Fut + Clone + Send + Sync + 'static,
        Fut: Future<Output = Result<J::Output, E>> + Send + 'static,
        E: HandlerError<K> + 'static,
        K: 'static,
    {
        let handler = self.listing(handler);
        self.queues.change(jobs, &self.state, |worker, _| worker.handle(handler, concurrency));
        self
    }

    /// Sets the [compensation](crate::jobs::Worker::compensation) of the kind `J`.
    pub fn compensate<J, F, Fut, E, K>(mut self, jobs: &Jobs, compensation: F) -> Self
    where
        J: Job,
        F: FnOnce(S, J, Attempt) -> Fut + Clone + Send + Sync + 'static,
        Fut: Future<Output = Result<(), E>> + Send + 'static,
        E: HandlerError<K> + 'static,
        K: 'static,
    {
        let compensation = self.listing(compensation);
        self.queues.change(jobs, &self.state, |worker, _| worker.compensate(compensation));
        self
    }

    /// Declares a [recurring job](crate::jobs::JobQueue::schedule), which belongs to this service from then on.
    ///
    /// It is removed once no running version of the service declares it, provided that the service still has a handler or a schedule in that
    /// queue, or [names it](ServiceBuilder::queue). While two versions run, the schedules of both exist, and the newer version defines those that both have. Other
    /// schedules are left alone. The start fails if it would change one that another service owns or declares.
    pub fn schedule<J: Job>(mut self, jobs: &Jobs, name: &str, schedule: &Schedule, job: &J) -> Self {
        self.queues.change(jobs, &self.state, |worker, schedules| {
            schedules.add(jobs, name, schedule, job);
            worker
        });
        self
    }

    /// Names a queue in which the service no longer has a handler or a schedule, so that it removes its last schedules there.
    pub fn queue(mut self, jobs: &Jobs) -> Self {
        self.queues.change(jobs, &self.state, |worker, _| worker);
        self
    }

    /// Sets how long another version still counts as running after its last replica has gone, so that a restart changes no
    /// [schedule](ServiceBuilder::schedule). Default: 30 s.
    pub fn schedule_linger(mut self, time: Duration) -> Self {
        self.queues.schedule_linger = time;
        self
    }

    /// Lists the job in the service's status while `handler` runs.
    fn listing<J, T, F, Fut, E, K>(
        &self,
        handler: F,
    ) -> impl FnOnce(S, J, Attempt) -> BoxFuture<'static, Result<T, Failure>>
    + Clone
    + Send
    + Sync
    + use<S, J, T, F, Fut, E, K>
    where
        J: Job,
        F: FnOnce(S, J, Attempt) -> Fut + Clone + Send + Sync + 'static,
        Fut: Future<Output = Result<T, E>> + Send + 'static,
        E: HandlerError<K> + 'static,
        K: 'static,
    {
        let health = self.health.clone();
        move |state, job, attempt: Attempt| {
            Box::pin(async move {
                let _listed = health.list_job(J::KIND, attempt.job_id());
                handler(state, job, attempt).await.map_err(E::into_failure)
            })
        }
    }
}
