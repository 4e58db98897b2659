//! Runs a future only while a guard is held.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use tracing::instrument::Instrumented;
use tracing::{Instrument, Span};
use zk_client::Client;

use super::RetainedNode;
use super::enclosing::Scope;
use crate::error::{LossReason, RecipeError, Result};

/// The future returned by [`Held::while_held`](crate::Held::while_held).
#[must_use = "the work does not run until this is awaited"]
pub struct WhileHeld<F> {
    lost: Pin<Box<dyn Future<Output = LossReason> + Send>>,
    /// The holders' nodes, for which the work must not wait.
    nodes: Vec<Arc<str>>,
    /// The work's destructors are work too, so it is dropped before its node.
    running: Option<(Pin<Box<Instrumented<F>>>, RetainedNode)>,
    /// Its session is not closed while the work is polled or dropped.
    client: Option<Client>,
}

impl<F> WhileHeld<F> {
    /// `lost` must check the lease on every poll.
    pub(crate) fn new(
        lost: impl Future<Output = LossReason> + Send + 'static,
        node: RetainedNode,
        span: Span,
        work: F,
    ) -> Self {
        WhileHeld {
            lost: Box::pin(lost),
            nodes: Vec::new(),
            running: Some((Box::pin(work.instrument(span)), node)),
            client: None,
        }
    }

    pub(crate) fn under<'a>(mut self, nodes: impl IntoIterator<Item = &'a str>) -> Self {
        self.nodes = nodes.into_iter().map(Arc::from).collect();
        self
    }

    pub(crate) fn keeping_session(mut self, client: Option<Client>) -> Self {
        self.client = client;
        self
    }

    fn check(&mut self, cx: &mut Context<'_>) -> Result<()> {
        match self.lost.as_mut().poll(cx) {
            Poll::Ready(reason) => Err(RecipeError::Lost(reason)),
            Poll::Pending => Ok(()),
        }
    }
}

impl<F: Future> Future for WhileHeld<F> {
    type Output = Result<F::Output>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        // A close that has begun by now has ended the hold, and a later one waits.
        let _session = self.client.as_ref().map(Client::outlive_runtime);
        let result = match self.check(cx) {
            Ok(()) => {
                let _scope = Scope::enter(&self.nodes);
                let (work, _) = self.running.as_mut().expect("polled after completion");
                let output = ready!(work.as_mut().poll(cx));
                self.check(cx).map(|()| output)
            }
            Err(lost) => Err(lost),
        };
        self.running = None;
        Poll::Ready(result)
    }
}

impl<F> Drop for WhileHeld<F> {
    fn drop(&mut self) {
        let _session = self.client.as_ref().filter(|_| self.running.is_some()).map(Client::outlive_runtime);
        self.running = None;
    }
}

impl<F> std::fmt::Debug for WhileHeld<F> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("WhileHeld").finish_non_exhaustive()
    }
}
