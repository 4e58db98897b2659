//! Election and quorum connections between servers.
//!
//! One thread, `zk-peer`, accepts and reads all of them, decodes packets without interpreting them, and passes each
//! round's events to a callback. Each dial and each outgoing snapshot uses a short-lived helper thread.
//!
//! **Writes need no wake-up.** [`PeerHandle::flush`] writes on the calling thread, so a proposal is in the kernel when
//! the step that produced it ends. `zk-peer` writes what the socket did not accept. Each connection's output has its
//! own lock, so the order of [`PeerHandle::send`] calls is the order on the wire.
//!
//! **Snapshots stay in order.** [`PeerHandle::stream_snapshot`] reserves a position in the output. A helper thread
//! fills it, a bounded amount ahead of the socket, and later output follows it.
//!
//! **Event order.** A connection starts with `Accepted` or `Dialed` and ends with exactly one `Closed`, whichever side
//! closed it.
//!
//! [`transport`] hides TLS, and [`login`] completes SASL before any packet is delivered.

mod addresses;
mod dial;
mod event_loop;
mod handle;
mod host_check;
mod login;
mod ports;
mod receive;
mod shared;
mod snapshot;
mod socket;
#[cfg(test)]
mod tests;
mod transport;

use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use zk_proto::Zxid;

use super::Resolver;
use super::secure::Secure;
use crate::engine::member::PeerPort;
use crate::engine::tree::Tree;
use crate::engine::zab::PeerConn;
use crate::engine::zab::wire::QuorumPacket;
use crate::model::budget::TreeCapacity;
use crate::net::tls::Credentials;
use crate::net::tree_stream::StreamOptions;
use crate::platform::supervisor::Supervisor;
pub use handle::{PeerHandle, PeerNet};
pub use login::PeerSasl;
pub(crate) use ports::{LearnerPort, PeerPorts, PortOptions};
pub use snapshot::tree_source;

impl std::fmt::Display for PeerPort {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            PeerPort::Election => "election",
            PeerPort::Quorum => "quorum",
        })
    }
}

/// An event on a peer connection.
#[derive(Debug)]
pub enum PeerEvent {
    /// An incoming connection, not necessarily from an ensemble member.
    Accepted {
        conn: PeerConn,
        port: PeerPort,
        /// The remote address. IPv4-mapped addresses are converted to IPv4.
        remote: IpAddr,
    },
    /// The result of [`PeerHandle::dial`].
    Dialed {
        /// As given to [`PeerHandle::dial`].
        token: u64,
        /// The connection and its remote address, or the error of each address.
        result: Result<(PeerConn, IpAddr), String>,
    },
    /// Unframed bytes on an election connection.
    Received {
        conn: PeerConn,
        /// At least one.
        bytes: Vec<u8>,
    },
    /// Packets on a quorum connection.
    Packets {
        conn: PeerConn,
        /// At least one, in order.
        packets: Vec<QuorumPacket>,
    },
    /// Part of a packet or snapshot arrived on an outgoing quorum connection.
    Heard { conn: PeerConn },
    /// The snapshot that follows a SNAP packet is complete. The packet itself was delivered earlier.
    SnapshotReceived {
        /// The connection, dialed on [`PeerPort::Quorum`].
        conn: PeerConn,
        /// The zxid of the SNAP packet.
        zxid: Zxid,
        /// The decoded snapshot.
        tree: Box<Tree>,
    },
    /// A [`PeerHandle::stream_snapshot`] has been completely written to the socket.
    SnapshotSent { conn: PeerConn },
    /// Output that an earlier [`PeerHandle::flush`] could not write has now been written.
    Drained { conn: PeerConn },
    /// Unsent output exceeds [`PeerOptions::backlog_bytes`]. Not repeated until it has fallen to half of that.
    Backlog {
        conn: PeerConn,
        /// Unsent bytes, excluding snapshots.
        bytes: usize,
    },
    /// The last event of a connection.
    Closed {
        conn: PeerConn,
        /// Why, for the log.
        reason: String,
    },
}

/// Settings of the connections between servers.
#[derive(Debug, Clone)]
pub struct PeerOptions {
    /// Accepted connections from one address, both ports together.
    pub connections_per_address_max: usize,
    /// Accepted connections in total, both ports together.
    pub connections_max: usize,
    /// Time allowed for an incoming connection's first byte (election port) or first complete packet (quorum port).
    pub first_packet_ms: u64,
    /// How long a closing quorum connection waits for the peer to read the remaining output. It is short, because old packets
    /// make a dropped learner believe in its leader, and answer its clients while their sessions expire.
    pub finish_ms: u64,
    /// How long to wait for the peer to close after the last byte. Closing earlier can discard that byte.
    pub linger_ms: u64,
    /// See [`PeerEvent::Backlog`].
    pub backlog_bytes: usize,
    /// Size limits for input on quorum connections.
    pub stream: StreamOptions,
    pub(crate) tree_capacity: Arc<TreeCapacity>,
    /// A connection fails if sent data stays unacknowledged for this long.
    pub silence_ms: u64,
    /// Set with `leaderTimeout`. Limits the silence of an election connection, and the time for one attempt to connect. TCP's
    /// backoff would otherwise keep the members apart for as long again as a network outage has lasted.
    pub(crate) retry_after: Option<Duration>,
    /// TCP keep-alive, `tcpKeepAlive`.
    pub keep_alive: bool,
    pub(crate) resolver: Resolver,
    /// Notified if the peer thread fails.
    pub(crate) supervisor: Supervisor,
    /// `None` disables TLS.
    pub tls: Option<PeerTls>,
    /// `None` disables SASL.
    pub sasl: Option<PeerSasl>,
}

/// TLS between servers.
#[derive(Debug, Clone)]
pub struct PeerTls {
    /// The key and trust stores.
    pub credentials: Arc<Credentials>,
    /// `sslQuorum`: outgoing connections use TLS.
    pub dial: bool,
    /// `portUnification`: incoming connections may be plaintext.
    pub optional: bool,
}

impl PeerTls {
    /// TLS state for an incoming connection.
    fn accept(&self) -> io::Result<Secure> {
        if self.optional {
            Ok(Secure::Either(self.credentials.clone()))
        } else {
            Secure::accept(&self.credentials)
        }
    }

    /// TLS state for an outgoing connection to `host`, a name or an IP address.
    fn connect(&self, host: String) -> io::Result<Option<Secure>> {
        if !self.dial {
            return Ok(None);
        }
        Secure::connect(&self.credentials, host).map(Some)
    }
}

impl Default for PeerOptions {
    fn default() -> Self {
        PeerOptions {
            connections_per_address_max: 128,
            connections_max: 1024,
            first_packet_ms: 10_000,
            finish_ms: 300,
            linger_ms: 1_000,
            backlog_bytes: 16 << 20,
            stream: StreamOptions::default(),
            tree_capacity: Arc::default(),
            silence_ms: 15_000,
            retry_after: None,
            keep_alive: false,
            resolver: Resolver::default(),
            supervisor: Supervisor::default(),
            tls: None,
            sasl: None,
        }
    }
}
