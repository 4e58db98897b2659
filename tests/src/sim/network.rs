//! The simulated network between servers. Client connections are in `client_port`.
//!
//! Connections behave like TCP. Each direction is a byte stream that can be delayed, split at any byte or
//! stalled by a partition, but is never reordered. A connection can be half-open: one end is gone and the
//! other is not notified. Quorum packets also pass through the invariant checks and `apache_quirks` as they
//! are sent.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::BytesMut;
use zk_server::config::HostPort;
use zk_server::member::{Dial, Input, PeerPort};
use zk_server::tree::SnapshotPin;
use zk_server::zab::PeerConn;
use zk_server::zab::wire::{
    LearnerStream, Notification, QuorumPacket, SnapStreamEncoder, StreamItem, StreamOptions, WireError,
};

use super::apache_quirks::PacketRewriter;
use super::node::Crash;
use super::reply_order::ReplyOrder;
use super::server_options::{OBSERVER_PORT, address, node_at};
use super::{Event, MS, Micros, NodeId, Simulation, Violation, trace};

/// Which end of a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Side {
    /// The end that opened the connection. On the quorum port, this is the learner.
    Dialer,
    /// The end that accepted it. On the quorum port, this is the leader or observer master.
    Acceptor,
}

impl Side {
    fn other(self) -> Side {
        match self {
            Side::Dialer => Side::Acceptor,
            Side::Acceptor => Side::Dialer,
        }
    }
}

/// The handle by which a server refers to its end of a connection.
fn peer_conn(conn: usize, side: Side) -> PeerConn {
    PeerConn(conn as u64 * 2 + side as u64)
}

/// The inverse of [`peer_conn`].
fn split_peer_conn(conn: PeerConn) -> (usize, Side) {
    let side = if conn.0.is_multiple_of(2) { Side::Dialer } else { Side::Acceptor };
    ((conn.0 / 2) as usize, side)
}

/// A connection attempt in progress.
#[derive(Debug, Clone)]
pub(super) struct DialAttempt {
    pub from: NodeId,
    generation: u64,
    to: NodeId,
    dial: Dial,
    /// Whether the target is the port on which a follower serves observers.
    as_observer: bool,
}

impl DialAttempt {
    fn port(&self) -> PeerPort {
        match self.dial {
            Dial::Election(_) => PeerPort::Election,
            Dial::Leader(_) => PeerPort::Quorum,
        }
    }
}

/// A part of a byte stream in flight.
enum Segment {
    Bytes(Vec<u8>),
    /// The sender has closed the connection.
    Eof,
}

/// Turns received bytes into server inputs, as the production network threads do.
enum Decoder {
    /// Election traffic, which the server parses itself.
    Raw,
    /// Packets from a learner.
    Learner(BytesMut),
    /// Packets and snapshots from a leader.
    Leader(Box<LearnerStream>),
}

/// One end of a connection.
struct Endpoint {
    node: NodeId,
    generation: u64,
    /// Segments traveling to this end, with their arrival times.
    in_flight: VecDeque<(Micros, Segment)>,
    last_arrival: Micros,
    /// The server has paused reading.
    paused: bool,
    /// The server has closed this end, has crashed, or has received EOF.
    closed: bool,
    /// The server has been notified of the connection.
    established: bool,
    decoder: Decoder,
    /// A snapshot that is being streamed, and the bytes queued after it.
    snapshot: Option<(SnapStreamEncoder, Vec<u8>)>,
    /// Sent bytes that the state checker has not yet seen, because they are not a whole packet.
    unchecked: BytesMut,
    rewriter: PacketRewriter,
}

impl Endpoint {
    fn new(node: NodeId, generation: u64, decoder: Decoder) -> Self {
        Endpoint {
            node,
            generation,
            in_flight: VecDeque::new(),
            last_arrival: 0,
            paused: false,
            closed: false,
            established: false,
            decoder,
            snapshot: None,
            unchecked: BytesMut::new(),
            rewriter: PacketRewriter::default(),
        }
    }
}

struct Conn {
    port: PeerPort,
    ends: [Endpoint; 2],
    replies: ReplyOrder,
}

/// All connections between servers, and the active network faults.
pub(super) struct Network {
    nodes: usize,
    conns: Vec<Option<Box<Conn>>>,
    /// Indexes of the connections that may still exist, oldest first.
    live_ids: Vec<usize>,
    /// Number of partitions that block each pair of sender and receiver, by port.
    blocked: Vec<[u32; 2]>,
    /// Multiplier for all latencies.
    pub slow_factor: u64,
    /// A node whose outgoing data on accepted quorum connections is dropped.
    pub mute: Option<NodeId>,
}

impl Network {
    pub fn new(nodes: usize) -> Self {
        Network {
            nodes,
            conns: Vec::new(),
            live_ids: Vec::new(),
            blocked: vec![[0; 2]; nodes * nodes],
            slow_factor: 1,
            mute: None,
        }
    }

    fn is_blocked(&self, from: NodeId, to: NodeId, port: PeerPort) -> bool {
        self.blocked[from * self.nodes + to][port as usize] > 0
    }

    /// The node at one end of a connection.
    pub fn owner(&self, conn: usize, side: Side) -> Option<NodeId> {
        let conn = self.conns.get(conn)?.as_ref()?;
        Some(conn.ends[side as usize].node)
    }

    fn add(&mut self, conn: Conn) -> usize {
        self.live_ids.retain(|&id| self.conns[id].is_some());
        self.live_ids.push(self.conns.len());
        self.conns.push(Some(Box::new(conn)));
        self.conns.len() - 1
    }

    /// Number of bytes in flight from a node, by connection.
    pub fn backlog(&self, node: NodeId) -> Vec<(PeerConn, usize)> {
        let mut backlog = Vec::new();
        for &id in &self.live_ids {
            let Some(conn) = &self.conns[id] else { continue };
            for side in [Side::Dialer, Side::Acceptor] {
                let in_flight = &conn.ends[side.other() as usize].in_flight;
                if conn.ends[side as usize].node == node && !in_flight.is_empty() {
                    let bytes = |(_, segment): &(Micros, Segment)| match segment {
                        Segment::Bytes(bytes) => bytes.len(),
                        Segment::Eof => 0,
                    };
                    backlog.push((peer_conn(id, side), in_flight.iter().map(bytes).sum()));
                }
            }
        }
        backlog
    }

    /// The packet rewriters of a connection's dialer and acceptor.
    pub fn rewriters(&mut self, conn: usize) -> Option<[&mut PacketRewriter; 2]> {
        let conn = self.conns.get_mut(conn)?.as_mut()?;
        Some(conn.ends.each_mut().map(|end| &mut end.rewriter))
    }

    /// Fails if a learner on an open connection still waits for a reply.
    pub fn check_all_replied(&self) -> Result<(), String> {
        let mut open = self.open().into_iter().filter_map(|conn| self.conns[conn].as_ref());
        open.try_for_each(|conn| conn.replies.check_all_replied())
    }

    /// Connections that are open at both ends.
    pub fn open(&self) -> Vec<usize> {
        let both =
            |conn: &Option<Box<Conn>>| conn.as_ref().is_some_and(|c| c.ends.iter().all(|end| !end.closed));
        self.live_ids.iter().copied().filter(|&conn| both(&self.conns[conn])).collect()
    }

    /// Describes every connection, for failure messages.
    pub fn describe(&self) -> String {
        let mut lines = Vec::new();
        for &id in &self.live_ids {
            let Some(conn) = &self.conns[id] else { continue };
            let [dialer, acceptor] = &conn.ends;
            let end = |end: &Endpoint| {
                let (closed, paused) =
                    (if end.closed { " closed" } else { "" }, if end.paused { " paused" } else { "" });
                format!("node {} ({} segments in flight{closed}{paused})", end.node + 1, end.in_flight.len())
            };
            lines.push(format!("  conn {id} {:?}: {} -> {}", conn.port, end(dialer), end(acceptor)));
        }
        lines.join("\n")
    }
}

impl Simulation {
    fn latency(&mut self) -> Micros {
        let (low, high) = self.params.latency_us;
        self.rng.u64(low..=high) * self.net.slow_factor
    }

    /// Starts a connection attempt that a server has requested.
    pub(super) fn dial(&mut self, node: NodeId, dial: Dial, addresses: &[HostPort]) {
        let to = addresses.first().and_then(node_at);
        let as_observer = addresses.first().is_some_and(|address| address.port == OBSERVER_PORT);
        let generation = self.nodes[node].generation;
        self.trace.log(|| format!("dials {dial:?}"));
        let delay = self.latency();
        match to.filter(|&to| to < self.nodes.len()) {
            Some(to) => {
                let attempt = DialAttempt { from: node, generation, to, dial, as_observer };
                self.schedule(delay, Event::Dial(attempt));
            }
            None => {
                let attempt = DialAttempt { from: node, generation, to: node, dial, as_observer };
                self.schedule(delay, Event::Dialed { attempt, conn: None, error: "no address" });
            }
        }
    }

    /// Accepts or refuses a connection attempt at its target, or lets it time out.
    pub(super) fn dial_arrives(&mut self, attempt: DialAttempt) -> Result<(), Violation> {
        let (from, to, port) = (attempt.from, attempt.to, attempt.port());
        let delay = self.latency();
        if self.net.is_blocked(from, to, port)
            || self.net.is_blocked(to, from, port)
            || !self.nodes[to].powered
        {
            self.schedule(1000 * MS, Event::Dialed { attempt, conn: None, error: "timed out" });
            return Ok(());
        }
        let listening = self.nodes[to].process.as_ref().is_some_and(|process| match port {
            PeerPort::Election => true,
            PeerPort::Quorum if attempt.as_observer => process.listening_to_observers,
            PeerPort::Quorum => process.listening,
        });
        if !listening {
            self.schedule(delay, Event::Dialed { attempt, conn: None, error: "refused" });
            return Ok(());
        }
        let decoders = match port {
            PeerPort::Election => (Decoder::Raw, Decoder::Raw),
            PeerPort::Quorum => (
                Decoder::Leader(Box::new(LearnerStream::new(StreamOptions::default()))),
                Decoder::Learner(BytesMut::new()),
            ),
        };
        let ends = [
            Endpoint::new(from, attempt.generation, decoders.0),
            Endpoint::new(to, self.nodes[to].generation, decoders.1),
        ];
        let conn = self.net.add(Conn { port, ends, replies: ReplyOrder::default() });
        self.schedule(0, Event::Arrive { conn, side: Side::Acceptor });
        self.schedule(delay, Event::Dialed { attempt, conn: Some(conn), error: "" });
        Ok(())
    }

    /// Reports the result of a connection attempt to the dialing server.
    pub(super) fn dialed(
        &mut self,
        attempt: DialAttempt,
        conn: Option<usize>,
        error: &'static str,
    ) -> Result<(), Violation> {
        let node = attempt.from;
        let alive = self.nodes[node].generation == attempt.generation && self.nodes[node].process.is_some();
        if !alive {
            if let Some(conn) = conn {
                self.close(peer_conn(conn, Side::Dialer));
            }
            return Ok(());
        }
        let result = match conn {
            Some(conn) => {
                if let Some(conn) = &mut self.net.conns[conn] {
                    conn.ends[Side::Dialer as usize].established = true;
                }
                self.trace.mix(conn as u64);
                Ok((peer_conn(conn, Side::Dialer), address(attempt.to)))
            }
            None => Err(error.to_owned()),
        };
        trace::set_node(node + 1);
        self.trace.log(|| format!("dialed {:?}: {result:?}", attempt.dial));
        self.step(node, Input::Dialed { dial: attempt.dial, result })?;
        if let Some(conn) = conn {
            self.schedule(0, Event::Arrive { conn, side: Side::Dialer });
        }
        Ok(())
    }

    /// Sends a server's bytes. Quorum packets are checked first, and rewritten if the node has a quirk.
    pub(super) fn send(&mut self, node: NodeId, conn: PeerConn, bytes: Vec<u8>) -> Result<(), Violation> {
        let (id, side) = split_peer_conn(conn);
        let Some(Some(connection)) = self.net.conns.get_mut(id) else { return Ok(()) };
        let quorum = connection.port == PeerPort::Quorum;
        let end = &mut connection.ends[side as usize];
        if end.closed {
            return Ok(());
        }
        if quorum && side == Side::Dialer {
            end.unchecked.extend_from_slice(&bytes);
            loop {
                let buffer = self.net.conns[id].as_mut().map(|c| &mut c.ends[side as usize].unchecked);
                let Some(packet) =
                    buffer.and_then(|bytes| QuorumPacket::decode(bytes, 1 << 24).ok().flatten())
                else {
                    break;
                };
                self.check_sent(node, &packet)?;
                if let Some(connection) = &mut self.net.conns[id] {
                    connection.replies.learner_sent(packet);
                }
            }
        } else if quorum {
            let checked = connection.replies.leader_sent(&bytes);
            checked
                .map_err(|reason| Violation(format!("reply order: node {}, {conn:?}: {reason}", node + 1)))?;
        }
        let bytes = if quorum { self.apply_quirk(node, id, side, bytes)? } else { bytes };
        let Some(connection) = &mut self.net.conns[id] else { return Ok(()) };
        match &mut connection.ends[side as usize].snapshot {
            _ if bytes.is_empty() => {}
            Some((_, queued_after)) => queued_after.extend_from_slice(&bytes),
            None => self.transmit(id, side, bytes),
        }
        Ok(())
    }

    /// Transmits bytes, occasionally split into two segments.
    fn transmit(&mut self, conn: usize, from: Side, bytes: Vec<u8>) {
        if bytes.len() > 1 && self.rng.u8(..) < 16 {
            let at = self.rng.usize(1..bytes.len());
            let (first, second) = bytes.split_at(at);
            self.enqueue_segment(conn, from, Segment::Bytes(first.to_vec()));
            self.enqueue_segment(conn, from, Segment::Bytes(second.to_vec()));
        } else {
            self.enqueue_segment(conn, from, Segment::Bytes(bytes));
        }
    }

    fn enqueue_segment(&mut self, conn: usize, from: Side, segment: Segment) {
        let delay = self.latency();
        let Some(connection) = &mut self.net.conns[conn] else { return };
        let from_leader = connection.port == PeerPort::Quorum && from == Side::Acceptor;
        if from_leader
            && self.net.mute == Some(connection.ends[from as usize].node)
            && matches!(segment, Segment::Bytes(_))
        {
            return;
        }
        let end = &mut connection.ends[from.other() as usize];
        let at = (self.now + delay).max(end.last_arrival);
        end.last_arrival = at;
        end.in_flight.push_back((at, segment));
        self.schedule_at(at, Event::Arrive { conn, side: from.other() });
    }

    /// Closes a server's end of a connection. The peer receives the data already sent, then EOF.
    pub(super) fn close(&mut self, conn: PeerConn) {
        let (id, side) = split_peer_conn(conn);
        let Some(Some(connection)) = self.net.conns.get_mut(id) else { return };
        let end = &mut connection.ends[side as usize];
        if end.closed {
            return;
        }
        end.closed = true;
        end.in_flight.clear();
        end.snapshot = None;
        if connection.ends[side.other() as usize].closed {
            self.net.conns[id] = None;
        } else {
            self.enqueue_segment(id, side, Segment::Eof);
        }
    }

    /// Delivers the segments that have arrived at one end to its server.
    pub(super) fn arrive(&mut self, conn: usize, side: Side) -> Result<(), Violation> {
        loop {
            let Some(Some(connection)) = self.net.conns.get(conn) else { return Ok(()) };
            let (port, from) = (connection.port, connection.ends[side.other() as usize].node);
            let blocked = self.net.is_blocked(from, connection.ends[side as usize].node, port);
            let Some(Some(connection)) = self.net.conns.get_mut(conn) else { return Ok(()) };
            let end = &mut connection.ends[side as usize];
            let (node, generation) = (end.node, end.generation);
            if end.closed {
                // Data sent to a closed socket triggers a reset, if the machine has power.
                let resets = !end.in_flight.is_empty() && self.nodes[node].powered;
                let sender_closed = connection.ends[side.other() as usize].closed;
                if resets {
                    connection.ends[side as usize].in_flight.clear();
                    if !sender_closed && !self.net.is_blocked(node, from, port) {
                        self.enqueue_segment(conn, side, Segment::Eof);
                    }
                }
                return Ok(());
            }
            if side == Side::Acceptor && !end.established {
                end.established = true;
                if self.nodes[node].generation != generation {
                    return Ok(());
                }
                self.trace.mix(conn as u64);
                let input = Input::Accepted { conn: peer_conn(conn, side), port, remote: address(from) };
                self.step(node, input)?;
                continue;
            }
            if !end.established || end.paused || end.in_flight.front().is_none_or(|(at, _)| *at > self.now) {
                return Ok(());
            }
            if blocked {
                return Ok(());
            }
            let Some((_, segment)) = end.in_flight.pop_front() else { return Ok(()) };
            trace::set_node(node + 1);
            match segment {
                Segment::Bytes(bytes) => {
                    let inputs = decode(&mut end.decoder, peer_conn(conn, side), bytes).map_err(|error| {
                        Violation(format!(
                            "node {}: cannot decode data from node {}: {error}",
                            node + 1,
                            from + 1
                        ))
                    })?;
                    for input in inputs {
                        self.trace_input(from, &input);
                        self.step(node, input)?;
                    }
                }
                Segment::Eof => {
                    end.closed = true;
                    let both = connection.ends[side.other() as usize].closed;
                    if both {
                        self.net.conns[conn] = None;
                    }
                    self.step(node, Input::Closed { conn: peer_conn(conn, side) })?;
                }
            }
        }
    }

    fn trace_input(&self, from: NodeId, input: &Input) {
        if let Input::Received { bytes, .. } = input
            && let Some(frame) = bytes.get(4..)
            && let Ok(notification) = Notification::decode(&frame.to_vec().into())
        {
            let Notification { state, leader, zxid, round, peer_epoch, .. } = notification;
            self.trace.log(|| {
                format!(
                    "from node {}: {state:?} {leader}, epoch {peer_epoch}, {zxid:#x}, round {round}",
                    from + 1
                )
            });
        }
        if let Input::Packets { packets, .. } = input {
            for packet in packets {
                self.trace.log(|| {
                    let data = packet.data.as_ref().map_or(0, bytes::Bytes::len);
                    format!("from node {}: {} {:#x} +{data}", from + 1, kind_name(packet.kind), packet.zxid)
                });
            }
        }
    }

    pub(super) fn pause_conn(&mut self, conn: PeerConn, paused: bool) {
        let (id, side) = split_peer_conn(conn);
        let Some(Some(connection)) = self.net.conns.get_mut(id) else { return };
        let end = &mut connection.ends[side as usize];
        if std::mem::replace(&mut end.paused, paused) && !paused {
            self.schedule(0, Event::Arrive { conn: id, side });
        }
    }

    /// Starts streaming a snapshot of the pinned tree to a learner.
    pub(super) fn stream(&mut self, conn: PeerConn, pin: Arc<SnapshotPin>) {
        let (id, side) = split_peer_conn(conn);
        let Some(Some(connection)) = self.net.conns.get_mut(id) else { return };
        connection.ends[side as usize].snapshot = Some((SnapStreamEncoder::new(pin), Vec::new()));
        let delay = self.rng.u64(0..20) * MS;
        self.schedule(delay, Event::Stream { conn: id, side });
    }

    pub(super) fn stream_snapshot_chunk(&mut self, conn: usize, side: Side) -> Result<(), Violation> {
        let Some(Some(connection)) = self.net.conns.get_mut(conn) else { return Ok(()) };
        let end = &mut connection.ends[side as usize];
        let (node, Some((encoder, queued_after))) = (end.node, &mut end.snapshot) else { return Ok(()) };
        let Some(process) = &self.nodes[node].process else { return Ok(()) };
        let mut bytes = Vec::new();
        let more = encoder.next(&process.shared.tree.read(), &mut bytes);
        let queued_after = std::mem::take(queued_after);
        self.transmit(conn, side, bytes);
        if more {
            if let Some(Some(connection)) = self.net.conns.get_mut(conn)
                && let Some((_, queued)) = &mut connection.ends[side as usize].snapshot
            {
                *queued = queued_after;
            }
            let delay = self.rng.u64(0..20) * MS;
            self.schedule(delay, Event::Stream { conn, side });
            return Ok(());
        }
        if let Some(Some(connection)) = self.net.conns.get_mut(conn) {
            connection.ends[side as usize].snapshot = None;
        }
        if !queued_after.is_empty() {
            self.transmit(conn, side, queued_after);
        }
        trace::set_node(node + 1);
        self.step(node, Input::SnapshotSent { conn: peer_conn(conn, side) })
    }

    /// Closes the connections of a crashed server. After a power loss, its peers are not notified.
    pub(super) fn drop_peer_connections(&mut self, node: NodeId, crash: Crash) {
        for id in self.net.live_ids.clone() {
            for side in [Side::Dialer, Side::Acceptor] {
                let Some(connection) = &mut self.net.conns[id] else { continue };
                let end = &mut connection.ends[side as usize];
                if end.node != node || end.closed {
                    continue;
                }
                match crash {
                    Crash::Kill => self.close(peer_conn(id, side)),
                    Crash::PowerLoss => {
                        end.closed = true;
                        end.snapshot = None;
                        // Data already sent still arrives. The other end may stay half-open forever.
                        if connection.ends[side.other() as usize].closed {
                            self.net.conns[id] = None;
                        }
                    }
                }
            }
        }
    }

    /// Breaks a connection at a random end. The other end either receives EOF or stays half-open.
    pub(super) fn break_connection(&mut self, conn: usize) -> Result<(), Violation> {
        let side = if self.rng.bool() { Side::Dialer } else { Side::Acceptor };
        let half_open = self.rng.bool();
        let Some(Some(connection)) = self.net.conns.get_mut(conn) else { return Ok(()) };
        let end = &mut connection.ends[side as usize];
        if end.closed || !end.established {
            return Ok(());
        }
        let node = end.node;
        end.closed = true;
        end.in_flight.clear();
        end.snapshot = None;
        let other_closed = connection.ends[side.other() as usize].closed;
        trace::set_node(node + 1);
        self.trace.log(|| format!("connection {conn} breaks"));
        if other_closed {
            self.net.conns[conn] = None;
        } else if !half_open {
            self.enqueue_segment(conn, side, Segment::Eof);
        }
        self.step(node, Input::Closed { conn: peer_conn(conn, side) })
    }

    /// Adds or removes one block on traffic from one node to another. Overlapping partitions are counted.
    pub(super) fn block(&mut self, from: NodeId, to: NodeId, port: PeerPort, blocked: bool) {
        let nodes = self.net.nodes;
        let count = &mut self.net.blocked[from * nodes + to][port as usize];
        if blocked {
            *count += 1;
            return;
        }
        *count = count.saturating_sub(1);
        if *count == 0 {
            self.wake_connections();
        }
    }

    /// Reschedules delivery on every connection that has data in flight.
    pub(super) fn wake_connections(&mut self) {
        for conn in self.net.live_ids.clone() {
            let Some(connection) = &self.net.conns[conn] else { continue };
            let waiting = [Side::Dialer, Side::Acceptor]
                .map(|side| !connection.ends[side as usize].in_flight.is_empty());
            for (side, waiting) in [Side::Dialer, Side::Acceptor].into_iter().zip(waiting) {
                if waiting {
                    let delay = self.latency();
                    self.schedule(delay, Event::Arrive { conn, side });
                }
            }
        }
    }
}

fn decode(decoder: &mut Decoder, conn: PeerConn, bytes: Vec<u8>) -> Result<Vec<Input>, WireError> {
    let mut inputs = Vec::new();
    match decoder {
        Decoder::Raw => inputs.push(Input::Received { conn, bytes }),
        Decoder::Learner(buffer) => {
            buffer.extend_from_slice(&bytes);
            let mut packets = Vec::new();
            while let Some(packet) = QuorumPacket::decode(buffer, StreamOptions::default().data_bytes_max)? {
                packets.push(packet);
            }
            if !packets.is_empty() {
                inputs.push(Input::Packets { conn, packets });
            }
        }
        Decoder::Leader(stream) => {
            let mut packets = Vec::new();
            for item in stream.push(&bytes)? {
                match item {
                    StreamItem::Packet(packet) => packets.push(packet),
                    StreamItem::Snapshot { tree, .. } => {
                        if !packets.is_empty() {
                            inputs.push(Input::Packets { conn, packets: std::mem::take(&mut packets) });
                        }
                        inputs.push(Input::SnapshotReceived { conn, tree });
                    }
                }
            }
            if !packets.is_empty() {
                inputs.push(Input::Packets { conn, packets });
            }
            if inputs.is_empty() {
                inputs.push(Input::Heard { conn });
            }
        }
    }
    Ok(inputs)
}

fn kind_name(kind: i32) -> &'static str {
    const NAMES: [&str; 20] = [
        "?",
        "REQUEST",
        "PROPOSAL",
        "ACK",
        "COMMIT",
        "PING",
        "REVALIDATE",
        "SYNC",
        "INFORM",
        "COMMITANDACTIVATE",
        "NEWLEADER",
        "FOLLOWERINFO",
        "UPTODATE",
        "DIFF",
        "TRUNC",
        "SNAP",
        "OBSERVERINFO",
        "LEADERINFO",
        "ACKEPOCH",
        "INFORMANDACTIVATE",
    ];
    usize::try_from(kind).ok().and_then(|kind| NAMES.get(kind)).copied().unwrap_or("?")
}
