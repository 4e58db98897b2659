//! The ready jobs of each key, for taking keys in turn and for holding back a key that is at its rate limit.
//!
//! A queue that uses neither has no lanes.

use std::cmp::Reverse;
use std::collections::{BTreeSet, HashMap};

use foldhash::fast::FixedState;

use super::heap::{ByRank, Heap};
use super::table::{Entry, JobRef, Place, Table};
use super::work;
use crate::jobs::format::rules::Sequence;

/// Highest priority first, then the key that was served least recently, then submission order.
pub(super) type Turn = (Reverse<i32>, u64, Sequence);

#[derive(Default)]
pub(super) struct Lanes {
    pub is_fair: bool,
    /// By the keys' numbers. A lane lasts as long as its key, so that it remembers its turn.
    lanes: HashMap<u32, Lane, FixedState>,
    /// The lanes that have jobs: those that may start one, and the others by the time from which they may.
    open: BTreeSet<(Turn, u32)>,
    closed: BTreeSet<(i64, u32)>,
    /// Grows by two with each turn, so that a new key comes just before the one that was served last.
    clock: u64,
    /// For the jobs without a key.
    common_served: u64,
}

struct Lane {
    jobs: Heap<ByRank>,
    served: u64,
    listing: Listing,
    /// When its rate limit last let it go.
    opened_ns: i64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Listing {
    Empty,
    Open(Turn),
    ClosedUntil(i64),
}

impl Lanes {
    pub fn new(is_fair: bool) -> Self {
        Lanes { is_fair, ..Lanes::default() }
    }

    /// When a job would be served, wherever it waits.
    pub fn turn(&self, entry: &Entry) -> Turn {
        let served = match self.takes(entry) {
            true => self.lanes.get(&entry.key).map_or(self.clock, |lane| lane.served),
            false => self.common_served * u64::from(self.is_fair),
        };
        (Reverse(entry.priority), served, entry.sequence())
    }

    /// Since when no rate limit has held a key back, unless one does now.
    pub fn open_since_ns(&self, key: u32) -> Option<i64> {
        let lane = &self.lanes[&key];
        matches!(lane.listing, Listing::Open(_)).then_some(lane.opened_ns)
    }

    /// Whether a ready job belongs in a lane even if its key is not held back.
    pub fn takes(&self, entry: &Entry) -> bool {
        self.is_fair && entry.key_limit > 0
    }

    /// Changes a lane. `change` may return the time until which it is closed, or zero to open it. A new first job opens it too.
    fn change(
        &mut self,
        table: &mut Table,
        key: u32,
        change: impl FnOnce(&mut Lane, &mut Table) -> Option<i64>,
    ) {
        work::visit();
        let new = || Lane {
            jobs: Heap::default(),
            served: self.clock,
            listing: Listing::Empty,
            opened_ns: i64::MIN,
        };
        let lane = self.lanes.entry(key).or_insert_with(new);
        let (first, old) = (lane.jobs.first(), lane.listing);
        let closed_until = change(lane, table);
        lane.listing = match (lane.jobs.first(), closed_until, old) {
            (None, ..) => Listing::Empty,
            (_, Some(ns @ 1..), _) => Listing::ClosedUntil(ns),
            (job, None, Listing::ClosedUntil(_)) if job == first => old,
            (Some(job), ..) => Listing::Open((
                Reverse(table[job].priority),
                lane.served * u64::from(self.is_fair),
                table[job].sequence(),
            )),
        };
        for (listing, is_listed) in
            [(old, false), (lane.listing, true)].into_iter().filter(|_| old != lane.listing)
        {
            let _ = match (listing, is_listed) {
                (Listing::Empty, _) => false,
                (Listing::Open(turn), true) => self.open.insert((turn, key)),
                (Listing::Open(turn), false) => self.open.remove(&(turn, key)),
                (Listing::ClosedUntil(ns), true) => self.closed.insert((ns, key)),
                (Listing::ClosedUntil(ns), false) => self.closed.remove(&(ns, key)),
            };
        }
    }

    /// Adds a job. If it is the first of its lane, the lane stays closed until `closed_until`.
    pub fn add(&mut self, table: &mut Table, job: JobRef, closed_until: Option<i64>) {
        self.change(table, table[job].key, |lane, table| {
            lane.jobs.push(table, job);
            closed_until.filter(|_| lane.jobs.first() == Some(job))
        });
    }

    pub fn remove(&mut self, table: &mut Table, job: JobRef) {
        self.change(table, table[job].key, |lane, table| {
            lane.jobs.remove(table, job);
            None
        });
    }

    pub fn open(&mut self, table: &mut Table, key: u32) {
        self.change(table, key, |_, _| Some(0));
    }

    /// Opens up to `limit` lanes whose time has come.
    pub fn open_due(&mut self, table: &mut Table, now_ns: i64, limit: usize) {
        for _ in 0..limit {
            let Some(&(ns, key)) = self.closed.first().filter(|(ns, _)| *ns <= now_ns) else { return };
            self.change(table, key, |lane, _| {
                lane.opened_ns = ns;
                Some(0)
            });
        }
    }

    pub fn next_opening_ns(&self) -> Option<i64> {
        self.closed.first().map(|(ns, _)| *ns)
    }

    pub fn forget(&mut self, key: u32) {
        assert!(self.lanes.remove(&key).is_none_or(|lane| lane.jobs.len() == 0), "a key outlasts its jobs");
    }

    /// Sends a job's key to the end of the line, and returns what [`restore`](Lanes::restore) needs to undo that.
    pub fn serve(&mut self, table: &mut Table, job: JobRef) -> u64 {
        self.clock += 2 * u64::from(self.is_fair);
        self.restore(table, job, self.clock + 1)
    }

    pub fn restore(&mut self, table: &mut Table, job: JobRef, mut served: u64) -> u64 {
        if self.takes(&table[job]) {
            self.change(table, table[job].key, |lane, _| {
                std::mem::swap(&mut lane.served, &mut served);
                None
            });
        } else if self.is_fair {
            std::mem::swap(&mut self.common_served, &mut served);
        }
        served
    }

    pub fn has_ready(&self) -> bool {
        !self.open.is_empty()
    }

    /// The next job, given the first of those that are in no lane.
    pub fn first(&self, table: &Table, common: Option<JobRef>) -> Option<JobRef> {
        let Some((turn, key)) = self.open.first() else { return common };
        let served = self.common_served * u64::from(self.is_fair);
        let is_ahead = |job: &JobRef| (Reverse(table[*job].priority), served, table[*job].sequence()) < *turn;
        common.filter(is_ahead).or_else(|| self.lanes[key].jobs.first())
    }

    /// About the next `count` jobs.
    pub fn leading<'a>(&'a self, table: &'a Table, count: usize) -> impl Iterator<Item = JobRef> {
        let depth = count.div_ceil(self.open.len().max(1));
        self.open
            .iter()
            .flat_map(move |(_, key)| self.lanes[key].jobs.in_order(|job| table[job].rank()).take(depth))
    }

    /// Returns the number of jobs.
    pub fn check_invariants(&self, table: &Table, place: Place) -> usize {
        let (mut open, mut closed, mut jobs) = (BTreeSet::new(), BTreeSet::new(), 0);
        for (key, lane) in &self.lanes {
            lane.jobs.check_invariants(table, |entry| (entry.place, entry.key) == (place, *key));
            jobs += lane.jobs.len();
            match (lane.listing, lane.jobs.first().map(|job| &table[job])) {
                (Listing::Empty, None) => {}
                (Listing::ClosedUntil(ns), Some(_)) => drop(closed.insert((ns, *key))),
                (Listing::Open(turn), Some(first))
                    if (turn.0.0, turn.2) == (first.priority, first.sequence()) =>
                {
                    open.insert((turn, *key));
                }
                (listing, first) => panic!("a lane with the first job {first:?} is listed as {listing:?}"),
            }
        }
        assert_eq!((&self.open, &self.closed), (&open, &closed));
        jobs
    }
}
