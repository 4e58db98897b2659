//! Limits the prepared transactions that close sessions.
//!
//! Such a transaction lists and deletes all ephemeral nodes of its session, and no connection is charged for that. Sessions
//! that end together therefore take turns, which bounds the memory, and the work of each step on every member.

use std::collections::VecDeque;

use crate::engine::tree::Tree;
use crate::model::room::UNLIMITED;

/// A request may close a session with this many nodes, and bytes of their paths, at any time.
const FEW_NODES: usize = 16;
const FEW_BYTES: usize = 4 << 10;

/// The memory of a pending deletion besides its path, and the copies that are made of that.
const DELETION_BYTES: u64 = 256;
const PATH_COPIES: u64 = 3;

/// Sessions wait while the pending deletions take this much. That is some thousand nodes, or about 10 ms of work.
const TURN_BYTES: u64 = 4 << 20;

#[derive(Debug)]
pub(crate) struct PendingCloses {
    /// Beyond this many bytes, no further one is prepared, not even for a request that cannot wait.
    pub(crate) limit: u64,
    /// Even the smallest session takes a turn of its own.
    pub(crate) one_at_a_time: bool,
    bytes: u64,
    by_zxid: VecDeque<(i64, u64)>,
}

impl Default for PendingCloses {
    fn default() -> Self {
        PendingCloses { limit: UNLIMITED, one_at_a_time: false, bytes: 0, by_zxid: VecDeque::new() }
    }
}

impl PendingCloses {
    pub(crate) fn is_full(&self) -> bool {
        self.bytes > self.limit.min(if self.one_at_a_time { 0 } else { TURN_BYTES })
    }

    pub(crate) fn exceeds_limit(&self) -> bool {
        self.bytes > self.limit
    }

    /// Whether the request to close this session should wait for its turn.
    pub(crate) fn delays(&self, tree: &Tree, session: i64) -> bool {
        self.one_at_a_time
            || self.is_full()
                && (tree.ephemerals(session).nth(FEW_NODES).is_some()
                    || tree.ephemeral_bytes(session) > FEW_BYTES)
    }

    pub(super) fn add(&mut self, zxid: i64, paths: &[String]) {
        let bytes = paths.iter().map(|path| DELETION_BYTES + PATH_COPIES * path.len() as u64).sum();
        if bytes > 0 {
            self.bytes += bytes;
            self.by_zxid.push_back((zxid, bytes));
        }
    }

    /// Forgets the transactions up to `zxid`.
    pub(super) fn applied(&mut self, zxid: i64) {
        let applied = self.by_zxid.partition_point(|(pending, _)| *pending <= zxid);
        self.bytes -= self.by_zxid.drain(..applied).map(|(_, bytes)| bytes).sum::<u64>();
    }
}
