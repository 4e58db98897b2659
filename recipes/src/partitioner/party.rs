//! The nodes from which every member derives its share, and the watches on them.
//!
//! | node | data |
//! |---|---|
//! | `party/<guid>-<id>` | ephemeral: a member |
//! | `items` | optional: a JSON array, which replaces the items that the members started with |
//! | `assignment` | a JSON object with the items of each member ID; only for `Assignment::Sticky` |
//! | `locks/<item>` | the lock of an item |

use std::collections::BTreeSet;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::{OptionFuture, select_all, try_join, try_join3};
use serde::Serialize;
use serde::de::DeserializeOwned;
use zk_client::{Client, Error, Parents};

use super::{Partitioner, is_node_name};
use crate::codec::{Codec, Json};
use crate::error::{RecipeError, Result};
use crate::internal::contender::Contender;
use crate::internal::retry::{is_conflict, reconnected};
use crate::internal::trigger::{self, Trigger};
use crate::internal::wait_queue::WaitQueue;
use crate::internal::wakeup::Wakeup;
use crate::layout::{Kind, Layout};

pub(super) const PARTY: &str = "party";
pub(crate) const ITEMS: &str = "items";
const ASSIGNMENT: &str = "assignment";

/// The prefix of a member's node, for a hyphenated GUID.
pub(super) fn member_prefix(guid: &str) -> String {
    format!("{}-", guid.replace('-', ""))
}

/// Creates a member's node in the current session. Cancel safe.
pub(super) async fn join_party(client: &Client, path: &str, id: &str, guid: &str) -> Result<Contender> {
    client.connected().await?;
    let (client, path) = (client.pinned(), format!("{path}/{PARTY}/{id}"));
    let create = client.create(&path, id.to_owned()).ephemeral().parents(Parents::Persistent);
    let created = create.protected_by(member_prefix(guid)).await?;
    Ok(Contender::adopt(&client, created.path, created.stat.czxid))
}

/// The lock of an item of the party at `path`.
pub(crate) fn item_lock(path: &str, item: &str) -> WaitQueue {
    WaitQueue::new(&format!("{path}/locks/{item}"), Layout::Kazoo, Kind::Lock)
}

/// Encodes a set of items, unless it is too large to be stored.
pub(crate) fn encode_items(items: &BTreeSet<String>) -> Result<Vec<u8>> {
    let (data, limit) = (serde_json::to_vec(items).expect("strings serialize"), Partitioner::MAX_ITEMS_BYTES);
    if data.len() > limit {
        let message = format!("the items take {} bytes as a JSON array; the limit is {limit}", data.len());
        return Err(Error::InvalidArgument(message).into());
    }
    Ok(data)
}

pub(crate) fn decode_items(data: &[u8]) -> Result<BTreeSet<String>, String> {
    let items: BTreeSet<String> = Json.decode(data).map_err(|error| error.to_string())?;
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
    /// The stored items, if there are valid ones.
    pub items: Option<BTreeSet<String>>,
    pub has_valid_items: bool,
    /// The data and version of the stored assignment.
    assignment: Option<(Bytes, i32)>,
}

impl View {
    /// The stored assignment. An invalid one is empty, so that it is replaced.
    pub fn assignment<T: DeserializeOwned + Default>(&self) -> T {
        self.assignment.as_ref().and_then(|(data, _)| serde_json::from_slice(data).ok()).unwrap_or_default()
    }
}

/// A cached [`View`], which is read again when it may have changed.
pub(super) struct Party {
    /// Bound to the session of our membership.
    client: Client,
    path: String,
    /// Whether the assignment is stored.
    is_sticky: bool,
    wakeup: Wakeup,
    seen: Option<(View, Vec<Trigger>)>,
}

impl Party {
    pub fn new(client: &Client, path: &str, is_sticky: bool) -> Self {
        let (client, wakeup) = (client.clone(), Wakeup::new(client));
        Party { client, path: path.to_owned(), is_sticky, wakeup, seen: None }
    }

    /// Waits for a view that satisfies `condition`. Cancel safe.
    pub async fn wait_for(&mut self, condition: impl Fn(&View) -> bool) -> Result<View> {
        loop {
            match &mut self.seen {
                Some((view, _)) if condition(view) => return Ok(view.clone()),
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
    pub async fn propose_assignment(&mut self, view: &View, assignment: &impl Serialize) -> Result<()> {
        let data = serde_json::to_vec(assignment).expect("strings serialize");
        self.propose(ASSIGNMENT, data, view.assignment.as_ref().map(|(_, version)| *version)).await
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
    async fn read(&self) -> zk_client::Result<(View, Vec<Trigger>)> {
        let dir = format!("{}/{PARTY}", self.path);
        let (stored, items, (members, _, changed)) = try_join3(
            OptionFuture::from(
                self.is_sticky.then(|| watch_node(&self.client, format!("{}/{ASSIGNMENT}", self.path))),
            )
            .map(Option::transpose),
            watch_items(&self.client, &self.path),
            trigger::children(&self.client, &dir),
        )
        .await?;
        let ((stored, stored_changed), (items, items_changed)) = (stored.unzip(), items);
        let watches = [changed, items_changed].into_iter().chain(stored_changed).collect();
        let view = View {
            members: BTreeSet::from_iter(members),
            has_valid_items: items.is_ok(),
            items: items.unwrap_or(None),
            assignment: stored.flatten(),
        };
        Ok((view, watches))
    }
}

/// Reads the data and version of a node that may not exist.
async fn watch_node(client: &Client, path: String) -> zk_client::Result<(Option<(Bytes, i32)>, Trigger)> {
    let ((_, changed), node) = try_join(trigger::exists(client, &path), client.get(&path).optional()).await?;
    Ok((node.map(|(data, stat)| (data, stat.version)), changed))
}

/// Reads the stored items of the party at `path`, and logs why they are invalid if they are.
pub(crate) async fn watch_items(
    client: &Client,
    path: &str,
) -> zk_client::Result<(Result<Option<BTreeSet<String>>, String>, Trigger)> {
    let node = format!("{path}/{ITEMS}");
    let (items, changed) = watch_node(client, node.clone()).await?;
    let items = items.map(|(data, _)| decode_items(&data)).transpose().inspect_err(|error| {
        tracing::warn!(node, error, "the items do not change until this node is a JSON array of names");
    });
    Ok((items, changed))
}
