//! The operations, one file per kind.

mod acl;
mod admin;
mod background;
mod children;
mod create;
mod create_task;
mod delete;
mod exists;
mod get;
mod listener_guard;
mod multi;
mod multi_read;
mod paths;
mod pipeline;
mod retry;
mod set;
#[cfg(feature = "serde")]
mod typed;
mod watch_once;
mod watch_stream;

pub use admin::Reconfig;
pub use background::{Cleaned, LeaseHold};
pub use children::Children;
pub use create::{Create, Created, Mode, Parents};
pub use delete::Delete;
pub use exists::Exists;
pub use get::Get;
pub use multi::{CreateOp, Multi, MultiResult};
pub use multi_read::{MultiRead, ReadResult};
pub use paths::Node;
pub use set::Set;
pub use watch_once::OneShot;
pub use watch_stream::{Watch, WatchBuilder};

use zk_proto::{OpCode, Stat};

use crate::call::{Reply, invalid};
use crate::error::Result;

/// Validates a path before it is sent.
fn check_path(op: OpCode, path: &str) -> Result<()> {
    zk_proto::path::validate(path).map_err(|e| invalid(op, path, e))
}

fn decode_stat(reply: &Reply<'_>) -> Result<Stat> {
    reply.ok()?;
    Stat::decode(&mut reply.reader()).map_err(|e| reply.decode_error(e))
}

fn decode_empty(reply: &Reply<'_>) -> Result<()> {
    reply.ok()
}
