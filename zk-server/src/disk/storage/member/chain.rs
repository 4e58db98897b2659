//! Reads a range of transactions from the logs and proves that it has no gaps.
//!
//! Within an epoch, consecutive zxids are the proof. Across epochs they are not: the end of an epoch or whole
//! epochs may be missing, for example after Apache installed a leader's snapshot and kept its old logs
//! (ZOOKEEPER-2099). An epoch change therefore counts as a gap if it spans a snapshot or the corrupt end of a
//! file, contradicts `.zk-epoch-links`, or lies below the base (`.zk-base`).

use std::ops::ControlFlow;
use std::path::Path;

use bytes::Bytes;
use zk_proto::Zxid;

use crate::disk::storage::files::{DataFile, FileList};
use crate::disk::storage::log::read::{Head, LogReader};
use crate::disk::storage::log::{EpochLinks, LogIndex, first_needed};
use crate::disk::storage::record::follows;
use crate::disk::storage::{DataDirs, RecordHeader};
use crate::model::disk_error::Broken;
use crate::model::format::Proposal;

/// Commits may wait for the thread that reads a step. A step therefore ends after this many bytes of payload.
const STEP_BYTES: usize = 4 << 20;

/// A step fails rather than pass over more than this to reach its first record. That happens in the files of earlier runs.
const SKIPPED_BYTES_MAX: u64 = 32 << 20;

/// Reads the records after `from` up to and including `to`, with at most `bytes_max` bytes of payload. The
/// logs are trusted from `base` onward. With an `index`, it reads only one step of them.
pub(super) fn read_chain(
    dirs: &DataDirs,
    base: Zxid,
    from: Zxid,
    to: Zxid,
    bytes_max: usize,
    index: Option<&LogIndex>,
) -> Result<Vec<Proposal>, Broken> {
    if from < base {
        return Err(Broken::NotContained(from));
    }
    let (mut proposals, mut bytes) = (Vec::new(), 0);
    let (mut last, mut to) = (from, to);
    if from < to {
        last = walk_with(dirs, from, index, |header, payload| {
            if header.zxid > to {
                return ControlFlow::Break(());
            }
            bytes += payload.len();
            if bytes > bytes_max {
                return ControlFlow::Break(());
            }
            let payload = Bytes::copy_from_slice(payload);
            proposals.push(Proposal { zxid: header.zxid, payload });
            if index.is_some() && bytes >= STEP_BYTES {
                to = header.zxid;
            }
            if header.zxid == to { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        })?;
    }
    match last {
        _ if bytes > bytes_max => Err(Broken::TooLarge(bytes_max)),
        last if last == to => Ok(proposals),
        // `to` is not in this history.
        last if last > to => Err(Broken::NotContained(to)),
        last => Err(Broken::Ends(last)),
    }
}

/// Visits the records after `from` in order, checking for gaps, until `visit` breaks or the logs end. Returns
/// the last zxid visited, or `from` if there was none.
pub(crate) fn walk(
    dirs: &DataDirs,
    from: Zxid,
    visit: impl FnMut(&RecordHeader, &[u8]) -> ControlFlow<()>,
) -> Result<Zxid, Broken> {
    walk_with(dirs, from, None, visit)
}

fn walk_with(
    dirs: &DataDirs,
    from: Zxid,
    index: Option<&LogIndex>,
    mut visit: impl FnMut(&RecordHeader, &[u8]) -> ControlFlow<()>,
) -> Result<Zxid, Broken> {
    let fs = &*dirs.fs;
    let files = FileList::scan(dirs)?;
    let snapshots: Vec<Zxid> = files.snapshots().map(|name| name.zxid).collect();
    let mut logs: Vec<_> = files.logs().collect();
    logs.sort();
    let epochs = EpochLinks::read(fs, dirs.log())?;
    let mut links = Links { last: from, known: snapshots.contains(&from), clean: true, snapshots, epochs };
    let first = first_needed(fs, dirs.log(), &logs, from)?;
    for &name in &logs[first..] {
        let path = DataFile::Log(name).path(dirs);
        let mut log = LogReader::open(fs, &path)?;
        if log.head()? != Head::Good {
            links.clean = false;
            continue;
        }
        let start = index.and_then(|index| index.offset_before(from, &path)).unwrap_or(log.offset);
        log.offset = start;
        while let Ok(chunk) = log.next_chunk()? {
            for (header, _, payload) in chunk.iter().filter(|(header, ..)| header.zxid >= from) {
                if header.zxid == from {
                    links.known = true;
                    continue;
                }
                links.step(&path, header.zxid, payload)?;
                if visit(header, payload).is_break() {
                    return Ok(links.last);
                }
            }
            if index.is_some() && links.last == from && log.offset > start + SKIPPED_BYTES_MAX {
                return Err(Broken::TooFar(from));
            }
        }
        links.clean &= log.end_of_content(log.offset)? == log.offset;
    }
    if links.known { Ok(links.last) } else { Err(Broken::NotContained(from)) }
}

/// Checks that consecutive records have no gap.
struct Links {
    /// The record visited last, or where the walk began.
    last: Zxid,
    /// Whether `last` is known to be in this history.
    known: bool,
    /// Whether every file since `last` ended cleanly.
    clean: bool,
    snapshots: Vec<Zxid>,
    epochs: EpochLinks,
}

impl Links {
    fn step(&mut self, log: &Path, next: Zxid, payload: &[u8]) -> Result<(), Broken> {
        let same_epoch = self.last.next() == Some(next);
        if !self.known && !same_epoch {
            return Err(Broken::NotContained(self.last));
        }
        let between = |&snapshot: &Zxid| self.last < snapshot && snapshot < next;
        let new_epoch = self.clean
            && follows(self.last, next)
            && !self.snapshots.iter().any(between)
            && !self.epochs.proves_gap(self.last, next, payload)
            && self.epochs.proves_fork(self.last, next, payload).is_none();
        if !same_epoch && !new_epoch {
            return Err(Broken::Gap { log: log.to_owned(), last: self.last, found: next });
        }
        (self.last, self.known, self.clean) = (next, true, true);
        Ok(())
    }
}
