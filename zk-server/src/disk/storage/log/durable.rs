//! `.zk-durable`, in dataDir, records a zxid that was durable there. Apache ignores it.
//!
//! A log that was deleted, replaced or cut at a record boundary looks like a shorter history. This file proves the loss.
//! But operators and other servers also shorten histories on purpose, and leave hidden files behind. The record
//! therefore describes the directory that it was written for, and is void once that has changed:
//!
//! | change | how it shows |
//! |---|---|
//! | restore, reset, or a copy of the directory | none of the recorded snapshots is the original file |
//! | restore over the existing files | the operator has deleted `.zk-synced` |
//! | truncation by Apache or an earlier release | `currentEpoch` is higher than recorded |
//!
//! A copy that has no logs, and lacks the separate log directory that held them, is incomplete: its record applies.
//!
//! This server removes the record before it shortens the history itself. Updates follow the sync that they report and
//! are not synced themselves: a stale record merely proves less.

use std::io::IoSlice;
use std::num::NonZeroU64;
use std::path::PathBuf;

use zk_proto::Zxid;

use super::{HEADER_LEN, SYNCS_PER_UPDATE, SyncWatermark};
use crate::disk::storage::epoch_file::current_epoch;
use crate::disk::storage::files::{
    DataFile, FileList, parse_zxid, read_small, remove_if_exists, seal, unseal, value,
};
use crate::disk::storage::fs::{At, DiskFile};
use crate::disk::storage::{DataDirs, IoError, RecoveryError};
use crate::model::format::Epoch;

const FILE: &str = ".zk-durable";

/// The content of the file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct DurableZxid {
    pub(crate) zxid: Zxid,
    directory: Fingerprint,
}

/// Describes a data directory at the time of a record.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Fingerprint {
    /// The file that holds the recorded transaction.
    holder: DataFile,
    /// The checksum of the holder's first record, if it is a log.
    checksum: u32,
    /// The [`DiskFile::revision`] or [`DiskFile::identity`] of the two newest snapshots, so that one may be lost.
    snapshots: [Option<NonZeroU64>; 2],
    /// The content of `currentEpoch`, which a standalone server does not have.
    epoch: Option<Epoch>,
    has_watermark: bool,
    has_log_dir: bool,
}

impl DurableZxid {
    pub(crate) fn path(dirs: &DataDirs) -> PathBuf {
        dirs.data().join(FILE)
    }

    /// Reads the record; `None` if it is missing or torn. After recovery, a record that is left is not void.
    pub(crate) fn read(dirs: &DataDirs) -> Result<Option<Self>, IoError> {
        Ok(read_small(&*dirs.fs, &Self::path(dirs))?.as_deref().and_then(Self::decode))
    }

    /// Durably gives up the transactions after `last`: removes the record, and the sync watermark of a later log.
    /// This needs no disk space.
    pub(crate) fn withdraw(dirs: &DataDirs, last: Zxid) -> Result<(), IoError> {
        SyncWatermark::clear_after(&*dirs.fs, dirs.log(), last)?;
        remove_if_exists(&*dirs.fs, &Self::path(dirs))?;
        dirs.fs.sync_dir(dirs.data()).at("sync", dirs.data())
    }

    /// Makes the record and the sync watermark durable, so that a power loss cannot undo the detection of a loss.
    pub(crate) fn sync(dirs: &DataDirs) -> Result<(), IoError> {
        for path in [Self::path(dirs), SyncWatermark::path(dirs.log())] {
            if dirs.fs.exists(&path).at("access", &path)? {
                dirs.fs.open_write(&path).and_then(|file| file.sync()).at("sync", &path)?;
            }
        }
        dirs.distinct().try_for_each(|dir| dirs.fs.sync_dir(dir).at("sync", dir))
    }

    /// An epoch whose history the directory had received completely.
    pub(crate) fn epoch(&self) -> Epoch {
        self.directory.epoch.unwrap_or_default()
    }

    /// Whether the record describes these files, rather than ones that were replaced on purpose.
    pub(crate) fn applies(&self, dirs: &DataDirs) -> Result<bool, IoError> {
        let Fingerprint { holder, has_watermark, has_log_dir, .. } = self.directory;
        let (files, epoch) = (FileList::scan(dirs)?, current_epoch(dirs)?.unwrap_or_default());
        let watermark = SyncWatermark::path(dirs.log());
        // A dataLogDir that was wiped, not mounted or not configured takes the watermark with it.
        let log_dir_lost = has_log_dir && files.logs().next().is_none();
        let watermark_exists = dirs.fs.exists(&watermark).at("access", &watermark)?;
        let revoked = has_watermark && !log_dir_lost && !watermark_exists;
        if revoked || epoch > self.epoch() {
            return Ok(false);
        }
        if files.snapshots().next().is_none() {
            // A reset removes the epoch files too. With them, an empty history would win elections.
            return Ok(epoch == self.epoch() && epoch > Epoch(0));
        }
        // Restoring a copy that has no logs leaves the watermark in dataLogDir. One in dataDir is from before the
        // directories were separated.
        let log_dir_emptied = watermark_exists && dirs.log() != dirs.data();
        if log_dir_lost && holder.is_log() && !log_dir_emptied {
            return Ok(true);
        }
        Ok(self.has_original_snapshot(dirs, &files))
    }

    /// Whether the snapshots and the watermark are the recorded ones, whatever the epoch is now.
    pub(in super::super) fn has_original_files(&self, dirs: &DataDirs) -> Result<bool, IoError> {
        let watermark = SyncWatermark::path(dirs.log());
        let revoked = self.directory.has_watermark && !dirs.fs.exists(&watermark).at("access", &watermark)?;
        Ok(!revoked && self.has_original_snapshot(dirs, &FileList::scan(dirs)?))
    }

    fn has_original_snapshot(&self, dirs: &DataDirs, files: &FileList) -> bool {
        snapshot_identities(dirs, files)
            .any(|found| found.is_some() && self.directory.snapshots.contains(&found))
    }

    /// Checks a history that was replayed from the snapshot at `base` up to `last`. Returns the loss, if there is one.
    pub(crate) fn find_loss(
        &self,
        dirs: &DataDirs,
        base: Zxid,
        last: Zxid,
    ) -> Result<Option<RecoveryError>, IoError> {
        if base >= self.zxid {
            return Ok(None);
        }
        let Fingerprint { holder, checksum, has_log_dir, .. } = self.directory;
        let file = holder.path(dirs);
        let exists = dirs.fs.exists(&file).at("access", &file)?;
        let problem = if exists && ![0, checksum].contains(&first_checksum(dirs, holder)?) {
            "belongs to another history"
        } else if last >= self.zxid {
            return Ok(None);
        } else if exists {
            "ends too early"
        } else if has_log_dir && holder.is_log() {
            "is missing (this server had a separate dataLogDir: check that it is configured and mounted)"
        } else {
            "is missing"
        };
        let (record, watermark) = (Self::path(dirs), SyncWatermark::path(dirs.log()));
        Ok(Some(RecoveryError::LostTransactions {
            file,
            problem,
            last,
            durable: self.zxid,
            record,
            watermark,
        }))
    }

    /// Whether the directory was last written by this program in standalone mode.
    pub(crate) fn is_standalone_history(&self, dirs: &DataDirs) -> Result<bool, IoError> {
        Ok(self.directory.epoch.is_none() && FileList::scan(dirs)?.logs().all(|log| log.0 <= self.zxid))
    }

    /// The encoding has a fixed length within one sector, so that it can be overwritten atomically.
    fn encode(&self) -> Vec<u8> {
        let Fingerprint { holder, checksum, snapshots, epoch, has_watermark, has_log_dir } = self.directory;
        let [newest, second] = snapshots.map(|identity| identity.map_or(0, NonZeroU64::get));
        let (holder, epoch) = (holder.to_string(), epoch.map_or("none".into(), |epoch| epoch.to_string()));
        seal(format!(
            "zxid {:016x}\nfile {holder:32}\nchecksum {checksum:08x}\nsnapshot {newest:020}\n\
             snapshot {second:020}\nepoch {epoch:10}\nwatermark {has_watermark:5}\nlogdir {has_log_dir:5}\n",
            self.zxid.0
        ))
    }

    fn decode(content: &[u8]) -> Option<Self> {
        let mut lines = unseal(content)?;
        let mut field = |key| value(lines.next(), key).map(str::trim_end);
        let zxid = parse_zxid(field("zxid")?)?;
        let directory = Fingerprint {
            holder: DataFile::parse(field("file")?)?,
            checksum: u32::from_str_radix(field("checksum")?, 16).ok()?,
            snapshots: [field("snapshot")?.parse().ok(), field("snapshot")?.parse().ok()],
            epoch: field("epoch")?.parse().ok().map(Epoch).filter(|&epoch| epoch <= Epoch::MAX),
            has_watermark: field("watermark")?.parse().ok()?,
            has_log_dir: field("logdir")?.parse().ok()?,
        };
        Some(DurableZxid { zxid, directory })
    }
}

impl Fingerprint {
    /// Describes directories whose history ends at `zxid`; `None` if no file holds it.
    fn take(dirs: &DataDirs, zxid: Zxid) -> Result<Option<Self>, IoError> {
        let files = FileList::scan(dirs)?;
        let snapshot = files.snapshots().find(|name| name.zxid == zxid).map(DataFile::Snapshot);
        let log = files.logs().find(|log| log.0 <= zxid).map(DataFile::Log);
        let Some(holder) = snapshot.or(log) else { return Ok(None) };
        let mut identities = snapshot_identities(dirs, &files);
        let watermark = SyncWatermark::path(dirs.log());
        Ok(Some(Fingerprint {
            holder,
            checksum: first_checksum(dirs, holder)?,
            snapshots: std::array::from_fn(|_| identities.next().flatten()),
            epoch: current_epoch(dirs)?,
            has_watermark: dirs.fs.exists(&watermark).at("access", &watermark)?,
            has_log_dir: dirs.log() != dirs.data(),
        }))
    }
}

/// Newest first. A purge may be deleting the old ones.
fn snapshot_identities(dirs: &DataDirs, files: &FileList) -> impl Iterator<Item = Option<NonZeroU64>> {
    files.snapshots().map(|name| {
        // A snapshot never changes, so its revision identifies it.
        let file = dirs.fs.open(&DataFile::Snapshot(name).path(dirs)).ok()?;
        file.revision().or_else(|| file.identity())
    })
}

/// The checksum of a log's first record, which includes a time and a session ID; 0 if there is none.
fn first_checksum(dirs: &DataDirs, file: DataFile) -> Result<u32, IoError> {
    let (path, mut checksum) = (file.path(dirs), [0; 4]);
    if file.is_log() {
        // The checksum is widened to eight bytes.
        let read = dirs.fs.open(&path).and_then(|log| log.read_full_at(&mut checksum, HEADER_LEN + 4));
        if read.at("read", &path)? < checksum.len() {
            return Ok(0);
        }
    }
    Ok(u32::from_be_bytes(checksum))
}

/// Maintains the record for an open log. A failed update is logged and retried later.
#[derive(Debug)]
pub(super) struct DurableZxidWriter {
    dirs: DataDirs,
    zxid: Zxid,
    /// The open file, and the directory as it was then.
    open: Option<(Box<dyn DiskFile>, Fingerprint)>,
    /// Syncs since the last attempted update.
    syncs: u32,
    up_to_date: bool,
    warned: bool,
}

impl DurableZxidWriter {
    /// Records that the history is durable up to `zxid`.
    pub(super) fn new(dirs: DataDirs, zxid: Zxid) -> Self {
        let mut writer =
            DurableZxidWriter { dirs, zxid, open: None, syncs: 0, up_to_date: false, warned: false };
        writer.rewrite(true);
        writer
    }

    /// Describes the directory anew.
    pub(super) fn rewrite(&mut self, sync: bool) {
        self.open = None;
        self.update(sync);
    }

    /// The log is durable up to `zxid`. `new_file` says that this was the first sync of its file.
    pub(super) fn synced(&mut self, zxid: Zxid, new_file: bool) {
        (self.zxid, self.up_to_date) = (zxid, false);
        self.syncs += 1;
        // The same log may continue after a snapshot that has held the recorded transaction.
        let has_moved =
            new_file || self.open.as_ref().is_some_and(|(_, directory)| !directory.holder.is_log());
        if has_moved {
            self.open = None;
        }
        if has_moved || self.syncs >= SYNCS_PER_UPDATE {
            self.update(false);
        }
    }

    /// Writes the record now, unless it is up to date.
    pub(super) fn settle(&mut self) {
        if !self.up_to_date {
            self.update(false);
        }
    }

    fn update(&mut self, sync: bool) {
        let result = self.write(sync);
        (self.syncs, self.up_to_date) = (0, result.is_ok());
        if let Err(error) = &result
            && !self.warned
        {
            tracing::warn!("failed to update {FILE}; a loss of the newest log may go undetected: {error}");
        }
        self.warned = result.is_err();
    }

    fn write(&mut self, sync: bool) -> Result<(), IoError> {
        let (fs, path) = (&*self.dirs.fs, DurableZxid::path(&self.dirs));
        let is_new = self.open.is_none();
        let (file, directory) = match self.open.take() {
            Some(open) => open,
            None => {
                let Some(directory) = Fingerprint::take(&self.dirs, self.zxid)? else { return Ok(()) };
                (fs.open_write(&path).or_else(|_| fs.create(&path)).at("create", &path)?, directory)
            }
        };
        let content = DurableZxid { zxid: self.zxid, directory }.encode();
        file.write_at(&[IoSlice::new(&content)], 0).at("write", &path)?;
        if is_new && file.size().at("read", &path)? > content.len() as u64 {
            file.set_len(content.len() as u64).at("truncate", &path)?;
        }
        if sync {
            file.sync().at("sync", &path)?;
            fs.sync_dir(self.dirs.data()).at("sync", self.dirs.data())?;
        }
        self.open = Some((file, directory));
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_record_has_the_same_length_and_a_torn_one_is_rejected() {
        let record = |holder, number: u32, flag| DurableZxid {
            zxid: Zxid::new(number, number),
            directory: Fingerprint {
                holder: DataFile::parse(holder).unwrap(),
                checksum: number,
                snapshots: [NonZeroU64::new(u64::MAX).filter(|_| flag), None],
                epoch: flag.then_some(Epoch(number)),
                has_watermark: flag,
                has_log_dir: !flag,
            },
        };
        let records =
            [record("log.1", 0, false), record("snapshot.7fffffffffffffff.snappy", Epoch::MAX.0, true)];
        let [short, long] = records.map(|record| record.encode());
        assert!(short.len() == long.len() && long.len() < 512);
        assert_eq!([&short, &long].map(|bytes| DurableZxid::decode(bytes)), records.map(Some));
        for cut in 0..long.len() {
            assert_eq!(DurableZxid::decode(&long[..cut]), None);
        }
    }
}
