//! Watches the leader's own log. It is one vote among others, so the leader commits without it while it is slow, but
//! only within limits.

use std::cmp::Reverse;

use zk_proto::Zxid;

use super::Leader;
use super::link::{Link, Step};
use crate::engine::zab::ack_timer::{AckTimer, STALL_MS, is_much_slower};

/// The log is slow if three quarters of at least this many measurements, over at least this time, were much slower than
/// the followers'.
const SLOW_SAMPLES: u32 = 5;
const SLOW_FOR_MS: u64 = 10_000;

/// From this latency on, rejoining takes so long that a handover disconnects the leader's clients. The log must then be
/// slow for longer, so that a passing problem costs them nothing.
const VERY_SLOW_MS: u64 = 300;
const VERY_SLOW_FOR_MS: u64 = 60_000;

/// How long a stalled log may stop the commits. A pause of the whole process looks the same, and can take 2 s.
const FULL_STALL_MS: u64 = 2500;

#[derive(Debug, Default)]
pub(super) struct LocalLog {
    timer: AckTimer,
    /// The measurements since a slow one.
    window: Option<Window>,
    /// The verdict of the last complete window.
    is_slow: bool,
    /// It is as far behind the commit point as it may be.
    pub(super) is_full: bool,
}

#[derive(Debug)]
struct Window {
    since_ms: u64,
    samples: u32,
    slow: u32,
}

impl Leader {
    /// Sets whether commits must wait for the local log.
    pub(crate) fn set_log_full(&mut self, is_full: bool) {
        self.log.is_full = is_full;
    }

    /// The latency of the logs of the fastest followers that form a quorum without this server, if any do.
    fn others_latency_ms(&self, now_ms: u64) -> Option<u64> {
        let follower = |sid| self.link_of(sid).filter(|link| link.follower && link.up_to_date);
        let others = self.electorates.reached(|sid| Some(Reverse(follower(sid)?.acks.latency_ms(now_ms))));
        others.map(|Reverse(others_ms)| others_ms)
    }

    pub(super) fn measure_log(&mut self, now_ms: u64) {
        let Some(took_ms) = self.log.timer.update(now_ms, self.proposed, self.durable) else { return };
        let is_slow =
            self.others_latency_ms(now_ms).is_some_and(|others_ms| is_much_slower(took_ms, others_ms));
        if is_slow {
            self.log.window.get_or_insert(Window { since_ms: now_ms, samples: 0, slow: 0 });
        }
        let Some(window) = &mut self.log.window else { return };
        window.samples += 1;
        window.slow += u32::from(is_slow);
        let period_ms = if took_ms >= VERY_SLOW_MS { VERY_SLOW_FOR_MS } else { SLOW_FOR_MS };
        if window.samples >= SLOW_SAMPLES && now_ms >= window.since_ms + period_ms {
            self.log.is_slow = window.slow >= window.samples - window.samples / 4;
            self.log.window = None;
        }
    }

    /// Returns `true` once per period in which the log stayed much slower than those of followers that form a quorum
    /// without this server.
    pub(crate) fn take_slow_verdict(&mut self) -> bool {
        std::mem::take(&mut self.log.is_slow)
    }

    pub(super) fn is_log_stalled(&self, now_ms: u64) -> bool {
        self.log.timer.stalled_ms(now_ms) >= STALL_MS
    }

    /// Returns a proposal that the log has failed to sync within its limits, if the other servers have it and can form a
    /// quorum without this one.
    pub(super) fn log_overdue(&self, now_ms: u64) -> Option<Zxid> {
        let (due, waited_ms) = self.log.timer.waiting(now_ms)?;
        let late = waited_ms > self.options.log_lag_limit_ms()
            || self.log.is_full && self.log.timer.stalled_ms(now_ms) >= FULL_STALL_MS;
        // A learner whose DIFF is being read is blocked by this same disk.
        let able = |link: &Link| link.step == Step::Reading || link.counted_ack() >= Some(due);
        let others = |sid| sid != self.me && self.link_of(sid).is_some_and(able);
        (late && self.electorates.quorum(others)).then_some(due)
    }
}
