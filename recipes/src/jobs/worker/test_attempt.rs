//! A stand-in for an `Attempt` in unit tests.

use std::collections::HashMap;
use std::sync::atomic::{AtomicI64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use zk_client::Client;

use super::attempt::{Backend, Shared};
use super::checkpoint::{Backing, Checkpointer};
use super::signal::Stop;
use crate::FencingToken;
use crate::jobs::format::context::Context;
use crate::jobs::format::options::to_millis;
use crate::jobs::format::rules::Rules;
use crate::jobs::{Attempt, Checkpoint, DependencyOutcome, JobState, RecordedStep, Shard};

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
    context: Context,
    stop: Stop,
    client: Option<Client>,
    progress: Arc<Mutex<Vec<String>>>,
    rules: Rules,
    results: HashMap<String, Bytes>,
    unsuccessful: HashMap<String, DependencyOutcome>,
    checkpoint: Arc<Mutex<Checkpoint>>,
    snoozes: u32,
    now_ms: Arc<AtomicI64>,
}

impl TestAttempt {
    /// The first attempt at a job, with fencing token 1.
    pub fn new(job_id: &str) -> Self {
        let (id, stop) = (job_id.to_owned(), Stop::default());
        TestAttempt {
            id,
            number: 1,
            token: FencingToken(1),
            context: Context::new(),
            stop,
            client: None,
            progress: Arc::default(),
            rules: Rules::default(),
            results: HashMap::new(),
            unsuccessful: HashMap::new(),
            checkpoint: Arc::default(),
            snoozes: 0,
            now_ms: Arc::default(),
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
        TestAttempt { context, ..self }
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

    /// Adds one of the [`Attempt::dependencies`] that has failed with this error.
    pub fn failed_dependency(mut self, id: &str, error: &str) -> Self {
        let outcome =
            DependencyOutcome { id: id.to_owned(), state: JobState::Failed, error: Some(error.to_owned()) };
        self.rules.after.push(id.to_owned());
        self.unsuccessful.insert(id.to_owned(), outcome);
        self
    }

    /// Sets the encoded state that an earlier attempt has [saved](Attempt::save_checkpoint).
    pub fn state(self, state: impl Into<String>) -> Self {
        let checkpoint = Checkpoint { state: Some(state.into()), ..self.checkpoint() };
        TestAttempt { checkpoint: Arc::new(checkpoint.into()), ..self }
    }

    /// Adds a [step](Attempt::step) that an earlier attempt has recorded, with its encoded result.
    pub fn step(self, name: &str, result: impl Into<String>) -> Self {
        let mut checkpoint = self.checkpoint();
        checkpoint.steps.push(RecordedStep { name: name.to_owned(), result: result.into() });
        TestAttempt { checkpoint: Arc::new(checkpoint.into()), ..self }
    }

    /// Sets [`Attempt::snoozes`].
    pub fn snoozes(self, snoozes: u32) -> Self {
        TestAttempt { snoozes, ..self }
    }

    /// Sets the client on which [`Attempt::fenced`] starts its transactions. They are unconditional.
    pub fn client(self, client: &Client) -> Self {
        TestAttempt { client: Some(client.clone()), ..self }
    }

    /// The attempt to pass to a handler. Each resumes from the checkpoint that the earlier ones have left.
    pub fn attempt(&self) -> Attempt {
        let TestAttempt { id, number, token, context, stop, client, progress, rules, results, .. } =
            self.clone();
        let shared = Arc::new(Shared {
            id: id.into(),
            number,
            token,
            context,
            rules,
            stop,
            slot: Weak::new(),
            backend: Backend::Test { client, progress, results },
            checkpointer: Arc::new(Checkpointer::new(Backing::Memory(self.checkpoint.clone()))),
            steps: Mutex::default(),
            unsuccessful: self.unsuccessful.clone(),
            all_snoozes: self.snoozes,
            recent_snoozes: self.snoozes,
            woken: 0,
            started_ms: self.now_ms.load(Ordering::SeqCst),
            started: None,
        });
        Attempt { shared }
    }

    /// The progress messages so far.
    pub fn progress(&self) -> Vec<String> {
        self.progress.lock().clone()
    }

    /// The state and the steps that are stored so far.
    pub fn checkpoint(&self) -> Checkpoint {
        self.checkpoint.lock().clone()
    }

    /// Lets time pass for the [sleeps](Attempt::sleep) of later attempts. Otherwise it stands still.
    pub fn advance(&self, time: Duration) {
        self.now_ms.fetch_add(to_millis(time) as i64, Ordering::SeqCst);
    }

    /// Makes [`Attempt::stop_requested`] resolve.
    pub fn request_stop(&self) {
        self.stop.request();
    }
}
