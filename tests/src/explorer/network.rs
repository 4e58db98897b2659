//! The simulated network between the recipe explorer's clients and the servers.
//!
//! [`Network`] splits the bytes that clients write to the in-memory `transport` into frames, and passes them to
//! the server simulator. It carries the replies back, adds latency in both directions and applies partitions.
//! Each connection stays in FIFO order.
//!
//! It can also break a connection at a request, in one of three ways:
//!
//! | fault | is the request applied? | what the client sees |
//! |---|---|---|
//! | a following write breaks | yes | a write error, possibly after part of a frame |
//! | this request and all later ones are lost | no | no reply |
//! | all further replies are lost | yes | no reply |

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap};

use fastrand::Rng;
use zk_proto::{EventType, OpCode, Reader, ReplyHeader, RequestHeader, WatcherEvent, xid};

use super::env::{Env, Phase};
use super::transport::Conn;
use crate::sim::external_client::{ExternalLink, FromServer};
use crate::sim::{Micros, SECOND, Violation};

/// The times until which a process's traffic is held back, in each direction.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Partition {
    pub to_server_until: Micros,
    pub to_client_until: Micros,
}

/// The network's state of one client connection.
#[derive(Debug)]
struct Link {
    server_link: ExternalLink,
    process: usize,
    /// Whether the connect request, which is the first frame, has been forwarded.
    handshake_sent: bool,
    /// Whether requests reach the server.
    delivers_requests: bool,
    /// Whether replies and events reach the client.
    delivers_replies: bool,
    /// The arrival time of the last message to the client. Later messages must not overtake it.
    last_arrival: Micros,
    /// Until when a narrow link is busy with earlier requests, and with earlier replies.
    busy_until: [Micros; 2],
}

/// Something that is scheduled to arrive at a client.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Delivery {
    Bytes(Vec<u8>),
    Close,
    Reset,
}

/// Carries frames between all clients and servers.
#[derive(Debug, Default)]
pub(super) struct Network {
    /// By connection ID.
    links: BTreeMap<usize, Link>,
    /// The connection ID of each of the server simulator's links.
    conn_ids: BTreeMap<ExternalLink, usize>,
    /// By process ID.
    partitions: BTreeMap<usize, Partition>,
    /// Arrival time, sequence number (which breaks ties), connection ID and content.
    deliveries: BinaryHeap<Reverse<(Micros, u64, usize, Delivery)>>,
    next_sequence: u64,
    /// The number of times that a connection was broken at a request.
    pub broken_requests: u64,
    /// Messages on links that belong to no client process, which are the operator's.
    pub operator_inbox: Vec<(ExternalLink, FromServer)>,
}

/// Draws the one-way latency of a message.
fn latency(env: &Env) -> Micros {
    // Once the faults have stopped, a slow network must not be the reason that an actor starves.
    let (low, high) = if env.phase() == Phase::Faulty { env.plan.latency_us } else { (0, 1000) };
    let mut rng = env.rng.borrow_mut();
    // Mostly fast, sometimes slow.
    low + ((high - low) as f64 * rng.f64().powi(3)) as Micros
}

/// Occupies one direction of a link with a message, and returns how long it takes until the message has crossed.
fn transfer(env: &Env, busy_until: &mut Micros, now: Micros, bytes: usize) -> Micros {
    let rate = env.plan.circumstances.link_bytes_per_s.filter(|_| env.phase() == Phase::Faulty);
    *busy_until = now.max(*busy_until) + rate.map_or(0, |rate| bytes as u64 * SECOND / rate);
    *busy_until - now
}

/// Draws the `maxSessionTimeout` of the server that receives a connect request.
fn timeout_max_ms(env: &Env) -> i32 {
    let requested = env.plan.session_timeout_ms as i32;
    match env.plan.circumstances.has_unequal_timeouts && env.phase() == Phase::Faulty {
        true => requested >> env.rng.borrow_mut().u8(0..3),
        false => requested,
    }
}

impl Network {
    /// The time of the next delivery to a client.
    pub fn next_due(&self) -> Option<Micros> {
        self.deliveries.peek().map(|due| due.0.0)
    }

    /// Holds back a process's traffic, extending any partition that is already in effect.
    pub fn partition(&mut self, process: usize, partition: Partition) {
        let current = self.partitions.entry(process).or_default();
        current.to_server_until = current.to_server_until.max(partition.to_server_until);
        current.to_client_until = current.to_client_until.max(partition.to_client_until);
    }

    /// Lifts the partitions of all processes that have not crashed.
    pub fn heal(&mut self, crashed: impl Fn(usize) -> bool) {
        self.partitions.retain(|process, _| crashed(*process));
    }

    /// Resets a connection at both ends.
    pub fn reset(&mut self, env: &Env, conn: usize) {
        env.connections.reset(conn);
        if let Some(link) = self.links.get_mut(&conn) {
            (link.delivers_requests, link.delivers_replies) = (false, false);
            env.sim.borrow_mut().close_external_link(link.server_link);
        }
    }

    /// Advances the servers to `now`, forwards new frames, and makes the deliveries that are due.
    pub fn poll(&mut self, env: &Env, now: Micros) -> Result<(), String> {
        let to_message = |violation: Violation| violation.0;
        // Advance the servers' clock first, so that new requests are timed from `now`.
        env.sim.borrow_mut().run_until(now).map_err(to_message)?;
        self.collect_from_clients(env, now).map_err(to_message)?;
        self.collect_from_servers(env, now);
        while let Some(Reverse((due, ..))) = self.deliveries.peek()
            && *due <= now
            && let Some(Reverse((_, _, conn, delivery))) = self.deliveries.pop()
        {
            match delivery {
                Delivery::Bytes(bytes) => {
                    self.observe_delivery(env, conn, &bytes);
                    env.connections.deliver(conn, &bytes);
                }
                Delivery::Close => env.connections.close(conn),
                Delivery::Reset => self.reset(env, conn),
            }
        }
        Ok(())
    }

    fn collect_from_clients(&mut self, env: &Env, now: Micros) -> Result<(), Violation> {
        let mut result = Ok(());
        let mut resets = Vec::new();
        let mut breaks = Vec::new();
        env.connections.for_each(|id, conn| {
            if result.is_ok() {
                result = self.forward_requests(env, now, id, conn, &mut resets, &mut breaks);
            }
        });
        for (conn, write_budget) in breaks {
            env.connections.break_after_writing(conn, write_budget);
        }
        for (conn, at) in resets {
            self.schedule(at, conn, Delivery::Reset);
        }
        result
    }

    /// Forwards the complete frames that a client has written to one connection. Faults that need the connection
    /// table, which the caller has locked, are returned in `resets` and `breaks`.
    fn forward_requests(
        &mut self,
        env: &Env,
        now: Micros,
        id: usize,
        conn: &mut Conn,
        resets: &mut Vec<(usize, Micros)>,
        breaks: &mut Vec<(usize, usize)>,
    ) -> Result<(), Violation> {
        let mut sim = env.sim.borrow_mut();
        let link = self.links.entry(id).or_insert_with(|| {
            let server_link = sim.open_external_link(conn.server);
            self.conn_ids.insert(server_link, id);
            Link {
                server_link,
                process: conn.process,
                handshake_sent: false,
                delivers_requests: true,
                delivers_replies: true,
                last_arrival: 0,
                busy_until: [0; 2],
            }
        });
        let held_for =
            self.partitions.get(&link.process).map_or(0, |s| s.to_server_until.saturating_sub(now));
        while let Some(length) = conn.sent.first_chunk::<4>() {
            let length = u32::from_be_bytes(*length) as usize;
            if conn.sent.len() < 4 + length {
                break;
            }
            let frame = conn.sent.split_to(4 + length).freeze().slice(4..);
            if !link.delivers_requests {
                continue;
            }
            let delay = (latency(env) + transfer(env, &mut link.busy_until[0], now, length)).max(held_for);
            if !std::mem::replace(&mut link.handshake_sent, true) {
                sim.send_connect_request(link.server_link, &frame, delay, timeout_max_ms(env))?;
                continue;
            }
            let header = RequestHeader::decode(&mut Reader::new(&frame));
            env.trace(|| match &header {
                Ok(header) => {
                    let op = OpCode::from_i32(header.op);
                    let body = String::from_utf8_lossy(&frame[RequestHeader::WIRE_LEN..]);
                    let text: String = body.chars().filter(|c| !c.is_control() && *c != '\u{fffd}').collect();
                    format!("p{} -> {} {op:?} {text}", link.process, header.xid)
                }
                Err(_) => format!("p{} -> malformed request", link.process),
            });
            let is_ping = header.is_ok_and(|header| header.op == OpCode::Ping as i32);
            let is_plain = is_ping && env.plan.plain_servers.contains(&conn.server);
            let frame = if is_plain { frame.slice(..RequestHeader::WIRE_LEN) } else { frame };
            let should_break = env.phase() == Phase::Faulty && !is_ping && {
                env.rng.borrow_mut().f64() < env.plan.faults.break_at_request
            };
            let loses_reply = !is_ping && env.points.loses_reply(&env.plan, env.phase());
            if !should_break && !loses_reply {
                sim.send_external_request(link.server_link, &frame, delay)?;
                continue;
            }
            self.broken_requests += 1;
            let rng: &mut Rng = &mut env.rng.borrow_mut();
            let fault = if loses_reply { 2 } else { rng.u8(0..3) };
            env.trace(|| {
                let descriptions =
                    ["breaks in the next write", "loses this request", "loses all further replies"];
                format!("the connection of p{} {}", link.process, descriptions[usize::from(fault)])
            });
            if fault != 1 {
                sim.send_external_request(link.server_link, &frame, delay)?;
            }
            match fault {
                0 => breaks.push((id, rng.usize(0..60))),
                1 => link.delivers_requests = false,
                _ => link.delivers_replies = false,
            }
            // Usually the client gets a reset soon. Otherwise it has to detect the failure by its read timeout.
            if fault != 0 && rng.u8(0..4) > 0 {
                resets.push((id, now + rng.u64(0..400_000)));
            }
        }
        if conn.dropped {
            sim.close_external_link(link.server_link);
            link.delivers_replies = false;
        }
        Ok(())
    }

    fn collect_from_servers(&mut self, env: &Env, now: Micros) {
        let outbound = env.sim.borrow_mut().take_external_messages();
        for (server_link, message) in outbound {
            let Some(&conn) = self.conn_ids.get(&server_link) else {
                self.operator_inbox.push((server_link, message));
                continue;
            };
            let Some(link) = self.links.get_mut(&conn) else { continue };
            if !link.delivers_replies {
                continue;
            }
            let held_until = self.partitions.get(&link.process).map_or(0, |s| s.to_client_until);
            let bytes = if let FromServer::Frames(bytes) = &message { bytes.len() } else { 0 };
            let delay = latency(env) + transfer(env, &mut link.busy_until[1], now, bytes);
            link.last_arrival = (now + delay).max(held_until).max(link.last_arrival);
            let at = link.last_arrival;
            let delivery = match message {
                FromServer::Frames(bytes) => Delivery::Bytes(bytes),
                FromServer::Closed => Delivery::Close,
            };
            self.schedule(at, conn, delivery);
        }
    }

    fn schedule(&mut self, at: Micros, conn: usize, delivery: Delivery) {
        self.next_sequence += 1;
        self.deliveries.push(Reverse((at, self.next_sequence, conn, delivery)));
    }

    /// Traces the frames that arrive at a client, and records `NodeDeleted` events for the herd effect check.
    fn observe_delivery(&self, env: &Env, conn: usize, bytes: &[u8]) {
        let Some(link) = self.links.get(&conn) else { return };
        let mut rest = bytes;
        while let Some((length, tail)) = rest.split_first_chunk::<4>() {
            let Some((frame, tail)) = tail.split_at_checked(u32::from_be_bytes(*length) as usize) else {
                return;
            };
            rest = tail;
            let mut reader = Reader::new(frame);
            let header = ReplyHeader::decode(&mut reader);
            env.trace(|| match &header {
                Ok(header) if header.xid == xid::EVENT => {
                    format!("p{} <- {:?}", link.process, WatcherEvent::decode(&mut Reader::new(&frame[16..])))
                }
                Ok(header) => {
                    format!("p{} <- {} {:?} at {}", link.process, header.xid, header.err, header.zxid)
                }
                Err(_) => format!("p{} <- malformed reply", link.process),
            });
            let is_event = header.is_ok_and(|header| header.xid == xid::EVENT);
            if is_event
                && env.phase() < Phase::Finishing
                && let Ok(event) = WatcherEvent::decode(&mut reader)
                && event.kind == EventType::NodeDeleted
            {
                env.deletion_events
                    .borrow_mut()
                    .entry(event.path.to_string())
                    .or_default()
                    .insert(link.process);
            }
        }
    }
}
