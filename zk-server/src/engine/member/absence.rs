//! Why a member stays out of an ensemble that has a leader, if that will not end without an operator.

use zk_proto::Zxid;

use super::{Member, Now, Serving};
use crate::engine::zab::Epoch;
use crate::engine::zab::ensemble::Ensemble;
use crate::engine::zab::learner::Reason;
use crate::engine::zab::wire::{Notification, Shortage};

/// The time between two reports of a leader that is behind.
const REPORT_INTERVAL_MS: u64 = 30_000;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Absence {
    /// The leader may lack this server's data.
    DataLoss,
    /// The leader's data does not fit.
    Lacks(Shortage),
}

/// What this server knows of a leader whose history is older than its own.
#[derive(Debug, Default)]
pub(super) struct LeaderBehind {
    /// The epoch of the leader that was last announced, if that lacks a committed change of members. It then refuses
    /// this server before the handshake reveals its epoch.
    without_change: Option<Epoch>,
    /// Its epoch, and when to report it next, in ms.
    due: Option<(Epoch, u64)>,
    is_reported: bool,
}

impl Member {
    pub(crate) fn absence(&self) -> Option<Absence> {
        let absence = match self.leader_behind.is_reported || self.replica.budget().copy_awaits_room.get() {
            true => Some(Absence::DataLoss),
            false => {
                self.aside.cause.or(self.aside.is_disk_full.then_some(Shortage::Disk)).map(Absence::Lacks)
            }
        };
        absence.filter(|_| self.clients.serving != Serving::Yes)
    }

    /// Runs for each announcement of a leader during an election.
    pub(super) fn note_leaders_config(&mut self, announcement: &Notification) {
        let own = self.configs.committed().version;
        let config = str::from_utf8(&announcement.config).ok().and_then(|text| Ensemble::parse(text).ok());
        // Version 0 is a static configuration, to which an operator may have returned with all data.
        let lacks_change =
            Zxid(own).counter() != 0 && config.is_some_and(|config| (1..own).contains(&config.version));
        self.leader_behind.without_change = lacks_change.then_some(Epoch(announcement.peer_epoch as u32));
    }

    /// Runs when a learner's attempt has ended. A leader that was only deposed gives up within `syncLimit` and a tick, so one
    /// that lasts longer has a quorum that has forgotten this server's history.
    pub(super) fn check_leaders_history(&mut self, now: Now, reason: &Reason) {
        let (current, behind) = (self.epochs.current, &mut self.leader_behind);
        let epoch = match (reason, behind.without_change) {
            (&Reason::OldEpoch { found, .. }, _) if found < current => found,
            (Reason::Closed, Some(epoch)) => epoch,
            _ => return,
        };
        let options = &self.options.learner;
        let patience_ms = options.tick_ms.saturating_mul(options.sync_limit.saturating_add(2));
        behind.due.take_if(|(earlier, _)| *earlier != epoch);
        let (_, due_ms) = behind.due.get_or_insert((epoch, now.mono_ms.saturating_add(patience_ms)));
        if now.mono_ms >= *due_ms {
            (*due_ms, behind.is_reported) = (now.mono_ms + REPORT_INTERVAL_MS, true);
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
