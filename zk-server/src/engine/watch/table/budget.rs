//! Limits the memory of watches, per connection and in total.
//!
//! Clients ignore the errors of some requests that set watches, and would then miss events. So no watch is refused:
//! the connection with the most is evicted instead, of those that [leak](super::leaks) if they are the cause.

use std::collections::BTreeMap;

use super::WatchTable;
use super::leaks::Leaks;
use crate::engine::watch::{ConnId, Target};
use crate::model::relocation::Relocatable;

/// The charge for one connection's watches on a node, including room for the hash tables to grow.
const WATCH_BYTES: u64 = 32;

/// The charge for a watched path without a node, besides its length. The server pays it once, however many watch it.
const PATH_BYTES: u64 = 96;

/// Limits in bytes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct WatchLimits {
    pub(crate) server: Option<u64>,
    pub(crate) session: Option<u64>,
    /// `refuseWithQuotaExceeded`: a connection at its own limit is refused new watches, and stays.
    pub(crate) refuses: bool,
}

/// The state of the limits, for metrics.
#[derive(Debug, Clone, Copy)]
pub(crate) struct WatchUsage {
    pub(crate) limits: WatchLimits,
    pub(crate) bytes: u64,
    /// The bytes of the connection that has the most.
    pub(crate) largest_bytes: u64,
    pub(crate) refusals: u64,
}

/// What follows from a request for a watch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Admission {
    Admitted,
    /// It is admitted, and another connection must be closed.
    OtherEvicted,
    /// The requesting connection must be closed.
    Evicted,
    Refused,
}

#[derive(Debug, Default)]
pub(super) struct Budget {
    limits: WatchLimits,
    /// Pairs of a connection and a target.
    watches: u64,
    /// The charge for the paths that each connection watches, as if it were their only watcher.
    path_bytes: BTreeMap<ConnId, u64>,
    /// The connections that must be closed, and the setting that they have reached.
    evicted: BTreeMap<ConnId, &'static str>,
    refusals: u64,
    leaks: Leaks,
}

impl Budget {
    pub(super) fn charge(&mut self, conn: ConnId, target: Target<'_>) {
        self.watches += 1;
        if let Target::Path(_) = target {
            *self.path_bytes.entry(conn).or_default() += cost(target) - WATCH_BYTES;
        }
    }

    pub(super) fn refund(&mut self, conn: ConnId, target: Target<'_>) {
        self.watches -= 1;
        if let Target::Path(_) = target
            && let Some(bytes) = self.path_bytes.get_mut(&conn)
        {
            *bytes -= cost(target) - WATCH_BYTES;
        }
    }

    /// Returns all `bytes` of a closed connection.
    pub(super) fn forget(&mut self, conn: ConnId, bytes: u64) {
        self.watches -= (bytes - self.path_bytes.remove(&conn).unwrap_or(0)) / WATCH_BYTES;
        self.evicted.remove(&conn);
        self.leaks.forget(conn, bytes);
    }
}

/// The charge for a connection's watches on a target.
fn cost(target: Target<'_>) -> u64 {
    match target {
        Target::Node(_) => WATCH_BYTES,
        Target::Path(path) => WATCH_BYTES + PATH_BYTES + path.len() as u64,
    }
}

fn exceeds(limit: Option<u64>, bytes: u64, restored: bool) -> bool {
    limit.is_some_and(|limit| bytes > limit + if restored { limit / 4 } else { 0 })
}

impl WatchTable {
    #[cfg(test)]
    pub(crate) fn with_limits(mut self, limits: WatchLimits) -> Self {
        self.set_limits(limits);
        self
    }

    /// Changes the limits. While the table is far above the server's, each call evicts a connection.
    pub(crate) fn set_limits(&mut self, limits: WatchLimits) {
        self.budget.limits = limits;
        if self.is_full(0, true)
            && let Some(conn) = self.conns.keys().filter(|conn| !self.budget.evicted.contains_key(conn)).min()
        {
            self.budget.evicted.insert(self.victim(*conn, 0), "maxWatchBytes");
            self.budget.refusals += 1;
        }
    }

    /// Whether this many more bytes would exceed the server's limit, even after the evicted connections have left.
    fn is_full(&self, added: u64, restored: bool) -> bool {
        let exceeds = |bytes| exceeds(self.budget.limits.server, bytes + added, restored);
        let leaving = || self.evicted().map(|conn| self.bytes_of(conn)).sum();
        exceeds(self.bytes()) && exceeds(self.bytes().saturating_sub(leaving()))
    }

    /// Sets `maxWatchBytesPerSession` with `refuseWithQuotaExceeded`, for the simulator.
    #[doc(hidden)]
    pub fn set_session_limit(&mut self, bytes: Option<u64>) {
        (self.budget.limits.session, self.budget.limits.refuses) = (bytes, true);
    }

    /// Makes room for a watch. Watches that are `restored` from an earlier connection were admitted once, and may exceed
    /// the limits by a quarter.
    pub(crate) fn admit(&mut self, target: Target<'_>, conn: ConnId, restored: bool) -> Admission {
        let bytes = self.bytes();
        if self.budget.limits.server.is_some_and(|limit| self.budget.leaks.is_census_due(bytes, limit)) {
            let sizes: Vec<_> = self.conns.keys().map(|conn| (*conn, self.bytes_of(*conn))).collect();
            self.budget.leaks.take_census(bytes, &sizes);
        }
        self.make_room(conn, Some(target), restored)
    }

    /// Evicts a connection if the watches of `conn` have grown beyond the limits, because their node was deleted.
    pub(super) fn check_limits(&mut self, conn: ConnId) {
        self.make_room(conn, None, true);
    }

    fn make_room(&mut self, conn: ConnId, new: Option<Target<'_>>, restored: bool) -> Admission {
        let (Budget { limits, evicted, .. }, added) = (&self.budget, new.map_or(0, cost));
        if evicted.contains_key(&conn) {
            return Admission::Evicted;
        }
        let exceeds_own = exceeds(limits.session, self.bytes_of(conn) + added, restored);
        let exceeds_all = self.is_full(added, restored);
        let is_set =
            || new.and_then(|new| self.target_id(new)).is_some_and(|target| self.flags(target, conn) != 0);
        if !exceeds_own && !exceeds_all || is_set() {
            return Admission::Admitted;
        }
        let (victim, admission) =
            match (!exceeds_own).then(|| self.victim(conn, added)).filter(|victim| *victim != conn) {
                Some(other) => (Some(other), Admission::OtherEvicted),
                None if exceeds_own && limits.refuses && !restored => (None, Admission::Refused),
                None => (Some(conn), Admission::Evicted),
            };
        let setting = if exceeds_own { "maxWatchBytesPerSession" } else { "maxWatchBytes" };
        self.budget.evicted.extend(victim.map(|victim| (victim, setting)));
        self.budget.refusals += 1;
        admission
    }

    /// The connection that gives way when `conn` adds this many bytes to a full table.
    fn victim(&self, conn: ConnId, added: u64) -> ConnId {
        let Budget { limits, evicted, leaks, .. } = &self.budget;
        let others = self.conns.keys().filter(|other| **other != conn && !evicted.contains_key(other));
        let sizes =
            others.map(|other| (self.bytes_of(*other), *other)).chain([(self.bytes_of(conn) + added, conn)]);
        let leaked: u64 = sizes.clone().filter(|(_, of)| leaks.contains(*of)).map(|(bytes, _)| bytes).sum();
        let are_to_blame = leaked > limits.server.unwrap_or(0) / 4;
        let rank = |&(bytes, of): &(u64, ConnId)| (are_to_blame && leaks.contains(of), bytes, of == conn, of);
        sizes.max_by_key(rank).map_or(conn, |(_, victim)| victim)
    }

    /// Counts the refusals and evictions.
    pub(crate) fn refusals(&self) -> u64 {
        self.budget.refusals
    }

    /// The connections that must be closed.
    pub(crate) fn evicted(&self) -> impl Iterator<Item = ConnId> {
        self.budget.evicted.keys().copied()
    }

    /// The setting for which a connection was evicted, its value, and the charge for the connection's watches.
    pub(crate) fn eviction(&self, conn: ConnId) -> Option<(&'static str, u64, u64)> {
        let (setting, limits) = (*self.budget.evicted.get(&conn)?, self.budget.limits);
        let limit = if setting == "maxWatchBytes" { limits.server } else { limits.session };
        Some((setting, limit.unwrap_or(0), self.bytes_of(conn)))
    }

    /// The charge for all watches.
    pub(crate) fn bytes(&self) -> u64 {
        self.budget.watches * WATCH_BYTES + self.paths.len() as u64 * PATH_BYTES + self.paths.total_bytes()
    }

    /// The charge for all watches of a connection.
    pub(super) fn bytes_of(&self, conn: ConnId) -> u64 {
        let count = self.conns.get(&conn).map_or(0, |targets| targets.len(&self.target_lists));
        count as u64 * WATCH_BYTES + self.budget.path_bytes.get(&conn).copied().unwrap_or(0)
    }

    pub(crate) fn usage(&self) -> WatchUsage {
        let Budget { limits, refusals, .. } = self.budget;
        let largest_bytes = self.conns.keys().map(|conn| self.bytes_of(*conn)).max().unwrap_or(0);
        WatchUsage { limits, bytes: self.bytes(), largest_bytes, refusals }
    }
}

#[cfg(test)]
mod tests {
    use zk_proto::WatcherType;

    use super::*;
    use crate::engine::watch::WatchMode;

    /// Adds up to `count` watches while they are simply admitted. Returns their number, and the last answer.
    fn add(table: &mut WatchTable, conn: u32, count: u32, restored: bool) -> (u32, Admission) {
        for node in 0..count {
            match table.admit(Target::Node(node), ConnId(conn), restored) {
                Admission::Admitted => table.add(Target::Node(node), ConnId(conn), WatchMode::Data),
                other => return (node, other),
            };
        }
        (count, Admission::Admitted)
    }

    fn table(refuses: bool) -> WatchTable {
        let limits =
            WatchLimits { server: Some(800 * WATCH_BYTES), session: Some(400 * WATCH_BYTES), refuses };
        WatchTable::new().with_limits(limits)
    }

    #[test]
    fn the_connection_with_the_most_watches_makes_room() {
        let mut table = table(false);
        assert_eq!(add(&mut table, 1, 400, false), (400, Admission::Admitted));
        assert_eq!(add(&mut table, 2, 390, false), (390, Admission::Admitted));
        assert_eq!(add(&mut table, 1, 400, false).1, Admission::Admitted, "an existing watch costs nothing");
        assert_eq!(add(&mut table, 3, 300, false), (10, Admission::OtherEvicted));
        assert_eq!(add(&mut table, 3, 300, false), (300, Admission::Admitted), "one eviction is enough");
        assert_eq!(table.evicted().collect::<Vec<_>>(), [ConnId(1)]);
        assert_eq!(add(&mut table, 1, 1, false), (0, Admission::Evicted));
        table.connection_closed(ConnId(1));
        assert_eq!(add(&mut table, 1, 110, false), (110, Admission::Admitted));
        assert_eq!(add(&mut table, 2, 400, false), (390, Admission::Evicted));
        assert_eq!(table.eviction(ConnId(2)), Some(("maxWatchBytes", 800 * WATCH_BYTES, 390 * WATCH_BYTES)));
    }

    #[test]
    fn a_shared_path_is_charged_once() {
        let (mut table, rule) = (table(false), Target::Path("/dubbo/config/rule"));
        for conn in (0..700).map(ConnId) {
            assert_eq!(table.admit(rule, conn, false), Admission::Admitted);
            table.add(rule, conn, WatchMode::Data);
        }
        assert_eq!(table.bytes(), cost(rule) + 699 * WATCH_BYTES);
        (0..700).for_each(|conn| table.connection_closed(ConnId(conn)));
        assert_eq!(table.bytes(), 0);
    }

    #[test]
    fn a_lower_limit_takes_memory_back_from_the_largest_connection() {
        let mut table = table(false);
        add(&mut table, 1, 100, false);
        add(&mut table, 2, 400, false);
        for (watches, evicted) in [(400, vec![]), (200, vec![ConnId(2)]), (200, vec![ConnId(2)])] {
            table.set_limits(WatchLimits { server: Some(watches * WATCH_BYTES), ..WatchLimits::default() });
            assert_eq!(table.evicted().collect::<Vec<_>>(), evicted);
        }
    }

    #[test]
    fn many_small_leaks_make_room_before_a_larger_steady_connection() {
        let limits = WatchLimits { server: Some(16_000 * WATCH_BYTES), ..WatchLimits::default() };
        let mut table = WatchTable::new().with_limits(limits);
        add(&mut table, 100, 2000, false);
        let (mut leaked, mut evictions) = ([0; 50], 0);
        for round in 0..150 {
            if round == 100 {
                // One that arrives while the table is full.
                while add(&mut table, 101, 2000, false).1 == Admission::OtherEvicted {}
            }
            for conn in 0..50 {
                leaked[conn] += 10;
                add(&mut table, conn as u32, leaked[conn], false);
                for victim in table.evicted().collect::<Vec<_>>() {
                    assert!(victim.0 < 50, "{victim:?} in round {round}");
                    table.connection_closed(victim);
                    (leaked[victim.0 as usize], evictions) = (0, evictions + 1);
                }
            }
        }
        assert!(evictions > 50 && table.bytes_of(ConnId(101)) == 2000 * WATCH_BYTES);
    }

    #[test]
    fn a_connection_at_its_own_limit_is_evicted_unless_it_may_be_refused() {
        for (refuses, restored, expected) in [
            (false, false, (400, Admission::Evicted)),
            (true, false, (400, Admission::Refused)),
            (true, true, (500, Admission::Evicted)),
        ] {
            assert_eq!(add(&mut table(refuses), 1, 1000, restored), expected);
        }
    }

    #[test]
    fn persistent_watches_that_outgrow_the_limit_when_their_nodes_are_deleted_are_evicted() {
        let mut table = table(false);
        (1..=100).for_each(|node| _ = table.add(Target::Node(node), ConnId(1), WatchMode::Persistent));
        let kept = (1..=100).take_while(|node| {
            table.deleted(*node, &format!("/{node:0999}"), [0], &mut Vec::new());
            table.evicted().next().is_none()
        });
        assert_eq!(kept.count(), 11);
    }

    #[test]
    fn every_way_of_ending_a_watch_returns_its_bytes() {
        let (mut table, conn, mut events) = (WatchTable::new(), ConnId(1), Vec::new());
        table.add(Target::Path("/a"), conn, WatchMode::Persistent);
        table.add(Target::Path("/b"), conn, WatchMode::Data);
        table.add(Target::Path("/c"), ConnId(2), WatchMode::Data);
        assert_eq!(table.usage().bytes, 3 * cost(Target::Path("/a")));
        table.connection_closed(ConnId(2));
        table.created(1, "/a", [0], &mut events);
        table.created(2, "/b", [0], &mut events);
        assert_eq!(table.usage().bytes, WATCH_BYTES);
        table.deleted(1, "/a", [0], &mut events);
        assert_eq!(table.usage().largest_bytes, cost(Target::Path("/a")));
        table.remove(Target::Path("/a"), conn, WatcherType::Any);
        assert_eq!(table.usage().bytes, 0);
    }
}
