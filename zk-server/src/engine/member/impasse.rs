//! Ends a leader's attempt before `initLimit` if a voter that it needs can take part only after another election.
//!
//! That election may not help: the voter may be unable to lead, and the others may only be slow. So the wait doubles with
//! each attempt that ends in this way, until a leader is established.

use std::collections::BTreeSet;

use super::{Member, MemberShell, Now, Phase};
use crate::engine::zab::wire::Notification;
use crate::engine::zab::{PeerState, ServerId};

/// How long connected voters get to accept the epoch at first, and what the first repetition adds to any wait.
const WAIT_MS: u64 = 1000;

/// Prevents an overflow. In practice, `initLimit` ends the wait much sooner.
const DOUBLINGS_MAX: u32 = 16;

#[derive(Debug, Default)]
pub(super) struct Impasse {
    /// The looking voters that are ahead of this leader. They may not vote again for a minute.
    challengers: BTreeSet<ServerId>,
    /// When this attempt first needed another election.
    since_ms: Option<u64>,
    /// The attempts that were given up since the last established leader.
    given_up: u32,
}

impl Impasse {
    pub(super) fn elected(&mut self) {
        *self = Impasse { given_up: self.given_up, ..Default::default() };
    }

    pub(super) fn leader_established(&mut self) {
        self.given_up = 0;
    }

    /// Reports that the attempt needs another election, and returns whether to give it up now.
    fn gives_up(&mut self, now_ms: u64, first_wait_ms: u64) -> bool {
        let wait_ms = first_wait_ms + (WAIT_MS << self.given_up.min(DOUBLINGS_MAX)) - WAIT_MS;
        let is_due = now_ms >= *self.since_ms.get_or_insert(now_ms) + wait_ms;
        self.given_up += u32::from(is_due);
        is_due
    }
}

impl Member {
    /// Records whether the sender would rather be elected than join this leader.
    pub(super) fn note_challenger(&mut self, from: ServerId, vote: &Notification) {
        let (own, config) = (self.voting.election.vote(), self.configs.committed());
        let is_ahead = matches!(self.phase, Phase::Leading(_))
            && (vote.state, vote.leader) == (PeerState::Looking, from.0)
            && vote.zxid != -1
            && (vote.peer_epoch, vote.zxid) > (own.peer_epoch, own.zxid)
            && config.weight(from) > 0
            && config.is_voter(from);
        match is_ahead {
            true => self.voting.impasse.challengers.insert(from),
            false => self.voting.impasse.challengers.remove(&from),
        };
    }

    /// Returns whether this server has stopped leading.
    pub(super) fn end_impasse(&mut self, now: Now, shell: &mut dyn MemberShell) -> bool {
        let Phase::Leading(leader) = &self.phase else { return false };
        let is_alone = leader.is_deserted() || leader.is_unreached(now.mono_ms);
        let challenger = self.voting.impasse.challengers.first().filter(|_| is_alone);
        let (server, first_wait_ms) = match (challenger, leader.uncountable_voter()) {
            (Some(&server), _) => (server, 0),
            (None, Some(server)) => (server, WAIT_MS),
            (None, None) => return false,
        };
        if !self.voting.impasse.gives_up(now.mono_ms, first_wait_ms) {
            return false;
        }
        leader.report_missing_voters();
        tracing::warn!(%server, "a voter is ahead of this leader, or had accepted its epoch before; starting another election");
        self.stop_for_election(now, shell);
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_wait_grows_until_a_leader_is_established() {
        let wait_ms = |impasse: &mut Impasse, first_wait_ms| {
            impasse.elected();
            (0..20_000).find(|ms| impasse.gives_up(500 + ms, first_wait_ms)).unwrap()
        };
        let mut impasse = Impasse::default();
        assert_eq!([0; 4].map(|first| wait_ms(&mut impasse, first)), [0, 1000, 3000, 7000]);
        impasse.leader_established();
        assert_eq!([WAIT_MS; 3].map(|first| wait_ms(&mut impasse, first)), [1000, 2000, 4000]);
    }
}
