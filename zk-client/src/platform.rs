//! What differs between systems. Above all, `Instant` does not count a system suspend on Linux and macOS.

use std::sync::LazyLock;
use std::time::{Duration, Instant};

/// Total time that the system has been suspended since the first call.
///
/// The two clocks are read in an order that never mistakes preemption between the reads for a suspend.
pub(crate) fn time_suspended() -> Duration {
    static START: LazyLock<(Instant, Duration)> = LazyLock::new(|| (Instant::now(), continuous_time()));
    let (awake, continuous) = *START;
    continuous_time().saturating_sub(continuous).saturating_sub(awake.elapsed())
}

/// Reads a clock that keeps running during suspend.
#[cfg(any(target_os = "linux", target_os = "android", target_vendor = "apple"))]
fn continuous_time() -> Duration {
    use rustix::time::{ClockId, clock_gettime};
    #[cfg(target_vendor = "apple")]
    let clock = ClockId::Monotonic;
    #[cfg(not(target_vendor = "apple"))]
    let clock = ClockId::Boottime;
    Duration::try_from(clock_gettime(clock)).unwrap_or_default()
}

/// Falls back to the wall clock. A forward step then counts as a suspend, which can only shorten a lease.
#[cfg(not(any(target_os = "linux", target_os = "android", target_vendor = "apple")))]
fn continuous_time() -> Duration {
    std::time::UNIX_EPOCH.elapsed().unwrap_or_default()
}

/// Keeps a write to a closed connection from raising SIGPIPE. Apple's systems have a socket option instead, which tokio sets.
#[cfg(any(target_os = "linux", target_os = "android"))]
pub(crate) const SEND_FLAGS: i32 = rustix::net::SendFlags::NOSIGNAL.bits() as i32;
#[cfg(not(any(target_os = "linux", target_os = "android")))]
pub(crate) const SEND_FLAGS: i32 = 0;
