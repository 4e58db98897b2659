//! What the servers say about themselves, and which of them the quorum can do without.

use std::collections::BTreeMap;

use super::state::{Key, STOPPING, State};
use super::{Id, Wanted};

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Role {
    /// It runs, but has no leader or is not in sync.
    Looking,
    Following,
    Leading {
        voters: usize,
    },
}

/// The servers that have replied.
#[derive(Clone, Debug, Default)]
pub struct Ensemble {
    pub roles: BTreeMap<Id, Role>,
    /// The servers whose log takes so long that they may soon leave the quorum.
    pub stalled: Vec<Id>,
    /// The least memory limit that holds the tree.
    pub memory_needed: u64,
}

#[derive(Clone, Copy)]
pub struct Leader {
    pub id: Id,
    pub voters: usize,
}

impl Ensemble {
    pub fn runs(&self, id: Id) -> bool {
        self.roles.contains_key(&id)
    }

    pub fn serves(&self, id: Id) -> bool {
        self.roles.get(&id).is_some_and(|role| *role != Role::Looking)
    }

    /// Whether the member serves, and has no permission to stop.
    pub fn is_available(&self, id: Id, state: &State) -> bool {
        self.serves(id) && state.get(Key::Credentials(id)) != Some(STOPPING)
    }

    pub fn leaders(&self) -> impl Iterator<Item = Leader> {
        self.roles.iter().filter_map(|(&id, role)| match *role {
            Role::Leading { voters } => Some(Leader { id, voters }),
            _ => None,
        })
    }

    /// `None` also while a deposed leader has not noticed its successor.
    pub fn leader(&self) -> Option<Leader> {
        let mut leaders = self.leaders();
        leaders.next().filter(|_| leaders.next().is_none())
    }

    /// Whether an ensemble of `voters` can do without `id` as well as it ever will.
    pub fn can_spare(&self, id: Id, voters: usize, wanted: Wanted, state: &State) -> bool {
        // A stalled disk is no substitute for one that works.
        let can_log = |other| !self.stalled.contains(&other) || self.stalled.contains(&id);
        let others = (1..=voters)
            .filter(|&other| other != id && self.is_available(other, state) && can_log(other))
            .count();
        // Even a higher ID needs this check, because it can be a voter after a change by hand.
        if id <= voters && (wanted.has_groups || voters == 1 || (voters == 2 && wanted.replicas == 2)) {
            // The quorum may always need this member.
            others + 1 == voters
        } else {
            others > voters / 2
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn can_spare(id: Id, voters: usize, serving: &[Id], stalled: &[Id]) -> bool {
        let roles = serving.iter().map(|&id| (id, Role::Following)).collect();
        let ensemble = Ensemble { roles, stalled: stalled.to_vec(), memory_needed: 0 };
        ensemble.can_spare(id, voters, Wanted { replicas: 3, ..Wanted::default() }, &State::default())
    }

    #[test]
    fn a_stalled_disk_replaces_only_another() {
        assert!(!can_spare(3, 3, &[1, 2, 3], &[1]));
        assert!(can_spare(1, 3, &[1, 2, 3], &[1]) && can_spare(3, 3, &[1, 2, 3], &[1, 2, 3]));
    }

    #[test]
    fn the_last_member_is_needed_after_the_first_was_removed_by_hand() {
        assert!(!can_spare(3, 2, &[2, 3], &[]) && can_spare(3, 2, &[1, 2, 3], &[]));
    }
}
