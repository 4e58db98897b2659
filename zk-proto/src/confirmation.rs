//! Session confirmation, an extension with which a client proves its lease without a write.
//!
//! The request is a ping with a body. Every server replies to it as to any ping, and Apache's ignore the body. A server
//! that supports the extension also sends a confirmation, out of request order, once the leader has restarted the
//! session's timeout and a quorum has afterwards confirmed that it still leads. If that is not possible, it sends
//! nothing. Of several requests that wait on one connection, only the newest may be confirmed.

use crate::jute::{Writer, frame};
use crate::{ErrorCode, ReplyHeader, Zxid};

/// The xid of a confirmation. Its body is the token of the request, as a `long`.
pub const XID: i32 = -0x5a4b;

const MAGIC: &[u8; 4] = b"ZKRS";

/// Appends the body of a ping that requests a confirmation.
pub fn encode_request(token: i64, out: &mut Vec<u8>) {
    out.extend_from_slice(MAGIC);
    out.put_long(token);
}

/// The token in the body of a ping, if it requests a confirmation.
pub fn decode_request(body: &[u8]) -> Option<i64> {
    body.strip_prefix(MAGIC)?.first_chunk().copied().map(i64::from_be_bytes)
}

/// Appends a confirmation, with its length prefix.
pub fn encode_frame(token: i64, out: &mut Vec<u8>) {
    frame(out, |out| {
        ReplyHeader { xid: XID, zxid: Zxid(-1), err: ErrorCode::OK }.encode(out);
        out.put_long(token);
    });
}
