//! Loads the catalog at the start of a term, and verifies it afterwards.
//!
//! A job with a hint is placed without its record, so a master with a large backlog can assign at once. A hint may be outdated:
//! the job may have finished, or be due at another time. That harms no guarantee, because a job is read before it is assigned, the
//! running ones are found in the workers' directories, and dependencies and scheduled jobs are read. It could delay a job, so the master reads all
//! records in the background.
//!
//! The jobs of a large submission get hints too. Those are not verified: one that is outdated makes the audit count too many jobs.

use std::iter::once;

use super::index::CACHED_RECORDS;
use super::messages::Read;
use super::table::{JobRef, Kind};
use super::{Engine, JOBS_PER_READ};
use crate::jobs::format::catalog::Hint;
use crate::jobs::format::names::Name;
use crate::jobs::format::notice::positions;
use crate::jobs::format::schedule::schedule_of;
use crate::jobs::store::catalog::StoredPage;

const PAGES_PER_READ: usize = 100;

impl Engine {
    pub(super) fn pages_read(&mut self) -> Option<Read> {
        let numbers = self.unread_pages.drain(..self.unread_pages.len().min(PAGES_PER_READ));
        Some(numbers.collect::<Vec<_>>()).filter(|numbers| !numbers.is_empty()).map(Read::Unfinished)
    }

    pub(super) fn on_pages(&mut self, pages: Vec<StoredPage>) {
        for (number, names, hints) in pages {
            let has_hints = hints.is_some();
            let hints = hints.filter(|hints| hints.len() == names.len() && self.audit.is_catalog_complete());
            let (mut hints, mut jobs) = (hints.into_iter().flatten(), Vec::with_capacity(names.len()));
            for (id, czxid) in names {
                let hint = hints.next().flatten();
                let job = self.index.table.find(&id).unwrap_or_else(|| self.index.table.add(&id, czxid));
                let entry = &self.index.table[job];
                if entry.mzxid == 0 && entry.kind != Kind::Foreign {
                    match hint.filter(|_| entry.czxid == czxid) {
                        Some(hint) => self.index.insert_hinted(job, hint),
                        None => self.stale_jobs.insert(&*entry.id),
                    }
                }
                jobs.push(job);
            }
            self.unfinished.add_page(&mut self.index.table, number, jobs, has_hints);
        }
        if self.unread_pages.is_empty() {
            self.index.table.restart(&mut self.verification);
            self.verifies_all = false;
        }
    }

    /// Places the `others` of a submission like its first job, as long as that is untouched. A master that has left it so has hardly
    /// changed them, and a client's change has its own entry.
    pub(super) fn place_alike(&mut self, first: &str, others: &[Name], czxid: i64) {
        let table = &self.index.table;
        let is_untouched = |job: &JobRef| [table[*job].czxid, table[*job].mzxid] == [czxid; 2];
        let hint = table.find(first).filter(is_untouched).and_then(|job| self.index.hint(job));
        // Without a backlog, their turn is near.
        let hint = hint.filter(|_| table.len() + self.stale_jobs.len() + others.len() > CACHED_RECORDS);
        let Some(Hint(priority, 0, due_ms, None, (None, kind))) = hint else {
            return self.stale_jobs.extend(others.iter().cloned());
        };
        let positions = positions(once(first).chain(others.iter().map(Name::as_str)));
        for (id, position) in others.iter().zip(positions.skip(1)) {
            if self.stale_jobs.contains(id)
                || self.index.table.find(id).is_some()
                || schedule_of(id).is_some()
            {
                self.stale_jobs.insert(id.clone());
            } else {
                let job = self.index.table.add(id, czxid);
                self.unfinished.insert(job);
                self.index.insert_hinted(job, Hint(priority, position, due_ms, None, (None, kind.clone())));
            }
        }
    }

    /// Reads every unfinished job again, a few thousand in each cycle.
    pub(super) fn verify_all(&mut self) {
        self.index.table.restart(&mut self.verification);
        self.verifies_all = true;
    }

    /// Marks the jobs that this cycle verifies.
    pub(super) fn continue_verification(&mut self) {
        let entries = self.index.table.advance(&mut self.verification, JOBS_PER_READ);
        let entries = entries.filter(|(_, entry)| self.verifies_all || entry.mzxid == 0);
        self.stale_jobs.extend(entries.map(|(_, entry)| &*entry.id));
    }
}
