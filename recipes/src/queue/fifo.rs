//! The simple queue: items in the order of their creation, taken at most once.

use std::collections::VecDeque;
use std::fmt;
use std::marker::PhantomData;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use zk_client::{Client, Parents, SessionId, Stat};

use super::names::number;
use crate::codec::{Codec, Json};
use crate::error::{RecipeError, Result};
use crate::internal::marker::{apply_once, create_once};
use crate::internal::paths::child;
use crate::internal::retry::recover;
use crate::internal::wakeup::{Wakeup, watch_children};
use crate::sequence::Sequence;

const PREFIX: &str = "qn-";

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
/// [`take`](FifoQueue::take).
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
    client: Client,
    path: String,
    codec: Arc<C>,
    /// The cached listing, shared by clones.
    backlog: Arc<Mutex<Backlog>>,
    item: PhantomData<fn() -> T>,
}

/// Item names from one listing, in order. New items sort after them, so it is valid until it is drained or
/// the directory is recreated.
#[derive(Debug, Default)]
struct Backlog {
    names: VecDeque<String>,
    /// Last change of the directory that the listing shows.
    pzxid: i64,
    /// The number of nodes that were listed. It reveals the creates that do not advance `pzxid`.
    children: usize,
    /// The session that listed. Zxids of different sessions are not comparable after a history reset.
    session: SessionId,
}

impl Backlog {
    /// Removes `name` in constant time. Names are tried in order, so it is either first or already removed.
    fn remove(&mut self, name: &str, pzxid: i64) {
        if self.pzxid == pzxid && self.names.front().is_some_and(|first| first == name) {
            self.names.pop_front();
        }
    }
}

/// Whether an item was created after the listing at `pzxid`. Once the sequence numbers are exhausted, creates no longer
/// advance `pzxid`.
fn is_newer_than_listing(name: &str, item: &Stat, pzxid: i64) -> bool {
    item.czxid > pzxid && !Sequence::behind(name, PREFIX).is_some_and(Sequence::is_exhausted)
}

/// How an item is deleted.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Removal {
    Plain,
    Exactly,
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
            client: client.clone(),
            path: path.to_owned(),
            codec: Arc::new(codec),
            backlog: Arc::default(),
            item: PhantomData,
        }
    }

    /// Appends an item. Fails with [`RecipeError::Unknown`] if the connection is lost before the reply. After
    /// that error or a cancellation, the item may be in the queue.
    pub async fn put(&self, item: &T) -> Result<()> {
        let data = self.encode(item)?;
        let base = child(&self.path, PREFIX);
        loop {
            let create = self.client.create(&base, data.clone()).sequential().parents(Parents::Persistent);
            match create.await {
                Ok(_) => return Ok(()),
                Err(error) if error.may_have_been_applied() => {
                    return Err(RecipeError::Unknown { data: Some(data) });
                }
                // The sequence counter is exhausted and repeats its last value.
                Err(error) if error.is_node_exists() => {
                    return Err(RecipeError::SequenceExhausted(self.path.clone()));
                }
                Err(error) => recover(&self.client, error.into()).await?,
            }
        }
    }

    /// Appends an item exactly once across connection losses, at the cost of two more writes for a marker in
    /// `<path>-ops`. Fails with [`RecipeError::Unknown`] only if the session ends before the outcome is
    /// known.
    ///
    /// If cancelled, the item is appended at most once.
    pub async fn put_exactly_once(&self, item: &T) -> Result<()> {
        let data = self.encode(item)?;
        create_once(&self.client, &self.path, PREFIX, &data).await.map(drop)
    }

    /// The first item, which stays in the queue. Cancel safe.
    pub async fn peek(&self) -> Result<Option<T>> {
        loop {
            match self.peek_once().await {
                Err(error) => recover(&self.client, error).await?,
                item => return item,
            }
        }
    }

    /// Takes the first item, if there is one. See [`take`](FifoQueue::take).
    pub async fn try_take(&self) -> Result<Option<T>> {
        self.remove_first(Removal::Plain).await
    }

    /// Waits for the first item and removes it. The wait survives connection losses and session changes.
    ///
    /// Fails with [`RecipeError::Unknown`], carrying the item's data, if the connection is lost during the
    /// delete. The item may then have been removed by this or another consumer, or not at all.
    ///
    /// Cancelling the wait is safe. Cancelling during the delete, which takes one round trip, can lose the
    /// item.
    pub async fn take(&self) -> Result<T> {
        self.take_by(Removal::Plain).await
    }

    /// Like [`take`](FifoQueue::take), but also survives a connection loss during the delete, at the cost of
    /// two more writes for a marker in `<path>-ops`. Fails with [`RecipeError::Unknown`] only if the session
    /// ends before the outcome is known.
    pub async fn take_exactly_once(&self) -> Result<T> {
        self.take_by(Removal::Exactly).await
    }

    /// The number of nodes in the queue's directory. Cancel safe.
    pub async fn len(&self) -> Result<usize> {
        let stat = self.client.exists(&self.path).await?;
        Ok(stat.map_or(0, |stat| usize::try_from(stat.num_children).unwrap_or(0)))
    }

    /// Whether [`len`](FifoQueue::len) is 0. Cancel safe.
    pub async fn is_empty(&self) -> Result<bool> {
        Ok(self.len().await? == 0)
    }

    async fn take_by(&self, removal: Removal) -> Result<T> {
        let mut wakeup = Wakeup::new(&self.client);
        loop {
            if let Some(item) = self.remove_first(removal).await? {
                return Ok(item);
            }
            match watch_children(&self.client, &self.path).await {
                Ok((names, stat, watch)) => {
                    let unchanged = {
                        let backlog = self.backlog();
                        backlog.names.is_empty()
                            && backlog.pzxid == stat.pzxid
                            && backlog.children == names.len()
                    };
                    if unchanged || names.is_empty() {
                        wakeup.any(vec![watch]).await;
                    }
                }
                Err(error) => recover(&self.client, error.into()).await?,
            }
        }
    }

    async fn remove_first(&self, removal: Removal) -> Result<Option<T>> {
        let mut listed = false;
        loop {
            let step = match self.first() {
                Some((name, pzxid)) => self.remove(&name, pzxid, removal).await,
                None if listed => return Ok(None),
                None => {
                    let refilled = self.refill().await;
                    listed = refilled.is_ok();
                    refilled.map(|()| None)
                }
            };
            match step {
                Ok(None) => {}
                Ok(item) => return Ok(item),
                Err(error) => recover(&self.client, error).await?,
            }
        }
    }

    /// Refreshes the cached listing, unless a clone has stored a newer one.
    async fn refill(&self) -> Result<()> {
        let (names, Stat { pzxid, num_children, .. }) = self.list().await?;
        let session = self.client.session_id();
        let mut backlog = self.backlog();
        if pzxid >= backlog.pzxid || session != backlog.session {
            *backlog = Backlog { names: names.into(), pzxid, children: num_children as usize, session };
        }
        Ok(())
    }

    /// The names of the items, in order, and the directory's `Stat`.
    async fn list(&self) -> Result<(Vec<String>, Stat)> {
        let (mut names, stat) = match self.client.children(&self.path).await {
            Err(error) if error.is_no_node() => return Ok(Default::default()),
            children => children?,
        };
        let sequence = |name: &str| name.strip_prefix(PREFIX).and_then(number);
        names.retain(|name| sequence(name).is_some());
        names.sort_by_key(|name| sequence(name));
        self.client.gate("fifo.listed").await;
        Ok((names, stat))
    }

    /// Removes and returns the item `name` from the listing at `pzxid`. Returns `None` if the caller should
    /// try the next item.
    async fn remove(&self, name: &str, pzxid: i64, removal: Removal) -> Result<Option<T>> {
        let path = child(&self.path, name);
        let Some((data, stat)) = self.client.get(&path).optional().await? else {
            self.forget(name, pzxid);
            return Ok(None);
        };
        if is_newer_than_listing(name, &stat, pzxid) {
            // The directory was deleted and created again: this is a new item under an old name.
            self.refill().await?;
            return Ok(None);
        }
        let Some(item) = self.decode(&path, &data) else {
            self.forget(name, pzxid);
            return Ok(None);
        };
        self.client.gate("fifo.read").await;
        let deleted = match removal {
            Removal::Plain => {
                self.client.delete(&path).await.map_err(|error| match error.may_have_been_applied() {
                    true => RecipeError::Unknown { data: Some(data.clone()) },
                    false => error.into(),
                })
            }
            Removal::Exactly => {
                let delete = apply_once(&self.client, &self.path, |multi| multi.delete(&path, None));
                delete.await.map(drop).map_err(|error| error.with_data(&data))
            }
        };
        match deleted {
            Ok(()) => {
                self.forget(name, pzxid);
                Ok(Some(item))
            }
            Err(RecipeError::Client(error)) if error.is_no_node() => {
                self.forget(name, pzxid);
                Ok(None)
            }
            Err(error) => Err(error),
        }
    }

    async fn peek_once(&self) -> Result<Option<T>> {
        'listing: loop {
            let (names, Stat { pzxid, .. }) = self.list().await?;
            for name in names {
                let path = child(&self.path, &name);
                let Some((data, stat)) = self.client.get(&path).optional().await? else { continue };
                if is_newer_than_listing(&name, &stat, pzxid) {
                    // The directory was recreated after the listing.
                    continue 'listing;
                }
                if let Some(item) = self.decode(&path, &data) {
                    return Ok(Some(item));
                }
            }
            return Ok(None);
        }
    }

    fn encode(&self, item: &T) -> Result<Bytes> {
        self.codec.encode(item).map_err(|error| RecipeError::BadData(error.to_string()))
    }

    fn decode(&self, path: &str, data: &[u8]) -> Option<T> {
        let item = self.codec.decode(data);
        item.inspect_err(|error| tracing::warn!(path, %error, "skipping a queue item that cannot be decoded"))
            .ok()
    }

    /// The first name, and at which pzxid it was listed.
    fn first(&self) -> Option<(String, i64)> {
        let backlog = self.backlog();
        backlog.names.front().map(|name| (name.clone(), backlog.pzxid))
    }

    /// Removes a name from the listing at `pzxid`. In a later listing it could be a different item.
    fn forget(&self, name: &str, pzxid: i64) {
        self.backlog().remove(name, pzxid);
    }

    fn backlog(&self) -> MutexGuard<'_, Backlog> {
        self.backlog.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl<T, C> Clone for FifoQueue<T, C> {
    fn clone(&self) -> Self {
        FifoQueue {
            client: self.client.clone(),
            path: self.path.clone(),
            codec: self.codec.clone(),
            backlog: self.backlog.clone(),
            item: PhantomData,
        }
    }
}

impl<T, C> fmt::Debug for FifoQueue<T, C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("FifoQueue").field("path", &self.path).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// With a scan per removal, this would need about 10^11 comparisons.
    #[test]
    fn a_long_backlog_drains_in_linear_time() {
        let mut backlog =
            Backlog { names: (0..300_000).map(|n| n.to_string()).collect(), ..Backlog::default() };
        for left in (0..backlog.names.len()).rev() {
            let name = backlog.names[0].clone();
            // Two clones of a queue can try the same item.
            backlog.remove(&name, 0);
            backlog.remove(&name, 0);
            assert_eq!(backlog.names.len(), left);
        }
    }
}
