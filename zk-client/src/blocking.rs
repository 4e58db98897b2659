//! Runs the blocking steps of a reconnect. The application may have filled tokio's pool of blocking threads.

use std::io;

/// Runs `work` on a new thread.
pub(crate) async fn run<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> io::Result<T> {
    let (result, received) = tokio::sync::oneshot::channel();
    std::thread::Builder::new().name("zk-connect".into()).spawn(move || drop(result.send(work())))?;
    received.await.map_err(|_| io::Error::other("a step of connecting panicked"))
}
