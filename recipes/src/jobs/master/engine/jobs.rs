//! Keeps the index and the catalog in step with the records, and changes the jobs that nobody else will.

use std::time::Duration;

use super::index::Due;
use super::messages::{Gauges, Loaded, Outcome, Revocation, Source, Write};
use super::{AUDIT_INTERVAL, Engine, TICK, clock};
use crate::jobs::format::catalog::{Entry, EntryKey};
use crate::jobs::format::record::{Job, JobKind};
use crate::jobs::format::version::{self, FORMAT_WITH_RULES};
use crate::jobs::store::BATCH;
use crate::jobs::{AttemptOutcome, JobState};

/// Delay before a job is changed again after the server refused that.
const REFUSAL_DELAY: Duration = Duration::from_secs(60);
/// Changes per tick while the server is out of space.
const STALLED_CHANGES: usize = 20;

impl Engine {
    /// Takes the current record of a job, or `None` if it does not exist.
    pub(super) fn on_job(&mut self, id: String, loaded: Option<Loaded>, has_plain_tasks: bool) {
        let job = loaded.as_ref().map(|loaded| &loaded.job);
        self.inbox.note_write(job.map_or(0, |job| job.stat.mzxid));
        for entry in self.audit.disprove(&id, job) {
            self.remove_outdated(entry);
        }
        let known = self.index.get(&id).map(|known| known.stat);
        let is_current = job.is_some_and(|job| known.is_some_and(|known| known.mzxid == job.stat.mzxid));
        if self.workers.is_stopping(&id) || (!is_current && self.may_have_been_cancelled(&id, job)) {
            self.mark(Source::Workers);
        }
        let Some(Loaded { job, lacks_status }) = loaded else {
            self.audit.note_deletion();
            return self.forget(&id, None);
        };
        if job.kind == JobKind::Foreign {
            return self.on_foreign(job, has_plain_tasks);
        }
        if !is_current && (known.is_some() || !job.record.state.is_finished()) {
            self.workers.note_report(&job, self.now);
        }
        if job.record.state.is_finished() {
            let entry = Entry::of(&job, self.finished_ms(&job));
            if !lacks_status || entry.expires_ms <= self.now_ms() {
                self.finished.insert(EntryKey::of(&job), entry);
                return self.forget(&id, Some(&job));
            }
        }
        if !is_current {
            self.track(job);
        }
    }

    /// Whether an attempt may have begun to stop. A job that is gone may have been cancelled first.
    fn may_have_been_cancelled(&self, id: &str, job: Option<&Job>) -> bool {
        let is_replaced =
            |job: &Job| self.index.get(id).is_some_and(|known| known.stat.czxid != job.stat.czxid);
        job.is_none_or(|job| job.record.last_setback() == Some(AttemptOutcome::Cancelled) || is_replaced(job))
    }

    fn on_foreign(&mut self, node: Job, has_plain_tasks: bool) {
        // A job that has become unusable keeps its place in its key. An unreadable node has no `czxid`.
        let is_same = |known: &Job| [0, known.stat.czxid].contains(&node.stat.czxid);
        let is_news = if self.index.get(&node.id).is_some_and(is_same) {
            self.index.set_aside(&node.id, self.now + REFUSAL_DELAY)
        } else {
            self.index.remove(&node.id, None);
            self.unfinished.insert(&node.id, node.stat.czxid);
            self.foreign.insert(node.id.clone()) && !(has_plain_tasks && node.is_adoptable())
        };
        if is_news {
            let (queue, error) = (&self.queue, &node.record.error);
            tracing::warn!(queue, node = node.id, error, "skipping a node that is not a job");
        }
    }

    pub(super) fn track(&mut self, job: Job) {
        if let Err(error) = version::require(job.record.min_format()) {
            tracing::warn!(queue = self.queue, job = job.id, error, "leaving a job to a later master");
        }
        self.foreign.remove(&job.id);
        self.unfinished.insert(&job.id, job.stat.czxid);
        let due = self.due(&job, self.now);
        self.index.insert(job, self.now, due);
    }

    /// Drops a job that is gone, or is `finished`.
    fn forget(&mut self, id: &str, finished: Option<&Job>) {
        self.foreign.remove(id);
        self.unfinished.remove(id);
        self.index.remove(id, finished);
    }

    /// Requeues the running jobs whose assignments were missing when the workers were read.
    pub(super) fn revoke_orphans(&mut self, writes: &mut Vec<Write>) {
        let Some(assignments) = self.workers.take_assignments() else { return };
        let orphans = (self.index.running()).filter(|(assignment, job)| {
            !assignments.contains(*assignment) && self.index.is_writable(&job.id, self.now)
        });
        for job in orphans.map(|(_, job)| job.clone()).collect::<Vec<_>>() {
            self.index.begin_write(&job.id);
            writes.push(Write::Revoke { job: Box::new(job), cause: Revocation::Orphaned });
        }
    }

    /// Deletes the directories of dead workers, once no assignment in them decides what becomes of its job.
    pub(super) fn remove_dead_workers(&mut self, writes: &mut Vec<Write>) {
        let mut dead = self.workers.take_dead();
        dead.retain(|worker| self.index.running().all(|(assignment, _)| assignment.worker != *worker));
        writes.extend(dead.into_iter().map(Write::RemoveWorker));
    }

    pub(super) fn change_due_jobs(&mut self, writes: &mut Vec<Write>) {
        let limit = match self.refused_at {
            _ if self.stalled_until().is_some() => return,
            Some(_) => STALLED_CHANGES,
            None => BATCH,
        };
        let change = |job: Job, next, dependency| Write::Change {
            job: Box::new(job),
            next: Box::new(next),
            dependency,
        };
        for (job, due) in self.index.take_due(self.now, limit) {
            match due {
                Due::Doomed { error, dependency } => {
                    let next = job.record.abandoned(&error);
                    writes.push(change(job, next, dependency));
                }
                Due::LacksStatus => writes.push(change(job.clone(), *job.record, None)),
                // The attempt may have finished in time.
                Due::Overdue(worker) if self.workers.is_out_of_space(&worker) => {
                    self.index.postpone(&job.id, self.now + 2 * AUDIT_INTERVAL);
                }
                Due::Overdue(worker) => {
                    let keeps_slot =
                        self.workers.record(&worker).is_some_and(|worker| worker.format >= FORMAT_WITH_RULES);
                    writes.push(Write::Revoke {
                        job: Box::new(job),
                        cause: Revocation::Overdue { keeps_slot },
                    });
                }
            }
        }
        for job in self.index.take_declined(&self.workers.candidates(self.now), limit) {
            let next = job.record.declined_by_all();
            writes.push(change(job, next, None));
        }
    }

    /// Reads the job again. If its record turns out unchanged, it waits before the next try.
    pub(super) fn on_job_changed(&mut self, id: String, outcome: Outcome) {
        // The write may have left a stopping attempt. After a conflict, it may have been an assignment that is now cancelled.
        if outcome == Outcome::Conflict
            || self.index.get(&id).is_some_and(|job| job.record.running().is_some())
        {
            self.mark(Source::Workers);
        }
        match outcome {
            Outcome::Refused => drop(self.index.set_aside(&id, self.now + REFUSAL_DELAY)),
            _ => self.index.postpone(&id, self.now + TICK),
        }
        if matches!(outcome, Outcome::Applied | Outcome::OutOfSpace) {
            self.note_space(outcome == Outcome::Applied);
        }
        self.stale_jobs.insert(id);
    }

    pub(super) fn gauges(&self) -> Gauges {
        let count =
            |state| self.finished.summaries().map(|summary| summary.count(state)).sum::<u64>() as usize;
        let (succeeded, failed, cancelled) =
            (count(JobState::Succeeded), count(JobState::Failed), count(JobState::Cancelled));
        let mut gauges = Gauges { succeeded, failed, cancelled, ..Gauges::default() };
        let now_ms = self.now_ms();
        for job in self.index.jobs() {
            match (job.record.state, job.due_ms()) {
                (JobState::Pending, Some(start_ms)) if start_ms > now_ms => gauges.delayed += 1,
                (JobState::Pending, start_ms) => {
                    let waited = clock::span(job.stat.mtime.max(start_ms.unwrap_or_default()), now_ms);
                    gauges.longest_wait = gauges.longest_wait.max(waited);
                    gauges.pending += 1;
                }
                (JobState::Running, _) => gauges.running += 1,
                _ => gauges.cancelled += 1,
            }
        }
        gauges
    }
}
