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
//! link adds no sync to a leader change: it is saved when the log is closed, or by the recovery after a crash. An installed
//! snapshot replaces all links with the leader's.

use std::fmt::Write as _;
use std::path::Path;

use zk_proto::Zxid;

use crate::disk::storage::files::{parse_zxid, read_small, remove_if_exists, replace, seal, unseal, value};
use crate::disk::storage::fs::{At, Fs};
use crate::disk::storage::{IoError, record};
use crate::model::epoch_gap::EpochGap;

const FILE: &str = ".zk-epoch-links";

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
#[derive(Debug, Default)]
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

    /// Durably adds links to the file in `dir`, unless it has them.
    pub(crate) fn add(fs: &dyn Fs, dir: &Path, new: &[EpochGap]) -> Result<(), IoError> {
        if new.is_empty() {
            return Ok(());
        }
        let EpochLinks(mut links) = Self::read(fs, dir)?;
        if new.iter().all(|link| links.contains(link)) {
            return Ok(());
        }
        links.retain(|old| new.iter().all(|link| link.first != old.first));
        links.extend(new);
        let mut text = String::new();
        for EpochGap { first, checksum, previous, time_ms } in &links[links.len().saturating_sub(LINKS_MAX)..]
        {
            let _ = writeln!(text, "link {:x} {checksum:x} {:x} {time_ms:x}", first.0, previous.0);
        }
        replace(fs, dir, FILE, &seal(text))
    }

    /// Removes the file from a directory whose history was reset or replaced.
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
        let describes_record =
            |link: &&EpochGap| link.first == next && link.checksum == record::checksum(payload);
        // A snapshot at the start of an epoch says nothing about the transaction before it.
        let is_transaction = |previous: &Zxid| previous.counter() > 0 || *previous == Zxid::ZERO;
        self.0.iter().find(describes_record).map(|link| link.previous).filter(is_transaction)
    }
}
