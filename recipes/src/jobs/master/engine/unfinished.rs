//! The catalog's pages of unfinished jobs.
//!
//! A page is written once, and names its jobs even after they have finished. It is deleted when none is left, or replaced
//! when most of all names are outdated. So each job is written a constant number of times on average.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use super::messages::Checkpoint;
use crate::jobs::format::catalog::UnfinishedPage;
use crate::jobs::format::json::to_json;

/// The size at which a page is full, and what a job takes besides its ID.
const PAGE_BYTES: usize = 32 << 10;
const JOB_BYTES: usize = 24;
/// Outdated names that are tolerated beyond one for each current name.
const SPARE_NAMES: usize = 256;

#[derive(Default)]
pub(super) struct Unfinished {
    pages: BTreeMap<u64, Page>,
    /// The page and `czxid` of each job that is on one.
    places: HashMap<Arc<str>, (u64, i64)>,
    /// The jobs that are on no page yet, with their `czxid`s.
    new: BTreeMap<Arc<str>, i64>,
    last_number: u64,
}

#[derive(Default)]
struct Page {
    ids: Vec<Arc<str>>,
    /// How many of them have their place here.
    current: usize,
    is_stored: bool,
}

impl Unfinished {
    pub fn new(pages: BTreeMap<u64, UnfinishedPage>) -> Self {
        let mut unfinished = Unfinished::default();
        for (number, jobs) in pages {
            unfinished.last_number = number;
            unfinished.pages.insert(number, Page { is_stored: true, ..Page::default() });
            for (id, czxid) in jobs {
                unfinished.remove(&id);
                unfinished.add_to_last_page(id.into(), czxid);
            }
        }
        unfinished
    }

    fn add_to_last_page(&mut self, id: Arc<str>, czxid: i64) {
        let page = self.pages.entry(self.last_number).or_default();
        page.ids.push(id.clone());
        page.current += 1;
        self.places.insert(id, (self.last_number, czxid));
    }

    pub fn ids(&self) -> impl Iterator<Item = &str> {
        self.places.keys().chain(self.new.keys()).map(|id| &**id)
    }

    pub fn stored_pages(&self) -> usize {
        self.pages.values().filter(|page| page.is_stored).count()
    }

    pub fn insert(&mut self, id: &str, czxid: i64) {
        if self.places.get(id).map(|(_, known)| known).or(self.new.get(id)) != Some(&czxid) {
            self.remove(id);
            self.new.insert(id.into(), czxid);
        }
    }

    pub fn remove(&mut self, id: &str) {
        self.new.remove(id);
        if let Some(page) = self.places.remove(id).and_then(|(number, _)| self.pages.get_mut(&number)) {
            page.current -= 1;
        }
    }

    /// The jobs that have their place on a page, with their `czxid`s.
    fn current(&self, number: u64) -> impl Iterator<Item = (&Arc<str>, i64)> {
        self.pages[&number].ids.iter().filter_map(move |id| {
            self.places.get(id).filter(|(place, _)| *place == number).map(|(_, czxid)| (id, *czxid))
        })
    }

    /// Moves the jobs of sparse pages to new ones, if most names are outdated.
    fn compact(&mut self) {
        let names: usize =
            self.pages.values().filter(|page| page.current > 0).map(|page| page.ids.len()).sum();
        if names <= 2 * self.places.len() + SPARE_NAMES {
            return;
        }
        let sparse = self.pages.iter().filter(|(_, page)| 2 * page.current < page.ids.len());
        let jobs =
            sparse.flat_map(|(number, _)| self.current(*number)).map(|(id, czxid)| (id.clone(), czxid));
        for (id, czxid) in jobs.collect::<Vec<_>>() {
            self.remove(&id);
            self.new.insert(id, czxid);
        }
    }

    pub fn add_to(&mut self, checkpoint: &mut Checkpoint) {
        self.compact();
        let mut jobs = Vec::from_iter(std::mem::take(&mut self.new));
        // Jobs tend to finish in submission order, which then empties whole pages.
        jobs.sort_by_key(|(_, czxid)| *czxid);
        let mut bytes = PAGE_BYTES;
        for (id, czxid) in jobs {
            if bytes >= PAGE_BYTES {
                (self.last_number, bytes) = (self.last_number.wrapping_add(1), 0);
            }
            bytes += id.len() + JOB_BYTES;
            self.add_to_last_page(id, czxid);
        }
        for (number, page) in &self.pages {
            if page.current == 0 {
                checkpoint.empty_unfinished.push(*number);
            } else if !page.is_stored {
                let jobs: Vec<_> = self.current(*number).map(|(id, czxid)| (&**id, czxid)).collect();
                checkpoint.unfinished.push((*number, to_json(&jobs)));
            }
        }
    }

    /// The last checkpoint has been written whole.
    pub fn on_written(&mut self) {
        self.pages.retain(|_, page| page.current > 0);
        self.pages.values_mut().for_each(|page| page.is_stored = true);
    }

    pub fn check_invariants(&self) {
        let mut counts: BTreeMap<u64, usize> = self.pages.keys().map(|number| (*number, 0)).collect();
        self.places.values().for_each(|(number, _)| *counts.entry(*number).or_default() += 1);
        assert_eq!(counts, self.pages.iter().map(|(number, page)| (*number, page.current)).collect());
        assert!(self.new.keys().all(|id| !self.places.contains_key(id)), "a job has one place");
    }
}
