//! Deleting nodes.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use futures::{StreamExt, TryStreamExt};
use zk_proto::OpCode;
use zk_proto::jute::Writer;
use zk_proto::path::join;

use super::background::Cleaned;
use super::{check_path, decode_empty};
use crate::call::{Call, Plan, Reply, SubmitMode, several_requests};
use crate::client::Client;
use crate::error::{Result, ServerCode};
use crate::session::Cleanup;

/// Deletes a node. **Not** cancel safe: the delete may still be applied after the future is dropped.
#[must_use = "nothing is sent until this is awaited or sent"]
pub struct Delete<'a> {
    client: &'a Client,
    path: &'a str,
    version: i32,
    recursive: bool,
    if_exists: bool,
    idempotent: bool,
}

impl Client {
    /// Deletes a node without children.
    pub fn delete<'a>(&'a self, path: &'a str) -> Delete<'a> {
        Delete { client: self, path, version: -1, recursive: false, if_exists: false, idempotent: false }
    }
}

impl<'a> Delete<'a> {
    /// Requires this data version, and fails with `BadVersion` otherwise. The default, -1, matches any
    /// version.
    pub fn version(mut self, version: i32) -> Self {
        self.version = version;
        self
    }

    /// Also deletes all descendants. Not atomic: concurrently created nodes are deleted too, but if they keep
    /// appearing, this fails with `NotEmpty`. The version applies only to the node itself.
    pub fn recursive(mut self) -> Self {
        self.recursive = true;
        self
    }

    /// Treats a missing node as success.
    pub fn if_exists(mut self) -> Self {
        self.if_exists = true;
        self
    }

    /// Retries after an unknown outcome; a missing node then counts as success. Retries continue in the next
    /// session unless the handle is pinned.
    pub fn idempotent(mut self) -> Self {
        self.idempotent = true;
        self
    }

    /// Deletes the node in the background, retrying across reconnects for the life of the session. It must be
    /// an ephemeral node of this session whose name is never reused.
    pub fn in_background(self) -> Cleaned {
        self.client.clean_up(Cleanup::Delete { path: self.path.to_owned(), czxid: None })
    }

    fn is_one_request(&self) -> bool {
        !(self.recursive || self.idempotent)
    }

    fn call(self, mode: SubmitMode) -> Result<Call<'a, ()>> {
        let Delete { client, path, version, if_exists, .. } = self;
        check_path(OpCode::Delete, path)?;
        let decode = if if_exists { decode_if_exists } else { decode_empty };
        Call::submit(Plan { mode, ..Plan::new(client, OpCode::Delete, path, decode) }, |w, _| {
            client.root.put(w, path);
            w.put_int(version);
        })
    }

    fn run(self) -> impl Future<Output = Result<()>> + Send + 'static {
        let Delete { client, path, version, recursive, if_exists, idempotent } = self;
        let (client, path) = (client.clone(), path.to_owned());
        async move {
            let mut root = Visit { path, was_emptied: false, refills: None };
            let (mut unknown, mut has_existed) = (false, false);
            loop {
                let deleted = client.delete(&root.path).version(version).await;
                let Err(error) = deleted else { return Ok(()) };
                // If the node has existed, another client has finished the job.
                if error.is_no_node() && (if_exists || unknown || has_existed) {
                    return Ok(());
                }
                if error.is_not_empty() && recursive && root.may_empty() {
                    has_existed = true;
                    let below = client.delete_below(&root).await;
                    root.was_emptied = below.is_ok();
                    match below {
                        Err(error) if idempotent => client.wait_for_retry(error).await?,
                        below => below?,
                    }
                    continue;
                }
                if !idempotent {
                    return Err(error);
                }
                unknown |= error.may_have_been_applied();
                client.wait_for_retry(error).await?;
            }
        }
    }
}

several_requests!(Delete, ());

/// Children that a recursive delete lists at a time, unless a single node has more.
const LISTED_MAX: i64 = 65_536;

/// The paths that a recursive delete has in flight, unless one is longer. They fit into the socket buffer of a server that
/// is slowing down writes, so that pings still reach it.
const BATCH_BYTES_MAX: usize = 32 << 10;

/// How many times a recursive delete empties a node again, together with the nodes that have appeared below it.
const REFILLS_MAX: usize = 100;

fn decode_if_exists(reply: &Reply<'_>) -> Result<()> {
    match reply.code {
        ServerCode::NO_NODE => Ok(()),
        _ => reply.ok(),
    }
}

/// The remaining work of a recursive delete. Nodes of one step are on the same level, and so independent of each other.
enum Step {
    /// Delete the children of these nodes, then the nodes. Each has its number of children.
    Empty(Vec<(Visit, i32)>),
    Delete(Vec<Visit>),
}

struct Visit {
    path: String,
    was_emptied: bool,
    /// The refills of this node, from the first on. Nodes that appear below it share the count, because the limits of all
    /// levels would otherwise multiply.
    refills: Option<Arc<AtomicUsize>>,
}

impl Visit {
    /// Whether to empty the node, which has children. Counts a refill if that was done before.
    fn may_empty(&mut self) -> bool {
        !self.was_emptied
            || self.refills.get_or_insert_default().fetch_add(1, Ordering::Relaxed) < REFILLS_MAX
    }

    fn child(&self, name: &str) -> Visit {
        Visit { path: join(&self.path, name), was_emptied: false, refills: self.refills.clone() }
    }
}

impl Client {
    /// Deletes the descendants of `root`. Works depth first on batches of nodes, which bounds the paths in memory.
    /// Lists only nodes that refuse to be deleted, so leaves need not be readable.
    async fn delete_below(&self, root: &Visit) -> Result<()> {
        let mut steps = vec![Step::Delete(self.children_to_delete(root).await?)];
        while let Some(step) = steps.last_mut() {
            match step {
                Step::Delete(nodes) if !nodes.is_empty() => {
                    let batch = nodes.split_off(nodes.len() - self.batch_len(nodes));
                    steps.push(Step::Empty(self.delete_leaves(batch).await?));
                }
                Step::Empty(parents) if !parents.is_empty() => {
                    let mut listed = 0;
                    let fitting = parents.iter().take_while(|(_, children)| {
                        listed += i64::from(*children);
                        listed <= LISTED_MAX
                    });
                    let count = fitting.count().max(1);
                    let batch: Vec<_> = parents.drain(..count).map(|(parent, _)| parent).collect();
                    let lists = self.pipeline(batch.iter().map(|parent| self.children_to_delete(parent)));
                    let children = lists.try_concat().await?;
                    steps.extend([Step::Delete(batch), Step::Delete(children)]);
                }
                _ => drop(steps.pop()),
            }
        }
        Ok(())
    }

    /// How many of the last `nodes` to delete together.
    fn batch_len(&self, nodes: &[Visit]) -> usize {
        let mut bytes = 0;
        let fitting = nodes.iter().rev().take(self.pipeline_window()).take_while(|node| {
            bytes += self.root().len() + node.path.len();
            bytes <= BATCH_BYTES_MAX
        });
        fitting.count().max(1)
    }

    async fn children_to_delete(&self, parent: &Visit) -> Result<Vec<Visit>> {
        match self.children(&parent.path).await {
            Err(e) if e.is_no_node() => Ok(Vec::new()),
            listed => Ok(listed?.0.iter().map(|name| parent.child(name)).collect()),
        }
    }

    /// Deletes the nodes that have no children. Returns the others, each with its number of children.
    async fn delete_leaves(&self, nodes: Vec<Visit>) -> Result<Vec<(Visit, i32)>> {
        let mut deletes = self.pipeline(nodes.into_iter().map(|mut node| async move {
            match self.delete(&node.path).if_exists().await {
                Err(e) if e.is_not_empty() && node.may_empty() => {
                    let children = self.exists(&node.path).await?.map_or(0, |stat| stat.num_children);
                    Ok(Some((Visit { was_emptied: true, ..node }, children)))
                }
                deleted => deleted.map(|()| None),
            }
        }));
        let mut parents = Vec::new();
        while let Some(parent) = deletes.next().await {
            parents.extend(parent?);
        }
        Ok(parents)
    }
}
