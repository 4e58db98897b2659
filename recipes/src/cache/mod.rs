//! Caches of a node, its children or its subtree, which share one implementation.
//!
//! On servers since 3.6 a cache sets one persistent watch before its first read; on older ones it sets a
//! watch per node and directory. After a reconnect or a session change it reloads everything.

mod events;
mod nodes;
mod snapshot;
mod sync;
mod task;

use std::sync::Arc;

use tokio::sync::watch;
use zk_client::{Client, Error, Node};

pub(crate) use events::CacheReader;
pub use events::{CacheEvent, CacheEvents};
pub use snapshot::Snapshot;

use crate::error::Result;
use crate::internal::event_stream::EventStream;
use crate::internal::paths::child;
use crate::internal::task::AbortOnDrop;
use nodes::Nodes;
use task::Task;

/// Default limit on concurrent reads.
const READS_MAX: usize = 256;

/// What a cache's task publishes.
#[derive(Debug, Clone, Default)]
struct State {
    nodes: Nodes,
    /// The number of completed full loads.
    passes: u64,
    /// Disconnected, or reloading after a reconnect.
    suspended: bool,
    /// Why the cache has ended.
    ended: Option<Error>,
}

/// Aborts the cache's task when the last handle and stream are dropped.
#[derive(Debug)]
struct Owner {
    _task: AbortOnDrop,
    stop: watch::Sender<bool>,
}

/// The state common to all cache types.
#[derive(Debug, Clone)]
struct Handle {
    root: Arc<str>,
    owner: Arc<Owner>,
    state: watch::Receiver<State>,
}

impl Handle {
    fn snapshot(&self) -> Snapshot {
        Snapshot::new(self.state.borrow().nodes.clone())
    }

    fn get(&self, path: &str) -> Option<Arc<Node>> {
        self.state.borrow().nodes.get(path).cloned()
    }

    async fn loaded(&self) -> Result<()> {
        let mut state = self.state.clone();
        match state.wait_for(|state| state.passes > 0 || state.ended.is_some()).await {
            Ok(state) if state.passes > 0 => Ok(()),
            Ok(state) => Err(state.ended.clone().unwrap_or(Error::Closed).into()),
            Err(_) => Err(Error::Closed.into()),
        }
    }

    fn is_current(&self) -> bool {
        let state = self.state.borrow();
        state.passes > 0 && !state.suspended && state.ended.is_none()
    }

    async fn close(mut self) {
        self.owner.stop.send_replace(true);
        while self.state.changed().await.is_ok() {}
    }
}

/// Options of a cache.
#[derive(Debug, Clone)]
#[must_use = "call start"]
pub struct CacheBuilder<C> {
    client: Client,
    root: String,
    levels: usize,
    with_root: bool,
    max_reads: usize,
    one_shots: bool,
    kind: fn(Handle) -> C,
}

impl<C> CacheBuilder<C> {
    fn new(client: &Client, root: &str, levels: usize, with_root: bool, kind: fn(Handle) -> C) -> Self {
        CacheBuilder {
            client: client.clone(),
            root: root.to_owned(),
            levels,
            with_root,
            max_reads: READS_MAX,
            one_shots: false,
            kind,
        }
    }

    /// Sets the maximum number of concurrent reads (at least 1). Default: 256.
    pub fn max_reads(mut self, reads: usize) -> Self {
        self.max_reads = reads.max(1);
        self
    }

    /// Uses one-shot watches even if the server supports persistent ones.
    pub fn one_shot_watches(mut self) -> Self {
        self.one_shots = true;
        self
    }

    /// Starts the cache and waits for the initial load, for as long as it takes to reach a server. Fails if
    /// the client terminates or on a permanent error, such as an oversized reply. Cancel safe.
    pub async fn start(self) -> Result<C> {
        let kind = self.kind;
        let handle = self.run();
        handle.loaded().await?;
        Ok(kind(handle))
    }

    /// Starts the cache without waiting for anything. Must be called within a tokio runtime.
    pub fn spawn(self) -> C {
        let kind = self.kind;
        kind(self.run())
    }

    fn run(self) -> Handle {
        let root: Arc<str> = self.root.into();
        let (publish, state) = watch::channel(State::default());
        let (stop, stopped) = watch::channel(false);
        let task = Task {
            client: self.client,
            root: root.clone(),
            levels: self.levels,
            with_root: self.with_root,
            max_reads: self.max_reads,
            one_shots: self.one_shots,
            publish,
        };
        let _task = AbortOnDrop(tokio::spawn(task.run(stopped)).abort_handle());
        Handle { root, owner: Arc::new(Owner { _task, stop }), state }
    }
}

/// Implements the methods common to all cache types.
macro_rules! cache_methods {
    ($kind:ident, $levels:expr, $with_root:expr) => {
        impl $kind {
            /// Starts the cache and waits for the initial load, for as long as it takes to reach a server.
            /// Fails if the client terminates or on a permanent error, such as an oversized reply. Cancel
            /// safe.
            pub async fn start(client: &Client, path: &str) -> Result<Self> {
                Self::builder(client, path).start().await
            }

            /// Returns a builder for setting options.
            pub fn builder(client: &Client, path: &str) -> CacheBuilder<Self> {
                CacheBuilder::new(client, path, $levels, $with_root, |handle| $kind { handle })
            }

            /// The watched node, which need not exist.
            pub fn path(&self) -> &str {
                &self.handle.root
            }

            /// Waits for the initial load. Cancel safe.
            pub async fn loaded(&self) -> Result<()> {
                self.handle.loaded().await
            }

            /// Whether the cache is connected and has completed a load on this connection.
            pub fn is_current(&self) -> bool {
                self.handle.is_current()
            }

            /// The error that stopped the cache, if it has stopped. A stopped cache retains its last contents.
            pub fn error(&self) -> Option<Error> {
                self.handle.state.borrow().ended.clone()
            }

            /// Subscribes to changes, starting with the current contents.
            pub fn events(&self) -> CacheEvents {
                CacheEvents(EventStream::new(CacheReader::new(&self.handle)))
            }

            /// Stops the cache, also for its clones and streams, and waits until it has stopped. (Dropping
            /// them all does the same in the background.)
            pub async fn close(self) {
                self.handle.close().await;
            }
        }
    };
}

/// A cache of a node and all its descendants.
///
/// ```no_run
/// # async fn example(zk: &zk_client::Client) -> Result<(), zk_recipes::RecipeError> {
/// use zk_recipes::{CacheEvent, TreeCache};
///
/// let cache = TreeCache::start(zk, "/services").await?;
/// for node in cache.snapshot().children("/services") {
///     println!("{}: {} bytes", node.path, node.data.len());
/// }
/// let mut events = cache.events();
/// while let Some(event) = events.next().await {
///     match event {
///         CacheEvent::Added(node) => println!("+ {}", node.path),
///         CacheEvent::Changed { new, .. } => println!("~ {} {:?}", new.path, new.data),
///         CacheEvent::Removed(node) => println!("- {}", node.path),
///         _ => {}
///     }
/// }
/// # Ok(())
/// # }
/// ```
///
/// The root may be missing, or be deleted and recreated. Nodes without read permission are skipped and
/// retried every minute. A `Stat` dates from the last read of the node's data, so its child counters may be
/// stale. A permanent [error](Self::error) stops the cache. Clones are cheap; the cache stops when the last
/// clone and event stream are dropped.
#[derive(Debug, Clone)]
pub struct TreeCache {
    handle: Handle,
}

cache_methods!(TreeCache, usize::MAX, true);

impl TreeCache {
    /// Returns the current contents without copying them.
    pub fn snapshot(&self) -> Snapshot {
        self.handle.snapshot()
    }

    /// One node of the tree.
    pub fn get(&self, path: &str) -> Option<Arc<Node>> {
        self.handle.get(path)
    }
}

/// A cache of a node's direct children.
///
/// Otherwise like [`TreeCache`]. With a persistent watch, changes to deeper descendants cost events but no
/// reads.
///
/// ```no_run
/// # async fn example(zk: &zk_client::Client) -> Result<(), zk_recipes::RecipeError> {
/// let workers = zk_recipes::ChildrenCache::start(zk, "/workers").await?;
/// println!("{} workers; w1: {:?}", workers.snapshot().len(), workers.get("w1"));
/// # Ok(())
/// # }
/// ```
#[derive(Debug, Clone)]
pub struct ChildrenCache {
    handle: Handle,
}

cache_methods!(ChildrenCache, 1, false);

impl ChildrenCache {
    /// Returns the current contents without copying them.
    pub fn snapshot(&self) -> Snapshot {
        self.handle.snapshot()
    }

    /// The child of that name.
    pub fn get(&self, name: &str) -> Option<Arc<Node>> {
        self.handle.get(&child(&self.handle.root, name))
    }
}

/// A cache of a single node.
///
/// ```no_run
/// # async fn example(zk: &zk_client::Client) -> Result<(), zk_recipes::RecipeError> {
/// let mut limits = zk_recipes::NodeCache::start(zk, "/limits").await?;
/// loop {
///     println!("{:?}", limits.current().map(|node| node.data.clone()));
///     limits.changed().await?;
/// }
/// # }
/// ```
#[derive(Debug, Clone)]
pub struct NodeCache {
    handle: Handle,
}

cache_methods!(NodeCache, 0, true);

impl NodeCache {
    /// The node as it is known now; `None` if it does not exist, or while the cache is not
    /// [loaded](NodeCache::loaded).
    pub fn current(&self) -> Option<Arc<Node>> {
        self.handle.get(&self.handle.root)
    }

    /// Waits until [`current`](NodeCache::current) may have changed since the last call. Fails if the cache
    /// has stopped. Cancel safe.
    pub async fn changed(&mut self) -> Result<()> {
        let changed = self.handle.state.changed().await;
        changed.map_err(|_| self.error().unwrap_or(Error::Closed))?;
        Ok(())
    }
}

impl ChildrenCache {
    pub(crate) fn reader(&self) -> CacheReader {
        CacheReader::new(&self.handle)
    }
}
