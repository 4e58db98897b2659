//! Tracks the held nodes for which the lease must be renewed.

use std::collections::BTreeMap;
use std::sync::Arc;

use zk_proto::SessionId;

/// The live [`LeaseHold`](crate::LeaseHold)s of a client.
#[derive(Debug, Default)]
pub(crate) struct Holds {
    entries: BTreeMap<u64, Hold>,
    last_id: u64,
}

#[derive(Debug)]
struct Hold {
    session: SessionId,
    path: Arc<str>,
}

impl Holds {
    pub(super) fn add(&mut self, path: Arc<str>, session: SessionId) -> u64 {
        self.last_id += 1;
        self.entries.insert(self.last_id, Hold { session, path });
        self.last_id
    }

    pub(super) fn remove(&mut self, id: u64) {
        self.entries.remove(&id);
    }

    pub(super) fn remove_session(&mut self, session: SessionId) {
        self.entries.retain(|_, hold| hold.session != session);
    }

    pub(super) fn clear(&mut self) {
        self.entries.clear();
    }

    pub(super) fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// A node held by `session`, for the renewal write to check.
    pub(super) fn any_path(&self, session: SessionId) -> Option<&Arc<str>> {
        self.entries.values().find(|hold| hold.session == session).map(|hold| &hold.path)
    }
}
