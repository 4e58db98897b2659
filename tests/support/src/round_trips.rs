//! Counts a client's sequential round trips to a real server, whatever the machine's speed.
//!
//! The relay needs a paused tokio clock, which advances only when all tasks are idle. At each tick the client has
//! therefore sent everything that does not depend on a reply. The relay forwards that, and blocks the runtime until
//! the server has answered all of it: one round trip.

use std::io::{self, ErrorKind, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream};
use tokio::time::{Instant, timeout_at};
use zk_proto::xid;

use crate::TIMEOUT;

const TICK: Duration = Duration::from_millis(1);

/// A relay that counts round trips.
#[derive(Debug, Clone)]
pub struct RoundTrips {
    server: SocketAddr,
    total: Arc<AtomicUsize>,
    widest: Arc<AtomicUsize>,
}

impl RoundTrips {
    /// Creates a relay to `server`.
    pub fn new(server: SocketAddr) -> Self {
        RoundTrips { server, total: Arc::default(), widest: Arc::default() }
    }

    /// Opens a connection, for a client's `Connector`.
    pub fn open(&self) -> DuplexStream {
        let (near, far) = tokio::io::duplex(usize::MAX);
        tokio::spawn(self.clone().relay(far));
        near
    }

    /// Awaits `work`, and panics if that takes more than `limit` round trips.
    #[track_caller]
    pub fn at_most<F: IntoFuture>(&self, limit: usize, work: F) -> impl Future<Output = F::Output> {
        let (caller, work) = (std::panic::Location::caller(), Box::pin(work.into_future()));
        async move {
            self.widest.store(0, Relaxed);
            let before = self.total.load(Relaxed);
            let output = work.await;
            let taken = self.total.load(Relaxed) - before;
            println!("{caller}: {taken} round trips");
            assert!(taken <= limit, "{taken} round trips instead of at most {limit} at {caller}");
            output
        }
    }

    /// The most requests in one round trip of the last [`at_most`](Self::at_most).
    pub fn widest(&self) -> usize {
        self.widest.load(Relaxed)
    }

    async fn relay(self, mut client: DuplexStream) -> io::Result<()> {
        let server = TcpStream::connect(self.server)?;
        server.set_nodelay(true)?;
        server.set_read_timeout(Some(TIMEOUT))?;
        loop {
            let (mut requests, tick) = (Vec::new(), Instant::now() + TICK);
            while let Ok(read) = timeout_at(tick, client.read_buf(&mut requests)).await {
                if read? == 0 {
                    return Ok(());
                }
            }
            let xids = xids(&requests);
            let counted = xids.iter().filter(|&&xid| xid != xid::PING).count();
            self.total.fetch_add(counted.min(1), Relaxed);
            self.widest.fetch_max(counted, Relaxed);
            let replies = std::thread::scope(|scope| {
                // A server stops reading while its replies are unread.
                if !requests.is_empty() {
                    scope.spawn(|| (&server).write_all(&requests));
                }
                read_replies(&server, xids.len())
            })?;
            client.write_all(&replies).await?;
        }
    }
}

/// The xid of each frame.
fn xids(mut frames: &[u8]) -> Vec<i32> {
    let mut xids = Vec::new();
    while let Some((length, rest)) = frames.split_first_chunk() {
        xids.push(i32::from_be_bytes(*rest.first_chunk().expect("a whole frame")));
        frames = &rest[u32::from_be_bytes(*length) as usize..];
    }
    xids
}

/// Reads `count` replies with the events among them. Without any to wait for, reads the events that have arrived.
fn read_replies(mut server: &TcpStream, mut count: usize) -> io::Result<Vec<u8>> {
    let (mut frames, is_idle) = (Vec::new(), count == 0);
    while count > 0 || is_idle && is_readable(server)? {
        let mut length = [0; 4];
        server.read_exact(&mut length)?;
        let mut body = vec![0; u32::from_be_bytes(length) as usize];
        server.read_exact(&mut body)?;
        count -= usize::from(!body.starts_with(&xid::EVENT.to_be_bytes()));
        frames.extend(length.iter().chain(&body));
    }
    Ok(frames)
}

fn is_readable(server: &TcpStream) -> io::Result<bool> {
    server.set_nonblocking(true)?;
    let peeked = server.peek(&mut [0]);
    server.set_nonblocking(false)?;
    Ok(!peeked.is_err_and(|error| error.kind() == ErrorKind::WouldBlock))
}
