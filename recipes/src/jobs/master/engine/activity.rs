//! Counts the outcomes that the entries of the inbox state.
//!
//! The count is written no later than an entry is deleted. A cycle has read every entry that is older than its newest, so a new master
//! counts exactly those that are newer than the stored count.

use zk_client::Stat;

use crate::jobs::OutcomeCounts;
use crate::jobs::format::activity::StoredActivity;

pub(super) struct Activity {
    stored: StoredActivity,
    /// An earlier master has counted the entries up to this `czxid`.
    counted_zxid: i64,
    has_changed: bool,
}

impl Activity {
    /// `queue` is the `czxid` of `tasks`.
    pub fn new(stored: Option<StoredActivity>, queue: i64) -> Self {
        // The node is made while there is room for it.
        let has_changed = stored.as_ref().is_none_or(|stored| stored.queue != queue);
        let stored = stored.unwrap_or_default().of_queue(queue);
        Activity { counted_zxid: stored.zxid, stored, has_changed }
    }

    pub fn count_cancellations(&mut self, version: u32) {
        self.has_changed |= self.stored.count_cancellations(version);
    }

    pub fn count(&mut self, outcomes: OutcomeCounts, entry: &Stat, now_ms: i64) {
        if entry.czxid > self.counted_zxid && outcomes != OutcomeCounts::default() {
            (self.stored.zxid, self.has_changed) = (self.stored.zxid.max(entry.czxid), true);
            self.stored.activity.count(outcomes, entry.ctime, now_ms);
        }
    }

    pub fn note_wait(&mut self, wait_ms: u64, now_ms: i64) {
        let minute = (wait_ms > 0).then(|| self.stored.activity.minute(now_ms, now_ms)).flatten();
        if let Some(minute) = minute.filter(|minute| minute.longest_wait_ms < wait_ms) {
            (minute.longest_wait_ms, self.has_changed) = (wait_ms, true);
        }
    }

    pub fn on_refused(&mut self) {
        self.has_changed = true;
    }

    pub fn take_change(&mut self) -> Option<StoredActivity> {
        std::mem::take(&mut self.has_changed).then(|| self.stored.clone())
    }
}
