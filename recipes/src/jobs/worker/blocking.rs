//! Runs handlers that block their thread, and detects those that do so on the runtime.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::FutureExt;
use futures::future::BoxFuture;

use super::log::CURRENT;
use crate::jobs::{Attempt, Failure};

/// A poll that takes this long can delay the session's heartbeats enough to matter.
const SLOW_POLL: Duration = Duration::from_secs(1);

/// Adapts a handler that blocks, so that it runs on Tokio's blocking threads and the session stays alive.
///
/// A thread cannot be stopped from outside, so a long handler should check [`Attempt::is_stop_requested`]. After a
/// timeout or cancellation it keeps its worker's slot and its job's key until it returns. So does a worker that is dropped,
/// whose client then closes only afterwards. It can call async methods through
/// `tokio::runtime::Handle::current().block_on`. If one of those suspends the job, it returns an error, as does every later step.
///
/// ```no_run
/// # async fn example(queue: zk_recipes::jobs::JobQueue<String, usize>) -> Result<(), zk_recipes::jobs::JobError> {
/// queue.worker("w").run(zk_recipes::jobs::blocking(|path, _attempt| Ok(std::fs::read(path)?.len()))).await
/// # }
/// ```
pub fn blocking<P, R, F>(
    handler: F,
) -> impl Fn(P, Attempt) -> BoxFuture<'static, Result<R, Failure>> + Clone + Send + Sync + 'static
where
    P: Send + 'static,
    R: Send + 'static,
    F: Fn(P, Attempt) -> Result<R, Failure> + Send + Sync + 'static,
{
    let handler = Arc::new(handler);
    move |payload, attempt| {
        let handler = handler.clone();
        async move {
            let held = attempt.shared.for_thread().ok_or("the worker has stopped")?;
            let span = tracing::Span::current();
            let mut stop = StopOnDrop(Some(attempt.clone()));
            let thread = tokio::task::spawn_blocking(move || {
                let _held = held;
                CURRENT.sync_scope(attempt.clone(), || span.in_scope(|| handler(payload, attempt)))
            });
            let joined = thread.await;
            stop.0 = None;
            joined.unwrap_or_else(|error| match error.try_into_panic() {
                Ok(panic) => std::panic::resume_unwind(panic),
                Err(error) => Err(error.into()),
            })
        }
        .boxed()
    }
}

/// Tells a handler's thread that its result is no longer awaited.
struct StopOnDrop(Option<Attempt>);

impl Drop for StopOnDrop {
    fn drop(&mut self) {
        if let Some(attempt) = &self.0 {
            attempt.shared.stop.request();
        }
    }
}

/// Runs a handler's future, and logs a warning if it blocks the runtime's thread.
pub(crate) async fn warn_if_blocking<T>(handler: impl Future<Output = T>) -> T {
    let mut handler = pin!(handler);
    poll_fn(|cx| {
        let started = Instant::now();
        let poll = handler.as_mut().poll(cx);
        let blocked_for = started.elapsed();
        if blocked_for >= SLOW_POLL {
            tracing::warn!(
                ?blocked_for,
                "job handler blocked its thread, which stalls heartbeats and can expire the worker's session; \
                 wrap it in zk_recipes::jobs::blocking"
            );
        }
        poll
    })
    .await
}
