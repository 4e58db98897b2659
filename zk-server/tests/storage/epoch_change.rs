//! Transactions lost at the end of an epoch, where the next zxid does not reveal the gap.

use std::path::PathBuf;

use zk_proto::Zxid;
use zk_server::storage::member::{Broken, MemberStore};
use zk_server::storage::sim::SimDisk;
use zk_server::storage::{Fs, LogOptions, RecoveryError, TxnLog};

use crate::history::{History, assert_at, open, recover_from, write_snapshot};

const LINKS: &str = ".zk-epoch-links";
const MIDDLE_LOG: &str = "log.200000001";

/// Writes three epochs of `count` transactions, each in its own log.
fn three_epochs(count: u32, data: &[u8]) -> (SimDisk, History, MemberStore) {
    let disk = SimDisk::new();
    let dirs = open(&disk);
    let mut history = History::new();
    write_snapshot(&dirs, history.last()).unwrap();
    let store = MemberStore::open(&dirs, recover_from(&disk).unwrap().base, Zxid::ZERO).unwrap();
    let mut log = TxnLog::new(dirs.fs().clone(), dirs.log(), LogOptions::default(), Zxid::ZERO);
    for epoch in 1..=3 {
        for zxid in (1..=count).map(|counter| Zxid::new(epoch, counter)) {
            log.append(&[history.next_at(zxid, data)], zxid, zxid).unwrap();
        }
        log.roll().unwrap();
    }
    (disk, history, store)
}

fn path(disk: &SimDisk, name: &str) -> PathBuf {
    open(disk).log().join(name)
}

/// Neither recovery nor a learner's synchronization may use the history.
fn assert_gap(disk: &SimDisk, store: &MemberStore, context: &str) {
    let recovered = recover_from(disk).map(|recovered| recovered.last_zxid);
    assert!(matches!(recovered, Err(RecoveryError::Gap { .. })), "{context}: {recovered:?}");
    let diff = store.read_chain(Zxid::new(1, 1), Zxid::new(3, 1), usize::MAX);
    assert!(matches!(diff, Err(Broken::Gap { .. })), "{context}: {diff:?}");
}

#[test]
fn a_log_that_lost_its_end_is_a_gap() {
    let (disk, history, store) = three_epochs(3, b"data");
    assert_at(&recover_from(&disk).unwrap(), &history, "intact");
    let log = path(&disk, MIDDLE_LOG);
    let intact = disk.content(&log).unwrap();
    for end in 16..intact.len() {
        let mut content = intact[..end].to_vec();
        disk.put(&log, content.clone());
        assert_gap(&disk, &store, &format!("truncated at {end}"));
        content.resize(intact.len(), 0);
        disk.put(&log, content);
        assert_gap(&disk, &store, &format!("zeros from {end}"));
    }
}

#[test]
fn a_missing_epoch_is_a_gap() {
    let (disk, _, store) = three_epochs(3, b"data");
    disk.remove(&path(&disk, MIDDLE_LOG)).unwrap();
    assert_gap(&disk, &store, "log removed");
}

#[test]
fn a_snapshot_replaces_a_missing_epoch() {
    let (disk, history, _) = three_epochs(3, b"data");
    write_snapshot(&open(&disk), history.at(Zxid::new(2, 3))).unwrap();
    disk.remove(&path(&disk, MIDDLE_LOG)).unwrap();
    assert_eq!(recover_from(&disk).unwrap().last_zxid, Zxid::new(3, 3));
}

#[test]
fn foreign_corrupt_or_missing_links_are_ignored() {
    let (other, ..) = three_epochs(5, b"another ensemble");
    let (disk, ..) = three_epochs(3, b"data");
    let links = path(&disk, LINKS);
    for content in [other.content(&links).unwrap(), b"link".to_vec()] {
        disk.put(&links, content);
        assert_eq!(recover_from(&disk).unwrap().replayed, 9);
    }
    disk.remove(&links).unwrap();
    assert_eq!(recover_from(&disk).unwrap().replayed, 9);
}
