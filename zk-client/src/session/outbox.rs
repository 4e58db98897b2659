//! The request queue. Requests are encoded into one buffer in call order, written in batches, and matched
//! with replies in the same order. Requests above the in-flight limits, or a holder's [window](super::window),
//! are parked.

use std::collections::VecDeque;
use std::time::Duration;

use tokio::time::Instant;
use zk_proto::OpCode;
use zk_proto::jute::Writer;

use super::slots::SlotId;
use super::window::{READS_AT_FIRST, STALLED_REQUESTS, Window, is_read};
use crate::watch::Registration;

/// The recipient of a reply.
#[derive(Debug)]
pub(crate) enum Target {
    /// A caller.
    Caller(SlotId),
    /// The sync before a linearizable read. If it fails, so does the read.
    Sync(SlotId),
    /// The reply is discarded, as for the sync of a withdrawn read.
    Discarded,
    /// One step of a deletion in the background.
    Cleanup { item: u64, step: super::cleanup::Step },
    /// setWatches after a reconnect.
    SetWatches,
    /// The removal of an unused watch.
    RemoveWatch,
    /// The ensemble's configuration.
    Ensemble,
    /// A lease renewal.
    Lease,
    /// The end of the session.
    CloseSession,
}

/// An outstanding request.
#[derive(Debug)]
pub(crate) struct Entry {
    pub(crate) xid: i32,
    pub(crate) op: OpCode,
    pub(crate) target: Target,
    pub(crate) registration: Option<Box<Registration>>,
    /// Position of the frame's first byte in the stream of this connection.
    pub(crate) start: u64,
    pub(crate) bytes: usize,
    /// When it was handed to the socket; before that, when it was enqueued.
    pub(crate) since: Instant,
}

impl Entry {
    /// Requests of callers count against the limit on requests in flight.
    fn counts(&self) -> bool {
        matches!(self.target, Target::Caller(_) | Target::Sync(_) | Target::Discarded)
    }
}

/// A request held back by the in-flight limits, with its frame.
#[derive(Debug)]
pub(crate) struct Parked {
    pub(crate) entry: Entry,
    frame: Vec<u8>,
    number: u64,
}

/// Bounds on what is in flight.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Limits {
    pub(crate) requests: usize,
    pub(crate) bytes: usize,
    /// Longest request body.
    pub(crate) request_bytes: usize,
}

/// A request body is too long.
#[derive(Debug)]
pub(crate) struct TooLong {
    pub(crate) bytes: usize,
    pub(crate) registration: Option<Box<Registration>>,
}

#[derive(Debug)]
pub(crate) struct Outbox {
    limits: Limits,
    /// Frames that were not yet handed to the connection.
    buffer: Vec<u8>,
    /// Bytes handed to the connection plus those in `buffer`.
    appended: u64,
    /// In order; the first `taken` of them were handed to the connection.
    entries: VecDeque<Entry>,
    taken: usize,
    parked: VecDeque<Parked>,
    /// Total number of requests ever parked.
    parked_ever: u64,
    parked_bytes: usize,
    /// The callers' requests in flight: their number, how many of them are reads, and their size.
    requests: usize,
    reads: usize,
    bytes: usize,
    pub(super) window: Window,
    /// Whether the window applies.
    pub(super) is_paced: bool,
    last_xid: i32,
}

/// Whether a successful reply to `op` proves a commit by a quorum.
pub(super) fn is_committed_write(op: OpCode) -> bool {
    matches!(
        op,
        OpCode::Create
            | OpCode::Create2
            | OpCode::CreateContainer
            | OpCode::CreateTtl
            | OpCode::Delete
            | OpCode::SetData
            | OpCode::SetAcl
            | OpCode::Multi
            | OpCode::Reconfig
    )
}

/// Position of the xid in a frame, after the length prefix.
const XID_AT: std::ops::Range<usize> = 4..8;

/// The requests that were enqueued while there was no connection.
#[must_use]
pub(crate) struct Waiting {
    entries: VecDeque<Entry>,
    frames: Vec<u8>,
}

impl Outbox {
    pub(crate) fn new(limits: Limits) -> Self {
        Outbox {
            limits,
            buffer: Vec::new(),
            appended: 0,
            entries: VecDeque::new(),
            taken: 0,
            parked: VecDeque::new(),
            parked_ever: 0,
            parked_bytes: 0,
            requests: 0,
            reads: 0,
            bytes: 0,
            window: Window::new(Duration::ZERO, Instant::now()),
            is_paced: false,
            last_xid: 0,
        }
    }

    fn next_xid(&mut self) -> i32 {
        self.last_xid = self.last_xid.checked_add(1).unwrap_or(1);
        self.last_xid
    }

    /// Whether the callers' requests, parked or not, have reached the in-flight limits.
    pub(crate) fn is_full(&self) -> bool {
        self.requests + self.parked.len() >= self.limits.requests
            || self.bytes + self.parked_bytes >= self.limits.bytes
    }

    /// Whether one more request of a caller may be in flight.
    fn has_room(&self, op: OpCode, now: Instant) -> bool {
        self.requests < self.limits.requests
            && self.bytes < self.limits.bytes
            && (!self.is_paced
                || self.window.has_room(self.bytes, self.reads) && !self.would_pile_up(op, now))
    }

    /// Whether `op` would be one read too many behind a stalled request.
    fn would_pile_up(&self, op: OpCode, now: Instant) -> bool {
        let oldest = self.entries.front().filter(|_| self.taken > 0);
        self.requests >= STALLED_REQUESTS
            && !is_committed_write(op)
            && oldest.is_some_and(|oldest| self.window.is_stalled(oldest.since, now))
    }

    /// Whether far more is in flight than the window would have admitted. A renewal may then wait for any time.
    pub(super) fn exceeds_window(&self) -> bool {
        let slack_bytes = self.limits.request_bytes;
        !self
            .window
            .has_room(self.bytes.saturating_sub(slack_bytes), self.reads.saturating_sub(READS_AT_FIRST))
    }

    /// Whether the next reply can be large.
    pub(super) fn awaits_read(&self) -> bool {
        self.entries.front().is_some_and(|entry| is_read(entry.op))
    }

    /// Ages the window while no reply is awaited.
    pub(super) fn tick(&mut self, now: Instant) {
        if self.requests == 0 {
            self.window.advance(now);
        }
    }

    fn unpark(&mut self, at: usize) -> Option<Parked> {
        self.parked.remove(at).inspect(|parked| self.parked_bytes -= parked.entry.bytes)
    }

    /// Requests that were handed to the connection and not answered.
    pub(crate) fn in_flight(&self) -> usize {
        self.taken
    }

    /// Whether no request is outstanding or parked.
    pub(crate) fn is_idle(&self) -> bool {
        self.entries.is_empty() && self.parked.is_empty()
    }

    pub(crate) fn has_parked(&self) -> bool {
        !self.parked.is_empty()
    }

    /// The position after all currently parked requests.
    pub(crate) fn tail_position(&self) -> u64 {
        self.parked_ever
    }

    /// Whether all requests parked before this position have been admitted.
    pub(crate) fn has_passed(&self, place: u64) -> bool {
        self.parked.front().is_none_or(|parked| parked.number >= place)
    }

    /// Enqueues a request. A caller's request is parked if the in-flight limits are reached.
    pub(crate) fn push(
        &mut self,
        op: OpCode,
        target: Target,
        registration: Option<Box<Registration>>,
        now: Instant,
        body: impl FnOnce(&mut Vec<u8>),
    ) -> Result<(), TooLong> {
        let mut entry = Entry { xid: 0, op, target, registration, start: 0, bytes: 0, since: now };
        let park = entry.counts() && (self.has_parked() || !self.has_room(op, now));
        entry.xid = if park { 0 } else { self.next_xid() };
        let mut parked_frame = Vec::new();
        let buffer = if park { &mut parked_frame } else { &mut self.buffer };
        let start = buffer.len();
        let xid = entry.xid;
        zk_proto::jute::frame(buffer, |w| {
            w.put_int(xid);
            w.put_int(op as i32);
            body(w);
        });
        entry.bytes = buffer.len() - start;
        let length = entry.bytes - 4;
        // The limit is on what callers send; what the client sends for itself is small by construction.
        if length > self.limits.request_bytes && entry.counts() {
            buffer.truncate(start);
            return Err(TooLong { bytes: length, registration: entry.registration });
        }
        if park {
            self.parked_bytes += entry.bytes;
            self.parked.push_back(Parked { entry, frame: parked_frame, number: self.parked_ever });
            self.parked_ever += 1;
        } else {
            self.admit(entry);
        }
        Ok(())
    }

    /// Tracks an entry whose frame was just appended to the buffer.
    fn admit(&mut self, mut entry: Entry) {
        entry.start = self.appended;
        self.appended += entry.bytes as u64;
        if entry.counts() {
            self.requests += 1;
            self.reads += usize::from(is_read(entry.op));
            self.bytes += entry.bytes;
        }
        self.entries.push_back(entry);
    }

    /// Appends a frame that gets no entry: ping and auth, which are answered out of order.
    pub(crate) fn push_raw(&mut self, xid: i32, op: OpCode, body: impl FnOnce(&mut Vec<u8>)) {
        let start = self.buffer.len();
        zk_proto::jute::frame(&mut self.buffer, |w| {
            w.put_int(xid);
            w.put_int(op as i32);
            body(w);
        });
        self.appended += (self.buffer.len() - start) as u64;
    }

    /// Admits parked requests up to the in-flight limits.
    pub(crate) fn admit_parked(&mut self, now: Instant) {
        while self.parked.front().is_some_and(|parked| self.has_room(parked.entry.op, now)) {
            let Some(Parked { mut entry, mut frame, .. }) = self.unpark(0) else { return };
            entry.xid = self.next_xid();
            frame[XID_AT].copy_from_slice(&entry.xid.to_be_bytes());
            self.buffer.extend_from_slice(&frame);
            self.admit(entry);
        }
    }

    /// Hands everything over to the connection by swapping buffers; `out` must be empty.
    pub(crate) fn take(&mut self, out: &mut Vec<u8>, now: Instant) {
        std::mem::swap(&mut self.buffer, out);
        self.entries.range_mut(self.taken..).for_each(|entry| entry.since = now);
        self.taken = self.entries.len();
    }

    /// Removes and returns the oldest request if it has this xid. Replies always arrive in order.
    pub(crate) fn answered(&mut self, xid: i32) -> Option<Entry> {
        if self.taken == 0 || self.entries.front()?.xid != xid {
            return None;
        }
        self.taken -= 1;
        let entry = self.entries.pop_front()?;
        self.discount(&entry);
        Some(entry)
    }

    fn discount(&mut self, entry: &Entry) {
        if entry.counts() {
            self.requests -= 1;
            self.reads -= usize::from(is_read(entry.op));
            self.bytes -= entry.bytes;
        }
    }

    /// Removes the request of `slot`, and its preceding sync, if it is still unsent.
    pub(crate) fn withdraw(&mut self, slot: SlotId) -> Option<Entry> {
        let of_slot =
            |entry: &Entry| matches!(entry.target, Target::Caller(s) | Target::Sync(s) if s == slot);
        if let Some(at) = self.parked.iter().position(|parked| of_slot(&parked.entry)) {
            let first = self.unpark(at)?.entry;
            if let Target::Sync(_) = first.target {
                return self.unpark(at).map(|parked| parked.entry);
            }
            self.disown_sync(slot);
            return Some(first);
        }
        let at = (self.taken..self.entries.len()).find(|&at| of_slot(&self.entries[at]))?;
        let first = self.remove(at)?;
        match first.target {
            Target::Sync(_) => self.remove(at),
            _ => {
                self.disown_sync(slot);
                Some(first)
            }
        }
    }

    /// Detaches the already sent sync of a withdrawn read, so that its reply cannot affect the slot's next
    /// user.
    fn disown_sync(&mut self, slot: SlotId) {
        let of_slot = |entry: &&mut Entry| matches!(entry.target, Target::Sync(s) if s == slot);
        if let Some(sync) = self.entries.iter_mut().rev().find(of_slot) {
            sync.target = Target::Discarded;
        }
    }

    /// Removes an unsent request from the buffer.
    fn remove(&mut self, at: usize) -> Option<Entry> {
        let entry = self.entries.remove(at)?;
        let from = self.buffer.len() - usize::try_from(self.appended - entry.start).ok()?;
        self.buffer.drain(from..from + entry.bytes);
        self.appended -= entry.bytes as u64;
        self.entries.range_mut(at..).for_each(|later| later.start -= entry.bytes as u64);
        self.discount(&entry);
        Some(entry)
    }

    /// Removes the oldest request that was enqueued at or before `limit` and not handed over.
    pub(crate) fn pop_stale(&mut self, limit: Instant) -> Option<Entry> {
        match self.entries.get(self.taken) {
            Some(entry) if entry.since <= limit => self.remove(self.taken),
            Some(_) => None,
            None if self.parked.front()?.entry.since <= limit => self.unpark(0).map(|parked| parked.entry),
            None => None,
        }
    }

    /// The enqueue time of the oldest unsent request.
    pub(crate) fn oldest_queued(&self) -> Option<Instant> {
        let queued = self.entries.get(self.taken).or(self.parked.front().map(|parked| &parked.entry));
        queued.map(|entry| entry.since)
    }

    /// Removes all entries, oldest first. Each is flagged if it starts within the first `written` bytes of
    /// the connection.
    pub(crate) fn drain(&mut self, written: u64) -> Vec<(Entry, bool)> {
        let taken = self.taken;
        let entries = self.entries.drain(..).enumerate();
        let mut all: Vec<_> = entries.map(|(i, e)| (i < taken && e.start < written, e)).collect();
        all.extend(self.parked.drain(..).map(|parked| (false, parked.entry)));
        self.buffer.clear();
        (self.appended, self.taken, self.requests, self.reads, self.bytes, self.parked_bytes) =
            (0, 0, 0, 0, 0, 0);
        all.into_iter().map(|(sent, entry)| (entry, sent)).collect()
    }

    /// Starts a new connection. Requests that are enqueued until the waiting ones are [put back](Outbox::put_back)
    /// precede them.
    pub(crate) fn restart(&mut self) -> Waiting {
        debug_assert_eq!(self.taken, 0);
        self.appended = 0;
        Waiting { entries: std::mem::take(&mut self.entries), frames: std::mem::take(&mut self.buffer) }
    }

    pub(crate) fn put_back(&mut self, Waiting { entries, frames }: Waiting) {
        let shift = self.appended;
        self.buffer.extend_from_slice(&frames);
        self.appended += frames.len() as u64;
        let mut start = shift;
        for mut entry in entries {
            entry.start = start;
            start += entry.bytes as u64;
            self.entries.push_back(entry);
        }
    }
}

#[cfg(test)]
#[path = "outbox_tests.rs"]
mod tests;
