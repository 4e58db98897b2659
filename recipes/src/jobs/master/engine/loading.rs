//! Loads the catalog at the start of a term, and verifies it afterwards.
//!
//! A job with a hint is placed without its record, so a master with a large backlog can assign at once. A hint may be outdated:
//! the job may have finished, or be due at another time. That harms no guarantee, because a job is read before it is assigned, the
//! running ones are found in the workers' directories, and dependencies and scheduled jobs are read. It could delay a job, so the master reads all
//! records in the background.

use super::messages::Read;
use super::table::Kind;
use super::{Engine, JOBS_PER_READ};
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
                let job =
                    self.index.table.find(&id).unwrap_or_else(|| self.index.table.add(id.into(), czxid));
                let entry = &self.index.table[job];
                if entry.mzxid == 0 && entry.kind != Kind::Foreign {
                    match hint.filter(|_| entry.czxid == czxid) {
                        Some(hint) => self.index.insert_hinted(job, hint),
                        None => drop(self.stale_jobs.insert(entry.id.to_string())),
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

    /// Reads every unfinished job again, a few thousand in each cycle.
    pub(super) fn verify_all(&mut self) {
        self.index.table.restart(&mut self.verification);
        self.verifies_all = true;
    }

    /// Marks the jobs that this cycle verifies.
    pub(super) fn continue_verification(&mut self) {
        let entries = self.index.table.advance(&mut self.verification, JOBS_PER_READ);
        let entries = entries.filter(|(_, entry)| self.verifies_all || entry.mzxid == 0);
        self.stale_jobs.extend(entries.map(|(_, entry)| entry.id.to_string()));
    }
}
