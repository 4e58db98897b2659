//! Creating nodes.

use std::borrow::Cow;
use std::time::Duration;

use bytes::Bytes;
use zk_proto::jute::Writer;
use zk_proto::path::PathError;
use zk_proto::{CreateMode, MAX_TTL_MS, OpCode, Stat};

use crate::call::{Call, Plan, Reply, SubmitMode, invalid, several_requests};
use crate::client::Client;
use crate::config::Acl;
use crate::error::{Error, Result};
use crate::root::Root;

/// What kind of node to create.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub enum Mode {
    /// Lives until it is deleted.
    #[default]
    Persistent,
    /// Lives as long as the session; has no children.
    Ephemeral,
    /// Deleted by the server some time after its last child is deleted. Requires server 3.5.3.
    Container,
    /// Deleted by the server once it is childless and has not been modified for this long (whole
    /// milliseconds, from 1 ms to about 34 years). Requires server 3.5.3 with `extendedTypesEnabled`.
    Ttl(Duration),
}

/// How a create handles missing parents. Existing parents need no permissions, and a missing chroot is always
/// created as a persistent node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub enum Parents {
    /// Fail with `NoNode`.
    #[default]
    MustExist,
    /// Create them as persistent nodes.
    Persistent,
    /// Create them as containers, or as persistent nodes if the server has no containers. Existing parents
    /// keep their mode.
    Container,
}

/// A node that was created.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Created {
    /// Its path, relative to the client's chroot, with the sequence number that the server has appended.
    pub path: String,
    /// Its `Stat` at the moment of the create.
    pub stat: Stat,
}

/// Creates a node. **Not** cancel safe unless [`protected`](Create::protected): the node may still be created
/// after the future is dropped.
#[must_use = "nothing is sent until this is awaited or sent"]
pub struct Create<'a> {
    pub(super) client: &'a Client,
    pub(super) path: &'a str,
    pub(super) options: CreateOptions,
}

#[derive(Default)]
pub(super) struct CreateOptions {
    pub(super) data: Bytes,
    pub(super) acl: Option<Vec<Acl>>,
    pub(super) mode: Mode,
    pub(super) sequential: bool,
    pub(super) parents: Parents,
    pub(super) protection: Option<Protection>,
    pub(super) or_set: bool,
    pub(super) idempotent: bool,
}

/// The unique prefix of a protected node's name.
pub(super) enum Protection {
    /// Curator's: `_c_<guid>-`.
    Curator,
    Prefix(String),
}

impl Client {
    /// Creates a node: persistent, with the client's default ACL, unless the builder says otherwise.
    pub fn create<'a>(&'a self, path: &'a str, data: impl Into<Bytes>) -> Create<'a> {
        Create {
            client: self,
            path,
            options: CreateOptions { data: data.into(), ..CreateOptions::default() },
        }
    }

    /// The ACL to send for a new node.
    pub(crate) fn acl_for<'a>(&self, path: &str, given: Option<&'a [Acl]>) -> Cow<'a, [Acl]> {
        const OPEN: &[Acl] = &[Acl::open()];
        match (given, &self.default_acl) {
            (None, Some(provider)) => Cow::Owned(provider.acl(path)),
            _ => Cow::Borrowed(given.unwrap_or(OPEN)),
        }
    }
}

impl<'a> Create<'a> {
    /// Sets the create mode.
    pub fn mode(mut self, mode: Mode) -> Self {
        self.options.mode = mode;
        self
    }

    /// [`Mode::Ephemeral`].
    pub fn ephemeral(self) -> Self {
        self.mode(Mode::Ephemeral)
    }

    /// The server appends a ten-digit number to the name. Not for containers.
    pub fn sequential(mut self) -> Self {
        self.options.sequential = true;
        self
    }

    /// Sets the node's ACL, which must not be empty.
    pub fn acl(mut self, acl: Vec<Acl>) -> Self {
        // Its descendants must not get what was looked up before it existed.
        self.client.handle.inherited_acls.lock().clear();
        self.options.acl = Some(acl);
        self
    }

    /// Sets how missing parents are handled.
    pub fn parents(mut self, parents: Parents) -> Self {
        self.options.parents = parents;
        self
    }

    /// Prefixes the name with a GUID (`_c_<guid>-`, like Curator's `withProtection`). After a connection loss
    /// the client finds the node instead of creating a second one, and it deletes the node in the background
    /// if the future is dropped. Use it for sequential and ephemeral nodes whose exact names do not matter.
    ///
    /// Connection losses are not reported. The result is the node, an error after which no node remains, or
    /// `SessionExpired`.
    pub fn protected(mut self) -> Self {
        self.options.protection = Some(Protection::Curator);
        self
    }

    /// Like [`protected`](Create::protected), with a custom prefix that must be unique. See [`Client::guid`].
    pub fn protected_by(mut self, prefix: impl Into<String>) -> Self {
        self.options.protection = Some(Protection::Prefix(prefix.into()));
        self
    }

    /// If the node exists, sets its data instead. Not for sequential nodes.
    pub fn or_set(mut self) -> Self {
        self.options.or_set = true;
        self
    }

    /// Retries after an unknown outcome. An existing node with the same data then counts as success, even if
    /// another client created it. Retries continue in the next session unless the node is ephemeral or the
    /// handle is pinned. Not for sequential nodes.
    pub fn idempotent(mut self) -> Self {
        self.options.idempotent = true;
        self
    }

    fn is_one_request(&self) -> bool {
        let options = &self.options;
        options.parents == Parents::MustExist
            && options.protection.is_none()
            && !options.or_set
            && !options.idempotent
            && (options.acl.is_some() || !self.client.needs_inherited_acl())
    }

    fn call(self, mode: SubmitMode) -> Result<Call<'a, Created>> {
        self.options.submit(self.client, self.path, mode)
    }
}

several_requests!(Create, Created);

impl CreateOptions {
    /// Enqueues one create request.
    pub(super) fn submit<'a>(
        &self,
        client: &'a Client,
        path: &'a str,
        mode: SubmitMode,
    ) -> Result<Call<'a, Created>> {
        let wire = WireCreate::new(self.mode, self.sequential, &client.root, path)?;
        let acl = client.acl_for(path, self.acl.as_deref());
        let plan = Plan { mode, ..Plan::new(client, wire.op, path, decode_created) };
        Call::submit(plan, |w, _| _ = wire.put(w, &client.root, path, &self.data, &acl))
    }
}

/// Operation and flags of a create.
#[derive(Debug, Clone, Copy)]
pub(super) struct WireCreate {
    pub(super) op: OpCode,
    flags: CreateMode,
    ttl_ms: i64,
}

impl WireCreate {
    pub(super) fn new(mode: Mode, sequential: bool, root: &Root, path: &str) -> Result<Self> {
        let (op, flags, ttl_ms) = match (mode, sequential) {
            (Mode::Persistent, false) => (OpCode::Create2, CreateMode::Persistent, 0),
            (Mode::Persistent, true) => (OpCode::Create2, CreateMode::PersistentSequential, 0),
            (Mode::Ephemeral, false) => (OpCode::Create2, CreateMode::Ephemeral, 0),
            (Mode::Ephemeral, true) => (OpCode::Create2, CreateMode::EphemeralSequential, 0),
            (Mode::Container, false) => (OpCode::CreateContainer, CreateMode::Container, 0),
            (Mode::Container, true) => {
                let why = format!("create {path:?}: a container cannot be sequential");
                return Err(Error::InvalidArgument(why));
            }
            (Mode::Ttl(ttl), sequential) => {
                let ttl_ms = i64::try_from(ttl.as_millis()).ok();
                let Some(ttl_ms) = ttl_ms.filter(|ms| (1..=MAX_TTL_MS).contains(ms)) else {
                    let why = format!("create {path:?}: time to live {ttl:?} out of range");
                    return Err(Error::InvalidArgument(why));
                };
                let flags = match sequential {
                    true => CreateMode::PersistentSequentialWithTtl,
                    false => CreateMode::PersistentWithTtl,
                };
                (OpCode::CreateTtl, flags, ttl_ms)
            }
        };
        let checked = match (sequential, path.strip_suffix('/')) {
            // A number is appended, so the name itself may be empty.
            (true, Some("")) => Ok(()),
            (true, Some(parent)) => zk_proto::path::validate(parent),
            // Under a chroot, `/` is an ordinary node.
            _ if path == "/" && root.as_str().is_empty() => Err(PathError::TrailingSlash),
            _ => zk_proto::path::validate(path),
        };
        checked.map_err(|e| invalid(op, path, e))?;
        Ok(WireCreate { op, flags, ttl_ms })
    }

    /// Returns the place of the ACL in `w`.
    pub(super) fn put(
        self,
        w: &mut Vec<u8>,
        root: &Root,
        path: &str,
        data: &[u8],
        acl: &[Acl],
    ) -> std::ops::Range<usize> {
        match (path, root.as_str()) {
            // Create a numbered child of the chroot, not a numbered sibling.
            ("/", root) if !root.is_empty() && self.flags.is_sequential() => w.put_str(&format!("{root}/")),
            _ => root.put(w, path),
        }
        w.put_buffer(Some(data));
        let start = w.len();
        Acl::encode_utf8_list(Some(acl), w);
        let place = start..w.len();
        w.put_int(self.flags.flags());
        if self.op == OpCode::CreateTtl {
            w.put_long(self.ttl_ms);
        }
        place
    }
}

fn decode_created(reply: &Reply<'_>) -> Result<Created> {
    reply.parse(|r| {
        let path = reply.root.strip(&r.required_string("path")?).to_owned();
        Ok(Created { path, stat: Stat::decode(r)? })
    })
}
