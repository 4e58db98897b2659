//! Decides whether a leader's history may lose data that this member has. Such a member sets a copy aside first.
//!
//! This happens when empty servers form a quorum before the only server with data joins. Zxids rarely reveal it,
//! because the new ensemble's are higher.

use zk_proto::Zxid;

use crate::engine::tree::{ROOT, SnapshotPin, Tree};
use crate::model::format::Epoch;

/// Maximum number of nodes remembered.
const SAMPLES_MAX: usize = 1024;

/// Why the leader may lack data.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(super) enum Loss {
    #[error("a standalone server wrote this history")]
    Standalone,
    #[error("none of the top-level nodes would survive")]
    Unrelated,
    #[error("the leader's tree lacks committed transactions, or has diverged")]
    Incomplete,
}

/// What a leader does to the history.
#[derive(Clone, Copy)]
pub(super) enum Change<'a> {
    TruncateAfter(Zxid),
    /// `pin` is of `tree`, and carries what the engine has found while it still had the previous tree.
    Install {
        tree: &'a Tree,
        pin: &'a SnapshotPin,
        committed: Zxid,
    },
}

/// A fingerprint of the history that the member started with.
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

    pub(super) fn verdict(&self, change: Change<'_>) -> Option<Loss> {
        match change {
            // The store refuses to truncate committed transactions.
            Change::TruncateAfter(target) => self.lost_unless(|&(_, czxid, _)| czxid <= target.0),
            Change::Install { pin, committed, .. } if pin.is_incomplete() || pin.zxid < committed => {
                Some(Loss::Incomplete)
            }
            // Clients can delete all sampled nodes too, so a leader that proves the relation is believed.
            Change::Install { pin, .. } if pin.is_related() => None,
            Change::Install { tree, .. } => self.lost_unless(|(name, czxid, ctime)| {
                let stat = tree.child(ROOT, name).map(|node| tree.node_stat(node));
                stat.is_some_and(|stat| (stat.czxid, stat.ctime) == (*czxid, *ctime))
            }),
        }
    }

    fn lost_unless(&self, survives: impl Fn(&(String, i64, i64)) -> bool) -> Option<Loss> {
        let is_unrelated = !self.samples.is_empty() && !self.samples.iter().any(survives);
        self.standalone.then_some(Loss::Standalone).or(is_unrelated.then_some(Loss::Unrelated))
    }
}
