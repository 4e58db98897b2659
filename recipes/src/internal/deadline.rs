//! Deadlines from durations that the application chooses.

use std::time::Duration;

use tokio::time::Instant;

/// Effectively unlimited. Longer durations overflow `Instant` on some platforms.
const FOREVER: Duration = Duration::from_secs(30 * 365 * 24 * 3600);

/// The instant after `duration`, which may be `Duration::MAX`.
pub(crate) fn deadline_after(duration: Duration) -> Instant {
    Instant::now() + duration.min(FOREVER)
}
