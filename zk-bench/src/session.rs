//! A blocking session, for setting up and cleaning up a load's nodes.

use std::io::Read;
use std::time::Duration;

use zk_proto::{ConnectResponse, CreateMode, ErrorCode, Reader, ReplyHeader, Request, Response};

use super::conn::FRAME_BYTES_MAX;
use super::endpoint::{Endpoint, Stream};
use super::error::{Context, Error, Result};
use super::wire::{self, create_request};

/// Requests that are sent ahead of their replies.
const PIPELINE: usize = 200;

/// Default timeout for a reply.
const TIMEOUT: Duration = Duration::from_secs(60);

/// A blocking session.
pub struct Session {
    stream: Box<dyn Stream>,
    next_xid: i32,
    out: Vec<u8>,
    reply: Vec<u8>,
}

impl Session {
    pub fn open(server: Endpoint, session_timeout_ms: i32) -> Result<Self> {
        Self::open_within(server, session_timeout_ms, TIMEOUT)
    }

    /// Connects and opens a session; each reply may take `timeout`.
    pub fn open_within(server: Endpoint, session_timeout_ms: i32, timeout: Duration) -> Result<Self> {
        let stream = server.connect(timeout).context(format!("connect to {}", server.address))?;
        let mut session = Session { stream, next_xid: 1, out: Vec::new(), reply: Vec::new() };
        wire::append_connect(&mut session.out, session_timeout_ms);
        session.send()?;
        session.receive()?;
        let answer = ConnectResponse::decode(&mut Reader::new(&session.reply))?;
        if answer.timeout_ms > 0 { Ok(session) } else { Err(Error::Refused) }
    }

    /// Changes how long each further reply may take.
    pub fn set_reply_timeout(&self, timeout: Duration) -> Result<()> {
        self.stream.socket().set_read_timeout(Some(timeout)).context("socket option")
    }

    fn put(&mut self, request: &Request<'_>) -> i32 {
        let xid = self.next_xid;
        self.next_xid = xid.checked_add(1).unwrap_or(1);
        wire::append(&mut self.out, xid, request);
        xid
    }

    fn send(&mut self) -> Result<()> {
        self.stream.write_all(&self.out).and_then(|()| self.stream.flush()).context("write to the server")?;
        self.out.clear();
        Ok(())
    }

    /// Reads one frame into `self.reply`.
    fn receive(&mut self) -> Result<()> {
        let mut prefix = [0; 4];
        self.stream.read_exact(&mut prefix).context("read from the server")?;
        let len = usize::try_from(i32::from_be_bytes(prefix)).unwrap_or(usize::MAX);
        if len > FRAME_BYTES_MAX {
            return Err(Error::Wrong("invalid frame length".into()));
        }
        self.reply.clear();
        let got = (&mut self.stream).take(len as u64).read_to_end(&mut self.reply);
        if got.context("read from the server")? < len {
            return Err(Error::Closed("sending a reply"));
        }
        Ok(())
    }

    /// Reads the reply to `xid`, skipping events and pings.
    fn receive_reply(&mut self, xid: i32) -> Result<ReplyHeader> {
        loop {
            self.receive()?;
            let (header, _) = wire::split(&self.reply)?;
            if header.xid == xid {
                return Ok(header);
            }
            if header.xid >= 0 {
                return Err(Error::Wrong(format!("reply to {} instead of {xid}", header.xid)));
            }
        }
    }

    /// Sends a request and waits for its reply.
    pub fn call(&mut self, request: &Request<'_>) -> Result<std::result::Result<Response<'_>, ErrorCode>> {
        let xid = self.put(request);
        self.send()?;
        let header = self.receive_reply(xid)?;
        if header.err != ErrorCode::OK {
            return Ok(Err(header.err));
        }
        let (_, body) = wire::split(&self.reply)?;
        Ok(Ok(Response::decode(request.op(), &mut Reader::new(body))?))
    }

    /// Pipelines requests, and passes each one's index and error code to `done`.
    fn pipeline<'a>(
        &mut self,
        requests: impl Iterator<Item = Request<'a>>,
        mut done: impl FnMut(usize, ErrorCode),
    ) -> Result<()> {
        let mut requests = requests.fuse();
        let mut xids = Vec::with_capacity(PIPELINE);
        let mut number = 0;
        loop {
            xids.clear();
            for request in requests.by_ref().take(PIPELINE) {
                let xid = self.put(&request);
                xids.push(xid);
            }
            if xids.is_empty() {
                return Ok(());
            }
            self.send()?;
            for &xid in &xids {
                let header = self.receive_reply(xid)?;
                done(number, header.err);
                number += 1;
            }
        }
    }

    /// Creates a node and its parents unless they exist. Returns whether the node is new.
    pub fn ensure(&mut self, path: &str) -> Result<bool> {
        let mut is_new = false;
        for (slash, _) in path.match_indices('/').skip(1).chain([(path.len(), "")]) {
            let prefix = &path[..slash];
            let create = Request::Create(create_request(prefix, &[], CreateMode::Persistent));
            match self.call(&create)? {
                Ok(_) => is_new = true,
                Err(ErrorCode::NODE_EXISTS) => is_new = false,
                Err(code) => return Err(Error::Op { what: format!("create {prefix}"), code }),
            }
        }
        Ok(is_new)
    }

    /// Creates or overwrites nodes. Their parents must exist.
    pub fn fill(&mut self, paths: &[String], data: &[u8]) -> Result<()> {
        let creates =
            paths.iter().map(|path| Request::Create(create_request(path, data, CreateMode::Persistent)));
        let mut there = Vec::new();
        let mut failed = None;
        self.pipeline(creates, |number, code| match code {
            ErrorCode::OK => {}
            ErrorCode::NODE_EXISTS => there.push(&paths[number]),
            code => failed = Some((&paths[number], code)),
        })?;
        let sets = there.iter().map(|path| Request::SetData {
            path: path.as_str().into(),
            data: Some(data),
            version: -1,
        });
        self.pipeline(sets, |number, code| {
            if code != ErrorCode::OK {
                failed = Some((there[number], code));
            }
        })?;
        match failed {
            Some((path, code)) => Err(Error::Op { what: format!("create {path}"), code }),
            None => Ok(()),
        }
    }

    /// Deletes a subtree if it exists.
    pub fn delete_tree(&mut self, path: &str) -> Result<()> {
        let list = Request::GetChildren { path: path.into(), watch: false };
        let children: Vec<String> = match self.call(&list)? {
            Ok(Response::Paths(names)) => names.iter().map(|name| zk_proto::path::join(path, name)).collect(),
            Ok(_) | Err(ErrorCode::NO_NODE) => return Ok(()),
            Err(code) => return Err(Error::Op { what: format!("list {path}"), code }),
        };
        let delete = |path: &str| Request::Delete { path: path.to_owned().into(), version: -1 };
        let mut not_empty = Vec::new();
        self.pipeline(children.iter().map(|child| delete(child)), |number, code| {
            if code == ErrorCode::NOT_EMPTY {
                not_empty.push(number);
            }
        })?;
        for number in not_empty {
            self.delete_tree(&children[number])?;
        }
        match self.call(&delete(path))? {
            Ok(_) | Err(ErrorCode::NO_NODE) => Ok(()),
            Err(code) => Err(Error::Op { what: format!("delete {path}"), code }),
        }
    }

    pub fn close(mut self) -> Result<()> {
        self.put(&Request::CloseSession);
        self.send()?;
        // The server may close the connection without replying.
        let mut rest = Vec::new();
        let _ = self.stream.read_to_end(&mut rest);
        Ok(())
    }
}
