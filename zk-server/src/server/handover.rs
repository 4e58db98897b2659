//! Runs a leadership handover to its end, for a shutdown or on an administrator's request.

use std::time::{Duration, Instant};

use serde::Deserialize;
use serde_json::{Value, json};

use super::State;
use super::admin_commands::{Refusal, arguments};
use crate::member::{Member, Serving};
use crate::net::AdminRequest;
use crate::zab::ServerId;
use crate::zab::leader::HandoverRefusal;

/// The limit for a whole handover: the probe, the drain and the election.
const HANDOVER_MAX: Duration = Duration::from_secs(4);

const POLL_INTERVAL: Duration = Duration::from_millis(2);

/// Why leadership did not pass to a successor.
#[derive(Debug, thiserror::Error)]
enum TransferError {
    #[error("a standalone server has no leadership to transfer")]
    Standalone,
    #[error(transparent)]
    Refused(#[from] HandoverRefusal),
    #[error("no successor responded and caught up within a second; this server remains the leader")]
    NoResponse,
    #[error("this server stepped down, but no leader was established within {} s", HANDOVER_MAX.as_secs())]
    NoLeader,
}

/// Hands over leadership and blocks until this server serves again. Returns the new leader, which is not the chosen
/// successor if that failed meanwhile.
fn transfer(state: &State, successor: Option<ServerId>) -> Result<ServerId, TransferError> {
    let (core, deadline) = (&state.core, Instant::now() + HANDOVER_MAX);
    let started =
        core.change_member(|member, _| member.start_handover(core.now(), successor).map(|()| member.leads()));
    let epoch = started.ok_or(TransferError::Standalone)??;
    let outcome = |member: &Member| match member.leads() {
        _ if member.is_handing_over() => None,
        leads if leads == epoch => Some(Err(TransferError::NoResponse)),
        leads => {
            let status = member.status();
            status.leader.filter(|_| leads.is_some() || status.serving == Serving::Yes).map(Ok)
        }
    };
    while Instant::now() < deadline {
        if let Some(outcome) = core.with_member(outcome).flatten() {
            return outcome;
        }
        std::thread::sleep(POLL_INTERVAL);
    }
    Err(TransferError::NoLeader)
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
        transfer(state, successor).map_err(|error| match error {
            TransferError::NoLeader => Refusal::Unavailable(error.to_string()),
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

/// Hands over if this server leads. It stays for the election: its vote shortens that, and the next leader completes the
/// requests of its clients.
pub(super) fn before_shutdown(state: &State) {
    if state.core.with_member(Member::leads).flatten().is_some() {
        match transfer(state, None) {
            Ok(leader) => tracing::info!(%leader, "handed over leadership before stopping"),
            Err(error) => tracing::info!(%error, "stopping without a handover"),
        }
    }
    state.core.change_member(|member, shell| member.stop_holding(shell));
}
