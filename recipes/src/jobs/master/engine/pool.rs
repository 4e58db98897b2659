//! The workers' free slots, and the choice among them.
//!
//! A worker here is a registration, which has one kind. A process with several kinds has one for each, and a job that runs alone needs them all.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::kinds::KindId;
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
    pub kind: KindId,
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
    /// Shared with the other registrations of its process.
    pub process: Option<u64>,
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
    /// The kinds that have usable workers.
    teams: BTreeMap<KindId, Team>,
    /// The sums of the slots of each process that has several registrations. Only those that are not zero.
    processes: BTreeMap<u64, Load>,
    /// Jobs that must run alone are treated like all others.
    ignores_isolation: bool,
}

/// The workers of one kind.
#[derive(Default)]
struct Team {
    /// Those that can take a job now or when they have a slot, by name.
    usable: BTreeMap<Box<str>, BTreeSet<Node>>,
    /// Those of them with free slots, most first.
    free: BTreeSet<(Reverse<usize>, Node)>,
    free_total: usize,
}

/// The jobs of a process.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Load {
    running: usize,
    pub isolated: usize,
}

impl Slots {
    fn usable(&self) -> Option<Offer> {
        self.offer.filter(|offer| !offer.suspended && offer.concurrency > 0)
    }
}

impl Team {
    fn replace_free(&mut self, node: &Node, old: usize, new: usize) {
        if new != old {
            self.free_total = self.free_total + new - old;
            self.free.remove(&(Reverse(old), node.clone()));
            self.free.extend((new > 0).then(|| (Reverse(new), node.clone())));
        }
    }
}

impl Pool {
    pub fn load(&self, slots: &Slots) -> Load {
        match slots.process {
            Some(process) => self.processes.get(&process).copied().unwrap_or_default(),
            None => Load { running: slots.running, isolated: slots.isolated },
        }
    }

    fn free_slots(&self, slots: &Slots) -> usize {
        let offer = slots.usable().filter(|_| self.ignores_isolation || self.load(slots).isolated == 0);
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
        let were_free = self.free_slots(&old);
        let affects_others = self.replace_load(&old, &new);
        let free = self.free_slots(&new);
        let (old_kind, kind) = (old.usable().map(|offer| offer.kind), new.usable().map(|offer| offer.kind));
        let name = without_nonce(worker);
        if let Some(team) = old_kind.and_then(|kind| self.teams.get_mut(&kind)) {
            team.replace_free(&node, were_free, if kind == old_kind { free } else { 0 });
            if kind != old_kind {
                let namesakes = team.usable.get_mut(name).expect("a usable worker is in its team");
                namesakes.remove(&node);
                namesakes.is_empty().then(|| team.usable.remove(name));
                self.teams.retain(|_, team| !team.usable.is_empty());
            }
        }
        if let Some(kind) = kind.filter(|_| kind != old_kind) {
            let team = self.teams.entry(kind).or_default();
            team.usable.entry(name.into()).or_default().insert(node.clone());
            team.replace_free(&node, 0, free);
        }
        let _ = if new == Slots::default() {
            self.workers.remove(worker)
        } else {
            self.workers.insert(node, new)
        };
        affects_others.then(|| self.count_free_slots());
    }

    /// Returns whether the process may have become reserved for a job, or ceased to be.
    fn replace_load(&mut self, old: &Slots, new: &Slots) -> bool {
        for (slots, is_added) in [(new, true), (old, false)] {
            let Some(process) = slots.process else { continue };
            let change = |sum: usize, own: usize| if is_added { sum + own } else { sum - own };
            let load = self.processes.entry(process).or_default();
            *load = Load {
                running: change(load.running, slots.running),
                isolated: change(load.isolated, slots.isolated),
            };
            (*load == Load::default()).then(|| self.processes.remove(&process));
        }
        let reservation = |slots: &Slots| slots.process.filter(|_| slots.isolated > 0);
        reservation(old) != reservation(new)
    }

    fn count_free_slots(&mut self) {
        let mut teams = std::mem::take(&mut self.teams);
        for team in teams.values_mut() {
            let workers = team.usable.values().flatten();
            let free = workers.map(|node| (Reverse(self.free_slots(&self.slots(node))), node.clone()));
            team.free = free.filter(|(free, _)| free.0 > 0).collect();
            team.free_total = team.free.iter().map(|(free, _)| free.0).sum();
        }
        self.teams = teams;
    }

    pub fn ignore_isolation(&mut self, ignores_isolation: bool) {
        if std::mem::replace(&mut self.ignores_isolation, ignores_isolation) != ignores_isolation {
            self.count_free_slots();
        }
    }

    pub fn isolates(&self) -> bool {
        !self.ignores_isolation
    }

    pub fn free(&self, kind: KindId) -> usize {
        self.teams.get(&kind).map_or(0, |team| team.free_total)
    }

    /// The kinds that have usable workers.
    pub fn kinds(&self) -> impl Iterator<Item = KindId> {
        self.teams.keys().copied()
    }

    pub fn kinds_with_free_slots(&self) -> impl Iterator<Item = KindId> {
        self.teams.iter().filter(|(_, team)| team.free_total > 0).map(|(kind, _)| *kind)
    }

    pub fn serves(&self, kind: KindId) -> bool {
        self.offers().any(|(_, offer)| offer.kind == kind)
    }

    pub fn offers(&self) -> impl Iterator<Item = (&Node, Offer)> {
        let workers = self.workers.iter().inspect(|_| work::visit());
        workers.filter_map(|(node, slots)| Some((node, slots.offer?)))
    }

    fn is_declined_by_all(&self, job: &Placement) -> bool {
        let is_candidate = |offer: &Offer| offer.kind == job.kind && offer.format >= job.min_format;
        let mut workers = self.offers().filter(|(_, offer)| is_candidate(offer)).peekable();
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
    fn best_past(&self, team: &Team, job: &Placement) -> Option<Past> {
        let mut best = None;
        for (name, namesakes) in &team.usable {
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
        let Some(team) = self.teams.get(&job.kind) else { return Choice::Wait };
        let Some(best) = self.best_past(team, job) else { return Choice::Wait };
        let alone = job.alone && self.isolates();
        let mut chosen = None;
        for (_, node) in team.free.iter().filter(|(_, node)| self.can_run(job, node)) {
            let (past, slots) = (job.past(node), self.slots(node));
            let is_suspect = slots.offer.is_some_and(|offer| offer.suspect);
            if (past.0 == best || job.settles_for(is_suspect))
                && (!alone || self.load(&slots).running == 0)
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
                let load = |node: &Node| self.load(&self.slots(node));
                let workers = team.usable.values().flatten().filter(|node| self.can_run(job, node));
                let workers = workers.filter(|node| job.past(node).0 == best && load(node).isolated == 0);
                workers.min_by_key(|node| load(node).running).cloned().map_or(Choice::Wait, Choice::Empty)
            }
            None => Choice::Wait,
        }
    }
}
