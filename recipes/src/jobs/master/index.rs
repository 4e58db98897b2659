//! The master's in-memory index of jobs: which are due, and which worker gets which. No I/O.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::time::Duration;

use tokio::time::Instant;

use super::order::Order;
use crate::jobs::JobState;
use crate::jobs::format::record::{Assignment, Job, MAX_DECLINED, Sequence, nonce, without_nonce};
use crate::jobs::format::rules::Rules;

/// How long a retry waits for a worker that has not tried it, before any other may take it.
const PREFER_UNTRIED: Duration = Duration::from_secs(5);
/// The same, if the other worker is a [suspect](Candidate::suspect).
const AVOID_SUSPECT: Duration = Duration::from_secs(300);

#[derive(Default)]
pub(super) struct Index {
    jobs: HashMap<String, Entry>,
    timers: BTreeSet<(Instant, String)>,
    /// Assignable jobs, grouped by the workers that they can go to. The grouping lets a backlog that waits for a busy
    /// worker be skipped in one step.
    ready: BTreeMap<Placement, BTreeSet<(Rank, String)>>,
    running: BTreeMap<Assignment, String>,
    /// Retains a job that is [removed](Index::remove) for a while, so that no other takes its place.
    pub order: Order,
}

/// A job with neither a timer nor a placement waits for the [`Order`].
struct Entry {
    job: Job,
    due: Instant,
    timer: Option<Instant>,
    /// Its group in `ready`.
    placement: Option<Placement>,
}

/// Highest priority first, then submission order.
type Rank = (Reverse<i32>, Sequence);

fn rank(job: &Job) -> Rank {
    (Reverse(job.record.options.priority), job.sequence())
}

/// The fields of a record that restrict the choice of worker.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Placement {
    avoid: Vec<String>,
    tried: Vec<String>,
    declined: Vec<String>,
    alone: bool,
    has_rules: bool,
    accepts_tried: bool,
    accepts_suspect: bool,
}

/// A worker that accepts jobs.
#[derive(Debug, Clone, Copy)]
pub(super) struct Candidate<'a> {
    pub node: &'a str,
    pub concurrency: usize,
    /// It gets no jobs for now, but may later.
    pub suspended: bool,
    /// Several jobs have failed on it since its last success.
    pub suspect: bool,
    pub supports_rules: bool,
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
    fn of(job: &Job, waited: Duration) -> Self {
        let record = &job.record;
        let (avoid, tried, declined) = (record.avoid.clone(), record.tried.clone(), record.declined.clone());
        let is_retry = !avoid.is_empty();
        Placement {
            avoid,
            tried,
            declined,
            alone: record.runs_alone(),
            has_rules: record.rules() != Rules::NONE,
            accepts_tried: is_retry && waited >= PREFER_UNTRIED,
            accepts_suspect: is_retry && waited >= AVOID_SUSPECT,
        }
    }

    fn is_supported_by(&self, worker: &Candidate<'_>) -> bool {
        worker.supports_rules || !self.has_rules
    }

    fn is_declined_by(&self, node: &str) -> bool {
        self.declined.iter().any(|declined| declined == nonce(node))
    }

    /// Chooses a worker that has not tried the job, or else the one that tried it longest ago. If those are busy the job
    /// waits for a while: a broken worker fails fast, so it is always free and would use up every job's attempts.
    ///
    /// For a job that runs alone, the worker may still have to finish its other jobs.
    fn choose(&self, workers: &[Slots<'_>]) -> Option<usize> {
        let position = |list: &[String], item: &str| list.iter().position(|other| other == item);
        let eligible = |(_, slots): &(usize, &Slots<'_>)| {
            let worker = slots.worker;
            let is_usable = !worker.suspended && worker.concurrency > 0 && self.is_supported_by(&worker);
            is_usable && !self.is_declined_by(worker.node)
        };
        let preference = |(_, slots): &(usize, &Slots<'_>)| {
            let node = slots.worker.node;
            let history = (position(&self.tried, nonce(node)), position(&self.avoid, without_nonce(node)));
            let load = if self.alone { slots.running } else { usize::MAX - slots.free() };
            (history, slots.reserved, load)
        };
        let is_free =
            |(_, slots): &(usize, &Slots<'_>)| if self.alone { !slots.reserved } else { slots.free() > 0 };
        let eligible = || workers.iter().enumerate().filter(eligible);
        let preferred = eligible().min_by_key(preference).filter(is_free);
        if !self.accepts_tried {
            return preferred.map(|(index, _)| index);
        }
        // A job that runs alone takes an idle worker before it has a busy one emptied.
        let is_idle =
            |worker: &(usize, &Slots<'_>)| is_free(worker) && (!self.alone || worker.1.running == 0);
        let others = eligible().filter(|(_, slots)| self.accepts_suspect || !slots.worker.suspect);
        let other = others.filter(is_idle).min_by_key(preference);
        preferred.filter(is_idle).or(other).or(preferred).map(|(index, _)| index)
    }
}

impl Index {
    pub fn len(&self) -> usize {
        self.jobs.len()
    }

    pub fn get(&self, id: &str) -> Option<&Job> {
        self.jobs.get(id).map(|entry| &entry.job)
    }

    /// All jobs, in no particular order.
    pub fn jobs(&self) -> impl Iterator<Item = &Job> {
        self.jobs.values().map(|entry| &entry.job)
    }

    /// Adds or replaces a job that next needs the master's attention at `due`.
    pub fn insert(&mut self, job: Job, due: Instant) {
        self.remove(&job.id);
        self.order.update(&job.id, Some(&job), |id| self.jobs.get(id).map(|entry| &entry.job));
        self.timers.insert((due, job.id.clone()));
        if let Some(assignment) = job.record.running() {
            self.running.insert(assignment.clone(), job.id.clone());
        }
        self.jobs.insert(job.id.clone(), Entry { job, due, timer: Some(due), placement: None });
    }

    pub fn set_due(&mut self, id: &str, due: Instant) {
        if let Some(entry) = self.dequeue(id) {
            (entry.due, entry.timer) = (due, Some(due));
            self.timers.insert((due, id.to_owned()));
        }
    }

    /// Removes a job that still exists. It keeps its place in its key.
    pub fn remove(&mut self, id: &str) -> Option<Job> {
        self.dequeue(id)?;
        let job = self.jobs.remove(id)?.job;
        if let Some(assignment) = job.record.running() {
            self.running.remove(assignment);
        }
        Some(job)
    }

    /// Removes a job that was deleted.
    pub fn forget(&mut self, id: &str) {
        self.remove(id);
        self.order.update(id, None, |_| None);
    }

    /// Clears a job's timer and placement.
    fn dequeue(&mut self, id: &str) -> Option<&mut Entry> {
        let entry = self.jobs.get_mut(id)?;
        if let Some(timer) = entry.timer.take() {
            self.timers.remove(&(timer, id.to_owned()));
        }
        if let Some(group) = entry.placement.take().and_then(|placement| self.ready.get_mut(&placement)) {
            group.remove(&(rank(&entry.job), id.to_owned()));
        }
        Some(entry)
    }

    /// Gives a job the timer and placement that it needs at `now`.
    fn enqueue(&mut self, id: String, now: Instant) {
        self.dequeue(&id);
        let Some(entry) = self.jobs.get_mut(&id) else { return };
        if entry.due > now || entry.job.record.state != JobState::Pending {
            entry.timer = Some(entry.due);
        } else if self.order.admits(&entry.job) {
            let placement = Placement::of(&entry.job, now - entry.due);
            let stages = [PREFER_UNTRIED, AVOID_SUSPECT].map(|wait| entry.due + wait);
            entry.timer = stages.into_iter().find(|time| *time > now && !placement.avoid.is_empty());
            self.ready.entry(placement.clone()).or_default().insert((rank(&entry.job), id.clone()));
            entry.placement = Some(placement);
        }
        self.timers.extend(entry.timer.map(|timer| (timer, id)));
    }

    /// Applies the changes to keys and dependencies. Returns whether there were any.
    pub fn settle(&mut self, now: Instant) -> bool {
        let changed = self.order.settle();
        let has_changed = !changed.is_empty();
        changed.into_iter().for_each(|id| self.enqueue(id, now));
        has_changed
    }

    pub fn running(&self) -> impl Iterator<Item = (&Assignment, &Job)> {
        self.running.iter().filter_map(|(assignment, id)| Some((assignment, self.get(id)?)))
    }

    /// Includes cancelled attempts that are still stopping.
    pub fn running_count(&self) -> usize {
        self.running.len() + self.order.stopping_count()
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
        self.settle(now);
        let mut due = Vec::new();
        while due.len() < limit && self.next_due().is_some_and(|next| next <= now) {
            let Some((_, id)) = self.timers.pop_first() else { break };
            let Some(entry) = self.jobs.get_mut(&id) else { continue };
            entry.timer = None;
            match entry.job.record.state {
                JobState::Pending => self.enqueue(id, now),
                state if state.is_finished() && self.order.is_needed(&entry.job) => {}
                _ => due.push(entry.job.clone()),
            }
        }
        due
    }

    /// Removes and returns the assignable jobs that every worker has declined.
    pub fn take_declined(&mut self, workers: &[Candidate<'_>]) -> Vec<Job> {
        let by_all = |placement: &Placement| {
            let mut workers = workers.iter().filter(|worker| placement.is_supported_by(worker)).peekable();
            let everyone =
                workers.peek().is_some() && workers.all(|worker| placement.is_declined_by(worker.node));
            everyone || placement.declined.len() >= MAX_DECLINED
        };
        let groups = self.ready.iter().filter(|(placement, _)| by_all(placement));
        let ids: Vec<String> = groups.flat_map(|(_, group)| group).map(|(_, id)| id.clone()).collect();
        ids.iter().filter_map(|id| self.remove(id)).collect()
    }

    /// Removes up to `limit` assignable jobs, best rank first, and pairs them with free workers.
    pub fn take_assignments(&mut self, workers: &[Candidate<'_>], limit: usize) -> Vec<(Job, String)> {
        self.settle(Instant::now());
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
            } else if let Some(Entry { job, timer, .. }) =
                jobs.pop_first().and_then(|(_, id)| self.jobs.remove(&id))
            {
                timer.map(|timer| self.timers.remove(&(timer, job.id.clone())));
                slots.running += 1;
                assignments.push((job, slots.worker.node.to_owned()));
            }
        }
        assignments
    }
}

#[cfg(test)]
mod tests {
    use zk_client::Stat;

    use super::*;
    use crate::jobs::format::record::{JobKind, Record};

    const WORKER: [Candidate<'_>; 1] =
        [Candidate { node: "w@1", concurrency: 9, suspended: false, suspect: false, supports_rules: true }];

    fn job(czxid: i64, rules: Rules) -> Job {
        let stat = Stat { czxid, ..Stat::default() };
        Job::new(czxid.to_string(), Record::default().with_rules(rules), stat, JobKind::Regular)
    }

    fn keyed(czxid: i64) -> Job {
        job(czxid, Rules { key: Some("k".into()), ..Rules::default() })
    }

    fn assign(index: &mut Index) -> Vec<String> {
        index.take_due(Instant::now(), 1);
        index.take_assignments(&WORKER, usize::MAX).into_iter().map(|(job, _)| job.id).collect()
    }

    #[test]
    fn blocked_jobs_are_in_no_structure_that_an_assignment_visits() {
        let (mut index, now) = (Index::default(), Instant::now());
        for czxid in 1..=50_000 {
            index.insert(keyed(czxid), now);
            index.insert(job(50_000 + czxid, Rules { after: vec!["9".into()], ..Rules::default() }), now);
        }
        index.order.advance_horizon(100_000);
        for czxid in 1..9 {
            assert_eq!(assign(&mut index), [czxid.to_string()]);
            assert!(index.timers.is_empty() && !index.has_ready());
            index.forget(&czxid.to_string());
            let changed = index.order.settle();
            assert_eq!(changed.len(), 1);
            changed.into_iter().for_each(|id| index.enqueue(id, now));
        }
    }

    #[test]
    fn a_key_waits_until_every_earlier_submission_is_loaded() {
        let (mut index, now) = (Index::default(), Instant::now());
        index.insert(keyed(2), now);
        assert!(assign(&mut index).is_empty());
        index.insert(keyed(1), now);
        index.order.advance_horizon(2);
        assert_eq!(assign(&mut index), ["1"]);
    }
}
