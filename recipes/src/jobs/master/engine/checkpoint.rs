//! Decides when the catalog is written, and in what order.

use std::collections::{BTreeMap, HashMap};

use super::Engine;
use super::messages::{CatalogChange, Checkpointed, Outcome};
use crate::jobs::format::inbox::replaced;
use crate::jobs::format::record::without_nonce;

/// A checkpoint that shares its disk sync with other writes is worth it from this many handled inbox entries.
const SHARED_CHECKPOINT_ENTRIES: usize = 64;
const CHECKPOINT_ENTRIES: usize = 256;
const CHECKPOINT_PAGES: usize = 16;

/// What is known of the stored pages.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Pages {
    Known,
    /// The last checkpoint failed, so the next waits for an audit.
    Behind,
    /// No checkpoint has had all changes since one failed, so a page may exist without the master knowing.
    CatchingUp,
}

impl Engine {
    /// The changes of a checkpoint, if one is due.
    pub(super) fn checkpoint(&mut self, is_audit: bool, is_writing: bool) -> Option<Vec<CatalogChange>> {
        let entries = if is_writing { SHARED_CHECKPOINT_ENTRIES } else { CHECKPOINT_ENTRIES };
        let is_due = self.inbox.handled_count() >= entries
            || self.finished.changed_pages() >= CHECKPOINT_PAGES
            || self.audit.awaits_checkpoint();
        if !is_audit && (!is_due || self.pages == Pages::Behind) {
            return None;
        }
        let changes = self.catalog_changes();
        if changes.is_empty() {
            self.on_checkpoint(Checkpointed {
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
        self.unfinished.paginate();
        let (finished, has_all) = self.finished.next_changes();
        let mut positions = HashMap::new();
        for (position, change) in finished.iter().enumerate() {
            if let CatalogChange::WriteFinished(page) = change {
                let keys = self.finished.entries(&page.key).into_iter().flat_map(|entries| entries.keys());
                positions.extend(keys.map(|key| (key.id.as_str(), position)));
            }
        }
        let (mut by_page, mut others) = (BTreeMap::<u64, Vec<_>>::new(), Vec::new());
        let mut finished: Vec<_> = finished.into_iter().map(|change| vec![change]).collect();
        for entry in self.inbox.handled() {
            let id = without_nonce(entry);
            let changes = match (replaced(entry), self.unfinished.page_of(id), positions.get(id)) {
                (None, Some(page), _) => by_page.entry(page).or_default(),
                (None, None, Some(position)) => &mut finished[*position],
                _ => &mut others,
            };
            changes.push(CatalogChange::DeleteInboxEntry(entry.clone()));
        }
        let mut new_pages = Vec::new();
        for (number, data) in self.unfinished.unwritten_pages() {
            new_pages.push(CatalogChange::WriteUnfinished(number, data));
            new_pages.extend(by_page.remove(&number).into_iter().flatten());
        }
        let finished = finished.into_iter().flatten();
        let mut changes: Vec<_> = by_page.into_values().flatten().chain(new_pages).chain(finished).collect();
        if has_all {
            changes.extend(self.unfinished.empty_pages().map(CatalogChange::DeleteUnfinished).chain(others));
        }
        changes
    }

    pub(super) fn on_checkpoint(&mut self, Checkpointed { applied, undeletable, outcome }: Checkpointed) {
        for change in applied {
            match change {
                CatalogChange::WriteUnfinished(number, _) => self.unfinished.on_written(number),
                CatalogChange::DeleteUnfinished(number) => self.unfinished.on_deleted(number),
                CatalogChange::WriteFinished(page) => self.finished.on_written(&page.key),
                CatalogChange::DeleteFinished(page) => self.finished.on_written(&page),
                CatalogChange::DeleteInboxEntry(entry) => self.inbox.on_deleted(&entry),
            }
        }
        undeletable.into_iter().for_each(|entry| self.inbox.on_undeletable(entry));
        self.finished.unload();
        if outcome != Outcome::Applied {
            self.pages = Pages::Behind;
        } else if self.finished.changed_pages() == 0 {
            self.pages = Pages::Known;
            self.must_save_state |= self.audit.on_catalog_written();
        } else if self.pages == Pages::Behind {
            self.pages = Pages::CatchingUp;
        }
    }
}
