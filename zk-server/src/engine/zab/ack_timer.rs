//! Measures how long a log takes to make proposals durable.

use zk_proto::Zxid;

/// A log is stalled if it completes no sync for this long.
pub(crate) const STALL_MS: u64 = 1000;

/// Times one proposal after another, from when it is sent to a log until that log acknowledges it.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct AckTimer {
    /// The proposal that is being timed, and when its time began.
    pending: Option<(Zxid, u64)>,
    /// The last acknowledged proposal, and since when the next has been awaited.
    acked: (Zxid, u64),
    /// The last measurements, oldest first.
    recent_ms: [u64; 3],
}

impl AckTimer {
    /// Call when either watermark has changed. Returns the measurement that has completed, if any.
    pub(crate) fn update(&mut self, now_ms: u64, sent: Zxid, acked: Zxid) -> Option<u64> {
        if self.pending.is_none() || acked != self.acked.0 {
            self.acked = (acked, now_ms);
        }
        // The second condition ends the wait for a proposal that was truncated.
        let completed = self.pending.take_if(|(zxid, _)| *zxid <= acked || *zxid > sent);
        if self.pending.is_none() && sent > acked {
            self.pending = Some((sent, now_ms));
        }
        let took_ms = now_ms.saturating_sub(completed?.1);
        self.recent_ms = [self.recent_ms[1], self.recent_ms[2], took_ms];
        Some(took_ms)
    }

    /// The proposal that is being timed, and how long it has waited, in ms.
    pub(crate) fn waiting(&self, now_ms: u64) -> Option<(Zxid, u64)> {
        self.pending.map(|(zxid, since_ms)| (zxid, now_ms.saturating_sub(since_ms)))
    }

    /// For how long the log has had work and acknowledged nothing, in ms.
    pub(crate) fn stalled_ms(&self, now_ms: u64) -> u64 {
        self.pending.map_or(0, |_| now_ms.saturating_sub(self.acked.1))
    }

    /// The lowest recent latency, which a past stall does not raise, or the current wait if that is longer, in ms.
    pub(crate) fn latency_ms(&self, now_ms: u64) -> u64 {
        self.recent_ms
            .into_iter()
            .min()
            .unwrap_or(0)
            .max(self.waiting(now_ms).map_or(0, |(_, waited_ms)| waited_ms))
    }
}

/// Whether one log's latency is so much higher than another's that noise does not explain it.
pub(crate) fn is_much_slower(latency_ms: u64, other_ms: u64) -> bool {
    latency_ms >= (4 * other_ms).max(other_ms + 20)
}
