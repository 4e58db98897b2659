//! The record of a job, and its state transitions. Every field but `format` is optional on input, and omitted if it has its default.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use zk_client::Stat;

use crate::jobs::error::FailureKind;
use crate::jobs::format::history;
use crate::jobs::format::json::is_default;
use crate::jobs::format::names::{Name, nonce, without_nonce};
use crate::jobs::format::options::{from_millis, to_millis};
use crate::jobs::format::rules::{Rules, Sequence, Standing, Verdict};
use crate::jobs::format::version::FORMAT;
use crate::jobs::format::worker::Assignment;
use crate::jobs::{
    AttemptInfo, AttemptOutcome, Failure, JobOptions, JobState, MAX_DATA_BYTES, MAX_MESSAGE_BYTES,
};

/// This library writes a payload or result of up to this size into the job's node.
pub(crate) const INLINE_BYTES: usize = 2048;
/// Maximum number of workers that a job remembers to avoid.
const MAX_AVOIDED: usize = 8;
/// A job that this many workers have declined is treated as declined by all.
pub(crate) const MAX_DECLINED: usize = 1000;
/// A job runs alone after this many interruptions, because it may be what crashes its workers.
const ISOLATE_AFTER: u32 = 2;
/// Extra time for a worker to start an attempt and report its timeout before the master revokes it.
const REPORT_GRACE: Duration = Duration::from_secs(5);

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
    pub(super) result_bytes: usize,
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

    /// Whether an attempt has counted, or has snoozed.
    pub fn has_started(&self) -> bool {
        self.attempts > 0 || self.snoozes > 0
    }

    /// Whether this record takes back the attempt of `running`, whose handler has done nothing. After a worker's fault, it may have.
    pub fn takes_back(&self, running: &Record) -> bool {
        running.state == JobState::Running
            && self.attempts < running.attempts
            && self.snoozes == running.snoozes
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
            },
            JobState::Running => self.options.time_limit() + REPORT_GRACE,
            state => self.options.retained_for(state == JobState::Failed),
        }
    }

    pub fn assigned(&self, assignment: Assignment) -> Self {
        let (attempts, assignment) = (self.attempts.saturating_add(1), Some(assignment));
        Record {
            state: JobState::Running,
            attempts,
            assignment,
            is_ahead: false,
            returned: None,
            retry_delay_ms: None,
            ..self.clone()
        }
    }

    /// The record after a handler has returned.
    pub fn ended(&self, outcome: Result<Bytes, Failure>) -> Self {
        match outcome {
            Ok(result) if result.len() > MAX_DATA_BYTES => self.failed(&Failure::permanent(format!(
                "result of {} bytes exceeds the limit of {MAX_DATA_BYTES} bytes",
                result.len()
            ))),
            Ok(result) => self.succeeded().with_result(result),
            Err(failure) => self.failed(&failure),
        }
    }

    pub fn succeeded(&self) -> Self {
        let mut next = Record {
            state: JobState::Succeeded,
            error: None,
            is_ahead: false,
            declined: Vec::new(),
            ..self.clone()
        };
        next.assignment.iter_mut().for_each(|assignment| assignment.node = Name::default());
        next
    }

    pub fn with_result(self, result: Bytes) -> Self {
        // The submitter of a plain task sees only its status node.
        let has_result_node = result.len() > INLINE_BYTES || self.task_zxid.is_some();
        Record {
            has_result_node,
            result_bytes: if has_result_node { 0 } else { result.len() },
            result,
            ..self
        }
    }

    pub fn cancelled(&self) -> Self {
        let next =
            Record { state: JobState::Cancelled, declined: Vec::new(), returned: None, ..self.clone() };
        self.taken(self.logged(next, AttemptOutcome::Cancelled))
    }

    /// Notes in the record that ends the running attempt that its handler may still be running.
    fn taken(&self, mut next: Record) -> Self {
        next.taken_from.extend(self.running().filter(|grant| grant.is_shared()).cloned());
        next.taken_from.drain(..next.taken_from.len().saturating_sub(MAX_AVOIDED));
        next
    }

    /// Fails a pending job without an attempt.
    pub fn abandoned(&self, error: &str) -> Self {
        Record { state: JobState::Failed, error: Some(error.to_owned()), ..self.cancelled() }
    }

    /// Cancels a pending job that is not needed. One that has started may be half done, so it fails instead.
    pub fn skipped(&self, reason: &str) -> Self {
        if self.has_started() {
            return self.abandoned(&format!("it had started, but after a retry, {reason}"));
        }
        Record { skipped: true, error: Some(format!("skipped, because {reason}")), ..self.cancelled() }
    }

    pub fn missed_deadline(&self) -> Self {
        let within = from_millis(self.rules().start_within_ms.unwrap_or(0));
        self.abandoned(&format!("missed its start deadline: it did not start within {within:?}"))
    }

    /// Ends the delay, the backoff or the snooze of a pending job, and its start deadline.
    pub fn due_now(&self) -> Self {
        let woken = if self.is_snoozed() { self.snoozes } else { self.woken };
        Record {
            options: self.options.undelayed(),
            retry_delay_ms: Some(0),
            woken,
            ..self.without_deadline()
        }
    }

    /// Takes back the running attempt, and lets the job wait. Neither the job nor its worker is charged.
    pub fn deferred(&self, delay: Duration) -> Self {
        Record {
            state: JobState::Pending,
            attempts: self.attempts.saturating_sub(1),
            assignment: None,
            error: None,
            declined: Vec::new(),
            retry_delay_ms: Some(to_millis(delay)),
            ..self.clone()
        }
    }

    /// Gives back a job that was granted ahead, as if it had never been.
    pub fn unstarted(&self) -> Self {
        Record { is_ahead: false, retry_delay_ms: None, ..self.deferred(Duration::ZERO) }
    }

    /// Restores the budget of failures and interruptions. Attempt numbers continue.
    pub fn retried(&self) -> Self {
        let (state, error, retry_delay_ms) = (JobState::Pending, None, None);
        Record {
            state,
            failures: 0,
            interruptions: 0,
            error,
            retry_delay_ms,
            bytes: None,
            skipped: false,
            retried_snoozes: self.snoozes,
            ..self.without_deadline()
        }
    }

    pub fn failed(&self, failure: &Failure) -> Self {
        let returned = match failure.kind {
            FailureKind::WorkerFault => Returned::WorkerFault,
            FailureKind::Unsupported => Returned::Unsupported,
            FailureKind::Snooze => {
                let delay = failure.retry_delay().unwrap_or_default();
                // It has just run without harm, so it need not avoid a worker or run alone.
                let (snoozes, avoid, tried) = (self.snoozes.saturating_add(1), Vec::new(), Vec::new());
                return Record { snoozes, avoid, tried, interruptions: 0, ..self.deferred(delay) };
            }
            FailureKind::Retryable | FailureKind::Permanent => {
                return self.logged(self.charged(failure), AttemptOutcome::Failed);
            }
        };
        let mut next = self.unassigned();
        next.error = Some(truncate(&failure.message).to_owned());
        next.returned = Some(returned);
        next.retry_delay_ms = failure.retry_delay().map(to_millis);
        if let (Returned::Unsupported, Some(assignment)) = (returned, &self.assignment) {
            push_unique(&mut next.declined, nonce(&assignment.worker), MAX_DECLINED);
        }
        next
    }

    /// Every worker has declined the job, which counts as one failed attempt.
    pub fn declined_by_all(&self) -> Self {
        let failure = Failure::from(self.error.as_deref().unwrap_or("no worker supports the job"));
        let mut next = Record { attempts: self.attempts.saturating_add(1), ..self.charged(&failure) };
        let attempt = next.last_attempt(AttemptOutcome::Declined);
        attempt.into_iter().for_each(|attempt| history::append(&mut next.history, attempt));
        next
    }

    pub fn timed_out(&self) -> Self {
        self.timed_out_with(None)
    }

    /// `detail` is the error that the handler returned when it was told to stop. Its end is retained.
    pub fn timed_out_with(&self, detail: Option<&str>) -> Self {
        let mut error = format!("attempt timed out after {:?}", self.options.time_limit());
        if let Some(text) = detail.filter(|text| !text.is_empty()) {
            error.push_str(": ");
            let excess = (error.len() + text.len()).saturating_sub(MAX_MESSAGE_BYTES);
            error.extend((excess..text.len()).find_map(|start| text.get(start..)));
        }
        self.logged(self.charged(&error.into()), AttemptOutcome::TimedOut)
    }

    /// Takes the job from its worker, which has not reported in time or is gone. `has_started` is whether the worker has
    /// written to the grant. Nobody knows whether an attempt that was granted ahead has started, so it is not charged.
    pub fn revoked(&self, cause: Revocation, has_started: bool) -> Self {
        let next = match cause {
            _ if self.is_ahead || !(has_started || self.starts_eagerly()) => self.unassigned(),
            Revocation::Overdue => self.timed_out(),
            Revocation::Orphaned => self.interrupted(),
            Revocation::Stopped => self.released(),
        };
        if cause == Revocation::Overdue { self.taken(next) } else { next }
    }

    /// Ends the attempt of a worker that was asked to stop. It counts towards no limit, and the job is due at once.
    pub fn released(&self) -> Self {
        let (state, error) = (JobState::Pending, Some("worker was stopped".to_owned()));
        self.logged(
            Record { state, error, retry_delay_ms: Some(0), ..self.clone() },
            AttemptOutcome::Interrupted,
        )
    }

    /// Shrinks the record of a pending job to the size that it had at its submission. The empty error keeps the backoff.
    pub fn without_history(&self) -> Self {
        Record {
            assignment: None,
            avoid: Vec::new(),
            tried: Vec::new(),
            history: Vec::new(),
            error: self.error.as_ref().map(|_| String::new()),
            duration_ms: None,
            ..self.clone()
        }
    }

    /// Adds a failed attempt to the history and to the workers that have tried the job, which ended at `ended_ms`.
    pub fn with_last_failure(&self, error: &str, ended_ms: i64) -> Self {
        let mut next = self.unsuccessful(error, self.state == JobState::Failed);
        if let Some(attempt) = next.last_attempt(AttemptOutcome::Failed) {
            let started_ms = ended_ms.saturating_sub_unsigned(self.duration_ms.unwrap_or(0));
            history::append(&mut next.history, AttemptInfo { started_ms, ..attempt });
        }
        next
    }

    pub fn interrupted(&self) -> Self {
        let interruptions = self.interruptions.saturating_add(1);
        let error = format!("worker stopped or lost its session (interruption {interruptions})");
        let next = self.unsuccessful(&error, interruptions >= self.options.max_interruptions);
        self.logged(Record { interruptions, ..next }, AttemptOutcome::Interrupted)
    }

    /// The retained unsuccessful attempts, and then the running or successful one.
    pub fn attempt_history(&self) -> Vec<AttemptInfo> {
        let last = match self.state {
            JobState::Running => self.last_attempt(AttemptOutcome::Running),
            JobState::Succeeded => self.last_attempt(AttemptOutcome::Succeeded).map(|attempt| AttemptInfo {
                started_ms: self.updated_ms.saturating_sub_unsigned(self.duration_ms.unwrap_or(0)),
                ended_ms: Some(self.updated_ms),
                ..attempt
            }),
            _ => None,
        };
        self.history.iter().cloned().chain(last).collect()
    }

    /// How the last attempt ended, unless it succeeded or the job is running again.
    pub fn last_setback(&self) -> Option<AttemptOutcome> {
        let is_last =
            !matches!(self.state, JobState::Running | JobState::Succeeded) && self.returned.is_none();
        self.history.last().filter(|_| is_last).map(|attempt| attempt.outcome)
    }

    /// Whether the error is that of an attempt that exceeded its time limit.
    pub fn has_timed_out(&self) -> bool {
        let last = self.history.iter().rfind(|attempt| attempt.error.is_some());
        last.is_some_and(|attempt| attempt.outcome == AttemptOutcome::TimedOut && attempt.error == self.error)
    }

    fn last_attempt(&self, outcome: AttemptOutcome) -> Option<AttemptInfo> {
        Some(AttemptInfo {
            number: self.attempts,
            worker: without_nonce(&self.assignment.as_ref()?.worker).to_owned(),
            started_ms: self.updated_ms,
            ended_ms: None,
            outcome,
            error: (self.error.clone())
                .filter(|_| !matches!(outcome, AttemptOutcome::Running | AttemptOutcome::Cancelled)),
        })
    }

    /// Adds the running attempt, if there is one, to the history of the record that ends it.
    fn logged(&self, mut next: Record, outcome: AttemptOutcome) -> Record {
        if let Some(attempt) = self.running().and_then(|_| next.last_attempt(outcome)) {
            history::append(&mut next.history, attempt);
        }
        next
    }

    /// Counts a failed attempt.
    fn charged(&self, failure: &Failure) -> Self {
        let (failures, retry_delay_ms) =
            (self.failures.saturating_add(1), failure.retry_delay().map(to_millis));
        let is_final = failure.is_permanent() || failures >= self.options.max_attempts;
        Record {
            failures,
            retry_delay_ms,
            declined: Vec::new(),
            ..self.unsuccessful(&failure.message, is_final)
        }
    }

    /// Withdraws an assignment that never started. It counts towards no limit.
    pub fn unassigned(&self) -> Self {
        let attempts = self.attempts.saturating_sub(1);
        Record { attempts, error: self.error.clone(), ..self.unsuccessful("", false) }
    }

    fn unsuccessful(&self, error: &str, is_final: bool) -> Self {
        let mut next = self.clone();
        next.state = if is_final { JobState::Failed } else { JobState::Pending };
        next.error = Some(truncate(error).to_owned());
        next.returned = None;
        if let Some(assignment) = &self.assignment {
            push_unique(&mut next.avoid, without_nonce(&assignment.worker), MAX_AVOIDED);
            push_unique(&mut next.tried, nonce(&assignment.worker), MAX_AVOIDED);
        }
        next
    }
}

/// Moves `item` to the end of a list, and drops the oldest items beyond `limit`.
fn push_unique(list: &mut Vec<String>, item: &str, limit: usize) {
    list.retain(|other| other != item);
    list.push(item.to_owned());
    list.drain(..list.len().saturating_sub(limit));
}

pub(crate) fn truncate(message: &str) -> &str {
    (0..=MAX_MESSAGE_BYTES.min(message.len())).rev().find_map(|end| message.get(..end)).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn assigned_to(record: &Record, worker: &str) -> Record {
        record.assigned(Assignment { worker: worker.into(), node: "job@1".into() })
    }

    #[test]
    fn failures_and_interruptions_have_separate_budgets() {
        let record = Record::new(JobOptions::default().max_attempts(2).max_interruptions(2));
        let record = record.timed_out().interrupted().unassigned();
        assert_eq!(record.state, JobState::Pending);
        assert_eq!(record.timed_out().state, JobState::Failed);
        assert_eq!(record.interrupted().state, JobState::Failed);
        assert_eq!(record.timed_out().retried().timed_out().state, JobState::Pending);
    }

    #[test]
    fn a_job_starts_eagerly_only_if_it_can_be_retried() {
        for (attempts, interruptions) in [(1, 1), (1, 2), (2, 1), (2, 2)] {
            let options = JobOptions::default().max_attempts(attempts).max_interruptions(interruptions);
            let first = assigned_to(&Record::new(options), "w@1");
            assert_eq!(first.starts_eagerly(), (attempts, interruptions) == (2, 2));
            assert!(!assigned_to(&first.unassigned(), "w@1").starts_eagerly());
        }
    }

    #[test]
    fn the_last_attempt_after_an_interruption_runs_alone() {
        for (limit, alone_after) in [(2, 1), (3, 2), (10, 2)] {
            let record = Record::new(JobOptions::default().max_interruptions(limit));
            let history = std::iter::successors(Some(record), |record| Some(record.interrupted()));
            assert_eq!(history.take_while(|record| !record.runs_alone()).count(), alone_after);
        }
    }

    #[test]
    fn messages_are_truncated_between_characters() {
        assert_eq!(truncate(&"中".repeat(1000)), "中".repeat(682));
    }
}
