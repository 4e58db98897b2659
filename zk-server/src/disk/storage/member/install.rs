//! Atomically replaces the history with a snapshot from the leader.
//!
//! 1. Write and sync `.install-snapshot`, and the epoch links of its history.
//! 2. Record the installation and the replaced files in `.zk-base`. This is the commit point: recovery
//!    discards the snapshot before it, and completes the installation after it.
//! 3. Remove `.zk-durable`. Write the epoch to `currentEpoch.tmp`, in case Apache starts here after a crash.
//! 4. Move logs newer than the snapshot to `retired/`, newest first, and truncate the log that spans it.
//! 5. Rename the snapshot into place. Retire the other snapshots, then the other logs. The new epoch links replace theirs.
//! 6. Set the commit watermark, rename `currentEpoch.tmp`, and mark `.zk-base` as done.
//!
//! Each step is durable before the next. At any moment Apache would find the old history, a prefix of it, or
//! the new base.

use std::path::{Path, PathBuf};

use zk_proto::Zxid;

use super::base::{BaseFile, CommitWatermark};
use super::epochs::{publish_current, stage_current};
use super::truncate::end_of;
use crate::disk::storage::files::{DataFile, FileList, RETIRED_DIR, copy_if_room, remove_if_exists};
use crate::disk::storage::fs::At;
use crate::disk::storage::log::cut;
use crate::disk::storage::log::read::LogReader;
use crate::disk::storage::{Compression, DataDirs, DurableZxid, EpochLinks, IoError, SnapshotName};
use crate::model::format::Epoch;

/// The snapshot's name until it is installed. Apache ignores it.
pub(super) const INSTALL_FILE: &str = ".install-snapshot";

/// Installs the snapshot in [`INSTALL_FILE`], which holds the state at `zxid`.
pub(super) fn install(dirs: &DataDirs, zxid: Zxid, epoch: Epoch) -> Result<CommitWatermark, IoError> {
    let fs = &*dirs.fs;
    let new = installed_name(zxid);
    let replaced = FileList::scan(dirs)?.0.into_iter().filter(|&(file, _)| file != new);
    let replaced = FileList(replaced.collect());
    for dir in dirs.distinct() {
        let retired = dir.join(RETIRED_DIR);
        fs.create_dir_all(&retired).at("create", &retired)?;
        fs.sync_dir(dir).at("sync", dir)?;
    }
    let mut clashes = false;
    for file in replaced.files() {
        // Recovery compares this list with the directory, so the sizes must be durable, and `retired/` must
        // hold no older file of the same name.
        let path = file.path(dirs);
        fs.open_write(&path).and_then(|file| file.sync()).at("sync", &path)?;
        clashes |= remove_if_exists(fs, &file.retired_path(dirs))?;
    }
    if clashes {
        sync_retired(dirs)?;
    }
    let base = BaseFile { zxid, epoch, installing: Some(replaced) };
    base.write(dirs)?;
    execute(dirs, base)
}

/// Completes an interrupted installation, or discards it if it had not reached its commit point.
pub(super) fn finish_installation(dirs: &DataDirs) -> Result<(), IoError> {
    let snapshot = dirs.data().join(INSTALL_FILE);
    match BaseFile::read(dirs)? {
        Some(base) if base.installing.is_some() => {
            if is_still_valid(dirs, &base)? {
                tracing::warn!("recovery: finishing the installation of a snapshot at {}", base.zxid);
                execute(dirs, base)?;
                return Ok(());
            }
            tracing::warn!(
                "recovery: abandoning the interrupted snapshot installation at {}: the files have changed",
                base.zxid
            );
            BaseFile::remove(dirs)?;
        }
        _ => {}
    }
    if remove_if_exists(&*dirs.fs, &snapshot)? {
        dirs.fs.sync_dir(dirs.data()).at("sync", dirs.data())?;
    }
    Ok(())
}

pub(super) fn installed_name(zxid: Zxid) -> DataFile {
    DataFile::Snapshot(SnapshotName { zxid, compression: Compression::None })
}

/// Whether no server has run since the interruption: there are no new files, no retired file has been
/// recreated, and the snapshot exists under one of its two names.
fn is_still_valid(dirs: &DataDirs, base: &BaseFile) -> Result<bool, IoError> {
    let fs = &*dirs.fs;
    let new = installed_name(base.zxid);
    let Some(replaced) = &base.installing else { return Ok(false) };
    for entry @ (file, _) in FileList::scan(dirs)?.0 {
        let may_be_cut = file.is_log() && file.zxid() <= base.zxid;
        let known = match may_be_cut {
            true => replaced.files().any(|listed| listed == file),
            false => replaced.contains(&entry),
        };
        let retired = file.retired_path(dirs);
        if file != new && (!known || fs.exists(&retired).at("access", &retired)?) {
            return Ok(false);
        }
    }
    let there = |path: &Path| fs.exists(path).at("access", path);
    Ok(there(&dirs.data().join(INSTALL_FILE))? || there(&new.path(dirs))?)
}

fn execute(dirs: &DataDirs, base: BaseFile) -> Result<CommitWatermark, IoError> {
    let fs = &*dirs.fs;
    let BaseFile { zxid, epoch, installing } = base;
    let replaced = installing.unwrap_or_default();
    DurableZxid::withdraw(dirs, zxid)?;
    let epoch_is_new = stage_current(dirs, epoch)?;

    for log in replaced.files().filter(|file| file.is_log() && file.zxid() > zxid) {
        if retire(dirs, log)? {
            sync_retired(dirs)?;
        }
    }
    cut_straddling(dirs, zxid)?;

    let (received, path) = (dirs.data().join(INSTALL_FILE), installed_name(zxid).path(dirs));
    if fs.exists(&received).at("access", &received)? {
        fs.rename(&received, &path).at("rename to", &path)?;
        fs.sync_dir(dirs.data()).at("sync", dirs.data())?;
    }
    EpochLinks::publish_staged(fs, dirs.log())?;
    for logs in [false, true] {
        for file in replaced.files().filter(|file| file.is_log() == logs) {
            retire(dirs, file)?;
        }
        sync_retired(dirs)?;
    }

    // The snapshot of a leader that is not established yet may contain transactions that are never committed.
    let known = CommitWatermark::open(dirs, Zxid::ZERO, zxid)?.zxid();
    let mark = CommitWatermark::reset(dirs, known)?;
    if epoch_is_new {
        publish_current(dirs)?;
    }
    BaseFile { zxid, epoch, installing: None }.write(dirs)?;
    Ok(mark)
}

/// Moves a file to `retired/`. Returns whether it existed.
fn retire(dirs: &DataDirs, file: DataFile) -> Result<bool, IoError> {
    let (path, to) = (file.path(dirs), file.retired_path(dirs));
    let there = dirs.fs.exists(&path).at("access", &path)?;
    if there {
        dirs.fs.rename(&path, &to).at("rename to", &to)?;
    }
    Ok(there)
}

fn sync_retired(dirs: &DataDirs) -> Result<(), IoError> {
    for dir in dirs.distinct() {
        // Sync the destination first, so that a crash cannot lose the file.
        for dir in [&*dir.join(RETIRED_DIR), dir] {
            dirs.fs.sync_dir(dir).at("sync", dir)?;
        }
    }
    Ok(())
}

/// Truncates the log that spans `zxid`, after saving a copy of it if there is space.
fn cut_straddling(dirs: &DataDirs, zxid: Zxid) -> Result<(), IoError> {
    let Some(log) = FileList::scan(dirs)?.logs().find(|log| log.0 <= zxid) else { return Ok(()) };
    let (file, path, end) = end_of(dirs, log, zxid)?;
    let content_end = LogReader::open(&*dirs.fs, &path)?.end_of_content(end)?;
    if content_end == end {
        return Ok(());
    }
    let copy: PathBuf = dirs.log().join(RETIRED_DIR).join(format!("whole-{log}"));
    copy_if_room(&*dirs.fs, &*file, &path, 0..content_end, &copy)?;
    cut(&*dirs.fs, &*file, &path, end)
}
