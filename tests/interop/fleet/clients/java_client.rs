//! A light client that follows the Java client's rules for pings, reconnects and watches.

use std::collections::VecDeque;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf, BytesMut};
use parking_lot::Mutex;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpSocket, TcpStream};
use tokio::sync::mpsc::UnboundedReceiver;
use tokio::time::{Instant, sleep, sleep_until, timeout};
use zk_proto::jute::{Writer, frame};
use zk_proto::{
    ConnectRequest, ConnectResponse, ErrorCode, OpCode, Reader, ReplyHeader, SessionId, WatcherEvent, Zxid,
    xid,
};

use crate::Result;
use crate::workloads::{Kind, Request, Workload, read, victim_node};

/// How long a [`Kind::Reader`] leaves its replies unread.
const READER_PAUSE: Duration = Duration::from_secs(6);

/// What all simulated clients have observed during one event.
#[derive(Debug, Default)]
pub struct Observations {
    pub expired: u64,
    /// By the member's index.
    pub disconnects: [u64; 3],
    pub refusals: u64,
    pub last_write: Option<Instant>,
    pub longest_gap: Duration,
    /// The index of the crashed holder, and when it crashed.
    pub victim: Option<(usize, Instant)>,
    pub freed_after: Option<Duration>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Order {
    Close,
    Reconnect,
    /// Sends a ping at once.
    Ping,
}

pub struct JavaClient {
    pub workload: Workload,
    pub members: Arc<[SocketAddr]>,
    pub observations: Arc<Mutex<Observations>>,
    /// It is connected, and its first requests and watches have been answered.
    pub is_ready: Arc<Mutex<bool>>,
    pub orders: UnboundedReceiver<Order>,
    pub random: fastrand::Rng,
}

#[derive(Default)]
struct Session {
    id: i64,
    password: Vec<u8>,
    last_zxid: i64,
    /// The first requests that have not been answered. They are repeated after a reconnect.
    unanswered: VecDeque<Request>,
}

/// The requests of one connection.
#[derive(Default)]
struct Outbox {
    bytes: BytesMut,
    pending: VecDeque<OpCode>,
    last_xid: i32,
}

impl Outbox {
    fn push(&mut self, (op, body): &Request) {
        if *op != OpCode::Ping {
            self.last_xid += 1;
            self.pending.push_back(*op);
        }
        let xid = if *op == OpCode::Ping { xid::PING } else { self.last_xid };
        let mut header = Vec::new();
        [body.len() as i32 + 8, xid, *op as i32].into_iter().for_each(|field| header.put_int(field));
        self.bytes.extend_from_slice(&header);
        self.bytes.extend_from_slice(body);
    }
}

impl JavaClient {
    /// Runs until it is closed. An expired session is replaced.
    pub async fn run(mut self) {
        let mut order: Vec<usize> = (0..self.members.len()).collect();
        match self.workload.kind {
            Kind::Probe => order.rotate_left(self.workload.index % self.members.len()),
            // They share a member, as clients do after a rolling restart.
            Kind::Reader | Kind::Streamer => {}
            _ => self.random.shuffle(&mut order),
        }
        let (mut session, mut failures) = (Session::default(), 0);
        let connect_timeout = self.workload.session_timeout() / order.len() as u32;
        for &member in order.iter().cycle() {
            if let Ok(Ok(stream)) = timeout(connect_timeout, self.connect(member, &mut session)).await {
                failures = 0;
                match self.serve(stream, &mut session).await {
                    Ok(Order::Close) => return,
                    Ok(_) => {}
                    Err(_) => self.observations.lock().disconnects[member] += 1,
                }
                *self.is_ready.lock() = false;
            }
            if self.orders.is_closed() {
                return;
            }
            failures += 1;
            let after_pass_ms = if failures % order.len() == 0 { 1000 } else { 0 };
            sleep(Duration::from_millis(after_pass_ms + self.random.u64(..1000))).await;
        }
    }

    async fn connect(&self, member: usize, session: &mut Session) -> Result<TcpStream> {
        // Each client has an address of its own, as a pod does.
        let [.., high, low] = self.workload.index.to_be_bytes();
        let socket = TcpSocket::new_v4()?;
        socket.bind((Ipv4Addr::new(127, 1 + self.workload.kind as u8, high, low), 0).into())?;
        let mut stream = socket.connect(self.members[member]).await?;
        stream.set_nodelay(true)?;
        let request = ConnectRequest {
            protocol_version: 0,
            last_zxid_seen: Zxid(session.last_zxid),
            timeout_ms: self.workload.session_timeout().as_millis() as i32,
            session_id: SessionId(session.id),
            passwd: Some(&session.password),
            read_only: Some(false),
        };
        let mut bytes = Vec::new();
        frame(&mut bytes, |out| request.encode(out));
        stream.write_all(&bytes).await?;
        bytes.resize(stream.read_u32().await? as usize, 0);
        stream.read_exact(&mut bytes).await?;
        let response = ConnectResponse::decode(&mut Reader::new(&bytes))?;
        if response.timeout_ms <= 0 {
            self.observations.lock().expired += 1;
            *session = Session::default();
            return Err("the session has expired".into());
        }
        if session.id == 0 {
            session.unanswered = self.workload.first_requests().into();
        }
        (session.id, session.password) =
            (response.session_id.0, response.passwd.unwrap_or_default().to_vec());
        Ok(stream)
    }

    /// Uses a connection until it fails or an order ends it.
    async fn serve(&mut self, mut stream: TcpStream, session: &mut Session) -> Result<Order> {
        let (workload, started) = (self.workload, Instant::now());
        let (mut outbox, mut input) = (Outbox::default(), BytesMut::new());
        // A new session has missed no event.
        let watches = workload.set_watches(if session.last_zxid == 0 { i64::MAX } else { session.last_zxid });
        watches.into_iter().for_each(|request| outbox.push(&request));
        session.unanswered.iter().for_each(|request| outbox.push(request));
        let (mut awaited, recurring) = (outbox.pending.len(), workload.recurring_write());
        let (mut received, mut sent, mut next_write) = (started, started, started);
        let (read_timeout, (mut reader, mut writer)) = (workload.session_timeout() * 2 / 3, stream.split());
        if workload.kind == Kind::Reader && session.last_zxid == 0 {
            writer.write_all_buf(&mut outbox.bytes).await?;
            sleep(READER_PAUSE).await;
        }
        loop {
            *self.is_ready.lock() = awaited == 0 && !self.orders.is_closed();
            input.reserve(4096);
            tokio::select! {
                biased;
                written = writer.write_buf(&mut outbox.bytes), if !outbox.bytes.is_empty() => {
                    written?;
                    sent = Instant::now();
                    if outbox.bytes.is_empty() {
                        outbox.bytes = BytesMut::new();
                    }
                }
                () = sleep_until(sent + read_timeout / 2) => {
                    outbox.push(&(OpCode::Ping, Vec::new()));
                    sent = Instant::now();
                }
                read = reader.read_buf(&mut input) => {
                    if read? == 0 {
                        return Err("closed by the server".into());
                    }
                    received = Instant::now();
                }
                () = sleep_until(received + read_timeout) => return Err("the server is silent".into()),
                Some(order) = self.orders.recv() => match order {
                    Order::Close => outbox.push(&(OpCode::CloseSession, Vec::new())),
                    Order::Reconnect => return Ok(order),
                    Order::Ping => outbox.push(&(OpCode::Ping, Vec::new())),
                },
                () = sleep_until(next_write), if recurring.is_some() && outbox.pending.is_empty() => {
                    let Some((interval, write)) = &recurring else { continue };
                    next_write = Instant::now() + *interval;
                    outbox.push(write);
                    if let (Kind::Probe, Some((victim, _))) = (workload.kind, self.observations.lock().victim) {
                        outbox.push(&read(OpCode::Exists, &victim_node(victim), false));
                    }
                }
            }
            while let Some(frame) = next_frame(&mut input) {
                let mut body = Reader::new(&frame);
                let header = ReplyHeader::decode(&mut body)?;
                if header.xid == xid::EVENT && !self.orders.is_closed() {
                    outbox.push(&workload.after_event(&WatcherEvent::decode(&mut body)?.path));
                } else if header.xid > 0 {
                    let op = outbox.pending.pop_front().ok_or("a reply without a request")?;
                    session.last_zxid = session.last_zxid.max(header.zxid.0);
                    self.observe(op, header.err);
                    awaited = awaited.saturating_sub(1);
                    match op {
                        OpCode::CloseSession => return Ok(Order::Close),
                        OpCode::SetWatches => {}
                        _ => drop(session.unanswered.pop_front()),
                    }
                }
            }
        }
    }

    fn observe(&self, op: OpCode, code: ErrorCode) {
        let (mut seen, now) = (self.observations.lock(), Instant::now());
        match (self.workload.kind, op, code) {
            (_, _, ErrorCode::SYSTEM_ERROR | ErrorCode::QUOTA_EXCEEDED | ErrorCode::THROTTLED_OP) => {
                seen.refusals += 1;
            }
            (Kind::Probe, OpCode::SetData, ErrorCode::OK) => {
                let gap = now - seen.last_write.replace(now).unwrap_or(now);
                seen.longest_gap = seen.longest_gap.max(gap);
            }
            (Kind::Probe, OpCode::Exists, ErrorCode::NO_NODE) => {
                seen.freed_after = seen.victim.take().map(|(_, crashed)| now - crashed).or(seen.freed_after);
            }
            _ => {}
        }
    }
}

fn next_frame(input: &mut BytesMut) -> Option<BytesMut> {
    let length = u32::from_be_bytes(*input.first_chunk()?) as usize;
    if input.len() < 4 + length {
        input.reserve(4 + length - input.len());
        return None;
    }
    input.advance(4);
    Some(input.split_to(length))
}
