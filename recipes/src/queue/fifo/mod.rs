//! The simple queue: items in the order of their creation, taken at most once.

mod items;

use std::fmt;
use std::marker::PhantomData;
use std::sync::Arc;

use bytes::Bytes;
use zk_client::{Client, Parents};

use self::items::{Items, PREFIX};
use crate::codec::{Codec, Json};
use crate::error::{RecipeError, Result};
use crate::internal::marker::{create_once, is_marker_denied};
use crate::internal::paths::child;
use crate::internal::resumable::Resumable;
use crate::internal::retry::recover;
use crate::internal::wakeup::{Wakeup, watch_children};

/// A first-in, first-out queue with at-most-once delivery.
///
/// ```no_run
/// # async fn example(zk: &zk_client::Client) -> Result<(), zk_recipes::RecipeError> {
/// use zk_recipes::FifoQueue;
///
/// let queue: FifoQueue<String> = FifoQueue::new(zk, "/queues/mail");
/// queue.put(&"to: somebody".to_owned()).await?;
/// let mail = queue.take().await?;
/// # drop(mail);
/// # Ok(())
/// # }
/// ```
///
/// An item is deleted before it is returned, so it is lost if the consumer crashes. Use a
/// [`WorkQueue`](super::WorkQueue) if that matters. Every new item wakes all callers of
/// [`take`](FifoQueue::take). Each call leaves a short-lived marker in `<path>-ops`, which tells what a lost reply said.
///
/// With the [`Raw`](crate::Raw) codec it is compatible with Curator's `SimpleDistributedQueue` and Apache's
/// queue recipes. An undecodable item is logged and left in place.
///
/// Names restart if an operator deletes the directory, so a concurrent take may delete a new item with a
/// reused name.
///
/// Keep items small and queues short. The item list must fit into one reply, and other libraries may fail
/// above about 10,000 items.
pub struct FifoQueue<T, C = Json> {
    items: Arc<Items<C>>,
    removals: Resumable<Result<Option<Bytes>>>,
    item: PhantomData<fn() -> T>,
}

impl<T> FifoQueue<T, Json>
where
    Json: Codec<T>,
{
    /// Creates a handle to the queue at `path`, with JSON items in FIFO order. Sends no request.
    pub fn new(client: &Client, path: &str) -> Self {
        Self::with_codec(client, path, Json)
    }
}

impl<T, C: Codec<T>> FifoQueue<T, C> {
    /// Creates a handle to the queue at `path` with a custom codec. Sends no request.
    pub fn with_codec(client: &Client, path: &str, codec: C) -> Self {
        FifoQueue {
            items: Arc::new(Items::new(client, path, codec)),
            removals: Resumable::new(),
            item: PhantomData,
        }
    }

    /// Appends an item exactly once, also across connection losses. Fails with [`RecipeError::Unknown`] if the session ends before
    /// the outcome is known. If cancelled, the item is appended at most once.
    pub async fn put(&self, item: &T) -> Result<()> {
        let data = self.items.codec.encode(item).map_err(|error| RecipeError::BadData(error.to_string()))?;
        match create_once(&self.items.client, &self.items.path, PREFIX, &data).await {
            Err(RecipeError::Client(error)) if is_marker_denied(&error, &self.items.path) => {
                self.put_unmarked(data).await
            }
            put => put.map(drop),
        }
    }

    /// For a producer that may write only to the queue itself. It cannot find out what a lost reply said.
    async fn put_unmarked(&self, data: Bytes) -> Result<()> {
        let base = child(&self.items.path, PREFIX);
        loop {
            let create =
                self.items.client.create(&base, data.clone()).sequential().parents(Parents::Persistent);
            match create.await {
                Ok(_) => return Ok(()),
                Err(error) if error.may_have_been_applied() => {
                    return Err(RecipeError::Unknown { data: Some(data) });
                }
                // The sequence counter is exhausted and repeats its last value.
                Err(error) if error.is_node_exists() => {
                    return Err(RecipeError::SequenceExhausted(self.items.path.clone()));
                }
                Err(error) => recover(&self.items.client, error.into()).await?,
            }
        }
    }

    /// The first item, which stays in the queue. Cancel safe.
    pub async fn peek(&self) -> Result<Option<T>> {
        loop {
            match self.items.peek().await {
                Err(error) => recover(&self.items.client, error).await?,
                Ok(data) => return self.decode(data),
            }
        }
    }

    /// Takes the first item, if there is one. See [`take`](FifoQueue::take).
    pub async fn try_take(&self) -> Result<Option<T>> {
        // If an earlier call has found nothing, that may be out of date.
        if let Some(data) = self.removals.resume().await.transpose()?.flatten() {
            return self.decode(Some(data));
        }
        self.decode(self.removals.run(Box::pin(self.items.clone().remove_first())).await?)
    }

    /// Waits for the first item and removes it. The wait survives connection losses and session changes.
    ///
    /// Cancel safe: the next call on this handle or a clone continues where this one was. If none comes within a second, or the client closes,
    /// an item that was already removed returns to its place. Only if the session ends before the outcome is known
    /// does the call fail with [`RecipeError::Unknown`], which carries the item's data.
    pub async fn take(&self) -> Result<T> {
        let mut wakeup = Wakeup::new(&self.items.client);
        loop {
            if let Some(item) = self.try_take().await? {
                return Ok(item);
            }
            match watch_children(&self.items.client, &self.items.path).await {
                Ok((names, stat, watch)) => {
                    if names.is_empty() || self.items.is_drained(&stat, names.len()) {
                        wakeup.any(vec![watch]).await;
                    }
                }
                Err(error) => recover(&self.items.client, error.into()).await?,
            }
        }
    }

    /// The number of nodes in the queue's directory. Cancel safe.
    pub async fn len(&self) -> Result<usize> {
        let stat = self.items.client.exists(&self.items.path).await?;
        Ok(stat.map_or(0, |stat| usize::try_from(stat.num_children).unwrap_or(0)))
    }

    /// Whether [`len`](FifoQueue::len) is 0. Cancel safe.
    pub async fn is_empty(&self) -> Result<bool> {
        Ok(self.len().await? == 0)
    }

    fn decode(&self, data: Option<Bytes>) -> Result<Option<T>> {
        let item = data.map(|data| self.items.codec.decode(&data)).transpose();
        item.map_err(|error| RecipeError::BadData(error.to_string()))
    }
}

impl<T, C> Clone for FifoQueue<T, C> {
    fn clone(&self) -> Self {
        FifoQueue { items: self.items.clone(), removals: self.removals.clone(), item: PhantomData }
    }
}

impl<T, C> fmt::Debug for FifoQueue<T, C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("FifoQueue").field("path", &self.items.path).finish_non_exhaustive()
    }
}
