//! A drop guard for the node of a waiting contender.

use std::ops::Deref;
use std::sync::{Arc, Mutex, PoisonError};

use tokio::time::Instant;
use zk_client::Client;

use crate::internal::own_node_watch::OwnNodeWatch;
use crate::internal::owned_node::{OwnedNode, ReleaseMode};

/// Our node in a wait queue. Dropping it deletes the node in the background.
#[derive(Debug)]
pub(crate) struct Contender {
    node: Arc<OwnedNode>,
    armed: bool,
    /// When the wait began.
    since: Instant,
    /// The watch on our node, if one was set while waiting.
    own: Mutex<OwnNodeWatch>,
}

impl Contender {
    /// Takes ownership of a node, which may not exist yet.
    pub fn new(node: OwnedNode) -> Self {
        Contender { node: Arc::new(node), armed: true, since: Instant::now(), own: Mutex::default() }
    }

    /// Takes ownership of an existing, uniquely named ephemeral node. `client` must be pinned to its session.
    pub fn adopt(client: &Client, path: String, czxid: i64) -> Self {
        let name = path.rsplit('/').next().unwrap_or_default().to_owned();
        Contender::new(OwnedNode {
            client: client.clone(),
            path,
            name,
            czxid: Some(czxid),
            exit: ReleaseMode::Delete,
            companion: None,
        })
    }

    /// Like [`adopt`](Contender::adopt), for a node that is about to be created.
    pub fn expect(client: &Client, path: String) -> Self {
        let (client, name) = (client.clone(), path.rsplit('/').next().unwrap_or_default().to_owned());
        Contender::new(OwnedNode {
            client,
            path,
            name,
            czxid: None,
            exit: ReleaseMode::Delete,
            companion: None,
        })
    }

    /// Like [`adopt`](Contender::adopt), for a persistent node.
    pub fn adopt_durable(client: &Client, path: String, czxid: i64) -> Self {
        Self::adopt(client, path, czxid).with_release_mode(ReleaseMode::DeletePersistent)
    }

    /// Transfers the responsibility for deleting the node to the caller.
    pub fn disarm(mut self) -> Arc<OwnedNode> {
        self.armed = false;
        self.node.clone()
    }

    /// Disables deletion on drop.
    pub fn without_cleanup(mut self) -> Self {
        self.armed = false;
        self
    }

    /// Sets the start of the wait, for metrics.
    pub fn waiting_since(mut self, since: Instant) -> Self {
        self.since = since;
        self
    }

    /// When the wait began.
    pub fn since(&self) -> Instant {
        self.since
    }

    /// Hands over the watch on our node.
    pub fn take_watch(&self) -> OwnNodeWatch {
        std::mem::take(&mut *self.own.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// Stores the watch on our node for the holder to reuse.
    pub fn store_watch(&self, own: OwnNodeWatch) {
        *self.own.lock().unwrap_or_else(PoisonError::into_inner) = own;
    }

    /// Changes how the node is released.
    pub fn with_release_mode(self, exit: ReleaseMode) -> Self {
        let since = self.since;
        let node = self.disarm();
        Contender::new(OwnedNode { exit, ..OwnedNode::clone(&node) }).waiting_since(since)
    }
}

impl Deref for Contender {
    type Target = OwnedNode;

    fn deref(&self) -> &OwnedNode {
        &self.node
    }
}

impl Drop for Contender {
    fn drop(&mut self) {
        if self.armed {
            drop(self.node.leave());
        }
    }
}
