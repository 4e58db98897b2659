//! The scripted server: a test accepts connections, reads requests and writes arbitrary replies.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, duplex};
use tokio::sync::mpsc;
use tokio::time::Instant;
use zk_client::{Client, ConnectBuilder, Connector, Host, OpCode, SessionId, Stat, Transport};
use zk_proto::jute::frame;
use zk_proto::{
    ConnectRequest, ConnectResponse, ErrorCode, EventType, Reader, ReplyHeader, Request, RequestHeader,
    Response, WatcherEvent, Zxid, xid,
};

pub const SESSION_TIMEOUT: Duration = Duration::from_secs(12);
pub const SESSION: SessionId = SessionId(0x1234);
pub const PASSWORD: [u8; 16] = [7; 16];

/// Accepts the client's connections.
pub struct Listener {
    connections: mpsc::UnboundedReceiver<(Host, DuplexStream)>,
}

struct InMemory {
    connections: mpsc::UnboundedSender<(Host, DuplexStream)>,
    /// Bytes that the client can write before the server reads.
    window: Arc<AtomicUsize>,
}

#[async_trait]
impl Connector for InMemory {
    async fn connect(&self, host: &Host, _timeout: Duration) -> io::Result<Box<dyn Transport>> {
        let (ours, theirs) = duplex(self.window.load(Ordering::Relaxed));
        self.connections
            .send((host.clone(), theirs))
            .map_err(|_| io::Error::from(io::ErrorKind::ConnectionRefused))?;
        Ok(Box::new(ours))
    }
}

/// Returns the builder of a client for one scripted server, and that server's listener.
pub fn script() -> (ConnectBuilder, Listener) {
    script_of("server:1", 1 << 20)
}

/// Like `script`, with a connect string and connections that buffer at most `window` unread bytes.
pub fn script_of(connect: &str, window: usize) -> (ConnectBuilder, Listener) {
    let (sender, connections) = mpsc::unbounded_channel();
    let connector = InMemory { connections: sender, window: Arc::new(AtomicUsize::new(window)) };
    let builder = Client::connect(connect).connector(connector).session_timeout(SESSION_TIMEOUT).seed(1);
    (builder, Listener { connections })
}

/// Returns a connected client, the server side of its connection, and the listener.
pub async fn connected() -> (Client, Peer, Listener) {
    let (builder, listener) = script();
    connect(builder, listener).await
}

pub async fn connect(builder: ConnectBuilder, mut listener: Listener) -> (Client, Peer, Listener) {
    let client = builder.lazy().expect("a valid builder");
    let mut peer = listener.accept().await;
    peer.accept_new_session(SESSION).await;
    client.connected().await.expect("a session");
    (client, peer, listener)
}

impl Listener {
    pub async fn accept(&mut self) -> Peer {
        self.accept_from().await.1
    }

    /// Returns the next connection and the host that the client dialed.
    pub async fn accept_from(&mut self) -> (Host, Peer) {
        let (host, stream) = self.connections.recv().await.expect("the client is running");
        (host, Peer { stream, zxid: 100, last_write: Instant::now() })
    }

    /// Whether no connection has arrived.
    pub fn is_idle(&mut self) -> bool {
        self.connections.try_recv().is_err()
    }

    /// Accepts a reconnect in the same session.
    pub async fn accept_reconnect(&mut self) -> Peer {
        let mut peer = self.accept().await;
        let request = peer.connect_request().await;
        assert_eq!(request.session_id, SESSION);
        peer.reply_connect(SESSION, SESSION_TIMEOUT).await;
        peer
    }
}

/// An owned copy of a connect request.
#[derive(Debug)]
pub struct OwnedConnectRequest {
    pub session_id: SessionId,
    pub last_zxid: i64,
    pub timeout: Duration,
    pub passwd: Vec<u8>,
    pub read_only: Option<bool>,
}

/// The server's side of a connection.
pub struct Peer {
    pub stream: DuplexStream,
    /// The zxid of the next reply.
    pub zxid: i64,
    last_write: Instant,
}

/// A received request frame.
#[derive(Debug)]
pub struct Received {
    pub xid: i32,
    pub op: OpCode,
    frame: Vec<u8>,
}

impl Received {
    pub fn request(&self) -> Request<'_> {
        Request::decode(self.op, &mut Reader::new(&self.frame[8..])).expect("a valid request")
    }

    /// What follows the request header.
    pub fn body(&self) -> &[u8] {
        &self.frame[8..]
    }

    /// Length of the frame without its length prefix.
    pub fn len(&self) -> usize {
        self.frame.len()
    }

    /// The first path in the request.
    pub fn path(&self) -> String {
        Reader::new(&self.frame[8..]).string().expect("a string").expect("not null").into_owned()
    }
}

impl Peer {
    pub async fn read_frame(&mut self) -> io::Result<Vec<u8>> {
        let length = self.stream.read_i32().await?;
        let mut frame = vec![0; length as usize];
        self.stream.read_exact(&mut frame).await?;
        Ok(frame)
    }

    pub async fn connect_request(&mut self) -> OwnedConnectRequest {
        let frame = self.read_frame().await.expect("a connect request");
        let request = ConnectRequest::decode(&mut Reader::new(&frame)).expect("a valid connect request");
        OwnedConnectRequest {
            session_id: request.session_id,
            last_zxid: request.last_zxid_seen.0,
            timeout: Duration::from_millis(request.timeout_ms as u64),
            passwd: request.passwd.expect("a password").to_vec(),
            read_only: request.read_only,
        }
    }

    pub async fn reply_connect(&mut self, session_id: SessionId, timeout: Duration) {
        self.reply_connect_with_mode(session_id, timeout, false).await;
    }

    pub async fn reply_connect_with_mode(
        &mut self,
        session_id: SessionId,
        timeout: Duration,
        read_only: bool,
    ) {
        self.write(&Self::connect_bytes(session_id, timeout, read_only)).await;
    }

    /// The bytes of a connect response.
    pub fn connect_bytes(session_id: SessionId, timeout: Duration, read_only: bool) -> Vec<u8> {
        let response = ConnectResponse {
            protocol_version: 0,
            timeout_ms: timeout.as_millis() as i32,
            session_id,
            passwd: Some(&PASSWORD),
            read_only: Some(read_only),
        };
        let mut out = Vec::new();
        frame(&mut out, |w| response.encode(w));
        out
    }

    /// Completes the handshake for a new session.
    pub async fn accept_new_session(&mut self, session_id: SessionId) {
        let connect_req = self.connect_request().await;
        assert_eq!(connect_req.session_id, SessionId::NONE);
        assert_eq!(connect_req.passwd, [0; 16]);
        self.reply_connect(session_id, SESSION_TIMEOUT).await;
    }

    /// Replies that the session has expired.
    pub async fn reply_expired(&mut self) {
        let mut out = Vec::new();
        frame(&mut out, |w| ConnectResponse::refused(true).encode(w));
        self.write(&out).await;
    }

    pub async fn write(&mut self, bytes: &[u8]) {
        self.stream.write_all(bytes).await.expect("the connection is open");
        self.last_write = Instant::now();
    }

    /// The next request, pings included.
    pub async fn next_including_pings(&mut self) -> Received {
        let frame = self.read_frame().await.expect("a request");
        let header = RequestHeader::decode(&mut Reader::new(&frame)).expect("a request header");
        let op = OpCode::from_i32(header.op).expect("a known operation");
        Received { xid: header.xid, op, frame }
    }

    /// The next request that is not a ping; pings are answered.
    pub async fn next(&mut self) -> Received {
        loop {
            let received = self.next_including_pings().await;
            if received.op != OpCode::Ping {
                return received;
            }
            self.reply_raw(xid::PING, self.zxid, ErrorCode::OK, |_| {}).await;
        }
    }

    /// The next request, which must be `op` on `path`.
    pub async fn expect(&mut self, op: OpCode, path: &str) -> Received {
        let received = self.next().await;
        assert_eq!((received.op, received.path().as_str()), (op, path));
        received
    }

    /// The bytes of a reply frame.
    pub fn reply_bytes(xid: i32, zxid: i64, err: ErrorCode, body: impl FnOnce(&mut Vec<u8>)) -> Vec<u8> {
        let mut out = Vec::new();
        frame(&mut out, |w| {
            ReplyHeader { xid, zxid: Zxid(zxid), err }.encode(w);
            body(w);
        });
        out
    }

    pub async fn reply_raw(&mut self, xid: i32, zxid: i64, err: ErrorCode, body: impl FnOnce(&mut Vec<u8>)) {
        self.write(&Self::reply_bytes(xid, zxid, err, body)).await;
    }

    pub async fn reply(&mut self, to: &Received, response: &Response<'_>) {
        self.zxid += 1;
        self.reply_raw(to.xid, self.zxid, ErrorCode::OK, |w| response.encode(w)).await;
    }

    pub async fn reply_error(&mut self, to: &Received, err: ErrorCode) {
        self.zxid += 1;
        self.reply_raw(to.xid, self.zxid, err, |_| {}).await;
    }

    /// Sends a successful reply of the right type for the operation, with placeholder content.
    pub async fn reply_ok(&mut self, to: &Received) {
        let stat = Stat { ephemeral_owner: SESSION.0, ..Stat::default() };
        let path = || to.path().into();
        let response = match to.op {
            OpCode::Create2 | OpCode::CreateContainer => Response::Create2 { path: path(), stat },
            OpCode::Exists | OpCode::SetData | OpCode::SetAcl => Response::Stat(stat),
            OpCode::GetData => Response::Data { data: Some(b"data"), stat },
            OpCode::GetChildren => Response::Paths(Vec::new()),
            OpCode::GetChildren2 => Response::Children2 { children: Vec::new(), stat },
            OpCode::Sync => Response::Sync { path: Some(path()) },
            OpCode::AddWatch => Response::Int(0),
            OpCode::Multi => Response::Multi(vec![zk_proto::MultiResult::Check]),
            _ => Response::Empty,
        };
        self.reply(to, &response).await;
    }

    /// Receives and answers one request.
    pub async fn serve(&mut self) -> Received {
        let received = self.next().await;
        self.reply_ok(&received).await;
        received
    }

    pub fn event_bytes(kind: EventType, path: &str) -> Vec<u8> {
        Self::reply_bytes(xid::EVENT, -1, ErrorCode::OK, |w| WatcherEvent::new(kind, path).encode(w))
    }

    pub async fn event(&mut self, kind: EventType, path: &str) {
        self.write(&Self::event_bytes(kind, path)).await;
    }

    /// Asserts that the client closes the connection in response to the last write. Its read timeout would close any
    /// connection eventually, so the close must come well before that in virtual time.
    pub async fn closed(self) {
        let last_write = self.last_write;
        self.ignore_until_closed().await;
        let delay = last_write.elapsed();
        assert!(delay < Duration::from_secs(1), "the client closed the connection only after {delay:?}");
    }

    /// Waits until the client closes the connection for any reason, discarding anything that it sends.
    pub async fn ignore_until_closed(mut self) {
        let mut rest = Vec::new();
        let _ = self.stream.read_to_end(&mut rest).await;
    }

    /// Whether the client has written nothing for `time` (besides pings).
    pub async fn is_idle(&mut self, time: Duration) -> bool {
        tokio::time::timeout(time, self.next()).await.is_err()
    }
}
