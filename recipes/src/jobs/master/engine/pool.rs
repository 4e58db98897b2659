//! The workers' free slots, and the choice among them.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::placement::{Past, Placement};
use super::work;
use crate::jobs::format::names::without_nonce;
use crate::jobs::format::record::MAX_DECLINED;

/// A registration can state any concurrency, and the sum must not overflow.
const SLOTS_MAX: usize = 1 << 16;

/// The name of a worker's node.
pub(super) type Node = Arc<str>;

/// What a worker that is not draining offers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Offer {
    /// Without the slots of stopping attempts.
    pub concurrency: usize,
    /// It gets no jobs for now, but may later.
    pub suspended: bool,
    /// Several jobs have failed on it since its last success.
    pub suspect: bool,
    pub format: u32,
    /// It accepts shared grants, and jobs ahead of its slots.
    pub prefetches: bool,
    pub compensates: bool,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Slots {
    pub offer: Option<Offer>,
    pub running: usize,
    /// The jobs that must run alone, for which it is used or being emptied.
    pub isolated: usize,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Choice {
    Worker(Node),
    /// The job runs alone, and this worker must first finish its other jobs.
    Empty(Node),
    Wait,
    DeclinedByAll,
}

#[derive(Default)]
pub(super) struct Pool {
    workers: BTreeMap<Node, Slots>,
    /// The workers that can take a job now or when they have a slot, by name.
    usable: BTreeMap<Box<str>, BTreeSet<Node>>,
    /// Those of them with free slots, most first.
    free: BTreeSet<(Reverse<usize>, Node)>,
    free_total: usize,
    /// Jobs that must run alone are treated like all others.
    ignores_isolation: bool,
}

impl Slots {
    fn usable(&self) -> Option<Offer> {
        self.offer.filter(|offer| !offer.suspended && offer.concurrency > 0)
    }
}

impl Pool {
    fn is_reserved(&self, slots: &Slots) -> bool {
        slots.isolated > 0 && !self.ignores_isolation
    }

    fn free_slots(&self, slots: &Slots) -> usize {
        let offer = slots.usable().filter(|_| !self.is_reserved(slots));
        offer.map_or(0, |offer| offer.concurrency.min(SLOTS_MAX).saturating_sub(slots.running))
    }

    pub fn slots(&self, worker: &str) -> Slots {
        work::visit();
        self.workers.get(worker).copied().unwrap_or_default()
    }

    pub fn change(&mut self, worker: &str, change: impl FnOnce(&mut Slots)) {
        work::visit();
        let known = self.workers.get_key_value(worker).map(|(node, slots)| (node.clone(), *slots));
        let (node, old) = known.unwrap_or_else(|| (worker.into(), Slots::default()));
        let mut new = old;
        change(&mut new);
        let (were_free, free) = (self.free_slots(&old), self.free_slots(&new));
        if free != were_free {
            self.free_total = self.free_total + free - were_free;
            self.free.remove(&(Reverse(were_free), node.clone()));
            self.free.extend((free > 0).then(|| (Reverse(free), node.clone())));
        }
        if old.usable().is_some() != new.usable().is_some() {
            let namesakes = self.usable.entry(without_nonce(worker).into()).or_default();
            if !namesakes.remove(&node) {
                namesakes.insert(node.clone());
            } else if namesakes.is_empty() {
                self.usable.remove(without_nonce(worker));
            }
        }
        let _ = if new == Slots::default() {
            self.workers.remove(worker)
        } else {
            self.workers.insert(node, new)
        };
    }

    pub fn ignore_isolation(&mut self, ignores_isolation: bool) {
        if std::mem::replace(&mut self.ignores_isolation, ignores_isolation) != ignores_isolation {
            let free =
                self.workers.iter().map(|(node, slots)| (Reverse(self.free_slots(slots)), node.clone()));
            self.free = free.filter(|(free, _)| free.0 > 0).collect();
            self.free_total = self.free.iter().map(|(free, _)| free.0).sum();
        }
    }

    pub fn isolates(&self) -> bool {
        !self.ignores_isolation
    }

    pub fn free_total(&self) -> usize {
        self.free_total
    }

    pub fn offers(&self) -> impl Iterator<Item = (&Node, Offer)> {
        let workers = self.workers.iter().inspect(|_| work::visit());
        workers.filter_map(|(node, slots)| Some((node, slots.offer?)))
    }

    fn is_declined_by_all(&self, job: &Placement) -> bool {
        let mut workers = self.offers().filter(|(_, offer)| offer.format >= job.min_format).peekable();
        !job.declined.is_empty()
            && !job.is_patient
            && (job.declined.len() >= MAX_DECLINED
                || (workers.peek().is_some() && workers.all(|(node, _)| job.is_declined_by(node))))
    }

    fn can_run(&self, job: &Placement, worker: &str) -> bool {
        self.slots(worker)
            .usable()
            .is_some_and(|offer| offer.format >= job.min_format && (offer.compensates || !job.is_undone))
            && !job.is_declined_by(worker)
    }

    /// The best past among the workers that can run a job, whether or not they are free.
    fn best_past(&self, job: &Placement) -> Option<Past> {
        let mut best = None;
        for (name, namesakes) in &self.usable {
            let possible = if job.avoids(name) { Past::SameName } else { Past::Untried };
            for node in namesakes {
                if best.is_some_and(|best| best <= possible) {
                    break;
                }
                best = best.into_iter().chain(self.can_run(job, node).then(|| job.past(node).0)).min();
            }
            if best == Some(Past::Untried) {
                break;
            }
        }
        best
    }

    /// Chooses a worker with the best past, or after a wait any other. Among equals, the one with the most free slots.
    pub fn choose(&self, job: &Placement) -> Choice {
        if self.is_declined_by_all(job) {
            return Choice::DeclinedByAll;
        }
        let Some(best) = self.best_past(job) else { return Choice::Wait };
        let alone = job.alone && self.isolates();
        let mut chosen = None;
        for (_, node) in self.free.iter().filter(|(_, node)| self.can_run(job, node)) {
            let (past, slots) = (job.past(node), self.slots(node));
            let is_suspect = slots.offer.is_some_and(|offer| offer.suspect);
            if (past.0 == best || job.settles_for(is_suspect))
                && (!alone || slots.running == 0)
                && chosen.is_none_or(|(other, _)| past < other)
            {
                chosen = Some((past, node));
                if past == (best, 0) {
                    break;
                }
            }
        }
        match chosen {
            Some((_, node)) => Choice::Worker(node.clone()),
            None if alone => {
                let workers = self.usable.values().flatten().filter(|node| self.can_run(job, node));
                let workers =
                    workers.filter(|node| job.past(node).0 == best && self.slots(node).isolated == 0);
                workers
                    .min_by_key(|node| self.slots(node).running)
                    .cloned()
                    .map_or(Choice::Wait, Choice::Empty)
            }
            None => Choice::Wait,
        }
    }
}
