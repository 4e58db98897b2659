//! Settings and fixed limits of client connections.

use std::time::Duration;

use crate::config::FourLetterWhitelist;
use crate::model::budget::Budget;
use crate::net::Resolver;

/// Settings of the I/O threads.
#[derive(Debug, Clone)]
pub(crate) struct NetOptions {
    /// Largest frame accepted, `jute.maxbuffer`.
    pub(crate) frame_max: usize,
    /// Connections per client address.
    pub(crate) max_per_address: Option<u32>,
    /// Connections in total.
    pub(crate) max_connections: Option<u32>,
    /// A further limit while the process is short of memory.
    pub(crate) max_connections_if_short: Option<u32>,
    /// The size of each socket's receive buffer, unless the kernel may choose it.
    pub(crate) receive_buffer_bytes: Option<usize>,
    /// A connection that has no session after this long is closed.
    pub(crate) sessionless_ms: u64,
    /// Above this many outstanding requests, connections with pending replies are not read.
    pub(crate) outstanding_max: i64,
    /// Close a connection whose request has been queued for longer than the session timeout.
    pub(crate) drop_stale: bool,
    /// A request queued for longer than this fails with `THROTTLED_OP`.
    pub(crate) throttled_wait_us: Option<u64>,
    /// The size above which a request is large, and the maximum total size of pending large requests.
    pub(crate) large_requests: Option<(u64, i64)>,
    /// Whether there is an audit log.
    pub(crate) audit: bool,
    /// `None` if activity summaries are off.
    pub(crate) activity: Option<crate::model::activity::Thresholds>,
    pub(crate) keep_alive: bool,
    /// Whether the plaintext port also accepts TLS.
    pub(crate) unified_port: bool,
    pub(crate) four_letter_whitelist: FourLetterWhitelist,
    /// Interval of each thread's heartbeat report.
    pub(crate) report_every: Duration,
    /// Interval of the replica's timer ticks.
    pub(crate) tick_every: Duration,
    /// Time allowed at shutdown for replying to the requests already read.
    pub(crate) drain: Duration,
    /// Maximum number of TLS handshakes in progress.
    pub(crate) handshakes_max: usize,
    pub(crate) resolver: Resolver,
}

impl NetOptions {
    /// The most connections that the server accepts now.
    pub(crate) fn connection_limit(&self, budget: &Budget) -> Option<u32> {
        let if_short = self.max_connections_if_short.filter(|_| budget.memory_is_short.get());
        self.max_connections.into_iter().chain(if_short).min()
    }
}

/// Bytes read from a socket at a time, into a buffer that all connections of a thread share.
pub(super) const RECEIVE_BYTES: usize = 64 * 1024;

/// Inline replies are written once they reach this size, even if more requests are waiting.
pub(super) const INLINE_REPLY_BYTES: usize = 256 * 1024;

/// Bytes written to a connection before the others get a turn.
pub(super) const WRITE_TURN_BYTES: usize = 2 * INLINE_REPLY_BYTES;

/// A connection's requests are not processed while it has this much unsent output.
pub(super) const OUTPUT_PAUSE_BYTES: usize = 128 << 10;

/// The most output that stays in a connection's buffer after it was sent, to save moving the rest.
pub(super) const OUTPUT_SENT_BYTES_MAX: usize = 1 << 20;

/// What may wait in a socket for a client that does not read. The kernel would take 4 MiB, and charge them to the cgroup.
pub(super) const SOCKET_UNSENT_BYTES: u32 = 32 << 10;

/// A connection is closed if another event is due while this many bytes of events are unsent. Replies do not count,
/// because flow control bounds them.
pub(super) const EVENTS_MAX_BYTES: usize = 16 << 20;

/// Budget for one connection's pending requests: the size of writes plus the estimated reply size of deferred reads.
/// Once it is exhausted, the connection is not read until all of them are answered.
pub(super) const PENDING_COST_MAX: u32 = 4 << 20;

/// Minimum charge of a deferred read. It limits their number, because other clients may grow the nodes meanwhile.
pub(super) const DEFERRED_READ_COST: u32 = 128 << 10;

/// Charge of a deferred ping, whose reply has a fixed size. A lease holder keeps sending pings while its write is stalled.
pub(super) const DEFERRED_PING_COST: u32 = 1 << 10;

/// The pending requests up to which pings pass the other limits, and the size of such a ping.
pub(super) const UPKEEP_PENDING_MAX: u32 = 256;
pub(super) const UPKEEP_PING_BYTES: usize = 64;

/// How often waiting connections look for room that another thread has freed.
pub(super) const WAITING_POLL_MS: u64 = 5;

/// How long one connection may hold the tree's read lock before yielding.
pub(super) const TREE_LOCK_MAX_US: u64 = 1_000;

/// Number of frames between checks of [`TREE_LOCK_MAX_US`].
pub(super) const CLOCK_CHECK_FRAMES: u32 = 16;

/// Largest outbound buffer that is retained for reuse.
pub(super) const OUTBOUND_RETAINED_BYTES: usize = 4 << 20;

/// A batch is submitted before the round ends once it has this many items or bytes.
pub(super) const SUBMISSION_ITEMS: usize = 1024;

/// See [`SUBMISSION_ITEMS`]. Small enough that the requests are still in the CPU cache when they are prepared.
pub(super) const SUBMISSION_BYTES: usize = 48 << 10;

/// Connections accepted per round.
pub(super) const ACCEPTS_PER_ROUND: usize = 64;

/// Watchers of large fan-outs notified per round.
pub(super) const EVENTS_PER_ROUND: usize = 64;

/// An event with at most this many watchers is delivered immediately.
pub(super) const SMALL_EVENT: usize = 16;

/// Maximum number of fan-outs in progress. Beyond it, the oldest is completed immediately.
pub(super) const FAN_OUTS_MAX: usize = 64;

/// How long to wait for the client to close after the final reply.
pub(super) const LINGER_MS: u64 = 1_000;
