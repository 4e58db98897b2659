//! Detects that a leader's history is unrelated to the one that a member started with.
//!
//! This happens when empty servers form a quorum before the only server with data joins. Zxids cannot reveal it,
//! because the new ensemble's are higher. Clients can delete all sampled nodes too, so a leader that proves the relation
//! is believed.

use zk_proto::Zxid;

use crate::engine::tree::{ROOT, Tree};
use crate::model::format::Epoch;

/// Maximum number of nodes remembered.
const SAMPLES_MAX: usize = 1024;

/// A fingerprint of a history.
#[derive(Debug, Default)]
pub(super) struct Lineage {
    /// A standalone server wrote the history, so all of it was acknowledged and no other server need have it.
    standalone: bool,
    /// Name, czxid and ctime of persistent top-level nodes.
    samples: Vec<(String, i64, i64)>,
}

impl Lineage {
    pub(super) fn of(tree: &Tree, current: Epoch) -> Self {
        let samples = tree.children(ROOT).filter_map(|node| {
            let stat = tree.node_stat(node);
            (stat.czxid > 0 && stat.ephemeral_owner == 0)
                .then(|| (tree.name(node).to_owned(), stat.czxid, stat.ctime))
        });
        let standalone = current == Epoch(0) && tree.last_zxid() > Zxid::ZERO;
        Lineage { standalone, samples: samples.take(SAMPLES_MAX).collect() }
    }

    /// Whether truncating after `target` may erase the only copy of the data.
    pub(super) fn is_lost_by_truncation(&self, target: Zxid) -> bool {
        self.is_lost_unless(|&(_, czxid, _)| czxid <= target.0)
    }

    /// Whether installing `tree` may erase the only copy of the data.
    pub(super) fn is_lost_by_installing(&self, tree: &Tree) -> bool {
        self.is_lost_unless(|(name, czxid, ctime)| {
            let stat = tree.child(ROOT, name).map(|node| tree.node_stat(node));
            stat.is_some_and(|stat| (stat.czxid, stat.ctime) == (*czxid, *ctime))
        })
    }

    fn is_lost_unless(&self, survives: impl Fn(&(String, i64, i64)) -> bool) -> bool {
        self.standalone || !self.samples.is_empty() && !self.samples.iter().any(survives)
    }
}
