//! The HTTP listener and its resource limits. A [`Handler`] produces the responses.
//!
//! All HTTP ports of a server share one thread with its own async runtime. Reports are built on a small
//! blocking pool, so they never delay health checks.
//!
//! | client behavior | result |
//! |---|---|
//! | sends its request head too slowly, or stalls an upload | closed after the idle timeout |
//! | does not read the response | closed after the idle timeout |
//! | reads large responses slowly | with four pending, further large responses get 503 |
//! | sends more than 16 KiB of head or 64 headers | rejected |
//! | sends a body that the handler does not read | closed after the response |
//! | opens more than 64 connections to a port | the oldest idle connection is closed |

mod body;
mod serve;
mod upload;
mod write_timeout;

use std::io;
use std::net::{SocketAddr, TcpListener};
use std::pin::pin;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

use futures::future::{join_all, select};
use hyper::{HeaderMap, Method, StatusCode};
use tokio::runtime::{Builder, Runtime};
use tokio::sync::watch;

pub(crate) use body::Body;
pub(crate) use upload::Upload;

use crate::platform::supervisor::Supervisor;

/// Threads that build reports. A snapshot and a restore may each block one for a long time; a larger pool
/// would take CPU time from ZooKeeper clients.
const REPORT_THREADS: usize = 3;

/// How long shutdown waits for a report in progress.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(3);

/// A request, without its body.
pub(crate) struct Request {
    /// `HEAD` is mapped to `GET`.
    pub(crate) method: Method,
    /// Begins with `/`.
    pub(crate) path: String,
    /// The query string, without `?`.
    pub(crate) query: String,
    /// May contain credentials, so must not be logged.
    pub(crate) headers: HeaderMap,
    /// The socket's peer address; forwarding headers do not change it.
    pub(crate) remote: SocketAddr,
}

impl Request {
    /// The decoded value of a query parameter.
    pub(crate) fn parameter(&self, name: &str) -> Option<String> {
        form_urlencoded::parse(self.query.as_bytes())
            .find(|(key, _)| key == name)
            .map(|(_, value)| value.into_owned())
    }
}

#[derive(Debug)]
pub(crate) struct Response {
    pub(crate) status: StatusCode,
    pub(crate) content_type: &'static str,
    /// Additional headers.
    pub(crate) headers: Vec<(&'static str, String)>,
    pub(crate) body: Body,
}

impl Response {
    /// A buffered text response.
    pub(crate) fn new(status: StatusCode, content_type: &'static str, text: impl Into<String>) -> Self {
        Response { status, content_type, headers: Vec::new(), body: Body::from(text.into()) }
    }
}

/// Handles the requests of one port.
pub(crate) trait Handler: Send + Sync {
    /// Responds on the HTTP thread if that is possible without blocking, as for health checks.
    fn respond_now(&self, request: &Request) -> Option<Response>;
    /// Responds to all other requests. May block.
    fn respond(&self, request: &Request, body: Upload) -> Response;
}

/// A listening port and its handler.
pub(crate) struct Endpoint {
    /// Bound, listening and non-blocking.
    pub(crate) listener: TcpListener,
    /// How long a client may stall while sending or receiving.
    pub(crate) idle_timeout: Duration,
    pub(crate) handler: Arc<dyn Handler>,
}

/// The thread that serves HTTP. Dropping it stops the thread.
#[derive(Debug)]
pub(crate) struct HttpThread {
    stop: watch::Sender<bool>,
    thread: Option<JoinHandle<()>>,
}

impl HttpThread {
    /// Starts serving all `endpoints`.
    ///
    /// # Errors
    /// The thread or its poller cannot be created.
    pub(crate) fn start(endpoints: Vec<Endpoint>, supervisor: &Supervisor) -> io::Result<Self> {
        let runtime = Builder::new_current_thread()
            .enable_io()
            .enable_time()
            .max_blocking_threads(REPORT_THREADS)
            .thread_keep_alive(Duration::from_secs(1))
            .thread_name("zk-report")
            .build()?;
        let (stop, stopped) = watch::channel(false);
        let thread = supervisor.spawn("zk-http", move || {
            run(runtime, endpoints, stopped);
            Ok(())
        })?;
        Ok(HttpThread { stop, thread: Some(thread) })
    }

    /// Starts closing the ports and connections, without waiting.
    pub(crate) fn request_stop(&self) {
        self.stop.send_replace(true);
    }
}

impl Drop for HttpThread {
    fn drop(&mut self) {
        self.request_stop();
        if let Some(thread) = self.thread.take() {
            // The supervisor has already reported any panic.
            let _ = thread.join();
        }
    }
}

fn run(runtime: Runtime, endpoints: Vec<Endpoint>, mut stopped: watch::Receiver<bool>) {
    runtime.block_on(async move {
        let serving = pin!(join_all(endpoints.into_iter().map(serve::serve)));
        // Also completes when the sender is dropped. The ports close immediately, even during a report.
        let stopped = pin!(stopped.wait_for(|stopped| *stopped));
        select(serving, stopped).await;
    });
    runtime.shutdown_timeout(SHUTDOWN_TIMEOUT);
}

#[cfg(test)]
mod tests;
