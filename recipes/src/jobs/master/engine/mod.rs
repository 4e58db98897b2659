//! The master's decisions, as a step function without I/O, clock or randomness.
//!
//! The master works in cycles. A cycle first reads until nothing is stale, and then decides all its writes from that view.
//! There is one way to learn of a change: a watch, a timer or a failed write marks a [`Source`] or a job as stale. Watches
//! are heard only between cycles, so a busy queue cannot keep a cycle from ending.
//!
//! Work that concerns all jobs is spread over several cycles.
//!
//! The engine holds a table entry of 80 bytes for each unfinished job, and reads a record again when its turn is
//! near. Ready jobs share one line; one that refuses every free worker is parked with those that refuse the same
//! ones. The ready jobs of a tenant, and of a key that takes turns or is at its rate limit, have a heap of their own, a
//! *lane*. A new master fills the table from the catalog's hints, and verifies it in the background. `engine/tests`
//! drives the engine without a server, and counts its visits to jobs and workers.
//!
//! Of finished jobs, the engine holds a summary of each page of the *catalog*. It deletes an inbox entry only after
//! the catalog has that change, so every job is named by the inbox, a page of unfinished jobs, or a page of finished
//! ones. Reading them in that order misses none. A page is committed with the entries that it replaces, so a full
//! server usually accepts it. The catalog is rebuilt if its `Stamp` has changed:
//! after an import, and in a copy. Every 5 s, the engine compares the number of nodes in `tasks` with
//! the number that it knows, and lists them only if those differ or the queue is small. A key's rate window is
//! written in the transaction that assigns its jobs.

mod activity;
mod assign;
mod audit;
mod clock;
mod deadlines;
mod dependencies;
mod finished;
mod flush;
mod heap;
mod inbox;
mod index;
mod jobs;
mod key_rates;
mod keys;
mod kinds;
mod lanes;
mod line;
mod loading;
mod matching;
pub mod messages;
mod placement;
mod pool;
mod prefetch;
mod queues;
mod retention;
mod schedules;
mod space;
mod stale;
mod table;
mod tally;
mod tenants;
#[cfg(test)]
mod tests;
mod timekeeping;
mod unfinished;
mod work;
mod workers;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use tokio::time::Instant;

use self::activity::Activity;
use self::audit::Audit;
use self::clock::ServerClock;
use self::finished::Finished;
use self::flush::Pages;
use self::inbox::Inbox;
use self::index::Index;
use self::messages::{Input, Read, Source, Step, Write, Writes};
use self::prefetch::Leads;
use self::retention::Retention;
use self::schedules::ActiveSchedule;
use self::space::Space;
use self::stale::StaleJobs;
use self::table::{Kind, Sweep};
use self::tally::Tally;
use self::unfinished::Unfinished;
use self::workers::Workers;
use crate::jobs::QueueSettings;
use crate::jobs::format::activity::StoredActivity;
use crate::jobs::format::master_state::{Backlog, KindCounts, MasterState, Stamp};
use crate::jobs::format::names::Name;
use crate::jobs::format::rate::RateLog;
use crate::jobs::format::version::FORMAT;

/// Interval of the check for changes that fire no watch, and the longest that the catalog lags behind.
pub const AUDIT_INTERVAL: Duration = Duration::from_secs(5);
/// Interval of the retention, and of writes while the server is out of space.
const TICK: Duration = Duration::from_secs(1);
/// Interval of a warning whose cause lasts.
const WARNING_INTERVAL: Duration = Duration::from_secs(3600);
/// Jobs per read. The limit only bounds the memory of their records.
const JOBS_PER_READ: usize = 2000;
/// Up to this many jobs, a debug build checks all invariants after every cycle. Otherwise it does so at each audit.
const ALWAYS_CHECKED_JOBS: usize = 100;

/// How a term begins.
pub struct Election {
    /// The queue's path, for logs.
    pub queue: String,
    pub stamp: Stamp,
    /// The `czxid` and `ctime` of the master's node.
    pub zxid: i64,
    pub time_ms: i64,
    /// What the previous master has left, with the `mtime` of its node.
    pub previous: Option<(MasterState, i64)>,
    pub activity: Option<StoredActivity>,
    /// This host's time, which only helps to tell an outage from a step of the server's clock.
    pub host_ms: i64,
}

pub struct Engine {
    queue: String,
    stamp: Stamp,
    elected_zxid: i64,
    /// Start of the term by the server's clock. Gives the age of older records without using this host's clock.
    elected_ms: i64,
    started: Instant,
    /// The time of the current step.
    now: Instant,
    clock: ServerClock,

    is_reading: bool,
    stale: BTreeSet<Source>,
    stale_jobs: StaleJobs,
    /// The jobs to read beside the assignments of this cycle.
    reads_ahead: Vec<Name>,
    /// Sources without a watch, which each audit reads.
    unwatched: BTreeSet<Source>,

    settings: QueueSettings,
    settings_version: Option<i32>,
    is_held: bool,
    inbox: Inbox,
    workers: Workers,
    leads: Leads,
    schedules: BTreeMap<String, ActiveSchedule>,
    index: Index,
    /// Nodes in `tasks` that are not jobs.
    foreign: BTreeSet<Name>,
    unfinished: Unfinished,
    finished: Finished,
    /// The numbers of the catalog's pages that are yet to be loaded.
    unread_pages: VecDeque<u64>,
    /// Reads the jobs that are known only by their hints, or all jobs.
    verification: Sweep,
    verifies_all: bool,
    /// This cycle has yet to continue the verification.
    must_verify: bool,
    has_read_workers: bool,
    retention: Retention,
    space: Space,
    tally: Option<Tally>,
    /// The figures in the stored state.
    backlog: Option<Backlog>,
    kind_counts: Option<KindCounts>,
    has_foreign_nodes: bool,
    longest_wait_ms: u64,
    finished_jobs: Option<u64>,
    rate_log: RateLog,
    audit: Audit,
    activity: Activity,

    next_audit: Instant,
    next_refresh: Instant,
    next_rate_warning: Instant,
    next_kind_warning: Instant,
    pages: Pages,
    must_resign: bool,
    must_save_state: bool,
}

impl Engine {
    pub fn new(election: Election, now: Instant) -> Self {
        let Election { queue, stamp, zxid, time_ms, .. } = &election;
        let catalog = election.previous.as_ref().and_then(|(state, _)| state.catalog);
        let mut engine = Engine {
            queue: queue.clone(),
            stamp: *stamp,
            elected_zxid: *zxid,
            elected_ms: *time_ms,
            started: now,
            now,
            clock: ServerClock::new(*time_ms, now),
            is_reading: false,
            stale: BTreeSet::from([Source::Catalog, Source::Settings, Source::Schedules]),
            stale_jobs: StaleJobs::default(),
            reads_ahead: Vec::new(),
            unwatched: BTreeSet::new(),
            settings: QueueSettings::default(),
            settings_version: None,
            is_held: false,
            inbox: Inbox::default(),
            workers: Workers::default(),
            leads: Leads::default(),
            schedules: BTreeMap::new(),
            index: Index::default(),
            foreign: BTreeSet::new(),
            unfinished: Unfinished::default(),
            finished: Finished::default(),
            unread_pages: VecDeque::new(),
            verification: Sweep::default(),
            verifies_all: false,
            must_verify: false,
            has_read_workers: false,
            retention: Retention::new(now),
            space: Space::default(),
            tally: None,
            backlog: None,
            kind_counts: None,
            has_foreign_nodes: election.previous.as_ref().is_some_and(|(state, _)| state.has_foreign_nodes),
            longest_wait_ms: 0,
            finished_jobs: election.previous.as_ref().and_then(|(state, _)| state.finished_jobs),
            rate_log: RateLog::default(),
            audit: Audit::new(catalog == Some(*stamp), now),
            activity: Activity::new(election.activity.clone(), stamp.queue),
            next_audit: now,
            next_rate_warning: now,
            next_kind_warning: now,
            next_refresh: now + AUDIT_INTERVAL,
            pages: Pages::Known,
            must_resign: false,
            must_save_state: true,
        };
        // The first cycle lists the inbox before it writes.
        engine.index.advance_horizon(*zxid);
        engine.inherit_time(election);
        engine
    }

    /// The step with which a term begins. It states the master's format before anything can take long.
    pub fn first_step(&mut self) -> Step {
        Step::Write(Writes {
            state: self.take_state(),
            settings_version: None,
            writes: Vec::new(),
            reads: Vec::new(),
        })
    }

    /// Takes the results of the previous step, and decides the next.
    pub fn step(&mut self, now: Instant, mut inputs: Vec<Input>) -> Step {
        assert!(now >= self.now, "time runs forward");
        self.now = now;
        self.index.now = self.clocks();
        // The result of a flush comes first, while the catalog is still as it was written.
        inputs.sort_by_key(|input| !matches!(input, Input::Flushed(_)));
        inputs.into_iter().for_each(|input| self.apply(input));
        self.index.settle();
        if !std::mem::replace(&mut self.is_reading, true) {
            self.must_verify = true;
            if self.next_audit <= now {
                self.begin_audit();
            }
        }
        let reads = self.reads();
        if self.must_resign {
            return Step::Resign(self.state());
        } else if !reads.is_empty() {
            return Step::Read(reads);
        }
        self.is_reading = false;
        let is_audit = self.end_audit();
        let writes = self.writes(is_audit);
        if cfg!(debug_assertions) && (is_audit || self.index.table.len() <= ALWAYS_CHECKED_JOBS) {
            work::uncounted(|| self.check_invariants());
        }
        match (self.take_state(), writes) {
            (None, writes) if writes.is_empty() => Step::Wait(self.next_wake()),
            (state, writes) => {
                let reads = std::mem::take(&mut self.reads_ahead);
                Step::Write(Writes { state, settings_version: self.settings_version, writes, reads })
            }
        }
    }

    fn apply(&mut self, input: Input) {
        match input {
            Input::Changed(source) => self.mark(source),
            Input::Announced(entries) => self.on_announced(entries),
            Input::Catalog { unfinished, hints, finished, nodes } => {
                self.audit.stray_nodes = nodes.saturating_sub(unfinished.len() + finished.len());
                (self.unfinished, self.finished) =
                    (Unfinished::new(&unfinished, hints), Finished::new(finished));
                self.unread_pages = unfinished.into();
            }
            Input::Unfinished(pages) => self.on_pages(pages),
            Input::Settings(read) => {
                self.settings = read.settings.unwrap_or(self.settings);
                let changed = read.tenants.map(|tenants| self.index.tenants.replace_settings(tenants));
                changed.into_iter().flatten().for_each(|lane| self.index.open_lane(lane));
                self.index.pool.ignore_isolation(self.settings.isolation_disabled);
                if std::mem::replace(&mut self.index.queues.lanes.is_fair, self.settings.fair)
                    != self.settings.fair
                {
                    // That moves the ready jobs into their lanes, or out of them.
                    self.verify_all();
                }
                (self.settings_version, self.is_held) = (read.version, read.is_held);
                // A candidate of a later release may be waiting.
                self.must_resign |= read.is_too_new;
                self.note_watch(Source::Settings, read.version.is_some());
                // A bulk action may have ended since the inbox was read.
                self.mark(Source::Inbox);
            }
            Input::Schedules(read) => self.on_schedules(read),
            Input::Workers(read) => self.on_workers(read),
            Input::Inbox { entries, stat, census } => {
                self.on_inbox(entries, stat);
                census.iter().for_each(|census| self.activity.count_cancellations(census.cancellations));
                self.audit.census = census.or(self.audit.census);
            }
            Input::Jobs { jobs, has_plain_tasks } => {
                jobs.into_iter().for_each(|(id, job)| self.on_job(&id, job, has_plain_tasks));
            }
            Input::Notices(entries) => self.on_notices(entries),
            Input::Dependencies(jobs) => {
                jobs.iter().for_each(|(id, job)| self.index.note_dependency(id, job.as_ref()));
            }
            Input::Pages(pages) => {
                pages.into_iter().for_each(|(key, entries)| self.finished.load(&key, entries))
            }
            Input::Expiring(jobs) => self.on_expiring(jobs),
            Input::Tasks(ids) => self.on_tasks(ids),
            Input::KeyWindows(windows) => self.index.key_rates.on_read(windows),
            Input::StateWritten(time_ms) => {
                time_ms.into_iter().for_each(|time_ms| self.observe_clock(time_ms))
            }
            Input::ActivityRefused => self.activity.on_refused(),
            Input::Flushed(result) => self.on_flush(result),
            Input::Assigned(outcomes) => self.on_assigned(outcomes),
            Input::JobChanged(id, outcome) => self.on_job_changed(id, outcome),
            Input::Progressed(id, time) => self.index.postpone(&id, self.elapsed_ns(time)),
            Input::Expired(outcomes) => self.on_expired(outcomes),
            Input::WorkerRemoved(worker, outcome) => self.workers.on_removed(worker, outcome),
            Input::ReserveRestored { lacks_room } => self.space.on_reserve_restored(lacks_room),
            Input::ScheduleAdvanced(name, result) => self.on_schedule_advanced(&name, result),
        }
    }

    fn mark(&mut self, source: Source) {
        self.stale.insert(source);
    }

    fn note_watch(&mut self, source: Source, is_watched: bool) {
        let _ = if is_watched { self.unwatched.remove(&source) } else { self.unwatched.insert(source) };
    }

    /// The reads of the first stage that has any. Each stage relies on those before it being current.
    fn reads(&mut self) -> Vec<Read> {
        loop {
            let reads = self.stale_reads();
            if !reads.is_empty() {
                return reads;
            }
            if std::mem::take(&mut self.must_verify) {
                self.continue_verification();
                continue;
            }
            let read = self.finished.apply_changes().or_else(|| self.audit_read());
            // The audit may have found jobs to read.
            if read.is_some() || self.stale_jobs.is_empty() || self.must_resign {
                let read = read.or_else(|| self.retention_read());
                if read.is_some() || self.stale.is_empty() || self.must_resign {
                    return read.into_iter().collect();
                }
            }
        }
    }

    fn stale_reads(&mut self) -> Vec<Read> {
        // A job's own read comes after the read of it as a dependency, and so prevails.
        let dependencies = self.index.take_unread_dependencies(JOBS_PER_READ);
        let mut reads =
            Vec::from_iter((!dependencies.is_empty()).then_some(Read::Dependencies(dependencies)));
        reads.extend(self.index.key_rates.take_read());
        // The catalog is loaded before any other source names jobs, which then replace its outdated names.
        let is_loading = self.stale.contains(&Source::Catalog) || !self.unread_pages.is_empty();
        if self.stale_jobs.is_empty() {
            reads.extend(self.pages_read());
        }
        let notices = (!is_loading).then(|| self.notices_read()).flatten();
        if !self.stale_jobs.is_empty() {
            reads.push(Read::Jobs(self.stale_jobs.take()));
        }
        // A job that was read prevails over what an entry says of it.
        reads.extend(notices);
        // These sources make the inbox stale again.
        let must_wait = self.stale.first().is_some_and(|source| *source < Source::Inbox);
        for source in std::mem::take(&mut self.stale) {
            match source {
                Source::Catalog => reads.push(Read::Catalog),
                Source::Settings => reads.push(Read::Settings),
                Source::Schedules => reads.push(Read::Schedules),
                Source::Workers | Source::Inbox if is_loading => self.mark(source),
                Source::Workers => reads.push(Read::Workers),
                Source::Inbox if must_wait => self.mark(source),
                Source::Inbox => {
                    self.inbox.begin_listing();
                    reads.push(Read::Inbox { with_census: self.audit.take_census_request() });
                }
            }
        }
        reads
    }

    fn writes(&mut self, is_audit: bool) -> Vec<Write> {
        assert!(self.stale.is_empty() && self.stale_jobs.is_empty(), "writes are decided on a current view");
        let mut writes = Vec::new();
        self.continue_tally(&mut writes);
        let expiring = self.retention.take_expiring();
        self.workers.end_suspensions(&mut self.index.pool, self.now);
        self.manage_reserve(&mut writes);
        self.apply_reports(&mut writes);
        self.revoke_orphans(&mut writes);
        self.remove_dead_workers(&mut writes);
        if !self.is_held {
            self.submit_occurrences(&mut writes);
            self.change_due_jobs(&mut writes);
            self.assign_jobs(&mut writes);
            self.fail_late_jobs(&mut writes);
            writes.extend(self.index.key_rates.take_deletions(self.now_ms()));
            self.expire(expiring, &mut writes);
        }
        self.index.settle();
        // It is sent last, so that it delays no assignment.
        let (changes, may_grow) = (self.flush(is_audit, !writes.is_empty()), !self.space.lacks_reserve());
        let activity = (is_audit || changes.is_some()).then(|| self.activity.take_change()).flatten();
        writes.extend(match changes {
            Some(changes) => Some(Write::Flush { changes, may_grow, activity }),
            None => activity.map(Write::Activity),
        });
        if self.index.awaits_inbox() {
            self.mark(Source::Inbox);
        }
        let has_foreign_nodes = !self.foreign.is_empty();
        self.must_save_state |=
            std::mem::replace(&mut self.has_foreign_nodes, has_foreign_nodes) != has_foreign_nodes;
        // Submitters subtract it from the number of all jobs.
        let finished_jobs = self.settings.max_unfinished.map(|_| self.finished.totals().0);
        self.must_save_state |= std::mem::replace(&mut self.finished_jobs, finished_jobs) != finished_jobs;
        writes
    }

    fn take_state(&mut self) -> Option<MasterState> {
        std::mem::take(&mut self.must_save_state).then(|| self.state())
    }

    fn state(&self) -> MasterState {
        MasterState {
            rate_log: self.rate_log.clone(),
            format: FORMAT,
            time_ms: Some(self.now_ms()),
            jumped_ms: self.clock.jumped_ms,
            catalog: self.audit.is_catalog_complete().then_some(self.stamp),
            out_of_space: self.space.refused_at.is_some(),
            refuses_jobs: self.space.refuses_jobs,
            backlog: self.backlog,
            has_foreign_nodes: self.has_foreign_nodes,
            longest_wait_ms: self.longest_wait_ms,
            finished_jobs: self.finished_jobs,
        }
    }

    fn next_wake(&self) -> Instant {
        if !self.stale.is_empty()
            || !self.stale_jobs.is_empty()
            || !self.verification.is_done()
            || self.tally.is_some()
        {
            return self.now;
        }
        let jobs = match self.stalled_until() {
            Some(time) => [Some(time), None, None],
            None => {
                let due = self.index.next_due_ns().map(|ns| self.instant(ns));
                [due, self.workers.next_resumption(), self.next_rate_slot()]
            }
        };
        let window = self.index.key_rates.next_deletion_ms().map(|ms| self.clock.instant(ms));
        let work = jobs.into_iter().chain([window, self.next_occurrence(), Some(self.retention.next)]);
        work.flatten().filter(|_| !self.is_held).fold(self.next_audit, Instant::min)
    }

    fn check_invariants(&self) {
        self.index.check_invariants();
        self.finished.check_invariants();
        self.unfinished.check_invariants(&self.index.table);
        let others = self.index.table.iter().filter(|(_, entry)| entry.kind != Kind::Job);
        let others: BTreeSet<_> = others.map(|(_, entry)| Name::new(&entry.id)).collect();
        assert_eq!(others, self.foreign, "a node is either a job or foreign");
    }
}
