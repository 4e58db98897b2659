//! Containers in which a client is about to create missing directories.
//!
//! After a create has failed with NO_NODE, a client looks for the deepest ancestor that exists and creates the rest. If the
//! sweep deletes that ancestor in between, Curator's `LeaderLatch` gives up for good. So the sweep waits for the child.

use std::collections::BTreeMap;

use zk_proto::path as paths;

use super::{Prepare, Scope};
use crate::engine::tree::{NodeStat, owner};

/// How long the sweep waits.
const WAIT_MS: u64 = 10_000;

/// The most containers that are remembered, and the most missing directories below one.
const CONTAINERS_MAX: usize = 4096;
const MISSING_MAX: usize = 8;

/// The time of the latest failed create, by the container's `czxid` and `cversion`. A new child changes the latter.
#[derive(Debug, Default)]
pub(super) struct AwaitedChildren(BTreeMap<(i64, i32), i64>);

impl AwaitedChildren {
    pub(super) fn contains(&self, stat: &NodeStat, now_ms: i64) -> bool {
        stat.ephemeral_owner == owner::CONTAINER
            && self.0.get(&(stat.czxid, stat.cversion)).is_some_and(|at_ms| at_ms.abs_diff(now_ms) < WAIT_MS)
    }
}

impl Prepare {
    /// Runs when a create fails because `missing`, its parent, does not exist.
    pub(super) fn await_child(&mut self, scope: &Scope<'_>, missing: &str) {
        let ancestors = std::iter::successors(paths::split(missing), |(parent, _)| paths::split(parent));
        let node = |(path, _)| self.changes.node(scope.tree, self.changes.lookup(scope.tree, path));
        let deepest = ancestors.take(MISSING_MAX).find_map(node).map(|node| node.stat);
        if let Some(stat) = deepest.filter(|stat| stat.ephemeral_owner == owner::CONTAINER) {
            if self.awaited.0.len() >= CONTAINERS_MAX {
                self.awaited.0.clear();
            }
            self.awaited.0.insert((stat.czxid, stat.cversion), scope.time);
        }
    }
}
