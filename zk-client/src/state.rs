//! Session states and tickets.

use std::fmt;
use std::time::Duration;

use futures::stream::{self, Stream, StreamExt};
use tokio::sync::watch;
use tokio::time::Instant;
use zk_proto::SessionId;

use crate::error::{Error, Result};

/// State of a client's session.
///
/// ```text
/// Connecting -> Connected <-> Suspended -> Expired{confirmed: false} -> Connected   (same session after all)
///                                                                    -> Expired{confirmed: true} -> Connecting
/// ```
/// `AuthFailed` and `Closed` are final, and so is `Expired{confirmed: true}` under
/// [`OnExpired::Fail`](crate::OnExpired).
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum SessionState {
    /// Connecting to a server; there is no session yet.
    Connecting,
    /// Connected to a server.
    Connected {
        /// The session.
        session: SessionId,
        /// The number of connections so far. A change reveals a reconnect even if `Suspended` was missed.
        generation: u64,
        /// The server has no quorum and rejects writes.
        read_only: bool,
        /// The server, as `host:port`.
        server: String,
    },
    /// The connection is lost; the session may still be alive.
    Suspended {
        /// When the loss was noticed.
        since: Instant,
        /// The earliest time at which the session can expire. See
        /// [`Client::lease_deadline`](crate::Client::lease_deadline).
        lease_deadline: Instant,
    },
    /// The session has expired, or may have because its lease deadline has passed.
    Expired {
        /// The session that is gone.
        session: SessionId,
        /// Whether a server confirmed the expiry.
        confirmed: bool,
    },
    /// The servers refused the credentials; final.
    AuthFailed,
    /// Closed or detached; final.
    Closed,
}

impl SessionState {
    /// The state's name in log lines.
    pub(crate) fn name(&self) -> &'static str {
        match self {
            SessionState::Connecting => "connecting",
            SessionState::Connected { read_only: false, .. } => "connected",
            SessionState::Connected { .. } => "connected read-only",
            SessionState::Suspended { .. } => "suspended",
            SessionState::Expired { confirmed: true, .. } => "expired",
            SessionState::Expired { .. } => "possibly expired",
            SessionState::AuthFailed => "authentication failed",
            SessionState::Closed => "closed",
        }
    }

    /// The session ID, if connected.
    pub fn connected_session(&self) -> Option<SessionId> {
        match self {
            SessionState::Connected { session, .. } => Some(*session),
            _ => None,
        }
    }
}

/// A subscription to the session state. A slow receiver skips intermediate states but always sees the latest.
#[derive(Debug, Clone)]
pub struct SessionStates {
    receiver: watch::Receiver<SessionState>,
}

impl SessionStates {
    pub(crate) fn new(receiver: watch::Receiver<SessionState>) -> Self {
        SessionStates { receiver }
    }

    /// The current state.
    pub fn current(&self) -> SessionState {
        self.receiver.borrow().clone()
    }

    /// Waits for a state that this receiver has not seen, and returns it; `None` after a final state was
    /// seen. Cancel safe.
    pub async fn changed(&mut self) -> Option<SessionState> {
        self.receiver.changed().await.ok()?;
        Some(self.see())
    }

    /// Waits for a state that satisfies `wanted`. Returns `None` if the client terminates first. Cancel safe.
    pub async fn wait_for(&mut self, mut wanted: impl FnMut(&SessionState) -> bool) -> Option<SessionState> {
        // The receiver's own `wait_for` holds a lock while `wanted` runs, which could deadlock if `wanted`
        // calls the client.
        let mut state = self.see();
        while !wanted(&state) {
            state = self.changed().await?;
        }
        Some(state)
    }

    /// Returns the current state and marks it as seen.
    fn see(&mut self) -> SessionState {
        self.receiver.borrow_and_update().clone()
    }

    /// The current state and then every change, ending after the final one.
    pub fn into_stream(mut self) -> impl Stream<Item = SessionState> + Send + Unpin {
        self.receiver.mark_changed();
        stream::unfold(self, |mut states| async move { states.changed().await.map(|s| (s, states)) }).boxed()
    }
}

/// The credentials with which another process can [resume](crate::ConnectBuilder::resume) a session.
///
/// Two processes using one ticket at the same time keep taking the session from each other. The password only
/// prevents accidents, because servers derive it from the session ID by default.
#[derive(Clone, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct SessionTicket {
    id: i64,
    password: [u8; 16],
    last_zxid: i64,
    timeout_ms: u32,
}

impl SessionTicket {
    pub(crate) fn new(id: SessionId, password: [u8; 16], last_zxid: i64, timeout: Duration) -> Self {
        let timeout_ms = u32::try_from(timeout.as_millis()).unwrap_or(u32::MAX);
        SessionTicket { id: id.0, password, last_zxid, timeout_ms }
    }

    /// The session; [`SessionId::NONE`] when there was none yet.
    pub fn id(&self) -> SessionId {
        SessionId(self.id)
    }

    /// The highest zxid that the session has seen. Servers with a lower one reject the connection.
    pub fn last_zxid(&self) -> i64 {
        self.last_zxid
    }

    /// The negotiated session timeout: the shortest, if the session's servers have granted different ones.
    pub fn timeout(&self) -> Duration {
        Duration::from_millis(self.timeout_ms.into())
    }

    pub(crate) fn password(&self) -> [u8; 16] {
        self.password
    }
}

impl fmt::Debug for SessionTicket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SessionTicket")
            .field("id", &self.id())
            .field("last_zxid", &self.last_zxid)
            .field("timeout", &self.timeout())
            .finish_non_exhaustive()
    }
}

/// Waits until connected. Fails early if `check`, which runs on every state change, fails.
pub(crate) async fn connected(
    mut states: SessionStates,
    check: impl Fn() -> Result<()>,
) -> Result<SessionId> {
    let mut state = states.see();
    loop {
        match state {
            SessionState::AuthFailed => return Err(Error::AuthFailed("credentials refused".to_owned())),
            SessionState::Closed => return Err(Error::Closed),
            _ => check()?,
        }
        if let SessionState::Connected { session, .. } = state {
            return Ok(session);
        }
        state = match (states.changed().await, state) {
            (Some(state), _) => state,
            // Final, under `OnExpired::Fail`.
            (None, SessionState::Expired { session, .. }) => return Err(Error::SessionExpired(session)),
            (None, _) => return Err(Error::Closed),
        };
    }
}
