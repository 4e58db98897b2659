//! The master's estimate of the ZooKeeper servers' clock, so that its own host's clock does not matter. No I/O.

use std::time::Duration;

use tokio::time::Instant;

use crate::jobs::options::from_millis;

/// A server timestamp and the local instant at which it was received. The estimate lags by the write's latency, so
/// nothing starts early.
#[derive(Debug, Clone, Copy)]
pub(super) struct ServerClock {
    received: Instant,
    time_ms: i64,
}

impl ServerClock {
    pub fn new(time_ms: i64) -> Self {
        ServerClock { received: Instant::now(), time_ms }
    }

    pub fn now_ms(&self) -> i64 {
        self.time_ms.saturating_add(self.received.elapsed().as_millis() as i64)
    }

    /// The instant at which the clock reaches `time_ms`, or one in the past if it has.
    pub fn instant(&self, time_ms: i64) -> Instant {
        self.received + span(self.time_ms, time_ms)
    }
}

/// The time between two timestamps, or zero if they are in the wrong order.
pub(super) fn span(from_ms: i64, to_ms: i64) -> Duration {
    from_millis(to_ms.saturating_sub(from_ms).max(0) as u64)
}
