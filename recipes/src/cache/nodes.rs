//! A persistent ordered map of cached nodes, cloned in constant time.
//!
//! It is a treap with structural sharing whose priorities are hashes of the paths. Its shape depends only on
//! the set of paths, so two versions can be compared by visiting only unshared subtrees.
//! [`CacheEvents`](super::CacheEvents) are computed that way.

use std::cmp::Ordering;
use std::hash::{BuildHasher, RandomState};
use std::sync::{Arc, LazyLock};

use zk_client::Node;

/// A persistent map from path to node.
#[derive(Debug, Clone, Default)]
pub(super) struct Nodes(Link);

type Link = Option<Arc<Branch>>;

#[derive(Debug, Clone)]
struct Branch {
    node: Arc<Node>,
    priority: u64,
    count: usize,
    left: Link,
    right: Link,
}

/// What differs between two versions of a map.
#[derive(Debug, Default)]
pub(super) struct Changes {
    /// Removed nodes, parents before children.
    pub removed: Vec<Arc<Node>>,
    /// Added or updated nodes, as (old, new).
    pub put: Vec<(Option<Arc<Node>>, Arc<Node>)>,
}

/// A randomly keyed hash shared by all maps in the process, so chosen names cannot unbalance the tree.
fn priority(path: &str) -> u64 {
    static HASHER: LazyLock<RandomState> = LazyLock::new(RandomState::new);
    HASHER.hash_one(path)
}

impl Nodes {
    pub fn len(&self) -> usize {
        count(&self.0)
    }

    pub fn get(&self, path: &str) -> Option<&Arc<Node>> {
        let mut link = &self.0;
        while let Some(branch) = link {
            link = match path.cmp(branch.path()) {
                Ordering::Equal => return Some(&branch.node),
                Ordering::Less => &branch.left,
                Ordering::Greater => &branch.right,
            };
        }
        None
    }

    /// Whether both are the same version, by pointer equality.
    pub fn is_same(&self, other: &Nodes) -> bool {
        match (&self.0, &other.0) {
            (Some(a), Some(b)) => Arc::ptr_eq(a, b),
            (a, b) => a.is_none() && b.is_none(),
        }
    }

    /// Adds or replaces the node of that path.
    pub fn insert(&mut self, node: Arc<Node>) {
        let priority = priority(&node.path);
        insert(&mut self.0, node, priority);
    }

    pub fn remove(&mut self, path: &str) {
        // Looked up first, so that nothing is copied for a node that is not there.
        if self.get(path).is_some() {
            remove(&mut self.0, path);
        }
    }

    /// All nodes from the path `from` on, in the order of their paths.
    pub fn iter_from(&self, from: &str) -> Iter<'_> {
        let mut iter = Iter { stack: Vec::new() };
        let mut link = &self.0;
        while let Some(branch) = link {
            if branch.path() >= from {
                iter.stack.push(branch);
                link = &branch.left;
            } else {
                link = &branch.right;
            }
        }
        iter
    }

    /// Computes the changes from `self` to `new`, skipping shared subtrees.
    pub fn changes_to(&self, new: &Nodes) -> Changes {
        let mut changes = Changes::default();
        compare(&self.0, &new.0, &mut changes);
        changes
    }
}

pub(super) struct Iter<'a> {
    stack: Vec<&'a Branch>,
}

impl<'a> Iterator for Iter<'a> {
    type Item = &'a Arc<Node>;

    fn next(&mut self) -> Option<&'a Arc<Node>> {
        let branch = self.stack.pop()?;
        let mut link = &branch.right;
        while let Some(next) = link {
            self.stack.push(next);
            link = &next.left;
        }
        Some(&branch.node)
    }
}

impl Branch {
    fn path(&self) -> &str {
        &self.node.path
    }

    fn recount(&mut self) {
        self.count = 1 + count(&self.left) + count(&self.right);
    }

    /// Whether this one belongs above a branch of that priority and path.
    fn is_above(&self, priority: u64, path: &str) -> bool {
        (self.priority, self.path()) > (priority, path)
    }
}

fn count(link: &Link) -> usize {
    link.as_ref().map_or(0, |branch| branch.count)
}

fn insert(link: &mut Link, node: Arc<Node>, priority: u64) {
    if let Some(branch) = link {
        match node.path.as_str().cmp(branch.path()) {
            Ordering::Equal => return Arc::make_mut(branch).node = node,
            side if branch.is_above(priority, &node.path) => {
                let branch = Arc::make_mut(branch);
                let child = if side == Ordering::Less { &mut branch.left } else { &mut branch.right };
                insert(child, node, priority);
                return branch.recount();
            }
            _ => {}
        }
    }
    let (left, right) = split(link.take(), &node.path);
    let mut branch = Branch { node, priority, count: 0, left, right };
    branch.recount();
    *link = Some(Arc::new(branch));
}

/// Splits the map into the entries before and after `path`, which it must not contain.
fn split(link: Link, path: &str) -> (Link, Link) {
    let Some(branch) = link else { return (None, None) };
    let mut branch = Arc::unwrap_or_clone(branch);
    if branch.path() < path {
        let (inner, behind) = split(branch.right.take(), path);
        branch.right = inner;
        branch.recount();
        (Some(Arc::new(branch)), behind)
    } else {
        let (before, inner) = split(branch.left.take(), path);
        branch.left = inner;
        branch.recount();
        (before, Some(Arc::new(branch)))
    }
}

fn remove(link: &mut Link, path: &str) {
    let Some(branch) = link else { return };
    let side = path.cmp(branch.path());
    if side == Ordering::Equal {
        let (left, right) = (branch.left.clone(), branch.right.clone());
        *link = join(left, right);
        return;
    }
    let branch = Arc::make_mut(branch);
    remove(if side == Ordering::Less { &mut branch.left } else { &mut branch.right }, path);
    branch.recount();
}

/// Joins two maps. All paths in `left` must sort before those in `right`.
fn join(left: Link, right: Link) -> Link {
    let (left, right) = match (left, right) {
        (None, only) | (only, None) => return only,
        (Some(left), Some(right)) => (left, right),
    };
    let branch = if left.is_above(right.priority, right.path()) {
        let mut branch = Arc::unwrap_or_clone(left);
        branch.right = join(branch.right.take(), Some(right));
        branch
    } else {
        let mut branch = Arc::unwrap_or_clone(right);
        branch.left = join(Some(left), branch.left.take());
        branch
    };
    let mut branch = branch;
    branch.recount();
    Some(Arc::new(branch))
}

fn compare(old: &Link, new: &Link, changes: &mut Changes) {
    match (old, new) {
        (None, None) => {}
        (Some(a), Some(b)) if Arc::ptr_eq(a, b) => {}
        (Some(a), Some(b)) if a.path() == b.path() => {
            compare(&a.left, &b.left, changes);
            let (was, is) = (&a.node.stat, &b.node.stat);
            // Zxids repeat after a history reset, so the timestamps are compared too.
            if (was.czxid, was.ctime) != (is.czxid, is.ctime) {
                changes.removed.push(a.node.clone());
                changes.put.push((None, b.node.clone()));
            } else if (was.mzxid, was.mtime) != (is.mzxid, is.mtime) {
                changes.put.push((Some(a.node.clone()), b.node.clone()));
            }
            compare(&a.right, &b.right, changes);
        }
        // The root with the higher priority cannot exist in the other map.
        (Some(a), None) => removed(a, &None, changes),
        (Some(a), Some(b)) if a.is_above(b.priority, b.path()) => removed(a, new, changes),
        (_, Some(b)) => {
            let (left, right) = split(old.clone(), b.path());
            compare(&left, &b.left, changes);
            changes.put.push((None, b.node.clone()));
            compare(&right, &b.right, changes);
        }
    }
}

fn removed(a: &Arc<Branch>, new: &Link, changes: &mut Changes) {
    let (left, right) = split(new.clone(), a.path());
    compare(&a.left, &left, changes);
    changes.removed.push(a.node.clone());
    compare(&a.right, &right, changes);
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use bytes::Bytes;
    use zk_client::Stat;

    use super::*;

    fn node(path: &str, czxid: i64, mzxid: i64) -> Arc<Node> {
        let stat = Stat { czxid, mzxid, ..Stat::default() };
        Arc::new(Node { path: path.to_owned(), data: Bytes::new(), stat })
    }

    #[test]
    fn matches_a_sorted_map_and_diffs_versions() {
        let mut random = fastrand::Rng::with_seed(7);
        let (mut nodes, mut model) = (Nodes::default(), BTreeMap::new());
        let (mut before, mut model_before) = (nodes.clone(), model.clone());
        for zxid in 1..20_000i64 {
            let path = format!("/{}", random.u32(..300));
            match random.u8(..4) {
                0 => {
                    nodes.remove(&path);
                    model.remove(&path);
                }
                _ => {
                    let czxid = model.get(&path).map_or(zxid, |(czxid, _)| *czxid);
                    nodes.insert(node(&path, czxid, zxid));
                    model.insert(path, (czxid, zxid));
                }
            }
            if zxid % 97 != 0 {
                continue;
            }
            let stored = nodes.iter_from("").map(|n| (n.path.clone(), (n.stat.czxid, n.stat.mzxid)));
            assert!(stored.eq(model.clone()), "same content, in order");
            assert_eq!(nodes.len(), model.len());
            let from: Vec<_> = nodes.iter_from("/2").map(|n| n.path.clone()).collect();
            assert!(from.iter().eq(model.range("/2".to_owned()..).map(|(path, _)| path)));

            let changes = before.changes_to(&nodes);
            let mut replayed = model_before;
            for gone in &changes.removed {
                let was = replayed.remove(&gone.path);
                assert_eq!(was, Some((gone.stat.czxid, gone.stat.mzxid)));
            }
            for (old, new) in &changes.put {
                let was = replayed.insert(new.path.clone(), (new.stat.czxid, new.stat.mzxid));
                assert_eq!(was, old.as_ref().map(|old| (old.stat.czxid, old.stat.mzxid)));
                assert_ne!(
                    was,
                    Some((new.stat.czxid, new.stat.mzxid)),
                    "the diff contains an unchanged node"
                );
            }
            assert_eq!(replayed, model);
            (before, model_before) = (nodes.clone(), model.clone());
        }
    }

    #[test]
    fn an_insert_copies_only_the_path_to_the_changed_node() {
        let mut nodes = Nodes::default();
        (0..10_000).for_each(|i| nodes.insert(node(&format!("/{i}"), 1, 1)));
        let before = nodes.clone();
        nodes.insert(node("/5000", 1, 2));
        fn unshared(a: &Link, b: &Link) -> usize {
            match (a, b) {
                (Some(a), Some(b)) if !Arc::ptr_eq(a, b) => {
                    1 + unshared(&a.left, &b.left) + unshared(&a.right, &b.right)
                }
                _ => 0,
            }
        }
        let copied = unshared(&before.0, &nodes.0);
        assert!((1..100).contains(&copied), "{copied} branches copied");
    }
}
