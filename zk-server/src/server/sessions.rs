//! The administrative commands that list, show and close sessions.

use std::time::{Duration, Instant};

use serde::Deserialize;
use serde_json::{Value, json};
use zk_proto::SessionId;

use super::State;
use super::admin_commands::{Refusal, arguments};
use crate::audit::{Entry, Outcome};
use crate::net::{AdminRequest, Serving};
use crate::replica::messages::Input;

/// How long to wait for a closeSession transaction to be applied.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(10);
/// A close is repeated at this interval, because the leader rejects it if the client has just moved the session.
const CLOSE_RETRY: Duration = Duration::from_secs(1);
const CLOSE_POLL: Duration = Duration::from_millis(5);

#[derive(Deserialize)]
struct SessionArguments {
    session: String,
}

/// Session IDs are hexadecimal strings, because a JSON number cannot hold 64 bits everywhere.
fn parse_id(text: &str) -> Result<SessionId, Refusal> {
    let id = text.strip_prefix("0x").and_then(|digits| u64::from_str_radix(digits, 16).ok());
    let invalid = || Refusal::BadArguments("a session ID is hexadecimal and starts with 0x".into());
    id.map(|id| SessionId(id as i64)).ok_or_else(invalid)
}

/// Whether the session is a global one, or a local one of this server.
fn exists(state: &State, session: SessionId) -> bool {
    state.core.with(|replica| replica.sessions().is_tracked(session))
        || state.net.shared.tree.read().has_session(session.0)
}

/// `session.close`: closes a session, and replies once this server has applied the transaction.
pub(super) fn close(state: &State, request: &AdminRequest) -> Result<Value, Refusal> {
    let session = parse_id(&arguments::<SessionArguments>(request)?.session)?;
    if session == request.session {
        return Err(Refusal::BadArguments(format!("{session} is the session that sent this command")));
    }
    if !exists(state, session) {
        return Err(Refusal::NotFound(format!("session {session} does not exist")));
    }
    if state.net.serving.serving() != Serving::All {
        return Err(Refusal::Unavailable("this server has no quorum, so it cannot close a session".into()));
    }
    let ephemerals = state.net.shared.tree.read().ephemerals(session.0).count();
    tracing::warn!(%session, administrator = %request.remote, ephemerals, "closing a session on request");
    let closed = close_and_wait(state, session);
    if state.config.audit_enabled {
        audit(request, session, if closed { Outcome::Success } else { Outcome::Invoked });
    }
    if !closed {
        let message = format!("timed out closing session {session}; it may still be closed later");
        return Err(Refusal::Unavailable(message));
    }
    Ok(json!({ "session": session.to_string(), "ephemeral_count": ephemerals }))
}

fn close_and_wait(state: &State, session: SessionId) -> bool {
    let started = Instant::now();
    let mut next_attempt = started;
    while exists(state, session) {
        let stopping = state.upstream.words.lock().is_none();
        if stopping || started.elapsed() > CLOSE_TIMEOUT {
            return false;
        }
        if Instant::now() >= next_attempt {
            next_attempt = Instant::now() + CLOSE_RETRY;
            state.core.submit(Input::Expire(session));
        }
        std::thread::sleep(CLOSE_POLL);
    }
    true
}

/// Logs the closed session, with the administrator's identities and address.
fn audit(request: &AdminRequest, session: SessionId, result: Outcome) {
    let identities = request.auth.for_peer();
    let users: Vec<_> = identities.iter().map(|id| id.user()).filter(|user| !user.is_empty()).collect();
    let (user, ip) = (users.join(","), request.remote.ip().to_string());
    Entry { session: Some(session), ip: Some(&ip), ..Entry::of_server(&user, "closeSession", result) }.log();
}
