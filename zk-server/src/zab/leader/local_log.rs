//! Watches the leader's own log. It is one vote among others, so the leader commits without it while it is slow, but
//! only within limits.

use std::cmp::Reverse;

use zk_proto::Zxid;

use super::Leader;
use super::link::{Link, Step};
use crate::zab::ack_timer::{AckTimer, is_much_slower};

/// The log is slow once this many measurements in a row, over this time, were much slower than the followers'.
const SLOW_SAMPLES: u32 = 5;
const SLOW_FOR_MS: u64 = 10_000;

/// The log is stalled if it completes no sync for this long.
const STALL_MS: u64 = 1000;

#[derive(Debug, Default)]
pub(super) struct LocalLog {
    timer: AckTimer,
    /// When the current run of slow measurements began, and its length.
    slow: Option<(u64, u32)>,
    /// It is as far behind the commit point as it may be.
    pub(super) is_full: bool,
}

impl Leader {
    /// Sets whether commits must wait for the local log.
    pub(crate) fn set_log_full(&mut self, is_full: bool) {
        self.log.is_full = is_full;
    }

    pub(super) fn measure_log(&mut self, now_ms: u64) {
        let Some(took_ms) = self.log.timer.update(now_ms, self.proposed, self.durable) else { return };
        let follower = |sid| self.link_of(sid).filter(|link| link.follower && link.up_to_date);
        let others = self.electorates.reached(|sid| Some(Reverse(follower(sid)?.acks.latency_ms(now_ms))));
        let is_slow = others.is_some_and(|Reverse(others_ms)| is_much_slower(took_ms, others_ms));
        let (since_ms, samples) = self.log.slow.unwrap_or((now_ms, 0));
        self.log.slow = is_slow.then_some((since_ms, samples.saturating_add(1)));
    }

    /// Whether the log stays much slower than those of followers that form a quorum without this server.
    pub(crate) fn is_log_slow(&self, now_ms: u64) -> bool {
        self.log
            .slow
            .is_some_and(|(since_ms, samples)| samples >= SLOW_SAMPLES && now_ms >= since_ms + SLOW_FOR_MS)
    }

    pub(super) fn is_log_stalled(&self, now_ms: u64) -> bool {
        self.log.timer.stalled_ms(now_ms) >= STALL_MS
    }

    /// Returns a proposal that the log has failed to sync within its limits, if the other servers have it and can form a
    /// quorum without this one.
    pub(super) fn log_overdue(&self, now_ms: u64) -> Option<Zxid> {
        let (due, waited_ms) = self.log.timer.waiting(now_ms)?;
        let late =
            waited_ms > self.options.log_lag_limit_ms() || self.log.is_full && self.is_log_stalled(now_ms);
        // A learner whose DIFF is being read is blocked by this same disk.
        let able = |link: &Link| link.step == Step::Reading || link.counted_ack() >= Some(due);
        let others = |sid| sid != self.me && self.link_of(sid).is_some_and(able);
        (late && self.electorates.quorum(others)).then_some(due)
    }
}
