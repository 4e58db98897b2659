//! Work that keeps its holder's node after a loss.

use std::fmt;
use std::sync::Weak;

use zk_client::Client;

/// Counts the work under a node.
pub(crate) trait Retained: Send + Sync {
    fn let_go(&self);
    fn client(&self) -> &Client;
}

/// Keeps successors waiting while a holder stops its work. See [`Held::retain_node`](crate::Held::retain_node).
#[derive(Default)]
#[must_use = "the node is retained only until this is dropped"]
pub struct RetainedNode {
    nodes: Vec<Weak<dyn Retained>>,
    /// Dropped last, so that the deletions are queued before a close goes on.
    sessions: Vec<Box<dyn Send + Sync>>,
}

impl fmt::Debug for RetainedNode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RetainedNode").finish_non_exhaustive()
    }
}

impl RetainedNode {
    pub(crate) fn new(node: Weak<dyn Retained>) -> Self {
        RetainedNode { nodes: vec![node], sessions: Vec::new() }
    }

    /// Also keeps the session from being closed, which would delete the node.
    pub(crate) fn with_session(mut self) -> Self {
        let nodes = self.nodes.iter().filter_map(Weak::upgrade);
        self.sessions = nodes.map(|node| Box::new(node.client().outlive_runtime()) as _).collect();
        self
    }

    pub(crate) fn all(parts: impl IntoIterator<Item = RetainedNode>) -> Self {
        let nodes = parts.into_iter().flat_map(|mut part| std::mem::take(&mut part.nodes)).collect();
        RetainedNode { nodes, sessions: Vec::new() }
    }
}

impl Drop for RetainedNode {
    fn drop(&mut self) {
        for retention in self.nodes.iter().filter_map(Weak::upgrade) {
            retention.let_go();
        }
    }
}
