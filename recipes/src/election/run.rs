//! Running a closure while leading.

use std::fmt;
use std::future::Future;
use std::mem;
use std::pin::Pin;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use tokio::time::timeout;
use zk_client::{Client, RetryPolicy};

use super::handover::SeenHandOver;
use super::latch_task::Joined;
use super::observe::LeaderObserver;
use super::term::LeaderCtx;
use crate::error::{RecipeError, Result};
use crate::held::{LossReason, OnSuspend};
use crate::internal::holding::Holding;
use crate::internal::retry::{needs_quorum, writable};
use crate::internal::wait_queue::{WaitQueue, always_blocks};
use crate::layout::{Kind, Layout};
use crate::lock::{Participant, participants};

/// When a participant rejoins the election.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub enum Requeue {
    /// Never: [`run`](LeaderElection::run) ends with the first term.
    #[default]
    Never,
    /// When leadership was lost or resigned; `run` ends when the work does.
    OnLoss,
    /// After each term; what the work returns is dropped, and `run` ends only with an error.
    Always,
}

/// Runs work only in the process that is the leader.
///
/// ```no_run
/// # async fn example(zk: &zk_client::Client) -> Result<(), zk_recipes::RecipeError> {
/// use zk_recipes::{Held, LeaderElection, Requeue};
///
/// let election =
///     LeaderElection::builder(zk, "/leaders/scheduler", "node-1").requeue(Requeue::Always).build();
/// election
///     .run(|term| async move {
///         term.fenced().set("/schedule", "mine", None).await.ok();
///         // ... until done, or until leadership is lost: this future is dropped then
///     })
///     .await
/// # }
/// ```
///
/// Compatible with Curator's `LeaderSelector`, or with kazoo's `Election` under [`Layout::Kazoo`].
#[derive(Debug, Clone)]
pub struct LeaderElection {
    pub(super) client: Client,
    pub(super) queue: WaitQueue,
    pub(super) id: String,
    on_suspend: OnSuspend,
    pub(super) requeue: Requeue,
    grace: Duration,
    pub(super) warm_up: Option<WarmUp>,
}

/// A candidate's warm-up callback.
#[derive(Clone)]
pub(super) struct WarmUp(pub Arc<dyn Fn() -> Pin<Box<dyn Future<Output = ()> + Send>> + Send + Sync>);

impl fmt::Debug for WarmUp {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("WarmUp")
    }
}

/// Options of a [`LeaderElection`].
#[derive(Debug, Clone)]
#[must_use = "call build"]
pub struct ElectionBuilder {
    path: String,
    layout: Layout,
    election: LeaderElection,
}

impl ElectionBuilder {
    /// Sets the node layout. Default: [`Layout::Curator`].
    pub fn layout(mut self, layout: Layout) -> Self {
        self.layout = layout;
        self
    }

    /// Sets when a disconnect counts as a loss. Default: [`OnSuspend::Lease`].
    pub fn on_suspend(mut self, on_suspend: OnSuspend) -> Self {
        self.election.on_suspend = on_suspend;
        self
    }

    /// Sets when to rejoin the election. Default: [`Requeue::Never`].
    pub fn requeue(mut self, requeue: Requeue) -> Self {
        self.election.requeue = requeue;
        self
    }

    /// Sets how long the work keeps running after leadership is lost. Default: zero. Another process may
    /// already be the leader, so use this time only for cleanup.
    pub fn grace(mut self, grace: Duration) -> Self {
        self.election.grace = grace;
        self
    }

    /// Sets a warm-up callback, for example to fill caches. It runs when this participant is next and the
    /// leader calls [`LeaderCtx::prepare_successor`]. It may run more than once, and is cancelled if
    /// leadership arrives first.
    pub fn on_prepare<F, Fut>(mut self, warm_up: F) -> Self
    where
        F: Fn() -> Fut + Send + Sync + 'static,
        Fut: Future<Output = ()> + Send + 'static,
    {
        self.election.warm_up = Some(WarmUp(Arc::new(move || Box::pin(warm_up()))));
        self
    }

    /// Builds the election.
    pub fn build(self) -> LeaderElection {
        LeaderElection { queue: WaitQueue::new(&self.path, self.layout, Kind::Lock), ..self.election }
    }
}

impl LeaderElection {
    /// Creates a handle to the election at `path` for the participant `id`. Sends no request.
    pub fn new(client: &Client, path: &str, id: &str) -> Self {
        Self::builder(client, path, id).build()
    }

    /// Returns a builder for setting options.
    pub fn builder(client: &Client, path: &str, id: &str) -> ElectionBuilder {
        let election = LeaderElection {
            client: client.clone(),
            queue: WaitQueue::new(path, Layout::default(), Kind::Lock),
            id: id.to_owned(),
            on_suspend: OnSuspend::default(),
            requeue: Requeue::default(),
            grace: Duration::ZERO,
            warm_up: None,
        };
        ElectionBuilder { path: path.to_owned(), layout: Layout::default(), election }
    }

    /// Waits for leadership, runs `work`, and then leaves or rejoins according to [`Requeue`].
    ///
    /// `work` is called once per term. As in [`while_held`](crate::Held::while_held), the lease is checked
    /// before every poll and on completion. When leadership is lost, the work is dropped after the
    /// [`grace`](ElectionBuilder::grace) period.
    ///
    /// Returns the work's output, a client error, or with `Requeue::Never` a `Lost` error if the term ended
    /// first. The other modes recover from expired sessions and deleted nodes.
    ///
    /// Cancel safe: dropping the future drops the work and leaves the election.
    pub async fn run<T, F, Fut>(&self, mut work: F) -> Result<T>
    where
        F: FnMut(LeaderCtx) -> Fut,
        Fut: Future<Output = T>,
    {
        let mut joined = None;
        let mut waits = RetryPolicy::default().waits();
        loop {
            let mut term = match self.win(joined.take()).await {
                Ok(term) => term,
                // The directory is recreated with sequence number 0 once all participants have left.
                Err(RecipeError::SequenceExhausted(_)) => {
                    tokio::time::sleep(waits.next().unwrap_or_default()).await;
                    continue;
                }
                Err(error) if self.requeue != Requeue::Never && is_transient(&error) => {
                    // Wait for a new session if necessary. An error means that there will be none.
                    writable(&self.client).await?;
                    continue;
                }
                Err(error) => return Err(error),
            };
            waits = RetryPolicy::default().waits();
            let ctx = LeaderCtx { holding: term.holding.clone(), shared: term.shared.clone() };
            let ended = match term.holding.loss_reason() {
                Some(reason) => Err(reason),
                None => self.serve(work(ctx), &term.holding).await,
            };
            let (resigned, next) = term.end();
            joined = next;
            match (ended, self.requeue) {
                (Ok(result), Requeue::Never | Requeue::OnLoss) if !resigned => return Ok(result),
                (Ok(_), Requeue::Never) => return Err(RecipeError::Lost(LossReason::Released)),
                (Err(reason), Requeue::Never) | (Err(reason @ LossReason::Closed), _) => {
                    return Err(RecipeError::Lost(reason));
                }
                _ => {}
            }
        }
    }

    /// Runs the work to its end, or until leadership is lost.
    async fn serve<T>(&self, work: impl Future<Output = T>, holding: &Holding) -> Result<T, LossReason> {
        tokio::pin!(work);
        let reason = tokio::select! {
            biased;
            // Polled first: it checks the lease, so the work takes no further step after a stall.
            reason = holding.lost() => reason,
            result = &mut work => return holding.loss_reason().map_or(Ok(result), Err),
        };
        if !self.grace.is_zero() {
            let _ = timeout(self.grace, &mut work).await;
        }
        Err(reason)
    }

    /// Waits until this participant is elected.
    async fn win(&self, joined: Option<Joined>) -> Result<TermGuard> {
        let (mut contender, mut listing) = match joined {
            Some(joined) => joined,
            None => self.join().await?,
        };
        let mut seen = SeenHandOver::default();
        loop {
            tokio::select! {
                turn = self.queue.wait_turn(&contender, listing.take(), always_blocks) => turn?,
                never = self.stand_by(&contender) => match never {},
            }
            if !self.must_yield(&contender, &mut seen).await? {
                break;
            }
            // Rejoin before leaving, so that this participant is never absent from the election.
            let behind = self.join().await?;
            (contender, listing) = behind;
        }
        self.take_over(&contender, &seen).await?;
        self.client.gate("election.won").await;
        Ok(TermGuard {
            holding: Arc::new(Holding::begin(contender, "election", self.on_suspend).await?),
            shared: Arc::new(SharedTermState { election: self.clone(), state: Mutex::new(TermState::Taken) }),
        })
    }

    pub(super) async fn join(&self) -> Result<Joined> {
        self.queue.join(&self.client, self.id.clone().into()).await
    }

    /// Lists the participants, leader first. Skips any that leave during the call. Cancel safe.
    pub async fn participants(&self) -> Result<Vec<Participant>> {
        participants(&self.client, &self.queue).await
    }

    /// Observes the leader without participating.
    pub fn observe(&self) -> LeaderObserver {
        LeaderObserver::new(&self.client, self.queue.clone())
    }
}

/// Whether rejoining can recover from `error`.
fn is_transient(error: &RecipeError) -> bool {
    error.is_session_expired()
        || matches!(error, RecipeError::NodeDeleted)
        || matches!(error, RecipeError::Client(error) if needs_quorum(error))
}

/// Deletes the leader's node when a term ends, even if the work has retained its context.
struct TermGuard {
    holding: Arc<Holding>,
    shared: Arc<SharedTermState>,
}

impl TermGuard {
    /// Ends the term. Returns whether the leader resigned, and its new contender if it has one.
    fn end(&mut self) -> (bool, Option<Joined>) {
        drop(self.holding.release());
        match mem::replace(&mut *self.shared.lock(), TermState::Left) {
            TermState::Taken => (false, None),
            TermState::Resigned(next) => (true, next),
            TermState::Left => (true, None),
        }
    }
}

impl Drop for TermGuard {
    fn drop(&mut self) {
        self.end();
    }
}

/// State shared between a term's contexts and the election loop.
#[derive(Debug)]
pub(super) struct SharedTermState {
    pub(super) election: LeaderElection,
    state: Mutex<TermState>,
}

#[derive(Debug)]
enum TermState {
    Taken,
    /// Holds the contender for the next term.
    Resigned(Option<Joined>),
    Left,
}

impl SharedTermState {
    fn lock(&self) -> std::sync::MutexGuard<'_, TermState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Rejoins the election if configured to, then releases the current node.
    pub(super) async fn resign(&self, holding: &Holding) -> Result<()> {
        let next = match self.election.requeue {
            Requeue::Never => None,
            Requeue::OnLoss | Requeue::Always => Some(self.election.join().await?),
        };
        {
            let mut state = self.lock();
            if !matches!(*state, TermState::Taken) || !holding.is_held() {
                return Err(RecipeError::Lost(LossReason::Released));
            }
            *state = TermState::Resigned(next);
        }
        match holding.release().await {
            Ok(()) | Err(zk_client::Error::SessionExpired(_) | zk_client::Error::Closed) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }
}
