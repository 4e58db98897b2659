//! Reasons for closing a client connection that operators need to see, with their log messages and metrics.

use std::collections::HashMap;
use std::mem::{Discriminant, discriminant};
use std::net::SocketAddr;

use zk_proto::{SessionId, Zxid};

use super::limits::EVENTS_MAX_BYTES;
use crate::model::metrics::Counter;
use crate::net::LogRateLimiter;

/// Why the server closes a client connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(super) enum Fault {
    #[error("too many connections from this address; maxClientCnxns is {max}")]
    TooManyFromAddress { max: u32 },
    #[error("too many connections; maxCnxns, the memory and the open file limit allow {max}")]
    TooManyConnections { max: u32 },
    #[error("too many TLS handshakes in progress; netty.server.outstandingHandshake.limit is {max}")]
    TooManyHandshakes { max: usize },
    #[error("TLS handshake not completed within {timeout_ms} ms")]
    HandshakeTimeout { timeout_ms: u64 },
    #[error("no connect request within {timeout_ms} ms")]
    ConnectTimeout { timeout_ms: u64 },
    #[error("connect request throttled (connection_throttle_tokens)")]
    Throttled,
    #[error("this server is not currently serving requests")]
    NotServing,
    #[error("this server is read-only and the client does not allow read-only mode")]
    ReadOnly,
    #[error("the client has seen zxid {client}, but this server's last zxid is {server}")]
    ZxidAhead { client: Zxid, server: Zxid },
    #[error("invalid request length {length}; jute.maxbuffer is {max}")]
    FrameLength { length: i32, max: usize },
    #[error("malformed {0}")]
    Malformed(&'static str),
    #[error("unknown operation code {0}")]
    UnknownOperation(i32),
    #[error("the client has not authenticated with a required scheme")]
    Unauthenticated,
    #[error("requests were queued for longer than the session timeout")]
    StaleRequests,
    #[error("pending large requests exceed largeRequestMaxBytes")]
    LargeRequests,
    #[error("more than {} MiB of watch events are unread", EVENTS_MAX_BYTES >> 20)]
    UnreadEvents,
    #[error(
        "it watches nodes whose events, for all watchers, do not fit into memory; see docs/reference/limits.md#memory"
    )]
    TooManyEvents,
    #[error(
        "its requests are held back for lack of disk space or memory, and nothing more has arrived for a session timeout; see docs/reference/limits.md#disconnected-clients"
    )]
    Silent,
    #[error(
        "memory is short, and its buffers take {bytes} bytes of the {limit} for all clients; see docs/reference/limits.md#memory"
    )]
    Memory { bytes: u64, limit: u64 },
    #[error("a request of {bytes} bytes does not fit into the server's memory")]
    RequestTooLarge { bytes: u64 },
    #[error(
        "{setting} is reached at {limit} bytes, and the watches of session {session} take {bytes} bytes. It expires unless another server \
         has room; see docs/reference/limits.md#memory"
    )]
    Watches { session: SessionId, setting: &'static str, limit: u64, bytes: u64 },
    #[error("session {0} had too many watches for this server")]
    Barred(SessionId),
    #[error("this address opens too many sessions while memory or disk space is short")]
    TooManySessions,
}

impl Fault {
    /// The Apache metric that counts this fault, if there is one.
    pub(super) fn counter(self) -> Option<Counter> {
        Some(match self {
            Fault::TooManyFromAddress { .. }
            | Fault::TooManyConnections { .. }
            | Fault::Throttled
            | Fault::TooManySessions => Counter::ConnectionRejected,
            Fault::TooManyHandshakes { .. } => Counter::TlsHandshakeExceeded,
            Fault::HandshakeTimeout { .. } => Counter::UnsuccessfulHandshake,
            Fault::ConnectTimeout { .. } => Counter::SessionlessConnectionsExpired,
            Fault::NotServing => Counter::CnxnClosedWithoutZkServerRunning,
            Fault::StaleRequests => Counter::StaleRequestsDropped,
            Fault::LargeRequests => Counter::LargeRequestsRejected,
            _ => return None,
        })
    }
}

/// Rate-limits each kind of fault separately, so that a frequent one cannot hide a rare one.
#[derive(Debug, Default)]
pub(super) struct FaultLog {
    limiters: HashMap<Discriminant<Fault>, LogRateLimiter>,
    /// For authentication failures.
    pub(super) auth: LogRateLimiter,
    /// For TLS errors.
    pub(super) tls: LogRateLimiter,
}

impl FaultLog {
    pub(super) fn log(&mut self, fault: Fault, remote: SocketAddr, now_ms: u64) {
        if let Some(suppressed) = self.limiters.entry(discriminant(&fault)).or_default().allow(now_ms) {
            tracing::warn!(%remote, suppressed, "closing client connection: {fault}");
        }
    }
}
