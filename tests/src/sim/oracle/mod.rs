//! A second opinion of what every operation does: it goes through the committed transactions in their order, says
//! what each request has to become and be answered, and remembers every state of the tree, so that every read and
//! every watch event of every server can be compared with the state that the server says it has.
//!
//! | file | what it knows |
//! |---|---|
//! | `history` | the tree behind each transaction |
//! | `rules` | the checks of each write, in their order |
//! | `access` | who may do what |
//! | `quota` | what is used and allowed |
//! | `answers` | what a read has to show, and a write to answer |
//! | `watches` | which events a connection has to get |

mod access;
mod answers;
mod history;
pub(super) mod quota;
mod rules;
mod watches;

use std::collections::{BTreeMap, BTreeSet, HashMap};

use zk_proto::{Acl, ErrorCode, EventType, MultiOp, MultiResult, OpCode, Reader, Request, Response, Zxid};
use zk_server::txn::{self, NodeKind, Txn, TxnHeader, kind};

pub(super) use self::access::{USERS, Who};
use self::history::{AclList, History, Life, Node, parent};
use self::quota::Quota;
use self::rules::Write;
pub(super) use self::watches::Watches;
use super::{SECOND, Us, Violation};

/// No partition, pause or slow network holds up a server's question for longer.
const QUESTION_LASTS: Us = 30 * SECOND;

/// The answer to a write.
type Answer = Result<Response<'static>, ErrorCode>;

/// A write that somebody has asked for.
#[derive(Debug)]
struct Asked {
    who: Who,
    op: OpCode,
    body: Vec<u8>,
    /// Somebody may hear the answer.
    awaited: bool,
    /// What it has to be, once it is committed.
    answer: Option<Answer>,
}

/// A change that watches hear of.
#[derive(Debug)]
struct Change {
    zxid: Zxid,
    kind: EventType,
    path: String,
    /// The list of the node, and that of its parent.
    acl: AclList,
    parent_acl: AclList,
}

/// A reference model that predicts each transaction, reply and watch event.
#[derive(Debug)]
pub(super) struct Oracle {
    tree: History,
    sessions: BTreeSet<i64>,
    /// Those that were open once.
    ended: BTreeSet<i64>,
    /// Sessions may be known to their servers only.
    local_sessions: bool,
    /// Until when a server that a client has given up may still ask for its session.
    contested: BTreeMap<i64, Us>,
    ephemerals: BTreeMap<i64, BTreeSet<String>>,
    quota: Quota,
    asked: HashMap<(i64, i32), Asked>,
    changes: Vec<Change>,
    now: Us,
    /// Changes below the quota by the present transaction.
    touched_quota: bool,
    swept: u64,
}

impl Oracle {
    pub fn new(local_sessions: bool) -> Self {
        Oracle {
            tree: History::new(),
            sessions: BTreeSet::new(),
            ended: BTreeSet::new(),
            local_sessions,
            contested: BTreeMap::new(),
            ephemerals: BTreeMap::new(),
            quota: Quota::default(),
            asked: HashMap::new(),
            changes: Vec::new(),
            now: 0,
            touched_quota: false,
            swept: 0,
        }
    }

    /// How many nodes went by themselves.
    pub fn swept(&self) -> u64 {
        self.swept
    }

    /// A client asks for a write.
    pub fn asked(&mut self, session: i64, cxid: i32, who: Who, op: OpCode, body: Vec<u8>) {
        self.asked.insert((session, cxid), Asked { who, op, body, awaited: true, answer: None });
    }

    /// A client has offered its session to a server and goes elsewhere without an answer. That server's question may
    /// be on its way to the leader for long, and overtaken by the next one's: then the session moves away from where
    /// its client is (ZOOKEEPER-710).
    pub fn offered_in_vain(&mut self, session: i64, now: Us) {
        self.contested.insert(session, now + QUESTION_LASTS);
    }

    /// Whether a session is known to its server only, or was when it ended.
    pub fn is_local(&self, session: i64) -> bool {
        self.local_sessions && !self.sessions.contains(&session) && !self.ended.contains(&session)
    }

    /// The end of a local session is no transaction.
    pub fn ended_locally(&mut self, session: i64, cxid: i32) {
        self.asked.remove(&(session, cxid));
    }

    /// Nobody will hear the answer to a write; it may happen all the same.
    pub fn not_awaited(&mut self, session: i64, cxid: i32) {
        if let Some(asked) = self.asked.get_mut(&(session, cxid)) {
            asked.awaited = false;
            if asked.answer.is_some() {
                self.asked.remove(&(session, cxid));
            }
        }
    }

    /// A transaction is committed.
    pub fn commit(&mut self, payload: &[u8], now: Us) -> Result<(), Violation> {
        let malformed = |e: zk_proto::DecodeError| Violation(format!("a transaction that is none: {e}"));
        let (header, txn, _) = txn::decode(payload).map_err(malformed)?;
        self.now = now;
        self.touched_quota = false;
        let key = (header.client_id, header.cxid);
        match self.asked.remove(&key) {
            Some(mut asked) if header.kind != kind::CREATE_SESSION => {
                let answer = self.judge_request(&asked, &header, &txn)?;
                if asked.awaited {
                    asked.answer = Some(answer);
                    self.asked.insert(key, asked);
                }
            }
            _ => self.not_asked(&header, &txn)?,
        }
        self.quota.applied(&self.tree, header.zxid, self.touched_quota);
        Ok(())
    }

    /// What the servers do by themselves.
    fn not_asked(&mut self, header: &TxnHeader, txn: &Txn<'_>) -> Result<(), Violation> {
        let wrong = |text: String| Err(Violation(format!("{} at {}: {text}", name(txn), header.zxid)));
        match txn {
            Txn::CreateSession { .. } => {
                self.sessions.insert(header.client_id);
            }
            Txn::CloseSession { .. } => {
                let expected = self.closing(header.client_id);
                if *txn != expected {
                    return wrong(format!("should be {expected:?}, is {txn:?}"));
                }
                self.apply(header, txn);
            }
            Txn::Delete { kind: kind::DELETE_CONTAINER, path } => {
                let Some(node) = self.tree.now(path) else { return wrong("there is no such node".into()) };
                if node.children > 0 {
                    return wrong(format!("{path} has children"));
                }
                let idle = header.time_ms.saturating_sub(node.mtime);
                match node.life {
                    Life::Container if node.creates > 0 => {}
                    Life::Ttl(ttl) if idle > ttl => {}
                    Life::Ttl(ttl) => {
                        return wrong(format!("{path} goes after {idle} ms, its ttl is {ttl} ms"));
                    }
                    other => return wrong(format!("{path} goes by itself, it is {other:?}")),
                }
                self.swept += 1;
                self.apply(header, txn);
            }
            Txn::SetData { kind: kind::RECONFIG, .. } | Txn::Error(_) => {
                self.apply(header, txn);
            }
            // Of a client that nobody knows.
            other => return wrong(format!("nobody has asked for {other:?}")),
        }
        Ok(())
    }

    /// The end of a session.
    fn closing(&self, session: i64) -> Txn<'static> {
        let paths = self.ephemerals.get(&session).into_iter().flatten();
        Txn::CloseSession { paths: Some(paths.map(|path| path.clone().into()).collect()) }
    }

    /// Compares what a request has become with what it has to be. Returns its answer.
    fn judge_request(
        &mut self,
        asked: &Asked,
        header: &TxnHeader,
        actual: &Txn<'_>,
    ) -> Result<Answer, Violation> {
        let wrong = |expected: &dyn std::fmt::Debug| {
            let Asked { op, body, who, .. } = asked;
            let request = Request::decode(*op, &mut Reader::new(body));
            Violation(format!(
                "semantics: {request:?} of {who:?} has become {actual:?} at {}, it should be {expected:?}",
                header.zxid
            ))
        };
        let request = Request::decode(asked.op, &mut Reader::new(&asked.body))
            .map_err(|e| Violation(format!("a client sends what is no request: {e}")))?;
        let contested = self.contested.get(&header.client_id).is_some_and(|until| *until > self.now);
        let may_move = contested || !asked.awaited;
        let write = |in_multi, txn: Option<&Txn<'_>>| Write {
            who: &asked.who,
            session: header.client_id,
            in_multi,
            says_full: txn == Some(&Txn::Error(ErrorCode::QUOTA_EXCEEDED)),
            says_moved: may_move && txn == Some(&Txn::Error(ErrorCode::SESSION_MOVED)),
            says_expired: txn == Some(&Txn::Error(ErrorCode::SESSION_EXPIRED)),
        };
        if let Request::Multi(parts) = request {
            let Txn::Multi(txns) = actual else { return Err(wrong(&"a multi")) };
            let (mut done, mut results, mut failed): (Vec<Txn<'_>>, _, _) = (Vec::new(), Vec::new(), None);
            let first_change = self.changes.len();
            for (at, part) in parts.into_iter().enumerate() {
                let with_stat = matches!(&part, MultiOp::Create(create) if create.op == OpCode::Create2);
                let judged = match failed {
                    None => self.judge_part(write(true, txns.get(at)), part),
                    Some(_) => Err(ErrorCode::RUNTIME_INCONSISTENCY),
                };
                match judged {
                    Ok(txn) => {
                        results.push(self.apply_part(header, &txn, with_stat));
                        done.push(txn);
                    }
                    Err(code) => {
                        failed.get_or_insert(at);
                        results.push(MultiResult::Error(code));
                        done.push(Txn::Error(code));
                    }
                }
            }
            if *txns != done {
                return Err(wrong(&done));
            }
            if let Some(failed) = failed {
                self.changes.truncate(first_change);
                for txn in done[..failed].iter().rev() {
                    self.take_back(header, txn);
                }
                results[..failed].fill(MultiResult::Error(ErrorCode::OK));
            }
            return Ok(Ok(Response::Multi(results)));
        }
        let judged = match request {
            Request::CloseSession => self.judge_close(write(false, Some(actual))),
            request => self.judge(write(false, Some(actual)), request),
        };
        match judged {
            Ok(expected) if expected == *actual => {
                self.apply(header, &expected);
                Ok(Ok(self.answer_of(&expected)))
            }
            Err(code) if *actual == Txn::Error(code) => Ok(Err(code)),
            other => Err(wrong(&other)),
        }
    }

    fn answer_of(&self, txn: &Txn<'_>) -> Response<'static> {
        let stat = |path: &str| self.tree.now(path).map(|node| node.stat()).unwrap_or_default();
        match txn {
            Txn::Create { kind: kind::CREATE, path, .. } => {
                Response::Create { path: path.clone().into_owned().into() }
            }
            Txn::Create { path, .. } => {
                Response::Create2 { path: path.clone().into_owned().into(), stat: stat(path) }
            }
            Txn::SetData { path, .. } | Txn::SetAcl { path, .. } => Response::Stat(stat(path)),
            _ => Response::Empty,
        }
    }

    fn apply_part(&mut self, header: &TxnHeader, txn: &Txn<'_>, with_stat: bool) -> MultiResult<'static> {
        self.apply(header, txn);
        match (self.answer_of(txn), txn) {
            (Response::Create { path }, _) if with_stat => {
                let stat = self.tree.now(&path).map(|node| node.stat()).unwrap_or_default();
                MultiResult::Create2 { path, stat }
            }
            (Response::Create { path }, _) => MultiResult::Create { path },
            (Response::Create2 { path, stat }, _) => MultiResult::Create2 { path, stat },
            (Response::Stat(stat), _) => MultiResult::SetData { stat },
            (_, Txn::Check { .. }) => MultiResult::Check,
            _ => MultiResult::Delete,
        }
    }

    fn apply(&mut self, header: &TxnHeader, txn: &Txn<'_>) {
        let TxnHeader { zxid, time_ms, client_id: session, .. } = *header;
        match txn {
            Txn::Create { path, data, acl, node, .. } => {
                let life = match node {
                    NodeKind::Persistent => Life::Persistent,
                    NodeKind::Ephemeral => Life::Session(session),
                    NodeKind::Container => Life::Container,
                    NodeKind::Ttl(ms) => Life::Ttl(*ms),
                };
                if life == Life::Session(session) {
                    self.ephemerals.entry(session).or_default().insert(path.to_string());
                }
                let node = Node {
                    czxid: zxid.0,
                    mzxid: zxid.0,
                    pzxid: zxid.0,
                    ctime: time_ms,
                    mtime: time_ms,
                    version: 0,
                    aversion: 0,
                    creates: 0,
                    children: 0,
                    life,
                    data: data.map(Into::into),
                    acl: owned(acl),
                    since: self.now,
                };
                let acl = node.acl.clone();
                self.tree.put(zxid, path, Some(node));
                let parent_acl = self.family(zxid, path, 1);
                self.changed(zxid, EventType::NodeCreated, path, acl, parent_acl);
            }
            Txn::Delete { path, .. } => self.delete(zxid, path),
            Txn::CloseSession { paths } => {
                for path in paths.iter().flatten() {
                    self.delete(zxid, path);
                }
                self.sessions.remove(&session);
                self.ended.insert(session);
                self.ephemerals.remove(&session);
            }
            Txn::SetData { path, data, version, .. } => {
                let Some(node) = self.tree.now(path) else { return };
                let mut node = Node::clone(node);
                (node.data, node.version) = (data.map(Into::into), *version);
                (node.mzxid, node.mtime, node.since) = (zxid.0, time_ms, self.now);
                let acl = node.acl.clone();
                self.tree.put(zxid, path, Some(node));
                self.changed(zxid, EventType::NodeDataChanged, path, acl.clone(), acl);
            }
            Txn::SetAcl { path, acl, version } => {
                let Some(node) = self.tree.now(path) else { return };
                let mut node = Node::clone(node);
                (node.acl, node.aversion) = (owned(acl), *version);
                self.tree.put(zxid, path, Some(node));
            }
            Txn::Check { .. } | Txn::Error(_) | Txn::Multi(_) | Txn::CreateSession { .. } => {}
        }
    }

    fn delete(&mut self, zxid: Zxid, path: &str) {
        let Some(node) = self.tree.now(path) else { return };
        let (acl, life) = (node.acl.clone(), node.life);
        if let Life::Session(owner) = life
            && let Some(owned) = self.ephemerals.get_mut(&owner)
        {
            owned.remove(path);
        }
        self.tree.put(zxid, path, None);
        let parent_acl = self.family(zxid, path, -1);
        self.changed(zxid, EventType::NodeDeleted, path, acl, parent_acl);
    }

    /// The parent has a child more or less. Returns its list.
    fn family(&mut self, zxid: Zxid, path: &str, more: i32) -> AclList {
        let above = parent(path);
        let Some(node) = self.tree.now(above) else { return AclList::default() };
        let mut node = Node::clone(node);
        node.children += more;
        node.creates = node.creates.wrapping_add(more.max(0));
        (node.pzxid, node.since) = (zxid.0, self.now);
        let acl = node.acl.clone();
        self.tree.put(zxid, above, Some(node));
        acl
    }

    fn changed(&mut self, zxid: Zxid, kind: EventType, path: &str, acl: AclList, parent_acl: AclList) {
        self.touched_quota |= path.starts_with(quota::ROOT) || path.starts_with("/zookeeper/");
        self.changes.push(Change { zxid, kind, path: path.to_owned(), acl, parent_acl });
    }

    /// Undoes a part of a multi that failed.
    fn take_back(&mut self, header: &TxnHeader, txn: &Txn<'_>) {
        let (Txn::Create { path, .. }
        | Txn::Delete { path, .. }
        | Txn::SetData { path, .. }
        | Txn::SetAcl { path, .. }) = txn
        else {
            return;
        };
        for path in [path, parent(path)] {
            self.tree.take_back(header.zxid, path);
        }
        let session = header.client_id;
        if let Txn::Create { node: NodeKind::Ephemeral, path, .. } = txn
            && let Some(owned) = self.ephemerals.get_mut(&session)
        {
            owned.remove(path.as_ref());
        }
        if let Txn::Delete { path, .. } = txn
            && let Some(Life::Session(owner)) = self.tree.now(path).map(|node| node.life)
        {
            self.ephemerals.entry(owner).or_default().insert(path.to_string());
        }
    }

    /// Whether everything is gone that should have gone by itself, by the wall clock of who decides.
    pub fn overdue(&self, now: Us, wall_ms: i64, interval_ms: u64) -> Result<(), String> {
        let patience_ms = 2 * interval_ms as i64 + 3000;
        for (path, node) in self.tree.all().filter(|(_, node)| node.children == 0) {
            let idle_ms = wall_ms.saturating_sub(node.mtime);
            let overdue = match node.life {
                Life::Container => node.creates > 0 && (now - node.since) / 1000 > patience_ms as u64,
                Life::Ttl(ttl) => {
                    idle_ms > ttl + patience_ms && now > node.since + patience_ms as u64 * (SECOND / 1000)
                }
                _ => false,
            };
            if overdue {
                return Err(format!("{path} is still there: {:?}, set {idle_ms} ms ago", node.life));
            }
        }
        Ok(())
    }
}

fn owned(acl: &[Acl<'_>]) -> AclList {
    acl.iter().map(|entry| entry.clone().into_owned()).collect()
}

fn name(txn: &Txn<'_>) -> &'static str {
    match txn {
        Txn::CloseSession { .. } => "the end of a session",
        Txn::Delete { .. } => "removal",
        _ => "a transaction",
    }
}
