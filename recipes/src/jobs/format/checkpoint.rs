//! What a job's attempts leave for the next one: a state, and the results of steps.

use serde::{Deserialize, Serialize};

use super::journal::{Span, SpanKind};
use super::json::{is_default, to_json};
use crate::jobs::{JobError, MAX_ATOMIC_JOBS, MAX_CHECKPOINT_BYTES, shard_id};

/// A job's [state](crate::jobs::Attempt::save_checkpoint) and its recorded [steps](crate::jobs::Attempt::step). The values are
/// text, which is JSON unless a command or a `raw_` method has stored them.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct Checkpoint {
    /// The last saved state.
    #[serde(skip_serializing_if = "is_default")]
    pub state: Option<String>,
    /// The steps, in the order in which they were recorded. A wait moves to the end when it ends.
    #[serde(skip_serializing_if = "is_default")]
    pub steps: Vec<RecordedStep>,
    /// For a job with a compensation, the steps that have begun and are not recorded.
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) begun: Vec<Begun>,
}

/// A step that later attempts skip.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct RecordedStep {
    /// Its name.
    pub name: String,
    /// Its encoded result.
    pub result: String,
    /// A sleep, a wait or a submission of children is recorded when it begins. Its result is the library's own.
    #[serde(default, skip_serializing_if = "is_default")]
    pub kind: SpanKind,
    /// Whether it belongs to the job's compensation.
    #[serde(default, skip_serializing_if = "is_default")]
    pub compensates: bool,
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) started_ms: Option<i64>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) ended_ms: Option<i64>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Begun {
    pub name: String,
    /// It has not failed either, so it is running or was cut off.
    pub in_doubt: bool,
}

impl RecordedStep {
    pub(crate) fn new(name: &str, result: String) -> Self {
        let (name, kind) = (name.to_owned(), SpanKind::Step);
        RecordedStep { name, result, kind, compensates: false, started_ms: None, ended_ms: None }
    }

    /// The IDs of the children that this step has submitted.
    pub(crate) fn children(&self) -> Vec<String> {
        let children = (self.kind == SpanKind::Children).then(|| serde_json::from_str(&self.result).ok());
        children.flatten().as_ref().map(Submitted::ids).unwrap_or_default()
    }
}

impl Checkpoint {
    /// The encoded result of one of the handler's steps, if it is recorded.
    pub fn step(&self, name: &str) -> Option<&str> {
        self.find(name, false).map(|step| step.result.as_str())
    }

    pub(crate) fn find(&self, name: &str, compensates: bool) -> Option<&RecordedStep> {
        self.steps.iter().find(|step| step.name == name && step.compensates == compensates)
    }

    pub(crate) fn has_begun(&self, name: &str) -> bool {
        self.step(name).is_some() || self.begun.iter().any(|step| step.name == name)
    }

    /// Zero until a step has begun, and then one more than the recorded steps.
    pub(crate) fn progress(&self) -> u32 {
        if self.steps.is_empty() && self.begun.is_empty() { 0 } else { 1 + self.steps.len() as u32 }
    }

    pub(crate) fn has_doubts(&self) -> bool {
        self.begun.iter().any(|step| step.in_doubt)
    }

    /// The IDs of the handler's children, without those of the compensation.
    pub(crate) fn children(&self) -> Vec<String> {
        self.steps.iter().filter(|step| !step.compensates).flat_map(RecordedStep::children).collect()
    }

    /// The steps whose times are known.
    pub(crate) fn spans(&self) -> impl Iterator<Item = Span> {
        self.steps.iter().filter_map(|step| {
            Some(Span { ended_ms: step.ended_ms, ..Span::new(step.kind, &step.name, step.started_ms?) })
        })
    }

    /// The limit does not count the times of the steps. The steps of a compensation have as much again, so that it can run after a
    /// handler has reached the limit.
    pub(crate) fn encode(&self) -> Result<Vec<u8>, JobError> {
        let data = to_json(self);
        for compensates in [false, true].into_iter().filter(|_| data.len() > MAX_CHECKPOINT_BYTES) {
            let steps = self.steps.iter().filter(|step| step.compensates == compensates);
            let steps = steps.map(|step| RecordedStep::new(&step.name, step.result.clone())).collect();
            let rest = if compensates { Checkpoint::default() } else { self.clone() };
            let bytes = to_json(&Checkpoint { steps, ..rest }).len();
            if bytes > MAX_CHECKPOINT_BYTES {
                return Err(JobError::CheckpointTooLarge(bytes));
            }
        }
        Ok(data)
    }
}

/// The data of an event's node once its wait has timed out. No text has this byte.
pub(crate) const TIMED_OUT: &[u8] = b"\xff";

/// The result of a step that [sleeps](crate::jobs::Attempt::sleep).
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(crate) struct Sleep {
    /// By the server's clock.
    pub until_ms: i64,
    /// How often the job had snoozed before. An operator who ends a later snooze ends this sleep.
    pub snoozes: u32,
}

/// The result of a step that waits for an [event](crate::jobs::Attempt::event). Once it has ended, no value means a timeout.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct EventWait {
    pub until_ms: i64,
    #[serde(default, skip_serializing_if = "is_default")]
    pub value: Option<String>,
}

/// The result of a step that submits children: the ID of the only one, or what those of `count` begin with.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Submitted {
    pub id: String,
    #[serde(default, skip_serializing_if = "is_default")]
    pub count: Option<u32>,
}

impl Submitted {
    pub fn ids(&self) -> Vec<String> {
        match self.count {
            None => vec![self.id.clone()],
            Some(count) => (0..count).take(MAX_ATOMIC_JOBS).map(|index| shard_id(&self.id, index)).collect(),
        }
    }
}
