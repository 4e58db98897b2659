//! The znode layout of a job queue, and the reads and transactions that all roles share.
//!
//! | node | data |
//! |---|---|
//! | `master` | ephemeral: the active master's name |
//! | `master-ext`, `master-ext/epoch` | written by each election; see `Stamp` |
//! | `master-ext/state` | a `MasterState`; its `mtime` tells the master the server's time |
//! | `master-ext/unfinished/<number>` | a page of the catalog: an `UnfinishedPage` |
//! | `master-ext/hints/<number>` | the `Hints` for that page, if they were written in one transaction with it |
//! | `master-ext/finished/<key>` | a page of the catalog: a `Summary`; its child `entries` has the `Entries` |
//! | `master-ext/activity` | a `StoredActivity` |
//! | `master-ext/key-windows/<digest>` | a `KeyWindow`, while the key's rate limit counts an attempt |
//! | `workers/<name>@<nonce>` | ephemeral: a `WorkerRecord`; version 0 until the worker drains |
//! | `tasks/<id>` | a `Record`, or the payload of a plain task |
//! | `tasks/<id>/payload` | the payload |
//! | `tasks/<id>/context` | the submitter's context, if there is one |
//! | `tasks/<id>/checkpoint` | a `Checkpoint`, until the job has succeeded |
//! | `tasks/<id>/status` | the result; exists exactly while the job is finished |
//! | `tasks/<id>/needed` | empty; written by each submission that depends on the job, so that it cannot expire unnoticed |
//! | `tasks/<id>/pin@<nonce>` | ephemeral: another check of its [identity] |
//! | `plain-tasks/<id>` | the `Record` of a plain task |
//! | `assign/<worker>` | a `WorkerCondition` |
//! | `assign/<worker>/<id>@<nonce>` | progress; version 0 until the attempt starts, unless it starts eagerly |
//! | `assign/<worker>/<id>@<nonce>.stopping` | a `Stopping`: a cancelled or overdue attempt, until its handler has stopped |
//! | `inbox` | empty; written with a change that the server has no space to announce |
//! | `inbox/<id>@<nonce>` | empty: notifies the master that a client or worker changed the job |
//! | `deletions` | empty; its version lets a writer check the [identity] of a job |
//! | `job-settings` | the `QueueSettings`; every assignment is conditional on their version |
//! | `job-settings/retention` | the `RetentionLimit` |
//! | `job-settings/ext` | the `ExtSettings` |
//! | `job-settings/hold@<nonce>` | ephemeral: a bulk action is under way, and the master waits for its end |
//! | `job-names/<name>/<id>` | empty: the last job that was submitted with [debounce] |
//! | `job-reserve/<number>` | filler: a piece of the [reserve] |
//! | `job-schedules` | empty; written with each change to a schedule, to notify the master |
//! | `job-schedules/<name>` | a `ScheduleRecord`; its children are the `payload` and `context` of its jobs |
//!
//! The inbox keeps the cost per job independent of the backlog. A watch on `tasks` would force the master to reread
//! every job after each reconnect and each overflow of its event buffer.

pub mod acl;
pub mod arrivals;
pub mod batch;
pub mod catalog;
pub mod combiner;
pub mod debounce;
pub mod identity;
pub mod intake;
pub mod reserve;
pub mod schedules;
pub mod submission;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures::future::{OptionFuture, join_all, try_join_all};
use futures::{FutureExt, TryFutureExt};
use serde::de::DeserializeOwned;
use zk_client::{Client, Error, Mode, Multi, OneShot, ReadResult, Result, RetryPolicy, ServerCode, Stat};

use crate::internal::retry::is_conflict;
use crate::jobs::error::bad_data;
use crate::jobs::format::context::{self, Context};
use crate::jobs::format::inbox::entry_for_change;
use crate::jobs::format::json::{from_json, to_json};
use crate::jobs::format::rate::KeyDigest;
use crate::jobs::format::record::{Job, JobKind, Record};
use crate::jobs::format::version::FORMAT_WITH_RULES;
use crate::jobs::format::worker::{Assignment, STOPPING, Stopping, WorkerCondition, WorkerRecord};
use crate::jobs::store::acl::{ACL_MAX_AGE, InheritedAcl};
use crate::jobs::store::intake::Intake;
use crate::jobs::{Checkpoint, JobError, JobState};

pub(crate) const MASTER: &str = "master";
pub(crate) const MASTER_EXT: &str = "master-ext";
pub(crate) const MASTER_EPOCH: &str = "master-ext/epoch";
pub(crate) const MASTER_STATE: &str = "master-ext/state";
pub(crate) const UNFINISHED: &str = "master-ext/unfinished";
pub(crate) const HINTS: &str = "master-ext/hints";
pub(crate) const FINISHED: &str = "master-ext/finished";
pub(crate) const ACTIVITY: &str = "master-ext/activity";
pub(crate) const KEY_WINDOWS: &str = "master-ext/key-windows";
pub(crate) const ENTRIES: &str = "entries";
pub(crate) const WORKERS: &str = "workers";
pub(crate) const TASKS: &str = "tasks";
pub(crate) const PLAIN_TASKS: &str = "plain-tasks";
pub(crate) const ASSIGN: &str = "assign";
pub(crate) const INBOX: &str = "inbox";
pub(crate) const DELETIONS: &str = "deletions";
pub(crate) const SETTINGS: &str = "job-settings";
pub(crate) const RETENTION: &str = "retention";
pub(crate) const SETTINGS_EXT: &str = "ext";
pub(crate) const RESERVE: &str = "job-reserve";
pub(crate) const HOLD: &str = "hold";
pub(crate) const SCHEDULES: &str = "job-schedules";
pub(crate) const NAMES: &str = "job-names";
pub(crate) const PAYLOAD: &str = "payload";
pub(crate) const CONTEXT: &str = "context";
pub(crate) const CHECKPOINT: &str = "checkpoint";
pub(crate) const STATUS: &str = "status";
pub(crate) const NEEDED: &str = "needed";

/// Number of jobs per transaction.
pub(crate) const BATCH: usize = 200;

/// Number of nodes per multiRead. Even if each has the maximum size, the reply fits the client's default limit.
const READS_PER_REQUEST: usize = 50;

/// Number of nodes that are read in one round trip.
const PIPELINED_READS: usize = 1000;

pub(crate) type Node = (Bytes, Stat);

/// Repeats a request, with backoff, until it succeeds or fails permanently. A write must be idempotent or
/// conditional: if its reply was lost, the repetition fails with a [conflict](is_conflict).
macro_rules! retrying {
    ($store:expr, $request:expr) => {{
        let mut backoff = $crate::jobs::store::Backoff::default();
        loop {
            match $request.await {
                Err(error) if $store.is_transient(&error) => backoff.wait().await,
                result => break result,
            }
        }
    }};
}
pub(crate) use retrying;

/// The delays of the client's default retry policy, created on first use.
#[derive(Default)]
pub(crate) struct Backoff(Option<Box<dyn Iterator<Item = Duration> + Send>>);

impl Backoff {
    pub fn wait(&mut self) -> tokio::time::Sleep {
        let policy = RetryPolicy::default();
        tokio::time::sleep(
            self.0.get_or_insert_with(|| Box::new(policy.waits())).next().unwrap_or(policy.max),
        )
    }
}

/// Whether an error concerns only the nodes of one request, for example their ACL. Other nodes can still be used.
pub(crate) fn is_node_error(error: &Error) -> bool {
    !error.is_session_fatal() && (error.code().is_some() || matches!(error, Error::InvalidArgument(_)))
}

/// Treats a node that cannot be used as an empty one.
pub(crate) fn or_default<T: Default>(read: Result<T>) -> Result<T> {
    match read {
        Err(error) if is_node_error(&error) => Ok(T::default()),
        read => read,
    }
}

/// Whether the server refused a write because of a quota or its size limit. It may accept the same write later.
pub(crate) fn is_out_of_space(error: &Error) -> bool {
    error.code() == Some(ServerCode::QUOTA_EXCEEDED)
}

/// The position of the operation that made a transaction fail.
pub(crate) fn failed_operation(error: &Error) -> Option<usize> {
    match error {
        Error::Multi { index, .. } | Error::MultiOp { index, .. } => Some(*index),
        _ => None,
    }
}

/// Interprets a read of a job's context. The inner error says why it is unusable.
pub(crate) fn context_from(read: Result<Option<Node>>) -> Result<Result<Context, String>> {
    Ok(match read {
        Ok(None) => Ok(Context::new()),
        Ok(Some((data, _))) => context::decode(&data),
        Err(error) if is_node_error(&error) => Err(error.to_string()),
        Err(error) => return Err(error),
    })
}

/// The job in a read of `tasks/<id>`, if its data alone shows it to be one.
fn recognize(id: &str, read: &Result<Option<Node>>) -> Option<Job> {
    let (data, stat) = read.as_ref().ok()?.as_ref()?;
    let (record, _) = Record::decode(data).ok().filter(|(_, is_recognizable)| *is_recognizable)?;
    Some(Job::new(id.to_owned(), record, *stat, JobKind::Regular))
}

/// What a read of many nodes makes of one that it may not read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Unreadable {
    Fails,
    IsMissing,
}

/// The encoded children of a new job or of a schedule.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct JobInput {
    pub payload: Bytes,
    pub context: Option<Bytes>,
}

impl JobInput {
    pub fn len(&self) -> usize {
        self.payload.len() + self.context.as_ref().map_or(0, Bytes::len)
    }

    /// Adds the creation of these nodes below `parent`.
    pub fn creating<'a>(&self, multi: Multi<'a>, parent: &str) -> Multi<'a> {
        let nodes =
            [(PAYLOAD, &self.payload)].into_iter().chain(self.context.iter().map(|data| (CONTEXT, data)));
        nodes.fold(multi, |multi, (name, data)| {
            multi.create(&format!("{parent}/{name}"), data.clone(), Mode::Persistent)
        })
    }
}

/// The content of `assign/<worker>`.
#[derive(Debug, Default)]
pub(crate) struct WorkerDirectory {
    pub condition: WorkerCondition,
    /// The names of the assignments.
    pub running: Vec<String>,
    pub stopping: Vec<(String, Stopping)>,
}

#[derive(Debug, Clone)]
pub(crate) struct Store {
    /// Creates nodes with the queue's ACL, as of the last [`refresh_acl`](Store::refresh_acl).
    pub client: Client,
    root: Arc<str>,
    /// `None` if the application has chosen a default ACL.
    acl: Option<InheritedAcl>,
    /// The next nonce. It starts at random, which saves a system call for each.
    nonce: Arc<AtomicU64>,
    intake: Arc<Intake>,
}

impl Store {
    pub fn new(client: &Client, root: &str) -> Self {
        let root = root.trim_end_matches('/');
        let acl =
            (!client.has_default_acl()).then(|| InheritedAcl::new(client, root, format!("{root}/{TASKS}")));
        let client = acl.clone().map_or_else(|| client.clone(), |acl| client.with_default_acl(acl));
        let nonce = client.guid().rsplit('-').next().and_then(|bits| u64::from_str_radix(bits, 16).ok());
        let nonce = Arc::new(nonce.expect("a UUID ends in 48 random bits").into());
        Store { client, root: root.into(), acl, nonce, intake: Arc::default() }
    }

    pub fn with_client(&self, client: Client) -> Self {
        let (root, acl) = (self.root.clone(), self.acl.clone());
        Store { client, root, acl, nonce: self.nonce.clone(), intake: self.intake.clone() }
    }

    /// The client with the application's own default ACL, for nodes outside the queue.
    pub fn application_client(&self) -> Client {
        match self.acl {
            Some(_) => self.client.with_default_acl(vec![zk_client::Acl::open()]),
            None => self.client.clone(),
        }
    }

    pub async fn refresh_acl(&self, max_age: Duration) -> Result<()> {
        let Some(acl) = &self.acl else { return Ok(()) };
        retrying!(self, acl.refresh(max_age))
    }

    /// Refreshes the ACL beside other reads, so that a write soon afterwards need not wait for it. The refresh before
    /// that write reports any error.
    pub async fn prefetch_acl(&self) {
        let _ = self.refresh_acl(ACL_MAX_AGE / 2).await;
    }

    /// The queue's path, for logs and metrics.
    pub fn name(&self) -> &str {
        if self.root.is_empty() { "/" } else { &self.root }
    }

    /// A store whose reads see all committed writes.
    pub fn synced(&self) -> Self {
        self.with_client(self.client.linearizable())
    }

    pub fn is_transient(&self, error: &Error) -> bool {
        let expired =
            matches!(error, Error::SessionExpired(_)) || error.code() == Some(ServerCode::SESSION_EXPIRED);
        error.is_retryable()
            || error.code() == Some(ServerCode::NOT_READ_ONLY)
            || (expired && self.client.pinned_session().is_none() && !self.is_client_finished())
    }

    /// Whether the client will never open another session, as under `OnExpired::Fail`.
    fn is_client_finished(&self) -> bool {
        matches!(self.client.connected().now_or_never(), Some(Err(_)))
    }

    pub fn path(&self, segments: &[&str]) -> String {
        let length = self.root.len() + segments.iter().map(|segment| segment.len() + 1).sum::<usize>();
        let mut path = String::with_capacity(length);
        path.push_str(&self.root);
        path.extend(segments.iter().flat_map(|segment| ["/", segment]));
        path
    }

    pub fn task(&self, id: &str) -> String {
        self.path(&[TASKS, id])
    }

    pub fn record(&self, job: &Job) -> String {
        self.record_of(&job.id, job.kind)
    }

    pub fn record_of(&self, id: &str, kind: JobKind) -> String {
        self.path(&[if kind == JobKind::Plain { PLAIN_TASKS } else { TASKS }, id])
    }

    pub fn payload(&self, id: &str) -> String {
        self.path(&[TASKS, id, PAYLOAD])
    }

    pub fn result(&self, id: &str) -> String {
        self.path(&[TASKS, id, STATUS])
    }

    pub fn checkpoint_path(&self, id: &str) -> String {
        self.path(&[TASKS, id, CHECKPOINT])
    }

    pub fn key_window(&self, digest: KeyDigest) -> String {
        self.path(&[KEY_WINDOWS, &digest.to_string()])
    }

    pub fn assignment(&self, assignment: &Assignment) -> String {
        self.path(&[ASSIGN, &assignment.worker, &assignment.node])
    }

    /// Appends 48 bits that make a name unique.
    pub fn with_nonce(&self, name: &str) -> String {
        format!("{name}@{:012x}", self.nonce.fetch_add(1, Ordering::Relaxed) % (1 << 48))
    }

    /// Creates missing directories. Existing ones need no permission on their parent.
    pub async fn ensure(&self, dirs: &[&str]) -> Result<()> {
        let paths: Vec<_> = dirs.iter().map(|dir| self.path(&[dir])).collect();
        let stats = try_join_all(paths.iter().map(|path| self.stat(path))).await?;
        for (path, _) in paths.iter().zip(stats).filter(|(_, stat)| stat.is_none()) {
            self.refresh_acl(Duration::ZERO).await?;
            retrying!(self, self.client.ensure_path(path))?;
        }
        Ok(())
    }

    pub async fn stat(&self, path: &str) -> Result<Option<Stat>> {
        retrying!(self, self.client.exists(path))
    }

    pub async fn get(&self, path: &str) -> Result<Option<(Bytes, Stat)>> {
        retrying!(self, self.client.get(path).optional())
    }

    /// Reads several nodes in one request. Whatever that fails to read is read alone, which gives each its own error.
    pub async fn get_all(&self, paths: &[String]) -> Vec<Result<Option<Node>>> {
        let request = || paths.iter().fold(self.client.multi_read(), |request, path| request.get(path));
        let results =
            if paths.len() > 1 { retrying!(self, request()).unwrap_or_default() } else { Vec::new() };
        let mut results = results.into_iter();
        let (mut reads, mut failed) = (Vec::with_capacity(paths.len()), Vec::new());
        for index in 0..paths.len() {
            reads.push(match results.next() {
                Some(Ok(ReadResult::Data(data, stat))) => Ok(Some((data, stat))),
                Some(Err(ServerCode::NO_NODE)) => Ok(None),
                _ => {
                    failed.push(index);
                    Ok(None)
                }
            });
        }
        let repeated = join_all(failed.iter().map(|index| self.get(&paths[*index]))).await;
        failed.into_iter().zip(repeated).for_each(|(index, read)| reads[index] = read);
        reads
    }

    /// Like [`get_all`](Store::get_all), for any number of nodes.
    pub async fn get_many(&self, paths: &[String], unreadable: Unreadable) -> Result<Vec<Option<Node>>> {
        let mut nodes = Vec::with_capacity(paths.len());
        for batch in paths.chunks(PIPELINED_READS) {
            let reads = join_all(batch.chunks(READS_PER_REQUEST).map(|paths| self.get_all(paths))).await;
            for read in reads.into_iter().flatten() {
                nodes.push(if unreadable == Unreadable::IsMissing { or_default(read) } else { read }?);
            }
        }
        Ok(nodes)
    }

    /// Lists a directory. A missing directory is empty.
    pub async fn list(&self, segments: &[&str]) -> Result<Vec<String>> {
        let path = self.path(segments);
        match retrying!(self, self.client.children(&path)) {
            Err(error) if error.is_no_node() => Ok(Vec::new()),
            listed => Ok(listed?.0),
        }
    }

    pub async fn watch_children(&self, segments: &[&str]) -> Result<(Vec<String>, Stat, OneShot)> {
        let path = self.path(segments);
        retrying!(self, self.client.children(&path).watched())
    }

    pub async fn job(&self, id: &str) -> Result<Option<Job>> {
        self.job_from(id, self.get(&self.task(id)).await).await
    }

    /// Interprets a read of `tasks/<id>`.
    async fn job_from(&self, id: &str, read: Result<Option<Node>>) -> Result<Option<Job>> {
        match recognize(id, &read) {
            Some(job) => Ok(Some(job)),
            None => Ok(OptionFuture::from(read?.map(|node| Box::pin(self.identify(id, node))))
                .await
                .transpose()?),
        }
    }

    /// Finds out what a node is whose data is not recognizable as a record.
    async fn identify(&self, id: &str, (data, stat): Node) -> Result<Job> {
        // Other applications' data can be a JSON object too. A job has a payload, unless it was deleted.
        let error = match Record::decode(&data) {
            Ok((record, _)) if self.stat(&self.payload(id)).await?.is_some() => {
                return Ok(Job::new(id.to_owned(), record, stat, JobKind::Regular));
            }
            Ok(_) => "it has no payload node".to_owned(),
            Err(error) => error.to_string(),
        };
        let plain = self.get(&self.path(&[PLAIN_TASKS, id])).await?;
        Ok(match plain.and_then(|(data, stat)| Some((Record::decode(&data).ok()?.0, stat))) {
            Some((record, own_stat)) if record.task_zxid == Some(stat.czxid) => {
                Job::new(id.to_owned(), record, own_stat, JobKind::Plain)
            }
            _ => Job::foreign(id, stat, &format!("invalid job record: {error}")),
        })
    }

    /// Reads jobs in pipelined batches, in the order of `ids`. An unreadable job does not fail the others.
    pub async fn jobs(&self, ids: &[String]) -> Result<Vec<Option<Job>>> {
        let mut jobs = Vec::with_capacity(ids.len());
        for batch in ids.chunks(PIPELINED_READS) {
            let paths: Vec<_> = batch.iter().map(|id| self.task(id)).collect();
            let reads = join_all(paths.chunks(READS_PER_REQUEST).map(|paths| self.get_all(paths))).await;
            let mut others = Vec::new();
            for (read, id) in reads.into_iter().flatten().zip(batch) {
                let (index, job) = (jobs.len(), recognize(id, &read));
                if job.is_none() && !matches!(read, Ok(None)) {
                    others.push(self.job_or_placeholder(id, read).map_ok(move |job| (index, job)));
                }
                jobs.push(job);
            }
            try_join_all(others).await?.into_iter().for_each(|(index, job)| jobs[index] = job);
        }
        Ok(jobs)
    }

    async fn job_or_placeholder(&self, id: &str, read: Result<Option<Node>>) -> Result<Option<Job>> {
        match self.job_from(id, read).await {
            // A foreign inbox entry can name an invalid path.
            Err(Error::InvalidArgument(_)) => Ok(None),
            Err(error) if is_node_error(&error) => {
                Ok(Some(Job::foreign(id, Stat::default(), &error.to_string())))
            }
            job => job,
        }
    }

    /// Gives a finished job's record its `bytes`, which only a current worker stores. Returns whether the job was cancelled
    /// while the server had no space for its status node.
    pub async fn measure(&self, job: &mut Job) -> Result<bool> {
        if !job.lacks_size() {
            return Ok(false);
        }
        let stat = async |child: &str| self.stat(&self.path(&[TASKS, &job.id, child])).await;
        let payload = if job.kind == JobKind::Plain { self.task(&job.id) } else { self.payload(&job.id) };
        let optional =
            async |child| if job.stat.num_children > 2 { or_default(stat(child).await) } else { Ok(None) };
        let (payload, context, checkpoint, status) =
            tokio::join!(self.stat(&payload), optional(CONTEXT), optional(CHECKPOINT), stat(STATUS));
        let lacks_status = job.record.state == JobState::Cancelled && matches!(status, Ok(None));
        let stats = [or_default(payload)?, context?, checkpoint?, or_default(status)?];
        job.record.bytes =
            Some(stats.iter().flatten().map(|stat| u64::from(stat.data_length.unsigned_abs())).sum());
        Ok(lacks_status)
    }

    /// Reads a job's checkpoint. An invalid one is an error, because ignoring it would repeat steps.
    pub async fn checkpoint(&self, id: &str) -> Result<Option<Checkpoint>, JobError> {
        let path = self.checkpoint_path(id);
        let checkpoint = self.get(&path).await?.map(|(data, _)| from_json(&data)).transpose();
        checkpoint.map_err(|error| bad_data(format!("{path} is not a valid checkpoint: {error}")))
    }

    /// Reads a worker's registration. The inner error says why the node is not one.
    pub async fn worker(&self, node: &str) -> Result<Option<Result<WorkerRecord, String>>> {
        Ok(match self.get(&self.path(&[WORKERS, node])).await {
            Ok(None) => None,
            Ok(Some((_, stat))) if stat.ephemeral_owner == 0 => Some(Err("it is not ephemeral".to_owned())),
            Ok(Some((data, stat))) => Some(match serde_json::from_slice::<WorkerRecord>(&data) {
                Ok(WorkerRecord { format: format @ ..FORMAT_WITH_RULES, .. }) => Err(format!(
                    "it states job format {format}, and workers need at least {FORMAT_WITH_RULES}; upgrade or stop it"
                )),
                // Assignments are conditional on version 0, so any write to the node drains the worker.
                Ok(record) => Ok(WorkerRecord { draining: record.draining || stat.version != 0, ..record }),
                Err(error) => Err(format!("invalid worker record: {error}")),
            }),
            Err(error) if is_node_error(&error) => Some(Err(error.to_string())),
            Err(error) => return Err(error),
        })
    }

    /// Reads a worker's directory. One that is missing or unreadable is empty.
    pub async fn worker_directory(&self, worker: &str) -> Result<WorkerDirectory> {
        let (dir, path) = ([ASSIGN, worker], self.path(&[ASSIGN, worker]));
        let (nodes, condition) =
            tokio::try_join!(async { or_default(self.list(&dir).await) }, self.json(&path))?;
        let (stopping, running): (Vec<_>, Vec<_>) =
            nodes.into_iter().partition(|node| node.ends_with(STOPPING));
        let reads = stopping.into_iter().map(async |node| {
            self.json(&self.path(&[ASSIGN, worker, &node])).await.map(|stopping| (node, stopping))
        });
        Ok(WorkerDirectory { condition, running, stopping: try_join_all(reads).await? })
    }

    /// Lists the cancelled attempts whose handlers are still stopping, by the names of their nodes.
    pub async fn cancelled_attempts(&self) -> Result<Vec<(String, Stopping)>> {
        let workers = self.list(&[WORKERS]).await?;
        let directories = try_join_all(workers.iter().map(|worker| self.worker_directory(worker))).await?;
        let stopping = directories.into_iter().flat_map(|directory| directory.stopping);
        Ok(stopping.filter(|(_, attempt)| !attempt.overdue).collect())
    }

    /// Reads a node that has the default value if it is missing, unreadable or invalid.
    pub async fn json<T: DeserializeOwned + Default>(&self, path: &str) -> Result<T> {
        Ok(or_default(self.get(path).await)?.and_then(|(data, _)| from_json(&data).ok()).unwrap_or_default())
    }

    /// Starts a transaction that notifies the master of a change to a job.
    pub fn notifying(&self, id: &str) -> Multi<'_> {
        self.notify(self.client.multi(), id)
    }

    pub fn notify<'a>(&self, multi: Multi<'a>, id: &str) -> Multi<'a> {
        multi.create(&self.path(&[INBOX, &self.with_nonce(id)]), "", Mode::Persistent)
    }

    /// Like [`notify`](Store::notify), for a change that may take a finished job out of the catalog.
    pub fn notify_of_change<'a>(&self, multi: Multi<'a>, job: &Job) -> Multi<'a> {
        multi.create(
            &self.path(&[INBOX, &entry_for_change(self.with_nonce(&job.id), job)]),
            "",
            Mode::Persistent,
        )
    }

    /// Adds the replacement of an attempt's node with one that keeps its slot until its handler has stopped.
    pub fn stopping<'a>(
        &self,
        multi: Multi<'a>,
        path: &str,
        version: Option<i32>,
        stopping: &Stopping,
    ) -> Multi<'a> {
        multi.delete(path, version).create(&format!("{path}{STOPPING}"), to_json(stopping), Mode::Persistent)
    }

    /// Adds the deletion of a job whose task node has `children`, conditional on the version that was read.
    pub fn deleting<'a>(&self, multi: Multi<'a>, job: &Job, children: &[impl AsRef<str>]) -> Multi<'a> {
        let paths = children.iter().map(|child| self.path(&[TASKS, &job.id, child.as_ref()]));
        let multi = paths.fold(multi, |multi, path| multi.delete(&path, None));
        let multi = multi.delete(&self.record(job), Some(job.stat.version));
        if job.kind == JobKind::Plain { multi.delete(&self.task(&job.id), None) } else { multi }
    }

    /// Adds the transition of `job` to `next`, conditional on the version that was read. `has_status` is whether the job has a
    /// status node now.
    pub fn changing<'a>(
        &self,
        multi: Multi<'a>,
        job: &Job,
        next: &Record,
        result: &Bytes,
        has_status: bool,
    ) -> Multi<'a> {
        // The submitter of a plain task sees only its status node.
        let result = match (job.kind, next.state) {
            (JobKind::Plain, JobState::Failed) => {
                format!("failed: {}", next.error.as_deref().unwrap_or_default()).into()
            }
            (JobKind::Plain, JobState::Cancelled) => "cancelled".into(),
            _ => result.clone(),
        };
        let status = self.result(&job.id);
        let multi = multi.set(&self.record(job), to_json(next), Some(job.stat.version));
        let multi = if has_status { multi.delete(&status, None) } else { multi };
        if next.state.is_finished() { multi.create(&status, result, Mode::Persistent) } else { multi }
    }

    /// Commits the operations of `begin` and the [transition](Store::changing) of `job` to `next`.
    pub async fn transition<'a>(
        &self,
        begin: impl Fn() -> Multi<'a>,
        job: &Job,
        next: &Record,
        result: Bytes,
    ) -> Result<()> {
        let multi = |has_status| self.changing(begin(), job, next, &result, has_status);
        let was_finished = job.record.state.is_finished();
        match retrying!(self, multi(was_finished)) {
            // The status node was created or deleted by hand.
            Err(error) if is_conflict(&error) && failed_operation(&error) > Some(begin().len()) => {
                retrying!(self, multi(!was_finished))?
            }
            result => result?,
        };
        if !was_finished {
            self.count_outcome(next.state);
        }
        Ok(())
    }

    pub fn count_outcome(&self, state: JobState) {
        if let Some(metrics) = self.client.metrics().filter(|_| state.is_finished()) {
            metrics.job_finished(self.name(), state.name());
        }
    }
}
