//! Support for guards: background deletions, lease renewal and GUIDs.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use tokio::sync::oneshot;
use tokio::time::Instant;
use zk_proto::SessionId;

use crate::client::Client;
use crate::error::{Error, Result};
use crate::session::{Cleanup, User};
use crate::shared::{Handle, Shared};

/// The result of a background deletion. Dropping it does not cancel the deletion.
///
/// Resolves to `Ok` once the nodes or their session are gone, or to an error if the server rejects the
/// deletion.
#[derive(Debug)]
pub struct Cleaned(Option<oneshot::Receiver<Result<bool>>>);

impl Cleaned {
    /// Resolves likewise, to whether somebody else is known to have deleted a node first.
    #[doc(hidden)]
    pub async fn was_missing(self) -> Result<bool> {
        match self.0 {
            None => Ok(false),
            Some(receiver) => receiver.await.unwrap_or(Err(Error::Closed)),
        }
    }
}

impl Future for Cleaned {
    type Output = Result<()>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Result<()>> {
        match &mut self.0 {
            None => Poll::Ready(Ok(())),
            Some(receiver) => {
                Pin::new(receiver).poll(cx).map(|done| done.unwrap_or(Err(Error::Closed)).map(drop))
            }
        }
    }
}

impl Client {
    /// Queues a deletion that is retried across reconnects for the life of the session. Never blocks, so it
    /// can be called from `Drop`, for example to remove a lock node.
    ///
    /// It applies to the pinned session, or to the current one if this handle is not pinned.
    pub fn clean_up(&self, cleanup: Cleanup) -> Cleaned {
        self.clean_up_of(cleanup, self.pin)
    }

    /// Resolves when the [background deletions](Client::clean_up) that are queued now for nodes at or below `path` have
    /// ended, successfully or not. Requests that are sent afterwards see their effect. Cancel safe.
    pub fn cleaned_up(&self, path: &str) -> impl Future<Output = ()> + Send + use<> {
        let pending = self.handle.with(|session| session.cleanups_under(&self.root.full(path)));
        async move {
            for done in pending {
                let _ = done.await;
            }
        }
    }

    pub(super) fn clean_up_of(&self, cleanup: Cleanup, owner: Option<SessionId>) -> Cleaned {
        Cleaned(self.handle.with(|session| {
            let owner = owner.unwrap_or(session.id());
            session.clean_up(cleanup, &self.root, owner)
        }))
    }

    /// Renews the [lease](Client::lease_deadline) until the returned hold is dropped. Renewal is a ping that the
    /// leader confirms, or else a committed `multi[check(path, -1)]`; see [`LeaseProof`](crate::LeaseProof). All
    /// holds of the client share it. Meanwhile, the client sends only as many requests at a time as the link moves quickly, so
    /// that bulk transfers do not delay the renewals.
    ///
    /// `path` is a node that the caller owns. The hold belongs to the pinned session, or to the current one.
    pub fn hold_lease(&self, path: &str) -> LeaseHold {
        let full: Arc<str> = self.root.full(path).into();
        let id = self.handle.with(|session| {
            let owner = self.pin.unwrap_or(session.id());
            session.hold(full, owner)
        });
        LeaseHold { handle: self.handle.clone(), id }
    }

    /// While the returned value exists, the session stays open for a thread that relies on it, even if the client is closed or its
    /// runtime shuts down.
    #[doc(hidden)]
    pub fn outlive_runtime(&self) -> impl Send + use<> {
        self.used_by(User::Thread)
    }

    /// Like [`outlive_runtime`](Self::outlive_runtime), for a task: only a close waits for it.
    #[doc(hidden)]
    pub fn delay_close(&self) -> impl Send + use<> {
        self.used_by(User::Task)
    }

    /// Runs work that others wait for on the client's own runtime. The caller's may stop being driven.
    #[doc(hidden)]
    pub fn spawn(&self, work: impl Future<Output = ()> + Send + 'static) {
        self.handle.runtime.spawn(work);
    }

    fn used_by(&self, user: User) -> InUse {
        self.handle.with(|session| session.use_began(user));
        InUse(self.handle.shared.clone(), user)
    }

    /// Runs the recipes' periodic checks one at a time. Many reads behind a stalled write would keep the server from
    /// reading the renewals.
    #[doc(hidden)]
    pub async fn in_turn<T>(&self, check: impl Future<Output = T>) -> T {
        let _turn = self.handle.check_turn.lock().await;
        check.await
    }

    /// Returns a hyphenated version 4 UUID, from OS entropy unless a [seed](crate::ConnectBuilder::seed) is
    /// set.
    pub fn guid(&self) -> String {
        if self.handle.config.seed.is_none() {
            return uuid::Uuid::new_v4().to_string();
        }
        let random = self.handle.random.lock().u128(..);
        uuid::Builder::from_random_bytes(random.to_be_bytes()).into_uuid().to_string()
    }
}

struct InUse(Arc<Shared>, User);

impl Drop for InUse {
    fn drop(&mut self) {
        self.0.with(|session| session.use_ended(self.1, Instant::now()));
        // The process may exit as soon as this thread has ended.
        for _ in (0..1000).take_while(|_| self.0.with(|session| session.awaits_standby())) {
            std::thread::sleep(Duration::from_millis(1));
        }
    }
}

/// A transaction that is sent if the client closes, or its runtime shuts down, before it is withdrawn. It may be sent repeatedly.
#[doc(hidden)]
#[must_use = "it stays registered until it is withdrawn"]
pub struct LastRequest {
    pub(super) shared: Arc<Shared>,
    pub(super) id: u64,
}

impl LastRequest {
    /// Returns false if the transaction has been sent.
    pub fn withdraw(self) -> bool {
        self.shared.with(|session| session.withdraw_last_request(self.id))
    }
}

/// Keeps the session's lease renewed. See [`Client::hold_lease`].
#[must_use = "lease renewal stops when this is dropped"]
pub struct LeaseHold {
    handle: Arc<Handle>,
    id: u64,
}

impl Drop for LeaseHold {
    fn drop(&mut self) {
        self.handle.with(|session| session.release_hold(self.id));
    }
}

impl std::fmt::Debug for LeaseHold {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("LeaseHold").field("id", &self.id).finish()
    }
}
