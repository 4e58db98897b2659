//! Finds the start of a recursive deletion. It takes a transaction for each node, so the state just before the deletion of a
//! node already lacks that node's children.

use std::collections::HashMap;

use zk_proto::{SessionId, Zxid};
use zk_server::backup::operations;
use zk_server::txn::{Txn, TxnHeader, kind};

use super::describe;
use crate::output::escape;

/// The first of a session's consecutive deletions.
#[derive(Clone)]
struct Start {
    zxid: Zxid,
    time_ms: i64,
    path: String,
}

#[derive(Default)]
pub(super) struct Deletions {
    /// The sessions whose latest change was a deletion.
    series: HashMap<i64, Start>,
    /// The last listed deletion that continued a series, with its session.
    listed: Option<(Zxid, SessionId, Start)>,
}

impl Deletions {
    pub(super) fn visit(&mut self, header: &TxnHeader, txn: &Txn<'_>) {
        let mut first = None;
        for operation in operations(txn) {
            match operation {
                Txn::Delete { kind: kind::DELETE, path } => first = first.or(Some(path)),
                // A failed request or a reconnect changes nothing.
                Txn::Error(_) | Txn::CreateSession { .. } => return,
                _ => return drop(self.series.remove(&header.client_id)),
            }
        }
        if let Some(path) = first {
            let start = || Start { zxid: header.zxid, time_ms: header.time_ms, path: path.to_string() };
            self.series.entry(header.client_id).or_insert_with(start);
        }
    }

    /// Records that a change of the transaction that was visited last is listed.
    pub(super) fn listed(&mut self, header: &TxnHeader) {
        if let Some(start) = self.series.get(&header.client_id).filter(|start| start.zxid != header.zxid) {
            self.listed = Some((header.zxid, SessionId(header.client_id), start.clone()));
        }
    }

    pub(super) fn summary(&self) -> Option<String> {
        let (zxid, session, start) = self.listed.as_ref()?;
        Some(format!(
            "The deletion at {zxid} is one of a series by session {session}, which began with {} at {}. To undo all of them, \
             use --before {}.",
            escape(&start.path),
            describe(start.zxid, Some(start.time_ms)),
            start.zxid
        ))
    }
}
