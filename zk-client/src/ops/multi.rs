//! Atomic transactions.

use std::ops::Range;

use bytes::Bytes;
use zk_proto::jute::Writer;
use zk_proto::{OpCode, Reader, Stat};

use super::background::LastRequest;
use super::check_path;
use super::create::{Mode, WireCreate};
use crate::call::{Call, Plan, Reply, SubmitMode, several_requests};
use crate::client::Client;
use crate::config::Acl;
use crate::error::{Error, Result, ServerCode};

/// A transaction: its operations are all applied, or none is. **Not** cancel safe: it may still be applied
/// after the future is dropped.
///
/// If an operation fails, [`commit`](Multi::commit) returns [`Error::MultiOp`], which names the path.
/// `.await` and `send` return [`Error::Multi`], which has only the index.
#[must_use = "nothing is sent until this is awaited or sent"]
pub struct Multi<'a> {
    client: &'a Client,
    /// The operations in wire form; the end header is still missing.
    body: Vec<u8>,
    /// Each operation, with the offset of its path in `body`.
    operations: Vec<(OpCode, usize)>,
    /// The number of leading operations that are fences.
    fences: usize,
    /// The places in `body` of the ACLs that are yet to be inherited, with the paths of their nodes.
    inherited: Vec<(Range<usize>, String)>,
    /// Whether a create has an ACL of its own, which later nodes may have to inherit.
    sets_acl: bool,
    /// The first validation error.
    invalid: Option<Error>,
}

/// A create within a [`Multi`], with more options than [`Multi::create`].
#[derive(Debug, Clone)]
pub struct CreateOp {
    path: String,
    data: Bytes,
    mode: Mode,
    sequential: bool,
    acl: Option<Vec<Acl>>,
}

impl CreateOp {
    /// A persistent node with the client's default ACL, unless changed.
    pub fn new(path: impl Into<String>, data: impl Into<Bytes>) -> Self {
        CreateOp {
            path: path.into(),
            data: data.into(),
            mode: Mode::Persistent,
            sequential: false,
            acl: None,
        }
    }

    /// Sets the create mode.
    pub fn mode(mut self, mode: Mode) -> Self {
        self.mode = mode;
        self
    }

    /// The server appends a ten-digit number to the name.
    pub fn sequential(mut self) -> Self {
        self.sequential = true;
        self
    }

    /// Sets the node's ACL, which must not be empty.
    pub fn acl(mut self, acl: Vec<Acl>) -> Self {
        self.acl = Some(acl);
        self
    }
}

/// The result of one operation of a [`Multi`].
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum MultiResult {
    /// A node was created.
    Created {
        /// The node's path, relative to the client's chroot.
        path: String,
        /// Its `Stat`.
        stat: Stat,
    },
    /// A node's data was set.
    Set {
        /// The node's new `Stat`.
        stat: Stat,
    },
    /// A node was deleted.
    Deleted,
    /// A check passed.
    Checked,
}

impl Client {
    /// Starts building a transaction.
    pub fn multi(&self) -> Multi<'_> {
        Multi {
            client: self,
            body: Vec::new(),
            operations: Vec::new(),
            fences: 0,
            inherited: Vec::new(),
            sets_acl: false,
            invalid: None,
        }
    }
}

impl<'a> Multi<'a> {
    fn operation(mut self, op: OpCode, path: &str, put: impl FnOnce(&mut Vec<u8>)) -> Self {
        if let Err(error) = check_path(op, path) {
            self.invalid.get_or_insert(error);
            return self;
        }
        put_header(&mut self.body, op as i32, false);
        self.operations.push((op, self.body.len()));
        self.client.root.put(&mut self.body, path);
        put(&mut self.body);
        self
    }

    /// Requires the node to exist, and to have `version` if one is given.
    pub fn check(self, path: &str, version: Option<i32>) -> Self {
        self.operation(OpCode::Check, path, |w| w.put_int(version.unwrap_or(-1)))
    }

    /// Like [`check`](Multi::check), for the node that entitles the caller to the transaction, such as a lock's. If that check fails,
    /// the error is [`Error::Fenced`].
    ///
    /// # Panics
    /// The transaction already has another kind of operation.
    pub fn fence(mut self, path: &str, version: Option<i32>) -> Self {
        assert!(self.invalid.is_some() || self.fences == self.len(), "fences come first in a transaction");
        self.fences += 1;
        self.check(path, version)
    }

    /// Creates a node with the client's default ACL.
    pub fn create(self, path: &str, data: impl Into<Bytes>, mode: Mode) -> Self {
        self.create_with(CreateOp::new(path, data).mode(mode))
    }

    /// Creates a node, with a ten-digit sequence number appended to its name.
    pub fn create_sequential(self, path: &str, data: impl Into<Bytes>, mode: Mode) -> Self {
        self.create_with(CreateOp::new(path, data).mode(mode).sequential())
    }

    /// Creates a node.
    pub fn create_with(mut self, create: CreateOp) -> Self {
        let CreateOp { path, data, mode, sequential, acl } = create;
        match WireCreate::new(mode, sequential, &self.client.root, &path) {
            Ok(wire) => {
                self.sets_acl |= acl.is_some();
                let inherits = acl.is_none() && self.client.needs_inherited_acl();
                let acl = self.client.acl_for(&path, acl.as_deref());
                put_header(&mut self.body, wire.op as i32, false);
                self.operations.push((wire.op, self.body.len()));
                let place = wire.put(&mut self.body, &self.client.root, &path, &data, &acl);
                self.inherited.extend(inherits.then_some((place, path)));
            }
            Err(error) => {
                self.invalid.get_or_insert(error);
            }
        }
        self
    }

    /// Replaces a node's data, with this version if one is given.
    pub fn set(self, path: &str, data: impl Into<Bytes>, version: Option<i32>) -> Self {
        let data = data.into();
        self.operation(OpCode::SetData, path, |w| {
            w.put_buffer(Some(&data));
            w.put_int(version.unwrap_or(-1));
        })
    }

    /// Deletes a node, with this version of its data if one is given.
    pub fn delete(self, path: &str, version: Option<i32>) -> Self {
        self.operation(OpCode::Delete, path, |w| w.put_int(version.unwrap_or(-1)))
    }

    /// Number of operations so far.
    pub fn len(&self) -> usize {
        self.operations.len()
    }

    /// Whether the transaction has no operations. An empty transaction is still sent, and succeeds.
    pub fn is_empty(&self) -> bool {
        self.operations.is_empty()
    }

    /// The encoded size of the request, which must not exceed [`Client::max_request_bytes`].
    pub fn request_bytes(&self) -> usize {
        /// The request header and the end marker.
        const FRAMING: usize = 8 + 9;
        self.body.len() + FRAMING
    }

    /// Executes the transaction like `.await`, but reports a failed operation as [`Error::MultiOp`], which names its
    /// path.
    pub async fn commit(self) -> Result<Vec<MultiResult>> {
        let result = match self.is_one_request() {
            true => self.call(SubmitMode::default())?.await,
            false => Box::pin(self.run()).await,
        };
        match result {
            Err(Error::Multi { index, code, results }) => {
                // The decoder has checked that there is one result per operation.
                let (op, offset) = self.operations[index];
                let path = Reader::new(&self.body[offset..]).required_string("path").unwrap_or_default();
                let path = self.client.root.strip(&path).to_owned();
                Err(Error::MultiOp { index, op: op.name(), path, code, results })
            }
            result => result,
        }
    }

    /// Registers the transaction to follow the outstanding requests when the client closes. Its creates must have ACLs.
    #[doc(hidden)]
    pub fn at_close(mut self) -> LastRequest {
        assert!(self.inherited.is_empty(), "no ACL can be looked up while the client closes");
        put_end(&mut self.body);
        let id = self.client.handle.with(|session| session.add_last_request(self.body));
        LastRequest { shared: self.client.handle.shared.clone(), id }
    }

    fn is_one_request(&self) -> bool {
        self.inherited.is_empty() || self.invalid.is_some()
    }

    fn call(&self, mode: SubmitMode) -> Result<Call<'a, Vec<MultiResult>>> {
        if self.sets_acl {
            self.client.handle.inherited_acls.lock().clear();
        }
        match &self.invalid {
            Some(error) => Err(error.clone()),
            None => submit(self.client, &self.body, self.operations.len(), self.fences, mode),
        }
    }

    /// Looks up the inherited ACLs first.
    fn run(&self) -> impl Future<Output = Result<Vec<MultiResult>>> + Send + use<> {
        let (client, mut body, inherited) = (self.client.clone(), self.body.clone(), self.inherited.clone());
        let (operations, fences, sets_acl) = (self.operations.len(), self.fences, self.sets_acl);
        async move {
            for (place, path) in inherited.into_iter().rev() {
                let mut encoded = Vec::new();
                Acl::encode_utf8_list(Some(&client.acl_of_new_node(&path).await?), &mut encoded);
                body.splice(place, encoded);
            }
            sets_acl.then(|| client.handle.inherited_acls.lock().clear());
            submit(&client, &body, operations, fences, SubmitMode::default())?.await
        }
    }
}

fn submit<'a>(
    client: &'a Client,
    body: &[u8],
    operations: usize,
    fences: usize,
    mode: SubmitMode,
) -> Result<Call<'a, Vec<MultiResult>>> {
    let plan = Plan::new(client, OpCode::Multi, "", decode_results);
    Call::submit(Plan { operations, fences, mode, ..plan }, |w, _| {
        w.extend_from_slice(body);
        put_end(w);
    })
}

several_requests!(Multi, Vec<MultiResult>);

const END: i32 = -1;

/// Writes the header that precedes each operation and terminates the list.
pub(super) fn put_header(w: &mut Vec<u8>, kind: i32, done: bool) {
    w.put_int(kind);
    w.put_bool(done);
    w.put_int(-1);
}

/// Ends the list of operations.
pub(super) fn put_end(w: &mut Vec<u8>) {
    put_header(w, END, true);
}

fn decode_results(reply: &Reply<'_>) -> Result<Vec<MultiResult>> {
    use zk_proto::MultiResult as Wire;
    let wire = reply.parse(Wire::decode_list)?;
    if wire.len() != reply.operations {
        let why = format!("multi of {} operations has {} results", reply.operations, wire.len());
        return Err(Error::Protocol(why));
    }
    let codes = wire.iter().map(|result| match result {
        Wire::Error(code) => crate::error::of_reply(OpCode::Multi, *code).ok(),
        _ => Ok(()),
    });
    if wire.iter().any(|result| matches!(result, Wire::Error(_))) {
        let results: Vec<_> = codes.collect();
        let failed = results.iter().enumerate().find_map(|(index, result)| match result {
            Err(code) if *code != ServerCode::RUNTIME_INCONSISTENCY => Some((index, *code)),
            _ => None,
        });
        let (index, code) = failed.unwrap_or((0, ServerCode::RUNTIME_INCONSISTENCY));
        if index < reply.fences && matches!(code, ServerCode::NO_NODE | ServerCode::BAD_VERSION) {
            return Err(Error::Fenced);
        }
        return Err(Error::Multi { index, code, results });
    }
    let result = |wire: Wire<'_>| match wire {
        Wire::Create { path } => {
            let stat = Stat::default();
            Ok(MultiResult::Created { path: reply.root.strip(&path).to_owned(), stat })
        }
        Wire::Create2 { path, stat } => {
            Ok(MultiResult::Created { path: reply.root.strip(&path).to_owned(), stat })
        }
        Wire::SetData { stat } => Ok(MultiResult::Set { stat }),
        Wire::Delete => Ok(MultiResult::Deleted),
        Wire::Check => Ok(MultiResult::Checked),
        Wire::GetData { .. } | Wire::GetChildren { .. } | Wire::Error(_) => {
            Err(Error::Protocol("multi reply contains a read result".to_owned()))
        }
    };
    wire.into_iter().map(result).collect()
}
