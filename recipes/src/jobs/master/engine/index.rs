//! The unfinished jobs, each in the one place where the master will next look for it.
//!
//! The index holds the records of the running jobs, of those with dependencies, a compensation or a fault, and a few thousand others. Every other
//! job is only an entry of the table. A job that waits for its key or its dependencies is in no structure that an assignment visits.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};

use foldhash::fast::FixedState;

use super::deadlines::Deadlines;
use super::dependencies::{Dependencies, Seen};
use super::key_rates::{KeyRates, Rate};
use super::keys::Keys;
use super::kinds::{KindId, Kinds};
use super::lanes::Service;
use super::messages::Version;
use super::pool::Pool;
use super::queues::Queues;
use super::table::{Due, Entry, JobRef, Kind, Now, Place, Table};
use super::tenants::{Tenant, Tenants};
use super::work;
use crate::jobs::JobState;
use crate::jobs::format::catalog::Hint;
use crate::jobs::format::names::{Name, parent_of, without_nonce};
use crate::jobs::format::record::{Job, Record};
use crate::jobs::format::rules::Verdict;
use crate::jobs::format::schedule::schedule_of;
use crate::jobs::format::tenants::TENANT_WINDOW;
use crate::jobs::format::worker::{Assignment, Stopping};

/// How many of the records that were read last are kept in case their jobs are assigned, and as many of those that were read
/// for that purpose.
pub(super) const CACHED_RECORDS: usize = 2000;
/// How many are read when a job's turn has come and its own is not in memory.
const PREFETCHED_RECORDS: usize = 500;

#[derive(Default)]
pub(super) struct Index {
    pub table: Table,
    pub pool: Pool,
    pub queues: Queues,
    pub key_rates: KeyRates,
    pub tenants: Tenants,
    pub kinds: Kinds,
    pub deadlines: Deadlines,
    pub now: Now,
    records: HashMap<JobRef, Held, FixedState>,
    /// The jobs whose records may be dropped, by their ages: those that were not `wanted`, and those that were.
    cached: [BTreeMap<u64, JobRef>; 2],
    records_read: u64,
    /// The jobs whose records the next assignments need.
    pub wanted: BTreeSet<JobRef>,
    /// Jobs whose place must be found again.
    pub unplaced: Vec<JobRef>,
    /// When a job needs a write other than its assignment, or may be written again.
    actions: BTreeSet<(i64, JobRef)>,
    running: HashSet<JobRef, FixedState>,
    /// The number of unfinished jobs of each schedule.
    scheduled: HashMap<String, usize>,
    /// The jobs whose cancelled attempts are still stopping.
    stopping: BTreeSet<Name>,
    keys: Keys,
    dependencies: Dependencies,
}

struct Held {
    job: Job,
    access: Access,
    /// Its time in `actions`.
    action: Option<i64>,
    /// Its key in `cached`.
    age: u64,
}

/// When the master may write the record, in nanoseconds since the start of the term.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Access {
    From(i64),
    /// The server has refused a write, or the record is unusable. The job takes no slot meanwhile.
    SetAsideUntil(i64),
    /// A write is under way.
    Writing,
    /// The job needs a later release, or could not be converted. It still has its place in its key, and its dependents wait for it.
    Never,
}

/// What the master must do with a job, other than assign it.
pub(super) enum Action {
    /// A dependency fails or skips it.
    Doomed { next: Box<Record>, dependency: Option<Version> },
    /// With its worker.
    Overdue(Name),
}

impl Held {
    /// The assignment for which the job takes a slot.
    fn slot(&self) -> Option<&Assignment> {
        self.job.record.running().filter(|_| !matches!(self.access, Access::SetAsideUntil(_)))
    }

    /// Whether an entry, or a hint, says all that decides the job's turn.
    fn is_plain(&self) -> bool {
        !self.job.record.rules().has_dependencies()
            && self.job.record.undo.is_none()
            && self.access != Access::Never
    }
}

impl Index {
    /// The record of a job, if it is in memory.
    pub fn record(&self, job: JobRef) -> Option<&Job> {
        work::visit();
        self.records.get(&job).map(|held| &held.job)
    }

    pub fn get(&self, id: &str) -> Option<&Job> {
        self.record(self.table.find(id)?)
    }

    pub fn state(&self, job: JobRef) -> JobState {
        self.record(job).map_or(JobState::Pending, |job| job.record.state)
    }

    pub fn jobs_set_aside(&self) -> impl Iterator<Item = &str> {
        let jobs = self.records.values().inspect(|_| work::visit());
        jobs.filter(|held| matches!(held.access, Access::SetAsideUntil(_))).map(|held| held.job.id.as_str())
    }

    /// What the next master needs to place a job without reading it.
    pub fn hint(&self, job: JobRef) -> Option<Hint> {
        let entry = &self.table[job];
        // An outdated hint would make a schedule skip an occurrence.
        let is_plain = entry.kind == Kind::Job
            && schedule_of(&entry.id).is_none()
            && self.records.get(&job).is_none_or(Held::is_plain);
        let mut hint = is_plain.then(|| {
            let tenant = self.tenants.of(entry).map(|tenant| &*tenant.name);
            entry.hint(self.keys.name(entry), tenant, self.kinds.name(entry.job_kind), self.now)
        })?;
        // A hint is never rewritten, so it must not postpone a job that comes back.
        if self.state(job) != JobState::Pending {
            hint.2 = self.now.server_ms;
        }
        Some(hint)
    }

    /// Places a job that has not been read.
    pub fn insert_hinted(&mut self, job: JobRef, Hint(priority, position, ms, key, (tenant, kind)): Hint) {
        self.detach(job);
        let entry = &mut self.table[job];
        (entry.priority, entry.position, entry.job_kind) = (priority, position, self.kinds.id(&kind));
        tenant.iter().for_each(|tenant| self.tenants.insert(entry, tenant));
        self.attach(job, Due::Server { ms }, key.as_ref().map(|(key, limit)| (key.as_str(), *limit)));
    }

    /// Verifies a job without moving it, if it is as new and as plain as its hint says.
    pub fn confirm_hint(&mut self, job: JobRef, read: &Job) {
        let (entry, record) = (&mut self.table[job], &read.record);
        if entry.kind == Kind::Job
            && (entry.mzxid, entry.key_limit, entry.tenant) == (0, 0, 0)
            && (entry.priority, entry.sequence()) == (record.options.priority, read.sequence())
            && read.stat.mzxid == read.stat.czxid
            && record.is_fresh()
            && record.rules().are_plain()
            && entry.job_kind == self.kinds.id(&record.rules().kind)
            && !self.records.contains_key(&job)
        {
            entry.mzxid = read.stat.mzxid;
            self.note(&read.id, Some(read));
        }
    }

    /// Takes a new version of a job's record.
    pub fn insert(&mut self, job: JobRef, read: Job, due: Due) {
        let old = self.detach(job);
        if let Some(old) = old.as_ref().filter(|old| read.record.takes_back(&old.record))
            && let Some(rate) = self.rate_of(old)
        {
            self.key_rates.refund(old, rate, self.now.server_ms);
        }
        if old.as_ref().is_none_or(|old| {
            old.sequence() != read.sequence()
                || old.record.rules() != read.record.rules()
                || old.record.phase() != read.record.phase()
        }) {
            old.iter().for_each(|old| self.dependencies.leave(old));
            self.dependencies.join(&read, |id| {
                let other = self.table.find(id).filter(|other| self.table[*other].is_verified())?;
                let held = self.records.get(&other);
                held.map_or(Some(Seen::pending(self.table[other].sequence())), |held| {
                    Seen::of(Some(&held.job))
                })
            });
        }
        self.note(&read.id, Some(&read));
        let (entry, rules) = (&mut self.table[job], read.record.rules());
        (entry.mzxid, entry.priority) = (read.stat.mzxid, read.record.options.priority);
        (entry.position, entry.job_kind) = (read.record.position(), self.kinds.id(&rules.kind));
        rules.tenant.iter().for_each(|tenant| self.tenants.insert(entry, tenant));
        let key = rules.key.clone().map(|key| (key, rules.key_limit() as u16));
        self.hold(job, read);
        self.attach(job, due, key.as_ref().map(|(key, limit)| (key.as_str(), *limit)));
    }

    /// Takes a record that is known already. Its due time can differ after a step of the server's clock.
    pub fn refresh(&mut self, job: JobRef, read: Job, due: Due) {
        if !self.records.contains_key(&job) {
            self.hold(job, read);
        }
        let (old, now) = (self.table[job].due(), self.now);
        let is_correction = match due {
            Due::Server { .. } => due != old && due.elapsed_ns(now).max(old.elapsed_ns(now)) > now.elapsed_ns,
            // It counts from this read, and the old one from the first.
            Due::Elapsed { ns } => ns < old.elapsed_ns(now) && old.elapsed_ns(now) > now.elapsed_ns,
        };
        if is_correction || self.queues.is_misplaced(&self.table[job]) {
            self.queues.remove(&mut self.table, job);
            self.table[job].set_due(if is_correction { due } else { old });
            self.unplaced.push(job);
        }
    }

    fn hold(&mut self, job: JobRef, read: Job) {
        let access = if read.record.is_too_new() || read.record.is_outdated() {
            Access::Never
        } else {
            Access::From(i64::MIN)
        };
        if read.record.state == JobState::Pending {
            self.cached[usize::from(self.wanted.remove(&job))].insert(self.records_read, job);
        }
        self.unplaced.extend(read.start_by_ms().map(|_| job));
        self.records.insert(job, Held { job: read, access, action: None, age: self.records_read });
        self.records_read += 1;
        self.take_slot(job);
    }

    fn attach(&mut self, job: JobRef, due: Due, key: Option<(&str, u16)>) {
        let (state, entry) = (self.state(job), &mut self.table[job]);
        entry.kind = Kind::Job;
        entry.set_due(due);
        self.unplaced.push(job);
        if let Some(schedule) = schedule_of(&entry.id) {
            *self.scheduled.entry(schedule.to_owned()).or_default() += 1;
        }
        if let Some((key, limit)) = key {
            self.keys.insert(&mut self.table, job, key, limit, state == JobState::Pending);
        }
    }

    /// Removes a job from everything but the table and the dependencies.
    fn detach(&mut self, job: JobRef) -> Option<Job> {
        if std::mem::take(&mut self.table[job].kind) != Kind::Job {
            return None;
        }
        self.unplace(job);
        self.free_slot(job);
        self.deadlines.set(job, None);
        self.keys.remove(&mut self.table, job);
        self.open_tenant(job);
        self.tenants.remove(&mut self.table[job]);
        if let Some(schedule) = schedule_of(&self.table[job].id)
            && let Some(count) = self.scheduled.get_mut(schedule)
        {
            *count -= 1;
            (*count == 0).then(|| self.scheduled.remove(schedule));
        }
        let held = self.records.remove(&job)?;
        self.cached.iter_mut().find_map(|cached| cached.remove(&held.age));
        Some(held.job)
    }

    /// Removes a job that is gone, or is `finished`.
    pub fn remove(&mut self, id: &str, finished: Option<&Job>) -> Option<Entry> {
        self.note(id, finished);
        self.table.find(id).map(|job| self.remove_entry(job))
    }

    /// Removes a job without telling its dependents.
    pub fn remove_entry(&mut self, job: JobRef) -> Entry {
        self.detach(job).iter().for_each(|old| self.dependencies.leave(old));
        self.table.remove(job)
    }

    fn note(&mut self, id: &str, job: Option<&Job>) {
        self.unplaced.extend(self.dependencies.note(id, job).iter().filter_map(|id| self.table.find(id)));
    }

    fn take_slot(&mut self, job: JobRef) {
        let Some(held) = self.records.get(&job) else { return };
        let Some(slot) = held.slot().filter(|_| self.running.insert(job)) else { return };
        self.tenants.of_mut(&self.table[job]).into_iter().for_each(|tenant| tenant.running += 1);
        self.pool.change(&slot.worker, |slots| {
            slots.running += 1;
            slots.isolated += usize::from(held.job.record.runs_alone());
        });
    }

    fn free_slot(&mut self, job: JobRef) {
        let Some(held) = self.records.get(&job) else { return };
        let Some(slot) = held.slot().filter(|_| self.running.remove(&job)) else { return };
        self.tenants.of_mut(&self.table[job]).into_iter().for_each(|tenant| tenant.running -= 1);
        self.pool.change(&slot.worker, |slots| {
            slots.running -= 1;
            slots.isolated -= usize::from(held.job.record.runs_alone());
        });
    }

    fn set_action(&mut self, job: JobRef, action: Option<i64>) {
        let Some(held) = self.records.get_mut(&job).filter(|held| held.action != action) else { return };
        std::mem::replace(&mut held.action, action).map(|old| self.actions.remove(&(old, job)));
        self.actions.extend(action.map(|time| (time, job)));
    }

    fn unplace(&mut self, job: JobRef) {
        self.set_action(job, None);
        self.queues.remove(&mut self.table, job);
    }

    /// The time of a job's next action, and whether it waits only for its time and a worker.
    fn place_of(&self, job: JobRef) -> (Option<i64>, bool) {
        let entry = &self.table[job];
        let is_admitted = entry.place != Place::Key;
        let Some(held) = self.records.get(&job) else { return (None, is_admitted) };
        let (Access::From(writable) | Access::SetAsideUntil(writable)) = held.access else {
            return (None, false);
        };
        match self.dependencies.verdict(&entry.id) {
            _ if held.job.record.state != JobState::Pending => {
                (Some(entry.due().elapsed_ns(self.now).max(writable)), false)
            }
            Verdict::Fail | Verdict::Skip => (Some(writable), false),
            Verdict::Run if writable > self.now.elapsed_ns => (Some(writable), false),
            // Nothing is undone while it may still be going on.
            Verdict::Run if held.job.record.undo.is_some() && self.stopping.contains(&held.job.id) => {
                (None, false)
            }
            Verdict::Run => (None, is_admitted),
            Verdict::Wait => (None, false),
        }
    }

    fn place(&mut self, job: JobRef) {
        if self.table.get(job).is_none_or(|entry| entry.kind != Kind::Job) {
            return;
        }
        let (action, is_queued) = self.place_of(job);
        self.set_action(job, action);
        if let Some(Held { job: read, access: Access::From(ns) | Access::SetAsideUntil(ns), .. }) =
            self.records.get(&job)
            && let Some(deadline_ms) = read.start_by_ms()
        {
            self.deadlines.set(job, Some(deadline_ms.max(Due::Elapsed { ns: *ns }.server_ms(self.now))));
        }
        match (is_queued, Queues::contains(&self.table[job])) {
            (true, false) => {
                // The time for which its key or its dependencies have held it back is no wait for a worker.
                let was_blocked = self.table[job].key_limit > 0
                    || self.records.get(&job).is_some_and(|held| !held.is_plain());
                if was_blocked && self.table[job].due().elapsed_ns(self.now) < self.now.elapsed_ns {
                    self.table[job].set_due(Due::Elapsed { ns: self.now.elapsed_ns });
                }
                self.queues.add(&mut self.table, job, self.now);
            }
            (false, true) => self.queues.remove(&mut self.table, job),
            _ => {}
        }
    }

    /// Finds the places of the jobs that have changed, or whose keys or dependencies have, and drops the records beyond the cache.
    pub fn settle(&mut self) {
        self.tenants.settle().into_iter().for_each(|lane| self.queues.lanes.forget(lane));
        let keyed = self.keys.settle(&mut self.table, &mut self.queues);
        keyed.into_iter().chain(std::mem::take(&mut self.unplaced)).for_each(|job| self.place(job));
        for cached in &mut self.cached {
            while let Some((_, job)) = (cached.len() > CACHED_RECORDS).then(|| cached.pop_first()).flatten() {
                let is_spare = |held: &Held| {
                    let is_idle = matches!(held.access, Access::From(_)) && held.action.is_none();
                    is_idle && held.is_plain() && held.job.record.state == JobState::Pending
                };
                self.records.get(&job).is_some_and(is_spare).then(|| self.records.remove(&job));
            }
        }
    }

    /// Adds the next jobs of the queue that `first` leads to those that are `wanted`. It ends early where most have their records.
    pub fn want_leading(&mut self, first: JobRef) {
        let kind = self.table[first].job_kind;
        let has_jobs =
            |other: &KindId| *other != kind && self.queues.first_ready(&self.table, *other).is_some();
        // Kinds share the cache, and a fast one soon evicts the records of a slow one.
        let count = match self.pool.kinds().filter(has_jobs).count() {
            0 => PREFETCHED_RECORDS,
            others => (4 * self.pool.free(kind)).max(16).min(CACHED_RECORDS.div_ceil(2 * (others + 1))),
        };
        let (mut lead, limit) = (0, self.wanted.len() + count);
        for job in self.queues.in_order(&self.table, first, count) {
            lead += if self.records.contains_key(&job) { -1 } else { i32::from(self.wanted.insert(job)) };
            if lead < 0 || self.wanted.len() >= limit.min(CACHED_RECORDS) {
                break;
            }
        }
    }

    /// Adds those among the first `count` ready jobs of a kind that lack their records to the `wanted` ones.
    pub fn want_ready(&mut self, kind: KindId, count: usize) {
        let Some(first) = self.queues.first_ready(&self.table, kind) else { return };
        let jobs = self.queues.in_order(&self.table, first, count).take(count);
        self.wanted.extend(jobs.filter(|job| !self.records.contains_key(job)));
    }

    /// Returns the previous access.
    fn set_access(&mut self, job: JobRef, access: Access) -> Option<Access> {
        let previous = self.records.get(&job).map(|held| held.access).filter(|old| *old != Access::Never)?;
        self.unplace(job);
        let is_set_aside = [previous, access].iter().any(|access| matches!(access, Access::SetAsideUntil(_)));
        is_set_aside.then(|| self.free_slot(job));
        self.records.get_mut(&job)?.access = access;
        is_set_aside.then(|| self.take_slot(job));
        if access != Access::Writing {
            self.unplaced.push(job);
            self.open_tenant(job);
        }
        Some(previous)
    }

    /// Keeps a job out of every other write, until it is replaced, removed, postponed or set aside. Returns its record.
    pub fn begin_write(&mut self, job: JobRef) -> Job {
        let previous = self.set_access(job, Access::Writing);
        assert!(previous.is_some_and(|access| access != Access::Writing), "one write at a time for each job");
        self.records[&job].job.clone()
    }

    pub fn is_writable(&self, job: JobRef) -> bool {
        self.records
            .get(&job)
            .is_some_and(|held| matches!(held.access, Access::From(ns) if ns <= self.now.elapsed_ns))
    }

    /// Whether nothing but a worker keeps a job from running.
    pub fn may_run(&self, job: JobRef) -> bool {
        self.place_of(job) == (None, true)
            && self.table[job].due().elapsed_ns(self.now) <= self.now.elapsed_ns
    }

    pub fn postpone(&mut self, id: &str, until_ns: i64) {
        self.table.find(id).map(|job| self.set_access(job, Access::From(until_ns)));
    }

    /// Returns whether the job was not set aside already.
    pub fn set_aside(&mut self, id: &str, until_ns: i64) -> bool {
        let previous =
            self.table.find(id).and_then(|job| self.set_access(job, Access::SetAsideUntil(until_ns)));
        !matches!(previous, Some(Access::SetAsideUntil(_)))
    }

    /// Stands in for the record of a job that has become unusable, so that the job can be set aside.
    pub fn hold_unusable(&mut self, job: JobRef, mut node: Job) {
        if !self.records.contains_key(&job) {
            // No version of the record is known, so the next usable one replaces this, and no write succeeds.
            (node.record, node.stat.version, self.table[job].mzxid) = (Default::default(), i32::MIN, 0);
            self.hold(job, node);
        }
    }

    pub fn replace_stopping(&mut self, old: &BTreeMap<String, Stopping>, new: &BTreeMap<String, Stopping>) {
        self.keys.replace_stopping(old, new);
        let lanes = self.tenants.replace_stopping(new.values().filter_map(|attempt| attempt.tenant.as_ref()));
        lanes.into_iter().for_each(|lane| self.open_lane(lane));
        let cancelled =
            new.iter().filter(|(_, attempt)| !attempt.overdue).map(|(node, _)| without_nonce(node).into());
        let before = std::mem::replace(&mut self.stopping, cancelled.collect());
        self.unplaced
            .extend(before.symmetric_difference(&self.stopping).filter_map(|id| self.table.find(id)));
    }

    pub fn rate_of(&self, job: &Job) -> Option<Rate> {
        self.tenants.settings().rate_of(job.record.rules())
    }

    /// The time until which its tenant, or the rate limit of its key, holds back a job. The rates need its record.
    pub fn lane_closed_until_ns(&mut self, job: JobRef) -> Option<i64> {
        if self.tenants.of(&self.table[job]).is_some_and(Tenant::is_full) {
            return Some(i64::MAX);
        }
        let rate = self.rate_of(&self.records.get(&job)?.job)?;
        let ms = self.key_rates.closed_until_ms(rate, self.now.server_ms)?;
        Some(Due::Server { ms }.elapsed_ns(self.now))
    }

    /// Lets the next job of a rate's window be tried again, whatever the window last said.
    pub fn open_window(&mut self, name: &str) {
        let lane = match name.strip_prefix(TENANT_WINDOW) {
            Some(tenant) => self.tenants.lane_of(tenant),
            None => self.keys.find(name),
        };
        lane.into_iter().for_each(|lane| self.open_lane(lane));
    }

    pub fn open_lane(&mut self, lane: u32) {
        self.queues.lanes.open(&mut self.table, lane, self.now.elapsed_ns);
    }

    /// The job may have left room in its tenant.
    fn open_tenant(&mut self, job: JobRef) {
        if self.tenants.of(&self.table[job]).is_some_and(|tenant| !tenant.is_full()) {
            self.open_lane(self.table[job].tenant);
        }
    }

    pub fn weight(&self, job: JobRef) -> u32 {
        self.tenants.of(&self.table[job]).map_or(1, Tenant::weight)
    }

    /// Counts a turn for the job's lane.
    pub fn serve(&mut self, job: JobRef) -> Service {
        let weight = self.weight(job);
        self.queues.lanes.serve(&mut self.table, job, weight)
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
        let is_unknown = |id: &String| !self.table.entry(id).is_some_and(Entry::is_verified);
        self.dependencies.take_unread().filter(is_unknown).take(limit).collect()
    }

    pub fn read_dependencies_again(&mut self) {
        self.dependencies.read_all_again();
    }

    /// Takes the record of a job that was read as a dependency.
    pub fn note_dependency(&mut self, id: &str, job: Option<&Job>) {
        if !self.table.entry(id).is_some_and(Entry::is_verified) {
            self.note(id, job);
        }
    }

    /// Whether an unfinished job depends on this one, or is its parent.
    pub fn is_needed(&self, id: &str, czxid: i64) -> bool {
        let parent = parent_of(id).and_then(|parent| self.table.entry(parent));
        parent.is_some_and(|parent| parent.czxid < czxid) || self.dependencies.is_needed(id, czxid)
    }

    /// The bytes of each finished job that an unfinished one needs.
    pub fn needed_bytes(&self) -> impl Iterator<Item = u64> {
        self.dependencies.needed_bytes()
    }

    pub fn has_jobs_of(&self, schedule: &str) -> bool {
        self.scheduled.contains_key(schedule)
    }

    pub fn running(&self) -> impl Iterator<Item = (&Assignment, JobRef)> {
        let jobs = self.running.iter().inspect(|_| work::visit());
        jobs.filter_map(|job| Some((self.records[job].slot()?, *job)))
    }

    pub fn running_count(&self) -> usize {
        self.running.len()
    }

    /// The time of the next timer, action or deadline, or at which a lane opens.
    pub fn next_due_ns(&self) -> Option<i64> {
        let timer = self.queues.next_timer(&self.table, self.now);
        let deadline = self
            .deadlines
            .next()
            .map(|(ms, _)| Due::Server { ms: ms.saturating_add(1) }.elapsed_ns(self.now));
        let times = timer.iter().chain(self.actions.first()).map(|(ns, _)| *ns);
        times.chain(deadline).chain(self.queues.lanes.next_opening_ns()).min()
    }

    /// [Begins a write](Index::begin_write) of up to `limit` jobs whose actions are due.
    pub fn take_actions(&mut self, limit: usize) -> Vec<(Job, Action)> {
        let (mut jobs, now_ns) = (Vec::new(), self.now.elapsed_ns);
        while let Some(&(_, job)) = self.actions.first().filter(|(ns, _)| *ns <= now_ns && jobs.len() < limit)
        {
            let read = &self.records[&job].job;
            let action = match read.record.running() {
                Some(assignment) => Some(Action::Overdue(assignment.worker.clone())),
                None => self
                    .dependencies
                    .ending(read)
                    .map(|(next, dependency)| Action::Doomed { next: Box::new(next), dependency }),
            };
            match action {
                Some(action) => jobs.push((self.begin_write(job), action)),
                None => self.place(job),
            }
        }
        jobs
    }

    /// [Begins a write](Index::begin_write) of up to `limit` jobs in memory that await a retry, and still describe their last attempt.
    pub fn take_retries(&mut self, limit: usize) -> Vec<Job> {
        let jobs = self.records.iter().filter(|(job, Held { job: read, .. })| {
            read.record.state == JobState::Pending
                && read.record.assignment.is_some()
                && self.is_writable(**job)
        });
        let jobs: Vec<_> = jobs.map(|(job, _)| *job).take(limit).collect();
        jobs.into_iter().map(|job| self.begin_write(job)).collect()
    }

    /// Panics unless every structure is what the jobs make it. Call it after [`settle`](Index::settle).
    pub fn check_invariants(&self) {
        self.keys.check_invariants(&self.table, |job| self.state(job) == JobState::Pending);
        self.queues.check_invariants(&self.table);
        self.tenants
            .check_invariants(self.table.iter().map(|(job, entry)| (entry, self.running.contains(&job))));
        let verified = self.records.iter().filter(|(job, _)| self.table[**job].is_verified());
        self.dependencies.check_invariants(verified.map(|(_, held)| &held.job));
        let (mut actions, mut scheduled) = (BTreeSet::new(), HashMap::new());
        for (job, entry) in self.table.iter().filter(|(_, entry)| entry.kind == Kind::Job) {
            let action = self.records.get(&job).and_then(|held| held.action);
            if action.is_none_or(|ns| ns > self.now.elapsed_ns) {
                assert_eq!((action, Queues::contains(entry)), self.place_of(job), "the place of {entry:?}");
            }
            actions.extend(action.map(|ns| (ns, job)));
            let schedule = schedule_of(&entry.id);
            schedule.into_iter().for_each(|name| *scheduled.entry(name.to_owned()).or_default() += 1);
        }
        assert_eq!((&self.actions, &self.scheduled), (&actions, &scheduled));
        let mut loads = BTreeMap::<&str, usize>::new();
        assert_eq!(self.running().count(), self.running.len(), "a job with a slot is running");
        for (slot, _) in self.running() {
            *loads.entry(&slot.worker).or_default() += 1;
        }
        let workers = self.pool.offers().map(|(worker, _)| &**worker).chain(loads.keys().copied());
        for worker in workers {
            assert_eq!(self.pool.slots(worker).running, loads.get(worker).copied().unwrap_or(0));
        }
    }
}
