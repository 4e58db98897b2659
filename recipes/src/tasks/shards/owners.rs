//! A local table of the replicas that run the shards.

use std::collections::BTreeMap;

use zk_client::Client;

use crate::cache::{CacheEvent, CacheEvents, TreeCache};
use crate::error::Result;
use crate::internal::paths::name;
use crate::partitioner::item_lock;

/// The [owner](crate::Shards::owner) of each shard, from [`Shards::owners`](crate::Shards::owners). Its methods send no request. Cheap to clone.
///
/// It lags by a round trip, and keeps its contents through an outage. So a replica can get a request for a shard that it no longer runs,
/// which it should refuse.
#[derive(Debug, Clone)]
pub struct ShardOwners {
    path: String,
    locks: TreeCache,
}

/// The changes of [`ShardOwners`]. A slow reader skips some, but gets the latest owner of each shard.
#[derive(Debug)]
pub struct OwnerChanges {
    owners: ShardOwners,
    events: CacheEvents,
    reported: BTreeMap<String, String>,
}

/// The replicas of earlier releases do not store their IDs.
pub(super) fn replica_id(data: &[u8]) -> Option<String> {
    (!data.is_empty()).then(|| String::from_utf8_lossy(data).into_owned())
}

impl ShardOwners {
    pub(super) async fn start(client: &Client, path: &str) -> Result<Self> {
        Ok(ShardOwners {
            path: path.to_owned(),
            locks: TreeCache::start(client, &format!("{path}/locks")).await?,
        })
    }

    /// The ID of the replica that runs this shard.
    pub fn get(&self, shard: &str) -> Option<String> {
        let (lock, nodes) = (item_lock(&self.path, shard), self.locks.snapshot());
        let names = nodes.children(&lock.dir).map(|node| name(&node.path).to_owned()).collect();
        let holder = lock.layout.contenders(lock.kind, &lock.dir, names).ok()?.into_iter().next()?;
        replica_id(&nodes.get(&lock.path(&holder.name))?.data)
    }

    /// The shards that have an owner, with its ID.
    pub fn all(&self) -> BTreeMap<String, String> {
        let nodes = self.locks.snapshot();
        let shards = nodes.children(self.locks.path()).map(|node| name(&node.path));
        shards.filter_map(|shard| Some((shard.to_owned(), self.get(shard)?))).collect()
    }

    /// Subscribes to the changes, starting with the present owners.
    pub fn changes(&self) -> OwnerChanges {
        OwnerChanges { owners: self.clone(), events: self.locks.events(), reported: BTreeMap::new() }
    }
}

impl OwnerChanges {
    /// Waits for the next shard whose owner has changed. Returns `None` once the client has ended. Cancel safe.
    pub async fn next(&mut self) -> Option<(String, Option<String>)> {
        loop {
            let (CacheEvent::Added(node) | CacheEvent::Removed(node)) = self.events.next().await? else {
                continue;
            };
            let Some(shard) =
                node.path.strip_prefix(self.owners.locks.path()).and_then(|path| path.split('/').nth(1))
            else {
                continue;
            };
            let owner = self.owners.get(shard);
            if self.reported.get(shard) != owner.as_ref() {
                self.reported.remove(shard);
                self.reported.extend(owner.clone().map(|owner| (shard.to_owned(), owner)));
                return Some((shard.to_owned(), owner));
            }
        }
    }
}
