//! Decides when old snapshots and logs are deleted, and how many snapshots are retained while space is short.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::{Duration, Instant};

use zk_proto::Zxid;

use super::space::{Pressure, SpaceMonitor, Volume};
use crate::config::ServerConfig;
use crate::disk::storage::{DataDirs, Inventory, PurgeError, Purger, SnapshotName};

/// A smaller gain may be only the padding of the newest log.
const GAIN_MIN: u64 = 512 << 10;

/// The time between two warnings about files that another program has open.
const REPORT_INTERVAL: Duration = Duration::from_secs(60);

/// What an early purge depends on. Until that changes, another would find nothing.
#[derive(PartialEq)]
struct Attempt {
    newest_files: [Option<Zxid>; 2],
    closed_logs_end: Option<Zxid>,
    pressures: Vec<Pressure>,
}

pub(crate) struct Retention {
    dirs: DataDirs,
    space: Arc<SpaceMonitor>,
    purger: Purger,
    retain: usize,
    interval: Duration,
    /// The start of the current interval; `None` if a purge is due at startup.
    since: Option<Instant>,
    /// The last early purge.
    tried: Option<Attempt>,
    open_files_reported: Option<Instant>,
}

impl Retention {
    /// Returns `None` if purging is off. `stopping` is `None` for a simulated file system.
    ///
    /// A configured purge first runs at startup, as in Apache. One that is on only by default waits for an interval,
    /// because an operator who comes from Apache does not expect it.
    pub(crate) fn new(
        config: &ServerConfig,
        dirs: &DataDirs,
        space: Arc<SpaceMonitor>,
        stopping: Option<Arc<AtomicBool>>,
    ) -> Option<Self> {
        let (interval_ms, retain) =
            (config.autopurge.purge_interval_ms?, config.autopurge.snap_retain_count as usize);
        let mut purger = Purger::new(dirs.clone(), retain);
        if let Some(stopping) = stopping {
            let space = space.clone();
            purger.delete_gradually(move || space.pressure() >= Pressure::Scarce || stopping.load(Relaxed));
            if !config.autopurge_explicit {
                tracing::warn!(
                    // A target of its own, which `zk-server dev` turns off.
                    target: "zk_server::autopurge",
                    "autopurge.purgeInterval is not set: unlike Apache, this server purges by default. In {} minutes, \
                     or sooner if the disk is almost full, it deletes all but the newest {retain} snapshots and their \
                     logs; set the key to 0 to keep them",
                    interval_ms / 60_000
                );
            }
        }
        let (since, interval) =
            ((!config.autopurge_explicit).then(Instant::now), Duration::from_millis(interval_ms));
        Some(Retention {
            dirs: dirs.clone(),
            space,
            purger,
            retain,
            interval,
            since,
            tried: None,
            open_files_reported: None,
        })
    }

    pub(crate) fn purge_if_due(&mut self) {
        self.purger.track_open_files();
        if self.since.is_none_or(|since| since.elapsed() >= self.interval) {
            if let Err(error) = self.purger.purge() {
                tracing::error!(%error, "purge failed");
            }
            self.since = Some(Instant::now());
        }
    }

    /// See [`SpaceMonitor::is_history_too_large`].
    pub(crate) fn is_history_too_large(&mut self) -> bool {
        self.space.clone().is_history_too_large(|| self.files_open_elsewhere())
    }

    /// The files whose space is needed, but that another program has open. Warns about them.
    pub(crate) fn files_open_elsewhere(&mut self) -> Vec<PathBuf> {
        let files = self.purger.files_open_elsewhere();
        if !files.is_empty() && self.open_files_reported.is_none_or(|at| at.elapsed() >= REPORT_INTERVAL) {
            tracing::warn!(
                ?files,
                "another program has these files open, so deleting them would free no space"
            );
            self.open_files_reported = Some(Instant::now());
        }
        files
    }

    /// Takes note of a snapshot that was just written, synced and verified. If space is scarce, a purge follows at once, and
    /// the log could fill the volume while that read the snapshot again.
    pub(crate) fn note_written(&mut self, snapshot: SnapshotName) {
        if self.space.measure_as_is().iter().any(|volume| volume.pressure >= Pressure::Scarce) {
            self.purger.note_verified(snapshot);
        }
    }

    /// Purges ahead of the schedule if space is short. Returns the number of deleted files.
    pub(crate) fn make_room(&mut self) -> Result<usize, PurgeError> {
        let pressures: Vec<_> = self.space.measure_as_is().iter().map(|volume| volume.pressure).collect();
        if pressures.iter().all(|pressure| *pressure == Pressure::None) {
            return Ok(0);
        }
        let attempt = Attempt {
            newest_files: self.dirs.inventory()?.newest(),
            closed_logs_end: self.dirs.end_of_closed_logs(),
            pressures,
        };
        if self.tried.as_ref() == Some(&attempt) {
            return Ok(0);
        }
        let mut deleted = self.purger.purge()?.len();
        // Fewer snapshots than configured are better than refused writes.
        for retain in (1..self.retain.min(self.dirs.inventory()?.snapshots.len() + 1)).rev() {
            let files = self.dirs.inventory()?;
            let helps = |volume: &Volume| {
                volume.pressure >= Pressure::Scarce
                    && surplus(&files, volume, 1) > volume.beyond_snapshot() / 4
            };
            if !self.space.measure_as_is().iter().any(helps) {
                break;
            }
            deleted += purge_below_count(&mut self.purger, retain)?;
        }
        self.tried = Some(attempt);
        Ok(deleted)
    }

    /// Whether newer snapshots would need so much less space than the retained ones and their logs that one is worth taking.
    pub(crate) fn needs_snapshot(&self, files: &Inventory) -> bool {
        self.space.measure().iter().any(|volume| {
            let retain = if volume.pressure >= Pressure::Scarce { 1 } else { self.retain };
            // The missing ones may never fit.
            let retain = retain.min(files.snapshots.len());
            volume.pressure >= Pressure::Short
                && surplus(files, volume, retain) >= GAIN_MIN.max(volume.beyond_snapshot() / 4)
        })
    }
}

/// Whether a server that does not purge must take a snapshot now, while one fits, so that `zk purge` can free its logs.
///
/// A learner begins earlier, because its leader may not slow down for it.
pub(crate) fn needs_last_snapshot(space: &SpaceMonitor, files: &Inventory, is_learner: bool) -> bool {
    let unsaved: u64 = files.needed_logs().iter().map(|(_, bytes)| bytes).sum();
    let is_due = |volume: &Volume| {
        let (left, margin) = (volume.beyond_snapshot(), volume.margin());
        let is_late = volume.pressure == Pressure::Critical || is_learner && left < margin / 8 * 7;
        volume.has_logs && is_late && unsaved > left
    };
    space.measure().iter().any(is_due)
}

/// Purges down to `retain` snapshots, which is fewer than configured. Returns the number of deleted files.
pub(crate) fn purge_below_count(purger: &mut Purger, retain: usize) -> Result<usize, PurgeError> {
    let deleted = purger.purge_to(retain)?.len();
    if deleted > 0 {
        tracing::warn!(
            retain,
            "the disk is almost full; retaining fewer snapshots than autopurge.snapRetainCount"
        );
    }
    Ok(deleted)
}

/// The bytes that the files on a volume take beyond `retain` snapshots of the current tree.
fn surplus(files: &Inventory, volume: &Volume, retain: usize) -> u64 {
    let bytes = |files: &[(Zxid, u64)]| files.iter().map(|(_, bytes)| bytes).sum::<u64>();
    let logs = if volume.has_logs { bytes(&files.logs) } else { 0 };
    match volume.least_snapshot_bytes {
        Some(each) => (logs + bytes(&files.snapshots)).saturating_sub(each.saturating_mul(retain as u64)),
        None => logs,
    }
}
