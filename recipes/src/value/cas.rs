//! Compare-and-set that reports unknown outcomes.
//!
//! After a lost reply, an unchanged node proves that the write was not applied, so it is retried. If the node
//! has changed, the writer cannot be identified and the result is [`RecipeError::Unknown`]. (Curator and
//! kazoo retry, and can apply an update twice.) A marker makes the outcome knowable for the life of the
//! session.

use bytes::Bytes;
use tokio::time::sleep;
use zk_client::{Client, Error, Mode, MultiResult, Parents, Stat};

use crate::error::{RecipeError, Result};
use crate::held::Held;
use crate::internal::departure::briefly;
use crate::internal::marker::apply_once;
use crate::internal::retry::{conflict_policy, is_conflict, reconnected};
use crate::lock::{DistributedLock, LockGuard};

/// A node whose data is replaced by comparing and setting.
#[derive(Debug, Clone)]
pub(crate) struct Cas {
    pub client: Client,
    pub path: String,
    /// Whether to use markers to resolve lost replies.
    pub exactly_once: bool,
    /// After how many conflicts to take a lock.
    pub lock_after: Option<u32>,
}

/// The data before and after an update.
#[derive(Debug, Clone)]
pub(crate) struct Swapped {
    /// `None` if the node did not exist.
    pub before: Option<Bytes>,
    pub after: Bytes,
    /// The `Stat` after the write, unless the reply was lost.
    pub stat: Option<Stat>,
}

enum Swap {
    Applied(Option<Stat>),
    /// Not applied because of a concurrent write.
    Conflict,
    /// Not applied because of a transient error.
    Again,
}

/// Checks the outcome of a write. The protocol compares only versions, so the write can hit a node that was deleted, created
/// again and brought to the same version since the read. It then rests on the wrong value.
fn applied(before: Option<&Stat>, after: Option<Stat>) -> Result<Swap> {
    match (before, &after) {
        (Some(before), Some(after)) if before.czxid != after.czxid => {
            Err(RecipeError::Unknown { data: None })
        }
        _ => Ok(Swap::Applied(after)),
    }
}

impl Cas {
    pub fn new(client: &Client, path: &str) -> Self {
        Cas {
            client: client.for_recipe_at(path),
            path: path.to_owned(),
            exactly_once: false,
            lock_after: None,
        }
    }

    /// Applies `change` to the data (`None` if the node is missing), retrying on conflict. Returns `Ok(None)`
    /// if `change` declines.
    ///
    /// Not cancel safe: the write may still be applied.
    pub async fn update<F>(&self, mut change: F) -> Result<Option<Swapped>>
    where
        F: FnMut(Option<&[u8]>) -> Result<Option<Bytes>>,
    {
        let mut backoff = conflict_policy().waits();
        let mut conflicts = 0;
        let mut fresh = false;
        let mut lock: Option<LockGuard> = None;
        let done = loop {
            let found = self.read(fresh).await?;
            let Some(after) = change(found.as_ref().map(|(data, _)| &data[..]))? else {
                if fresh {
                    break None;
                }
                // The read may be stale. Confirm it after a sync.
                fresh = true;
                continue;
            };
            let (before, stat) = found.unzip();
            match self.swap(stat.as_ref(), &after, lock.as_ref()).await? {
                Swap::Applied(stat) => break Some(Swapped { before, after, stat }),
                Swap::Again => {}
                Swap::Conflict => {
                    conflicts += 1;
                    // The server has applied the write that came between, so the next read needs no sync.
                    fresh = false;
                    // Version -1 matches any version, so it needs the lock.
                    let needs_lock = self.lock_after.is_some_and(|after| conflicts >= after)
                        || stat.is_some_and(|stat| stat.version == -1);
                    if needs_lock && lock.as_ref().is_none_or(|lock| !lock.is_held()) {
                        let path = format!("{}-lock", self.path);
                        lock = Some(
                            DistributedLock::builder(&self.client, &path)
                                .layout(crate::Layout::Curator)
                                .build()
                                .acquire()
                                .await?,
                        );
                    } else {
                        sleep(backoff.next().unwrap_or_default()).await;
                    }
                }
            }
        };
        if let Some(lock) = lock {
            briefly(lock.release()).await;
        }
        Ok(done)
    }

    /// Data and `Stat`; `None` if the node does not exist.
    pub async fn read(&self, fresh: bool) -> Result<Option<(Bytes, Stat)>> {
        let client = if fresh { self.client.linearizable() } else { self.client.clone() };
        loop {
            match client.get(&self.path).optional().await {
                Ok(found) => return Ok(found),
                Err(error) => reconnected(&client, error).await?,
            }
        }
    }

    /// Writes unconditionally. It retries until acknowledged, so it may be applied twice with other writes in
    /// between.
    pub async fn force(&self, data: Bytes) -> Result<Stat> {
        let create = self.client.create(&self.path, data).parents(Parents::Container);
        Ok(create.or_set().idempotent().await?.stat)
    }

    /// Replaces the data if the node still has this version and, unless that is 0, this `mzxid`. The version alone starts again
    /// when the node is deleted and created.
    pub async fn compare_and_set(
        &self,
        version: i32,
        mzxid: i64,
        data: &Bytes,
    ) -> Result<Option<Option<Stat>>> {
        let is_unchanged = |stat: &Stat| stat.version == version && [0, stat.mzxid].contains(&mzxid);
        loop {
            let Some((_, stat)) = self.read(true).await?.filter(|(_, stat)| is_unchanged(stat)) else {
                return Ok(None);
            };
            match self.swap(Some(&stat), data, None).await? {
                Swap::Applied(stat) => return Ok(Some(stat)),
                Swap::Conflict => return Ok(None),
                Swap::Again => {}
            }
        }
    }

    async fn swap(&self, stat: Option<&Stat>, data: &Bytes, lock: Option<&LockGuard>) -> Result<Swap> {
        self.client.gate("value.writing").await;
        let version = stat.map(|stat| stat.version);
        let written = match (version, lock) {
            (Some(-1), None) => return Ok(Swap::Conflict),
            // At this version all writers take the lock, which replaces the version check.
            (Some(-1), Some(lock)) => {
                lock.fenced().check(&self.path, None).set(&self.path, data.clone(), None).await.map(|_| None)
            }
            (Some(version), _) if !self.exactly_once => {
                self.client.set(&self.path, data.clone()).version(version).await.map(Some)
            }
            (None, _) if !self.exactly_once => {
                let create = self.client.create(&self.path, data.clone()).parents(Parents::Container);
                create.await.map(|created| Some(created.stat))
            }
            _ => return self.swap_once(stat, data).await,
        };
        let error = match written {
            Ok(after) => return applied(stat, after),
            Err(error) => error,
        };
        match error {
            error if is_conflict(&error) || matches!(error, Error::Fenced) => Ok(Swap::Conflict),
            error if error.may_have_been_applied() => self.resolve_outcome(stat).await,
            error => reconnected(&self.client, error).await.map(|()| Swap::Again),
        }
    }

    /// Like `swap`, with a marker.
    async fn swap_once(&self, stat: Option<&Stat>, data: &Bytes) -> Result<Swap> {
        let (path, version) = (&self.path, stat.map(|stat| stat.version));
        let written = apply_once(&self.client, path, |multi| match version {
            Some(version) => multi.set(path, data.clone(), Some(version)),
            None => multi.create(path, data.clone(), Mode::Persistent),
        });
        match written.await {
            Ok(results) => match results.as_deref() {
                Some([MultiResult::Set { stat: after }]) => applied(stat, Some(*after)),
                _ => Ok(Swap::Applied(None)),
            },
            Err(RecipeError::Client(error)) if version.is_none() && error.is_no_node() => {
                let parent = path.rsplit_once('/').map_or("", |(parent, _)| parent);
                if !parent.is_empty() {
                    self.client.ensure_path(parent).await?;
                }
                Ok(Swap::Again)
            }
            Err(RecipeError::Client(error)) if is_conflict(&error) => Ok(Swap::Conflict),
            // Not applied; otherwise the error would be `Unknown`.
            Err(RecipeError::Client(error)) => reconnected(&self.client, error).await.map(|()| Swap::Again),
            Err(error) => Err(error),
        }
    }

    /// Determines the outcome of a write whose reply was lost, given the node's previous `Stat`.
    async fn resolve_outcome(&self, before: Option<&Stat>) -> Result<Swap> {
        self.client.gate("value.unknown").await;
        let unknown = RecipeError::Unknown { data: None };
        // Sync first, because the new server may lag behind the previous one.
        match self.read(true).await {
            Ok(now) if now.as_ref().map(|(_, stat)| stat.mzxid) == before.map(|stat| stat.mzxid) => {
                Ok(Swap::Again)
            }
            Ok(_) => Err(unknown),
            Err(RecipeError::Client(Error::Closed | Error::SessionExpired(_))) => Err(unknown),
            Err(error) => Err(error),
        }
    }
}
