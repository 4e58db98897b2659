//! Measures the free space of the data directories, and decides how fast the server may write and when it must stop growing.
//!
//! A snapshot makes all earlier files obsolete, so a server can always free space as long as one fits. Its reserve is
//! therefore one snapshot, plus a margin for what it logs meanwhile. A snapshot borrows from the reserve, and the purge
//! after it pays that back. Without purging, nothing does, so the log must not count on the snapshot's space.

mod snapshot;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

use parking_lot::Mutex;

pub(crate) use self::snapshot::SnapshotInProgress;
use self::snapshot::SnapshotStart;
use crate::disk::storage::displace::{SPARE_BYTES, displaceable_bytes};
use crate::disk::storage::{DataDirs, DiskSpace};
use crate::engine::replica::Shared;
use crate::model::budget::UNLIMITED;

/// The longest time between two measurements.
pub(crate) const MEASURE_INTERVAL: Duration = Duration::from_millis(200);

/// The default margin is an eighth of the volume, within these bounds. The least one holds a shortage's allowance in both the
/// log and the snapshot, what a follower must leave free, and the small writes.
const MARGIN_MIN: u64 = 8 << 20;
const MARGIN_MAX: u64 = 32 << 20;

/// The log is measured again after this many bytes, however soon.
const MEASURE_BYTES: u64 = 1 << 20;

/// The time constant of the current write rate, in seconds.
const RATE_SECONDS: f64 = 2.0;

/// How long it takes to free space: a fixed time, and the speed at which a snapshot is written and verified.
const RECLAIM_SECONDS: u64 = 4;
const SNAPSHOT_BYTES_PER_SECOND: u64 = 32 << 20;

/// The least bytes per second to which writers are slowed down above the reserve. A volume that cannot sustain that is low.
const RATE_MIN_ABOVE_RESERVE: u64 = 1 << 20;

/// The same in the reserve, and how long its rest must last if the server cannot free space.
const RATE_MIN: u64 = 8 << 10;
const LAST_SECONDS: u64 = 1000;

/// A volume with less free space counts as full.
const FULL_BYTES: u64 = 128 << 10;

/// How scarce the space on a volume is.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Pressure {
    None,
    /// Space must be freed now, to stay above [`Pressure::Low`].
    Short,
    /// Less than a margin is left above the reserve, so fewer snapshots are retained.
    Scarce,
    /// Growth is refused.
    Low,
    /// Half of the margin is used up.
    Critical,
}

/// A measurement of one volume.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Volume {
    pub(crate) space: DiskSpace,
    pub(crate) has_logs: bool,
    /// The expected size of the next snapshot, if this volume holds the snapshots.
    pub(crate) snapshot_bytes: Option<u64>,
    /// The same if the new data compresses very well. Only a snapshot can tell.
    pub(crate) least_snapshot_bytes: Option<u64>,
    /// Growth is refused below this much free space.
    pub(crate) reserve: u64,
    pub(crate) pressure: Pressure,
    /// The free space, corrected for a [`SnapshotInProgress`].
    available: u64,
}

impl Volume {
    /// What the log may take before no snapshot fits.
    pub(crate) fn beyond_snapshot(&self) -> u64 {
        self.available.saturating_sub(self.snapshot_bytes.unwrap_or(0))
    }

    /// The reserve beyond the next snapshot.
    pub(crate) fn margin(&self) -> u64 {
        self.reserve - self.snapshot_bytes.unwrap_or(0)
    }

    /// Whether a snapshot of this size leaves some bytes to the log, after that has taken `logged` more.
    fn holds(&self, snapshot_bytes: u64, logged: u64) -> bool {
        self.available >= logged + snapshot_bytes + snapshot_bytes.min(self.margin()) / 4
    }
}

/// The settings of a [`SpaceMonitor`].
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct SpaceOptions {
    /// `diskMarginBytes`.
    pub(crate) margin: Option<u64>,
    pub(crate) purges: bool,
    pub(crate) compresses: bool,
}

/// Tracks the free space and the write rate.
pub(crate) struct SpaceMonitor {
    dirs: DataDirs,
    shared: Arc<Shared>,
    /// What the operator can do about a low disk.
    remedy: String,
    /// Bytes queued for the log since the start, and the values at which they would reach the reserve and fill the volume.
    appended: AtomicU64,
    limit: AtomicU64,
    end: AtomicU64,
    /// See [`State::promised_bytes`].
    promised: AtomicU64,
    /// The value of `appended` at which the fullest volume reaches its reserve, if the tree keeps the following size.
    credit_end: AtomicU64,
    tree_bytes: AtomicU64,
    /// Whether the log needs the space of the snapshot in progress.
    is_snapshot_abandoned: AtomicBool,
    state: Mutex<State>,
}

#[derive(Debug)]
struct State {
    /// Bytes written to the log since the start, now and at the last measurement.
    written: u64,
    measured: (Instant, u64),
    /// About the bytes written in the last [`RATE_SECONDS`].
    recent: f64,
    /// The encoded size of the tree.
    tree_bytes: u64,
    sample: Sample,
    /// The size of the newest snapshot.
    stored_bytes: u64,
    options: SpaceOptions,
    snapshot_began: Option<SnapshotStart>,
    is_low: bool,
}

/// What the newest snapshot says about the effect of compression.
#[derive(Debug, Clone, Copy, Default)]
struct Sample {
    /// Its file and the later logs.
    file_bytes: u64,
    /// The encoded size of its tree.
    tree_bytes: u64,
    /// [`State::written`] at that time.
    written: u64,
}

impl SpaceMonitor {
    pub(crate) fn new(dirs: DataDirs, shared: Arc<Shared>, options: SpaceOptions, remedy: String) -> Self {
        let state = Mutex::new(State { options, ..State::new(shared.tree.read().encoded_size()) });
        let monitor = SpaceMonitor {
            dirs,
            shared,
            remedy,
            appended: AtomicU64::new(0),
            limit: AtomicU64::new(u64::MAX),
            end: AtomicU64::new(u64::MAX),
            promised: AtomicU64::new(0),
            credit_end: AtomicU64::new(UNLIMITED),
            tree_bytes: AtomicU64::new(0),
            is_snapshot_abandoned: AtomicBool::new(false),
            state,
        };
        monitor.note_newest_snapshot();
        monitor
    }

    fn purges(&self) -> bool {
        self.state.lock().options.purges
    }

    pub(crate) fn note_newest_snapshot(&self) {
        if let Some((_, bytes)) = self.dirs.inventory().ok().and_then(|mut files| files.snapshots.pop()) {
            self.state.lock().stored_bytes = bytes;
        }
    }

    /// Whether growth must be refused. Records count as soon as they are queued, so no write rate outruns this.
    pub(crate) fn is_low(&self) -> bool {
        self.appended.load(Relaxed) >= self.limit.load(Relaxed)
    }

    /// The bytes of further transactions that leave the reserve intact, if the queued ones give the tree this encoded size.
    /// Each may enlarge both the log and the next snapshot.
    pub(crate) fn credit(&self, tree_bytes: u64) -> u64 {
        let growth = tree_bytes.saturating_sub(self.tree_bytes.load(Relaxed));
        match self.credit_end.load(Relaxed) {
            UNLIMITED => UNLIMITED,
            end => end.saturating_sub(self.appended.load(Relaxed) + growth) / 2,
        }
    }

    /// The free bytes of the volume that lacks the most, and those that end its shortage. `unwritten` is what a member that
    /// stays out has to store first.
    pub(crate) fn shortfall(&self, unwritten: Option<u64>) -> Option<(u64, u64)> {
        // A healthy server's status must not wait for its disk.
        let volumes = (self.is_low() || unwritten.is_some()).then(|| self.measure())?;
        let needed =
            |volume: &Volume| volume.reserve.saturating_add(volume.margin() / 2 + unwritten.unwrap_or(0));
        let sizes = volumes.iter().map(|volume| (volume.space.free, needed(volume)));
        sizes.filter(|(free, needed)| free < needed).max_by_key(|(free, needed)| needed - free)
    }

    /// The bytes that a member may still queue for the log.
    pub(crate) fn log_capacity(&self) -> u64 {
        let free = self.end.load(Relaxed).saturating_sub(self.appended.load(Relaxed));
        capacity(free, 0).saturating_sub(self.promised.load(Relaxed))
    }

    /// Whether a learner may queue this many more bytes for the log.
    pub(crate) fn fits_log(&self, bytes: u64) -> bool {
        bytes <= self.log_capacity()
    }

    /// Whether a learner may install a snapshot of this size.
    pub(crate) fn fits_leaders_snapshot(&self, bytes: u64) -> bool {
        let Some(space) = self.dirs.fs().space(self.dirs.data()) else { return true };
        let displaceable = if self.purges() { displaceable_bytes(&self.dirs, &[]) } else { Ok(0) };
        // The installation reports a disk that cannot be read.
        displaceable.map_or(true, |displaceable| bytes <= capacity(space.free, displaceable))
    }

    /// Whether logging a DIFF would leave no room for a snapshot that fits now, or that is in progress. The server could then
    /// no longer free its logs.
    pub(crate) fn prefers_snapshot(&self, diff_bytes: u64, snapshot_bytes: u64) -> bool {
        let volumes = self.measure();
        let state = self.state.lock();
        volumes.iter().any(|volume| state.is_last_chance(volume, diff_bytes, snapshot_bytes))
    }

    /// Whether no snapshot fits beside the history, but the reserve would be intact if one replaced that. A smaller gain
    /// would not last. Deleting a file that another program has open gains nothing.
    pub(crate) fn is_history_too_large(&self, open_elsewhere: impl FnOnce() -> Vec<PathBuf>) -> bool {
        let Some(volume) = self.measure().into_iter().find(|volume| !fits_snapshot(volume)) else {
            return false;
        };
        let needed = (2 * self.state.lock().tree_bytes).saturating_add(volume.margin());
        displaceable_bytes(&self.dirs, &open_elsewhere())
            .is_ok_and(|bytes| volume.space.free.saturating_add(bytes) >= needed)
    }

    /// Counts records that were queued for the log.
    pub(crate) fn appended(&self, bytes: usize) {
        self.appended.fetch_add(bytes as u64, Relaxed);
    }

    /// Counts records that were written, and measures if that is due. Returns whether it found space to be short.
    pub(crate) fn written(&self, bytes: u64) -> bool {
        let mut state = self.state.lock();
        state.written += bytes;
        let (at, written) = state.measured;
        let is_due = state.written - written >= MEASURE_BYTES || at.elapsed() >= MEASURE_INTERVAL;
        drop(state);
        is_due && self.pressure() >= Pressure::Short
    }

    /// Corrects the estimate of a snapshot's size by the newest one, whose tree had this encoded size.
    pub(crate) fn calibrate(&self, tree_bytes: u64) {
        self.note_newest_snapshot();
        let Ok(files) = self.dirs.inventory() else { return };
        let file_bytes =
            files.snapshots.last().into_iter().chain(files.needed_logs()).map(|(_, bytes)| bytes).sum();
        let mut state = self.state.lock();
        state.sample = Sample { file_bytes, tree_bytes, written: state.written };
    }

    /// Measures, and returns the highest pressure.
    pub(crate) fn pressure(&self) -> Pressure {
        self.measure().iter().map(|volume| volume.pressure).max().unwrap_or(Pressure::None)
    }

    /// Like [`SpaceMonitor::measure`], but what a snapshot in progress has taken counts as used.
    pub(crate) fn measure_as_is(&self) -> Vec<Volume> {
        let (volumes, state) = (self.measure(), State { snapshot_began: None, ..*self.state.lock() });
        let as_is = |of: Volume| state.assess(of.space, of.has_logs, of.snapshot_bytes.is_some());
        volumes.into_iter().map(as_is).collect()
    }

    /// Measures the volumes that report their space, and updates [`SpaceMonitor::is_low`] and the budget.
    pub(crate) fn measure(&self) -> Vec<Volume> {
        let mut state = self.state.lock();
        // The log thread must not wait for the tree.
        if let Some(tree) = self.shared.tree.try_read() {
            state.tree_bytes = tree.encoded_size();
        }
        state.update_rate(Instant::now());
        let space = |dir: &Path| self.dirs.fs().space(dir);
        let data = space(self.dirs.data());
        let log = if self.dirs.log() == self.dirs.data() { data } else { space(self.dirs.log()) };
        let is_shared = data.zip(log).is_some_and(|(data, log)| data.volume == log.volume);
        let data = data.filter(|_| !is_shared).map(|space| state.assess(space, false, true));
        let log = log.map(|space| state.assess(space, true, is_shared));
        let volumes: Vec<Volume> = data.into_iter().chain(log).collect();

        let low = volumes.iter().find(|volume| volume.pressure >= Pressure::Low);
        match low {
            Some(volume) if !state.is_low => tracing::error!(
                dir = %if volume.has_logs { self.dirs.log() } else { self.dirs.data() }.display(),
                free_bytes = volume.space.free,
                reserve_bytes = volume.reserve,
                "disk space is low: less than the reserve is left. {}",
                self.remedy
            ),
            None if state.is_low => tracing::info!("disk space is no longer low"),
            _ => {}
        }
        state.is_low = low.is_some();
        let limit = |log: Volume| state.written.saturating_add(log.available - log.reserve);
        self.limit.store(if state.is_low { 0 } else { log.map_or(u64::MAX, limit) }, Relaxed);
        self.end.store(log.map_or(u64::MAX, |log| state.written.saturating_add(log.space.free)), Relaxed);
        let spare = volumes.iter().map(|volume| volume.available.saturating_sub(volume.reserve)).min();
        self.credit_end.store(spare.map_or(UNLIMITED, |spare| state.written.saturating_add(spare)), Relaxed);
        self.tree_bytes.store(state.tree_bytes, Relaxed);
        self.promised.store(log.map_or(0, |log| state.promised_bytes(log)), Relaxed);

        let is_writing = state.snapshot_began.is_some();
        let can_free = state.options.purges && (is_writing || volumes.iter().all(fits_snapshot));
        let budget = &self.shared.budget;
        budget.disk_rate.set(log.map_or(UNLIMITED, |log| state.write_rate(log, can_free)));
        budget.log_room.set(log.map_or(UNLIMITED, |log| (log.beyond_snapshot() / 4).max(SPARE_BYTES)));
        let is_critical = log.is_some_and(|log| log.pressure == Pressure::Critical);
        budget.disk_is_exhausted.set(is_critical && is_writing && can_free);
        volumes
    }
}

/// The bytes that a member may write to a volume. It must leave enough for a restart and the epoch files.
///
/// It never takes the last [`FULL_BYTES`] itself. If those are gone too, another program has filled the volume, or the
/// volume hides space from this user, so the member tries to write, and waits if it must.
fn capacity(free: u64, displaceable: u64) -> u64 {
    match free < FULL_BYTES {
        true => UNLIMITED,
        false => free.saturating_add(displaceable).saturating_sub(2 * SPARE_BYTES),
    }
}

/// It leaves three quarters of even the smallest volume.
fn default_margin(volume_bytes: u64) -> u64 {
    (volume_bytes / 8).clamp(MARGIN_MIN, MARGIN_MAX).min(volume_bytes / 4)
}

fn fits_snapshot(volume: &Volume) -> bool {
    volume.snapshot_bytes.is_none_or(|bytes| volume.holds(bytes, 0))
}

impl State {
    fn new(tree_bytes: u64) -> Self {
        let measured = (Instant::now(), 0);
        State {
            written: 0,
            measured,
            recent: 0.0,
            tree_bytes,
            sample: Sample::default(),
            stored_bytes: 0,
            options: SpaceOptions { purges: true, ..SpaceOptions::default() },
            snapshot_began: None,
            is_low: false,
        }
    }

    fn update_rate(&mut self, now: Instant) {
        let (at, written) = std::mem::replace(&mut self.measured, (now, self.written));
        let decay = (-(now - at).as_secs_f64() / RATE_SECONDS).exp();
        self.recent = self.recent * decay + (self.written - written) as f64;
    }

    /// What was written since the sample counts in full, because it may not compress.
    fn snapshot_bytes(&self) -> u64 {
        let Sample { file_bytes, tree_bytes, written } = self.sample;
        let changed = self.tree_bytes.saturating_sub(tree_bytes).max(self.written - written);
        self.tree_bytes.min(file_bytes + changed)
    }

    /// The free bytes that a learner's log must leave to the snapshot in progress. Without purging, that may be the last
    /// one that fits, so it must succeed however it compresses.
    fn promised_bytes(&self, log: Volume) -> u64 {
        let start = self.snapshot_began.filter(|_| log.snapshot_bytes.is_some() && !self.options.purges);
        start.map_or(0, |start| {
            log.space.free - start.left_after(start.most_bytes, log.space.free, self.written)
        })
    }

    /// See [`SpaceMonitor::prefers_snapshot`].
    fn is_last_chance(&self, volume: &Volume, diff_bytes: u64, snapshot_bytes: u64) -> bool {
        let Some(estimate) = volume.snapshot_bytes.filter(|_| volume.has_logs) else { return false };
        let later = snapshot_bytes.min(estimate + diff_bytes);
        match self.snapshot_began.is_some() && self.options.purges {
            // That one only has to finish.
            true => diff_bytes > 0 && volume.available < diff_bytes + later + SPARE_BYTES,
            false => volume.holds(snapshot_bytes, 0) && !volume.holds(later, diff_bytes),
        }
    }

    fn reclaim_seconds(&self) -> u64 {
        RECLAIM_SECONDS + self.snapshot_bytes() / SNAPSHOT_BYTES_PER_SECOND
    }

    fn assess(&self, space: DiskSpace, has_logs: bool, has_snapshots: bool) -> Volume {
        let snapshot_bytes = has_snapshots.then(|| self.snapshot_bytes());
        let snapshot = snapshot_bytes.unwrap_or(0);
        let margin = self.options.margin.unwrap_or(default_margin(space.total));
        let available = match self.snapshot_began.filter(|_| has_snapshots) {
            Some(start) if has_logs && !self.options.purges => {
                start.left_after(start.least_bytes, space.free, self.written)
            }
            Some(start) => start.free_without(snapshot, space.free, has_logs.then_some(self.written)),
            None => space.free,
        };
        // The snapshot after the next must fit too, and without logs, a purge frees only the stored one.
        let unstored = if has_logs { 0 } else { snapshot.saturating_sub(self.stored_bytes) };
        let reserve = (snapshot + unstored).saturating_add(margin);
        let logged_meanwhile =
            if has_logs { (self.recent / RATE_SECONDS) as u64 * self.reclaim_seconds() } else { 0 };
        let pressure = match available.checked_sub(reserve) {
            _ if available < snapshot + margin / 2 => Pressure::Critical,
            None => Pressure::Low,
            Some(spare) if self.is_low && spare < margin / 2 => Pressure::Low,
            Some(spare) if spare < margin => Pressure::Scarce,
            Some(spare) if spare - margin < snapshot + logged_meanwhile => Pressure::Short,
            Some(_) => Pressure::None,
        };
        let least_snapshot_bytes = snapshot_bytes
            .map(|bytes| if self.options.compresses { bytes.min(self.stored_bytes) } else { bytes });
        Volume { space, has_logs, snapshot_bytes, least_snapshot_bytes, reserve, pressure, available }
    }

    /// The bytes per second at which the space on the log's volume lasts until more is free.
    fn write_rate(&self, log: Volume, can_free: bool) -> u64 {
        let rate = match log.pressure {
            Pressure::None => return UNLIMITED,
            Pressure::Short | Pressure::Scarce if !can_free => return UNLIMITED,
            Pressure::Short | Pressure::Scarce => {
                ((log.available - log.reserve) / self.reclaim_seconds()).max(RATE_MIN_ABOVE_RESERVE)
            }
            Pressure::Low | Pressure::Critical if can_free => {
                // A follower leaves before it takes the last bytes.
                let unusable = (2 * SPARE_BYTES).min(log.margin() / 4);
                log.beyond_snapshot().saturating_sub(unusable) / 4 / self.reclaim_seconds()
            }
            Pressure::Low | Pressure::Critical => log.space.free.min(log.margin()) / LAST_SECONDS,
        };
        rate.max(RATE_MIN)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    fn volume(state: &State, free_mib: u64) -> Volume {
        state.assess(DiskSpace { free: free_mib * MIB, total: 1 << 40, volume: 0 }, true, true)
    }

    fn began(free_mib: u64) -> Option<SnapshotStart> {
        Some(SnapshotStart {
            free: free_mib * MIB,
            written: 0,
            least_bytes: 100 * MIB,
            most_bytes: 100 * MIB,
            has_logs: true,
            is_complete: false,
        })
    }

    #[test]
    fn the_thresholds_leave_room_for_a_snapshot_however_large_the_volume_is() {
        use Pressure::*;
        let levels =
            [2100, 2000, 1050, 1030, 1010].map(|free| volume(&State::new(1000 * MIB), free).pressure);
        assert_eq!(levels, [None, Short, Scarce, Low, Critical]);
        assert_eq!(volume(&State::new(4 * MIB), 100).pressure, None);
    }

    #[test]
    fn writers_have_almost_stopped_when_a_snapshot_leaves_only_what_a_follower_may_not_take() {
        let state = State::new(100 * MIB);
        assert_eq!(state.write_rate(volume(&state, 102), true), RATE_MIN);
        assert!(state.write_rate(volume(&state, 103), true) > RATE_MIN);
    }

    #[test]
    fn a_member_writes_to_the_end_of_a_volume_only_if_that_is_full_already() {
        assert_eq!([0, MIB / 4, 2 * MIB, 3 * MIB].map(|free| capacity(free, 0)), [UNLIMITED, 0, 0, MIB]);
    }

    #[test]
    fn the_default_margin_is_an_eighth_of_the_volume_within_bounds() {
        assert_eq!([20, 40, 128, 1024].map(|mib| default_margin(mib * MIB) / MIB), [5, 8, 16, 32]);
    }

    #[test]
    fn a_diff_must_leave_room_for_the_next_snapshot_or_the_one_in_progress() {
        let is_replaced = |snapshot_began, free_mib, diff_mib: u64| {
            let state = State { snapshot_began, ..State::new(100 * MIB) };
            state.is_last_chance(&volume(&state, free_mib), diff_mib * MIB, 100 * MIB)
        };
        assert_eq!([10, 15].map(|diff| is_replaced(None, 120, diff)), [false, true]);
        assert_eq!([3, 8].map(|diff| is_replaced(began(106), 60, diff)), [false, true]);
    }

    #[test]
    fn a_volume_without_logs_keeps_room_for_the_snapshot_after_the_next() {
        let pressure = |stored_mib| {
            let state = State { stored_bytes: stored_mib * MIB, ..State::new(100 * MIB) };
            state.assess(DiskSpace { free: 180 * MIB, total: 1 << 40, volume: 0 }, false, true).pressure
        };
        assert_eq!([pressure(100), pressure(10)], [Pressure::Short, Pressure::Low]);
    }

    #[test]
    fn rewritten_data_is_not_expected_to_compress() {
        let sample = Sample { file_bytes: MIB, tree_bytes: 100 * MIB, written: 0 };
        let estimate = |written| State { sample, written, ..State::new(100 * MIB) }.snapshot_bytes() / MIB;
        assert_eq!([0, 30 * MIB, 500 * MIB].map(estimate), [1, 31, 100]);
    }

    #[test]
    fn growth_resumes_only_well_above_the_reserve() {
        let low = State { is_low: true, ..State::new(0) };
        assert_eq!([40, 50].map(|free| volume(&low, free).pressure), [Pressure::Low, Pressure::Scarce]);
        assert_eq!(volume(&State::new(0), 40).pressure, Pressure::Scarce);
    }

    #[test]
    fn a_snapshot_in_progress_takes_its_space_from_the_reserve() {
        let mut state = State { snapshot_began: began(200), ..State::new(100 * MIB) };
        assert_eq!(volume(&state, 100).pressure, Pressure::Short);
        assert_eq!(volume(&state, 20).pressure, Pressure::Low, "something else has taken the rest");
        state.written = 75 * MIB;
        assert_eq!(volume(&state, 100).pressure, Pressure::Low);
    }

    #[test]
    fn without_purging_space_that_is_freed_during_a_snapshot_counts() {
        let state =
            State { options: SpaceOptions::default(), snapshot_began: began(220), ..State::new(100 * MIB) };
        assert_eq!([220, 500].map(|free| volume(&state, free).pressure), [Pressure::Low, Pressure::None]);
    }

    #[test]
    fn without_purging_a_volume_without_logs_counts_the_growth_of_the_tree_once() {
        let state =
            State { options: SpaceOptions::default(), snapshot_began: began(240), ..State::new(100 * MIB) };
        let space = DiskSpace { free: 150 * MIB, total: 1 << 40, volume: 0 };
        assert_eq!(state.assess(space, false, true).pressure, Pressure::Scarce);
    }

    #[test]
    fn a_high_write_rate_starts_freeing_space_earlier_until_it_has_decayed() {
        let mut state = State::new(0);
        let mut pass = |seconds: u64, mib: u64| {
            state.written += mib * MIB;
            state.update_rate(state.measured.0 + Duration::from_secs(seconds));
            volume(&state, 400).pressure
        };
        assert_eq!(
            [pass(1, 1), pass(1, 400), pass(600, 0)],
            [Pressure::None, Pressure::Short, Pressure::None]
        );
    }

    #[test]
    fn writers_are_slowed_down_so_that_the_space_lasts() {
        let state = State::new(128 * MIB);
        let kib_per_second = |free_mib, can_free| match state.write_rate(volume(&state, free_mib), can_free) {
            UNLIMITED => None,
            rate => Some(rate >> 10),
        };
        assert_eq!(
            [400, 240, 161, 144].map(|free| kib_per_second(free, true)),
            [None, Some(10240), Some(1024), Some(448)]
        );
        assert_eq!([240, 144, 0].map(|free| kib_per_second(free, false)), [None, Some(32), Some(8)]);
    }
}
