//! What a task is given.

use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use tokio::sync::watch;
use tokio::time::Instant;
use zk_client::{Client, Multi};

use crate::held::{Held, LossReason, RetainedNode, WhileHeld};
use crate::internal::deadline::deadline_after;
use crate::internal::holding::Holding;
use crate::token::FencingToken;

/// One run of a task of a [`Singleton`](crate::Singleton) or of [`Shards`](crate::Shards). It implements
/// [`Held`](crate::Held), which has the fencing token. Keeping it does not extend the run.
///
/// Run blocking work with [`spawn_blocking`](crate::Held::spawn_blocking), and a spawned task in [`while_held`](crate::Held::while_held).
/// The successor then waits for them. [`TestTask`](crate::TestTask) builds one for a unit test.
#[derive(Debug, Clone)]
pub struct TaskCtx {
    pub(super) hold: Hold,
    pub(super) stop: watch::Sender<bool>,
}

#[derive(Debug, Clone)]
pub(super) enum Hold {
    Real(Arc<Holding>),
    Test(Box<TestHold>),
}

#[derive(Debug, Clone)]
pub(super) struct TestHold {
    pub token: FencingToken,
    pub client: Option<Client>,
    pub is_lost: watch::Sender<bool>,
}

/// The node of a test's hold, which does not exist.
const TEST_PATH: &str = "/zk-recipes-test-task";

impl Held for TaskCtx {
    fn token(&self) -> FencingToken {
        match &self.hold {
            Hold::Real(holding) => holding.token(),
            Hold::Test(test) => test.token,
        }
    }

    fn path(&self) -> &str {
        self.holding().map_or(TEST_PATH, Holding::path)
    }

    fn is_held(&self) -> bool {
        match &self.hold {
            Hold::Real(holding) => holding.is_held(),
            Hold::Test(test) => !*test.is_lost.borrow(),
        }
    }

    fn held_until(&self) -> Instant {
        match &self.hold {
            Hold::Real(holding) => holding.held_until(),
            Hold::Test(_) if self.is_held() => deadline_after(Duration::MAX),
            Hold::Test(_) => Instant::now(),
        }
    }

    fn lost(&self) -> impl Future<Output = LossReason> + Send + 'static {
        match &self.hold {
            Hold::Real(holding) => holding.lost().left_future(),
            Hold::Test(test) => raised(&test.is_lost).map(|()| LossReason::SessionExpired).right_future(),
        }
    }

    fn fenced(&self) -> Multi<'_> {
        match &self.hold {
            Hold::Real(holding) => holding.fenced(),
            Hold::Test(_) => self.client().multi().fence(if self.is_held() { "/" } else { TEST_PATH }, None),
        }
    }

    fn span(&self) -> tracing::Span {
        self.holding().map_or_else(tracing::Span::none, Holding::span)
    }

    fn retain_node(&self) -> RetainedNode {
        self.holding().map(Holding::retain_node).unwrap_or_default().with_session()
    }

    // Unlike a thread, a future ends with its runtime, so it keeps the session only while it runs.
    fn while_held<F: IntoFuture>(&self, work: F) -> WhileHeld<F::IntoFuture> {
        let node = self.holding().map(Holding::retain_node).unwrap_or_default();
        WhileHeld::new(self.lost(), node, self.span(), work.into_future())
            .under([self.path()])
            .keeping_session(self.holding().map(|holding| holding.client().clone()))
    }
}

/// Also resolves once all senders are gone.
fn raised(flag: &watch::Sender<bool>) -> impl Future<Output = ()> + Send + use<> {
    let mut flag = flag.subscribe();
    async move { drop(flag.wait_for(|is_raised| *is_raised).await) }
}

impl TaskCtx {
    /// Resolves when the task should finish its current step and return. Cancel safe, and may outlive this value.
    ///
    /// The task then has the grace period to return, and stays the holder meanwhile. If its hold is lost, it is dropped at once.
    pub fn stop_requested(&self) -> impl Future<Output = ()> + Send + use<> {
        raised(&self.stop)
    }

    /// Whether a [stop was requested](Self::stop_requested), or the hold has ended.
    pub fn is_stop_requested(&self) -> bool {
        *self.stop.borrow() || !self.is_held()
    }

    /// A client bound to the session of this run.
    ///
    /// # Panics
    ///
    /// If this comes from a [`TestTask`](crate::TestTask) without a [client](crate::TestTask::client). So does [`fenced`](Held::fenced).
    pub fn client(&self) -> &Client {
        match &self.hold {
            Hold::Real(holding) => holding.client(),
            Hold::Test(test) => test.client.as_ref().expect("call TestTask::client first"),
        }
    }

    fn holding(&self) -> Option<&Holding> {
        match &self.hold {
            Hold::Real(holding) => Some(holding),
            Hold::Test(_) => None,
        }
    }
}
