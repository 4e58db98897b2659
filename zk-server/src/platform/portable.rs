//! Implementations that work on every system. macOS and Windows use them in place of `linux`.

use std::fs::{File, OpenOptions};
use std::io::{self, IoSlice, Read, Seek, SeekFrom, Write};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use signal_hook::consts::{SIGINT, SIGTERM};
use socket2::{Socket, TcpKeepalive};
use sysinfo::{Process, ProcessRefreshKind, ProcessesToUpdate, System};

use super::{HostInfo, ProcessUsage};

/// Pause between checks for a signal, and between attempts on a busy file.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
const BUSY_RETRIES: u32 = 40;

/// Moves the file's cursor, so threads must not share the handle.
pub(crate) fn read_at(mut file: &File, buf: &mut [u8], offset: u64) -> io::Result<usize> {
    file.seek(SeekFrom::Start(offset))?;
    file.read(buf)
}

/// Moves the file's cursor, so threads must not share the handle.
pub(crate) fn write_all_at(mut file: &File, parts: &[IoSlice<'_>], offset: u64) -> io::Result<()> {
    file.seek(SeekFrom::Start(offset))?;
    parts.iter().try_for_each(|part| file.write_all(part))
}

/// Writes go through the page cache. Direct I/O only saves CPU time; durability comes from the sync.
pub(crate) fn request_direct_io(_: &mut OpenOptions) {}

pub(crate) fn disable_direct_io(_: &File) -> io::Result<()> {
    Ok(())
}

pub(crate) fn rename(from: &Path, to: &Path) -> io::Result<()> {
    retry_while_busy(|| std::fs::rename(from, to))
}

pub(crate) fn remove_file(path: &Path) -> io::Result<()> {
    retry_while_busy(|| std::fs::remove_file(path))
}

/// Windows refuses to rename or delete a file while a virus scanner or an indexer has it open. The server's own
/// handles are no obstacle: the standard library opens them with `FILE_SHARE_DELETE`.
pub(super) fn retry_while_busy(mut operation: impl FnMut() -> io::Result<()>) -> io::Result<()> {
    for _ in 0..BUSY_RETRIES {
        match operation() {
            Err(error) if is_busy(&error) => std::thread::sleep(POLL_INTERVAL),
            result => return result,
        }
    }
    operation()
}

fn is_busy(error: &io::Error) -> bool {
    // ERROR_ACCESS_DENIED, ERROR_SHARING_VIOLATION, ERROR_LOCK_VIOLATION
    error.kind() == io::ErrorKind::ResourceBusy
        || cfg!(windows) && matches!(error.raw_os_error(), Some(5 | 32 | 33))
}

/// Starts keepalive probes after `timeout` of silence, the closest portable match for `TCP_USER_TIMEOUT`.
pub(crate) fn set_dead_peer_timeout(socket: &Socket, timeout: Duration) -> io::Result<()> {
    let second = Duration::from_secs(1);
    socket.set_tcp_keepalive(
        &TcpKeepalive::new().with_time(timeout.clamp(second, 7200 * second)).with_interval(second),
    )
}

/// Always `None`: only Linux has transparent huge pages.
pub(crate) fn allocate_huge_page() -> Option<&'static mut [u8]> {
    None
}

/// Does nothing: only Linux has transparent huge pages.
pub fn disable_huge_pages() {}

/// A blocking iterator over the numbers of the signals that ask the process to stop.
#[derive(Debug)]
pub struct StopSignals(Arc<AtomicUsize>);

impl StopSignals {
    /// Installs handlers for SIGTERM and SIGINT (Ctrl-C), and on Windows for Ctrl-Break.
    pub fn install() -> io::Result<Self> {
        let pending = Arc::new(AtomicUsize::new(0));
        let register =
            |signal: i32| signal_hook::flag::register_usize(signal, pending.clone(), signal as usize);
        register(SIGTERM)?;
        register(SIGINT)?;
        #[cfg(windows)]
        register(signal_hook::consts::SIGBREAK)?;
        Ok(StopSignals(pending))
    }
}

impl Iterator for StopSignals {
    type Item = i32;

    fn next(&mut self) -> Option<i32> {
        loop {
            match self.0.swap(0, Ordering::SeqCst) {
                0 => std::thread::sleep(POLL_INTERVAL),
                signal => return Some(signal as i32),
            }
        }
    }
}

pub(crate) fn open_file_count() -> Option<u64> {
    with_process(Process::open_files)?.map(|count| count as u64)
}

pub(crate) fn process_usage() -> ProcessUsage {
    let usage = with_process(|process| ProcessUsage {
        cpu_time: Duration::from_millis(process.accumulated_cpu_time()),
        resident_bytes: Some(process.memory()),
        virtual_bytes: Some(process.virtual_memory()),
    });
    usage.unwrap_or_default()
}

fn with_process<T>(read: impl FnOnce(&Process) -> T) -> Option<T> {
    let pid = sysinfo::get_current_pid().ok()?;
    let mut system = System::new().ok()?;
    let figures = ProcessRefreshKind::nothing().with_cpu().with_memory();
    system.refresh_processes_specifics(ProcessesToUpdate::Some(&[pid]), false, figures);
    system.process(pid).map(read)
}

pub(crate) fn memory_limit() -> Option<u64> {
    Some(host_info().total_memory_bytes).filter(|bytes| *bytes > 0)
}

/// Only cgroups charge it to a process.
#[cfg_attr(test, allow(dead_code))]
pub(crate) fn kernel_memory() -> u64 {
    0
}

/// Only cgroups need it.
#[cfg_attr(test, allow(dead_code))]
pub(crate) fn limit_unsent_bytes(_: &Socket, _: u32) -> io::Result<()> {
    Ok(())
}

/// Only the C library of Linux needs it.
#[cfg_attr(test, allow(dead_code))]
pub(crate) fn exec_with_one_malloc_arena() -> std::io::Result<()> {
    Ok(())
}

/// Unknown, because it is asked for too often to query the system.
pub(crate) fn memory_in_use() -> Option<u64> {
    None
}

pub(crate) fn host_info() -> HostInfo {
    let memory = System::new().map(|mut system| {
        system.refresh_memory();
        (system.total_memory(), system.available_memory())
    });
    let (total_memory_bytes, free_memory_bytes) = memory.unwrap_or_default();
    let unknown = |_| "unknown".to_owned();
    HostInfo {
        host_name: System::host_name().unwrap_or_else(unknown),
        os_name: System::name().unwrap_or_else(unknown),
        os_release: System::kernel_version().unwrap_or_else(unknown),
        total_memory_bytes,
        free_memory_bytes,
    }
}

/// When the file was created, since the Unix epoch.
pub(crate) fn creation_time(file: &File) -> Option<Duration> {
    file.metadata()
        .ok()?
        .created()
        .ok()?
        .duration_since(std::time::UNIX_EPOCH)
        .ok()
        .filter(|time| !time.is_zero())
}
