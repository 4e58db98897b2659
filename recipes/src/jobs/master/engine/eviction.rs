//! How many finished jobs the limit may delete.
//!
//! An earlier release, an operator or a client of a full server deletes or retries jobs unannounced. Their entries stay in the catalog, and
//! must not displace other jobs. So a job is deleted early only if a census or a scan has confirmed the excess.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use super::{Engine, TICK};
use crate::jobs::format::catalog::{EntryKey, Summary};

/// An amount of finished jobs.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Size {
    pub jobs: u64,
    pub bytes: u64,
}

impl Size {
    pub fn of_job(bytes: u64) -> Self {
        Size { jobs: 1, bytes }
    }

    pub fn of_jobs(jobs: u64, bytes_each: u64) -> Self {
        Size { jobs, bytes: jobs.saturating_mul(bytes_each) }
    }

    pub fn plus(self, other: Size) -> Self {
        Size { jobs: self.jobs + other.jobs, bytes: self.bytes.saturating_add(other.bytes) }
    }

    pub fn minus(self, other: Size) -> Self {
        Size { jobs: self.jobs.saturating_sub(other.jobs), bytes: self.bytes.saturating_sub(other.bytes) }
    }

    pub fn min(self, other: Size) -> Self {
        Size { jobs: self.jobs.min(other.jobs), bytes: self.bytes.min(other.bytes) }
    }

    pub fn is_zero(self) -> bool {
        self == Size::default()
    }

    /// Subtracts `other` if it fits, and returns whether it did.
    pub fn take(&mut self, other: Size) -> bool {
        let fits = other.minus(*self).is_zero();
        *self = if fits { self.minus(other) } else { *self };
        fits
    }
}

/// The most that this many jobs of these pages can take.
fn largest_jobs<'a>(pages: impl Iterator<Item = &'a Summary>, jobs: u64) -> Size {
    let mut pages: Vec<_> = pages.filter(|page| page.largest_bytes > 0).collect();
    pages.sort_unstable_by_key(|page| Reverse((page.largest_bytes, page.bytes)));
    let bound = pages.first().map_or(0, |page| jobs.saturating_mul(page.largest_bytes));
    let (mut left, mut bytes) = (jobs, 0_u64);
    for page in pages {
        let taken = page.bytes.min(left.saturating_mul(page.largest_bytes));
        (left, bytes) = (left - taken / page.largest_bytes, bytes.saturating_add(taken));
    }
    Size { jobs, bytes: bytes.min(bound) }
}

#[derive(Default)]
pub(super) struct Eviction {
    /// What is left of the excess that a scan or a census has confirmed.
    pub confirmed: Size,
    /// The jobs that this cycle has chosen without such an excess. A census decides on them.
    pub tentative: BTreeSet<EntryKey>,
    /// The catalog may have had outdated entries when they were chosen.
    pub is_disproved: bool,
    /// This cycle has chosen a failed job before the end of its retention.
    pub has_failure: bool,
}

impl Engine {
    pub(super) fn limit(&self) -> Size {
        let limit = self.settings.retention;
        Size { jobs: limit.jobs.unwrap_or(u64::MAX), bytes: limit.bytes.unwrap_or(u64::MAX) }
    }

    /// How far the jobs of the catalog are above the limit.
    pub(super) fn excess(&self) -> Size {
        let (jobs, bytes) = self.finished.totals();
        match (Size { jobs, bytes }).minus(self.limit()) {
            size if size.is_zero() => size,
            // What unfinished jobs need does not count, so that a large fan-out displaces nothing while it runs.
            size => self.index.needed_bytes().map(Size::of_job).fold(size, Size::minus),
        }
    }

    /// Lets the limit delete the present excess, less the entries that may be outdated.
    pub(super) fn confirm_excess(&mut self, outdated: Size) {
        self.eviction.confirmed = self.excess().minus(outdated);
        if !self.eviction.confirmed.is_zero() {
            self.next_retention = self.now;
        }
    }

    /// Takes the highest number of outdated entries that a census allows. They may be those of the largest jobs.
    pub(super) fn judge_tentative(&mut self, outdated: u64) {
        if outdated == 0 || self.eviction.tentative.is_empty() {
            return;
        }
        // Unless this choice has found outdated entries, the next one would be the same.
        if !std::mem::replace(&mut self.eviction.is_disproved, true) {
            self.next_retention = self.now + TICK;
        }
        self.confirm_excess(largest_jobs(self.finished.summaries(), outdated));
    }

    /// Removes an entry whose job has changed unannounced.
    pub(super) fn remove_outdated(&mut self, entry: EntryKey) {
        self.finished.remove(entry);
        self.eviction.is_disproved = true;
        // After a failover, the retention finds the jobs that the last master has deleted. That needs no scan.
        (self.audit.had_surplus, self.next_retention) = (false, self.now);
    }

    /// The chosen jobs that must stay after all.
    pub(super) fn take_unconfirmed(&mut self) -> BTreeSet<EntryKey> {
        let mut jobs = std::mem::take(&mut self.eviction.tentative);
        if !jobs.is_empty() && !self.eviction.is_disproved {
            jobs.clear();
            // A scan in this cycle has counted the same excess.
            self.eviction.confirmed = Size::default();
        }
        jobs
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_large_job_does_not_make_all_others_count_as_large() {
        let page = |bytes, largest_bytes| Summary { bytes, largest_bytes, ..Summary::default() };
        let pages = [page(250, 1), page(1249, 1000), page(0, 0), page(500, 2)];
        let bytes = [0, 1, 100].map(|jobs| largest_jobs(pages.iter(), jobs).bytes);
        assert_eq!(bytes, [0, 1000, 1249 + 99 * 2]);
        assert_eq!(largest_jobs([page(999, 500), page(999, 500)].iter(), 2).bytes, 1000);
    }
}
