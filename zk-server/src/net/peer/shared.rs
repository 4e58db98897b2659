//! What the peer thread shares with its handles and its helper threads.

use std::collections::{HashMap, VecDeque};
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use mio::net::TcpListener;
use mio::{Registry, Token, Waker};
use parking_lot::Mutex;

use super::login::OutgoingLogin;
use super::socket::{PeerSocket, Written};
use super::{PeerEvent, PeerOptions, PeerPort};
use crate::config::HostPort;
use crate::engine::zab::PeerConn;

/// Token of the thread's waker. All other tokens are numbers of connections and listeners.
pub(super) const WAKER: Token = Token(usize::MAX);

/// State shared by the peer thread and the handles.
#[derive(Debug)]
pub(super) struct Shared {
    pub(super) options: PeerOptions,
    pub(super) sockets: Mutex<HashMap<PeerConn, Arc<PeerSocket>>>,
    pub(super) listeners: Mutex<Vec<Listener>>,
    pub(super) addresses: super::addresses::KnownAddresses,
    pub(super) dialer: Mutex<Dialer>,
    pub(super) stopped: AtomicBool,
    pub(super) commands: Mutex<VecDeque<Command>>,
    pub(super) unflushed: Mutex<Vec<Arc<PeerSocket>>>,
    /// The thread sleeps, or is about to.
    pub(super) parked: AtomicBool,
    pub(super) waker: Waker,
    pub(super) registry: Registry,
    /// Connections and listeners are numbered together, from 1.
    pub(super) next_number: AtomicU64,
}

#[derive(Debug)]
pub(super) struct Listener {
    pub(super) token: Token,
    pub(super) port: PeerPort,
    pub(super) listener: TcpListener,
    /// Connections may be waiting.
    pub(super) ready: bool,
}

/// A command for the event loop.
#[derive(Debug)]
pub(super) enum Command {
    /// Take over an outgoing connection. The peer is verified against `host`.
    Adopt(Connected),
    /// Emit an event.
    Event(PeerEvent),
    /// Close immediately.
    Close {
        conn: PeerConn,
        reason: String,
    },
    /// Close immediately and log a warning.
    Reject {
        conn: PeerConn,
        reason: String,
    },
    /// Discard input; close once the output is written or after a timeout.
    Finish(PeerConn),
    /// The output is written; wait briefly for the peer to close.
    Finished(PeerConn),
    /// The host of an incoming connection was compared with its certificate.
    HostChecked {
        conn: PeerConn,
        result: Result<(), String>,
    },
    Resume(PeerConn),
    /// Exit the thread.
    Stop,
}

impl Shared {
    pub(super) fn next_number(&self) -> u64 {
        self.next_number.fetch_add(1, Ordering::Relaxed)
    }

    pub(super) fn socket(&self, conn: PeerConn) -> Option<Arc<PeerSocket>> {
        self.sockets.lock().get(&conn).cloned()
    }

    /// Adds a command and wakes the thread if it sleeps.
    pub(super) fn command(&self, command: Command) {
        self.commands.lock().push_back(command);
        if self.parked.swap(false, Ordering::SeqCst)
            && let Err(error) = self.waker.wake()
        {
            // Not fatal: its next timer wakes it.
            tracing::warn!(%error, "cannot wake the peer thread");
        }
    }

    pub(super) fn take_commands(&self) -> VecDeque<Command> {
        std::mem::take(&mut *self.commands.lock())
    }

    /// Marks the thread as about to sleep; returns `false` if there is work. Must be followed by [`Shared::unpark`].
    pub(super) fn park(&self) -> bool {
        self.parked.store(true, Ordering::SeqCst);
        self.commands.lock().is_empty()
    }

    /// Marks the thread as awake.
    pub(super) fn unpark(&self) {
        self.parked.store(false, Ordering::SeqCst);
    }

    /// Reports the outcome of a write to the event loop.
    pub(super) fn after_writing(&self, socket: &PeerSocket, written: Written) {
        let conn = socket.conn;
        for _ in 0..written.snapshots {
            self.command(Command::Event(PeerEvent::SnapshotSent { conn }));
        }
        if written.drained {
            self.command(Command::Event(PeerEvent::Drained { conn }));
        }
        if let Some(bytes) = written.backlog {
            self.command(Command::Event(PeerEvent::Backlog { conn, bytes }));
        }
        if written.finished {
            self.command(Command::Finished(conn));
        }
        if let Some(error) = written.broken {
            self.command(Command::Close { conn, reason: format!("cannot write: {error}") });
        }
    }
}

/// A request to connect.
#[derive(Debug)]
pub(super) struct Dial {
    pub(super) token: u64,
    pub(super) port: PeerPort,
    pub(super) addresses: Vec<HostPort>,
    /// The name to verify the peer against; by default, the host that was dialed.
    pub(super) name: Option<String>,
    /// For each address.
    pub(super) timeout: Duration,
}

/// The running and queued dials.
#[derive(Debug, Default)]
pub(super) struct Dialer {
    pub(super) threads: usize,
    pub(super) waiting: VecDeque<Dial>,
}

/// An outgoing connection, ready for the event loop.
#[derive(Debug)]
pub(super) struct Connected {
    pub(super) token: u64,
    pub(super) port: PeerPort,
    pub(super) stream: mio::net::TcpStream,
    /// The host name that the peer must prove.
    pub(super) host: String,
    pub(super) remote: SocketAddr,
    pub(super) login: Option<Box<OutgoingLogin>>,
}
