//! Applies the additions that the clones of a handle make together in one write, so that they do not conflict with each other.

use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::{oneshot, watch};
use tracing::Instrument;

use super::cas::Cas;
use crate::error::{RecipeError, Result};

/// Computes the new data from the old, which is `None` if the node does not exist.
type Change = Box<dyn Fn(Option<&[u8]>) -> Result<Bytes> + Send>;

/// The data before and after one caller's change.
pub(super) type Step = (Option<Bytes>, Bytes);

struct Call {
    change: Change,
    reply: oneshot::Sender<Result<Step>>,
}

#[derive(Clone, Default)]
pub(super) struct Combiner {
    /// The calls that wait for the next write. It is `Some` while a task makes the writes.
    waiting: Arc<Mutex<Option<Vec<Call>>>>,
    /// Each call has a receiver, so that the task can give up when all are cancelled.
    callers: watch::Sender<()>,
}

impl Combiner {
    /// A call that is cancelled may still be applied, but only by a write that had begun.
    pub async fn apply(
        &self,
        cas: &Cas,
        change: impl Fn(Option<&[u8]>) -> Result<Bytes> + Send + 'static,
    ) -> Result<Step> {
        let _caller = self.callers.subscribe();
        let (reply, replied) = oneshot::channel();
        let is_first = {
            let mut waiting = self.waiting.lock();
            let is_first = waiting.is_none();
            waiting.get_or_insert_default().push(Call { change: Box::new(change), reply });
            is_first
        };
        if is_first {
            cas.client.spawn(Writer(Some(self.clone())).run(cas.clone()).in_current_span());
        }
        replied.await.unwrap_or(Err(RecipeError::Unknown { data: None }))
    }

    fn take(&self) -> Vec<Call> {
        self.waiting.lock().as_mut().map(std::mem::take).unwrap_or_default()
    }
}

/// If its runtime drops it, the waiting calls fail, and the next one starts another.
struct Writer(Option<Combiner>);

impl Writer {
    async fn run(mut self, cas: Cas) {
        while let Some(combiner) = &self.0 {
            tokio::select! {
                biased;
                () = combiner.callers.closed() => {
                    combiner.waiting.lock().iter_mut().for_each(|calls| calls.retain(|call| !call.reply.is_closed()));
                }
                () = write(combiner, &cas) => {}
            }
            if combiner.waiting.lock().take_if(|waiting| waiting.is_empty()).is_some() {
                self.0 = None;
            }
        }
    }
}

impl Drop for Writer {
    fn drop(&mut self) {
        drop(self.0.as_ref().map(|combiner| combiner.waiting.lock().take()));
    }
}

/// Each attempt also takes the calls that have arrived since the last.
async fn write(combiner: &Combiner, cas: &Cas) {
    let (mut calls, mut steps) = (combiner.take(), Vec::new());
    let change_all = |stored: Option<&[u8]>| {
        calls.extend(combiner.take());
        calls.retain(|call| !call.reply.is_closed());
        let mut data = stored.map(Bytes::copy_from_slice);
        let step =
            |call: &Call| (call.change)(data.as_deref()).map(|after| (data.replace(after.clone()), after));
        steps = calls.iter().map(step).collect();
        Ok(data.filter(|_| steps.iter().any(Result::is_ok)))
    };
    if let Err(error) = cas.update(change_all).await {
        steps = vec![Err(error); calls.len()];
    }
    for (call, step) in calls.into_iter().zip(steps) {
        let _ = call.reply.send(step);
    }
}

impl fmt::Debug for Combiner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Combiner").finish_non_exhaustive()
    }
}
