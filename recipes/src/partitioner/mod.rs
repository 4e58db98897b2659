//! Dividing a set of items among the members of a party.

mod assign;
mod party;
mod settling;
mod task;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use zk_client::{Client, Error, Parents};

pub use assign::Assignment;

use crate::error::Result;
use crate::held::{LossReason, OnSuspend, held_by_holding, hold_setters};
use crate::internal::holding::Holding;
use crate::internal::retry::reconnected;
use crate::internal::telemetry::Name;
use crate::token::LockMode;
pub(crate) use party::ITEMS;
pub(crate) use party::{decode_items, encode_items, item_lock, watch_items};
use task::{Request, Task};

/// The default settling time, the same as kazoo's.
const TIME_BOUNDARY: Duration = Duration::from_secs(30);

/// What happens to the items of a member when the party or the set of items changes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub enum Rebalance {
    /// Items that stay with their member are kept; only those that go elsewhere are released.
    #[default]
    Cooperative,
    /// All items are released, at once, as kazoo does.
    Eager,
}

/// Divides a set of items among processes, so that each item is locked by one of them. Compatible with
/// kazoo's `SetPartitioner`. Unless you need that, use [`Shards`](crate::Shards), which also runs the work and keeps it
/// running through deployments.
///
/// ```no_run
/// # async fn example(zk: &zk_client::Client) -> Result<(), zk_recipes::RecipeError> {
/// use zk_recipes::{PartitionState, Partitioner};
///
/// let queues = ["q-1", "q-2", "q-3"];
/// let mut partitioner = Partitioner::start(zk, "/partitions", queues, "worker-1").await?;
/// while let Some(state) = partitioner.changed().await {
///     match state {
///         PartitionState::Acquired(items) => println!("working on {:?}", items.names()),
///         PartitionState::Release(items) => {
///             println!("stopping work on {:?}", items.names());
///             partitioner.release();
///         }
///         PartitionState::Lost(why) => println!("stopping all work: {why}"),
///         _ => {}
///     }
/// }
/// # Ok(())
/// # }
/// ```
///
/// All members must have distinct IDs, and list the same items unless those are [stored](Self::set_items). Items are reassigned once the membership has
/// been stable for the [time boundary](PartitionerBuilder::time_boundary). Each item has an ordinary lock at
/// `<path>/locks/<item>`; use its [`Held`](crate::Held) methods to guard and fence work.
///
/// Dropping it leaves the party in the background.
#[derive(Debug)]
#[must_use = "dropping it stops taking part"]
pub struct Partitioner {
    state: watch::Receiver<PartitionState>,
    requests: watch::Sender<Request>,
    task: Option<tokio::task::JoinHandle<()>>,
}

/// State of a partitioner.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub enum PartitionState {
    /// Waiting for the membership to settle or for item locks. Unreleased items remain held.
    Allocating,
    /// All items assigned to this member are held.
    Acquired(Partition),
    /// The membership or the set of items changed. Stop working on these items, then call [`Partitioner::release`]; other members
    /// are waiting for them. Any other items remain held.
    Release(Partition),
    /// All items are lost. They will be divided again.
    Lost(LossReason),
    /// The partitioner or its client was closed, or a permanent error was logged. Final.
    Closed,
}

impl PartitionState {
    /// The state, corrected for a loss that the partitioner's task has not processed yet.
    fn checked(&self) -> Self {
        let PartitionState::Acquired(partition) = self else { return self.clone() };
        let lost = partition.items.values().find_map(|item| item.holding.loss_reason());
        lost.map_or_else(|| self.clone(), PartitionState::Lost)
    }
}

/// A set of held items.
#[derive(Debug, Clone, Default)]
pub struct Partition {
    items: BTreeMap<String, PartitionItem>,
}

/// A held item. Retaining this value does not retain the lock.
#[derive(Debug, Clone)]
pub struct PartitionItem {
    holding: Arc<Holding>,
}

held_by_holding!(PartitionItem, LockMode::Exclusive);

impl Partition {
    /// The names of the items, in order.
    pub fn names(&self) -> Vec<&str> {
        self.items.keys().map(String::as_str).collect()
    }

    /// Returns an item by name. It implements [`Held`](crate::Held).
    pub fn get(&self, name: &str) -> Option<&PartitionItem> {
        self.items.get(name)
    }
}

/// Options of a [`Partitioner`].
#[derive(Debug, Clone)]
#[must_use = "call start"]
pub struct PartitionerBuilder {
    client: Client,
    path: String,
    items: BTreeSet<String>,
    id: String,
    time_boundary: Duration,
    assignment: Assignment,
    rebalance: Rebalance,
    on_suspend: OnSuspend,
    name: Name,
}

impl PartitionerBuilder {
    /// Sets how long the membership must be stable before items are assigned. It should exceed the time
    /// needed to start all members. Default: 30 s.
    ///
    /// A membership that keeps changing delays that by at most twice this time. The items then go to the members that have
    /// been present for that long.
    pub fn time_boundary(mut self, time: Duration) -> Self {
        self.time_boundary = time;
        self
    }

    /// How items are divided; [`Assignment::RoundRobin`] by default. The same for all members.
    pub fn assignment(mut self, assignment: Assignment) -> Self {
        self.assignment = assignment;
        self
    }

    /// What to release when the party changes; [`Rebalance::Cooperative`] by default. Members may differ.
    pub fn rebalance(mut self, rebalance: Rebalance) -> Self {
        self.rebalance = rebalance;
        self
    }

    hold_setters!();

    /// Joins the party; returns when this process is a member. Cancel safe: nothing remains.
    pub async fn start(self) -> Result<Partitioner> {
        // The ID is only the end of a node's name.
        check_names(self.items.iter().chain((!matches!(&*self.id, "." | "..")).then_some(&self.id)))?;
        if self.assignment == Assignment::Sticky {
            encode_items(&self.items)?;
        }
        let (publish, state) = watch::channel(PartitionState::Allocating);
        let (requests, asked) = watch::channel(Request::default());
        let mut task = Task::new(self, publish, asked);
        task.join().await?;
        let task = Some(tokio::spawn(task.run()));
        Ok(Partitioner { state, requests, task })
    }
}

fn is_node_name(name: &str) -> bool {
    let is_forbidden = |c: char| c.is_control() || matches!(c, '/' | '\u{e000}'..='\u{f8ff}' | '\u{fff0}'..);
    !matches!(name, "" | "." | "..") && !name.contains(is_forbidden)
}

pub(crate) fn check_names(names: impl IntoIterator<Item: AsRef<str>>) -> Result<()> {
    match names.into_iter().find(|name| !is_node_name(name.as_ref())) {
        Some(name) => {
            Err(Error::InvalidArgument(format!("{:?} is not a valid node name", name.as_ref())).into())
        }
        None => Ok(()),
    }
}

impl Partitioner {
    /// Maximum size of a stored set of items, as a JSON array. Leaves half of a request for the members' IDs.
    pub const MAX_ITEMS_BYTES: usize = 500_000;

    /// Replaces the items of the party at `path`, for its present and future members. The caller need not be one.
    /// A name that is given twice counts once.
    ///
    /// The set is stored in `<path>/items`, and overrides the items that members start with. They reassign at once,
    /// unless the membership has yet to settle. The holder of a removed item gets [`PartitionState::Release`].
    ///
    /// Members that use kazoo ignore the stored set. They never share an item with another member, but
    /// can keep it waiting. Fails if a name is invalid or the set exceeds [`MAX_ITEMS_BYTES`](Self::MAX_ITEMS_BYTES).
    /// Not cancel safe: the set may still be stored after the future is dropped.
    pub async fn set_items<I>(client: &Client, path: &str, items: I) -> Result<()>
    where
        I: IntoIterator<Item: Into<String>>,
    {
        let items: BTreeSet<String> = items.into_iter().map(Into::into).collect();
        check_names(&items)?;
        let (path, data) = (format!("{path}/{ITEMS}"), encode_items(&items)?);
        let client = &client.inheriting_acls();
        while let Err(error) = client.create(&path, data.clone()).parents(Parents::Persistent).or_set().await
        {
            reconnected(client, error).await?;
        }
        Ok(())
    }

    /// Joins the party at `path` as `id`, to share `items`. Returns once this process is a member. Cancel
    /// safe.
    pub async fn start<I>(client: &Client, path: &str, items: I, id: &str) -> Result<Self>
    where
        I: IntoIterator<Item: Into<String>>,
    {
        Self::builder(client, path, items, id).start().await
    }

    /// Returns a builder for setting options.
    pub fn builder<I>(client: &Client, path: &str, items: I, id: &str) -> PartitionerBuilder
    where
        I: IntoIterator<Item: Into<String>>,
    {
        PartitionerBuilder {
            client: client.inheriting_acls(),
            path: path.to_owned(),
            items: items.into_iter().map(Into::into).collect(),
            id: id.to_owned(),
            time_boundary: TIME_BOUNDARY,
            assignment: Assignment::default(),
            rebalance: Rebalance::default(),
            on_suspend: OnSuspend::default(),
            name: None,
        }
    }

    /// The current state.
    pub fn state(&self) -> PartitionState {
        self.state.borrow().checked()
    }

    /// Waits for the next state, or returns `None` after [`PartitionState::Closed`]. A slow caller skips
    /// intermediate states, but `Release` waits for its acknowledgement. Cancel safe.
    pub async fn changed(&mut self) -> Option<PartitionState> {
        self.state.changed().await.ok()?;
        Some(self.state.borrow_and_update().checked())
    }

    /// Acknowledges [`PartitionState::Release`], which unlocks those items. Has no effect in other states.
    pub fn release(&self) {
        self.requests.send_modify(|request| request.releases += 1);
    }

    /// Unlocks all items and leaves the party. Dropping the future does not cancel this.
    pub async fn close(mut self) -> Result<()> {
        self.requests.send_modify(|request| request.stop = true);
        if let Some(task) = self.task.take() {
            let _ = task.await;
        }
        Ok(())
    }
}

impl Drop for Partitioner {
    fn drop(&mut self) {
        self.requests.send_modify(|request| request.stop = true);
    }
}
