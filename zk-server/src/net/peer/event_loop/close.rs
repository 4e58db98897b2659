//! Closes peer connections: gracefully, at a deadline, or after an error.

use std::sync::atomic::Ordering;

use super::{EventLoop, SKIP_SASL};
use crate::engine::zab::PeerConn;
use crate::engine::zab::wire::WireError;
use crate::net::peer::{PeerEvent, PeerPort};

impl EventLoop {
    /// Discards further input while the remaining output is written.
    pub(super) fn finish(&mut self, conn: PeerConn) {
        let Some(state) = self.conns.get_mut(&conn) else { return };
        state.discards_input = true;
        state.socket.paused.store(false, Ordering::SeqCst);
        let wait_ms = match state.socket.port {
            PeerPort::Quorum => self.shared.options.finish_ms,
            // The output may be a hello that still waits for the TLS and SASL handshakes.
            PeerPort::Election => self.shared.options.first_packet_ms,
        };
        self.set_deadline(conn, Some((self.now_ms + wait_ms, "timed out writing the remaining output")));
        self.enqueue(conn);
    }

    /// Shuts down the write side and waits for the peer to close.
    pub(super) fn linger(&mut self, conn: PeerConn) {
        let Some(state) = self.conns.get_mut(&conn) else { return };
        if std::mem::replace(&mut state.lingers, true) {
            return;
        }
        if let Err(error) = state.socket.transport.finish() {
            return self.close(conn, format!("cannot close: {error}"));
        }
        self.set_deadline(
            conn,
            Some((self.now_ms + self.shared.options.linger_ms, "closed after the last byte")),
        );
    }

    pub(super) fn set_deadline(&mut self, conn: PeerConn, deadline: Option<(u64, &'static str)>) {
        let Some(state) = self.conns.get_mut(&conn) else { return };
        if let Some((at_ms, _)) = std::mem::replace(&mut state.deadline, deadline) {
            self.deadlines.remove(&(at_ms, conn));
        }
        self.deadlines.extend(deadline.map(|(at_ms, _)| (at_ms, conn)));
    }

    pub(super) fn close_overdue(&mut self) {
        while let Some(&(at_ms, conn)) = self.deadlines.first().filter(|(at_ms, _)| *at_ms <= self.now_ms) {
            self.deadlines.remove(&(at_ms, conn));
            let reason = self.conns.get(&conn).and_then(|state| state.deadline).map_or("", |(_, why)| why);
            if reason != SKIP_SASL {
                if self.conns.get(&conn).is_some_and(|state| state.discards_input) {
                    self.close(conn, reason.into());
                } else {
                    self.reject(conn, reason.into());
                }
                continue;
            }
            self.skip_optional_sasl(conn);
            let in_exchange = self.conns.get(&conn).is_some_and(|state| state.login.is_some());
            let until_ms = self.now_ms + self.shared.options.first_packet_ms;
            self.set_deadline(
                conn,
                in_exchange.then_some((until_ms, "timed out during the TLS or SASL handshake")),
            );
        }
    }

    /// Closes a connection after a protocol error, a failed login or a timeout, with a rate-limited warning.
    pub(super) fn reject(&mut self, conn: PeerConn, reason: String) {
        if let Some(state) = self.conns.get(&conn)
            && let Some(suppressed) = self.reject_log.allow(self.now_ms)
        {
            tracing::warn!(
                peer = %state.socket.transport.remote(),
                port = %state.socket.port,
                reason,
                suppressed,
                "rejected peer connection"
            );
        }
        self.close(conn, reason);
    }

    /// Closes a connection whose input exceeds `jute.maxbuffer`. Replication cannot get past that input.
    pub(super) fn reject_oversized(&mut self, conn: PeerConn, error: &WireError) {
        let reason = format!(
            "{error} (jute.maxbuffer plus jute.maxbuffer.extrasize); \
             raise jute.maxbuffer on this server to the value that the others use"
        );
        if let Some(state) = self.conns.get(&conn)
            && let Some(suppressed) = self.oversize_log.allow(self.now_ms)
        {
            tracing::error!(peer = %state.socket.transport.remote(), suppressed, "closing quorum connection: {reason}");
        }
        self.close(conn, reason);
    }

    /// Closes a connection if it is open, and emits `Closed`.
    pub(super) fn close(&mut self, conn: PeerConn, reason: String) {
        self.set_deadline(conn, None);
        let Some(state) = self.conns.remove(&conn) else { return };
        self.shared.sockets.lock().remove(&conn);
        state.socket.close();
        if let Some(ip) = state.accepted_from {
            self.accepted_total -= 1;
            if let Some(count) = self.accepted.get_mut(&ip) {
                *count -= 1;
                if *count == 0 {
                    self.accepted.remove(&ip);
                }
            }
        }
        let (remote, port) = (state.socket.transport.remote(), state.socket.port);
        tracing::debug!(%remote, %port, reason, "peer connection closed");
        if state.announced {
            self.events.push(PeerEvent::Closed { conn, reason });
        }
    }
}

impl Drop for EventLoop {
    /// Closes all sockets without emitting events, also after a panic.
    fn drop(&mut self) {
        self.shared.listeners.lock().clear();
        self.shared.sockets.lock().clear();
        for (_, state) in self.conns.drain() {
            state.socket.close();
        }
    }
}
