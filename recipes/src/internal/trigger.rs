//! Reads that report when to read again, even if the server is at its watch limit.
//!
//! Locks and elections must go on at that limit, so a refused watch is replaced by a timer.

use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use tokio::time::{Sleep, sleep};
use zk_client::{Client, Error, Event, EventKind, OneShot, Result, ServerCode, SessionId, Stat};

/// The interval at which a node that cannot be watched is read.
pub(crate) const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Resolves when a node may have changed. Cancel safe.
#[derive(Debug)]
pub(crate) enum Trigger {
    Watch(OneShot),
    /// Ends with `Resync`.
    Timer(Pin<Box<Sleep>>),
}

impl Trigger {
    pub fn timer() -> Self {
        Trigger::Timer(Box::pin(sleep(POLL_INTERVAL)))
    }
}

impl Future for Trigger {
    type Output = Event;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Event> {
        match &mut *self {
            Trigger::Watch(watch) => watch.poll_unpin(cx),
            Trigger::Timer(timer) => {
                ready!(timer.poll_unpin(cx));
                let (kind, session) = (EventKind::Resync, SessionId::NONE);
                Poll::Ready(Event { kind, path: String::new(), zxid: None, session })
            }
        }
    }
}

pub(crate) fn is_refused(error: &Error) -> bool {
    error.code() == Some(ServerCode::QUOTA_EXCEEDED)
}

/// Like `get(path).watched()`. A missing node is an error, and leaves no watch behind.
pub(crate) async fn get(client: &Client, path: &str) -> Result<(Bytes, Stat, Trigger)> {
    match client.get(path).watched().await {
        Err(error) if is_refused(&error) => {
            client.get(path).await.map(|(data, stat)| (data, stat, Trigger::timer()))
        }
        read => read.map(|(data, stat, watch)| (data, stat, Trigger::Watch(watch))),
    }
}

/// Like `exists(path).watched()`.
pub(crate) async fn exists(client: &Client, path: &str) -> Result<(Option<Stat>, Trigger)> {
    match client.exists(path).watched().await {
        Err(error) if is_refused(&error) => client.exists(path).await.map(|stat| (stat, Trigger::timer())),
        read => read.map(|(stat, watch)| (stat, Trigger::Watch(watch))),
    }
}

/// Like `children(path).watched()`.
pub(crate) async fn children(client: &Client, path: &str) -> Result<(Vec<String>, Stat, Trigger)> {
    match client.children(path).watched().await {
        Err(error) if is_refused(&error) => {
            client.children(path).await.map(|(names, stat)| (names, stat, Trigger::timer()))
        }
        read => read.map(|(names, stat, watch)| (names, stat, Trigger::Watch(watch))),
    }
}
