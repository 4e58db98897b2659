//! Shares the room above the tree's limit, so that no leak can take all of it.
//!
//! A write is counted for each directory above its node, and for the nodes of its kind in the nearest one. It is refused
//! if the reserve's use plus [`WEIGHT`] times its counts would exceed the reserve. A leak therefore stops at a quarter of
//! what was left, or less, and a write that differs from it in any count still has room.
//!
//! Directories that were created during the shortage count as a part of their parent, or a leak would evade its counts
//! by creating new ones.

use std::collections::BTreeMap;

use zk_proto::{Zxid, path as paths};

use crate::engine::tree::owner::{self, Owner};
use crate::engine::tree::{NodeIdx, ROOT, Tree};

const WEIGHT: u64 = 3;

/// Beyond this many counts, the smaller half is forgotten.
const COUNTS_MAX: usize = 1 << 15;

/// What takes the room. Locks need containers and ephemeral nodes, and an operator may have to change an ACL.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum GrowthKind {
    Persistent,
    Container,
    Ephemeral,
    /// The data or ACL of an existing node.
    Update,
}

impl GrowthKind {
    /// The kind of a node with this `ephemeral_owner`.
    pub(super) fn of_node(owner: i64) -> Self {
        match owner::classify(owner) {
            Owner::None | Owner::Ttl(_) => GrowthKind::Persistent,
            Owner::Container => GrowthKind::Container,
            Owner::Session(_) => GrowthKind::Ephemeral,
        }
    }
}

/// A directory, and one kind of growth in it or all growth below it.
type Account = (NodeIdx, Option<GrowthKind>);

#[derive(Debug)]
pub(super) struct Reserve {
    /// The size of the tree at which it begins.
    start: u64,
    bytes: u64,
    /// The last transaction before the shortage.
    since: Zxid,
    counts: BTreeMap<Account, u64>,
    /// The earlier values of the counts that one transaction has changed.
    undo: (i64, Vec<(Account, u64)>),
}

impl Reserve {
    /// A reserve of `bytes` from `start` on, for a tree of this `size`. It moves up to leave a larger tree half of it.
    ///
    /// What is already in use is counted for the largest subtree, so that a leak gains nothing from a change of leader.
    pub(super) fn new(tree: &Tree, size: u64, start: u64, bytes: u64) -> Self {
        let start = start.max(size.saturating_sub(bytes / 2));
        let mut counts = BTreeMap::new();
        let blamed = size.saturating_sub(start).min(bytes / 8);
        if let Some(largest) = (blamed > 0).then(|| tree.largest_subtrees(8).into_iter().next()).flatten() {
            let newest = tree.children(largest.node).next();
            let kind = newest.map(|child| GrowthKind::of_node(tree.node_stat(child).ephemeral_owner));
            counts.extend([((largest.node, None), blamed), ((largest.node, kind), blamed)]);
        }
        Reserve { start, bytes, since: tree.last_zxid(), counts, undo: Default::default() }
    }

    /// Whether a tree of this `size` may grow by `bytes` at `path`.
    pub(super) fn admits(&self, tree: &Tree, size: u64, path: &str, kind: GrowthKind, bytes: u64) -> bool {
        let used = (size + bytes).saturating_sub(self.start);
        // Deletions elsewhere may have made up for a part of a count.
        let count = |account| (self.counts.get(&account).copied().unwrap_or(0) + bytes).min(used);
        used + WEIGHT * self.accounts(tree, path, kind).into_iter().map(count).sum::<u64>() <= self.bytes
    }

    /// Counts the growth or shrinkage that a transaction causes at `path`.
    pub(super) fn count(&mut self, tree: &Tree, zxid: i64, path: &str, kind: GrowthKind, bytes: i64) {
        if self.undo.0 != zxid {
            self.undo = (zxid, Vec::new());
            self.forget_small_counts();
        }
        for account @ (dir, of_kind) in self.accounts(tree, path, kind) {
            let rest = self.add(account, bytes);
            // A deleted node may have grown by updates.
            if of_kind.is_some() && rest < 0 {
                self.add((dir, Some(GrowthKind::Update)), rest);
            }
        }
    }

    /// Returns the part of a shrinkage that exceeds the count.
    fn add(&mut self, account: Account, bytes: i64) -> i64 {
        let old = self.counts.get(&account).copied().unwrap_or(0);
        self.undo.1.push((account, old));
        self.set(account, old.saturating_add_signed(bytes));
        bytes.saturating_add_unsigned(old).min(0)
    }

    /// Undoes the counts of the last transaction, which has failed.
    pub(super) fn roll_back(&mut self, zxid: i64) {
        while let Some((account, old)) = self.undo.1.pop().filter(|_| self.undo.0 == zxid) {
            self.set(account, old);
        }
    }

    fn set(&mut self, account: Account, bytes: u64) {
        match bytes {
            0 => self.counts.remove(&account),
            _ => self.counts.insert(account, bytes),
        };
    }

    fn accounts(&self, tree: &Tree, path: &str, kind: GrowthKind) -> Vec<Account> {
        let mut names = paths::split(path).map_or("", |(parent, _)| parent).split('/').skip(1);
        let is_old = |dir: &NodeIdx| tree.node_stat(*dir).czxid <= self.since.0;
        let dirs = std::iter::successors(Some(ROOT), |dir| tree.child(*dir, names.next()?).filter(is_old));
        let mut accounts: Vec<Account> = dirs.skip(1).map(|dir| (dir, None)).collect();
        accounts.push((accounts.last().map_or(ROOT, |(dir, _)| *dir), Some(kind)));
        accounts
    }

    fn forget_small_counts(&mut self) {
        if self.counts.len() > COUNTS_MAX {
            let mut counts: Vec<u64> = self.counts.values().copied().collect();
            let median = *counts.select_nth_unstable(self.counts.len() / 2).1;
            self.counts.retain(|_, bytes| *bytes > median);
        }
    }
}
