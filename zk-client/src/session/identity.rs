//! The values that identify a session to the servers.

use std::time::Duration;

use zk_proto::{ConnectRequest, SessionId, Zxid};

use crate::config::Config;
use crate::state::SessionTicket;

/// What the client presents in a handshake to resume its session.
pub(crate) struct Identity {
    pub(super) id: SessionId,
    password: [u8; 16],
    /// The negotiated timeout, or the requested one while there is no session.
    pub(super) timeout: Duration,
    pub(crate) last_zxid: i64,
    /// The session was created by a read-only server, so no other server knows it.
    is_local: bool,
    /// The last session for which the application obtained or supplied a ticket.
    exported: Option<SessionId>,
}

impl Identity {
    pub(super) fn new(config: &Config) -> Self {
        let ticket = config.resume.as_ref();
        Identity {
            id: ticket.map_or(SessionId::NONE, SessionTicket::id),
            password: ticket.map_or([0; 16], SessionTicket::password),
            timeout: config.session_timeout,
            last_zxid: ticket.map_or(0, SessionTicket::last_zxid),
            is_local: false,
            exported: ticket.map(SessionTicket::id),
        }
    }

    /// Returns a ticket for the session, and records that another process may resume it.
    pub(super) fn export(&mut self, timeout: Duration) -> SessionTicket {
        self.exported = Some(self.id);
        SessionTicket::new(self.id, self.password, self.last_zxid, timeout)
    }

    pub(super) fn is_exported(&self) -> bool {
        self.exported == Some(self.id)
    }

    /// Adopts the session that a server granted.
    pub(super) fn adopt(&mut self, id: SessionId, password: [u8; 16], timeout: Duration, read_only: bool) {
        self.is_local = read_only && (id != self.id || self.is_local);
        (self.id, self.password, self.timeout) = (id, password, timeout);
    }

    /// Forgets an expired session. The last zxid is retained, so the next session cannot read older data.
    pub(super) fn clear(&mut self) {
        (self.id, self.password, self.is_local) = (SessionId::NONE, [0; 16], false);
    }

    /// A reconnect asks for the timeout that was last granted, which is at least that of the lease.
    pub(super) fn connect_request(&self, config: &Config, fresh: bool) -> (SessionId, Vec<u8>) {
        let session_id = if self.is_local || fresh { SessionId::NONE } else { self.id };
        let timeout = if session_id == SessionId::NONE { config.session_timeout } else { self.timeout };
        let request = ConnectRequest {
            protocol_version: 0,
            last_zxid_seen: Zxid(if fresh { 0 } else { self.last_zxid }),
            timeout_ms: i32::try_from(timeout.as_millis()).unwrap_or(i32::MAX),
            session_id,
            passwd: Some(if session_id == SessionId::NONE { &[0; 16] } else { &self.password }),
            read_only: Some(config.read_only),
        };
        let mut frame = Vec::new();
        zk_proto::jute::frame(&mut frame, |w| request.encode(w));
        (session_id, frame)
    }
}
