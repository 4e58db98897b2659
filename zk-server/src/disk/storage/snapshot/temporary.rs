//! The file of a snapshot that is not complete yet.
//!
//! If it fails for lack of space, that space must return whatever a backup has opened or linked. The file is
//! therefore anonymous where the system allows it, which also holds after a crash. Elsewhere it is truncated before it is removed.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use crate::disk::storage::IoError;
use crate::disk::storage::fs::{At, DiskFile, Fs};
use crate::model::budget::Gauge;
use crate::platform::AnonymousFile;

/// Leaves nothing behind unless it is published.
pub(super) struct TemporaryFile {
    fs: Arc<dyn Fs>,
    pub(super) path: PathBuf,
    /// The final path, if it is another.
    target: Option<PathBuf>,
    anonymous: Option<AnonymousFile>,
    /// Its size, including a write in progress; 0 once it is discarded.
    pub(super) bytes: Arc<Gauge>,
    is_published: bool,
}

impl TemporaryFile {
    /// A file that will be `name` in `dir`.
    pub(super) fn for_name(fs: Arc<dyn Fs>, dir: &Path, name: &str, bytes: Arc<Gauge>) -> Self {
        let path = dir.join(format!(".tmp-{name}"));
        let anonymous = fs.is_native().then(|| AnonymousFile::create(&path)).flatten();
        TemporaryFile { fs, path, target: Some(dir.join(name)), anonymous, bytes, is_published: false }
    }

    /// A file that stays at `path`.
    pub(super) fn at(fs: Arc<dyn Fs>, path: PathBuf) -> Self {
        TemporaryFile { fs, path, target: None, anonymous: None, bytes: Arc::default(), is_published: false }
    }

    pub(super) fn create(&self) -> Result<Box<dyn DiskFile>, IoError> {
        self.fs.create_in_blocks(&self.current_path()).at("create", &self.path)
    }

    pub(super) fn open(&self) -> Result<Box<dyn DiskFile>, IoError> {
        self.fs.open(&self.current_path()).at("open", &self.path)
    }

    /// Durably gives it its final name. The content must be synced.
    pub(super) fn publish(mut self) -> Result<(), IoError> {
        // A link cannot replace a corrupt snapshot of the same name, but a rename can.
        if let Some(file) = self.anonymous.take() {
            file.persist(&self.path).at("create", &self.path)?;
        }
        if let Some(target) = &self.target {
            self.fs.rename(&self.path, target).at("rename to", target)?;
        }
        self.is_published = true;
        let dir = self.path.parent().unwrap_or(Path::new("."));
        self.fs.sync_dir(dir).at("sync", dir)
    }

    fn current_path(&self) -> PathBuf {
        self.anonymous.as_ref().map_or_else(|| self.path.clone(), AnonymousFile::path)
    }
}

impl Drop for TemporaryFile {
    fn drop(&mut self) {
        if !self.is_published {
            let _ = self.fs.open_write(&self.current_path()).and_then(|file| file.set_len(0));
            // If a named file stays, the next start removes it.
            let _ = self.fs.remove(&self.path);
            self.bytes.set(0);
        }
    }
}
