//! Decodes a peer connection's input into events.

use bytes::BytesMut;

use super::{PeerEvent, PeerOptions, PeerPort};
use crate::engine::zab::PeerConn;
use crate::engine::zab::wire::{QuorumPacket, WireError};
use crate::net::tree_stream::{LearnerStream, StreamItem};

/// The decoder of one connection.
pub(super) enum Receiver {
    /// Bytes are passed on unchanged; the election code frames them.
    Raw,
    /// Packets from a learner.
    Learner(BytesMut),
    /// Packets and snapshots from a leader.
    Leader(Box<LearnerStream>),
}

impl Receiver {
    /// For a connection that was accepted.
    pub(super) fn accepted(port: PeerPort) -> Self {
        match port {
            PeerPort::Election => Receiver::Raw,
            PeerPort::Quorum => Receiver::Learner(BytesMut::new()),
        }
    }

    /// For a connection that was dialed.
    pub(super) fn dialed(port: PeerPort, options: &PeerOptions) -> Self {
        match port {
            PeerPort::Election => Receiver::Raw,
            PeerPort::Quorum => Receiver::Leader(Box::new(LearnerStream::new(options.stream))),
        }
    }

    /// Appends the decoded events. Returns whether any item was completed.
    ///
    /// # Errors
    /// The input violates the protocol.
    pub(super) fn receive(
        &mut self,
        conn: PeerConn,
        bytes: &[u8],
        options: &PeerOptions,
        events: &mut Vec<PeerEvent>,
    ) -> Result<bool, WireError> {
        match self {
            Receiver::Raw => {
                events.push(PeerEvent::Received { conn, bytes: bytes.to_vec() });
                Ok(true)
            }
            Receiver::Learner(buffer) => {
                buffer.extend_from_slice(bytes);
                let mut packets = Vec::new();
                let rest = decode(buffer, options.stream.data_bytes_max, &mut packets);
                let complete = !packets.is_empty();
                if complete {
                    events.push(PeerEvent::Packets { conn, packets });
                } else if rest.is_ok() {
                    // On a narrow link, a large request can take longer than `leaderTimeout`.
                    events.push(PeerEvent::Heard { conn });
                }
                rest.map(|()| complete)
            }
            Receiver::Leader(stream) => {
                let items = stream.push(bytes)?;
                let max = options.tree_capacity.bytes.get();
                if stream.partial_tree_bytes() > max {
                    options.tree_capacity.refusals.change(0, 1);
                    return Err(WireError::TreeTooLarge { max });
                }
                let complete = !items.is_empty();
                if !complete {
                    // Receiving a snapshot can take longer than the leader's timeout, so report progress.
                    events.push(PeerEvent::Heard { conn });
                }
                emit_items(conn, items, events);
                Ok(complete)
            }
        }
    }
}

/// Takes all complete packets off the buffer.
fn decode(buffer: &mut BytesMut, data_max: usize, packets: &mut Vec<QuorumPacket>) -> Result<(), WireError> {
    while let Some(packet) = QuorumPacket::decode(buffer, data_max)? {
        packets.push(packet);
    }
    Ok(())
}

/// Converts a leader's stream into events, merging consecutive packets into one.
fn emit_items(conn: PeerConn, items: Vec<StreamItem>, events: &mut Vec<PeerEvent>) {
    let mut packets = Vec::with_capacity(items.len());
    for item in items {
        match item {
            StreamItem::Packet(packet) => packets.push(packet),
            StreamItem::Snapshot { zxid, tree } => {
                if !packets.is_empty() {
                    events.push(PeerEvent::Packets { conn, packets: std::mem::take(&mut packets) });
                }
                events.push(PeerEvent::SnapshotReceived { conn, zxid, tree });
            }
        }
    }
    if !packets.is_empty() {
        events.push(PeerEvent::Packets { conn, packets });
    }
}
