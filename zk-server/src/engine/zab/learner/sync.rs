//! The synchronization phase: from DIFF, TRUNC or SNAP to UPTODATE.
//!
//! Transactions are staged in memory and checked for gaps. At NEWLEADER, the committed ones are applied,
//! which verifies their digests. They are then made durable, followed by the epoch file, and only then is
//! NEWLEADER acknowledged. Uncommitted proposals continue through the normal path.

use bytes::Bytes;
use zk_proto::Zxid;

use super::in_flight::{Gap, InFlight, Proposed};
use super::{Alarm, Learner, Output, Phase, Reason, Role, name};
use crate::engine::zab::wire::{ToLeader, ToLearner};
use crate::engine::zab::{Epoch, Proposal};

/// The synchronization mode that the leader chose.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Transfer {
    /// Receive the missing transactions.
    Diff {
        /// The zxid that commits must reach before NEWLEADER.
        announced: Zxid,
    },
    /// Truncate the log, then receive the missing transactions.
    Trunc {
        /// The last zxid to retain.
        target: Zxid,
    },
    /// Receive a snapshot.
    Snap {
        /// The transaction up to which the tree is complete.
        zxid: Zxid,
    },
}

/// The log lacks the target transaction, or its state cannot be rebuilt from disk. Nothing was changed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CannotTruncate;

impl Learner {
    pub(super) fn transfer_packet(&mut self, packet: ToLearner, out: &mut Vec<Output>) {
        match packet {
            ToLearner::Snap(zxid) => self.snap(zxid, out),
            ToLearner::Diff(_) | ToLearner::Trunc(_) if self.retry_state.ask_snapshot => {
                self.refuse(Reason::NoSnapshot(name(&packet)), out);
            }
            ToLearner::Diff(target) => self.diff(target, out),
            ToLearner::Trunc(target) => self.trunc(target, out),
            ToLearner::Ping(_) => {}
            _ => self.unexpected(&packet, out),
        }
    }

    fn diff(&mut self, target: Zxid, out: &mut Vec<Output>) {
        if target < self.last {
            return self.refuse(Reason::DiffBehind { target, last: self.last }, out);
        }
        self.transfer = Transfer::Diff { announced: target };
        self.phase = Phase::Syncing;
    }

    fn trunc(&mut self, target: Zxid, out: &mut Vec<Output>) {
        if target < self.committed_mark {
            let (epoch, committed) = (self.epoch, self.committed_mark);
            out.push(Output::Alarm(Alarm::TruncBelowCommitted { epoch, target, committed }));
            return self.refuse(Reason::TruncBelowCommitted { target, committed }, out);
        }
        if target > self.last {
            return self.refuse(Reason::CannotTruncate(target), out);
        }
        self.transfer = Transfer::Trunc { target };
        if target == self.last {
            self.phase = Phase::Syncing;
        } else {
            self.phase = Phase::Truncating;
            debug_assert!(self.staged.is_empty() && !self.tree_ahead, "truncation precedes all transactions");
            out.push(Output::Truncate(target));
        }
    }

    /// Completes [`Output::Truncate`] with the log's new last zxid, or with a refusal.
    pub fn truncated(&mut self, now_ms: u64, result: Result<Zxid, CannotTruncate>, out: &mut Vec<Output>) {
        let Transfer::Trunc { target } = self.transfer else { return };
        if self.phase != Phase::Truncating {
            return;
        }
        self.phase = Phase::Syncing;
        match result {
            Ok(last) if last == target => {
                self.last = last;
                self.in_flight = InFlight::new(last);
                self.unpark(now_ms, out);
            }
            Ok(_) | Err(CannotTruncate) => self.refuse(Reason::CannotTruncate(target), out),
        }
    }

    fn snap(&mut self, zxid: Zxid, out: &mut Vec<Output>) {
        if zxid < self.committed_mark {
            let (epoch, committed) = (self.epoch, self.committed_mark);
            out.push(Output::Alarm(Alarm::SnapshotBelowCommitted { epoch, zxid, committed }));
        }
        self.transfer = Transfer::Snap { zxid };
        self.phase = Phase::Receiving;
        out.push(Output::ReceiveSnapshot { zxid });
    }

    /// Completes [`Output::ReceiveSnapshot`].
    pub fn snapshot_received(&mut self, now_ms: u64) {
        let Transfer::Snap { zxid } = self.transfer else { return };
        if self.phase == Phase::Receiving {
            self.heard_ms = now_ms;
            self.in_flight = InFlight::new(zxid);
            self.phase = Phase::Syncing;
        }
    }

    pub(super) fn sync_packet(&mut self, now_ms: u64, packet: ToLearner, out: &mut Vec<Output>) {
        match packet {
            ToLearner::Proposal(proposal) => self.stage(proposal, out),
            // Activation can wait: NEWLEADER carries this configuration or a newer one.
            ToLearner::Commit(zxid) | ToLearner::CommitAndActivate { zxid, .. } => {
                self.stage_commit(zxid, out);
            }
            ToLearner::Inform(proposal) | ToLearner::InformAndActivate { proposal, .. }
                if self.role == Role::Observer =>
            {
                let zxid = proposal.zxid;
                self.stage(proposal, out);
                self.stage_commit(zxid, out);
            }
            ToLearner::NewLeader { zxid, config } => self.new_leader(now_ms, zxid, config, out),
            ToLearner::Ping(_) | ToLearner::Other(_) => {}
            _ => self.unexpected(&packet, out),
        }
    }

    fn stage(&mut self, proposal: Proposal, out: &mut Vec<Output>) {
        if Epoch::of(proposal.zxid) > self.epoch {
            return self.refuse(Reason::ForeignEpoch { epoch: self.epoch, found: proposal.zxid }, out);
        }
        match self.in_flight.propose(proposal.zxid, None) {
            Ok(Proposed::Known) => {}
            Ok(Proposed::New) => {
                debug_assert!(
                    self.staged.back().is_none_or(|last| last.zxid < proposal.zxid),
                    "staged out of order"
                );
                self.staged_bytes += proposal.payload.len() as u64;
                self.staged.push_back(proposal);
            }
            Err(Gap { after, found }) => self.refuse(Reason::Gap { after, found }, out),
        }
    }

    fn stage_commit(&mut self, zxid: Zxid, out: &mut Vec<Output>) {
        if self.phase == Phase::Syncing
            && let Err(wrong) = self.in_flight.commit(zxid)
        {
            self.end(Reason::CommitOutOfOrder { expected: wrong.expected, found: wrong.found }, out);
        }
    }

    fn new_leader(&mut self, now_ms: u64, zxid: Zxid, config: Option<Bytes>, out: &mut Vec<Output>) {
        if zxid != self.epoch.start() {
            return self.end(Reason::WrongEpoch { expected: self.epoch, found: zxid }, out);
        }
        let committed = self.in_flight.committed_to();
        if let Transfer::Diff { announced } = self.transfer
            && committed < announced
        {
            return self.refuse(Reason::Incomplete { announced, found: committed }, out);
        }
        if let Err(reason) = self.announce(config, out) {
            return self.end(reason, out);
        }
        self.covered = self.staged.partition_point(|proposal| proposal.zxid <= committed);
        let snapshot = match self.transfer {
            Transfer::Snap { zxid } => Some(zxid),
            Transfer::Diff { .. } | Transfer::Trunc { .. } => None,
        };
        if let Some(zxid) = snapshot {
            self.tree_ahead = true;
            out.push(Output::AdoptSnapshot { zxid });
        }
        // An empty DIFF leaves the tree to be judged.
        if self.covered == 0 && (snapshot.is_some() || self.offer.is_none()) {
            return self.persist(now_ms, out);
        }
        self.tree_ahead |= self.covered > 0;
        self.phase = Phase::Verifying;
        let txns = self.staged.drain(..self.covered).collect();
        out.push(Output::StageCommit { txns, check_digests: snapshot.is_none() });
    }

    /// Fails [`Output::StageCommit`] at an undecodable transaction. Later ones were not applied.
    pub(crate) fn unreadable(&mut self, zxid: Zxid, out: &mut Vec<Output>) {
        if self.phase == Phase::Verifying {
            self.refuse(Reason::Diverged(zxid), out);
        }
    }

    /// Completes [`Output::StageCommit`] after all transactions were applied. The error is the zxid
    /// since which the digests differ.
    pub fn staged(&mut self, now_ms: u64, result: Result<(), Zxid>, out: &mut Vec<Output>) {
        if self.phase != Phase::Verifying {
            return;
        }
        match result {
            Err(zxid) if self.resync(zxid, out) => self.refuse(Reason::Diverged(zxid), out),
            _ => self.persist(now_ms, out),
        }
    }

    /// Writes the verified state to disk.
    fn persist(&mut self, now_ms: u64, out: &mut Vec<Output>) {
        debug_assert!(matches!(self.phase, Phase::Syncing | Phase::Verifying));
        debug_assert!(
            self.staged.front().is_none_or(|next| next.zxid > self.in_flight.committed_to()),
            "a committed transaction was not applied"
        );
        self.phase = Phase::Persisting;
        // The queued write makes the disk match the tree even if this attempt ends.
        self.tree_ahead = false;
        let epoch = self.epoch;
        out.push(match self.transfer {
            Transfer::Snap { .. } => Output::Install { zxid: self.in_flight.committed_to(), epoch },
            Transfer::Diff { .. } | Transfer::Trunc { .. } => Output::CommitSync(epoch),
        });
        for proposal in std::mem::take(&mut self.staged) {
            if let Err(reason) = self.see_config(&proposal, out) {
                return self.end(reason, out);
            }
            out.push(Output::Propose(proposal));
        }
        self.unpark(now_ms, out);
    }

    /// Reports that the history and the epoch file are durable, and acknowledges NEWLEADER.
    pub fn history_durable(&mut self, now_ms: u64, epoch: Epoch, out: &mut Vec<Output>) {
        if self.phase != Phase::Persisting || epoch != self.epoch {
            return;
        }
        self.heard_ms = now_ms;
        debug_assert!(self.epochs.accepted == epoch, "an epoch is accepted before it becomes current");
        self.epochs.current = epoch;
        self.in_flight.settle(self.covered);
        self.retry_state.refused = 0;
        self.retry_state.ask_snapshot = false;
        if self.retry_state.diverged && matches!(self.transfer, Transfer::Snap { .. }) {
            self.retry_state.diverged = false;
            self.retry_state.resynced_in = Some(epoch);
        }
        self.phase = Phase::Confirming;
        self.send([ToLeader::Ack(epoch.start())], out);
    }

    pub(super) fn up_to_date(&mut self, out: &mut Vec<Output>) {
        debug_assert!(self.epochs.current == self.epoch, "a learner serves only a durable history");
        if let Some(ensemble) = self.announced.take().filter(|announced| !self.is_undecided(announced)) {
            self.activate(ensemble, None, out);
        }
        if self.phase == Phase::Ended {
            return;
        }
        self.phase = Phase::Broadcast;
        self.send([ToLeader::Ack(self.epoch.start())], out);
        self.acknowledge(out);
        out.push(Output::Ready { epoch: self.epoch, committed: self.in_flight.committed_to() });
    }
}
