//! Keeps a `leaderTimeout` below the default from causing one election after another.

/// Longer than a pause of 2 s, and short enough that the connections of 10 s sessions are held through the election.
pub(crate) const DEFAULT_LEADER_TIMEOUT_MS: u32 = 2500;

/// Longer than sessions last, because each election restarts their timeouts.
const BACKOFF_MS: u64 = 120_000;

#[derive(Debug, Default)]
pub(super) struct Backoff {
    until_ms: u64,
}

impl Backoff {
    /// Records that this server was paused for the timeout, or has lost its quorum.
    pub(super) fn start(&mut self, now_ms: u64) {
        self.until_ms = now_ms + BACKOFF_MS;
    }

    /// The timeout to announce as leader.
    pub(super) fn timeout_ms(&self, configured_ms: Option<u32>, now_ms: u64) -> Option<u32> {
        configured_ms.map(|ms| if now_ms < self.until_ms { ms.max(DEFAULT_LEADER_TIMEOUT_MS) } else { ms })
    }
}
