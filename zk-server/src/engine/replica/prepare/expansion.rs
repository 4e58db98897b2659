//! Limits the memory of prepared transactions that are much larger than their requests.
//!
//! A connection is charged for the bytes that it sends. But the end of a session lists and deletes all its ephemeral
//! nodes, and an `auth` entry of an ACL stands for all identities of the connection.

use std::collections::VecDeque;

use crate::engine::tree::Tree;
use crate::model::budget::UNLIMITED;

/// A request may expand by this much at any time.
const FREE_BYTES: u64 = 4 << 10;

/// The memory of a pending deletion besides its path, and the copies that are made of a path or an ACL.
const DELETION_BYTES: u64 = 256;
const COPIES: u64 = 3;

#[derive(Debug)]
pub(crate) struct Expansion {
    /// No further transaction expands beyond this. One always may.
    pub(crate) limit: u64,
    bytes: u64,
    by_zxid: VecDeque<(i64, u64)>,
}

impl Default for Expansion {
    fn default() -> Self {
        Expansion { limit: UNLIMITED, bytes: 0, by_zxid: VecDeque::new() }
    }
}

impl Expansion {
    pub(crate) fn is_full(&self) -> bool {
        self.bytes > self.limit
    }

    /// Whether the request to close this session cannot be prepared now.
    pub(crate) fn refuses_close(&self, tree: &Tree, session: i64) -> bool {
        let few = (FREE_BYTES / DELETION_BYTES) as usize;
        self.is_full()
            && (tree.ephemerals(session).nth(few).is_some()
                || tree.ephemeral_bytes(session) as u64 > FREE_BYTES)
    }

    /// Whether a request of this length cannot be prepared now, if its ACLs grow by `acl_growth`.
    pub(super) fn refuses_acls(&self, request_len: usize, acl_growth: usize) -> bool {
        self.is_full() && is_excessive(request_len, acl_growth)
    }

    pub(super) fn add_close(&mut self, zxid: i64, paths: &[String]) {
        self.add(zxid, paths.iter().map(|path| DELETION_BYTES + COPIES * path.len() as u64).sum());
    }

    pub(super) fn add_acls(&mut self, zxid: i64, request_len: usize, acl_growth: usize) {
        if is_excessive(request_len, acl_growth) {
            self.add(zxid, COPIES * acl_growth as u64);
        }
    }

    fn add(&mut self, zxid: i64, bytes: u64) {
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

fn is_excessive(request_len: usize, acl_growth: usize) -> bool {
    acl_growth > (2 * request_len).max(FREE_BYTES as usize)
}
