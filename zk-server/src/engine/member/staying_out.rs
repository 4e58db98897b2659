//! Why a member stays out of an ensemble that has a leader, if that will not end without an operator.

use zk_proto::Zxid;

use super::configurations::config_of;
use super::{Member, Now};
use crate::engine::zab::learner::Reason;
use crate::engine::zab::wire::{Notification, Shortage};
use crate::engine::zab::{Epoch, ServerId};

/// The time between two reports of a leader that is behind.
const REPORT_INTERVAL_MS: u64 = 30_000;

const OLDER_HISTORY: &str =
    "the leader's history is older than this server's, as happens when empty servers form a quorum first";
/// The leader refuses this server before it reveals its history, so the two causes look the same.
const OLDER_CONFIG: &str = "the leader's configuration is older than this server's. Either empty servers have formed a \
                            quorum first, or the leader has a static or outdated configuration file";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum StayOutReason {
    /// The leader may lack this server's data.
    DataLoss,
    /// The leader's data does not fit.
    Shortage(Shortage),
    /// This server's tree has differed since this transaction, and no leader has repaired it yet.
    Differs(Zxid),
}

/// What this server knows of a leader whose history or configuration is older than its own.
#[derive(Debug, Default)]
pub(super) struct LeaderBehind {
    /// The leader's epoch, and when to report it next, in ms.
    due: Option<(Epoch, u64)>,
    is_reported: bool,
}

impl Member {
    pub(crate) fn stay_out_reason(&self) -> Option<StayOutReason> {
        let cannot_log = self.replica.keeps_log() && self.replica.room().log_bytes == 0;
        let shortage =
            self.aside.cause().map(|(shortage, _)| shortage).or(cannot_log.then_some(Shortage::Disk));
        (self.leader_behind.is_reported.then_some(StayOutReason::DataLoss))
            .or(shortage.map(StayOutReason::Shortage))
            .or_else(|| self.differs_since().map(StayOutReason::Differs))
            .filter(|_| !self.clients.are_served())
    }

    /// The bytes for which this server lacks the disk space, while it stays out for that.
    pub(crate) fn unwritten_bytes(&self) -> Option<u64> {
        self.aside.cause().filter(|(shortage, _)| *shortage == Shortage::Disk).map(|(_, bytes)| bytes)
    }

    /// Runs for each announcement of a leader during an election. One with an older configuration refuses this server, and
    /// this server does not even try to join it unless its followers are a quorum of the newer one.
    pub(super) fn check_leaders_config(&mut self, now: Now, leader: ServerId, announcement: &Notification) {
        let own = self.configs.presented_to(leader).version;
        if config_of(announcement).is_some_and(|config| config.version < own) {
            self.note_leader_behind(now, Epoch(announcement.peer_epoch as u32), OLDER_CONFIG);
        }
    }

    /// Runs when a learner's attempt has ended.
    pub(super) fn check_leaders_history(&mut self, now: Now, reason: &Reason) {
        if let &Reason::OldEpoch { found, .. } = reason
            && found < self.epochs.current
        {
            self.note_leader_behind(now, found, OLDER_HISTORY);
        }
    }

    /// A leader that was only deposed gives up within `syncLimit` and a tick, so one that lasts longer has a quorum that has
    /// forgotten what this server knows.
    fn note_leader_behind(&mut self, now: Now, epoch: Epoch, cause: &str) {
        let (current, behind) = (self.epochs.current, &mut self.leader_behind);
        let options = &self.options.learner;
        let patience_ms = options.tick_ms.saturating_mul(options.sync_limit.saturating_add(2));
        behind.due.take_if(|(earlier, _)| *earlier != epoch);
        let (_, due_ms) = behind.due.get_or_insert((epoch, now.mono_ms.saturating_add(patience_ms)));
        if now.mono_ms >= *due_ms {
            (*due_ms, behind.is_reported) = (now.mono_ms + REPORT_INTERVAL_MS, true);
            tracing::error!(
                leader_epoch = %epoch,
                current_epoch = %current,
                "possible data loss: {cause}. Do not wipe this server, which may have the only copy. Stop it, and see \
                 docs/operating/recovery.md#possible-data-loss"
            );
        }
    }
}
