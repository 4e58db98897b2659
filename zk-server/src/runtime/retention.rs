//! Decides when old snapshots and logs are deleted, and how many snapshots are retained while space is short.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::{Duration, Instant};

use zk_proto::Zxid;

use super::space::{SpaceMonitor, Volume};
use crate::config::ServerConfig;
use crate::disk::storage::{DataDirs, Inventory, PurgeError, Purger, bytes_of};
use crate::model::log_limit::LogLimiter;

/// A smaller gain may be only the padding of the newest log.
const GAIN_MIN: u64 = 512 << 10;

/// What an early purge depends on. Until that changes, another would find nothing.
#[derive(PartialEq)]
struct Attempt {
    newest_files: [Option<Zxid>; 2],
    has_surplus: bool,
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
    started: Instant,
    warnings: LogLimiter<60_000>,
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
            purger.delete_gradually(move || space.is_short() || stopping.load(Relaxed));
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
            started: Instant::now(),
            warnings: LogLimiter::default(),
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

    /// Purges ahead of the schedule if space is short. Returns the number of deleted files.
    pub(crate) fn make_room(&mut self) -> Result<usize, PurgeError> {
        if !self.space.is_short() {
            return Ok(0);
        }
        let attempt =
            Attempt { newest_files: self.dirs.inventory()?.newest(), has_surplus: self.has_surplus()? };
        if self.tried.as_ref() == Some(&attempt) {
            return Ok(0);
        }
        let mut deleted = self.purger.purge()?.len();
        // Fewer snapshots than configured are better than slow or refused writes.
        for retain in (1..self.retain.min(self.dirs.inventory()?.snapshots.len() + 1)).rev() {
            if !self.has_surplus()? {
                break;
            }
            deleted += self.purger.purge_to(retain)?.len();
        }
        if deleted > 0 && self.warnings.is_due(self.started.elapsed().as_millis() as u64) {
            tracing::warn!(
                snapshots = self.dirs.inventory()?.snapshots.len(),
                "purged early, and as far below autopurge.snapRetainCount as needed, because disk space is short"
            );
        }
        self.tried = Some(attempt);
        Ok(deleted)
    }

    /// Whether the files beyond one snapshot take enough of a short volume to be worth deleting.
    fn has_surplus(&self) -> Result<bool, PurgeError> {
        let files = self.dirs.inventory()?;
        let older = bytes_of(files.snapshots.split_last().map_or(&[], |(_, older)| older));
        Ok(self.space.measure().iter().any(|volume| {
            let logs = if volume.has_logs { bytes_of(&files.logs) } else { 0 };
            volume.is_short() && logs + volume.snapshots.map_or(0, |_| older) > volume.beyond_snapshot() / 4
        }))
    }
}

/// Whether a snapshot would let a purge free enough of this volume. A server that never `purges` takes one only on a low
/// volume, while it still fits, so that `zk purge` can free the logs.
pub(crate) fn needs_snapshot(volume: &Volume, files: &Inventory, purges: bool) -> bool {
    let logs = if volume.has_logs { bytes_of(files.needed_logs()) } else { 0 };
    let shrinkage = volume.snapshots.map_or(0, |sizes| sizes.stored.saturating_sub(sizes.next));
    match purges {
        // Without a reserve, a volume may report no free space at all.
        _ if volume.reserve() == 0 && volume.beyond_snapshot() == 0 => false,
        true => volume.is_short() && logs + shrinkage >= GAIN_MIN.max(volume.beyond_snapshot() / 4),
        false => volume.is_low() && logs > volume.beyond_snapshot(),
    }
}
