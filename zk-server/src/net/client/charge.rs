//! The memory that one connection is charged for.

use zk_proto::{Acl, MultiOp, OpCode, Reader, Request};

use crate::engine::auth::scheme;
use crate::model::room::SMALL_MESSAGE_BYTES;

/// Charges are rounded up to this, so that most requests change no shared counter.
const UNIT_BYTES: u64 = 4 << 10;

/// The most that identities add to the charge of a write. A transaction has no room for more by default.
const IDENTITIES_MAX: usize = 2 << 20;

/// What one connection is charged.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Charge {
    /// For its buffers and identities, which closing it frees.
    pub(super) own: u64,
    /// For its writes of up to [`SMALL_MESSAGE_BYTES`], until the replica has answered all its requests.
    pub(super) small_writes: u64,
    /// For its other writes, until each is answered.
    pub(super) large_writes: u64,
    /// For the expected replies to the reads that follow them.
    pub(super) replies: u64,
}

impl Charge {
    /// Small amounts are a part of each connection's fixed cost.
    #[inline]
    pub(super) fn rounded(self) -> Self {
        let round = |bytes: u64| {
            if bytes <= SMALL_MESSAGE_BYTES as u64 { 0 } else { bytes.next_multiple_of(UNIT_BYTES) }
        };
        Charge {
            own: round(self.own),
            small_writes: round(self.small_writes),
            replies: round(self.replies),
            ..self
        }
    }

    pub(super) fn total(self) -> u64 {
        self.own + self.small_writes + self.large_writes + self.replies
    }
}

/// The charge for an unanswered write of this size, or 0 if it is small. A multi takes several times its size once it is
/// prepared, and far more time than other writes, so fewer of them may be ahead of everyone else's.
#[inline]
pub(super) fn large_write_charge(op: OpCode, bytes: u32) -> u32 {
    match op {
        _ if bytes as usize <= SMALL_MESSAGE_BYTES => 0,
        OpCode::Multi => bytes.saturating_add(4 * bytes.min(1 << 20)),
        _ => bytes,
    }
}

/// The memory of a write from a connection whose identities take `identity_bytes`. They accompany it to the leader, and
/// replace each `auth` entry of its ACLs.
#[inline]
pub(super) fn write_bytes(op: OpCode, body: &[u8], identity_bytes: u32) -> u32 {
    if identity_bytes == 0 {
        return body.len() as u32;
    }
    let count = |acl: &Option<Vec<Acl<'_>>>| {
        acl.iter().flatten().filter(|entry| entry.scheme.as_deref() == Some(scheme::AUTH)).count()
    };
    let of_op = |op: &MultiOp<'_>| if let MultiOp::Create(create) = op { count(&create.acl) } else { 0 };
    let entries = match Request::decode(op, &mut Reader::new(body)) {
        Ok(Request::Create(create)) => count(&create.acl),
        Ok(Request::SetAcl { acl, .. }) => count(&acl),
        Ok(Request::Multi(ops)) => ops.iter().map(of_op).sum(),
        _ => 0,
    };
    (body.len() + (1 + entries).saturating_mul(identity_bytes as usize).min(IDENTITIES_MAX)) as u32
}

#[cfg(test)]
mod tests {
    use zk_proto::Perms;
    use zk_test_support::wire::{body, create, set};

    use super::*;

    #[test]
    fn a_write_is_charged_for_the_identities_that_its_acls_stand_for() {
        let Request::Create(mut node) = create("/node", b"", 0) else { unreachable!() };
        node.acl = Some(vec![Acl::open(), Acl::new(Perms::ALL, scheme::AUTH, "")]);
        let added = |request: Request<'_>| {
            let body = body(&request);
            write_bytes(request.op(), &body, 1000) as usize - body.len()
        };
        let multi = |count| Request::Multi(vec![MultiOp::Create(node.clone()); count]);
        let requests = [set("/node", b""), Request::Create(node.clone()), multi(30), multi(5000)];
        assert_eq!(requests.map(added), [1000, 2000, 31_000, IDENTITIES_MAX]);
    }
}
