//! The handle of a queue with several kinds of job.

use std::borrow::Cow;
use std::ops::Deref;
use std::sync::Arc;

use bytes::Bytes;
use zk_client::Client;

use crate::Json;
use crate::jobs::error::Result;
use crate::jobs::format::names::Name;
use crate::jobs::worker::executor::Codecs;
use crate::jobs::{Job, JobOptions, JobQueue, KindWorker, NewJob, Schedule, Submission};

/// A queue with several [kinds](Job) of job. Cheap to clone.
///
/// ```no_run
/// use serde::{Deserialize, Serialize};
/// use zk_recipes::jobs::{Attempt, Job, Jobs};
///
/// #[derive(Serialize, Deserialize)]
/// struct Mail {
///     to: String,
/// }
///
/// impl Job for Mail {
///     const KIND: &str = "mail";
///     type Output = u64;
/// }
///
/// async fn send(relay: &'static str, mail: Mail, _: Attempt) -> anyhow::Result<u64> {
///     println!("sending to {} through {relay}", mail.to);
///     Ok(250)
/// }
///
/// # async fn example(zk: &zk_client::Client) -> anyhow::Result<()> {
/// let jobs = Jobs::new(zk, "/jobs");
/// jobs.submit("welcome-7", &Mail { to: "sales".into() }).await?;
/// tokio::select! {
///     stopped = jobs.worker("worker-1", "localhost:25").handle(send, 8).run() => stopped?,
///     code = jobs.wait::<Mail>("welcome-7") => assert_eq!(code?, 250),
/// }
/// # Ok(())
/// # }
/// ```
///
/// Dependencies, children, keys, tenants and the queue's limits apply across kinds. The methods that need no type, such as
/// [`cancel`](JobQueue::cancel) and [`send_event`](JobQueue::send_event), are those of [`JobQueue`].
#[derive(Debug, Clone)]
pub struct Jobs(JobQueue<Bytes, Bytes>);

impl Jobs {
    /// The queue at `root`. Its nodes are created on first use.
    pub fn new(client: &Client, root: &str) -> Self {
        Jobs(JobQueue::raw(client, root))
    }

    /// A handle for the jobs of one kind.
    pub fn of<J: Job>(&self) -> JobQueue<J, J::Output> {
        let JobQueue { store, context, calls, .. } = &self.0;
        JobQueue {
            store: store.clone(),
            options: J::options(),
            kind: Name::new_static(J::KIND),
            context: context.clone(),
            codecs: Arc::new(Codecs { payload: Box::new(Json), result: Box::new(Json) }),
            calls: calls.clone(),
        }
    }

    /// See [`JobQueue::with_context`].
    pub fn with_context<K: Into<String>, V: Into<String>>(
        &self,
        context: impl IntoIterator<Item = (K, V)>,
    ) -> Result<Self> {
        self.0.with_context(context).map(Jobs)
    }

    /// Starts a job that can have a tenant, a key, dependencies or shards. It has the [options of its kind](Job::options).
    pub fn job<J: Job>(&self, id: &str, job: &J) -> NewJob<'static, J, J::Output> {
        NewJob::new(Cow::Owned(self.of()), id, job)
    }

    /// See [`JobQueue::submit`].
    pub fn submit<J: Job>(&self, id: &str, job: &J) -> impl Future<Output = Result<()>> + Send + use<J> {
        let job = self.job(id, job);
        async { job.submit().await.map(drop) }
    }

    /// See [`JobQueue::submit_with`].
    pub fn submit_with<J: Job>(
        &self,
        id: &str,
        job: &J,
        options: JobOptions,
    ) -> impl Future<Output = Result<Submission>> + Send + use<J> {
        self.job(id, job).options(options).submit()
    }

    /// See [`JobQueue::submit_many`]. The jobs of one call have the same kind.
    pub fn submit_many<'a, J: Job>(
        &self,
        jobs: impl IntoIterator<Item = NewJob<'a, J, J::Output>>,
    ) -> impl Future<Output = Result<Vec<Submission>>> + Send + '_ {
        let queue = self.of::<J>();
        let items = queue.items(jobs);
        async move { queue.submit_items(items).await }
    }

    /// See [`JobQueue::wait`]. It fails with [`JobError::WrongKind`](crate::jobs::JobError::WrongKind) if the job is not a `J`.
    pub async fn wait<J: Job>(&self, id: &str) -> Result<J::Output> {
        self.of::<J>().wait(id).await
    }

    /// See [`JobQueue::schedule`]. To have it removed with its code, declare it in a [`Service`](crate::ServiceBuilder::schedule).
    pub async fn schedule<J: Job>(&self, name: &str, schedule: &Schedule, job: &J) -> Result<()> {
        self.of::<J>().schedule(name, schedule, job).await
    }

    /// See [`JobQueue::schedule_with_final_job`].
    pub async fn schedule_with_final_job<J: Job>(
        &self,
        name: &str,
        schedule: &Schedule,
        job: &J,
        final_job: &J,
    ) -> Result<()> {
        self.of::<J>().schedule_with_final_job(name, schedule, job, final_job).await
    }

    /// Configures a worker. Each attempt gets a clone of `state`.
    pub fn worker<S>(&self, name: &str, state: S) -> KindWorker<S> {
        KindWorker::new(self.0.worker_settings(name), state)
    }

    pub(crate) fn path(&self) -> &str {
        self.0.store.name()
    }
}

impl Deref for Jobs {
    type Target = JobQueue<Bytes, Bytes>;

    fn deref(&self) -> &Self::Target {
        &self.0
    }
}
