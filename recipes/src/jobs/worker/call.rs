//! What a step, a sleep, a wait and a submission of children have in common: a name, a record, and the obstacles on the way.

use futures::future::OptionFuture;
use serde::de::DeserializeOwned;
use tokio::time::Instant;

use super::attempt::Backend;
use super::flow::{Busy, Ending, Obstacle};
use super::order::Contender;
use crate::jobs::format::record::{Awaits, Phase};
use crate::jobs::{Attempt, Checkpoint, Failure, JobError, MAX_NAME_BYTES, RecordedStep, SpanKind};

pub(super) struct Call<'a> {
    pub attempt: &'a Attempt,
    pub name: &'a str,
    kind: SpanKind,
    busy: Option<Busy<'a>>,
    contender: Option<Contender<'a>>,
    /// It has taken its name, and frees it if it is dropped.
    frees_name: bool,
}

/// A value that does not decode comes from another version of the application, which may also be the one that can use it.
pub(super) fn decode<T: DeserializeOwned>(what: &str, data: &[u8]) -> Result<T, Obstacle> {
    serde_json::from_slice(data).map_err(|error| mismatch(&format!("{what} does not decode: {error}")))
}

fn mismatch(cause: &str) -> Obstacle {
    Failure::unsupported(format!("version mismatch: {cause}")).into()
}

impl<'a> Call<'a> {
    pub fn new(attempt: &'a Attempt, kind: SpanKind, name: &'a str) -> Self {
        Call {
            attempt,
            name,
            kind,
            busy: Some(attempt.shared.flow.busy()),
            contender: None,
            frees_name: false,
        }
    }

    /// A call that waits for something.
    pub fn waiting(attempt: &'a Attempt, kind: SpanKind, name: &'a str) -> Self {
        let mut call = Call::new(attempt, kind, name);
        call.contender = Some(Contender::new(&attempt.shared.flow));
        call
    }

    /// Waits until this wait may return, which is by the position of its recorded end or else by `rank`. Returns whether that end is
    /// yet to be recorded.
    pub async fn win(&mut self, rank: usize) -> Result<bool, Obstacle> {
        let is_own = |step: &RecordedStep| step.name == self.name && step.compensates == self.compensates();
        let find = |checkpoint: &Checkpoint| {
            checkpoint
                .steps
                .iter()
                .position(is_own)
                .map(|position| (position, checkpoint.steps[position].ended_ms.is_some()))
        };
        let found = self.attempt.shared.checkpointer.read(find).await?;
        let rank = found.filter(|(_, has_ended)| *has_ended).map_or(rank, |(position, _)| position);
        self.rest();
        OptionFuture::from(self.contender.as_mut().map(|contender| contender.win(rank))).await;
        self.resume();
        self.attempt.shared.flow.require_open()?;
        Ok(found.is_some_and(|(_, has_ended)| !has_ended))
    }

    pub fn compensates(&self) -> bool {
        self.attempt.shared.phase() == Some(Phase::Compensating)
    }

    /// Takes the name, and returns what is recorded under it.
    pub async fn recorded(&mut self) -> Result<Option<RecordedStep>, Obstacle> {
        let (shared, name) = (&self.attempt.shared, self.name);
        shared.flow.require_open()?;
        if name.is_empty() || name.len() > MAX_NAME_BYTES {
            return Err(Failure::permanent(format!(
                "the name of a step must have 1 to {MAX_NAME_BYTES} bytes"
            ))
            .into());
        } else if !shared.flow.state().names.insert(name.to_owned()) {
            return Err(Failure::permanent(format!(
                "step {name:?} was used twice; give each step a name of its own"
            ))
            .into());
        }
        self.frees_name = true;
        let step =
            shared.checkpointer.read(|checkpoint| checkpoint.find(name, self.compensates()).cloned()).await?;
        // Earlier releases have recorded a sleep as a step.
        let is_same = |kind| kind == self.kind || (kind, self.kind) == (SpanKind::Step, SpanKind::Sleep);
        match step {
            Some(step) if !is_same(step.kind) => {
                Err(mismatch(&format!("{name:?} was recorded as another kind ({})", step.kind)))
            }
            step => Ok(step),
        }
    }

    pub fn keep_name(&mut self) {
        self.frees_name = false;
    }

    /// Fails unless the handler may begin something new.
    pub async fn admit(&self) -> Result<(), Obstacle> {
        self.attempt.shared.flow.require_going()?;
        match self.attempt.shared.phase() {
            // A new version of the handler can have new steps before one that was cut off.
            Some(Phase::Settling) if self.attempt.shared.flow.state().unreached.is_empty() => {
                Err(Obstacle::Settled)
            }
            _ => self.attempt.note_seen_failures().await,
        }
    }

    /// The obstacle of a sleep or a wait that is not over.
    pub fn wait(&self, until_ms: i64, awaits: Awaits) -> Obstacle {
        match self.attempt.shared.phase() {
            Some(Phase::Settling) => Obstacle::Settled,
            _ => Obstacle::Wait(until_ms, awaits),
        }
    }

    /// The call no longer holds up an ending.
    pub fn rest(&mut self) {
        self.busy = None;
    }

    pub fn resume(&mut self) {
        self.busy.get_or_insert_with(|| self.attempt.shared.flow.busy());
    }

    /// A record of this call, which begins now.
    pub fn new_step(&self, result: String) -> RecordedStep {
        let (kind, compensates, started_ms) =
            (self.kind, self.compensates(), Some(self.attempt.shared.flow.now_ms()));
        RecordedStep { kind, compensates, started_ms, ..RecordedStep::new(self.name, result) }
    }

    pub async fn record(&mut self, step: RecordedStep) -> Result<(), Obstacle> {
        self.change(|checkpoint| {
            checkpoint.begun.retain(|begun| step.compensates || begun.name != step.name);
            checkpoint.steps.push(step);
        })
        .await?;
        self.note_progress();
        Ok(())
    }

    pub fn note_progress(&mut self) {
        self.attempt.shared.flow.state().progressed = Some(Instant::now());
        self.keep_name();
    }

    pub async fn change(&self, change: impl FnOnce(&mut Checkpoint)) -> Result<(), Obstacle> {
        self.attempt.shared.checkpointer.change(change).await.map_err(|error| self.unrecordable(error))
    }

    pub fn unrecordable(&self, error: JobError) -> Obstacle {
        match error {
            JobError::CheckpointTooLarge(_) => {
                Failure::permanent(format!("step {:?} cannot be recorded: {error}", self.name)).into()
            }
            error => error.into(),
        }
    }

    /// Lets a wait that is over return, and records its end unless an earlier attempt has.
    pub async fn finish(&mut self, rank: usize) -> Result<(), Obstacle> {
        if self.win(rank).await? {
            self.change(|checkpoint| self.mark_end(checkpoint, None)).await?;
        }
        self.keep_name();
        Ok(())
    }

    /// Gives the record its end and a new result, and moves it behind all others.
    pub fn mark_end(&self, checkpoint: &mut Checkpoint, result: Option<String>) {
        let is_own =
            |step: &mut RecordedStep| step.name == self.name && step.compensates == self.compensates();
        if let Some(step) = checkpoint.steps.extract_if(.., is_own).last() {
            let (result, ended_ms) = (result.unwrap_or(step.result), Some(self.attempt.shared.flow.now_ms()));
            checkpoint.steps.push(RecordedStep { result, ended_ms, ..step });
        }
    }

    /// Parks at an obstacle.
    pub async fn end<T>(mut self, result: Result<T, Obstacle>) -> Result<T, Failure> {
        let flow = &self.attempt.shared.flow;
        self.contender = None;
        match result {
            Ok(value) => Ok(value),
            Err(obstacle) => Err(flow.park(self.busy.take().unwrap_or_else(|| flow.busy()), obstacle).await),
        }
    }
}

impl Drop for Call<'_> {
    fn drop(&mut self) {
        if self.frees_name {
            self.attempt.shared.flow.state().names.remove(self.name);
        }
    }
}

impl Attempt {
    /// Bars the retry of the children whose failures the handler has seen, because it is about to go on from those.
    pub(super) async fn note_seen_failures(&self) -> Result<(), Obstacle> {
        let (flow, Backend::Queue(claim)) = (&self.shared.flow, &self.shared.backend) else { return Ok(()) };
        // Calls that run beside each other must not take one another's note for a retry.
        let noting = flow.state().noting.clone();
        let _noting = noting.lock().await;
        let jobs = flow.state().seen_failures.clone();
        if !jobs.is_empty() && !Box::pin(claim.note_handled(&jobs)).await? {
            // One has just been retried, so the handler must look again.
            return Err(Obstacle::End(Ending::Suspended(Default::default(), Awaits::default())));
        }
        flow.state().seen_failures.retain(|seen| jobs.iter().all(|job| job.id != seen.id));
        Ok(())
    }
}
