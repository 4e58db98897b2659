//! Keeps retries from adding to the load of an overloaded service.

use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use http::HeaderMap;

/// The successful calls that pay for one retry.
const RETRY_COST: u32 = 10;
/// The retries that a channel starts with, and the most that it can save.
const MAX_RETRIES: u32 = 10;
/// A call does not wait for a longer pushback.
const MAX_PUSHBACK: Duration = Duration::from_secs(30);

/// A channel's budget for retries to providers that are overloaded.
pub(super) struct RetryBudget(AtomicU32);

impl RetryBudget {
    pub fn new() -> Self {
        RetryBudget(AtomicU32::new(MAX_RETRIES * RETRY_COST))
    }

    pub fn deposit(&self) {
        self.update(|balance| (balance < MAX_RETRIES * RETRY_COST).then_some(balance + 1));
    }

    /// Pays for a retry, if the balance allows it.
    pub fn withdraw(&self) -> bool {
        self.update(|balance| balance.checked_sub(RETRY_COST))
    }

    pub fn is_spent(&self) -> bool {
        self.0.load(Ordering::Relaxed) < RETRY_COST
    }

    fn update(&self, change: impl FnMut(u32) -> Option<u32>) -> bool {
        self.0.try_update(Ordering::Relaxed, Ordering::Relaxed, change).is_ok()
    }
}

/// How long a provider wants a retry to wait. `None` forbids it, as a negative or invalid value does in gRPC.
pub(super) fn pushback(headers: &HeaderMap) -> Option<Duration> {
    let Some(value) = headers.get("grpc-retry-pushback-ms") else { return Some(Duration::ZERO) };
    Some(Duration::from_millis(value.to_str().ok()?.parse().ok()?)).filter(|delay| *delay <= MAX_PUSHBACK)
}
