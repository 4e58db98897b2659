//! Keeps replies in request order when the outcome of requests depends on other servers.
//!
//! A learner forwards every write and sync to the leader, and a leader confirms every sync with a quorum. Each such
//! request stays in its connection's queue until its reply is known and all earlier replies have been sent.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use zk_proto::{OpCode, SessionId, Zxid};

use super::pipeline::Deferred;
use crate::engine::auth::ConnAuth;
use crate::engine::watch::ConnId;

/// A request whose reply is outstanding.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum PendingRequest {
    /// A write, matched by session and cxid to a transaction later than `after`. The bound is needed because some
    /// clients restart their xids on each connection. For `with_stat`, see
    /// [`with_stat`](super::forwarding::with_stat).
    Write { session: SessionId, cxid: i32, close: bool, with_stat: Box<[u32]>, after: Zxid },
    /// A sync, with the encoded path to echo.
    Sync { ticket: u64, xid: i32, path: Vec<u8> },
    /// A handshake waiting for its createSession transaction.
    Connect { session: SessionId, timeout_ms: i32 },
    /// The [barrier](super::resume) of a resumed session.
    Resume { ticket: u64, session: SessionId, timeout_ms: i32 },
}

/// The content of a forwarded write, kept in case the leader fails before it proposes it.
#[derive(Debug, Clone)]
pub(super) struct ForwardedWrite {
    pub op: OpCode,
    pub body: Bytes,
    pub auth: Arc<ConnAuth>,
}

#[derive(Debug)]
struct Waiting {
    what: PendingRequest,
    write: Option<ForwardedWrite>,
    /// The complete reply frame, when it is known.
    answer: Option<Vec<u8>>,
    then: Vec<Deferred>,
}

/// A request whose reply can be sent.
#[derive(Debug)]
pub(super) struct Done {
    pub what: PendingRequest,
    pub answer: Vec<u8>,
    pub then: Vec<Deferred>,
}

/// The queue of outstanding requests of each connection.
#[derive(Debug, Default)]
pub(super) struct WaitingRequests {
    conns: BTreeMap<ConnId, VecDeque<Waiting>>,
}

impl WaitingRequests {
    /// Whether the connection has outstanding requests.
    pub fn has(&self, conn: ConnId) -> bool {
        !self.conns.is_empty() && self.conns.contains_key(&conn)
    }

    /// Appends a request to the connection's queue.
    pub fn push(&mut self, conn: ConnId, what: PendingRequest) {
        self.push_forwarded(conn, what, None);
    }

    /// Like [`WaitingRequests::push`], with the content of a write.
    pub fn push_forwarded(&mut self, conn: ConnId, what: PendingRequest, write: Option<ForwardedWrite>) {
        let waiting = Waiting { what, write, answer: None, then: Vec::new() };
        self.conns.entry(conn).or_default().push_back(waiting);
    }

    /// The connection's requests that have no reply yet, oldest first.
    pub fn unanswered(&self, conn: ConnId) -> Vec<(PendingRequest, Option<ForwardedWrite>)> {
        let unanswered =
            self.conns.get(&conn).into_iter().flatten().filter(|waiting| waiting.answer.is_none());
        unanswered.map(|waiting| (waiting.what.clone(), waiting.write.clone())).collect()
    }

    /// Queues `deferred` after the connection's outstanding requests, or returns it if there are none.
    pub fn defer(&mut self, deferred: Deferred) -> Option<Deferred> {
        match self.conns.get_mut(&deferred.conn).and_then(VecDeque::back_mut) {
            Some(last) => {
                last.then.push(deferred);
                None
            }
            None => Some(deferred),
        }
    }

    /// The oldest unanswered request of the connection that `matches`.
    pub fn find(&self, conn: ConnId, matches: impl Fn(&PendingRequest) -> bool) -> Option<PendingRequest> {
        let queue = self.conns.get(&conn)?;
        queue
            .iter()
            .find(|waiting| waiting.answer.is_none() && matches(&waiting.what))
            .map(|w| w.what.clone())
    }

    /// The ticket of the connection's oldest unanswered request, if that is a sync or a barrier.
    pub fn leading_sync(&self, conn: ConnId) -> Option<u64> {
        match self.conns.get(&conn)?.iter().find(|waiting| waiting.answer.is_none())?.what {
            PendingRequest::Sync { ticket, .. } | PendingRequest::Resume { ticket, .. } => Some(ticket),
            _ => None,
        }
    }

    /// Stores the reply to the oldest outstanding request equal to `what`. Returns the replies that can now be
    /// sent.
    pub fn answer(&mut self, conn: ConnId, what: &PendingRequest, answer: Vec<u8>) -> Vec<Done> {
        let Some(queue) = self.conns.get_mut(&conn) else { return Vec::new() };
        debug_assert!(
            queue.front().is_some_and(|first| first.answer.is_none()),
            "a reply that could be sent was held back"
        );
        let Some(waiting) = queue.iter_mut().find(|w| w.answer.is_none() && w.what == *what) else {
            return Vec::new();
        };
        waiting.answer = Some(answer);
        let mut done = Vec::new();
        while queue.front().is_some_and(|waiting| waiting.answer.is_some()) {
            if let Some(Waiting { what, answer: Some(answer), then, .. }) = queue.pop_front() {
                done.push(Done { what, answer, then });
            }
        }
        if queue.is_empty() {
            self.conns.remove(&conn);
        }
        done
    }

    /// Fast path that avoids storing the reply: removes `what` if it is first in the queue and unblocks no other
    /// reply, and returns its deferred actions. On `None`, call [`WaitingRequests::answer`].
    pub fn pop_if_first(&mut self, conn: ConnId, what: &PendingRequest) -> Option<Vec<Deferred>> {
        let queue = self.conns.get_mut(&conn)?;
        let first = queue.front().is_some_and(|first| first.answer.is_none() && first.what == *what);
        if !first || queue.get(1).is_some_and(|second| second.answer.is_some()) {
            return None;
        }
        let then = queue.pop_front().map(|first| first.then);
        if queue.is_empty() {
            self.conns.remove(&conn);
        }
        then
    }

    /// Drops the connection's queue and returns its deferred actions.
    pub fn forget(&mut self, conn: ConnId) -> Vec<Deferred> {
        self.conns.remove(&conn).into_iter().flatten().flat_map(|waiting| waiting.then).collect()
    }

    /// Drops all queues and returns their deferred actions.
    pub fn clear(&mut self) -> Vec<Deferred> {
        let queues = std::mem::take(&mut self.conns).into_values();
        queues.flatten().flat_map(|waiting| waiting.then).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replies_are_released_in_request_order() {
        let mut waiting = WaitingRequests::default();
        let conn = ConnId(1);
        let sync = PendingRequest::Sync { ticket: 1, xid: 1, path: vec![] };
        let write = PendingRequest::Write {
            session: SessionId(5),
            cxid: 2,
            close: false,
            with_stat: Box::default(),
            after: Zxid(0),
        };
        waiting.push(conn, sync.clone());
        waiting.push(conn, write.clone());
        assert!(waiting.answer(conn, &write, vec![2]).is_empty(), "the sync comes first");
        let done: Vec<_> = waiting.answer(conn, &sync, vec![1]).into_iter().map(|d| d.answer).collect();
        assert_eq!(done, [vec![1], vec![2]]);
        assert!(!waiting.has(conn));
    }

    #[test]
    fn pop_if_first_takes_only_the_oldest_request_with_no_reply_ready_after_it() {
        let mut waiting = WaitingRequests::default();
        let conn = ConnId(1);
        let [first, second, third] = [1, 2, 3].map(|cxid| PendingRequest::Write {
            session: SessionId(5),
            cxid,
            close: false,
            with_stat: Box::default(),
            after: Zxid(0),
        });
        for what in [&first, &second, &third] {
            waiting.push(conn, what.clone());
        }
        assert!(waiting.pop_if_first(conn, &second).is_none(), "the first request is still pending");
        assert!(waiting.pop_if_first(conn, &first).is_some());
        assert!(waiting.answer(conn, &third, vec![3]).is_empty());
        assert!(
            waiting.pop_if_first(conn, &second).is_none(),
            "the third reply must be released together with the second"
        );
        let done: Vec<_> = waiting.answer(conn, &second, vec![2]).into_iter().map(|d| d.answer).collect();
        assert_eq!(done, [vec![2], vec![3]]);
        assert!(!waiting.has(conn));
    }
}
