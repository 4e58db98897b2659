//! Assigns jobs to workers, within the queue's settings.

use tokio::time::Instant;

use super::matching::Matches;
use super::messages::{Assigned, Pair, Source, Write};
use super::{Engine, WARNING_INTERVAL};
use crate::jobs::MAX_RATED_KEYS;

/// The jobs that one cycle assigns, and those whose timers it ends.
const ASSIGNMENTS_PER_CYCLE: usize = 2000;
const TIMERS_PER_CYCLE: usize = 10_000;

impl Engine {
    /// The number of jobs that may be assigned now.
    fn capacity(&mut self) -> usize {
        let (settings, now_ms) = (self.settings, self.now_ms());
        let active = self.index.running_count() + self.workers.cancelled_attempts().count();
        let limits = [
            (settings.paused || self.stalled_until().is_some()).then_some(0),
            // One job shows whether there is space again.
            self.space.refused_at.map(|_| 1),
            self.space.lacks_reserve().then(|| usize::from(self.index.running_count() == 0)),
            settings.concurrency.map(|limit| limit.saturating_sub(active)),
            settings.rate.map(|limit| self.rate_log.available(limit, now_ms)),
        ];
        limits.into_iter().flatten().fold(ASSIGNMENTS_PER_CYCLE, usize::min)
    }

    /// When the rate limit next admits a waiting job.
    pub(super) fn next_rate_slot(&self) -> Option<Instant> {
        let limit = self.settings.rate.filter(|_| self.index.queues.has_ready())?;
        Some(self.clock.instant(self.rate_log.next_expiry_ms(limit)?))
    }

    pub(super) fn assign_jobs(&mut self, writes: &mut Vec<Write>) {
        for key in self.index.key_rates.take_failed_keys() {
            self.index.open_window(&key);
        }
        self.index.queues.lanes.open_due(&mut self.index.table, self.index.now.elapsed_ns, TIMERS_PER_CYCLE);
        // Jobs that become due together must be assigned by their rank.
        if !self.index.queues.fire_timers(&mut self.index.table, self.index.now, TIMERS_PER_CYCLE) {
            return;
        }
        let capacity = self.capacity();
        // A limit counts what is granted, and on a full server each attempt needs room for its outcome.
        let is_limited =
            self.settings.concurrency.is_some() || self.settings.rate.is_some() || self.must_watch_workers();
        self.leads.advance(self.now);
        let Matches { assignments: pairs, refused, unread } = self
            .index
            .take_matches(capacity, Some(&self.leads).filter(|leads| !is_limited && !leads.is_empty()));
        for (job, next) in refused {
            writes.push(Write::Change { job: Box::new(job), next: Box::new(next), dependency: None });
        }
        if std::mem::take(&mut self.index.key_rates.was_full) && self.next_rate_warning <= self.now {
            self.next_rate_warning = self.now + WARNING_INTERVAL;
            tracing::warn!(
                queue = self.queue,
                limit = MAX_RATED_KEYS,
                "too many keys have started a job within the period of their rate, so further keys wait; use shorter periods"
            );
        }
        for Pair { job, worker, .. } in
            pairs.iter().filter(|pair| pair.job.record.runs_alone() && self.index.pool.isolates())
        {
            tracing::warn!(
                queue = self.queue,
                job = &*job.id,
                worker = &**worker,
                interruptions = job.record.interruptions,
                "a job that may have crashed its workers gets a whole one; `zk job limit --isolation off` prevents that"
            );
        }
        if pairs.is_empty() {
            return self.stale_jobs.extend(unread);
        }
        self.reads_ahead = unread;
        if let Some(limit) = self.settings.rate {
            // The next master must know of these assignments.
            self.rate_log.record(limit, self.now_ms(), pairs.len());
            self.must_save_state = true;
        }
        writes.push(Write::Assign { pairs, windows: self.index.key_rates.take_writes() });
    }

    pub(super) fn on_assigned(&mut self, outcomes: Vec<Assigned>) {
        let committed = outcomes.iter().filter_map(|outcome| match outcome {
            Assigned::Applied(job) => Some(job.stat.mtime),
            _ => None,
        });
        let committed_ms = committed.max();
        if let Some(time_ms) = committed_ms {
            self.note_space(true);
            if !self.clock.agrees_with(time_ms, self.now) {
                self.observe_clock(time_ms);
            }
        }
        let committed_ms = committed_ms.filter(|time_ms| self.clock.agrees_with(*time_ms, self.now));
        let committed_ms = committed_ms.into_iter().fold(self.now_ms(), i64::max);
        self.rate_log.settle(committed_ms);
        let failed = outcomes.iter().filter_map(|outcome| match outcome {
            Assigned::Applied(_) => None,
            Assigned::SettingsChanged(job)
            | Assigned::WorkerUnavailable { job, .. }
            | Assigned::JobUnavailable(job, _) => Some(job.as_str()),
        });
        self.index.key_rates.on_assigned(failed, committed_ms);
        for outcome in outcomes {
            let (job, source) = match outcome {
                Assigned::Applied(job) => {
                    self.track(job);
                    continue;
                }
                Assigned::JobUnavailable(job, outcome) => {
                    self.on_job_changed(job, outcome);
                    continue;
                }
                Assigned::SettingsChanged(job) => (job, Source::Settings),
                Assigned::WorkerUnavailable { job, worker } => {
                    self.workers.suspend(&worker, &mut self.index.pool, self.now);
                    (job, Source::Workers)
                }
            };
            // An earlier try may have been applied, if its reply was lost.
            self.stale.extend([source, Source::Workers]);
            self.index.postpone(&job, i64::MIN);
            self.stale_jobs.insert(job);
        }
    }
}
