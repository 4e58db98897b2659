//! The core of every guard: an owned node, and a task that detects its loss.

use std::future::{Future, pending, poll_fn};
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::Poll;
use std::time::Duration;

use futures::FutureExt;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until};
use tracing::Span;
use zk_client::{Client, Error, LeaseHold, Multi, SessionId, SessionState, SessionStates};

use crate::error::{RecipeError, Result};
use crate::held::{LossReason, OnSuspend, RetainedNode};
use crate::internal::contender::Contender;
use crate::internal::deadline::deadline_after;
use crate::internal::departure::{before_cut_off, briefly, fail_if_cut_off, unless_cut_off};
use crate::internal::own_node_watch::{OwnNodeWatch, REVOKE};
use crate::internal::owned_node::{Deletion, OwnedNode};
use crate::internal::retention::{Delete, Retention};
use crate::internal::telemetry::{HoldReporter, Name};
use crate::internal::trigger;
use crate::internal::wait_queue::WaitQueue;
use crate::internal::wakeup::{Check, RECHECK_INTERVAL, check_until_done};
use crate::token::FencingToken;

/// Delay before a holder watches its own node. Short holds never need the watch.
const WATCH_DELAY: Duration = Duration::from_millis(100);

/// Options of a hold.
#[derive(Debug, Clone, Default)]
pub(crate) struct HoldOptions {
    pub on_suspend: OnSuspend,
    pub name: Name,
    /// Release automatically after this long, unless extended.
    pub max_hold: Option<Duration>,
    /// Overrides the default token, which is the node's czxid.
    pub token: Option<FencingToken>,
    /// An additional fence for nodes whose names are reused.
    pub fence: Option<Fence>,
    /// Another node whose deletion ends the hold, such as a claimed item.
    pub subject: Option<Subject>,
    /// The queue in which a contender of another layout ends the hold.
    pub queue: Option<WaitQueue>,
}

/// One incarnation of a node whose name may be reused.
#[derive(Debug, Clone)]
pub(crate) struct Subject {
    pub path: String,
    pub czxid: i64,
}

impl HoldOptions {
    pub fn new(on_suspend: OnSuspend, name: Name) -> Self {
        HoldOptions { on_suspend, name, ..HoldOptions::default() }
    }

    pub fn in_queue(self, queue: &WaitQueue) -> Self {
        HoldOptions { queue: Some(queue.clone()), ..self }
    }
}

/// A node that every new holder deletes, or whose version it increments.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Fence {
    pub path: String,
    pub version: Option<i32>,
}

/// A held node, monitored by a background task.
#[derive(Debug)]
pub(crate) struct Holding {
    node: Arc<OwnedNode>,
    token: FencingToken,
    options: HoldOptions,
    signals: Arc<Signals>,
    watcher: tokio::task::AbortHandle,
    _lease: Option<LeaseHold>,
}

/// State shared by the guard and its watcher task.
#[derive(Debug)]
struct Signals {
    reporter: HoldReporter,
    node: Arc<OwnedNode>,
    retention: Arc<Retention>,
    on_suspend: OnSuspend,
    /// Cleared if the node has to stay until the guard deletes it.
    delete_on_loss: AtomicBool,
    lost: watch::Sender<Option<LossReason>>,
    /// Revocation was requested.
    revoked: watch::Sender<bool>,
    /// The `max_hold` deadline.
    deadline: watch::Sender<Option<Instant>>,
}

impl Signals {
    /// Records the end of the hold. Returns `false` if it had already ended; the first reason is retained.
    fn end(&self, reason: LossReason, requested: bool) -> bool {
        let first = self.lost.send_if_modified(|lost| {
            let first = lost.is_none();
            *lost = lost.or(Some(reason));
            first
        });
        if first {
            self.reporter.end(&self.node.client, reason, requested);
        }
        first
    }

    fn set_revoked(&self, revoked: bool) {
        self.revoked.send_if_modified(|before| std::mem::replace(before, revoked) != revoked);
    }

    /// Records a loss that the holder did not ask for, and deletes the node if it may still exist.
    fn expire(&self, reason: LossReason) {
        if !self.end(reason, false) || !self.delete_on_loss.load(Ordering::SeqCst) {
            return;
        }
        match reason {
            LossReason::Released => drop(self.node.leave()),
            // The session may recover, or only the subject was deleted. Our node blocks its successors only while
            // work retains it.
            LossReason::LeaseDeadline | LossReason::Suspended => {
                drop(self.retention.delete(OwnedNode::delete))
            }
            LossReason::NodeDeleted | LossReason::Fenced => drop(self.node.abandon()),
            // The foreign contender may be waiting for this node after all, so it stays until the work has stopped.
            LossReason::MixedLayout | LossReason::SessionExpired | LossReason::Closed => {}
        }
    }

    /// Returns the reason for the loss, if any. Checks the deadlines itself, because after a process stall the
    /// watcher task may not have run yet. A loss is final even if the lease is renewed later.
    fn check(&self) -> Option<LossReason> {
        let known = *self.lost.borrow();
        known.or_else(|| {
            let overdue = self.deadline.borrow().is_some_and(|deadline| deadline <= Instant::now());
            self.expire(self.session_loss().or(overdue.then_some(LossReason::Released))?);
            *self.lost.borrow()
        })
    }

    fn session_loss(&self) -> Option<LossReason> {
        let client = &self.node.client;
        let session = client.pinned_session().filter(|_| !self.node.is_durable())?;
        // The clock is read second, because the deadline of an unproven lease is the time of the call.
        let lease_expired = client.lease_deadline() <= Instant::now();
        let strict = self.on_suspend == OnSuspend::Strict;
        if !lease_expired && !strict {
            return None;
        }
        match client.state() {
            SessionState::Closed | SessionState::AuthFailed => Some(LossReason::Closed),
            _ if client.session_id() != session => Some(LossReason::SessionExpired),
            _ if client.is_closing() => Some(LossReason::Closed),
            state if strict && state.connected_session().is_none() => Some(LossReason::Suspended),
            _ => (lease_expired && self.on_suspend != OnSuspend::Never).then_some(LossReason::LeaseDeadline),
        }
    }
}

impl Holding {
    /// Starts holding the node of a successful contender, as soon as the hold would not count as lost. `kind` is
    /// the metrics label. Cancel safe: dropping the future drops the contender.
    pub async fn begin(contender: Contender, kind: &'static str, options: HoldOptions) -> Result<Self> {
        Self::await_session(&contender, &options).await?;
        Ok(Self::start(contender, kind, options))
    }

    /// Like [`begin`](Holding::begin) for contenders of one session, whose holds start at the same moment.
    pub async fn begin_all(
        contenders: Vec<Contender>,
        kind: &'static str,
        options: HoldOptions,
    ) -> Result<Vec<Self>> {
        if let Some(first) = contenders.first() {
            Self::await_session(first, &options).await?;
        }
        Ok(contenders.into_iter().map(|contender| Self::start(contender, kind, options.clone())).collect())
    }

    async fn await_session(contender: &Contender, options: &HoldOptions) -> Result<()> {
        let needs_connection = options.on_suspend == OnSuspend::Strict && !contender.is_durable();
        loop {
            contender.secure_lease().await?;
            if !needs_connection || contender.client.state().connected_session().is_some() {
                return Ok(());
            }
            contender.client.connected().await?;
        }
    }

    fn start(contender: Contender, kind: &'static str, options: HoldOptions) -> Self {
        let own = contender.take_watch();
        let token = options.token.unwrap_or(FencingToken(contender.czxid.unwrap_or_default() as u64));
        let labels = (kind, options.name);
        let reporter =
            HoldReporter::begin(&contender.client, labels, &contender.path, token, contender.since());
        let node = contender.disarm();
        let deadline = options.max_hold.map(deadline_after);
        let signals = Arc::new(Signals {
            reporter,
            node: node.clone(),
            retention: Retention::new(node.clone()),
            on_suspend: options.on_suspend,
            delete_on_loss: AtomicBool::new(true),
            lost: watch::Sender::new(None),
            revoked: watch::Sender::new(false),
            deadline: watch::Sender::new(deadline),
        });
        let lease = (!node.is_durable()).then(|| node.client.hold_lease(&node.path));
        let watcher = Watcher {
            session: node.client.pinned_session(),
            node: node.clone(),
            on_suspend: options.on_suspend,
            subject: options.subject.clone(),
            queue: options.queue.clone(),
            signals: signals.clone(),
        };
        let watcher = tokio::spawn(watcher.run(own)).abort_handle();
        Holding { node, token, options, signals, watcher, _lease: lease }
    }

    pub fn token(&self) -> FencingToken {
        self.token
    }

    pub fn path(&self) -> &str {
        &self.node.path
    }

    pub fn span(&self) -> Span {
        self.signals.reporter.work_span()
    }

    pub fn node(&self) -> &OwnedNode {
        &self.node
    }

    pub fn options(&self) -> &HoldOptions {
        &self.options
    }

    pub fn client(&self) -> &Client {
        &self.node.client
    }

    pub fn is_held(&self) -> bool {
        self.signals.check().is_none()
    }

    pub fn held_until(&self) -> Instant {
        if !self.is_held() {
            return self.signals.reporter.since;
        }
        let lease = match self.node.is_durable() {
            true => deadline_after(Duration::MAX),
            false => self.node.client.lease_deadline(),
        };
        self.signals.deadline.borrow().map_or(lease, |deadline| deadline.min(lease))
    }

    pub fn lost(&self) -> impl Future<Output = LossReason> + Send + 'static {
        let mut lost = self.signals.lost.subscribe();
        // Weak, so that an outstanding future does not keep the session open.
        let signals = Arc::downgrade(&self.signals);
        async move {
            // Unconstrained, so that an exhausted tokio task budget cannot hide a loss.
            let mut reported = pin!(tokio::task::unconstrained(async {
                let reason = lost.wait_for(Option::is_some).await.ok().and_then(|reason| *reason);
                reason.unwrap_or(LossReason::Released)
            }));
            poll_fn(|cx| match signals.upgrade().and_then(|signals| signals.check()) {
                Some(reason) => Poll::Ready(reason),
                None => reported.as_mut().poll(cx),
            })
            .await
        }
    }

    /// Resolves when revocation is requested.
    pub fn revoked(&self) -> impl Future<Output = ()> + Send + 'static {
        let mut revoked = self.signals.revoked.subscribe();
        async move {
            if revoked.wait_for(|revoked| *revoked).await.is_err() {
                pending().await
            }
        }
    }

    /// Restarts the `max_hold` timer. Returns `false` if the hold has ended.
    pub fn extend(&self) -> bool {
        let Some(max) = self.options.max_hold else { return self.is_held() };
        if !self.is_held() {
            return false;
        }
        self.signals.deadline.send_replace(Some(deadline_after(max)));
        self.signals.lost.borrow().is_none()
    }

    pub fn is_durable(&self) -> bool {
        self.node.is_durable()
    }

    pub fn fenced(&self) -> Multi<'_> {
        self.guarded(Multi::fence)
    }

    /// Starts a transaction with the operations of the fence, each of which `check` adds.
    pub fn guarded<'a>(&'a self, check: fn(Multi<'a>, &str, Option<i32>) -> Multi<'a>) -> Multi<'a> {
        let (mut multi, path) = (self.node.client.multi(), &self.node.path);
        if let Some(fence) = &self.options.fence {
            multi = check(multi, &fence.path, fence.version);
        } else if self.options.subject.is_some() {
            // The node is named after its subject. A successor's would pass the check, so there must be none while the
            // transaction can still be sent.
            self.signals.delete_on_loss.store(false, Ordering::SeqCst);
        }
        match self.is_held() {
            true => check(multi, path, None),
            // The node may still exist, or be a successor's. This one never does.
            false => check(multi, &format!("{path}/lost"), None),
        }
    }

    /// Releases in the background. The returned future resolves when the node is deleted, or its session may have
    /// expired. If work retains the node, it resolves at once, and the deletion follows that work.
    pub fn release(&self) -> Deletion {
        let lost = *self.signals.lost.borrow();
        // The watcher keeps running: the deletion consumes its watch, which saves a request to remove it.
        self.signals.end(LossReason::Released, true);
        let usual: Delete = if lost.is_none() { OwnedNode::leave } else { OwnedNode::abandon };
        let Some(deletion) = self.signals.retention.delete(usual) else {
            return Box::pin(async { Ok(false) });
        };
        match self.node.is_durable() {
            true => deletion,
            false => unless_cut_off(&self.node.client, deletion),
        }
    }

    /// Releases for the application, which learns of an earlier loss from the result. The end of the session counts as a deletion.
    pub fn release_checked(&self) -> impl Future<Output = Result<()>> + use<> {
        let (lost, deletion, client) = (self.loss_reason(), self.release(), self.client().clone());
        let is_durable = self.is_durable();
        async move {
            let deleted = async {
                match deletion.await {
                    Ok(true) => Err(RecipeError::Lost(LossReason::NodeDeleted)),
                    Ok(false) | Err(Error::SessionExpired(_) | Error::Closed) => Ok(()),
                    Err(error) => Err(error.into()),
                }
            };
            let result = if is_durable { fail_if_cut_off(&client, deleted).await } else { deleted.await };
            lost.map_or(result, |reason| Err(RecipeError::Lost(reason)))
        }
    }

    pub fn retain_node(&self) -> RetainedNode {
        self.signals.retention.retain()
    }

    /// Resolves when no work [retains](Self::retain_node) the node.
    pub fn work_ended(&self) -> impl Future<Output = ()> + Send + use<> {
        self.signals.retention.work_ended()
    }

    /// Ends the hold for a reason detected elsewhere. The node is deleted once no work retains it.
    pub fn lose(&self, reason: LossReason) {
        self.signals.end(reason, true);
        drop(self.signals.retention.delete(OwnedNode::abandon));
    }

    /// Call this before the parts of one guard are dropped. If one is lost, its work may still use all of them.
    pub fn lose_together<'a>(parts: impl Iterator<Item = &'a Holding> + Clone) {
        if let Some(reason) = parts.clone().find_map(Holding::loss_reason) {
            parts.filter(|part| part.is_held()).for_each(|part| part.lose(reason));
        }
    }

    /// Like [`lose`](Holding::lose), and returns the error for the caller.
    pub fn fail(&self, reason: LossReason) -> RecipeError {
        self.lose(reason);
        RecipeError::Lost(reason)
    }

    /// Why the hold ended, if it has.
    pub fn loss_reason(&self) -> Option<LossReason> {
        self.signals.check()
    }

    /// Fails with `Lost` if the hold has ended. Unlike [`loss_reason`](Holding::loss_reason), it sends a request if
    /// the node was deleted, to find out whether it went with its session.
    pub async fn ensure_held(&self) -> Result<()> {
        let Some(reason) = self.loss_reason() else { return Ok(()) };
        let expired = reason == LossReason::NodeDeleted
            && matches!(briefly(self.node.check_session()).await, Some(Err(error)) if error.is_session_expired());
        Err(RecipeError::Lost(if expired { LossReason::SessionExpired } else { reason }))
    }

    /// Runs the requests that end the hold. Returns `None` if it is lost for lack of a server first.
    pub fn conclude<T>(&self, requests: impl Future<Output = T>) -> impl Future<Output = Option<T>> {
        match self.options.on_suspend {
            OnSuspend::Never => requests.map(Some).left_future(),
            OnSuspend::Lease | OnSuspend::Strict => before_cut_off(self.client(), requests).right_future(),
        }
    }

    /// Stops monitoring, before the caller deletes the node itself.
    pub fn stop_watching(&self) {
        self.signals.delete_on_loss.store(false, Ordering::SeqCst);
        self.watcher.abort();
    }

    /// Ends the hold without deleting the node.
    pub fn keep(self) {
        self.signals.end(LossReason::Released, true);
    }
}

impl Drop for Holding {
    fn drop(&mut self) {
        match self.signals.check() {
            None => drop(self.release()),
            Some(LossReason::Released) => {}
            Some(reason) => self.lose(reason),
        }
        self.watcher.abort();
    }
}

/// Monitors a held node until it is lost.
struct Watcher {
    node: Arc<OwnedNode>,
    /// The owning session, or `None` for a persistent node.
    session: Option<SessionId>,
    on_suspend: OnSuspend,
    subject: Option<Subject>,
    queue: Option<WaitQueue>,
    signals: Arc<Signals>,
}

impl Watcher {
    async fn run(self, own: OwnNodeWatch) {
        let reason = tokio::select! {
            biased;
            // A server deletes a session's nodes before it confirms the close.
            () = self.node.client.closing() => self.signals.session_loss().unwrap_or(LossReason::Closed),
            reason = self.watch(own) => reason,
            () = self.overdue() => LossReason::Released,
            () = self.silently_deleted() => LossReason::NodeDeleted,
            Ok(()) = self.subject_gone() => LossReason::NodeDeleted,
            Some(()) = self.foreign_contender() => LossReason::MixedLayout,
        };
        self.signals.expire(reason);
    }

    async fn foreign_contender(&self) -> Option<()> {
        self.queue.as_ref()?.foreign_contender(&self.node).await.ok()
    }

    /// Finds the changes that fired no watch, because an ACL hid the node. Returns when it is deleted.
    async fn silently_deleted(&self) {
        loop {
            sleep(RECHECK_INTERVAL).await;
            match Box::pin(self.node.client.in_turn(self.node.recheck())).await {
                Ok(Some(data)) if data == REVOKE => self.signals.set_revoked(true),
                Ok(_) => {}
                Err(_) => return,
            }
        }
    }

    /// Waits until the subject node is deleted.
    async fn subject_gone(&self) -> Result<()> {
        let Some(subject) = &self.subject else { return pending().await };
        sleep(WATCH_DELAY).await;
        let client = &self.node.client;
        check_until_done!(client, async {
            Ok(match trigger::exists(client, &subject.path).await? {
                (Some(stat), changed) if stat.czxid == subject.czxid => Check::Wait(vec![changed]),
                _ => Check::Done(()),
            })
        });
        Ok(())
    }

    /// Waits for the `max_hold` deadline.
    async fn overdue(&self) {
        let mut deadline = self.signals.deadline.subscribe();
        loop {
            let at = *deadline.borrow_and_update();
            let due = async {
                match at {
                    Some(at) => sleep_until(at).await,
                    None => pending().await,
                }
            };
            tokio::select! {
                () = due => return,
                changed = deadline.changed() => if changed.is_err() {
                    pending().await
                },
            }
        }
    }

    async fn watch(&self, mut own: OwnNodeWatch) -> LossReason {
        let mut states = self.node.client.states();
        let connected = states.current().connected_session();
        if self.on_suspend == OnSuspend::Strict && self.session.is_some() && connected != self.session {
            // The connection was lost after the last reply.
            return LossReason::Suspended;
        }
        if !matches!(own, OwnNodeWatch::Set { .. }) {
            own = OwnNodeWatch::Later(Instant::now() + WATCH_DELAY);
        }
        loop {
            tokio::select! {
                reason = self.watch_node(&mut own) => return reason,
                loss = self.next_connection(&mut states) => match loss {
                    Some(reason) => return reason,
                    // Check the node now, because it may have been deleted during the disconnect.
                    None => own = OwnNodeWatch::Unset,
                },
            }
        }
    }

    /// Watches our node and reports revocation requests. Returns when the node is lost.
    async fn watch_node(&self, own: &mut OwnNodeWatch) -> LossReason {
        loop {
            let result = own.arm(&self.node).await;
            if let OwnNodeWatch::Set { revoked, .. } = own {
                self.signals.set_revoked(*revoked);
            }
            let result = match result {
                Ok(()) => own.changed(&self.node).await,
                error => error,
            };
            match result {
                Ok(()) => {}
                Err(RecipeError::NodeDeleted) => return LossReason::NodeDeleted,
                Err(RecipeError::Client(Error::SessionExpired(_))) if self.session.is_some() => {
                    return LossReason::SessionExpired;
                }
                Err(RecipeError::Client(Error::Closed)) => return LossReason::Closed,
                // The session state will report the reason.
                Err(_) => pending().await,
            }
        }
    }

    /// Waits for a reconnect (`None`) or a reason to give up.
    async fn next_connection(&self, states: &mut SessionStates) -> Option<LossReason> {
        let Some(session) = self.session else { return next_durable(states).await };
        loop {
            let lease = async {
                if self.on_suspend == OnSuspend::Never {
                    pending().await
                }
                loop {
                    let deadline = self.node.client.lease_deadline();
                    if deadline <= Instant::now() {
                        return;
                    }
                    sleep_until(deadline).await;
                }
            };
            let state = tokio::select! {
                () = lease => {
                    return Some(self.signals.session_loss().unwrap_or(LossReason::LeaseDeadline));
                }
                state = states.changed() => state,
            };
            match state {
                None | Some(SessionState::Closed | SessionState::AuthFailed) => {
                    return Some(LossReason::Closed);
                }
                Some(SessionState::Expired { confirmed: true, .. }) => {
                    return Some(LossReason::SessionExpired);
                }
                Some(SessionState::Connected { session: now, .. }) if now != session => {
                    return Some(LossReason::SessionExpired);
                }
                // States can be skipped, so any change means that the connection was lost.
                Some(_) if self.on_suspend == OnSuspend::Strict => return Some(LossReason::Suspended),
                Some(SessionState::Connected { .. }) => return None,
                Some(SessionState::Expired { confirmed: false, .. })
                    if self.on_suspend == OnSuspend::Lease =>
                {
                    return Some(LossReason::LeaseDeadline);
                }
                Some(_) => {}
            }
        }
    }
}

/// Like `next_connection` for a persistent node, which is lost only when the client terminates.
async fn next_durable(states: &mut SessionStates) -> Option<LossReason> {
    loop {
        match states.changed().await {
            None | Some(SessionState::Closed | SessionState::AuthFailed) => return Some(LossReason::Closed),
            Some(SessionState::Connected { .. }) => return None,
            Some(_) => {}
        }
    }
}
