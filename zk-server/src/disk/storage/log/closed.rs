//! Proves that a log ends at a snapshot and will not grow, so that a purge may delete it.
//!
//! The server knows that of its latest logs. It must not read them, because its disk may be slow and about to fill up. Another
//! process has only the files.
//!
//! No server appends to a log once a later one has a record. For the newest log, the proof is its size: in every release, an
//! open log consists of whole blocks, and closing it cuts it after its last record. The sync watermark shows that the log is
//! not one of Apache's. There is no proof for a newest log that a crash left open, or whose last record happens to end a block.

use zk_proto::Zxid;

use super::SyncWatermark;
use super::read::{Head, LogReader, first_needed};
use crate::disk::storage::fs::BLOCK;
use crate::disk::storage::{DataDirs, IoError, LogName};

/// Why a log will not grow.
#[derive(Debug, Clone, Copy, PartialEq)]
enum Proof {
    /// This log is followed by one of a later epoch.
    Successor(LogName),
    Watermark(SyncWatermark),
}

/// Caches the last result, because it takes reading the whole log.
#[derive(Debug, Default)]
pub(crate) struct ClosedLog(Option<(Proof, Option<Zxid>)>);

impl ClosedLog {
    /// Whether the first of `logs` is closed, and has no record after `zxid`. They ascend from the
    /// [`first_needed`] after `zxid`.
    pub(crate) fn ends_at(&mut self, dirs: &DataDirs, logs: &[LogName], zxid: Zxid) -> Result<bool, IoError> {
        let Some((&name, &newest)) = logs.first().zip(logs.last()) else { return Ok(false) };
        // No later log is closed, so this one is either open or ends there.
        if let Some(end) =
            dirs.end_of_closed_logs().filter(|end| logs[1..].iter().all(|later| later.0 > *end))
        {
            return Ok(name.0 <= end && end <= zxid);
        }
        let (fs, dir) = (&**dirs.fs(), dirs.log());
        let log = LogReader::open(fs, &dir.join(name.to_string()))?;
        let is_closed = |mark: &SyncWatermark| {
            !log.size.is_multiple_of(BLOCK as u64)
                && mark.covers(name, log.size) == Some(log.size)
                && !mark.is_copy(&*log.file)
        };
        // Within an epoch, the name of the next log has already shown where this one ends.
        let proof = if first_needed(fs, dir, logs, newest.0)? > 0 {
            (logs[1].0.epoch() > zxid.epoch()).then_some(Proof::Successor(name))
        } else {
            SyncWatermark::read(fs, dir)?.filter(is_closed).map(Proof::Watermark)
        };
        let Some(proof) = proof else { return Ok(false) };
        let last = match self.0 {
            Some((known, last)) if known == proof => last,
            _ => read_to_end(log, proof)?,
        };
        self.0 = Some((proof, last));
        Ok(last == Some(zxid))
    }
}

/// The zxid of the last record, if all records are intact.
fn read_to_end(mut log: LogReader, proof: Proof) -> Result<Option<Zxid>, IoError> {
    let mut last = None;
    if log.head()? == Head::Good {
        while let Ok(chunk) = log.next_chunk()? {
            last = chunk.iter().last().map(|(header, ..)| header.zxid);
        }
    }
    let end = match proof {
        // A crash may have left its padding.
        Proof::Successor(_) => log.end_of_content(log.offset)?,
        Proof::Watermark(_) => log.size,
    };
    Ok(last.filter(|_| log.offset == end))
}

#[cfg(test)]
mod tests {
    use std::io::IoSlice;
    use std::path::Path;
    use std::sync::Arc;

    use super::super::HEADER_LEN;
    use super::*;
    use crate::disk::storage::record::{FRAME_OVERHEAD, frame};
    use crate::disk::storage::sim::SimDisk;
    use crate::disk::storage::{Fs, LogOptions, Purger, TxnLog};
    use crate::engine::tree::Tree;

    fn append(log: &mut TxnLog, zxid: Zxid, bytes: usize) {
        let mut payload = vec![0; bytes - FRAME_OVERHEAD];
        // After the session and the cxid.
        payload[12..20].copy_from_slice(&zxid.0.to_be_bytes());
        let mut record = Vec::new();
        frame(&mut record, |out| out.extend(payload));
        log.append(&[record.into()], zxid, zxid).unwrap();
        log.sync().unwrap();
    }

    /// A member's full volume, with an open, unpadded log of two records that end at `end`, and a snapshot at `snapshot`.
    fn history(end: usize, snapshot: Zxid) -> (SimDisk, DataDirs, TxnLog) {
        let disk = SimDisk::new();
        let dirs = DataDirs::open(Arc::new(disk.clone()), Path::new("/data"), None, true).unwrap();
        disk.create(&dirs.data().join("currentEpoch")).unwrap().write_at(&[IoSlice::new(b"1")], 0).unwrap();
        let mut log = TxnLog::new(dirs.fs().clone(), dirs.log(), LogOptions::default(), Zxid::ZERO);
        log.fill_ahead(false);
        for zxid in [Zxid(1), Zxid(2)] {
            append(&mut log, zxid, (end - HEADER_LEN as usize) / 2);
        }
        log.on_idle();
        let mut tree = Tree::new(0);
        tree.set_last_zxid(snapshot);
        crate::disk::tree_file::write_tree(tree, &dirs).unwrap();
        fill(&disk, &dirs);
        (disk, dirs, log)
    }

    fn fill(disk: &SimDisk, dirs: &DataDirs) {
        disk.set_capacity(1 << 30);
        disk.set_capacity((1 << 30) - disk.space(dirs.log()).unwrap().free);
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
    fn the_last_log_of_an_epoch_is_purged_if_the_snapshot_covers_it() {
        for (snapshot, is_closed, is_purged) in [(2, true, true), (2, false, true), (1, true, false)] {
            let (disk, dirs, mut log) = history(10_000, Zxid(snapshot));
            disk.set_capacity(1 << 30);
            if is_closed {
                log.roll().unwrap();
            }
            let mut next = TxnLog::new(dirs.fs().clone(), dirs.log(), LogOptions::default(), Zxid(2));
            append(&mut next, Zxid(0x1_0000_0001), 100);
            fill(&disk, &dirs);
            assert_eq!(purges_log(&dirs), is_purged, "snapshot {snapshot}, closed {is_closed}");
        }
    }

    #[test]
    fn the_server_itself_purges_a_closed_log_without_reading_it() {
        for (snapshot, is_purged) in [(2, true), (1, false)] {
            // A crash has left it open.
            let (disk, dirs, _) = history(10_000, Zxid(snapshot));
            // Only a purge that reads it notices this.
            disk.damage(&dirs.log().join("log.1"), |bytes| bytes[9000] ^= 1).unwrap();
            drop(TxnLog::in_dirs(&dirs, LogOptions::default(), Zxid(2)));
            assert!(!purges_log(&dirs), "the history may have changed since");
            let _log = TxnLog::in_dirs(&dirs, LogOptions::default(), Zxid(2));
            assert_eq!(purges_log(&dirs), is_purged, "snapshot {snapshot}");
        }
    }

    #[test]
    fn the_server_itself_purges_its_newest_log_only_after_a_roll() {
        let (disk, dirs, _) = history(10_000, Zxid(3));
        disk.set_capacity(1 << 30);
        let options = LogOptions { force_sync: false, ..LogOptions::default() };
        let mut log = TxnLog::in_dirs(&dirs, options, Zxid(2));
        append(&mut log, Zxid(3), 20_000);
        fill(&disk, &dirs);
        assert!(purges_log(&dirs));
        log.roll().unwrap();
        fill(&disk, &dirs);
        assert_eq!(Purger::new(dirs.clone(), 1).purge_to(1).unwrap(), [dirs.log().join("log.3")]);
    }

    #[test]
    fn a_later_log_without_records_does_not_prove_that_a_log_is_closed() {
        let (disk, dirs, _log) = history(10_000, Zxid(2));
        disk.set_capacity(1 << 30);
        disk.create(&dirs.log().join("log.100000001")).unwrap();
        fill(&disk, &dirs);
        assert!(!purges_log(&dirs));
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
