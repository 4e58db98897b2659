//! Pairs ready jobs with free workers, best rank first.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap};

use super::index::{CACHED_RECORDS, Index};
use super::kinds::KindId;
use super::lanes::Turn;
use super::messages::Pair;
use super::placement::Placement;
use super::pool::{Choice, Node};
use super::prefetch::Leads;
use super::queues::waited;
use super::table::JobRef;
use crate::jobs::format::names::Name;
use crate::jobs::format::record::{Job, Record};

/// The [writes](Index::begin_write) of these jobs have begun.
#[derive(Default)]
pub(super) struct Matches {
    pub assignments: Vec<Pair>,
    /// Jobs that every worker has declined or that have missed their deadlines, with their next records.
    pub refused: Vec<(Job, Record)>,
    /// The jobs that must be read before they can be assigned.
    pub unread: Vec<Name>,
}

/// A group, in the order of its first job.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Head {
    /// Otherwise the job runs alone and is next in its kind. It then precedes the other kinds, which would keep its process busy.
    takes_turns: bool,
    turn: Turn,
    id: Name,
    group: u32,
}

impl Index {
    fn head(&self, group: u32) -> Option<Reverse<Head>> {
        let (placement, job) = self.queues.group(&self.table, group)?;
        let entry = &self.table[job];
        let head =
            Head { takes_turns: true, turn: self.queues.lanes.turn(entry), id: Name::new(&entry.id), group };
        let is_urgent = placement.alone
            && self.pool.isolates()
            && self.pool.kinds().nth(1).is_some()
            && self.precedes(&head, self.queues.first_ready(&self.table, placement.kind));
        Some(Reverse(Head { takes_turns: !is_urgent, ..head }))
    }

    fn precedes(&self, head: &Head, ready: Option<JobRef>) -> bool {
        let ready = ready.map(|ready| &self.table[ready]);
        !head.takes_turns
            || ready.is_none_or(|ready| (head.turn, &*head.id) < (self.queues.lanes.turn(ready), &*ready.id))
    }

    /// The first ready job among those of these kinds.
    fn first_ready(&self, kinds: impl Iterator<Item = KindId>) -> Option<JobRef> {
        let order = |job: JobRef| (self.queues.lanes.turn(&self.table[job]), &self.table[job].id);
        let heads = kinds.filter_map(|kind| self.queues.first_ready(&self.table, kind));
        heads.reduce(|a, b| if order(b) < order(a) { b } else { a })
    }

    /// Decides on up to `limit` jobs. Workers with `leads` may get some ahead.
    pub fn take_matches(&mut self, limit: usize, leads: Option<&Leads>) -> Matches {
        let mut matches = Matches::default();
        if limit == 0 || (self.pool.kinds_with_free_slots().next().is_none() && leads.is_none()) {
            return matches;
        }
        self.wanted.clear();
        // Slots are only taken here, so a group that finds no worker is not asked again.
        let mut heads: BinaryHeap<_> = self.queues.groups().filter_map(|group| self.head(group)).collect();
        // Until the writes have succeeded, these slots are taken only for this call.
        let mut taken: Vec<(Node, usize, usize)> = Vec::new();
        let mut take = |index: &mut Index, worker: Node, running: usize, isolated: usize| {
            index.pool.change(&worker, |slots| {
                (slots.running, slots.isolated) = (slots.running + running, slots.isolated + isolated)
            });
            taken.push((worker, running, isolated));
        };
        // A job whose record must be read first keeps a slot free, so that no later job takes its turn.
        let (mut skipped, mut kept_free) = (Vec::new(), BTreeMap::<KindId, usize>::new());
        let has_jobs = |kind: &KindId| self.queues.first_ready(&self.table, *kind).is_some();
        let kinds = Vec::from_iter(self.pool.kinds_with_free_slots().filter(has_jobs));
        // The tenants of these jobs count them as running, also only for this call.
        let mut counted = Vec::new();
        while matches.assignments.len() + matches.refused.len() + skipped.len() < limit
            && skipped.len() < CACHED_RECORDS / 2
        {
            let has_slot = |kind: &KindId| self.pool.free(*kind) > kept_free.get(kind).copied().unwrap_or(0);
            let ready = self.first_ready(kinds.iter().copied().filter(has_slot));
            let is_ahead = heads.peek().is_some_and(|Reverse(head)| self.precedes(head, ready));
            let group = is_ahead.then(|| heads.pop()).flatten().map(|Reverse(head)| head.group);
            let job = match group.and_then(|group| self.queues.group(&self.table, group)) {
                Some((placement, _)) if !has_slot(&placement.kind) => continue,
                Some((placement, job)) => match self.pool.choose(placement) {
                    Choice::Wait => continue,
                    // A group empties at most one worker, so that the others continue.
                    Choice::Empty(worker) => {
                        take(self, worker, 0, 1);
                        continue;
                    }
                    Choice::Worker(_) | Choice::DeclinedByAll => {
                        let weight = self.weight(job);
                        self.queues.serve_parked(&mut self.table, job, weight);
                        job
                    }
                },
                None => match ready {
                    Some(job) => job,
                    None => break,
                },
            };
            if let Some(until_ns) = self.lane_closed_until_ns(job) {
                self.queues.hold_back(&mut self.table, job, until_ns);
                heads.extend(group.and_then(|group| self.head(group)));
                continue;
            }
            let kind = self.table[job].job_kind;
            let Some(read) = self.record(job) else {
                let slots = kept_free.entry(kind).or_default();
                (*slots == 0).then(|| self.want_leading(job));
                *slots += 1;
                self.queues.remove(&mut self.table, job);
                skipped.push((job, self.serve(job)));
                heads.extend(group.and_then(|group| self.head(group)));
                continue;
            };
            let placement = Placement::of(&read.record, kind, waited(&self.table[job], self.now));
            let now_ms = self.now.server_ms;
            let is_late = read.start_by_ms().is_some_and(|deadline_ms| deadline_ms < now_ms);
            match self.pool.choose(&placement) {
                choice if is_late || choice == Choice::DeclinedByAll => {
                    let job = self.begin_write(job);
                    let next =
                        if is_late { job.record.missed_deadline() } else { job.record.declined_by_all() };
                    matches.refused.push((job, next));
                }
                Choice::Worker(worker) => {
                    assert!(self.may_run(job), "job {:?} may run", self.table[job].id);
                    let read = self.begin_write(job);
                    let rate = self.rate_of(&read).inspect(|rate| self.key_rates.record(&read, rate, now_ms));
                    self.serve(job);
                    if let Some(tenant) = self.tenants.of_mut(&self.table[job]) {
                        tenant.running += 1;
                        counted.push(job);
                    }
                    let offer = self.pool.slots(&worker).offer.expect("a free worker has an offer");
                    matches.assignments.push(Pair {
                        may_share: read.may_share_grant() && offer.prefetches,
                        job: read,
                        worker: worker.clone(),
                        is_ahead: false,
                        compensates: offer.compensates,
                        window: rate.map(|(window, _)| window),
                    });
                    take(self, worker, 1, placement.alone.into());
                }
                choice => {
                    self.serve(job);
                    if let (true, Choice::Empty(worker)) =
                        (self.queues.park(&mut self.table, job, placement), choice)
                    {
                        take(self, worker, 0, 1);
                    }
                    continue;
                }
            }
            heads.extend(group.and_then(|group| self.head(group)));
        }
        let ahead = leads.map(|leads| self.grant_ahead(leads, limit, &mut matches.assignments));
        for (worker, running, isolated) in taken {
            self.pool.change(&worker, |slots| {
                (slots.running, slots.isolated) = (slots.running - running, slots.isolated - isolated)
            });
        }
        for job in counted {
            self.tenants.of_mut(&self.table[job]).into_iter().for_each(|tenant| tenant.running -= 1);
        }
        for (job, turn) in skipped.into_iter().rev() {
            self.queues.lanes.restore(&mut self.table, job, turn);
            self.queues.add(&mut self.table, job, self.now);
            self.wanted.insert(job);
        }
        // The next cycles are likely to share as many, and should not wait for their records.
        let total: usize = ahead.iter().flat_map(BTreeMap::values).sum();
        for (kind, jobs) in ahead.into_iter().flatten() {
            self.want_ready(kind, (2 * total).min(CACHED_RECORDS) * jobs / total);
        }
        matches.unread = self.wanted.iter().map(|job| Name::new(&self.table[*job].id)).collect();
        matches
    }
}
