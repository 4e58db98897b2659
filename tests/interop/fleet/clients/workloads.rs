//! What each kind of simulated client requests.

use std::time::Duration;

use zk_proto::OpCode;
use zk_proto::jute::Writer;

/// The missing rule nodes that every consumer watches.
const RULES: usize = 330;
/// The services that a consumer subscribes to.
const SUBSCRIPTIONS: usize = 3;
/// The ephemeral nodes of a provider.
const EXPORTS: usize = 490;
const CONTENDERS_PER_LOCK: usize = 3;
const BULK_NODES: usize = 1000;
const BULK_BYTES: usize = 965_000;
const BATCHES: usize = 16;
const STATE_BYTES: usize = 500_000;
const STREAM_BYTES: usize = 5000;
const BLOB_BYTES: usize = 100_000;

/// An operation and its body.
pub type Request = (OpCode, Vec<u8>);

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, serde::Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Kind {
    /// Creates the persistent nodes.
    Installer,
    /// A Dubbo consumer.
    Consumer,
    /// A Dubbo provider.
    Provider,
    /// Holds a lock or latch, or waits for one.
    Contender,
    /// Rewrites a large node twice a second.
    Controller,
    /// Reads that node after each change.
    Spectator,
    /// Measures the gaps between writes, and notices when the victim's node is gone.
    Probe,
    /// A holder that is about to crash.
    Victim,
    /// Sends one large multi.
    Importer,
    /// Pipelines 5 MB of reads, and pauses before it takes the replies.
    Reader,
    /// Writes 10 MB.
    Filler,
    /// Pipelines the updates of an importer as several multis.
    Batcher,
    /// Sends a multi of an importer's size that has few, large values.
    Uploader,
    /// Rewrites a node of 5 KB ten times a second.
    Streamer,
}

#[derive(Debug, Clone, Copy)]
pub struct Workload {
    pub kind: Kind,
    pub index: usize,
    pub services: usize,
}

impl Workload {
    pub fn session_timeout(self) -> Duration {
        let is_short = matches!(self.kind, Kind::Provider | Kind::Contender | Kind::Probe | Kind::Victim);
        Duration::from_secs(if is_short { 10 } else { 30 })
    }

    /// The requests of a new session.
    pub fn first_requests(self) -> Vec<Request> {
        let Workload { kind, index, services } = self;
        match kind {
            Kind::Installer => {
                let roots =
                    ["/dubbo", "/consumers", "/locks", "/bulk", "/state", "/blob", "/probe", "/stream"];
                let paths = (roots.map(String::from).into_iter())
                    .chain((0..services).map(service))
                    .chain((0..BULK_NODES).map(bulk_node));
                vec![multi(paths.map(|path| create(&path, false))), set("/blob", BLOB_BYTES)]
            }
            Kind::Consumer => {
                let listings =
                    self.subscriptions().into_iter().map(|path| read(OpCode::GetChildren, &path, true));
                listings.chain([create(&format!("/consumers/{index}"), true)]).collect()
            }
            Kind::Provider => {
                let url =
                    format!("dubbo%3A%2F%2Fprovider-{index}%3A20880%3Fapplication%3Dshop%26side%3Dprovider");
                let path = |n| format!("{}/{url}%26group%3D{n}", service((index * EXPORTS + n) % services));
                vec![multi((0..EXPORTS).map(|n| create(&path(n), true)))]
            }
            Kind::Contender => vec![create(&format!("/locks/{index}"), true)],
            Kind::Victim => vec![create(&victim_node(index), true)],
            Kind::Importer => vec![bulk_update(BULK_BYTES)],
            Kind::Batcher => vec![bulk_update(BULK_BYTES / BATCHES); BATCHES],
            Kind::Uploader => vec![multi((0..10).map(|_| set("/blob", BULK_BYTES / 10)))],
            Kind::Reader => vec![read(OpCode::GetData, "/blob", false); 50],
            Kind::Filler => vec![set("/blob", BLOB_BYTES); 100],
            Kind::Controller | Kind::Spectator | Kind::Probe | Kind::Streamer => Vec::new(),
        }
    }

    /// The interval and content of its recurring write.
    pub fn recurring_write(self) -> Option<(Duration, Request)> {
        match self.kind {
            Kind::Controller => Some((Duration::from_millis(500), set("/state", STATE_BYTES))),
            Kind::Probe => Some((Duration::from_millis(100), set("/probe", 8))),
            Kind::Streamer => Some((Duration::from_millis(100), set("/stream", STREAM_BYTES))),
            _ => None,
        }
    }

    /// The request that sets its watches on a new connection.
    pub fn set_watches(self, last_zxid: i64) -> Option<Request> {
        let rule = |n| format!("/dubbo/config/dubbo/org.example.shop.Service{n}:1.0.0:.condition-router");
        let lists = match self.kind {
            Kind::Consumer => [vec![], (0..RULES).map(rule).collect(), self.subscriptions()],
            Kind::Contender if !self.index.is_multiple_of(CONTENDERS_PER_LOCK) => {
                [vec![format!("/locks/{}", self.index - 1)], vec![], vec![]]
            }
            Kind::Spectator => [vec!["/state".to_owned()], vec![], vec![]],
            _ => return None,
        };
        let mut body = Vec::new();
        body.put_long(last_zxid);
        for paths in lists {
            body.put_len(paths.len());
            paths.iter().for_each(|path| body.put_str(path));
        }
        Some((OpCode::SetWatches, body))
    }

    /// The read that sets a watch again after its event.
    pub fn after_event(self, path: &str) -> Request {
        match self.kind {
            Kind::Consumer => read(OpCode::GetChildren, path, true),
            Kind::Spectator => read(OpCode::GetData, path, true),
            _ => read(OpCode::Exists, path, true),
        }
    }

    fn subscriptions(self) -> Vec<String> {
        (0..SUBSCRIPTIONS).map(|n| service((self.index * SUBSCRIPTIONS + n) % self.services)).collect()
    }
}

fn service(number: usize) -> String {
    format!("/dubbo/org.example.shop.Service{number}")
}

fn bulk_node(number: usize) -> String {
    format!("/bulk/{number:04}")
}

/// A multi of about this size that rewrites small nodes.
fn bulk_update(bytes: usize) -> Request {
    let update = |n| set(&bulk_node(n % BULK_NODES), 8);
    multi((0..bytes / (update(0).1.len() + 9)).map(update))
}

pub fn victim_node(index: usize) -> String {
    format!("/locks/victim-{index}")
}

pub fn read(op: OpCode, path: &str, watch: bool) -> Request {
    let mut body = Vec::new();
    body.put_str(path);
    body.put_bool(watch);
    (op, body)
}

fn create(path: &str, is_ephemeral: bool) -> Request {
    const ALL_PERMISSIONS: i32 = 31;
    let mut body = Vec::new();
    body.put_str(path);
    body.put_buffer(Some(&[]));
    body.put_len(1);
    body.put_int(ALL_PERMISSIONS);
    body.put_str("world");
    body.put_str("anyone");
    body.put_int(is_ephemeral.into());
    (OpCode::Create, body)
}

fn set(path: &str, bytes: usize) -> Request {
    let mut body = Vec::new();
    body.put_str(path);
    body.put_buffer(Some(&vec![b'x'; bytes]));
    body.put_int(-1);
    (OpCode::SetData, body)
}

fn multi(operations: impl Iterator<Item = Request>) -> Request {
    let mut body = Vec::new();
    for (op, operation) in operations.map(|(op, body)| (op as i32, body)).chain([(-1, Vec::new())]) {
        body.put_int(op);
        body.put_bool(op == -1);
        body.put_int(-1);
        body.extend(operation);
    }
    (OpCode::Multi, body)
}
