//! Measures the data directories, and publishes the room that [the rule](volume) leaves.

mod volume;

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use self::volume::SnapshotSizes;
pub(crate) use self::volume::Volume;
use crate::disk::storage::displace::displaceable_bytes;
use crate::disk::storage::{DataDirs, DiskSpace, bytes_of};
use crate::engine::replica::Shared;
use crate::model::room::{Room, UNLIMITED};

/// The longest time between two measurements.
pub(crate) const MEASURE_INTERVAL: Duration = Duration::from_millis(200);

/// The log is measured again after this many bytes, however soon.
const MEASURE_BYTES: u64 = 1 << 20;

/// The settings of a [`SpaceMonitor`].
#[derive(Debug, Clone, Default)]
pub(crate) struct SpaceOptions {
    /// `diskMarginBytes`.
    pub(crate) margin: Option<u64>,
    pub(crate) purges: bool,
    /// What the operator can do about a low disk.
    pub(crate) remedy: String,
}

/// Tracks the free space.
pub(crate) struct SpaceMonitor {
    dirs: DataDirs,
    shared: Arc<Shared>,
    options: SpaceOptions,
    /// Bytes queued for the log since the start, and the values at which they would reach the reserve and a learner's limit.
    /// Records count as soon as they are queued, so no write rate outruns the measurements.
    appended: AtomicU64,
    low_at: AtomicU64,
    full_at: AtomicU64,
    /// [`Room::disk_rate`] and [`Room::snapshot_bytes`].
    rate: AtomicU64,
    installable_bytes: AtomicU64,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    /// Bytes written to the log since the start.
    written: u64,
    /// The time of the last measurement, and `written` then.
    measured: Option<(Instant, u64)>,
    /// The encoded size of the tree.
    tree_bytes: u64,
    sample: Sample,
    files: Files,
    is_writing_snapshot: bool,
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

/// The sizes of the server's files when they were last listed.
#[derive(Debug, Clone, Copy, Default)]
struct Files {
    snapshots: u64,
    newest_snapshot: u64,
    logs: u64,
    /// What a leader's snapshot may replace.
    displaceable: u64,
    /// [`State::written`] at that time.
    written: u64,
}

/// While it exists, what a snapshot takes counts as borrowed from the reserve.
pub(crate) struct SnapshotInProgress<'a>(&'a SpaceMonitor);

impl Drop for SnapshotInProgress<'_> {
    fn drop(&mut self) {
        self.0.list_files();
        self.0.state.lock().is_writing_snapshot = false;
        self.0.measure();
    }
}

impl SpaceMonitor {
    pub(crate) fn new(dirs: DataDirs, shared: Arc<Shared>, options: SpaceOptions) -> Self {
        let state = Mutex::new(State { tree_bytes: shared.tree.read().encoded_size(), ..State::default() });
        let [low_at, full_at, rate, installable_bytes] = [UNLIMITED; 4].map(AtomicU64::new);
        let appended = AtomicU64::new(0);
        let monitor =
            SpaceMonitor { dirs, shared, options, appended, low_at, full_at, rate, installable_bytes, state };
        monitor.list_files();
        monitor
    }

    /// Adds the state of the disk. It never waits.
    pub(crate) fn describe(&self, room: &mut Room) {
        room.disk_is_low = self.is_low();
        room.log_bytes = self.full_at.load(Relaxed).saturating_sub(self.appended.load(Relaxed));
        room.disk_rate = self.rate.load(Relaxed);
        room.snapshot_bytes = self.installable_bytes.load(Relaxed);
    }

    pub(crate) fn is_low(&self) -> bool {
        self.appended.load(Relaxed) >= self.low_at.load(Relaxed)
    }

    /// Measures whether any volume is short.
    pub(crate) fn is_short(&self) -> bool {
        self.measure().iter().any(Volume::is_short)
    }

    pub(crate) fn has_room_for_snapshot(&self) -> bool {
        self.measure().iter().all(Volume::fits_snapshot)
    }

    /// Returns `None` if the snapshot does not fit.
    pub(crate) fn begin_snapshot(&self) -> Option<SnapshotInProgress<'_>> {
        self.has_room_for_snapshot().then(|| {
            self.dirs.snapshot_progress.set(0);
            self.state.lock().is_writing_snapshot = true;
            self.measure();
            SnapshotInProgress(self)
        })
    }

    /// The free bytes of the volume that lacks the most, and those that end its shortage. `unwritten` is what a member that
    /// stays out has to store first.
    pub(crate) fn shortfall(&self, unwritten: Option<u64>) -> Option<(u64, u64)> {
        // A healthy server's status must not wait for its disk.
        let volumes = (self.is_low() || unwritten.is_some()).then(|| self.measure())?;
        let needed = |volume: &Volume| volume.recovered_at().saturating_add(unwritten.unwrap_or(0));
        let sizes = volumes.iter().map(|volume| (volume.space.free, needed(volume)));
        sizes.filter(|(free, needed)| free < needed).max_by_key(|(free, needed)| needed - free)
    }

    pub(crate) fn warn_of_small_volumes(&self) {
        let tree_bytes = self.state.lock().tree_bytes;
        for volume in self.measure().iter().filter(|volume| !volume.is_supported(tree_bytes)) {
            tracing::warn!(
                dir = %self.dir_of(volume).display(),
                total_bytes = volume.space.total,
                snapshot_bytes = volume.snapshots.map(|_| tree_bytes),
                "the volume is smaller than 1 GiB or than ten snapshots. No data is at risk, but a burst of writes may stop \
                 this server from serving; see docs/reference/storage.md#disk-space"
            );
        }
    }

    /// Counts records that were queued for the log.
    pub(crate) fn appended(&self, bytes: usize) {
        self.appended.fetch_add(bytes as u64, Relaxed);
    }

    /// Counts records that were written, and measures if that is due. Returns whether it found space to be short.
    pub(crate) fn written(&self, bytes: u64) -> bool {
        let mut state = self.state.lock();
        state.written += bytes;
        let is_due = state.measured.is_none_or(|(at, written)| {
            state.written - written >= MEASURE_BYTES || at.elapsed() >= MEASURE_INTERVAL
        });
        drop(state);
        is_due && self.is_short()
    }

    /// Takes note of the server's files. That is too slow for every measurement.
    pub(crate) fn list_files(&self) {
        let written = self.state.lock().written;
        // A purge or an installation reports a disk that cannot be read.
        let Ok(files) = self.dirs.inventory() else { return };
        let displaceable = self.options.purges.then(|| displaceable_bytes(&self.dirs).ok()).flatten();
        let [retired_data, retired_logs] = self.dirs.retired_bytes();
        self.state.lock().files = Files {
            snapshots: bytes_of(&files.snapshots) + retired_data,
            newest_snapshot: files.snapshots.last().map_or(0, |(_, bytes)| *bytes),
            logs: bytes_of(&files.logs) + retired_logs,
            displaceable: displaceable.unwrap_or(0),
            written,
        };
    }

    /// Corrects the estimate of a snapshot's size by the newest one, whose tree had this encoded size.
    pub(crate) fn calibrate(&self, tree_bytes: u64) {
        let Ok(files) = self.dirs.inventory() else { return };
        let file_bytes =
            files.snapshots.last().map_or(0, |(_, bytes)| *bytes) + bytes_of(files.needed_logs());
        let mut state = self.state.lock();
        state.sample = Sample { file_bytes, tree_bytes, written: state.written };
    }

    /// Measures the volumes that report their space, and updates what [`SpaceMonitor::describe`] adds.
    pub(crate) fn measure(&self) -> Vec<Volume> {
        let mut state = self.state.lock();
        // The log thread must not wait for the tree.
        if let Some(tree) = self.shared.tree.try_read() {
            state.tree_bytes = tree.encoded_size();
        }
        state.measured = Some((Instant::now(), state.written));
        let volumes = self.volumes(&state);
        let low = volumes.iter().find(|volume| volume.is_low());
        match low {
            Some(volume) if !state.is_low => tracing::error!(
                dir = %self.dir_of(volume).display(),
                free_bytes = volume.space.free,
                reserve_bytes = volume.reserve(),
                "disk space is low: less than the reserve is left, which is one snapshot and diskMarginBytes. {}",
                self.options.remedy
            ),
            None if state.is_low => tracing::info!("disk space is no longer low"),
            _ => {}
        }
        state.is_low = low.is_some();

        let log = volumes.iter().find(|volume| volume.has_logs);
        let after = |bytes: Option<u64>| state.written.saturating_add(bytes.unwrap_or(UNLIMITED));
        self.low_at.store(if state.is_low { 0 } else { after(log.map(Volume::above_reserve)) }, Relaxed);
        self.full_at.store(after(log.map(Volume::log_capacity)), Relaxed);
        let can_free =
            self.options.purges && (state.is_writing_snapshot || volumes.iter().all(Volume::fits_snapshot));
        self.rate
            .store(log.map_or(UNLIMITED, |log| log.write_rate(can_free, state.snapshot_bytes())), Relaxed);
        let data = volumes.iter().find(|volume| volume.snapshots.is_some());
        let installable = data.map_or(UNLIMITED, |data| data.capacity(state.files.displaceable));
        self.installable_bytes.store(installable, Relaxed);
        volumes
    }

    fn volumes(&self, state: &State) -> Vec<Volume> {
        let volume = |space: DiskSpace, has_logs: bool, has_snapshots: bool| {
            let Files { snapshots, newest_snapshot: stored, logs, written, .. } = state.files;
            let in_progress = state.is_writing_snapshot.then(|| self.dirs.snapshot_progress.get());
            let logs = if has_logs { logs + state.written - written } else { 0 };
            Volume {
                space,
                has_logs,
                snapshots: has_snapshots.then(|| SnapshotSizes {
                    next: state.snapshot_bytes(),
                    stored,
                    in_progress,
                }),
                own_bytes: logs + if has_snapshots { snapshots } else { 0 },
                margin_setting: self.options.margin,
                was_low: state.is_low,
            }
        };
        let space = |dir: &Path| self.dirs.fs().space(dir);
        let data = space(self.dirs.data());
        let log = if self.dirs.log() == self.dirs.data() { data } else { space(self.dirs.log()) };
        let is_one = data.zip(log).is_some_and(|(data, log)| data.volume == log.volume);
        let data = data.filter(|_| !is_one).map(|space| volume(space, false, true));
        data.into_iter().chain(log.map(|space| volume(space, true, is_one))).collect()
    }

    fn dir_of(&self, volume: &Volume) -> &Path {
        if volume.has_logs { self.dirs.log() } else { self.dirs.data() }
    }
}

impl State {
    /// The expected size of the next snapshot. What was written since the sample counts in full, because it may not compress.
    fn snapshot_bytes(&self) -> u64 {
        let Sample { file_bytes, tree_bytes, written } = self.sample;
        let changed = self.tree_bytes.saturating_sub(tree_bytes).max(self.written - written);
        self.tree_bytes.min(file_bytes + changed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rewritten_data_is_not_expected_to_compress() {
        let sample = Sample { file_bytes: 1, tree_bytes: 100, written: 0 };
        let estimate =
            |written| State { sample, written, tree_bytes: 100, ..State::default() }.snapshot_bytes();
        assert_eq!([0, 30, 500].map(estimate), [1, 31, 100]);
    }
}
