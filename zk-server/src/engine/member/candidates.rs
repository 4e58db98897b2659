//! What a member has heard from the other voters, beyond what the election algorithm counts.
//!
//! The best candidate may be unable to lead: its vote may have arrived through a third server, or a firewall may block
//! its quorum port. It would win every election, so the member ignores votes for it while the other voters may form a
//! quorum. That is as safe as losing those messages. If they elect no leader soon, the candidate gets another chance.

use std::collections::{BTreeMap, BTreeSet};

use crate::engine::zab::wire::Notification;
use crate::engine::zab::{PeerState, ServerId};

/// How long an elected leader may take to show itself. Apache's servers need over a second to leave their old role.
const UNHEARD_LEADER_MS: u64 = 2000;

/// How often the wait for an elected leader's answer doubles. Other servers answer only after they have synced a file.
const ANSWER_DOUBLINGS_MAX: u32 = 4;

/// How long an election may take without the failed leaders.
const IGNORE_MS: u64 = 3000;

/// How long a series of elections may take without them. Each can end quickly, with a winner that cannot lead either.
const REMEMBER_MS: u64 = 20_000;

/// A server that leads for this long has had time to answer. One that is unreachable yields after a second.
const TERM_MIN_MS: u64 = 750;

#[derive(Debug, Default)]
pub(super) struct Candidates {
    /// The voters from which any notification has arrived since the election began, and their latest states.
    heard: BTreeMap<ServerId, PeerState>,
    /// Those that have voted in it.
    voted: BTreeSet<ServerId>,
    /// The elected leader, if it has not been heard, and the deadline for that.
    unheard_leader: Option<(ServerId, u64)>,
    /// The elected leader, and the deadline for its answer on its quorum port.
    awaited: Option<(ServerId, u64)>,
    /// Attempts that a leader has not answered since the last established one.
    unanswered: u32,
    /// The elected leader, and when it first won the elections since the last established leader.
    elected: Option<(ServerId, u64)>,
    /// The elected leaders that never answered on their quorum port, and from when votes for them are ignored.
    failed: BTreeMap<ServerId, u64>,
    /// When each server first reported that it leads, unless it stopped within [`TERM_MIN_MS`].
    led: BTreeMap<ServerId, u64>,
}

impl Candidates {
    pub(super) fn election_started(&mut self, now_ms: u64) {
        if self.failed.values().max().is_some_and(|from_ms| now_ms >= from_ms + REMEMBER_MS) {
            self.forget_failures();
        }
        self.heard.clear();
        self.voted.clear();
        (self.unheard_leader, self.awaited) = (None, None);
    }

    pub(super) fn leader_established(&mut self) {
        (self.unheard_leader, self.awaited, self.unanswered) = (None, None, 0);
        self.forget_failures();
    }

    /// Gives the failed leaders another chance. If the other voters have elected one of them, only that one gets it: this
    /// server would otherwise forget the rest just before those voters pass over them all.
    pub(super) fn give_another_chance(&mut self) {
        let failures = self.failed.len();
        self.failed.retain(|server, _| self.heard.get(server) != Some(&PeerState::Leading));
        self.elected = None;
        if self.failed.len() == failures {
            self.forget_failures();
        }
    }

    fn forget_failures(&mut self) {
        self.elected = None;
        self.failed.clear();
        self.led.clear();
    }

    /// Records a voter's notification. Returns whether it is that voter's first vote in this election.
    pub(super) fn heard(&mut self, now_ms: u64, from: ServerId, notification: &Notification) -> bool {
        if notification.state == PeerState::Leading {
            self.led.entry(from).or_insert(now_ms);
        } else if self.led.get(&from).is_some_and(|since_ms| now_ms < since_ms + TERM_MIN_MS) {
            self.led.remove(&from);
        }
        if notification.leader != from.0 && !self.led.contains_key(&from) {
            // It did not answer because it has voted for another server.
            self.failed.remove(&from);
            self.elected.take_if(|(elected, _)| *elected == from);
        }
        self.heard.insert(from, notification.state);
        self.unheard_leader.take_if(|(leader, _)| *leader == from);
        notification.state == PeerState::Looking && self.voted.insert(from)
    }

    pub(super) fn has_failed(&self, now_ms: u64, server: ServerId) -> bool {
        self.failed.get(&server).is_some_and(|from_ms| now_ms >= *from_ms)
    }

    /// Whether the election that began at `since_ms` has ignored the failed leaders for too long.
    pub(super) fn is_stalled(&self, now_ms: u64, since_ms: u64) -> bool {
        self.failed.values().max().is_some_and(|from_ms| now_ms >= since_ms.max(*from_ms) + IGNORE_MS)
    }

    /// Records that this follower has elected another server.
    pub(super) fn elected(&mut self, now_ms: u64, leader: ServerId) {
        self.unheard_leader =
            (!self.heard.contains_key(&leader)).then_some((leader, now_ms + UNHEARD_LEADER_MS));
    }

    /// Starts the wait for a leader's answer on its quorum port. Without `timeout_ms`, only `initLimit` ends it.
    pub(super) fn await_answer(&mut self, now_ms: u64, leader: ServerId, timeout_ms: Option<u32>) {
        let wait_ms = timeout_ms.map(|timeout_ms| UNHEARD_LEADER_MS.max(timeout_ms.into()));
        self.awaited =
            wait_ms.map(|wait_ms| (leader, now_ms + (wait_ms << self.unanswered.min(ANSWER_DOUBLINGS_MAX))));
        self.elected = self.elected.filter(|(previous, _)| *previous == leader).or(Some((leader, now_ms)));
    }

    pub(super) fn awaits(&self, leader: ServerId) -> bool {
        self.awaited.is_some_and(|(awaited, _)| awaited == leader)
    }

    /// Whether to give up on `leader`, which has not answered on its quorum port.
    pub(super) fn is_overdue(&self, now_ms: u64, leader: ServerId) -> bool {
        let mut deadlines = self.unheard_leader.iter().chain(&self.awaited);
        deadlines.any(|&(awaited, deadline_ms)| awaited == leader && now_ms >= deadline_ms)
    }

    /// Records that `leader` has answered, so that a second attempt has no deadline.
    pub(super) fn answered(&mut self) {
        self.awaited = None;
    }

    /// Records that `leader` has not answered on its quorum port. The attempt may only have been early, so this has no effect
    /// until the leader has had time to show itself.
    pub(super) fn unanswered(&mut self, now_ms: u64, leader: ServerId) {
        self.unanswered += u32::from(self.is_overdue(now_ms, leader));
        if let Some((_, since_ms)) = self.elected.filter(|(elected, _)| *elected == leader) {
            let from_ms = self.failed.entry(leader).or_insert(since_ms + UNHEARD_LEADER_MS);
            *from_ms = now_ms.max(*from_ms);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn short_elections_do_not_pass_over_a_candidate_for_ever() {
        let (mut candidates, leader) = (Candidates::default(), ServerId(3));
        candidates.await_answer(0, leader, None);
        candidates.unanswered(60_000, leader);
        let forgotten_ms = (60_000..200_000).step_by(250).find(|&now_ms| {
            candidates.election_started(now_ms);
            !candidates.has_failed(now_ms, leader)
        });
        assert_eq!(forgotten_ms, Some(80_000));
    }
}
