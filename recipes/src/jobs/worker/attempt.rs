//! The `Attempt` that a handler receives, and its stand-in for unit tests.

use std::collections::HashMap;
use std::sync::{Arc, Weak};

use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};
use parking_lot::Mutex;
use serde::de::DeserializeOwned;
use tokio::sync::{OwnedSemaphorePermit, watch};
use zk_client::{Client, Multi};

use crate::FencingToken;
use crate::jobs::format::context::Context;
use crate::jobs::format::record::{Job, truncate};
use crate::jobs::format::rules::Rules;
use crate::jobs::store::{BATCH, Store, is_out_of_space, retrying};
use crate::jobs::{JobError, Shard};

/// One unit of a worker's concurrency. The thread of a blocking handler shares it, and can outlive its attempt.
#[derive(Debug)]
pub(crate) struct Slot {
    pub stop: watch::Sender<bool>,
    /// Keeps `stop` open, so that its closing shows that the handler has stopped.
    pub _running: watch::Receiver<bool>,
    pub _permit: OwnedSemaphorePermit,
}

/// What a handler receives with its payload. [`TestAttempt`] builds one for a unit test.
#[derive(Debug, Clone)]
pub struct Attempt {
    id: String,
    number: u32,
    token: FencingToken,
    context: Arc<Context>,
    rules: Rules,
    pub(crate) stop: watch::Sender<bool>,
    pub(crate) slot: Weak<Slot>,
    backend: Backend,
}

#[derive(Debug, Clone)]
enum Backend {
    Queue { store: Store, client: Client, assignment: String },
    Test { client: Option<Client>, progress: Arc<Mutex<Vec<String>>>, results: HashMap<String, Bytes> },
}

impl Attempt {
    pub(crate) fn new(
        store: &Store,
        client: &Client,
        path: &str,
        job: &Job,
        context: Context,
        slot: &Arc<Slot>,
    ) -> Self {
        Attempt {
            id: job.id.clone(),
            number: job.record.attempts,
            token: FencingToken(job.stat.mzxid as u64),
            context: Arc::new(context),
            rules: job.record.rules().clone(),
            stop: slot.stop.clone(),
            slot: Arc::downgrade(slot),
            backend: Backend::Queue {
                store: store.clone(),
                client: client.clone(),
                assignment: path.to_owned(),
            },
        }
    }

    /// The job's ID.
    pub fn job_id(&self) -> &str {
        &self.id
    }

    /// The number of this attempt, starting at 1.
    pub fn number(&self) -> u32 {
        self.number
    }

    /// The zxid of the assignment. It is greater than the token of every earlier attempt at this job, so an external
    /// resource can reject writes from a superseded one. Different jobs can have the same token.
    pub fn token(&self) -> FencingToken {
        self.token
    }

    /// The map that the submitter passed to [`JobQueue::with_context`](crate::jobs::JobQueue::with_context). It is empty if
    /// there was none, or if another program has stored an invalid one.
    pub fn context(&self) -> &HashMap<String, String> {
        &self.context
    }

    /// The job's [key](crate::jobs::NewJob::key).
    pub fn key(&self) -> Option<&str> {
        self.rules.key.as_deref()
    }

    /// The job's place in a [fan-out](crate::jobs::NewJob::shards).
    pub fn shard(&self) -> Option<Shard> {
        self.rules.shard
    }

    /// The IDs of the jobs that this one [depends on](crate::jobs::NewJob::after), in the order given. For a final job, they
    /// are its shards. All have succeeded.
    pub fn dependencies(&self) -> Vec<String> {
        self.rules.dependencies(&self.id)
    }

    /// Reads the results of all [dependencies](Attempt::dependencies), in their order, and decodes them as JSON.
    pub async fn results<T: DeserializeOwned>(&self) -> Result<Vec<T>, JobError> {
        let read = |id: String| async move {
            serde_json::from_slice(&self.read_result(&id).await?).map_err(|error| JobError::Dependency {
                id,
                reason: format!("has an undecodable result: {error}"),
            })
        };
        stream::iter(self.dependencies()).map(read).buffered(BATCH).try_collect().await
    }

    /// Reads the encoded result of one [dependency](Attempt::dependencies). Fails with [`JobError::Dependency`] if `id`
    /// is not one, or has been deleted since this attempt started.
    pub async fn raw_result(&self, id: &str) -> Result<Bytes, JobError> {
        if !self.rules.depends_on(&self.id, id) {
            let reason = format!("is not named by job {:?}", self.id);
            return Err(JobError::Dependency { id: id.to_owned(), reason });
        }
        self.read_result(id).await
    }

    async fn read_result(&self, id: &str) -> Result<Bytes, JobError> {
        let result = match &self.backend {
            Backend::Queue { store, .. } => {
                // A result that is newer than this attempt belongs to another job with that ID.
                let node = store.get(&store.result(id)).await?;
                node.filter(|(_, stat)| (stat.czxid as u64) < self.token.0).map(|(data, _)| data)
            }
            Backend::Test { results, .. } => results.get(id).cloned(),
        };
        result.ok_or_else(|| JobError::Dependency { id: id.to_owned(), reason: "was deleted".to_owned() })
    }

    /// Starts a transaction that commits only while this attempt owns the job.
    ///
    /// # Panics
    ///
    /// If the attempt comes from a [`TestAttempt`] without a [client](TestAttempt::client).
    pub fn fenced(&self) -> Multi<'_> {
        match &self.backend {
            Backend::Queue { client, assignment, .. } => client.multi().check(assignment, None),
            Backend::Test { client, .. } => client.as_ref().expect("call TestAttempt::client first").multi(),
        }
    }

    /// Publishes a [progress message](crate::jobs::JobStatus::progress), at the cost of one write.
    /// Fails if this attempt no longer owns the job. A message for which the server has no space is dropped.
    pub async fn progress(&self, message: &str) -> Result<(), JobError> {
        let message = truncate(message);
        match &self.backend {
            Backend::Queue { store, assignment, .. } => {
                match retrying!(store, store.client.set(assignment, message.to_owned())) {
                    Err(error) if !is_out_of_space(&error) => return Err(error.into()),
                    _ => {}
                }
            }
            Backend::Test { progress, .. } => progress.lock().push(message.to_owned()),
        }
        Ok(())
    }

    /// Resolves when the attempt is cancelled, revoked or timed out. The handler then has the worker's
    /// [grace period](crate::jobs::Worker::grace) to clean up, and its result is ignored. After a timeout, an error that it
    /// returns in that time is appended to the attempt's error. Cancel safe.
    pub async fn stop_requested(&self) {
        stop_requested(&self.stop).await;
    }

    /// Whether [`stop_requested`](Attempt::stop_requested) has resolved, for a [blocking](crate::jobs::blocking) handler. Such
    /// a handler is also asked to stop when its worker stops or can no longer prove its session alive.
    pub fn is_stop_requested(&self) -> bool {
        *self.stop.borrow()
    }
}

pub(crate) async fn stop_requested(stop: &watch::Sender<bool>) {
    // The channel cannot close while `stop` is borrowed.
    let _ = stop.subscribe().wait_for(|requested| *requested).await;
}

/// Builds an [`Attempt`] that needs no queue, and records what a handler does with it.
///
/// ```
/// use zk_recipes::jobs::{Attempt, Failure, TestAttempt};
///
/// async fn parse(text: String, attempt: Attempt) -> Result<u64, Failure> {
///     attempt.progress("parsing").await?;
///     text.parse().map_err(Failure::permanent)
/// }
///
/// # #[tokio::main(flavor = "current_thread")] async fn main() {
/// let test = TestAttempt::new("order-17").number(2);
/// let failure = parse("x".to_owned(), test.attempt()).await.unwrap_err();
/// assert!(failure.is_permanent() && failure.message().contains("invalid digit"));
/// assert_eq!(test.progress(), ["parsing"]);
/// # }
/// ```
#[derive(Debug, Clone)]
#[must_use]
pub struct TestAttempt {
    id: String,
    number: u32,
    token: FencingToken,
    context: Arc<Context>,
    stop: watch::Sender<bool>,
    client: Option<Client>,
    progress: Arc<Mutex<Vec<String>>>,
    rules: Rules,
    results: HashMap<String, Bytes>,
}

impl TestAttempt {
    /// The first attempt at a job, with fencing token 1.
    pub fn new(job_id: &str) -> Self {
        let (id, stop) = (job_id.to_owned(), watch::Sender::new(false));
        TestAttempt {
            id,
            number: 1,
            token: FencingToken(1),
            context: Arc::default(),
            stop,
            client: None,
            progress: Arc::default(),
            rules: Rules::default(),
            results: HashMap::new(),
        }
    }

    /// Sets [`Attempt::number`].
    pub fn number(self, number: u32) -> Self {
        TestAttempt { number, ..self }
    }

    /// Sets [`Attempt::token`].
    pub fn token(self, token: FencingToken) -> Self {
        TestAttempt { token, ..self }
    }

    /// Sets [`Attempt::context`].
    pub fn context<K: Into<String>, V: Into<String>>(
        self,
        context: impl IntoIterator<Item = (K, V)>,
    ) -> Self {
        let context = context.into_iter().map(|(key, value)| (key.into(), value.into())).collect();
        TestAttempt { context: Arc::new(context), ..self }
    }

    /// Sets [`Attempt::key`].
    pub fn key(mut self, key: impl Into<String>) -> Self {
        self.rules.key = Some(key.into());
        self
    }

    /// Sets [`Attempt::shard`].
    pub fn shard(mut self, index: u32, count: u32) -> Self {
        self.rules.shard = Some(Shard { index, count });
        self
    }

    /// Adds one of the [`Attempt::dependencies`], with its encoded result.
    pub fn dependency(mut self, id: &str, result: impl Into<Bytes>) -> Self {
        self.rules.after.push(id.to_owned());
        self.results.insert(id.to_owned(), result.into());
        self
    }

    /// Sets the client on which [`Attempt::fenced`] starts its transactions. They are unconditional.
    pub fn client(self, client: &Client) -> Self {
        TestAttempt { client: Some(client.clone()), ..self }
    }

    /// The attempt to pass to a handler.
    pub fn attempt(&self) -> Attempt {
        let TestAttempt { id, number, token, context, stop, client, progress, rules, results } = self.clone();
        let backend = Backend::Test { client, progress, results };
        Attempt { id, number, token, context, rules, stop, slot: Weak::new(), backend }
    }

    /// The progress messages so far.
    pub fn progress(&self) -> Vec<String> {
        self.progress.lock().clone()
    }

    /// Makes [`Attempt::stop_requested`] resolve.
    pub fn request_stop(&self) {
        self.stop.send_replace(true);
    }
}
