//! Runs the handler or the compensation, whichever the job's phase calls for.

use bytes::Bytes;
use serde::de::DeserializeOwned;

use super::attempt::Backend;
use super::call::{Call, decode};
use super::flow::Obstacle;
use crate::jobs::error::validate_name;
use crate::jobs::format::record::Phase;
use crate::jobs::store::Store;
use crate::jobs::{Attempt, Checkpoint, Failure, JobError, RecordedStep, SpanKind};

/// A handler that works on encoded payloads and results.
pub(crate) type Handler = std::sync::Arc<dyn Fn(Bytes, Attempt) -> Run<Result<Bytes, Failure>> + Send + Sync>;
type Run<T> = futures::future::BoxFuture<'static, T>;
/// Cancels jobs as a client does.
pub(crate) type Cancel = fn(Store, Vec<String>) -> Run<Result<(), JobError>>;

#[derive(Clone)]
pub(crate) struct Handlers {
    pub handler: Handler,
    pub compensation: Option<Handler>,
    pub cancel: Cancel,
}

/// # Compensating
///
/// A [compensation](crate::jobs::Worker::compensation) learns from these what there is to undo.
impl Attempt {
    /// Whether the handler has begun the step with this name. One that is not [recorded](Attempt::recorded) has failed, but may
    /// have had its effect all the same, for example if only its reply was lost.
    pub async fn has_begun(&self, name: &str) -> Result<bool, Failure> {
        let call = Call::new(self, SpanKind::Step, name);
        let has_begun = self.shared.checkpointer.read(|checkpoint| checkpoint.has_begun(name)).await;
        call.end(has_begun.map_err(Obstacle::from)).await
    }

    /// The result that the handler has recorded for a step, or the value of an event that the job was sent, decoded as JSON.
    /// An event that a compensation finds missing is refused from then on.
    pub async fn recorded<T: DeserializeOwned>(&self, name: &str) -> Result<Option<T>, Failure> {
        let text = self.raw_recorded(name).await?;
        let call = Call::new(self, SpanKind::Step, name);
        let decode = |text: String| decode(&format!("the recorded result of step {name:?}"), text.as_bytes());
        call.end(text.map(decode).transpose()).await
    }

    /// Like [`recorded`](Attempt::recorded), without decoding.
    pub async fn raw_recorded(&self, name: &str) -> Result<Option<String>, Failure> {
        let call = Call::new(self, SpanKind::Step, name);
        let read = async {
            let step =
                self.shared.checkpointer.read(|checkpoint| checkpoint.find(name, false).cloned()).await?;
            match step.filter(|step| step.kind != SpanKind::Event) {
                Some(step) => Ok(Some(step.result)),
                None if validate_name(name).is_err() => Ok(None),
                None => {
                    // The compensation acts on the answer, so the event must not come afterwards.
                    if call.compensates() && self.read_event(name).await?.is_none() {
                        self.shared.checkpointer.change_with(|_| {}, self.closing_event(name, true)).await?;
                    }
                    Ok(self.read_event(name).await?.and_then(|data| String::from_utf8(data.into()).ok()))
                }
            }
        };
        let value = Box::pin(read).await;
        call.end(value).await
    }

    /// Whether the job has been cancelled, and now completes a step that it has begun, or is being compensated.
    pub fn is_cancelled(&self) -> bool {
        self.shared.undo.as_ref().is_some_and(|undo| undo.error.is_none())
    }

    /// The error with which the job has failed, if it is being compensated for that.
    pub fn error(&self) -> Option<&str> {
        self.shared.undo.as_ref()?.error.as_deref()
    }
}

impl Handlers {
    pub async fn run(&self, payload: Bytes, attempt: &Attempt) -> Result<Bytes, Failure> {
        let mut handler = &self.handler;
        if let Some(phase) = attempt.shared.phase() {
            let call = Call::new(attempt, SpanKind::Step, "");
            handler = Box::pin(async { call.end(self.prepare(attempt, phase).await).await }).await?;
        }
        let result = handler(payload, attempt.clone()).await;
        if attempt.shared.flow.is_used() {
            let call = Call::new(attempt, SpanKind::Step, "");
            Box::pin(async { call.end(conclude(attempt, &result).await).await }).await?;
        }
        result
    }

    /// Ends the children of a job that is being undone, and chooses what is to run.
    async fn prepare(&self, attempt: &Attempt, phase: Phase) -> Result<&Handler, Obstacle> {
        let checkpoint = attempt.shared.checkpointer.read(Checkpoint::clone).await?;
        let children = checkpoint.children();
        if let Backend::Queue(claim) = &attempt.shared.backend
            && !children.is_empty()
        {
            (self.cancel)(claim.grant.store.clone(), children.clone()).await?;
        }
        match phase {
            // A handler without steps would run whole again.
            Phase::Settling if checkpoint.progress() == 0 => Err(Obstacle::Settled),
            Phase::Settling => {
                let cut_off = checkpoint.begun.into_iter().filter(|step| step.in_doubt);
                attempt.shared.flow.state().unreached = cut_off.map(|step| step.name).collect();
                Ok(&self.handler)
            }
            Phase::Compensating => {
                attempt.finished_children(&children).await?;
                attempt.note_seen_failures().await?;
                Ok(self
                    .compensation
                    .as_ref()
                    .ok_or(Failure::unsupported("this worker has no compensation"))?)
            }
        }
    }
}

async fn conclude(attempt: &Attempt, result: &Result<Bytes, Failure>) -> Result<(), Obstacle> {
    let shared = &attempt.shared;
    match result {
        _ if shared.flow.ending().is_some() => Ok(()),
        // It has not done all its work if a child that it does not wait for was cancelled.
        Ok(_) if shared.phase() == Some(Phase::Settling) => {
            attempt.finished_children(&shared.checkpointer.read(Checkpoint::children).await?).await.map(drop)
        }
        Ok(_) => attempt.note_seen_failures().await,
        // A compensation must succeed in the end, so its next attempt gets new children for those that have failed.
        Err(failure) if shared.phase() == Some(Phase::Compensating) && !failure.is_snooze() => {
            let failed =
                Vec::from_iter(shared.flow.state().seen_failures.iter().map(|job| job.id.to_string()));
            if !failed.is_empty() {
                attempt.note_seen_failures().await?;
                let is_kept = |step: &RecordedStep| {
                    !step.compensates || !step.children().iter().any(|id| failed.contains(id))
                };
                shared.checkpointer.change(|checkpoint| checkpoint.steps.retain(is_kept)).await?;
            }
            Ok(())
        }
        Err(_) => Ok(()),
    }
}
