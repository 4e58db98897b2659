//! What a member has heard from the other voters, beyond what the election algorithm counts.
//!
//! A vote can reach this server through a third one, so the elected server may be unreachable from here. The member
//! gives up on such a leader early, and then ignores relayed votes for it, or it would be elected again and again.
//!
//! After a handover, the server that relays the vote is the former leader. If the quorum needs it, it must also stop
//! supporting its successor.

use std::collections::BTreeSet;

use crate::zab::ensemble::Ensemble;
use crate::zab::wire::Notification;
use crate::zab::{PeerState, ServerId};

/// How long an elected leader may take to show itself. Apache's servers need over a second to leave their old role.
const UNHEARD_LEADER_MS: u64 = 2000;

/// How long votes for an unreachable leader are ignored.
const DISTRUST_MS: u64 = 10_000;

#[derive(Debug, Default)]
pub(super) struct Candidates {
    /// The voters from which any notification has arrived since the election began.
    heard: BTreeSet<ServerId>,
    /// Those that have voted in it.
    voted: BTreeSet<ServerId>,
    /// The elected leader, if it has not been heard, and the deadline for that.
    unheard_leader: Option<(ServerId, u64)>,
    /// A leader that was not heard in time, and until when relayed votes for it are ignored.
    distrusted: Option<(ServerId, u64)>,
    /// The voter to which this server has handed over, until it has followed a leader.
    successor: Option<ServerId>,
    /// A successor that did not lead, and until when all votes for it are ignored, including its own.
    abandoned: Option<(ServerId, u64)>,
}

impl Candidates {
    pub(super) fn election_started(&mut self) {
        self.heard.clear();
        self.voted.clear();
        self.unheard_leader = None;
    }

    pub(super) fn handed_over(&mut self, successor: ServerId) {
        self.successor = Some(successor);
    }

    /// Records a voter's notification. Returns whether it is that voter's first vote in this election.
    pub(super) fn heard(&mut self, from: ServerId, state: PeerState) -> bool {
        self.heard.insert(from);
        self.unheard_leader.take_if(|(leader, _)| *leader == from);
        self.distrusted.take_if(|(leader, _)| *leader == from);
        state == PeerState::Looking && self.voted.insert(from)
    }

    /// Whether a notification is a vote for a server that was elected and did not lead.
    pub(super) fn is_ignored(&self, now_ms: u64, notification: &Notification) -> bool {
        let is_for_it =
            |(leader, until_ms): (ServerId, u64)| notification.leader == leader.0 && now_ms < until_ms;
        notification.state == PeerState::Looking
            && self.distrusted.into_iter().chain(self.abandoned).any(is_for_it)
    }

    /// Records that another server has been elected.
    pub(super) fn elected(&mut self, now_ms: u64, leader: ServerId) {
        self.unheard_leader = (!self.heard.contains(&leader)).then_some((leader, now_ms + UNHEARD_LEADER_MS));
    }

    /// Whether to give up on `leader`, which has not answered on its quorum port either.
    pub(super) fn is_overdue(&self, now_ms: u64, leader: ServerId) -> bool {
        self.unheard_leader.is_some_and(|(unheard, deadline_ms)| unheard == leader && now_ms >= deadline_ms)
    }

    /// Records the end of an attempt to follow `leader`, and whether it ever answered on its quorum port.
    pub(super) fn attempt_ended(
        &mut self,
        now_ms: u64,
        leader: ServerId,
        answered: bool,
        me: ServerId,
        ensemble: &Ensemble,
    ) {
        if answered {
            (self.successor, self.abandoned) = (None, None);
            return;
        }
        let ignored = Some((leader, now_ms + DISTRUST_MS));
        if self.unheard_leader.is_some_and(|(unheard, _)| unheard == leader) {
            self.distrusted = ignored;
        }
        let others: BTreeSet<_> =
            self.heard.iter().copied().chain([me]).filter(|&voter| voter != leader).collect();
        if self.successor == Some(leader) && ensemble.is_quorum(&others) {
            self.abandoned = ignored;
        }
    }
}
