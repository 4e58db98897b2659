//! The administrative commands that list, show and close sessions.

use std::collections::{BTreeMap, HashMap};
use std::time::{Duration, Instant};

use serde::Deserialize;
use serde_json::{Value, json};
use zk_proto::SessionId;

use super::visibility::Viewer;
use super::{Refusal, arguments};
use crate::engine::auth::ConnAuth;
use crate::engine::replica::messages::Input;
use crate::engine::watch::WatchMode;
use crate::model::audit::{Entry, Outcome};
use crate::net::{AdminRequest, ConnReport, Serving};
use crate::ops::reports;
use crate::runtime::state::State;

/// Sessions in one reply of `session.list`.
const PAGE_SESSIONS: usize = 10_000;
/// `session.show` lists at most this many ephemeral nodes and as many watches, each list within [`LIST_BYTES_MAX`].
const LIST_PATHS_MAX: usize = 10_000;
const LIST_BYTES_MAX: usize = 4 << 20;
/// How long to wait for a closeSession transaction to be applied.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(5);
/// A close is repeated at this interval, because the leader rejects it if the client has just moved the session.
const CLOSE_RETRY: Duration = Duration::from_secs(1);
const CLOSE_POLL: Duration = Duration::from_millis(5);

#[derive(Deserialize)]
struct SessionArguments {
    session: String,
}

#[derive(Deserialize)]
struct ListArguments {
    /// The last session of the previous page.
    after: Option<String>,
}

/// A connection and its number of watches.
type Connection = (ConnReport, usize);

/// The connections of this server, by session.
pub(super) fn connections(state: &State) -> HashMap<SessionId, Connection> {
    let reports = reports::connections(state).into_iter().filter(|report| report.session != SessionId::NONE);
    let watches: HashMap<_, _> = state.net.shared.watches.lock().counts().collect();
    let with_watches = |report: ConnReport| {
        let count = watches.get(&report.conn).copied().unwrap_or(0);
        (report.session, (report, count))
    };
    reports.map(with_watches).collect()
}

/// The global sessions and this server's local ones, with their timeouts in ms and whether they are local.
fn known_sessions(state: &State) -> BTreeMap<SessionId, (i32, bool)> {
    let local = state.core.with(|replica| replica.sessions().local_sessions());
    let global: Vec<_> = state.net.shared.tree.read().sessions().collect();
    let global = global.into_iter().map(|(id, timeout_ms)| (SessionId(id), (timeout_ms, false)));
    local.map(|(session, timeout_ms)| (session, (timeout_ms, true))).chain(global).collect()
}

fn describe(
    state: &State,
    session: SessionId,
    (timeout_ms, local): (i32, bool),
    connection: Option<&Connection>,
    identities: impl Fn(&ConnAuth) -> Option<Vec<String>>,
) -> Value {
    let describe_connection = |(report, watches): &Connection| {
        let details = report.stats.session.as_ref();
        json!({
            "address": report.stats.remote,
            "identities": identities(&report.auth),
            "established_ms": details.map(|details| details.established_ms),
            "idle_ms": report.idle_ms,
            "received": report.stats.received,
            "sent": report.stats.sent,
            "queued": report.stats.queued,
            "max_latency_ms": details.map(|details| details.max_latency_ms),
            "watch_count": watches,
        })
    };
    json!({
        "session": session.to_string(),
        // A client can renegotiate its timeout when it reconnects.
        "timeout_ms": connection
            .and_then(|(report, _)| report.stats.session.as_ref())
            .map_or(timeout_ms.unsigned_abs(), |details| details.timeout_ms),
        "local": local,
        "ephemeral_count": state.net.shared.tree.read().ephemerals(session.0).count(),
        "connection": connection.map(describe_connection),
    })
}

/// `session.list`: a page of the sessions that this server knows, in the order of their IDs.
pub(super) fn list(state: &State, request: &AdminRequest) -> Result<Value, Refusal> {
    let after = arguments::<ListArguments>(request)?.after.as_deref().map(parse_id).transpose()?;
    let (viewer, connections) = (Viewer::new(state, request), connections(state));
    let mut sessions = known_sessions(state).into_iter().filter(|(session, _)| Some(*session) > after);
    let page = sessions.by_ref().take(PAGE_SESSIONS).map(|(session, known)| {
        describe(state, session, known, connections.get(&session), |auth| viewer.brief_identities(auth))
    });
    let page: Vec<_> = page.collect();
    Ok(json!({ "sessions": page, "more": sessions.next().is_some() }))
}

/// `session.show`: one session, with its ephemeral nodes and, if it is connected here, its watches.
pub(super) fn show(state: &State, request: &AdminRequest) -> Result<Value, Refusal> {
    let session = parse_id(&arguments::<SessionArguments>(request)?.session)?;
    let known = known_sessions(state).remove(&session).ok_or_else(|| not_found(session))?;
    let (viewer, connection) = (Viewer::new(state, request), connections(state).remove(&session));
    let mut result = describe(state, session, known, connection.as_ref(), |auth| viewer.identities(auth));
    if !viewer.sees_paths {
        return Ok(result);
    }
    let tree = state.net.shared.tree.read();
    let ephemerals = bounded(tree.ephemerals(session.0).map(|node| (tree.path(node), ())));
    let watches = connection.map(|(report, _)| {
        bounded(state.net.shared.watches.lock().of_connection(report.conn, |node| tree.path(node)))
    });
    drop(tree);
    let visible = |path| viewer.path(&state.net.shared.tree.read(), path);
    result["ephemerals"] = ephemerals.into_iter().filter_map(|(path, ())| visible(path)).collect();
    if let Some(watches) = watches {
        let describe_watch = |(path, modes): (String, Vec<WatchMode>)| {
            let modes: Vec<_> = modes.into_iter().map(mode_name).collect();
            Some(json!({ "path": visible(path)?, "modes": modes }))
        };
        result["watches"] = watches.into_iter().filter_map(describe_watch).collect();
    }
    Ok(result)
}

/// The first paths within the limits of a list, sorted.
fn bounded<T>(paths: impl Iterator<Item = (String, T)>) -> BTreeMap<String, T> {
    let mut bytes = 0;
    let fits = |(path, _): &(String, T)| {
        bytes += path.len();
        bytes <= LIST_BYTES_MAX
    };
    paths.take(LIST_PATHS_MAX).take_while(fits).collect()
}

fn mode_name(mode: WatchMode) -> &'static str {
    match mode {
        WatchMode::Data => "data",
        WatchMode::Child => "children",
        WatchMode::Persistent => "persistent",
        WatchMode::Recursive => "recursive",
    }
}

fn not_found(session: SessionId) -> Refusal {
    Refusal::NotFound(format!("session {session} does not exist; it may have expired or been closed"))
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
        return Err(not_found(session));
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
