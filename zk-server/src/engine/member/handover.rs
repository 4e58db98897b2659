//! Planned handover: executes the steps of [`Leader::advance_handover`](crate::engine::zab::leader::Leader).

mod succession;

use std::collections::{BTreeMap, VecDeque};

use zk_proto::{ErrorCode, Zxid};

use self::succession::Succession;
use super::{Input, Member, MemberShell, Next, Now, PeerPort, Phase};
use crate::engine::txn::{self, Txn, TxnHeader, kind};
use crate::engine::zab::election::Vote;
use crate::engine::zab::leader::{HandoverRefusal, HandoverStep};
use crate::engine::zab::{PeerState, Proposal, ServerId};
use crate::model::membership::HostPort;

/// The least time between two handovers because of a slow log. It prevents flapping if the role itself makes a log slow.
const SLOW_HANDOVER_INTERVAL_MS: u64 = 600_000;

/// How long a leader's disk must be low before it hands over, and the time between two attempts.
const LOW_DISK_DELAY_MS: u64 = 1000;

/// This server's part in a change of leader without an election.
#[derive(Debug, Default)]
pub(super) struct Handover {
    /// When this server last started or took part in a handover because of a slow log.
    last_slow_ms: Option<u64>,
    /// When this server, as a leader whose disk alone is low, hands over.
    for_disk_ms: Option<u64>,
    /// The leader that a reconfiguration designated to replace this server.
    designated: Option<ServerId>,
    succession: Option<Succession>,
    /// Inputs that waited for a succession, and are processed before the current step ends.
    released: VecDeque<Input>,
}

impl Handover {
    /// Whether a leader that reports at each tick whether it alone `is_low` must hand over now.
    pub(super) fn is_due_for_disk(&mut self, now_ms: u64, is_low: bool) -> bool {
        self.for_disk_ms = is_low.then(|| self.for_disk_ms.unwrap_or(now_ms + LOW_DISK_DELAY_MS));
        self.for_disk_ms.take_if(|due_ms| now_ms >= *due_ms).is_some()
    }

    pub(super) fn took_part_for_slow_log(&mut self, now_ms: u64) {
        self.last_slow_ms = Some(now_ms);
    }

    pub(super) fn designate(&mut self, leader: Option<ServerId>) {
        self.designated = leader;
    }

    pub(super) fn take_designated(&mut self) -> Option<ServerId> {
        self.designated.take()
    }

    pub(super) fn next_released(&mut self) -> Option<Input> {
        self.released.pop_front()
    }

    pub(super) fn role_ended(&mut self) {
        self.for_disk_ms = None;
    }
}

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

    /// The election ports of this leader's synchronized voters.
    pub(crate) fn election_ports_of_followers(&self) -> BTreeMap<ServerId, Vec<HostPort>> {
        let Phase::Leading(leader) = &self.phase else { return BTreeMap::new() };
        let voters = leader.status().learners.into_iter().filter(|learner| learner.voter && learner.synced);
        voters.map(|learner| (learner.sid, self.configs.addresses(learner.sid, PeerPort::Election))).collect()
    }

    /// Whether this server and the selected voters form a quorum.
    pub(crate) fn forms_quorum_with(&self, selected: impl Fn(&ServerId) -> bool) -> bool {
        let config = self.configs.committed();
        config.is_quorum(&config.voters().filter(selected).chain([self.options.me]).collect())
    }

    /// Whether this server has started a handover and still leads.
    pub fn is_handing_over(&self) -> bool {
        matches!(&self.phase, Phase::Leading(leader) if leader.is_handing_over())
    }

    /// Whether this server's leader may still need it for a quorum, although the other voters could form one. A leader that
    /// has handed over should not exit before this is `false`.
    pub fn is_needed_by_leader(&self) -> bool {
        let is_released =
            matches!(&self.phase, Phase::Learning(learner) if learner.notice().has_other_quorum);
        !is_released && self.configs.committed().is_quorum(&self.voting.connections().connected().collect())
    }

    /// How long a stopping leader stays in all while its successor needs it, in ms. A successor without the extensions
    /// never says that it has another quorum, so waiting long for it would delay every shutdown.
    pub fn longest_stay_ms(&self) -> u64 {
        match &self.phase {
            Phase::Learning(learner) if learner.is_extended() && self.clients.are_served() => 20_000,
            _ => 4_000,
        }
    }

    /// Starts a handover if the epoch's zxids run out, or if this leader's log stays slow.
    pub(super) fn hand_over_if_needed(&mut self, Now { mono_ms: now_ms, .. }: Now, shell: &dyn MemberShell) {
        let Phase::Leading(leader) = &mut self.phase else { return };
        let has_waited =
            self.handover.last_slow_ms.is_none_or(|last_ms| now_ms >= last_ms + SLOW_HANDOVER_INTERVAL_MS);
        if leader.needs_new_epoch() && leader.start_handover(now_ms, None).is_ok() {
            tracing::info!("starting a handover because the epoch's zxids are nearly exhausted");
        } else if leader.take_slow_verdict()
            && has_waited
            && shell.can_connect()
            && leader.start_slow_log_handover(now_ms)
        {
            self.handover.last_slow_ms = Some(now_ms);
            let log_latency_ms = self.log_timer.latency_ms(now_ms);
            tracing::warn!(
                log_latency_ms,
                "starting a handover because this server's disk is much slower than its followers'"
            );
        }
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
                    self.stop_for_election(now, shell);
                }
                HandoverStep::Cancelled => {
                    tracing::warn!("no successor responded; this server remains the leader")
                }
                HandoverStep::Announced => {}
                HandoverStep::Appointed(successor) => {
                    tracing::info!(%successor, "handing over leadership");
                    self.replica.freeze();
                    self.drain_upstream(now, shell);
                    let state = self.successor_appointed(now, successor);
                    self.stop(
                        now,
                        Next::Become(state, successor),
                        false,
                        self.retry_state.after_election(),
                        shell,
                    );
                }
                HandoverStep::Freeze => self.replica.freeze(),
                HandoverStep::Mark(zxid) => leader.mark_successor(&empty_transaction(zxid, now)),
                HandoverStep::StepDown(Some((successor, zxid))) => {
                    tracing::info!(%successor, "handing over leadership");
                    let vote =
                        Vote { peer_epoch: i64::from(zxid.epoch()), zxid: zxid.0, leader: successor.0 };
                    self.voting.prefer(vote);
                    self.stop_for_election(now, shell);
                }
                HandoverStep::StepDown(None) => {
                    tracing::warn!("the successor failed during the handover; stepping down for an election");
                    self.stop_for_election(now, shell);
                }
            }
            self.drain_upstream(now, shell);
        }
    }

    /// Prepares for the leadership of an appointed successor. Returns this server's state under it.
    pub(super) fn successor_appointed(&mut self, now: Now, successor: ServerId) -> PeerState {
        if successor == self.options.me {
            return PeerState::Leading;
        }
        self.voting.await_successor(now.mono_ms + self.options.learner.dial_delay_ms, successor);
        self.configs.learner_state(self.options.me)
    }
}

/// The record of a failed request of no session. It changes nothing but the zxid, on Apache's servers too.
fn empty_transaction(zxid: Zxid, now: Now) -> Proposal {
    let header = TxnHeader { client_id: 0, cxid: 0, zxid, time_ms: now.wall_ms, kind: kind::ERROR };
    let mut payload = Vec::new();
    txn::encode(&header, &Txn::Error(ErrorCode::CONNECTION_LOSS), None, &mut payload);
    Proposal { zxid, payload: payload.into() }
}
