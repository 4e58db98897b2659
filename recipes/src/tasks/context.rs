//! What a task is given.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use tokio::sync::watch;
use zk_client::Client;

use crate::held::held_by_holding;
use crate::internal::holding::Holding;
use crate::token::LockMode;

/// One run of a task of a [`Singleton`](crate::Singleton) or of [`Shards`](crate::Shards). It implements
/// [`Held`](crate::Held), which has the fencing token. Keeping it does not extend the run.
///
/// Nothing stops the tasks and threads that a task spawns. Run such a task in [`while_held`](crate::Held::while_held). Give a
/// thread a clone of this to check, and the result of [`retain_node`](crate::Held::retain_node). The successor then waits for them.
#[derive(Debug, Clone)]
pub struct TaskCtx {
    pub(super) holding: Arc<Holding>,
    pub(super) stop: Arc<StopSignal>,
}

#[derive(Debug, Default)]
pub(super) struct StopSignal {
    is_raised: watch::Sender<bool>,
    is_heeded: AtomicBool,
}

impl StopSignal {
    /// Returns whether the task has ever asked for the signal.
    pub fn raise(&self) -> bool {
        self.is_raised.send_replace(true);
        self.is_heeded.load(Ordering::SeqCst)
    }
}

held_by_holding!(TaskCtx, LockMode::Exclusive);

impl TaskCtx {
    /// Resolves when the task should finish its current step and return. Cancel safe, and may outlive this value.
    ///
    /// A task that has called this or [`is_stop_requested`](Self::is_stop_requested) gets the grace period to return, and stays
    /// the holder meanwhile. Any other is dropped at once. So is every task whose hold is lost.
    pub fn stop_requested(&self) -> impl Future<Output = ()> + Send + use<> {
        self.stop.is_heeded.store(true, Ordering::SeqCst);
        let mut is_raised = self.stop.is_raised.subscribe();
        async move { drop(is_raised.wait_for(|is_raised| *is_raised).await) }
    }

    /// Whether a [stop was requested](Self::stop_requested), or the hold has ended.
    pub fn is_stop_requested(&self) -> bool {
        self.stop.is_heeded.store(true, Ordering::SeqCst);
        *self.stop.is_raised.borrow() || !self.holding.is_held()
    }

    /// A client bound to the session of this run.
    pub fn client(&self) -> &Client {
        self.holding.client()
    }
}
