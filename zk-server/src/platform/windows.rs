//! Windows implementations of the calls in `unix`.

use std::fs::{File, OpenOptions};
use std::io;
use std::os::windows::fs::OpenOptionsExt;
use std::path::Path;

use socket2::Socket;

/// Required to open a directory.
const FILE_FLAG_BACKUP_SEMANTICS: u32 = 0x0200_0000;

/// Files inherit the ACL of their directory.
pub(crate) fn private_file_options() -> OpenOptions {
    OpenOptions::new()
}

/// Directories inherit the ACL of their parent.
pub(crate) fn create_private_dir_all(dir: &Path) -> io::Result<()> {
    std::fs::create_dir_all(dir)
}

/// `FlushFileBuffers` needs write access, so a file with a read-only handle is reopened.
pub(crate) fn sync_file(file: &File, path: &Path) -> io::Result<()> {
    match file.sync_data() {
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {
            OpenOptions::new().write(true).open(path)?.sync_data()
        }
        result => result,
    }
}

pub(crate) fn sync_dir(dir: &Path) -> io::Result<()> {
    OpenOptions::new().write(true).custom_flags(FILE_FLAG_BACKUP_SEMANTICS).open(dir)?.sync_all()
}

/// The standard library does not report free space.
pub(crate) fn disk_space(_: &Path) -> Option<(u64, u64, u64)> {
    None
}

/// The standard library does not report allocated blocks.
pub(crate) fn freed_by_removing(_: &Path) -> Option<u64> {
    None
}

/// The standard library does not expose the file index; the creation time alone identifies a file.
pub(crate) fn inode(_: &std::fs::Metadata) -> u64 {
    0
}

pub(crate) fn change_time(_: &std::fs::Metadata) -> Option<std::time::Duration> {
    None
}

pub(crate) fn is_media_error(error: &io::Error) -> bool {
    // ERROR_CRC, ERROR_READ_FAULT, ERROR_IO_DEVICE, ERROR_FILE_CORRUPT
    matches!(error.raw_os_error(), Some(23 | 30 | 1117 | 1392))
}

/// Windows allows this by default. Its `SO_REUSEADDR` would let two servers listen on the same port.
pub(crate) fn allow_rebind(_: &Socket) -> io::Result<()> {
    Ok(())
}

pub(crate) fn open_file_limit() -> Option<u64> {
    None
}

/// Returns `None`: Windows has no configurable limit on handles.
pub fn raise_open_file_limit() -> Option<u64> {
    None
}

/// Windows has no job control.
pub(crate) fn is_background_job() -> bool {
    false
}

pub(super) fn fallback_user_name() -> String {
    "unknown".into()
}
