//! Keeps a learner that cannot hold the ensemble's data away from the leader, before it is killed or its disk is full.
//!
//! It stays in an election for `initLimit`, and ignores the established leader meanwhile. Then it asks for a snapshot,
//! because the tree may have shrunk, and because a snapshot can replace a history that takes the space.

use super::{Member, MemberShell, Now, Phase};
use crate::engine::zab::PeerState;
use crate::engine::zab::learner::{Output, Reason};

/// What a tree may grow by although there is no room for it. A leader that refuses growth still allows less, for locks.
const TOLERATED_BYTES: u64 = 8 << 20;

#[derive(Debug, Default)]
pub(super) struct Aside {
    /// The end of the wait, in ms.
    until_ms: Option<u64>,
    /// This server has stepped aside, and has not synchronized since.
    pub(super) wants_snapshot: bool,
    /// The size of the tree when the learner's attempt began.
    pub(super) initial_tree_bytes: u64,
    /// While an established learner is short of memory: the least size that the tree has had meanwhile.
    least_tree_bytes: Option<u64>,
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
    /// Ends the learner's attempt for this reason, and begins the wait. If a first synchronization does not fit, there is
    /// none, because a snapshot may take less than a DIFF.
    pub(super) fn step_aside(&mut self, now: Now, reason: Reason, out: &mut Vec<Output>) {
        let Phase::Learning(learner) = &mut self.phase else { return };
        if std::mem::replace(&mut self.aside.wants_snapshot, true) || learner.is_established() {
            let wait_ms = self.options.learner.tick_ms.saturating_mul(self.options.learner.init_limit);
            tracing::error!(
                %reason,
                retry_in_ms = wait_ms,
                "leaving the ensemble until its data fits; see docs/operating/recovery.md#a-member-that-is-too-small"
            );
            self.aside.until_ms = Some(now.mono_ms.saturating_add(wait_ms));
        }
        learner.leave(reason, out);
    }

    /// Runs at each tick, and when a snapshot has been too large.
    pub(super) fn check_aside(&mut self, now: Now, shell: &mut dyn MemberShell) {
        if self.is_exhausted_by_growth() || self.has_outgrown_memory() {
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

    /// Whether the leader's data exceeds this server's capacity.
    fn has_outgrown_memory(&self) -> bool {
        let was_exceeded = self.replica.budget().tree_capacity.was_exceeded.set(false);
        let Phase::Learning(learner) = &self.phase else { return false };
        was_exceeded || !self.has_memory_for(learner.staged_bytes())
    }

    /// Whether the tree has grown although this server was short of memory, and has now exhausted it. That is the backstop
    /// for the capacity, which ignores watches and fragmentation. It cannot judge a synchronization, because the allocator
    /// returns the memory of a replaced tree only after a while.
    fn is_exhausted_by_growth(&mut self) -> bool {
        let budget = self.replica.budget();
        let is_established = matches!(&self.phase, Phase::Learning(learner) if learner.is_established());
        if !is_established || !budget.memory_is_short.get() {
            self.aside.least_tree_bytes = None;
            return false;
        }
        let size = self.replica.tree().size();
        let least = self.aside.least_tree_bytes.map_or(size, |least| least.min(size));
        self.aside.least_tree_bytes = Some(least);
        budget.memory_is_exhausted.get() && size > least + TOLERATED_BYTES
    }

    /// Whether the tree fits together with this many bytes of the leader's transactions.
    pub(super) fn has_memory_for(&self, staged_bytes: u64) -> bool {
        let capacity = self.replica.budget().tree_capacity.bytes.get();
        self.replica.tree().size() + staged_bytes
            <= capacity.max(self.aside.initial_tree_bytes + TOLERATED_BYTES)
    }
}
