//! Reads frames from a connection, applies flow control, and writes the replies.

use std::io;
use std::sync::atomic::Ordering;

use mio::Token;

use crate::model::metrics::{Counter, Latency};
use crate::model::reads::may_be_long;
use crate::model::room::SMALL_MESSAGE_BYTES;
use crate::net::client::conn::{Conn, Phase, Sent};
use crate::net::client::fault::Fault;
use crate::net::client::frame::{Frame, first_frame};
use crate::net::client::limits::{CLOCK_CHECK_FRAMES, INLINE_REPLY_BYTES, TREE_LOCK_MAX_US};
use crate::net::client::strain::Wait;
use crate::net::client::write_turns::Turn;
use crate::net::client::{IoThread, Serving};
use crate::net::secure::Received;

impl IoThread<'_> {
    /// Adds a connection to the ready queue.
    pub(super) fn enqueue(&mut self, slot: u32) {
        if let Some(conn) = self.slots.get(slot).filter(|conn| !conn.queued) {
            conn.queued = true;
            self.queue.push_back(slot);
        }
    }

    pub(super) fn serve_queued(&mut self) {
        let Some(slot) = self.queue.pop_front() else { return };
        if let Some(conn) = self.slots.get(slot) {
            conn.queued = false;
            self.serve(slot);
        }
    }

    /// Processes a connection's backlog and then one socket read, and writes the replies.
    pub(super) fn serve(&mut self, slot: u32) {
        if self.accepts_requests(slot) {
            self.serve_backlog(slot);
        }
        if self.accepts_requests(slot) {
            self.serve_socket(slot);
        }
        self.send_inline_replies(slot);
        self.settle(slot);
        let accepts_requests = self.accepts_requests(slot);
        if self.slots.get(slot).is_some_and(|conn| conn.readable || conn.has_backlog) {
            match accepts_requests {
                true => self.enqueue(slot),
                false => self.note_held_back(slot),
            }
        }
    }

    /// Whether flow control allows processing the connection's next frame.
    pub(super) fn accepts_requests(&mut self, slot: u32) -> bool {
        let overloaded = self.is_overloaded();
        let stopping = self.stop_at_ms.is_some();
        self.slots.get(slot).is_some_and(|conn| !stopping && conn.accepts_requests(overloaded))
            && !self.must_drain(slot)
    }

    /// Whether a connection must take its output before it gets more, to leave the memory to others.
    #[inline]
    fn must_drain(&mut self, slot: u32) -> bool {
        let (buffers, budget) = (&self.net.buffers, &self.net.budget);
        let is_behind = |conn: &&mut Conn| conn.unsent() > SMALL_MESSAGE_BYTES && conn.phase == Phase::Open;
        self.slots.get(slot).filter(is_behind).is_some_and(|conn| buffers.is_tight(&conn.host, budget))
    }

    /// Whether a limit on the outstanding requests is exceeded.
    pub(super) fn is_overloaded(&self) -> bool {
        self.net.outstanding.load(Ordering::Relaxed) + self.batch.pending_replies()
            > self.net.options.outstanding_max
            || self.net.buffers.has_too_many_small_writes(&self.net.budget)
    }

    fn serve_backlog(&mut self, slot: u32) {
        let Some(conn) = self.slots.get(slot).filter(|conn| conn.has_backlog) else { return };
        conn.has_backlog = false;
        let mut input = std::mem::take(&mut conn.input);
        let used = self.process(slot, &input);
        if let Some(conn) = self.slots.get(slot).filter(|conn| !conn.has_backlog)
            && let Some(since_us) = conn.backlog_since_us.take()
        {
            self.recorder
                .latency(Latency::RequestThrottleQueueTimeMs, self.clock.us.saturating_sub(since_us));
        }
        if used < input.len()
            && let Some(conn) = self.slots.get(slot)
        {
            input.drain(..used);
            if input.capacity() > 2 * input.len() {
                input.shrink_to_fit();
            }
            conn.input = input;
        }
    }

    /// Reserves the memory for a large frame before the rest of it is read. Returns how much may be read now.
    fn readable_bytes(&mut self, slot: u32) -> Option<usize> {
        let (buffers, budget) = (&self.net.buffers, &self.net.budget);
        let conn = self.slots.get(slot).filter(|conn| conn.readable && !conn.has_backlog)?;
        let missing = match first_frame(&conn.input, self.net.options.frame_max) {
            Frame::Incomplete(missing) => missing,
            Frame::Whole(_) | Frame::Invalid(_) => 0,
        };
        let bytes = conn.input.len() + missing;
        if bytes > SMALL_MESSAGE_BYTES.max(conn.input.capacity()) {
            if bytes as u64 > budget.buffers().reply_max() {
                self.reject(slot, Fault::RequestTooLarge { bytes: bytes as u64 });
                return None;
            } else if conn.input.len() < SMALL_MESSAGE_BYTES {
                // A claimed length alone reserves nothing.
                return Some(self.receive.len().min(SMALL_MESSAGE_BYTES));
            } else if bytes as u64 > buffers.room_for(conn, budget, self.clock.ms) {
                self.wait_for(slot, Wait::Memory(bytes as u64));
                return None;
            }
            conn.input.reserve_exact(missing);
        }
        let is_tight = buffers.is_tight(&conn.host, budget);
        Some(self.receive.len().min(if is_tight { missing.max(SMALL_MESSAGE_BYTES) } else { usize::MAX }))
    }

    fn serve_socket(&mut self, slot: u32) {
        let Some(readable) = self.readable_bytes(slot) else { return };
        let Some(conn) = self.slots.get(slot) else { return };
        let received = match self.handshakes.read(conn, &mut self.receive[..readable]) {
            Ok(Some(received)) => received,
            // `readable` is still set, so the connection is queued for the next round.
            Ok(None) => return,
            Err(fault) => return self.reject(slot, fault),
        };
        match received {
            Ok(Received::End) => {
                conn.readable = false;
                conn.read_closed = true;
                // A client may shut down its write side right after a four-letter word.
                let awaits_reply = matches!(conn.phase, Phase::FourLetter { .. })
                    || conn.phase == Phase::Closing && conn.finish;
                if !awaits_reply {
                    self.disconnected(slot, "closed by the client");
                }
            }
            Ok(Received::Bytes { len: 0, more }) => conn.readable = more,
            Ok(Received::Bytes { len, more }) => {
                // The poller may already have reported an EOF that follows these bytes.
                conn.readable = more || conn.read_closed;
                if !conn.input.is_empty() {
                    conn.moved(self.clock.ms);
                }
                self.recorder.add(Counter::BytesReceivedCount, len as u64);
                if conn.phase == Phase::New {
                    self.identify(slot);
                }
                let receive = std::mem::take(&mut self.receive);
                self.take_bytes(slot, &receive[..len]);
                self.receive = receive;
            }
            Err(error) if error.kind() == io::ErrorKind::InvalidData => self.refuse_tls(slot, &error),
            Err(_) => self.disconnected(slot, "connection reset"),
        }
    }

    /// Processes newly read bytes. The connection's input buffer is empty or holds an incomplete frame.
    fn take_bytes(&mut self, slot: u32, mut bytes: &[u8]) {
        while let Some(conn) = self.slots.get(slot).filter(|conn| !conn.input.is_empty()) {
            match first_frame(&conn.input, self.net.options.frame_max) {
                Frame::Incomplete(_) if bytes.is_empty() => return,
                // Copy only the bytes of this frame, and each only once.
                Frame::Incomplete(missing) => {
                    let (belongs, rest) = bytes.split_at(missing.min(bytes.len()));
                    conn.input.extend_from_slice(belongs);
                    bytes = rest;
                }
                Frame::Whole(_) | Frame::Invalid(_) => {
                    let mut input = std::mem::take(&mut conn.input);
                    let used = self.process(slot, &input);
                    if let Some(conn) = self.slots.get(slot)
                        && used < input.len()
                    {
                        input.reserve_exact(bytes.len());
                        input.extend_from_slice(bytes);
                        conn.input = input;
                        return;
                    }
                }
            }
        }
        let used = self.process(slot, bytes);
        if let Some(conn) = self.slots.get(slot) {
            conn.input.extend_from_slice(&bytes[used..]);
        }
    }

    /// Processes the complete frames in `bytes` while flow control allows. Returns the number of bytes consumed, and
    /// sets `has_backlog` if complete frames may remain.
    fn process(&mut self, slot: u32, bytes: &[u8]) -> usize {
        let mut tree = None;
        let mut used = 0;
        let (mut frames, mut since_us) = (0_u32, None);
        loop {
            let (overloaded, must_drain) = (self.is_overloaded(), self.must_drain(slot));
            let rest = &bytes[used..];
            let Some(conn) = self.slots.get(slot).filter(|conn| !conn.discards_input()) else {
                return bytes.len();
            };
            if rest.is_empty() {
                return used;
            }
            if conn.phase == Phase::New && self.try_four_letter(slot, rest) {
                return bytes.len();
            }
            // Four-letter words are answered even while not serving, so wait for four bytes.
            if rest.len() >= 4 && self.net.serving.serving() == Serving::Closed {
                self.reject(slot, Fault::NotServing);
                return bytes.len();
            }
            let frame = first_frame(rest, self.net.options.frame_max);
            let Some(conn) = self.slots.get(slot) else { return bytes.len() };
            match frame {
                Frame::Incomplete(_) => return used,
                Frame::Invalid(length) => {
                    self.reject(slot, Fault::FrameLength { length, max: self.net.options.frame_max });
                    return bytes.len();
                }
                Frame::Whole(frame) if must_drain || !conn.accepts(frame, overloaded) => {
                    conn.has_backlog = true;
                    conn.backlog_since_us.get_or_insert(self.clock.us);
                    if overloaded {
                        self.recorder.count(Counter::RequestThrottleWaitCount);
                    }
                    return used;
                }
                Frame::Whole(frame) => {
                    self.record_heartbeat(slot);
                    self.on_frame(slot, frame, &mut tree);
                    match self.slots.get(slot) {
                        Some(conn) if conn.strain().wait.is_some() => {
                            conn.counters.received -= 1;
                            conn.has_backlog = true;
                            if let Some(Wait::Write(charge)) = conn.strain().wait {
                                let turn = Turn::new(self.id(slot), charge, rest.len() / frame.len());
                                self.net.buffers.large_writes.request(turn);
                            }
                            return used;
                        }
                        conn => conn.into_iter().for_each(Conn::proceeded),
                    }
                    self.recorder.packet_received();
                    used += 4 + frame.len();
                    frames += 1;
                }
            }
            // Yield the lock: a writer waiting for it blocks all other readers too.
            if tree.is_some() && (frames % CLOCK_CHECK_FRAMES == 0 || self.was_long(slot)) {
                let now_us = self.clock.exact_us();
                if now_us - *since_us.get_or_insert(now_us) > TREE_LOCK_MAX_US
                    && let Some(conn) = self.slots.get(slot)
                {
                    conn.has_backlog = true;
                    return used;
                }
            }
            if self.replies.bytes().len() >= INLINE_REPLY_BYTES {
                tree = None;
                self.send_inline_replies(slot);
            }
            if self.batch.is_full() {
                tree = None;
                self.send_inline_replies(slot);
                self.submit();
            }
        }
    }

    pub(super) fn record_heartbeat(&mut self, slot: u32) {
        if let Some(conn) = self.slots.get(slot) {
            self.heartbeats.record(slot, conn, self.clock.ms);
        }
    }

    /// Closes a connection that the client closed or reset. Counts as dropped unless it was about to close anyway.
    fn disconnected(&mut self, slot: u32, reason: &str) {
        if self.slots.get(slot).is_some_and(|conn| !conn.discards_input()) {
            self.recorder.count(Counter::ConnectionDropCount);
        }
        self.close(slot, reason);
    }

    /// Whether the last request may have visited many nodes.
    fn was_long(&mut self, slot: u32) -> bool {
        let op = self.slots.get(slot).and_then(|conn| conn.counters.last_op);
        op.is_some_and(may_be_long)
    }

    /// Writes the replies that this thread produced, and records their latency.
    pub(super) fn send_inline_replies(&mut self, slot: u32) {
        let answered = self.replies.count();
        if let Some(conn) = self.slots.get(slot) {
            if answered > 0 {
                let us = self.clock.exact_us().saturating_sub(self.clock.us);
                conn.counters.latency.record(us);
                conn.counters.sent += u64::from(answered);
                conn.counters.last_response_ms = self.clock.ms;
                self.recorder.reads_answered(u64::from(answered), us);
                if let Some(activity) = &mut self.activity {
                    let (xid, op) = (conn.counters.last_cxid, conn.counters.last_op);
                    activity.reads_sent(self.clock.ms, conn.client(), xid, op, us);
                }
            }
            if self.replies.is_huge() {
                self.replies.move_to(conn);
            }
            if !self.replies.bytes().is_empty() || conn.has_pending_output() || conn.finish {
                let sent = conn.send(self.replies.bytes());
                self.after_sending(slot, sent);
            }
        }
        self.replies.clear();
    }

    /// Updates the connection's phase and poll interest after a write.
    pub(super) fn after_sending(&mut self, slot: u32, sent: Sent) {
        self.settle(slot);
        let Some(conn) = self.slots.get(slot) else { return };
        match sent {
            Sent::All if !conn.finish => {}
            Sent::All if conn.linger && !conn.read_closed => {
                // Closing with unread input sends a reset, which can discard the reply just written.
                conn.linger = false;
                conn.finish = false;
                conn.phase = Phase::Lingering;
                conn.last_active_ms = self.clock.ms;
                if conn.transport.finish().is_err() {
                    self.disconnected(slot, "connection reset");
                }
            }
            Sent::All => self.close(slot, "final reply sent"),
            Sent::Part => {
                conn.moved(self.clock.ms);
                self.enqueue(slot);
            }
            Sent::Blocked if conn.write_interest => {}
            Sent::Blocked => {
                conn.write_interest = true;
                let token = Token(slot as usize);
                if let Err(error) = conn.transport.add_write_interest(self.poll.registry(), token) {
                    tracing::warn!(%error, "cannot register a client socket");
                    self.close(slot, "poller error");
                }
            }
            Sent::Broken => self.disconnected(slot, "connection reset"),
        }
    }
}
