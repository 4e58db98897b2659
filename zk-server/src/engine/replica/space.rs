//! The replica's limits on memory and disk space, and its part in the [`Budget`].

use std::sync::Arc;

use zk_proto::Zxid;

use super::messages::Shell;
use super::{Replica, Role, Shared};
use crate::engine::tree::Tree;
use crate::engine::zab::wire::Shortage;
use crate::model::budget::{Budget, SESSION_BYTES, WriteRates, rate_for_buffer};

impl Replica {
    /// Sets the size of the tree at which growth is refused (`maxTreeBytes`).
    pub fn set_tree_limit(&mut self, bytes: Option<u64>) {
        self.prepare.limit.max_bytes = bytes;
    }

    pub(crate) fn set_log_lag_limit(&mut self, bytes: usize) {
        self.log_lag_bytes_max = bytes;
    }

    pub(crate) fn tree_limit(&self) -> Option<u64> {
        self.prepare.limit.max_bytes
    }

    /// Sets whether writes beyond a limit fail with QUOTA_EXCEEDED (`refuseWithQuotaExceeded`).
    pub(crate) fn set_reports_quota(&mut self, enabled: bool) {
        self.prepare.limit.reports_quota = enabled;
    }

    /// Takes note of the state of the disk and the memory.
    pub(super) fn observe_room(&mut self, shell: &dyn Shell) {
        self.prepare.closes.limit = self.shared.budget.for_closes();
        self.prepare.limit.disk_is_low = shell.disk_is_low();
        self.prepare.limit.memory_is_short = self.shared.budget.memory_is_short.get();
    }

    /// What this server lacks now.
    pub(crate) fn check_space(&mut self, shell: &dyn Shell) -> Option<Shortage> {
        self.observe_room(shell);
        self.prepare.limit.renew_allowance();
        self.shared.budget.is_learner.set(!self.decides());
        self.log_room = self.shared.budget.log_room.get();
        self.prepare.limit.shortage(self.shared.tree.read().size())
    }

    /// Why this server refuses growth, if it is the one that decides.
    pub(crate) fn refuses_growth(&self) -> Option<Shortage> {
        self.prepare.limit.refuses_growth(self.shared.tree.read().size()).filter(|_| self.decides())
    }

    /// Makes a leader refuse growth for a shortage of its followers, or once it has logged `credit` more bytes.
    pub(crate) fn set_room_of_ensemble(&mut self, of_followers: Option<Shortage>, credit: u64) {
        (self.prepare.limit.followers, self.prepare.limit.credit) = (of_followers, Some(credit));
    }

    /// The size of the transactions that are not in the tree yet.
    pub(crate) fn unapplied_bytes(&self) -> u64 {
        self.pipeline.unapplied_bytes() as u64
    }

    /// The last transaction that was passed to the log.
    pub(crate) fn last_appended(&self) -> Zxid {
        self.pipeline.newest().unwrap_or_else(|| self.last_zxid())
    }

    pub(crate) fn shared(&self) -> &Arc<Shared> {
        &self.shared
    }

    pub(crate) fn budget(&self) -> &Budget {
        &self.shared.budget
    }

    /// How fast this server can take writes for now.
    pub(crate) fn write_rates(&self) -> WriteRates {
        let budget = &self.shared.budget;
        let limit = budget.for_old_values();
        let old_values = self.shared.tree.read().old_values();
        WriteRates { disk: budget.disk_rate.get(), memory: rate_for_buffer(old_values, limit) }
    }

    /// Whether this server is about to run out of memory, and its snapshot or log will free some.
    pub(crate) fn needs_time(&self) -> bool {
        let has_buffers = || self.log_lag_bytes() > 0 || self.shared.tree.read().old_values() > 0;
        self.shared.budget.memory_is_exhausted.get() && has_buffers()
    }

    /// Updates the budget after the tree, the sessions or the watches may have changed.
    pub(super) fn publish_usage(&self) {
        let (budget, tree) = (&self.shared.budget, self.shared.tree.read());
        let sessions = tree.session_count().max(self.sessions.len()) as u64;
        budget.sessions.set(sessions);
        let watches = self.shared.watches.lock().bytes();
        budget.data_bytes.set(tree.memory_bytes() + watches + sessions * SESSION_BYTES);
        drop(tree);
        if self.role == Role::Standalone {
            budget.write_rate.set(self.write_rates().lowest());
        }
    }

    /// Empties a tree that is about to be replaced, if memory may not hold both. Returns whether it did.
    pub(crate) fn release_large_tree(&mut self) -> bool {
        let is_large = self.shared.budget.memory_is_short.get()
            || self.tree_limit().is_some_and(|limit| self.shared.tree.read().size() > limit / 4);
        if is_large {
            let mut empty = Tree::new(self.options.seed);
            empty.set_last_zxid(self.last_zxid());
            let old = std::mem::replace(&mut *self.shared.tree.write(), empty);
            drop(old);
        }
        is_large
    }
}
