//! Storage specific to ensemble members: epochs, log truncation and snapshot installation.
//!
//! | file in `version-2` | content |
//! |---|---|
//! | `acceptedEpoch`, `currentEpoch` | Apache's format, plus a checksum |
//! | `.zk-base` | the zxid from which the logs have no gaps; the state of an installation |
//! | `.zk-committed` | a lower bound on the last committed zxid |
//! | `truncate.<zxid>` | a truncation in progress |
//! | `.install-snapshot` | a leader's snapshot that is not yet installed |
//! | `retired/` | files replaced by an installed snapshot, until the next purge |
//!
//! Apache ignores all but the epoch files. [`recover`](super::recover) first completes any operation in
//! progress, even on a standalone server, because a directory can be used in either mode.

mod base;
mod chain;
mod discard;
mod epochs;
mod install;
mod truncate;

use zk_proto::{Acl, Zxid};

use super::snapshot::SnapshotWriter;
use super::{Base, DataDirs, DurableZxid, IoError, SnapshotError, TxnLog, record};
use crate::model::format::{Epoch, Epochs, Proposal};
use base::BaseFile;
pub(crate) use base::CommitWatermark;
pub(crate) use chain::walk;
pub(crate) use discard::discard_history;
pub use epochs::EpochError;
use epochs::EpochFiles;
pub(crate) use epochs::check_epochs;
pub use truncate::TruncateError;
pub(super) use truncate::is_truncating;

pub use crate::model::disk_error::{Broken, CannotTruncate};

/// A member's persistent state, other than its open log.
///
/// Every method blocks until its effect is durable, except [`MemberStore::note_committed`]. An [`IoError`] is
/// fatal, as for [`TxnLog`]: the process must exit, and the next start recovers a consistent state.
///
/// Truncation and installation need exclusive access to the directories: close or drop the log first, reopen
/// it afterwards, and write no snapshot meanwhile. A [`Purger`](super::Purger) waits automatically.
#[derive(Debug)]
pub struct MemberStore {
    dirs: DataDirs,
    epochs: EpochFiles,
    base: Zxid,
    mark: CommitWatermark,
}

impl MemberStore {
    /// Opens the store after recovery, given [`Recovered::base`](super::Recovered::base) and
    /// [`Recovered::last_zxid`](super::Recovered::last_zxid).
    pub fn open(dirs: &DataDirs, base: Base, last: Zxid) -> Result<Self, EpochError> {
        let epochs = EpochFiles::open(dirs, Some(last))?;
        let base = match BaseFile::read(dirs)? {
            Some(known) if known.installing.is_none() && known.zxid <= last => known.zxid,
            // First start as a member, or the files were replaced since. Only the history from the loaded
            // snapshot onward is known to have no gaps.
            _ => {
                let zxid = base.zxid();
                BaseFile { zxid, epoch: epochs.epochs().current, installing: None }.write(dirs)?;
                zxid
            }
        };
        let mark = CommitWatermark::open(dirs, base, last)?;
        Ok(MemberStore { dirs: dirs.clone(), epochs, base, mark })
    }

    /// Opens the store of a member whose history cannot be recovered. The accepted epoch still applies. Only
    /// [`MemberStore::install`] may change the history, and until then the member must neither vote for
    /// itself nor count toward a quorum.
    pub fn open_without_history(dirs: &DataDirs) -> Result<Self, EpochError> {
        DurableZxid::sync(dirs)?;
        let epochs = EpochFiles::open(dirs, None)?;
        // No part of the logs can be trusted.
        let base = Zxid(i64::MAX);
        let mark = CommitWatermark::open(dirs, Zxid::ZERO, Zxid(i64::MAX))?;
        Ok(MemberStore { dirs: dirs.clone(), epochs, base, mark })
    }

    /// The epochs on disk.
    pub fn epochs(&self) -> Epochs {
        self.epochs.epochs()
    }

    /// The oldest zxid from which [`MemberStore::read_chain`] can start.
    pub fn base(&self) -> Zxid {
        self.base
    }

    /// The highest zxid known to be committed.
    pub fn committed(&self) -> Zxid {
        self.mark.zxid()
    }

    /// Records that the log is committed up to `zxid`, which must be durable. Ignores lower values than
    /// before. Costs one small unsynced write: call it periodically, not for each transaction.
    pub fn note_committed(&mut self, zxid: Zxid) -> Result<(), IoError> {
        self.mark.raise(&self.dirs, zxid)
    }

    /// Persists the accepted epoch, the promise to reject leaders of earlier epochs.
    ///
    /// Panics when a later one was accepted.
    pub fn write_accepted(&mut self, epoch: Epoch) -> Result<(), IoError> {
        self.epochs.write_accepted(epoch)
    }

    /// Appends the transactions received during synchronization, if any, syncs the log, and then persists
    /// `epoch` as the current epoch.
    ///
    /// Panics when the transactions do not follow the log's last one, or the epoch was not accepted.
    pub fn commit_sync(
        &mut self,
        log: &mut TxnLog,
        staged: &[Proposal],
        epoch: Epoch,
    ) -> Result<(), IoError> {
        if staged.last().is_some_and(|txn| Epoch::of(txn.zxid) > self.epochs().current) {
            self.epochs.stage_current(epoch)?;
        }
        let mut rest = staged;
        while !rest.is_empty() {
            let mut bytes = 0;
            let fits = |proposal: &&Proposal| {
                let fits = bytes < BATCH_BYTES;
                bytes += proposal.payload.len();
                fits
            };
            let (batch, later) = rest.split_at(rest.iter().take_while(fits).count());
            rest = later;
            let mut records = Vec::new();
            for proposal in batch {
                record::frame(&mut records, |out| out.extend_from_slice(&proposal.payload));
            }
            if let [first, ..] = batch
                && let [.., last] = batch
            {
                log.append(&[records.into()], first.zxid, last.zxid)?;
            }
            if !rest.is_empty() {
                log.sync()?;
            }
        }
        log.sync()?;
        self.epochs.write_current(epoch)?;
        log.directory_changed();
        Ok(())
    }

    /// Truncates the history after `target`. Afterwards, rebuild the tree with [`recover`](super::recover)
    /// and reopen the log at `target`.
    ///
    /// Reads one snapshot and the subsequent logs once.
    pub fn truncate(&mut self, target: Zxid) -> Result<(), TruncateError> {
        // What precedes the base is as final as a committed transaction, because no log has it.
        let committed = self.committed().max(self.base);
        if target < committed {
            return Err(CannotTruncate::BelowCommitted { target, committed }.into());
        }
        let _guard = self.dirs.lock_files();
        truncate::truncate(&self.dirs, target)
    }

    /// Starts a snapshot of the leader's tree at `zxid`, for [`MemberStore::install`]. Until installed, it is
    /// not part of the history and can be dropped.
    pub fn install_writer<'a>(
        &self,
        zxid: Zxid,
        sessions: impl ExactSizeIterator<Item = (i64, i32)>,
        acls: impl ExactSizeIterator<Item = (i64, &'a [Acl<'a>])>,
    ) -> Result<SnapshotWriter, SnapshotError> {
        let path = self.dirs.data().join(install::INSTALL_FILE);
        SnapshotWriter::create_unnamed(self.dirs.fs.clone(), path, zxid, sessions, acls)
    }

    /// Replaces the whole history with the finished snapshot from [`MemberStore::install_writer`], and makes
    /// `epoch` current. Afterwards, reopen the log at `zxid`.
    ///
    /// Panics when the epoch was not accepted, or a later one is current.
    pub fn install(&mut self, zxid: Zxid, epoch: Epoch) -> Result<(), IoError> {
        let Epochs { accepted, current } = self.epochs();
        assert!(epoch >= current && epoch <= accepted, "epoch {epoch} after {current}, accepted {accepted}");
        let _guard = self.dirs.lock_files();
        self.mark = install::install(&self.dirs, zxid, epoch)?;
        self.epochs.installed(epoch);
        self.base = zxid;
        Ok(())
    }

    /// Reads the transactions after `from` up to and including `to`. Fails if they exceed `bytes_max` bytes
    /// or the logs cannot prove that none is missing.
    pub fn read_chain(&self, from: Zxid, to: Zxid, bytes_max: usize) -> Result<Vec<Proposal>, Broken> {
        chain::read_chain(&self.dirs, self.base, from, to, bytes_max, None)
    }

    /// Like [`MemberStore::read_chain`] in bounded time, so it may return only the first transactions.
    pub(crate) fn read_chain_step(
        &self,
        log: &TxnLog,
        from: Zxid,
        to: Zxid,
        bytes_max: usize,
    ) -> Result<Vec<Proposal>, Broken> {
        chain::read_chain(&self.dirs, self.base, from, to, bytes_max, Some(&log.index))
    }
}

/// [`MemberStore::commit_sync`] syncs after this many bytes, plus at most one record. Recovery would mistake
/// a much longer torn write for corruption.
const BATCH_BYTES: usize = 8 << 20;

/// Whether a member of this product has used the data directory.
pub(super) fn has_run(dirs: &DataDirs) -> Result<bool, IoError> {
    Ok(base::BaseFile::read(dirs)?.is_some())
}

/// Completes an installation or truncation that a crash interrupted. Must run before any data is read.
pub(super) fn finish_interrupted(dirs: &DataDirs) -> Result<(), IoError> {
    install::finish_installation(dirs)?;
    truncate::finish_truncation(dirs)
}
