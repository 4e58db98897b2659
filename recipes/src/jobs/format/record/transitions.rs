//! The state transitions of a record, and the history of attempts that they leave.

use std::time::Duration;

use bytes::Bytes;

use super::{INLINE_BYTES, MAX_DECLINED, Phase, Record, Returned, Revocation};
use crate::jobs::error::FailureKind;
use crate::jobs::format::history;
use crate::jobs::format::names::{Name, nonce, without_nonce};
use crate::jobs::format::options::{from_millis, to_millis};
use crate::jobs::format::worker::Assignment;
use crate::jobs::{AttemptInfo, AttemptOutcome, Failure, JobState, MAX_DATA_BYTES, MAX_MESSAGE_BYTES};

/// Maximum number of workers that a job remembers to avoid.
const MAX_AVOIDED: usize = 8;

impl Record {
    pub fn assigned(&self, assignment: Assignment) -> Self {
        let (attempts, assignment) = (self.attempts.saturating_add(1), Some(assignment));
        Record {
            state: JobState::Running,
            attempts,
            assignment,
            is_ahead: false,
            returned: None,
            retry_delay_ms: None,
            awaits: None,
            compensates: self.needs_compensation(),
            ..self.clone()
        }
    }

    /// The record after a handler has returned.
    pub fn ended(&self, outcome: Result<Bytes, Failure>) -> Self {
        match outcome {
            Ok(_) if self.phase() == Some(Phase::Compensating) => self.compensated(),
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
            undo: None,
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
        self.taken(self.logged(self.closed(JobState::Cancelled), AttemptOutcome::Cancelled))
    }

    fn closed(&self, state: JobState) -> Self {
        Record { state, declined: Vec::new(), returned: None, awaits: None, ..self.clone() }
    }

    /// Notes in the record that ends the running attempt that its handler may still be running.
    fn taken(&self, mut next: Record) -> Self {
        next.taken_from.extend(self.running().filter(|grant| grant.is_shared()).cloned());
        next.taken_from.drain(..next.taken_from.len().saturating_sub(MAX_AVOIDED));
        next
    }

    /// Fails a pending job without an attempt.
    pub fn abandoned(&self, error: &str) -> Self {
        Record { error: Some(error.to_owned()), ..self.closed(JobState::Failed) }.unless_undone()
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
            declined: Vec::new(),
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
        next.unless_undone()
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
    /// written to the grant. Nobody knows whether an attempt that was granted ahead has started, so it keeps its
    /// number, but counts towards no limit.
    pub fn revoked(&self, cause: Revocation, has_started: bool) -> Self {
        let next = match cause {
            _ if self.is_ahead => {
                let next =
                    self.unsuccessful("worker stopped or lost its session; the job may have started", false);
                self.logged(Record { retry_delay_ms: Some(0), ..next }, AttemptOutcome::Interrupted)
            }
            _ if !(has_started || self.starts_eagerly()) => self.unassigned(),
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

    /// Adds the running attempt, if there is one, to the history of the record that ends it. A compensation then takes its course.
    fn logged(&self, mut next: Record, outcome: AttemptOutcome) -> Record {
        if let Some(attempt) = self.running().and_then(|_| next.last_attempt(outcome)) {
            history::append(&mut next.history, attempt);
        }
        next.unless_undone()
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
    use crate::jobs::JobOptions;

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
    fn an_attempt_that_was_granted_ahead_to_a_lost_worker_has_a_number_but_no_charge() {
        let ahead = Record { is_ahead: true, ..assigned_to(&Record::default(), "w@1") };
        let next = ahead.revoked(Revocation::Orphaned, false);
        assert_eq!((next.attempts, next.interruptions, next.failures), (1, 0, 0));
        assert_eq!(
            (next.last_setback(), next.due_after()),
            (Some(AttemptOutcome::Interrupted), Duration::ZERO)
        );
    }

    #[test]
    fn messages_are_truncated_between_characters() {
        assert_eq!(truncate(&"中".repeat(1000)), "中".repeat(682));
    }
}
