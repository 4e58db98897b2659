//! The request that creates a node, alone or in a multi.

use std::borrow::Cow;

use crate::acl::Acl;
use crate::code::OpCode;
use crate::jute::{DecodeError, Reader, Writer};

/// Body of create, create2, createContainer and createTTL.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CreateRequest<'a> {
    /// Which of the four operations this is.
    pub op: OpCode,
    /// Path of the node, or its prefix in a sequential mode.
    pub path: Cow<'a, str>,
    /// Data; null and empty differ.
    pub data: Option<&'a [u8]>,
    /// The ACL. Null and empty lists decode, but the server rejects both.
    pub acl: Option<Vec<Acl<'a>>>,
    /// Raw flags, see [`crate::CreateMode`].
    pub flags: i32,
    /// Time to live in ms; on the wire for createTTL only.
    pub ttl_ms: i64,
}

impl<'a> CreateRequest<'a> {
    /// Reads the body of `op`.
    pub fn decode(op: OpCode, r: &mut Reader<'a>) -> Result<Self, DecodeError> {
        Ok(CreateRequest {
            op,
            path: r.required_string("path")?,
            data: r.buffer()?,
            acl: Acl::decode_list(r)?,
            flags: r.i32()?,
            ttl_ms: if op == OpCode::CreateTtl { r.i64()? } else { 0 },
        })
    }

    /// Appends the body.
    pub fn encode(&self, w: &mut Vec<u8>) {
        w.put_utf8(&self.path);
        w.put_buffer(self.data);
        Acl::encode_utf8_list(self.acl.as_deref(), w);
        w.put_int(self.flags);
        if self.op == OpCode::CreateTtl {
            w.put_long(self.ttl_ms);
        }
    }
}
