//! The state and output buffer of one client connection.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use zk_proto::{OpCode, Reader, RequestHeader, SessionId, Zxid};

use super::ServingGeneration;
use super::charge::Charge;
use super::client_limits::ClientHost;
use super::limits::{
    OUTPUT_PAUSE_BYTES, OUTPUT_SENT_BYTES_MAX, PENDING_COST_MAX, UPKEEP_PENDING_MAX, UPKEEP_PING_BYTES,
    WRITE_TURN_BYTES,
};
use super::pending::PendingRequests;
use super::strain::Strain;
use super::transport::Transport;
use crate::engine::auth::ConnAuth;
use crate::model::activity::Client;
use crate::model::connection::{ConnectionSession, ConnectionStats};

/// The lifecycle of a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Phase {
    /// Waiting for a connect request or a four-letter word.
    New,
    /// The replica is processing the connect request, which may have included the `readOnly` field.
    Connecting { read_only_field: bool },
    /// Has a session.
    Open,
    /// A four-letter word is being answered.
    FourLetter { ticket: u32 },
    /// Discards input, and closes once all pending replies are sent.
    Closing,
    /// The write side is shut down; waiting for the client to close.
    Lingering,
}

/// A client connection. About 350 bytes.
#[derive(Debug)]
pub(super) struct Conn {
    pub(super) transport: Transport,
    pub(super) phase: Phase,
    /// The socket may have unread data.
    pub(super) readable: bool,
    /// The client has closed its side.
    pub(super) read_closed: bool,
    /// Registered for write events.
    pub(super) write_interest: bool,
    /// `input` begins with a complete frame.
    pub(super) has_backlog: bool,
    /// To be closed when the output is sent.
    pub(super) finish: bool,
    /// Is in the thread's ready queue.
    pub(super) queued: bool,
    /// Is in the thread's list of connections to flush.
    pub(super) flushing: bool,
    /// Was active since the last heartbeat report.
    pub(super) touched: bool,
    /// The replica knows its ID, so the slot cannot be reused until the replica releases it.
    pub(super) in_replica: bool,
    /// Its identities satisfy `enforce.auth`.
    pub(super) admitted: bool,
    /// Wait for the client to close after [`Phase::Closing`], so that the last reply is not lost.
    pub(super) linger: bool,
    /// Arrived on `secureClientPort`.
    pub(super) secure: bool,
    /// It has requested a session confirmation.
    pub(super) renews_lease: bool,
    /// Present while it has a charge, waits or is slowed down.
    strain: Option<Box<Strain>>,
    /// The memory of the identities that it has added.
    pub(super) identity_bytes: u32,
    /// The bytes of its pending small writes, and of the replies that the reads after its writes are expected to have. Reset
    /// once all are answered.
    pub(super) small_write_bytes: u32,
    pub(super) pending_reply_bytes: u32,
    /// Counts against the limit on TLS handshakes in progress.
    pub(super) handshake_counted: bool,
    port: u16,
    /// The generation in which its connect request was accepted.
    pub(super) generation: ServingGeneration,
    pub(super) timeout_ms: i32,
    /// Requests submitted to the replica and not yet answered.
    pub(super) pending_replies: u32,
    /// Their charge against [`PENDING_COST_MAX`]. Reset once all are answered.
    pub(super) pending_cost: u32,
    /// Size of the largest of those requests: a pending write can grow a node to this size.
    pub(super) largest_write: u32,
    /// When the backlog began, in µs since the server started.
    pub(super) backlog_since_us: Option<u64>,
    pub(super) session: SessionId,
    pub(super) host: Arc<ClientHost>,
    pub(super) auth: Arc<ConnAuth>,
    /// The administrative command that is running. Later requests wait for its reply.
    pub(super) admin_ticket: Option<u32>,
    /// A SASL exchange under way.
    pub(super) sasl: Option<Box<zk_security::sasl::ServerExchange>>,
    /// Time of the last complete frame, or of the last change of phase (monotonic ms).
    pub(super) last_active_ms: u64,
    /// An incomplete frame, or frames held back by flow control.
    pub(super) input: Vec<u8>,
    output: Vec<u8>,
    /// Bytes of `output` that are sent.
    sent: usize,
    /// Bytes of watch events appended to `output` since it was last empty.
    event_bytes: usize,
    pub(super) pending: PendingRequests,
    pub(super) counters: Counters,
}

/// Counters for `cons` and `stat`, since the last `crst`.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Counters {
    pub(super) established_ms: i64,
    pub(super) received: u64,
    pub(super) sent: u64,
    pub(super) last_op: Option<OpCode>,
    pub(super) last_cxid: i32,
    pub(super) last_zxid: i64,
    pub(super) last_response_ms: u64,
    pub(super) latency: Latency,
}

/// Latencies of a connection, ms.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Latency {
    last: u32,
    min: u32,
    max: u32,
    count: u32,
    sum: u64,
}

impl Latency {
    pub(super) fn record(&mut self, us: u64) {
        let ms = u32::try_from(us / 1000).unwrap_or(u32::MAX);
        self.min = if self.count == 0 { ms } else { self.min.min(ms) };
        self.max = self.max.max(ms);
        self.last = ms;
        self.count = self.count.saturating_add(1);
        self.sum += u64::from(ms);
    }
}

impl Counters {
    fn new(established_ms: i64) -> Self {
        Counters { established_ms, last_cxid: -1, ..Counters::default() }
    }

    pub(super) fn reset(&mut self) {
        *self = Counters::new(self.established_ms);
    }
}

/// The result of writing to the socket.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Sent {
    /// All output was written.
    All,
    /// More can be written in the connection's next turn.
    Part,
    /// The socket buffer is full.
    Blocked,
    Broken,
}

impl Conn {
    pub(super) fn new(
        transport: Transport,
        secure: bool,
        host: Arc<ClientHost>,
        port: u16,
        admitted: bool,
        now_ms: u64,
        wall_ms: i64,
    ) -> Self {
        let auth = host.auth.clone();
        Conn {
            transport,
            phase: Phase::New,
            readable: false,
            read_closed: false,
            write_interest: false,
            has_backlog: false,
            finish: false,
            queued: false,
            flushing: false,
            touched: false,
            in_replica: false,
            admitted,
            linger: false,
            secure,
            port,
            generation: ServingGeneration::NONE,
            timeout_ms: 0,
            pending_replies: 0,
            pending_cost: 0,
            largest_write: 0,
            renews_lease: false,
            strain: None,
            identity_bytes: 0,
            small_write_bytes: 0,
            pending_reply_bytes: 0,
            handshake_counted: false,
            backlog_since_us: None,
            session: SessionId::NONE,
            host,
            auth,
            admin_ticket: None,
            sasl: None,
            last_active_ms: now_ms,
            input: Vec::new(),
            output: Vec::new(),
            sent: 0,
            event_bytes: 0,
            pending: PendingRequests::default(),
            counters: Counters::new(wall_ms),
        }
    }

    /// Whether flow control allows looking at the next frame. Beyond the limits, that goes on until one is not
    /// [accepted](Conn::accepts).
    pub(super) fn accepts_requests(&self, overloaded: bool) -> bool {
        self.is_ready(self.has_room(overloaded) || !self.has_backlog)
    }

    /// Whether flow control allows processing this frame. What keeps a session and its lease alive passes some limits,
    /// because it needs no disk, and writes that wait for one are what fills them.
    pub(super) fn accepts(&self, frame: &[u8], overloaded: bool) -> bool {
        let is_upkeep = || {
            let header = RequestHeader::decode(&mut Reader::new(frame));
            match header.ok().and_then(|header| OpCode::from_i32(header.op)) {
                Some(OpCode::Ping) => frame.len() <= UPKEEP_PING_BYTES,
                Some(OpCode::Auth | OpCode::Sasl | OpCode::SetWatches | OpCode::SetWatches2) => {
                    self.has_room(false)
                }
                _ => false,
            }
        };
        self.is_ready(self.has_room(overloaded) || self.pending_replies < UPKEEP_PENDING_MAX && is_upkeep())
    }

    fn has_room(&self, overloaded: bool) -> bool {
        self.pending_replies == 0 || !overloaded && self.pending_cost < PENDING_COST_MAX
    }

    fn is_ready(&self, has_room: bool) -> bool {
        match self.phase {
            Phase::New | Phase::Open => {
                has_room
                    && self.unsent() < OUTPUT_PAUSE_BYTES
                    && self.admin_ticket.is_none()
                    && self.strain.as_ref().is_none_or(|strain| !strain.is_paused && strain.wait.is_none())
            }
            // Input is read and discarded.
            Phase::Closing | Phase::Lingering | Phase::FourLetter { .. } => true,
            Phase::Connecting { .. } => false,
        }
    }

    #[inline]
    pub(super) fn strain(&self) -> Strain {
        self.strain.as_deref().copied().unwrap_or_default()
    }

    pub(super) fn strain_mut(&mut self) -> &mut Strain {
        self.strain.get_or_insert_default()
    }

    /// Frees the [`Strain`] if nothing is left of it.
    #[inline]
    pub(super) fn relax(&mut self, now_us: u64) {
        self.strain.take_if(|strain| strain.is_over(now_us));
    }

    /// Records that its buffers have gained or lost data.
    pub(super) fn moved(&mut self, now_ms: u64) {
        self.strain.iter_mut().for_each(|strain| strain.moved_ms = now_ms);
    }

    /// Records that its socket has received data.
    #[inline]
    pub(super) fn heard(&mut self) {
        self.strain.iter_mut().for_each(|strain| strain.silent_since_ms = None);
    }

    /// Whether the client may be dead, so that its requests that were held back must not keep the session alive.
    pub(super) fn has_fallen_silent(&self, now_ms: u64) -> bool {
        let timeout_ms = u64::from(self.timeout_ms.unsigned_abs());
        self.phase == Phase::Open
            && self.strain().silent_since_ms.is_some_and(|since_ms| now_ms > since_ms + timeout_ms)
    }

    /// Whether it is up to the client that its buffers move.
    pub(super) fn awaits_client(&self) -> bool {
        let Strain { wait, is_paused, .. } = self.strain();
        self.unsent() > 0 || !self.has_backlog && wait.is_none() && !is_paused
    }

    /// Records that its next frame has got what it waited for.
    #[inline]
    pub(super) fn proceeded(&mut self) {
        self.strain.iter_mut().for_each(|strain| strain.overdue_ms = None);
    }

    /// The memory that it takes now.
    #[inline]
    pub(super) fn usage(&self) -> Charge {
        Charge {
            own: (self.input.capacity() + self.output.len()) as u64 + u64::from(self.identity_bytes),
            small_writes: self.small_write_bytes.into(),
            large_writes: self.strain().large_write_bytes.into(),
            replies: self.pending_reply_bytes.into(),
        }
    }

    pub(super) fn set_auth(&mut self, auth: ConnAuth) {
        let bytes = auth.identities().map(|identity| size_of_val(&*identity) + identity.id.len());
        self.identity_bytes = bytes.sum::<usize>() as u32;
        self.auth = Arc::new(auth);
    }

    pub(super) fn discards_input(&self) -> bool {
        matches!(self.phase, Phase::Closing | Phase::Lingering | Phase::FourLetter { .. })
    }

    /// Bytes in the output buffer that are not yet written.
    pub(super) fn unsent(&self) -> usize {
        self.output.len() - self.sent
    }

    /// Whether the output buffer or the transport holds unwritten data.
    pub(super) fn has_pending_output(&self) -> bool {
        self.unsent() > 0 || self.transport.has_pending_output()
    }

    /// Appends output, to be sent by [`Conn::flush`].
    pub(super) fn push(&mut self, bytes: &[u8]) {
        if self.sent > self.unsent().min(OUTPUT_SENT_BYTES_MAX) && !bytes.is_empty() {
            self.output.drain(..self.sent);
            // Only the length is charged.
            self.output.shrink_to(2 * (self.output.len() + bytes.len()));
            self.sent = 0;
        }
        self.output.extend_from_slice(bytes);
    }

    /// Like [`Conn::push`], without a copy if no output is waiting.
    pub(super) fn push_owned(&mut self, bytes: Vec<u8>) {
        match self.output.is_empty() {
            true => self.output = bytes,
            false => self.push(&bytes),
        }
    }

    /// Appends a watch event. Returns `false`, without appending, if more than `max` bytes of events are unsent.
    pub(super) fn push_event(&mut self, bytes: &[u8], max: usize) -> bool {
        let has_room = self.event_bytes.min(self.unsent()) <= max;
        if has_room {
            self.event_bytes += bytes.len();
            self.push(bytes);
        }
        has_room
    }

    /// Writes `bytes` after any buffered output, and buffers what the socket does not accept.
    pub(super) fn send(&mut self, bytes: &[u8]) -> Sent {
        if self.unsent() > 0 {
            self.push(bytes);
            return self.flush();
        }
        let mut done = 0;
        while done < bytes.len() {
            match self.transport.write(&bytes[done..]) {
                Ok(0) => return Sent::Broken,
                Ok(n) => done += n,
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    self.push(&bytes[done..]);
                    return Sent::Blocked;
                }
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(_) => return Sent::Broken,
            }
        }
        self.flush_link()
    }

    /// Writes buffered output, up to [`WRITE_TURN_BYTES`].
    pub(super) fn flush(&mut self) -> Sent {
        let end = self.output.len().min(self.sent + WRITE_TURN_BYTES);
        while self.sent < end {
            match self.transport.write(&self.output[self.sent..end]) {
                Ok(0) => return Sent::Broken,
                Ok(n) => self.sent += n,
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Sent::Blocked,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(_) => return Sent::Broken,
            }
        }
        if self.unsent() > 0 {
            return Sent::Part;
        }
        // An idle connection owns no buffer.
        self.output = Vec::new();
        (self.sent, self.event_bytes) = (0, 0);
        self.flush_link()
    }

    fn flush_link(&mut self) -> Sent {
        match self.transport.flush() {
            Ok(()) => Sent::All,
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => Sent::Blocked,
            Err(_) => Sent::Broken,
        }
    }

    /// The client's address.
    pub(super) fn remote(&self) -> SocketAddr {
        SocketAddr::new(self.host.ip, self.port)
    }

    /// The connection as the activity summaries know it.
    #[inline]
    pub(super) fn client(&self) -> Client {
        Client { session: self.session, remote: self.remote() }
    }

    /// Statistics for `cons` and `stat`.
    pub(super) fn stats(&self, overloaded: bool) -> ConnectionStats {
        let Counters { established_ms, received, sent, last_op, last_cxid, last_zxid, .. } = self.counters;
        let Latency { last, min, max, count, sum } = self.counters.latency;
        let reads = if self.accepts_requests(overloaded) { 1 } else { 0 };
        let writes = if self.has_pending_output() { 4 } else { 0 };
        ConnectionStats {
            remote: self.remote(),
            interest_ops: reads | writes,
            queued: u64::from(self.pending_replies),
            received,
            sent,
            session: (self.session != SessionId::NONE).then(|| ConnectionSession {
                id: self.session,
                last_operation: last_op.map_or("NA", abbreviation),
                established_ms,
                timeout_ms: self.timeout_ms.max(0) as u32,
                last_cxid: (last_cxid >= 0).then_some(last_cxid),
                last_zxid: Zxid(last_zxid),
                last_response_ms: self.counters.last_response_ms,
                last_latency_ms: u64::from(last),
                min_latency_ms: u64::from(min),
                avg_latency_ms: sum / u64::from(count.max(1)),
                max_latency_ms: u64::from(max),
            }),
        }
    }
}

/// Apache's four-letter names of operations.
fn abbreviation(op: OpCode) -> &'static str {
    match op {
        OpCode::Create | OpCode::Create2 | OpCode::CreateTtl | OpCode::CreateContainer => "CREA",
        OpCode::Delete | OpCode::DeleteContainer => "DELE",
        OpCode::Exists => "EXIS",
        OpCode::GetData => "GETD",
        OpCode::SetData => "SETD",
        OpCode::GetAcl => "GETA",
        OpCode::SetAcl => "SETA",
        OpCode::GetChildren | OpCode::GetChildren2 => "GETC",
        OpCode::GetAllChildrenNumber => "GETACN",
        OpCode::GetEphemerals => "GETE",
        OpCode::Sync => "SYNC",
        OpCode::Ping => "PING",
        OpCode::Multi => "MULT",
        OpCode::MultiRead => "MLTR",
        OpCode::Reconfig => "RECO",
        OpCode::CheckWatches => "CHKW",
        OpCode::RemoveWatches => "REMW",
        OpCode::SetWatches => "SETW",
        OpCode::SetWatches2 => "STW2",
        OpCode::AddWatch => "ADDW",
        OpCode::WhoAmI => "HOMI",
        OpCode::CloseSession => "CLOS",
        _ => "UNKN",
    }
}
