//! Postpones the deletion of a holder's node until its work has ended.

use std::sync::Arc;

use tokio::sync::watch;
use zk_client::Client;

use crate::held::{Retained, RetainedNode};
use crate::internal::owned_node::{Deletion, OwnedNode};

/// One of [`OwnedNode`]'s ways to delete it.
pub(crate) type Delete = fn(&OwnedNode) -> Deletion;

/// The work that runs under one node.
#[derive(Debug)]
pub(crate) struct Retention {
    node: Arc<OwnedNode>,
    state: watch::Sender<State>,
}

#[derive(Debug, Default)]
struct State {
    workers: usize,
    /// It keeps the retention alive, because the guard may be dropped before the work.
    postponed: Option<(Delete, Arc<Retention>)>,
}

impl Retention {
    pub fn new(node: Arc<OwnedNode>) -> Arc<Self> {
        Arc::new(Retention { node, state: watch::Sender::default() })
    }

    pub fn retain(self: &Arc<Self>) -> RetainedNode {
        self.state.send_modify(|state| state.workers += 1);
        RetainedNode::new(Arc::<Self>::downgrade(self))
    }

    /// Deletes the node as soon as nothing retains it, in the way that was first asked for. Returns the deletion if it has begun.
    pub fn delete(self: &Arc<Self>, delete: Delete) -> Option<Deletion> {
        self.update(|state| _ = state.postponed.get_or_insert((delete, self.clone())))
    }

    /// Resolves when nothing retains the node. It does not keep the session open.
    pub fn work_ended(&self) -> impl Future<Output = ()> + Send + use<> {
        let mut state = self.state.subscribe();
        async move { drop(state.wait_for(|state| state.workers == 0).await) }
    }

    fn update(&self, change: impl FnOnce(&mut State)) -> Option<Deletion> {
        let mut deletion = None;
        self.state.send_modify(|state| {
            change(state);
            let due = state.postponed.take_if(|_| state.workers == 0);
            deletion = due.map(|(delete, _)| delete(&self.node));
        });
        deletion
    }
}

impl Retained for Retention {
    fn let_go(&self) {
        drop(self.update(|state| state.workers -= 1));
    }

    fn client(&self) -> &Client {
        &self.node.client
    }
}
