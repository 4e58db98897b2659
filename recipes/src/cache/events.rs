//! Cache events, computed as the difference between the consumer's last snapshot and the current one.

use std::collections::VecDeque;
use std::sync::Arc;

use tokio::sync::watch;
use zk_client::Node;

use super::nodes::Nodes;
use super::{Handle, Owner, State};
use crate::internal::event_stream::{EventSource, EventStream, event_stream};

/// A change of a cache.
#[derive(Debug, Clone, PartialEq)]
#[non_exhaustive]
pub enum CacheEvent {
    /// A node was added. Parents are reported before their children.
    Added(Arc<Node>),
    /// A node has new data.
    Changed {
        /// The node as last reported.
        old: Arc<Node>,
        /// The node now.
        new: Arc<Node>,
    },
    /// A node was removed. Children are reported before their parents. A recreated node is reported as
    /// removed and then added.
    Removed(Arc<Node>),
    /// The initial load is complete.
    Initialized,
    /// The connection is lost. The cache retains its last contents.
    Suspended,
    /// A reload is complete. The preceding events describe what changed.
    Resynced,
}

/// The changes of a cache. Events for each node are in order and never repeated. A slow consumer skips
/// intermediate states but always sees the latest, so no backlog builds up.
///
/// Keeps the cache running.
#[derive(Debug)]
pub struct CacheEvents(pub(super) EventStream<CacheEvent>);

event_stream!(CacheEvents, CacheEvent);

#[derive(Debug)]
pub(crate) struct CacheReader {
    state: watch::Receiver<State>,
    /// The state after all events produced so far.
    seen: Nodes,
    passes: u64,
    suspended: bool,
    ready: VecDeque<CacheEvent>,
    ended: bool,
    _owner: Arc<Owner>,
}

impl EventSource for CacheReader {
    type Event = CacheEvent;

    async fn next(&mut self) -> Option<CacheEvent> {
        loop {
            if let Some(event) = self.ready.pop_front() {
                return Some(event);
            }
            if self.ended {
                return None;
            }
            // Report the last published state even if the cache has stopped.
            self.ended = self.state.changed().await.is_err();
            let state = self.state.borrow_and_update().clone();
            self.take(state);
        }
    }
}

impl CacheReader {
    pub(super) fn new(handle: &Handle) -> Self {
        let mut state = handle.state.clone();
        state.mark_changed();
        CacheReader {
            state,
            seen: Nodes::default(),
            passes: 0,
            suspended: false,
            ready: VecDeque::new(),
            ended: false,
            _owner: handle.owner.clone(),
        }
    }

    /// Takes the next event if it is a removal that is already known.
    pub(crate) fn next_removed(&mut self) -> Option<Arc<Node>> {
        let CacheEvent::Removed(node) = self.ready.front()? else { return None };
        let node = node.clone();
        self.ready.pop_front();
        Some(node)
    }

    fn take(&mut self, state: State) {
        if state.suspended && !self.suspended && self.passes > 0 {
            self.ready.push_back(CacheEvent::Suspended);
        }
        self.suspended = state.suspended;
        let changes = self.seen.changes_to(&state.nodes);
        self.ready.extend(changes.removed.into_iter().rev().map(CacheEvent::Removed));
        self.ready.extend(changes.put.into_iter().map(|(old, new)| match old {
            None => CacheEvent::Added(new),
            Some(old) => CacheEvent::Changed { old, new },
        }));
        self.seen = state.nodes;
        if state.passes > self.passes {
            let first = self.passes == 0;
            self.ready.push_back(if first { CacheEvent::Initialized } else { CacheEvent::Resynced });
            self.passes = state.passes;
        }
    }
}
