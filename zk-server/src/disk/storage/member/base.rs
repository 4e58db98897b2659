//! `.zk-base` records the zxid from which the logs have no gaps, and any snapshot installation in progress.
//!    `.zk-committed` records the commit watermark. Apache ignores both.

use std::io::{ErrorKind, IoSlice};

use zk_proto::Zxid;

use crate::disk::storage::files::{
    FileList, parse_zxid, read_small, remove_if_exists, replace, seal, unseal, value,
};
use crate::disk::storage::fs::{At, DiskFile};
use crate::disk::storage::{DataDirs, IoError};
use crate::model::format::Epoch;

const BASE_FILE: &str = ".zk-base";
const COMMITTED_FILE: &str = ".zk-committed";

/// The start of the history that this member may send to learners.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct BaseFile {
    /// Earlier records may have gaps.
    pub(super) zxid: Zxid,
    /// The epoch in which the base was established.
    pub(super) epoch: Epoch,
    /// The files that a snapshot at `zxid` replaces, while it is being installed.
    pub(super) installing: Option<FileList>,
}

impl BaseFile {
    /// Reads the file; `None` if it is missing or corrupt.
    pub(super) fn read(dirs: &DataDirs) -> Result<Option<Self>, IoError> {
        let path = dirs.data().join(BASE_FILE);
        let Some(content) = read_small(&*dirs.fs, &path)? else { return Ok(None) };
        let base = Self::parse(&content);
        if base.is_none() {
            tracing::warn!("ignoring corrupt file {}", path.display());
        }
        Ok(base)
    }

    fn parse(content: &[u8]) -> Option<Self> {
        let mut lines = unseal(content)?;
        let state = value(lines.next(), "zk-base 1")?;
        let zxid = value(lines.next(), "zxid").and_then(parse_zxid)?;
        let epoch = value(lines.next(), "epoch")?.parse().ok().map(Epoch)?;
        let installing = match state {
            "done" => None,
            "installing" => Some(FileList::read(lines)?),
            _ => return None,
        };
        Some(BaseFile { zxid, epoch, installing })
    }

    /// Replaces the file, durably.
    pub(super) fn write(&self, dirs: &DataDirs) -> Result<(), IoError> {
        let state = if self.installing.is_some() { "installing" } else { "done" };
        let mut text = format!("zk-base 1 {state}\nzxid {:x}\nepoch {}\n", self.zxid.0, self.epoch);
        if let Some(files) = &self.installing {
            files.write(&mut text);
        }
        replace(&*dirs.fs, dirs.data(), BASE_FILE, &seal(text))
    }

    pub(super) fn remove(dirs: &DataDirs) -> Result<(), IoError> {
        remove_if_exists(&*dirs.fs, &dirs.data().join(BASE_FILE))?;
        dirs.fs.sync_dir(dirs.data()).at("sync", dirs.data())
    }
}

/// The highest zxid known to be committed. Updates are not synced, so after a power loss the file may be
/// stale or missing.
#[derive(Debug)]
pub(crate) struct CommitWatermark {
    zxid: Zxid,
    /// Opened when first written.
    file: Option<Box<dyn DiskFile>>,
}

impl CommitWatermark {
    /// Reads the watermark, which is `base` if there is none. A value above `last` belongs to a different log and is ignored.
    pub(crate) fn open(dirs: &DataDirs, base: Zxid, last: Zxid) -> Result<Self, IoError> {
        let content = read_small(&*dirs.fs, &dirs.data().join(COMMITTED_FILE))?;
        let found = content.as_deref().and_then(Self::parse).filter(|&zxid| zxid <= last);
        Ok(CommitWatermark { zxid: found.unwrap_or(base), file: None })
    }

    fn parse(content: &[u8]) -> Option<Zxid> {
        value(unseal(content)?.next(), "committed").and_then(parse_zxid)
    }

    pub(crate) fn zxid(&self) -> Zxid {
        self.zxid
    }

    /// Advances the watermark.
    pub(super) fn raise(&mut self, dirs: &DataDirs, zxid: Zxid) -> Result<(), IoError> {
        if zxid > self.zxid {
            self.write(dirs, zxid)?;
            self.zxid = zxid;
        }
        Ok(())
    }

    /// Sets and syncs the watermark.
    pub(super) fn reset(dirs: &DataDirs, zxid: Zxid) -> Result<Self, IoError> {
        let mut mark = CommitWatermark { zxid, file: None };
        mark.write(dirs, zxid)?;
        if let Some(file) = &mark.file {
            file.sync().at("sync", &dirs.data().join(COMMITTED_FILE))?;
        }
        dirs.fs.sync_dir(dirs.data()).at("sync", dirs.data())?;
        Ok(mark)
    }

    fn write(&mut self, dirs: &DataDirs, zxid: Zxid) -> Result<(), IoError> {
        let path = dirs.data().join(COMMITTED_FILE);
        let file = match &mut self.file {
            Some(file) => file,
            None => {
                let opened = match dirs.fs.open_write(&path) {
                    Err(e) if e.kind() == ErrorKind::NotFound => dirs.fs.create(&path),
                    opened => opened,
                };
                self.file.insert(opened.at("open", &path)?)
            }
        };
        // Fixed length, within one sector, so that the overwrite is atomic.
        let content = seal(format!("committed {:016x}\n", zxid.0));
        file.write_at(&[IoSlice::new(&content)], 0).at("write", &path)
    }
}
