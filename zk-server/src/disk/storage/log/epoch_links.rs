//! `.zk-epoch-links` records which transaction precedes each log that starts a new epoch. Apache ignores it.
//!
//! Within an epoch, consecutive zxids prove that no transaction is missing. An epoch can end at any zxid, so
//! without this file, a log that lost its last records would look complete or merely torn.
//!
//! A transaction has the same predecessor in every history that contains it, so links stay valid after a
//! truncation or while Apache uses the directory. The checksum of the log's first record keeps a link from
//! applying to the files of another ensemble.

use std::fmt::Write as _;
use std::path::Path;

use zk_proto::Zxid;

use crate::disk::storage::files::{parse_zxid, read_small, remove_if_exists, replace, seal, unseal, value};
use crate::disk::storage::fs::{At, Fs};
use crate::disk::storage::{IoError, record};

const FILE: &str = ".zk-epoch-links";

/// The oldest links are dropped beyond this number.
const LINKS_MAX: usize = 1000;

/// One line of the file: `link <first> <checksum> <previous> <time>`, in hexadecimal. Releases before 0.1.3 omit and
/// ignore the time.
#[derive(Debug, Clone, Copy)]
pub(crate) struct EpochLink {
    /// The zxid of the log's first record.
    pub(crate) first: Zxid,
    /// That record's checksum.
    pub(crate) checksum: u32,
    /// The transaction before it.
    pub(crate) previous: Zxid,
    /// The record's timestamp, or 0 if it is unknown.
    pub(crate) time_ms: i64,
}

impl EpochLink {
    /// Durably adds this link to the file in `dir`.
    pub(super) fn save(self, fs: &dyn Fs, dir: &Path) -> Result<(), IoError> {
        let EpochLinks(mut links) = EpochLinks::read(fs, dir)?;
        links.retain(|link| link.first != self.first);
        links.push(self);
        let mut text = String::new();
        for EpochLink { first, checksum, previous, time_ms } in
            &links[links.len().saturating_sub(LINKS_MAX)..]
        {
            let _ = writeln!(text, "link {:x} {checksum:x} {:x} {time_ms:x}", first.0, previous.0);
        }
        replace(fs, dir, FILE, &seal(text))
    }

    fn parse(line: &str) -> Option<Self> {
        let mut fields = value(Some(line), "link")?.split(' ');
        Some(EpochLink {
            first: parse_zxid(fields.next()?)?,
            checksum: u32::from_str_radix(fields.next()?, 16).ok()?,
            previous: parse_zxid(fields.next()?)?,
            time_ms: u64::from_str_radix(fields.next().unwrap_or("0"), 16).ok()? as i64,
        })
    }
}

/// The links of a log directory, oldest first.
#[derive(Debug, Default)]
pub(crate) struct EpochLinks(Vec<EpochLink>);

impl EpochLinks {
    /// Reads the file in `dir`. A missing or corrupt file has no links.
    pub(crate) fn read(fs: &dyn Fs, dir: &Path) -> Result<Self, IoError> {
        let path = dir.join(FILE);
        let Some(content) = read_small(fs, &path)? else { return Ok(Self::default()) };
        let links: Option<Vec<_>> = unseal(&content).and_then(|lines| lines.map(EpochLink::parse).collect());
        if links.is_none() {
            tracing::warn!("ignoring corrupt file {}", path.display());
        }
        Ok(Self(links.unwrap_or_default()))
    }

    /// Removes the file from a directory without a history, where it has outlived a reset.
    pub(crate) fn remove(fs: &dyn Fs, dir: &Path) -> Result<(), IoError> {
        if remove_if_exists(fs, &dir.join(FILE))? {
            fs.sync_dir(dir).at("sync", dir)?;
        }
        Ok(())
    }

    /// The link of each epoch change.
    pub(crate) fn changes(&self) -> impl Iterator<Item = EpochLink> {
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
            |link: &&EpochLink| link.first == next && link.checksum == record::checksum(payload);
        self.0.iter().find(describes_record).map(|link| link.previous)
    }
}
