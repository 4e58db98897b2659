//! The client API. This module has the queue's handle, and submits, awaits and describes single jobs.

mod actions;
mod bulk;
pub mod declared;
pub mod definition;
pub mod details;
mod events;
mod follow;
pub mod kinds;
pub mod listing;
pub mod new_job;
mod schedules;
mod settings;
pub mod waiting;

use std::collections::HashMap;
use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use futures::future::try_join_all;
use serde::Serialize;
use serde::de::DeserializeOwned;
use zk_client::Client;

use crate::jobs::error::{Result, bad_data, validate_name};
use crate::jobs::format::names::{Name, parent_of, without_nonce};
use crate::jobs::format::record::{Awaits, Job};
use crate::jobs::format::rules::Rules;
use crate::jobs::store::batch::Submissions;
use crate::jobs::store::combiner::{JobReads, JobWatches};
use crate::jobs::store::jobs::recognize;
use crate::jobs::store::{
    CONTEXT, JobInput, MASTER, Store, TASKS, WORKERS, context_from, is_node_error, retrying,
};
use crate::jobs::worker::executor::Codecs;
use crate::jobs::worker::runner::Settings;
use crate::jobs::{
    JobError, JobOptions, JobState, JobStatus, MAX_DATA_BYTES, Submission, Worker, WorkerInfo, format, master,
};
use crate::{Codec, Json, Raw};

/// A queue of jobs with payloads of type `P` and results of type `R`. Cheap to clone.
///
/// All methods retry across connection loss and session expiry for as long as it takes. Dropping the future of a
/// write to one job leaves it either fully applied or not applied.
///
/// New nodes get the client's default ACL if it has one. Otherwise they get the ACL of the queue's `tasks` node, or
/// that of the queue's root if `tasks` is missing or open to everyone.
pub struct JobQueue<P, R> {
    pub(crate) store: Store,
    pub(crate) options: JobOptions,
    /// The kind of the jobs that this handle submits and runs.
    kind: Name,
    /// The encoded context of the jobs that this handle submits.
    context: Option<Bytes>,
    codecs: Arc<Codecs<P, R>>,
    calls: Arc<Calls>,
}

/// The concurrent calls of a handle and its clones.
#[derive(Default)]
struct Calls {
    submissions: Submissions,
    watches: JobWatches,
    outcomes: JobReads,
}

impl<P, R> Clone for JobQueue<P, R> {
    fn clone(&self) -> Self {
        JobQueue {
            store: self.store.clone(),
            options: self.options,
            kind: self.kind.clone(),
            context: self.context.clone(),
            codecs: self.codecs.clone(),
            calls: self.calls.clone(),
        }
    }
}

impl<P, R> fmt::Debug for JobQueue<P, R> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("JobQueue").field("store", &self.store).finish_non_exhaustive()
    }
}

impl JobQueue<Bytes, Bytes> {
    /// The queue at `root`, with payloads and results as plain bytes. Can inspect a queue of any type.
    pub fn raw(client: &Client, root: &str) -> Self {
        Self::with_codecs(client, root, Raw, Raw)
    }
}

impl<P: 'static, R: 'static> JobQueue<P, R> {
    /// The queue at `root`, with payloads and results as JSON. Its nodes are created on first use.
    pub fn new(client: &Client, root: &str) -> Self
    where
        P: Serialize + DeserializeOwned,
        R: Serialize + DeserializeOwned,
    {
        Self::with_codecs(client, root, Json, Json)
    }

    /// The queue at `root`, with custom encodings.
    pub fn with_codecs(client: &Client, root: &str, payload: impl Codec<P>, result: impl Codec<R>) -> Self {
        let codecs = Arc::new(Codecs { payload: Box::new(payload), result: Box::new(result) });
        let (store, options) = (Store::new(client, root), JobOptions::default());
        JobQueue { store, options, kind: Name::default(), context: None, codecs, calls: Arc::default() }
    }

    /// Sets the options of the jobs that this handle submits.
    #[must_use]
    pub fn options(self, options: JobOptions) -> Self {
        JobQueue { options, ..self }
    }

    /// Sets the [kind](crate::jobs::Job::KIND) of the jobs that this handle submits, schedules, runs and waits for. With JSON,
    /// [`Jobs`](crate::jobs::Jobs) takes the kind from the payload's type instead.
    #[must_use]
    pub fn kind(self, kind: &str) -> Self {
        JobQueue { kind: kind.into(), ..self }
    }

    /// Returns a handle whose jobs and schedules carry `context` to [`Attempt::context`](crate::jobs::Attempt::context),
    /// in place of this handle's. It is meant for a W3C `traceparent`, a request ID and the like.
    ///
    /// A key has 1 to 64 ASCII letters, digits, `-`, `_` or `.`, and must differ from the others in more than case and
    /// punctuation. A value has no control characters except tabs. The whole map is limited to
    /// [`MAX_CONTEXT_BYTES`](crate::jobs::MAX_CONTEXT_BYTES). Anything else fails with [`JobError::InvalidContext`].
    pub fn with_context<K: Into<String>, V: Into<String>>(
        &self,
        context: impl IntoIterator<Item = (K, V)>,
    ) -> Result<Self> {
        let context = context.into_iter().map(|(key, value)| (key.into(), value.into())).collect();
        let context = format::context::encode(&context).map_err(JobError::InvalidContext)?;
        Ok(JobQueue { context, ..self.clone() })
    }

    /// Configures a worker. Workers may share a name, but a retry prefers a worker with another one.
    pub fn worker(&self, name: &str) -> Worker<P, R> {
        Worker::new(self.worker_settings(name), self.codecs.clone(), self.kind.clone())
    }

    fn worker_settings(&self, name: &str) -> Settings {
        Settings::new(self.store.clone(), name, self.options, actions::cancel_children)
    }

    /// Runs a dedicated master, which stands by until it is elected. Workers do this too by default.
    /// Returns only on a permanent error. Drop the future to step down.
    pub async fn run_master(&self, name: &str) -> Result<()> {
        validate_name(name)?;
        Ok(Box::pin(master::run(&self.store, name)).await?)
    }

    /// Submits a job. Idempotent while the job is retained: repeating the call has no effect, and another
    /// [payload](Codec::same_value) under the same ID fails with [`JobError::Conflict`]. [`Client::guid`] makes a unique ID.
    /// Concurrent calls on a handle and its clones share transactions.
    pub async fn submit(&self, id: &str, payload: &P) -> Result<()> {
        self.submit_with(id, payload, self.options).await.map(drop)
    }

    /// Like [`submit`](JobQueue::submit), with options for this job. Returns whether the job already existed.
    pub async fn submit_with(&self, id: &str, payload: &P, options: JobOptions) -> Result<Submission> {
        self.job(id, payload).options(options).submit().await
    }

    pub(crate) fn encode(&self, id: &str, payload: &P) -> Result<JobInput> {
        let payload = (self.codecs.payload.encode(payload))
            .map_err(|error| bad_data(format!("failed to encode the payload of job {id:?}: {error}")))?;
        if payload.len() > MAX_DATA_BYTES {
            return Err(JobError::PayloadTooLarge(payload.len()));
        }
        Ok(JobInput { payload, context: self.context.clone() })
    }

    /// Waits for a job to finish and returns its result, or [`JobError::Failed`], [`JobError::Cancelled`] or
    /// [`JobError::NotFound`]. Any process may wait. Dropping the future does not cancel the job, so
    /// `tokio::time::timeout` can limit the wait.
    pub async fn wait(&self, id: &str) -> Result<R> {
        validate_name(id)?;
        loop {
            let job = match self.succeeded(id).await? {
                Some(job) => job,
                None => Box::pin(self.finished(id)).await?,
            };
            let kind = &job.record.rules().kind;
            if !self.kind.is_empty() && *kind != self.kind {
                return Err(JobError::WrongKind { id: id.to_owned(), kind: kind.to_string() });
            }
            let result = match job.record.state {
                JobState::Succeeded => self.store.result_of(&job).await?,
                JobState::Cancelled => return Err(JobError::Cancelled(job.id.into())),
                _ => {
                    return Err(JobError::Failed {
                        id: job.id.into(),
                        error: job.record.error.clone().unwrap_or_default(),
                    });
                }
            };
            if let Some(data) = result {
                return (self.codecs.result.decode(&data)).map_err(|error| {
                    bad_data(format!("failed to decode the result of job {id:?}: {error}"))
                });
            }
            match self.store.stat(&self.store.record(&job)).await? {
                Some(stat) if stat.mzxid == job.stat.mzxid => {
                    let path = self.store.result(id);
                    return Err(bad_data(format!("job {id:?} succeeded, but its result {path} was deleted")));
                }
                // It has just been converted.
                Some(stat) if stat.czxid == job.stat.czxid => {}
                _ => return Err(JobError::NotFound(job.id.into())),
            }
        }
    }

    /// Follows a job with the fewest requests. Returns `None` at anything but a success, which a read without a sync cannot confirm.
    async fn succeeded(&self, id: &str) -> Result<Option<Job>> {
        let (store, Calls { watches, outcomes, .. }) = (&self.store, &*self.calls);
        let mut reported_failures = 0;
        loop {
            let Ok((data, stat, changed)) = watches.watch(store, id).await else { return Ok(None) };
            let mut job = recognize(id, &(data, stat));
            if let Some(record) =
                job.as_ref().map(|job| &job.record).filter(|record| !record.state.is_finished())
            {
                let state = record.state;
                if std::mem::replace(&mut reported_failures, record.failures) < record.failures {
                    tracing::warn!(
                        job = id,
                        failures = record.failures,
                        max_attempts = record.options.max_attempts,
                        error = record.error,
                        "still waiting, because the job is retried after a failed attempt"
                    );
                }
                changed.await;
                if state == JobState::Pending {
                    continue;
                }
                // It has probably finished, and needs no further watch.
                job = outcomes.job(store, id).await?;
            }
            if job.as_ref().is_none_or(|job| job.record.state.is_finished()) {
                return Ok(job.filter(|job| job.record.state == JobState::Succeeded));
            }
        }
    }

    /// Follows the record of any kind of job until the job has finished.
    async fn finished(&self, id: &str) -> Result<Job> {
        let (store, mut job) = (&self.store, self.find(id).await?);
        while !job.record.state.is_finished() {
            let path = store.record(&job);
            let (stat, changed) = retrying!(store, store.client.exists(&path).watched())?;
            if stat.is_some_and(|stat| stat.mzxid == job.stat.mzxid) {
                changed.await;
            }
            job =
                self.calls.outcomes.job(store, id).await?.ok_or_else(|| JobError::NotFound(id.to_owned()))?;
        }
        Ok(job)
    }

    /// Returns the status of a job, or [`JobError::NotFound`].
    pub async fn status(&self, id: &str) -> Result<JobStatus> {
        self.describe(self.find(id).await?).await
    }

    /// Returns the [context](JobQueue::with_context) that a job was submitted with, or [`JobError::NotFound`].
    pub async fn context(&self, id: &str) -> Result<HashMap<String, String>> {
        self.find(id).await?;
        context_from(self.store.get(&self.store.path(&[TASKS, id, CONTEXT])).await)?
            .map_err(JobError::InvalidContext)
    }

    /// Returns the name of the active master.
    pub async fn master(&self) -> Result<Option<String>> {
        let node = self.store.get(&self.store.path(&[MASTER])).await?;
        Ok(node.map(|(name, _)| String::from_utf8_lossy(&name).into_owned()))
    }

    /// Lists the registered workers. A crashed worker is listed until its session expires.
    pub async fn workers(&self) -> Result<Vec<WorkerInfo>> {
        let (store, mut nodes) = (&self.store, self.store.list(&[WORKERS]).await?);
        nodes.sort_unstable();
        let workers = nodes.iter().map(async |node| {
            let (record, directory) = tokio::try_join!(store.worker(node), store.worker_directory(node))?;
            let Some(Ok(record)) = record else { return Ok(None) };
            // Only the records say which jobs of a shared grant still run.
            let must_read = directory.jobs.len() != directory.grants.len()
                || (record.concurrency > 1 && directory.jobs.len() == 1);
            let mut jobs = if must_read { store.jobs(&directory.jobs).await? } else { Vec::new() };
            jobs.retain(|job| {
                job.as_ref().and_then(|job| job.record.running()).is_some_and(|grant| grant.worker == *node)
            });
            let running = if must_read { jobs.len() } else { directory.jobs.len() };
            let only_job = jobs.pop().flatten().filter(|_| running == 1);
            Ok::<_, JobError>(Some(WorkerInfo {
                name: without_nonce(node).to_owned(),
                kind: record.kind.into(),
                concurrency: record.concurrency,
                running: running + directory.stopping.len(),
                draining: record.draining,
                format: record.format,
                out_of_space: directory.condition.out_of_space,
                isolated_job: only_job.filter(|job| job.record.runs_alone()).map(|job| job.id.into()),
            }))
        });
        let mut workers: Vec<_> = try_join_all(workers).await?.into_iter().flatten().collect();
        if workers.iter().any(|worker| worker.isolated_job.is_some())
            && self.settings().await?.isolation_disabled
        {
            workers.iter_mut().for_each(|worker| worker.isolated_job = None);
        }
        Ok(workers)
    }

    pub(crate) async fn find(&self, id: &str) -> Result<Job> {
        validate_name(id)?;
        self.store.synced().job(id).await?.ok_or_else(|| JobError::NotFound(id.to_owned()))
    }

    pub(crate) async fn describe(&self, job: Job) -> Result<JobStatus> {
        let (run_at_ms, start_by_ms) = (job.due_ms(), job.start_by_ms());
        let Job { id, record, stat, .. } = job;
        let assignment = match record.running() {
            Some(assignment) => match self.store.get(&self.store.progress(assignment, &id)).await {
                Err(error) if is_node_error(&error) => None,
                read => read?,
            },
            None => None,
        };
        let progress = assignment.map(|(data, _)| String::from_utf8_lossy(&data).into_owned());
        let Rules {
            key,
            after,
            shard,
            after_shards,
            conditions,
            shard_condition,
            key_rate,
            tenant,
            kind,
            ..
        } = record.rules().clone();
        let Awaits { events: awaited_events, jobs: awaited_jobs } =
            record.awaits.as_deref().cloned().unwrap_or_default();
        Ok(JobStatus {
            kind: kind.into(),
            tenant,
            parent: parent_of(&id).map(str::to_owned),
            awaited_events,
            awaited_jobs,
            is_undone: record.undo.is_some(),
            has_timed_out: record.has_timed_out(),
            runs_alone: record.runs_alone() && !record.state.is_finished(),
            is_snoozed: record.is_snoozed(),
            snoozes: record.recent_snoozes(),
            skipped: record.skipped,
            conditions,
            shard_condition,
            key_rate,
            start_by_ms,
            id: id.into(),
            state: record.state,
            attempts: record.attempts,
            worker: record.assignment.as_ref().map(|assignment| without_nonce(&assignment.worker).to_owned()),
            error: record.error.clone().or_else(|| record.undo.as_ref()?.error.clone()),
            progress: progress.filter(|message| !message.is_empty()),
            submitted_ms: stat.ctime,
            updated_ms: stat.mtime,
            priority: record.options.priority,
            run_at_ms,
            duration_ms: record.duration_ms,
            key,
            after,
            shard,
            after_shards,
        })
    }
}
