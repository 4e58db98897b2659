//! How an attempt has ended, and what it leaves in the job's record and timeline.

use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;

use super::flow::Ending;
use super::grant::Claim;
use crate::jobs::format::names::without_nonce;
use crate::jobs::format::record::{Awaits, Phase, Record};
use crate::jobs::{Attempt, Checkpoint, Failure, Span, SpanKind};

pub(super) enum Outcome {
    Returned(Result<Bytes, Failure>),
    /// With the error that the handler returned in its grace period.
    TimedOut(Option<Failure>),
    /// The handler was dropped for a sleep or a wait.
    Suspended(Duration, Awaits),
    /// The job is being undone, and its handler has nothing more to complete.
    Settled,
    /// The session may have expired.
    Interrupted,
    /// The worker drains, and the handler has reached its next step or the drain's deadline.
    Stopped,
    /// The job was taken from this attempt, so there is nothing to report.
    Revoked,
}

impl Outcome {
    pub fn name(&self) -> &'static str {
        match self {
            Outcome::Returned(Ok(_)) => "succeeded",
            Outcome::Returned(Err(failure)) if failure.is_worker_fault() || failure.is_unsupported() => {
                "declined"
            }
            Outcome::Returned(Err(failure)) if failure.is_snooze() => "snoozed",
            Outcome::Suspended(..) | Outcome::Settled => "snoozed",
            Outcome::Returned(Err(_)) => "failed",
            Outcome::TimedOut(_) => "timed_out",
            Outcome::Interrupted | Outcome::Stopped => "interrupted",
            Outcome::Revoked => "revoked",
        }
    }

    /// The record that follows `running`. There is none if the job was taken from the attempt.
    pub fn record(self, running: &Record, checkpoint: Option<&Checkpoint>) -> Option<Record> {
        let progressed = checkpoint.map(|checkpoint| running.with_progress(checkpoint));
        let (running, is_settling) =
            (progressed.as_ref().unwrap_or(running), running.phase() == Some(Phase::Settling));
        Some(match self {
            Outcome::Returned(Err(failure)) if is_settling && failure.is_snooze() => running.settled(),
            // A handler that cannot read its records has nothing to complete, unless a step has begun.
            Outcome::Returned(Err(failure))
                if is_settling
                    && failure.is_unsupported()
                    && checkpoint.is_some_and(|it| it.begun.is_empty()) =>
            {
                running.settled()
            }
            // The handler has had its last word.
            Outcome::Returned(Err(failure))
                if failure.is_permanent() && !checkpoint.is_some_and(Checkpoint::has_doubts) =>
            {
                running.failed(&failure).without_settling()
            }
            Outcome::Returned(result) => running.ended(result),
            Outcome::TimedOut(failure) => running.timed_out_with(failure.as_ref().map(Failure::message)),
            Outcome::Suspended(delay, awaits) => running.suspended(delay, awaits),
            Outcome::Settled => running.settled(),
            Outcome::Interrupted => running.interrupted(),
            Outcome::Stopped => running.released(),
            Outcome::Revoked => return None,
        })
    }

    /// Stores the log and the timeline of an attempt that has either, and returns its checkpoint.
    pub async fn store_notes(&self, attempt: &Attempt, claim: &Claim) -> Option<Checkpoint> {
        let shared = &attempt.shared;
        let has_checkpoint = claim.may_have_checkpoint.load(Ordering::SeqCst);
        let checkpoint =
            if has_checkpoint { shared.checkpointer.read(Checkpoint::clone).await.ok() } else { None };
        let outcome = match self {
            Outcome::Returned(Ok(_)) if shared.phase() == Some(Phase::Compensating) => "compensated",
            Outcome::Suspended(..) => "suspended",
            Outcome::Settled => "settled",
            outcome => outcome.name(),
        };
        let span = Span::new(
            SpanKind::Attempt,
            without_nonce(&claim.grant.assignment.worker),
            shared.flow.assigned_ms(),
        );
        let span =
            Span { ended_ms: Some(shared.flow.now_ms()), outcome: Some(outcome.replace('_', " ")), ..span };
        shared.log.note(|journal| {
            // The checkpoint is deleted with a success.
            journal
                .steps
                .extend(checkpoint.iter().filter(|_| outcome == "succeeded").flat_map(Checkpoint::spans));
            journal.spans.push(span);
        });
        shared.log.write(claim).await;
        checkpoint
    }
}

impl From<Ending> for Outcome {
    fn from(ending: Ending) -> Self {
        match ending {
            Ending::Suspended(delay, awaits) => Outcome::Suspended(delay, awaits),
            Ending::Left => Outcome::Stopped,
            Ending::Settled => Outcome::Settled,
            Ending::Failed(failure) => Outcome::Returned(Err(failure)),
        }
    }
}
