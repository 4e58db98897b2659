//! Accounts for the memory of client connections, by address and in total.
//!
//! An address may take only as much as stays free after that. One that fills its buffers therefore leaves half of the
//! memory to the others.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use super::charge::Charge;
use super::client_limits::ClientHost;
use super::conn::Conn;
use super::write_turns::WriteTurns;
use crate::model::budget::{Budget, Gauge};

/// A reply up to this size may exceed the limit on the pending ones, so that its connection's pings are read.
const MODEST_BYTES: u64 = 64 << 10;

/// The charges of all connections of a server.
#[derive(Debug, Default)]
pub(crate) struct ClientBuffers {
    total: Gauge,
    small_writes: Gauge,
    pub(crate) large_writes: WriteTurns,
    replies: Gauge,
    /// The addresses that have a charge.
    hosts: AtomicU64,
    /// The connections that wait for memory.
    pub(super) waiting: Gauge,
    /// The connections that were closed to free memory.
    pub(crate) shed: AtomicU64,
}

impl ClientBuffers {
    pub(crate) fn total(&self) -> u64 {
        self.total.get()
    }

    /// Replaces the charge of a connection from `host`.
    pub(super) fn change(&self, host: &ClientHost, old: Charge, new: Charge) {
        self.total.change(old.total(), new.total());
        self.small_writes.change(old.small_writes, new.small_writes);
        self.large_writes.charged.change(old.large_writes, new.large_writes);
        self.replies.change(old.replies, new.replies);
        let difference = new.total().wrapping_sub(old.total());
        let before = host.charged.fetch_add(difference, Relaxed);
        match (before > 0, before.wrapping_add(difference) > 0) {
            (false, true) => _ = self.hosts.fetch_add(1, Relaxed),
            (true, false) => _ = self.hosts.fetch_sub(1, Relaxed),
            _ => {}
        }
    }

    /// The bytes that the connections from `host` may take now.
    #[inline]
    fn room(&self, host: &ClientHost, budget: &Budget) -> u64 {
        budget
            .buffers()
            .for_clients()
            .saturating_sub(self.total.get())
            .saturating_sub(host.charged.load(Relaxed))
    }

    /// The bytes that a connection from `host` may take without need, and without making memory tight.
    pub(super) fn spare(&self, host: &ClientHost, budget: &Budget) -> usize {
        usize::try_from(self.room(host, budget).saturating_sub(budget.buffers().for_clients() / 4) / 2)
            .unwrap_or(usize::MAX)
    }

    /// Whether the largest reply would not fit, even into the memory that was measured to be free.
    #[inline]
    pub(super) fn is_short(&self, budget: &Budget) -> bool {
        self.total.get() + budget.buffers().reply_max() > budget.for_clients_max()
    }

    /// The bytes that this connection may take now. One that has taken all its replies may use free memory. One that has waited
    /// too long may exceed the limit, and if the memory is really used, the largest ones give way.
    #[inline]
    pub(super) fn room_for(&self, conn: &Conn, budget: &Budget, now_ms: u64) -> u64 {
        let may_borrow = conn.unsent() == 0 && conn.pending_replies == 0 && !self.is_short(budget);
        match may_borrow || is_overdue(conn, now_ms) && self.total.get() <= budget.for_clients_max() {
            true => budget.buffers().reply_max(),
            false => self.room(&conn.host, budget),
        }
    }

    /// Whether the connection must wait for this much memory. One that can no longer fit at all is served to be refused.
    pub(super) fn lacks_room(&self, conn: &Conn, bytes: u64, budget: &Budget, now_ms: u64) -> bool {
        bytes > self.room_for(conn, budget, now_ms) && bytes <= budget.buffers().reply_max()
    }

    /// Whether a read with a reply of this size must wait for the replies that already follow unanswered writes.
    pub(super) fn has_too_many_replies(&self, conn: &Conn, bytes: u64, budget: &Budget, now_ms: u64) -> bool {
        let limit = budget.buffers().for_pending_replies();
        // An address that holds little does not queue behind those that have filled the memory.
        self.replies.get() > limit * if bytes <= MODEST_BYTES || is_overdue(conn, now_ms) { 3 } else { 1 }
            && conn.host.charged.load(Relaxed).max(bytes) > limit / 32
    }

    /// Whether the connections from `host` must take no more than they need to go on.
    #[inline]
    pub(super) fn is_tight(&self, host: &ClientHost, budget: &Budget) -> bool {
        self.room(host, budget) < budget.buffers().for_clients() / 4
    }

    /// Whether the connections that have unanswered requests must wait for the replies.
    #[inline]
    pub(super) fn has_too_many_small_writes(&self, budget: &Budget) -> bool {
        self.small_writes.get() > budget.buffers().for_pending_writes()
    }

    /// Whether the address takes at least as much as the average one, and the connection as much as that address's.
    pub(super) fn is_above_average(&self, host: &ClientHost, charge: Charge) -> bool {
        let of_host = host.charged.load(Relaxed);
        of_host.saturating_mul(self.hosts.load(Relaxed)) >= self.total.get()
            && charge.total().saturating_mul(host.connections().into()) >= of_host
    }
}

#[inline]
fn is_overdue(conn: &Conn, now_ms: u64) -> bool {
    conn.strain().overdue_ms.is_some_and(|overdue_ms| now_ms >= overdue_ms)
}
