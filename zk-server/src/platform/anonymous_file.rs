//! Files that get a name only once they are complete (`O_TMPFILE`).

use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::Once;

use rustix::fs::{AtFlags, CWD, OFlags};

use super::private_file_options;

/// No backup can find it, and its space returns when it is closed or the process dies.
#[derive(Debug)]
pub(crate) struct AnonymousFile(File);

impl AnonymousFile {
    /// Creates a file that can get this name later; `None` if the system does not allow it.
    pub(crate) fn create(name: &Path) -> Option<Self> {
        static REPORT: Once = Once::new();
        let report = |error: &io::Error| {
            REPORT.call_once(|| tracing::info!(%error, "cannot use O_TMPFILE; using a named temporary file"));
        };
        Self::try_create(name).inspect_err(report).ok()
    }

    fn try_create(name: &Path) -> io::Result<Self> {
        let mut options = private_file_options();
        options.write(true).custom_flags(OFlags::TMPFILE.bits() as i32);
        let create = || options.open(name.parent().unwrap_or(Path::new("."))).map(AnonymousFile);
        // A security policy or a missing /proc must show before the content is written.
        let probe = create()?;
        File::options().read(true).write(true).open(probe.path())?;
        probe.link(name)?;
        std::fs::remove_file(name)?;
        create()
    }

    /// The path by which this process can open it.
    pub(crate) fn path(&self) -> PathBuf {
        format!("/proc/self/fd/{}", self.0.as_raw_fd()).into()
    }

    /// Gives it a name. The caller must sync the directory.
    pub(crate) fn persist(self, name: &Path) -> io::Result<()> {
        self.link(name)?;
        // Recovery of the file system would delete a file whose link count is still zero on disk.
        self.0.sync_all()
    }

    fn link(&self, name: &Path) -> io::Result<()> {
        Ok(rustix::fs::linkat(CWD, self.path(), CWD, name, AtFlags::SYMLINK_FOLLOW)?)
    }
}
