//! The administrative commands behind `zk snapshot`. A snapshot can take longer than a client waits for a reply, so one
//! command starts it and another polls.

use serde::Deserialize;
use serde_json::{Value, json};

use super::{Refusal, arguments};
use crate::net::AdminRequest;
use crate::runtime::housekeeping::{Housekeeping, SnapshotFailure};
use crate::runtime::state::State;

#[derive(Deserialize)]
struct Ticket {
    ticket: u64,
}

fn housekeeping(state: &State) -> Result<&Housekeeping, Refusal> {
    state.housekeeping.as_deref().ok_or_else(|| Refusal::Failed("this server has no data directory".into()))
}

pub(super) fn take(state: &State, _: &AdminRequest) -> Result<Value, Refusal> {
    Ok(json!({ "ticket": housekeeping(state)?.request_snapshot() }))
}

/// The zxid is `null` until the snapshot is complete.
pub(super) fn show(state: &State, request: &AdminRequest) -> Result<Value, Refusal> {
    let Ticket { ticket } = arguments(request)?;
    match housekeeping(state)?.snapshot_outcome(ticket).transpose() {
        Ok(zxid) => Ok(json!({ "zxid": zxid.map(|zxid| zxid.to_string()) })),
        Err(failure @ SnapshotFailure::NotInSync) => Err(Refusal::Unavailable(failure.to_string())),
        Err(failure) => Err(Refusal::Failed(failure.to_string())),
    }
}
