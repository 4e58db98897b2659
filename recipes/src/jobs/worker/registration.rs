//! A worker's ephemeral node.

use std::sync::Arc;

use zk_client::Client;

use crate::jobs::format::worker::WorkerCondition;
use crate::jobs::store::{ASSIGN, Store, WORKERS};

/// Deletes the node when dropped. The threads of blocking handlers share it, so that their jobs and keys go to no other worker
/// while they run.
#[derive(Debug)]
pub(crate) struct Presence {
    client: Client,
    path: String,
}

impl Presence {
    /// Also keeps the session from being closed, which would delete the node.
    pub fn for_thread(self: Arc<Self>) -> impl Send {
        let session = self.client.outlive_runtime();
        // The deletion is queued before a close goes on.
        (self, session)
    }
}

impl Drop for Presence {
    fn drop(&mut self) {
        drop(self.client.delete(&self.path).in_background());
    }
}

pub(crate) struct Registration {
    /// Pinned to the worker's session.
    pub store: Store,
    pub worker: String,
    pub presence: Arc<Presence>,
    /// The data of the node that says that the worker drains.
    pub draining: Vec<u8>,
    /// Dropping it now means that the application has dropped the worker.
    pub is_working: bool,
}

impl Registration {
    pub fn new(store: Store, worker: String, draining: Vec<u8>) -> Self {
        let presence =
            Arc::new(Presence { client: store.client.clone(), path: store.path(&[WORKERS, &worker]) });
        Registration { store, worker, presence, draining, is_working: false }
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        let client = &self.store.client;
        if self.is_working && !std::thread::panicking() {
            let condition = WorkerCondition { stopped: true, ..WorkerCondition::default() };
            drop(client.set(&self.store.path(&[ASSIGN, &self.worker]), condition.encode()).send());
        }
        if Arc::strong_count(&self.presence) > 1 {
            drop(client.set(&self.presence.path, std::mem::take(&mut self.draining)).send());
        }
    }
}
