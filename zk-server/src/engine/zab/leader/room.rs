//! The room of the ensemble: what the followers lack, how fast clients may write, and the memory of the learners' backlogs.

use super::link::{Link, Step};
use super::{CloseReason, Leader, Output, PeerConn, ServerId};
use crate::engine::zab::ack_timer::STALL_MS;
use crate::engine::zab::wire::{LeaderExtension, Shortage};
use crate::model::budget::{UNLIMITED, WriteRates, rate_for_buffer};

/// How long writes are not slowed down for an observer that has failed to catch up. Each further failure doubles it.
const PAUSE_MIN_MS: u64 = 30_000;
const PAUSE_MAX_MS: u64 = 600_000;

/// An observer that has failed to catch up although writes were slowed down.
#[derive(Debug, Clone, Copy)]
pub(super) struct FailedObserver {
    pause_ms: u64,
    until_ms: u64,
}

impl Link {
    fn has_room(&self) -> bool {
        self.is_synced_follower() && self.shortage.is_none()
    }

    /// The bytes that wait for this learner.
    fn backlog(&self) -> u64 {
        (self.held.len() + self.outbox.len() + self.unsent) as u64
    }
}

impl Leader {
    /// What the followers lack, if those that lack nothing form no quorum with this server.
    pub(crate) fn shortage_of_followers(&self) -> Option<Shortage> {
        let shortage =
            self.links.values().filter(|link| link.follower).filter_map(|link| link.shortage).max()?;
        let has_room = |server| server == self.me || self.link_of(server).is_some_and(Link::has_room);
        (!self.electorates.quorum(has_room)).then_some(shortage)
    }

    /// A follower that could lead, if the followers that have room form a quorum without this server.
    pub(crate) fn successor_with_room(&self) -> Option<ServerId> {
        // Apache reports no shortage, and as the leader would refuse nothing.
        let is_known_to_have_room = |link: &Link| link.extended && link.has_room();
        let has_room = |server| self.link_of(server).is_some_and(is_known_to_have_room);
        let successors = self.successors(None).filter(|(_, link)| is_known_to_have_room(link));
        let (successor, _) = successors.max_by_key(|(_, link)| link.acked)?;
        self.electorates.quorum(has_room).then_some(successor)
    }

    /// Tells a follower to replace its history, if the other followers form a quorum with this server, keep their own, and
    /// log promptly. One whose disk is low does not count: it may fill up meanwhile, and sessions would expire without a
    /// quorum. A follower that gets no answer asks again.
    pub(super) fn release_for_replacement(&mut self, now_ms: u64, conn: PeerConn) {
        let keeps_history = |link: &Link| link.follower && link.up_to_date && !link.replaces_history;
        let Some(asking) = self.links.get(&conn).filter(|link| keeps_history(link)) else { return };
        let can_log = |link: &Link| {
            link.caught_up
                && link.shortage != Some(Shortage::Disk)
                && link.acks.current_latency_ms(now_ms) < STALL_MS
                && now_ms.saturating_sub(link.heard_ms) <= 2 * self.ping_interval_ms()
        };
        let remains = |link: &Link| link.sid != asking.sid && keeps_history(link) && can_log(link);
        // A handover may need this follower.
        if self.electorates.quorum(|server| server == self.me || self.link_of(server).is_some_and(remains))
            && !self.is_handing_over()
        {
            self.links.entry(conn).and_modify(|link| link.replaces_history = true);
            self.send_extension(conn, &LeaderExtension::ReplaceHistory);
        }
    }

    /// The bytes per second that each member's clients may write, given this server's `own` rates and the memory for
    /// all backlogs.
    ///
    /// A follower's disk counts only if the quorum needs it, because it may stay short.
    pub(crate) fn write_rate(&self, own: WriteRates, backlog_limit: u64) -> u64 {
        let acknowledges = |link: &&Link| link.is_synced_follower() && !link.replaces_history;
        let disk = self.electorates.reached(|server| match server == self.me {
            true => Some(UNLIMITED),
            false => {
                self.link_of(server).filter(acknowledges).map(|link| link.rates.unwrap_or_default().disk)
            }
        });
        own.lowest().min(disk.unwrap_or(UNLIMITED)).min(self.rate_of_learners(backlog_limit))
    }

    /// The write rate at which the learners can finish their snapshots and synchronizations. Those end, and might never
    /// succeed at the full rate, so every learner's count.
    pub(super) fn rate_of_learners(&self, backlog_limit: u64) -> u64 {
        let synchronizing = self.links.values().filter(|link| self.waits_for(link)).map(Link::backlog).sum();
        let snapshots = self.links.values().filter_map(|link| link.rates).map(|rates| rates.memory);
        snapshots.fold(rate_for_buffer(synchronizing, backlog_limit), u64::min)
    }

    /// Whether the backlog of a learner slows down the writes. An attempt that began without that gets no late help, because
    /// its failure would count.
    fn waits_for(&self, link: &Link) -> bool {
        let failed = link.sid.and_then(|sid| self.failed_observers.get(&sid));
        !link.caught_up && (link.follower || failed.is_none_or(|failed| link.connected_ms >= failed.until_ms))
    }

    /// Runs while the old values of snapshots slow down the writes. Ends the snapshots that must not cause that.
    pub(crate) fn drop_failed_observers(&mut self, out: &mut Vec<Output>) {
        let failed = self.links.iter().filter(|(_, link)| link.streaming && !self.waits_for(link));
        let failed: Vec<_> = failed.map(|(conn, link)| (*conn, link.backlog())).collect();
        failed
            .into_iter()
            .for_each(|(conn, bytes)| self.close(conn, CloseReason::Backlog(bytes as usize), out));
    }

    /// Each learner's part of the memory for all backlogs.
    pub(super) fn backlog_share(&self) -> u64 {
        self.backlog_limit / self.links.len().max(1) as u64
    }

    /// Runs before a learner is disconnected for more than its share of the backlogs.
    pub(super) fn note_failed_observer(&mut self, conn: PeerConn) {
        let Some(link) = self.links.get(&conn).filter(|link| !link.follower && self.waits_for(link)) else {
            return;
        };
        let (Some(server), now_ms) = (link.sid, link.heard_ms) else { return };
        self.failed_observers.retain(|_, failed| now_ms < failed.until_ms + PAUSE_MAX_MS);
        let previous = self.failed_observers.get(&server);
        let pause_ms = previous.map_or(PAUSE_MIN_MS, |failed| (2 * failed.pause_ms).min(PAUSE_MAX_MS));
        tracing::warn!(
            %server,
            pause_ms,
            "an observer cannot catch up although writes were slowed down; its attempts will not slow them down for a while"
        );
        self.failed_observers.insert(server, FailedObserver { pause_ms, until_ms: now_ms + pause_ms });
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
            let share = self.backlog_share();
            let goes_first = |link: &Link| !link.follower && !link.caught_up && link.backlog() > 0;
            let is_spare = |link: &Link| goes_first(link) || link.backlog() > share && !is_needed(link);
            let spare = self.links.iter().filter(|(_, link)| is_spare(link));
            let ranks = spare.map(|(conn, link)| (goes_first(link), link.backlog(), *conn));
            let Some((_, bytes, conn)) = ranks.max() else { return };
            self.close(conn, CloseReason::Backlog(bytes as usize), out);
        }
    }
}
