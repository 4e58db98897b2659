//! Limits the memory of watches, per connection and in total.

use std::collections::{BTreeMap, BTreeSet};

use super::WatchTable;
use crate::engine::watch::{ConnId, Target};

/// The charge for one connection's watches on a node, including room for the hash tables to grow.
const WATCH_BYTES: u64 = 32;

/// The additional charge for a watch on a missing node, besides the path.
const PATH_BYTES: u64 = 96;

/// Limits in bytes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct WatchLimits {
    pub(crate) server: Option<u64>,
    pub(crate) session: Option<u64>,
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

/// Why a watch was refused.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct WatchRefusal {
    /// The setting that was reached.
    pub(crate) setting: &'static str,
    pub(crate) limit_bytes: u64,
    /// The bytes of the connection's watches.
    pub(crate) session_bytes: u64,
    /// Whether the connection has not been refused before.
    pub(crate) is_first: bool,
}

#[derive(Debug, Default)]
pub(super) struct Budget {
    limits: WatchLimits,
    bytes: u64,
    /// What watches on missing nodes add to a connection's [`WATCH_BYTES`]. Most connections have none.
    path_bytes: BTreeMap<ConnId, u64>,
    refused: BTreeSet<ConnId>,
    refusals: u64,
}

impl Budget {
    pub(super) fn charge(&mut self, conn: ConnId, target: Target<'_>) {
        self.bytes += cost(target);
        if let Target::Path(_) = target {
            *self.path_bytes.entry(conn).or_default() += cost(target) - WATCH_BYTES;
        }
    }

    pub(super) fn refund(&mut self, conn: ConnId, target: Target<'_>) {
        self.bytes -= cost(target);
        if let Target::Path(_) = target
            && let Some(bytes) = self.path_bytes.get_mut(&conn)
        {
            *bytes -= cost(target) - WATCH_BYTES;
        }
    }

    /// Returns all `bytes` of a closed connection.
    pub(super) fn forget(&mut self, conn: ConnId, bytes: u64) {
        self.bytes -= bytes;
        self.path_bytes.remove(&conn);
        self.refused.remove(&conn);
    }
}

/// The charge for a connection's watches on a target.
fn cost(target: Target<'_>) -> u64 {
    match target {
        Target::Node(_) => WATCH_BYTES,
        Target::Path(path) => WATCH_BYTES + PATH_BYTES + path.len() as u64,
    }
}

impl WatchTable {
    pub(crate) fn with_limits(mut self, limits: WatchLimits) -> Self {
        self.budget.limits = limits;
        self
    }

    /// Sets `maxWatchBytesPerSession`, for the simulator.
    #[doc(hidden)]
    pub fn set_session_limit(&mut self, bytes: Option<u64>) {
        self.budget.limits.session = bytes;
    }

    /// Checks that a connection may watch a target. In the last eighth of the server's limit, it may hold only an
    /// eighth as much as is still free, so that many leaks leave room for the others. Watches that are `restored` from an earlier connection were admitted
    /// once, and may exceed the limits by a quarter.
    pub(crate) fn admit(
        &mut self,
        target: Target<'_>,
        conn: ConnId,
        restored: bool,
    ) -> Result<(), WatchRefusal> {
        let (budget, cost) = (&self.budget, cost(target));
        let session_bytes = self.bytes_of(conn);
        let allowed = |limit: u64| if restored { limit + limit / 4 } else { limit };
        let session = budget.limits.session.filter(|limit| session_bytes + cost > allowed(*limit));
        let server = budget.limits.server.filter(|limit| {
            let free = allowed(*limit).saturating_sub(budget.bytes + cost);
            free == 0 || !restored && free < limit / 8 && session_bytes + cost > free / 8
        });
        let (setting, limit_bytes) = match (session, server) {
            (Some(limit), _) => ("maxWatchBytesPerSession", limit),
            (None, Some(limit)) => ("maxWatchBytes", limit),
            (None, None) => return Ok(()),
        };
        if self.target_id(target).is_some_and(|target| self.flags(target, conn) != 0) {
            return Ok(());
        }
        self.budget.refusals += 1;
        let is_first = self.budget.refused.insert(conn);
        Err(WatchRefusal { setting, limit_bytes, session_bytes, is_first })
    }

    /// The charge for all watches of a connection.
    pub(super) fn bytes_of(&self, conn: ConnId) -> u64 {
        let count = self.conns.get(&conn).map_or(0, |targets| targets.len(&self.target_lists));
        count as u64 * WATCH_BYTES + self.budget.path_bytes.get(&conn).copied().unwrap_or(0)
    }

    pub(crate) fn usage(&self) -> WatchUsage {
        let Budget { limits, bytes, refusals, .. } = self.budget;
        let largest_bytes = self.conns.keys().map(|conn| self.bytes_of(*conn)).max().unwrap_or(0);
        WatchUsage { limits, bytes, largest_bytes, refusals }
    }
}

#[cfg(test)]
mod tests {
    use zk_proto::WatcherType;

    use super::*;
    use crate::engine::watch::WatchMode;

    /// Adds watches until one is refused, and returns their number and the setting.
    fn fill(table: &mut WatchTable, conn: u32) -> (u32, &'static str) {
        for node in 0.. {
            match table.admit(Target::Node(node), ConnId(conn), false) {
                Ok(()) => table.add(Target::Node(node), ConnId(conn), WatchMode::Data),
                Err(refusal) => return (node, refusal.setting),
            };
        }
        unreachable!()
    }

    #[test]
    fn heavy_connections_are_refused_before_the_others() {
        let limits = WatchLimits { server: Some(800 * WATCH_BYTES), session: Some(400 * WATCH_BYTES) };
        let mut table = WatchTable::new().with_limits(limits);
        assert_eq!(fill(&mut table, 1), (400, "maxWatchBytesPerSession"));
        assert_eq!(fill(&mut table, 2), (300, "maxWatchBytes"));
        assert_eq!(table.admit(Target::Node(7), ConnId(2), false), Ok(()), "an existing watch costs nothing");
        assert_eq!(table.admit(Target::Node(999), ConnId(1), true), Ok(()), "a restored watch");
        assert_eq!(fill(&mut table, 3), (11, "maxWatchBytes"));
        assert!((4..20).all(|conn| fill(&mut table, conn).0 > 0), "further leaks leave room");
        table.connection_closed(ConnId(1));
        assert!(fill(&mut table, 20).0 > 300);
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
