//! The builder of a worker with a handler for each kind of job.

use std::collections::BTreeMap;
use std::fmt;
use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use super::compensation::Handler;
use super::executor::Codecs;
use super::runner::{Role, Settings, worker_setters};
use crate::Json;
use crate::internal::started::Started;
use crate::jobs::format::names::Name;
use crate::jobs::{Attempt, HandlerError, Job, JobError};

/// A worker with a handler for each of its [kinds](Job), which is not running yet. Created by [`Jobs::worker`](crate::jobs::Jobs::worker).
///
/// It gets only jobs of those kinds. So a new kind can be added in a rolling deployment, and kinds can run on different machines.
#[must_use = "call run or run_until"]
pub struct KindWorker<S> {
    settings: Settings,
    state: S,
    /// With their concurrency.
    handlers: BTreeMap<&'static str, (Handler, usize)>,
    compensations: BTreeMap<&'static str, Handler>,
    duplicate: Option<&'static str>,
}

impl<S> fmt::Debug for KindWorker<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut worker = f.debug_struct("KindWorker");
        worker
            .field("name", &self.settings.name)
            .field("kinds", &self.handlers.keys())
            .finish_non_exhaustive()
    }
}

impl<S> KindWorker<S> {
    pub(crate) fn new(settings: Settings, state: S) -> Self {
        let (handlers, compensations, duplicate) = Default::default();
        KindWorker { settings, state, handlers, compensations, duplicate }
    }

    pub(crate) fn reporting(mut self, started: Started) -> Self {
        self.settings.started = started;
        self
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.handlers.is_empty() && self.compensations.is_empty()
    }

    worker_setters!();
}

impl<S: Clone + Send + Sync + 'static> KindWorker<S> {
    /// Runs the jobs of the kind `J` as [`Worker::run`](crate::jobs::Worker::run) does, up to `concurrency` at once. The slots of
    /// one kind are not used for another.
    pub fn handle<J, F, Fut, E, K>(mut self, handler: F, concurrency: usize) -> Self
    where
        J: Job,
        F: FnOnce(S, J, Attempt) -> Fut + Clone + Send + Sync + 'static,
        Fut: Future<Output = Result<J::Output, E>> + Send + 'static,
        E: HandlerError<K>,
    {
        let state = self.state.clone();
        let handler = json::<J>().handler(move |job, attempt| handler(state, job, attempt));
        self.duplicate =
            self.duplicate.or(self.handlers.insert(J::KIND, (handler, concurrency)).map(|_| J::KIND));
        self
    }

    /// Sets the [compensation](crate::jobs::Worker::compensation) of the kind `J`.
    pub fn compensate<J, F, Fut, E, K>(mut self, compensation: F) -> Self
    where
        J: Job,
        F: FnOnce(S, J, Attempt) -> Fut + Clone + Send + Sync + 'static,
        Fut: Future<Output = Result<(), E>> + Send + 'static,
        E: HandlerError<K>,
    {
        let state = self.state.clone();
        let compensation = json::<J>().compensation(move |job, attempt| compensation(state, job, attempt));
        self.duplicate = self.duplicate.or(self.compensations.insert(J::KIND, compensation).map(|_| J::KIND));
        self
    }

    /// See [`Worker::run`](crate::jobs::Worker::run).
    pub async fn run(self) -> Result<(), JobError> {
        self.run_until(pending()).await
    }

    /// See [`Worker::run_until`](crate::jobs::Worker::run_until).
    pub async fn run_until(self, shutdown: impl Future<Output = ()>) -> Result<(), JobError> {
        let KindWorker { settings, handlers, mut compensations, duplicate, .. } = self;
        let role = |(kind, (handler, concurrency))| Role {
            kind: Name::new_static(kind),
            concurrency,
            handler,
            compensation: compensations.remove(kind),
        };
        let roles = Vec::from_iter(handlers.into_iter().map(role));
        let mistake = match (duplicate, compensations.into_keys().next()) {
            (Some(kind), _) => format!("the kind {kind:?} has two handlers or two compensations"),
            (_, Some(kind)) => format!("the kind {kind:?} has a compensation, but no handler"),
            _ if roles.is_empty() => "it has no handler".to_owned(),
            _ => return settings.run_until(shutdown, roles).await,
        };
        Err(JobError::InvalidWorker(mistake))
    }
}

fn json<J: Job>() -> Arc<Codecs<J, J::Output>> {
    Arc::new(Codecs { payload: Box::new(Json), result: Box::new(Json) })
}
