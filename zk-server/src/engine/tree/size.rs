//! The tree's size in bytes, and where it lies. The size depends only on the content, so it is equal on all servers.

use std::collections::BTreeMap;

use zk_proto::Acl;

use super::node::NODE_BYTES;
use super::{NodeIdx, ROOT, Tree, acl};

/// A node whose descendants take much memory.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Subtree {
    pub(crate) path: String,
    /// The size of the descendants, without those in other listed subtrees.
    pub(crate) bytes: u64,
    pub(crate) node: NodeIdx,
}

/// The bytes of a snapshot per node and per session, besides paths and data.
const ENCODED_NODE_BYTES: u64 = 76;
const ENCODED_SESSION_BYTES: u64 = 12;

/// What an ephemeral, container or TTL node takes in addition, for its owner and its entry in an index.
const OWNED_BYTES: u64 = 64;

/// What a node with this `ephemeral_owner` adds to [`Tree::size`], apart from its ACL.
pub(crate) fn node_size(path: &str, data_len: usize, owner: i64) -> i64 {
    let name = path.rsplit('/').next().unwrap_or_default();
    (NODE_BYTES + if owner == 0 { 0 } else { OWNED_BYTES }) as i64 + (name.len() + data_len) as i64
}

impl Tree {
    /// An estimate of the memory of the nodes and their ACLs.
    pub(crate) fn size(&self) -> u64 {
        // A snapshot begins with its ACLs, before the root.
        let nodes = if self.is_empty() { 0 } else { self.slab.bytes_below(ROOT) };
        nodes + OWNED_BYTES * (self.ephemerals_count() + self.transient_count()) as u64 + self.acls.bytes()
    }

    /// The most memory that the tree and its cache take. Nodes and their freed records may take an eighth more than their size.
    pub(crate) fn memory_bytes(&self) -> u64 {
        self.size() + self.size() / 8 + self.child_lists.bytes() as u64
    }

    /// The approximate size of an uncompressed snapshot.
    pub(crate) fn encoded_size(&self) -> u64 {
        self.approximate_data_size()
            + self.len() as u64 * ENCODED_NODE_BYTES
            + self.session_count() as u64 * ENCODED_SESSION_BYTES
            + self.acls.encoded_bytes()
    }

    /// The part of the size that the distinct ACLs take.
    pub(crate) fn acl_bytes(&self) -> u64 {
        self.acls.bytes()
    }

    /// What giving a node this ACL adds to the size: nothing if another node has it.
    pub(crate) fn acl_growth(&self, list: &[Acl<'_>]) -> i64 {
        if self.acls.contains(list) { 0 } else { acl::size(list) as i64 }
    }

    /// The deepest subtrees that take at least one in `parts` of all nodes' size, largest first. An ancestor of one is
    /// listed only if the rest of it is as large. Takes time linear in the number of nodes that have children.
    pub(crate) fn largest_subtrees(&self, parts: u64) -> Vec<Subtree> {
        let min_bytes = self.slab.bytes_below(ROOT) / parts;
        let mut rest: BTreeMap<NodeIdx, u64> =
            self.slab.parents().filter(|(_, bytes)| *bytes >= min_bytes).collect();
        let mut found = Vec::new();
        // A child's slot comes after its parent's.
        while let Some((idx, bytes)) = rest.pop_last() {
            let mut listed = self.slab.bytes_below(idx) - bytes;
            if bytes >= min_bytes {
                found.push(Subtree { path: self.path(idx), bytes, node: idx });
                listed += bytes;
            }
            if let Some(parent) = rest.get_mut(&self.parent(idx)) {
                *parent -= listed;
            }
        }
        found.sort_by_key(|subtree| std::cmp::Reverse(subtree.bytes));
        found
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::engine::tree::NodeStat;

    fn add(tree: &mut Tree, path: &str, data_len: usize) {
        let parent = tree.find(zk_proto::path::split(path).unwrap().0);
        tree.add(path, parent, Some(&vec![0; data_len]), &NodeStat::created(1, 1, 0), acl::OPEN);
    }

    #[test]
    fn totals_equal_a_walk_after_random_changes() {
        let (mut tree, mut rng) = (Tree::new(1), fastrand::Rng::with_seed(1));
        for _ in 0..5000 {
            let path: String = (0..rng.usize(1..5)).map(|_| format!("/n{}", rng.u8(..3))).collect();
            match tree.find(&path) {
                None if tree.find(zk_proto::path::split(&path).unwrap().0).is_some() => {
                    add(&mut tree, &path, rng.usize(..100));
                }
                None => {}
                Some(idx) if tree.num_children(idx) == 0 && rng.bool() => tree.take(idx, &path),
                Some(idx) => {
                    let data = vec![0; rng.usize(..100)];
                    tree.bytes = tree.bytes + data.len() as u64 - tree.data(idx).unwrap().len() as u64;
                    tree.slab.set_data(idx, Some(&data), 0);
                }
            }
            check(&tree, ROOT);
        }

        fn check(tree: &Tree, idx: NodeIdx) -> (u64, u64) {
            let (mut count, mut bytes) = (0, 0);
            for child in tree.children(idx) {
                let below = check(tree, child);
                count += 1 + below.0;
                bytes += node_size(tree.name(child), tree.data(child).unwrap().len(), 0) as u64 + below.1;
            }
            assert_eq!(tree.num_children(idx) as usize, tree.children(idx).count());
            let mut listing = Vec::new();
            tree.put_children(idx, &mut listing);
            assert_eq!(tree.listing_bytes(idx), listing.len() as u64);
            assert_eq!((tree.count_descendants(idx), tree.slab.bytes_below(idx)), (count, bytes));
            (count, bytes)
        }
    }

    #[test]
    fn an_ancestor_is_not_blamed_for_a_large_subtree() {
        let mut tree = Tree::new(1);
        for path in ["/app", "/app/locks", "/app/leak", "/wide"] {
            add(&mut tree, path, 0);
        }
        for n in 0..100 {
            add(&mut tree, &format!("/app/leak/{n}"), 2000);
            add(&mut tree, &format!("/wide/{n}"), 0);
            add(&mut tree, &format!("/wide/{n}/value"), 1000);
        }
        let paths: Vec<_> = tree.largest_subtrees(30).into_iter().map(|subtree| subtree.path).collect();
        assert_eq!(paths, ["/app/leak", "/wide"]);
    }
}
