//! Counts the jobs for the metrics and for clients, a part of them in each cycle.

use std::collections::BTreeMap;
use std::time::Duration;

use super::kinds::KindId;
use super::messages::{Gauges, Write};
use super::table::{Kind, Sweep};
use super::{Engine, WARNING_INTERVAL};
use crate::jobs::format::master_state::{Backlog, COUNTED_KINDS, KindCounts, LARGE_BACKLOG};
use crate::jobs::format::options::to_millis;
use crate::jobs::{JobState, KindStats};

const JOBS_PER_CYCLE: usize = 100_000;
/// A kind may lack workers for this long without a warning, as it does during a restart.
const UNSERVED_WAIT: Duration = Duration::from_secs(30);

#[derive(Default)]
pub(super) struct Tally {
    sweep: Sweep,
    /// With the longest wait for a worker.
    kinds: BTreeMap<KindId, (KindStats, Duration)>,
}

impl Engine {
    pub(super) fn begin_tally(&mut self) {
        if self.tally.is_none() {
            self.index.table.restart(&mut self.tally.insert(Tally::default()).sweep);
        }
    }

    /// Writes the figures once they are complete.
    pub(super) fn continue_tally(&mut self, writes: &mut Vec<Write>) {
        let (Some(Tally { sweep, kinds }), now) = (&mut self.tally, self.index.now) else { return };
        let jobs = self.index.table.advance(sweep, JOBS_PER_CYCLE);
        for (job, entry) in jobs.filter(|(_, entry)| entry.kind == Kind::Job) {
            let (counts, longest_wait) = kinds.entry(entry.job_kind).or_default();
            match self.index.state(job) {
                JobState::Pending if entry.due().elapsed_ns(now) > now.elapsed_ns => counts.delayed += 1,
                JobState::Pending => {
                    *longest_wait = self.index.queues.wait_for_worker(entry, now).max(*longest_wait);
                    counts.pending += 1;
                }
                _ => counts.running += 1,
            }
        }
        let Some(Tally { kinds, .. }) = self.tally.take_if(|tally| tally.sweep.is_done()) else { return };
        self.warn_of_unserved(&kinds);
        let mut gauges = Gauges::default();
        for (counts, longest_wait) in kinds.values() {
            gauges.delayed += counts.delayed as usize;
            gauges.pending += counts.pending as usize;
            gauges.running += counts.running as usize;
            gauges.longest_wait = gauges.longest_wait.max(*longest_wait);
        }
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
        writes.push(Write::Metrics(gauges));
        if backlog.is_some() {
            let has_kinds = kinds.keys().any(|kind| *kind != KindId::NONE);
            let named =
                kinds.iter().map(|(kind, (counts, _))| (self.index.kinds.name(*kind).into(), *counts));
            let counts: KindCounts = named.filter(|_| has_kinds).take(COUNTED_KINDS).collect();
            if self.kind_counts.replace(counts.clone()).as_ref() != Some(&counts) {
                writes.push(Write::KindCounts(counts));
            }
        }
    }

    /// A queue without any worker is not reported here.
    fn warn_of_unserved(&mut self, kinds: &BTreeMap<KindId, (KindStats, Duration)>) {
        let pool = &self.index.pool;
        let unserved =
            kinds.iter().filter(|(kind, (_, wait))| *wait >= UNSERVED_WAIT && !pool.serves(**kind));
        if self.next_kind_warning > self.now || pool.offers().next().is_none() {
            return;
        }
        let kinds = Vec::from_iter(unserved.map(|(kind, _)| self.index.kinds.name(*kind)).take(10));
        if !kinds.is_empty() {
            self.next_kind_warning = self.now + WARNING_INTERVAL;
            tracing::warn!(
                queue = self.queue,
                ?kinds,
                "jobs wait because no worker has a handler for their kind"
            );
        }
    }
}
