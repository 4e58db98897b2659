//! Streams a subtree depth first, in name order, with pipelined requests. The result is not a snapshot.

use futures::StreamExt;
use zk_client::{Client, ServerCode, Stat};
use zk_proto::path::join;

use super::job_order;
use crate::error::Result;
use crate::progress;

/// Maximum number of nodes with requests in flight.
pub const BATCH: usize = 256;
/// A batch also ends once the data of its nodes reaches this size.
pub const BATCH_BYTES: usize = 8 << 20;

pub struct Node {
    pub path: String,
    /// 0 for the root of the walk.
    pub depth: usize,
    pub is_last_sibling: bool,
    /// An error if the ACL denies reading the node.
    pub stat: Result<Stat>,
    /// See [`listing_bytes`].
    pub listing_bytes: u64,
}

/// A part of the subtree that has not been returned yet.
enum Pending {
    /// A node, or the error that ends the walk there. Its children are in the entries that follow.
    Listed(Result<Node>),
    /// Siblings that have not been listed, last first. The root has no `parent`, and its name is its path.
    Unlisted { parent: Option<String>, names: Vec<String>, depth: usize },
}

/// A node that is being listed.
struct Place {
    path: String,
    depth: usize,
    is_last_sibling: bool,
}

pub struct Walk<'a> {
    zk: &'a Client,
    /// In reverse order of the walk.
    stack: Vec<Pending>,
    max_depth: Option<usize>,
    skip_system_nodes: bool,
    orders_jobs: bool,
}

impl<'a> Walk<'a> {
    pub fn new(zk: &'a Client, root: &str) -> Self {
        let stack = vec![Pending::Unlisted { parent: None, names: vec![root.to_owned()], depth: 0 }];
        Walk { zk, stack, max_depth: None, skip_system_nodes: false, orders_jobs: false }
    }

    pub fn max_depth(self, max_depth: Option<usize>) -> Self {
        Walk { max_depth, ..self }
    }

    /// Does not descend from `/` into `/zookeeper`.
    pub fn without_system_nodes(self) -> Self {
        Walk { skip_system_nodes: true, ..self }
    }

    /// Visits the jobs of a job queue in [submission order](job_order), at the cost of one more read each.
    pub fn with_jobs_in_order(self) -> Self {
        Walk { orders_jobs: true, ..self }
    }

    /// The next node. Skips nodes deleted during the walk; a missing or unreadable root is an error.
    pub async fn next(&mut self) -> Result<Option<Node>> {
        while let Some(Pending::Unlisted { .. }) = self.stack.last() {
            self.list_ahead().await;
        }
        match self.stack.pop() {
            Some(Pending::Listed(node)) => node.map(Some),
            _ => Ok(None),
        }
    }

    /// Lists the next [`BATCH`] unlisted nodes, whatever their parents. A walk thus takes one round trip per batch
    /// and at most one more per level, and holds at most one batch of listings per level.
    async fn list_ahead(&mut self) {
        // The top of the stack in the order of the walk. `None` stands for the next of `places`.
        let (mut top, mut places) = (Vec::new(), Vec::new());
        while places.len() < BATCH {
            match self.stack.last_mut() {
                Some(Pending::Unlisted { parent, names, depth }) => {
                    if let Some(name) = names.pop() {
                        let path = parent.as_ref().map(|parent| join(parent, &name)).unwrap_or(name);
                        places.push(Place { path, depth: *depth, is_last_sibling: names.is_empty() });
                        top.push(None);
                    }
                    if names.is_empty() {
                        self.stack.pop();
                    }
                }
                Some(Pending::Listed(_)) => top.push(self.stack.pop()),
                None => break,
            }
        }
        let listings: Vec<_> =
            self.zk.pipeline(places.iter().map(|place| self.list(&place.path))).collect().await;
        let mut listed = places.into_iter().zip(listings).rev();
        for entry in top.into_iter().rev() {
            if let Some(entry) = entry {
                self.stack.push(entry);
            } else if let Some((place, listing)) = listed.next() {
                self.push(place, listing);
            }
        }
    }

    /// Lists a node's children in the order of the walk.
    async fn list(&self, path: &str) -> zk_client::Result<(Vec<String>, Stat)> {
        let (mut names, stat) = self.zk.children(path).await?;
        if !self.orders_jobs || !Box::pin(job_order::sort_children(self.zk, path, &mut names)).await? {
            names.sort_unstable();
        }
        Ok((names, stat))
    }

    /// Pushes a node's children, then the node.
    fn push(&mut self, place: Place, listing: zk_client::Result<(Vec<String>, Stat)>) {
        let Place { path, depth, is_last_sibling } = place;
        let (mut names, stat) = match listing {
            Ok((names, stat)) => (names, Ok(stat)),
            Err(error) if depth > 0 && error.is_no_node() => return,
            Err(error) if depth > 0 && error.code() == Some(ServerCode::NO_AUTH) => {
                (Vec::new(), Err(error.into()))
            }
            Err(error) => return self.stack.push(Pending::Listed(Err(error.into()))),
        };
        let listing_bytes = listing_bytes(names.iter().map(String::as_str));
        if self.skip_system_nodes && path == "/" {
            names.retain(|name| !is_system_root(self.zk, &join("/", name)));
        }
        if self.max_depth != Some(depth) && !names.is_empty() {
            names.reverse();
            self.stack.push(Pending::Unlisted { parent: Some(path.clone()), names, depth: depth + 1 });
        }
        self.stack.push(Pending::Listed(Ok(Node { path, depth, is_last_sibling, stat, listing_bytes })));
    }

    /// All paths. Fails if a node is unreadable.
    pub async fn paths(mut self) -> Result<Vec<String>> {
        let bar = progress::items("Listing nodes", None);
        let mut paths = Vec::new();
        while let Some(node) = self.next().await? {
            node.stat?;
            paths.push(node.path);
            bar.inc(1);
        }
        Ok(paths)
    }
}

/// The size of the reply that lists these children: a header, a count, the names with their lengths, and a stat.
pub fn listing_bytes<'a>(names: impl Iterator<Item = &'a str>) -> u64 {
    16 + 4 + names.map(|name| 4 + name.len() as u64).sum::<u64>() + 68
}

/// Whether `path` is the server's own `/zookeeper`, rather than a node of that name inside a chroot.
pub fn is_system_root(zk: &Client, path: &str) -> bool {
    path == "/zookeeper" && matches!(zk.root(), "" | "/")
}

/// Maps the error for a node that no longer exists to `None`.
pub fn unless_deleted<T>(result: zk_client::Result<T>) -> Result<Option<T>> {
    match result {
        Err(error) if error.is_no_node() => Ok(None),
        result => Ok(Some(result?)),
    }
}

/// Whether a node exists, even if its ACL denies reading it.
pub async fn is_present(zk: &Client, path: &str) -> Result<bool> {
    match zk.exists(path).await {
        Err(error) if error.code() == Some(ServerCode::NO_AUTH) => Ok(true),
        stat => Ok(stat?.is_some()),
    }
}

/// The last component of a path.
pub fn name_of(path: &str) -> &str {
    zk_proto::path::split(path).map_or(path, |(_, name)| name)
}
