//! Follows the server's clock, and derives the times at which jobs are due.

use std::time::Duration;

use tokio::time::Instant;

use super::clock::{ServerClock, span};
use super::table::{Due, Now};
use super::{AUDIT_INTERVAL, Election, Engine};
use crate::jobs::JobState;
use crate::jobs::format::record::Job;

impl Engine {
    pub(super) fn now_ms(&self) -> i64 {
        self.clock.time_at(self.now)
    }

    pub(super) fn clocks(&self) -> Now {
        Now { elapsed_ns: self.elapsed_ns(Duration::ZERO), server_ms: self.now_ms() }
    }

    /// The time since the start of the term, after a delay from now.
    pub(super) fn elapsed_ns(&self, delay: Duration) -> i64 {
        (self.now - self.started + delay).as_nanos() as i64
    }

    /// The instant of such a time, or the start of the term if that is later.
    pub(super) fn instant(&self, elapsed_ns: i64) -> Instant {
        self.started + Duration::from_nanos(elapsed_ns.max(0) as u64)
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
        self.index.now = self.clocks();
        if self.clock.jumped_ms.is_some() && before.jumped_ms.is_none() {
            self.warn_of_jump(time_ms);
        }
        if step_ms != 0 {
            tracing::warn!(queue = self.queue, step_ms, "following a step of the server's clock");
            self.elected_ms = self.elected_ms.saturating_add(step_ms);
            // An inherited estimate catches up with time that has really passed.
            if !before.is_inherited {
                self.rate_log.shift(step_ms);
                self.index.key_rates.shift(step_ms);
            }
            self.verify_all();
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

    pub(super) fn is_inherited(&self, job: &Job) -> bool {
        job.stat.mzxid < self.elected_zxid
    }

    /// The time from a job's last change until it requires an action.
    pub(super) fn wait_of(&self, job: &Job) -> Duration {
        let worker = job.record.running().and_then(|assignment| self.workers.record(&assignment.worker));
        job.due_after() + worker.map(|worker| worker.report_delay()).unwrap_or_default()
    }

    /// When the state of a job requires an action, if this is the first read of its record in this term.
    pub(super) fn due(&self, job: &Job) -> Due {
        let wait = self.wait_of(job);
        match (job.record.state, job.start_ms().filter(|_| job.record.attempts == 0 && wait.is_zero())) {
            // The clock was ahead at the submission, which was no later than now.
            (JobState::Pending, Some(_)) if self.clock.is_behind(job.stat.ctime, self.now) => {
                let delayed = Due::Elapsed { ns: self.elapsed_ns(job.record.options.start_delay()) };
                let run_at = job.record.options.run_at_ms.filter(|ms| *ms > delayed.server_ms(self.clocks()));
                run_at.map_or(delayed, |ms| Due::Server { ms })
            }
            (JobState::Pending, Some(ms)) if ms > job.stat.mtime || ms > self.now_ms() => Due::Server { ms },
            (JobState::Pending | JobState::Running, _) if self.is_inherited(job) => Due::Elapsed {
                ns: wait.as_nanos() as i64 - span(job.stat.mtime, self.elected_ms).as_nanos() as i64,
            },
            (JobState::Pending | JobState::Running, _) => Due::Elapsed { ns: self.elapsed_ns(wait) },
            _ => Due::Elapsed { ns: self.elapsed_ns(Duration::ZERO) },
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
