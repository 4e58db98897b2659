//! Lets a call continue the work of a cancelled one. Otherwise, a call that is selected beside a fast timer would never finish.

use std::collections::VecDeque;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::time::Instant;

/// How long the work of a cancelled call waits for the next call.
const PATIENCE: Duration = Duration::from_secs(1);

type Work<T> = BoxFuture<'static, T>;

/// Work, and when it is dropped.
type Waiting<T> = (Instant, Work<T>);

/// The work of cancelled calls, oldest first. It is dropped after [`PATIENCE`], or with the last clone.
pub(crate) struct Resumable<T> {
    waiting: Arc<Mutex<VecDeque<Waiting<T>>>>,
}

impl<T: 'static> Resumable<T> {
    pub fn new() -> Self {
        Resumable { waiting: Arc::default() }
    }

    /// Finishes the oldest work that was cancelled, if there is any.
    pub async fn resume(&self) -> Option<T> {
        let (_, work) = self.waiting.lock().pop_front()?;
        Some(self.run(work).await)
    }

    pub async fn run(&self, work: Work<T>) -> T {
        let mut running = Running { owner: self, work: None };
        let output = running.work.insert(work).await;
        running.work = None;
        output
    }
}

struct Running<'a, T: 'static> {
    owner: &'a Resumable<T>,
    work: Option<Work<T>>,
}

impl<T> Drop for Running<'_, T> {
    fn drop(&mut self) {
        let work = self.work.take().filter(|_| !std::thread::panicking());
        let (Some(work), Ok(runtime)) = (work, Handle::try_current()) else { return };
        let (end, waiting) = (Instant::now() + PATIENCE, Arc::downgrade(&self.owner.waiting));
        self.owner.waiting.lock().push_back((end, work));
        runtime.spawn(async move {
            tokio::time::sleep_until(end).await;
            waiting.upgrade().inspect(|waiting| waiting.lock().retain(|(other, _)| *other > end));
        });
    }
}

impl<T> Clone for Resumable<T> {
    fn clone(&self) -> Self {
        Resumable { waiting: self.waiting.clone() }
    }
}

impl<T> fmt::Debug for Resumable<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Resumable")
    }
}
