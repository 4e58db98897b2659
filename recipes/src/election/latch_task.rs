//! The latch's background task, which makes all state transitions.

use std::sync::Arc;

use tokio::sync::watch;
use zk_client::{Cleanup, Client, Error, RetryPolicy, SessionState, SessionStates};

use super::leadership::{CloseMode, LatchStatus, Leadership};
use crate::error::{RecipeError, Result};
use crate::held::{LossReason, OnSuspend};
use crate::internal::contender::Contender;
use crate::internal::departure::unless_cut_off;
use crate::internal::holding::{HoldOptions, Holding};
use crate::internal::retry::{back_off, is_permanent, reconnected};
use crate::internal::telemetry::{Name, Waiting};
use crate::internal::wait_queue::{Joined, WaitQueue, always_blocks};

pub(super) struct Task {
    pub client: Client,
    pub queue: WaitQueue,
    pub id: String,
    pub on_suspend: OnSuspend,
    pub name: Name,
    /// The GUID of our node, or an unused one after a term.
    pub guid: String,
    pub publish: watch::Sender<LatchStatus>,
}

impl Task {
    /// Participates until the latch is closed or the client terminates.
    pub async fn run(mut self, first: Option<Joined>, mut stopped: watch::Receiver<Option<CloseMode>>) {
        let mode = tokio::select! {
            biased;
            mode = stopped.wait_for(Option::is_some) => mode.ok().and_then(|mode| *mode),
            () = self.participate(first) => None,
        };
        self.leave(mode.unwrap_or_default()).await;
        self.publish(Leadership::Closed, None);
    }

    /// Rejoins after each term, until the client terminates.
    async fn participate(&mut self, first: Option<Joined>) {
        let mut joined = first;
        let mut waits = RetryPolicy::default().waits();
        let (client, name, dir) = (self.client.clone(), self.name, self.queue.dir.clone());
        // The wait includes disconnections and failures to join, during which there may be no leader.
        let begin_waiting = || Some(Waiting::begin(&client, "latch", name, &dir));
        let mut waiting = begin_waiting();
        loop {
            match self.term(joined.take(), &mut waiting).await {
                Ok(reason) => {
                    waiting = begin_waiting();
                    self.publish(Leadership::Lost(reason), None);
                    waits = RetryPolicy::default().waits();
                }
                Err(error) if error.is_session_expired() || matches!(error, RecipeError::NodeDeleted) => {}
                Err(RecipeError::Client(error)) if error.is_retryable() => back_off(&error).await,
                Err(RecipeError::Client(error)) if is_permanent(&error) => {
                    tracing::error!(path = %self.queue.dir, %error, "latch left the election");
                    self.refuse(error.into());
                    // Keep reporting the error until the latch or the client is closed.
                    self.client.states().wait_for(|_| false).await;
                }
                Err(error) => {
                    tracing::warn!(dir = %self.queue.dir, %error, "failed to join the election; retrying");
                    self.refuse(error);
                    tokio::time::sleep(waits.next().unwrap_or_default()).await;
                }
            }
            // Wait for a new session if necessary. An error means that there will be none.
            if self.client.is_closing() || self.client.connected().await.is_err() {
                return;
            }
        }
    }

    /// Waits for leadership, leads, and returns why the term ended.
    async fn term(
        &mut self,
        joined: Option<Joined>,
        waiting: &mut Option<Waiting<'_>>,
    ) -> Result<LossReason> {
        let (contender, listing) = match joined {
            Some(joined) => joined,
            None => {
                self.guid = self.client.guid();
                self.queue.join(&self.client, &self.guid, &self.id.clone().into()).await?
            }
        };
        let mut states = contender.client.states();
        self.publish(Leadership::Waiting, None);
        let holding = Arc::new(self.wait(contender, listing, &mut states).await?);
        *waiting = None;
        let reason = self.lead(&holding, &mut states).await;
        self.lose(&holding, reason);
        Ok(reason)
    }

    /// Leaves a lost node to its holding, which deletes it once no work retains it.
    fn lose(&mut self, holding: &Holding, reason: LossReason) {
        holding.lose(reason);
        self.guid = self.client.guid();
    }

    async fn wait(
        &self,
        contender: Contender,
        listing: Option<Vec<String>>,
        states: &mut SessionStates,
    ) -> Result<Holding> {
        let turn = async {
            self.queue.wait_turn(&contender, listing, always_blocks).await?;
            self.client.gate("latch.won").await;
            let options = HoldOptions::new(self.on_suspend, self.name).in_queue(&self.queue);
            Holding::begin(contender, "latch", options).await
        };
        tokio::pin!(turn);
        loop {
            let state = tokio::select! {
                biased;
                turn = &mut turn => return turn,
                state = states.changed() => state.ok_or(Error::Closed)?,
            };
            match state {
                SessionState::Suspended { .. } => {
                    self.publish(Leadership::Suspended { was_leading: false }, None);
                }
                SessionState::Connected { .. } => self.publish(Leadership::Waiting, None),
                _ => {}
            }
        }
    }

    async fn lead(&self, holding: &Arc<Holding>, states: &mut SessionStates) -> LossReason {
        let leading = Leadership::Leading { token: holding.token() };
        self.publish(leading, Some(holding.clone()));
        let lost = holding.lost();
        tokio::pin!(lost);
        loop {
            let state = tokio::select! {
                biased;
                reason = &mut lost => return reason,
                state = states.changed() => state,
            };
            match state {
                Some(SessionState::Suspended { .. }) => {
                    self.publish(Leadership::Suspended { was_leading: true }, Some(holding.clone()));
                }
                Some(SessionState::Connected { .. }) => tokio::select! {
                    biased;
                    reason = &mut lost => return reason,
                    () = still_ours(holding) => self.publish(leading, Some(holding.clone())),
                },
                Some(_) => {}
                None => return lost.await,
            }
        }
    }

    /// Deletes our node and waits until it is gone, unless it is retained.
    async fn leave(&mut self, mode: CloseMode) {
        let holding = self.publish.borrow().holding.clone();
        if let Some(holding) = holding {
            self.publish.send_if_modified(|status| {
                status.silent = mode == CloseMode::Silent;
                false
            });
            let lost = holding.loss_reason().inspect(|reason| self.lose(&holding, *reason));
            let gone = lost.is_none().then(|| holding.release());
            // Work may retain the node, so the deletion by GUID below must not find it.
            self.guid = self.client.guid();
            if mode == CloseMode::Notify {
                self.publish(Leadership::Lost(lost.unwrap_or(LossReason::Released)), None);
            }
            if let Some(gone) = gone {
                let _ = gone.await;
            }
        }
        // Also delete a node whose create is still in flight. This completes after all earlier deletions.
        let prefix = self.queue.layout.prefix(&self.guid, self.client.session_id());
        let dir = self.queue.dir.clone();
        let cleanup = match prefix.is_empty() {
            false => Cleanup::DeleteByGuid { dir, prefix },
            // Without a GUID, our node's deletion is already queued. This no-op deletion completes after it.
            true => Cleanup::Delete { path: self.queue.path(&self.guid), czxid: None },
        };
        let _ = unless_cut_off(&self.client, Box::pin(self.client.clean_up(cleanup).was_missing())).await;
    }

    /// Publishes a state, notifying subscribers only if it changed.
    fn publish(&self, leadership: Leadership, holding: Option<Arc<Holding>>) {
        let changed = self.publish.send_if_modified(|status| {
            let changed = status.leadership != leadership;
            *status = LatchStatus::new(leadership, holding);
            changed
        });
        if let Some(metrics) = self.client.metrics().filter(|_| changed) {
            metrics.latch_changed(self.name, leadership.name());
        }
    }

    /// Reports an error to callers of `await_leadership`.
    fn refuse(&self, error: RecipeError) {
        self.publish.send_modify(|status| {
            *status = LatchStatus { refused: Some(error), ..LatchStatus::new(Leadership::Waiting, None) };
        });
    }
}

/// Resolves once our node is confirmed after a reconnect. If it is gone, the holding reports the loss
/// instead.
async fn still_ours(holding: &Holding) {
    let client = holding.client();
    let owner = client.pinned_session();
    loop {
        match client.get(holding.path()).await {
            Ok((_, stat)) if owner.is_some_and(|owner| stat.ephemeral_owner == owner.0) => return,
            // Without read permission, rely on the session being unchanged.
            Err(error) if error.code() == Some(zk_client::ServerCode::NO_AUTH) => return,
            Err(error) if !error.is_no_node() => {
                // The connection may be lost again before the reply.
                if reconnected(client, error).await.is_err() {
                    std::future::pending().await
                }
            }
            _ => std::future::pending().await,
        }
    }
}
