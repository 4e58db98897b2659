//! The instances of a service, kept up to date.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures::FutureExt;
use tokio::sync::watch;
use zk_client::{Client, Error, Node};

use super::Instance;
use super::balance::{Call, Candidates, DEFAULT_WEIGHT, Load, next_list_id};
use crate::cache::{CacheEvent, CacheEvents, ChildrenCache};
use crate::error::Result;

/// The instances of a service, kept up to date. Cheap to clone; stops with its last clone.
///
/// While the client is disconnected, it serves the last known list.
#[derive(Debug, Clone)]
pub struct ServiceCache {
    cache: ChildrenCache,
    instances: watch::Receiver<Arc<Instances>>,
}

/// A snapshot of the instances of a service, sorted by node name.
#[derive(Debug)]
pub struct Instances {
    id: u64,
    /// Nodes whose data cannot be read as an instance.
    unreadable: Vec<String>,
    list: Vec<Arc<TrackedInstance>>,
}

/// An instance and its call statistics.
#[derive(Debug)]
pub(super) struct TrackedInstance {
    pub instance: Instance,
    /// The node name, which unlike the ID is unique.
    pub key: String,
    pub load: Arc<Load>,
}

impl Instances {
    fn new(nodes: &BTreeMap<String, Option<Arc<TrackedInstance>>>) -> Self {
        Instances {
            id: next_list_id(),
            unreadable: nodes
                .iter()
                .filter(|(_, tracked)| tracked.is_none())
                .map(|(path, _)| path.clone())
                .collect(),
            list: nodes.values().flatten().cloned().collect(),
        }
    }

    /// The instances.
    pub fn iter(&self) -> impl Iterator<Item = &Instance> {
        self.list.iter().map(|tracked| &tracked.instance)
    }

    /// The instance of that id.
    pub fn get(&self, id: &str) -> Option<&Instance> {
        self.iter().find(|instance| instance.id == id)
    }

    /// Paths of the nodes whose data is not a valid instance.
    pub fn unreadable(&self) -> &[String] {
        &self.unreadable
    }

    pub(super) fn tracked(&self, at: usize) -> Option<&Arc<TrackedInstance>> {
        self.list.get(at)
    }
}

impl Candidates for Instances {
    fn id(&self) -> u64 {
        self.id
    }

    fn len(&self) -> usize {
        self.list.len()
    }

    fn address(&self, at: usize) -> &str {
        &self.list[at].key
    }

    fn weight(&self, _: usize, _: &Call<'_>) -> u32 {
        DEFAULT_WEIGHT
    }

    fn has_equal_weights(&self) -> bool {
        true
    }

    fn load(&self, at: usize) -> &Load {
        &self.list[at].load
    }
}

impl ServiceCache {
    pub(super) async fn start(client: &Client, dir: &str) -> Result<Self> {
        let cache = ChildrenCache::builder(client, dir).start().await?;
        let (publish, mut instances) = watch::channel(Arc::new(Instances::new(&BTreeMap::new())));
        tokio::spawn(follow(cache.events(), publish));
        // The first list contains the whole initial read.
        instances.changed().await.map_err(|_| Error::Closed)?;
        Ok(ServiceCache { cache, instances })
    }

    /// The current instances.
    pub fn instances(&self) -> Arc<Instances> {
        self.instances.borrow().clone()
    }

    /// Waits for a list that this clone has not seen. May skip intermediate lists, but never the latest. Fails when
    /// the client is closed. Cancel safe.
    pub async fn changed(&mut self) -> Result<Arc<Instances>> {
        self.instances.changed().await.map_err(|_| Error::Closed)?;
        Ok(self.instances.borrow_and_update().clone())
    }

    /// Whether the cache is connected and up to date.
    pub fn is_current(&self) -> bool {
        self.cache.is_current()
    }

    /// Stops the cache for all clones and waits for it. The cache stops even if the future is dropped.
    pub async fn close(self) {
        self.cache.close().await;
    }
}

/// Turns cache events into lists until the last receiver is dropped.
async fn follow(mut events: CacheEvents, publish: watch::Sender<Arc<Instances>>) {
    let mut nodes: BTreeMap<String, Option<Arc<TrackedInstance>>> = BTreeMap::new();
    loop {
        let event = tokio::select! {
            event = events.next() => event,
            () = publish.closed() => return,
        };
        let Some(event) = event else { return };
        let mut changed = apply(&mut nodes, event);
        // Coalesce the pending events into one list.
        while let Some(Some(event)) = events.next().now_or_never() {
            changed |= apply(&mut nodes, event);
        }
        if changed {
            publish.send_replace(Arc::new(Instances::new(&nodes)));
        }
    }
}

fn apply(nodes: &mut BTreeMap<String, Option<Arc<TrackedInstance>>>, event: CacheEvent) -> bool {
    match event {
        CacheEvent::Added(node) | CacheEvent::Changed { new: node, .. } => {
            let load = nodes
                .get(&node.path)
                .and_then(|tracked| tracked.as_ref().map(|tracked| tracked.load.clone()));
            nodes.insert(node.path.clone(), decode(&node, load.unwrap_or_default()).map(Arc::new));
            true
        }
        CacheEvent::Removed(node) => nodes.remove(&node.path).is_some(),
        CacheEvent::Initialized => true,
        _ => false,
    }
}

fn decode(node: &Node, load: Arc<Load>) -> Option<TrackedInstance> {
    match Instance::decode(&node.data) {
        Ok(instance) => {
            let key = node.path.rsplit('/').next().unwrap_or_default().to_owned();
            Some(TrackedInstance { instance, key, load })
        }
        Err(error) => {
            tracing::warn!(path = %node.path, %error, "discovery: skipping an invalid instance");
            None
        }
    }
}
