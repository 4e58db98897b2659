//! Linearizable `sync`.
//!
//! A `sync` completes once all earlier proposals are committed and a quorum has answered a PING sent after
//! it. That proves that no other server was leader when the request arrived, so a following read is not
//! stale. (Apache skips the confirmation, so a deposed leader serves stale reads until it notices.)
//!
//! PINGs are sent in rounds. One round is in flight at a time, and requests that arrive meanwhile share the
//! next.
//!
//! Session confirmations share the rounds, but wait for no commit.

use std::collections::VecDeque;

use zk_proto::{SessionId, Zxid};

use super::link::SentPing;
use super::{Leader, LeaderNotice, Output, PeerConn, Phase, ToLearner};
use crate::engine::zab::wire::LeaderExtension;

/// The origin of a `sync`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Waiter {
    /// A learner, for its oldest unanswered `sync`.
    Learner(PeerConn),
    /// A client of this server.
    Ticket(u64),
}

impl Waiter {
    fn conn(self) -> Option<PeerConn> {
        match self {
            Waiter::Learner(conn) => Some(conn),
            Waiter::Ticket(_) => None,
        }
    }
}

#[derive(Debug)]
struct Waiting {
    waiter: Waiter,
    /// The proposal that must be committed first.
    zxid: Zxid,
    /// The PING round that a quorum must answer first.
    round: u64,
}

/// A batch of session confirmations.
#[derive(Debug)]
struct Confirming {
    /// The learner that asked, or `None` for this server.
    origin: Option<PeerConn>,
    refused: Vec<SessionId>,
    round: u64,
}

/// The unanswered `sync` requests and confirmations, in order.
#[derive(Debug, Default)]
pub(super) struct Barrier {
    waiting: VecDeque<Waiting>,
    confirming: VecDeque<Confirming>,
    /// The refused sessions of this server's own batch, once that is confirmed.
    confirmed: Option<Vec<SessionId>>,
    /// The last round that was sent.
    sent: u64,
}

impl Barrier {
    pub(super) fn wait(&mut self, waiter: Waiter, zxid: Zxid) {
        debug_assert!(
            self.waiting.back().is_none_or(|last| last.zxid <= zxid),
            "syncs are answered in the order of their zxids"
        );
        self.waiting.push_back(Waiting { waiter, zxid, round: self.sent + 1 });
    }

    /// The last zxid that may be committed before the oldest forwarded `sync` is answered. Apache's learners
    /// require SYNC and COMMIT in the order in which they forwarded the requests, across all their clients.
    pub(super) fn commit_limit(&self) -> Option<Zxid> {
        let learners = |waiting: &&Waiting| waiting.waiter.conn().is_some();
        self.waiting.iter().find(learners).map(|waiting| waiting.zxid)
    }

    /// Drops the requests of a disconnected learner.
    pub(super) fn forget(&mut self, conn: PeerConn) {
        self.waiting.retain(|waiting| waiting.waiter.conn() != Some(conn));
        self.confirming.retain(|confirming| confirming.origin != Some(conn));
    }

    fn is_empty(&self) -> bool {
        self.waiting.is_empty() && self.confirming.is_empty()
    }

    /// Whether a request needs a round that has not been sent.
    fn wants_round(&self) -> bool {
        self.waiting.back().is_some_and(|last| last.round > self.sent)
            || self.confirming.back().is_some_and(|last| last.round > self.sent)
    }
}

impl Leader {
    /// Number of unanswered `sync` requests.
    pub(crate) fn pending_syncs(&self) -> usize {
        self.barrier.waiting.len()
    }

    /// Queues the `sync` of a local client. [`Output::SyncDone`] returns the ticket.
    pub fn sync_local(&mut self, ticket: u64) {
        if self.phase == Phase::Broadcast {
            self.barrier.wait(Waiter::Ticket(ticket), self.proposed);
        }
    }

    /// Queues the reply to a batch of confirmations from the learner on `origin`, or from this server.
    pub(crate) fn confirm(&mut self, origin: Option<PeerConn>, refused: Vec<SessionId>) {
        self.barrier.confirming.push_back(Confirming { origin, refused, round: self.barrier.sent + 1 });
    }

    /// Returns the refused sessions of this server's own batch, once that is confirmed.
    pub(crate) fn take_confirmed(&mut self) -> Option<Vec<SessionId>> {
        self.barrier.confirmed.take()
    }

    /// Sends a new round of PINGs and returns its number.
    pub(super) fn start_round(&mut self) -> u64 {
        if !self.barrier.wants_round() {
            self.barrier.sent += 1;
        }
        self.ping_all();
        self.barrier.sent
    }

    /// Starts a round if one is needed and none is in flight, then answers the completed requests. Returns
    /// whether the commit limit moved.
    pub(super) fn answer_barriers(&mut self, out: &mut Vec<Output>) -> bool {
        if self.barrier.is_empty() {
            return false;
        }
        let before = self.barrier.commit_limit();
        let confirm = self.options.confirm_syncs;
        let needs_rounds = confirm || !self.barrier.confirming.is_empty();
        if needs_rounds && self.barrier.wants_round() && self.confirmed_round(u64::MAX) >= self.barrier.sent {
            self.ping_all();
        }
        let confirmed = self.confirmed_round(u64::MAX);
        while self.barrier.confirming.front().is_some_and(|first| first.round <= confirmed)
            && let Some(Confirming { origin, refused, .. }) = self.barrier.confirming.pop_front()
        {
            match origin {
                Some(conn) => self.send_extension(conn, &LeaderExtension::Confirmed(refused)),
                None => self.barrier.confirmed = Some(refused),
            }
        }
        let confirmed = if confirm { confirmed } else { u64::MAX };
        while let Some(first) = self.barrier.waiting.front() {
            if first.zxid > self.committed || first.round > confirmed {
                break;
            }
            let waiter = first.waiter;
            self.barrier.waiting.pop_front();
            match waiter {
                Waiter::Ticket(ticket) => out.push(Output::SyncDone(ticket)),
                Waiter::Learner(conn) => {
                    if let Some(link) = self.links.get_mut(&conn) {
                        ToLearner::Sync.encode(link.outbox.tail());
                    }
                }
            }
        }
        self.barrier.commit_limit() != before
    }

    /// Repeats the round when a learner joins. It may replace a connection that never answered, and pending
    /// requests should not wait for the next tick.
    pub(super) fn repeat_sync_round(&mut self) {
        if !self.barrier.is_empty() {
            self.ping_all();
        }
    }

    /// Pings every learner that was sent NEWLEADER. Only those that were sent UPTODATE reply and confirm the
    /// round.
    pub(super) fn ping_all(&mut self) {
        if self.barrier.wants_round() {
            self.barrier.sent += 1;
        }
        let round = self.barrier.sent;
        let zxid = self.proposed.max(self.epoch.start());
        let timeout_ms = self.timeout_ms();
        let served = self.links.values().filter(|link| link.follower && link.up_to_date);
        let served: Vec<_> = served.filter_map(|link| link.sid).chain([self.me]).collect();
        for link in self.links.values_mut().filter(|link| link.forwards() && !link.streaming) {
            let is_other = |sid| Some(sid) != link.sid && served.contains(&sid);
            let has_other_quorum = link.extended && self.electorates.quorum(is_other);
            let fails_moved_writes = link.extended && link.follower;
            LeaderNotice { timeout_ms, has_other_quorum, fails_moved_writes, ..self.notice }
                .encode_ping(zxid, link.outbox.tail());
            if link.up_to_date {
                debug_assert!(
                    link.pings.back().is_none_or(|last| last.round <= round),
                    "a reply confirms all earlier rounds"
                );
                link.pings.push_back(SentPing { round, after_ms: self.timers.ticked_ms() });
            }
        }
    }
}
