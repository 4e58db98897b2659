//! Local sessions, which exist on one server only and are created without a transaction.
//!
//! New sessions are local with [`ReplicaOptions::local_sessions`](super::ReplicaOptions) and in read-only mode. A
//! local session can be resumed only on its own server, which also expires it, in any role. It survives a leader
//! change. It may write, but cannot own ephemeral nodes, because the leader would never delete them. If upgrading
//! is enabled, it becomes global just before it creates its first one.

use zk_proto::{CreateMode, ErrorCode, MultiOp, OpCode, Reader, Request, SessionId};

use super::messages::{Now, OutboundMessage};
use super::moves::own_connection;
use super::pipeline::{Deferred, DeferredKind, Origin};
use super::replies::encode_reply;
use super::role::{Role, Upstream};
use super::{ClientWrite, Replica};
use crate::engine::session::{NO_OWNER, SessionTracker};
use crate::engine::tree::Tree;
use crate::engine::watch::ConnId;

/// How many ticks a closed session is remembered after the learners have received its end. This allows for Apache's learners,
/// which apply it later, and for observers whose master does not remember it.
pub(super) const CLOSED_KEPT_TICKS: u64 = 100;

impl Replica {
    /// Whether local sessions are enabled.
    pub(crate) fn has_local_sessions(&self) -> bool {
        self.options.local_sessions
    }

    /// Whether this is a closed global session whose writes may still arrive. Known only if local sessions are enabled.
    pub(crate) fn has_closed(&self, session: SessionId) -> bool {
        self.closed.contains(session)
    }

    /// Reports that the learners that this server leads or serves have received what it applied before this time.
    pub(crate) fn set_learners_caught_up(&mut self, ms: u64) {
        self.learners_caught_up_ms = ms;
    }

    /// Whether new sessions are local.
    pub(super) fn opens_local_sessions(&self) -> bool {
        self.options.local_sessions || self.role == Role::ReadOnly
    }

    /// Installs the session tracker for a new role. Open local sessions carry over, each with a full timeout.
    pub(super) fn take_over_sessions(&mut self, mut sessions: SessionTracker, now: Now) {
        if self.options.local_sessions {
            let open = self.sessions.local_sessions().filter(|(id, _)| !self.sessions.is_closing(*id));
            for (session, timeout_ms) in open {
                sessions.add_local(session, timeout_ms, NO_OWNER, now.mono_ms);
            }
        }
        self.carry_over_held(&mut sessions, now);
        self.sessions = sessions;
        self.last_writes.retain_local(&self.sessions);
        self.closed = Default::default();
        self.ended = Default::default();
        self.expiry.restart(now.mono_ms);
    }

    /// Forgets a session whose closeSession transaction is applied, except that it must not be taken for a local one.
    pub(super) fn finish_close(&mut self, session: SessionId) {
        self.sessions.remove(session);
        if self.options.local_sessions && matches!(self.role, Role::Leading | Role::Learning) {
            self.closed.insert(session);
        }
    }

    /// Handles the local-session part of a write. Returns `true` if the request needs no further processing.
    pub(super) fn written_locally(&mut self, tree: &Tree, now: Now, write: ClientWrite<'_>) -> bool {
        let ClientWrite { conn, session, xid, op, body, .. } = write;
        let read_only = self.role == Role::ReadOnly;
        if !read_only && !self.sessions.is_local(session) {
            return false;
        }
        if !self.owns(conn, session) {
            self.send(conn, OutboundMessage::Close { conn, session });
            return true;
        }
        if self.sessions.is_closing(session) {
            // The connection closes with the session.
            return true;
        }
        if op == OpCode::CloseSession {
            self.sessions.set_closing(session);
            let what = DeferredKind::EndSession { session, close_xid: Some(xid) };
            self.defer(tree, Deferred { conn, what });
            return true;
        }
        if !read_only && creates_ephemeral(op, body) {
            if self.options.upgrade_local_sessions {
                self.upgrade_session(now, session);
            } else if self.role == Role::Learning && op != OpCode::Multi {
                // As in Apache, only a multi is forwarded. The leader rejects it because the session is unknown.
                self.reject_locally(tree, conn, xid, ErrorCode::EPHEMERAL_ON_LOCAL_SESSION);
                return true;
            }
        }
        read_only
    }

    /// Rejects a write locally, after the connection's outstanding requests.
    pub(super) fn reject_locally(&mut self, tree: &Tree, conn: ConnId, xid: i32, code: ErrorCode) {
        let mut frame = Vec::new();
        encode_reply(&mut frame, xid, zk_proto::Zxid(i64::MIN), code, &[]);
        self.defer(tree, Deferred { conn, what: DeferredKind::Canned { frame, close: false } });
    }

    /// Makes the session global. Its createSession transaction precedes the request that needs it.
    fn upgrade_session(&mut self, now: Now, session: SessionId) {
        let Some(timeout_ms) = self.sessions.upgrade(session) else { return };
        tracing::debug!(%session, "upgrading local session to a global session");
        if self.role == Role::Learning {
            self.upstream.push(Upstream::create_session(session, timeout_ms));
        } else {
            self.push(Origin::Server, |prepare, out| {
                Some(prepare.create_session(session.0, timeout_ms, now, out))
            });
        }
    }

    /// Closes an expired local session after its connection's outstanding requests.
    pub(super) fn expire_locally(&mut self, tree: &Tree, session: SessionId) {
        match self.sessions.owner(session).and_then(own_connection) {
            Some(conn) => {
                let what = DeferredKind::EndSession { session, close_xid: None };
                self.defer(tree, Deferred { conn, what });
            }
            None => {
                self.sessions.remove(session);
            }
        }
    }

    /// Removes a local session, and replies to its closeSession request if there was one.
    pub(super) fn end_locally(
        &mut self,
        tree: &Tree,
        conn: ConnId,
        session: SessionId,
        close_xid: Option<i32>,
    ) {
        self.sessions.remove(session);
        match close_xid {
            Some(xid) => self.reply(conn, xid, tree.last_zxid(), ErrorCode::OK, &[], true),
            None => self.send(conn, OutboundMessage::Close { conn, session }),
        }
    }
}

/// Whether the request creates an ephemeral node. `false` if it cannot be decoded.
fn creates_ephemeral(op: OpCode, body: &[u8]) -> bool {
    let ephemeral = |flags| {
        matches!(CreateMode::try_from(flags), Ok(CreateMode::Ephemeral | CreateMode::EphemeralSequential))
    };
    match Request::decode(op, &mut Reader::new(body)) {
        Ok(Request::Create(create)) => ephemeral(create.flags),
        Ok(Request::Multi(ops)) => {
            ops.iter().any(|op| matches!(op, MultiOp::Create(create) if ephemeral(create.flags)))
        }
        _ => false,
    }
}
