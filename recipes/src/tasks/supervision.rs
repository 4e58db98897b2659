//! Starts a task under a hold, stops it, and decides when it may start again.

use std::panic::AssertUnwindSafe;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use tokio::time::{Instant, timeout};
use zk_client::{Error, RetryPolicy, ServerCode};

use super::context::{Hold, TaskCtx};
use crate::error::{RecipeError, TaskOutput};
use crate::held::{Held, LossReason, OnSuspend};
use crate::internal::holding::{HoldOptions, Holding};
use crate::internal::retry::is_permanent;
use crate::internal::task::panic_message;
use crate::internal::telemetry::Name;

/// How often a [`Probation`] doubles.
const DOUBLINGS_MAX: u32 = 5;
/// How long a close of the client waits for work that nobody polls.
const WAKE_TIME: Duration = Duration::from_secs(1);

/// The options that both runners have.
#[derive(Debug, Clone)]
pub(super) struct Options {
    pub grace: Duration,
    pub backoff: RetryPolicy,
    pub min_uptime: Duration,
    pub on_suspend: OnSuspend,
    pub name: Name,
}

impl Default for Options {
    fn default() -> Self {
        Options {
            grace: Duration::from_secs(10),
            backoff: RetryPolicy::default(),
            min_uptime: Duration::from_secs(30),
            on_suspend: OnSuspend::default(),
            name: None,
        }
    }
}

impl Options {
    pub fn hold(&self) -> HoldOptions {
        HoldOptions::new(self.on_suspend, self.name)
    }
}

/// The setters of a runner's field `options`.
macro_rules! task_setters {
    () => {
        /// Sets how long a task may take to return once a [stop is requested](crate::TaskCtx::stop_requested), before its
        /// future is dropped. Default: 10 s.
        pub fn grace(mut self, grace: std::time::Duration) -> Self {
            self.options.grace = grace;
            self
        }

        /// Sets the delays before this replica runs a failed task again. The policy's limits are ignored, because it never
        /// gives up. Default: 100 ms, doubling up to 5 s.
        pub fn backoff(mut self, policy: zk_client::RetryPolicy) -> Self {
            self.options.backoff = zk_client::RetryPolicy { max_elapsed: None, max_attempts: None, ..policy };
            self
        }

        /// Sets how long this replica must have run without a failure before it takes work away from another. A replica in a
        /// crash loop then disturbs nobody. Default: 30 s.
        pub fn min_uptime(mut self, time: std::time::Duration) -> Self {
            self.options.min_uptime = time;
            self
        }

        crate::held::hold_setters!(options);
    };
}
pub(super) use task_setters;

/// How a run has ended.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Ending {
    /// It was told to stop, or its hold was lost.
    Stopped,
    /// It ended by itself, after this long and for this reason.
    Failed(Duration, String),
}

/// Ends the run when dropped. The node is deleted once the work that retains it has ended.
struct Run(TaskCtx, Arc<Holding>);

impl Drop for Run {
    fn drop(&mut self) {
        self.0.stop.send_replace(true);
        self.1.lose(LossReason::Released);
    }
}

/// A close of the client ends the hold, which wakes the work. This gives that the time to be dropped before the successor starts.
fn delay_close(holding: &Holding) {
    let (session, lost, ended) = (holding.client().delay_close(), holding.lost(), holding.work_ended());
    let (client, node) = (holding.client().clone(), holding.path().to_owned());
    holding.client().spawn(async move {
        let _session = session;
        lost.await;
        if timeout(WAKE_TIME, ended).await.is_err() && client.is_closing() {
            tracing::warn!(node, "the client is closing, and the work of a task has not been dropped yet");
        }
    });
}

/// Runs `task` until it ends, the hold is lost or `stop` resolves. Returns once the node's deletion has begun.
pub(super) async fn supervise<Fut: Future<Output: TaskOutput<K>>, K>(
    holding: Holding,
    grace: Duration,
    stop: impl Future<Output = ()>,
    task: impl FnOnce(TaskCtx) -> Fut,
) -> Ending {
    let holding = Arc::new(holding);
    let run = Run(TaskCtx { hold: Hold::Real(holding.clone()), stop: Default::default() }, holding.clone());
    let (ctx, started) = (run.0.clone(), Instant::now());
    let node = ctx.path();
    let ending = {
        // Dropped after the task, whose destructors are work too.
        let _node = holding.retain_node();
        delay_close(&holding);
        let work = async { task(ctx.clone()).await.into_result() };
        let work = AssertUnwindSafe(work)
            .catch_unwind()
            .map(|ended| ended.unwrap_or_else(|panic| Err(format!("panicked: {}", panic_message(&*panic)))));
        let mut work = pin!(ctx.while_held(work));
        let (outcome, is_stopped) = tokio::select! {
            biased;
            () = stop => {
                ctx.stop.send_replace(true);
                (timeout(grace, &mut work).await.ok(), true)
            }
            outcome = &mut work => (Some(outcome), false),
        };
        match &outcome {
            None => tracing::warn!(node, ?grace, "dropping a task that did not stop within its grace period"),
            Some(Err(error)) => tracing::warn!(node, %error, "stopping a task"),
            Some(Ok(Err(error))) => tracing::error!(node, error, "task failed"),
            Some(Ok(Ok(()))) if !is_stopped => {
                tracing::warn!(node, "task returned without a request to stop")
            }
            Some(Ok(Ok(()))) => {}
        }
        match outcome {
            Some(Ok(result)) if !is_stopped => Ending::Failed(
                started.elapsed(),
                result.err().unwrap_or_else(|| "the task has returned".into()),
            ),
            _ => Ending::Stopped,
        }
    };
    drop(run);
    if timeout(grace.max(Duration::from_secs(1)), holding.work_ended()).await.is_err() {
        tracing::warn!(node, "still waiting for work that retains the node of a stopped task");
        holding.work_ended().await;
    }
    ending
}

/// The delays after the failures of one task on this replica.
pub(super) struct Backoff {
    policy: RetryPolicy,
    waits: Box<dyn Iterator<Item = Duration> + Send>,
}

impl Backoff {
    pub fn new(policy: &RetryPolicy) -> Self {
        Backoff { policy: policy.clone(), waits: Box::new(policy.waits()) }
    }

    /// The next delay. They start again after a run that outlasted the longest.
    pub fn after(&mut self, ran: Duration) -> Duration {
        if ran > self.policy.max {
            *self = Backoff::new(&self.policy);
        }
        self.waits.next().unwrap_or(self.policy.max)
    }
}

/// How long a replica whose task has failed waits before it takes work away from another.
#[derive(Debug, Default)]
pub(super) struct Probation {
    doublings: u32,
}

impl Probation {
    pub fn length(&self, min_uptime: Duration) -> Duration {
        min_uptime.saturating_mul(1 << self.doublings)
    }

    /// Records for how long the replica has worked since it was last trusted, and whether it then failed.
    pub fn record(&mut self, min_uptime: Duration, worked: Duration, has_failed: bool) {
        self.doublings = match worked > min_uptime.saturating_mul(1 << DOUBLINGS_MAX) {
            true => 0,
            false => DOUBLINGS_MAX.min(self.doublings + u32::from(has_failed)),
        };
    }
}

/// Whether a runner gives up, because only a change to the program or to the permissions would help.
pub(super) fn is_final(error: &RecipeError) -> bool {
    match error {
        RecipeError::Client(Error::SessionExpired(_)) => false,
        RecipeError::Client(error) => {
            is_permanent(error) || error.is_session_fatal() || error.code() == Some(ServerCode::NO_AUTH)
        }
        error => matches!(error, RecipeError::Unsupported(_)),
    }
}
