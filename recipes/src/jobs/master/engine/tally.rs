//! Counts the jobs for the metrics and for clients, a part of them in each cycle.

use std::time::Duration;

use super::Engine;
use super::messages::{Gauges, Write};
use super::table::{Kind, Sweep};
use crate::jobs::JobState;
use crate::jobs::format::master_state::{Backlog, LARGE_BACKLOG};
use crate::jobs::format::options::to_millis;

const JOBS_PER_CYCLE: usize = 100_000;

#[derive(Default)]
pub(super) struct Tally {
    sweep: Sweep,
    gauges: Gauges,
}

impl Engine {
    pub(super) fn begin_tally(&mut self) {
        if self.tally.is_none() {
            self.index.table.restart(&mut self.tally.insert(Tally::default()).sweep);
        }
    }

    /// Returns the metrics once they are complete.
    pub(super) fn continue_tally(&mut self) -> Option<Write> {
        let (Tally { sweep, gauges }, now) = (self.tally.as_mut()?, self.index.now);
        for (job, entry) in self.index.table.advance(sweep, JOBS_PER_CYCLE) {
            match self.index.state(job) {
                _ if entry.kind != Kind::Job => {}
                JobState::Pending if entry.due().elapsed_ns(now) > now.elapsed_ns => gauges.delayed += 1,
                JobState::Pending => {
                    gauges.longest_wait =
                        gauges.longest_wait.max(self.index.queues.wait_for_worker(entry, now));
                    gauges.pending += 1;
                }
                _ => gauges.running += 1,
            }
        }
        let mut gauges = self.tally.take_if(|tally| tally.sweep.is_done())?.gauges;
        if self.settings.rate.is_some_and(|limit| self.rate_log.available(limit, now.server_ms) == 0) {
            gauges.longest_wait = Duration::ZERO;
        }
        self.activity.note_wait(to_millis(gauges.longest_wait), now.server_ms);
        let backlog = (self.index.table.len() > LARGE_BACKLOG).then_some(Backlog {
            delayed: gauges.delayed as u64,
            pending: gauges.pending as u64,
            running: gauges.running as u64,
            foreign: self.foreign.len() as u64,
        });
        let figures = (backlog, to_millis(gauges.longest_wait));
        self.must_save_state |= (self.backlog, self.longest_wait_ms) != figures;
        (self.backlog, self.longest_wait_ms) = figures;
        let count = |state| self.finished.summaries().map(|page| page.count(state)).sum::<u64>() as usize;
        (gauges.succeeded, gauges.failed) = (count(JobState::Succeeded), count(JobState::Failed));
        gauges.cancelled = count(JobState::Cancelled);
        Some(Write::Metrics(gauges))
    }
}
