//! The methods with which a handler saves its progress: checkpoints and steps.

use std::future::poll_fn;
use std::pin::pin;

use serde::Serialize;
use serde::de::DeserializeOwned;

use super::call::{Call, decode};
use super::flow::{Ending, Obstacle};
use crate::jobs::error::bad_data;
use crate::jobs::format::checkpoint::Begun;
use crate::jobs::format::record::Phase;
use crate::jobs::{Attempt, Checkpoint, Failure, JobError, Span, SpanKind};

/// # Resuming a job
///
/// A job's checkpoint holds a state and the results of its steps, in up to
/// [`MAX_CHECKPOINT_BYTES`](crate::jobs::MAX_CHECKPOINT_BYTES). It survives failures, crashes, snoozes and an operator's retry,
/// and is deleted when the job succeeds. Only the attempt that owns the job can write it.
impl Attempt {
    /// Returns the state that this or an earlier attempt has [saved](Attempt::save_checkpoint). If it does not decode, the job
    /// waits for another worker.
    pub async fn checkpoint<T: DeserializeOwned>(&self) -> Result<Option<T>, JobError> {
        let busy = self.shared.flow.busy();
        match self.raw_checkpoint().await?.map(|state| decode("the checkpoint", state.as_bytes())).transpose()
        {
            Ok(state) => Ok(state),
            Err(mismatch) => Err(bad_data(self.shared.flow.park(busy, mismatch).await.message)),
        }
    }

    /// Stores a state as JSON, at the cost of one write. Fails with [`JobError::Superseded`] if this attempt no longer owns
    /// the job. While the server is out of space, it waits.
    pub async fn save_checkpoint<T: Serialize + ?Sized>(&self, state: &T) -> Result<(), JobError> {
        let state = serde_json::to_string(state)
            .map_err(|error| bad_data(format!("failed to encode the checkpoint: {error}")))?;
        self.save_raw_checkpoint(state).await
    }

    /// Like [`checkpoint`](Attempt::checkpoint), without decoding.
    pub async fn raw_checkpoint(&self) -> Result<Option<String>, JobError> {
        self.shared.checkpointer.read(|checkpoint| checkpoint.state.clone()).await
    }

    /// Like [`save_checkpoint`](Attempt::save_checkpoint), without encoding.
    pub async fn save_raw_checkpoint(&self, state: String) -> Result<(), JobError> {
        let (flow, busy) = (&self.shared.flow, self.shared.flow.busy());
        // Outside its steps, a handler that settles has nothing to complete.
        if self.shared.phase() == Some(Phase::Settling)
            && !self.shared.checkpointer.read(Checkpoint::has_doubts).await?
        {
            flow.park(busy, Obstacle::Settled).await;
            return Err(JobError::Superseded);
        }
        self.shared.checkpointer.change(|checkpoint| checkpoint.state = Some(state)).await
    }

    /// Returns the result that an earlier attempt has recorded for this step. Without one, it runs `step` and records its result as
    /// JSON, which renews the job's attempts and its timeout. A step that fails records nothing.
    ///
    /// **The step in progress can run twice**, because its worker can crash before the result is recorded. The job fails for good
    /// if an attempt uses a name twice, or if the result does not fit the checkpoint. If a recorded result does not decode, the job
    /// waits for another worker. The only error that the handler sees is that of `step`.
    ///
    /// ```
    /// # use zk_recipes::jobs::{Attempt, Failure};
    /// # async fn charge(order: u64) -> std::io::Result<String> { Ok(String::new()) }
    /// async fn handle(order: u64, attempt: Attempt) -> Result<String, Failure> {
    ///     attempt.step("charge", async { Ok(charge(order).await?) }).await
    /// }
    /// ```
    pub async fn step<T: Serialize + DeserializeOwned>(
        &self,
        name: &str,
        step: impl Future<Output = Result<T, Failure>>,
    ) -> Result<T, Failure> {
        let encode = |result: T| {
            let result = serde_json::to_string(&result);
            let result = result.and_then(|result| serde_json::from_str::<T>(&result).map(|_| result));
            result.map_err(|error| {
                Failure::permanent(format!("step {name:?} has a result that JSON cannot hold: {error}"))
            })
        };
        let mut call = Call::new(self, SpanKind::Step, name);
        let result = run_step(&mut call, async { step.await.map(encode) }).await;
        let decoded =
            |text: String| decode(&format!("the recorded result of step {name:?}"), text.as_bytes());
        let result =
            result.and_then(|result| result.map_or_else(|own| Ok(Err(own)), |text| decoded(text).map(Ok)));
        call.end(result).await?
    }

    /// Like [`step`](Attempt::step), with a result that is text.
    pub async fn raw_step(
        &self,
        name: &str,
        step: impl Future<Output = Result<String, Failure>>,
    ) -> Result<String, Failure> {
        let mut call = Call::new(self, SpanKind::Step, name);
        let result = run_step(&mut call, async { step.await.map(Ok) }).await;
        call.end(result).await?
    }
}

/// The inner error of the result is that of `step` itself. The inner error of `step` says why its value cannot be recorded.
async fn run_step(
    call: &mut Call<'_>,
    step: impl Future<Output = Result<Result<String, Failure>, Failure>>,
) -> Result<Result<String, Failure>, Obstacle> {
    let (shared, name) = (&call.attempt.shared, call.name);
    if let Some(recorded) = call.recorded().await? {
        call.keep_name();
        return Ok(Ok(recorded.result));
    }
    let has_begun = shared.checkpointer.read(|checkpoint| checkpoint.has_begun(name)).await?;
    if shared.is_draining() {
        return Err(Obstacle::End(Ending::Left));
    } else if shared.phase() == Some(Phase::Settling) && has_begun {
        shared.flow.require_open()?;
        shared.flow.state().unreached.remove(name);
    } else {
        call.admit().await?;
    }
    // A cancellation must know whether the step can have had an effect.
    let is_marked = shared.compensates && !call.compensates();
    let mark = |in_doubt| {
        move |checkpoint: &mut Checkpoint| {
            checkpoint.begun.retain(|step| step.name != name);
            checkpoint.begun.push(Begun { name: name.to_owned(), in_doubt });
        }
    };
    if is_marked {
        call.change(mark(true)).await?;
    }
    let span = Span::new(SpanKind::Step, name, shared.flow.now_ms());
    call.attempt.begin_span(&span);
    let mut step = pin!(step);
    let result = poll_fn(|cx| {
        let parks = shared.flow.parks();
        let poll = step.as_mut().poll(cx);
        // A step that itself sleeps or waits must not hold up the suspension.
        if shared.flow.parks() != parks {
            call.rest();
        }
        poll
    })
    .await;
    call.resume();
    match result {
        Ok(result) => {
            let mut step = call.new_step(result?);
            (step.started_ms, step.ended_ms) = (Some(span.started_ms), Some(shared.flow.now_ms()));
            call.record(step.clone()).await?;
            call.attempt.end_span(&span, None);
            Ok(Ok(step.result))
        }
        Err(failure) => {
            call.attempt.end_span(&span, (!failure.is_snooze()).then_some("failed"));
            if is_marked {
                call.change(mark(false)).await?;
            }
            Ok(Err(failure))
        }
    }
}
