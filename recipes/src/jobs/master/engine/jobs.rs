//! Keeps the index and the catalog in step with the records, and changes the jobs that nobody else will.

use std::time::Duration;

use super::index::Action;
use super::messages::{Outcome, Source, WorkersRead, Write};
use super::table::{JobRef, Kind};
use super::{AUDIT_INTERVAL, Engine, TICK};
use crate::jobs::format::catalog::{Entry, EntryKey};
use crate::jobs::format::names::{Name, parent_of};
use crate::jobs::format::options::to_millis;
use crate::jobs::format::record::{Job, JobKind, Revocation};
use crate::jobs::format::version;
use crate::jobs::store::BATCH;
use crate::jobs::{AttemptOutcome, JobState};

/// Delay before a job is changed again after the server refused that.
const REFUSAL_DELAY: Duration = Duration::from_secs(60);
/// Changes per tick while the server is out of space.
const STALLED_CHANGES: usize = 20;

impl Engine {
    /// Takes the current record of a job, or `None` if it does not exist.
    pub(super) fn on_job(&mut self, id: &str, read: Option<Job>, has_plain_tasks: bool) {
        let job = read.as_ref();
        self.inbox.note_write(job.map_or(0, |job| job.stat.mzxid));
        for entry in self.audit.disprove(id, job) {
            self.finished.remove(entry);
        }
        let entry = self.index.table.find(id);
        entry.zip(job).into_iter().for_each(|(entry, job)| self.index.confirm_hint(entry, job));
        let known = entry.map(|entry| &self.index.table[entry]).filter(|known| known.is_verified());
        let is_current = job.is_some_and(|job| known.is_some_and(|known| known.mzxid == job.stat.mzxid));
        let is_replaced = job.is_some_and(|job| known.is_some_and(|known| known.czxid != job.stat.czxid));
        // A job that is gone may have been cancelled first.
        let may_be_stopping =
            is_replaced || job.is_none_or(|job| job.record.last_setback() == Some(AttemptOutcome::Cancelled));
        let is_known = known.is_some();
        if self.workers.is_stopping(id) || (!is_current && may_be_stopping) {
            self.mark(Source::Workers);
        }
        let Some(job) = read else {
            self.audit.note_deletion();
            return self.forget(id, None);
        };
        if job.kind == JobKind::Foreign {
            return self.on_foreign(job, has_plain_tasks);
        }
        if !is_current && (is_known || !(job.record.state.is_finished() || self.is_inherited(&job))) {
            self.workers.note_report(&job, &mut self.index.pool, self.now);
        }
        if job.record.state.is_finished() {
            if let Some(grant) =
                job.record.assignment.as_ref().filter(|_| is_known && job.record.state == JobState::Succeeded)
            {
                self.leads.note_success(&grant.worker, self.now);
            }
            self.finished.insert(EntryKey::of(&job), Entry::of(&job, self.finished_ms(&job)));
            return self.forget(id, Some(&job));
        }
        match entry.filter(|_| is_current) {
            Some(entry) => {
                let due = self.due(&job);
                self.index.refresh(entry, job, due);
            }
            None => self.track(job),
        }
    }

    pub(super) fn on_workers(&mut self, read: WorkersRead) {
        // No hint says that a job is running.
        if !std::mem::replace(&mut self.has_read_workers, true) {
            let ids = read.directories().flat_map(|(_, directory)| &directory.jobs);
            self.stale_jobs.extend(ids.filter(|id| self.index.get(id).is_none()).cloned());
        }
        // A grant that is gone may have left a report. The entries can lead to further reads of the workers, so only the first counts.
        if !self.workers.has_assignments() && self.index.running_count() > 0 {
            self.mark(Source::Inbox);
        }
        self.space.on_reserve_read(read.is_reserve_released, read.refused_submissions);
        self.workers.update(&self.queue, read, &mut self.index);
    }

    /// The entry of a node, which replaces that of an earlier node with its name.
    fn entry_for(&mut self, node: &Job) -> JobRef {
        match self.index.table.find(&node.id) {
            Some(entry) if self.index.table[entry].czxid == node.stat.czxid => return entry,
            Some(entry) => self.unfinished.remove(&self.index.remove_entry(entry)),
            None => {}
        }
        let entry = self.index.table.add(&node.id, node.stat.czxid);
        self.unfinished.insert(entry);
        entry
    }

    fn on_foreign(&mut self, node: Job, has_plain_tasks: bool) {
        // A job that has become unusable keeps its place in its key. An unreadable node has no `czxid`.
        let known = self.index.table.find(&node.id).filter(|known| {
            let known = &self.index.table[*known];
            known.kind == Kind::Job && [0, known.czxid].contains(&node.stat.czxid)
        });
        let is_news = if let Some(known) = known {
            self.index.hold_unusable(known, node.clone());
            self.index.set_aside(&node.id, self.elapsed_ns(REFUSAL_DELAY))
        } else {
            let entry = self.entry_for(&node);
            self.index.table[entry].kind = Kind::Foreign;
            self.index.note_dependency(&node.id, None);
            self.foreign.insert(node.id.clone()) && !(has_plain_tasks && node.is_adoptable())
        };
        if is_news {
            let (queue, error) = (&self.queue, &node.record.error);
            tracing::warn!(queue, node = &*node.id, error, "skipping a node that is not a job");
        }
    }

    pub(super) fn track(&mut self, job: Job) {
        if let Err(error) = version::require(job.record.format()) {
            tracing::warn!(queue = self.queue, job = &*job.id, error, "leaving a job to a later master");
        }
        self.foreign.remove(&job.id);
        let (entry, due) = (self.entry_for(&job), self.due(&job));
        self.index.insert(entry, job, due);
    }

    /// Drops a job that is gone, or is `finished`.
    fn forget(&mut self, id: &str, finished: Option<&Job>) {
        self.foreign.remove(id);
        // Its parent may be waiting for that.
        self.stale_jobs.extend(parent_of(id).filter(|parent| self.index.table.find(parent).is_some()));
        self.index.remove(id, finished).iter().for_each(|entry| self.unfinished.remove(entry));
    }

    /// Requeues the running jobs whose assignments were missing when the workers were read.
    pub(super) fn revoke_orphans(&mut self, writes: &mut Vec<Write>) {
        let Some(assignments) = self.workers.take_assignments() else { return };
        if std::mem::take(&mut self.workers.has_newer_assignments) {
            self.mark(Source::Workers);
        }
        let orphans = (self.index.running())
            .filter(|(assignment, job)| !assignments.contains(*assignment) && self.index.is_writable(*job))
            .filter(|(_, job)| !self.inbox.has_report(&self.index.table[*job].id));
        let orphans =
            orphans.map(|(assignment, job)| (job, self.workers.condition(&assignment.worker).stopped));
        for (job, is_stopped) in orphans.collect::<Vec<_>>() {
            let cause = if is_stopped { Revocation::Stopped } else { Revocation::Orphaned };
            writes.push(Write::Revoke {
                job: Box::new(self.index.begin_write(job)),
                cause,
                idle_since_ms: i64::MAX,
            });
        }
    }

    /// Deletes the directories of dead workers, once no assignment in them decides what becomes of its job.
    pub(super) fn remove_dead_workers(&mut self, writes: &mut Vec<Write>) {
        let mut dead = self.workers.take_dead();
        dead.retain(|worker| self.index.pool.slots(worker).running == 0);
        writes.extend(dead.into_iter().map(Write::RemoveWorker));
    }

    /// How many jobs this cycle may change for one reason.
    pub(super) fn change_limit(&self) -> usize {
        match self.space.refused_at {
            _ if self.stalled_until().is_some() => 0,
            Some(_) => STALLED_CHANGES,
            None => BATCH,
        }
    }

    pub(super) fn change_due_jobs(&mut self, writes: &mut Vec<Write>) {
        let change = |job: Job, next, dependency| Write::Change {
            job: Box::new(job),
            next: Box::new(next),
            dependency,
        };
        for (job, action) in self.index.take_actions(self.change_limit()) {
            match action {
                Action::Doomed { next, dependency } => writes.push(change(job, *next, dependency)),
                // The attempt may have finished in time.
                Action::Overdue(worker)
                    if self.workers.condition(&worker).out_of_space || self.inbox.has_report(&job.id) =>
                {
                    self.index.postpone(&job.id, self.elapsed_ns(2 * AUDIT_INTERVAL));
                }
                Action::Overdue(_) => {
                    let idle_since_ms = self.now_ms().saturating_sub_unsigned(to_millis(self.wait_of(&job)));
                    writes.push(Write::Revoke {
                        job: Box::new(job),
                        cause: Revocation::Overdue,
                        idle_since_ms,
                    })
                }
            }
        }
    }

    /// Reads the job again. If its record turns out unchanged, it waits before the next try.
    pub(super) fn on_job_changed(&mut self, id: Name, outcome: Outcome) {
        // The write may have left a stopping attempt. After a conflict, it may have been an assignment that is now cancelled.
        if outcome == Outcome::Conflict
            || self.index.get(&id).is_some_and(|job| job.record.running().is_some())
        {
            self.mark(Source::Workers);
        }
        match outcome {
            Outcome::Refused => drop(self.index.set_aside(&id, self.elapsed_ns(REFUSAL_DELAY))),
            _ => self.index.postpone(&id, self.elapsed_ns(TICK)),
        }
        if matches!(outcome, Outcome::Applied | Outcome::OutOfSpace) {
            self.note_space(outcome == Outcome::Applied);
        }
        self.stale_jobs.insert(id);
    }
}
