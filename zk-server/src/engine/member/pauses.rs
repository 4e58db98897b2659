//! Adapts `leaderTimeout` to a machine that keeps pausing this process, and to very slow disks.
//!
//! On an overloaded machine every leader falls silent, and replacing it only adds elections to the load. A single freeze
//! says nothing about the next, so only pauses that recur count.
//!
//! An election waits for several syncs, while a leader confirms leases without any. Once a sync takes seconds, only a leader
//! that comes back can save the locks.

use std::collections::VecDeque;

/// How long a pause is remembered, in ms.
const MEMORY_MS: u64 = 120_000;
/// Pauses of a length that must have been seen before the timeout allows for it.
const RECURRENCES: usize = 3;
/// From this time per sync on, an election outlasts the lease of a usual session.
const SLOW_SYNC_MS: u64 = 1500;

/// The recent pauses of this process.
#[derive(Debug, Default)]
pub(super) struct Pauses {
    /// When each ended, and its length, in ms. Oldest first.
    recent: VecDeque<(u64, u64)>,
    recurring_ms: u64,
}

impl Pauses {
    /// Forgets old pauses, and records one that has just ended.
    pub(super) fn observe(&mut self, now_ms: u64, pause_ms: Option<u64>) {
        let forgotten = self.recent.partition_point(|(ended_ms, _)| ended_ms + MEMORY_MS < now_ms);
        if forgotten > 0 || pause_ms.is_some() {
            self.recent.drain(..forgotten);
            self.recent.extend(pause_ms.map(|pause_ms| (now_ms, pause_ms)));
            let mut lengths: Vec<u64> = self.recent.iter().map(|(_, pause_ms)| *pause_ms).collect();
            lengths.sort_unstable();
            self.recurring_ms = lengths.into_iter().nth_back(RECURRENCES - 1).unwrap_or(0);
        }
    }

    /// The timeout to announce as leader, if a sync takes `sync_ms` on the voters that would elect the next one. `syncLimit`
    /// applies regardless.
    pub(super) fn timeout_ms(&self, configured_ms: u32, sync_ms: u64) -> u32 {
        let for_disks_ms = if sync_ms >= SLOW_SYNC_MS { SLOW_SYNC_MS } else { 0 };
        configured_ms.max(u32::try_from(4 * self.recurring_ms.max(for_disks_ms)).unwrap_or(u32::MAX))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_recent_and_recurring_pauses_lengthen_the_timeout() {
        let mut pauses = Pauses::default();
        for (now_ms, pause_ms, timeout_ms) in [
            (30_000, Some(20_000), 1000),
            (40_000, Some(5000), 1000),
            (41_000, Some(600), 2400),
            (45_000, Some(1500), 6000),
            (151_000, None, 2400),
            (161_000, None, 1000),
        ] {
            pauses.observe(now_ms, pause_ms);
            assert_eq!(pauses.timeout_ms(1000, 999), timeout_ms, "at {now_ms}");
        }
    }
}
