//! Deletes obsolete snapshots and logs.

use std::collections::HashSet;
use std::fmt;
use std::fs::File;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use zk_proto::Zxid;

use super::files::retired_files;
use super::fs::At;
use super::log::first_needed;
use super::member::is_truncating;
use super::snapshot::is_unreadable;
use super::{DataDirs, IoError, LogName, SnapshotError, SnapshotName, verify_snapshot};
use crate::platform::OpenFiles;

/// Apache's minimum of `autopurge.snapRetainCount`.
pub const RETAIN_MIN: usize = 3;

/// Syncs stall while the file system frees blocks, so a large file is shrunk by this many bytes at a time.
const SHRINK_STEP: u64 = 8 << 20;

/// Deletes files older than the retained snapshots, and caches which snapshots it has verified.
///
/// Only fully verified and synced snapshots count as retained. Apache counts any that look complete, so
/// corrupt ones can displace the last good one (ZOOKEEPER-3231).
#[derive(Debug)]
pub struct Purger {
    dirs: DataDirs,
    retain: usize,
    /// Name and size of intact, synced snapshots.
    verified: HashSet<(SnapshotName, u64)>,
    gradual: Option<Gradual>,
}

/// See [`Purger::delete_gradually`].
struct Gradual {
    open_files: OpenFiles,
    is_urgent: Box<dyn Fn() -> bool + Send + Sync>,
}

impl fmt::Debug for Gradual {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Gradual").finish_non_exhaustive()
    }
}

/// Why a purge stopped. The directories remain consistent, and the purge can be repeated.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum PurgeError {
    /// An I/O operation failed.
    #[error(transparent)]
    Io(#[from] IoError),
    /// A snapshot could not be read for a reason other than corruption.
    #[error(transparent)]
    Snapshot(SnapshotError),
}

impl Purger {
    /// A purger that keeps `retain` snapshots, at least 3.
    pub fn new(dirs: DataDirs, retain: usize) -> Self {
        Purger { dirs, retain: retain.max(RETAIN_MIN), verified: HashSet::new(), gradual: None }
    }

    /// Frees the blocks of large files in steps, unless `is_urgent`. This applies to files that are created from now on
    /// and that no backup has open or linked. The directories must be on the real file system.
    pub(crate) fn delete_gradually(&mut self, is_urgent: impl Fn() -> bool + Send + Sync + 'static) {
        let gradual = |open_files| Gradual { open_files, is_urgent: Box::new(is_urgent) };
        self.gradual = OpenFiles::watch(self.dirs.distinct()).map(gradual);
    }

    /// Must be called regularly after [`Purger::delete_gradually`].
    pub(crate) fn track_open_files(&mut self) {
        if let Some(gradual) = &mut self.gradual {
            gradual.open_files.update();
        }
    }

    /// Deletes the snapshots and logs that the retained snapshots make obsolete, and returns their paths.
    /// With too few intact snapshots it deletes only `retired/`, which could otherwise fill the disk. Reads
    /// each retained snapshot once. Safe while the server writes; waits for recovery, truncation and snapshot
    /// installation.
    pub fn purge(&mut self) -> Result<Vec<PathBuf>, PurgeError> {
        self.purge_to(self.retain)
    }

    /// Like [`Purger::purge`], but retains this many snapshots, which may be as few as one.
    pub(crate) fn purge_to(&mut self, retain: usize) -> Result<Vec<PathBuf>, PurgeError> {
        // Do the slow verification before taking the lock; the later calls use the cached results.
        let guard = self.dirs.lock_files();
        // An installation that is under way may have left an empty snapshot.
        let snapshots = self.snapshots();
        drop(guard);
        let _ = snapshots.and_then(|snapshots| self.plan_among(snapshots, retain));
        let mut deleted = Vec::new();
        // An election may be waiting for the lock, so it is not held while a file shrinks.
        while let Some(file) = self.delete_up_to_large_file(retain, &mut deleted)? {
            let is_urgent = || self.gradual.as_ref().is_none_or(|gradual| (gradual.is_urgent)());
            let mut len = file.metadata().map_or(0, |metadata| metadata.len());
            while len > 0 && !is_urgent() {
                len = len.saturating_sub(SHRINK_STEP);
                // If this fails, closing the file frees the rest.
                let _ = paced(|| file.set_len(len));
            }
        }
        Ok(deleted)
    }

    /// The files that [`Purger::purge_to`] would delete.
    pub(crate) fn plan(&mut self, retain: usize) -> Result<Vec<PathBuf>, PurgeError> {
        self.plan_among(self.snapshots()?, retain)
    }

    fn plan_among(
        &mut self,
        snapshots: Vec<(SnapshotName, u64)>,
        retain: usize,
    ) -> Result<Vec<PathBuf>, PurgeError> {
        let kept = self.kept(snapshots, retain)?;
        let Some(&oldest) = kept.last() else { return Ok(Vec::new()) };
        let mut obsolete = retired_files(&self.dirs)?;
        if kept.len() == retain && !is_truncating(&self.dirs)? {
            obsolete.extend(self.obsolete(oldest)?);
        }
        Ok(obsolete)
    }

    /// Deletes obsolete files, and stops after one that can be shrunk in steps. Returns its only handle.
    fn delete_up_to_large_file(
        &mut self,
        retain: usize,
        deleted: &mut Vec<PathBuf>,
    ) -> Result<Option<File>, PurgeError> {
        let dirs = self.dirs.clone();
        let _guard = dirs.lock_files();
        let (fs, obsolete) = (dirs.fs(), self.plan(retain)?);
        if !obsolete.is_empty() {
            // Apache does not sync directory entries.
            fs.sync_dir(dirs.data()).at("sync", dirs.data())?;
        }
        for path in obsolete {
            let is_large = |file: &File| file.metadata().is_ok_and(|metadata| metadata.len() > SHRINK_STEP);
            let remove = || match &mut self.gradual {
                Some(gradual) => gradual.open_files.remove(&path).map(|file| file.filter(is_large)),
                None => fs.remove(&path).map(|()| None),
            };
            let large = paced(remove).at("remove", &path)?;
            tracing::info!("purged {}", path.display());
            deleted.push(path);
            if large.is_some() {
                // A power loss must not bring the file back with only a part of its content.
                dirs.distinct().try_for_each(|dir| fs.sync_dir(dir).at("sync", dir))?;
                return Ok(large);
            }
        }
        Ok(None)
    }

    /// The snapshots and their sizes, newest first.
    fn snapshots(&self) -> Result<Vec<(SnapshotName, u64)>, PurgeError> {
        let files = self.dirs.fs().list(self.dirs.data()).at("list", self.dirs.data())?;
        let mut snapshots: Vec<(SnapshotName, u64)> =
            files.iter().filter_map(|file| Some((SnapshotName::parse(&file.name)?, file.len))).collect();
        snapshots.sort_by_key(|(name, _)| std::cmp::Reverse(name.zxid));
        Ok(snapshots)
    }

    /// The zxids of the intact snapshots to retain, newest first.
    fn kept(
        &mut self,
        mut snapshots: Vec<(SnapshotName, u64)>,
        retain: usize,
    ) -> Result<Vec<Zxid>, PurgeError> {
        self.verified.retain(|known| snapshots.contains(known));
        // An empty snapshot without an older one stands for a history that was deleted to make room.
        snapshots.pop_if(|(_, bytes)| *bytes == 0);

        // A zxid counts once, even if it exists with several compressions.
        let mut kept: Vec<Zxid> = Vec::new();
        for known in snapshots {
            if kept.len() == retain {
                break;
            }
            if !kept.contains(&known.0.zxid) && self.is_intact(known)? {
                kept.push(known.0.zxid);
            }
        }
        Ok(kept)
    }

    fn is_intact(&mut self, known: (SnapshotName, u64)) -> Result<bool, PurgeError> {
        if self.verified.contains(&known) {
            return Ok(true);
        }
        let (fs, path) = (self.dirs.fs(), self.dirs.data().join(known.0.to_string()));
        match verify_snapshot(&**fs, &path, known.0.compression) {
            Ok(_) => {}
            Err(SnapshotError::Io(e)) if !is_unreadable(&e) => return Err(PurgeError::Io(e)),
            Err(e) => {
                tracing::warn!("corrupt snapshot does not count toward snapRetainCount: {e}");
                return Ok(false);
            }
        }
        // Apache does not sync its snapshots.
        fs.open(&path).and_then(|file| file.sync()).at("sync", &path)?;
        self.verified.insert(known);
        Ok(true)
    }

    /// Files to delete: snapshots before logs and oldest first, so that every remaining snapshot always has
    /// its logs.
    fn obsolete(&self, oldest_kept: Zxid) -> Result<Vec<PathBuf>, PurgeError> {
        let fs = &**self.dirs.fs();
        let mut paths = Vec::new();
        let dir = self.dirs.data();
        let files = fs.list(dir).at("list", dir)?;
        let mut snapshots: Vec<SnapshotName> =
            files.iter().filter_map(|file| SnapshotName::parse(&file.name)).collect();
        snapshots.sort_by_key(|name| name.zxid);
        let old = snapshots.iter().filter(|name| name.zxid < oldest_kept);
        paths.extend(old.map(|name| dir.join(name.to_string())));

        let dir = self.dirs.log();
        let files = fs.list(dir).at("list", dir)?;
        let mut logs: Vec<LogName> = files.iter().filter_map(|file| LogName::parse(&file.name)).collect();
        logs.sort();
        let needed = first_needed(fs, dir, &logs, oldest_kept)?;
        paths.extend(logs[..needed].iter().map(|name| dir.join(name.to_string())));
        Ok(paths)
    }
}

/// Runs an operation that frees blocks. If it was slow, lets the log catch up for as long.
fn paced<T>(operation: impl FnOnce() -> T) -> T {
    let started = Instant::now();
    let result = operation();
    let elapsed = started.elapsed();
    if elapsed > Duration::from_millis(1) {
        std::thread::sleep(elapsed.min(Duration::from_millis(100)));
    }
    result
}

#[cfg(all(test, target_os = "linux", not(feature = "portable")))]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

    use super::*;
    use crate::disk::storage::RealFs;
    use crate::engine::tree::Tree;

    #[test]
    fn a_large_file_is_shrunk_in_steps_unless_a_backup_refers_to_it() {
        let root = tempfile::tempdir().unwrap();
        let dirs = DataDirs::open(Arc::new(RealFs), root.path(), None, true).unwrap();
        let (mut purger, steps) = (Purger::new(dirs.clone(), 3), Arc::new(AtomicU64::new(0)));
        let counted = steps.clone();
        purger.delete_gradually(move || counted.fetch_add(1, Relaxed) == u64::MAX);
        let path = |number: u32| dirs.data().join(format!("snapshot.{number}"));
        (1..=3).for_each(|number| File::create(path(number)).unwrap().set_len(4 * SHRINK_STEP).unwrap());
        let (open, link) = (File::open(path(1)).unwrap(), root.path().join("link"));
        std::fs::hard_link(path(2), &link).unwrap();
        let mut tree = Tree::new(0);
        tree.set_last_zxid(Zxid(4));
        crate::disk::tree_file::write_tree(tree, &dirs).unwrap();

        assert_eq!(purger.purge_to(1).unwrap(), [1, 2, 3].map(path));
        assert_eq!(steps.load(Relaxed), 4);
        assert_eq!([open.metadata(), link.metadata()].map(|meta| meta.unwrap().len()), [4 * SHRINK_STEP; 2]);
    }
}
