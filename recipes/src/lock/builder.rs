//! Options of a lock.

use std::time::Duration;

use bytes::Bytes;
use zk_client::{Client, Parents};

use super::{DistributedLock, Options};
use crate::held::hold_setters;
use crate::internal::wait_queue::WaitQueue;
use crate::layout::{Kind, Layout};

/// Options of a [`DistributedLock`].
#[derive(Debug, Clone)]
#[must_use = "call build"]
pub struct LockBuilder {
    client: Client,
    queue: WaitQueue,
    options: Options,
}

impl LockBuilder {
    pub(super) fn new(client: &Client, path: &str) -> Self {
        let queue = WaitQueue::new(path, Layout::default(), Kind::Lock);
        LockBuilder { client: client.for_recipe_at(path), queue, options: Options::default() }
    }

    /// Sets the node layout. Default: [`Layout::CuratorAndKazoo`].
    pub fn layout(mut self, layout: Layout) -> Self {
        self.queue.layout = layout;
        self
    }

    /// Sets the ID shown by [`participants`](DistributedLock::participants). Default: empty.
    pub fn id(mut self, id: impl Into<Bytes>) -> Self {
        self.options.data = id.into();
        self
    }

    /// Sets how a missing lock directory is created. Default: [`Parents::Container`], which the server
    /// removes once it is empty.
    pub fn parents(mut self, parents: Parents) -> Self {
        self.queue.parents = parents;
        self
    }

    hold_setters!(options);

    /// Releases the lock automatically after `max` unless it is [extended](super::LockGuard::extend), so a
    /// hung but connected holder cannot block others forever. `lost()` then resolves with
    /// [`Released`](crate::LossReason::Released).
    pub fn max_hold(mut self, max: Duration) -> Self {
        self.options.max_hold = Some(max);
        self
    }

    /// Makes the next holder wait for `delay` if its predecessor lost the lock instead of releasing it. This
    /// lets the old holder's in-flight requests drain. Resources that check [fencing
    /// tokens](crate::FencingToken) do not need it.
    ///
    /// All contenders must set this option, and other libraries ignore it. The persistent node
    /// `<path>-ext/state` exists while the lock is held, and remains once a hold was lost. Has no effect on
    /// [durable](LockBuilder::durable) locks.
    pub fn lock_delay(mut self, delay: Duration) -> Self {
        self.options.lock_delay = Some(delay);
        self
    }

    /// Keeps the lock taken for at least `period` from its acquisition, even if the holder releases it or dies. When a
    /// timer fires on several hosts, [`try_acquire`](DistributedLock::try_acquire) then succeeds on only one. Choose more than
    /// their clocks differ, and less than the timer's interval.
    ///
    /// Contenders without this option ignore it, as do other libraries. The last holder's period is measured by the servers' clocks, in the
    /// persistent node `<path>-ext/acquired`. An acquisition that is cancelled or fails at the last moment can use up a period.
    pub fn at_least(mut self, period: Duration) -> Self {
        self.options.at_least = period;
        self
    }

    /// Uses persistent nodes, so the lock outlives the session until it is released or
    /// [removed](DistributedLock::remove). `lost()` then reports only node deletion and client termination.
    /// Default: `false`.
    ///
    /// A process that exits while holding or waiting blocks the others until its node is
    /// [resumed](DistributedLock::resume) or removed.
    pub fn durable(mut self, durable: bool) -> Self {
        self.queue.durable = durable;
        self
    }

    /// Builds the lock.
    pub fn build(self) -> DistributedLock {
        let LockBuilder { client, mut queue, mut options } = self;
        if queue.durable {
            options.lock_delay = None;
            if queue.layout == Layout::CuratorAndKazoo {
                // It has no companion, so kazoo's contenders do not wait for it, and must be reported.
                queue.layout = Layout::Curator;
            }
        }
        DistributedLock { client, queue, options }
    }
}
