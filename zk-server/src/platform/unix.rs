//! Calls common to Linux and macOS.

use std::fs::{DirBuilder, File, OpenOptions};
use std::io;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt};
use std::path::Path;
use std::time::Duration;

use rustix::io::Errno;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use socket2::Socket;

/// Options for creating a file with mode 0640.
pub(crate) fn private_file_options() -> OpenOptions {
    let mut options = OpenOptions::new();
    options.mode(0o640);
    options
}

/// Creates a directory and its parents with mode 0750.
pub(crate) fn create_private_dir_all(dir: &Path) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o750).create(dir)
}

/// Makes the content and size of a file durable. The handle may be read-only.
pub(crate) fn sync_file(file: &File, _path: &Path) -> io::Result<()> {
    or_plain_fsync(file, file.sync_data())
}

/// Makes the entries of a directory durable.
pub(crate) fn sync_dir(dir: &Path) -> io::Result<()> {
    let dir = File::open(dir)?;
    or_plain_fsync(&dir, dir.sync_all())
}

/// On macOS the standard library syncs with `F_FULLFSYNC`, which also flushes the drive's cache. Network file
/// systems do not implement it, and `fsync` is the strongest call there.
fn or_plain_fsync(file: &File, result: io::Result<()>) -> io::Result<()> {
    match result.as_ref().err().and_then(Errno::from_io_error) {
        Some(Errno::NOTSUP | Errno::NOTTY) => Ok(rustix::fs::fsync(file)?),
        _ => result,
    }
}

/// The available and the total bytes of a directory's volume, and its device number.
pub(crate) fn disk_space(dir: &Path) -> Option<(u64, u64, u64)> {
    let stats = rustix::fs::statvfs(dir).ok()?;
    let [free, total] = [stats.f_bavail, stats.f_blocks].map(|blocks| blocks.saturating_mul(stats.f_frsize));
    // Some file systems report zeros.
    (total > 0).then_some((free, total, dir.metadata().ok()?.dev()))
}

/// The allocated bytes of a file that has no other name.
pub(crate) fn freed_by_removing(path: &Path) -> Option<u64> {
    let metadata = path.symlink_metadata().ok()?;
    Some(if metadata.nlink() > 1 { 0 } else { metadata.blocks().saturating_mul(512) })
}

pub(crate) fn inode(metadata: &std::fs::Metadata) -> u64 {
    metadata.ino()
}

/// When the inode last changed, since the Unix epoch. Unlike the modification time, no copy can preserve it.
pub(crate) fn change_time(metadata: &std::fs::Metadata) -> Option<Duration> {
    Some(Duration::new(metadata.ctime().try_into().ok()?, metadata.ctime_nsec().try_into().ok()?))
}

/// Whether the device failed to read or write the data.
pub(crate) fn is_media_error(error: &io::Error) -> bool {
    Errno::from_io_error(error) == Some(Errno::IO)
}

/// Lets a listener bind its port while earlier connections are in TIME_WAIT.
pub(crate) fn allow_rebind(socket: &Socket) -> io::Result<()> {
    socket.set_reuse_address(true)
}

/// The soft limit on open files; `None` if there is none.
pub(crate) fn open_file_limit() -> Option<u64> {
    getrlimit(Resource::Nofile).current
}

/// Raises the soft limit on open files as far as the system allows. Returns the limit now in effect, if any.
pub fn raise_open_file_limit() -> Option<u64> {
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    let current = current?;
    // macOS reports no hard limit, but rejects values above `kern.maxfilesperproc`.
    let mut target = maximum.unwrap_or(1 << 20);
    while target > current && setrlimit(Resource::Nofile, Rlimit { current: Some(target), maximum }).is_err()
    {
        target /= 2;
    }
    open_file_limit()
}

/// Whether standard input is a terminal that another job owns. Reading from it would suspend this process.
pub(crate) fn is_background_job() -> bool {
    rustix::termios::tcgetpgrp(io::stdin()).is_ok_and(|foreground| foreground != rustix::process::getpgrp())
}

pub(super) fn fallback_user_name() -> String {
    let uid = rustix::process::getuid();
    if uid.is_root() { "root".into() } else { format!("uid {}", uid.as_raw()) }
}
