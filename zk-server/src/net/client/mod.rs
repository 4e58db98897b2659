//! Client connections: framing, limits, back-pressure and per-connection ordering.
//!
//! A connection stays on one I/O thread from accept to close. In each round, that thread's event loop ([`io_thread`]):
//!
//! 1. reads each ready socket once, into a shared buffer;
//! 2. answers reads from the tree, with one socket write, unless the connection has pending requests;
//! 3. submits all other requests to the replica as one batch;
//! 4. writes the replies and watch events that the replica has produced.
//!
//! It is a plain loop rather than tokio tasks. Measured with a constant reply, that saves 230 bytes per idle connection
//! and 12% CPU per request at depth 1. It also keeps the processing order, on which the guarantees to clients depend,
//! in one function.
//!
//! An idle connection owns no buffer. Incomplete frames and unsent output are buffered within the bounds in [`limits`].

mod accept;
mod admission;
mod audit;
mod batch;
mod buffers;
mod charge;
mod client_limits;
mod command;
mod conn;
mod fault;
mod frame;
mod handshakes;
mod heartbeats;
mod inbox;
mod io_thread;
mod limits;
mod pending;
mod ports;
mod serving;
mod slots;
mod strain;
#[cfg(test)]
mod tests;
mod throttle;
mod transport;
mod write_turns;

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU64, AtomicUsize};
use std::time::Instant;

use parking_lot::Mutex;

use crate::engine::auth::Providers;
use crate::engine::replica::Shared;
use crate::engine::replica::messages::Input;
use crate::engine::session::TimeoutLimits;
use crate::model::budget::{Budget, Gauge};
use crate::net::security::Authenticator;
use crate::net::tls::Credentials;
pub(crate) use client_limits::ClientLimits;
pub(crate) use command::{AdminRequest, Command, ConnReport, FourLetterRequest};
pub(crate) use inbox::Inbox;
pub(crate) use io_thread::{IoThread, poller};
pub(crate) use limits::NetOptions;
pub(crate) use ports::{ClientPort, Listeners};
pub(crate) use serving::{Serving, ServingGeneration, ServingState};
pub(crate) use throttle::Throttle;

/// The interface from the I/O threads to the rest of the server.
pub(crate) trait Upstream: Send + Sync {
    /// Submits an input to the replica, which may run on this thread. Must not be called with the tree locked.
    fn submit(&self, input: Input);
    /// Processes the inputs that other threads queued for the replica. Must not be called with the tree locked.
    fn run_queued(&self);
    /// Queues a four-letter word, to be answered with [`FourLetterRequest::reply`].
    fn four_letter(&self, request: FourLetterRequest);
    /// Queues an administrative command, to be answered with [`AdminRequest::reply`].
    fn admin(&self, request: AdminRequest);
}

/// State shared by the I/O threads of a server.
pub(crate) struct Net {
    pub(crate) options: NetOptions,
    pub(crate) shared: Arc<Shared>,
    pub(crate) budget: Arc<Budget>,
    pub(crate) providers: Arc<Providers>,
    pub(crate) authenticator: Authenticator,
    pub(crate) timeouts: TimeoutLimits,
    pub(crate) upstream: Arc<dyn Upstream>,
    pub(crate) inboxes: Arc<[Inbox]>,
    /// The plaintext address, or the TLS address if there is no plaintext port.
    pub(crate) address: Mutex<SocketAddr>,
    /// The address of `secureClientPort`.
    pub(crate) secure_address: Mutex<Option<SocketAddr>>,
    /// The key and trust stores for client connections.
    pub(crate) tls: Option<Arc<Credentials>>,
    pub(crate) clients: ClientLimits,
    pub(crate) buffers: buffers::ClientBuffers,
    pub(crate) admission: Mutex<admission::Admission>,
    /// The connections that are paused after a write, on all threads.
    pub(crate) paused: Gauge,
    /// Changed by [`Net::serve`].
    pub(crate) serving: ServingState,
    /// Connections of each thread.
    pub(crate) connections: Vec<AtomicUsize>,
    /// The origin of all monotonic times.
    pub(crate) started: Instant,
    pub(crate) auth_failed: AtomicU64,
    /// Requests awaiting a reply from the replica, on all threads.
    pub(crate) outstanding: AtomicI64,
    /// Bytes of the large ones among them.
    pub(crate) large_bytes: AtomicI64,
    /// Limits the rate of connect requests.
    pub(crate) throttle: Mutex<Throttle>,
    /// TLS handshakes in progress, on all threads.
    pub(crate) handshakes: AtomicUsize,
}
