//! The catalog's pages of finished jobs: every summary, and the entries of the pages that are in use.
//!
//! The pages divide the keys into ranges, so a change concerns one known page and can be repeated. Jobs finish in the order of
//! their keys, so nearly all go to the last page.

use std::collections::{BTreeMap, BTreeSet, btree_map};
use std::ops::Bound;

use super::messages::{CatalogChange, FinishedPage, Read};
use crate::jobs::JobState;
use crate::jobs::format::catalog::{Entries, Entry, EntryKey, Summary, encode_entries};
use crate::jobs::format::json::to_json;

/// A page with this many entries takes no higher key. Lower ones still go there, because a reader could miss entries that move.
const PAGE_ENTRIES: usize = 250;
/// Above this size, which only a scan or very many dependencies reach, a page is split nevertheless.
const PAGE_BYTES_MAX: usize = 256 << 10;
/// What an entry takes at most besides its ID and needs.
const ENTRY_BYTES: usize = 120;
pub(super) const PAGES_PER_READ: usize = 50;
const PAGES_PER_FLUSH: usize = 64;

#[derive(Default)]
pub(super) struct Finished {
    pages: BTreeMap<EntryKey, Page>,
    /// Insertions and removals that wait for their pages to be read, in the order in which they were made.
    changes: Vec<(EntryKey, Option<Entry>)>,
    /// The pages whose entries are in memory, and those of them that differ from their nodes.
    loaded: BTreeMap<EntryKey, Entries>,
    changed: BTreeSet<EntryKey>,
}

#[derive(Default)]
pub(super) struct Page {
    pub summary: Summary,
    /// Entries that cannot be deleted for now.
    kept: BTreeMap<EntryKey, Kept>,
    /// No other entry expires before this time.
    pub next_ms: Option<i64>,
    is_stored: bool,
}

/// Why a job is kept beyond its time.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Kept {
    Needed(Entry),
    /// It is exempt from the limit while it is among the newest.
    Recent {
        expires_ms: i64,
        has_needs: bool,
    },
    Refused,
}

impl Page {
    /// Whether it has succeeded or cancelled jobs that are not known to be needed or undeletable.
    pub fn has_expendable_jobs(&self) -> bool {
        let is_pinned = |kept: &&Kept| match kept {
            Kept::Needed(entry) => entry.state != JobState::Failed,
            Kept::Recent { .. } => false,
            Kept::Refused => true,
        };
        (self.summary.succeeded + self.summary.cancelled) as usize
            > self.kept.values().filter(is_pinned).count()
    }
}

impl Finished {
    pub fn new(pages: Vec<(EntryKey, Summary)>) -> Self {
        // An empty summary may be a damaged one. Making its page due at once has it read.
        let page = |summary: Summary| Page {
            next_ms: summary.expires_ms.or(Some(i64::MIN)),
            summary,
            is_stored: true,
            ..Page::default()
        };
        Finished {
            pages: pages.into_iter().map(|(key, summary)| (key, page(summary))).collect(),
            ..Finished::default()
        }
    }

    pub fn pages(&self) -> impl DoubleEndedIterator<Item = (&EntryKey, &Page)> {
        self.pages.iter()
    }

    /// The pages after `key`, or all of them.
    pub fn pages_after(&self, key: Option<&EntryKey>) -> impl Iterator<Item = &EntryKey> {
        self.pages
            .range((key.map_or(Bound::Unbounded, Bound::Excluded), Bound::Unbounded))
            .map(|(key, _)| key)
    }

    pub fn summaries(&self) -> impl Iterator<Item = &Summary> {
        self.pages.values().map(|page| &page.summary)
    }

    pub fn kept(&self) -> impl Iterator<Item = (&EntryKey, &Kept)> {
        self.pages.values().flat_map(|page| &page.kept)
    }

    /// The number of jobs, and their bytes.
    pub fn totals(&self) -> (u64, u64) {
        self.summaries().fold((0, 0), |(jobs, bytes), summary| {
            (jobs + summary.jobs(), bytes.saturating_add(summary.bytes))
        })
    }

    /// About the bytes of the jobs that have not failed.
    pub fn expendable_bytes(&self) -> u64 {
        let of_page = |page: &Summary| page.bytes - page.bytes / page.jobs().max(1) * u64::from(page.failed);
        self.summaries().map(of_page).fold(0, u64::saturating_add)
    }

    pub fn stored_pages(&self) -> usize {
        self.pages.values().filter(|page| page.is_stored).count()
    }

    pub fn changed_pages(&self) -> usize {
        self.changed.len()
    }

    pub fn entries(&self, page: &EntryKey) -> Option<&Entries> {
        self.loaded.get(page)
    }

    /// The entries of a page in memory, without those that are kept.
    pub fn deletable_entries(&self, page: &EntryKey) -> impl Iterator<Item = (&EntryKey, &Entry)> {
        let kept = &self.pages[page].kept;
        self.loaded[page].iter().filter(|(key, _)| !kept.contains_key(*key))
    }

    /// The succeeded and cancelled jobs of a page in memory, without those that are known to be needed or undeletable.
    pub fn expendable_entries(&self, page: &EntryKey) -> impl Iterator<Item = (&EntryKey, &Entry)> {
        let kept = &self.pages[page].kept;
        let is_free = |key| matches!(kept.get(key), None | Some(Kept::Recent { .. }));
        self.loaded[page].iter().filter(move |(key, entry)| entry.state != JobState::Failed && is_free(*key))
    }

    pub fn insert(&mut self, key: EntryKey, entry: Entry) {
        self.changes.push((key, Some(entry)));
    }

    pub fn remove(&mut self, key: EntryKey) {
        self.changes.push((key, None));
    }

    fn page_of(&self, key: &EntryKey) -> Option<&EntryKey> {
        self.pages.range(..=key).next_back().map(|(page, _)| page)
    }

    /// Takes the entries that were read for a page. An interrupted split leaves some that belong to the next one.
    pub fn load(&mut self, page: &EntryKey, mut entries: Entries) {
        let (next, read) = (self.pages_after(Some(page)).next(), entries.len());
        entries.retain(|key, _| key >= page && next.is_none_or(|next| key < next));
        if entries.is_empty() || entries.len() != read || self.pages[page].summary != Summary::of(&entries) {
            self.changed.insert(page.clone());
        }
        assert!(
            self.loaded.insert(page.clone(), entries).is_none(),
            "a page is read only if it is not in memory"
        );
        self.summarize(page);
    }

    /// Frees the entries of the pages that have no changes, except those of the last.
    pub fn unload(&mut self) {
        let last = self.pages.keys().next_back();
        self.loaded.retain(|page, _| self.changed.contains(page) || Some(page) == last);
    }

    /// Applies the insertions and removals, or returns the read that they wait for.
    pub fn apply_changes(&mut self) -> Option<Read> {
        // The sort is stable, so the changes of one job keep their order.
        self.changes.sort_by(|a, b| a.0.cmp(&b.0));
        let (mut missing, mut rest) = (BTreeSet::new(), &self.changes[..]);
        while let Some((key, _)) = rest.first() {
            missing.extend(self.page_of(key).filter(|page| !self.loaded.contains_key(*page)).cloned());
            let next = self.pages_after(Some(key)).next();
            rest = &rest[rest.partition_point(|(key, _)| next.is_none_or(|next| key < next))..];
        }
        if !missing.is_empty() {
            return Some(Read::Pages(missing.into_iter().collect()));
        }
        let (mut changes, mut changed) =
            (std::mem::take(&mut self.changes).into_iter().peekable(), Vec::new());
        while let Some((key, entry)) = changes.peek() {
            let is_beyond = |entries: &Entries, key: &EntryKey| {
                entries.len() >= PAGE_ENTRIES && entries.keys().next_back() < Some(key)
            };
            let page = match self.page_of(key).filter(|page| !is_beyond(&self.loaded[*page], key)) {
                Some(page) => page.clone(),
                None if entry.is_some() => key.clone(),
                None => {
                    changes.next();
                    continue;
                }
            };
            let next = self.pages_after(Some(&page)).next().cloned();
            self.pages.entry(page.clone()).or_default();
            let (entries, mut has_changed) = (self.loaded.entry(page.clone()).or_default(), false);
            while let Some((key, entry)) = changes
                .next_if(|(key, _)| next.as_ref().is_none_or(|next| key < next) && !is_beyond(entries, key))
            {
                has_changed |= match (entries.entry(key), entry) {
                    (btree_map::Entry::Vacant(place), Some(entry)) => {
                        place.insert(entry);
                        true
                    }
                    (btree_map::Entry::Occupied(place), None) => {
                        place.remove();
                        true
                    }
                    _ => false,
                };
            }
            changed.extend(has_changed.then_some(page));
        }
        changed.into_iter().for_each(|page| self.split(page));
        None
    }

    /// Marks a page as changed, and divides it if it is too large.
    fn split(&mut self, page: EntryKey) {
        let size = |(key, entry): (&EntryKey, &Entry)| {
            ENTRY_BYTES
                + key.id.len()
                + entry.needs.iter().map(|name| name.len() + ENTRY_BYTES / 4).sum::<usize>()
        };
        let entries = self.loaded.entry(page.clone()).or_default();
        let is_too_large = entries.len() > 1 && entries.iter().map(size).sum::<usize>() > PAGE_BYTES_MAX;
        match entries.keys().nth(entries.len() / 2).filter(|_| is_too_large).cloned() {
            Some(middle) => {
                let upper = entries.split_off(&middle);
                self.loaded.insert(middle.clone(), upper);
                self.pages.entry(middle.clone()).or_default();
                self.split(middle);
                self.split(page);
            }
            None => {
                self.summarize(&page);
                self.changed.insert(page);
            }
        }
    }

    fn summarize(&mut self, key: &EntryKey) {
        let (Some(page), Some(entries)) = (self.pages.get_mut(key), self.loaded.get(key)) else { return };
        page.summary = Summary::of(entries);
        page.kept.retain(|key, _| entries.contains_key(key));
        page.next_ms = entries
            .iter()
            .filter(|(key, _)| !page.kept.contains_key(*key))
            .map(|(_, entry)| entry.expires_ms)
            .min();
    }

    /// Exempts entries from expiry until they are [released](Finished::release).
    pub fn keep(&mut self, entries: Vec<(EntryKey, Kept)>) {
        let mut pages = BTreeSet::new();
        for (key, reason) in entries {
            let Some(page) = self.page_of(&key).cloned() else { continue };
            self.pages.entry(page.clone()).or_default().kept.insert(key, reason);
            pages.insert(page);
        }
        pages.iter().for_each(|page| self.summarize(page));
    }

    pub fn release(&mut self, entries: Vec<EntryKey>) {
        let mut pages = BTreeSet::new();
        for key in entries {
            let Some((name, page)) = self.pages.range_mut(..=&key).next_back() else { continue };
            page.kept.remove(&key);
            page.next_ms = page.summary.expires_ms;
            pages.insert(name.clone());
        }
        pages.iter().for_each(|page| self.summarize(page));
    }

    /// The changes of the next flush, and whether they are all. The highest page goes first, so that an interrupted split
    /// loses no entry.
    pub fn next_changes(&self) -> (Vec<CatalogChange>, bool) {
        assert!(self.changes.is_empty(), "a flush has every change that the master has read");
        let change = |key: &EntryKey| match (&self.pages[key], &self.loaded[key]) {
            (_, entries) if entries.is_empty() => CatalogChange::DeleteFinished(key.clone()),
            (page, entries) => CatalogChange::WriteFinished(FinishedPage {
                key: key.clone(),
                is_new: !page.is_stored,
                summary: to_json(&page.summary).into(),
                entries: encode_entries(entries).into(),
            }),
        };
        let changes = self.changed.iter().rev().take(PAGES_PER_FLUSH).map(change).collect();
        (changes, self.changed.len() <= PAGES_PER_FLUSH)
    }

    /// A change of the last flush has been made.
    pub fn on_written(&mut self, key: &EntryKey) {
        self.changed.remove(key);
        if self.loaded[key].is_empty() {
            self.pages.remove(key);
            self.loaded.remove(key);
        } else if let Some(page) = self.pages.get_mut(key) {
            page.is_stored = true;
        }
    }

    pub fn check_invariants(&self) {
        assert!(
            self.changed.iter().all(|page| self.loaded.contains_key(page)),
            "a changed page stays in memory"
        );
        for (page, entries) in &self.loaded {
            assert_eq!(self.pages[page].summary, Summary::of(entries));
            let bounds = [entries.keys().next(), entries.keys().next_back()];
            assert!(
                bounds.into_iter().flatten().all(|key| self.page_of(key) == Some(page)),
                "an entry is on its page"
            );
        }
    }
}
