//! Keeps the requests of a resumed session behind the writes that it sent on earlier connections.
//!
//! The handshake is answered at once. What follows it waits for a barrier, and the connection's I/O thread answers nothing
//! itself until then: it submits an empty reply after the handshake, and waits for that as for any other.
//!
//! | server | the barrier is passed when |
//! |---|---|
//! | standalone | the session's last write is applied |
//! | member, for a local session | a `sync` completes. There is no barrier unless the session may have a pending write |
//! | member | a `sync` completes. If the session's last write is known to be applied, a [confirmation](super::confirmation) is enough, which needs no disk |
//!
//! A member must hear from a quorum even then. A deposed leader does not know the session's last write. And the members that
//! confirm have received the [record of the move](super::moves), so the next leader does not resume the old connection.
//!
//! A local session's move has no record, so the transactions of its old and new connections cannot be told apart. If it may
//! have a pending write, a learner therefore answers its handshake after the barrier. Such a session holds no lock.
//!
//! The leader knows no owner of a local session, so it accepts the session's writes from any learner. An observer master that
//! its observer has left may still pass one on, behind any barrier. The observer therefore ends such a session.

use std::collections::BTreeMap;

use zk_proto::jute::Writer;
use zk_proto::{SessionId, Zxid};

use super::Replica;
use super::messages::Now;
use super::role::Role;
use super::waiting::PendingRequest;
use crate::engine::session::SessionTracker;
use crate::engine::tree::Tree;
use crate::engine::watch::ConnId;
use crate::engine::zab::Epoch;

/// The last write of each session for which it may still be pending.
#[derive(Debug, Default)]
pub(super) struct LastWrites {
    zxids: BTreeMap<SessionId, Zxid>,
    /// The number of entries after they were last pruned.
    pruned: usize,
    /// No pruned write is later than this.
    forgotten: Zxid,
    /// The local sessions that have forwarded writes.
    forwarded: BTreeMap<SessionId, Forwarded>,
    /// The epoch of the leader that this server last followed.
    pub(super) epoch: Epoch,
}

/// The writes of a local session that were forwarded in one epoch, and are not applied yet.
#[derive(Debug, Clone, Copy)]
struct Forwarded {
    epoch: Epoch,
    count: usize,
    /// Their transactions follow this one. An observer without a log applies earlier ones again when it reconnects.
    after: Zxid,
}

impl LastWrites {
    /// Records that a learner, which has applied everything up to `after`, has forwarded a write of a local session.
    pub(super) fn forwarded(&mut self, session: SessionId, after: Zxid) {
        let none = Forwarded { epoch: self.epoch, count: 0, after: after.max(self.epoch.start()) };
        let earlier = self.forwarded.get(&session).copied().filter(|writes| writes.epoch == self.epoch);
        let writes = earlier.unwrap_or(none);
        self.forwarded.insert(session, Forwarded { count: writes.count + 1, ..writes });
    }

    /// Counts an applied transaction of the session. The leader proposes one for each forwarded write. Returns whether it
    /// belongs to the last of them.
    fn completes_forwarded(&mut self, session: SessionId, zxid: Zxid) -> bool {
        let Some(writes) = self.forwarded.get_mut(&session).filter(|writes| zxid > writes.after) else {
            return false;
        };
        (writes.count, writes.after) = (writes.count - 1, zxid);
        writes.count == 0 && self.forwarded.remove(&session).is_some()
    }

    /// For a server that starts to lead: what it has forwarded is in its tree, or can no longer commit.
    pub(super) fn forget_forwarded(&mut self) {
        self.forwarded.clear();
    }

    /// Forgets the forwarded writes of sessions that are no longer local. Writes are lost only when a role ends.
    pub(super) fn retain_local(&mut self, sessions: &SessionTracker) {
        self.forwarded.retain(|session, _| sessions.is_local(*session));
    }
}

impl Replica {
    /// Records a session's write. Forgets those that are applied whenever the entries have doubled.
    pub(super) fn note_write(&mut self, applied: Zxid, session: SessionId, zxid: Zxid) {
        let LastWrites { zxids, pruned, forgotten, .. } = &mut self.last_writes;
        // What is applied without a role may be truncated again.
        if self.role != Role::Idle && zxids.len() >= 2 * *pruned + 64 {
            zxids.retain(|session, zxid| *zxid > applied && self.sessions.is_tracked(*session));
            (*pruned, *forgotten) = (zxids.len(), applied.max(*forgotten));
        }
        zxids.entry(session).and_modify(|last| *last = zxid.max(*last)).or_insert(zxid);
    }

    /// Records a transaction that is about to be applied to `tree`. A forwarded write keeps its zxid, because it can become
    /// pending again: a server applies its uncommitted log before an election, and the leader may then truncate it.
    pub(super) fn note_applied(&mut self, tree: &Tree, session: SessionId, zxid: Zxid) {
        if self.last_writes.completes_forwarded(session, zxid) {
            self.note_write(tree.last_zxid(), session, zxid);
        }
    }

    /// A zxid that no write of the session follows, among those that this server has prepared, or forwarded and applied.
    pub(super) fn last_write(&self, session: SessionId) -> Zxid {
        self.last_writes.zxids.get(&session).copied().unwrap_or(self.last_writes.forgotten)
    }

    /// Ends the local sessions whose writes a former observer master may still pass on to the present leader.
    pub(crate) fn end_local_sessions_in_doubt(&mut self) {
        let epoch = self.last_writes.epoch;
        let in_doubt = self.last_writes.forwarded.iter().filter(|(_, writes)| writes.epoch == epoch);
        for session in in_doubt.map(|(session, _)| *session).collect::<Vec<_>>() {
            tracing::warn!(%session, "expiring a local session: its last write may still be with the previous observer master");
            self.session_moved(session);
        }
        self.last_writes.retain_local(&self.sessions);
    }

    /// Makes the connection's later requests wait until the barrier with this ticket is passed.
    pub(super) fn raise_barrier(&mut self, conn: ConnId, ticket: u64, session: SessionId, timeout_ms: i32) {
        self.waiting.push(conn, PendingRequest::Resume { ticket, session, timeout_ms });
    }

    /// Starts to pass a barrier. `last_write` is the session's last proposed write, if the leader has named it.
    pub(super) fn pass_barrier(
        &mut self,
        tree: &Tree,
        (conn, ticket): (ConnId, u64),
        session: SessionId,
        last_write: Option<Zxid>,
    ) {
        debug_assert!(self.waiting.has(conn), "the barrier was not raised");
        let mut path = Vec::new();
        path.put_str("/");
        // Also sent for an idle session, because the leader may refuse the confirmation.
        self.send_sync(conn, ticket, session, 0, &path);
        if last_write.is_some_and(|zxid| zxid <= tree.last_zxid()) {
            self.confirm_barrier(conn, session, ticket);
        }
    }

    /// The session that this connection resumes, while its handshake waits for the barrier.
    pub(super) fn waiting_handshake(&mut self, conn: ConnId) -> Option<SessionId> {
        match self.waiting.find(conn, |what| matches!(what, PendingRequest::Resume { .. }))? {
            PendingRequest::Resume { session, .. } if self.conn(conn).session != Some(session) => {
                Some(session)
            }
            _ => None,
        }
    }

    /// Keeps the local sessions whose handshake waits from expiring, because their clients cannot ping.
    pub(super) fn touch_waiting_handshakes(&mut self, now: Now) {
        for (conn, _) in self.exchange.syncing.clone() {
            if let Some(session) = self.waiting_handshake(conn) {
                self.sessions.touch(session, now.mono_ms);
            }
        }
    }

    /// Answers a handshake that has waited for its barrier. The session's forwarded writes are applied or lost by now.
    pub(super) fn ready_after_barrier(&mut self, conn: ConnId, session: SessionId, timeout_ms: i32) {
        if self.owns(conn, session) {
            self.last_writes.forwarded.remove(&session);
        }
        self.session_ready(conn, session, timeout_ms);
    }

    /// Answers the handshake of a session that this server has resumed without asking another, and orders the connection
    /// after the session's earlier writes.
    pub(super) fn resume_after_earlier_writes(
        &mut self,
        tree: &Tree,
        conn: ConnId,
        session: SessionId,
        timeout_ms: i32,
    ) {
        let last_write =
            (!self.last_writes.forwarded.contains_key(&session)).then(|| self.last_write(session));
        let is_pending = last_write.is_none_or(|zxid| zxid > tree.last_zxid());
        if self.role != Role::Learning || !is_pending {
            self.session_ready(conn, session, timeout_ms);
        }
        match self.role {
            // It has written through no other server.
            Role::Leading | Role::Learning if self.sessions.is_local(session) && !is_pending => {}
            Role::Leading | Role::Learning => {
                let ticket = self.ticket();
                self.raise_barrier(conn, ticket, session, timeout_ms);
                self.pass_barrier(tree, (conn, ticket), session, last_write);
            }
            Role::Standalone if is_pending => self.conn(conn).last_write = self.pipeline.next_position() - 1,
            Role::Standalone | Role::ReadOnly | Role::Idle => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_transaction_that_is_applied_again_completes_no_forwarded_write() {
        let (session, epoch) = (SessionId(7), Epoch(2));
        let zxid = |counter| Zxid(epoch.start().0 + counter);
        let mut writes = LastWrites { epoch, ..LastWrites::default() };
        (0..2).for_each(|_| writes.forwarded(session, zxid(1)));
        for counter in [2, 1, 2] {
            assert!(!writes.completes_forwarded(session, zxid(counter)), "after {counter}");
        }
        assert!(writes.completes_forwarded(session, zxid(3)));
        assert!(writes.forwarded.is_empty());
    }
}
