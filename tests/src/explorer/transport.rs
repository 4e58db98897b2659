//! In-memory byte streams that replace TCP for the production client in the recipe explorer.
//!
//! The client connects through a [`SimConnector`] and gets a [`Transport`]. The other end of every stream is in
//! [`Connections`], where the explorer's `network` module collects the bytes that the client wrote, delivers the
//! servers' replies, and closes or resets the connection.

use std::collections::BTreeMap;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use async_trait::async_trait;
use bytes::BytesMut;
use fastrand::Rng;
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::Notify;
use zk_client::{Connector, Host, Transport};

/// What happens when a process tries to connect.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) enum ConnectBehavior {
    /// The connection is established immediately.
    #[default]
    Accept,
    /// The attempt fails with "connection refused".
    Refuse,
    /// The attempt never completes, as if its packets were dropped.
    Hang,
}

/// The state of one connection on the client's side.
#[derive(Debug, Default)]
pub(super) struct Conn {
    pub process: usize,
    pub server: usize,
    /// Bytes that the client has written and the network has not collected yet.
    pub sent: BytesMut,
    /// Bytes that have been delivered and the client has not read yet.
    received: BytesMut,
    /// The server has closed the connection.
    closed: bool,
    /// The connection was reset.
    broken: bool,
    /// The client has dropped its stream.
    pub dropped: bool,
    /// If set, the number of bytes that the client can still write before the connection breaks.
    write_budget: Option<usize>,
    reader: Option<Waker>,
}

#[derive(Debug, Default)]
struct State {
    conns: BTreeMap<usize, Conn>,
    next_id: usize,
    connect_behaviors: BTreeMap<usize, ConnectBehavior>,
}

/// All client connections of a run, by connection ID.
#[derive(Debug, Default)]
pub(super) struct Connections {
    state: Mutex<State>,
    /// Wakes the event loop when a client connects, writes or disconnects.
    pub activity: Notify,
}

impl Connections {
    /// Sets the outcome of a process's future connection attempts.
    pub fn set_connect_behavior(&self, process: usize, behavior: ConnectBehavior) {
        self.state.lock().connect_behaviors.insert(process, behavior);
    }

    /// Visits every connection, oldest first, and then removes those that the client has dropped.
    pub fn for_each(&self, mut visit: impl FnMut(usize, &mut Conn)) {
        let mut state = self.state.lock();
        for (id, conn) in &mut state.conns {
            visit(*id, conn);
        }
        state.conns.retain(|_, conn| !conn.dropped);
    }

    /// The connection ID and process ID of every open connection.
    pub fn list_open(&self) -> Vec<(usize, usize)> {
        let state = self.state.lock();
        state.conns.iter().filter(|(_, conn)| !conn.dropped).map(|(id, conn)| (*id, conn.process)).collect()
    }

    /// The index of the server to which a process is connected.
    pub fn server_of(&self, process: usize) -> Option<usize> {
        let state = self.state.lock();
        state.conns.values().find(|conn| conn.process == process && !conn.dropped).map(|conn| conn.server)
    }

    /// Changes a connection and wakes the task that is reading from it.
    fn update_and_wake(&self, conn: usize, change: impl FnOnce(&mut Conn)) {
        let waker = match self.state.lock().conns.get_mut(&conn) {
            Some(conn) => {
                change(conn);
                conn.reader.take()
            }
            None => None,
        };
        waker.into_iter().for_each(Waker::wake);
    }

    /// Makes bytes available for the client to read.
    pub fn deliver(&self, conn: usize, bytes: &[u8]) {
        self.update_and_wake(conn, |conn| conn.received.extend_from_slice(bytes));
    }

    /// Closes the server's end. The client reads the remaining bytes and then end of file.
    pub fn close(&self, conn: usize) {
        self.update_and_wake(conn, |conn| conn.closed = true);
    }

    /// Resets the connection and discards the bytes that the client has not read.
    pub fn reset(&self, conn: usize) {
        self.update_and_wake(conn, |conn| {
            conn.received.clear();
            conn.broken = true;
        });
    }

    /// Breaks the connection after the client has written `write_budget` more bytes, typically in the middle of a
    /// frame.
    pub fn break_after_writing(&self, conn: usize, write_budget: usize) {
        if let Some(conn) = self.state.lock().conns.get_mut(&conn) {
            conn.write_budget = Some(write_budget);
        }
    }
}

/// The host name that leads to any server, as that of a load balancer does.
pub(super) const ANY_SERVER: &str = "any";

/// Connects one process to the simulated servers, whose host names are `s0`, `s1` and so on.
pub(super) struct SimConnector {
    process: usize,
    connections: Arc<Connections>,
    servers: usize,
    /// The servers that [`ANY_SERVER`] leads to next, and the source of their order. Each round has every server
    /// twice, so one is chosen at most four times in a row.
    balancer: Mutex<(Vec<usize>, Rng)>,
}

impl SimConnector {
    pub fn new(process: usize, connections: Arc<Connections>, servers: usize, seed: u64) -> Self {
        let balancer = Mutex::new((Vec::new(), Rng::with_seed(seed ^ (process as u64) << 32)));
        SimConnector { process, connections, servers, balancer }
    }

    fn resolve(&self, name: &str) -> Option<usize> {
        if name != ANY_SERVER {
            return name.strip_prefix('s')?.parse().ok();
        }
        let (round, rng) = &mut *self.balancer.lock();
        if round.is_empty() {
            round.extend((0..self.servers).chain(0..self.servers));
            rng.shuffle(round);
        }
        round.pop()
    }
}

#[async_trait]
impl Connector for SimConnector {
    async fn connect(&self, host: &Host, _: Duration) -> io::Result<Box<dyn Transport>> {
        let server = self.resolve(&host.name).ok_or(io::ErrorKind::NotFound)?;
        let behavior =
            self.connections.state.lock().connect_behaviors.get(&self.process).copied().unwrap_or_default();
        match behavior {
            ConnectBehavior::Refuse => return Err(io::ErrorKind::ConnectionRefused.into()),
            ConnectBehavior::Hang => std::future::pending::<()>().await,
            ConnectBehavior::Accept => {}
        }
        let mut state = self.connections.state.lock();
        let id = state.next_id;
        state.next_id += 1;
        state.conns.insert(id, Conn { process: self.process, server, ..Conn::default() });
        drop(state);
        self.connections.activity.notify_one();
        Ok(Box::new(ClientStream { id, connections: self.connections.clone() }))
    }
}

/// The client's end of a connection.
struct ClientStream {
    id: usize,
    connections: Arc<Connections>,
}

impl AsyncRead for ClientStream {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, out: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let mut state = self.connections.state.lock();
        let Some(conn) = state.conns.get_mut(&self.id) else { return Poll::Ready(Ok(())) };
        if conn.broken {
            return Poll::Ready(Err(io::ErrorKind::ConnectionReset.into()));
        }
        if !conn.received.is_empty() {
            let length = conn.received.len().min(out.remaining());
            out.put_slice(&conn.received.split_to(length));
            return Poll::Ready(Ok(()));
        }
        if conn.closed {
            return Poll::Ready(Ok(()));
        }
        conn.reader = Some(cx.waker().clone());
        Poll::Pending
    }
}

impl AsyncWrite for ClientStream {
    fn poll_write(self: Pin<&mut Self>, _: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let mut state = self.connections.state.lock();
        let Some(conn) = state.conns.get_mut(&self.id) else {
            return Poll::Ready(Err(io::ErrorKind::BrokenPipe.into()));
        };
        if conn.broken || conn.write_budget == Some(0) {
            conn.broken = true;
            return Poll::Ready(Err(io::ErrorKind::BrokenPipe.into()));
        }
        let length = bytes.len().min(conn.write_budget.unwrap_or(usize::MAX));
        if let Some(write_budget) = &mut conn.write_budget {
            *write_budget -= length;
        }
        conn.sent.extend_from_slice(&bytes[..length]);
        drop(state);
        self.connections.activity.notify_one();
        Poll::Ready(Ok(length))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }
}

impl Drop for ClientStream {
    fn drop(&mut self) {
        if let Some(conn) = self.connections.state.lock().conns.get_mut(&self.id) {
            conn.dropped = true;
        }
        self.connections.activity.notify_one();
    }
}
