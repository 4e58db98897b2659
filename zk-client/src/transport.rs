//! Pluggable transports. The default is TCP.

use std::cell::Cell;
use std::collections::VecDeque;
use std::io::{self, IoSlice, Read};
use std::net::SocketAddr;
use std::pin::{Pin, pin};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use async_trait::async_trait;
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use parking_lot::Mutex;
use socket2::{SockRef, Socket};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio::time::sleep;

use crate::hosts::Host;
use crate::platform::SEND_FLAGS;
use crate::resolver;

/// How long a TCP handshake may take before another starts beside it, and how many run at once.
const TRY_INTERVAL: Duration = Duration::from_millis(250);
const TRIES_MAX: usize = 16;

/// A byte stream to a server.
pub trait Transport: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Transport for T {}

/// Opens connections over a custom transport, such as a proxy or an in-memory test server.
///
/// A failed write must not have sent any of its bytes, because the client reports such requests as not sent.
#[async_trait]
pub trait Connector: Send + Sync + 'static {
    /// Connects to `host`. The caller enforces `timeout`; it is passed so that several addresses can share it.
    async fn connect(&self, host: &Host, timeout: Duration) -> io::Result<Box<dyn Transport>>;
}

/// TCP with `TCP_NODELAY`. If a name resolves to several addresses, they are tried in random order.
#[derive(Debug, Clone, Copy, Default)]
pub struct TcpConnector;

#[async_trait]
impl Connector for TcpConnector {
    async fn connect(&self, host: &Host, timeout: Duration) -> io::Result<Box<dyn Transport>> {
        if !host.tls {
            resolver::SYSTEM.verify(host, Duration::ZERO, Some(timeout)).await?;
        }
        RotatingTcp::default().connect(host, timeout).await
    }
}

/// The default connector: like [`TcpConnector`], but it tries the addresses that it has used most recently last. A client
/// with one name for all members then leaves a frozen one as it would with a list. It also uses a name's last addresses
/// while DNS is slow or down.
#[derive(Debug, Default)]
pub(crate) struct RotatingTcp {
    /// Oldest first.
    used: Mutex<VecDeque<SocketAddr>>,
}

impl RotatingTcp {
    /// More than an ensemble has addresses.
    const REMEMBERED: usize = 64;

    fn sort(&self, addresses: &mut [SocketAddr]) {
        fastrand::shuffle(addresses);
        let used = self.used.lock();
        addresses.sort_by_key(|address| used.iter().position(|used| used == address));
    }

    fn note_used(&self, address: SocketAddr) {
        let mut used = self.used.lock();
        used.retain(|used| *used != address);
        if used.len() == Self::REMEMBERED {
            used.pop_front();
        }
        used.push_back(address);
    }
}

#[async_trait]
impl Connector for RotatingTcp {
    async fn connect(&self, host: &Host, timeout: Duration) -> io::Result<Box<dyn Transport>> {
        if host.tls {
            return Err(io::Error::new(io::ErrorKind::Unsupported, "TLS is not configured for this client"));
        }
        let mut addresses = resolver::SYSTEM.resolve(host, timeout).await?;
        self.sort(&mut addresses);
        let connect = |address| {
            self.note_used(address);
            TcpStream::connect(address)
        };
        let (address, stream) = first_connection(addresses.into(), timeout, connect).await?;
        self.note_used(address);
        stream.set_nodelay(true)?;
        Ok(Box::new(Tcp(stream)))
    }
}

/// Tries the addresses in turn, and again those that stay silent, without giving up the earlier tries. A load balancer picks
/// a server for each try, and keeps picking a dead one until it notices.
async fn first_connection<S, F: Future<Output = io::Result<S>>>(
    mut addresses: VecDeque<SocketAddr>,
    timeout: Duration,
    mut connect: impl FnMut(SocketAddr) -> F,
) -> io::Result<(SocketAddr, S)> {
    let (mut tries, mut expiry) = (FuturesUnordered::new(), pin!(sleep(timeout)));
    let mut last = io::Error::new(io::ErrorKind::NotFound, "host name resolved to no address");
    while let Some(&address) = addresses.front() {
        if tries.len() < TRIES_MAX {
            addresses.rotate_left(1);
            tries.push(connect(address).map(move |result| (address, result)));
        }
        tokio::select! {
            biased;
            Some((address, result)) = tries.next() => match result {
                Ok(stream) => return Ok((address, stream)),
                Err(e) => {
                    addresses.retain(|other| *other != address);
                    last = io::Error::new(e.kind(), format!("{address}: {e}"));
                }
            },
            () = &mut expiry => {
                return Err(io::Error::new(io::ErrorKind::TimedOut, format!("{address}: connect timed out")));
            }
            () = sleep(TRY_INTERVAL.min(timeout / 3)) => {}
        }
    }
    Err(last)
}

thread_local! {
    /// `Some` inside [`without_reactor`]: whether a [`Tcp`] has been polled.
    static BYPASSED: Cell<Option<bool>> = const { Cell::new(None) };
}

/// Runs `poll` so that TCP connections make their system calls directly, even below TLS or another wrapper. A
/// runtime that is shutting down no longer reports readiness. Also returns whether such a connection was polled.
pub(crate) fn without_reactor<T>(poll: impl FnOnce() -> T) -> (T, bool) {
    BYPASSED.set(Some(false));
    (poll(), BYPASSED.take() == Some(true))
}

/// A TCP stream that supports [`without_reactor`].
struct Tcp(TcpStream);

impl Tcp {
    /// Runs `call` on the socket, which does not block. Returns `None` outside [`without_reactor`].
    fn bypass(&self, call: impl FnOnce(&Socket) -> io::Result<usize>) -> Option<Poll<io::Result<usize>>> {
        BYPASSED.get()?;
        BYPASSED.set(Some(true));
        Some(match call(&SockRef::from(&self.0)) {
            Err(e) if matches!(e.kind(), io::ErrorKind::WouldBlock | io::ErrorKind::Interrupted) => {
                Poll::Pending
            }
            result => Poll::Ready(result),
        })
    }
}

impl AsyncRead for Tcp {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        match self.bypass(|mut socket| socket.read(buf.initialize_unfilled())) {
            Some(read) => Poll::Ready(ready!(read).map(|bytes| buf.advance(bytes))),
            None => Pin::new(&mut self.0).poll_read(cx, buf),
        }
    }
}

impl AsyncWrite for Tcp {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        self.bypass(|socket| socket.send_with_flags(buf, SEND_FLAGS))
            .unwrap_or_else(|| Pin::new(&mut self.0).poll_write(cx, buf))
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.bypass(|socket| socket.send_vectored_with_flags(bufs, SEND_FLAGS))
            .unwrap_or_else(|| Pin::new(&mut self.0).poll_write_vectored(cx, bufs))
    }

    fn is_write_vectored(&self) -> bool {
        self.0.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_addresses_of_a_name_are_used_in_turn() {
        let (connector, mut used) = (RotatingTcp::default(), Vec::new());
        for _ in 0..30 {
            let mut addresses = [1, 2, 3].map(|host| SocketAddr::from(([127, 0, 0, host], 2181)));
            connector.sort(&mut addresses);
            connector.note_used(addresses[0]);
            used.push(addresses[0]);
        }
        assert!(used.windows(3).all(|last| last[2] != last[1] && last[2] != last[0]), "{used:?}");
    }

    #[tokio::test(start_paused = true)]
    async fn a_silent_address_is_tried_again_and_a_slow_try_can_still_win() {
        for (delays_ms, winner) in [([9000, 9000, 1], 2), ([600, 9000, 9000], 0)] {
            let mut tries = delays_ms.into_iter().enumerate();
            let connect = |_| {
                let (number, ms) = tries.next().unwrap();
                sleep(Duration::from_millis(ms)).map(move |()| Ok(number))
            };
            let addresses = [SocketAddr::from(([127, 0, 0, 1], 1))].into();
            assert_eq!(first_connection(addresses, Duration::from_secs(3), connect).await.unwrap().1, winner);
        }
    }
}
