//! The typed local copy of one node.

use std::sync::Arc;

use tokio::sync::watch;
use zk_client::{Client, Node, Stat};

use crate::cache::NodeCache;
use crate::codec::Codec;
use crate::error::Result;
use crate::internal::event_stream::{EventSource, EventStream, event_stream};
use crate::internal::task::AbortOnDrop;

/// A value with the version and zxid of its write.
#[derive(Debug, PartialEq, Eq)]
pub struct Versioned<T> {
    /// The value.
    pub value: Arc<T>,
    /// The node's version. Counts writes from 0, wraps around, and starts again when the node is deleted and
    /// created: to tell which of two values is newer, compare `mzxid`.
    pub version: i32,
    /// Transaction that wrote the value; 0 if it does not come from a server.
    pub mzxid: i64,
}

impl<T> Clone for Versioned<T> {
    fn clone(&self) -> Self {
        Versioned { value: self.value.clone(), version: self.version, mzxid: self.mzxid }
    }
}

impl<T> Versioned<T> {
    pub(crate) fn new(value: T, stat: &Stat) -> Self {
        Versioned { value: Arc::new(value), version: stat.version, mzxid: stat.mzxid }
    }
}

/// A change of a value.
#[derive(Debug, Clone, PartialEq)]
#[non_exhaustive]
pub enum ValueEvent<T> {
    /// There is a new value.
    Changed(Versioned<T>),
    /// The node's data cannot be decoded. The last valid value is retained.
    Invalid {
        /// The codec's error.
        error: Arc<str>,
        /// The node's version.
        version: i32,
        /// Transaction that wrote the data.
        mzxid: i64,
    },
    /// The node was deleted. The last value stays, unless there is a default.
    Removed,
}

/// What is known of the node.
#[derive(Debug)]
struct Known<T> {
    /// The last good value.
    current: Option<Versioned<T>>,
    latest: Latest,
}

#[derive(Debug, Clone, PartialEq)]
enum Latest {
    /// Nothing was read yet.
    Unread,
    Absent,
    /// `mtime` distinguishes writes whose zxids coincide after a history reset.
    Good {
        mzxid: i64,
        mtime: i64,
    },
    Bad {
        error: Arc<str>,
        version: i32,
        mzxid: i64,
        mtime: i64,
    },
}

impl<T> Clone for Known<T> {
    fn clone(&self) -> Self {
        Known { current: self.current.clone(), latest: self.latest.clone() }
    }
}

/// Keeps the last good value of a node.
#[derive(Debug)]
pub(crate) struct View<T> {
    cache: NodeCache,
    known: watch::Receiver<Known<T>>,
    _task: Arc<AbortOnDrop>,
}

impl<T> Clone for View<T> {
    fn clone(&self) -> Self {
        View { cache: self.cache.clone(), known: self.known.clone(), _task: self._task.clone() }
    }
}

impl<T: Send + Sync + 'static> View<T> {
    /// Starts to follow the node. `first` is shown until something was read; `default` while there is no node.
    pub fn spawn(
        client: &Client,
        path: &str,
        codec: Arc<dyn Codec<T>>,
        first: Option<Arc<T>>,
        default: Option<Arc<T>>,
    ) -> Self {
        let mut cache = NodeCache::builder(client, path).spawn();
        let local = |value| Versioned { value, version: -1, mzxid: 0 };
        let current = first.or(default.clone()).map(local);
        let (publish, known) = watch::channel(Known { current, latest: Latest::Unread });
        let view = cache.clone();
        let task = async move {
            if cache.loaded().await.is_err() {
                return;
            }
            loop {
                let node = cache.current();
                publish.send_if_modified(|known| known.take(node.as_deref(), &*codec, default.as_ref()));
                if cache.changed().await.is_err() {
                    return;
                }
            }
        };
        let task = Arc::new(AbortOnDrop(tokio::spawn(task).abort_handle()));
        View { cache: view, known, _task: task }
    }

    /// Waits until the node was read once.
    pub async fn loaded(&self) -> Result<()> {
        let mut known = self.known.clone();
        // The result holds a lock, which must be released before the next await.
        let ended = known.wait_for(|known| known.latest != Latest::Unread).await.is_err();
        if ended { self.cache.loaded().await } else { Ok(()) } // Returns the cache's error.
    }

    /// The last good value.
    pub fn current(&self) -> Option<Versioned<T>> {
        self.known.borrow().current.clone()
    }

    /// Waits until there is a value for which `wanted` holds.
    pub async fn wait_for(&self, mut wanted: impl FnMut(&Versioned<T>) -> bool) -> Result<Versioned<T>> {
        let mut known = self.known.clone();
        loop {
            if let Some(current) = self.current().filter(|current| wanted(current)) {
                return Ok(current);
            }
            if known.changed().await.is_err() {
                self.cache.loaded().await?;
                return Err(self.cache.error().unwrap_or(zk_client::Error::Closed).into());
            }
        }
    }

    pub fn is_current(&self) -> bool {
        self.cache.is_current()
    }

    pub fn events(&self) -> ValueEvents<T> {
        let mut known = self.known.clone();
        known.mark_changed();
        ValueEvents(EventStream::new(ValueReader { known, last: Latest::Unread, _task: self._task.clone() }))
    }
}

impl<T: 'static> Known<T> {
    /// Applies a read of the node, and returns whether anything changed.
    fn take(&mut self, node: Option<&Node>, codec: &dyn Codec<T>, default: Option<&Arc<T>>) -> bool {
        let Some(node) = node else {
            if let Some(default) = default {
                self.current = Some(Versioned { value: default.clone(), version: -1, mzxid: 0 });
            }
            return std::mem::replace(&mut self.latest, Latest::Absent) != Latest::Absent;
        };
        let Stat { mzxid, mtime, version, .. } = node.stat;
        if let Latest::Good { mzxid: z, mtime: t } | Latest::Bad { mzxid: z, mtime: t, .. } = self.latest
            && (z, t) == (mzxid, mtime)
        {
            return false;
        }
        match codec.decode(&node.data) {
            Ok(value) => {
                self.current = Some(Versioned::new(value, &node.stat));
                self.latest = Latest::Good { mzxid, mtime };
            }
            Err(error) => {
                tracing::warn!(path = %node.path, version, %error, "failed to decode a value; retaining the last valid one");
                self.latest = Latest::Bad { error: error.to_string().into(), version, mzxid, mtime };
            }
        }
        true
    }
}

/// A value's changes, in order, starting with the current value. A slow consumer skips intermediate values but always sees the latest.
#[derive(Debug)]
pub struct ValueEvents<T>(EventStream<ValueEvent<T>>);

event_stream!(ValueEvents<T>, ValueEvent<T>);

struct ValueReader<T> {
    known: watch::Receiver<Known<T>>,
    last: Latest,
    _task: Arc<AbortOnDrop>,
}

impl<T: Send + Sync + 'static> EventSource for ValueReader<T> {
    type Event = ValueEvent<T>;

    async fn next(&mut self) -> Option<ValueEvent<T>> {
        loop {
            let ended = self.known.changed().await.is_err();
            let known = self.known.borrow_and_update().clone();
            if known.latest != self.last {
                let first = std::mem::replace(&mut self.last, known.latest.clone()) == Latest::Unread;
                match (known.latest, known.current) {
                    (Latest::Good { .. }, Some(value)) => return Some(ValueEvent::Changed(value)),
                    (Latest::Bad { error, version, mzxid, .. }, _) => {
                        return Some(ValueEvent::Invalid { error, version, mzxid });
                    }
                    (Latest::Absent, _) if !first => return Some(ValueEvent::Removed),
                    _ => {}
                }
            }
            if ended {
                return None;
            }
        }
    }
}
