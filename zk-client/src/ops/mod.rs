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
mod inheritance;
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
pub use background::{Cleaned, LastRequest, LeaseHold};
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

use zk_proto::jute::Writer;
use zk_proto::{OpCode, Stat};

use crate::call::{Call, Plan, Reply, invalid};
use crate::error::Result;
use crate::watch::WatchRequest;

/// Validates a path before it is sent.
fn check_path(op: OpCode, path: &str) -> Result<()> {
    zk_proto::path::validate(path).map_err(|e| invalid(op, path, e))
}

/// Enqueues a read whose body is a path and a watch flag.
fn submit_read<T>(plan: Plan<'_, T>) -> Result<Call<'_, T>> {
    let (client, path) = (plan.client, plan.path);
    check_path(plan.op, path)?;
    Call::submit(Plan { is_read: true, ..plan }, |w, ask| {
        client.root.put(w, path);
        w.put_bool(ask == WatchRequest::OneShot);
    })
}

fn decode_stat(reply: &Reply<'_>) -> Result<Stat> {
    reply.parse(Stat::decode)
}

fn decode_empty(reply: &Reply<'_>) -> Result<()> {
    reply.ok()
}
