//! The master's in-memory index of jobs: which are due, and which worker gets which. No I/O.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, HashMap};

use tokio::time::Instant;

use crate::jobs::JobState;
use crate::jobs::record::{Assignment, Job, MAX_DECLINED, nonce, without_nonce};

#[derive(Default)]
pub(super) struct Index {
    jobs: HashMap<String, (Job, Instant)>,
    timers: BTreeSet<(Instant, String)>,
    /// Assignable jobs, grouped by the workers that they can go to. The grouping lets a backlog that waits for a busy
    /// worker be skipped in one step.
    ready: BTreeMap<Placement, BTreeSet<(Rank, String)>>,
    running: BTreeMap<Assignment, String>,
}

/// Highest priority first, then submission order.
type Rank = (Reverse<i32>, i64);

fn rank(job: &Job) -> Rank {
    (Reverse(job.record.options.priority), job.stat.czxid)
}

/// The fields of a record that restrict the choice of worker.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Placement {
    avoid: Vec<String>,
    tried: Vec<String>,
    declined: Vec<String>,
    alone: bool,
}

/// A worker that accepts jobs.
#[derive(Debug, Clone, Copy)]
pub(super) struct Candidate<'a> {
    pub node: &'a str,
    pub concurrency: usize,
    /// It gets no jobs for now, but may later.
    pub suspended: bool,
}

struct Slots<'a> {
    worker: Candidate<'a>,
    running: usize,
    /// It runs a job that must run alone, or is being emptied for one.
    reserved: bool,
}

impl Slots<'_> {
    fn free(&self) -> usize {
        if self.reserved { 0 } else { self.worker.concurrency.saturating_sub(self.running) }
    }
}

impl Placement {
    fn of(job: &Job) -> Self {
        let record = &job.record;
        let (avoid, tried, declined) = (record.avoid.clone(), record.tried.clone(), record.declined.clone());
        Placement { avoid, tried, declined, alone: record.runs_alone() }
    }

    fn is_declined_by(&self, node: &str) -> bool {
        self.declined.iter().any(|declined| declined == nonce(node))
    }

    /// Chooses a worker that has not tried the job, or else the one that tried it longest ago. If those are busy the job
    /// waits: a broken worker fails fast, so it is always free and would use up every job's attempts.
    ///
    /// For a job that runs alone, the worker may still have to finish its other jobs.
    fn choose(&self, workers: &[Slots<'_>]) -> Option<usize> {
        let position = |list: &[String], item: &str| list.iter().position(|other| other == item);
        let eligible = |(_, slots): &(usize, &Slots<'_>)| {
            let worker = slots.worker;
            !worker.suspended && worker.concurrency > 0 && !self.is_declined_by(worker.node)
        };
        let (index, slots) = workers.iter().enumerate().filter(eligible).min_by_key(|(_, slots)| {
            let node = slots.worker.node;
            let history = (position(&self.tried, nonce(node)), position(&self.avoid, without_nonce(node)));
            let load = if self.alone { slots.running } else { usize::MAX - slots.free() };
            (history, slots.reserved, load)
        })?;
        (if self.alone { !slots.reserved } else { slots.free() > 0 }).then_some(index)
    }
}

impl Index {
    pub fn len(&self) -> usize {
        self.jobs.len()
    }

    pub fn get(&self, id: &str) -> Option<&Job> {
        self.jobs.get(id).map(|(job, _)| job)
    }

    /// All jobs, in no particular order.
    pub fn jobs(&self) -> impl Iterator<Item = &Job> {
        self.jobs.values().map(|(job, _)| job)
    }

    /// Adds or replaces a job that next needs the master's attention at `due`.
    pub fn insert(&mut self, job: Job, due: Instant) {
        self.remove(&job.id);
        self.timers.insert((due, job.id.clone()));
        if let Some(assignment) = job.record.running() {
            self.running.insert(assignment.clone(), job.id.clone());
        }
        self.jobs.insert(job.id.clone(), (job, due));
    }

    pub fn remove(&mut self, id: &str) -> Option<Job> {
        let (id, (job, due)) = self.jobs.remove_entry(id)?;
        let timer = (due, id);
        if let Some(assignment) = job.record.running() {
            self.running.remove(assignment);
        }
        if !self.timers.remove(&timer)
            && let Some(group) = self.ready.get_mut(&Placement::of(&job))
        {
            group.remove(&(rank(&job), timer.1));
        }
        Some(job)
    }

    pub fn running(&self) -> impl Iterator<Item = (&Assignment, &Job)> {
        self.running.iter().filter_map(|(assignment, id)| Some((assignment, self.get(id)?)))
    }

    pub fn running_count(&self) -> usize {
        self.running.len()
    }

    pub fn has_ready(&self) -> bool {
        self.ready.values().any(|group| !group.is_empty())
    }

    pub fn next_due(&self) -> Option<Instant> {
        self.timers.first().map(|(due, _)| *due)
    }

    /// Makes due pending jobs assignable, and returns up to `limit` other due jobs: timed out or past their
    /// retention. The caller must insert or remove each of those.
    pub fn take_due(&mut self, now: Instant, limit: usize) -> Vec<Job> {
        let mut due = Vec::new();
        while due.len() < limit && self.next_due().is_some_and(|next| next <= now) {
            let Some((_, id)) = self.timers.pop_first() else { break };
            let Some((job, _)) = self.jobs.get(&id) else { continue };
            if job.record.state == JobState::Pending {
                self.ready.entry(Placement::of(job)).or_default().insert((rank(job), id));
            } else {
                due.push(job.clone());
            }
        }
        due
    }

    /// Removes and returns the assignable jobs that every worker has declined.
    pub fn take_declined(&mut self, workers: &[Candidate<'_>]) -> Vec<Job> {
        let by_all = |placement: &Placement| {
            let everyone =
                !workers.is_empty() && workers.iter().all(|worker| placement.is_declined_by(worker.node));
            everyone || placement.declined.len() >= MAX_DECLINED
        };
        let groups = self.ready.iter().filter(|(placement, _)| by_all(placement));
        let ids: Vec<String> = groups.flat_map(|(_, group)| group).map(|(_, id)| id.clone()).collect();
        ids.iter().filter_map(|id| self.remove(id)).collect()
    }

    /// Removes up to `limit` assignable jobs, best rank first, and pairs them with free workers.
    pub fn take_assignments(&mut self, workers: &[Candidate<'_>], limit: usize) -> Vec<(Job, String)> {
        self.ready.retain(|_, group| !group.is_empty());
        if self.ready.is_empty() {
            return Vec::new();
        }
        let mut slots: BTreeMap<&str, Slots<'_>> = workers
            .iter()
            .map(|&worker| (worker.node, Slots { worker, running: 0, reserved: false }))
            .collect();
        for (assignment, job) in self.running() {
            if let Some(slots) = slots.get_mut(assignment.worker.as_str()) {
                slots.running += 1;
                slots.reserved |= job.record.runs_alone();
            }
        }
        let mut slots: Vec<_> = slots.into_values().collect();
        // A group reserves at most one busy worker, so that the others continue.
        let mut groups: Vec<_> = self.ready.iter_mut().collect();
        let mut assignments = Vec::new();
        while assignments.len() < limit {
            let choices = (groups.iter().enumerate()).filter_map(|(group, (placement, jobs))| {
                Some((jobs.first()?.0, group, placement.choose(&slots)?))
            });
            let Some((_, group, worker)) = choices.min() else { break };
            let (slots, (placement, jobs)) = (&mut slots[worker], &mut groups[group]);
            slots.reserved = placement.alone;
            if placement.alone && slots.running > 0 {
                groups.swap_remove(group);
            } else if let Some((job, _)) = jobs.pop_first().and_then(|(_, id)| self.jobs.remove(&id)) {
                slots.running += 1;
                assignments.push((job, slots.worker.node.to_owned()));
            }
        }
        assignments
    }
}
