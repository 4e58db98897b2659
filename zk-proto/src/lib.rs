//! The ZooKeeper client protocol as plain values: jute codec, request and reply records, error codes,
//! `Stat`, ACLs, watch events, path rules and the member lines of `/zookeeper/config`.
//!
//! The crate performs no I/O. Decoding borrows from the frame and bounds its allocations by the input size;
//! encoding appends to a `Vec<u8>`. Byte layouts follow `zookeeper.jute` and the client protocol of Apache
//! ZooKeeper.

mod acl;
mod code;
pub mod confirmation;
mod connect;
mod create_mode;
mod create_request;
mod event;
mod header;
mod id;
pub mod jute;
pub mod member;
mod multi;
pub mod path;
mod request;
mod response;
mod stat;

pub use acl::{Acl, Perms};
pub use code::{ErrorCode, OpCode};
pub use connect::{ConnectRequest, ConnectResponse};
pub use create_mode::{CreateKind, CreateMode, MAX_TTL_MS, UnknownFlags};
pub use create_request::CreateRequest;
pub use event::{EventType, WatcherEvent};
pub use header::{ReplyHeader, RequestHeader, xid};
pub use id::{SessionId, Zxid};
pub use jute::{DecodeError, Reader};
pub use multi::{MultiOp, MultiResult};
pub use request::{AddWatchMode, AuthPacket, ReconfigRequest, Request, SetWatches, WatcherType};
pub use response::{ClientInfo, Response};
pub use stat::Stat;
