//! Keeps the connections' buffers within their part of the budget.
//!
//! A large request or reply waits until there is room for it. If that is not enough, because a client does not read its
//! replies or stops inside a request, the connections that hold the most are closed. Their sessions stay.

use std::sync::atomic::Ordering::Relaxed;

use zk_proto::SessionId;

use crate::engine::replica::messages::slot_of;
use crate::model::room::SMALL_MESSAGE_BYTES;
use crate::net::client::IoThread;
use crate::net::client::charge::Charge;
use crate::net::client::conn::Conn;
use crate::net::client::fault::Fault;
use crate::net::client::strain::{Strain, Wait};

/// A connection whose buffers have not moved for this long gives way to those that wait.
const STALLED_MS: u64 = 3000;

impl IoThread<'_> {
    /// Updates a connection's charge after its buffers or pending requests have changed. It may close any connection.
    #[inline]
    pub(super) fn settle(&mut self, slot: u32) {
        let Some(conn) = self.slots.get(slot) else { return };
        let charge = conn.usage().rounded();
        let old = conn.strain().charge;
        if charge != old {
            conn.strain_mut().charge = charge;
        }
        conn.relax(self.clock.us);
        if charge == old {
            return;
        }
        if old.own == 0 {
            conn.moved(self.clock.ms);
        }
        self.net.buffers.change(&conn.host, old, charge);
        if charge.own > old.own {
            self.shed_excess();
        }
    }

    /// Removes the charge of a closed connection. That for its writes stays until the replica releases the slot.
    pub(super) fn discharge(&mut self, slot: u32, conn: &Conn) {
        let Strain { charge, wait, .. } = conn.strain();
        let remaining = Charge { own: 0, replies: 0, ..charge };
        self.net.buffers.change(&conn.host, charge, remaining);
        if remaining.total() > 0 {
            self.unreleased.insert(slot, (conn.host.clone(), remaining));
        }
        if wait.is_some() {
            self.waiting.retain(|waiting| *waiting != slot);
            self.net.buffers.large_writes.cancel(self.id(slot));
            self.count_waiting(wait, None);
        }
    }

    pub(super) fn discharge_released(&mut self, slot: u32) {
        if let Some((host, charge)) = self.unreleased.remove(&slot) {
            self.net.buffers.change(&host, charge, Charge::default());
        }
    }

    /// Stops serving a connection until there is room. Its next frame is then processed again.
    pub(super) fn wait_for(&mut self, slot: u32, wait: Wait) {
        if let Some(conn) = self.slots.get(slot).filter(|conn| conn.strain().wait.is_none()) {
            // A client gives up on its server after two thirds of the timeout.
            let overdue_ms = self.clock.ms + u64::from(conn.timeout_ms.unsigned_abs()) / 4;
            let strain = conn.strain_mut();
            (strain.wait, strain.overdue_ms) = (Some(wait), strain.overdue_ms.or(Some(overdue_ms)));
            strain.silent_since_ms.get_or_insert(self.clock.ms);
            self.waiting.push_back(slot);
            self.count_waiting(None, Some(wait));
        }
    }

    /// Like [`IoThread::wait_for`], if the need is large and there is no room for it. Returns whether the connection waits.
    #[inline]
    pub(super) fn waits_for(&mut self, slot: u32, need: Wait) -> bool {
        let (Wait::Memory(bytes) | Wait::Write(bytes) | Wait::Reply(bytes)) = need;
        if bytes <= SMALL_MESSAGE_BYTES as u64 {
            return false;
        } else if matches!(need, Wait::Write(_)) && bytes <= self.turn_bytes {
            self.turn_bytes -= bytes;
            return false;
        }
        let must_wait = self.must_wait(slot, need);
        if must_wait {
            self.wait_for(slot, need);
        }
        must_wait
    }

    /// Whether a connection's next frame, which needs this, must wait.
    fn must_wait(&mut self, slot: u32, need: Wait) -> bool {
        let (buffers, budget, now_ms) = (&self.net.buffers, &self.net.budget, self.clock.ms);
        let Some(conn) = self.slots.get(slot) else { return false };
        match need {
            Wait::Memory(bytes) => buffers.lacks_room(conn, bytes, budget, now_ms),
            Wait::Reply(bytes) => {
                buffers.lacks_room(conn, bytes, budget, now_ms)
                    || buffers.has_too_many_replies(conn, bytes, budget, now_ms)
            }
            Wait::Write(_) => !buffers.large_writes.is_open(budget),
        }
    }

    fn count_waiting(&self, old: Option<Wait>, new: Option<Wait>) {
        let count = |wait| u64::from(matches!(wait, Some(Wait::Memory(_) | Wait::Reply(_))));
        self.net.buffers.waiting.change(count(old), count(new));
    }

    /// Serves the waiting connections for which there is room now, and keeps the sessions of the others alive.
    pub(super) fn resume_waiting(&mut self) {
        if !self.waiting.is_empty() {
            self.take_write_turns();
        }
        for _ in 0..self.waiting.len() {
            let Some(slot) = self.waiting.pop_front() else { return };
            let Some(need) = self.slots.get(slot).and_then(|conn| conn.strain().wait) else { continue };
            let must_wait = matches!(need, Wait::Write(_)) || self.must_wait(slot, need);
            match self.slots.get(slot).filter(|_| must_wait) {
                None => self.resume(slot),
                Some(conn) if conn.read_closed => self.close(slot, "closed by the client"),
                Some(conn) if conn.has_fallen_silent(self.clock.ms) => self.reject(slot, Fault::Silent),
                Some(_) => {
                    // Its pings are not read meanwhile.
                    self.record_heartbeat(slot);
                    self.waiting.push_back(slot);
                }
            }
        }
    }

    fn take_write_turns(&mut self) {
        let turns = &self.net.buffers.large_writes;
        let (own, other_threads) = turns.grant(self.index, &self.net.budget);
        other_threads.into_iter().for_each(|thread| self.net.inboxes[thread].wake());
        for turn in own {
            let slot = slot_of(turn.conn);
            if let Some(position) = self.waiting.iter().position(|waiting| *waiting == slot) {
                self.waiting.remove(position);
                self.turn_bytes = turn.bytes;
                self.resume(slot);
                self.turn_bytes = 0;
            }
            turns.end(turn);
        }
    }

    /// Ends the wait of a connection that has left `waiting`.
    fn resume(&mut self, slot: u32) {
        let Some(conn) = self.slots.get(slot) else { return };
        let wait = conn.strain_mut().wait.take();
        conn.moved(self.clock.ms);
        self.count_waiting(wait, None);
        self.serve(slot);
    }

    /// Closes connections while all together take more than their limit.
    pub(super) fn shed_excess(&mut self) {
        let (buffers, limit) = (&self.net.buffers, self.net.budget.for_clients_max());
        // If the largest are on another thread, looking again at once would find none either.
        if buffers.total() > limit && self.clock.ms >= self.next_shedding_ms {
            self.shed(|_| buffers.total() > limit / 8 * 7);
            if buffers.total() > limit {
                self.next_shedding_ms = self.clock.ms + 1;
            }
        }
    }

    /// Closes the connections that hold memory without using it, if others wait for it and it is really short.
    pub(super) fn shed_stalled(&mut self) {
        let (now_ms, buffers, budget) = (self.clock.ms, &self.net.buffers, &self.net.budget);
        if buffers.waiting.get() > 0 && buffers.is_short(budget) {
            self.shed(|conn| conn.awaits_client() && now_ms >= conn.strain().moved_ms + STALLED_MS);
        }
    }

    /// Visits the connections that take more than their share, largest first, and closes those that are `selected`.
    fn shed(&mut self, selected: impl Fn(&Conn) -> bool) {
        let buffers = &self.net.buffers;
        let is_large = |conn: &Conn| {
            conn.strain().charge.own > 0 && buffers.is_above_average(&conn.host, conn.strain().charge)
        };
        let large = self.slots.iter().filter(|(_, conn)| is_large(conn));
        let mut large: Vec<_> = large
            .map(|(slot, conn)| (conn.host.charged.load(Relaxed), conn.strain().charge.own, slot))
            .collect();
        large.sort_unstable();
        while let Some((_, bytes, slot)) = large.pop() {
            if self.slots.get(slot).is_some_and(|conn| selected(conn)) {
                buffers.shed.fetch_add(1, Relaxed);
                self.reject(slot, Fault::Memory { bytes, limit: self.net.budget.for_clients_max() });
            }
        }
    }

    /// Closes this thread's connections that the watch table has evicted for the sake of others.
    pub(super) fn close_evicted(&mut self) {
        let evictions = self.net.budget.evictions.get();
        if std::mem::replace(&mut self.evictions_seen, evictions) == evictions {
            return;
        }
        let evicted: Vec<_> = self.net.shared.watches.lock().evicted().collect();
        for conn in evicted {
            match self.slot_of_own(conn) {
                Some(_) => self.close(slot_of(conn), "too many watches"),
                None => self.net.inboxes.iter().for_each(|inbox| inbox.wake()),
            }
        }
    }

    /// Bars the session of a closing connection that has too many watches, because it would restore them.
    pub(super) fn bar_if_evicted(&mut self, slot: u32) {
        let id = self.id(slot);
        let Some(conn) = self.slots.get(slot).filter(|conn| conn.session != SessionId::NONE) else { return };
        let mut watches = self.net.shared.watches.lock();
        let Some((setting, limit, bytes)) = watches.eviction(id) else { return };
        watches.connection_closed(id);
        drop(watches);
        self.net.admission.lock().bar(conn.session, conn.timeout_ms.unsigned_abs().into(), self.clock.ms);
        self.faults.log(
            Fault::Watches { session: conn.session, setting, limit, bytes },
            conn.remote(),
            self.clock.ms,
        );
    }
}
