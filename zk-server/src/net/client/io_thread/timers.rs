//! The periodic work of an I/O thread: heartbeat reports, replica ticks and idle timeouts.

use std::time::{Duration, Instant};

use crate::engine::replica::messages::Input;
use crate::net::client::IoThread;
use crate::net::client::conn::{Conn, Phase};
use crate::net::client::fault::Fault;
use crate::net::client::limits::{LINGER_MS, WAITING_POLL_MS};

/// How many times each connection is checked per sessionless timeout.
const SWEEPS_PER_TIMEOUT: u64 = 4;

/// Deadlines, in ms since the server started.
#[derive(Debug, Default)]
pub(super) struct Timers {
    report_ms: u64,
    tick_ms: u64,
    /// The next slot to check for an idle timeout.
    sweep_at: u32,
}

/// Monotonic time since the server started, sampled once per round of the event loop.
#[derive(Debug)]
pub(crate) struct Clock {
    started: Instant,
    pub(crate) us: u64,
    pub(crate) ms: u64,
}

impl Clock {
    pub(super) fn new(started: Instant) -> Self {
        Clock { started, us: 0, ms: 0 }
    }

    pub(super) fn update(&mut self) {
        self.us = self.exact_us();
        self.ms = self.us / 1000;
    }

    /// Reads the system clock without changing the sample.
    pub(super) fn exact_us(&self) -> u64 {
        self.started.elapsed().as_micros() as u64
    }
}

impl IoThread<'_> {
    /// A member must run its timers for as long as any thread waits for it. One thread is enough until they begin to
    /// drain, when any of them may be the last.
    fn ticks_replica(&self) -> bool {
        self.acceptor.is_some() || self.stop_at_ms.is_some()
    }

    /// How long the thread may sleep.
    pub(super) fn until_next_timer(&self) -> Duration {
        let mut due_ms = self.timers.report_ms.min(self.pauses.next_end_ms().unwrap_or(u64::MAX));
        if !self.waiting.is_empty() {
            due_ms = due_ms.min(self.clock.ms + WAITING_POLL_MS);
        }
        if self.ticks_replica() {
            due_ms = due_ms.min(self.timers.tick_ms);
        }
        Duration::from_millis(due_ms.saturating_sub(self.clock.ms)).max(Duration::from_millis(1))
    }

    /// Runs the timers that are due.
    pub(super) fn run_timers(&mut self) {
        self.end_pauses();
        let report_every_ms = self.net.options.report_every.as_millis() as u64;
        if self.clock.ms >= self.timers.report_ms {
            self.timers.report_ms = self.clock.ms + report_every_ms;
            self.net.upstream.submit(self.heartbeats.take_report(self.index, &mut self.slots));
            self.sweep(report_every_ms);
            self.shed_stalled();
            self.renew_held_back();
        }
        if self.ticks_replica() && self.clock.ms >= self.timers.tick_ms {
            self.timers.tick_ms = self.clock.ms + self.net.options.tick_every.as_millis() as u64;
            self.net.upstream.submit(Input::Tick);
        }
    }

    /// Checks the next slice of connections for idle timeouts.
    fn sweep(&mut self, every_ms: u64) {
        let end = self.slots.end();
        let turns = (self.net.options.sessionless_ms / SWEEPS_PER_TIMEOUT / every_ms.max(1)).max(1);
        let count = u64::from(end).div_ceil(turns);
        for _ in 0..count {
            let slot = self.timers.sweep_at;
            self.timers.sweep_at = if slot + 1 < end { slot + 1 } else { 0 };
            let Some(conn) = self.slots.get(slot) else { continue };
            let idle_ms = self.clock.ms.saturating_sub(conn.last_active_ms);
            let timeout_ms = idle_timeout_ms(conn, self.net.options.sessionless_ms);
            if idle_ms <= timeout_ms {
                continue;
            }
            match conn.phase {
                Phase::New if conn.handshake_counted => {
                    self.reject(slot, Fault::HandshakeTimeout { timeout_ms })
                }
                Phase::New => self.reject(slot, Fault::ConnectTimeout { timeout_ms }),
                _ => self.close(slot, "idle timeout"),
            }
        }
    }
}

pub(super) fn idle_timeout_ms(conn: &Conn, sessionless_ms: u64) -> u64 {
    match conn.phase {
        Phase::New | Phase::Closing | Phase::FourLetter { .. } => sessionless_ms,
        // The connection is waiting for the replica, not for the client.
        Phase::Connecting { .. } => u64::MAX / 2,
        // Session expiry normally closes the connection first, unless the session has moved.
        Phase::Open => u64::from(conn.timeout_ms.unsigned_abs()) + sessionless_ms,
        Phase::Lingering => LINGER_MS,
    }
}
