//! A simulated server at a fixed distance from its clients, in virtual time.

use std::future::poll_fn;
use std::io;
use std::ops::Range;
use std::pin::Pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use async_trait::async_trait;
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWriteExt, DuplexStream, ReadBuf};
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::time::{Instant, sleep};
use zk_client::{Client, Connector, Host, Transport};
use zk_proto::OpCode;
use zk_tests::sim::external_client::{ExternalLink, FromServer};
use zk_tests::sim::{Params, Simulation, Tracing};

/// Long enough that the server's own delays add up to no further round trip.
const ROUND_TRIP: Duration = Duration::from_millis(50);

/// The simulated server's clock at the start of a test.
const START_MS: i64 = 1_700_000_000_000;
const YEAR_MS: i64 = 365 * 86_400_000;

#[derive(Clone)]
pub struct Distant {
    connections: UnboundedSender<DuplexStream>,
    start: Instant,
    /// The period in which the server's clock is a year ahead, by its correct time.
    jump: Arc<Mutex<Range<i64>>>,
    requests: Arc<Mutex<Requests>>,
}

/// The numbers of requests from all clients, without pings.
#[derive(Debug, Default)]
pub struct Requests {
    pub reads: u32,
    pub transactions: u32,
    /// Creations and deletions of inbox entries.
    pub inbox_operations: u32,
}

impl Distant {
    /// Runs a test. The runtime's clock must be paused.
    pub async fn run(test: impl AsyncFnOnce(Distant)) {
        let (sender, accepted) = unbounded_channel();
        let server = Distant {
            connections: sender,
            start: Instant::now(),
            jump: Arc::default(),
            requests: Arc::default(),
        };
        tokio::select! {
            () = test(server.clone()) => {}
            () = serve(accepted, &server) => {}
            () = sleep(Duration::from_secs(600)) => panic!("the test did not finish"),
        }
    }

    /// The requests since the last call.
    pub fn take_requests(&self) -> Requests {
        std::mem::take(&mut self.requests.lock())
    }

    /// Sets the server's clock a year ahead for some time. Can be called once.
    pub fn jump_a_year_ahead(&self, duration: Duration) {
        let now_ms = START_MS + self.start.elapsed().as_millis() as i64;
        *self.jump.lock() = now_ms..now_ms + duration.as_millis() as i64;
    }

    /// Adds a year to the timestamps that were taken during the jump. No other eight bytes of a reply look like one.
    fn with_jump(&self, frames: &[u8]) -> Vec<u8> {
        let (mut frames, jump) = (frames.to_vec(), self.jump.lock().clone());
        for offset in (0..frames.len()).take_while(|_| !jump.is_empty()) {
            if let Some(field) = frames[offset..].first_chunk_mut()
                && jump.contains(&i64::from_be_bytes(*field))
            {
                *field = (i64::from_be_bytes(*field) + YEAR_MS).to_be_bytes();
            }
        }
        frames
    }

    pub async fn client(&self) -> Client {
        Client::connect("server:1").connector(self.clone()).await.unwrap()
    }
}

/// The number of sequential round trips that an operation takes.
pub async fn round_trips(operation: impl Future) -> u32 {
    let start = Instant::now();
    operation.await;
    as_round_trips(start.elapsed())
}

pub fn as_round_trips(time: Duration) -> u32 {
    (time.as_millis() / ROUND_TRIP.as_millis()) as u32
}

#[async_trait]
impl Connector for Distant {
    async fn connect(&self, _: &Host, _: Duration) -> io::Result<Box<dyn Transport>> {
        let (client, server) = tokio::io::duplex(usize::MAX);
        self.connections.send(server).map_err(io::Error::other)?;
        Ok(Box::new(client))
    }
}

struct Connection {
    stream: DuplexStream,
    link: ExternalLink,
    received: Vec<u8>,
    has_handshake: bool,
}

async fn serve(mut accepted: UnboundedReceiver<DuplexStream>, server: &Distant) {
    let (latency_us, disk_us) = ((1, 2), (1, 2));
    let params =
        Params { voters: 1, clients: 0, tick_ms: 2000, latency_us, disk_us, ..Params::fault_free(1) };
    let mut sim = Simulation::new(Params { ack_audit_probability: 0.0, ..params }, Tracing::Off);
    let (start, mut connections) = (Instant::now(), Vec::new());
    loop {
        sleep(Duration::from_millis(1)).await;
        sim.run_until(start.elapsed().as_micros() as u64).unwrap();
        while let Ok(stream) = accepted.try_recv() {
            let link = sim.open_external_link(0);
            connections.push(Connection { stream, link, received: Vec::new(), has_handshake: false });
        }
        for connection in &mut connections {
            tokio::task::unconstrained(connection.forward(&mut sim, server)).await;
        }
        for (link, message) in sim.take_external_messages() {
            let stream = &mut connections.iter_mut().find(|other| other.link == link).unwrap().stream;
            let _ = match message {
                FromServer::Frames(bytes) => {
                    tokio::task::unconstrained(stream.write_all(&server.with_jump(&bytes))).await
                }
                FromServer::Closed => stream.shutdown().await,
            };
        }
    }
}

impl Connection {
    /// Passes the client's new frames to the server. They carry the whole delay, and replies none.
    async fn forward(&mut self, sim: &mut Simulation, server: &Distant) {
        loop {
            let mut space = [std::mem::MaybeUninit::uninit(); 4096];
            let mut buffer = ReadBuf::uninit(&mut space);
            let _ = poll_fn(|cx| Poll::Ready(Pin::new(&mut self.stream).poll_read(cx, &mut buffer))).await;
            if buffer.filled().is_empty() {
                break;
            }
            self.received.extend(buffer.filled());
        }
        while let Some((length, rest)) = self.received.split_first_chunk()
            && let Some(frame) = rest.get(..u32::from_be_bytes(*length) as usize)
        {
            let delay = ROUND_TRIP.as_micros() as u64;
            let op = i32::from_be_bytes(frame[4..8].try_into().unwrap());
            if [OpCode::Multi, OpCode::SetData, OpCode::Delete, OpCode::Sync]
                .iter()
                .any(|write| *write as i32 == op)
            {
                let mut requests = server.requests.lock();
                requests.transactions += 1;
                requests.inbox_operations +=
                    frame.windows(9).filter(|text| text == b"/changes/").count() as u32;
            } else if op != OpCode::Ping as i32 {
                server.requests.lock().reads += 1;
            }
            match std::mem::replace(&mut self.has_handshake, true) {
                false => sim.send_connect_request(self.link, frame, delay, i32::MAX).unwrap(),
                true => sim.send_external_request(self.link, frame, delay).unwrap(),
            }
            self.received.drain(..4 + frame.len());
        }
    }
}
