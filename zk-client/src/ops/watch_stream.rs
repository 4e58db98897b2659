//! Persistent watches.

use std::future::{IntoFuture, poll_fn};
use std::pin::Pin;
use std::task::{Context, Poll};

use futures::Stream;
use zk_proto::OpCode;
use zk_proto::jute::Writer;

use super::check_path;
use super::listener_guard::ListenerGuard;
use crate::call::{Call, Plan, Reply, SubmitMode};
use crate::client::Client;
use crate::error::{Error, Result, ServerCode};
use crate::watch::{Event, Removal, WatchKind, WatchRequest};

/// Builds a persistent watch. Await it to set the watch.
#[must_use = "the watch is set when this is awaited"]
pub struct WatchBuilder<'a> {
    client: &'a Client,
    path: &'a str,
    recursive: bool,
}

impl Client {
    /// Sets a persistent watch on a node, which need not exist. It reports `Created`, `Deleted`,
    /// `DataChanged` and `ChildrenChanged` until it is dropped.
    ///
    /// Fails with `Unsupported` on servers before 3.6.
    pub fn watch<'a>(&'a self, path: &'a str) -> WatchBuilder<'a> {
        WatchBuilder { client: self, path, recursive: false }
    }
}

impl WatchBuilder<'_> {
    /// Also watches all descendants. Reports `Created`, `Deleted` and `DataChanged` for each node, but no
    /// `ChildrenChanged`.
    pub fn recursive(mut self) -> Self {
        self.recursive = true;
        self
    }

    async fn set(self) -> Result<Watch> {
        let WatchBuilder { client, path, recursive } = self;
        check_path(OpCode::AddWatch, path)?;
        let listening = ListenerGuard::new(client, path, true);
        let want = if recursive { WatchKind::Recursive } else { WatchKind::Persistent };
        let plan =
            Plan { watch: Some((want, listening.id)), ..Plan::new(client, OpCode::AddWatch, path, added) };
        Call::submit(plan, |w, ask| {
            client.root.put(w, path);
            w.put_int(i32::from(ask == WatchRequest::Add { recursive: true }));
        })?
        .await?;
        Ok(Watch { client: client.clone(), path: path.to_owned(), listening: Some(listening) })
    }
}

fn added(reply: &Reply<'_>) -> Result<()> {
    if reply.code == ServerCode::UNIMPLEMENTED {
        return Err(Error::Unsupported("persistent watches"));
    }
    reply.ok()
}

impl<'a> IntoFuture for WatchBuilder<'a> {
    type Output = Result<Watch>;
    type IntoFuture = crate::call::Boxed<'a, Watch>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(self.set())
    }
}

/// A persistent watch: a stream of events that ends when the client terminates.
///
/// After a reconnect it yields `Resync`, because events may have been missed. After a session change it
/// yields `SessionLost` and then `Resync`. It buffers 32 MiB of events; on overflow they are replaced by one
/// `Resync`. Dropping it removes the watch from the server.
#[must_use = "the watch is removed when this is dropped"]
pub struct Watch {
    client: Client,
    path: String,
    /// `None` once removed.
    listening: Option<ListenerGuard>,
}

impl Watch {
    /// For a reader that needs no particular event: the buffer is small, and an overflow still yields `Resync`, but is neither logged nor counted.
    #[doc(hidden)]
    pub fn expect_overflow(self) -> Self {
        if let Some(listening) = &self.listening {
            listening.handle.with(|session| session.watches.expect_overflow(listening.id));
        }
        self
    }

    /// The next event; `None` after `Closed`. Cancel safe.
    pub async fn next(&mut self) -> Option<Event> {
        poll_fn(|cx| self.poll_event(cx)).await
    }

    fn poll_event(&mut self, cx: &mut Context<'_>) -> Poll<Option<Event>> {
        match &self.listening {
            Some(listening) => listening.poll(cx),
            None => Poll::Ready(None),
        }
    }

    /// Removes the watch and waits until the server has done so. (Dropping removes it in the background.)
    pub async fn remove(mut self) -> Result<()> {
        let Some(listening) = self.listening.take() else { return Ok(()) };
        let handle = listening.handle.clone();
        let removal = handle.with(|session| session.watches.forget(listening.id));
        let Some(Removal { path, kind }) = removal else { return Ok(()) };
        let mode = SubmitMode { detached: true, ..SubmitMode::default() };
        let plan = Plan { mode, ..Plan::new(&self.client, OpCode::RemoveWatches, &self.path, removed) };
        Call::submit(plan, |w, _| {
            w.put_str(&path);
            w.put_int(kind as i32);
        })?
        .await
    }
}

fn removed(reply: &Reply<'_>) -> Result<()> {
    match reply.code {
        ServerCode::NO_WATCHER => Ok(()),
        _ => reply.ok(),
    }
}

impl Stream for Watch {
    type Item = Event;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Event>> {
        self.poll_event(cx)
    }
}

impl std::fmt::Debug for Watch {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Watch").field("path", &self.path).finish_non_exhaustive()
    }
}
