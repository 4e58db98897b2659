//! Read-write lock: many readers or one writer, first come first served.

use std::future::Future;
use std::time::Duration;

use bytes::Bytes;
use zk_client::{Client, Error, Mode};

use super::{Participant, participants};
use crate::error::{RecipeError, Result};
use crate::held::{Held, LossReason, OnSuspend, held_by_holding, hold_setters};
use crate::internal::contender::Contender;
use crate::internal::deadline::acquired_within;
use crate::internal::holding::{HoldOptions, Holding};
use crate::internal::owned_node::{OwnedNode, ReleaseMode};
use crate::internal::retry::{across_sessions, reconnected};
use crate::internal::telemetry::{Name, Waiting};
use crate::internal::wait_queue::{WaitQueue, always_blocks};
use crate::layout::{Kind, Layout, QueueEntry};
use crate::sequence::Sequence;
use crate::token::LockMode;

/// A fair read-write lock. Readers and writers share one queue, so a waiting writer blocks later readers and
/// cannot starve.
///
/// ```no_run
/// # async fn example(zk: &zk_client::Client) -> Result<(), zk_recipes::RecipeError> {
/// use zk_recipes::{Held, RwLock};
///
/// let lock = RwLock::new(zk, "/locks/catalogue");
/// let write = lock.write().await?;
/// write.fenced().set("/catalogue", "new", None).await?;
/// let read = write.downgrade().await?; // no writer comes in between
/// read.release().await?;
/// # Ok(())
/// # }
/// ```
///
/// Compatible with Curator's `InterProcessReadWriteLock`, or with kazoo's `ReadLock` and `WriteLock` under
/// [`Layout::Kazoo`]. There is no upgrade, because two upgrading readers would deadlock: release, acquire for
/// writing, and read again.
#[derive(Debug, Clone)]
pub struct RwLock {
    client: Client,
    /// The readers' view of the shared queue.
    queue: WaitQueue,
    data: Bytes,
    on_suspend: OnSuspend,
    name: Name,
}

/// Options of an [`RwLock`].
#[derive(Debug, Clone)]
#[must_use = "call build"]
pub struct RwLockBuilder(RwLock);

impl RwLockBuilder {
    /// Sets the node layout: [`Layout::Curator`] (the default) or [`Layout::Kazoo`].
    pub fn layout(mut self, layout: Layout) -> Self {
        self.0.queue.layout = layout;
        self
    }

    /// Sets the ID shown by [`participants`](RwLock::participants). Default: empty.
    pub fn id(mut self, id: impl Into<Bytes>) -> Self {
        self.0.data = id.into();
        self
    }

    hold_setters!(0);

    /// Builds the lock.
    pub fn build(self) -> RwLock {
        self.0
    }
}

impl RwLock {
    /// Creates a handle to the lock at `path`. Sends no request; missing parents are created on first use.
    pub fn new(client: &Client, path: &str) -> Self {
        Self::builder(client, path).build()
    }

    /// Returns a builder for setting options.
    pub fn builder(client: &Client, path: &str) -> RwLockBuilder {
        let queue = WaitQueue::new(path, Layout::Curator, Kind::Read);
        RwLockBuilder(RwLock {
            client: client.for_recipe_at(path),
            queue,
            data: Bytes::new(),
            on_suspend: OnSuspend::default(),
            name: None,
        })
    }

    /// Acquires the read lock, after all earlier writers. Survives connection losses and session expiry. Cancel safe.
    pub async fn read(&self) -> Result<ReadGuard> {
        let _waiting = Waiting::begin(&self.client, "read", self.name, &self.queue.dir);
        let attempt = || async {
            let contender = self.queue.acquire(&self.client, &self.data, is_writer).await?;
            Holding::begin(contender, "read", self.options()).await
        };
        Ok(ReadGuard { holding: across_sessions(&self.client, attempt).await? })
    }

    /// Acquires the write lock, after all earlier contenders. Survives connection losses and session expiry. Cancel safe.
    pub async fn write(&self) -> Result<WriteGuard> {
        let _waiting = Waiting::begin(&self.client, "write", self.name, &self.queue.dir);
        let queue = self.writers();
        let attempt = || async {
            let contender = queue.acquire(&self.client, &self.data, always_blocks).await?;
            Holding::begin(contender, "write", self.options()).await
        };
        Ok(WriteGuard { holding: across_sessions(&self.client, attempt).await?, queue })
    }

    /// Acquires the read lock if no writer is holding or waiting, or else fails with [`RecipeError::Busy`]. Cancel safe.
    pub async fn try_read(&self) -> Result<ReadGuard> {
        let contender = self.queue.try_acquire(&self.client, &self.data, is_writer).await?;
        let contender = contender.ok_or(RecipeError::Busy)?;
        Ok(ReadGuard { holding: Holding::begin(contender, "read", self.options()).await? })
    }

    /// Acquires the write lock if there is no other contender, or else fails with [`RecipeError::Busy`]. Cancel safe.
    pub async fn try_write(&self) -> Result<WriteGuard> {
        let queue = self.writers();
        let contender = queue.try_acquire(&self.client, &self.data, always_blocks).await?;
        let contender = contender.ok_or(RecipeError::Busy)?;
        Ok(WriteGuard { holding: Holding::begin(contender, "write", self.options()).await?, queue })
    }

    /// Like [`read`](RwLock::read), but fails with [`Timeout`](crate::RecipeError::Timeout) after `within`.
    /// With zero, it does not wait for others.
    pub async fn read_within(&self, within: Duration) -> Result<ReadGuard> {
        acquired_within(within, || self.try_read(), || self.read()).await
    }

    /// Like [`write`](RwLock::write), but fails with [`Timeout`](crate::RecipeError::Timeout) after `within`.
    /// With zero, it does not wait for others.
    pub async fn write_within(&self, within: Duration) -> Result<WriteGuard> {
        acquired_within(within, || self.try_write(), || self.write()).await
    }

    /// Lists readers and writers in queue order. Cancel safe.
    pub async fn participants(&self) -> Result<Vec<Participant>> {
        participants(&self.client, &self.queue).await
    }

    fn options(&self) -> HoldOptions {
        HoldOptions::new(self.on_suspend, self.name).in_queue(&self.queue)
    }

    fn writers(&self) -> WaitQueue {
        WaitQueue { kind: Kind::Write, ..self.queue.clone() }
    }
}

fn is_writer(place: &QueueEntry) -> bool {
    place.kind == Kind::Write
}

/// A held read lock. Dropping it releases the lock in the background.
///
/// Tokens are unique but do not order concurrent readers. After a [downgrade](WriteGuard::downgrade) the
/// guard keeps the writer's token, because a new one would exceed that of a waiting writer and fence it out.
#[derive(Debug)]
#[must_use = "the lock is released when the guard is dropped"]
pub struct ReadGuard {
    holding: Holding,
}

held_by_holding!(ReadGuard, LockMode::Shared);

impl ReadGuard {
    /// Releases the lock and waits until its node is deleted, or its session may have expired. Fails with
    /// [`Lost`](crate::RecipeError::Lost) if it had been lost. Dropping the future does not cancel the release.
    pub async fn release(self) -> Result<()> {
        self.holding.release_checked().await
    }

    /// Resolves when revocation is requested. See [`LockGuard::revoked`](super::LockGuard::revoked).
    pub fn revoked(&self) -> impl Future<Output = ()> + Send + 'static {
        self.holding.revoked()
    }
}

/// A held write lock. Dropping it releases the lock in the background.
#[derive(Debug)]
#[must_use = "the lock is released when the guard is dropped"]
pub struct WriteGuard {
    holding: Holding,
    queue: WaitQueue,
}

held_by_holding!(WriteGuard, LockMode::Exclusive);

impl WriteGuard {
    /// Releases the lock and waits until its node is deleted, or its session may have expired. Fails with
    /// [`Lost`](crate::RecipeError::Lost) if it had been lost. Dropping the future does not cancel the release.
    pub async fn release(self) -> Result<()> {
        self.holding.release_checked().await
    }

    /// Resolves when revocation is requested. See [`LockGuard::revoked`](super::LockGuard::revoked).
    pub fn revoked(&self) -> impl Future<Output = ()> + Send + 'static {
        self.holding.revoked()
    }

    /// Atomically converts the write lock into a read lock. The read node reuses the sequence number, so no
    /// writer can get in between (CURATOR-621). Readers waiting directly after it proceed. It first waits for work
    /// that [retains the node](crate::Held::retain_node).
    ///
    /// Fails with [`RecipeError::Lost`] if the lock was lost. Dropping the future releases the lock.
    pub async fn downgrade(self) -> Result<ReadGuard> {
        tokio::select! {
            () = self.holding.work_ended() => {}
            _ = self.holding.lost() => {}
        }
        self.holding.ensure_held().await?;
        let read = self.holding.conclude(self.swap_nodes()).await;
        read.unwrap_or_else(|| Err(self.holding.fail(LossReason::LeaseDeadline)))
    }

    async fn swap_nodes(&self) -> Result<ReadGuard> {
        let (write, client) = (self.holding.node(), self.holding.client().clone());
        let number = Sequence::behind(&write.name, self.queue.layout.base(Kind::Write));
        let number = number.ok_or_else(|| RecipeError::BadData(write.name.clone()))?;
        let prefix = self.queue.layout.prefix(&client.guid(), client.session_id());
        let name = format!("{prefix}{}{number}", self.queue.layout.base(Kind::Read));
        let path = self.queue.path(&name);
        let data = match client.get(&write.path).await {
            Ok((data, _)) => Bytes::copy_from_slice(&data),
            Err(_) => Bytes::new(),
        };
        // Create the drop guard before the node, so that cancellation always deletes it.
        let read = OwnedNode {
            client: client.clone(),
            path: path.clone(),
            name,
            czxid: None,
            exit: ReleaseMode::Delete,
            companion: None,
        };
        let read = Contender::new(read);
        client.gate("rwlock: downgrade").await;
        // The transaction checks the node itself, and our own delete must not be reported as a loss.
        self.holding.stop_watching();
        loop {
            let swap = client.multi().create(&path, data.clone(), Mode::Ephemeral);
            match swap.delete(&write.path, None).commit().await {
                Ok(_) => break,
                // The read node exists, so an attempt whose reply was lost was applied.
                Err(error) if error.is_node_exists() => break,
                Err(error) if error.is_no_node() => return Err(self.holding.fail(LossReason::NodeDeleted)),
                Err(error) if error.is_retryable() => {
                    reconnected(&client, error).await?;
                }
                Err(Error::SessionExpired(_)) => return Err(self.holding.fail(LossReason::SessionExpired)),
                Err(error) => return Err(error.into()),
            }
        }
        let options = HoldOptions { token: Some(self.token()), ..self.holding.options().clone() };
        match Holding::begin(read, "read", options).await {
            Ok(holding) => Ok(ReadGuard { holding }),
            Err(RecipeError::NodeDeleted) => Err(RecipeError::Lost(LossReason::NodeDeleted)),
            Err(error) if error.is_session_expired() => Err(RecipeError::Lost(LossReason::SessionExpired)),
            Err(error) => Err(error),
        }
    }
}
