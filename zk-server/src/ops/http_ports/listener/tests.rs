//! Limits and timeouts of the HTTP listener, on real sockets.

use std::io::{ErrorKind, Read, Write};
use std::net::TcpStream;
use std::time::Instant;

use hyper::body::Bytes;

use super::*;
use crate::net::bind;

const IDLE: Duration = Duration::from_millis(400);
const LONG: usize = 8 << 20;
const DEADLINE: Duration = Duration::from_secs(60);

/// Each streamed body holds a clone of the `Arc`.
struct TestHandler(Arc<()>);

impl Handler for TestHandler {
    fn respond_now(&self, request: &Request) -> Option<Response> {
        (request.path == "/health").then(|| Response::new(StatusCode::OK, "text/plain", "well"))
    }

    fn respond(&self, request: &Request, body: Upload) -> Response {
        let mut response = Response::new(StatusCode::OK, "text/plain", request.path.clone());
        match request.path.as_str() {
            "/slow" => std::thread::sleep(2 * IDLE),
            "/upload" => {
                let received: io::Result<Vec<_>> = body.chunks().collect();
                response.body = Body::from(format!(
                    "{:?}",
                    received.map(|chunks| chunks.concat().len()).map_err(|error| error.kind())
                ));
            }
            "/panic" => panic!("injected"),
            "/long" | "/short" | "/endless" => {
                let length = if request.path == "/endless" { usize::MAX / 2 } else { LONG };
                let mut left = if request.path == "/short" { LONG / 2 } else { length };
                let streaming = self.0.clone();
                response.body = Body::Deferred(
                    length as u64,
                    Box::new(move || {
                        let _held = &streaming;
                        let part = left.min(1 << 16);
                        left -= part;
                        Ok(Bytes::from(vec![b'x'; part]))
                    }),
                );
            }
            _ => {}
        }
        response
    }
}

struct Server {
    address: SocketAddr,
    streams: Arc<()>,
    _thread: HttpThread,
}

fn serve() -> Server {
    serve_with_timeout(10 * DEADLINE)
}

fn serve_with_timeout(idle_timeout: Duration) -> Server {
    let listener = bind(Some("127.0.0.1"), 0, 4096).unwrap();
    let address = listener.local_addr().unwrap();
    let streams = Arc::new(());
    let endpoint = Endpoint { listener, idle_timeout, handler: Arc::new(TestHandler(streams.clone())) };
    Server { address, streams, _thread: HttpThread::start(vec![endpoint], &Supervisor::default()).unwrap() }
}

impl Server {
    fn connect(&self) -> TcpStream {
        let socket = TcpStream::connect(self.address).unwrap();
        socket.set_read_timeout(Some(DEADLINE)).unwrap();
        socket
    }

    /// Sends `request` and returns everything received until the connection closes.
    fn answer(&self, request: &[u8]) -> String {
        let mut socket = self.connect();
        // The server may close the connection before the whole request is written.
        let _ = socket.write_all(request);
        rest(&mut socket)
    }

    /// Sends a request and waits for the response to begin. Retries if the idle timeout won the race.
    fn accepted(&self, request: &[u8]) -> TcpStream {
        let begun = Instant::now();
        loop {
            let mut socket = self.connect();
            if socket.write_all(request).is_ok() && socket.peek(&mut [0]).is_ok_and(|read| read > 0) {
                return socket;
            }
            assert!(begun.elapsed() < DEADLINE, "no response");
        }
    }

    fn get(&self, path: &str) -> String {
        self.answer(format!("GET {path} HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n").as_bytes())
    }

    fn assert_healthy(&self) {
        assert!(self.get("/health").ends_with("\r\n\r\nwell"));
    }
}

fn rest(socket: &mut TcpStream) -> String {
    let mut bytes = Vec::new();
    match socket.read_to_end(&mut bytes) {
        Ok(_) => {}
        Err(error) if error.kind() == ErrorKind::ConnectionReset => {}
        Err(error) => panic!("the connection is not closed: {error}"),
    }
    String::from_utf8_lossy(&bytes).into_owned()
}

#[test]
fn get_head_and_pipelined_requests_are_served() {
    let server = serve();
    let answer = server.get("/some/path?query");
    assert!(answer.starts_with("HTTP/1.1 200 OK\r\n") && answer.ends_with("/some/path"), "{answer}");
    assert!(answer.contains("content-type: text/plain\r\n") && answer.contains("content-length: 10\r\n"));
    let head = server.answer(b"HEAD /abc HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n");
    assert!(head.contains("content-length: 4\r\n") && head.ends_with("\r\n\r\n"), "{head}");
    assert!(server.get("/panic").starts_with("HTTP/1.1 500 "));

    // Two pipelined requests. Handling the second takes longer than the idle timeout.
    let server = serve_with_timeout(IDLE);
    let mut socket =
        server.accepted(b"GET /one HTTP/1.1\r\nHost: x\r\n\r\nGET /slow HTTP/1.1\r\nHost: x\r\n\r\n");
    let both = rest(&mut socket);
    assert!(both.contains("/one") && both.ends_with("/slow"), "{both}");
}

#[test]
fn half_closed_connections_get_a_response() {
    let server = serve();
    for path in ["/health", "/slow"] {
        let mut socket = server.connect();
        write!(socket, "GET {path} HTTP/1.0\r\n\r\n").unwrap();
        socket.shutdown(std::net::Shutdown::Write).unwrap();
        assert!(rest(&mut socket).starts_with("HTTP/1.0 200 OK\r\n"), "{path}");
    }
}

#[test]
fn long_responses_are_complete_or_detectably_truncated() {
    let server = serve();
    let long = server.get("/long");
    let (head, body) = long.split_once("\r\n\r\n").unwrap();
    assert!(head.contains(&format!("content-length: {LONG}")), "{head}");
    assert_eq!(body.len(), LONG);
    let short = server.get("/short");
    assert!(short.contains(&format!("content-length: {LONG}")) && short.len() < LONG);
    server.assert_healthy();
}

#[test]
fn malformed_requests_are_rejected() {
    let server = serve();
    let huge = format!("GET / HTTP/1.1\r\nA: {}\r\n\r\n", "x".repeat(1 << 20));
    let many = format!("GET / HTTP/1.1\r\n{}\r\n", "A: b\r\n".repeat(1000));
    let line = format!("GET /{} HTTP/1.1\r\n\r\n", "x".repeat(1 << 20));
    for (name, bytes) in [
        ("1 MB header", huge.as_bytes()),
        ("1000 headers", many.as_bytes()),
        ("1 MB path", line.as_bytes()),
        ("connect request", &[0, 0, 0, 45, 0, 0, 0, 0]),
        ("garbage", &[0xff; 5000]),
        ("TLS", b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03"),
    ] {
        let answer = server.answer(bytes);
        assert!(answer.is_empty() || answer.starts_with("HTTP/1.1 4"), "{name}: {answer}");
        server.assert_healthy();
    }
    // The server does not read a body that the handler does not consume.
    let post = b"POST /a HTTP/1.1\r\nHost: x\r\nContent-Length: 9999999999\r\n\r\nabc";
    assert!(server.answer(post).ends_with("/a"));
}

#[test]
fn idle_and_slow_connections_time_out() {
    let server = serve_with_timeout(IDLE);
    let mut kept = server.accepted(b"GET /kept HTTP/1.1\r\nHost: x\r\n\r\n");
    assert!(rest(&mut kept).ends_with("/kept"), "an idle connection closes after its response");
    assert_eq!(rest(&mut server.connect()), "", "a connection without a request closes without a response");

    // One byte at a time.
    let mut slow = server.connect();
    let begun = Instant::now();
    for byte in b"GET / HTTP/1.1\r\nHost: somewhere\r\nAccept: everything\r\n".iter().cycle() {
        if slow.write_all(&[*byte]).is_err() {
            break;
        }
        assert!(begun.elapsed() < DEADLINE, "the slow request did not time out");
        std::thread::sleep(IDLE / 20);
    }
}

#[test]
fn a_client_that_stops_reading_is_disconnected() {
    let server = serve_with_timeout(IDLE);
    let mut socket = server.accepted(b"GET /endless HTTP/1.0\r\n\r\n");
    let begun = Instant::now();
    while Arc::strong_count(&server.streams) > 2 {
        assert!(begun.elapsed() < DEADLINE, "the body is still being streamed");
        std::thread::sleep(IDLE / 20);
    }
    // Drains the socket buffers, and fails unless a close follows.
    rest(&mut socket);
}

#[test]
fn an_upload_completes_or_times_out() {
    let request = b"POST /upload HTTP/1.0\r\nContent-Length: 4\r\n\r\nabcd";
    assert!(serve().answer(request).ends_with("Ok(4)"));
    let server = serve_with_timeout(IDLE);
    assert!(rest(&mut server.accepted(&request[..request.len() - 1])).ends_with("Err(TimedOut)"));
}

#[test]
fn a_thousand_idle_connections_do_not_block_other_clients() {
    // The default soft limit is 256 on macOS and often 1,024 on Linux.
    crate::platform::raise_open_file_limit();
    let server = serve_with_timeout(10 * DEADLINE);
    let silent: Vec<_> = (0..1000).map(|_| server.connect()).collect();
    for _ in 0..20 {
        server.assert_healthy();
    }
    drop(silent);
    server.assert_healthy();
}

#[test]
fn shutdown_closes_open_connections_and_the_port() {
    let server = serve();
    let mut open = server.connect();
    let address = server.address;
    drop(server);
    assert_eq!(rest(&mut open), "");
    assert_eq!(TcpStream::connect(address).unwrap_err().kind(), ErrorKind::ConnectionRefused);
}
