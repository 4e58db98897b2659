//! Decides when the catalog is written, and in what order.

use std::collections::HashMap;

use super::Engine;
use super::messages::{CatalogChange, Flushed, Outcome};

/// A flush that shares its disk sync with other writes is worth it from this weight of handled inbox entries.
const SHARED_FLUSH_ENTRIES: usize = 64;
const FLUSH_ENTRIES: usize = 256;
const FLUSH_PAGES: usize = 16;
/// The jobs whose inbox entries one flush deletes.
const JOBS_PER_FLUSH: usize = 20_000;

/// What is known of the stored pages.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Pages {
    Known,
    /// The last flush failed, so the next waits for an audit.
    Behind,
    /// No flush has had all changes since one failed, so a page may exist without the master knowing.
    CatchingUp,
}

impl Engine {
    /// The changes of a flush, if one is due.
    pub(super) fn flush(&mut self, is_audit: bool, is_writing: bool) -> Option<Vec<CatalogChange>> {
        let entries = if is_writing { SHARED_FLUSH_ENTRIES } else { FLUSH_ENTRIES };
        let is_due = self.inbox.handled_weight() >= entries
            || self.unfinished.is_far_behind()
            || self.finished.changed_pages() >= FLUSH_PAGES
            || self.audit.awaits_flush();
        if !is_audit && (!is_due || self.pages == Pages::Behind) {
            return None;
        }
        let changes = self.catalog_changes();
        if changes.is_empty() {
            self.on_flush(Flushed {
                applied: Vec::new(),
                undeletable: Vec::new(),
                outcome: Outcome::Applied,
            });
            return None;
        }
        Some(changes)
    }

    /// Each inbox entry follows the page that names its job. Those of a backlog need no page of finished jobs, so they free their
    /// space even if the server has none for such a page.
    fn catalog_changes(&mut self) -> Vec<CatalogChange> {
        self.unfinished.paginate(&mut self.index);
        let (finished, has_all_finished) = self.finished.next_changes();
        // Each group is a write and the deletions that it allows. The first has no write.
        let (mut groups, mut of_page, mut of_finished) = (vec![Vec::new()], HashMap::new(), HashMap::new());
        for (ordinal, write) in self.unfinished.writes() {
            of_page.insert(ordinal, groups.len());
            groups.push(vec![write]);
        }
        for change in finished {
            if let CatalogChange::WriteFinished(page) = &change {
                let keys = self.finished.entries(&page.key).into_iter().flat_map(|entries| entries.keys());
                of_finished.extend(keys.map(|key| (key.id.as_str(), groups.len())));
            }
            groups.push(vec![change]);
        }
        let last = groups.len();
        if has_all_finished && !self.unfinished.has_new() {
            groups.push(self.unfinished.deletions().collect());
        }
        let mut jobs = 0;
        for (entry, handled) in self.inbox.handled() {
            let group_of = |id: &str| match self.index.table.entry(id).map(|entry| entry.page) {
                Some(0) => last,
                Some(page) => of_page.get(&page).copied().unwrap_or(0),
                None => of_finished.get(id).copied().unwrap_or(last),
            };
            let group = handled.jobs(entry).inspect(|_| jobs += 1).map(group_of).max();
            let group = group.filter(|_| !handled.replaces).unwrap_or(last);
            groups.get_mut(group).into_iter().for_each(|group| {
                group.push(CatalogChange::DeleteInboxEntry {
                    name: entry.to_owned(),
                    data_bytes: handled.data_bytes,
                })
            });
            if jobs >= JOBS_PER_FLUSH {
                break;
            }
        }
        groups.into_iter().flatten().collect()
    }

    pub(super) fn on_flush(&mut self, Flushed { applied, undeletable, outcome }: Flushed) {
        for change in applied {
            match change {
                CatalogChange::WriteUnfinished { number, .. } => self.unfinished.on_written(number),
                CatalogChange::DeleteUnfinished(number) => self.unfinished.on_deleted(number),
                CatalogChange::DeleteHints(number) => self.unfinished.on_hints_deleted(number),
                CatalogChange::WriteFinished(page) => self.finished.on_written(&page.key),
                CatalogChange::DeleteFinished(page) => self.finished.on_written(&page),
                CatalogChange::DeleteInboxEntry { name: entry, .. } => self.inbox.on_deleted(&entry),
            }
        }
        undeletable.into_iter().for_each(|entry| self.inbox.on_undeletable(entry));
        self.finished.unload();
        if outcome != Outcome::Applied {
            self.pages = Pages::Behind;
        } else if self.finished.changed_pages() == 0 && !self.unfinished.has_new() {
            self.pages = Pages::Known;
            self.must_save_state |= self.audit.on_catalog_written();
        } else if self.pages == Pages::Behind {
            self.pages = Pages::CatchingUp;
        }
    }
}
