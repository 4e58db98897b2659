//! Confirms the number of finished jobs before the limit deletes any.
//!
//! An earlier release, an operator or a client of a full server deletes or retries jobs unannounced. Their entries stay in the catalog, and
//! must not displace other jobs. So a choice is followed by a census, and dropped if it has counted entries that are outdated.

use super::Engine;
use crate::jobs::format::catalog::EntryKey;

#[derive(Default)]
pub(super) struct Eviction {
    /// The last choice was made because of the limit.
    is_planned: bool,
    /// An entry has turned out to be outdated since then.
    is_disproved: bool,
    /// The jobs that the master counted beyond those that the last census found.
    surplus: u64,
    /// A choice has met that surplus, so the next ones allow for it. A scan may be a long time off.
    is_discounting: bool,
}

impl Eviction {
    pub fn plan(&mut self, is_for_limit: bool) {
        (self.is_planned, self.is_disproved) = (is_for_limit, false);
    }

    pub fn is_planned(&self) -> bool {
        self.is_planned
    }

    pub fn note_surplus(&mut self, jobs: u64) {
        self.surplus = jobs;
        self.is_discounting &= jobs > 0;
    }

    /// The number of entries that a choice takes to be outdated.
    pub fn discounted(&self) -> u64 {
        if self.is_discounting { self.surplus } else { 0 }
    }
}

impl Engine {
    /// Removes an entry whose job has changed unannounced.
    pub(super) fn remove_outdated(&mut self, entry: EntryKey) {
        self.finished.remove(entry);
        (self.eviction.is_disproved, self.eviction.is_discounting) = (true, false);
        // After a failover, the retention finds the jobs that the last master has deleted. That needs no scan.
        self.audit.had_surplus = false;
    }

    /// Whether this cycle's choice stands.
    pub(super) fn confirm_choice(&mut self) -> bool {
        let eviction = &mut self.eviction;
        if !eviction.is_planned {
            return true;
        } else if eviction.is_disproved {
            self.next_retention = self.now;
            return false;
        }
        eviction.surplus == 0 || std::mem::replace(&mut eviction.is_discounting, true)
    }
}
