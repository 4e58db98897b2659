//! Deadlines from durations that the application chooses.

use std::time::Duration;

use futures::FutureExt;
use tokio::time::Instant;

use crate::error::{RecipeError, Result};

/// Effectively unlimited. Longer durations overflow `Instant` on some platforms.
const FOREVER: Duration = Duration::from_secs(30 * 365 * 24 * 3600);

/// The instant after `duration`, which may be `Duration::MAX`.
pub(crate) fn deadline_after(duration: Duration) -> Instant {
    Instant::now() + duration.min(FOREVER)
}

/// Runs `acquire`, or fails with `Timeout` after `within`.
pub(crate) fn acquired_within<T>(
    within: Duration,
    acquire: impl Future<Output = Result<T>>,
) -> impl Future<Output = Result<T>> {
    tokio::time::timeout(within, acquire)
        .map(move |acquired| acquired.unwrap_or(Err(RecipeError::Timeout(within))))
}
