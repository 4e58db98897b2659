//! Runs the parts of a service, and stops them stage by stage.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::future::BoxFuture;
use tokio::sync::watch;
use tokio::task::{Id, JoinSet};
use tokio::time::{sleep_until, timeout_at};
use zk_client::Client;

use super::health::{Health, OnDrop, Stage};
use crate::error::TaskError;
use crate::internal::deadline::deadline_after;
use crate::internal::task::panic_message;

/// The part of the deadline that is left for closing the session, up to a tenth of it.
const CLOSE_TIME: Duration = Duration::from_secs(2);

/// The first permanent error of a [`Service`](crate::Service).
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{part} has failed: {error}")]
#[non_exhaustive]
pub struct ServiceError {
    /// What has failed, such as `the singleton /shop/billing`.
    pub part: String,
    /// Its error, followed by the causes.
    pub error: String,
}

pub(super) struct Part {
    pub name: String,
    /// The stage in which it is told to stop.
    pub stage: Stage,
    pub run: BoxFuture<'static, Result<(), String>>,
}

impl Part {
    pub fn new<E: TaskError<K>, K>(
        name: String,
        stage: Stage,
        run: impl Future<Output = Result<(), E>> + Send + 'static,
    ) -> Self {
        Part { name, stage, run: Box::pin(async { run.await.map_err(E::into_message) }) }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Request {
    Run,
    Stop,
    /// Without waiting for the parts.
    StopNow,
}

pub(super) struct Supervisor {
    pub client: Client,
    pub health: Health,
    pub deadline: Duration,
    pub requests: watch::Receiver<Request>,
    /// The number of parts that have yet to start, and then that of the registrations.
    pub starting: [watch::Receiver<usize>; 2],
    pub first_error: watch::Sender<Option<ServiceError>>,
}

struct Running {
    tasks: JoinSet<Result<(), String>>,
    parts: BTreeMap<Id, (String, Stage)>,
    first_error: watch::Sender<Option<ServiceError>>,
}

impl Running {
    /// Waits for the end of a part, and returns whether it has failed. Cancel safe.
    async fn next_end(&mut self) -> bool {
        let (id, result) = match self.tasks.join_next_with_id().await {
            None => return std::future::pending().await,
            Some(Ok(ended)) => ended,
            Some(Err(error)) => (
                error.id(),
                Err(match error.try_into_panic() {
                    Ok(panic) => format!("panicked: {}", panic_message(&*panic)),
                    Err(error) => error.to_string(),
                }),
            ),
        };
        let (part, _) = self.parts.remove(&id).expect("each task is a part");
        let Err(error) = result else { return false };
        tracing::error!(part, error, "a part of the service has failed");
        self.first_error.send_modify(|first| _ = first.get_or_insert(ServiceError { part, error }));
        true
    }
}

impl Supervisor {
    /// Returns when the service has stopped. Dropping the future aborts the parts.
    pub async fn run(self, parts: Vec<Part>) {
        let Supervisor { client, health, deadline, mut requests, starting, first_error } = self;
        let _stopped = OnDrop(|| health.enter(Stage::Draining));
        let mut tasks = JoinSet::new();
        let parts =
            parts.into_iter().map(|part| (tasks.spawn(part.run).id(), (part.name, part.stage))).collect();
        let mut running = Running { tasks, parts, first_error };
        let start = async {
            for (mut remaining, stage) in starting.into_iter().zip([Stage::Registering, Stage::Ready]) {
                // A part that fails has not started.
                if remaining.wait_for(|parts| *parts == 0).await.is_err() {
                    break;
                }
                health.enter(stage);
            }
            if health.is_ready() {
                tracing::info!("the service is ready");
            }
            std::future::pending().await
        };
        tokio::select! {
            biased;
            _ = requests.wait_for(|request| *request >= Request::Stop) => {}
            () = async { while !running.next_end().await {} } => {}
            () = start => {}
        }
        let close_time = CLOSE_TIME.min(deadline / 10);
        // A stage that takes longer goes on beside the next.
        let stages = [
            (Stage::Unregistering, deadline_after(deadline / 5)),
            (Stage::HandingOver, deadline_after(deadline / 5 * 3)),
            (Stage::Draining, deadline_after(deadline - close_time)),
        ];
        for (stage, end) in stages {
            tracing::info!(?stage, "the service is stopping");
            health.enter(stage);
            let is_due = |(_, own): &(String, Stage)| *own == stage || stage == Stage::Draining;
            while running.parts.values().any(is_due) {
                tokio::select! {
                    biased;
                    _ = running.next_end() => {}
                    _ = requests.wait_for(|request| *request == Request::StopNow) => break,
                    () = sleep_until(end) => break,
                }
            }
        }
        if !running.parts.is_empty() {
            let parts = Vec::from_iter(running.parts.values().map(|(name, _)| name));
            tracing::warn!(?parts, "dropping the parts of the service that have not stopped in time");
        }
        let close = async {
            running.tasks.shutdown().await;
            client.close().await
        };
        if !matches!(
            timeout_at(deadline_after(close_time), close).await,
            Ok(Ok(()) | Err(zk_client::Error::Closed))
        ) {
            tracing::warn!("the session of the service is not known to be closed, so it may have to expire");
        }
    }
}
