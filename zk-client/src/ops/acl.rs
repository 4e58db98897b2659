//! Access control lists.

use zk_proto::jute::Writer;
use zk_proto::{OpCode, Stat};

use super::{check_path, decode_stat};
use crate::call::{Call, Plan, Reply};
use crate::client::Client;
use crate::config::Acl;
use crate::error::Result;

impl Client {
    /// Reads the ACL and `Stat` of a node.
    pub async fn acl(&self, path: &str) -> Result<(Vec<Acl>, Stat)> {
        check_path(OpCode::GetAcl, path)?;
        let plan = Plan { is_read: true, ..Plan::new(self, OpCode::GetAcl, path, decode_acl) };
        Call::submit(plan, |w, _| self.root.put(w, path))?.await
    }

    /// Replaces a node's ACL and returns its new `Stat`. `version`, if given, must match `Stat::aversion`.
    /// Not cancel safe: the write may still be applied.
    pub async fn set_acl(&self, path: &str, acl: &[Acl], version: Option<i32>) -> Result<Stat> {
        check_path(OpCode::SetAcl, path)?;
        let call = Call::submit(Plan::new(self, OpCode::SetAcl, path, decode_stat), |w, _| {
            self.root.put(w, path);
            Acl::encode_utf8_list(Some(acl), w);
            w.put_int(version.unwrap_or(-1));
        })?;
        self.handle.inherited_acls.lock().clear();
        call.await
    }
}

fn decode_acl(reply: &Reply<'_>) -> Result<(Vec<Acl>, Stat)> {
    reply.parse(|r| {
        let list = zk_proto::Acl::decode_list(r)?.unwrap_or_default();
        Ok((list.into_iter().map(zk_proto::Acl::into_owned).collect(), Stat::decode(r)?))
    })
}
