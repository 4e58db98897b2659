//! Keeps a learner that cannot hold the ensemble's data away from the leader, before it is killed or its disk is full.
//!
//! It stays in an election for `initLimit`, and ignores the established leader meanwhile. Then it asks for a snapshot,
//! because the tree may have shrunk, and because a snapshot can replace a history that takes the space.

use super::{Member, MemberShell, Now, Phase};
use crate::engine::zab::PeerState;
use crate::engine::zab::learner::{Output, Reason};

/// What a tree may grow by in exhausted memory. A server that starts that way can then still serve locks.
const TOLERATED_BYTES: u64 = 1 << 20;

#[derive(Debug, Default)]
pub(super) struct Aside {
    /// The end of the wait, in ms.
    until_ms: Option<u64>,
    /// This server has stepped aside, and has not synchronized since.
    pub(super) wants_snapshot: bool,
    /// While the memory is exhausted: the size of the tree when that began.
    exhausted_at: Option<u64>,
}

impl Aside {
    pub(super) fn is_waiting(&self) -> bool {
        self.until_ms.is_some()
    }

    /// Whether to ignore a vote. Those of an election count, because it may need this server.
    pub(super) fn ignores(&self, sender: PeerState) -> bool {
        self.is_waiting() && sender != PeerState::Looking
    }

    pub(super) fn end_wait(&mut self) {
        self.until_ms = None;
    }
}

impl Member {
    /// Ends the learner's attempt for this reason, and begins the wait.
    pub(super) fn step_aside(&mut self, now: Now, reason: Reason, out: &mut Vec<Output>) {
        let Phase::Learning(learner) = &mut self.phase else { return };
        let wait_ms = self.options.learner.tick_ms.saturating_mul(self.options.learner.init_limit);
        tracing::error!(
            %reason,
            retry_in_ms = wait_ms,
            "leaving the ensemble until its data fits; see docs/operating/recovery.md#a-member-that-is-too-small"
        );
        (self.aside.until_ms, self.aside.wants_snapshot) = (Some(now.mono_ms.saturating_add(wait_ms)), true);
        learner.leave(reason, out);
    }

    /// Runs at each tick.
    pub(super) fn check_aside(&mut self, now: Now, shell: &mut dyn MemberShell) {
        if self.has_outgrown_memory() {
            let mut out = Vec::new();
            self.step_aside(now, Reason::NoMemory, &mut out);
            self.run_learner(now, out, shell);
        }
        if self.aside.until_ms.take_if(|until_ms| now.mono_ms >= *until_ms).is_some()
            && matches!(self.phase, Phase::Looking(_))
        {
            self.start_election(now, shell);
        }
    }

    /// Whether the memory is exhausted, waiting would free none, and the leader's data keeps taking more.
    fn has_outgrown_memory(&mut self) -> bool {
        if !self.replica.budget().memory_is_exhausted.get() {
            self.aside.exhausted_at = None;
            return false;
        }
        let (size, is_new) = (self.replica.tree().size(), self.aside.exhausted_at.is_none());
        let tolerated = *self.aside.exhausted_at.get_or_insert(size) + TOLERATED_BYTES;
        let Phase::Learning(learner) = &self.phase else { return false };
        let has_grown = size > tolerated && self.replica.tree_limit().is_some_and(|limit| size > limit);
        learner.is_receiving_snapshot()
            || is_new && !learner.is_established()
            || has_grown && !self.replica.needs_time()
    }
}
