//! Keeps a learner that cannot hold the ensemble's data away from the leader, before it is killed or its disk is full.
//!
//! It stays in an election for `initLimit`, and ignores the established leader meanwhile. If it lacks disk space, it also
//! waits for a snapshot of its own that is in progress. If it lacks memory, it then asks for the leader's snapshot, because
//! the tree may have shrunk.

use super::{Member, MemberShell, Now, PeerConn, Phase};
use crate::engine::zab::PeerState;
use crate::engine::zab::learner::{Output, Reason};
use crate::engine::zab::wire::{QuorumPacket, Shortage, kind};
use crate::model::room::{Room, UNLIMITED};

/// Transactions take up to this many times their size once they are applied.
const EXPANSION: u64 = 4;

/// Where the transactions of a synchronization are stored.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Storage {
    Log,
    Snapshot,
}

impl Storage {
    /// `None` if the disk can hold neither. A snapshot may take less than the DIFF, and can replace the history.
    pub(super) fn choose(room: &Room, diff_bytes: Option<u64>, snapshot_bytes: u64) -> Option<Storage> {
        match diff_bytes {
            Some(bytes) if bytes <= room.log_bytes => Some(Storage::Log),
            _ => (snapshot_bytes <= room.snapshot_bytes).then_some(Storage::Snapshot),
        }
    }
}

/// Whether a learner has room for its leader's data, and how long it waits if not.
#[derive(Debug, Default)]
pub(super) struct Aside {
    /// The end of the wait, in ms.
    until_ms: Option<u64>,
    /// The next attempt asks for a snapshot.
    wants_snapshot: bool,
    /// Why it has had to wait, and how many bytes did not fit, until the leader's data is found to fit.
    cause: Option<(Shortage, u64)>,
    /// The size of the tree when the learner's attempt began.
    initial_tree_bytes: u64,
    /// While the memory is exhausted: the tree's size at first, and the bytes of the transactions since.
    excess: Option<(u64, u64)>,
    /// [`Room::refused_snapshots`] at the last check.
    refused_snapshots: u64,
    /// It stays, but reads nothing from the leader until its snapshot or log has freed memory.
    is_paused: bool,
}

impl Aside {
    pub(super) fn is_waiting(&self) -> bool {
        self.until_ms.is_some()
    }

    pub(super) fn is_paused(&self) -> bool {
        self.is_paused
    }

    /// Returns whether that is a change.
    pub(super) fn set_paused(&mut self, is_paused: bool) -> bool {
        std::mem::replace(&mut self.is_paused, is_paused) != is_paused
    }

    pub(super) fn cause(&self) -> Option<(Shortage, u64)> {
        self.cause
    }

    /// Whether to ignore a vote. Those of an election count, because it may need this server.
    pub(super) fn ignores(&self, sender: PeerState) -> bool {
        self.is_waiting() && sender != PeerState::Looking
    }

    /// Ends the wait because a leader was elected. Returns whether to ask that leader for a snapshot.
    pub(super) fn leader_elected(&mut self) -> bool {
        self.until_ms = None;
        self.wants_snapshot
    }

    pub(super) fn attempt_began(&mut self, tree_bytes: u64) {
        self.initial_tree_bytes = tree_bytes;
    }

    pub(super) fn data_fits(&mut self) {
        self.cause = None;
    }

    pub(super) fn synchronized(&mut self) {
        (self.wants_snapshot, self.cause) = (false, None);
    }

    /// Begins the wait, unless a snapshot can be tried at once in place of a DIFF that takes too much memory.
    fn begin_wait(&mut self, cause: (Shortage, u64), is_established: bool, until_ms: u64) -> bool {
        let wanted_snapshot = std::mem::replace(&mut self.wants_snapshot, cause.0 == Shortage::Memory);
        let waits = !self.wants_snapshot || wanted_snapshot || is_established;
        if waits {
            (self.until_ms, self.cause) = (Some(until_ms), Some(cause));
        }
        waits
    }

    /// Returns whether the wait has just ended. An attempt that fails would cancel this server's own snapshot, which a purge
    /// needs to free space.
    fn end_wait_if_due(&mut self, now_ms: u64, is_writing_snapshot: bool) -> bool {
        let awaits_snapshot = is_writing_snapshot && matches!(self.cause, Some((Shortage::Disk, _)));
        self.until_ms.take_if(|until_ms| now_ms >= *until_ms && !awaits_snapshot).is_some()
    }

    /// Counts an established leader's transactions. Returns whether too many have come since the memory was exhausted. That
    /// is the backstop for the tree's capacity, which ignores watches and fragmentation.
    fn exceeds_memory(&mut self, room: &Room, tree_bytes: impl FnOnce() -> u64, bytes: u64) -> bool {
        if !room.memory_is_exhausted {
            self.excess = None;
            return false;
        }
        let size = tree_bytes();
        let (initial_size, received) = self.excess.get_or_insert((size, 0));
        *received += bytes;
        // Deletes that end the shortage must get through.
        received.saturating_sub(initial_size.saturating_sub(size)) * EXPANSION > room.slack_bytes
    }

    /// Whether a tree fits together with this many bytes of the leader's transactions. Those of a DIFF must also fit into
    /// the memory that is really free. That cannot be measured beside a snapshot, because the allocator returns the
    /// memory of the replaced tree only after a while.
    fn fits_memory(&self, room: &Room, tree_bytes: u64, staged_bytes: u64, is_diff: bool) -> bool {
        tree_bytes + staged_bytes <= room.tree_capacity.max(self.initial_tree_bytes + room.slack_bytes)
            && !(is_diff && staged_bytes * EXPANSION > room.free_memory_bytes.max(room.slack_bytes))
    }

    pub(super) fn has_refused_snapshot(&self, room: &Room) -> bool {
        self.refused_snapshots != room.refused_snapshots
    }
}

impl Member {
    /// Ends the learner's attempt, because `bytes` do not fit.
    pub(super) fn step_aside(&mut self, now: Now, shortage: Shortage, bytes: u64, out: &mut Vec<Output>) {
        let Phase::Learning(learner) = &mut self.phase else { return };
        let capacity = Some(self.replica.room().tree_capacity).filter(|bytes| *bytes != UNLIMITED);
        let (reason, tree_capacity_bytes, bytes_to_write) = match shortage {
            Shortage::Memory => (Reason::NoMemory, capacity, None),
            Shortage::Disk => (Reason::NoDiskSpace, None, Some(bytes)),
        };
        let wait_ms = self.options.learner.tick_ms.saturating_mul(self.options.learner.init_limit);
        if !self.aside.begin_wait(
            (shortage, bytes),
            learner.is_established(),
            now.mono_ms.saturating_add(wait_ms),
        ) {
            return learner.refuse(reason, out);
        }
        tracing::error!(
            %reason,
            tree_capacity_bytes,
            bytes_to_write,
            min_wait_ms = wait_ms,
            "leaving the ensemble until its data fits; see docs/operating/recovery.md#a-member-that-is-too-small"
        );
        learner.leave(reason, out);
    }

    pub(super) fn leave_leader(
        &mut self,
        now: Now,
        shortage: Shortage,
        bytes: u64,
        shell: &mut dyn MemberShell,
    ) {
        let mut out = Vec::new();
        self.step_aside(now, shortage, bytes, &mut out);
        self.run_learner(now, out, shell);
    }

    /// Runs at each tick, and when a snapshot has been too large.
    pub(super) fn check_aside(&mut self, now: Now, shell: &mut dyn MemberShell) {
        let was_refused = self.aside.has_refused_snapshot(self.replica.room());
        self.aside.refused_snapshots = self.replica.room().refused_snapshots;
        if let Phase::Learning(learner) = &self.phase
            && let staged_bytes = learner.staged_bytes()
            && (was_refused || !self.has_memory_for(staged_bytes))
        {
            self.leave_leader(now, Shortage::Memory, staged_bytes, shell);
        }
        if self.aside.end_wait_if_due(now.mono_ms, !shell.takes_snapshot())
            && matches!(self.phase, Phase::Looking(_))
        {
            self.start_election(now, shell);
        }
    }

    /// What this server lacks for the transactions among an established leader's packets, and their size.
    pub(super) fn shortage_for(
        &mut self,
        conn: PeerConn,
        packets: &[QuorumPacket],
    ) -> Option<(Shortage, u64)> {
        if !matches!(&self.phase, Phase::Learning(learner) if learner.is_established() && learner.conn() == Some(conn))
        {
            self.aside.excess = None;
            return None;
        }
        let txns = packets.iter().filter(|packet| matches!(packet.kind, kind::PROPOSAL | kind::INFORM));
        let bytes: u64 = txns.filter_map(|packet| packet.data.as_ref()).map(|data| data.len() as u64).sum();
        let room = self.replica.room();
        if self.replica.keeps_log() && bytes > room.log_bytes {
            return Some((Shortage::Disk, bytes));
        }
        self.aside
            .exceeds_memory(room, || self.replica.tree().size(), bytes)
            .then_some((Shortage::Memory, bytes))
    }

    pub(super) fn has_memory_for(&self, staged_bytes: u64) -> bool {
        let is_diff = matches!(&self.phase, Phase::Learning(learner) if !learner.takes_snapshot());
        self.aside.fits_memory(self.replica.room(), self.replica.tree().size(), staged_bytes, is_diff)
    }
}
