//! The room of the ensemble: what the followers lack, how fast clients may write, and the memory of the learners' backlogs.

use super::link::{Link, Step};
use super::{CloseReason, Leader, Output, ServerId};
use crate::engine::zab::wire::{LeaderExtension, Shortage};
use crate::model::room::{UNLIMITED, WriteRates, rate_for_buffer};

impl Link {
    /// Whether this follower has neither this shortage nor a worse one.
    fn is_free_of(&self, shortage: Shortage) -> bool {
        self.is_synced_follower() && self.shortage < Some(shortage)
    }

    /// The bytes that wait for this learner.
    fn backlog(&self) -> u64 {
        (self.held.len() + self.outbox.len() + self.unsent) as u64
    }
}

impl Leader {
    /// The worst shortage that a follower has, and that every quorum with this server includes.
    pub(crate) fn shortage_of_followers(&self) -> Option<Shortage> {
        let worst =
            self.links.values().filter(|link| link.follower).filter_map(|link| link.shortage).max()?;
        [worst, Shortage::Memory].into_iter().find(|shortage| {
            let is_free = |server| self.link_of(server).is_some_and(|link| link.is_free_of(*shortage));
            !self.electorates.quorum(|server| server == self.me || is_free(server))
        })
    }

    /// A follower that could lead, if the followers that have disk space form a quorum without this server.
    pub(crate) fn successor_with_room(&self) -> Option<ServerId> {
        // Apache reports no shortage, and as the leader would refuse nothing.
        let is_known_to_have_room = |link: &Link| link.extended && link.is_free_of(Shortage::Disk);
        let has_room = |server| self.link_of(server).is_some_and(is_known_to_have_room);
        let successors = self.successors(None).filter(|(_, link)| is_known_to_have_room(link));
        let (successor, _) = successors.max_by_key(|(_, link)| link.acked)?;
        self.electorates.quorum(has_room).then_some(successor)
    }

    /// The bytes per second that each member's clients may write, given this server's `own` rates and the memory for
    /// all backlogs.
    ///
    /// A follower's low disk counts only if the quorum needs it, because it may stay low. Until then it always counts, so
    /// that no burst of writes makes it low.
    pub(crate) fn write_rate(&self, own: WriteRates, backlog_limit: u64) -> u64 {
        let acknowledges = |link: &&Link| link.is_synced_follower();
        let disk = self.electorates.reached(|server| match server == self.me {
            true => Some(UNLIMITED),
            false => {
                self.link_of(server).filter(acknowledges).map(|link| link.rates.unwrap_or_default().disk)
            }
        });
        let short =
            self.links.values().filter(|link| link.is_free_of(Shortage::Disk)).filter_map(|link| link.rates);
        let own = short.map(|rates| rates.disk).fold(own.lowest(), u64::min);
        own.min(disk.unwrap_or(UNLIMITED)).min(self.rate_of_learners(backlog_limit))
    }

    /// The write rate at which the learners can finish their snapshots and synchronizations. Those end, and might never
    /// succeed at the full rate, so every learner's count.
    pub(super) fn rate_of_learners(&self, backlog_limit: u64) -> u64 {
        let synchronizing = self.links.values().filter(|link| !link.caught_up).map(Link::backlog).sum();
        let snapshots = self.links.values().filter_map(|link| link.rates).map(|rates| rates.memory);
        snapshots.fold(rate_for_buffer(synchronizing, backlog_limit), u64::min)
    }

    /// Tells the learners how fast their clients may write, if that has changed.
    pub(crate) fn announce_write_rate(&mut self, rate: u64) {
        for link in self.links.values_mut().filter(|link| link.up_to_date && link.rates.is_some()) {
            if std::mem::replace(&mut link.write_rate, rate) != rate {
                LeaderExtension::WriteRate(rate).encode(link.outbox.tail());
            }
        }
    }

    /// Disconnects the learners with the largest backlogs until all fit in `limit` bytes, but none that the quorum needs.
    /// Writes wait for those, which bounds their backlog. An observer that has not caught up goes first, because it would
    /// take the room of a follower that is catching up.
    pub(crate) fn limit_backlogs(&mut self, limit: u64, out: &mut Vec<Output>) {
        self.backlog_limit = limit;
        while self.links.values().map(Link::backlog).sum::<u64>() > limit {
            let is_needed = |link: &Link| {
                let counts = |server| self.link_of(server).is_some_and(|link| link.step == Step::Synced);
                !self.relays
                    && link.step == Step::Synced
                    && !self
                        .electorates
                        .quorum(|server| server == self.me || Some(server) != link.sid && counts(server))
            };
            let share = limit / self.links.len().max(1) as u64;
            let goes_first = |link: &Link| !link.follower && !link.caught_up && link.backlog() > 0;
            let is_spare = |link: &Link| goes_first(link) || link.backlog() > share && !is_needed(link);
            let spare = self.links.iter().filter(|(_, link)| is_spare(link));
            let ranks = spare.map(|(conn, link)| (goes_first(link), link.backlog(), *conn));
            let Some((_, bytes, conn)) = ranks.max() else { return };
            self.close(conn, CloseReason::Backlog(bytes as usize), out);
        }
    }
}
