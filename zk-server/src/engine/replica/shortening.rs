//! Decides whether a handshake may shorten the timeout of the session that it resumes.
//!
//! A holder's lease rests on the timeout that the holder knows. A handshake can be delayed without limit, its reply can be
//! lost, and its sender may be a process that had the session earlier. The server that expires the session therefore applies a
//! shorter timeout only if
//!
//! - the client has asked for it, so that it is not the effect of a member's `maxSessionTimeout`, and
//! - the client had seen the creation of all the session's ephemeral nodes, and no write of the session is pending.
//!
//! The session moves either way, and the client is told the timeout that it negotiated. A longer one does it no harm. As in
//! Apache ZooKeeper, a shorter timeout is not logged, so the next leader starts with the longer one.

use std::sync::Arc;

use zk_proto::jute::Writer;
use zk_proto::{ConnectRequest, OpCode, Reader, SessionId, Zxid};

use super::Replica;
use super::messages::{Item, ItemKind, Submission};
use crate::engine::auth::ConnAuth;
use crate::engine::tree::Tree;
use crate::engine::watch::ConnId;

/// The timeout of a handshake that resumes a session.
#[derive(Debug, Clone, Copy)]
pub(crate) struct NewTimeout {
    /// As negotiated by the client's server.
    pub ms: i32,
    /// The last zxid that the client had seen. `None` if it asked for more than `ms`, or a learner did not say.
    pub last_zxid_seen: Option<Zxid>,
}

impl NewTimeout {
    /// A timeout from a caller that vouches for it.
    pub(super) fn unconditional(ms: i32) -> Self {
        NewTimeout { ms, last_zxid_seen: Some(Zxid(i64::MAX)) }
    }

    /// `preamble` is the body that [`Submission::push_reattach`] has put before the handshake.
    pub(super) fn of_handshake(ms: i32, preamble: Option<&[u8]>) -> Self {
        let Some(preamble) = preamble else { return NewTimeout::unconditional(ms) };
        NewTimeout { ms, last_zxid_seen: Reader::new(preamble).i64().ok().map(Zxid) }
    }
}

impl Submission {
    /// Appends the items of a handshake that resumes a session with the negotiated `timeout_ms`.
    ///
    /// The released [`ItemKind::Reattach`] cannot gain a field. The client's zxid therefore precedes it as a
    /// createSession read, which no client can submit and which has no reply.
    #[doc(hidden)]
    pub fn push_reattach(
        &mut self,
        conn: ConnId,
        request: &ConnectRequest<'_>,
        timeout_ms: i32,
        auth: Arc<ConnAuth>,
    ) {
        let start = self.bytes.len() as u32;
        if timeout_ms >= request.timeout_ms {
            self.bytes.put_long(request.last_zxid_seen.0);
        }
        let (session, body) = (request.session_id, start..self.bytes.len() as u32);
        let preamble = ItemKind::Read { session, xid: 0, op: OpCode::CreateSession, body, auth };
        let passwd = request.passwd.and_then(|passwd| <[u8; 16]>::try_from(passwd).ok());
        let (passwd_ok, passwd) = (passwd.is_some(), passwd.unwrap_or_default());
        let reattach = ItemKind::Reattach { session, passwd, passwd_ok, timeout_ms };
        self.items.extend([preamble, reattach].map(|kind| Item { conn, kind }));
    }
}

impl Replica {
    /// The timeout with which this server expires a session after a handshake.
    pub(super) fn timeout_after(&self, tree: &Tree, session: SessionId, new: NewTimeout) -> i32 {
        let has_seen_everything = |seen: Zxid| {
            self.last_write(session) <= tree.last_zxid()
                && tree.ephemerals(session.0).all(|node| tree.node_stat(node).czxid <= seen.0)
        };
        match self.sessions.timeout_ms(session) {
            Some(current) if new.ms < current && !new.last_zxid_seen.is_some_and(has_seen_everything) => {
                current
            }
            _ => new.ms,
        }
    }
}
