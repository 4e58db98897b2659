//! Makes room for a snapshot of the leader's data that does not fit beside the history that it replaces.
//!
//! A member that is not in sync cannot take a snapshot of its own, so nothing else would ever free that space.

use std::path::Path;

use zk_proto::Zxid;

use super::files::{FileList, RETIRED_DIR, remove_if_exists, retired_files};
use super::fs::At;
use super::member::discard_history;
use super::{DataDirs, IoError, Purger};

/// For the small files of an installation, and the first records after it.
pub(crate) const SPARE_BYTES: u64 = 1 << 20;

/// For what a member logs until a purge has verified the snapshot that it has installed.
const LOG_BYTES: u64 = 8 << 20;

/// Frees `bytes` for the snapshot at `zxid`: by a purge if that is enough, and otherwise by deleting the history. That stays
/// if the snapshot would not fit even then.
pub(crate) fn make_room_for_snapshot(dirs: &DataDirs, zxid: Zxid, bytes: u64) -> Result<(), IoError> {
    purge_for(dirs, bytes);
    let missing = missing_bytes(dirs, bytes);
    // An empty `snapshot.0` is what an interrupted first start leaves.
    if missing == 0 || zxid == Zxid::ZERO {
        return Ok(());
    }
    if displaceable_bytes(dirs)? >= missing {
        tracing::warn!(
            "deleting this server's history, because the snapshot that replaces it does not fit beside it"
        );
        discard_history(dirs, zxid)?;
    }
    Ok(())
}

/// Deletes the history that an installed snapshot of `bytes` has replaced, if the log or the next snapshot needs its space.
/// A purge would first read the snapshot, and the log could fill the volume meanwhile.
pub(crate) fn make_room_for_log(dirs: &DataDirs, bytes: u64) -> Result<(), IoError> {
    let lacks = |dir: &Path, bytes| dirs.fs.space(dir).is_some_and(|space| space.free < bytes + LOG_BYTES);
    if lacks(dirs.data(), bytes) || lacks(dirs.log(), 0) {
        let _guard = dirs.lock_files();
        for path in retired_files(dirs)? {
            remove_if_exists(&*dirs.fs, &path)?;
            tracing::info!("purged {}", path.display());
        }
    }
    Ok(())
}

/// What `dataDir` lacks for this many bytes and [`SPARE_BYTES`].
pub(super) fn missing_bytes(dirs: &DataDirs, bytes: u64) -> u64 {
    dirs.fs.space(dirs.data()).map_or(0, |space| (bytes + SPARE_BYTES).saturating_sub(space.free))
}

/// Purges down to one snapshot if `dataDir` lacks the space for `bytes`.
pub(super) fn purge_for(dirs: &DataDirs, bytes: u64) {
    if missing_bytes(dirs, bytes) > 0
        && let Err(error) = Purger::new(dirs.clone(), 1).purge_to(1)
    {
        tracing::error!(%error, "purge failed");
    }
}

/// The most that [`make_room_for_snapshot`] can free.
pub(crate) fn displaceable_bytes(dirs: &DataDirs) -> Result<u64, IoError> {
    let fs = &*dirs.fs;
    let volume = |dir: &Path| fs.space(dir).map(|space| space.volume);
    let is_on_volume = |dir: &Path| volume(dir) == volume(dirs.data());
    let has_logs = is_on_volume(dirs.log());
    let files = FileList::scan(dirs)?.0.into_iter().filter(|(file, _)| has_logs || !file.is_log());
    let mut files: Vec<_> = files.map(|(file, len)| (file.path(dirs), len)).collect();
    for retired in dirs.distinct().filter(|dir| is_on_volume(dir)).map(|dir| dir.join(RETIRED_DIR)) {
        if fs.exists(&retired).at("access", &retired)? {
            let listed = fs.list(&retired).at("list", &retired)?;
            files.extend(listed.into_iter().map(|file| (retired.join(file.name), file.len)));
        }
    }
    Ok(files.iter().map(|(path, len)| fs.freed_by_removing(path).unwrap_or(*len)).sum())
}

#[cfg(all(test, unix))]
mod tests {
    use std::fs::File;
    use std::sync::Arc;

    use super::*;
    use crate::disk::storage::RealFs;

    #[test]
    fn holes_and_files_that_a_backup_has_linked_free_no_space() {
        let root = tempfile::tempdir().unwrap();
        let dirs = DataDirs::open(Arc::new(RealFs), root.path(), None, true).unwrap();
        let snapshot = dirs.data().join("snapshot.1");
        let noise =
            (0..1 << 17).flat_map(|number: u64| number.wrapping_mul(0x9e37_79b9_7f4a_7c15).to_le_bytes());
        std::fs::write(&snapshot, noise.collect::<Vec<u8>>()).unwrap();
        File::open(&snapshot).unwrap().sync_all().unwrap();
        File::create(dirs.log().join("log.2")).unwrap().set_len(64 << 20).unwrap();
        assert!((1 << 19..2 << 20).contains(&displaceable_bytes(&dirs).unwrap()));
        std::fs::hard_link(&snapshot, root.path().join("backup")).unwrap();
        assert!(displaceable_bytes(&dirs).unwrap() < 1 << 16);
    }
}
