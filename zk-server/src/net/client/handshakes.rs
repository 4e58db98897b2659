//! Bounds the CPU time and memory that TLS handshakes can take from established sessions.
//!
//! This module limits their rate and number. rustls limits each handshake message to 64 KiB, and the timeout for
//! connections without a session limits their duration.

use std::io;
use std::sync::atomic::{AtomicUsize, Ordering};

use super::conn::Conn;
use super::fault::Fault;
use crate::net::secure::Received;

/// Handshake reads per round of the event loop. Each may cost a signature while other connections wait.
pub(super) const READS_PER_ROUND: usize = 16;

/// Admission control for the handshakes of one I/O thread.
#[derive(Debug)]
pub(super) struct HandshakeLimiter<'a> {
    /// Handshakes in progress on all threads.
    in_progress: &'a AtomicUsize,
    max: usize,
    reads_left: usize,
}

impl<'a> HandshakeLimiter<'a> {
    pub(super) fn new(in_progress: &'a AtomicUsize, max: usize) -> Self {
        HandshakeLimiter { in_progress, max, reads_left: READS_PER_ROUND }
    }

    pub(super) fn begin_round(&mut self) {
        self.reads_left = READS_PER_ROUND;
    }

    /// Reads from a connection. Returns `None` if it is handshaking and has to wait for the next round.
    ///
    /// A handshake counts from its first byte, so idle connections cannot exhaust the limit.
    pub(super) fn read(
        &mut self,
        conn: &mut Conn,
        buf: &mut [u8],
    ) -> Result<Option<io::Result<Received>>, Fault> {
        if !conn.transport.is_handshaking() {
            return Ok(Some(conn.transport.read(buf)));
        }
        let Some(reads_left) = self.reads_left.checked_sub(1) else { return Ok(None) };
        // On a unified port, only the read reveals whether the client uses TLS.
        if conn.secure {
            self.acquire(conn)?;
        }
        self.reads_left = reads_left;
        let received = conn.transport.read(buf);
        if conn.transport.is_handshaking() {
            self.acquire(conn)?;
        } else {
            self.release(conn);
        }
        Ok(Some(received))
    }

    fn acquire(&self, conn: &mut Conn) -> Result<(), Fault> {
        if !conn.handshake_counted {
            let add = |count| (count < self.max).then_some(count + 1);
            let added = self.in_progress.try_update(Ordering::Relaxed, Ordering::Relaxed, add);
            added.map_err(|_| Fault::TooManyHandshakes { max: self.max })?;
            conn.handshake_counted = true;
        }
        Ok(())
    }

    /// Stops counting a connection that has completed its handshake or is being closed.
    pub(super) fn release(&self, conn: &mut Conn) {
        if std::mem::take(&mut conn.handshake_counted) {
            self.in_progress.fetch_sub(1, Ordering::Relaxed);
        }
    }
}
