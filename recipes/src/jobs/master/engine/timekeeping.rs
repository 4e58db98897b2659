//! Follows the server's clock, and derives the times at which jobs are due.

use std::time::Duration;

use tokio::time::Instant;

use super::clock::{ServerClock, span};
use super::{AUDIT_INTERVAL, Election, Engine};
use crate::jobs::JobState;
use crate::jobs::format::record::Job;

impl Engine {
    pub(super) fn now_ms(&self) -> i64 {
        self.clock.time_at(self.now)
    }

    /// Continues the previous master's clock and rate limit.
    pub(super) fn inherit_time(&mut self, Election { previous, time_ms, host_ms, .. }: Election) {
        let Some((state, written_ms)) = previous else { return };
        let previous_ms = state.time_ms.unwrap_or(written_ms);
        self.clock = ServerClock::elected(time_ms, previous_ms, state.jumped_ms, host_ms, self.now);
        if self.clock.is_inherited {
            self.warn_of_jump(time_ms);
            self.elected_ms = previous_ms;
        }
        self.rate_log = state.rate_log;
        self.rate_log.shift(self.elected_ms.saturating_sub(previous_ms).min(0));
        self.rate_log.settle(self.elected_ms);
    }

    /// Takes the timestamp of a write that has just completed.
    pub(super) fn observe_clock(&mut self, time_ms: i64) {
        let before = self.clock;
        let step_ms = self.clock.observe(time_ms, self.now);
        if self.clock.jumped_ms.is_some() && before.jumped_ms.is_none() {
            self.warn_of_jump(time_ms);
        }
        if step_ms != 0 {
            tracing::warn!(queue = self.queue, step_ms, "following a step of the server's clock");
            self.elected_ms = self.elected_ms.saturating_add(step_ms);
            // An inherited estimate catches up with time that has really passed.
            if !before.is_inherited {
                self.rate_log.shift(step_ms);
            }
            self.reset_timers(|_| true);
        }
        if step_ms != 0 || self.clock.jumped_ms.is_some() {
            self.next_refresh = self.next_refresh.min(self.now + AUDIT_INTERVAL);
        }
    }

    fn warn_of_jump(&self, time_ms: i64) {
        tracing::warn!(
            queue = self.queue,
            step_ms = time_ms.saturating_sub(self.now_ms()),
            "the server's clock has jumped ahead; delays, schedules and retention ignore that until it has lasted a minute"
        );
    }

    pub(super) fn reset_timers(&mut self, is_affected: impl Fn(&Job) -> bool) {
        let jobs = self.index.jobs_with_times().filter(|(job, _)| is_affected(job));
        for (id, due) in jobs.map(|(job, seen)| (job.id.clone(), self.due(job, seen))).collect::<Vec<_>>() {
            self.index.set_due(&id, due);
        }
    }

    fn is_inherited(&self, job: &Job) -> bool {
        job.stat.mzxid < self.elected_zxid
    }

    /// When the state of a job requires an action. `seen` is when this version of its record was first read.
    pub(super) fn due(&self, job: &Job, seen: Instant) -> Instant {
        let age = if self.is_inherited(job) { span(job.stat.mtime, self.elected_ms) } else { Duration::ZERO };
        let worker = job.record.running().and_then(|assignment| self.workers.record(&assignment.worker));
        let wait = job.record.due_after() + worker.map(|worker| worker.report_delay()).unwrap_or_default();
        let (due, options) = (seen + wait.saturating_sub(age), job.record.options);
        match job.record.state {
            JobState::Pending if job.record.attempts == 0 && job.start_ms().is_some() => {
                // The clock may have been ahead at the submission, but that was no later than the job was seen.
                let delay = options.start_delay();
                let delayed = self.clock.instant(job.stat.ctime.saturating_add(delay.as_millis() as i64));
                let run_at = options.run_at_ms.map(|time_ms| self.clock.instant(time_ms));
                run_at.into_iter().fold(due.max(delayed.min(seen + delay)), Instant::max)
            }
            JobState::Pending | JobState::Running => due,
            _ => seen,
        }
    }

    /// When the retention of a finished job began. Where the clock and its estimate disagree, the later one counts.
    pub(super) fn finished_ms(&self, job: &Job) -> i64 {
        match self.is_inherited(job) || self.clock.agrees_with(job.stat.mtime, self.now) {
            true => job.stat.mtime,
            false => job.stat.mtime.max(self.now_ms()),
        }
    }
}
