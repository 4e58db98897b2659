//! The master's estimate of the ZooKeeper servers' clock.
//!
//! Starting a job or deleting a result too early cannot be undone. The estimate therefore follows a step back at once,
//! but a step forward only after it has lasted.

use std::time::Duration;

use tokio::time::Instant;

use crate::jobs::format::options::from_millis;

/// A timestamp that differs from the estimate by more than this is a step.
const TOLERANCE_MS: i64 = 60_000;
/// How long a step forward must last.
const CONFIRMATION_MS: i64 = 60_000;
/// A longer time without a master is treated as a step, even if this host's clock agrees.
const LONGEST_OUTAGE_MS: i64 = 30 * 86_400_000;

/// A server timestamp and the local instant at which it was received. The estimate lags by the write's latency, so
/// nothing starts early.
#[derive(Debug, Clone, Copy)]
pub(super) struct ServerClock {
    received: Instant,
    time_ms: i64,
    /// The first timestamp after a step forward that is not confirmed yet.
    pub jumped_ms: Option<i64>,
    /// Whether the estimate continues that of the previous master, and so omits the time without a master.
    pub is_inherited: bool,
}

impl ServerClock {
    pub fn new(time_ms: i64, now: Instant) -> Self {
        ServerClock { received: now, time_ms, jumped_ms: None, is_inherited: false }
    }

    /// The clock of a new master, given the previous master's last estimate and unconfirmed step. This host's time
    /// only helps to tell an outage from a step.
    pub fn elected(
        time_ms: i64,
        previous_ms: i64,
        jumped_ms: Option<i64>,
        host_ms: i64,
        now: Instant,
    ) -> Self {
        let gap_ms = time_ms.saturating_sub(previous_ms);
        let is_outage = || {
            jumped_ms.is_none()
                && gap_ms <= LONGEST_OUTAGE_MS
                && time_ms.abs_diff(host_ms) <= TOLERANCE_MS as u64
        };
        // The previous estimate was saved up to a minute before its master stopped.
        if gap_ms <= 2 * TOLERANCE_MS || is_outage() {
            return ServerClock::new(time_ms, now);
        }
        let mut clock = ServerClock { jumped_ms, is_inherited: true, ..ServerClock::new(previous_ms, now) };
        clock.observe(time_ms, now);
        clock
    }

    /// Takes the timestamp of a write that has just completed. Returns the step that the estimate makes, or zero.
    pub fn observe(&mut self, time_ms: i64, now: Instant) -> i64 {
        let step_ms = time_ms.saturating_sub(self.time_at(now));
        if step_ms > TOLERANCE_MS {
            let lasted_ms = time_ms.saturating_sub(*self.jumped_ms.get_or_insert(time_ms));
            // A clock that has come back is believed too, if the estimate is known to lag.
            let has_returned = lasted_ms < -TOLERANCE_MS && self.is_inherited;
            if lasted_ms < CONFIRMATION_MS && !has_returned {
                self.jumped_ms = self.jumped_ms.min(Some(time_ms));
                return 0;
            }
        }
        let is_step = !self.agrees_with(time_ms, now) || self.is_inherited;
        *self = ServerClock::new(time_ms, now);
        if is_step { step_ms } else { 0 }
    }

    pub fn agrees_with(&self, time_ms: i64, now: Instant) -> bool {
        time_ms.abs_diff(self.time_at(now)) <= TOLERANCE_MS as u64
    }

    /// Whether a timestamp is a step ahead of the estimate.
    pub fn is_behind(&self, time_ms: i64, now: Instant) -> bool {
        time_ms.saturating_sub(self.time_at(now)) > TOLERANCE_MS
    }

    pub fn time_at(&self, now: Instant) -> i64 {
        self.time_ms.saturating_add((now - self.received).as_millis() as i64)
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_new_master_believes_a_gap_only_if_it_is_short_or_its_host_agrees() {
        const DAY_MS: i64 = 86_400_000;
        for (gap_ms, host_ms, jumped_ms, is_believed) in [
            (100_000, 0, None, true),
            (-DAY_MS, 0, None, true),
            (DAY_MS, DAY_MS, None, true),
            (DAY_MS, 0, None, false),
            (DAY_MS, DAY_MS, Some(DAY_MS - 1), false),
            (365 * DAY_MS, 365 * DAY_MS, None, false),
            (365 * DAY_MS, 0, Some(365 * DAY_MS - CONFIRMATION_MS), true),
        ] {
            let clock = ServerClock::elected(gap_ms, 0, jumped_ms, host_ms, Instant::now());
            assert_eq!(clock.time_ms == gap_ms, is_believed, "{gap_ms} {host_ms} {jumped_ms:?}");
        }
    }
}
