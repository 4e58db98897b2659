//! The methods with which a handler waits without a slot: for some time, or for an event.

use std::time::Duration;

use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::time::Instant;
use zk_client::Mode;

use super::attempt::Backend;
use super::call::{Call, decode};
use super::checkpoint::Operations;
use super::flow::Obstacle;
use super::order::{ARRIVED, EXPIRED};
use crate::jobs::error::validate_name;
use crate::jobs::format::checkpoint::{EventWait, Sleep, TIMED_OUT};
use crate::jobs::format::json::to_text;
use crate::jobs::format::options::to_millis;
use crate::jobs::format::record::{Awaits, Phase};
use crate::jobs::{Attempt, Checkpoint, Failure, MAX_SNOOZE, RecordedStep, SpanKind};

/// # Waiting without a slot
///
/// A sleep or a wait that is not over *suspends* the job. Once the steps beside it have ended, the handler is dropped, and later it runs
/// again from the top. So these calls never return an error to an async handler.
impl Attempt {
    /// A step that lasts for `time` from its first call. [`JobQueue::start_now`](crate::jobs::JobQueue::start_now) ends it early.
    ///
    /// ```
    /// # use std::time::Duration;
    /// # use zk_recipes::jobs::{Attempt, Failure};
    /// async fn handle(_: (), attempt: Attempt) -> Result<(), Failure> {
    ///     attempt.sleep("trial", Duration::from_secs(14 * 86_400)).await?;
    ///     Ok(())
    /// }
    /// ```
    pub async fn sleep(&self, name: &str, time: Duration) -> Result<(), Failure> {
        let mut call = Call::waiting(self, SpanKind::Sleep, name);
        let result = Box::pin(sleep(&mut call, time)).await;
        call.end(result).await
    }

    /// A step that returns the value of the [event](crate::jobs::JobQueue::send_event) with this name, decoded as JSON, or `None` if it
    /// has not come within `timeout` of the first call. The event may have come before that call. If its value does not decode, the
    /// job waits for another worker.
    ///
    /// ```
    /// # use std::time::Duration;
    /// # use zk_recipes::jobs::Attempt;
    /// async fn handle(_: (), attempt: Attempt) -> anyhow::Result<bool> {
    ///     let approved: Option<bool> = attempt.event("approval", Duration::from_secs(86_400)).await?;
    ///     Ok(approved.unwrap_or(false))
    /// }
    /// ```
    pub async fn event<T: DeserializeOwned>(
        &self,
        name: &str,
        timeout: Duration,
    ) -> Result<Option<T>, Failure> {
        let mut call = Call::waiting(self, SpanKind::Event, name);
        let decode =
            |text: &str| decode(&format!("the value `{text:.100}` of event {name:?}"), text.as_bytes());
        let result = Box::pin(event(&mut call, timeout, decode)).await;
        call.end(result).await
    }

    /// Takes the node of an event that `is_missing`, so that its sender learns that it is too late.
    pub(super) fn closing_event(&self, name: &str, is_missing: bool) -> Operations {
        let path = match &self.shared.backend {
            Backend::Queue(claim) if is_missing => Some(claim.grant.store.event(&self.shared.id, name)),
            _ => None,
        };
        Box::new(move |multi| {
            path.iter().fold(multi, |multi, path| multi.create(path, TIMED_OUT, Mode::Persistent))
        })
    }

    pub(super) async fn read_event(&self, name: &str) -> Result<Option<Bytes>, Obstacle> {
        Ok(match &self.shared.backend {
            // The sender may have been told of its success by another server.
            Backend::Queue(claim) => {
                let store = claim.grant.store.synced();
                store.get(&store.event(&self.shared.id, name)).await?.map(|(data, _)| data)
            }
            Backend::Test(test) => test.world.lock().events.get(name).cloned(),
        })
    }

    /// Like [`event`](Attempt::event), with a value that is text.
    pub async fn raw_event(&self, name: &str, timeout: Duration) -> Result<Option<String>, Failure> {
        let mut call = Call::waiting(self, SpanKind::Event, name);
        let result = Box::pin(event(&mut call, timeout, |text| Ok(text.to_owned()))).await;
        call.end(result).await
    }
}

/// Returns the record of a call that lasts for up to `time`, and makes it if there is none. `begin` gets the end of that time.
async fn timed<T: Serialize + DeserializeOwned>(
    call: &mut Call<'_>,
    time: Duration,
    begin: impl FnOnce(i64) -> T,
) -> Result<(T, RecordedStep), Obstacle> {
    let shared = &call.attempt.shared;
    let step = match call.recorded().await? {
        Some(step) => step,
        None if time > MAX_SNOOZE => return Err(Failure::snooze(time).into()),
        None => {
            call.admit().await?;
            // The estimate lags, which would shorten a wait that a crash interrupts.
            if let Some(time_ms) = shared.checkpointer.server_ms().await? {
                shared.flow.state().clock = Some((time_ms, Some(Instant::now())));
            }
            let step =
                call.new_step(to_text(&begin(shared.flow.now_ms().saturating_add_unsigned(to_millis(time)))));
            call.record(step.clone()).await?;
            step
        }
    };
    Ok((decode(&format!("the record of {:?}", call.name), step.result.as_bytes())?, step))
}

async fn sleep(call: &mut Call<'_>, time: Duration) -> Result<(), Obstacle> {
    let shared = &call.attempt.shared;
    let (sleep, step) = timed(call, time, |until_ms| Sleep { until_ms, snoozes: shared.all_snoozes }).await?;
    if step.ended_ms.is_none() && sleep.until_ms > shared.flow.now_ms() && shared.woken <= sleep.snoozes {
        return Err(call.wait(sleep.until_ms, Awaits::default()));
    }
    call.finish(EXPIRED).await
}

async fn event<T>(
    call: &mut Call<'_>,
    timeout: Duration,
    decode: impl Fn(&str) -> Result<T, Obstacle>,
) -> Result<Option<T>, Obstacle> {
    let (shared, name) = (&call.attempt.shared, call.name);
    validate_name(name).map_err(Failure::permanent)?;
    let (mut wait, step) = timed(call, timeout, |until_ms| EventWait { until_ms, value: None }).await?;
    if step.ended_ms.is_some() {
        call.finish(ARRIVED).await?;
        return wait.value.as_deref().map(decode).transpose();
    }
    loop {
        let now_ms = shared.flow.now_ms();
        let data = call.attempt.read_event(name).await?;
        if (data.is_none() && wait.until_ms > now_ms) || shared.phase() == Some(Phase::Settling) {
            return Err(call.wait(wait.until_ms, Awaits { events: vec![name.to_owned()], jobs: Vec::new() }));
        }
        let is_missing = data.is_none();
        let unreadable = |_| Failure::unsupported(format!("the value of event {name:?} is not UTF-8 text"));
        let text = data.filter(|data| data != TIMED_OUT).map(|data| String::from_utf8(data.into()));
        wait.value = text.transpose().map_err(unreadable)?;
        wait.value.as_deref().map(&decode).transpose()?;
        call.win(if wait.value.is_some() { ARRIVED } else { EXPIRED }).await?;
        let end = |checkpoint: &mut Checkpoint| call.mark_end(checkpoint, Some(to_text(&wait)));
        let change = shared.checkpointer.change_with(end, call.attempt.closing_event(name, is_missing));
        if change.await.map_err(|error| call.unrecordable(error))? {
            call.keep_name();
            return wait.value.as_deref().map(decode).transpose();
        }
    }
}
