//! Per-instance call statistics.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};

use tokio::time::Instant;

/// Statistics of this process's calls to one instance.
#[derive(Debug, Default)]
pub struct Load {
    active: AtomicU32,
    mean_us: AtomicU64,
    consecutive_failures: AtomicU32,
    times_skipped: AtomicU32,
}

/// The latest successful call contributes the reciprocal of this to the moving average.
const SMOOTHING: u64 = 8;

impl Load {
    /// Number of calls in flight.
    pub fn active(&self) -> u32 {
        self.active.load(Ordering::Relaxed)
    }

    /// Exponential moving average of the duration of successful calls, in microseconds; 0 before the first.
    pub fn mean_us(&self) -> u64 {
        self.mean_us.load(Ordering::Relaxed)
    }

    /// Number of consecutive unsuccessful calls.
    pub(super) fn consecutive_failures(&self) -> u32 {
        self.consecutive_failures.load(Ordering::Relaxed)
    }

    /// Records the duration of a successful call.
    pub(super) fn record(&self, micros: u64) {
        self.consecutive_failures.store(0, Ordering::Relaxed);
        let moved = |mean: u64| match mean {
            0 => micros.max(1),
            mean => (mean.saturating_mul(SMOOTHING - 1).saturating_add(micros) / SMOOTHING).max(1),
        };
        let update = |mean| Some(moved(mean));
        let _ = self.mean_us.try_update(Ordering::Relaxed, Ordering::Relaxed, update);
    }

    /// Number of calls since this instance was last chosen.
    pub(super) fn times_skipped(&self) -> u32 {
        self.times_skipped.load(Ordering::Relaxed)
    }

    /// Records whether this instance was chosen for a call.
    pub(super) fn choice(&self, here: bool) {
        let times_skipped = if here { 0 } else { self.times_skipped().saturating_add(1) };
        self.times_skipped.store(times_skipped, Ordering::Relaxed);
    }

    /// Records the start of a call, which lasts until the returned guard is completed or dropped.
    pub fn begin(self: &Arc<Self>) -> InFlight {
        self.active.fetch_add(1, Ordering::Relaxed);
        InFlight { load: self.clone(), since: Instant::now(), succeeded: false }
    }
}

/// A call in flight. Dropping it records an unsuccessful call.
#[derive(Debug)]
#[must_use = "the call counts as over when this is dropped"]
pub struct InFlight {
    load: Arc<Load>,
    since: Instant,
    succeeded: bool,
}

impl InFlight {
    /// The call succeeded: its duration counts for [`ShortestResponse`](super::ShortestResponse).
    pub fn succeeded(mut self) {
        self.succeeded = true;
        let micros = u64::try_from(self.since.elapsed().as_micros()).unwrap_or(u64::MAX);
        self.load.record(micros);
    }
}

impl Drop for InFlight {
    fn drop(&mut self) {
        self.load.active.fetch_sub(1, Ordering::Relaxed);
        if !self.succeeded {
            let more = |calls: u32| Some(calls.saturating_add(1));
            let _ = self.load.consecutive_failures.try_update(Ordering::Relaxed, Ordering::Relaxed, more);
        }
    }
}
