//! The catalog's pages of unfinished jobs.
//!
//! A page is written once, and names its jobs even after they have finished. It is deleted when none is left, or replaced
//! when most of all names are outdated. So each job is written a constant number of times on average.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use bytes::Bytes;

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
    /// Its data, until it is known to be stored. A repeated write must not drop a name, whose inbox entry may be gone.
    unwritten: Option<Bytes>,
}

impl Unfinished {
    pub fn new(pages: BTreeMap<u64, UnfinishedPage>) -> Self {
        let mut unfinished = Unfinished::default();
        for (number, jobs) in pages {
            unfinished.last_number = number;
            unfinished.pages.insert(number, Page::default());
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
        self.pages.values().filter(|page| page.unwritten.is_none()).count()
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

    /// Puts the jobs that are on no page on new ones.
    pub fn paginate(&mut self) {
        self.compact();
        let mut jobs = Vec::from_iter(std::mem::take(&mut self.new));
        // Jobs tend to finish in submission order, which then empties whole pages.
        jobs.sort_by_key(|(_, czxid)| *czxid);
        let mut jobs = jobs.into_iter().peekable();
        while jobs.peek().is_some() {
            self.last_number = self.last_number.wrapping_add(1);
            let mut bytes = 0;
            while let Some((id, czxid)) = jobs.next_if(|_| bytes < PAGE_BYTES) {
                bytes += id.len() + JOB_BYTES;
                self.add_to_last_page(id, czxid);
            }
            let data =
                to_json(&Vec::from_iter(self.current(self.last_number).map(|(id, czxid)| (&**id, czxid))));
            self.pages.entry(self.last_number).or_default().unwritten = Some(data.into());
        }
    }

    pub fn page_of(&self, id: &str) -> Option<u64> {
        self.places.get(id).map(|(number, _)| *number)
    }

    /// The pages that must be written, with their data.
    pub fn unwritten_pages(&self) -> impl Iterator<Item = (u64, Bytes)> {
        let needed = self.pages.iter().filter(|(_, page)| page.current > 0);
        needed.filter_map(|(number, page)| Some((*number, page.unwritten.clone()?)))
    }

    pub fn empty_pages(&self) -> impl Iterator<Item = u64> {
        self.pages.iter().filter(|(_, page)| page.current == 0).map(|(number, _)| *number)
    }

    pub fn on_written(&mut self, number: u64) {
        self.pages.entry(number).or_default().unwritten = None;
    }

    pub fn on_deleted(&mut self, number: u64) {
        assert!(
            self.pages.remove(&number).is_some_and(|page| page.current == 0),
            "only an empty page is deleted"
        );
    }

    pub fn check_invariants(&self) {
        let mut counts: BTreeMap<u64, usize> = self.pages.keys().map(|number| (*number, 0)).collect();
        self.places.values().for_each(|(number, _)| *counts.entry(*number).or_default() += 1);
        assert_eq!(counts, self.pages.iter().map(|(number, page)| (*number, page.current)).collect());
        assert!(self.new.keys().all(|id| !self.places.contains_key(id)), "a job has one place");
    }
}
