//! A stand-in for an `Attempt` in unit tests.

use std::collections::HashMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use serde::Serialize;
use zk_client::Client;

use super::attempt::{Backend, Shared};
use super::checkpoint::{Backing, Checkpointer};
use super::flow::Flow;
use super::journal::Log;
use super::signal::Stop;
use super::test_world::TestBackend;
use crate::FencingToken;
use crate::jobs::format::context::Context;
use crate::jobs::format::options::to_millis;
use crate::jobs::format::record::{Phase, Undo};
use crate::jobs::format::rules::Rules;
use crate::jobs::store::batch::Item;
use crate::jobs::{
    Attempt, Checkpoint, DependencyOutcome, Failure, HandlerError, Job, JobOptions, JobState, RecordedStep,
    Shard,
};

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
    backend: TestBackend,
    rules: Rules,
    unsuccessful: HashMap<String, DependencyOutcome>,
    checkpoint: Arc<Mutex<Checkpoint>>,
    snoozes: u32,
    undo: Option<Box<Undo>>,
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
            backend: TestBackend::default(),
            rules: Rules::default(),
            unsuccessful: HashMap::new(),
            checkpoint: Arc::default(),
            snoozes: 0,
            undo: None,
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
        self.backend.results.insert(id.to_owned(), result.into());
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
        checkpoint.steps.push(RecordedStep::new(name, result.into()));
        TestAttempt { checkpoint: Arc::new(checkpoint.into()), ..self }
    }

    /// Sets [`Attempt::snoozes`].
    pub fn snoozes(self, snoozes: u32) -> Self {
        TestAttempt { snoozes, ..self }
    }

    /// Sets the client on which [`Attempt::fenced`] starts its transactions. They are unconditional.
    pub fn client(mut self, client: &Client) -> Self {
        self.backend.client = Some(client.clone());
        self
    }

    /// Sets [`Attempt::tenant`].
    pub fn tenant(mut self, tenant: impl Into<String>) -> Self {
        self.rules.tenant = Some(tenant.into());
        self
    }

    /// Makes the attempts those of the job's compensation, after it has failed with this error, or else after a cancellation. They see
    /// the steps so far.
    pub fn compensating(self, error: Option<&str>) -> Self {
        let undo = Undo { phase: Phase::Compensating, error: error.map(str::to_owned) };
        TestAttempt { undo: Some(Box::new(undo)), ..self }
    }

    /// Runs one attempt as a worker does. If the job is suspended, the result is a [snooze](Failure::is_snooze).
    ///
    /// ```
    /// # use std::time::Duration;
    /// # use zk_recipes::jobs::{Attempt, TestAttempt};
    /// async fn approve(_: (), attempt: Attempt) -> anyhow::Result<Option<bool>> {
    ///     Ok(attempt.event("approval", Duration::from_secs(60)).await?)
    /// }
    ///
    /// # #[tokio::main(flavor = "current_thread")] async fn main() {
    /// let test = TestAttempt::new("request-7");
    /// assert!(test.run((), approve).await.unwrap_err().is_snooze());
    /// test.send_event("approval", &true);
    /// assert_eq!(test.run((), approve).await, Ok(Some(true)));
    /// # }
    /// ```
    pub async fn run<P, R, E: HandlerError<K>, K>(
        &self,
        payload: P,
        handler: impl AsyncFnOnce(P, Attempt) -> Result<R, E>,
    ) -> Result<R, Failure> {
        let attempt = self.new_attempt();
        let flow = &attempt.shared.flow;
        let result = tokio::select! {
            biased;
            result = handler(payload, attempt.clone()) => result.map_err(E::into_failure),
            ending = flow.ended() => Err(ending.failure()),
        };
        flow.close();
        flow.ending().map_or(result, |ending| Err(ending.failure()))
    }

    /// An attempt for a handler that the test calls itself. Nothing can drop that handler, so a suspension is returned to it as a
    /// [snooze](Failure::is_snooze). Each attempt resumes from the checkpoint that the earlier ones have left.
    pub fn attempt(&self) -> Attempt {
        let attempt = self.new_attempt();
        attempt.return_endings();
        attempt
    }

    fn new_attempt(&self) -> Attempt {
        let TestAttempt {
            id,
            number,
            token,
            context,
            stop,
            backend,
            rules,
            unsuccessful,
            checkpoint,
            snoozes,
            undo,
        } = self.clone();
        let now_ms = backend.world.lock().now_ms;
        let shared = Arc::new(Shared {
            id: id.into(),
            number,
            token,
            context,
            rules,
            stop,
            slot: Weak::new(),
            backend: Backend::Test(Box::new(backend)),
            checkpointer: Arc::new(Checkpointer::new(Backing::Memory(checkpoint))),
            flow: Flow::new(now_ms, None),
            log: Log::default(),
            unsuccessful,
            all_snoozes: snoozes,
            recent_snoozes: snoozes,
            woken: 0,
            options: JobOptions::default(),
            compensates: true,
            undo,
        });
        Attempt { shared }
    }

    /// Sends an [event](Attempt::event) to the job.
    ///
    /// # Panics
    ///
    /// If JSON cannot hold the value.
    pub fn send_event(&self, name: &str, value: &(impl Serialize + ?Sized)) {
        let value = serde_json::to_vec(value).expect("JSON can hold the value");
        self.backend.world.lock().events.entry(name.to_owned()).or_insert(value.into());
    }

    /// The IDs and payloads of the [children](Attempt::child) of the kind `J` so far.
    ///
    /// # Panics
    ///
    /// If a payload is not the JSON of a `J`.
    pub fn children<J: Job>(&self) -> Vec<(String, J)> {
        let decode = |child: &Item| {
            (child.id.clone(), serde_json::from_slice(&child.input.payload).expect("a payload decodes"))
        };
        let world = self.backend.world.lock();
        world.children.iter().filter(|child| child.rules.kind == J::KIND).map(decode).collect()
    }

    /// Lets one of the [`children`](TestAttempt::children) succeed with this result.
    ///
    /// # Panics
    ///
    /// If JSON cannot hold the result.
    pub fn finish_child(&self, id: &str, result: &impl Serialize) {
        let result = serde_json::to_vec(result).expect("JSON can hold the result");
        self.backend.world.lock().outcomes.insert(id.to_owned(), Ok(result.into()));
    }

    /// Lets one of the [`children`](TestAttempt::children) fail for good.
    pub fn fail_child(&self, id: &str, error: &str) {
        self.backend.world.lock().outcomes.insert(id.to_owned(), Err(Failure::permanent(error)));
    }

    /// The progress messages so far.
    pub fn progress(&self) -> Vec<String> {
        self.backend.world.lock().progress.clone()
    }

    /// The lines of [`Attempt::log`] so far.
    pub fn log(&self) -> Vec<String> {
        self.backend.world.lock().log.clone()
    }

    /// The state and the steps that are stored so far.
    pub fn checkpoint(&self) -> Checkpoint {
        self.checkpoint.lock().clone()
    }

    /// Lets time pass for the [sleeps](Attempt::sleep) and timeouts of later attempts. Otherwise it stands still.
    pub fn advance(&self, time: Duration) {
        self.backend.world.lock().now_ms += to_millis(time) as i64;
    }

    /// Makes [`Attempt::stop_requested`] resolve.
    pub fn request_stop(&self) {
        self.stop.request();
    }
}
