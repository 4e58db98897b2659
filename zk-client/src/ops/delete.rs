//! Deleting nodes.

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

    /// Also deletes all descendants. Not atomic: concurrently created nodes are deleted too, but once that has taken
    /// 100 rounds of listings more than ten times those of the original nodes, this fails with `NotEmpty`. The version applies only to the node itself.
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
            let (mut unknown, mut was_emptied, mut budget) = (false, false, None::<Budget>);
            loop {
                let deleted = client.delete(&path).version(version).await;
                let Err(error) = deleted else { return Ok(()) };
                // With a budget, the node is known to have existed: another client has finished the job.
                if error.is_no_node() && (if_exists || unknown || budget.is_some()) {
                    return Ok(());
                }
                if error.is_not_empty() && recursive && budget.as_ref().is_none_or(|budget| budget.left > 0) {
                    let budget = budget.get_or_insert_with(|| Budget {
                        start_zxid: client.handle.shared.with(|session| session.identity.last_zxid),
                        left: Budget::INITIAL,
                    });
                    let below = client.delete_below(&path, was_emptied, budget).await;
                    was_emptied = below.is_ok();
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

fn decode_if_exists(reply: &Reply<'_>) -> Result<()> {
    match reply.code {
        ServerCode::NO_NODE => Ok(()),
        _ => reply.ok(),
    }
}

/// Limits the work on nodes that appear during a recursive delete, so that it ends however fast they are created.
///
/// Work is counted in rounds: one for a batch of listings, and one for each batch of the children in them.
struct Budget {
    /// Nodes that were created after this zxid have appeared during the delete.
    start_zxid: i64,
    left: usize,
}

impl Budget {
    /// The rounds that are allowed even for the smallest subtree.
    const INITIAL: usize = 100;
    /// The further ones that are allowed for each that the original nodes take.
    const FACTOR: usize = 10;
    const CHILDREN_PER_ROUND: usize = 500;

    /// Accounts for a listing. It is original work if it was the first of a node that existed at the start.
    fn count(&mut self, is_original: bool, children: usize) {
        let work = 1 + children / Self::CHILDREN_PER_ROUND;
        self.left = match is_original {
            true => self.left.saturating_add(Self::FACTOR * work),
            false => self.left.saturating_sub(work),
        };
    }
}

/// The remaining work of a recursive delete. Nodes of one step are on the same level, and so independent of each other.
enum Step {
    /// Delete the children of these nodes, then the nodes.
    Empty(Vec<Parent>),
    Delete {
        paths: Vec<String>,
        were_emptied: bool,
    },
}

/// A node that has refused to be deleted.
struct Parent {
    path: String,
    children: i32,
    /// It existed at the start, and has not been emptied yet.
    is_original: bool,
}

impl Client {
    /// Deletes the descendants of `path`. Works depth first on batches of nodes, which bounds the paths in memory.
    /// Lists only nodes that refuse to be deleted, so leaves need not be readable.
    async fn delete_below(&self, path: &str, was_emptied: bool, budget: &mut Budget) -> Result<()> {
        let paths = self.children_to_delete(path).await?;
        budget.count(!was_emptied, paths.len());
        let mut steps = vec![Step::Delete { paths, were_emptied: false }];
        while let Some(step) = steps.last_mut() {
            match step {
                Step::Delete { paths, were_emptied } if !paths.is_empty() => {
                    let batch = paths.split_off(paths.len() - self.batch_len(paths));
                    let parents = self.delete_leaves(batch, *were_emptied, budget).await?;
                    steps.push(Step::Empty(parents));
                }
                Step::Empty(parents) if !parents.is_empty() => {
                    let mut listed = 0;
                    let fitting = parents.iter().take_while(|parent| {
                        listed += i64::from(parent.children);
                        listed <= LISTED_MAX
                    });
                    let count = fitting.count().max(1);
                    let is_original = parents[..count].iter().any(|parent| parent.is_original);
                    let batch: Vec<_> = parents.drain(..count).map(|parent| parent.path).collect();
                    let lists = self.pipeline(batch.iter().map(|path| self.children_to_delete(path)));
                    let children = lists.try_concat().await?;
                    budget.count(is_original, children.len());
                    steps.push(Step::Delete { paths: batch, were_emptied: true });
                    steps.push(Step::Delete { paths: children, were_emptied: false });
                }
                _ => drop(steps.pop()),
            }
        }
        Ok(())
    }

    /// How many of the last `paths` to delete together.
    fn batch_len(&self, paths: &[String]) -> usize {
        let mut bytes = 0;
        let fitting = paths.iter().rev().take(self.pipeline_window()).take_while(|path| {
            bytes += self.root().len() + path.len();
            bytes <= BATCH_BYTES_MAX
        });
        fitting.count().max(1)
    }

    async fn children_to_delete(&self, path: &str) -> Result<Vec<String>> {
        match self.children(path).await {
            Err(e) if e.is_no_node() => Ok(Vec::new()),
            listed => Ok(listed?.0.iter().map(|name| join(path, name)).collect()),
        }
    }

    /// Deletes the nodes that have no children, and returns the others. Once the budget is exhausted, those are an error.
    async fn delete_leaves(
        &self,
        paths: Vec<String>,
        were_emptied: bool,
        budget: &Budget,
    ) -> Result<Vec<Parent>> {
        let mut deletes = self.pipeline(paths.into_iter().map(|path| async move {
            match self.delete(&path).if_exists().await {
                Err(e) if e.is_not_empty() && budget.left > 0 => {
                    Ok(self.exists(&path).await?.map(|stat| Parent {
                        path,
                        children: stat.num_children,
                        is_original: !were_emptied && stat.czxid <= budget.start_zxid,
                    }))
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
