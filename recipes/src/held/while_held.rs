//! Runs a future only while a guard is held.

use std::pin::Pin;
use std::task::{Context, Poll, ready};

use tracing::instrument::Instrumented;
use tracing::{Instrument, Span};

use super::RetainedNode;
use crate::error::{LossReason, RecipeError, Result};

/// The future returned by [`Held::while_held`](crate::Held::while_held).
#[must_use = "the work does not run until this is awaited"]
pub struct WhileHeld<F> {
    lost: Pin<Box<dyn Future<Output = LossReason> + Send>>,
    work: Pin<Box<Instrumented<F>>>,
    /// Dropped after the work, or when that will not be polled again.
    node: Option<RetainedNode>,
}

impl<F> WhileHeld<F> {
    /// `lost` must check the lease on every poll.
    pub(crate) fn new(
        lost: impl Future<Output = LossReason> + Send + 'static,
        node: RetainedNode,
        span: Span,
        work: F,
    ) -> Self {
        WhileHeld { lost: Box::pin(lost), work: Box::pin(work.instrument(span)), node: Some(node) }
    }

    fn check(&mut self, cx: &mut Context<'_>) -> Result<()> {
        match self.lost.as_mut().poll(cx) {
            Poll::Ready(reason) => {
                self.node = None;
                Err(RecipeError::Lost(reason))
            }
            Poll::Pending => Ok(()),
        }
    }
}

impl<F: Future> Future for WhileHeld<F> {
    type Output = Result<F::Output>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        self.check(cx)?;
        let output = ready!(self.work.as_mut().poll(cx));
        self.node = None;
        Poll::Ready(self.check(cx).map(|()| output))
    }
}

impl<F> std::fmt::Debug for WhileHeld<F> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("WhileHeld").finish_non_exhaustive()
    }
}
