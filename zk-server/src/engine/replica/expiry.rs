//! The time up to which sessions may expire.

/// Shortest gap between ticks that counts as a process stall.
const STALL_MIN_MS: u64 = 100;

/// A learner that has reported nothing for this many ticks is presumed dead.
const SILENT_TICKS: u64 = 2;

/// By default, the clients of a dead learner have noticed within this many ticks.
const MOVING_TICKS: u64 = 20;

/// Keeps a session from expiring while a report of its activity may be on its way. All times are in ms.
#[derive(Debug)]
pub(super) struct ExpiryClock {
    /// For each I/O thread, the time up to which it has reported activity.
    reported: Vec<u64>,
    last_tick: u64,
    /// Nothing expires before this time.
    resumes: u64,
    /// Sessions expire half a tick late until this time.
    lags_until: u64,
}

impl ExpiryClock {
    pub fn new(threads: usize, now: u64) -> Self {
        ExpiryClock { reported: vec![now; threads], last_tick: now, resumes: 0, lags_until: 0 }
    }

    pub fn restart(&mut self, now: u64) {
        self.reported.fill(now);
    }

    pub fn report(&mut self, thread: usize, until: u64) {
        if let Some(reported) = self.reported.get_mut(thread) {
            *reported = until.max(*reported);
        }
    }

    /// Notes the time up to which all learners have reported.
    ///
    /// One that dies silently has answered some pings that it never reports. Their sessions would expire just when their clients
    /// notice, and Java's then waits for up to a second before it reconnects.
    pub fn learners_reported(&mut self, until: u64, now: u64, tick_ms: u64) {
        if now.saturating_sub(until) > SILENT_TICKS * tick_ms {
            self.lags_until = now + MOVING_TICKS * tick_ms;
        }
    }

    /// Returns the time up to which sessions expire. After a stall, a leader gives its learners one tick to report.
    pub fn tick(&mut self, now: u64, tick_ms: u64, is_leader: bool) -> u64 {
        if is_leader && now > self.last_tick + tick_ms.max(STALL_MIN_MS) {
            self.resumes = now + tick_ms;
        }
        self.last_tick = now;
        let latest = if now < self.lags_until { now.saturating_sub(tick_ms / 2) } else { now };
        if now < self.resumes { 0 } else { self.reported.iter().copied().fold(latest, u64::min) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sessions_expire_a_little_later_while_the_clients_of_a_silent_learner_move() {
        let mut clock = ExpiryClock::new(0, 0);
        let mut lag_at = |now, reported| {
            clock.learners_reported(reported, now, 2000);
            now - clock.tick(now, 2000, false)
        };
        assert_eq!(
            [lag_at(2500, 0), lag_at(6000, 0), lag_at(30_000, 30_000), lag_at(50_000, 50_000)],
            [0, 1000, 1000, 0]
        );
    }
}
