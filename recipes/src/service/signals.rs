//! The signals that ask a process to stop.

use std::io;

use futures::StreamExt;
use futures::stream::{self, BoxStream};

/// Resolves at SIGTERM or Ctrl-C. On Windows, it resolves at Ctrl-C, Ctrl-Break, the closing of the console, and a shutdown.
///
/// Call it within a tokio runtime. From then on, those signals no longer end the process. [`Service::run`](crate::Service::run)
/// calls it for you.
pub fn shutdown_signal() -> impl Future<Output = ()> + Send + 'static {
    let mut signals = signals();
    async move {
        signals.next().await;
    }
}

/// Has an item for each signal, and never ends.
pub(super) fn signals() -> BoxStream<'static, ()> {
    let all = listen().inspect_err(
        |error| tracing::error!(%error, "cannot handle signals, so they end the process at once"),
    );
    stream::select_all(all.unwrap_or_default()).chain(stream::pending()).boxed()
}

macro_rules! streams {
    ($($listener:expr),*) => {
        Ok(vec![$({
            let mut listener = $listener?;
            stream::poll_fn(move |cx| listener.poll_recv(cx)).boxed()
        }),*])
    };
}

#[cfg(unix)]
fn listen() -> io::Result<Vec<BoxStream<'static, ()>>> {
    use tokio::signal::unix::{SignalKind, signal};
    streams![signal(SignalKind::terminate()), signal(SignalKind::interrupt())]
}

#[cfg(windows)]
fn listen() -> io::Result<Vec<BoxStream<'static, ()>>> {
    use tokio::signal::windows::{ctrl_break, ctrl_c, ctrl_close, ctrl_shutdown};
    streams![ctrl_c(), ctrl_break(), ctrl_close(), ctrl_shutdown()]
}
