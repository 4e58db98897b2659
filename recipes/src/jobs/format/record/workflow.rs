//! What a record says of a job's steps, waits and compensation.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::Record;
use crate::jobs::format::checkpoint::Checkpoint;
use crate::jobs::format::journal::SpanKind;
use crate::jobs::format::json::is_default;
use crate::jobs::{Failure, JobState};

/// A compensation is retried without end, so it needs a pause whatever the job's backoff.
const COMPENSATION_DELAY: Duration = Duration::from_secs(1);

/// A suspended job is due as soon as one of these events exists, or one of these jobs has finished or is gone.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Awaits {
    #[serde(skip_serializing_if = "is_default")]
    pub events: Vec<String>,
    #[serde(skip_serializing_if = "is_default")]
    pub jobs: Vec<String>,
}

/// A job with a compensation has failed for good or was cancelled.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Undo {
    pub phase: Phase,
    /// The error with which it fails in the end. Without one, it is cancelled.
    #[serde(default, skip_serializing_if = "is_default")]
    pub error: Option<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Phase {
    /// The handler completes the steps that it has begun, and may still succeed.
    Settling,
    Compensating,
}

impl Record {
    /// About what the cancellation of a job with a compensation adds to its record.
    pub(in crate::jobs::format) const UNDO_BYTES: usize = 50;

    pub fn phase(&self) -> Option<Phase> {
        self.undo.as_ref().map(|undo| undo.phase)
    }

    /// Whether the job is compensated if it does not succeed.
    pub fn needs_compensation(&self) -> bool {
        self.compensates && self.has_started()
    }

    /// Whether discarding the job would leave a workflow half done.
    pub fn is_under_way(&self) -> bool {
        let is_workflow = self.steps > 0 || self.snoozes > 0 || self.needs_compensation();
        is_workflow && !self.state.is_finished()
    }

    /// The jobs that must finish before this one runs. A compensation waits for none.
    pub fn dependencies(&self, id: &str) -> Vec<String> {
        if self.undo.is_some() { Vec::new() } else { self.rules().dependencies(id) }
    }

    /// Takes note of what the running attempt has recorded. A new step renews the budget of attempts.
    pub fn with_progress(&self, checkpoint: &Checkpoint) -> Self {
        let mut next = self.clone();
        next.has_children = checkpoint.steps.iter().any(|step| step.kind == SpanKind::Children);
        if checkpoint.progress() > self.steps {
            (next.steps, next.failures, next.interruptions) = (checkpoint.progress(), 0, 0);
        }
        next
    }

    pub fn suspended(&self, delay: Duration, awaits: Awaits) -> Self {
        let awaits = (!is_default(&awaits)).then(|| Box::new(awaits));
        Record { awaits, ..self.failed(&Failure::snooze(delay)) }
    }

    /// Says in memory that what the job awaits has come.
    pub fn wake(&mut self) {
        (self.retry_delay_ms, self.awaits) = (Some(0), None);
    }

    /// Goes on to the compensation, if the job is settling.
    pub fn without_settling(self) -> Self {
        match self.phase() {
            Some(Phase::Settling) => Record { state: JobState::Failed, ..self }.unless_undone(),
            _ => self,
        }
    }

    /// Ends an attempt that has found nothing more to settle.
    pub fn settled(&self) -> Self {
        self.deferred(Duration::ZERO).without_settling()
    }

    /// Keeps a job with a compensation from failing or being cancelled, and moves it to its next phase instead.
    pub(super) fn unless_undone(self) -> Self {
        if !(self.needs_compensation() && matches!(self.state, JobState::Failed | JobState::Cancelled)) {
            return self;
        }
        let undo = match self.undo.as_deref() {
            None => {
                let error = (self.state == JobState::Failed).then(|| self.error.clone().unwrap_or_default());
                Undo { phase: Phase::Settling, error }
            }
            Some(Undo { phase: Phase::Settling, error }) => {
                Undo { phase: Phase::Compensating, error: error.clone() }
            }
            Some(_) => return Record { state: JobState::Pending, ..self },
        };
        // A handler that settles has the rest of its budget, and at least one attempt.
        let (failures, interruptions) =
            if undo.phase == Phase::Settling { (self.failures, self.interruptions) } else { (0, 0) };
        Record {
            state: JobState::Pending,
            undo: Some(Box::new(undo)),
            failures,
            interruptions,
            retry_delay_ms: Some(0),
            awaits: None,
            avoid: Vec::new(),
            tried: Vec::new(),
            declined: Vec::new(),
            options: self.options.undelayed(),
            ..self
        }
    }

    /// The record after the compensation has succeeded.
    pub(super) fn compensated(&self) -> Self {
        let error = self.undo.as_ref().and_then(|undo| undo.error.clone());
        let state = if error.is_some() { JobState::Failed } else { JobState::Cancelled };
        Record { state, error, declined: Vec::new(), ..self.clone() }
    }

    /// The shortest wait of a pending job.
    pub(super) fn least_delay(&self) -> Duration {
        let is_repeated =
            self.phase() == Some(Phase::Compensating) && (self.failures, self.interruptions) != (0, 0);
        if is_repeated && self.retry_delay_ms.is_none() { COMPENSATION_DELAY } else { Duration::ZERO }
    }
}
