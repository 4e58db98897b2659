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
    pub fn new(stored: Option<StoredActivity>, queue: i64, elected_zxid: i64) -> Self {
        let (is_new, mut stored) = (stored.is_none(), stored.unwrap_or_default());
        // The entries of a copy have other zxids, and were counted in the original.
        let is_copy = !is_new && stored.queue != queue;
        if is_copy {
            stored.zxid = elected_zxid;
        }
        Activity {
            counted_zxid: stored.zxid,
            stored: StoredActivity { queue, ..stored },
            // The node is made while there is room for it.
            has_changed: is_new || is_copy,
        }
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
