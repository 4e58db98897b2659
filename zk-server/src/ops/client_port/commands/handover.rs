//! Runs a leadership handover to its end, for a shutdown or on an administrator's request.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use serde::Deserialize;
use serde_json::{Value, json};

use super::{Refusal, arguments};
use crate::engine::member::{Member, Serving};
use crate::engine::zab::ServerId;
use crate::engine::zab::leader::HandoverRefusal;
use crate::model::membership::HostPort;
use crate::net::AdminRequest;
use crate::net::security::probe_member;
use crate::runtime::state::State;

/// The limit for a whole handover: the probe, the drain and the election.
const HANDOVER_MAX: Duration = Duration::from_secs(4);

/// How long a stopping server waits for election connections to a quorum.
const CONNECT_MAX: Duration = Duration::from_millis(500);

/// The limit for each step of a trial connection to another member.
const PROBE_MAX: Duration = Duration::from_secs(1);

const POLL_INTERVAL: Duration = Duration::from_millis(2);

/// Why leadership did not pass to a successor.
#[derive(Debug, thiserror::Error)]
enum TransferError {
    #[error("a standalone server has no leadership to transfer")]
    Standalone,
    #[error(transparent)]
    Refused(#[from] HandoverRefusal),
    #[error(
        "server {0} would be needed, but a new connection to it fails: {1}. This server remains the leader"
    )]
    Unreachable(ServerId, String),
    #[error("no successor responded and caught up within a second; this server remains the leader")]
    NoResponse,
    #[error("this server stepped down, but has not joined a new leader within {:.1} s", .0.as_secs_f64())]
    NoLeader(Duration),
}

fn established_leader(member: &Member) -> Option<ServerId> {
    let status = member.status();
    status.leader.filter(|_| member.leads().is_some() || status.serving == Serving::Yes)
}

/// Hands over leadership and blocks until this server serves again. Returns the new leader, which is not the chosen
/// successor if that failed meanwhile.
fn transfer(
    state: &State,
    successor: Option<ServerId>,
    may_wait: impl Fn() -> bool,
) -> Result<ServerId, TransferError> {
    let (core, since) = (&state.core, Instant::now());
    let started =
        core.change_member(|member, _| member.start_handover(core.now(), successor).map(|()| member.leads()));
    let epoch = started.ok_or(TransferError::Standalone)??;
    let outcome = |member: &Member| match member.leads() {
        _ if member.is_handing_over() => None,
        leads if leads == epoch => Some(Err(TransferError::NoResponse)),
        _ => established_leader(member).map(Ok),
    };
    while may_wait() {
        if let Some(outcome) = core.with_member(outcome).flatten() {
            return outcome;
        }
        std::thread::sleep(POLL_INTERVAL);
    }
    Err(TransferError::NoLeader(since.elapsed()))
}

/// Fails unless new connections to `successor` and to a quorum work, and returns a successor for which they do. The
/// members' established connections outlive their certificates, but a change of leader needs new ones.
fn reachable_successor(
    state: &State,
    successor: Option<ServerId>,
) -> Result<Option<ServerId>, TransferError> {
    let Some(tls) = state.peer_tls.as_ref().filter(|_| state.config.ssl_quorum) else { return Ok(successor) };
    let followers = state.core.with_member(Member::election_ports_of_followers).unwrap_or_default();
    let probe = |ports: &[HostPort]| {
        let mut results = ports.iter().map(|port| probe_member(tls, port, PROBE_MAX));
        let first = results.next().unwrap_or_else(|| Err("it has no address".into()));
        first.or_else(|error| results.find(Result::is_ok).unwrap_or(Err(error)))
    };
    let failures: BTreeMap<ServerId, String> =
        followers.iter().filter_map(|(server, ports)| Some((*server, probe(ports).err()?))).collect();
    let Some((&failed, reason)) =
        successor.and_then(|to| failures.get_key_value(&to)).or(failures.first_key_value())
    else {
        return Ok(successor);
    };
    let works = |server: &ServerId| followers.contains_key(server) && !failures.contains_key(server);
    let has_quorum = state.core.with_member(|member| member.forms_quorum_with(works)) == Some(true);
    match successor.or(followers.keys().copied().find(works)) {
        Some(successor) if has_quorum && successor != failed => Ok(Some(successor)),
        _ => Err(TransferError::Unreachable(failed, reason.clone())),
    }
}

#[derive(Deserialize)]
struct TransferArguments {
    to: Option<i64>,
}

/// `leader.transfer`: hands over leadership, and replies with this server's ID and that of the new leader.
pub(super) fn transfer_command(state: &State, request: &AdminRequest) -> Result<Value, Refusal> {
    let successor = arguments::<TransferArguments>(request)?.to.map(ServerId);
    if successor.is_none() || successor != state.config.server_id {
        tracing::info!(administrator = %request.remote, "transferring leadership on request");
        let transferred = reachable_successor(state, successor).and_then(|successor| {
            let started = Instant::now();
            transfer(state, successor, || started.elapsed() < HANDOVER_MAX)
        });
        transferred.map_err(|error| match error {
            TransferError::NoLeader(_) => Refusal::Unavailable(error.to_string()),
            _ => Refusal::Failed(error.to_string()),
        })?;
    }
    show_command(state, request)
}

/// `leader.show`: the IDs of this server and of its leader.
pub(super) fn show_command(state: &State, _: &AdminRequest) -> Result<Value, Refusal> {
    let status = state.core.with_member(Member::status);
    let status = status.ok_or_else(|| Refusal::Failed(TransferError::Standalone.to_string()))?;
    let leader = status.leader.ok_or_else(|| Refusal::Unavailable("an election is in progress".into()))?;
    Ok(json!({ "server": status.me.0, "leader": leader.0 }))
}

/// Hands over if this server leads. It stays until the next leader has a quorum without it: its vote shortens the pause,
/// and that leader completes the requests of its clients.
pub(crate) fn before_shutdown(state: &State) {
    let started = Instant::now();
    // There will be no next leader if the other voters are stopping too.
    let expects_leader =
        |member: &Member| member.leads().is_some() || member.is_connected_to_quorum(|_| true);
    let expected_at = Cell::new(started);
    let may_wait = || {
        if state.core.with_member(expects_leader) == Some(true) {
            expected_at.set(Instant::now());
        }
        let longest_stay =
            Duration::from_millis(state.core.with_member(Member::longest_stay_ms).unwrap_or(0));
        started.elapsed() < longest_stay && expected_at.get().elapsed() < CONNECT_MAX
    };
    let mut led = false;
    // Another handover or a reconfiguration may have to finish first, and this server may win the election again.
    while may_wait() && state.core.with_member(Member::leads).flatten().is_some() {
        led = true;
        match transfer(state, None, may_wait) {
            Ok(_) | Err(TransferError::Refused(HandoverRefusal::Busy)) => std::thread::sleep(POLL_INTERVAL),
            Err(error) => {
                match error {
                    TransferError::NoLeader(_) => {
                        tracing::info!(%error, "stopping without knowing the next leader")
                    }
                    _ => tracing::info!(%error, "stopping without a handover"),
                }
                led = false;
                break;
            }
        }
    }
    let must_stay = |member: &Member| established_leader(member).is_none() || member.is_needed_by_leader();
    while led && may_wait() && state.core.with_member(must_stay) == Some(true) {
        std::thread::sleep(POLL_INTERVAL);
    }
    if let Some(leader) = state.core.with_member(established_leader).flatten()
        && led
        && Some(leader) != state.config.server_id
    {
        let may_be_needed = state.core.with_member(Member::is_needed_by_leader);
        tracing::info!(%leader, may_be_needed, "handed over leadership before stopping");
    }
    state.core.change_member(|member, shell| member.stop_holding(shell));
}
