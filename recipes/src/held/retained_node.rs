//! Work that keeps its holder's node after a loss.

use std::sync::Weak;

use zk_client::Client;

/// Counts the work under a node.
pub(crate) trait Retained: Send + Sync {
    fn let_go(&self);
    fn client(&self) -> &Client;
}

/// Keeps successors waiting while a holder stops its work. See [`Held::retain_node`](crate::Held::retain_node).
#[derive(Debug, Default)]
#[must_use = "the node is retained only until this is dropped"]
pub struct RetainedNode(Vec<Weak<dyn Retained>>);

impl RetainedNode {
    pub(crate) fn new(node: Weak<dyn Retained>) -> Self {
        RetainedNode(vec![node])
    }

    /// Also keeps the session from being closed, which would delete the node.
    pub(crate) fn for_thread(self) -> impl Send {
        let nodes = self.0.iter().filter_map(Weak::upgrade);
        let sessions: Vec<_> = nodes.map(|node| node.client().outlive_runtime()).collect();
        // The deletions are queued before a close goes on.
        (self, sessions)
    }

    pub(crate) fn all(parts: impl IntoIterator<Item = RetainedNode>) -> Self {
        RetainedNode(parts.into_iter().flat_map(|mut part| std::mem::take(&mut part.0)).collect())
    }
}

impl Drop for RetainedNode {
    fn drop(&mut self) {
        for retention in self.0.iter().filter_map(Weak::upgrade) {
            retention.let_go();
        }
    }
}
