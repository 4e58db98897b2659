//! Proves from the files alone that the newest log will not grow, so that another process may delete it.
//!
//! In every release, an open log consists of whole blocks, and closing it cuts it after its last record. The sync watermark
//! shows that the log is not one of Apache's. There is no proof for a log that a crash left open, or whose last record
//! happens to end a block.

use std::path::Path;

use zk_proto::Zxid;

use super::SyncWatermark;
use super::read::{Head, LogReader};
use crate::disk::storage::fs::{BLOCK, Fs};
use crate::disk::storage::{IoError, LogName};

/// Caches the last result, because it takes reading the whole log.
#[derive(Debug, Default)]
pub(crate) struct ClosedLog(Option<(SyncWatermark, Option<Zxid>)>);

impl ClosedLog {
    /// The last zxid of the log `name`, if that is closed and intact.
    pub(crate) fn last_zxid(
        &mut self,
        fs: &dyn Fs,
        dir: &Path,
        name: LogName,
    ) -> Result<Option<Zxid>, IoError> {
        let log = LogReader::open(fs, &dir.join(name.to_string()))?;
        let is_closed = |mark: &SyncWatermark| {
            !log.size.is_multiple_of(BLOCK as u64)
                && mark.covers(name, log.size) == Some(log.size)
                && !mark.is_copy(&*log.file)
        };
        let Some(mark) = SyncWatermark::read(fs, dir)?.filter(is_closed) else { return Ok(None) };
        let last = match self.0 {
            Some((known, last)) if known == mark => last,
            _ => read_to_end(log)?,
        };
        self.0 = Some((mark, last));
        Ok(last)
    }
}

/// The zxid of the record that ends the file, if all records are intact.
fn read_to_end(mut log: LogReader) -> Result<Option<Zxid>, IoError> {
    let mut last = None;
    if log.head()? == Head::Good {
        while let Ok(chunk) = log.next_chunk()? {
            last = chunk.iter().last().map(|(header, ..)| header.zxid);
        }
    }
    Ok(last.filter(|_| log.offset == log.size))
}

#[cfg(test)]
mod tests {
    use std::io::IoSlice;
    use std::sync::Arc;

    use super::super::HEADER_LEN;
    use super::*;
    use crate::disk::storage::record::{FRAME_OVERHEAD, frame};
    use crate::disk::storage::sim::SimDisk;
    use crate::disk::storage::{DataDirs, LogOptions, Purger, TxnLog};
    use crate::engine::tree::Tree;

    /// A member's full volume, with an open, unpadded log of two records that end at `end`, and a snapshot at `snapshot`.
    fn history(end: usize, snapshot: Zxid) -> (SimDisk, DataDirs, TxnLog) {
        let disk = SimDisk::new();
        let dirs = DataDirs::open(Arc::new(disk.clone()), Path::new("/data"), None, true).unwrap();
        disk.create(&dirs.data().join("currentEpoch")).unwrap().write_at(&[IoSlice::new(b"1")], 0).unwrap();
        let mut log = TxnLog::new(dirs.fs().clone(), dirs.log(), LogOptions::default(), Zxid::ZERO);
        log.fill_ahead(false);
        for zxid in [Zxid(1), Zxid(2)] {
            let mut payload = vec![0; (end - HEADER_LEN as usize) / 2 - FRAME_OVERHEAD];
            // After the session and the cxid.
            payload[12..20].copy_from_slice(&zxid.0.to_be_bytes());
            let mut record = Vec::new();
            frame(&mut record, |out| out.extend(payload));
            log.append(&[record.into()], zxid, zxid).unwrap();
        }
        log.sync().unwrap();
        log.on_idle();
        let mut tree = Tree::new(0);
        tree.set_last_zxid(snapshot);
        crate::disk::tree_file::write_tree(tree, &dirs).unwrap();
        disk.set_capacity(1 << 30);
        disk.set_capacity((1 << 30) - disk.space(dirs.log()).unwrap().free);
        (disk, dirs, log)
    }

    fn purges_log(dirs: &DataDirs) -> bool {
        Purger::new(dirs.clone(), 1).purge_to(1).unwrap() == [dirs.log().join("log.1")]
    }

    #[test]
    fn the_newest_log_is_purged_only_if_it_is_closed_and_the_snapshot_covers_it() {
        for (end, snapshot, when_closed) in [(10_000, 2, true), (10_000, 1, false), (3 * BLOCK, 2, false)] {
            let (_, dirs, mut log) = history(end, Zxid(snapshot));
            assert!(!purges_log(&dirs), "an open log of {end} bytes");
            log.roll().unwrap();
            assert_eq!(purges_log(&dirs), when_closed, "{end} bytes, snapshot {snapshot}");
        }
    }

    #[test]
    fn the_newest_log_of_apache_or_of_a_standalone_server_is_not_purged() {
        for missing in [".zk-synced", "currentEpoch"] {
            let (disk, dirs, log) = history(10_000, Zxid(2));
            log.close().unwrap();
            disk.remove(&dirs.data().join(missing)).unwrap();
            assert!(!purges_log(&dirs), "{missing}");
        }
    }

    #[test]
    fn the_newest_log_is_not_purged_from_a_volume_with_room() {
        let (disk, dirs, log) = history(10_000, Zxid(2));
        log.close().unwrap();
        disk.set_capacity(1 << 20);
        assert!(!purges_log(&dirs));
    }

    #[test]
    fn a_damaged_newest_log_is_not_purged() {
        let (disk, dirs, log) = history(10_000, Zxid(1));
        log.close().unwrap();
        let file = disk.open_write(&dirs.log().join("log.1")).unwrap();
        file.write_at(&[IoSlice::new(b"damage")], 9000).unwrap();
        assert!(!purges_log(&dirs));
    }
}
