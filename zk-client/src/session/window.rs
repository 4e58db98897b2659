//! Paces the requests of a holder, so that its renewals are not queued behind them for long.
//!
//! A renewal shares the connection with everything else, in both directions. The window admits as many bytes as the link
//! has recently moved in a sixteenth of the session timeout. The size of a reply is known only afterwards, so each read is
//! assumed to return as much as the recent ones did, and the number of reads grows only with the evidence.
//!
//! That fails if large replies suddenly follow small ones. The holder then saves its lease by [reconnecting](super::renewal),
//! and for a while assumes that every reply is as large as a node can be.
//!
//! A server also stops reading a connection on which many reads wait behind a write. While no reply arrives, the window
//! therefore admits only a few requests. The others could not be answered yet anyway.

use std::time::Duration;

use tokio::time::Instant;
use zk_proto::OpCode;

/// The bytes that may be in flight on a link of unknown speed.
const BYTES_MIN: usize = 256 * 1024;
/// The reads that may be in flight at first, and once as many have been answered.
pub(super) const READS_AT_FIRST: usize = 128;
const READS_OF_SMALL_NODES: usize = 256;
/// One more read may be in flight for each time that the link has moved this many bytes.
const BYTES_PER_READ: usize = 64 * 1024;

/// After replies have delayed a renewal for too long: the reads that may be in flight, the bytes for one more, and the
/// number of intervals for which that applies.
const WARY_READS: usize = 2;
const WARY_BYTES_PER_READ: usize = 1024 * 1024;
const WARY_INTERVALS: u32 = 16 * 30;

/// The requests in flight at which a read is held back while no reply arrives. A server accepts six listings behind a write.
pub(super) const STALLED_REQUESTS: usize = 4;

/// Whether the reply to `op` can be large.
pub(super) fn is_read(op: OpCode) -> bool {
    use OpCode::{GetChildren, GetChildren2, GetData, GetEphemerals, MultiRead};
    matches!(op, GetData | GetChildren | GetChildren2 | MultiRead | GetEphemerals)
}

/// The requests that were answered in one interval.
#[derive(Debug, Default, Clone, Copy)]
struct Traffic {
    bytes: usize,
    reads: usize,
    /// The size of the replies to those reads.
    read_bytes: usize,
}

/// The recent traffic of the current connection.
#[derive(Debug)]
pub(super) struct Window {
    interval: Duration,
    started: Instant,
    current: Traffic,
    previous: Traffic,
    wary_until: Option<Instant>,
    last_reply: Instant,
}

impl Window {
    pub(super) fn new(session_timeout: Duration, now: Instant) -> Self {
        let (current, previous) = Default::default();
        Window {
            interval: session_timeout / 16,
            started: now,
            current,
            previous,
            wary_until: None,
            last_reply: now,
        }
    }

    /// Records that replies have delayed a renewal for too long.
    pub(super) fn overran(&mut self, now: Instant) {
        self.wary_until = Some(now + WARY_INTERVALS * self.interval);
    }

    /// Starts over on a new connection.
    pub(super) fn attached(&mut self, session_timeout: Duration, now: Instant) {
        *self = Window { wary_until: self.wary_until, ..Window::new(session_timeout, now) };
    }

    fn moved(&self) -> usize {
        self.current.bytes.max(self.previous.bytes)
    }

    fn expected_reply(&self) -> usize {
        let mean = |traffic: Traffic| traffic.read_bytes / traffic.reads.max(1);
        mean(self.current).max(mean(self.previous))
    }

    /// Forgets old traffic.
    pub(super) fn advance(&mut self, now: Instant) {
        if now >= self.started + self.interval {
            let ended = std::mem::take(&mut self.current);
            self.previous = if now < self.started + 2 * self.interval { ended } else { Traffic::default() };
            self.started = now;
        }
    }

    /// Records a reply.
    pub(super) fn answered(&mut self, op: OpCode, request_bytes: usize, reply_bytes: usize, now: Instant) {
        self.advance(now);
        self.last_reply = now;
        self.current.bytes = self.current.bytes.saturating_add(request_bytes + reply_bytes);
        if is_read(op) {
            self.current.reads += 1;
            self.current.read_bytes = self.current.read_bytes.saturating_add(reply_bytes);
        }
    }

    /// Whether replies have stopped for a sixty-fourth of the session timeout, although a request was sent at `oldest`.
    pub(super) fn is_stalled(&self, oldest: Instant, now: Instant) -> bool {
        now > oldest.max(self.last_reply) + self.interval / 4
    }

    /// Whether another request may follow those in flight, which have `request_bytes` and include `reads`.
    pub(super) fn has_room(&self, request_bytes: usize, reads: usize) -> bool {
        let (moved, answered) = (self.moved(), self.current.reads + self.previous.reads);
        let reads_max = match self.wary_until {
            Some(until) if self.started < until => WARY_READS + moved / WARY_BYTES_PER_READ,
            _ => (READS_AT_FIRST + answered).min(READS_OF_SMALL_NODES) + moved / BYTES_PER_READ,
        };
        request_bytes.saturating_add(reads.saturating_mul(self.expected_reply())) < moved.max(BYTES_MIN)
            && reads < reads_max
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const T: Duration = Duration::from_secs(16);

    fn reads_admitted(window: &Window) -> usize {
        (0..).find(|&reads| !window.has_room(0, reads)).unwrap()
    }

    /// The reads that are admitted after ten seconds of replies of this size, at this many bytes per second.
    fn reads_after(reply_bytes: u32, rate: u32) -> usize {
        let start = Instant::now();
        let mut window = Window::new(T, start);
        for reply in 1..=10 * (rate / reply_bytes) {
            let now = start + Duration::from_secs(1) * reply / (rate / reply_bytes);
            window.answered(OpCode::GetData, 0, reply_bytes as usize, now);
        }
        reads_admitted(&window)
    }

    #[test]
    fn the_window_follows_the_link_and_the_size_of_the_replies() {
        assert_eq!(reads_admitted(&Window::new(T, Instant::now())), READS_AT_FIRST);
        assert_eq!(reads_after(1_000_000, 1_000_000), 1);
        assert_eq!(reads_after(100_000, 2_500_000), 25);
        assert_eq!(reads_after(100, 20_000), READS_OF_SMALL_NODES);
        assert!(reads_after(1000, 100_000_000) > 1000);
    }

    #[test]
    fn a_connection_that_ends_behind_a_backlog_makes_the_next_ones_wary() {
        let start = Instant::now();
        let mut window = Window::new(T, start);
        window.overran(start);
        window.attached(T, start);
        assert_eq!(reads_admitted(&window), WARY_READS);
        window.advance(start + 30 * T);
        assert_eq!(reads_admitted(&window), READS_AT_FIRST);
    }

    #[test]
    fn an_idle_connection_starts_over() {
        let start = Instant::now();
        let mut window = Window::new(T, start);
        window.answered(OpCode::SetData, 100 << 20, 0, start);
        assert!(window.has_room(50 << 20, 0));
        window.advance(start + T / 8);
        assert!(!window.has_room(BYTES_MIN, 0));
    }
}
