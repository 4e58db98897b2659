//! The record of a job. Every field but `format` is optional on input, and omitted if it has its default.

mod job;
mod transitions;
mod workflow;

use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

pub(crate) use self::job::{Job, JobKind};
pub(crate) use self::transitions::truncate;
pub(crate) use self::workflow::{Awaits, Phase, Undo};
use crate::jobs::format::json::is_default;
use crate::jobs::format::options::from_millis;
use crate::jobs::format::rules::{Rules, Standing};
use crate::jobs::format::version::FORMAT;
use crate::jobs::format::worker::Assignment;
use crate::jobs::{AttemptInfo, JobOptions, JobState};

/// This library writes a payload or result of up to this size into the job's node.
pub(crate) const INLINE_BYTES: usize = 2048;
/// A job that this many workers have declined is treated as declined by all.
pub(crate) const MAX_DECLINED: usize = 1000;
/// A job runs alone after this many interruptions, because it may be what crashes its workers.
const ISOLATE_AFTER: u32 = 2;
/// Extra time for a worker to start an attempt and report its timeout before the master revokes it.
const REPORT_GRACE: Duration = Duration::from_secs(5);

#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Record {
    /// The format that a process must know to run or change the job.
    #[serde(default)]
    format: u32,
    /// The same for [earlier releases](crate::jobs::store::conversion::beside).
    #[serde(skip_serializing_if = "is_default")]
    pub min_format: Option<u32>,
    pub state: JobState,
    #[serde(skip_serializing_if = "is_default", serialize_with = "JobOptions::serialize_changes")]
    pub options: JobOptions,
    #[serde(skip_serializing_if = "is_default")]
    pub attempts: u32,
    #[serde(skip_serializing_if = "is_default")]
    pub failures: u32,
    #[serde(skip_serializing_if = "is_default")]
    pub interruptions: u32,
    /// The current or last assignment.
    #[serde(skip_serializing_if = "is_default")]
    pub assignment: Option<Assignment>,
    /// The running attempt was granted before its worker had a slot for it.
    #[serde(rename = "ahead", skip_serializing_if = "is_default")]
    pub is_ahead: bool,
    /// The shared grants from which an attempt was taken. Only the record's version fences such an attempt, so the job is not
    /// deleted until it has stopped.
    #[serde(skip_serializing_if = "is_default")]
    pub taken_from: Vec<Assignment>,
    /// Names of the workers of unsuccessful attempts, oldest first.
    #[serde(skip_serializing_if = "is_default")]
    pub avoid: Vec<String>,
    #[serde(skip_serializing_if = "is_default")]
    pub error: Option<String>,
    /// Like `avoid`, but by nonce, which distinguishes workers that share a name.
    #[serde(skip_serializing_if = "is_default")]
    pub tried: Vec<String>,
    /// Nonces of the workers that do not support the job, since it last used an attempt.
    #[serde(skip_serializing_if = "is_default")]
    pub declined: Vec<String>,
    /// Why the last assignment's worker returned the job without running it.
    #[serde(skip_serializing_if = "is_default")]
    pub returned: Option<Returned>,
    #[serde(skip_serializing_if = "is_default")]
    pub duration_ms: Option<u64>,
    /// For a plain task, the `czxid` of its node. A later node of the same name is another task.
    #[serde(skip_serializing_if = "is_default")]
    pub task_zxid: Option<i64>,
    #[serde(skip_serializing_if = "is_default")]
    rules: Option<Box<Rules>>,
    /// Orders the job among those of its transaction.
    #[serde(skip_serializing_if = "is_default")]
    position: u16,
    /// Replaces the backoff until the next assignment.
    #[serde(skip_serializing_if = "is_default")]
    retry_delay_ms: Option<u64>,
    #[serde(skip_serializing_if = "is_default")]
    pub snoozes: u32,
    /// What `snoozes` was when an operator last ended one.
    #[serde(skip_serializing_if = "is_default")]
    pub woken: u32,
    /// What it was at the last retry.
    #[serde(skip_serializing_if = "is_default")]
    retried_snoozes: u32,
    /// It is cancelled because the outcome of a dependency has made it unnecessary.
    #[serde(skip_serializing_if = "is_default")]
    pub skipped: bool,
    /// The progress of its checkpoint when its last attempt ended, and whether a step has submitted children.
    #[serde(skip_serializing_if = "is_default")]
    pub steps: u32,
    #[serde(rename = "children", skip_serializing_if = "is_default")]
    pub has_children: bool,
    /// What ends its snooze early.
    #[serde(skip_serializing_if = "is_default")]
    pub awaits: Option<Box<Awaits>>,
    /// It has been assigned to a worker with a compensation.
    #[serde(skip_serializing_if = "is_default")]
    pub compensates: bool,
    #[serde(skip_serializing_if = "is_default")]
    pub undo: Option<Box<Undo>>,
    /// A job that has acted on this one's failure, which a retry must therefore not take back.
    #[serde(skip_serializing_if = "is_default")]
    pub handled_by: Option<Box<str>>,
    /// The last unsuccessful attempts. The write that adds one cannot know its own time, so it omits `ended_ms`.
    #[serde(skip_serializing_if = "is_default")]
    history: Vec<AttemptInfo>,
    /// Whether the children `payload` and `status` hold the payload and the result.
    #[serde(rename = "payload_node", skip_serializing_if = "is_default")]
    pub has_payload_node: bool,
    #[serde(rename = "result_node", skip_serializing_if = "is_default")]
    pub has_result_node: bool,
    /// The length of the result at the end of the node.
    #[serde(skip_serializing_if = "is_default")]
    pub(in crate::jobs::format) result_bytes: usize,
    /// Stands in for the node's `mtime`, after a write that has not changed the job.
    #[serde(skip_serializing_if = "is_default")]
    pub since_ms: Option<i64>,
    /// Empty if it has a node. So is the result, unless that node is yet to be created.
    #[serde(skip)]
    pub payload: Bytes,
    #[serde(skip)]
    pub result: Bytes,
    /// The data in the children of a finished job, once it has been measured.
    #[serde(skip)]
    pub bytes: Option<u64>,
    /// The `mtime` of the node.
    #[serde(skip)]
    updated_ms: i64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Returned {
    WorkerFault,
    Unsupported,
}

/// Why the master takes a job from its worker.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Revocation {
    /// The worker or the assignment is gone.
    Orphaned,
    /// The same, but the worker had been asked to stop.
    Stopped,
    /// The worker has not reported in time.
    Overdue,
}

impl Default for Record {
    fn default() -> Self {
        Record::new(JobOptions::default())
    }
}

impl Record {
    pub fn new(options: JobOptions) -> Self {
        Record {
            format: FORMAT,
            min_format: None,
            state: JobState::Pending,
            options,
            attempts: 0,
            failures: 0,
            interruptions: 0,
            assignment: None,
            is_ahead: false,
            taken_from: Vec::new(),
            avoid: Vec::new(),
            error: None,
            tried: Vec::new(),
            declined: Vec::new(),
            returned: None,
            duration_ms: None,
            bytes: None,
            task_zxid: None,
            rules: None,
            position: 0,
            retry_delay_ms: None,
            snoozes: 0,
            woken: 0,
            retried_snoozes: 0,
            skipped: false,
            steps: 0,
            has_children: false,
            awaits: None,
            compensates: false,
            undo: None,
            handled_by: None,
            history: Vec::new(),
            has_payload_node: false,
            has_result_node: false,
            result_bytes: 0,
            since_ms: None,
            payload: Bytes::new(),
            result: Bytes::new(),
            updated_ms: 0,
        }
    }

    pub fn with_rules(self, rules: Rules) -> Self {
        if rules == *Rules::NONE {
            return self;
        }
        Record { rules: Some(Box::new(rules)), ..self }
    }

    pub fn without_deadline(&self) -> Self {
        let rules = Rules { start_within_ms: None, ..self.rules().clone() };
        Record { rules: None, ..self.clone() }.with_rules(rules)
    }

    /// Whether an attempt has counted, has snoozed or has recorded a step.
    pub fn has_started(&self) -> bool {
        self.attempts > 0 || self.snoozes > 0 || self.steps > 0
    }

    /// Whether this record takes back the attempt of `running`, whose handler has done nothing. After a worker's fault, it may have.
    pub fn takes_back(&self, running: &Record) -> bool {
        running.state == JobState::Running
            && self.attempts < running.attempts
            && (self.snoozes, self.steps, self.phase()) == (running.snoozes, running.steps, running.phase())
            && self.returned != Some(Returned::WorkerFault)
    }

    /// Whether no worker has had the job.
    pub fn is_fresh(&self) -> bool {
        let is_untouched = !self.has_started() && self.assignment.is_none() && self.error.is_none();
        is_untouched && self.state == JobState::Pending && self.format == FORMAT
    }

    /// The snoozes since the job was submitted or last retried.
    pub fn recent_snoozes(&self) -> u32 {
        self.snoozes.saturating_sub(self.retried_snoozes)
    }

    /// Whether the job's last attempt has ended with a snooze.
    pub fn is_snoozed(&self) -> bool {
        let is_released = self.assignment.is_none() && self.error.is_none() && self.retry_delay_ms.is_some();
        is_released && self.state == JobState::Pending && self.snoozes > 0
    }

    /// What the job means for those that depend on it.
    pub fn standing(&self) -> Standing {
        match self.state {
            JobState::Pending | JobState::Running => Standing::Unfinished,
            JobState::Succeeded => Standing::Succeeded,
            JobState::Failed => Standing::Failed,
            JobState::Cancelled if self.skipped => Standing::Skipped,
            JobState::Cancelled => Standing::Cancelled,
        }
    }

    /// Gives a new job a place among those of its transaction.
    pub fn at_position(self, position: u16) -> Self {
        Record { position, ..self }
    }

    pub fn position(&self) -> u16 {
        self.rules().position().unwrap_or(self.position)
    }

    pub fn rules(&self) -> &Rules {
        self.rules.as_deref().unwrap_or(Rules::NONE)
    }

    /// The format that a master or worker must know for this job.
    pub fn format(&self) -> u32 {
        self.format
    }

    /// Whether the job needs a later release. This one knows its state, key and dependencies, but must not run or change it.
    pub fn is_too_new(&self) -> bool {
        self.format > FORMAT
    }

    /// Whether an earlier release has stored the job. It can be read, but only the master changes it, by converting it.
    pub fn is_outdated(&self) -> bool {
        self.format < FORMAT
    }

    pub fn in_current_format(self) -> Self {
        Record { format: FORMAT, ..self }
    }

    /// Checks a record that was read.
    pub fn validated(mut self) -> Result<Self, String> {
        if self.state == JobState::Running && self.assignment.is_none() {
            self.state = JobState::Pending;
        }
        self.rules.as_deref().map_or(Ok(()), Rules::validate)?;
        self.rules.take_if(|rules| **rules == *Rules::NONE);
        Ok(self)
    }

    /// The assignment, if the job is running.
    pub fn running(&self) -> Option<&Assignment> {
        self.assignment.as_ref().filter(|_| self.state == JobState::Running)
    }

    /// Whether the current assignment counts as started without a write by the worker, which saves most jobs that
    /// write. It applies only where charging an attempt that never ran cannot fail the job, use up its key's rate, or
    /// meet its deadline.
    pub fn starts_eagerly(&self) -> bool {
        self.attempts == 1 && self.has_no_start_mark()
    }

    fn has_no_start_mark(&self) -> bool {
        let has_spare_attempts = self.options.max_attempts > 1 && self.options.max_interruptions > 1;
        let counts_starts = self.rules().key_rate.is_some() || self.rules().start_within_ms.is_some();
        self.avoid.is_empty() && has_spare_attempts && !counts_starts
    }

    /// Whether the job must be its worker's only job. At the latest, this applies to its last attempt.
    pub fn runs_alone(&self) -> bool {
        self.interruptions >= self.options.max_interruptions.saturating_sub(1).clamp(1, ISOLATE_AFTER)
    }

    /// Time from the last state change until the master must assign, revoke or delete the job.
    pub fn due_after(&self) -> Duration {
        match self.state {
            JobState::Pending => match self.retry_delay_ms {
                Some(delay_ms) => from_millis(delay_ms),
                None if self.error.is_none() || self.returned.is_some() => Duration::ZERO,
                None => self.options.delay_after(self.failures),
            }
            .max(self.least_delay()),
            JobState::Running => self.options.time_limit() + REPORT_GRACE,
            state => self.options.retained_for(state == JobState::Failed),
        }
    }
}
