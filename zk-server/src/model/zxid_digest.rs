//! A tree's digest at one point of its history.

use zk_proto::jute::Writer;
use zk_proto::{Reader, Zxid};

/// The digest that a tree had after a transaction.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ZxidDigest {
    pub(crate) zxid: Zxid,
    pub(crate) digest: u64,
}

impl ZxidDigest {
    pub(crate) fn encode(self, out: &mut Vec<u8>) {
        out.put_long(self.zxid.0);
        out.put_long(self.digest.cast_signed());
    }

    /// `None` if the input ends first.
    pub(crate) fn read(reader: &mut Reader<'_>) -> Option<Self> {
        Some(ZxidDigest { zxid: Zxid(reader.i64().ok()?), digest: reader.i64().ok()?.cast_unsigned() })
    }
}
