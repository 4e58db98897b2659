//! The unfinished jobs, each in the one place where the master will next look for it. A job that waits for its key or its
//! dependencies is in no structure that an assignment visits.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, HashMap};

use tokio::time::Instant;

use super::dependencies::{Dependencies, Verdict};
use super::keys::Keys;
use super::messages::Version;
use super::placement::{Candidate, Placement, STAGES, Slots};
use crate::jobs::JobState;
use crate::jobs::format::record::Job;
use crate::jobs::format::rules::Sequence;
use crate::jobs::format::schedule::schedule_of;
use crate::jobs::format::worker::{Assignment, Stopping};

#[derive(Default)]
pub(super) struct Index {
    jobs: HashMap<String, Entry>,
    /// Jobs whose place must be found again.
    unplaced: Vec<String>,
    timers: BTreeSet<(Instant, String)>,
    /// Assignable jobs, grouped by the workers that they can go to. The grouping lets a backlog that waits for a busy
    /// worker be skipped in one step.
    ready: BTreeMap<Placement, BTreeSet<(Rank, String)>>,
    running: BTreeMap<Assignment, String>,
    /// The number of unfinished jobs of each schedule.
    scheduled: HashMap<String, usize>,
    keys: Keys,
    dependencies: Dependencies,
}

struct Entry {
    job: Job,
    /// When this version of the record was first read, and when its state requires an action.
    seen: Instant,
    due: Instant,
    access: Access,
    timer: Option<Instant>,
    /// Its group in `ready`.
    placement: Option<Placement>,
}

/// When the master may write the record.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Access {
    From(Instant),
    /// The server has refused a write, or the record is unusable. The job takes no slot meanwhile.
    SetAsideUntil(Instant),
    /// A write is under way.
    Writing,
    /// The job needs a later release. It still has its place in its key, and its dependents wait for it.
    Never,
}

/// What the master must do with a job, other than assign it.
pub(super) enum Due {
    Doomed {
        error: String,
        dependency: Option<Version>,
    },
    /// With its worker.
    Overdue(String),
    LacksStatus,
}

/// Highest priority first, then submission order.
type Rank = (Reverse<i32>, Sequence);

fn rank(job: &Job) -> Rank {
    (Reverse(job.record.options.priority), job.sequence())
}

impl Entry {
    /// The assignment for which the job takes a slot.
    fn slot(&self) -> Option<&Assignment> {
        self.job.record.running().filter(|_| !matches!(self.access, Access::SetAsideUntil(_)))
    }

    fn schedule(&self) -> Option<&str> {
        schedule_of(&self.job.id).filter(|_| !self.job.record.state.is_finished())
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

    /// The same, each with the time at which its record was first read.
    pub fn jobs_with_times(&self) -> impl Iterator<Item = (&Job, Instant)> {
        self.jobs.values().map(|entry| (&entry.job, entry.seen))
    }

    pub fn jobs_set_aside(&self) -> impl Iterator<Item = &String> {
        self.jobs
            .iter()
            .filter(|(_, entry)| matches!(entry.access, Access::SetAsideUntil(_)))
            .map(|(id, _)| id)
    }

    /// Adds or replaces a job.
    pub fn insert(&mut self, job: Job, seen: Instant, due: Instant) {
        let old = self.detach(&job.id);
        if old
            .as_ref()
            .is_none_or(|old| old.sequence() != job.sequence() || old.record.rules() != job.record.rules())
        {
            old.iter().for_each(|old| self.dependencies.leave(old));
            self.dependencies.join(&job, |id| self.jobs.get(id).map(|entry| &entry.job));
        }
        self.unplaced.extend(self.dependencies.note(&job.id, Some(&job)));
        self.unplaced.push(job.id.clone());
        self.keys.insert(&job);
        let access = if job.record.is_too_new() { Access::Never } else { Access::From(seen) };
        let entry = Entry { job, seen, due, access, timer: None, placement: None };
        self.running.extend(entry.slot().map(|slot| (slot.clone(), entry.job.id.clone())));
        if let Some(schedule) = entry.schedule() {
            *self.scheduled.entry(schedule.to_owned()).or_default() += 1;
        }
        self.jobs.insert(entry.job.id.clone(), entry);
    }

    /// Removes a job that is gone, or is `finished`.
    pub fn remove(&mut self, id: &str, finished: Option<&Job>) {
        if let Some(old) = self.detach(id) {
            self.dependencies.leave(&old);
        }
        self.unplaced.extend(self.dependencies.note(id, finished));
    }

    /// Removes a job from everything but the dependencies.
    fn detach(&mut self, id: &str) -> Option<Job> {
        self.unplace(id)?;
        let entry = self.jobs.remove(id)?;
        entry.slot().map(|slot| self.running.remove(slot));
        if let Some(schedule) = entry.schedule()
            && let Some(count) = self.scheduled.get_mut(schedule)
        {
            *count -= 1;
            (*count == 0).then(|| self.scheduled.remove(schedule));
        }
        self.keys.remove(&entry.job);
        Some(entry.job)
    }

    /// Clears a job's timer and placement.
    fn unplace(&mut self, id: &str) -> Option<&mut Entry> {
        let entry = self.jobs.get_mut(id)?;
        if let Some(timer) = entry.timer.take() {
            self.timers.remove(&(timer, id.to_owned()));
        }
        if let Some(group) = entry.placement.take().and_then(|placement| self.ready.get_mut(&placement)) {
            group.remove(&(rank(&entry.job), id.to_owned()));
        }
        Some(entry)
    }

    /// The timer and placement that a job needs at `now`.
    fn place_of(&self, entry: &Entry, now: Instant) -> (Option<Instant>, Option<Placement>) {
        let (Access::From(writable) | Access::SetAsideUntil(writable)) = entry.access else {
            return (None, None);
        };
        let (job, due) = (&entry.job, entry.due.max(writable));
        match self.dependencies.verdict(&job.id) {
            _ if job.record.state != JobState::Pending => (Some(due), None),
            Verdict::Fail => (Some(writable), None),
            Verdict::Run if self.keys.admits(job) && due > now => (Some(due), None),
            Verdict::Run if self.keys.admits(job) => {
                let placement = Placement::of(job, now - entry.due);
                let mut stages = STAGES.into_iter().map(|wait| entry.due + wait);
                (stages.find(|time| *time > now && placement.is_retry()), Some(placement))
            }
            Verdict::Run | Verdict::Wait => (None, None),
        }
    }

    fn place(&mut self, id: String, now: Instant) {
        let Some(entry) = self.jobs.get(&id) else { return };
        let (timer, placement) = self.place_of(entry, now);
        if (timer, &placement) == (entry.timer, &entry.placement) {
            return;
        }
        let Some(entry) = self.unplace(&id) else { return };
        (entry.timer, entry.placement) = (timer, placement.clone());
        let rank = rank(&entry.job);
        if let Some(placement) = placement {
            self.ready.entry(placement).or_default().insert((rank, id.clone()));
        }
        self.timers.extend(timer.map(|timer| (timer, id)));
    }

    /// Finds the places of the jobs that have changed, or whose keys or dependencies have.
    pub fn settle(&mut self, now: Instant) {
        for id in self.keys.settle().into_iter().chain(std::mem::take(&mut self.unplaced)) {
            self.place(id, now);
        }
    }

    pub fn set_due(&mut self, id: &str, due: Instant) {
        if let Some(entry) = self.jobs.get_mut(id) {
            entry.due = due;
            self.unplaced.push(id.to_owned());
        }
    }

    /// Returns the previous access.
    fn set_access(&mut self, id: &str, access: Access) -> Option<Access> {
        self.unplace(id)?;
        let entry = self.jobs.get_mut(id).filter(|entry| entry.access != Access::Never)?;
        entry.slot().map(|slot| self.running.remove(slot));
        let previous = std::mem::replace(&mut entry.access, access);
        self.running.extend(entry.slot().map(|slot| (slot.clone(), id.to_owned())));
        self.unplaced.extend((access != Access::Writing).then(|| id.to_owned()));
        Some(previous)
    }

    /// Keeps a job out of every other write, until it is replaced, removed, postponed or set aside.
    pub fn begin_write(&mut self, id: &str) {
        let previous = self.set_access(id, Access::Writing);
        assert!(
            previous.is_some_and(|access| access != Access::Writing),
            "one write at a time for job {id:?}"
        );
    }

    pub fn is_writable(&self, id: &str, now: Instant) -> bool {
        self.jobs.get(id).is_some_and(|entry| matches!(entry.access, Access::From(time) if time <= now))
    }

    pub fn postpone(&mut self, id: &str, until: Instant) {
        self.set_access(id, Access::From(until));
    }

    /// Returns whether the job was not set aside already.
    pub fn set_aside(&mut self, id: &str, until: Instant) -> bool {
        !matches!(self.set_access(id, Access::SetAsideUntil(until)), Some(Access::SetAsideUntil(_)))
    }

    pub fn replace_stopping(&mut self, old: &BTreeMap<String, Stopping>, new: &BTreeMap<String, Stopping>) {
        self.keys.replace_stopping(old, new);
    }

    /// Records that every change up to `zxid` has been read, or is marked as stale.
    pub fn advance_horizon(&mut self, zxid: i64) {
        self.keys.advance_horizon(zxid);
    }

    /// Whether a job waits only for another listing of the inbox.
    pub fn awaits_inbox(&self) -> bool {
        self.keys.awaits_horizon()
    }

    pub fn take_unread_dependencies(&mut self, limit: usize) -> Vec<String> {
        self.dependencies.take_unread().filter(|id| !self.jobs.contains_key(id)).take(limit).collect()
    }

    pub fn read_dependencies_again(&mut self) {
        self.dependencies.read_all_again();
    }

    /// Takes the record of a job that was read as a dependency.
    pub fn note_dependency(&mut self, id: &str, job: Option<&Job>) {
        if !self.jobs.contains_key(id) {
            self.unplaced.extend(self.dependencies.note(id, job));
        }
    }

    pub fn is_needed(&self, id: &str, czxid: i64) -> bool {
        self.dependencies.is_needed(id, czxid)
    }

    /// The bytes of each finished job that an unfinished one needs.
    pub fn needed_bytes(&self) -> impl Iterator<Item = u64> {
        self.dependencies.needed_bytes()
    }

    pub fn has_jobs_of(&self, schedule: &str) -> bool {
        self.scheduled.contains_key(schedule)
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

    /// Makes due pending jobs assignable, and [begins a write](Index::begin_write) of up to `limit` other due jobs.
    pub fn take_due(&mut self, now: Instant, limit: usize) -> Vec<(Job, Due)> {
        let mut jobs = Vec::new();
        while let Some((_, id)) =
            self.timers.first().filter(|(time, _)| *time <= now && jobs.len() < limit).cloned()
        {
            let job = &self.jobs[&id].job;
            let due = match (job.record.state, job.record.running()) {
                (JobState::Pending, _) => self
                    .dependencies
                    .failure(job)
                    .map(|(error, dependency)| Due::Doomed { error, dependency }),
                (_, Some(assignment)) => Some(Due::Overdue(assignment.worker.clone())),
                _ => Some(Due::LacksStatus),
            };
            match due {
                Some(due) => {
                    jobs.push((job.clone(), due));
                    self.begin_write(&id);
                }
                None => self.place(id, now),
            }
        }
        jobs
    }

    /// [Begins a write](Index::begin_write) of up to `limit` assignable jobs that every worker has declined.
    pub fn take_declined(&mut self, workers: &[Candidate<'_>], limit: usize) -> Vec<Job> {
        let groups = self.ready.iter().filter(|(placement, _)| placement.is_declined_by_all(workers));
        let jobs: Vec<Job> = groups
            .flat_map(|(_, group)| group)
            .filter_map(|(_, id)| self.get(id).cloned())
            .take(limit)
            .collect();
        jobs.iter().for_each(|job| self.begin_write(&job.id));
        jobs
    }

    /// Pairs up to `limit` assignable jobs with free workers, best rank first, and [begins their writes](Index::begin_write).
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
            } else if let Some((_, id)) = jobs.pop_first() {
                slots.running += 1;
                assert!(slots.running <= slots.worker.concurrency, "job {id:?} gets a free slot");
                assignments.push((self.jobs[&id].job.clone(), slots.worker.node.to_owned()));
            }
        }
        for (job, _) in &assignments {
            let is_allowed = self.keys.admits(job) && self.dependencies.verdict(&job.id) == Verdict::Run;
            assert!(job.record.state == JobState::Pending && is_allowed, "job {:?} may run", job.id);
            self.begin_write(&job.id);
        }
        assignments
    }

    /// Panics unless every structure is what the jobs make it. Call it after [`settle`](Index::settle).
    pub fn check_invariants(&self, now: Instant) {
        self.keys.check_invariants(self.jobs());
        self.dependencies.check_invariants(self.jobs());
        let (mut timers, mut ready, mut running) = (BTreeSet::new(), BTreeSet::new(), BTreeMap::new());
        let mut scheduled = HashMap::new();
        for (id, entry) in &self.jobs {
            if entry.timer.is_none_or(|timer| timer > now) {
                assert_eq!(
                    (entry.timer, entry.placement.clone()),
                    self.place_of(entry, now),
                    "the place of {id:?}"
                );
            }
            timers.extend(entry.timer.map(|timer| (timer, id.clone())));
            ready.extend(entry.placement.as_ref().map(|placement| (placement, rank(&entry.job), id)));
            running.extend(entry.slot().map(|slot| (slot.clone(), id.clone())));
            entry.schedule().into_iter().for_each(|name| *scheduled.entry(name.to_owned()).or_default() += 1);
        }
        let groups = self
            .ready
            .iter()
            .flat_map(|(placement, jobs)| jobs.iter().map(move |(rank, id)| (placement, *rank, id)));
        assert_eq!((&self.timers, groups.collect(), &self.scheduled), (&timers, ready, &scheduled));
        // Records that were edited by hand can share an assignment.
        assert!(self.running.keys().all(|slot| running.contains_key(slot)));
    }
}

#[cfg(test)]
mod tests {
    use zk_client::Stat;

    use super::*;
    use crate::jobs::format::record::{JobKind, Record};
    use crate::jobs::format::rules::Rules;
    use crate::jobs::format::version::FORMAT;

    const WORKER: [Candidate<'_>; 1] =
        [Candidate { node: "w@1", concurrency: 9, suspended: false, suspect: false, format: FORMAT }];

    fn job(czxid: i64, rules: Rules) -> Job {
        let stat = Stat { czxid, mzxid: czxid, ..Stat::default() };
        Job::new(czxid.to_string(), Record::default().with_rules(rules), stat, JobKind::Regular)
    }

    fn keyed(czxid: i64) -> Job {
        job(czxid, Rules { key: Some("k".into()), ..Rules::default() })
    }

    fn assign(index: &mut Index, now: Instant) -> Vec<String> {
        index.settle(now);
        index.take_assignments(&WORKER, usize::MAX).into_iter().map(|(job, _)| job.id).collect()
    }

    #[test]
    fn blocked_jobs_are_in_no_structure_that_an_assignment_visits() {
        let (mut index, now) = (Index::default(), Instant::now());
        (1..=50_000).for_each(|czxid| index.insert(keyed(czxid), now, now));
        let dependent = |czxid| job(czxid, Rules { after: vec!["9".into()], ..Rules::default() });
        (50_001..=100_000).for_each(|czxid| index.insert(dependent(czxid), now, now));
        index.advance_horizon(100_000);
        for czxid in 1..9 {
            assert_eq!(assign(&mut index, now), [czxid.to_string()]);
            assert!(index.timers.is_empty() && !index.has_ready());
            index.remove(&czxid.to_string(), None);
            index.unplaced.extend(index.keys.settle());
            assert_eq!(index.unplaced.len(), 1);
        }
    }

    #[test]
    fn a_key_waits_until_every_earlier_submission_is_loaded() {
        let (mut index, now) = (Index::default(), Instant::now());
        index.insert(keyed(2), now, now);
        assert!(assign(&mut index, now).is_empty() && index.awaits_inbox());
        index.insert(keyed(1), now, now);
        index.advance_horizon(2);
        assert_eq!(assign(&mut index, now), ["1"]);
    }
}
