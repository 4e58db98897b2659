//! Opens peer connections: accepts incoming ones within the limits, and takes over dialed ones.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use mio::Token;
use mio::net::TcpStream;

use super::{Conn, EventLoop};
use crate::engine::zab::PeerConn;
use crate::net::listener::{ACCEPT_BACKOFF_MS, is_connection_error};
use crate::net::peer::login::Login;
use crate::net::peer::receive::Receiver;
use crate::net::peer::shared::Connected;
use crate::net::peer::socket::PeerSocket;
use crate::net::peer::transport::Transport;
use crate::net::peer::{PeerEvent, PeerPort, PeerTls};
use crate::net::secure::Secure;

/// Connections accepted on a port per round.
const ACCEPTS_PER_ROUND: usize = 32;

/// Leaves room for a long round trip. Until then, TCP's own retransmissions are less than a second apart.
const ELECTION_SILENCE_MIN: Duration = Duration::from_secs(2);

impl EventLoop {
    /// Accepts a batch of connections on each port.
    pub(super) fn accept(&mut self) {
        if self.now_ms < self.accept_not_before_ms {
            return;
        }
        let mut accepted = Vec::new();
        for listener in self.shared.listeners.lock().iter_mut().filter(|listener| listener.ready) {
            let until = accepted.len() + ACCEPTS_PER_ROUND;
            while accepted.len() < until {
                match listener.listener.accept() {
                    Ok((stream, address)) => accepted.push((listener.port, stream, address)),
                    Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                        listener.ready = false;
                        break;
                    }
                    Err(error) if is_connection_error(&error) => {}
                    Err(error) => {
                        if let Some(suppressed) = self.limit_log.allow(self.now_ms) {
                            tracing::warn!(%error, port = %listener.port, suppressed, "cannot accept peer connections");
                        }
                        self.accept_not_before_ms = self.now_ms + ACCEPT_BACKOFF_MS;
                        break;
                    }
                }
            }
        }
        if !accepted.is_empty() {
            self.shared.addresses.refresh_all(&self.shared.options.resolver);
        }
        for (port, stream, address) in accepted {
            self.admit(port, stream, address);
        }
    }

    /// Applies the limits on connections.
    fn admit(&mut self, port: PeerPort, stream: TcpStream, address: SocketAddr) {
        if self.accepted_total >= self.shared.options.connections_max {
            self.evict_unidentified();
        }
        let options = &self.shared.options;
        let ip = address.ip().to_canonical();
        let from_here = self.accepted.get(&ip).copied().unwrap_or(0);
        if self.accepted_total >= options.connections_max || from_here >= options.connections_per_address_max
        {
            if let Some(suppressed) = self.limit_log.allow(self.now_ms) {
                tracing::warn!(%ip, %port, from_here, total = self.accepted_total, suppressed, "too many peer connections");
            }
            return;
        }
        let deadline_ms = self.now_ms + options.first_packet_ms;
        let authenticates = options.sasl.is_some();
        // A peer that must authenticate is not announced until it has done so.
        let announced = options.tls.as_ref().is_none_or(|tls| tls.optional) && !authenticates;
        let receiver = Receiver::accepted(port);
        let secure = options.tls.as_ref().map(PeerTls::accept).transpose();
        match secure.and_then(|secure| self.open(port, stream, address, secure, receiver)) {
            Ok(conn) => {
                *self.accepted.entry(ip).or_default() += 1;
                self.accepted_total += 1;
                if let Some(state) = self.conns.get_mut(&conn) {
                    state.accepted_from = Some(ip);
                    state.announced = announced;
                    state.login = authenticates.then(|| Login::accepted(port));
                }
                self.set_deadline(conn, Some((deadline_ms, "timed out waiting for the first packet")));
                if announced {
                    self.events.push(PeerEvent::Accepted { conn, port, remote: ip });
                }
            }
            Err(error) => tracing::debug!(%error, %address, "cannot set up an incoming peer connection"),
        }
    }

    /// Frees a slot by closing the oldest incoming connection that has not sent its first packet.
    fn evict_unidentified(&mut self) {
        let is_unidentified = |conn: &PeerConn| {
            self.conns.get(conn).is_some_and(|state| state.accepted_from.is_some() && !state.discards_input)
        };
        if let Some(conn) = self.deadlines.iter().map(|(_, conn)| *conn).find(is_unidentified) {
            self.close(conn, "evicted before its first packet: too many peer connections".into());
        }
    }

    /// Takes over a connection that was dialed.
    pub(super) fn adopt(&mut self, Connected { token, port, stream, host, remote, login }: Connected) {
        let shared = Arc::clone(&self.shared);
        let options = &shared.options;
        let receiver = Receiver::dialed(port, options);
        let secure = options.tls.as_ref().map_or(Ok(None), |tls| tls.connect(host));
        let opened = secure.and_then(|secure| self.open(port, stream, remote, secure, receiver));
        let result = match &opened {
            Ok(conn) => Ok((*conn, remote.ip().to_canonical())),
            Err(error) => Err(format!("{remote}: {error}")),
        };
        self.events.push(PeerEvent::Dialed { token, result });
        let Ok(conn) = opened else { return };
        let Some(state) = self.conns.get_mut(&conn) else { return };
        let logs_in = login.is_some();
        if let Some(outgoing) = login {
            state.login = Some(outgoing.login);
            shared.after_writing(&state.socket, state.socket.hold(outgoing.opening));
        }
        // Starts the TLS handshake, if any.
        shared.after_writing(&state.socket, state.socket.flush());
        // A busy leader may be slow to respond, so quorum connections use the learner's own timeout.
        if port == PeerPort::Election && (logs_in || state.socket.transport.is_handshaking()) {
            let deadline_ms = self.now_ms + options.first_packet_ms;
            self.set_deadline(conn, Some((deadline_ms, "timed out during the TLS or SASL handshake")));
        }
    }

    fn open(
        &mut self,
        port: PeerPort,
        stream: TcpStream,
        remote: SocketAddr,
        secure: Option<Secure>,
        receiver: Receiver,
    ) -> io::Result<PeerConn> {
        let options = &self.shared.options;
        let conn = PeerConn(self.shared.next_number());
        let retry_after = options.retry_after.filter(|_| port == PeerPort::Election);
        let limit = retry_after.map_or(Duration::MAX, |after| after.max(ELECTION_SILENCE_MIN));
        let silence = Duration::from_millis(options.silence_ms).min(limit);
        let mut transport = Transport::open(stream, remote, secure, options.keep_alive, silence)?;
        transport.register(self.poll.registry(), Token(conn.0 as usize))?;
        let socket = Arc::new(PeerSocket::new(conn, port, transport, options.backlog_bytes));
        self.shared.sockets.lock().insert(conn, socket.clone());
        self.conns.insert(
            conn,
            Conn {
                socket,
                receiver,
                login: None,
                checks_host: false,
                announced: true,
                readable: false,
                read_closed: false,
                queued: false,
                discards_input: false,
                lingers: false,
                deadline: None,
                accepted_from: None,
            },
        );
        Ok(conn)
    }
}
