//! A file system on which a full disk is a slow one.
//!
//! Another program can fill a volume at any moment. A write that fails for that reason has lost nothing, so the log's
//! thread repeats it until it succeeds, and the server behaves as it does on any stalled disk. A failed sync stays fatal.

use std::error::Error;
use std::fs::File;
use std::io::{self, IoSlice};
use std::num::NonZeroU64;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use super::{DiskFile, DiskSpace, FileEntry, Fs};
use crate::model::budget::{Flag, LogActivity};

const RETRY_INTERVAL: Duration = Duration::from_millis(50);

/// Whether an operation has failed for lack of space.
pub(crate) fn is_full(error: &(dyn Error + 'static)) -> bool {
    std::iter::successors(Some(error), |&error| error.source())
        .filter_map(|error| error.downcast_ref::<io::Error>())
        .any(|error| matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded))
}

#[derive(Debug)]
pub(super) struct WaitingFs {
    inner: Arc<dyn Fs>,
    patience: Patience,
}

/// What the log's thread shares with the rest of the server.
#[derive(Debug, Clone)]
pub(crate) struct Patience {
    /// While this is set, an operation on a full disk fails as usual.
    pub(crate) gives_up: Arc<AtomicBool>,
    pub(crate) activity: Arc<LogActivity>,
}

#[derive(Debug)]
struct WaitingFile {
    inner: Box<dyn DiskFile>,
    patience: Patience,
}

impl Patience {
    fn count<T>(&self, result: io::Result<T>) -> io::Result<T> {
        result.inspect(|_| self.activity.operations.change(0, 1))
    }

    fn retry<T>(&self, operation: impl FnMut() -> io::Result<T>) -> io::Result<T> {
        self.retry_with(operation, &self.activity.awaits_room, |error| {
            tracing::error!(%error, "the disk is full; waiting for space, see docs/operating/recovery.md#a-full-disk");
        })
    }

    /// Repeats an operation while it lacks space, and keeps `is_waiting` set for as long. The first such error goes to `report`.
    pub(super) fn retry_with<T>(
        &self,
        mut operation: impl FnMut() -> io::Result<T>,
        is_waiting: &Flag,
        report: impl Fn(&io::Error),
    ) -> io::Result<T> {
        let mut has_waited = false;
        loop {
            match self.count(operation()) {
                Err(error) if is_full(&error) && !self.gives_up.load(Relaxed) => {
                    if !std::mem::replace(&mut has_waited, true) {
                        is_waiting.set(true);
                        report(&error);
                    }
                    std::thread::sleep(RETRY_INTERVAL);
                }
                result if has_waited => {
                    is_waiting.set(false);
                    return result.inspect(|_| tracing::info!("the disk has space again"));
                }
                result => return result,
            }
        }
    }
}

impl WaitingFs {
    pub(super) fn new(inner: Arc<dyn Fs>, patience: Patience) -> Self {
        WaitingFs { inner, patience }
    }

    fn file(&self, open: impl FnMut() -> io::Result<Box<dyn DiskFile>>) -> io::Result<Box<dyn DiskFile>> {
        Ok(Box::new(WaitingFile { inner: self.patience.retry(open)?, patience: self.patience.clone() }))
    }
}

impl Fs for WaitingFs {
    fn open(&self, path: &Path) -> io::Result<Box<dyn DiskFile>> {
        self.file(|| self.inner.open(path))
    }

    fn open_write(&self, path: &Path) -> io::Result<Box<dyn DiskFile>> {
        self.file(|| self.inner.open_write(path))
    }

    fn create(&self, path: &Path) -> io::Result<Box<dyn DiskFile>> {
        self.file(|| self.inner.create(path))
    }

    fn create_in_blocks(&self, path: &Path) -> io::Result<Box<dyn DiskFile>> {
        self.file(|| self.inner.create_in_blocks(path))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.patience.retry(|| self.inner.rename(from, to))
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        self.inner.remove(path)
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<FileEntry>> {
        self.inner.list(dir)
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        self.inner.exists(path)
    }

    fn create_dir_all(&self, dir: &Path) -> io::Result<()> {
        self.patience.retry(|| self.inner.create_dir_all(dir))
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        self.patience.count(self.inner.sync_dir(dir))
    }

    fn space(&self, dir: &Path) -> Option<DiskSpace> {
        self.inner.space(dir)
    }

    fn without_waiting(&self) -> Option<&dyn Fs> {
        Some(&*self.inner)
    }

    fn freed_by_removing(&self, path: &Path) -> Option<u64> {
        self.inner.freed_by_removing(path)
    }

    fn lock_dir(&self, dir: &Path) -> Option<File> {
        self.inner.lock_dir(dir)
    }
}

impl DiskFile for WaitingFile {
    fn read_at(&self, buf: &mut [u8], offset: u64) -> io::Result<usize> {
        self.patience.count(self.inner.read_at(buf, offset))
    }

    fn write_at(&self, parts: &[IoSlice<'_>], offset: u64) -> io::Result<()> {
        self.patience.retry(|| self.inner.write_at(parts, offset))
    }

    fn write_if_room(&self, parts: &[IoSlice<'_>], offset: u64) -> io::Result<()> {
        self.inner.write_at(parts, offset)
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.patience.retry(|| self.inner.set_len(len))
    }

    fn size(&self) -> io::Result<u64> {
        self.inner.size()
    }

    fn sync(&self) -> io::Result<()> {
        self.patience.count(self.inner.sync())
    }

    fn identity(&self) -> Option<NonZeroU64> {
        self.inner.identity()
    }

    fn revision(&self) -> Option<NonZeroU64> {
        self.inner.revision()
    }
}
