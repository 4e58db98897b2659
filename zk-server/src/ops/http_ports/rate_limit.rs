//! Serializes expensive commands and spaces them out.

use std::time::{Duration, Instant};

use hyper::StatusCode;
use parking_lot::Mutex;

use super::Rejection;

/// Holds the earliest start of the next command, and is locked while one runs.
#[derive(Default)]
pub(super) struct RateLimit(Mutex<Option<Instant>>);

impl RateLimit {
    /// Runs `command`, or rejects it with 429 rather than block one of the few report threads. After a success,
    /// `pause` maps the command's duration to the delay before the next one.
    pub(super) fn run<T>(
        &self,
        pause: impl FnOnce(Duration) -> Duration,
        command: impl FnOnce() -> Result<T, Rejection>,
    ) -> Result<T, Rejection> {
        let mut next = self.0.try_lock().ok_or_else(|| retry_after(Duration::ZERO))?;
        let started = Instant::now();
        if let Some(next) = next.filter(|next| *next > started) {
            return Err(retry_after(next - started));
        }
        let result = command()?;
        *next = Some(Instant::now() + pause(started.elapsed()));
        Ok(result)
    }
}

fn retry_after(wait: Duration) -> Rejection {
    let seconds = wait.as_secs() + 1;
    let rejection =
        Rejection::new(StatusCode::TOO_MANY_REQUESTS, format!("Rate limited; retry in {seconds} s"));
    Rejection { header: Some(("retry-after", seconds.to_string())), ..rejection }
}
