//! What a connection takes from the budget, and how it is held back.

use super::charge::Charge;

/// What a connection's next frame waits for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Wait {
    /// This many bytes, for itself or its reply.
    Memory(u64),
    /// Room among the unanswered writes, for one of this size.
    Write(u64),
    /// Room among the replies that follow those writes, for one of this size.
    Reply(u64),
}

/// A connection's part in the budget. An idle one has none.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Strain {
    /// What [`ClientBuffers`](super::buffers::ClientBuffers) counts for it.
    pub(super) charge: Charge,
    /// The charge for its unanswered large writes.
    pub(super) large_write_bytes: u32,
    /// When its buffers last gained or lost data (monotonic ms).
    pub(super) moved_ms: u64,
    pub(super) wait: Option<Wait>,
    /// When it has waited so long for its next frame that the session is in danger (monotonic ms).
    pub(super) overdue_ms: Option<u64>,
    /// Since when it has been held back and nothing has arrived from its client (monotonic ms).
    pub(super) silent_since_ms: Option<u64>,
    /// It is not read for a moment, because writes are being slowed down.
    pub(super) is_paused: bool,
    /// Until when its writes have used up their share of the allowed rate, in µs since the server started.
    pub(super) paced_until_us: u64,
}

impl Strain {
    /// Whether nothing is left of it.
    #[inline]
    pub(super) fn is_over(&self, now_us: u64) -> bool {
        (self.charge, self.large_write_bytes, self.wait, self.overdue_ms) == Default::default()
            && !self.is_paused
            && self.paced_until_us <= now_us
    }
}
