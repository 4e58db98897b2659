//! Finds a holder's lease renewals behind the requests that flow control is holding back.
//!
//! A confirmation is sent out of order anyway. So the ping that requests one need not wait until its connection's earlier
//! writes are admitted, which can take longer than the lease lasts.

use zk_proto::{OpCode, Reader, RequestHeader, confirmation};

use crate::engine::replica::messages::ItemKind;
use crate::model::metrics::Counter;
use crate::net::client::IoThread;
use crate::net::client::conn::{Conn, Phase};
use crate::net::client::frame::{Frame, first_frame};
use crate::net::secure::Received;

/// How far a holder's connection is read ahead. It is a little more than the client has in flight.
const HOLDER_BYTES: usize = 10 << 20;

/// The same for a connection that is being paced. Its hold may have begun only just before.
const PACED_BYTES: usize = 512 << 10;

fn read_ahead_bytes(conn: &Conn) -> usize {
    match conn.phase {
        Phase::Open if conn.renews_lease => HOLDER_BYTES,
        Phase::Open if conn.admitted && conn.strain().is_paused => PACED_BYTES,
        _ => 0,
    }
}

impl IoThread<'_> {
    /// Notes a connection that has input which it may not process yet.
    pub(super) fn note_held_back(&mut self, slot: u32) {
        if self.slots.get(slot).is_some_and(|conn| read_ahead_bytes(conn) > 0) {
            self.held_back.insert(slot);
        }
    }

    /// Passes on the renewals of the noted connections that are still held back.
    pub(super) fn renew_held_back(&mut self) {
        for slot in std::mem::take(&mut self.held_back) {
            if self.stop_at_ms.is_none() && !self.accepts_requests(slot) {
                self.read_ahead(slot);
                self.settle(slot);
            }
        }
        self.submit();
    }

    fn read_ahead(&mut self, slot: u32) {
        let (id, buffers, budget) = (self.id(slot), &self.net.buffers, &self.net.shared.budget);
        let Some(conn) = self.slots.get(slot).filter(|conn| read_ahead_bytes(conn) > 0) else { return };
        let limit = read_ahead_bytes(conn).min(buffers.spare(&conn.host, budget));
        // An end or an error is met again once the connection is served.
        while conn.readable
            && conn.input.len() < limit
            && let Ok(Received::Bytes { len, more }) = conn.transport.read(&mut self.receive)
        {
            conn.readable = more || conn.read_closed && len > 0;
            conn.input.extend_from_slice(&self.receive[..len]);
            self.recorder.add(Counter::BytesReceivedCount, len as u64);
        }
        let frame_max = self.net.options.frame_max;
        conn.has_backlog |= !matches!(first_frame(&conn.input, frame_max), Frame::Incomplete(_));
        if let Some(token) = take_renewals(&mut conn.input, frame_max) {
            conn.renews_lease = true;
            let body = self.batch.append(|out| confirmation::encode_request(token, out));
            let (session, auth) = (conn.session, conn.auth.clone());
            self.batch.push_control(id, ItemKind::Read { session, xid: 0, op: OpCode::Check, body, auth });
        }
    }
}

/// Turns the requests for a confirmation among these frames into ordinary pings. Returns the token of the last.
fn take_renewals(mut input: &mut [u8], frame_max: usize) -> Option<i64> {
    let mut last = None;
    while let Frame::Whole(frame) = first_frame(input, frame_max) {
        let (mut reader, end) = (Reader::new(frame), 4 + frame.len());
        if RequestHeader::decode(&mut reader).is_ok_and(|header| header.op == OpCode::Ping as i32)
            && let Some(token) = confirmation::decode_request(reader.rest())
        {
            last = Some(token);
            input[4 + RequestHeader::WIRE_LEN..end].fill(0);
        }
        input = &mut input[end..];
    }
    last
}
