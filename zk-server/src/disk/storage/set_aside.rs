//! Saves a copy of a history that a leader is about to replace.

use std::io;
use std::path::{Path, PathBuf};

use zk_proto::Zxid;

use crate::disk::storage::dirs::create_durably;
use crate::disk::storage::displace::{SPARE_BYTES, displaceable_bytes, missing_bytes, purge_for};
use crate::disk::storage::files::{DataFile, FileList, copy_range, remove_if_exists, replace};
use crate::disk::storage::fs::At;
use crate::disk::storage::log::first_needed;
use crate::disk::storage::{DataDirs, IoError, VERSION_DIR, verify_snapshot};

/// Written last: a directory without it is an interrupted copy.
const README: &str = "README";
const README_TEXT: &str = "zk-server saved this data directory before a leader replaced its history.\n\
    It may hold acknowledged writes that the ensemble lacks, and is never deleted automatically.\n\
    To recover them: zk backup FILE --offline --data-dir THIS_DIRECTORY, then zk restore on every member.\n\
    That discards all later writes, so first see docs/operating/recovery.md#possible-data-loss\n";

/// Bytes that are compared at a time.
const CHUNK_BYTES: usize = 256 << 10;

/// What must fit beside the copy.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Replacement {
    /// The size of the leader's snapshot; 0 for a truncation.
    pub(crate) bytes: u64,
    /// Whether files may be deleted to make room.
    pub(crate) purges: bool,
}

/// Durably copies the newest intact snapshot and the logs after it to a new data directory inside dataDir, which
/// purge never touches. `last` is the last zxid of the closed log. Returns
/// the directory.
pub(crate) fn set_aside(dirs: &DataDirs, last: Zxid, replacement: Replacement) -> Result<PathBuf, IoError> {
    let fs = &*dirs.fs;
    let name = |number: u32| dirs.data().with_file_name(format!("set-aside-{:x}-{number}", last.0));
    let mut number = 1;
    while fs.exists(&name(number).join(README)).at("access", &name(number))? {
        // The server was stopped between the copy and the replacement.
        if has_needed_files(dirs, &name(number).join(VERSION_DIR))? {
            return Ok(name(number));
        }
        number += 1;
    }
    let root = name(number);
    let target = root.join(VERSION_DIR);
    if fs.exists(&target).at("access", &target)? {
        for interrupted in fs.list(&target).at("list", &target)? {
            remove_if_exists(fs, &target.join(interrupted.name))?;
        }
    }
    await_room(dirs, replacement)?;

    let _guard = dirs.lock_files();
    create_durably(fs, &target)?;
    for (file, _) in needed_files(dirs)?.0 {
        let path = file.path(dirs);
        let source = fs.open(&path).at("open", &path)?;
        copy_range(fs, &*source, &path, 0..source.size().at("read", &path)?, &target.join(file.to_string()))?;
    }
    replace(fs, &root, README, README_TEXT.as_bytes())?;
    Ok(root)
}

/// The newest intact snapshot and the logs after it.
fn needed_files(dirs: &DataDirs) -> Result<FileList, IoError> {
    let fs = &*dirs.fs;
    let mut files = FileList::scan(dirs)?;
    let snapshot = files
        .snapshots()
        .find(|&name| verify_snapshot(fs, &DataFile::Snapshot(name).path(dirs), name.compression).is_ok());
    let mut logs: Vec<_> = files.logs().collect();
    logs.sort();
    let first = first_needed(fs, dirs.log(), &logs, snapshot.map_or(Zxid::ZERO, |name| name.zxid))?;
    files.0.retain(|(file, _)| match file {
        DataFile::Log(log) => logs[first..].contains(log),
        DataFile::Snapshot(name) => Some(*name) == snapshot,
    });
    Ok(files)
}

/// Whether a directory has the same bytes as a new copy would.
fn has_needed_files(dirs: &DataDirs, target: &Path) -> Result<bool, IoError> {
    let (fs, _guard) = (&*dirs.fs, dirs.lock_files());
    let are_equal = |one: &Path, other: &Path| {
        let (one, other, mut offset) = (fs.open(one)?, fs.open(other)?, 0);
        let (mut expected, mut found) = (vec![0; CHUNK_BYTES], vec![0; CHUNK_BYTES]);
        loop {
            let (len, found_len) =
                (one.read_full_at(&mut expected, offset)?, other.read_full_at(&mut found, offset)?);
            if expected[..len] != found[..found_len] || len == 0 {
                return io::Result::Ok(len + found_len == 0);
            }
            offset += len as u64;
        }
    };
    let is_copied =
        |file: &DataFile| are_equal(&file.path(dirs), &target.join(file.to_string())).unwrap_or(false);
    Ok(needed_files(dirs)?.0.iter().all(|(file, _)| is_copied(file)))
}

/// Waits until the copy and the replacement fit. Nothing may delete a copy, so one that filled the volume would also
/// prevent the next start.
fn await_room(dirs: &DataDirs, replacement: Replacement) -> Result<(), IoError> {
    let guard = dirs.lock_files();
    let mut bytes = needed_files(dirs)?.0.iter().map(|(_, bytes)| bytes).sum::<u64>() + SPARE_BYTES;
    drop(guard);
    let mut displaceable = 0;
    if replacement.purges {
        purge_for(dirs, bytes + replacement.bytes);
        displaceable = displaceable_bytes(dirs)?;
    }
    bytes += replacement.bytes.saturating_sub(displaceable);
    let check = || match missing_bytes(dirs, bytes) {
        0 => Ok(()),
        missing => {
            Err(io::Error::new(io::ErrorKind::StorageFull, format!("{missing} more bytes are needed")))
        }
    };
    let report = |error: &io::Error| {
        tracing::error!(
            %error,
            "possible data loss: the leader may lack this server's data, and there is no room to set a copy aside. Do not wipe \
             this server, which may have the only copy; see docs/operating/recovery.md#possible-data-loss"
        );
    };
    let result = dirs.patience.as_ref().map_or_else(check, |patience| {
        patience.retry_with(check, &patience.activity.copy_awaits_room, report)
    });
    result.at("copy the history in", dirs.data())
}
