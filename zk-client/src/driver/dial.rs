//! Establishes connections: tries the servers in turn until one accepts the session.

use std::io;
use std::time::Duration;

use futures::future::{join, ready, select_all};
use tokio::io::AsyncWriteExt;
use tokio::time::{Instant, sleep, timeout};
use tracing::Instrument;
use zk_proto::{AuthPacket, ConnectResponse, ErrorCode, Reader, Request, SessionId, xid};

use super::connection::Connection;
use super::probe::find_read_write;
use crate::config::Config;
use crate::ensemble::add_missing;
#[cfg(feature = "sasl")]
use crate::error::Failure;
use crate::error::{DialError, HistoryReset, TlsError};
use crate::frames::{Frames, next_frame, round_trip};
use crate::hosts::Host;
use crate::resolver;
#[cfg(feature = "sasl")]
use crate::sasl::Denied;
use crate::session::{Handshake, HandshakeOutcome};
use crate::shared::Shared;
use crate::transport::Transport;

/// A connection that lasts less than this and serves no request counts as a failed attempt. Otherwise the
/// client would reconnect in a tight loop to a server that accepts and then disconnects.
const STABLE_AFTER: Duration = Duration::from_secs(1);
/// Maximum size of a connect response.
const HANDSHAKE_BYTES_MAX: usize = 1024;

/// Short-lived connections in a row after which reconnects are delayed, even if the server answered requests.
const FLAPPING_AFTER: u32 = 8;

/// Attempts that share the time of one if the only server may be a load balancer, and is either frozen or slow. Attempts to resume
/// a session do not overlap, because the later would take it from the earlier.
const OVERLAPPING_ATTEMPTS: u32 = 3;

const WARNING_INTERVAL: Duration = Duration::from_secs(60);

const FIRST_ANSWERS_LIFETIME: Duration = Duration::from_secs(1);

/// Round-robin state. It lives as long as the client, so each pass continues where the previous one stopped.
pub(crate) struct Dialer {
    hosts: Vec<Host>,
    next: usize,
    /// Attempts in this round.
    tried: usize,
    delays: Box<dyn Iterator<Item = Duration> + Send>,
    created: Instant,
    attached_at: Option<Instant>,
    /// How long the last successful attempt took.
    last_handshake: Option<Duration>,
    /// Whether `hosts` comes from the ensemble's configuration, and may lack the connect string's servers.
    is_tracked: bool,
    /// When it last warned that no server has ever accepted it.
    warned_at: Option<Instant>,
}

impl Dialer {
    pub(crate) fn new(shared: &Shared) -> Self {
        let mut hosts = shared.config.hosts.clone();
        shared.random.lock().shuffle(&mut hosts);
        Dialer {
            hosts,
            next: 0,
            tried: 0,
            delays: Box::new(shared.config.reconnect.waits()),
            created: Instant::now(),
            attached_at: None,
            last_handshake: None,
            is_tracked: false,
            warned_at: None,
        }
    }

    /// Tries servers until one accepts the session. Returns `None` if the client has terminated or the
    /// reconnect policy is exhausted. Cancel safe: an attempt in progress is dropped.
    pub(crate) async fn dial(&mut self, shared: &Shared) -> Option<Connection> {
        let lived = self.attached_at.take().is_some_and(|at| at.elapsed() >= STABLE_AFTER);
        let served = shared.with(|session| std::mem::take(&mut session.driver.has_served));
        if lived || served {
            self.tried = 0;
            self.delays = Box::new(shared.config.reconnect.waits());
        }
        if let Some(delay) = flapping_delay(shared, lived).filter(|_| served) {
            sleep(delay).await;
        }
        self.prefetch(&shared.config);
        let started = Instant::now();
        let (mut attempts_since_expiry, mut needs_dns) = (0, false);
        loop {
            if self.tried >= self.hosts.len() && std::mem::take(&mut self.is_tracked) {
                // The published addresses may be unreachable from here, for example behind NAT. Continue the
                // pass with the connect string's servers.
                (self.next, self.tried) = (self.hosts.len(), self.hosts.len());
                add_missing(&mut self.hosts, shared.config.hosts.iter().cloned());
            }
            if self.tried >= self.hosts.len() {
                self.tried = 0;
                self.warn_if_never_connected(shared);
                let delay = self.delays.next()?;
                let delay = delay.min(longest_delay(shared).unwrap_or(delay));
                if shared.config.reconnect.max_elapsed.is_some_and(|max| started.elapsed() + delay > max) {
                    return None;
                }
                tracing::debug!(?delay, "all servers tried");
                sleep(delay).await;
                self.refresh(&shared.config).await;
            }
            if let Some(hosts) = shared.with(|session| session.driver.ensemble.take()) {
                self.replace_hosts(hosts);
                self.is_tracked = true;
            }
            let Some(host) = self.hosts.get(self.next % self.hosts.len().max(1)).cloned() else {
                self.tried = usize::MAX;
                continue;
            };
            #[cfg(feature = "testing")]
            while shared.with(|session| session.driver.dialing_paused) {
                sleep(Duration::from_millis(5)).await;
            }
            self.next = self.next.wrapping_add(1);
            self.tried += 1;
            let wait = self.connect_timeout(shared);
            let is_sessionless = shared.with(|session| session.id() == SessionId::NONE);
            needs_dns |= is_sessionless || attempts_since_expiry > 0;
            // An old address may lead to another ensemble, which must neither grant a session nor end ours.
            let unverified = match shared.config.has_default_connector {
                true => resolver::SYSTEM
                    .verify(&host, self.answer_age_max(), needs_dns.then_some(wait))
                    .await
                    .err(),
                false => None,
            };
            if let Some(error) = unverified.as_ref().filter(|_| is_sessionless) {
                note(shared, &host, error);
                continue;
            }
            let span = tracing::debug_span!("zk.connect", %host, attempt = self.tried);
            attempts_since_expiry +=
                usize::from(shared.with(|session| session.may_start_afresh(Instant::now())));
            // Every server gets a chance to accept the old zxid first.
            let may_reset = attempts_since_expiry >= self.hosts.len() && unverified.is_none();
            let attempt =
                |wait| join(ready(Instant::now()), resume_or_start_afresh(shared, &host, wait, may_reset));
            let attempts = if is_sessionless && self.hosts.len() == 1 { OVERLAPPING_ATTEMPTS } else { 1 };
            let (began, outcome) = overlap(attempts, wait, attempt).instrument(span).await;
            if let Some(error) = unverified
                && outcome.as_ref().is_ok_and(|(.., handshake)| !has_resumed(handshake))
            {
                note(shared, &host, &error);
                needs_dns = true;
                continue;
            }
            match outcome {
                Ok((stream, frames, handshake)) => {
                    let now = Instant::now();
                    match shared.with(|session| session.handshake(handshake, now)) {
                        HandshakeOutcome::Attached => {
                            (self.attached_at, self.last_handshake) = (Some(now), Some(now - began));
                            let timeout = shared.with(|session| session.shortest_timeout());
                            return Some(Connection::new(host.to_string(), stream, frames, timeout, now));
                        }
                        HandshakeOutcome::Again => {
                            // Retry the same server, which is known to respond.
                            self.tried = self.tried.saturating_sub(1);
                            self.next = self.next.wrapping_sub(1);
                        }
                        HandshakeOutcome::Rejected => {
                            note(shared, &host, &io::Error::other("server granted no session"))
                        }
                        HandshakeOutcome::Over => return None,
                    }
                }
                Err(e) => {
                    note(shared, &host, &e);
                    #[cfg(feature = "sasl")]
                    if let Some(denied) = e.get_ref().and_then(|cause| cause.downcast_ref::<Denied>()) {
                        let why = Failure::AuthFailed(denied.to_string().into());
                        shared.with(|session| session.finish(why, u64::MAX));
                        return None;
                    }
                }
            }
        }
    }

    /// Nothing else reports the wrong address of a lazy client.
    fn warn_if_never_connected(&mut self, shared: &Shared) {
        if self.last_handshake.is_none() && self.warned_at.is_none_or(|at| at.elapsed() >= WARNING_INTERVAL) {
            self.warned_at = Some(Instant::now());
            let error = shared.with(|session| session.dial_error.message.clone());
            tracing::warn!(error, "cannot connect to any server; retrying");
        }
    }

    /// The time for one attempt. A frozen server accepts connections and never answers, so a client spends only half of the
    /// time that its session has left. A single name may be a load balancer that leads there again, and gets a third.
    fn connect_timeout(&self, shared: &Shared) -> Duration {
        shared.config.connect_timeout.unwrap_or_else(|| {
            let hosts = u32::try_from(self.pass_length(&shared.config)).unwrap_or(u32::MAX).max(1);
            let (mut timeout, left) =
                shared.with(|session| (session.shortest_timeout(), session.time_left(Instant::now())));
            if self.last_handshake.is_none() && self.created.elapsed() < shared.config.initial_connect_timeout
            {
                timeout = timeout.min(shared.config.initial_connect_timeout);
            }
            let share = left.map_or(timeout, |left| left / if hosts == 1 { 3 } else { 2 });
            share.max(timeout / 48).max(2 * self.last_handshake.unwrap_or_default()).min(timeout / hosts)
        })
    }

    /// A new client looks up all names together, and may try them in turn on those answers.
    fn answer_age_max(&self) -> Duration {
        match self.last_handshake {
            None => self.created.elapsed().min(FIRST_ANSWERS_LIFETIME),
            Some(_) => Duration::ZERO,
        }
    }

    fn prefetch(&self, config: &Config) {
        if config.has_default_connector {
            resolver::SYSTEM.prefetch(&self.hosts);
        }
    }

    /// The number of servers in a pass, including the connect string's, which follow a tracked list.
    fn pass_length(&self, config: &Config) -> usize {
        let fallback = config.hosts.iter().filter(|host| self.is_tracked && !self.hosts.contains(host));
        self.hosts.len() + fallback.count()
    }

    /// Waits until a writable server is found, and selects it for the next attempt.
    pub(crate) async fn find_read_write(&mut self, config: &Config) {
        self.next = find_read_write(config, &self.hosts, self.next).await;
        // Leaving the read-only server does not count as a failed attempt.
        self.tried = 0;
    }

    /// Refreshes the server list from the host provider. Servers that remain keep their order.
    async fn refresh(&mut self, config: &Config) {
        let Some(provider) = &config.host_provider else { return };
        match provider.hosts().await {
            Ok(hosts) if !hosts.is_empty() => self.replace_hosts(hosts),
            Ok(_) => {}
            Err(error) => tracing::warn!(%error, "the host provider failed"),
        }
    }

    /// Uses another list of servers from now on.
    fn replace_hosts(&mut self, mut hosts: Vec<Host>) {
        fastrand::shuffle(&mut hosts);
        let mut merged: Vec<Host> = self.hosts.iter().filter(|h| hosts.contains(h)).cloned().collect();
        merged.extend(hosts.into_iter().filter(|host| !self.hosts.contains(host)));
        if merged.len() != self.hosts.len() || merged != self.hosts {
            self.hosts = merged;
            self.next = 0;
        }
    }
}

/// Whether the server knows the session, which proves that it is a member of the right ensemble.
fn has_resumed(handshake: &Handshake) -> bool {
    handshake.session == handshake.requested && !handshake.timeout.is_zero() && !handshake.read_only
}

/// Starts up to `count` attempts at even intervals, each with the rest of `wait`. Returns the first outcome.
async fn overlap<F: Future>(count: u32, wait: Duration, attempt: impl Fn(Duration) -> F) -> F::Output {
    let attempt = &attempt;
    let start_after = |delay: Duration| async move {
        if !delay.is_zero() {
            sleep(delay).await;
        }
        attempt(wait - delay).await
    };
    select_all((0..count).map(|number| Box::pin(start_after(wait / count * number)))).await.0
}

/// Records a failed attempt for the error that a connect timeout returns.
fn note(shared: &Shared, host: &Host, error: &io::Error) {
    let tls = error.get_ref().and_then(|cause| cause.downcast_ref::<TlsError>()).cloned();
    match &tls {
        // Usually a misconfiguration, which the client's retries will not fix.
        Some(error) => tracing::warn!(%host, %error, "connect failed"),
        None => tracing::debug!(%host, %error, "connect failed"),
    }
    use io::ErrorKind::{ConnectionRefused, HostUnreachable, TimedOut};
    let is_down = matches!(error.kind(), ConnectionRefused | HostUnreachable | TimedOut);
    let (host, error) = (host.to_string(), error.to_string());
    // Connector errors name the resolved address. Add the host only if it differs.
    let message = if error.starts_with(&host) { error } else { format!("{host}: {error}") };
    shared.with(|session| {
        // A member that is down says less than one that is running without a quorum.
        if !is_down || session.dial_error.running.as_ref().is_none_or(|running| *running == host) {
            session.dial_error = DialError { message, running: (!is_down).then_some(host), tls };
        }
    });
}

/// Backs off from a server that keeps dropping the connection, for example on a request above its size limit.
fn flapping_delay(shared: &Shared, was_stable: bool) -> Option<Duration> {
    shared.with(|session| {
        let count = if was_stable { 0 } else { session.driver.short_connections.saturating_add(1) };
        session.driver.short_connections = count;
        let doublings = count.checked_sub(FLAPPING_AFTER)?.min(7);
        // Capped so that the delay itself does not cost the session or its lease.
        Some(Duration::from_millis(10 << doublings).min(session.shortest_timeout() / 10))
    })
}

/// A client cannot afford to back off while its session runs out, and a holder least of all. `None` without a session, or if
/// the application has limited its attempts.
fn longest_delay(shared: &Shared) -> Option<Duration> {
    shared.with(|session| {
        let is_at_stake = session.id() != SessionId::NONE && shared.config.reconnect.max_attempts.is_none();
        let timeout = session.shortest_timeout();
        is_at_stake.then(|| match session.time_left(Instant::now()) {
            Some(_) if session.is_holding() => timeout / 64,
            Some(left) => (timeout / 64).max(left / 8),
            // After an outage, the servers give every session its whole timeout again.
            None => timeout / 8,
        })
    })
}

/// The server closed the connection without a connect response: it is not serving, or its last zxid is lower
/// than the client's.
#[derive(Debug, thiserror::Error)]
#[error(
    "the server closed the connection without granting a session; it may have no quorum, be at its connection \
     limit, or lag behind this client"
)]
struct HandshakeRejected;

fn is_rejected<T>(attempted: &io::Result<T>) -> bool {
    let error = attempted.as_ref().err().and_then(io::Error::get_ref);
    error.is_some_and(|cause| cause.is::<HandshakeRejected>())
}

/// Tries to resume the session. If the server rejects the handshake and `may_reset` is set, opens a new
/// session with zxid 0, and uses it only if the ensemble's history has gone backwards.
async fn resume_or_start_afresh(
    shared: &Shared,
    host: &Host,
    wait: Duration,
    may_reset: bool,
) -> io::Result<Attached> {
    let attempt = async |fresh| {
        let late = || Err(io::Error::new(io::ErrorKind::TimedOut, "no reply to the connection attempt"));
        timeout(wait, attempt(shared, host, wait, fresh)).await.unwrap_or_else(|_| late())
    };
    let first = attempt(false).await;
    if !is_rejected(&first) || !may_reset {
        return first;
    }
    let Ok(mut fresh) = attempt(true).await else { return first };
    match timeout(wait, detect_history_reset(shared, &mut fresh)).await {
        Ok(Ok(Some(reset))) => {
            shared.with(|session| session.reset_history(reset));
            Ok(fresh)
        }
        _ => first,
    }
}

/// Compares the ensemble's latest zxid with the client's, using a probe session. Closes that session unless
/// the client will use it.
async fn detect_history_reset(
    shared: &Shared,
    (stream, frames, handshake): &mut Attached,
) -> io::Result<Option<HistoryReset>> {
    if handshake.read_only || handshake.timeout.is_zero() {
        return Ok(None);
    }
    for auth in shared.with(|session| session.credentials.to_vec()) {
        let (scheme, token) = (Some(auth.scheme.as_str().into()), Some(&auth.token[..]));
        let packet = AuthPacket { kind: 0, scheme, auth: token };
        round_trip(&mut **stream, frames, xid::AUTH, &Request::Auth(packet)).await?;
    }
    // After a sync the server is as current as its leader, so mere lag is ruled out.
    let (header, _) = round_trip(&mut **stream, frames, 0, &Request::Sync { path: Some("/".into()) }).await?;
    let seen = shared.with(|session| session.identity.last_zxid);
    let older = header.err == ErrorCode::OK && (1..seen).contains(&header.zxid.0);
    if !older || shared.config.fail_on_history_reset {
        // If this fails, the unused session expires by itself.
        let _ = round_trip(&mut **stream, frames, 0, &Request::CloseSession).await;
    }
    Ok(older.then_some(HistoryReset { client_zxid: seen, server_zxid: header.zxid.0 }))
}

/// A connection that has completed its handshake.
type Attached = (Box<dyn Transport>, Frames, Handshake);

/// Connects to `host` and performs the handshake. `fresh` requests a new session with zxid 0.
pub(crate) async fn attempt(
    shared: &Shared,
    host: &Host,
    wait: Duration,
    fresh: bool,
) -> io::Result<Attached> {
    tracing::debug!(%host, "connecting");
    let mut stream = shared.config.connector.connect(host, wait).await?;
    let sent = Instant::now();
    let (requested, request) = shared.with(|session| session.connect_request(fresh));
    stream.write_all(&request).await?;
    stream.flush().await?;
    let mut frames = Frames::new(HANDSHAKE_BYTES_MAX);
    let answer = next_frame(&mut *stream, &mut frames, || io::Error::other(HandshakeRejected)).await?;
    let response = ConnectResponse::decode(&mut Reader::new(&answer))
        .map_err(|e| io::Error::other(format!("connect response: {e}")))?;
    let mut password = [0; 16];
    let bytes = response.passwd.unwrap_or_default();
    let length = bytes.len().min(password.len());
    password[..length].copy_from_slice(&bytes[..length]);
    let handshake = Handshake {
        requested,
        session: response.session_id,
        password,
        timeout: Duration::from_millis(u64::try_from(response.timeout_ms).unwrap_or(0)),
        read_only: response.read_only.unwrap_or(false),
        sent,
        server: host.to_string(),
    };
    #[cfg(feature = "sasl")]
    if !handshake.timeout.is_zero() {
        for auth in shared.config.auth.iter().filter(|auth| auth.is_sasl()) {
            crate::sasl::log_in(&mut *stream, &mut frames, auth, &host.name).await?;
        }
    }
    frames.set_max(shared.config.max_reply_bytes);
    Ok((stream, frames, handshake))
}
