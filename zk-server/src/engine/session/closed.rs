//! Tombstones of recently closed sessions.

use std::collections::BTreeSet;

use zk_proto::SessionId;

/// Global sessions that were closed recently. Needed only with local sessions.
///
/// The leader assumes that an unknown session is local to the learner that forwarded its request. But the
/// learner may not have seen the closeSession yet. Such a request must be rejected: it would be applied after
/// the session's ephemeral nodes were deleted, when another client may hold its locks.
#[derive(Debug, Default)]
pub struct RecentlyClosed {
    newer: BTreeSet<SessionId>,
    older: BTreeSet<SessionId>,
    rotated_ms: u64,
}

impl RecentlyClosed {
    /// Records a closed session.
    pub fn insert(&mut self, session: SessionId) {
        self.newer.insert(session);
    }

    /// Whether the session was closed recently.
    pub fn contains(&self, session: SessionId) -> bool {
        self.newer.contains(&session) || self.older.contains(&session)
    }

    /// Drops old entries. Called regularly, it retains each for between `keep_ms` and twice that.
    pub fn forget(&mut self, now_ms: u64, keep_ms: u64) {
        self.forget_with_lag(now_ms, now_ms, keep_ms);
    }

    /// Like [`RecentlyClosed::forget`], but retains each entry until `caught_up_ms` is `keep_ms` later than its insertion.
    pub(crate) fn forget_with_lag(&mut self, now_ms: u64, caught_up_ms: u64, keep_ms: u64) {
        if caught_up_ms.min(now_ms).saturating_sub(self.rotated_ms) >= keep_ms {
            self.rotated_ms = now_ms;
            self.older = std::mem::take(&mut self.newer);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn closed_sessions_are_retained_for_a_limited_time() {
        let (first, second) = (SessionId(1), SessionId(2));
        let mut closed = RecentlyClosed::default();
        closed.forget(1_000, 1_000);
        closed.insert(first);
        for ms in 1_000..2_000 {
            closed.forget(ms, 1_000);
        }
        closed.insert(second);
        assert!(closed.contains(first) && closed.contains(second));
        for ms in 2_000..3_000 {
            closed.forget(ms, 1_000);
            assert!(closed.contains(second), "{ms}");
        }
        closed.forget(3_000, 1_000);
        assert!(!closed.contains(first) && !closed.contains(second));
    }
}
