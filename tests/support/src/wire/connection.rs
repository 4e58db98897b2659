//! One TCP connection: bytes, frames, the handshake and requests.

use std::io::{self, ErrorKind, Read, Write};
use std::net::{TcpStream, ToSocketAddrs};
use std::time::Duration;

use zk_proto::jute::frame;
use zk_proto::{ConnectRequest, ConnectResponse, ErrorCode, OpCode, Reader, Request, SessionId, Zxid, xid};

use super::{Reply, auth, body, encode, encode_connect, new_session};
use crate::TIMEOUT;

/// A connection to a client port.
#[derive(Debug)]
pub struct Wire {
    /// The socket.
    pub socket: TcpStream,
    /// The session ID from the handshake.
    pub session: SessionId,
    /// The session password from the handshake.
    pub passwd: [u8; 16],
    /// The negotiated session timeout.
    pub timeout_ms: i32,
    pub(super) next_xid: i32,
    /// The highest zxid in a reply.
    last_zxid: Zxid,
    closed_mid_frame: bool,
}

impl Wire {
    /// Connects without sending anything.
    #[track_caller]
    pub fn connect(server: impl ToSocketAddrs) -> Wire {
        let socket = TcpStream::connect(server).expect("the server accepts the connection");
        socket.set_nodelay(true).expect("TCP_NODELAY");
        socket.set_read_timeout(Some(TIMEOUT)).expect("a read timeout");
        socket.set_write_timeout(Some(TIMEOUT)).expect("a write timeout");
        let (session, passwd) = (SessionId::NONE, [0; 16]);
        Wire {
            socket,
            session,
            passwd,
            timeout_ms: 0,
            next_xid: 1,
            last_zxid: Zxid::ZERO,
            closed_mid_frame: false,
        }
    }

    /// Connects and opens a new session, requesting the given timeout.
    #[track_caller]
    pub fn open(server: impl ToSocketAddrs, timeout_ms: i32) -> Wire {
        let mut wire = Wire::connect(server);
        assert!(wire.handshake(&new_session(timeout_ms)), "the server refused a new session");
        wire
    }

    /// Resumes this session on a new connection. Returns `None` if the server refuses.
    pub fn reattach(&self, server: impl ToSocketAddrs) -> Option<Wire> {
        self.resume(server, self.timeout_ms, Zxid::ZERO)
    }

    /// Like [`Wire::reattach`], with a new timeout. Tests of expiry shorten the timeout only after their setup, so
    /// that a slow machine cannot expire the session early.
    pub fn reattach_with_timeout(&self, server: impl ToSocketAddrs, timeout_ms: i32) -> Option<Wire> {
        self.resume(server, timeout_ms, self.last_zxid)
    }

    fn resume(&self, server: impl ToSocketAddrs, timeout_ms: i32, last_zxid_seen: Zxid) -> Option<Wire> {
        let mut wire = Wire::connect(server);
        let request = ConnectRequest {
            last_zxid_seen,
            session_id: self.session,
            passwd: Some(&self.passwd),
            ..new_session(timeout_ms)
        };
        wire.handshake(&request).then_some(wire)
    }

    /// Sends a connect request and reads the response. Returns whether the server granted the session.
    #[track_caller]
    pub fn handshake(&mut self, request: &ConnectRequest<'_>) -> bool {
        self.send_raw(&encode_connect(request));
        let frame = self.recv().expect("the server closed the connection during the handshake");
        let response = ConnectResponse::decode(&mut Reader::new(&frame)).expect("a connect response");
        assert_eq!(response.read_only, request.read_only.map(|_| false));
        if response.timeout_ms == 0 {
            assert_eq!(response, ConnectResponse::refused(request.read_only.is_some()));
        }
        self.session = response.session_id;
        self.timeout_ms = response.timeout_ms;
        self.passwd = response.passwd.and_then(|bytes| bytes.try_into().ok()).expect("a 16-byte password");
        response.timeout_ms != 0
    }

    /// Sends a four-letter word on a new connection and returns the response.
    pub fn four_letter_word(server: impl ToSocketAddrs, word: &str) -> String {
        let mut wire = Wire::connect(server);
        wire.send_raw(word.as_bytes());
        String::from_utf8(wire.read_to_end()).expect("a response in UTF-8")
    }

    /// Sends bytes unchanged. If the server has closed the connection, the next read reports it.
    pub fn send_raw(&mut self, bytes: &[u8]) {
        match self.socket.write_all(bytes) {
            Err(e) if !closed_by_peer(&e) => panic!("failed to send: {e}"),
            _ => {}
        }
    }

    /// Sends bytes with a length prefix.
    pub fn send_frame(&mut self, payload: &[u8]) {
        let mut out = Vec::with_capacity(payload.len() + 4);
        frame(&mut out, |out| out.extend_from_slice(payload));
        self.send_raw(&out);
    }

    /// Sends a request without waiting for the reply, and returns its xid.
    pub fn send_request(&mut self, request: &Request<'_>) -> i32 {
        self.pipeline(std::slice::from_ref(request))[0]
    }

    /// Sends several requests in one write, and returns their xids.
    pub fn pipeline(&mut self, requests: &[Request<'_>]) -> Vec<i32> {
        let (mut xids, mut bytes) = (Vec::new(), Vec::new());
        for request in requests {
            xids.push(self.next_xid);
            bytes.extend(encode(self.next_xid, request.op(), &body(request)));
            self.next_xid += 1;
        }
        self.send_raw(&bytes);
        xids
    }

    /// Sends a request and returns its reply, which must be the next frame.
    #[track_caller]
    pub fn call(&mut self, request: &Request<'_>) -> Reply {
        let xid = self.send_request(request);
        let reply = self.reply();
        assert_eq!(reply.xid, xid, "{reply:?}");
        Reply { op: Some(request.op()), ..reply }
    }

    /// Like [`Wire::call`], and asserts that the request succeeded.
    #[track_caller]
    pub fn ok(&mut self, request: &Request<'_>) -> Reply {
        let reply = self.call(request);
        assert_eq!(reply.err, ErrorCode::OK, "{request:?}");
        reply
    }

    /// Sends a ping and asserts that the next frame is its reply.
    #[track_caller]
    pub fn ping(&mut self) {
        self.send_raw(&encode(xid::PING, OpCode::Ping, &[]));
        assert_eq!(self.reply().xid, xid::PING);
    }

    /// Sends an auth packet and returns the next frame.
    #[track_caller]
    pub fn add_auth(&mut self, scheme: &str, token: &[u8]) -> Reply {
        self.send_raw(&encode(xid::AUTH, OpCode::Auth, &body(&auth(scheme, token))));
        self.reply()
    }

    /// Reads the next reply or event.
    #[track_caller]
    pub fn reply(&mut self) -> Reply {
        self.try_reply().expect("the server closed the connection instead of replying")
    }

    /// Reads the next reply or event. Returns `None` if the server has closed the connection.
    pub fn try_reply(&mut self) -> Option<Reply> {
        let reply = Reply::decode(&self.recv()?);
        self.last_zxid = self.last_zxid.max(Zxid(reply.zxid));
        Some(reply)
    }

    /// Reads the next frame and strips its length prefix. Returns `None` if the server has closed the connection,
    /// and panics if it did so in the middle of a frame.
    pub fn recv(&mut self) -> Option<Vec<u8>> {
        let frame = self.recv_allowing_truncation();
        assert!(!self.closed_mid_frame, "the connection was closed in the middle of a frame");
        frame
    }

    /// Like [`Wire::recv`], for a connection that the server may close at any byte.
    pub fn recv_allowing_truncation(&mut self) -> Option<Vec<u8>> {
        let mut length = [0; 4];
        if !self.recv_raw(&mut length) {
            return None;
        }
        let length =
            usize::try_from(i32::from_be_bytes(length)).expect("a frame length that is not negative");
        let mut frame = Vec::new();
        match (&self.socket).take(length as u64).read_to_end(&mut frame) {
            Err(e) if !closed_by_peer(&e) => panic!("failed to read a frame: {e}"),
            _ => self.closed_mid_frame = frame.len() < length,
        }
        (!self.closed_mid_frame).then_some(frame)
    }

    /// Fills `bytes`. Returns `false` if the server closes the connection first.
    pub fn recv_raw(&mut self, bytes: &mut [u8]) -> bool {
        match self.socket.read_exact(bytes) {
            Ok(()) => true,
            Err(e) if closed_by_peer(&e) => false,
            Err(e) => panic!("nothing was received: {e}"),
        }
    }

    /// Reads until the server closes the connection.
    #[track_caller]
    pub fn read_to_end(&mut self) -> Vec<u8> {
        let mut bytes = Vec::new();
        match self.socket.read_to_end(&mut bytes) {
            Err(e) if !closed_by_peer(&e) => panic!("the connection was not closed: {e}"),
            _ => bytes,
        }
    }

    /// Asserts that the server closes the connection without sending anything more.
    #[track_caller]
    pub fn assert_closed(&mut self) {
        let bytes = self.read_to_end();
        assert!(bytes.is_empty(), "expected a close, but received {bytes:02x?}");
    }

    /// Returns whether neither data nor a close arrives within `time`.
    pub fn is_silent_for(&mut self, time: Duration) -> bool {
        self.socket.set_read_timeout(Some(time)).expect("a read timeout");
        let result = self.socket.peek(&mut [0]);
        self.socket.set_read_timeout(Some(TIMEOUT)).expect("a read timeout");
        matches!(result, Err(e) if matches!(e.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut))
    }
}

fn closed_by_peer(e: &io::Error) -> bool {
    matches!(e.kind(), ErrorKind::UnexpectedEof | ErrorKind::ConnectionReset | ErrorKind::BrokenPipe)
}
