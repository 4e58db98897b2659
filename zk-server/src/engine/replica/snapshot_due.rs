//! The snapshot schedule.

use std::sync::{Arc, OnceLock, Weak};

use crate::engine::tree::SnapshotPin;

/// Log growth since the last snapshot, and the thresholds for the next.
#[derive(Debug, Default)]
pub(super) struct SnapshotDue {
    txns: u64,
    bytes: u64,
    txns_due: u64,
    bytes_due: u64,
    txns_max: u64,
    bytes_max: u64,
    random: u64,
    pub stage: SnapshotStage,
    /// The pins that callers outside the schedule wait for, each with its position in the pipeline.
    pub requested: Vec<(u64, Weak<FuturePin>)>,
}

/// Receives a pin once the tree has reached a position of the pipeline.
pub(crate) type FuturePin = OnceLock<Arc<SnapshotPin>>;

/// The log is rolled before the tree is pinned, so that the snapshot makes all earlier logs obsolete. It is pinned exactly
/// where the new log begins, because a transaction in both would take its space twice.
#[derive(Debug, Default)]
pub(super) enum SnapshotStage {
    #[default]
    Counting,
    /// Waits for the tree to reach this position of the pipeline, where the new log begins.
    Rolled(u64),
    /// Waits for the log to catch up with the pin.
    Pinned(Arc<SnapshotPin>),
}

impl SnapshotDue {
    /// Each threshold is drawn from `seed`, between half of its maximum and the maximum.
    pub fn new(txns_max: u64, bytes_max: u64, seed: u64) -> Self {
        let mut due = SnapshotDue { txns_max, bytes_max, random: seed, ..SnapshotDue::default() };
        due.begin();
        due
    }

    /// Counts one logged transaction.
    pub fn count(&mut self, bytes: usize) {
        self.txns += 1;
        self.bytes += bytes as u64;
    }

    /// Counts the transactions replayed during recovery. The threshold is drawn from the range above them. Otherwise, after a
    /// full restart, most members would write a snapshot together, just as their clients return.
    pub fn replayed(&mut self, txns: u64) {
        self.txns = txns;
        if (self.txns_max / 2..self.txns_max).contains(&txns) {
            self.txns_due = self.draw_above(txns, self.txns_max - txns);
        }
    }

    /// Makes the next snapshot due after one transaction.
    pub fn hasten(&mut self) {
        self.txns_due = 0;
    }

    /// Whether a snapshot is due.
    pub fn is_reached(&self) -> bool {
        self.txns > self.txns_due || self.bytes > self.bytes_due
    }

    /// Resets the counters and draws new thresholds.
    pub fn begin(&mut self) {
        (self.txns, self.bytes) = (0, 0);
        self.txns_due = self.draw(self.txns_max);
        self.bytes_due = self.draw(self.bytes_max);
    }

    /// A random point between half and all of the limit, so that the members of an ensemble do not all write
    /// snapshots at the same time.
    fn draw(&mut self, limit: u64) -> u64 {
        let half = (limit / 2).max(1);
        self.draw_above(half, half)
    }

    fn draw_above(&mut self, least: u64, range: u64) -> u64 {
        self.random = self.random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        least.saturating_add((self.random >> 33) % range)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_replay_makes_a_snapshot_due_only_beyond_the_limit() {
        for (seed, replayed) in (0..1100).enumerate() {
            let mut due = SnapshotDue::new(1000, u64::MAX, seed as u64);
            due.replayed(replayed);
            assert!(replayed >= 1000 || !due.is_reached(), "{replayed}");
            (replayed..1000).for_each(|_| due.count(1));
            assert!(due.is_reached(), "{replayed}");
        }
    }
}
