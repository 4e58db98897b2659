//! Slows down writers while the disk or the memory needs time.
//!
//! After each write, its connection is not read for as long as the write takes at its share of the allowed rate. A client
//! that writes little therefore waits little.

use std::collections::BTreeMap;

use crate::model::room::{SMALL_MESSAGE_BYTES, UNLIMITED};
use crate::net::client::IoThread;
use crate::net::client::fault::Fault;

/// What a write adds to the log besides its body.
const RECORD_BYTES: u64 = 64;

/// The longest pause after a small write. No pause exceeds a quarter of the session timeout, so that pings get through.
const SMALL_PAUSE_MAX_MS: u64 = 1000;

/// When each paused connection is read again, in ms since the server started.
#[derive(Debug, Default)]
pub(super) struct Pauses(BTreeMap<u32, u64>);

impl Pauses {
    pub(super) fn next_end_ms(&self) -> Option<u64> {
        self.0.values().copied().min()
    }
}

impl IoThread<'_> {
    /// Charges a connection for a write of this size.
    pub(super) fn pace(&mut self, slot: u32, bytes: usize) {
        let rate = self.net.budget.write_rate.get();
        let Some(conn) = self.slots.get(slot).filter(|_| rate != UNLIMITED) else { return };
        let writers = self.net.paused.get() + 1;
        let cost_us = ((bytes as u64 + RECORD_BYTES) * 1_000_000 / rate.max(1)).saturating_mul(writers);
        if conn.has_fallen_silent(self.clock.ms) {
            return self.reject(slot, Fault::Silent);
        }
        let longest_ms = if bytes > SMALL_MESSAGE_BYTES { u64::MAX } else { SMALL_PAUSE_MAX_MS };
        let longest_us = 1000 * longest_ms.min(u64::from(conn.timeout_ms.unsigned_abs()) / 4);
        let conn = conn.strain_mut();
        let owed_us =
            conn.paced_until_us.saturating_sub(self.clock.us).saturating_add(cost_us).min(longest_us);
        conn.paced_until_us = self.clock.us + owed_us;
        // Shorter pauses add up until the timers can resolve them.
        if owed_us >= 2000 {
            conn.is_paused = true;
            conn.silent_since_ms.get_or_insert(self.clock.ms);
            if self.pauses.0.insert(slot, conn.paced_until_us / 1000).is_none() {
                self.net.paused.change(0, 1);
            }
        }
    }

    /// Shortens a pause whose last write has failed, and so has logged none of its bytes.
    pub(super) fn pace_as_failed(&mut self, slot: u32) {
        if let Some(conn) = self.slots.get(slot).filter(|conn| conn.strain().is_paused) {
            conn.strain_mut().paced_until_us = 0;
            self.pauses.0.entry(slot).and_modify(|until_ms| *until_ms = self.clock.ms);
            self.pace(slot, 0);
        }
    }

    pub(super) fn end_pauses(&mut self) {
        let is_over = self.net.budget.write_rate.get() == UNLIMITED;
        let due = self.pauses.0.iter().filter(|(_, until_ms)| is_over || **until_ms <= self.clock.ms);
        for slot in due.map(|(slot, _)| *slot).collect::<Vec<_>>() {
            self.pauses.0.remove(&slot);
            self.net.paused.change(1, 0);
            if let Some(conn) = self.slots.get(slot).filter(|conn| conn.strain().is_paused) {
                let strain = conn.strain_mut();
                (strain.is_paused, strain.paced_until_us) =
                    (false, strain.paced_until_us.min(self.clock.us + 1000));
                self.enqueue(slot);
            }
        }
    }
}
