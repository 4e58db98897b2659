//! Scripts generate a connection's requests and check the replies.

use zk_proto::{ErrorCode, ReplyHeader};

mod read;
#[cfg(test)]
mod tests;
mod tree;
mod write;

pub use read::{Children, Exists, Get};
pub use tree::{BulkCreate, Create, CreateDelete, LockCycle};
pub use write::{Mixed, MultiSet, Set};

/// The requests of one connection. Replies are checked in request order.
pub trait Script {
    /// Request kinds, each with its own latency histogram.
    const KINDS: &'static [&'static str];

    /// The state that [`Script::check`] needs for a request.
    type Sent: Copy;

    /// Appends the frame of the next request to `out`; `None` when it depends on a reply still to come.
    fn next(&mut self, xid: i32, out: &mut Vec<u8>) -> Option<Self::Sent>;

    /// The index in [`Script::KINDS`] of a request.
    fn kind(_sent: &Self::Sent) -> usize {
        0
    }

    /// Checks the reply to the oldest request in flight. The xid is already verified.
    fn check(&mut self, sent: Self::Sent, header: ReplyHeader, body: &[u8]) -> Verdict;
}

/// Result of checking a reply.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verdict {
    Right,
    /// The reply is incorrect, for this reason.
    Wrong(&'static str),
    /// An error code that was not expected.
    Failed,
}

impl From<bool> for Verdict {
    fn from(right: bool) -> Self {
        if right { Verdict::Right } else { Verdict::Wrong("wrong content") }
    }
}

/// `right`, unless the header has an error.
fn unless_failed(header: ReplyHeader, right: impl FnOnce() -> bool) -> Verdict {
    if header.err == ErrorCode::OK { Verdict::from(right()) } else { Verdict::Failed }
}
