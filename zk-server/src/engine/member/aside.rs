//! Keeps a learner that cannot hold the ensemble's data away from the leader, before it is killed or its disk is full.
//!
//! It stays in an election for `initLimit`, and ignores the established leader meanwhile. If it lacks disk space, it also
//! waits for a snapshot of its own that is in progress. If it lacks memory, it then asks for the leader's snapshot, because
//! the tree may have shrunk. A follower that lacks only the space of its own history asks for one without a wait.

use super::{Member, MemberShell, Now, PeerConn, Phase};
use crate::engine::zab::PeerState;
use crate::engine::zab::learner::{Output, Reason};
use crate::engine::zab::wire::{LearnerExtension, QuorumPacket, Shortage, kind};
use crate::model::budget::UNLIMITED;

/// What a tree may grow by although there is no room for it. A leader that refuses growth still allows less, for locks.
const TOLERATED_BYTES: u64 = 8 << 20;

/// Transactions take up to this many times their size once they are applied.
const EXPANSION: u64 = 4;

/// The least time between two replacements of the history, each of which disconnects this server's clients.
const REPLACEMENT_INTERVAL_MS: u64 = 10_000;

/// What a learner lacks.
#[derive(Debug, Clone, Copy)]
pub(super) enum Lack {
    Memory,
    /// The space for this many bytes.
    Disk(u64),
}

/// Where the transactions of a synchronization are stored.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Storage {
    Log,
    Snapshot,
}

#[derive(Debug, Default)]
pub(super) struct Aside {
    /// The end of the wait, in ms.
    until_ms: Option<u64>,
    /// The next attempt asks for a snapshot.
    pub(super) wants_snapshot: bool,
    /// Why it has had to wait, until the leader's data is found to fit.
    pub(super) cause: Option<Shortage>,
    /// What did not fit on the disk then.
    pub(super) bytes_to_write: Option<u64>,
    /// When it may next ask to replace its history, in ms.
    next_replacement_ms: u64,
    /// The log has no room for any leader's transaction.
    pub(super) is_disk_full: bool,
    /// The size of the tree when the learner's attempt began.
    pub(super) initial_tree_bytes: u64,
    /// While the memory is exhausted: the tree's size at first, and the bytes of the transactions since.
    excess: Option<(u64, u64)>,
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
    /// Ends the learner's attempt, and begins the wait. If a DIFF takes too much memory, it first asks for a snapshot, which
    /// may take less.
    pub(super) fn step_aside(&mut self, now: Now, lack: Lack, out: &mut Vec<Output>) {
        let Phase::Learning(learner) = &mut self.phase else { return };
        let capacity =
            Some(self.replica.budget().tree_capacity.bytes.get()).filter(|bytes| *bytes != UNLIMITED);
        let (reason, cause, tree_capacity_bytes, bytes_to_write) = match lack {
            Lack::Memory => (Reason::NoMemory, Shortage::Memory, capacity, None),
            Lack::Disk(bytes) => (Reason::NoDiskSpace, Shortage::Disk, None, Some(bytes)),
        };
        let wanted_snapshot = std::mem::replace(&mut self.aside.wants_snapshot, cause == Shortage::Memory);
        if cause == Shortage::Memory && !wanted_snapshot && !learner.is_established() {
            return learner.refuse(reason, out);
        }
        let wait_ms = self.options.learner.tick_ms.saturating_mul(self.options.learner.init_limit);
        tracing::error!(
            %reason,
            tree_capacity_bytes,
            bytes_to_write,
            min_wait_ms = wait_ms,
            "leaving the ensemble until its data fits; see docs/operating/recovery.md#a-member-that-is-too-small"
        );
        self.aside.until_ms = Some(now.mono_ms.saturating_add(wait_ms));
        (self.aside.cause, self.aside.bytes_to_write) = (Some(cause), bytes_to_write);
        learner.leave(reason, out);
    }

    /// Runs at each tick, and when a snapshot has been too large.
    pub(super) fn check_aside(&mut self, now: Now, shell: &mut dyn MemberShell) {
        self.aside.is_disk_full = self.replica.keeps_log() && !shell.fits_log(1);
        if self.has_outgrown_memory() {
            let mut out = Vec::new();
            self.step_aside(now, Lack::Memory, &mut out);
            self.run_learner(now, out, shell);
        }
        // An attempt that fails would cancel this server's own snapshot, which a purge needs to free space.
        let awaits_snapshot = self.aside.cause == Some(Shortage::Disk) && !shell.takes_snapshot();
        if self.aside.until_ms.take_if(|until_ms| now.mono_ms >= *until_ms && !awaits_snapshot).is_some()
            && matches!(self.phase, Phase::Looking(_))
        {
            self.start_election(now, shell);
        }
    }

    /// Whether this server may ask to replace its history. No write waits for an observer's disk, and its next master may be
    /// behind it.
    pub(crate) fn may_ask_to_replace_history(&self, now: Now) -> bool {
        matches!(&self.phase, Phase::Learning(learner) if learner.is_established() && !learner.observes())
            && now.mono_ms >= self.aside.next_replacement_ms
    }

    /// The leader decides, because this server may have to delete its history before the new snapshot exists.
    pub(crate) fn ask_to_replace_history(&mut self, now: Now, shell: &mut dyn MemberShell) {
        if self.may_ask_to_replace_history(now)
            && let Phase::Learning(learner) = &self.phase
        {
            let mut out = Vec::new();
            learner.send_extension(&LearnerExtension::HistoryTooLarge, &mut out);
            self.run_learner(now, out, shell);
        }
    }

    /// Leaves the leader that has agreed, and asks it for a snapshot. An election cancels the request.
    pub(crate) fn replace_history(&mut self, now: Now, shell: &mut dyn MemberShell) {
        let Phase::Learning(learner) = &mut self.phase else { return };
        let mut out = Vec::new();
        learner.refuse(Reason::HistoryTooLarge, &mut out);
        self.aside.next_replacement_ms = now.mono_ms + REPLACEMENT_INTERVAL_MS;
        self.run_learner(now, out, shell);
    }

    /// How the disk can hold the tree after a synchronization, or `None` if it cannot. A snapshot may take less than the
    /// DIFF, and can replace a history that takes the space.
    pub(super) fn choose_storage(&self, diff_bytes: Option<u64>, shell: &dyn MemberShell) -> Option<Storage> {
        let snapshot_bytes = self.replica.snapshot_size();
        match diff_bytes.filter(|bytes| shell.fits_log(*bytes)) {
            Some(bytes) if !shell.prefers_snapshot(bytes, snapshot_bytes) => Some(Storage::Log),
            _ if shell.fits_snapshot(snapshot_bytes) => Some(Storage::Snapshot),
            fitting => fitting.map(|_| Storage::Log),
        }
    }

    /// Whether the leader's data exceeds this server's capacity.
    fn has_outgrown_memory(&self) -> bool {
        let was_exceeded = self.replica.budget().tree_capacity.was_exceeded.set(false);
        let Phase::Learning(learner) = &self.phase else { return false };
        was_exceeded || !self.has_memory_for(learner.staged_bytes())
    }

    /// What this server lacks for the transactions among an established leader's packets. The measured memory is the
    /// backstop for the capacity, which ignores watches and fragmentation.
    pub(super) fn lacks_room_for(
        &mut self,
        conn: PeerConn,
        packets: &[QuorumPacket],
        shell: &dyn MemberShell,
    ) -> Option<Lack> {
        let is_established = matches!(&self.phase,
            Phase::Learning(learner) if learner.is_established() && learner.conn() == Some(conn));
        let txns = packets.iter().filter(|packet| matches!(packet.kind, kind::PROPOSAL | kind::INFORM));
        let bytes: u64 = txns.filter_map(|packet| packet.data.as_ref()).map(|data| data.len() as u64).sum();
        let is_exhausted = is_established && self.replica.budget().memory_is_exhausted.get();
        if is_established && self.replica.keeps_log() && !shell.claim_for_log(bytes) {
            return Some(Lack::Disk(bytes));
        }
        if !is_exhausted {
            self.aside.excess = None;
            return None;
        }
        let size = self.replica.tree().size();
        let (initial_size, received) = self.aside.excess.get_or_insert((size, 0));
        *received += bytes;
        // Deletes that end the shortage must get through.
        let excess = received.saturating_sub(initial_size.saturating_sub(size));
        (excess * EXPANSION > TOLERATED_BYTES).then_some(Lack::Memory)
    }

    /// Whether the tree fits together with this many bytes of the leader's transactions. Those of a DIFF must also fit into
    /// the memory that is really free. That cannot be measured beside a snapshot, because the allocator returns the
    /// memory of the replaced tree only after a while.
    pub(super) fn has_memory_for(&self, staged_bytes: u64) -> bool {
        let budget = self.replica.budget();
        let capacity = budget.tree_capacity.bytes.get().max(self.aside.initial_tree_bytes + TOLERATED_BYTES);
        let keeps_tree = matches!(&self.phase, Phase::Learning(learner) if !learner.takes_snapshot());
        self.replica.tree().size() + staged_bytes <= capacity
            && !(keeps_tree && staged_bytes * EXPANSION > budget.free_bytes.get().max(TOLERATED_BYTES))
    }
}
