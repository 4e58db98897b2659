//! The client port of a node, as the I/O threads of a server do it: what is answered from the tree at once, what
//! goes to the replica, and what comes back.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;

use parking_lot::Mutex;
use zk_proto::jute::frame;
use zk_proto::{ErrorCode, OpCode, Perms, Reader, ReplyHeader, Request, SessionId, Zxid};
use zk_server::auth::{self, AuthOutcome, ConnAuth, Providers};
use zk_server::member::Serving;
use zk_server::replica::Shared;
use zk_server::replica::messages::{
    Item, ItemKind, OutboundBatch, OutboundMessage, Span, Submission, conn_id, slot_of,
};
use zk_server::replica::read::{ReadEnv, ReadRequest, answer};
use zk_server::watch::WatchTable;

use super::membership::{ADMINISTRATOR, administrator_auth};
use super::node::Crash;
use super::oracle::Who;
use super::reader::READER;
use super::script::SCRIPT;
use super::{Event, MS, NodeId, Us, Violation, World};

/// What a client sends.
#[derive(Debug)]
pub(super) enum ToServer {
    Connect { session: Option<(SessionId, [u8; 16])>, last_zxid: Zxid, timeout_ms: i32 },
    Request { xid: i32, op: OpCode, body: Vec<u8> },
    Closed,
}

/// What a server sends.
#[derive(Debug)]
pub(super) enum ToClient {
    Ready { session: SessionId, passwd: [u8; 16], timeout_ms: i32 },
    Refused,
    Frames(Vec<u8>),
    Closed,
}

/// A connection between a client and a server.
#[derive(Debug)]
pub(super) struct Link {
    pub client: usize,
    pub node: NodeId,
    generation: u64,
    slot: Option<u32>,
    server_open: bool,
    client_open: bool,
    arrival_at_server: Us,
    arrival_at_client: Us,
}

/// The server's end of a link.
#[derive(Debug)]
struct ServerConn {
    link: usize,
    session: SessionId,
    /// Items that the replica owes an answer.
    in_core: u32,
    /// The server reads it.
    open: bool,
    auth: Arc<ConnAuth>,
}

/// The simulated client port of one server.
#[derive(Debug, Default)]
pub(super) struct Port {
    slots: Vec<Option<ServerConn>>,
    free: Vec<u32>,
    submission: Submission,
    /// Somebody will come for the submission.
    planned: bool,
    heard: BTreeMap<SessionId, u64>,
}

impl Port {
    pub fn take_heard(&mut self) -> Vec<(SessionId, u64)> {
        std::mem::take(&mut self.heard).into_iter().collect()
    }

    pub fn take_submission(&mut self) -> Submission {
        self.planned = false;
        std::mem::take(&mut self.submission)
    }

    fn get(&mut self, slot: u32) -> Option<&mut ServerConn> {
        self.slots.get_mut(slot as usize)?.as_mut()
    }

    fn enter(&mut self, conn: ServerConn) -> u32 {
        if let Some(slot) = self.free.pop() {
            self.slots[slot as usize] = Some(conn);
            return slot;
        }
        self.slots.push(Some(conn));
        self.slots.len() as u32 - 1
    }

    fn copy(&mut self, body: &[u8]) -> Span {
        let start = self.submission.bytes.len() as u32;
        self.submission.bytes.extend_from_slice(body);
        start..start + body.len() as u32
    }
}

pub(super) fn is_write(op: OpCode) -> bool {
    use OpCode::{
        CloseSession, Create, Create2, CreateContainer, CreateTtl, Delete, DeleteContainer, Multi, Reconfig,
        SetAcl, SetData,
    };
    matches!(
        op,
        Create
            | Create2
            | CreateContainer
            | CreateTtl
            | Delete
            | DeleteContainer
            | SetData
            | SetAcl
            | Multi
            | Reconfig
            | CloseSession
    )
}

/// Who a client is before it says more.
fn first_auth(client: usize) -> Arc<ConnAuth> {
    if client == ADMINISTRATOR || client == SCRIPT {
        return administrator_auth();
    }
    let address = Ipv4Addr::new(10, 1, 0, Who::address_of(client));
    Arc::new(ConnAuth::new(SocketAddr::from((address, 1000))))
}

/// The identities behind an auth packet.
fn authenticate(auth: &ConnAuth, body: &[u8]) -> Option<Arc<ConnAuth>> {
    let Ok(Request::Auth(packet)) = Request::decode(OpCode::Auth, &mut Reader::new(body)) else {
        return None;
    };
    match Providers::default().authenticate(auth, packet.scheme.as_deref(), packet.auth) {
        AuthOutcome::Ok(auth) => Some(Arc::new(auth)),
        AuthOutcome::Failed | AuthOutcome::Close => None,
    }
}

impl World {
    /// Connects a client to a node; what it sends next is the connect request.
    pub(super) fn link(&mut self, client: usize, node: NodeId) -> usize {
        self.links.push(Link {
            client,
            node,
            generation: self.nodes[node].generation,
            slot: None,
            server_open: true,
            client_open: true,
            arrival_at_server: 0,
            arrival_at_client: 0,
        });
        self.links.len() - 1
    }

    pub(super) fn send_to_server(&mut self, link: usize, message: ToServer) {
        let delay = self.rng.u64(50..1000);
        self.send_to_server_after(delay, link, message);
    }

    pub(super) fn send_to_server_after(&mut self, delay: Us, link: usize, message: ToServer) {
        let open = &mut self.links[link];
        open.arrival_at_server = (self.now + delay).max(open.arrival_at_server);
        let at = open.arrival_at_server;
        self.plan_at(at, Event::ToServer { link, message });
    }

    fn send_to_client(&mut self, link: usize, message: ToClient) {
        let delay = self.rng.u64(50..1000);
        let open = &mut self.links[link];
        if !open.client_open {
            return;
        }
        open.arrival_at_client = (self.now + delay).max(open.arrival_at_client);
        let at = open.arrival_at_client;
        self.plan_at(at, Event::ToClient { link, message });
    }

    /// The client gives a link up.
    pub(super) fn hang_up(&mut self, link: usize) {
        if std::mem::replace(&mut self.links[link].client_open, false) {
            self.send_to_server(link, ToServer::Closed);
        }
    }

    pub(super) fn server_hears(&mut self, link: usize, message: ToServer) -> Result<(), Violation> {
        let (node, generation, server_open) = {
            let link = &self.links[link];
            (link.node, link.generation, link.server_open)
        };
        if self.nodes[node].generation != generation || self.nodes[node].process.is_none() {
            if self.nodes[node].powered {
                self.send_to_client(link, ToClient::Closed);
            }
            return Ok(());
        }
        if !server_open {
            return Ok(());
        }
        match message {
            ToServer::Closed => self.close_link(node, link),
            ToServer::Connect { session, last_zxid, timeout_ms } => {
                self.connect(node, link, session, last_zxid, timeout_ms);
            }
            ToServer::Request { xid, op, body } => self.request(node, link, xid, op, &body),
        }
        Ok(())
    }

    fn connect(
        &mut self,
        node: NodeId,
        link: usize,
        session: Option<(SessionId, [u8; 16])>,
        last_zxid: Zxid,
        timeout_ms: i32,
    ) {
        let Some(process) = &mut self.nodes[node].process else { return };
        let client = self.links[link].client;
        let welcome = match process.serving {
            Serving::Yes => client != READER,
            Serving::ReadOnly => client == READER,
            Serving::No => false,
        };
        if !welcome || last_zxid > process.shared.last_zxid() {
            self.close_link(node, link);
            return;
        }
        let auth = first_auth(client);
        let conn = ServerConn { link, session: SessionId::NONE, in_core: 0, open: true, auth };
        let slot = process.port.enter(conn);
        self.links[link].slot = Some(slot);
        let kind = match session {
            Some((session, passwd)) => ItemKind::Reattach { session, passwd, passwd_ok: true, timeout_ms },
            None => ItemKind::CreateSession { timeout_ms },
        };
        process.port.submission.items.push(Item { conn: conn_id(0, slot), kind });
        self.plan_submit(node);
    }

    fn request(&mut self, node: NodeId, link: usize, xid: i32, op: OpCode, body: &[u8]) {
        let now = self.nodes[node].clock(self.now).mono_ms;
        let Some(process) = &mut self.nodes[node].process else { return };
        let Some(slot) = self.links[link].slot else { return };
        let Some(conn) = process.port.get(slot) else { return };
        let (session, auth) = (conn.session, conn.auth.clone());
        process.port.heard.insert(session, now);
        let serves = process.serving == Serving::Yes;
        // Others have timeouts of their own, and end sessions on purpose.
        let known = self.links[link].client < self.clients.len();
        // Behind a pause, what was sent long ago is heard at last, perhaps too late.
        if serves && known && self.now > self.nodes[node].resumed_at + 200 * MS {
            let leads = self.active_epoch(node);
            self.checker.heard(session, self.now, leads);
        }
        let Some(process) = &mut self.nodes[node].process else { return };
        let write = is_write(op);
        let Some(conn) = process.port.get(slot) else { return };
        if op == OpCode::Auth {
            conn.auth = authenticate(&auth, body).unwrap_or(auth);
            let mut out = Vec::new();
            let header = ReplyHeader { xid, zxid: Zxid(0), err: ErrorCode::OK };
            frame(&mut out, |out| header.encode(out));
            self.send_to_client(link, ToClient::Frames(out));
            return;
        }
        if !write && conn.in_core == 0 && op != OpCode::Sync {
            let mut out = Vec::new();
            let tree = process.shared.tree.read();
            let providers = Providers::default();
            let Shared { watches, namespaces, .. } = &*process.shared;
            let env = ReadEnv { tree: &tree, watches, providers: &providers, namespaces };
            answer(
                env,
                &ReadRequest { conn: conn_id(0, slot), session, xid, op, body, auth: &auth },
                &mut out,
            );
            drop(tree);
            self.send_to_client(link, ToClient::Frames(out));
            return;
        }
        conn.in_core += 1;
        let body = process.port.copy(body);
        let kind = if write {
            ItemKind::Write { session, xid, op, body, auth }
        } else {
            ItemKind::Read { session, xid, op, body, auth }
        };
        process.port.submission.items.push(Item { conn: conn_id(0, slot), kind });
        self.plan_submit(node);
    }

    fn plan_submit(&mut self, node: NodeId) {
        let delay = self.rng.u64(0..100);
        let generation = self.nodes[node].generation;
        let Some(process) = &mut self.nodes[node].process else { return };
        if !std::mem::replace(&mut process.port.planned, true) {
            self.plan(delay, Event::Submit { node, generation });
        }
    }

    /// The server closes its end of a link.
    fn close_link(&mut self, node: NodeId, link: usize) {
        if !std::mem::replace(&mut self.links[link].server_open, false) {
            return;
        }
        self.send_to_client(link, ToClient::Closed);
        let Some(slot) = self.links[link].slot else { return };
        let Some(process) = &mut self.nodes[node].process else { return };
        if let Some(conn) = process.port.get(slot) {
            conn.open = false;
            let conn = conn_id(0, slot);
            let watches: &Mutex<WatchTable> = &process.shared.watches;
            watches.lock().connection_closed(conn);
            process.port.submission.items.push(Item { conn, kind: ItemKind::Closed });
            self.plan_submit(node);
        }
    }

    /// Clients of a server that does not serve any more.
    pub(super) fn close_clients(&mut self, node: NodeId) {
        let Some(process) = &self.nodes[node].process else { return };
        let open: Vec<usize> =
            process.port.slots.iter().flatten().filter(|c| c.open).map(|c| c.link).collect();
        for link in open {
            self.close_link(node, link);
        }
    }

    /// The process of a server is gone.
    pub(super) fn links_gone(&mut self, node: NodeId, crash: Crash) {
        for link in 0..self.links.len() {
            let open = &mut self.links[link];
            if open.node == node && std::mem::replace(&mut open.server_open, false) && crash == Crash::Kill {
                self.send_to_client(link, ToClient::Closed);
            }
        }
    }

    /// What the replica has for clients.
    pub(super) fn outbound(&mut self, node: NodeId, outbound: OutboundBatch) {
        for message in outbound.letters {
            let Some(process) = &mut self.nodes[node].process else { return };
            let port = &mut process.port;
            match message {
                OutboundMessage::Reply { conn, frame, close } => {
                    let Some(conn) = port.get(slot_of(conn)) else { continue };
                    conn.in_core = conn.in_core.saturating_sub(1);
                    let (link, open) = (conn.link, conn.open);
                    if open {
                        let bytes = outbound.bytes[frame].to_vec();
                        self.send_to_client(link, ToClient::Frames(bytes));
                        if close {
                            self.close_link(node, link);
                        }
                    }
                }
                OutboundMessage::Event { frame, conns, acl } => {
                    let providers = Providers::default();
                    let may_see = |auth: &ConnAuth| {
                        acl.as_ref().is_none_or(|acl| auth::check(acl, Perms::READ, auth, &providers))
                    };
                    let open = |conn| {
                        let conn = port.get(slot_of(conn)).filter(|conn| conn.open);
                        conn.filter(|conn| may_see(&conn.auth)).map(|conn| conn.link)
                    };
                    let links: Vec<usize> = conns.into_iter().filter_map(open).collect();
                    for link in links {
                        self.send_to_client(link, ToClient::Frames(frame.to_vec()));
                    }
                }
                OutboundMessage::SessionReady { conn, session, passwd, timeout_ms } => {
                    let Some(conn) = port.get(slot_of(conn)) else { continue };
                    conn.session = session;
                    let (link, open) = (conn.link, conn.open);
                    if open {
                        self.send_to_client(link, ToClient::Ready { session, passwd, timeout_ms });
                    }
                }
                OutboundMessage::SessionRefused { conn } => {
                    let Some(conn) = port.get(slot_of(conn)) else { continue };
                    let link = conn.link;
                    self.send_to_client(link, ToClient::Refused);
                    self.close_link(node, link);
                }
                OutboundMessage::Close { conn, session } => {
                    let Some(conn) = port.get(slot_of(conn)) else { continue };
                    if conn.session == session && conn.open {
                        let link = conn.link;
                        self.close_link(node, link);
                    }
                }
                OutboundMessage::Released { conn } => {
                    process.shared.watches.lock().connection_closed(conn);
                    let slot = slot_of(conn);
                    if port.slots[slot as usize].take().is_some() {
                        port.free.push(slot);
                    }
                }
            }
        }
    }

    /// How long a client waits before it tries again.
    pub(super) fn client_pause(&mut self) -> Us {
        self.rng.u64(20..500) * MS
    }
}
