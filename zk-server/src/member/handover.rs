//! Planned handover: executes the steps of [`Leader::advance_handover`](crate::zab::leader::Leader).

use zk_proto::{ErrorCode, Zxid};

use super::{Member, MemberShell, Next, Now, Phase};
use crate::txn::{self, Txn, TxnHeader, kind};
use crate::zab::election::Vote;
use crate::zab::leader::{HandoverRefusal, HandoverStep};
use crate::zab::{Proposal, ServerId};

impl Member {
    /// Starts passing leadership to `successor`, or to an up-to-date voter. It proceeds with the next steps.
    ///
    /// # Errors
    /// This server does not lead, or has no successor. Nothing has changed.
    pub fn start_handover(&mut self, now: Now, successor: Option<ServerId>) -> Result<(), HandoverRefusal> {
        match &mut self.phase {
            Phase::Leading(leader) => leader.start_handover(now.mono_ms, successor),
            _ => Err(HandoverRefusal::NotLeading),
        }
    }

    /// Whether this server has started a handover and still leads.
    pub fn is_handing_over(&self) -> bool {
        matches!(&self.phase, Phase::Leading(leader) if leader.is_handing_over())
    }

    pub(super) fn advance_handover(&mut self, now: Now, shell: &mut dyn MemberShell) {
        while let Phase::Leading(leader) = &mut self.phase
            && let Some(step) = leader.advance_handover(now.mono_ms)
        {
            match step {
                HandoverStep::Cancelled if leader.needs_new_epoch() => {
                    tracing::warn!(
                        "no successor responded; stepping down because the epoch's zxids are exhausted"
                    );
                    self.stop(now, Next::Election, false, self.retry_state, shell);
                }
                HandoverStep::Cancelled => {
                    tracing::warn!("no successor responded; this server remains the leader")
                }
                HandoverStep::Freeze => self.replica.freeze(),
                HandoverStep::Mark(zxid) => leader.mark_successor(&empty_transaction(zxid, now)),
                HandoverStep::StepDown(Some((successor, zxid))) => {
                    tracing::info!(%successor, "handing over leadership");
                    let vote =
                        Vote { peer_epoch: i64::from(zxid.epoch()), zxid: zxid.0, leader: successor.0 };
                    self.election.prefer(vote);
                    self.stop(now, Next::Election, false, self.retry_state, shell);
                }
                HandoverStep::StepDown(None) => {
                    tracing::warn!("the successor failed during the handover; stepping down for an election");
                    self.stop(now, Next::Election, false, self.retry_state, shell);
                }
            }
            self.drain_upstream(now, shell);
        }
    }
}

/// The record of a failed request of no session. It changes nothing but the zxid, on Apache's servers too.
fn empty_transaction(zxid: Zxid, now: Now) -> Proposal {
    let header = TxnHeader { client_id: 0, cxid: 0, zxid, time_ms: now.wall_ms, kind: kind::ERROR };
    let mut payload = Vec::new();
    txn::encode(&header, &Txn::Error(ErrorCode::CONNECTION_LOSS), None, &mut payload);
    Proposal { zxid, payload: payload.into() }
}
