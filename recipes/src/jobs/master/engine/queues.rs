//! The pending jobs that wait only for their time or for a worker.
//!
//! The ready jobs of a kind share one queue, except those in [lanes](super::lanes). A job that finds no free worker that it accepts is parked in a group with those that accept
//! the same ones, so a backlog that waits for a busy worker is skipped in one step. Such a job comes first when another worker
//! becomes free, so groups last only while the workers that they refuse are faster than all others. That keeps them few.
//! Each group has lanes of its own, so that its tenants and keys take turns too.

use std::collections::BTreeMap;
use std::time::Duration;

use slab::Slab;

use super::heap::{ByRank, Heap, Order};
use super::kinds::KindId;
use super::lanes::Lanes;
use super::line::Line;
use super::placement::{Placement, STAGES};
use super::table::{Due, Entry, JobRef, Now, Place, Table};

#[derive(Default)]
pub(super) struct Queues {
    elapsed_timers: Heap<ByTime>,
    server_timers: Heap<ByTime>,
    /// None of them is empty.
    ready: BTreeMap<KindId, Line>,
    pub lanes: Lanes,
    groups: Slab<Group>,
    by_placement: BTreeMap<Placement, u32>,
}

struct Group {
    placement: Placement,
    /// The jobs that `lanes` does not take.
    common: Heap<ByRank>,
    lanes: Lanes,
}

impl Group {
    fn first(&self, table: &Table) -> Option<JobRef> {
        self.lanes.first(table, self.placement.kind, self.common.first())
    }
}

#[derive(Default)]
struct ByTime;

impl Order for ByTime {
    fn precedes(a: &Entry, b: &Entry) -> bool {
        let time = |entry| match timer_of(entry) {
            Due::Elapsed { ns: time } | Due::Server { ms: time } => time,
        };
        time(a) < time(b)
    }

    fn slot(entry: &mut Entry) -> &mut u32 {
        &mut entry.timer_slot
    }
}

fn timer_of(entry: &Entry) -> Due {
    match (entry.due(), entry.timer) {
        (Due::Elapsed { ns }, stage @ 2..) => {
            Due::Elapsed { ns: ns.saturating_add(STAGES[usize::from(stage) - 2].as_nanos() as i64) }
        }
        (due, _) => due,
    }
}

/// How long a job has been due.
pub(super) fn waited(entry: &Entry, now: Now) -> Duration {
    since(entry.due().elapsed_ns(now), now)
}

fn since(elapsed_ns: i64, now: Now) -> Duration {
    Duration::from_nanos(now.elapsed_ns.saturating_sub(elapsed_ns).max(0) as u64)
}

impl Queues {
    pub fn contains(entry: &Entry) -> bool {
        entry.timer > 0 || matches!(entry.place, Place::Ready | Place::Lane | Place::Parked)
    }

    fn timers(&mut self, entry: &Entry) -> &mut Heap<ByTime> {
        match entry.due() {
            Due::Elapsed { .. } => &mut self.elapsed_timers,
            Due::Server { .. } => &mut self.server_timers,
        }
    }

    pub fn add(&mut self, table: &mut Table, job: JobRef, now: Now) {
        let entry = &mut table[job];
        assert_eq!((entry.place, entry.timer), (Place::None, 0), "a job is in one queue");
        let ns = entry.due().elapsed_ns(now);
        if ns > now.elapsed_ns {
            entry.timer = 1;
            self.timers(entry).push(table, job);
        } else {
            entry.set_due(Due::Elapsed { ns });
            if self.lanes.takes(entry) {
                entry.place = Place::Lane;
                return self.lanes.add(table, job, None);
            }
            entry.place = Place::Ready;
            self.ready.entry(entry.job_kind).or_default().push(table, job);
        }
    }

    /// Whether a ready job would be added elsewhere now, because the queue's fairness has changed.
    pub fn is_misplaced(&self, entry: &Entry) -> bool {
        entry.place == if self.lanes.takes(entry) { Place::Ready } else { Place::Lane }
    }

    /// Moves a ready job to its lane, because that is at a limit until this time.
    pub fn hold_back(&mut self, table: &mut Table, job: JobRef, until_ns: i64) {
        self.remove(table, job);
        table[job].place = Place::Lane;
        self.lanes.add(table, job, Some(until_ns));
    }

    /// Does nothing if the job is not here.
    pub fn remove(&mut self, table: &mut Table, job: JobRef) {
        if table[job].timer > 0 {
            self.timers(&table[job]).remove(table, job);
            table[job].timer = 0;
        }
        match (table[job].place, table[job].group as usize) {
            (Place::None | Place::Key, _) => return,
            (Place::Ready, _) => {
                let kind = table[job].job_kind;
                let line = self.ready.get_mut(&kind).expect("a ready job is in the line of its kind");
                line.remove(table, job);
                (line.len() == 0).then(|| self.ready.remove(&kind));
            }
            (Place::Lane, _) => self.lanes.remove(table, job),
            (Place::Parked, group) => {
                let Group { common, lanes, .. } = &mut self.groups[group];
                if lanes.takes(&table[job]) {
                    lanes.remove(table, job)
                } else {
                    common.remove(table, job)
                }
                if self.groups[group].first(table).is_none() {
                    self.by_placement.remove(&self.groups.remove(group).placement);
                }
            }
        }
        table[job].place = Place::None;
    }

    /// Moves a ready job to the group of its placement, until its next stage. Returns whether the group is new.
    pub fn park(&mut self, table: &mut Table, job: JobRef, placement: Placement) -> bool {
        self.remove(table, job);
        if let Some(stage) = placement.next_stage() {
            table[job].timer = 2 + stage;
            self.elapsed_timers.push(table, job);
        }
        let add = |placement: &Placement| {
            let (common, lanes) = (Heap::default(), Lanes::new(self.lanes.is_fair));
            self.groups.insert(Group { placement: placement.clone(), common, lanes }) as u32
        };
        let number = *self.by_placement.entry(placement.normalized()).or_insert_with_key(add);
        (table[job].place, table[job].group) = (Place::Parked, number);
        let group = &mut self.groups[number as usize];
        let is_new = group.first(table).is_none();
        if group.lanes.takes(&table[job]) {
            group.lanes.add(table, job, None)
        } else {
            group.common.push(table, job)
        }
        is_new
    }

    /// [Serves](Lanes::serve) a parked job in its group's line.
    pub fn serve_parked(&mut self, table: &mut Table, job: JobRef, weight: u32) {
        self.groups[table[job].group as usize].lanes.serve(table, job, weight);
    }

    /// How long a job has waited for nothing but a worker.
    pub fn wait_for_worker(&self, entry: &Entry, now: Now) -> Duration {
        let since_ns = match entry.place {
            Place::None | Place::Key => None,
            Place::Ready | Place::Parked => Some(i64::MIN),
            Place::Lane => self.lanes.open_since_ns(entry.lane()),
        };
        since_ns.map_or(Duration::ZERO, |ns| waited(entry, now).min(since(ns, now)))
    }

    /// The job with the next timer, and its time.
    pub fn next_timer(&self, table: &Table, now: Now) -> Option<(i64, JobRef)> {
        let jobs = self.elapsed_timers.first().into_iter().chain(self.server_timers.first());
        jobs.map(|job| (timer_of(&table[job]).elapsed_ns(now), job)).min()
    }

    /// Makes up to `limit` jobs ready whose timers have ended. Returns whether those were all.
    pub fn fire_timers(&mut self, table: &mut Table, now: Now, limit: usize) -> bool {
        for _ in 0..limit {
            match self.next_timer(table, now) {
                Some((ns, job)) if ns <= now.elapsed_ns => {
                    self.remove(table, job);
                    self.add(table, job, now);
                }
                _ => return true,
            }
        }
        false
    }

    pub fn has_ready(&self) -> bool {
        !self.ready.is_empty() || !self.groups.is_empty() || self.lanes.has_ready()
    }

    pub fn first_ready(&self, table: &Table, kind: KindId) -> Option<JobRef> {
        self.lanes.first(table, kind, self.ready.get(&kind).and_then(|line| line.first(table)))
    }

    pub fn has_parked(&self, kind: KindId) -> bool {
        self.by_placement.keys().any(|placement| placement.kind == kind)
    }

    pub fn groups(&self) -> impl Iterator<Item = u32> {
        self.by_placement.values().copied()
    }

    /// The placement and the first job of a group, unless it has become empty.
    pub fn group(&self, table: &Table, group: u32) -> Option<(&Placement, JobRef)> {
        let group = self.groups.get(group as usize)?;
        Some((&group.placement, group.first(table)?))
    }

    /// The jobs of the queue that `job` is in, best rank first. For a lane, about `count` of the next from all lanes.
    pub fn in_order<'a>(
        &'a self,
        table: &'a Table,
        job: JobRef,
        count: usize,
    ) -> Box<dyn Iterator<Item = JobRef> + 'a> {
        let kind = table[job].job_kind;
        match table[job].place {
            Place::Parked => match &self.groups[table[job].group as usize] {
                Group { lanes, .. } if lanes.takes(&table[job]) => {
                    Box::new(lanes.leading(table, kind, count))
                }
                Group { common, .. } => Box::new(common.in_order(|job| table[job].rank())),
            },
            Place::Lane => Box::new(self.lanes.leading(table, kind, count)),
            _ => Box::new(self.ready.get(&kind).into_iter().flat_map(|line| line.in_order(table))),
        }
    }

    pub fn check_invariants(&self, table: &Table) {
        let has_timer = |entry: &Entry, by_server| {
            entry.timer > 0 && matches!(entry.due(), Due::Server { .. }) == by_server
        };
        self.elapsed_timers.check_invariants(table, |entry| has_timer(entry, false));
        self.server_timers.check_invariants(table, |entry| has_timer(entry, true));
        for (kind, line) in &self.ready {
            line.check_invariants(table, |entry| {
                (entry.place, entry.timer, entry.job_kind) == (Place::Ready, 0, *kind)
            });
        }
        let mut parked = 0;
        for (group, Group { common, lanes, .. }) in &self.groups {
            common
                .check_invariants(table, |entry| (entry.place, entry.group) == (Place::Parked, group as u32));
            parked += common.len() + lanes.check_invariants(table, Place::Parked);
        }
        let count =
            |is_counted: fn(&Entry) -> bool| table.iter().filter(|(_, entry)| is_counted(entry)).count();
        assert_eq!(count(|entry| entry.timer > 0), self.elapsed_timers.len() + self.server_timers.len());
        assert_eq!(
            count(|entry| entry.place == Place::Ready),
            self.ready.values().map(Line::len).sum::<usize>()
        );
        assert_eq!(
            count(|entry| entry.place == Place::Lane),
            self.lanes.check_invariants(table, Place::Lane)
        );
        assert_eq!(count(|entry| entry.place == Place::Parked), parked);
    }
}
