//! Closes the session when the runtime drops the driver, as happens when `main` returns. Its ephemeral nodes
//! would otherwise remain until the session expires.
//!
//! Writing closeSession is not enough. A socket that is closed while replies are unread or still to come resets
//! the connection, and the server then discards the requests that it has not processed yet. The thread therefore
//! blocks until the server has closed the connection.

use std::cell::Cell;
use std::future::poll_fn;
use std::pin::pin;
use std::task::{Context, Waker};
use std::time::{Duration, Instant};

use tokio::task::unconstrained;

use super::connection::Connection;
use crate::shared::Shared;
use crate::transport::without_reactor;

/// How long to wait for the server, unless a close timeout is configured.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(1);
const POLL_INTERVAL: Duration = Duration::from_micros(200);

thread_local! {
    /// The server for which this thread last waited in vain, and when it gave up. A runtime drops its clients
    /// one after another, and their timeouts must not add up.
    static UNRESPONSIVE: Cell<Option<(String, Instant)>> = const { Cell::new(None) };
}

pub(super) struct CloseOnShutdown<'a> {
    pub(super) shared: &'a Shared,
    pub(super) connection: Connection,
    /// The connection has ended by itself, so the runtime is not the cause of the drop.
    pub(super) has_ended: bool,
}

impl Drop for CloseOnShutdown<'_> {
    fn drop(&mut self) {
        if self.has_ended {
            return;
        }
        if self.shared.with(|session| session.needs_standby()) {
            let (written, now) = (self.connection.written, tokio::time::Instant::now());
            return self
                .shared
                .with(|session| session.connection_lost(written, "the runtime has ended", now));
        }
        let Some(frames) = self.shared.with(|session| session.close_on_shutdown()) else { return };
        let server = self.connection.server.clone();
        let is_unresponsive =
            UNRESPONSIVE.try_with(Cell::take).ok().flatten().is_some_and(|(unresponsive, since)| {
                unresponsive == server && since.elapsed() < DEFAULT_TIMEOUT
            });
        let timeout = match is_unresponsive {
            true => Duration::ZERO,
            false => self.shared.config.close_timeout.unwrap_or(DEFAULT_TIMEOUT),
        };
        self.connection.append_output(&frames);
        // The budget of the cancelled task may be exhausted.
        let mut closed = pin!(unconstrained(poll_fn(|cx| self.connection.poll_drain(cx))));
        let start = Instant::now();
        loop {
            let (poll, is_tcp) =
                without_reactor(|| closed.as_mut().poll(&mut Context::from_waker(Waker::noop())));
            // A custom transport may depend on the runtime, so waiting for it is futile.
            if poll.is_ready() || !is_tcp {
                return;
            }
            if start.elapsed() >= timeout {
                let _ = UNRESPONSIVE.try_with(|last| last.set(Some((server, Instant::now()))));
                return;
            }
            std::thread::sleep(POLL_INTERVAL);
        }
    }
}
