//! Accepts and serves HTTP connections within the limits below.

use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::{Arc, Weak};
use std::time::Duration;

use hyper::body::Incoming;
use hyper::header::{CACHE_CONTROL, CONTENT_TYPE, HeaderName, HeaderValue};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Method, StatusCode};
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;
use tokio::task::AbortHandle;

use super::write_timeout::WriteTimeout;
use super::{Body, Endpoint, Handler, Request, Response, Upload};

/// Maximum connections per port.
const CONNECTIONS_MAX: usize = 64;

/// Maximum running or queued reports per port.
const REPORTS_MAX: usize = 16;

/// Maximum unsent responses per port that buffer more than [`LARGE_RESPONSE_BYTES`].
const LARGE_RESPONSES_MAX: usize = 4;

/// Threshold for a large response. A typical metrics page is below it.
const LARGE_RESPONSE_BYTES: u64 = 512 << 10;

/// Maximum size of the request line and headers.
const HEAD_BYTES_MAX: usize = 16 << 10;

/// Maximum number of request headers.
const HEADERS_MAX: usize = 64;

/// Delay after a failed `accept`, which usually means that file descriptors are exhausted.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);

struct Connection {
    task: AbortHandle,
    /// Has a second strong reference while a request is in progress.
    working: Arc<()>,
}

/// State shared by the connections of one port.
#[derive(Clone)]
struct Shared {
    handler: Arc<dyn Handler>,
    reports: Arc<Semaphore>,
    large: Arc<Semaphore>,
}

/// Serves one port until the future is dropped.
pub(super) async fn serve(endpoint: Endpoint) {
    let Endpoint { listener, idle_timeout, handler } = endpoint;
    let listener = match TcpListener::from_std(listener) {
        Ok(listener) => listener,
        Err(error) => return tracing::error!(%error, "cannot serve HTTP"),
    };
    let mut connections: Vec<Connection> = Vec::new();
    let (reports, large) =
        (Arc::new(Semaphore::new(REPORTS_MAX)), Arc::new(Semaphore::new(LARGE_RESPONSES_MAX)));
    loop {
        let (socket, remote) = match listener.accept().await {
            Ok(accepted) => accepted,
            Err(error) => {
                tracing::debug!(%error, "cannot accept an HTTP connection");
                tokio::time::sleep(ACCEPT_RETRY_DELAY).await;
                continue;
            }
        };
        connections.retain(|connection| !connection.task.is_finished());
        if connections.len() >= CONNECTIONS_MAX {
            // Idle connections must not lock out health checks.
            let waits = |connection: &Connection| Arc::strong_count(&connection.working) == 1;
            match connections.iter().position(waits) {
                Some(oldest) => connections.remove(oldest).task.abort(),
                None => continue,
            }
        }
        let working = Arc::new(());
        let shared = Shared { handler: handler.clone(), reports: reports.clone(), large: large.clone() };
        let task = tokio::spawn(connection(socket, remote, idle_timeout, shared, Arc::downgrade(&working)));
        connections.push(Connection { task: task.abort_handle(), working });
    }
}

async fn connection(
    socket: TcpStream,
    remote: SocketAddr,
    idle_timeout: Duration,
    shared: Shared,
    working: Weak<()>,
) {
    let service = service_fn(|request: hyper::Request<Incoming>| {
        let (shared, working) = (shared.clone(), working.upgrade());
        async move {
            Ok::<_, Infallible>(
                respond(request.map(|body| Upload { body, idle_timeout }), remote, shared, working).await,
            )
        }
    });
    let served = http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(idle_timeout)
        .max_buf_size(HEAD_BYTES_MAX)
        .max_headers(HEADERS_MAX)
        // Scripts such as `nc` shut down their write side after the request.
        .half_close(true)
        .serve_connection(TokioIo::new(WriteTimeout::new(socket, idle_timeout)), service)
        .await;
    if let Err(error) = served {
        tracing::debug!(%remote, %error, "HTTP connection failed");
    }
}

fn busy(message: &str) -> Response {
    Response::new(StatusCode::SERVICE_UNAVAILABLE, "text/plain", message)
}

async fn respond(
    request: hyper::Request<Upload>,
    remote: SocketAddr,
    Shared { handler, reports, large }: Shared,
    working: Option<Arc<()>>,
) -> hyper::Response<Body> {
    let (head, upload) = request.into_parts();
    let request = Request {
        method: if head.method == Method::HEAD { Method::GET } else { head.method },
        path: head.uri.path().to_owned(),
        query: head.uri.query().unwrap_or_default().to_owned(),
        headers: head.headers,
        remote,
    };
    let response = match (handler.respond_now(&request), reports.try_acquire_owned()) {
        (Some(response), _) => response,
        (None, Err(_)) => busy("too many concurrent requests; retry later\n"),
        (None, Ok(permit)) => {
            let path = request.path.clone();
            let report = tokio::task::spawn_blocking(move || handler.respond(&request, upload)).await;
            let mut response = report.unwrap_or_else(|error| {
                tracing::error!(path, %error, "HTTP handler panicked");
                Response::new(StatusCode::INTERNAL_SERVER_ERROR, "text/plain", "internal error\n")
            });
            drop(permit);
            if response.body.in_memory() > LARGE_RESPONSE_BYTES {
                match large.try_acquire_owned() {
                    Ok(permit) => response.body.hold(permit),
                    Err(_) => response = busy("too many unread large responses; retry later\n"),
                }
            }
            response
        }
    };
    let Response { status, content_type, headers, body } = response;
    let mut response = hyper::Response::new(body.begin(working));
    *response.status_mut() = status;
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
    response.headers_mut().insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    for (name, value) in headers {
        // Handlers only set numbers and file names, which are valid header values.
        if let Ok(value) = HeaderValue::from_str(&value) {
            response.headers_mut().insert(HeaderName::from_static(name), value);
        }
    }
    response
}
