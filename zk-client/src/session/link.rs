//! Connection lifecycle: handshakes, disconnects and session expiry.

use std::borrow::Cow;
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;
use zk_proto::{Request, SessionId, SetWatches};

use super::outbox::{Outbox, Target};
use super::{Failure, Phase, Session};
use crate::config::OnExpired;
use crate::error::Outcome;
use crate::state::SessionState;
use crate::watch::Rearm;

/// State of the current connection, or of the outage since the last one.
#[derive(Debug)]
pub(super) struct Link {
    /// Number of connections established so far.
    generation: u64,
    /// The connected server rejects writes.
    pub(super) read_only: bool,
    /// The server does not implement removeWatches.
    pub(super) cannot_remove_watches: bool,
    /// Send times of the unanswered pings, oldest first.
    pub(super) pings: VecDeque<Instant>,
    /// The state to publish once the server has accepted the credentials.
    announce: Option<SessionState>,
    /// When the last connection was lost, or the client was created.
    pub(super) down_since: Instant,
    /// The lease ran out during this outage.
    unconfirmed: bool,
}

impl Link {
    pub(super) fn new(now: Instant) -> Self {
        Link {
            generation: 0,
            read_only: false,
            cannot_remove_watches: false,
            pings: VecDeque::new(),
            announce: None,
            down_since: now,
            unconfirmed: false,
        }
    }
}

/// The result of a connect request.
#[derive(Debug, Clone)]
pub(crate) struct Handshake {
    pub(crate) requested: SessionId,
    pub(crate) session: SessionId,
    pub(crate) password: [u8; 16],
    /// Zero when the session was refused.
    pub(crate) timeout: Duration,
    pub(crate) read_only: bool,
    /// When the connect request was sent.
    pub(crate) sent: Instant,
    pub(crate) server: String,
}

/// What the driver does after a handshake.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum HandshakeOutcome {
    /// Use the connection.
    Attached,
    /// The session has expired. Reconnect immediately for a new one.
    Again,
    /// The server granted no session. Try the next one.
    Rejected,
    /// The client has terminated.
    Over,
}

/// Longest setWatches request: well below the frame limit of a server (ZOOKEEPER-706).
pub(super) const SET_WATCHES_BYTES_MAX: usize = 128 * 1024;

impl Session {
    /// Handles a connect response.
    pub(crate) fn handshake(&mut self, handshake: Handshake, now: Instant) -> HandshakeOutcome {
        if self.phase == Phase::Over {
            return HandshakeOutcome::Over;
        }
        let Handshake { requested, session, timeout, .. } = handshake;
        let refused = timeout.is_zero() || session == SessionId::NONE;
        self.detect_suspend(now);
        // Some servers (ClickHouse Keeper) silently replace an unknown session with a new one.
        if requested != SessionId::NONE && (refused || session != requested) {
            self.session_expired();
            if self.phase == Phase::Over {
                return HandshakeOutcome::Over;
            }
            if refused {
                return HandshakeOutcome::Again;
            }
        }
        if refused {
            return HandshakeOutcome::Rejected;
        }
        self.attach(handshake, now);
        HandshakeOutcome::Attached
    }

    fn attach(&mut self, handshake: Handshake, now: Instant) {
        let Handshake { requested, session, password, timeout, read_only, sent, server, .. } = handshake;
        let is_new = session != requested;
        if is_new && self.identity.id != SessionId::NONE {
            // A read-only server's local session is replaced without an expiry notice.
            self.cleanup.session_lost();
        }
        if is_new {
            self.lease.reset();
        }
        self.phase = Phase::Up;
        self.link.unconfirmed = false;
        self.identity.adopt(session, password, timeout, read_only);
        self.link.read_only = read_only;
        self.link.generation += 1;
        self.driver.disconnect = None;
        // A read-only server has no quorum, so its replies do not extend the lease.
        self.lease.attached(timeout, sent, is_new && !read_only);
        self.outbox.window.attached(self.lease.timeout(), now);
        self.renewals.attached(!self.holds.is_empty(), now);
        if let Some(metrics) = &self.config.metrics {
            metrics.connected(self.link.generation);
        }
        // Queue the `Resync` events before `Connected` is published.
        let rearm = self.watches.rearm(session, &mut self.wakers);
        let connected =
            SessionState::Connected { session, generation: self.link.generation, read_only, server };
        let waiting = self.outbox.restart();
        self.credentials.send_all(&mut self.outbox);
        set_watches(&mut self.outbox, &rearm, self.identity.last_zxid, now);
        // The server may stop reading at a request that has to wait for a write of the previous connection.
        self.renew_lease(now);
        self.outbox.put_back(waiting);
        self.link.announce = Some(connected);
        self.announce_if_authenticated();
        self.read_ensemble();
        self.upkeep(now);
    }

    /// Publishes `Connected` once all credentials are accepted. Requests are sent without waiting for that.
    pub(super) fn announce_if_authenticated(&mut self) {
        if self.credentials.all_accepted()
            && let Some(connected) = self.link.announce.take()
        {
            self.publish(connected);
        }
    }

    /// Handles the loss of a connection to which `written` bytes were written.
    pub(crate) fn connection_lost(&mut self, written: u64, why: &str, now: Instant) {
        if self.phase != Phase::Up {
            return;
        }
        tracing::info!(session = %self.identity.id, reason = why, "connection lost");
        self.phase = Phase::Down;
        self.link.down_since = now;
        self.link.announce = None;
        self.lease.detached();
        // Publish the state first: a caller that sees its request fail must not still see `Connected`.
        let lease_deadline = self.effective_lease_deadline().unwrap_or(now);
        self.publish(SessionState::Suspended { since: now, lease_deadline });
        if let Some(metrics) = &self.config.metrics {
            metrics.disconnected();
        }
        self.fail_all(written, |sent| {
            Failure::ConnectionLoss(if sent { Outcome::Unknown } else { Outcome::NotSent })
        });
        self.cleanup.connection_lost();
        self.link.pings.clear();
        self.close_connection_lost();
    }

    /// Fails all requests. `failure` receives whether any part of the request may have been written.
    pub(super) fn fail_all(&mut self, written: u64, failure: impl Fn(bool) -> Failure) {
        for (entry, sent) in self.outbox.drain(written) {
            self.drop_entry(entry, failure(sent));
        }
    }

    /// Handles a confirmed session expiry.
    pub(super) fn session_expired(&mut self) {
        let expired = self.identity.id;
        self.fail_all(0, |_| Failure::SessionExpired(expired));
        self.lease.reset();
        self.holds.remove_session(expired);
        self.cleanup.session_lost();
        self.publish(SessionState::Expired { session: expired, confirmed: true });
        if let Some(metrics) = &self.config.metrics {
            metrics.session_expired();
        }
        self.identity.clear();
        if self.closing.is_some() {
            // The expiry completes the pending close.
            self.finish(Failure::Closed, 0);
            return;
        }
        match self.config.on_expired {
            OnExpired::Fail => self.finish(Failure::SessionExpired(expired), 0),
            OnExpired::NewSession => {
                self.watches.session_lost(&mut self.wakers);
                self.publish(SessionState::Connecting);
                self.link.unconfirmed = false;
                self.identity.timeout = self.config.session_timeout;
            }
        }
    }

    /// Runs the timers that apply while disconnected.
    pub(crate) fn tick_down(&mut self, now: Instant) {
        self.detect_suspend(now);
        if let Some(limit) = now.checked_sub(self.identity.timeout) {
            while let Some(stale) = self.outbox.pop_stale(limit) {
                self.drop_entry(stale, Failure::ConnectionLoss(Outcome::NotSent));
            }
        }
        if self.lease_pending().is_some_and(|deadline| deadline <= now) {
            self.link.unconfirmed = true;
            self.publish(SessionState::Expired { session: self.identity.id, confirmed: false });
        }
        self.check_close(now);
    }

    /// When [`tick_down`](Self::tick_down) is next due.
    pub(crate) fn deadline_down(&self) -> Option<Instant> {
        let stale = self.outbox.oldest_queued().map(|since| since + self.identity.timeout);
        [stale, self.lease_pending(), self.close_deadline()].into_iter().flatten().min()
    }

    /// The lease that is running out during a disconnect.
    fn lease_pending(&self) -> Option<Instant> {
        let suspended =
            self.phase == Phase::Down && self.identity.id != SessionId::NONE && !self.link.unconfirmed;
        // A resumed session that was never attached has no lease and nothing to lose.
        if suspended { self.effective_lease_deadline() } else { None }
    }

    /// The deadline reported in the session state. Without holds there are no renewals, so the `Ping`
    /// proof is used.
    pub(super) fn effective_lease_deadline(&self) -> Option<Instant> {
        if self.holds.is_empty() { self.lease.ping_deadline() } else { self.lease.deadline() }
    }
}

/// Enqueues the watches of a new connection, in as many requests as it takes.
fn set_watches(outbox: &mut Outbox, rearm: &Rearm, relative_zxid: i64, now: Instant) {
    type Pick = for<'a, 'b> fn(&'b mut SetWatches<'a>) -> &'b mut Option<Vec<Cow<'a, str>>>;
    let tables: [(&[Arc<str>], Pick); 5] = [
        (&rearm.data, |w| &mut w.data),
        (&rearm.exist, |w| &mut w.exist),
        (&rearm.child, |w| &mut w.child),
        (&rearm.persistent, |w| &mut w.persistent),
        (&rearm.recursive, |w| &mut w.persistent_recursive),
    ];
    let mut flush = |chunk: &mut SetWatches<'_>| {
        let with_persistent = [&chunk.persistent, &chunk.persistent_recursive]
            .into_iter()
            .any(|list| list.as_ref().is_some_and(|list| !list.is_empty()));
        let chunk = std::mem::take(chunk);
        let request = match with_persistent {
            true => Request::SetWatches2(chunk),
            false => Request::SetWatches(chunk),
        };
        let _ = outbox.push(request.op(), Target::SetWatches, None, now, |w| request.encode(w));
    };
    let empty = || SetWatches {
        relative_zxid,
        data: Some(Vec::new()),
        exist: Some(Vec::new()),
        child: Some(Vec::new()),
        persistent: Some(Vec::new()),
        persistent_recursive: Some(Vec::new()),
    };
    // Header, zxid and the five counts.
    const FIXED: usize = 64;
    let (mut chunk, mut bytes) = (empty(), FIXED);
    for (paths, pick) in tables {
        for path in paths {
            if bytes + 4 + path.len() > SET_WATCHES_BYTES_MAX && bytes > FIXED {
                flush(&mut chunk);
                (chunk, bytes) = (empty(), FIXED);
            }
            bytes += 4 + path.len();
            pick(&mut chunk).get_or_insert_default().push(Cow::Borrowed(path));
        }
    }
    if bytes > FIXED {
        flush(&mut chunk);
    }
}
