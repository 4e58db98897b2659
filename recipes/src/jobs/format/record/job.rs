//! A job: its record, with the stat of its node.

use std::sync::Arc;
use std::time::Duration;

use zk_client::Stat;

use super::Record;
use crate::jobs::format::names::Name;
use crate::jobs::format::options::to_millis;
use crate::jobs::format::rules::{Sequence, Standing, Verdict};
use crate::jobs::{Failure, JobState};

/// A job as read from ZooKeeper.
#[derive(Debug, Clone)]
pub(crate) struct Job {
    pub id: Name,
    pub record: Arc<Record>,
    /// Of the node that holds the record.
    pub stat: Stat,
    pub kind: JobKind,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum JobKind {
    /// `tasks/<id>` holds the record, and a small payload and result.
    Regular,
    /// `tasks/<id>` holds the payload, and `plain-tasks/<id>` the record.
    Plain,
    /// `tasks/<id>` is unreadable or holds other data. It is shown as failed and never modified.
    Foreign,
}

impl Job {
    pub fn new(id: impl Into<Name>, mut record: Record, mut stat: Stat, kind: JobKind) -> Self {
        stat.mtime = record.since_ms.take().unwrap_or(stat.mtime);
        record.updated_ms = stat.mtime;
        if let Some(attempt) = record.history.last_mut() {
            attempt.ended_ms.get_or_insert(stat.mtime);
        }
        Job { id: id.into(), record: Arc::new(record), stat, kind }
    }

    pub fn sequence(&self) -> Sequence {
        (self.stat.czxid, self.record.position().into())
    }

    /// What `dependency`, which is the result of reading one of this job's dependencies, means for this job.
    pub fn standing(&self, dependency: Option<&Job>) -> Standing {
        let dependency = dependency.filter(|job| job.kind != JobKind::Foreign);
        Standing::of(self.sequence(), dependency.map(|job| (job.sequence(), job.record.standing())))
    }

    /// What the dependency `id` allows this job.
    pub fn verdict(&self, id: &str, dependency: Option<&Job>) -> Verdict {
        self.standing(dependency).verdict(self.record.rules().condition(id))
    }

    /// The latest start by the server's clock, if the job has a deadline and has yet to start.
    pub fn start_by_ms(&self) -> Option<i64> {
        let record = &self.record;
        let within_ms = record.rules().start_within_ms?;
        (record.state == JobState::Pending && !record.has_started())
            .then(|| self.start_ms().unwrap_or(self.stat.ctime).saturating_add_unsigned(within_ms))
    }

    pub fn foreign(id: &str, stat: Stat, error: &str) -> Self {
        let record = Record::default().failed(&Failure::permanent(error));
        Job::new(id.to_owned(), record, stat, JobKind::Foreign)
    }

    /// Whether the node can become a plain task. One with children already has a status, or belongs to something else. An
    /// unreadable node has no `czxid`.
    pub fn is_adoptable(&self) -> bool {
        let Stat { czxid, ephemeral_owner, num_children, .. } = self.stat;
        self.kind == JobKind::Foreign && czxid != 0 && ephemeral_owner == 0 && num_children == 0
    }

    /// Whether the job has finished, and has other nodes that have not been measured.
    pub fn lacks_size(&self) -> bool {
        let has_nodes =
            self.kind == JobKind::Plain || (self.kind == JobKind::Regular && self.stat.num_children > 0);
        has_nodes && self.record.state.is_finished() && self.record.bytes.is_none()
    }

    /// Whether the job has the child `status` with this record. A plain task has it with every outcome.
    pub fn has_status_with(&self, record: &Record) -> bool {
        record.has_result_node || (self.kind == JobKind::Plain && record.state.is_finished())
    }

    /// Whether the pending job's next attempt may share a grant, or be granted ahead.
    pub fn may_share_grant(&self) -> bool {
        self.kind == JobKind::Regular
            && self.record.attempts == 0
            && !self.record.compensates
            && self.record.has_no_start_mark()
            && !self.record.runs_alone()
    }

    /// The earliest start by the server's clock, if the job is delayed.
    pub fn start_ms(&self) -> Option<i64> {
        self.record.options.start_ms(self.stat.ctime)
    }

    /// Like [`Record::due_after`], and lengthens a backoff by up to a quarter. Every process derives the same amount.
    pub fn due_after(&self) -> Duration {
        let wait = self.record.due_after();
        if self.record.state != JobState::Pending || self.record.retry_delay_ms.is_some() || wait.is_zero() {
            return wait;
        }
        // Fibonacci hashing spreads IDs that differ only in their last characters.
        let mix = |hash: u64, byte: u8| (hash ^ u64::from(byte)).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        let share = (self.id.bytes().fold(self.record.attempts.into(), mix) >> 56) as u32;
        wait + wait * share / 1024
    }

    /// The end of a pending job's backoff, by the server's clock.
    pub fn backoff_end_ms(&self) -> Option<i64> {
        let backoff_ms = to_millis(self.due_after());
        (self.record.state == JobState::Pending && backoff_ms > 0)
            .then(|| self.stat.mtime.saturating_add_unsigned(backoff_ms))
    }

    /// The end of the job's delay or backoff, whichever is later.
    pub fn due_ms(&self) -> Option<i64> {
        self.start_ms().max(self.backoff_end_ms())
    }
}
