//! The client's background task, which owns the socket and the timers. Protocol decisions are made by the
//! [session](crate::session).

mod connection;
mod dial;
mod probe;
mod shutdown;
mod standby;

use std::future::poll_fn;
use std::sync::Arc;

use tokio::time::{Instant, sleep_until};
use tracing::Instrument;

use crate::error::Failure;
use crate::shared::Shared;
use connection::Connection;
use dial::Dialer;
#[cfg(feature = "testing")]
pub(crate) use dial::attempt;
use shutdown::CloseOnShutdown;

/// Fails all waiters when the task ends or is dropped with its runtime. If a thread still relies on the session, the standby keeps
/// it alive instead, and closes it after that thread.
struct EndGuard(Arc<Shared>);

impl Drop for EndGuard {
    fn drop(&mut self) {
        let moves = self.0.config.has_default_connector
            && self.0.with(|session| session.move_to_standby(Instant::now()));
        match moves.then(standby::runtime).flatten() {
            Some(standby) => drop(standby.spawn(run(self.0.clone()))),
            None => self.0.with(|session| session.finish(Failure::Closed, u64::MAX)),
        }
    }
}

/// Starts a client's task on the current runtime.
pub(crate) fn spawn(shared: &Arc<Shared>) {
    let driver = run(shared.clone());
    // A custom transport may depend on its runtime.
    match shared.config.has_default_connector {
        true => tokio::spawn(standby::with_standby(shared.clone(), driver)),
        false => tokio::spawn(driver),
    };
}

/// Runs a client until it terminates.
async fn run(shared: Arc<Shared>) {
    let guard = EndGuard(shared);
    let shared = &*guard.0;
    let mut dialer = Dialer::new(shared);
    loop {
        let dialed = tokio::select! {
            biased;
            () = wait_down(shared) => None,
            dialed = dialer.dial(shared) => dialed,
        };
        let Some(connection) = dialed else { break };
        let id = shared.with(|session| session.id());
        let span = tracing::info_span!("zk.session", session = %id, server = connection.server);
        serve(shared, connection, &mut dialer).instrument(span).await;
        if shared.with(|session| session.is_terminated()) {
            break;
        }
    }
}

async fn serve(shared: &Shared, connection: Connection, dialer: &mut Dialer) {
    let mut guard = CloseOnShutdown { shared, connection, has_ended: false };
    let connection = &mut guard.connection;
    let why = match connection.deliver(shared, Instant::now()) {
        Ok(()) if shared.with(|session| session.is_read_only()) => tokio::select! {
            why = poll_fn(|cx| connection.poll(shared, cx)) => why,
            () = dialer.find_read_write(&shared.config) => "switching to a writable server".to_owned(),
        },
        Ok(()) => poll_fn(|cx| connection.poll(shared, cx)).await,
        Err(why) => why,
    };
    let written = connection.written;
    shared.with(|session| session.connection_lost(written, &why, Instant::now()));
    guard.has_ended = true;
}

/// Runs the session's timers while disconnected. Returns when the client terminates.
async fn wait_down(shared: &Shared) {
    loop {
        let deadline = shared.with(|session| {
            session.tick_down(Instant::now());
            session.deadline_down()
        });
        if shared.with(|session| session.is_terminated()) {
            return;
        }
        let woken = poll_fn(|cx| shared.with(|session| session.driver.poll_woken(cx)));
        match deadline {
            Some(deadline) => tokio::select! {
                () = woken => {}
                () = sleep_until(deadline) => {}
            },
            None => woken.await,
        }
    }
}
