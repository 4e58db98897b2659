//! The space that a server's own snapshot borrows from the reserve.
//!
//! A learner leaves the ensemble when its log has no room, and the quorum may need it. Its log therefore comes first, and its
//! snapshot is abandoned. A leader or a standalone server has no other way to free space, so it keeps its snapshot.

use std::path::PathBuf;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use super::{SpaceMonitor, fits_snapshot};
use crate::disk::storage::displace::{SPARE_BYTES, displaceable_bytes};
use crate::model::budget::DISK_ALLOWANCE_BYTES;

/// What a learner's log leaves until the purge after a complete snapshot. It is enough for a start.
const SPARE_MIN: u64 = 640 << 10;

/// What it leaves after a snapshot in progress. A complete one cannot give way, so this includes what a leader that needs this
/// learner may send until the purge.
const SPARE_MAX: u64 = SPARE_MIN + DISK_ALLOWANCE_BYTES + LOG_ROOM_MIN;

/// What the log may take beside a snapshot that leaves less than [`SPARE_MAX`].
const LOG_ROOM_MIN: u64 = 128 << 10;

/// A purge that leaves less free space is given time to take effect: this many checks, at this interval.
const AWAITED_BYTES: u64 = 4 << 20;
const AWAITED_CHECKS: usize = 100;
const CHECK_INTERVAL: Duration = Duration::from_millis(10);

/// The state of the snapshots' volume when the one in progress began.
#[derive(Debug, Clone, Copy)]
pub(super) struct SnapshotStart {
    pub(super) free: u64,
    /// `State::written` at that time.
    pub(super) written: u64,
    /// `Volume::least_snapshot_bytes` and `Volume::snapshot_bytes`.
    pub(super) least_bytes: u64,
    pub(super) most_bytes: u64,
    pub(super) has_logs: bool,
    pub(super) is_complete: bool,
}

impl SnapshotStart {
    /// The free space, plus what the snapshot has taken of at most `bytes`. `written` is `None` on a volume without logs.
    pub(super) fn free_without(&self, bytes: u64, free: u64, written: Option<u64>) -> u64 {
        let logged = written.map_or(0, |written| written - self.written);
        self.free.saturating_sub(logged).clamp(free, free + bytes)
    }

    /// Whether a learner may log this many bytes and still expect to finish it.
    fn leaves_room(&self, bytes: u64, free: u64, written: u64) -> bool {
        if self.is_complete {
            return bytes + SPARE_MIN <= free;
        }
        let spare = self.free.saturating_sub(self.least_bytes + LOG_ROOM_MIN).clamp(SPARE_MIN, SPARE_MAX);
        bytes + spare <= free.min(self.left_after(self.least_bytes, free, written))
    }

    /// Whether a learner may log this many bytes if it is cancelled.
    fn frees_enough(&self, bytes: u64, free: u64, written: u64) -> bool {
        !self.is_complete
            && bytes + 2 * SPARE_BYTES <= self.free_without(self.most_bytes, free, Some(written))
    }

    /// What a volume with logs has left after the snapshot, if that takes `bytes` and nothing is purged.
    pub(super) fn left_after(&self, bytes: u64, free: u64, written: u64) -> u64 {
        self.free_without(bytes, free, Some(written)).saturating_sub(bytes)
    }
}

/// While it exists, a snapshot's space counts as free, because it comes from the reserve. If no purge will follow and
/// logs share the volume, it counts as used in full.
pub(crate) struct SnapshotInProgress<'a>(&'a SpaceMonitor);

impl SnapshotInProgress<'_> {
    /// Whether it must be cancelled, because the log needs its space.
    pub(crate) fn is_abandoned(&self) -> bool {
        self.0.is_snapshot_abandoned.load(Relaxed)
    }

    /// Runs before the snapshot gets its name, after which the log cannot claim its space. Returns `false` if it is abandoned
    /// instead.
    pub(crate) fn complete(&self, is_repaid: bool) -> bool {
        let mut state = self.0.state.lock();
        let is_complete = !self.0.is_snapshot_abandoned.fetch_or(!is_repaid, Relaxed) && is_repaid;
        state.snapshot_began.iter_mut().for_each(|start| start.is_complete = is_complete);
        self.0.shared.budget.purge_is_pending.set(is_complete && state.options.purges);
        is_complete
    }

    /// Runs after the purge. Some file systems, such as XFS, free a deleted file's space in the background, and a learner
    /// must not leave for lack of it meanwhile.
    pub(crate) fn await_purged_space(&self, mut sleep: impl FnMut(Duration)) {
        let SpaceMonitor { dirs, shared, state, .. } = self.0;
        let start = state.lock().snapshot_began.filter(|_| shared.budget.is_learner.get());
        let Some(start) = start.filter(|_| shared.budget.purge_is_pending.get()) else { return };
        let awaited = if start.has_logs { start.free.min(AWAITED_BYTES) } else { AWAITED_BYTES };
        let is_missing = |_: &usize| dirs.fs().space(dirs.log()).is_some_and(|space| space.free < awaited);
        (0..AWAITED_CHECKS).take_while(is_missing).for_each(|_| sleep(CHECK_INTERVAL));
    }
}

impl Drop for SnapshotInProgress<'_> {
    fn drop(&mut self) {
        // The log must see the space that has returned before it stops counting on the snapshot's.
        self.0.measure();
        self.0.state.lock().snapshot_began = None;
        self.0.measure();
        self.0.shared.budget.purge_is_pending.set(false);
    }
}

impl SpaceMonitor {
    /// Whether a snapshot fits without taking the last bytes from the log.
    pub(crate) fn has_room_for_snapshot(&self) -> bool {
        self.measure().iter().all(fits_snapshot)
    }

    /// Returns `None` if the snapshot does not fit.
    pub(crate) fn begin_snapshot(&self) -> Option<SnapshotInProgress<'_>> {
        let volumes = self.measure();
        volumes.iter().all(fits_snapshot).then(|| {
            let mut state = self.state.lock();
            self.is_snapshot_abandoned.store(false, Relaxed);
            state.snapshot_began = volumes.iter().find_map(|volume| {
                let (least_bytes, most_bytes) = volume.least_snapshot_bytes.zip(volume.snapshot_bytes)?;
                Some(SnapshotStart {
                    free: volume.space.free,
                    written: state.written,
                    least_bytes,
                    most_bytes,
                    has_logs: volume.has_logs,
                    is_complete: false,
                })
            });
            drop(state);
            self.measure();
            SnapshotInProgress(self)
        })
    }

    /// Whether a learner's next snapshot, or the one in progress, leaves enough space after the purge. Deleting a file that is
    /// hard-linked, or that another program has open, returns none.
    pub(crate) fn is_snapshot_repaid(&self, open_elsewhere: impl FnOnce() -> Vec<PathBuf>) -> bool {
        if !self.shared.budget.is_learner.get() || !self.purges() {
            return true;
        }
        let shared =
            self.measure().into_iter().find(|volume| volume.has_logs && volume.snapshot_bytes.is_some());
        shared.is_none_or(|volume| {
            let missing = volume.margin().min(volume.available / 2).saturating_sub(volume.beyond_snapshot());
            let state = self.state.lock();
            // No purge deletes what was logged since the snapshot began.
            let kept = state.snapshot_began.map_or(0, |start| state.written - start.written);
            drop(state);
            // The purge reports a disk that cannot be read.
            missing == 0
                || displaceable_bytes(&self.dirs, &open_elsewhere())
                    .map_or(true, |bytes| bytes >= missing + kept)
        })
    }

    /// Like [`SpaceMonitor::fits_log`], but a snapshot in progress gives way. The quorum may need this learner's log.
    pub(crate) fn claim_for_log(&self, bytes: u64) -> bool {
        let appended = self.appended.load(Relaxed);
        let free = self.end.load(Relaxed).saturating_sub(appended);
        if bytes == 0 || bytes + 2 * SPARE_BYTES <= free && !self.shared.budget.disk_is_exhausted.get() {
            return self.fits_log(bytes);
        }
        let mut state = self.state.lock();
        let (written, queued, purges) = (state.written, appended.max(state.written), state.options.purges);
        // Without purging, it may be the last snapshot that fits.
        let Some(start) = state.snapshot_began.as_mut().filter(|start| start.has_logs && purges) else {
            return self.fits_log(bytes);
        };
        if start.leaves_room(bytes, free, queued) {
            return true;
        }
        let mut corrected = *start;
        // An abandoned one may be gone already, although `free` does not show that yet.
        if !self.is_snapshot_abandoned.load(Relaxed) {
            // Another program may have taken what seems to be the snapshot's.
            let logged = written - start.written;
            corrected.free = start.free.min(self.free_after_cancelling().saturating_add(logged));
        }
        if !corrected.frees_enough(bytes, free, queued) {
            return self.fits_log(bytes);
        }
        *start = corrected;
        self.is_snapshot_abandoned.store(true, Relaxed);
        true
    }

    /// The free space without the unfinished snapshot.
    fn free_after_cancelling(&self) -> u64 {
        let taken = self.dirs.unfinished_bytes.get();
        let free = self.dirs.fs().space(self.dirs.data()).map_or(0, |space| space.free);
        // It may grow or be removed meanwhile.
        free + taken.max(self.dirs.unfinished_bytes.get())
    }

    /// Takes this much space as the snapshot in progress would.
    #[cfg(test)]
    pub(crate) fn put_unfinished_snapshot(&self, disk: &crate::disk::storage::sim::SimDisk, bytes: u64) {
        self.dirs.unfinished_bytes.set(bytes);
        disk.put(&self.dirs.data().join(".tmp-snapshot.ffff"), vec![1; bytes as usize]);
    }
}
