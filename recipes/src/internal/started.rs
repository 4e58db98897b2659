//! Tells a service when all of its parts have started.

use std::sync::atomic::{AtomicBool, Ordering};

use tokio::sync::watch;

/// One part's entry in a count of those that have yet to start. The default counts nowhere. A part that fails is never counted as started.
#[derive(Debug, Default)]
pub(crate) struct Started {
    remaining: Option<watch::Sender<usize>>,
    is_reached: AtomicBool,
}

impl Started {
    /// The first part of a new count, and that count.
    pub fn counted() -> (Self, watch::Receiver<usize>) {
        let (remaining, count) = watch::channel(1);
        (Started { remaining: Some(remaining), is_reached: false.into() }, count)
    }

    /// Adds a part to the count. Call it before this one is [reached](Started::reach).
    pub fn part(&self) -> Self {
        self.remaining.iter().for_each(|remaining| remaining.send_modify(|parts| *parts += 1));
        Started { remaining: self.remaining.clone(), is_reached: false.into() }
    }

    #[cfg(feature = "jobs")]
    pub fn is_reached(&self) -> bool {
        self.is_reached.load(Ordering::Relaxed)
    }

    /// Only the first call has an effect.
    pub fn reach(&self) {
        if let Some(remaining) =
            self.remaining.as_ref().filter(|_| !self.is_reached.swap(true, Ordering::Relaxed))
        {
            remaining.send_modify(|parts| *parts -= 1);
        }
    }
}
