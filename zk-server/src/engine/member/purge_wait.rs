//! Delays the leader's packets while the log lacks only the space that a purge is about to return.
//!
//! A complete snapshot can no longer give way to the log, and a learner that stepped aside for it would stay out much longer
//! than the purge takes. To the protocol, the wait is a slow network: data keeps arriving, so the learner sends heartbeats, and
//! notices if the leader fails. No packet waits for more than `syncLimit`.

use std::collections::VecDeque;

use super::aside::Lack;
use super::{Member, MemberShell, Now, PeerConn, Phase};
use crate::engine::zab::wire::{LeaderNotice, QuorumPacket, kind};

/// The learner stops reading once this much is waiting. A leader that needs it sends less.
const WAITING_BYTES_MAX: usize = 4 << 20;

/// The packets that are waiting, oldest first. All are from one connection.
#[derive(Debug, Default)]
pub(super) struct PurgeWait {
    batches: VecDeque<Batch>,
    bytes: usize,
    /// From the newest PING. It does not wait, because the leader takes a heartbeat as proof that its timeout is known.
    notice: Option<LeaderNotice>,
}

#[derive(Debug)]
struct Batch {
    conn: PeerConn,
    received_ms: u64,
    packets: Vec<QuorumPacket>,
}

impl Batch {
    fn bytes(&self) -> usize {
        let data: usize =
            self.packets.iter().filter_map(|packet| packet.data.as_ref()).map(|data| data.len()).sum();
        data + size_of_val(&self.packets[..])
    }
}

impl PurgeWait {
    pub(super) fn is_full(&self) -> bool {
        self.bytes >= WAITING_BYTES_MAX
    }

    fn conn(&self) -> Option<PeerConn> {
        self.batches.front().map(|batch| batch.conn)
    }
}

impl Member {
    /// Passes packets to the learner, unless they must wait or it has no room for them.
    pub(super) fn admit_packets(
        &mut self,
        now: Now,
        conn: PeerConn,
        packets: Vec<QuorumPacket>,
        shell: &mut dyn MemberShell,
    ) {
        let mut batch = Batch { conn, received_ms: now.mono_ms, packets };
        if self.purge_wait.conn() != Some(conn) {
            let Some(delayed) = self.try_to_learn(now, batch, shell) else { return };
            tracing::warn!("the leader's transactions wait for the disk space that a purge is about to free");
            (batch, self.purge_wait) = (delayed, PurgeWait::default());
        }
        let ping = batch.packets.iter().rfind(|packet| packet.kind == kind::PING);
        self.purge_wait.notice = ping.map(LeaderNotice::of).or(self.purge_wait.notice);
        self.purge_wait.bytes += batch.bytes();
        self.purge_wait.batches.push_back(batch);
        if let Phase::Learning(learner) = &mut self.phase {
            learner.heard(now.mono_ms, conn);
        }
        self.apply_backpressure(shell);
    }

    /// Runs at each tick.
    pub(super) fn retry_waiting_packets(&mut self, now: Now, shell: &mut dyn MemberShell) {
        let was_full = self.purge_wait.is_full();
        while let Some(batch) = self.purge_wait.batches.pop_front() {
            let bytes = batch.bytes();
            if matches!(&self.phase, Phase::Learning(learner) if learner.conn() == Some(batch.conn))
                && let Some(delayed) = self.try_to_learn(now, batch, shell)
            {
                self.purge_wait.batches.push_front(delayed);
                if let (Phase::Learning(learner), Some(notice)) = (&mut self.phase, self.purge_wait.notice) {
                    learner.set_notice(notice);
                }
                break;
            }
            self.purge_wait.bytes -= bytes;
        }
        if was_full {
            self.apply_backpressure(shell);
        }
    }

    /// The leader's notice, while packets are waiting.
    #[cfg(test)]
    pub(crate) fn notice_during_wait(&self) -> Option<LeaderNotice> {
        let Phase::Learning(learner) = &self.phase else { return None };
        self.purge_wait.conn().map(|_| learner.notice())
    }

    /// Returns the batch if it must wait.
    fn try_to_learn(&mut self, now: Now, batch: Batch, shell: &mut dyn MemberShell) -> Option<Batch> {
        // A purge may become pending, or end, during the check.
        let was_pending = self.replica.budget().purge_is_pending.get();
        let Some(lack) = self.lacks_room_for(batch.conn, &batch.packets, shell) else {
            self.learn_packets(now, batch.conn, batch.packets, shell);
            return None;
        };
        let limit_ms = self.options.learner.tick_ms.saturating_mul(self.options.learner.sync_limit);
        if matches!(lack, Lack::Disk(_))
            && (was_pending || self.replica.budget().purge_is_pending.get())
            && now.mono_ms.saturating_sub(batch.received_ms) < limit_ms
        {
            return Some(batch);
        }
        let mut out = Vec::new();
        self.step_aside(now, lack, &mut out);
        self.run_learner(now, out, shell);
        None
    }
}
