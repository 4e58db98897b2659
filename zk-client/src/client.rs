//! The handle to a session.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;
use zk_proto::SessionId;

use crate::config::AclProvider;
use crate::error::{Error, Failure, HistoryReset, Result};
use crate::metrics::MetricsSink;
use crate::root::Root;
use crate::session::CloseKind;
use crate::shared::Handle;
use crate::state::{SessionState, SessionStates, SessionTicket, connected};

/// A handle to a ZooKeeper session. Clones are cheap and share one connection; requests from all of them are
/// sent in the order in which they were enqueued.
///
/// Call [`close`](Client::close) to end the session and get confirmation. Otherwise it is closed in the
/// background when the last handle is dropped (including watches and pending requests), or when the runtime
/// shuts down while connected. The shutdown [waits briefly](crate::ConnectBuilder::close_timeout) for the server.
#[derive(Clone)]
pub struct Client {
    pub(crate) handle: Arc<Handle>,
    pub(crate) root: Root,
    pub(crate) pin: Option<SessionId>,
    pub(crate) linearizable: bool,
    /// `None`: `world:anyone` may do everything.
    pub(crate) default_acl: Option<Arc<dyn AclProvider>>,
    pub(crate) inherits_acls: bool,
    /// The absolute path of a recipe, whose ACL also restricts the nodes that it keeps beside that path.
    pub(crate) recipe: Option<Arc<str>>,
}

impl Client {
    /// Returns a handle to the same session whose paths are relative to `path`. Does not create `path`.
    pub fn chroot(&self, path: &str) -> Result<Client> {
        let root = self.root.join(path);
        let root = root.map_err(|e| Error::InvalidArgument(format!("chroot {path:?}: {e}")))?;
        Ok(Client { root, ..self.clone() })
    }

    /// Whether both handles come from the same [`connect`](Client::connect), and so share its sessions.
    pub fn same_client(&self, other: &Client) -> bool {
        Arc::ptr_eq(&self.handle, &other.handle)
    }

    /// The absolute path of this handle's chroot, or `""` if it has none.
    pub fn root(&self) -> &str {
        self.root.as_str()
    }

    /// Returns a handle whose reads see everything committed before they were sent. Each read is pipelined
    /// after a `sync`.
    ///
    /// On Apache ZooKeeper, `sync` consults the leader but not the quorum, so a deposed leader can briefly
    /// serve stale data. Use a write if you need a strict guarantee.
    pub fn linearizable(&self) -> Client {
        Client { linearizable: true, ..self.clone() }
    }

    /// For `zk`, which reads the ACL above a chroot that it is about to create.
    #[doc(hidden)]
    pub fn without_chroot(&self) -> Client {
        Client { root: Root::default(), ..self.clone() }
    }

    /// Returns a handle to the same session with another [default ACL](crate::ConnectBuilder::default_acl).
    pub fn with_default_acl(&self, acl: impl AclProvider) -> Client {
        Client { default_acl: Some(Arc::new(acl)), ..self.clone() }
    }

    /// Whether this handle was given a [default ACL](crate::ConnectBuilder::default_acl).
    pub fn has_default_acl(&self) -> bool {
        self.default_acl.is_some()
    }

    /// Returns a handle bound to the current session. Once that session is gone, or if there is none now, its
    /// calls fail with `SessionExpired` without being sent.
    pub fn pinned(&self) -> Client {
        self.pinned_to(self.pin.unwrap_or_else(|| self.session_id()))
    }

    pub(crate) fn pinned_to(&self, session: SessionId) -> Client {
        Client { pin: Some(session), ..self.clone() }
    }

    /// The session that this handle is bound to, if it is [`pinned`](Client::pinned).
    pub fn pinned_session(&self) -> Option<SessionId> {
        self.pin
    }

    /// Waits until the client is connected and returns the session ID. Fails if the client has terminated, or
    /// if this handle is pinned to an expired session. Cancel safe.
    pub async fn connected(&self) -> Result<SessionId> {
        connected(self.states(), || match self.pin {
            Some(pin) if pin != self.session_id() => Err(Error::SessionExpired(pin)),
            _ => Ok(()),
        })
        .await
        .map_err(|error| match self.handle.with(|session| session.terminal_failure()) {
            Some(Failure::HistoryReset(reset)) => Error::HistoryReset(reset),
            _ => error,
        })
    }

    /// The number of [history resets](HistoryReset) that this client has detected.
    ///
    /// A reset goes undetected, and looks like a session expiry, if the new history has already reached the
    /// client's last zxid when the client reconnects.
    pub fn history_resets(&self) -> u64 {
        self.handle.with(|session| session.history_resets.0)
    }

    /// Resolves at the first [history reset](HistoryReset) after this call, or with `None` once the client is closed.
    /// Cancel safe.
    pub fn next_history_reset(&self) -> impl Future<Output = Option<HistoryReset>> + Send + use<> {
        let (shared, mut states, seen) = (self.handle.shared.clone(), self.states(), self.history_resets());
        async move {
            // Every reset is followed by a state change.
            states.wait_for(|_| shared.with(|session| session.history_resets.0 > seen)).await?;
            shared.with(|session| session.history_resets.1)
        }
    }

    /// The negotiated session timeout, or the requested one while there is no session.
    pub fn session_timeout(&self) -> Duration {
        self.handle.with(|session| session.timeout())
    }

    /// The request size limit set by [`max_request_bytes`](crate::ConnectBuilder::max_request_bytes).
    pub fn max_request_bytes(&self) -> usize {
        self.handle.config.max_request_bytes
    }

    /// Subscribes to session state changes.
    pub fn states(&self) -> SessionStates {
        self.handle.states()
    }

    /// The current session state.
    pub fn state(&self) -> SessionState {
        self.states().current()
    }

    /// Exports a ticket with which another process can [resume](crate::ConnectBuilder::resume) the session.
    ///
    /// An exported session is left open when the runtime shuts down. To only inspect the session, use
    /// [`session_id`](Client::session_id) and [`session_timeout`](Client::session_timeout).
    pub fn session(&self) -> SessionTicket {
        self.handle.with(|session| session.export())
    }

    /// The current session, [`SessionId::NONE`] when there is none.
    pub fn session_id(&self) -> SessionId {
        self.handle.with(|session| session.id())
    }

    /// The time before which the servers cannot expire the session, according to the configured
    /// [`LeaseProof`](crate::LeaseProof) and assuming bounded clock drift. It is now or in the past if there
    /// is no proof, if the client [is closing](Client::is_closing), or if this handle is [pinned](Client::pinned) to an
    /// earlier session. A system suspend or a shorter timeout moves it back, so do not cache it.
    ///
    /// With `LeaseProof::Commit` it advances only on writes, or while a lease is [held](Client::hold_lease).
    pub fn lease_deadline(&self) -> Instant {
        let now = Instant::now();
        self.handle.with(|session| match self.pin {
            Some(pin) if pin != session.id() => now,
            _ => {
                session.detect_suspend(now);
                session.lease_deadline(now)
            }
        })
    }

    /// Whether the [lease](Client::lease_deadline) is valid, and a [hold](Client::hold_lease) that starts now
    /// keeps it valid while the server responds.
    ///
    /// After a long time without writes, one write restores this. After a stall, it takes two writes that are
    /// three eighths of the session timeout apart. It is also false behind a bulk transfer that started without a hold.
    pub fn lease_is_renewable(&self) -> bool {
        let now = Instant::now();
        self.handle.with(|session| {
            session.detect_suspend(now);
            self.pin.is_none_or(|pin| pin == session.id()) && session.lease_is_renewable(now)
        })
    }

    /// Whether a clone has started to [close](Client::close) or [detach](Client::detach), or the client has terminated.
    pub fn is_closing(&self) -> bool {
        self.handle.with(|session| session.has_begun_to_close())
    }

    /// Resolves once the client [is closing](Client::is_closing), which is before any server learns of it. Cancel safe, and
    /// does not keep the session open.
    pub fn closing(&self) -> impl Future<Output = ()> + Send + use<> {
        let mut is_closing = self.handle.with(|session| session.is_closing.subscribe());
        async move { drop(is_closing.wait_for(|is_closing| *is_closing).await) }
    }

    /// Closes the session, which deletes its ephemeral nodes. Its lease, and with it every lock and leadership, ends at once.
    /// The client then waits for outstanding requests and background deletions. Later calls on any clone fail with `Closed`.
    ///
    /// Fails with `Timeout` if no server confirms within the [close timeout](crate::ConnectBuilder::close_timeout),
    /// and with the server's error if it refuses. The session then expires on its own. Dropping the future does not cancel the close.
    ///
    /// It first waits for the threads of a guard's `spawn_blocking`, and for work that retains the node of a task, so that their successors keep waiting too.
    pub async fn close(self) -> Result<()> {
        self.end(CloseKind::Close).await
    }

    /// Disconnects without closing the session, after waiting for outstanding replies. Returns a ticket for
    /// resuming the session before it times out. Ephemeral nodes remain, and pending background deletions are
    /// discarded.
    pub async fn detach(self) -> Result<SessionTicket> {
        self.end(CloseKind::Detach).await?;
        Ok(self.session())
    }

    /// The configured [metrics sink](crate::ConnectBuilder::metrics), which the recipes also report to.
    pub fn metrics(&self) -> Option<&dyn MetricsSink> {
        self.handle.shared.config.metrics.as_deref()
    }

    /// A named point at which tests can pause a recipe. A no-op without the `testing` feature.
    #[doc(hidden)]
    pub async fn gate(&self, name: &'static str) {
        #[cfg(feature = "testing")]
        self.handle.gates.pass(name).await;
        let _ = name;
    }

    async fn end(&self, kind: CloseKind) -> Result<()> {
        self.handle.with(|session| session.close(kind, Instant::now()));
        let mut states = self.states();
        // The channel closes after the final state.
        states.wait_for(|state| matches!(state, SessionState::Closed | SessionState::AuthFailed)).await;
        self.handle.with(|session| session.close_error()).map_or(Ok(()), Err)
    }
}

impl std::fmt::Debug for Client {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Client")
            .field("session", &self.session_id())
            .field("chroot", &self.root.as_str())
            .field("pin", &self.pin)
            .finish_non_exhaustive()
    }
}
