//! The rule for disk space, as a function of one measurement.
//!
//! A snapshot makes all earlier files obsolete, so a server can free space as long as one fits. Its *reserve* is therefore
//! one snapshot, plus a *margin* for what it logs meanwhile. With less than twice the reserve, a volume is *short*: the server
//! snapshots and purges early, and slows down writers so that the space lasts. With less than the reserve, it is *low*.

use crate::disk::storage::DiskSpace;
use crate::model::room::UNLIMITED;

/// The bounds of the default margin, which is an eighth of the volume. On the smallest supported one, that is twice the most
/// that can wait for the log. Other files reduce it, because a large shared disk may stay nearly full for years.
const MARGIN_MIN: u64 = 32 << 20;
const MARGIN_MAX: u64 = 1 << 30;

/// The least supported volume: 1 GiB less what a file system takes, and this many snapshots.
const SUPPORTED_BYTES: u64 = 900 << 20;
const SUPPORTED_SNAPSHOTS: u64 = 10;

/// How long it takes to free space: a fixed time, and the speed at which a snapshot is written and verified.
const RECLAIM_SECONDS: u64 = 4;
const SNAPSHOT_BYTES_PER_SECOND: u64 = 32 << 20;

/// The least bytes per second to which writers are slowed down, above the reserve and in it.
const RATE_MIN_ABOVE_RESERVE: u64 = 1 << 20;
const RATE_MIN: u64 = 8 << 10;

/// How long the margin must last if the server cannot free space.
const LAST_SECONDS: u64 = 1000;

/// What a learner leaves free for a restart and its epoch files.
const LAST_BYTES: u64 = 2 << 20;

/// With less free space, another program has filled the volume, or the volume hides space from this user.
const FULL_BYTES: u64 = 128 << 10;

/// The sizes of a server's snapshots.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct SnapshotSizes {
    /// The expected size of the next one.
    pub(crate) next: u64,
    /// The newest one on the disk.
    pub(crate) stored: u64,
    /// What the one in progress has taken, until the purge after it.
    pub(crate) in_progress: Option<u64>,
}

/// A measurement of one volume.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Volume {
    pub(crate) space: DiskSpace,
    pub(crate) has_logs: bool,
    /// `None` if the snapshots are on another volume.
    pub(crate) snapshots: Option<SnapshotSizes>,
    /// What this server's files take.
    pub(super) own_bytes: u64,
    /// `diskMarginBytes`. With 0, the server still frees space early, but limits nothing.
    pub(super) margin_setting: Option<u64>,
    /// A low disk stays so until half a margin more is free.
    pub(super) was_low: bool,
}

impl Volume {
    fn is_enforced(&self) -> bool {
        self.margin_setting != Some(0)
    }

    fn sizes(&self) -> SnapshotSizes {
        self.snapshots.unwrap_or_default()
    }

    fn margin(&self) -> u64 {
        let eighth = self.space.total / 8;
        let others = self.space.total.saturating_sub(self.available().saturating_add(self.own_bytes));
        let default = eighth.saturating_sub(others / 2).clamp(MARGIN_MIN.min(eighth), MARGIN_MAX);
        self.margin_setting.filter(|bytes| *bytes > 0).unwrap_or(default)
    }

    /// The free space, as it was before the snapshot in progress borrowed from the reserve.
    fn available(&self) -> u64 {
        self.space.free.saturating_add(self.sizes().in_progress.unwrap_or(0))
    }

    /// The free space that the server wants to keep.
    fn wanted(&self) -> u64 {
        let SnapshotSizes { next, stored, .. } = self.sizes();
        // The snapshot after the next must fit too, and without logs, a purge frees only the stored one.
        let growth = if self.has_logs { 0 } else { next.saturating_sub(stored) };
        (next + growth).saturating_add(self.margin())
    }

    pub(crate) fn reserve(&self) -> u64 {
        if self.is_enforced() { self.wanted() } else { 0 }
    }

    /// The free space at which a low disk ends.
    pub(super) fn recovered_at(&self) -> u64 {
        self.wanted().saturating_add(self.margin() / 2)
    }

    pub(crate) fn is_short(&self) -> bool {
        self.space.free / 2 < self.wanted()
    }

    pub(crate) fn is_low(&self) -> bool {
        self.is_enforced()
            && self.available() < if self.was_low { self.recovered_at() } else { self.wanted() }
    }

    /// A leader's snapshot is stored without compression, so the tree's encoded size counts.
    pub(super) fn is_supported(&self, tree_bytes: u64) -> bool {
        self.space.total
            >= SUPPORTED_BYTES.max(SUPPORTED_SNAPSHOTS * self.snapshots.map_or(0, |_| tree_bytes))
    }

    /// What the log may take before the volume is low.
    pub(super) fn above_reserve(&self) -> u64 {
        if self.is_enforced() { self.available().saturating_sub(self.wanted()) } else { UNLIMITED }
    }

    /// What the log may take before no snapshot fits.
    pub(crate) fn beyond_snapshot(&self) -> u64 {
        self.available().saturating_sub(self.sizes().next)
    }

    /// What a snapshot needs to begin. It leaves the log some space.
    fn snapshot_room(&self) -> u64 {
        let next = self.sizes().next;
        next + (next / 4).min(2 * LAST_BYTES)
    }

    pub(super) fn fits_snapshot(&self) -> bool {
        !self.is_enforced() || self.available() >= self.snapshot_room()
    }

    /// What a learner may write if it deletes `freed` bytes first. On a volume that is full already, it tries, and waits
    /// if it must.
    pub(super) fn capacity(&self, freed: u64) -> u64 {
        match self.is_enforced() && self.space.free >= FULL_BYTES {
            true => self.space.free.saturating_add(freed).saturating_sub(LAST_BYTES),
            false => UNLIMITED,
        }
    }

    /// What a learner may log so that the snapshot in progress can end, or begin again after a restart.
    pub(super) fn log_capacity(&self) -> u64 {
        let rest = self.sizes().in_progress.map_or(0, |taken| self.snapshot_room().saturating_sub(taken));
        self.capacity(0).saturating_sub(rest)
    }

    /// The bytes per second at which the space lasts until more is free, or else for long enough to call an operator.
    pub(super) fn write_rate(&self, can_free: bool, snapshot_bytes: u64) -> u64 {
        let seconds = RECLAIM_SECONDS + snapshot_bytes / SNAPSHOT_BYTES_PER_SECOND;
        match (self.is_low(), can_free) {
            (false, true) if self.is_short() && self.is_enforced() => {
                (self.above_reserve() / seconds).max(RATE_MIN_ABOVE_RESERVE)
            }
            (false, _) => UNLIMITED,
            (true, true) => (self.beyond_snapshot().saturating_sub(LAST_BYTES) / 4 / seconds).max(RATE_MIN),
            (true, false) => (self.space.free.min(self.margin()) / LAST_SECONDS).max(RATE_MIN),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    /// A volume of its own, with snapshots of 100 MiB.
    fn volume(total_mib: u64, free_mib: u64) -> Volume {
        Volume {
            space: DiskSpace { free: free_mib * MIB, total: total_mib * MIB, volume: 0 },
            has_logs: true,
            snapshots: Some(SnapshotSizes { next: 100 * MIB, stored: 100 * MIB, in_progress: None }),
            own_bytes: (total_mib - free_mib) * MIB,
            margin_setting: None,
            was_low: false,
        }
    }

    fn during_snapshot(taken_mib: u64, volume: Volume) -> Volume {
        Volume {
            snapshots: Some(SnapshotSizes { in_progress: Some(taken_mib * MIB), ..volume.sizes() }),
            ..volume
        }
    }

    #[test]
    fn a_volume_is_short_below_twice_the_reserve_and_low_below_the_reserve() {
        let states =
            [456, 455, 228, 227].map(|free| volume(1024, free)).map(|of| (of.is_short(), of.is_low()));
        assert_eq!(states, [(false, false), (true, false), (true, false), (true, true)]);
        assert_eq!(
            [291, 292].map(|free| Volume { was_low: true, ..volume(1024, free) }.is_low()),
            [true, false]
        );
    }

    #[test]
    fn the_margin_is_an_eighth_of_the_volume_less_half_of_what_other_files_take() {
        assert_eq!([128, 1024, 102_400].map(|total| volume(total, 0).margin() / MIB), [16, 128, 1024]);
        let beside = |others_mib: u64| {
            Volume { own_bytes: (2048 - others_mib) * MIB, ..volume(2048, 0) }.margin() / MIB
        };
        assert_eq!([100, 400, 1000].map(beside), [206, 56, 32]);
        let shared = Volume { own_bytes: 70_000 * MIB, ..volume(102_400, 140) };
        assert_eq!((shared.margin() / MIB, shared.is_low()), (32, false));
        assert_eq!(Volume { margin_setting: Some(MIB), ..shared }.reserve(), 101 * MIB);
    }

    #[test]
    fn a_margin_of_zero_limits_nothing_but_space_is_still_freed() {
        for free in [0, 1, 300] {
            let off = Volume { margin_setting: Some(0), ..volume(1024, free) };
            assert!(off.is_short() && !off.is_low() && off.fits_snapshot());
            assert_eq!([off.log_capacity(), off.above_reserve(), off.write_rate(true, 0)], [UNLIMITED; 3]);
        }
    }

    #[test]
    fn a_snapshot_borrows_from_the_reserve_and_the_log_leaves_it_the_rest() {
        let half_written = |free| during_snapshot(60, volume(1024, free));
        assert_eq!([104, 103].map(|free| volume(1024, free).fits_snapshot()), [true, false]);
        assert_eq!([168, 167].map(|free| half_written(free).is_low()), [false, true]);
        assert_eq!(half_written(50).log_capacity(), 4 * MIB);
        assert!(volume(1024, 50 + 60 - 4).fits_snapshot(), "after the log has taken that, and a restart");
    }

    #[test]
    fn a_learner_writes_to_the_end_of_a_volume_only_if_that_is_full_already() {
        assert_eq!([0, 1, 3].map(|free| volume(1024, free).log_capacity()), [UNLIMITED, 0, MIB]);
    }

    #[test]
    fn a_volume_without_logs_keeps_room_for_the_snapshot_after_the_next() {
        let reserve_mib = |stored_mib| {
            let snapshots =
                Some(SnapshotSizes { next: 100 * MIB, stored: stored_mib * MIB, in_progress: None });
            Volume { has_logs: false, snapshots, ..volume(1024, 500) }.reserve() / MIB
        };
        assert_eq!([100, 10].map(reserve_mib), [228, 318]);
    }

    #[test]
    fn writers_are_slowed_down_so_that_the_space_lasts() {
        let kib_per_second = |free, can_free| match volume(1024, free).write_rate(can_free, 128 * MIB) {
            UNLIMITED => None,
            rate => Some(rate >> 10),
        };
        let rates = [500, 308, 229, 134, 102].map(|free| kib_per_second(free, true));
        assert_eq!(rates, [None, Some(10240), Some(1024), Some(1024), Some(8)]);
        assert_eq!([308, 200, 0].map(|free| kib_per_second(free, false)), [None, Some(131), Some(8)]);
    }

    #[test]
    fn a_supported_volume_has_a_gibibyte_and_ten_snapshots() {
        assert_eq!([999, 1000].map(|total| volume(total, 0).is_supported(100 * MIB)), [false, true]);
        assert_eq!(
            [512, 974].map(|total| Volume { snapshots: None, ..volume(total, 0) }.is_supported(100 * MIB)),
            [false, true]
        );
    }
}
