//! Why a member stays out of an ensemble that has a leader, if that will not end without an operator.

use super::{Member, Now, Serving};
use crate::engine::zab::Epoch;
use crate::engine::zab::learner::Reason;
use crate::engine::zab::wire::Shortage;

/// The time between two reports of a leader that is behind.
const REPORT_INTERVAL_MS: u64 = 30_000;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Absence {
    /// The leader may lack this server's data.
    DataLoss,
    /// The leader's data does not fit.
    Lacks(Shortage),
}

/// A leader whose epoch is older than this server's history.
#[derive(Debug)]
pub(super) struct LeaderBehind {
    epoch: Epoch,
    report_ms: u64,
    is_reported: bool,
}

impl Member {
    pub(crate) fn absence(&self) -> Option<Absence> {
        let is_ahead = self.leader_behind.as_ref().is_some_and(|leader| leader.is_reported);
        let absence = match is_ahead || self.replica.budget().copy_awaits_room.get() {
            true => Some(Absence::DataLoss),
            false => self.aside.cause.map(Absence::Lacks),
        };
        absence.filter(|_| self.clients.serving != Serving::Yes)
    }

    /// Runs when a learner's attempt has ended. A leader that was only deposed gives up within `syncLimit` and a tick, so one
    /// that lasts longer has a quorum that has forgotten this server's epoch.
    pub(super) fn check_leaders_epoch(&mut self, now: Now, reason: &Reason) {
        let current = self.epochs.current;
        let &Reason::OldEpoch { found: epoch, .. } = reason else { return };
        if epoch >= current {
            self.leader_behind = None;
            return;
        }
        self.leader_behind.take_if(|leader| leader.epoch != epoch && !leader.is_reported);
        let options = &self.options.learner;
        let patience_ms = options.tick_ms.saturating_mul(options.sync_limit.saturating_add(2));
        let report_ms = now.mono_ms.saturating_add(patience_ms);
        let leader = self.leader_behind.get_or_insert(LeaderBehind { epoch, report_ms, is_reported: false });
        if now.mono_ms >= leader.report_ms {
            (leader.report_ms, leader.is_reported) = (now.mono_ms + REPORT_INTERVAL_MS, true);
            tracing::error!(
                leader_epoch = %epoch,
                current_epoch = %current,
                "possible data loss: the leader's history is older than this server's, as happens when empty servers form \
                 a quorum first. Do not wipe this server, which may have the only copy. Stop it, and see \
                 docs/operating/recovery.md#possible-data-loss"
            );
        }
    }
}
