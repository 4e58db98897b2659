//! The commit and durability watermarks of a member's log.

use zk_proto::Zxid;

/// How far the log is committed and durable.
#[derive(Debug, Clone, Copy)]
pub(super) struct Progress {
    committed: Zxid,
    /// The commit watermark that was last handed to storage.
    saved: Zxid,
    durable: Zxid,
}

impl Progress {
    /// The state after recovering a log that ends at `last`.
    pub(super) fn new(committed: Zxid, last: Zxid) -> Self {
        let committed = committed.min(last);
        Progress { committed, saved: committed, durable: last }
    }

    /// The last transaction known to be committed.
    pub(super) fn committed(self) -> Zxid {
        self.committed
    }

    /// The last transaction that is durable on this server.
    pub(super) fn durable(self) -> Zxid {
        self.durable
    }

    /// The last transaction that is both committed and durable on this server.
    pub(super) fn finished(self) -> Zxid {
        self.committed.min(self.durable)
    }

    pub(super) fn commit_up_to(&mut self, zxid: Zxid) {
        self.committed = self.committed.max(zxid);
    }

    pub(super) fn durable_up_to(&mut self, zxid: Zxid) {
        self.durable = self.durable.max(zxid);
    }

    /// Rewinds to a log that was truncated or reloaded and now ends at `last`.
    pub(super) fn log_recovered(&mut self, last: Zxid) {
        *self = Progress { saved: self.saved.min(last), ..Progress::new(self.committed, last) };
    }

    /// Disregards local records after `zxid`, because the leader's snapshot replaces them.
    pub(super) fn snapshot_adopted(&mut self, zxid: Zxid) {
        self.durable = self.durable.min(zxid);
    }

    /// Returns the durable part of the commit watermark if it has advanced since the last call.
    pub(super) fn take_unsaved_commit(&mut self) -> Option<Zxid> {
        debug_assert!(self.saved <= self.committed, "the saved watermark covers an uncommitted transaction");
        (self.finished() > self.saved).then(|| {
            self.saved = self.finished();
            self.saved
        })
    }
}
