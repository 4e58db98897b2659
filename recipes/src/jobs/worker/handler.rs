//! Adapts async closures, and handlers with error types of their own.

use futures::TryFutureExt;
use futures::future::ErrInto;

use crate::jobs::{Attempt, Failure};

/// Adapts a handler that returns its own error type, such as `anyhow::Result`, or an async closure that owns what it uses. Each
/// attempt gets a clone of it. The error's causes are recorded with it, and the job is retried.
///
/// ```no_run
/// # async fn example(queue: zk_recipes::jobs::JobQueue<String, usize>) -> Result<(), zk_recipes::jobs::JobError> {
/// let root = std::sync::Arc::new(std::path::PathBuf::from("/data"));
/// let size = async move |name: String, _attempt| -> anyhow::Result<usize> { Ok(std::fs::read(root.join(name))?.len()) };
/// queue.worker("w").run(zk_recipes::jobs::handler(size)).await
/// # }
/// ```
pub fn handler<P, R, E, F, Fut>(
    handler: F,
) -> impl Fn(P, Attempt) -> ErrInto<Fut, Failure> + Send + Sync + 'static
where
    F: FnOnce(P, Attempt) -> Fut + Clone + Send + Sync + 'static,
    Fut: Future<Output = Result<R, E>>,
    E: Into<Failure>,
{
    move |payload, attempt| handler.clone()(payload, attempt).err_into()
}
