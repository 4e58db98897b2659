//! The interface common to all guards: fencing token, lease and loss notification.

mod enclosing;
mod retained_node;
mod while_held;

use std::future::Future;

use tokio::time::Instant;
use zk_client::Multi;

pub use crate::error::LossReason;
use crate::token::{FencingToken, LockMode, Sequencer};
pub(crate) use enclosing::ensure_not_nested;
pub(crate) use retained_node::Retained;
pub use retained_node::RetainedNode;
pub use while_held::WhileHeld;

/// When a disconnected holder considers its lock or leadership lost.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub enum OnSuspend {
    /// When the lease runs out or the session expires. Survives short disconnects, and ends before a
    /// successor can acquire.
    #[default]
    Lease,
    /// As soon as the connection is lost. The [lease](OnSuspend::Lease) also applies, because a partitioned
    /// server keeps its connections for a while.
    Strict,
    /// Only when a server confirms the session's expiry. Holders can overlap, so use this only for idempotent
    /// work.
    Never,
}

/// Implemented by lock guards, semaphore leases, claims and leadership terms.
pub trait Held {
    /// The [`FencingToken`], which increases with each holder.
    fn token(&self) -> FencingToken;
    /// The path of the holder's node.
    fn path(&self) -> &str;
    /// Whether this is still held. Checks the lease locally, without a request. Once `false`, it stays
    /// `false`.
    fn is_held(&self) -> bool;
    /// The time before which no successor can acquire. It advances while connected. With [`OnSuspend::Never`]
    /// the hold continues past it, possibly alongside a successor.
    fn held_until(&self) -> Instant;
    /// Resolves when this is no longer held. Checks the lease on every poll, is cancel safe, and may outlive
    /// the guard.
    ///
    /// To stop work on loss, use [`while_held`](Held::while_held). An unbiased `select!` may poll the work
    /// first after a stall.
    fn lost(&self) -> impl Future<Output = LossReason> + Send + 'static;
    /// Runs `work` only while this is held. This is the safe way to run work under a lock or a leadership term.
    ///
    /// The lease is checked before every poll of `work`, so a process that resumes after a stall does not start
    /// another step. It is checked again when `work` completes. On loss, the result is
    /// [`RecipeError::Lost`](crate::RecipeError::Lost) and `work` is not polled again.
    ///
    /// A stall *between* two await points cannot be interrupted. Protect writes with [`fenced`](Held::fenced) or the
    /// [`token`](Held::token).
    fn while_held<F: IntoFuture>(&self, work: F) -> WhileHeld<F::IntoFuture> {
        WhileHeld::new(self.lost(), self.retain_node(), self.span(), work.into_future()).under([self.path()])
    }

    /// Runs blocking `work` on a thread, if this is still held. A thread cannot be stopped, so successors wait until it has returned,
    /// even if the future is dropped or the guard is released. Only the expiry of the session lets them in earlier.
    ///
    /// The result is that of [`while_held`](Held::while_held). Long work should check [`is_held`](Held::is_held) between its steps.
    fn spawn_blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> impl Future<Output = crate::Result<T>> + Send + 'static {
        let (node, span) = (self.retain_node(), self.span());
        self.while_held(async move {
            let node = node.with_session();
            let thread = tokio::task::spawn_blocking(move || {
                let _node = node;
                span.in_scope(work)
            });
            match thread.await.map_err(tokio::task::JoinError::try_into_panic) {
                Ok(output) => output,
                Err(Ok(panic)) => std::panic::resume_unwind(panic),
                // The runtime shuts down.
                Err(Err(_)) => std::future::pending().await,
            }
        })
    }

    /// Keeps successors waiting after a loss, for work that takes time to stop, such as a thread or a process.
    /// [`while_held`](Held::while_held) does this for its work.
    ///
    /// A lease can run out although the session survives. Then, and after a release, the node is deleted only once the returned value
    /// has been dropped. Nothing retains a node beyond its session or `max_hold`.
    ///
    /// A [task](crate::TaskCtx) does not decide when its client closes, so its value also delays that. Await the close before the process exits.
    fn retain_node(&self) -> RetainedNode {
        RetainedNode::default()
    }

    /// A `tracing` span named `hold`, with the path and the token, as a child of the current span.
    /// [`while_held`](Held::while_held) runs its work in it.
    fn span(&self) -> tracing::Span {
        tracing::Span::none()
    }

    /// Starts a transaction that commits only if the holder's node still exists, in the guard's session. Use
    /// it for all ZooKeeper writes under a lock. After a loss, its error [`is_lost`](zk_client::Error::is_lost).
    fn fenced(&self) -> Multi<'_>;
    /// A serializable proof of ownership, which other processes can verify.
    fn sequencer(&self) -> Sequencer {
        Sequencer { path: self.path().to_owned(), sharing: LockMode::Exclusive, token: self.token() }
    }
}

/// Implements [`Held`] for a guard by its field `holding`.
macro_rules! held_by_holding {
    ($guard:ty, $sharing:expr) => {
        impl crate::held::Held for $guard {
            fn token(&self) -> crate::token::FencingToken {
                self.holding.token()
            }

            fn path(&self) -> &str {
                self.holding.path()
            }

            fn is_held(&self) -> bool {
                self.holding.is_held()
            }

            fn held_until(&self) -> tokio::time::Instant {
                self.holding.held_until()
            }

            fn lost(&self) -> impl Future<Output = crate::held::LossReason> + Send + 'static {
                self.holding.lost()
            }

            fn fenced(&self) -> zk_client::Multi<'_> {
                self.holding.fenced()
            }

            fn span(&self) -> tracing::Span {
                self.holding.span()
            }

            fn retain_node(&self) -> crate::held::RetainedNode {
                self.holding.retain_node()
            }

            fn sequencer(&self) -> crate::token::Sequencer {
                let path = self.path().to_owned();
                crate::token::Sequencer { path, sharing: $sharing, token: self.token() }
            }
        }
    };
}
pub(crate) use held_by_holding;

/// The options of every recipe that holds something. They are fields of `self`, or of its field `$inner`.
macro_rules! hold_setters {
    ($($inner:tt)?) => {
        /// Sets when a disconnect counts as a loss. Default: [`OnSuspend::Lease`](crate::OnSuspend::Lease).
        pub fn on_suspend(mut self, on_suspend: crate::held::OnSuspend) -> Self {
            self$(.$inner)?.on_suspend = on_suspend;
            self
        }

        /// Sets the `name` in this recipe's metrics and spans. Use one per purpose, not one per path. Default: none.
        pub fn name(mut self, name: &'static str) -> Self {
            self$(.$inner)?.name = Some(name);
            self
        }
    };
}
pub(crate) use hold_setters;
