//! Delays the leader's packets while the log lacks only the space that a purge is about to return.
//!
//! A complete snapshot can no longer give way to the log, and a learner that stepped aside for it would stay out much longer
//! than the purge takes. To the protocol, the wait is a slow network, so the learner's read timeout limits it.

use super::{Member, MemberShell, Now, PeerConn, Phase};
use crate::engine::zab::wire::QuorumPacket;

/// The connection is paused meanwhile, so this holds only what had been read already.
#[derive(Debug)]
pub(super) struct PurgeWait {
    conn: PeerConn,
    batches: Vec<Vec<QuorumPacket>>,
}

impl Member {
    /// Whether packets of this connection are waiting, which later ones must not overtake.
    pub(super) fn waits_for_purge(&self, conn: PeerConn) -> bool {
        self.purge_wait.as_ref().is_some_and(|wait| wait.conn == conn)
    }

    pub(super) fn delay_until_purge(
        &mut self,
        conn: PeerConn,
        packets: Vec<QuorumPacket>,
        shell: &mut dyn MemberShell,
    ) {
        self.purge_wait.take_if(|wait| wait.conn != conn);
        let wait = self.purge_wait.get_or_insert(PurgeWait { conn, batches: Vec::new() });
        wait.batches.push(packets);
        self.apply_backpressure(shell);
    }

    /// Runs at each tick.
    pub(super) fn check_purge_wait(&mut self, now: Now, shell: &mut dyn MemberShell) {
        let current = if let Phase::Learning(learner) = &self.phase { learner.conn() } else { None };
        self.purge_wait.take_if(|wait| Some(wait.conn) != current);
        let is_pending = self.replica.budget().purge_is_pending.get();
        if let Some(PurgeWait { conn, batches }) = self.purge_wait.take_if(|_| !is_pending) {
            batches.into_iter().for_each(|packets| self.packets(now, conn, packets, shell));
            self.apply_backpressure(shell);
        }
    }
}
