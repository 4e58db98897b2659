//! Passes leadership to a chosen voter.
//!
//! A **probe**, one round of PINGs, finds a successor that responds. Nothing is disturbed if there is none. If all
//! followers have the extension packets, the leader then **appoints** it: it announces the successor, and gives the learners
//! one round of PINGs to connect to it. It then names the successor after its last proposal, and steps down. The next epoch commits those proposals.
//!
//! Otherwise there must be an election, whose result two steps determine:
//!
//! 1. **Drain.** The leader accepts no more requests, and waits until its proposals are committed and have reached the
//!    learners, so that none of them has to truncate or needs a snapshot.
//! 2. **Mark.** It proposes one empty transaction to the successor alone. With the highest zxid, the successor wins
//!    the election that follows.

use zk_proto::Zxid;

use super::link::Link;
use super::{Leader, Phase, Proposal, ServerId, ToLearner};
use crate::engine::zab::ack_timer::is_much_slower;
use crate::engine::zab::wire::LeaderExtension;

/// The limit for the probe, and again for the rest, during which writes wait.
const STAGE_MAX_MS: u64 = 1000;

/// How long the drain waits for learners other than the successor.
const OTHERS_MAX_MS: u64 = 50;

/// Why a handover does not start.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum HandoverRefusal {
    /// This server is not an established leader.
    #[error("the server is no longer the leader; another transfer or an election has intervened")]
    NotLeading,
    /// Another handover or a reconfiguration has not finished.
    #[error("another transfer or a reconfiguration is in progress")]
    Busy,
    /// The requested successor is not a voter, or has weight 0.
    #[error("server {0} is not a voter that can lead")]
    NotEligible(ServerId),
    /// The requested successor is not a synchronized follower.
    #[error("server {0} is not connected to the leader and synchronized")]
    NotReady(ServerId),
    /// No voter is a synchronized follower.
    #[error("no other voter is connected to the leader and synchronized")]
    NoSuccessor,
}

/// What the caller of [`Leader::advance_handover`] must do next.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum HandoverStep {
    /// No successor responded. The leader continues as before.
    Cancelled,
    /// Flush.
    Announced,
    /// Flush, step down, and follow this server.
    Appointed(ServerId),
    /// Stop preparing transactions.
    Freeze,
    /// Pass an empty transaction with this zxid to [`Leader::mark_successor`].
    Mark(Zxid),
    /// Step down, and vote for this server with this zxid. `None` if it failed to acknowledge the mark in time.
    StepDown(Option<(ServerId, Zxid)>),
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Handover {
    stage: Stage,
    /// The PING round of the stage.
    round: u64,
    /// When the probe or the drain began.
    since_ms: u64,
    for_slow_log: bool,
}

#[derive(Debug, Clone, Copy)]
enum Stage {
    Probing { wanted: Option<ServerId> },
    Announced { successor: ServerId },
    Draining { successor: ServerId },
    Marked { successor: ServerId, zxid: Zxid },
}

impl Leader {
    /// Starts a handover to `wanted`, or to an up-to-date voter.
    pub(crate) fn start_handover(
        &mut self,
        now_ms: u64,
        wanted: Option<ServerId>,
    ) -> Result<(), HandoverRefusal> {
        if self.phase != Phase::Broadcast {
            return Err(HandoverRefusal::NotLeading);
        }
        if self.handover.is_some() || self.reconfig.is_some() || self.retired {
            return Err(HandoverRefusal::Busy);
        }
        if self.successors(wanted).next().is_none() {
            return Err(match wanted {
                Some(server) if self.may_lead(server) => HandoverRefusal::NotReady(server),
                Some(server) => HandoverRefusal::NotEligible(server),
                None => HandoverRefusal::NoSuccessor,
            });
        }
        let round = self.start_round();
        self.handover =
            Some(Handover { stage: Stage::Probing { wanted }, round, since_ms: now_ms, for_slow_log: false });
        Ok(())
    }

    /// Starts a handover because the local log is slow. Returns whether it has started.
    pub(crate) fn start_slow_log_handover(&mut self, now_ms: u64) -> bool {
        let has_started = self.start_handover(now_ms, None).is_ok();
        self.handover.iter_mut().for_each(|handover| handover.for_slow_log |= has_started);
        has_started
    }

    pub(crate) fn is_handing_over(&self) -> bool {
        self.handover.is_some()
    }

    /// Whether forwarded requests are dropped. Their learners submit them to the next leader, or close the connections.
    pub(super) fn is_frozen(&self) -> bool {
        self.handover
            .is_some_and(|handover| matches!(handover.stage, Stage::Draining { .. } | Stage::Marked { .. }))
    }

    /// Whether the epoch's zxids are nearly exhausted.
    pub(crate) fn needs_new_epoch(&self) -> bool {
        self.proposed.counter() >= self.options.roll_over_counter && self.proposed > self.epoch.start()
    }

    fn may_lead(&self, server: ServerId) -> bool {
        let ensemble = &self.electorates.committed.ensemble;
        ensemble.is_voter(server) && ensemble.weight(server) > 0
    }

    pub(super) fn successors(&self, wanted: Option<ServerId>) -> impl Iterator<Item = (ServerId, &Link)> {
        let synced = self.links.values().filter(|link| link.follower && link.up_to_date);
        let synced = synced.filter_map(|link| Some((link.sid?, link)));
        synced.filter(move |(server, _)| {
            self.may_lead(*server) && wanted.is_none_or(|wanted| wanted == *server)
        })
    }

    /// Whether a quorum will follow an appointed successor. This server's clients must be held, because their writes
    /// complete only in the next epoch.
    fn may_appoint(&self) -> bool {
        let will_follow = |sid| sid == self.me || self.link_of(sid).is_some_and(|link| link.up_to_date);
        self.notice.records_moves
            && !self.plain_learners().any(|link| link.follower)
            && self.electorates.quorum(will_follow)
    }

    /// Call after each [`Leader::flush`], with nothing prepared that is not proposed.
    pub(crate) fn advance_handover(&mut self, now_ms: u64) -> Option<HandoverStep> {
        let Handover { stage, round, since_ms, for_slow_log } =
            self.handover.filter(|_| self.phase == Phase::Broadcast)?;
        let waited_ms = now_ms.saturating_sub(since_ms);
        let has_acked = |server, zxid| self.link_of(server).and_then(Link::counted_ack) >= Some(zxid);
        let must_cancel = |wanted| {
            waited_ms >= STAGE_MAX_MS
                || self.reconfig.is_some()
                || self.retired
                || self.successors(wanted).next().is_none()
        };
        match stage {
            Stage::Probing { wanted } if must_cancel(wanted) => self.cancel_handover(),
            Stage::Announced { successor } if must_cancel(Some(successor)) => self.cancel_handover(),
            Stage::Announced { successor } if self.link_of(successor)?.confirmed >= round => {
                self.send_to_all(&LeaderExtension::Successor { server: successor, for_slow_log });
                Some(HandoverStep::Appointed(successor))
            }
            Stage::Probing { wanted } => {
                // A follower answers PINGs even while its disk is stalled, so it must also be acknowledging.
                let fastest_ms =
                    self.successors(wanted).map(|(_, link)| link.acks.latency_ms(now_ms)).min()?;
                let is_ready = |link: &Link| {
                    link.confirmed >= round
                        && link.acks.waiting(now_ms).is_none_or(|(_, unacked_ms)| unacked_ms <= waited_ms)
                        // The fastest may have failed.
                        && (!is_much_slower(link.acks.latency_ms(now_ms), fastest_ms) || waited_ms >= STAGE_MAX_MS / 2)
                };
                let ready = self.successors(wanted).filter(|(_, link)| is_ready(link));
                let (successor, _) = ready.max_by_key(|(_, link)| (link.shortage.is_none(), link.acked))?;
                let (stage, step) = if self.may_appoint() {
                    self.send_to_all(&LeaderExtension::Prepare(successor));
                    (Stage::Announced { successor }, HandoverStep::Announced)
                } else {
                    (Stage::Draining { successor }, HandoverStep::Freeze)
                };
                self.handover =
                    Some(Handover { stage, round: self.start_round(), since_ms: now_ms, for_slow_log });
                Some(step)
            }
            Stage::Marked { successor, zxid } if has_acked(successor, zxid) => {
                Some(HandoverStep::StepDown(Some((successor, zxid))))
            }
            Stage::Draining { successor } | Stage::Marked { successor, .. }
                if waited_ms >= STAGE_MAX_MS
                    || self.link_of(successor).is_none_or(|link| !link.up_to_date) =>
            {
                Some(HandoverStep::StepDown(None))
            }
            Stage::Draining { successor } => {
                let committed = self.committed == self.proposed && self.pending_syncs() == 0;
                let received = self.links.values().all(|link| !link.up_to_date || link.confirmed >= round);
                if !committed
                    || !has_acked(successor, self.proposed)
                    || !received && waited_ms < OTHERS_MAX_MS
                {
                    return None;
                }
                let zxid = self.proposed.max(self.epoch.start()).next();
                Some(zxid.map_or(HandoverStep::StepDown(None), HandoverStep::Mark))
            }
            Stage::Announced { .. } | Stage::Marked { .. } => None,
        }
    }

    fn cancel_handover(&mut self) -> Option<HandoverStep> {
        self.handover.take().map(|_| HandoverStep::Cancelled)
    }

    fn send_to_all(&mut self, extension: &LeaderExtension) {
        for link in self.links.values_mut().filter(|link| link.extended && link.up_to_date) {
            extension.encode(link.outbox.tail());
        }
    }

    /// Completes [`HandoverStep::Mark`]. This leader neither logs nor commits the transaction; the successor's epoch
    /// commits it.
    pub(crate) fn mark_successor(&mut self, mark: &Proposal) {
        let Some(Handover { stage, .. }) = &mut self.handover else { return };
        let Stage::Draining { successor } = *stage else { return };
        debug_assert!(
            self.committed == self.proposed && mark.zxid > self.proposed,
            "the mark must be the only uncommitted transaction"
        );
        *stage = Stage::Marked { successor, zxid: mark.zxid };
        if let Some(link) = self.by_server.get(&successor).and_then(|conn| self.links.get_mut(conn)) {
            ToLearner::encode_proposal(mark, link.outbox.tail());
            link.sent = mark.zxid;
        }
    }
}
