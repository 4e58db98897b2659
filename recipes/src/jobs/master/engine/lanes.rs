//! The ready jobs of each tenant or key, for taking them in turn and for holding back one that is at a limit.
//!
//! A tenant always has a lane. A key without a tenant has one in a fair queue, and while it is at its rate limit. All other jobs of a kind share
//! one turn, as do those in the lanes of keys in a queue that is not fair. Kinds have separate workers, and so separate lanes.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use super::heap::{ByRank, Heap};
use super::kinds::KindId;
use super::table::{Entry, JobRef, LaneId, Place, Table};
use super::work;
use crate::jobs::format::rules::Sequence;

/// Highest priority first, then the lane that was served least recently, then submission order.
pub(super) type Turn = (Reverse<i32>, u64, Sequence);

#[derive(Default)]
pub(super) struct Lanes {
    pub is_fair: bool,
    /// A lane lasts as long as its tenant or key, so that it remembers its turn.
    lanes: BTreeMap<LaneId, Lane>,
    /// The lanes that may start a job: those with turns of their own, and those that share the common one.
    open: [BTreeSet<(KindId, Turn, u32)>; 2],
    /// The other lanes that have jobs, by the time from which they may.
    closed: BTreeSet<(i64, LaneId)>,
    /// Grows by two with each turn, so that a new lane comes just before the one that was served last.
    clock: u64,
    /// The turn that the other jobs of each kind share.
    common: BTreeMap<KindId, Service>,
}

/// A place in the line.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Service {
    served: u64,
    /// The jobs that have started since then.
    taken: u32,
}

struct Lane {
    jobs: Heap<ByRank>,
    service: Service,
    listing: Listing,
    /// When a limit last let it go.
    opened_ns: i64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Listing {
    Empty,
    Open { turn: Turn, is_common: bool },
    ClosedUntil(i64),
}

impl Lanes {
    pub fn new(is_fair: bool) -> Self {
        Lanes { is_fair, ..Lanes::default() }
    }

    /// When a job would be served, wherever it waits.
    pub fn turn(&self, entry: &Entry) -> Turn {
        (Reverse(entry.priority), self.service(entry).served, entry.sequence())
    }

    fn service(&self, entry: &Entry) -> Service {
        match self.takes(entry) {
            true => self
                .lanes
                .get(&entry.lane())
                .map_or(Service { served: self.clock, taken: 0 }, |lane| lane.service),
            false => self.common.get(&entry.lane().1).copied().unwrap_or_default(),
        }
    }

    /// Since when no limit has held a lane back, unless one does now.
    pub fn open_since_ns(&self, key: LaneId) -> Option<i64> {
        let lane = &self.lanes[&key];
        matches!(lane.listing, Listing::Open { .. }).then_some(lane.opened_ns)
    }

    /// Whether a ready job belongs in a lane even if that is not held back.
    pub fn takes(&self, entry: &Entry) -> bool {
        entry.tenant > 0 || (self.is_fair && entry.key_limit > 0)
    }

    /// Changes a lane. `change` may return the time until which it is closed, or zero to open it. A new first job opens it too.
    fn change(
        &mut self,
        table: &mut Table,
        key: LaneId,
        change: impl FnOnce(&mut Lane, &mut Table) -> Option<i64>,
    ) {
        work::visit();
        let new = || Lane {
            jobs: Heap::default(),
            service: Service { served: self.clock, taken: 0 },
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
            (Some(job), ..) => {
                let (first, is_common) = (&table[job], table[job].tenant == 0 && !self.is_fair);
                let served = if is_common { 0 } else { lane.service.served };
                Listing::Open { turn: (Reverse(first.priority), served, first.sequence()), is_common }
            }
        };
        for (listing, is_listed) in
            [(old, false), (lane.listing, true)].into_iter().filter(|_| old != lane.listing)
        {
            let _ = match (listing, is_listed) {
                (Listing::Empty, _) => false,
                (Listing::Open { turn, is_common }, true) => {
                    self.open[usize::from(is_common)].insert((key.1, turn, key.0))
                }
                (Listing::Open { turn, is_common }, false) => {
                    self.open[usize::from(is_common)].remove(&(key.1, turn, key.0))
                }
                (Listing::ClosedUntil(ns), true) => self.closed.insert((ns, key)),
                (Listing::ClosedUntil(ns), false) => self.closed.remove(&(ns, key)),
            };
        }
    }

    /// Adds a job. If it is the first of its lane, the lane stays closed until `closed_until`.
    pub fn add(&mut self, table: &mut Table, job: JobRef, closed_until: Option<i64>) {
        self.change(table, table[job].lane(), |lane, table| {
            lane.jobs.push(table, job);
            closed_until.filter(|_| lane.jobs.first() == Some(job))
        });
    }

    pub fn remove(&mut self, table: &mut Table, job: JobRef) {
        self.change(table, table[job].lane(), |lane, table| {
            lane.jobs.remove(table, job);
            None
        });
    }

    /// Opens the closed lanes of a tenant or a key.
    pub fn open(&mut self, table: &mut Table, number: u32, now_ns: i64) {
        let closed = self.lanes.range(lanes_of(number));
        let closed = closed.filter(|(_, lane)| matches!(lane.listing, Listing::ClosedUntil(_)));
        for key in Vec::from_iter(closed.map(|(key, _)| *key)) {
            self.reopen(table, key, now_ns);
        }
    }

    fn reopen(&mut self, table: &mut Table, key: LaneId, now_ns: i64) {
        self.change(table, key, |lane, _| {
            lane.opened_ns = now_ns;
            Some(0)
        });
    }

    /// Opens up to `limit` lanes whose time has come.
    pub fn open_due(&mut self, table: &mut Table, now_ns: i64, limit: usize) {
        for _ in 0..limit {
            let Some(&(ns, key)) = self.closed.first().filter(|(ns, _)| *ns <= now_ns) else { return };
            self.reopen(table, key, ns);
        }
    }

    pub fn next_opening_ns(&self) -> Option<i64> {
        self.closed.first().map(|(ns, _)| *ns)
    }

    pub fn forget(&mut self, number: u32) {
        let mut lanes = self.lanes.extract_if(lanes_of(number), |_, _| true);
        assert!(lanes.all(|(_, lane)| lane.jobs.len() == 0), "a lane outlasts its jobs");
    }

    /// Counts the start of a job, and sends its lane to the end of the line once `weight` have started. Returns what
    /// [`restore`](Lanes::restore) needs to undo that.
    pub fn serve(&mut self, table: &mut Table, job: JobRef, weight: u32) -> Service {
        let old = self.service(&table[job]);
        let mut new = Service { taken: old.taken + 1, ..old };
        if new.taken >= weight {
            self.clock += 2;
            new = Service { served: self.clock + 1, taken: 0 };
        }
        self.restore(table, job, new);
        old
    }

    pub fn restore(&mut self, table: &mut Table, job: JobRef, service: Service) {
        if self.takes(&table[job]) {
            self.change(table, table[job].lane(), |lane, _| {
                lane.service = service;
                None
            });
        } else {
            self.common.insert(table[job].lane().1, service);
        }
    }

    pub fn has_ready(&self) -> bool {
        self.open.iter().any(|open| !open.is_empty())
    }

    /// The open lanes of a kind in their order: those with turns of their own, and the others.
    fn open_lanes(&self, kind: KindId) -> [impl Iterator<Item = &Lane>; 2] {
        let first = (kind, (Reverse(i32::MAX), 0, (i64::MIN, 0)), 0);
        self.open.each_ref().map(|open| {
            let lanes = open.range(first..).take_while(move |(other, ..)| *other == kind);
            lanes.map(move |(.., number)| &self.lanes[&(*number, kind)])
        })
    }

    /// The next job of a kind, given the first of those that are in no lane.
    pub fn first(&self, table: &Table, kind: KindId, common: Option<JobRef>) -> Option<JobRef> {
        let heads = self.open_lanes(kind).into_iter().filter_map(|mut lanes| lanes.next()?.jobs.first());
        heads.chain(common).reduce(|a, b| if self.turn(&table[b]) < self.turn(&table[a]) { b } else { a })
    }

    /// About the next `count` jobs of a kind.
    pub fn leading<'a>(
        &'a self,
        table: &'a Table,
        kind: KindId,
        count: usize,
    ) -> impl Iterator<Item = JobRef> {
        let lanes = move || self.open_lanes(kind).into_iter().flatten();
        let depth = count.div_ceil(lanes().take(count).count().max(1));
        lanes().flat_map(move |lane| lane.jobs.in_order(|job| table[job].rank()).take(depth))
    }

    /// Returns the number of jobs.
    pub fn check_invariants(&self, table: &Table, place: Place) -> usize {
        let (mut open, mut closed, mut jobs) = ([BTreeSet::new(), BTreeSet::new()], BTreeSet::new(), 0);
        for (key, lane) in &self.lanes {
            lane.jobs.check_invariants(table, |entry| (entry.place, entry.lane()) == (place, *key));
            jobs += lane.jobs.len();
            match (lane.listing, lane.jobs.first().map(|job| &table[job])) {
                (Listing::Empty, None) => {}
                (Listing::ClosedUntil(ns), Some(_)) => drop(closed.insert((ns, *key))),
                (Listing::Open { turn, is_common }, Some(first))
                    if (turn.0.0, turn.2) == (first.priority, first.sequence()) =>
                {
                    open[usize::from(is_common)].insert((key.1, turn, key.0));
                }
                (listing, first) => panic!("a lane with the first job {first:?} is listed as {listing:?}"),
            }
        }
        assert_eq!((&self.open, &self.closed), (&open, &closed));
        jobs
    }
}

fn lanes_of(number: u32) -> RangeInclusive<LaneId> {
    (number, KindId::NONE)..=(number, KindId::LAST)
}
