//! The client API: submit, await, inspect, cancel, retry and delete jobs.

pub mod details;
pub mod new_job;
mod schedules;
mod settings;
pub mod waiting;

use std::collections::{BTreeSet, HashMap};
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::try_join_all;
use futures::{StreamExt, TryStreamExt, stream};
use serde::Serialize;
use serde::de::DeserializeOwned;
use zk_client::{Client, Mode};

use crate::internal::retry::is_conflict;
use crate::jobs::error::{Result, bad_data, validate_name};
use crate::jobs::format::json::to_json;
use crate::jobs::format::record::{FORMAT, FORMAT_WITH_SETTINGS, Job, JobKind, STOPPING, without_nonce};
use crate::jobs::format::rules::Rules;
use crate::jobs::store::{
    ASSIGN, BATCH, Backoff, CONTEXT, INBOX, JobInput, MASTER, Node, PAYLOAD, STATUS, Store, TASKS, WORKERS,
    context_from, failed_operation, is_node_error, retrying,
};
use crate::jobs::worker::executor::Codecs;
use crate::jobs::{
    JobError, JobOptions, JobState, JobStatus, MAX_DATA_BYTES, MAX_SHARDS, Submission, Worker, WorkerInfo,
    format, master, shard_id,
};
use crate::{Codec, Json, Raw};

/// How long `wait` watches only for the result, before it follows every change to the record.
const QUICK_WAIT: Duration = Duration::from_secs(1);

/// A queue of jobs with payloads of type `P` and results of type `R`. Cheap to clone.
///
/// All methods retry across connection loss and session expiry for as long as it takes. Dropping the future of a
/// write leaves it either fully applied or not applied.
///
/// New nodes get the client's default ACL if it has one. Otherwise they get the ACL of the queue's `tasks` node, or
/// that of the queue's root if `tasks` is missing or open to everyone.
pub struct JobQueue<P, R> {
    pub(crate) store: Store,
    pub(crate) options: JobOptions,
    /// The encoded context of the jobs that this handle submits.
    context: Option<Bytes>,
    codecs: Arc<Codecs<P, R>>,
}

impl<P, R> Clone for JobQueue<P, R> {
    fn clone(&self) -> Self {
        JobQueue {
            store: self.store.clone(),
            options: self.options,
            context: self.context.clone(),
            codecs: self.codecs.clone(),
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
        JobQueue { store: Store::new(client, root), options: JobOptions::default(), context: None, codecs }
    }

    /// Sets the options of the jobs that this handle submits.
    #[must_use]
    pub fn options(self, options: JobOptions) -> Self {
        JobQueue { options, ..self }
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
        Worker::new(self.store.clone(), self.codecs.clone(), name, self.options)
    }

    /// Runs a dedicated master, which stands by until it is elected. Workers do this too by default.
    /// Returns only on a permanent error. Drop the future to step down.
    pub async fn run_master(&self, name: &str) -> Result<()> {
        validate_name(name)?;
        Ok(Box::pin(master::run(&self.store, name)).await?)
    }

    /// Submits a job. Idempotent while the job is retained: repeating the call has no effect, and another
    /// encoded payload under the same ID fails with [`JobError::Conflict`]. [`Client::guid`] makes a unique ID.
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
        let (store, result_path) = (&self.store, self.store.result(id));
        // Most jobs are short, and this watch does not fire for their assignment.
        let has_changed = match store.watch_children(&[TASKS, id]).await {
            Ok((children, _, changed)) if children.iter().filter(|child| *child != CONTEXT).eq([PAYLOAD]) => {
                tokio::time::timeout(QUICK_WAIT, changed).await.is_ok()
            }
            _ => false,
        };
        let read = if has_changed { Some(read_outcome(store, id).await?) } else { None };
        let (job, mut result) = match read {
            Some((Some(job), result)) if job.record.state == JobState::Succeeded => (job, result),
            _ => Box::pin(self.finished(id)).await?,
        };
        // The two reads can be reordered by a retry. An older result belongs to an earlier outcome.
        if result.as_ref().is_none_or(|(_, stat)| stat.czxid < job.stat.mzxid) {
            result = store.get(&result_path).await?;
        }
        // A result that is newer than the record belongs to a new job with the same ID, unless it was imported.
        if result.as_ref().is_some_and(|(_, stat)| stat.czxid > job.stat.mzxid) {
            let current = store.stat(&store.record(&job)).await?;
            result = result.filter(|_| current.is_some_and(|stat| stat.czxid == job.stat.czxid));
        }
        match (job.record.state, result) {
            (JobState::Succeeded, Some((data, _))) => (self.codecs.result.decode(&data))
                .map_err(|error| bad_data(format!("failed to decode the result of job {id:?}: {error}"))),
            (JobState::Succeeded, _) => match store.stat(&store.record(&job)).await? {
                Some(stat) if stat.czxid == job.stat.czxid => {
                    Err(bad_data(format!("job {id:?} succeeded, but its result {result_path} was deleted")))
                }
                _ => Err(JobError::NotFound(job.id)),
            },
            (JobState::Cancelled, _) => Err(JobError::Cancelled(job.id)),
            _ => Err(JobError::Failed { id: job.id, error: job.record.error.unwrap_or_default() }),
        }
    }

    /// Follows a job's record until the job has finished.
    async fn finished(&self, id: &str) -> Result<(Job, Option<Node>)> {
        let store = &self.store;
        let (mut read, not_found) =
            (read_outcome(&store.synced(), id).await?, || JobError::NotFound(id.to_owned()));
        loop {
            let job = read.0.ok_or_else(not_found)?;
            if job.record.state.is_finished() {
                return Ok((job, read.1));
            }
            let path = store.record(&job);
            let (stat, changed) = retrying!(store, store.client.exists(&path).watched())?;
            if stat.is_some_and(|stat| stat.mzxid == job.stat.mzxid) {
                changed.await;
            }
            read = read_outcome(store, id).await?;
        }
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

    /// Lists all retained jobs in submission order, at the cost of one read each. Not an atomic snapshot.
    pub async fn list(&self) -> Result<Vec<JobStatus>> {
        self.list_at_most(usize::MAX).await
    }

    /// Like [`list`](JobQueue::list), but reads only the `limit` jobs whose IDs sort first.
    pub async fn list_at_most(&self, limit: usize) -> Result<Vec<JobStatus>> {
        let mut ids = self.store.synced().list(&[TASKS]).await?;
        ids.sort_unstable();
        ids.truncate(limit);
        self.list_by_id(&ids).await
    }

    /// Like [`list`](JobQueue::list), but reads only these jobs, and omits those that do not exist. It does not
    /// `sync` first, so it suits a caller that learns of changes from watches.
    pub async fn list_by_id(&self, ids: &[String]) -> Result<Vec<JobStatus>> {
        let mut jobs: Vec<Job> = self.store.jobs(ids).await?.into_iter().flatten().collect();
        jobs.sort_by_key(Job::sequence);
        stream::iter(jobs).map(|job| self.describe(job)).buffered(BATCH).try_collect().await
    }

    /// Lists the retained [shards](crate::jobs::NewJob::shards) of the fan-out `id` by index, and then its final job.
    /// The list is empty if there is no such fan-out.
    pub async fn list_fan_out(&self, id: &str) -> Result<Vec<JobStatus>> {
        validate_name(id)?;
        let final_job = self.store.synced().job(id).await?;
        let count = final_job.and_then(|job| job.record.rules().after_shards);
        let shards = (0..count.unwrap_or(MAX_SHARDS)).map(|index| shard_id(id, index));
        let mut jobs = self.list_by_id(&shards.chain([id.to_owned()]).collect::<Vec<_>>()).await?;
        jobs.retain(|job| if job.id == id { job.after_shards.is_some() } else { job.shard.is_some() });
        Ok(jobs)
    }

    /// Cancels a job. A running handler is stopped as soon as its worker is notified, and cannot record a result.
    /// Until it has stopped, it counts towards its key and the concurrency limit.
    /// Returns `false` if the job had already succeeded or failed.
    pub async fn cancel(&self, id: &str) -> Result<bool> {
        self.cancel_if(id, |_| true).await
    }

    /// Cancels every pending job, and with `running` also every running one. Returns their IDs. Jobs that are submitted
    /// meanwhile may be missed. If a job cannot be read or cancelled, the others still are, and its error is returned.
    pub async fn cancel_all(&self, running: bool) -> Result<Vec<String>> {
        let jobs = self.list().await?;
        let mut cancelled = Vec::new();
        let mut first_error = None;
        // Such a job is listed as failed, but may be pending.
        let is_unreadable = |job: &JobStatus| job.submitted_ms == 0;
        // Pending jobs go first, so that none is assigned to a slot that a cancellation frees.
        for state in [JobState::Pending, JobState::Running].into_iter().take(1 + usize::from(running)) {
            // The newest go first, so that a cancellation neither releases nor fails a job that waits for it.
            let ids: Vec<_> = jobs
                .iter()
                .rev()
                .filter(|job| job.state == state || (state == JobState::Pending && is_unreadable(job)))
                .map(|job| job.id.clone())
                .collect();
            let cancel = |id: String| async move {
                (self.cancel_if(&id, |state| running || state == JobState::Pending).await, id)
            };
            let earlier = cancelled.len();
            let mut results = stream::iter(ids).map(cancel).buffered(BATCH);
            while let Some((result, id)) = results.next().await {
                match result {
                    Ok(true) => cancelled.push(id),
                    Ok(false) | Err(JobError::NotFound(_)) => {}
                    Err(error) => drop(first_error.get_or_insert(error)),
                }
            }
            cancelled[earlier..].reverse();
        }
        first_error.map_or(Ok(cancelled), Err)
    }

    async fn cancel_if(&self, id: &str, wanted: impl Fn(JobState) -> bool) -> Result<bool> {
        let store = &self.store;
        let mut backoff = Backoff::default();
        loop {
            let job = self.find(id).await?;
            if job.record.state.is_finished() || !wanted(job.record.state) {
                return Ok(job.record.state == JobState::Cancelled);
            }
            store.refresh_acl(Duration::ZERO).await?;
            let assignment = match job.record.running().map(|assignment| store.assignment(assignment)) {
                Some(path) => store.stat(&path).await?.map(|_| path),
                None => None,
            };
            let Rules { key, key_concurrency, .. } = job.record.rules().clone();
            let held = to_json(&Rules { key, key_concurrency, ..Rules::default() });
            let begin = || {
                assignment.iter().fold(store.notifying(id), |multi, path| {
                    multi.delete(path, None).create(
                        &format!("{path}{STOPPING}"),
                        held.clone(),
                        Mode::Persistent,
                    )
                })
            };
            match store.transition(begin, &job, &job.record.cancelled(), Bytes::new()).await {
                Ok(()) => return Ok(true),
                Err(error) if error.is_no_node() => store.ensure(&[INBOX]).await?,
                Err(error) if error.is_bad_version() => {}
                Err(error) => return Err(error.into()),
            }
            backoff.wait().await;
        }
    }

    /// Makes a pending job due now, whatever its delay or backoff. Its key, its dependencies and the queue's settings
    /// still apply. Returns `false` if the job is not pending. A final job's pending shards become due too.
    pub async fn start_now(&self, id: &str) -> Result<bool> {
        let job = self.find_own(id).await?;
        let count = job.record.rules().after_shards.filter(|_| job.record.state == JobState::Pending);
        let ids: Vec<_> = (0..count.unwrap_or(0)).map(|index| shard_id(id, index)).collect();
        let mut shards: Vec<Job> = self.store.jobs(&ids).await?.into_iter().flatten().collect();
        shards.retain(|shard| shard.stat.czxid == job.stat.czxid);
        let is_pending = self.make_due(job).await?;
        let mut results = stream::iter(shards).map(|shard| self.make_due(shard)).buffered(BATCH);
        while let Some(result) = results.next().await {
            match result {
                Ok(_) | Err(JobError::NotFound(_)) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(is_pending)
    }

    async fn make_due(&self, mut job: Job) -> Result<bool> {
        let (store, id) = (&self.store, &job.id.clone());
        if job.record.state != JobState::Pending {
            return Ok(false);
        }
        store.refresh_acl(Duration::ZERO).await?;
        let attempts = job.record.attempts;
        // After a conflict the job may have run, for example because only the reply was lost.
        while job.record.state == JobState::Pending && job.record.attempts == attempts {
            store.ensure(&[INBOX]).await?;
            match store.transition(|| store.notifying(id), &job, &job.record.due_now(), Bytes::new()).await {
                Err(error) if is_conflict(&error) => job = self.find_own(id).await?,
                result => return Ok(result.map(|()| true)?),
            }
        }
        Ok(job.record.attempts > attempts)
    }

    /// Requeues a failed or cancelled job with a fresh budget of attempts. Returns `false` in any other state.
    ///
    /// Its failed dependencies are retried too, and theirs. If one was cancelled or is gone, nothing changes and the
    /// call fails with [`JobError::Dependency`]. The job regains its place in its key, after those that are running.
    ///
    /// If the job is part of a fan-out whose schedule forbids overlap, the call fails with [`JobError::ScheduleBusy`]
    /// while another occurrence is unfinished.
    pub async fn retry(&self, id: &str) -> Result<bool> {
        let (store, job) = (&self.store, self.find_own(id).await?);
        if !matches!(job.record.state, JobState::Failed | JobState::Cancelled) {
            return Ok(false);
        }
        let jobs = self.with_failed_dependencies(job).await?;
        store.refresh_acl(Duration::ZERO).await?;
        store.ensure(&[INBOX]).await?;
        // A job that was requeued before its dependency would fail again. Only shards can go together.
        let are_siblings =
            |a: &Job, b: &Job| a.stat.czxid == b.stat.czxid && b.record.rules().shard.is_some();
        // The first goes alone, so that only one of them has to examine their schedule.
        let (first, others) = jobs.split_at(1);
        for batch in [first].into_iter().chain(others.chunk_by(are_siblings)) {
            try_join_all(batch.iter().map(|job| self.requeue(job))).await?;
        }
        Ok(true)
    }

    /// A job and the failed jobs that it depends on, directly or through others of them, in submission order.
    async fn with_failed_dependencies(&self, job: Job) -> Result<Vec<Job>> {
        let (mut seen, mut unvisited, mut jobs) = (BTreeSet::new(), vec![job], Vec::new());
        while let Some(job) = unvisited.pop() {
            let mut ids = job.record.rules().dependencies(&job.id);
            ids.retain(|id| seen.insert(id.clone()));
            for (dependency, id) in self.store.jobs(&ids).await?.into_iter().zip(ids) {
                let broken = |reason: &str| Err(JobError::Dependency { id, reason: reason.to_owned() });
                match dependency
                    .filter(|other| other.kind != JobKind::Foreign && other.sequence() < job.sequence())
                {
                    None => {
                        let (job, shards) = (&job.id, job.record.rules().after_shards);
                        let shards = if shards.is_some() { " with its shards" } else { "" };
                        return broken(&format!(
                            "was deleted or has expired; delete job {job:?}{shards}, and submit it again"
                        ));
                    }
                    Some(other) if other.record.state == JobState::Cancelled => {
                        return broken("was cancelled; retry it first");
                    }
                    Some(other) if other.record.state == JobState::Failed => unvisited.push(other),
                    Some(_) => {}
                }
            }
            jobs.push(job);
        }
        jobs.sort_by_key(Job::sequence);
        Ok(jobs)
    }

    async fn requeue(&self, job: &Job) -> Result<()> {
        let (store, id) = (&self.store, &job.id);
        loop {
            let turn = Box::pin(self.schedule_turn(job)).await?;
            let begin = || turn.iter().fold(store.notifying(id), |multi, turn| turn.taking(store, multi));
            let is_at_turn = |error: &zk_client::Error| {
                failed_operation(error).is_some_and(|at| (1..begin().len()).contains(&at))
            };
            return match store.transition(begin, job, &job.record.retried(), Bytes::new()).await {
                Ok(()) => Ok(()),
                Err(ref error) if is_conflict(error) && is_at_turn(error) => continue,
                // Only a retry changes a finished job: a concurrent one, or this one if its reply was lost.
                Err(error) if error.is_bad_version() => Ok(()),
                Err(error) if error.is_no_node() => Err(JobError::NotFound(id.to_owned())),
                Err(error) => Err(error.into()),
            };
        }
    }

    /// Deletes a pending or finished job with its payload and result, which frees its ID. Fails with
    /// [`JobError::Running`] if the job is running. Those who wait for it get [`JobError::NotFound`].
    pub async fn delete(&self, id: &str) -> Result<()> {
        self.delete_matching(id, None).await.map(drop)
    }

    /// Like [`delete`](JobQueue::delete), but only if the job is still in `state`. Returns whether it was.
    pub async fn delete_if(&self, id: &str, state: JobState) -> Result<bool> {
        self.delete_matching(id, Some(state)).await
    }

    async fn delete_matching(&self, id: &str, state: Option<JobState>) -> Result<bool> {
        let (store, mut job) = (&self.store, self.find_own(id).await?);
        let mut backoff = Backoff::default();
        loop {
            if state.is_some_and(|state| state != job.record.state) {
                return Ok(false);
            }
            if job.record.state == JobState::Running {
                return Err(JobError::Running(job.id));
            }
            store.refresh_acl(Duration::ZERO).await?;
            let children = store.list(&[TASKS, id]).await?;
            // Not repeated blindly: after a lost reply, the ID may already belong to a new job.
            match store.deleting(store.notifying(id), &job, &children).commit().await {
                Ok(_) => return Ok(true),
                Err(error) if is_conflict(&error) || store.is_transient(&error) => {
                    store.ensure(&[INBOX]).await?
                }
                Err(error) => return Err(error.into()),
            }
            backoff.wait().await;
            match store.synced().job(id).await? {
                Some(current) if current.stat.czxid == job.stat.czxid => job = current,
                _ => return Ok(true),
            }
            if job.kind == JobKind::Foreign {
                return Err(not_a_job(store, id));
            }
        }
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
            let dir = [ASSIGN, node];
            let (record, assignments) = tokio::join!(store.worker(node), store.list(&dir));
            let Some(Ok(record)) = record? else { return Ok(None) };
            let running = match assignments {
                Err(error) if is_node_error(&error) => 0,
                assignments => assignments?.len(),
            };
            Ok::<_, JobError>(Some(WorkerInfo {
                name: without_nonce(node).to_owned(),
                concurrency: record.concurrency,
                running,
                draining: record.draining,
                outdated: record.format < FORMAT_WITH_SETTINGS,
                supports_rules: record.format >= FORMAT,
            }))
        });
        Ok(try_join_all(workers).await?.into_iter().flatten().collect())
    }

    pub(crate) async fn find(&self, id: &str) -> Result<Job> {
        validate_name(id)?;
        self.store.synced().job(id).await?.ok_or_else(|| JobError::NotFound(id.to_owned()))
    }

    /// Finds a job that may be modified.
    async fn find_own(&self, id: &str) -> Result<Job> {
        let job = self.find(id).await?;
        if job.kind == JobKind::Foreign { Err(not_a_job(&self.store, id)) } else { Ok(job) }
    }

    pub(crate) async fn describe(&self, job: Job) -> Result<JobStatus> {
        let run_at_ms = job.due_ms();
        let Job { id, record, stat, .. } = job;
        let assignment = match record.running() {
            Some(assignment) => match self.store.get(&self.store.assignment(assignment)).await {
                Err(error) if is_node_error(&error) => None,
                read => read?,
            },
            None => None,
        };
        let progress = assignment.map(|(data, _)| String::from_utf8_lossy(&data).into_owned());
        let Rules { key, after, shard, after_shards, .. } = record.rules().clone();
        Ok(JobStatus {
            id,
            state: record.state,
            attempts: record.attempts,
            worker: record.assignment.map(|assignment| without_nonce(&assignment.worker).to_owned()),
            error: record.error,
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

/// Reads a job and its result node in one request. A result that cannot be read is left out.
async fn read_outcome(store: &Store, id: &str) -> Result<(Option<Job>, Option<Node>)> {
    let (job, [result]) = store.job_with(id, [STATUS]).await?;
    Ok((job, result.unwrap_or_default()))
}

fn not_a_job(store: &Store, id: &str) -> JobError {
    bad_data(format!("{} is not a job record", store.task(id)))
}
