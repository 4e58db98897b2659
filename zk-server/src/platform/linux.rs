//! Linux implementations of the calls in `portable`.

use std::fs::{File, OpenOptions};
pub(crate) use std::fs::{remove_file, rename};
use std::io::{self, IoSlice};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;
use std::time::Duration;

use rustix::fs::{AtFlags, OFlags, StatxFlags};
use signal_hook::consts::{SIGINT, SIGTERM};
use signal_hook::iterator::Signals;
use socket2::Socket;

use super::{HostInfo, ProcessUsage, cgroup};

/// The most buffers that the kernel accepts in one call.
const IOV_MAX: usize = 1024;

pub(crate) fn read_at(file: &File, buf: &mut [u8], offset: u64) -> io::Result<usize> {
    file.read_at(buf, offset)
}

pub(crate) fn write_all_at(file: &File, parts: &[IoSlice<'_>], mut offset: u64) -> io::Result<()> {
    for parts in parts.chunks(IOV_MAX) {
        let wanted: usize = parts.iter().map(|part| part.len()).sum();
        let written = rustix::io::retry_on_intr(|| rustix::io::pwritev(file, parts, offset))?;
        if written != wanted {
            // A write to a regular file is short only when the disk or a quota is full.
            return Err(io::Error::new(
                io::ErrorKind::StorageFull,
                format!("the disk is full: wrote {written} of {wanted} bytes at offset {offset}"),
            ));
        }
        offset += written as u64;
    }
    Ok(())
}

/// When the file was created, since the Unix epoch. The standard library reports that only with glibc.
pub(crate) fn creation_time(file: &File) -> Option<Duration> {
    let status = rustix::fs::statx(file, "", AtFlags::EMPTY_PATH, StatxFlags::BTIME).ok()?;
    let time = Duration::new(status.stx_btime.tv_sec.try_into().ok()?, status.stx_btime.tv_nsec);
    // Some file systems report zero.
    (status.stx_mask & StatxFlags::BTIME.bits() != 0 && !time.is_zero()).then_some(time)
}

/// Makes the file bypass the page cache. Opening fails with `InvalidInput` if the file system cannot do that.
pub(crate) fn request_direct_io(options: &mut OpenOptions) {
    options.custom_flags(OFlags::DIRECT.bits() as i32);
}

pub(crate) fn disable_direct_io(file: &File) -> io::Result<()> {
    Ok(rustix::fs::fcntl_setfl(file, rustix::fs::fcntl_getfl(file)?.difference(OFlags::DIRECT))?)
}

/// Fails the connection when sent data stays unacknowledged for `timeout`.
pub(crate) fn set_dead_peer_timeout(socket: &Socket, timeout: Duration) -> io::Result<()> {
    socket.set_tcp_user_timeout(Some(timeout))
}

/// Makes writes block once this many bytes wait for the peer's window. Bytes in flight do not count.
pub(crate) fn limit_unsent_bytes(socket: &Socket, bytes: u32) -> io::Result<()> {
    socket.set_tcp_notsent_lowat(bytes)
}

/// Allocates 2 MiB that are never freed, as one transparent huge page if the kernel has one.
pub(crate) fn allocate_huge_page() -> Option<&'static mut [u8]> {
    const SIZE: usize = 2 << 20;
    // Twice the size contains an aligned range. The rest is never touched, so it uses no memory.
    let map = memmap2::MmapMut::map_anon(2 * SIZE).ok()?;
    let start = map.as_ptr().addr().wrapping_neg() % SIZE;
    map.advise_range(memmap2::Advice::HugePage, start, SIZE).ok()?;
    let page = &mut Box::leak(Box::new(map))[start..start + SIZE];
    // The kernel allocates the page on the first write.
    page[0] = 1;
    Some(page)
}

/// Turns off transparent huge pages for this process, if the kernel allows it.
pub fn disable_huge_pages() {
    let _ = rustix::thread::disable_transparent_huge_pages(true);
}

/// A blocking iterator over the numbers of the signals that ask the process to stop.
#[derive(Debug)]
pub struct StopSignals(Signals);

impl StopSignals {
    /// Installs handlers for SIGTERM and SIGINT.
    pub fn install() -> io::Result<Self> {
        Signals::new([SIGTERM, SIGINT]).map(StopSignals)
    }
}

impl Iterator for StopSignals {
    type Item = i32;

    fn next(&mut self) -> Option<i32> {
        self.0.forever().next()
    }
}

pub(crate) fn open_file_count() -> Option<u64> {
    std::fs::read_dir("/proc/self/fd").ok().map(|files| files.count() as u64)
}

pub(crate) fn process_usage() -> ProcessUsage {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let time = rustix::time::clock_gettime(rustix::time::ClockId::ProcessCPUTime);
    ProcessUsage {
        cpu_time: Duration::new(time.tv_sec as u64, time.tv_nsec as u32),
        resident_bytes: size_field(&status, "VmRSS:"),
        virtual_bytes: size_field(&status, "VmSize:"),
    }
}

/// The process's resident memory, without the pages of files, which the kernel can drop.
pub(crate) fn memory_in_use() -> Option<u64> {
    let statm = std::fs::read_to_string("/proc/self/statm").ok()?;
    let mut pages = statm.split(' ').skip(1).map(str::parse::<u64>);
    let (resident, of_files) = (pages.next()?.ok()?, pages.next()?.ok()?);
    Some(resident.saturating_sub(of_files) * rustix::param::page_size() as u64)
}

pub(crate) fn host_info() -> HostInfo {
    let uname = rustix::system::uname();
    let memory = std::fs::read_to_string("/proc/meminfo").unwrap_or_default();
    HostInfo {
        host_name: uname.nodename().to_string_lossy().into_owned(),
        os_name: uname.sysname().to_string_lossy().into_owned(),
        os_release: uname.release().to_string_lossy().into_owned(),
        total_memory_bytes: size_field(&memory, "MemTotal:").unwrap_or(0),
        free_memory_bytes: size_field(&memory, "MemAvailable:").unwrap_or(0),
    }
}

/// The memory that this process may use: the least of the machine's, its cgroups' limits and its resource limits.
pub(crate) fn memory_limit() -> Option<u64> {
    use rustix::process::{Resource, getrlimit};
    let machine = size_field(&read_text(Path::new("/proc/meminfo")).unwrap_or_default(), "MemTotal:");
    // These count address space, of which thread stacks and the allocator reserve this much without using it.
    let usable = |limit: u64| limit - (160 << 20).min(limit / 4 * 3);
    let limits = [Resource::As, Resource::Data].map(|resource| getrlimit(resource).current.map(usable));
    [machine, cgroup::memory_limit(read_text)].into_iter().chain(limits).flatten().min()
}

/// Restarts the program with one arena of the C library's allocator if its address space is limited. Each thread would
/// otherwise reserve 64 MiB of it. Returns only if that is not needed, or fails.
pub(crate) fn exec_with_one_malloc_arena() -> std::io::Result<()> {
    use rustix::process::{Resource, getrlimit};
    const VARIABLE: &str = "MALLOC_ARENA_MAX";
    if getrlimit(Resource::As).current.is_none() || std::env::var_os(VARIABLE).is_some() {
        return Ok(());
    }
    let mut command = std::process::Command::new(std::env::current_exe()?);
    Err(super::exec(command.args(std::env::args_os().skip(1)).env(VARIABLE, "1")))
}

/// The kernel's memory that counts against the limit of this process's cgroup.
pub(crate) fn kernel_memory() -> u64 {
    cgroup::kernel_memory(read_text).unwrap_or(0)
}

fn read_text(path: &Path) -> Option<String> {
    std::fs::read_to_string(path).ok()
}

/// The value in bytes of a line such as `VmRSS:  12 kB`.
fn size_field(text: &str, name: &str) -> Option<u64> {
    let kib = text.lines().find_map(|line| line.strip_prefix(name)?.trim().strip_suffix(" kB"))?;
    kib.parse::<u64>().ok().map(|kib| kib * 1024)
}
