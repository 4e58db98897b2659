//! The partitioner's background task, which makes all state transitions.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt;
use futures::future::{join_all, select_all};
use tokio::sync::watch;
use tokio::time::sleep;
use zk_client::{Cleanup, Client, Parents, RetryPolicy};

use super::assign::{Shares, rebalanced};
use super::party::{PARTY, Party, View, item_lock, join_party, member_prefix};
use super::settling::Settling;
use super::{Assignment, Partition, PartitionItem, PartitionState, PartitionerBuilder, Rebalance};
use crate::error::{RecipeError, Result};
use crate::held::LossReason;
use crate::internal::contender::Contender;
use crate::internal::departure::unless_cut_off;
use crate::internal::holding::{HoldOptions, Holding};
use crate::internal::retry::{back_off, is_permanent};
use crate::internal::telemetry::Waiting;
use crate::internal::wait_queue::{WaitQueue, always_blocks};

/// A wait for an item that lasts this long is logged.
const LONG_WAIT: Duration = Duration::from_secs(120);

/// Requests from the handle to the task.
#[derive(Debug, Default)]
pub(super) struct Request {
    pub stop: bool,
    /// How often the caller has released.
    pub releases: u64,
}

pub(super) struct Task {
    options: PartitionerBuilder,
    publish: watch::Sender<PartitionState>,
    requests: watch::Receiver<Request>,
    /// Our node in the party, and its GUID.
    member: Option<Contender>,
    guid: String,
    held: BTreeMap<String, PartitionItem>,
}

impl Task {
    pub fn new(
        options: PartitionerBuilder,
        publish: watch::Sender<PartitionState>,
        requests: watch::Receiver<Request>,
    ) -> Self {
        Task { options, publish, requests, member: None, guid: String::new(), held: BTreeMap::new() }
    }

    fn party(&self) -> String {
        format!("{}/{PARTY}", self.options.path)
    }

    /// Joins the party in the current session. Cancel safe.
    pub async fn join(&mut self) -> Result<()> {
        let options = &self.options;
        self.guid = options.client.guid();
        self.member = Some(join_party(&options.client, &options.path, &options.id, &self.guid).await?);
        Ok(())
    }

    /// Participates until the partitioner is closed or the client terminates.
    pub async fn run(mut self) {
        let mut requests = self.requests.clone();
        tokio::select! {
            biased;
            _ = requests.wait_for(|request| request.stop) => {}
            () = self.participate() => {}
        }
        self.leave().await;
        self.publish.send_replace(PartitionState::Closed);
    }

    /// Rejoins after each loss, until the client terminates.
    async fn participate(&mut self) {
        let mut waits = RetryPolicy::default().waits();
        loop {
            let over = match self.member.is_some() {
                false => self.join().await.map(|()| None),
                true => self.membership().await.map(Some),
            };
            match over {
                Ok(reason) => {
                    waits = RetryPolicy::default().waits();
                    reason.into_iter().for_each(|reason| self.lose(reason));
                }
                Err(error) if error.is_session_expired() => self.lose(LossReason::SessionExpired),
                Err(RecipeError::NodeDeleted) => self.lose(LossReason::NodeDeleted),
                Err(RecipeError::Client(error)) if error.is_retryable() => back_off(&error).await,
                Err(RecipeError::Client(error)) if is_permanent(&error) => {
                    tracing::error!(path = %self.options.path, %error, "partitioner stopped");
                    return;
                }
                Err(error) => {
                    tracing::warn!(path = %self.options.path, %error, "partitioner failed; retrying");
                    sleep(waits.next().unwrap_or_default()).await;
                }
            }
            // Wait for a new session if necessary. An error means that there will be none.
            if self.options.client.connected().await.is_err() {
                return;
            }
        }
    }

    /// Divides the items as often as they or the party change; returns why the membership or an item was lost.
    async fn membership(&mut self) -> Result<LossReason> {
        let Some(member) = &self.member else { return Ok(LossReason::NodeDeleted) };
        let (client, own_name) = (member.client.clone(), member.name.clone());
        let mut party =
            Party::new(&client, &self.options.path, self.options.assignment == Assignment::Sticky);
        let mut settling = Settling::new(self.options.time_boundary);
        loop {
            let (view, mine) = tokio::select! {
                biased;
                reason = any_lost(self.held.clone()) => return Ok(reason),
                share = self.share(&mut party, &mut settling, &own_name) => share?,
            };
            // Stored items come and go, so their lock directories must not remain.
            let parents = if view.items.is_some() { Parents::Container } else { Parents::Persistent };
            let foreign: Vec<String> =
                self.held.keys().filter(|item| mine.binary_search(item).is_err()).cloned().collect();
            if let Some(reason) = self.give_up(foreign).await {
                return Ok(reason);
            }
            self.client().gate("partitioner.divided").await;
            let kept = any_lost(self.held.clone());
            tokio::select! {
                biased;
                reason = kept => return Ok(reason),
                locked = self.lock_all(&client, mine, parents) => locked?,
                // Reassign on any change, or two members could wait for each other's items.
                other = settling.changed(&mut party, &view) => {
                    other?;
                    continue;
                }
            }
            tokio::select! {
                biased;
                reason = any_lost(self.held.clone()) => return Ok(reason),
                other = settling.changed(&mut party, &view) => other?,
            }
            if self.options.rebalance == Rebalance::Eager {
                let all = self.held.keys().cloned().collect();
                if let Some(reason) = self.give_up(all).await {
                    return Ok(reason);
                }
            }
        }
    }

    /// Waits for the party to settle, and returns this member's sorted items. Cancel safe.
    async fn share(
        &self,
        party: &mut Party,
        settling: &mut Settling,
        own_name: &str,
    ) -> Result<(View, Vec<String>)> {
        let options = &self.options;
        loop {
            let view = settling.settled(party).await?;
            if !view.members.contains(own_name) {
                return Err(RecipeError::NodeDeleted);
            }
            let items = Vec::from_iter(view.items.as_ref().unwrap_or(&options.items).iter().cloned());
            if options.assignment != Assignment::Sticky {
                let mine = options.assignment.items_of(&options.id, &settling.ids(|_| false), &items);
                return Ok((view, mine));
            }
            // Members with different items would replace each other's assignments forever.
            if view.items.is_none() {
                party.propose_items(&options.items).await?;
                continue;
            }
            let stored: Shares = view.assignment();
            let mut shares = rebalanced(&stored, &settling.ids(|id| stored.contains_key(id)), &items);
            if shares == stored {
                return Ok((view, shares.remove(&options.id).into_iter().flatten().collect()));
            }
            party.propose_assignment(&view, &shares).await?;
        }
    }

    fn client(&self) -> &Client {
        &self.options.client
    }

    /// Locks the missing items and publishes `Acquired`.
    async fn lock_all(&mut self, client: &Client, mine: Vec<String>, parents: Parents) -> Result<()> {
        let acquired = |state: &PartitionState| matches!(state, PartitionState::Acquired(_));
        let missing: Vec<String> = mine.into_iter().filter(|item| !self.held.contains_key(item)).collect();
        if missing.is_empty() && acquired(&self.publish.borrow()) {
            return Ok(());
        }
        if acquired(&self.publish.borrow()) {
            self.publish.send_replace(PartitionState::Allocating);
        }
        let (path, data) = (self.options.path.clone(), &Bytes::new());
        let queue = |item: &str| WaitQueue { parents, ..item_lock(&path, item) };
        // Free items are locked together. None is kept beyond a busy one, so members that want the same items still
        // take them in one order. The batch then starts small again, because the next items are probably busy too.
        let (mut rest, mut batch) = (&missing[..], missing.len());
        while !rest.is_empty() {
            let tried = &rest[..batch.min(rest.len())];
            let mut attempts = client.pipeline(
                tried
                    .iter()
                    .map(|item| queue(item))
                    .map(|queue| async move { queue.try_acquire(client, data, always_blocks).await }),
            );
            let mut locks = Vec::new();
            // An attempt that failed is repeated by the wait, which reports the error.
            while let Some(Ok(Some(lock))) = attempts.next().await {
                locks.push(lock);
            }
            drop(attempts);
            let busy = tried.get(locks.len());
            rest = &rest[locks.len() + usize::from(busy.is_some())..];
            batch = if busy.is_some() { 1 } else { 2 * tried.len() };
            for (item, lock) in tried.iter().zip(locks) {
                self.hold(item, lock).await?;
            }
            if let Some(item) = busy {
                let queue = queue(item);
                let _waiting = Waiting::begin(client, "partition", self.options.name, &queue.dir);
                let lock = tokio::select! {
                    biased;
                    lock = queue.acquire(client, data, always_blocks) => lock?,
                    never = warn_of_long_wait(&queue.dir) => match never {},
                };
                self.hold(item, lock).await?;
            }
        }
        self.publish.send_replace(PartitionState::Acquired(Partition { items: self.held.clone() }));
        Ok(())
    }

    async fn hold(&mut self, item: &str, lock: Contender) -> Result<()> {
        let options = HoldOptions::new(self.options.on_suspend, self.options.name);
        let holding = Arc::new(Holding::begin(lock, "partition", options).await?);
        self.held.insert(item.to_owned(), PartitionItem { holding });
        Ok(())
    }

    /// Asks the caller to release `items`, then unlocks them. Returns the reason if a lock is lost meanwhile.
    async fn give_up(&mut self, items: Vec<String>) -> Option<LossReason> {
        let items: BTreeMap<_, _> =
            items.into_iter().filter_map(|item| self.held.remove_entry(&item)).collect();
        if items.is_empty() {
            return None;
        }
        let mut requests = self.requests.clone();
        let before = requests.borrow().releases;
        let all = self.held.iter().chain(&items).map(|(name, item)| (name.clone(), item.clone())).collect();
        self.publish.send_replace(PartitionState::Release(Partition { items: items.clone() }));
        let lost = tokio::select! {
            biased;
            reason = any_lost(all) => Some(reason),
            // The sender lives as long as the handle; without it this task is stopped.
            _ = requests.wait_for(|request| request.releases > before) => None,
        };
        match lost {
            Some(reason) => items.values().for_each(|item| item.holding.lose(reason)),
            None => {
                join_all(items.values().map(|item| item.holding.release())).await;
                self.publish.send_replace(PartitionState::Allocating);
            }
        }
        lost
    }

    /// Drops all items and the membership, so that the task rejoins.
    fn lose(&mut self, reason: LossReason) {
        let had = !self.held.is_empty() || matches!(&*self.publish.borrow(), PartitionState::Release(_));
        for item in std::mem::take(&mut self.held).into_values() {
            item.holding.lose(reason);
        }
        self.member = None;
        self.publish.send_replace(match had {
            true => PartitionState::Lost(reason),
            false => PartitionState::Allocating,
        });
    }

    /// Unlocks everything and leaves the party; waits until that is done.
    async fn leave(&mut self) {
        let mut held = std::mem::take(&mut self.held);
        if let PartitionState::Release(items) = &*self.publish.borrow() {
            held.extend(items.items.clone());
        }
        let released: Vec<_> = held.values().map(|item| item.holding.release()).collect();
        join_all(released).await;
        self.member = None;
        // This completes after the deletions that are already queued.
        let cleanup = Cleanup::DeleteByGuid { dir: self.party(), prefix: member_prefix(&self.guid) };
        let _ = unless_cut_off(self.client(), Box::pin(self.client().clean_up(cleanup).was_missing())).await;
    }
}

async fn warn_of_long_wait(lock: &str) -> Infallible {
    sleep(LONG_WAIT).await;
    tracing::warn!(
        lock,
        "another member keeps this item: it has not called release, or uses other items or another assignment"
    );
    pending().await
}

/// Resolves when one of these items is lost.
async fn any_lost(items: BTreeMap<String, PartitionItem>) -> LossReason {
    if items.is_empty() {
        return pending().await;
    }
    select_all(items.values().map(|item| Box::pin(item.holding.lost()))).await.0
}
