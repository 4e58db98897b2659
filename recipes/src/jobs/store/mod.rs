//! The znode layout of a job queue, and the reads and transactions that all roles share.
//!
//! | node | data |
//! |---|---|
//! | `leader` | ephemeral: the active master's name |
//! | `leader-ext`, `leader-ext/epoch` | written by each election; see `Stamp` |
//! | `leader-ext/state` | a `MasterState`; its `mtime` tells the master the server's time |
//! | `leader-ext/unfinished/<number>` | a page of the catalog: an `UnfinishedPage` |
//! | `leader-ext/hints/<number>` | the `Hints` for that page, if they were written in one transaction with it |
//! | `leader-ext/finished/<key>` | a page of the catalog: a `Summary`; its child `entries` has the `Entries` |
//! | `leader-ext/activity` | a `StoredActivity` |
//! | `leader-ext/kinds` | the `KindCounts` of a large backlog |
//! | `leader-ext/key-windows/<digest>` | a `KeyWindow`, while the key's rate limit counts an attempt |
//! | `workers/<name>@<nonce>` | ephemeral: a `WorkerRecord`; version 0 until the worker drains |
//! | `tasks/<id>` | a job's [node](crate::jobs::format::node), or the payload of a plain task |
//! | `tasks/<id>/payload` | a large payload, or that of a debounced job |
//! | `tasks/<id>/context` | the submitter's context, if there is one |
//! | `tasks/<id>/checkpoint` | a `Checkpoint`, until the job has succeeded |
//! | `tasks/<id>/event-<name>` | the value of an event |
//! | `tasks/<id>/log` | a `Journal` |
//! | `tasks/<id>/status` | a large result, or the outcome of a plain task |
//! | `tasks/<id>/needed` | empty; written by each submission that depends on the job, so that it cannot expire unnoticed |
//! | `tasks/<id>/pin@<nonce>` | ephemeral: another check of its [identity] |
//! | `plain-tasks/<id>` | the `Record` of a plain task |
//! | `assign/<worker>` | a `WorkerCondition` |
//! | `assign/<worker>/<id>@<nonce>`, `assign/<worker>/@<nonce>` | a grant; see `Assignment`. Its version is 0 until the attempt starts, unless that starts eagerly |
//! | `assign/<worker>/<id>@<nonce>.stopping` | a `Stopping`: a cancelled or overdue attempt, until its handler has stopped |
//! | `changes` | empty; written with a change that the server has no space to announce |
//! | `changes/<id>@<nonce>` | an [entry](crate::jobs::format::notice), which notifies the master |
//! | `deletions` | empty; its version lets a writer check the [identity] of a job |
//! | `cancellations` | empty; its version counts those for whose entries the server had no space |
//! | `job-settings` | the `QueueSettings`; every assignment is conditional on their version |
//! | `job-settings/retention` | the `RetentionLimit` |
//! | `job-settings/ext` | the `ExtSettings` |
//! | `job-settings/tenants` | the `TenantSettings` |
//! | `job-settings/hold@<nonce>` | ephemeral: a bulk action is under way, and the master waits for its end |
//! | `job-names/<name>/<id>` | empty: the last job that was submitted with [debounce] |
//! | `job-reserve/<number>` | filler: a piece of the [reserve] |
//! | `job-schedules` | empty; written with each change to a schedule, to notify the master |
//! | `job-schedules/<name>` | a `ScheduleRecord`; its children are the `payload` and `context` of its jobs |
//! | `job-services/<service>` | empty; written with each change to its children, which fences changes to the service's schedules |
//! | `job-services/<service>/<digest>` | the names of the schedules that one version declares; its ephemeral children are the replicas |
//!
//! The directory `changes` keeps the cost per job independent of the backlog. A watch on `tasks` would force the master to reread
//! every job after each reconnect and each overflow of its event buffer.

pub mod acl;
pub mod arrivals;
pub mod batch;
pub mod catalog;
pub mod combiner;
pub mod conversion;
pub mod debounce;
pub mod grants;
pub mod identity;
pub mod intake;
pub mod jobs;
pub mod reserve;
pub mod schedules;
pub mod submission;
pub mod workflows;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::{join_all, try_join_all};
use serde::de::DeserializeOwned;
use zk_client::{Client, Error, Mode, Multi, OneShot, ReadResult, Result, RetryPolicy, ServerCode, Stat};

use crate::jobs::format::context::{self, Context};
use crate::jobs::format::json::from_json;
use crate::jobs::format::names::name_of;
use crate::jobs::format::rate::KeyDigest;
use crate::jobs::format::record::{INLINE_BYTES, Job, JobKind, Record};
use crate::jobs::store::acl::{ACL_MAX_AGE, InheritedAcl};
use crate::jobs::store::intake::Intake;

pub(crate) const MASTER: &str = "leader";
pub(crate) const MASTER_EXT: &str = "leader-ext";
pub(crate) const MASTER_EPOCH: &str = "leader-ext/epoch";
pub(crate) const MASTER_STATE: &str = "leader-ext/state";
pub(crate) const UNFINISHED: &str = "leader-ext/unfinished";
pub(crate) const HINTS: &str = "leader-ext/hints";
pub(crate) const FINISHED: &str = "leader-ext/finished";
pub(crate) const ACTIVITY: &str = "leader-ext/activity";
pub(crate) const KINDS: &str = "leader-ext/kinds";
pub(crate) const KEY_WINDOWS: &str = "leader-ext/key-windows";
pub(crate) const ENTRIES: &str = "entries";
pub(crate) const WORKERS: &str = "workers";
pub(crate) const TASKS: &str = "tasks";
pub(crate) const PLAIN_TASKS: &str = "plain-tasks";
pub(crate) const ASSIGN: &str = "assign";
pub(crate) const INBOX: &str = "changes";
pub(crate) const DELETIONS: &str = "deletions";
pub(crate) const CANCELLATIONS: &str = "cancellations";
pub(crate) const SETTINGS: &str = "job-settings";
pub(crate) const RETENTION: &str = "retention";
pub(crate) const SETTINGS_EXT: &str = "ext";
pub(crate) const RESERVE: &str = "job-reserve";
pub(crate) const HOLD: &str = "hold";
pub(crate) const SCHEDULES: &str = "job-schedules";
pub(crate) const SERVICES: &str = "job-services";
pub(crate) const NAMES: &str = "job-names";
pub(crate) const PAYLOAD: &str = "payload";
pub(crate) const CONTEXT: &str = "context";
pub(crate) const CHECKPOINT: &str = "checkpoint";
pub(crate) const LOG: &str = "log";
pub(crate) const TENANTS: &str = "tenants";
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
/// conditional: if its reply was lost, the repetition fails with a [conflict](crate::internal::retry::is_conflict).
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

/// What a read of many nodes makes of one that it may not read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Unreadable {
    Fails,
    IsMissing,
}

/// The encoded payload and context of a new job or of a schedule.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct JobInput {
    pub payload: Bytes,
    pub context: Option<Bytes>,
}

impl JobInput {
    pub fn len(&self) -> usize {
        self.payload.len() + self.context.as_ref().map_or(0, Bytes::len)
    }

    /// The record of a job with this input. The payload of a debounced job has a node, so that it can change alone.
    pub fn in_record(&self, id: &str, mut record: Record) -> Record {
        record.has_payload_node = self.payload.len() > INLINE_BYTES || name_of(id).is_some();
        if !record.has_payload_node {
            record.payload = self.payload.clone();
        }
        record
    }

    /// Adds the creation of the context below `parent`, and that of the payload if it `has_node`.
    pub fn creating<'a>(&self, multi: Multi<'a>, parent: &str, has_node: bool) -> Multi<'a> {
        let payload = has_node.then_some((PAYLOAD, &self.payload));
        payload
            .into_iter()
            .chain(self.context.iter().map(|data| (CONTEXT, data)))
            .fold(multi, |multi, (name, data)| {
                multi.create(&format!("{parent}/{name}"), data.clone(), Mode::Persistent)
            })
    }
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

    /// Appends 48 bits that make a name unique.
    pub fn with_nonce(&self, name: &str) -> String {
        format!("{name}@{:012x}", self.next_nonce())
    }

    pub fn next_nonce(&self) -> u64 {
        self.nonce.fetch_add(1, Ordering::Relaxed) % (1 << 48)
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

    /// Reads a node that has the default value if it is missing, unreadable or invalid.
    pub async fn json<T: DeserializeOwned + Default>(&self, path: &str) -> Result<T> {
        Ok(or_default(self.get(path).await)?.and_then(|(data, _)| from_json(&data).ok()).unwrap_or_default())
    }
}
