//! The nodes from which every member derives its share, and the watches on them.
//!
//! | node | data |
//! |---|---|
//! | `party/<guid>-<id>` | ephemeral: a member |
//! | `items` | optional: a JSON array, which replaces the items that the members started with |
//! | `assignment` | a JSON object with the items of each member ID; only for `Assignment::Sticky` |

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::{OptionFuture, select_all, try_join, try_join3};
use tokio::time::sleep;
use zk_client::{Client, Error};

use super::assign::Shares;
use super::{Partitioner, is_node_name};
use crate::error::{RecipeError, Result};
use crate::internal::retry::{is_conflict, reconnected};
use crate::internal::trigger::{self, Trigger};
use crate::internal::wakeup::Wakeup;

pub(super) const PARTY: &str = "party";
pub(super) const ITEMS: &str = "items";
const ASSIGNMENT: &str = "assignment";

/// Encodes a set of items, unless it is too large to be stored.
pub(super) fn encode_items(items: &BTreeSet<String>) -> Result<Vec<u8>> {
    let (data, limit) = (serde_json::to_vec(items).expect("strings serialize"), Partitioner::MAX_ITEMS_BYTES);
    if data.len() > limit {
        let message = format!("the items take {} bytes as a JSON array; the limit is {limit}", data.len());
        return Err(Error::InvalidArgument(message).into());
    }
    Ok(data)
}

fn decode_items(data: &[u8]) -> Result<BTreeSet<String>, String> {
    let data = data.strip_prefix("\u{feff}".as_bytes()).unwrap_or(data);
    let items: BTreeSet<String> = serde_json::from_slice(data).map_err(|error| error.to_string())?;
    if let Some(item) = items.iter().find(|item| !is_node_name(item)) {
        return Err(format!("{item:?} is not a valid node name"));
    }
    encode_items(&items).map_err(|error| error.to_string())?;
    Ok(items)
}

/// What a member has read.
#[derive(Clone, PartialEq, Eq)]
pub(super) struct View {
    /// The names of the members' nodes.
    pub members: BTreeSet<String>,
    /// The stored items, if there are any.
    pub items: Option<BTreeSet<String>>,
    /// The stored assignment. An invalid one is empty, so that it is replaced.
    pub shares: Shares,
    shares_version: Option<i32>,
}

impl View {
    /// The member IDs, which follow the GUID in the node names.
    pub fn ids(&self) -> Vec<String> {
        let id = |node: &String| node.split_once('-').map_or(node.as_str(), |(_, id)| id).to_owned();
        self.members.iter().map(id).collect()
    }
}

/// A cached [`View`], which is read again when it may have changed.
pub(super) struct Party {
    /// Bound to the session of our membership.
    client: Client,
    path: String,
    is_sticky: bool,
    wakeup: Wakeup,
    /// The view is `None` while the stored items are invalid.
    seen: Option<(Option<View>, Vec<Trigger>)>,
    /// The members that were last stable for the time boundary.
    settled: BTreeSet<String>,
}

impl Party {
    pub fn new(client: &Client, path: &str, is_sticky: bool) -> Self {
        let (client, wakeup) = (client.clone(), Wakeup::new(client));
        Party { client, path: path.to_owned(), is_sticky, wakeup, seen: None, settled: BTreeSet::new() }
    }

    /// Returns the view once its members have been stable for `boundary`. Cancel safe.
    pub async fn settled(&mut self, boundary: Duration) -> Result<View> {
        loop {
            let view = self.wait_for(|_| true).await?;
            if view.members == self.settled {
                return Ok(view);
            }
            self.settled.clear();
            tokio::select! {
                biased;
                changed = self.wait_for(|now| now.members != view.members) => drop(changed?),
                () = sleep(boundary) => self.settled = view.members.clone(),
            }
        }
    }

    /// Waits for a view that satisfies `condition`. Cancel safe.
    pub async fn wait_for(&mut self, condition: impl Fn(&View) -> bool) -> Result<View> {
        loop {
            match &mut self.seen {
                Some((Some(view), _)) if condition(view) => return Ok(view.clone()),
                Some((_, watches)) => {
                    self.wakeup.one(select_all(watches)).await;
                    self.seen = None;
                }
                None => match self.read().await {
                    Ok(seen) => self.seen = Some(seen),
                    // The whole party was deleted, and we with it.
                    Err(error) if error.is_no_node() => return Err(RecipeError::NodeDeleted),
                    Err(error) => reconnected(&self.client, error).await?,
                },
            }
        }
    }

    /// Stores the first set of items, unless another member has.
    pub async fn propose_items(&mut self, items: &BTreeSet<String>) -> Result<()> {
        self.propose(ITEMS, encode_items(items)?, None).await
    }

    /// Replaces the assignment of `view`, unless another member has.
    pub async fn propose_shares(&mut self, view: &View, shares: &Shares) -> Result<()> {
        let data = serde_json::to_vec(shares).expect("strings serialize");
        self.propose(ASSIGNMENT, data, view.shares_version).await
    }

    /// Writes a node if it still has this version, or is still missing. The next view shows the outcome. Cancel safe.
    async fn propose(&mut self, name: &str, data: Vec<u8>, version: Option<i32>) -> Result<()> {
        self.seen = None;
        let path = format!("{}/{name}", self.path);
        self.client.gate("partitioner.proposed").await;
        let written = match version {
            Some(version) => self.client.set(&path, data).version(version).await.map(drop),
            None => self.client.create(&path, data).await.map(drop),
        };
        match written {
            Err(error) if is_conflict(&error) => Ok(()),
            Err(error) => reconnected(&self.client, error).await,
            Ok(()) => Ok(()),
        }
    }

    /// Requests are answered in order, and the assignment is read first. The members and items are therefore at least as
    /// recent as those that it was made for, and no proposal takes it back to older ones.
    async fn read(&self) -> zk_client::Result<(Option<View>, Vec<Trigger>)> {
        let dir = format!("{}/{PARTY}", self.path);
        let (stored, items, (members, _, changed)) = try_join3(
            OptionFuture::from(self.is_sticky.then(|| self.watch_node(ASSIGNMENT))).map(Option::transpose),
            self.watch_node(ITEMS),
            trigger::children(&self.client, &dir),
        )
        .await?;
        let ((stored, stored_changed), (items, items_changed)) = (stored.unzip(), items);
        let watches = [changed, items_changed].into_iter().chain(stored_changed).collect();
        let items = items.map(|(data, _)| decode_items(&data)).transpose().inspect_err(|error| {
            let node = format!("{}/{ITEMS}", self.path);
            tracing::warn!(node, error, "no item is reassigned until this node is a JSON array of names");
        });
        let stored = stored.as_ref().and_then(Option::as_ref);
        let view = items.ok().map(|items| View {
            members: BTreeSet::from_iter(members),
            items,
            shares: stored.and_then(|(data, _)| serde_json::from_slice(data).ok()).unwrap_or_default(),
            shares_version: stored.map(|(_, version)| *version),
        });
        Ok((view, watches))
    }

    /// Reads the data and version of a node that may not exist.
    async fn watch_node(&self, name: &str) -> zk_client::Result<(Option<(Bytes, i32)>, Trigger)> {
        let path = format!("{}/{name}", self.path);
        let ((_, changed), node) =
            try_join(trigger::exists(&self.client, &path), self.client.get(&path).optional()).await?;
        Ok((node.map(|(data, stat)| (data, stat.version)), changed))
    }
}
