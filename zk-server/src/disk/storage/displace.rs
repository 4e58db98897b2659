//! Makes room for a leader's snapshot that does not fit beside the history that it replaces.
//!
//! A member that is not in sync cannot take a snapshot of its own, so nothing else would ever free that space.

use zk_proto::Zxid;

use super::files::FileList;
use super::member::discard_history;
use super::{DataDirs, IoError, Purger};

/// For the small files of an installation, and the first records after it.
const SPARE_BYTES: u64 = 1 << 20;

/// Frees `bytes` for the snapshot at `zxid`: by a purge if that is enough, and otherwise by deleting the history. That stays
/// if the snapshot would not fit even then.
pub(crate) fn make_room_for_snapshot(dirs: &DataDirs, zxid: Zxid, bytes: u64) -> Result<(), IoError> {
    let space = || dirs.fs.space(dirs.data());
    let missing = || space().map_or(0, |space| (bytes + SPARE_BYTES).saturating_sub(space.free));
    if missing() > 0
        && let Err(error) = Purger::new(dirs.clone(), 1).purge_to(1)
    {
        tracing::error!(%error, "purge failed");
    }
    let missing = missing();
    // An empty `snapshot.0` is what an interrupted first start leaves.
    if missing == 0 || zxid == Zxid::ZERO {
        return Ok(());
    }
    let has_logs = space().map(|space| space.volume) == dirs.fs.space(dirs.log()).map(|space| space.volume);
    let files = FileList::scan(dirs)?.0.into_iter().filter(|(file, _)| has_logs || !file.is_log());
    if files.map(|(_, bytes)| bytes).sum::<u64>() >= missing {
        tracing::warn!(
            "deleting this server's history, because the leader's snapshot does not fit beside it"
        );
        discard_history(dirs, zxid)?;
    }
    Ok(())
}
