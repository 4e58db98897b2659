//! What a write has to become: the checks of each operation in their order, and the transaction behind them.

use std::borrow::Cow;

use zk_proto::{Acl, CreateRequest, ErrorCode, MAX_TTL_MS, MultiOp, OpCode, Perms, Request};
use zk_server::txn::{NodeKind, Txn, kind};

use super::history::{Life, parent};
use super::{Oracle, Who};

/// A write at its place among all others.
#[derive(Debug, Clone, Copy)]
pub(super) struct Write<'a> {
    pub who: &'a Who,
    pub session: i64,
    pub in_multi: bool,
    /// The server says that there is no room under a quota. Whether that can be is looked at when it matters.
    pub says_full: bool,
    /// The server says that the session has moved, and its client has left the connection indeed, or has tried another
    /// one lately.
    pub says_moved: bool,
    /// The server says that the session has ended. Of a local one nobody else knows.
    pub says_expired: bool,
}

impl Oracle {
    /// What a write becomes that is no multi and no end of a session.
    pub(super) fn judge<'r>(&self, write: Write<'_>, request: Request<'r>) -> Result<Txn<'r>, ErrorCode> {
        match request {
            Request::Create(create) => self.judge_create(write, create),
            Request::Delete { path, version } => self.judge_delete(write, path, version),
            Request::DeleteContainer { path } => self.judge_delete_container(write, path),
            Request::SetData { path, data, version } => {
                self.open_session(write)?;
                self.judge_set_data(write, path, data, version)
            }
            Request::SetAcl { path, acl, version } => {
                self.open_session(write)?;
                self.judge_set_acl(write, path, acl.as_deref(), version)
            }
            _ => Err(ErrorCode::UNIMPLEMENTED),
        }
    }

    /// The same for a part of a multi.
    pub(super) fn judge_part<'r>(&self, write: Write<'_>, part: MultiOp<'r>) -> Result<Txn<'r>, ErrorCode> {
        let request = match part {
            MultiOp::Create(create) => Request::Create(create),
            MultiOp::Delete { path, version } => Request::Delete { path, version },
            MultiOp::SetData { path, data, version } => Request::SetData { path, data, version },
            MultiOp::Check { path, version } => {
                self.open_session(write)?;
                valid_path(&path)?;
                let node = self.tree.now(&path).ok_or(ErrorCode::NO_NODE)?;
                allow(write.who.may(Perms::READ, &node.acl), ErrorCode::NO_AUTH)?;
                allow(version == -1 || version == node.version, ErrorCode::BAD_VERSION)?;
                return Ok(Txn::Check { version: node.version.wrapping_add(1), path });
            }
            MultiOp::GetData { .. } | MultiOp::GetChildren { .. } => return Err(ErrorCode::UNIMPLEMENTED),
        };
        self.judge(write, request)
    }

    /// A close may be refused only if the session has already ended or has moved.
    pub(super) fn judge_close(&self, write: Write<'_>) -> Result<Txn<'static>, ErrorCode> {
        allow(self.sessions.contains(&write.session) || !write.says_expired, ErrorCode::SESSION_EXPIRED)?;
        allow(!write.says_moved, ErrorCode::SESSION_MOVED)?;
        Ok(self.closing(write.session))
    }

    fn open_session(&self, write: Write<'_>) -> Result<(), ErrorCode> {
        let open = self.sessions.contains(&write.session);
        let local = self.is_local(write.session) && !write.says_expired;
        allow(open || local, ErrorCode::SESSION_EXPIRED)?;
        allow(!write.says_moved, ErrorCode::SESSION_MOVED)
    }

    fn judge_create<'r>(&self, write: Write<'_>, create: CreateRequest<'r>) -> Result<Txn<'r>, ErrorCode> {
        let CreateRequest { op, path, data, acl, flags, ttl_ms } = create;
        let (sequential, ttl) = (matches!(flags, 2 | 3 | 6), matches!(flags, 5 | 6));
        allow((0..=6).contains(&flags), ErrorCode::BAD_ARGUMENTS)?;
        allow(ttl == (op == OpCode::CreateTtl), ErrorCode::BAD_ARGUMENTS)?;
        allow(!ttl || (1..=MAX_TTL_MS).contains(&ttl_ms), ErrorCode::BAD_ARGUMENTS)?;
        let (kind, node) = match op {
            OpCode::CreateTtl => (kind::CREATE_TTL, NodeKind::Ttl(ttl_ms)),
            OpCode::CreateContainer => (kind::CREATE_CONTAINER, NodeKind::Container),
            _ if flags == 4 && write.in_multi => (kind::CREATE_CONTAINER, NodeKind::Container),
            _ => {
                let with_stat = op == OpCode::Create2 && !write.in_multi;
                let kind = if with_stat { kind::CREATE2 } else { kind::CREATE };
                let ephemeral = matches!(flags, 1 | 3);
                (kind, if ephemeral { NodeKind::Ephemeral } else { NodeKind::Persistent })
            }
        };
        self.open_session(write)?;
        // Whoever is to own a node is known to all by then.
        let owned = node == NodeKind::Ephemeral;
        allow(!owned || self.sessions.contains(&write.session), ErrorCode::SESSION_EXPIRED)?;
        has_parent(&path)?;
        let acl = write.who.expand(acl.as_deref())?;
        let above = self.tree.now(parent(&path)).ok_or(ErrorCode::NO_NODE)?;
        allow(write.who.may(Perms::CREATE, &above.acl), ErrorCode::NO_AUTH)?;
        let path = if sequential { Cow::Owned(format!("{path}{:010}", above.creates)) } else { path };
        valid_path(&path)?;
        allow(self.tree.now(&path).is_none(), ErrorCode::NODE_EXISTS)?;
        allow(!matches!(above.life, Life::Session(_)), ErrorCode::NO_CHILDREN_FOR_EPHEMERALS)?;
        let bytes = data.map_or(0, <[u8]>::len) as i64;
        self.quota.room(&path, 1, bytes..=bytes, write.says_full)?;
        Ok(Txn::Create { kind, path, data, acl, node, parent_cversion: above.creates.wrapping_add(1) })
    }

    fn judge_delete<'r>(
        &self,
        write: Write<'_>,
        path: Cow<'r, str>,
        version: i32,
    ) -> Result<Txn<'r>, ErrorCode> {
        self.open_session(write)?;
        deletable(&path)?;
        let above = self.tree.now(parent(&path)).ok_or(ErrorCode::NO_NODE)?;
        allow(write.who.may(Perms::DELETE, &above.acl), ErrorCode::NO_AUTH)?;
        let node = self.tree.now(&path).ok_or(ErrorCode::NO_NODE)?;
        allow(version == -1 || version == node.version, ErrorCode::BAD_VERSION)?;
        allow(node.children == 0, ErrorCode::NOT_EMPTY)?;
        Ok(Txn::Delete { kind: kind::DELETE, path })
    }

    fn judge_delete_container<'r>(&self, write: Write<'_>, path: Cow<'r, str>) -> Result<Txn<'r>, ErrorCode> {
        deletable(&path)?;
        let node = self.tree.now(&path).ok_or(ErrorCode::NO_NODE)?;
        allow(node.children == 0, ErrorCode::NOT_EMPTY)?;
        allow(!matches!(node.life, Life::Session(_)), ErrorCode::BAD_VERSION)?;
        let above = self.tree.now(parent(&path)).ok_or(ErrorCode::NO_NODE)?;
        allow(write.who.may(Perms::DELETE, &above.acl), ErrorCode::NO_AUTH)?;
        Ok(Txn::Delete { kind: kind::DELETE_CONTAINER, path })
    }

    fn judge_set_data<'r>(
        &self,
        write: Write<'_>,
        path: Cow<'r, str>,
        data: Option<&'r [u8]>,
        version: i32,
    ) -> Result<Txn<'r>, ErrorCode> {
        valid_path(&path)?;
        let node = self.tree.now(&path).ok_or(ErrorCode::NO_NODE)?;
        allow(write.who.may(Perms::WRITE, &node.acl), ErrorCode::NO_AUTH)?;
        // The server compares with the data that it has applied, which may be older.
        let bytes = data.map_or(0, <[u8]>::len) as i64;
        self.quota.room(&path, 0, bytes - super::quota::DATA_MAX..=bytes, write.says_full)?;
        allow(version == -1 || version == node.version, ErrorCode::BAD_VERSION)?;
        Ok(Txn::SetData { kind: kind::SET_DATA, path, data, version: node.version.wrapping_add(1) })
    }

    fn judge_set_acl<'r>(
        &self,
        write: Write<'_>,
        path: Cow<'r, str>,
        acl: Option<&[Acl<'_>]>,
        version: i32,
    ) -> Result<Txn<'r>, ErrorCode> {
        valid_path(&path)?;
        let acl = write.who.expand(acl)?;
        let node = self.tree.now(&path).ok_or(ErrorCode::NO_NODE)?;
        allow(write.who.may(Perms::ADMIN, &node.acl), ErrorCode::NO_AUTH)?;
        allow(version == -1 || version == node.aversion, ErrorCode::BAD_VERSION)?;
        Ok(Txn::SetAcl { path, acl, version: node.aversion.wrapping_add(1) })
    }
}

/// The only check that create and delete make before they look up the parent.
fn has_parent(path: &str) -> Result<(), ErrorCode> {
    allow(path.contains('/') && !path.contains('\0'), ErrorCode::BAD_ARGUMENTS)
}

fn deletable(path: &str) -> Result<(), ErrorCode> {
    has_parent(path)?;
    allow(path != "/", ErrorCode::BAD_ARGUMENTS)
}

/// Path syntax, written independently of the server's validation.
fn valid_path(path: &str) -> Result<(), ErrorCode> {
    let valid_name = |name: &str| !matches!(name, "" | "." | "..") && !name.contains('\0');
    let valid = path.strip_prefix('/').is_some_and(|rest| rest.is_empty() || rest.split('/').all(valid_name));
    allow(valid, ErrorCode::BAD_ARGUMENTS)
}

fn allow(allowed: bool, code: ErrorCode) -> Result<(), ErrorCode> {
    if allowed { Ok(()) } else { Err(code) }
}
