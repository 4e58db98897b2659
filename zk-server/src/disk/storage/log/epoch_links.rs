//! `.zk-epoch-links` records the first transaction of each epoch, and the one before it. Apache ignores it.
//!
//! Within an epoch, consecutive zxids prove that no transaction is missing. An epoch can end at any zxid, so
//! without this file, a log that lost its last records would look complete or merely torn.
//!
//! A transaction has the same predecessor in every history that contains it, so links stay valid after a
//! truncation or while Apache uses the directory. The checksum of the epoch's first record keeps a link from
//! applying to the files of another ensemble. With its timestamp, it also tells the epoch from another of the same number.
//!
//! An epoch that starts a log is linked before that file is created. One that starts inside a log is evident from it, so its
//! link adds no sync to a leader change: it is saved after a snapshot, when the log is closed, or by the recovery after a crash. An installed
//! snapshot replaces all links with the leader's. If the data files were replaced, a link may be that of another
//! history. Recovery then clears its timestamp, unless it reads its record.

use std::fmt::Write as _;
use std::path::Path;

use zk_proto::Zxid;

use crate::disk::storage::files::{
    parse_zxid, read_small, remove_if_exists, replace, seal, unseal, value, write_synced,
};
use crate::disk::storage::fs::{At, Fs};
use crate::disk::storage::{IoError, is_full, record};
use crate::model::epoch_gap::EpochGap;

const FILE: &str = ".zk-epoch-links";
const STAGED: &str = ".tmp-epoch-links";

/// The oldest links are dropped beyond this number.
const LINKS_MAX: usize = 1000;

/// Parses `link <first> <checksum> <previous> <time>`, in hexadecimal. Releases before 0.1.3 omit and ignore the time.
fn parse(line: &str) -> Option<EpochGap> {
    let mut fields = value(Some(line), "link")?.split(' ');
    Some(EpochGap {
        first: parse_zxid(fields.next()?)?,
        checksum: u32::from_str_radix(fields.next()?, 16).ok()?,
        previous: parse_zxid(fields.next()?)?,
        time_ms: u64::from_str_radix(fields.next().unwrap_or("0"), 16).ok()? as i64,
    })
}

/// The links of a log directory, oldest first.
#[derive(Debug, Default, PartialEq)]
pub(crate) struct EpochLinks(Vec<EpochGap>);

impl EpochLinks {
    /// Reads the file in `dir`. A missing or corrupt file has no links.
    pub(crate) fn read(fs: &dyn Fs, dir: &Path) -> Result<Self, IoError> {
        let path = dir.join(FILE);
        let Some(content) = read_small(fs, &path)? else { return Ok(Self::default()) };
        let links: Option<Vec<_>> = unseal(&content).and_then(|lines| lines.map(parse).collect());
        if links.is_none() {
            tracing::warn!("ignoring corrupt file {}", path.display());
        }
        Ok(Self(links.unwrap_or_default()))
    }

    /// Durably adds links to the file in `dir`.
    pub(super) fn add(fs: &dyn Fs, dir: &Path, new: &[EpochGap]) -> Result<(), IoError> {
        replace(fs, dir, FILE, &Self::read(fs, dir)?.with(new).encode())
    }

    /// These links and the `new` ones, which take precedence.
    pub(crate) fn with(mut self, new: &[EpochGap]) -> Self {
        for link in new {
            match self.0.iter_mut().find(|old| old.first == link.first) {
                Some(old) => *old = *link,
                None => self.0.push(*link),
            }
        }
        self
    }

    /// Clears the times of the links after `zxid`. They still apply to the records with their checksums, but are not told to other servers.
    pub(crate) fn unverified_after(mut self, zxid: Zxid) -> Self {
        self.0.iter_mut().filter(|link| link.first > zxid).for_each(|link| link.time_ms = 0);
        self
    }

    /// Durably replaces the file in `dir`, if it has other links and there is room. Returns whether it has these.
    pub(crate) fn save_if_room(&self, fs: &dyn Fs, dir: &Path) -> Result<bool, IoError> {
        if Self::read(fs, dir)? == *self {
            return Ok(true);
        }
        let has_room = self.stage_if_room(fs, dir, |fs| Self::publish_staged(fs, dir))?;
        if has_room {
            fs.sync_dir(dir).at("sync", dir)?;
        }
        Ok(has_room)
    }

    /// Writes the links of a snapshot that is about to be installed; if it never is, recovery removes them. Without room for
    /// them, the present ones are removed instead.
    pub(crate) fn stage(&self, fs: &dyn Fs, dir: &Path) -> Result<(), IoError> {
        if self.stage_if_room(fs, dir, |_| Ok(()))? { Ok(()) } else { Self::remove(fs, dir) }
    }

    /// Writes the staged file, and then calls `finish`. Neither waits for space, because the server may be about to free some.
    fn stage_if_room(
        &self,
        fs: &dyn Fs,
        dir: &Path,
        finish: impl FnOnce(&dyn Fs) -> Result<(), IoError>,
    ) -> Result<bool, IoError> {
        let (fs, path) = (fs.without_waiting().unwrap_or(fs), dir.join(STAGED));
        match write_synced(fs, &path, &self.encode()).and_then(|()| finish(fs)) {
            Err(error) if is_full(&error) => {
                tracing::warn!("an epoch number that is used again may go undetected: {error}");
                remove_if_exists(fs, &path).map(|_| false)
            }
            result => result.map(|()| true),
        }
    }

    /// Replaces the file with the staged one, if that exists. The caller syncs `dir`.
    pub(in super::super) fn publish_staged(fs: &dyn Fs, dir: &Path) -> Result<(), IoError> {
        let (staged, path) = (dir.join(STAGED), dir.join(FILE));
        if fs.exists(&staged).at("access", &staged)? {
            fs.rename(&staged, &path).at("rename to", &path)?;
        }
        Ok(())
    }

    fn encode(&self) -> Vec<u8> {
        let mut text = String::new();
        for EpochGap { first, checksum, previous, time_ms } in
            &self.0[self.0.len().saturating_sub(LINKS_MAX)..]
        {
            let _ = writeln!(text, "link {:x} {checksum:x} {:x} {time_ms:x}", first.0, previous.0);
        }
        seal(text)
    }

    /// Removes the file from a directory whose history it does not describe.
    pub(crate) fn remove(fs: &dyn Fs, dir: &Path) -> Result<(), IoError> {
        if remove_if_exists(fs, &dir.join(FILE))? {
            fs.sync_dir(dir).at("sync", dir)?;
        }
        Ok(())
    }

    /// The link of each epoch change.
    pub(crate) fn changes(&self) -> impl Iterator<Item = EpochGap> {
        self.0.iter().copied()
    }

    /// Whether transactions are known to lie between `last` and the record with zxid `next` and `payload`.
    pub(crate) fn proves_gap(&self, last: Zxid, next: Zxid, payload: &[u8]) -> bool {
        self.predecessor(last, next, payload).is_some_and(|previous| last < previous)
    }

    /// The record's true predecessor, if `last` is a later transaction and thus was never committed.
    pub(crate) fn proves_fork(&self, last: Zxid, next: Zxid, payload: &[u8]) -> Option<Zxid> {
        // Counter 0 marks the start of an epoch and is not a transaction.
        self.predecessor(last, next, payload).filter(|&previous| previous < last && last.counter() > 0)
    }

    fn predecessor(&self, last: Zxid, next: Zxid, payload: &[u8]) -> Option<Zxid> {
        if last.epoch() >= next.epoch() {
            return None;
        }
        // A snapshot at the start of an epoch says nothing about the transaction before it.
        let is_transaction = |previous: &Zxid| previous.counter() > 0 || *previous == Zxid::ZERO;
        self.of_record(next, payload).map(|link| link.previous).filter(is_transaction)
    }

    /// The link of the epoch that this record begins.
    pub(crate) fn of_record(&self, zxid: Zxid, payload: &[u8]) -> Option<EpochGap> {
        self.changes().find(|link| link.first == zxid && link.checksum == record::checksum(payload))
    }
}
