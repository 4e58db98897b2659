//! A differential test: a random sequence of one client's requests gives the same replies and watch events whether it
//! is pipelined or sent one request at a time, on every role and beside other writers.
//!
//! Members run in the simulator. It has no standalone mode, so that server is a real one.

use fastrand::Rng;
use zk_proto::{
    Acl, AddWatchMode, CreateMode, CreateRequest, ErrorCode, MultiOp, MultiResult, OpCode, Request, Response,
    Stat, WatcherType, xid,
};
use zk_server::Server;
use zk_test_support::wire::{Reply, Wire, set};
use zk_tests::sim::script::{Connection, create, scripted};
use zk_tests::sim::{Hardware, MS, Params, SECOND, Simulation, Violation};

use crate::scenarios::run_scenario;

const SEQUENCE_LENGTH: usize = 40;

/// A new session on the server under test.
trait Client {
    /// Sends requests without waiting. Other clients write at the same time.
    fn send(&mut self, requests: &[Request<'_>]);
    /// Waits for the next reply or event.
    fn receive(&mut self) -> Reply;
}

/// A request on a few znodes below `root`. Many fail.
fn random_request(rng: &mut Rng, root: &str) -> Request<'static> {
    let path = |rng: &mut Rng| format!("{root}{}", ["/a", "/a", "/a", "/b", "/a/c"][rng.usize(0..5)]).into();
    let data = Some([&b""[..], b"x", b"yz"][rng.usize(0..3)]);
    let version = [-1, -1, -1, 0, 1][rng.usize(0..5)];
    let create = |rng: &mut Rng, op, mode: CreateMode| {
        let acl = Some(vec![Acl::open()]);
        CreateRequest { op, path: path(rng), data, acl, flags: mode as i32, ttl_ms: 0 }
    };
    let (target, watch) = (path(rng), rng.bool());
    match rng.u8(0..32) {
        0..6 => Request::Sync { path: Some(target) },
        6..10 => Request::GetData { path: target, watch },
        10..12 => Request::Exists { path: target, watch },
        12..14 => Request::GetChildren2 { path: root.to_owned().into(), watch },
        14 => Request::MultiRead(vec![MultiOp::GetData { path: target, watch: false }]),
        15 => Request::GetEphemerals { prefix: Some(root.to_owned().into()) },
        16 if watch => Request::AddWatch { path: Some(target), mode: AddWatchMode::PersistentRecursive },
        16 => Request::RemoveWatches { path: target, kind: WatcherType::Any },
        17..20 => Request::Create(create(rng, OpCode::Create2, CreateMode::Persistent)),
        // This upgrades a local session.
        20 => Request::Create(create(rng, OpCode::Create, CreateMode::Ephemeral)),
        21 => Request::Create(create(rng, OpCode::Create, CreateMode::PersistentSequential)),
        // A learner rejects this itself.
        22 => Request::Create(create(rng, OpCode::CreateTtl, CreateMode::PersistentWithTtl)),
        23..26 => Request::SetData { path: target, data, version },
        26..29 => Request::Delete { path: target, version },
        29 => Request::SetAcl { path: target, acl: Some(vec![Acl::open()]), version },
        _ => Request::Multi(vec![
            MultiOp::Create(create(rng, OpCode::Create2, CreateMode::Persistent)),
            MultiOp::SetData { path: target, data, version },
        ]),
    }
}

/// Removes the zxids, times and session IDs, which differ between two runs.
fn normalize(stat: &mut Stat) {
    let ephemeral_owner = i64::from(stat.ephemeral_owner != 0);
    *stat = Stat { czxid: 0, mzxid: 0, pzxid: 0, ctime: 0, mtime: 0, ephemeral_owner, ..*stat };
}

fn describe_reply(reply: &Reply) -> String {
    if reply.err != ErrorCode::OK {
        return reply.err.to_string();
    }
    let mut response = reply.ok();
    match &mut response {
        Response::Stat(stat) | Response::Create2 { stat, .. } | Response::Data { stat, .. } => {
            normalize(stat)
        }
        Response::Children2 { children, stat } => {
            children.sort_unstable();
            normalize(stat);
        }
        Response::Paths(paths) => paths.sort_unstable(),
        Response::Multi(results) => {
            for result in results {
                if let MultiResult::Create2 { stat, .. }
                | MultiResult::SetData { stat }
                | MultiResult::GetData { stat, .. } = result
                {
                    normalize(stat);
                }
            }
        }
        _ => {}
    }
    format!("{response:?}")
}

/// Runs the sequence of `seed` below a new root, `depth` requests at a time. Returns all that the client receives.
fn transcript(client: &mut dyn Client, seed: u64, depth: usize) -> Vec<String> {
    let (mut rng, root) = (Rng::with_seed(seed), format!("/{seed}-{depth}"));
    let mut requests = vec![create(&root)];
    requests.extend((2..SEQUENCE_LENGTH).map(|_| random_request(&mut rng, &root)));
    requests.push(Request::CloseSession);
    let mut lines = Vec::new();
    for batch in requests.chunks(depth) {
        client.send(batch);
        for request in batch {
            let mut reply = client.receive();
            while reply.xid == xid::EVENT {
                lines.push(format!("event {:?}", reply.event()));
                reply = client.receive();
            }
            let reply = Reply { op: Some(request.op()), ..reply };
            lines.push(format!("{} {request:?}: {}", reply.xid, describe_reply(&reply)));
        }
    }
    lines.iter().map(|line| line.replace(&root, "")).collect()
}

/// Compares the transcripts that `run` returns for each pipeline depth.
fn assert_same_at_every_depth(context: &str, mut run: impl FnMut(usize) -> Vec<String>) {
    let expected = run(1);
    for depth in [3, SEQUENCE_LENGTH] {
        let actual = run(depth);
        for (actual, expected) in actual.iter().zip(&expected) {
            assert_eq!(actual, expected, "{context}: {depth} requests at a time differ from one at a time");
        }
        assert_eq!(actual.len(), expected.len(), "{context}");
    }
}

struct RealClient<'a> {
    wire: Wire,
    writer: &'a mut Wire,
}

impl Client for RealClient<'_> {
    fn send(&mut self, requests: &[Request<'_>]) {
        self.writer.send_request(&set("/", b"before"));
        self.wire.pipeline(requests);
        self.writer.send_request(&set("/", b"after"));
        for _ in 0..2 {
            assert_eq!(self.writer.reply().err, ErrorCode::OK);
        }
    }

    fn receive(&mut self) -> Reply {
        self.wire.reply()
    }
}

#[test]
fn pipelining_changes_nothing_on_a_standalone_server() {
    let server = Server::builder().memory().start().unwrap();
    let open = || Wire::open(server.local_addr(), 40_000);
    let mut writer = open();
    for seed in 0..30 {
        assert_same_at_every_depth(&format!("seed {seed}"), |depth| {
            transcript(&mut RealClient { wire: open(), writer: &mut writer }, seed, depth)
        });
    }
}

struct SimulatedClient<'a> {
    sim: &'a mut Simulation,
    connection: Connection,
    writers: &'a mut [Connection],
    rng: &'a mut Rng,
}

impl SimulatedClient<'_> {
    /// Sends a write or sync of another client, and discards its earlier replies.
    fn interfere(&mut self) {
        let writer = &mut self.writers[self.rng.usize(0..self.writers.len())];
        while self.sim.take_frame(writer).unwrap().is_some() {}
        let request = if self.rng.u8(0..4) == 0 { Request::Sync { path: None } } else { set("/", b"other") };
        self.sim.send_request(writer, &request);
    }
}

impl Client for SimulatedClient<'_> {
    fn send(&mut self, requests: &[Request<'_>]) {
        for request in requests {
            self.sim.send_request(&mut self.connection, request);
            if self.rng.u8(0..4) == 0 {
                self.interfere();
                self.sim.wait_ms(self.rng.u64(0..3)).unwrap();
            }
        }
    }

    fn receive(&mut self) -> Reply {
        let deadline = self.sim.now() + 10 * SECOND;
        loop {
            if let Some(frame) = self.sim.take_frame(&self.connection).unwrap() {
                return Reply::decode(&frame);
            }
            assert!(self.sim.now() < deadline, "no reply\n{}", self.sim.describe());
            self.sim.wait_ms(1).unwrap();
        }
    }
}

/// Server 3 leads, and server 4 is an observer. The seeds cover fast and slow disks and links.
fn check_member(server: usize, observer_masters: bool) {
    for seed in 0..16 {
        let local_sessions = seed & 1 != 0;
        let mut hardware = Hardware::even(4, [200, 4 * MS][seed >> 1 & 1], [200, 4 * MS][seed >> 2 & 1]);
        hardware.disks[server - 1].latency_us *= [1, 2][seed >> 3 & 1];
        let seed = seed as u64;
        let params =
            Params { seed, observer_masters, local_sessions, hardware: Some(hardware), ..scripted(3, 1) };
        run_scenario(params, |sim| {
            sim.start_servers(&[2, 3])?;
            sim.start_servers(&[1, 4])?;
            assert_eq!(sim.leader_server(), Some(3));
            let writers = (1..=4).map(|server| sim.connect_to(server));
            let mut writers = writers.collect::<Result<Vec<_>, Violation>>()?;
            let (writers, rng) = (&mut writers[..], &mut Rng::with_seed(seed));
            for sequence in seed * 3..seed * 3 + 3 {
                assert_same_at_every_depth(&format!("sequence {sequence}"), |depth| {
                    let connection = sim.connect_to(server).unwrap();
                    transcript(&mut SimulatedClient { sim, connection, writers, rng }, sequence, depth)
                });
            }
            Ok(())
        });
    }
}

#[test]
fn pipelining_changes_nothing_on_a_leader() {
    check_member(3, false);
}

#[test]
fn pipelining_changes_nothing_on_a_follower() {
    check_member(1, true);
}

#[test]
fn pipelining_changes_nothing_on_an_observer() {
    check_member(4, false);
}

#[test]
fn pipelining_changes_nothing_behind_an_observer_master() {
    check_member(4, true);
}
