//! Applies committed transactions to the tree, and answers the requests that waited for them.

use std::sync::Arc;

use zk_proto::{ErrorCode, SessionId, Zxid};

use super::messages::Shell;
use super::pipeline::{self, Origin};
use super::role::Role;
use super::snapshot_due::{FuturePin, SnapshotStage};
use super::waiting::PendingRequest;
use super::watching::WatchCollector;
use super::{Replica, Shared, moves};
use crate::engine::tree::Tree;
use crate::engine::txn;
use crate::model::audit::Entry;

/// Maximum number of transactions applied per acquisition of the tree's write lock. Bounds the wait of readers.
const APPLY_SECTION: usize = 64;

impl Replica {
    /// Applies the transactions that are committed. Replies and events are queued before the write lock
    /// is released, so no reader sees a change before its event.
    pub(super) fn apply_ready(&mut self, shell: &mut dyn Shell) {
        let shared = self.shared.clone();
        let mut applied = None;
        while self.pipeline.next_is_ready() {
            let mut tree = shared.tree.write();
            for _ in 0..APPLY_SECTION {
                if !self.pipeline.next_is_ready() {
                    break;
                }
                self.apply_next(&mut tree);
                self.take_due_pins(&mut tree);
                tree.limit_old_values(self.room.buffers().for_old_values());
                if std::mem::take(&mut self.served_expensive_read) {
                    // Let readers take the lock.
                    break;
                }
            }
            shared.set_last_zxid(tree.last_zxid());
            applied = Some(tree.last_zxid());
            self.advance_snapshot(&mut tree, shell);
            self.deliver(shell);
            if self.pipeline.next_is_ready() {
                Shared::yield_to_readers(tree);
            }
        }
        if let Some(zxid) = applied {
            self.prepare.applied(zxid);
            self.report_usage(shell);
        }
        if let SnapshotStage::Pinned(pin) = &self.snapshot_due.stage
            && self.has_logged(pin.zxid)
        {
            shell.snapshot(pin.clone());
            self.snapshot_due.stage = SnapshotStage::Counting;
        }
    }

    fn advance_snapshot(&mut self, tree: &mut Tree, shell: &mut dyn Shell) {
        if matches!(self.snapshot_due.stage, SnapshotStage::Counting)
            && self.snapshot_due.is_reached()
            && self.may_snapshot()
            && shell.takes_snapshot()
        {
            self.snapshot_due.begin();
            shell.roll_log();
            self.snapshot_due.stage = SnapshotStage::Rolled(self.pipeline.next_position());
            self.take_due_pins(tree);
        }
    }

    #[inline]
    fn take_due_pins(&mut self, tree: &mut Tree) {
        // A member is about to react to the mismatch, and a snapshot would erase the evidence of it.
        if tree.suspicion().is_some() && self.role != Role::Standalone {
            return;
        }
        if let SnapshotStage::Rolled(position) = self.snapshot_due.stage
            && self.has_applied(position)
            && self.may_snapshot()
        {
            self.snapshot_due.stage = SnapshotStage::Pinned(tree.pin());
        }
        while self
            .snapshot_due
            .requested
            .first()
            .is_some_and(|(at, _)| self.has_applied(*at) && self.may_snapshot())
        {
            if let Some(future) = self.snapshot_due.requested.remove(0).1.upgrade() {
                future.get_or_init(|| tree.pin());
            }
        }
    }

    /// Pins the tree as soon as it has the transactions that are appended now. The end of the role cancels that.
    pub(crate) fn pin_after_appended(&mut self) -> Arc<FuturePin> {
        let (future, shared) = (Arc::default(), self.shared.clone());
        self.snapshot_due.requested.push((self.pipeline.next_position(), Arc::downgrade(&future)));
        self.take_due_pins(&mut shared.tree.write());
        future
    }

    /// Whether all transactions before this position have left the pipeline.
    pub(super) fn has_applied(&self, position: u64) -> bool {
        self.pipeline.next_position() - self.pipeline.outstanding() >= position
    }

    /// Whether the log is durable up to `zxid`. A snapshot must not be written before that.
    pub(crate) fn has_logged(&self, zxid: Zxid) -> bool {
        zxid <= self.pipeline.durable()
    }

    /// A snapshot may contain only transactions that are committed, which rules out synchronization, and that are
    /// logged, because recovery assumes that the log continues where the snapshot ends.
    pub(crate) fn may_snapshot(&self) -> bool {
        self.role != Role::Idle && !self.pipeline.is_staging() && self.keeps_log
    }

    pub(super) fn apply_next(&mut self, tree: &mut Tree) {
        let Some((payload, appended)) = self.pipeline.pop() else { return };
        self.stats.applied += 1;
        let pipeline::Appended { zxid, origin, then, .. } = appended;
        assert!(zxid > tree.last_zxid(), "{zxid} is applied after {}", tree.last_zxid());
        // The payload was either encoded by `prepare` or validated when it arrived from the leader.
        let (header, mut txn, digest) = txn::decode(&payload).expect("an appended transaction decodes");
        self.note_applied(tree, SessionId(header.client_id), zxid);
        let mut body = std::mem::take(&mut self.body);
        body.clear();
        let waiting = match origin {
            Origin::LookUp => self.find_request(&header),
            _ => None,
        };
        match (&origin, &waiting) {
            (Origin::Request { with_stat, .. }, _)
            | (_, Some((_, PendingRequest::Write { with_stat, .. }))) => {
                txn.request_create_stats(with_stat);
            }
            _ => {}
        }
        // SessionMoved may be the outcome of an earlier connection's write with the same xid.
        if let Some((conn, PendingRequest::Write { .. })) = &waiting
            && !matches!(txn, txn::Txn::Error(ErrorCode::SESSION_MOVED))
        {
            self.complete_earlier_syncs(tree, *conn);
        }
        if moves::is_record(&header, &txn, tree) {
            self.move_applied(SessionId(header.client_id), zxid);
        }
        let gone = self.ephemerals_to_audit(tree, &header);
        let answered = waiting.is_some() || matches!(origin, Origin::Request { .. });
        let wanted = answered.then_some(&mut body);
        let code = {
            let mut watches = self.shared.watches.lock();
            let refusals = watches.refusals();
            let room = self.room.buffers().for_events().saturating_sub(self.room.recipient_bytes);
            let mut collector =
                WatchCollector::new(&mut watches, &mut self.outbound, &self.shared.namespaces, zxid)
                    .with_room(room);
            let code = tree.apply(&header, &txn, digest, &mut collector, wanted);
            self.room.recipient_bytes += room - collector.room();
            self.has_evicted |= refusals != watches.refusals();
            code
        };
        for path in gone {
            let user = self.options.audit_user.as_deref().unwrap_or_default();
            Entry::ephemeral_deleted(user, SessionId(header.client_id), &path).log();
        }
        match origin {
            Origin::Request { conn, xid, close, .. } => self.reply(conn, xid, zxid, code, &body, close),
            Origin::Connect { conn, session, timeout_ms } => self.session_ready(conn, session, timeout_ms),
            Origin::LookUp | Origin::Server => {}
        }
        if header.kind == txn::kind::CLOSE_SESSION {
            let session = SessionId(header.client_id);
            if !answered {
                self.close_owner(session, None);
            }
            self.finish_close(session);
        }
        if let Some((conn, what)) = waiting {
            self.answer_waiting(tree, conn, what, zxid, code, &body);
        }
        self.body = body;
        for deferred in then {
            self.resolve(tree, deferred);
        }
    }
}
