//! Keeps the queue moving while the server is out of space.
//!
//! An assignment and an outcome both need room. Whoever is refused releases some of the [reserve](crate::jobs::store::reserve),
//! and the master wins that room back: it deletes finished jobs early, and drops the history of those that await a retry. Until the
//! reserve is whole again, only one job runs, so that assignments cannot take the room that their results need. Submitters would
//! take it too, so they are kept out until the shortage is over.
//!
//! Most shortages never arise: a queue without a limit of its own retains a bounded amount, and less once a submitter is refused.

use std::collections::VecDeque;
use std::time::Duration;

use tokio::time::Instant;

use super::messages::{Source, Write};
use super::{AUDIT_INTERVAL, Engine, TICK, WARNING_INTERVAL};
use crate::jobs::store::BATCH;
use crate::jobs::{DEFAULT_RETAINED_BYTES, MAX_DATA_BYTES, RetentionLimit};

/// For this long after a shortage, the master looks for the next one every tick.
const ALERT_TIME: Duration = Duration::from_secs(60);
/// How far a shortage shrinks the finished jobs. If the largest result does not fit then, deleting more would not help.
const HEADROOM_BYTES: u64 = 2 * MAX_DATA_BYTES as u64;
/// Unless the jobs cannot run otherwise, a result is kept for this many ticks.
const SPARED_TICKS: usize = 60;
/// A refused submission frees one part in this many of the finished jobs.
const REFUSAL_SHARE: u64 = 4;

/// Succeeded and cancelled jobs that are to be deleted before their time.
#[derive(Debug, Clone, Copy)]
pub(super) struct Surplus {
    pub bytes: u64,
    /// Later outcomes stay.
    pub up_to_zxid: i64,
}

#[derive(Default)]
pub(super) struct Space {
    /// When the server last refused to change a job, unless it has accepted a change since.
    pub refused_at: Option<Instant>,
    /// The next cycle has yet to answer that.
    is_new_refusal: bool,
    reserve: Reserve,
    /// The next cycle has yet to answer a read that found the reserve released.
    is_new_release: bool,
    last_shortage: Option<Instant>,
    /// What the finished jobs may take while the current shortage lasts.
    retained_bytes: Option<u64>,
    /// The version of the reserve, which a refused submitter writes, and whether it has changed since the last tick.
    refusals: Option<i32>,
    is_submitter_refused: bool,
    next_warning: Option<Instant>,
    pub refuses_jobs: bool,
    /// The newest write that the master had read at each of the last ticks, oldest first.
    zxids: VecDeque<i64>,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
enum Reserve {
    /// Or the queue has none that this master can restore.
    #[default]
    Whole,
    Released,
    /// It is released, and the server has no room for it.
    DoesNotFit,
}

impl Space {
    pub fn on_reserve_read(&mut self, is_released: bool, refusals: i32) {
        self.is_submitter_refused |= self.refusals.replace(refusals).is_some_and(|known| known != refusals);
        self.is_new_release = is_released;
        if is_released == (self.reserve == Reserve::Whole) {
            self.reserve = if is_released { Reserve::Released } else { Reserve::Whole };
        }
    }

    pub fn on_reserve_restored(&mut self, lacks_room: bool) {
        self.reserve = if lacks_room { Reserve::DoesNotFit } else { Reserve::Whole };
    }

    pub fn lacks_reserve(&self) -> bool {
        self.reserve != Reserve::Whole
    }
}

impl Engine {
    /// Notes whether the server has space for changes to jobs.
    pub(super) fn note_space(&mut self, has_space: bool) {
        if has_space == self.space.refused_at.is_some() {
            self.must_save_state = true;
            match has_space {
                true => tracing::info!(queue = self.queue, "the server no longer refuses changes to jobs"),
                false => tracing::error!(
                    queue = self.queue,
                    "jobs cannot start, because the server is out of space (QUOTA_EXCEEDED); if the master cannot make \
                     room, delete finished jobs, or raise the server's limit or the quota"
                ),
            }
            // The room may be that of the reserve.
            self.mark(Source::Workers);
        }
        (self.space.refused_at, self.space.is_new_refusal) = ((!has_space).then_some(self.now), !has_space);
    }

    /// No job is changed before this time, because the server was out of space.
    pub(super) fn stalled_until(&self) -> Option<Instant> {
        self.space.refused_at.map(|time| time + TICK).filter(|time| *time > self.now)
    }

    /// A worker's refusal fires no watch, so only a read shows it.
    pub(super) fn must_watch_workers(&self) -> bool {
        self.had_shortage_within(ALERT_TIME)
    }

    fn had_shortage_within(&self, span: Duration) -> bool {
        self.space.last_shortage.is_some_and(|time| time + span > self.now)
    }

    fn is_refused(&self) -> bool {
        self.space.refused_at.is_some() || self.workers.is_any_out_of_space()
    }

    /// Called once per tick. Jobs that have just finished are never a surplus, so that whoever waits for them gets their results.
    pub(super) fn surplus(&mut self) -> Option<Surplus> {
        let zxids = &mut self.space.zxids;
        let (last_zxid, old_zxid) =
            (zxids.back().copied(), (zxids.len() == SPARED_TICKS).then(|| zxids.pop_front()).flatten());
        zxids.push_back(self.inbox.newest_zxid().max(self.elected_zxid));
        let is_short = self.is_refused() || self.space.reserve == Reserve::DoesNotFit;
        self.space.last_shortage = is_short.then_some(self.now).or(self.space.last_shortage);
        let retained_bytes = || self.finished.totals().1.saturating_sub(HEADROOM_BYTES);
        self.space.retained_bytes =
            is_short.then(|| self.space.retained_bytes.unwrap_or_else(retained_bytes));
        let needs_room = self.index.queues.has_ready() || self.space.lacks_reserve();
        let refuses_jobs = needs_room && self.had_shortage_within(AUDIT_INTERVAL);
        self.must_save_state |= std::mem::replace(&mut self.space.refuses_jobs, refuses_jobs) != refuses_jobs;
        let (bytes, up_to_zxid) =
            match (self.space.retained_bytes, std::mem::take(&mut self.space.is_submitter_refused)) {
                (Some(retained_bytes), _) => {
                    (self.finished.totals().1.saturating_sub(retained_bytes), last_zxid?)
                }
                (None, true) => {
                    (HEADROOM_BYTES.max(self.finished.expendable_bytes() / REFUSAL_SHARE), old_zxid?)
                }
                (None, false) if self.settings.retention == RetentionLimit::default() => {
                    (self.finished.expendable_bytes().saturating_sub(DEFAULT_RETAINED_BYTES), old_zxid?)
                }
                (None, false) => return None,
            };
        (bytes > 0).then_some(Surplus { bytes, up_to_zxid })
    }

    pub(super) fn warn_of_early_deletion(&mut self) {
        if self.space.retained_bytes.is_some() && self.space.next_warning.is_none_or(|time| time <= self.now)
        {
            self.space.next_warning = Some(self.now + WARNING_INTERVAL);
            tracing::warn!(
                queue = self.queue,
                "deleting finished jobs before the end of their retention, because the server is out of space; set \
                 `zk job limit --unfinished-jobs` and `--retained-bytes`, or raise the server's limit"
            );
        }
    }

    /// Releases the reserve if nothing else can make room, or wins the released ones back.
    pub(super) fn manage_reserve(&mut self, writes: &mut Vec<Write>) {
        if std::mem::take(&mut self.space.is_new_refusal) && self.index.running_count() == 0 {
            writes.push(Write::ReleaseReserve);
        }
        if !std::mem::take(&mut self.space.is_new_release) {
            return;
        }
        if (self.is_refused() || self.space.reserve == Reserve::DoesNotFit) && !self.is_held {
            for job in self.index.take_retries(BATCH) {
                let next = Box::new(job.record.without_history());
                writes.push(Write::Change { job: Box::new(job), next, dependency: None });
            }
        }
        writes.extend((!self.is_refused()).then_some(Write::RestoreReserve));
    }
}
