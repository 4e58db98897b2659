//! Tests of the leader state machine against scripted learners.

mod broadcast;
mod discovery;
mod liveness;
mod observer_master;
mod random;
mod reconfig;
mod replay;
mod room;
mod sync;

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};

use super::*;
use crate::engine::zab::wire::LearnerInfo;
use crate::model::format::RecordHeader;

/// Returns the connection ID for a learner: its server ID. Tests with several connections per learner pick their own.
fn conn(sid: i64) -> PeerConn {
    PeerConn(sid as u64)
}

fn z(epoch: u32, counter: u32) -> Zxid {
    Zxid::new(epoch, counter)
}

fn txn(zxid: Zxid) -> Proposal {
    let mut payload = Vec::new();
    RecordHeader { client_id: 1, cxid: 2, zxid, time_ms: 3, kind: -1 }.encode(&mut payload);
    payload.extend_from_slice(&[0, 0, 0, 0]);
    Proposal { zxid, payload: Bytes::from(payload) }
}

/// Builds an ensemble with voters 1 to `voters` and observers 8 and 9.
fn ensemble(voters: i64, version: i64) -> Arc<Ensemble> {
    let mut text = String::new();
    for sid in (1..=voters).chain([8, 9]) {
        let role = if sid > 7 { "observer" } else { "participant" };
        text += &format!("server.{sid}=h{sid}:2888:3888:{role}\n");
    }
    Arc::new(Ensemble::parse(&format!("{text}version={version:x}")).unwrap())
}

/// Test fixture: a leader with a simulated disk and log. Disk writes complete immediately unless `slow_disk` is set.
struct Rig {
    leader: Leader,
    history: History,
    now: u64,
    /// If set, the test must complete `WriteAccepted` and `CommitSync` itself.
    slow_disk: bool,
    /// The zxid at which `PinSnapshot` requests complete.
    applied: Zxid,
    out: Vec<Output>,
    sent: BTreeMap<PeerConn, BytesMut>,
}

impl Rig {
    /// Creates server 3 of 3 voters with the given log. The last 3 transactions stay in the in-memory history window.
    fn new(current: u32, log: &[Zxid]) -> Rig {
        Rig::with(current, log, ensemble(3, 0), LeaderOptions::default())
    }

    fn with(current: u32, log: &[Zxid], committed: Arc<Ensemble>, options: LeaderOptions) -> Rig {
        let mut history = History::new(Zxid::ZERO, 3);
        log.iter().for_each(|zxid| history.push(txn(*zxid)));
        history.finish(history.last());
        let epochs = Epochs { accepted: Epoch(current), current: Epoch(current) };
        Rig::elected(ServerId(3), epochs, history, committed, None, options)
    }

    fn elected(
        me: ServerId,
        epochs: Epochs,
        history: History,
        committed: Arc<Ensemble>,
        last_seen: Option<Arc<Ensemble>>,
        options: LeaderOptions,
    ) -> Rig {
        let mut out = Vec::new();
        let last = history.last();
        let elected = Elected { me, epochs, promised: Epoch::default(), last, committed, last_seen };
        let leader = Leader::new(elected, options, 1000, &mut out);
        let sent = BTreeMap::new();
        let mut rig = Rig { leader, history, now: 1000, slow_disk: false, applied: last, out, sent };
        rig.settle(0);
        rig
    }

    /// Creates a leader that is active in the epoch after `current`, with server 1 as its follower.
    fn active(current: u32, log: &[Zxid]) -> Rig {
        let mut rig = Rig::new(current, log);
        rig.follower_synced(1);
        assert!(rig.leader.is_active());
        rig.clear();
        rig
    }

    /// Completes pending disk and snapshot operations, flushes the leader, and moves sent bytes from `out` to `sent`.
    fn settle(&mut self, from: usize) {
        let mut at = from;
        loop {
            let mut more = Vec::new();
            for output in &self.out[at..] {
                match output {
                    Output::WriteAccepted(epoch) if !self.slow_disk => {
                        self.leader.accepted_written(self.now, *epoch, &self.history, &mut more);
                    }
                    Output::CommitSync(epoch) if !self.slow_disk => {
                        self.leader.history_durable(self.now, *epoch, &mut more);
                    }
                    Output::PinSnapshot { conn } => {
                        let (zxid, history) = (self.applied, &self.history);
                        self.leader.snapshot_pinned(self.now, *conn, zxid, history, &mut more);
                    }
                    _ => {}
                }
            }
            at = self.out.len();
            if more.is_empty() {
                self.leader.flush(self.now, &self.history, &mut more);
                if more.is_empty() {
                    break;
                }
            }
            self.out.extend(more);
        }
        let sent = &mut self.sent;
        self.out.retain(|output| {
            let Output::Send { conn, bytes } = output else { return true };
            sent.entry(*conn).or_default().extend_from_slice(bytes);
            false
        });
    }

    fn step(&mut self, input: impl FnOnce(&mut Leader, u64, &History, &mut Vec<Output>)) {
        let from = self.out.len();
        input(&mut self.leader, self.now, &self.history, &mut self.out);
        self.settle(from);
    }

    fn deliver_on(&mut self, conn: PeerConn, packet: &ToLeader) {
        let mut bytes = Vec::new();
        packet.encode(&mut bytes);
        let packet = QuorumPacket::decode(&mut BytesMut::from(&bytes[..]), 1 << 20).unwrap().unwrap();
        self.step(|leader, now, history, out| leader.packet(now, conn, packet, history, out));
    }

    fn deliver(&mut self, sid: i64, packet: ToLeader) {
        self.deliver_on(conn(sid), &packet);
    }

    fn ack(&mut self, sid: i64, zxid: Zxid) {
        self.deliver(sid, ToLeader::Ack(zxid));
    }

    /// Opens the connection `conn`, closing it first if it is already open.
    fn connect(&mut self, conn: PeerConn) {
        if self.leader.links.contains_key(&conn) {
            self.step(|leader, _, _, out| leader.closed(conn, out));
        }
        self.step(|leader, now, _, out| leader.accepted(now, conn, out));
    }

    fn info(&mut self, sid: i64, accepted: u32) {
        self.connect(conn(sid));
        let info = LearnerInfo::new(Epoch(accepted), ServerId(sid), 0);
        self.deliver(sid, if sid > 7 { ToLeader::ObserverInfo(info) } else { ToLeader::FollowerInfo(info) });
    }

    fn ack_epoch(&mut self, sid: i64, last: Zxid, current: Option<u32>) {
        self.deliver(sid, ToLeader::AckEpoch { last, current: current.map(Epoch) });
    }

    /// Runs the handshake up to the start of synchronization.
    fn join(&mut self, sid: i64, last: Zxid, current: Option<u32>) {
        self.info(sid, last.epoch());
        self.ack_epoch(sid, last, current);
    }

    /// Connects and synchronizes a learner that already has the leader's history.
    fn follower_synced(&mut self, sid: i64) {
        let (epoch, last) = self.leader.summary;
        self.join(sid, last, Some(epoch.0));
        let start = self.leader.epoch.start();
        self.ack(sid, start);
        self.ack(sid, start);
    }

    fn append(&mut self, count: u32) -> Vec<Proposal> {
        let mut last = self.history.last().max(self.leader.epoch.start());
        let mut batch = Vec::new();
        for _ in 0..count {
            last = last.next().unwrap();
            batch.push(txn(last));
            self.history.push(txn(last));
        }
        batch
    }

    /// Proposes `count` transactions and returns the last zxid.
    fn propose(&mut self, count: u32) -> Zxid {
        let batch = self.append(count);
        self.step(|leader, now, _, out| leader.propose(now, &batch, out));
        batch.last().unwrap().zxid
    }

    fn durable(&mut self, zxid: Zxid) {
        self.step(|leader, _, _, _| leader.durable(zxid));
    }

    fn tick(&mut self, ms: u64) {
        self.now += ms;
        self.step(|leader, now, _, out| leader.tick(now, out));
    }

    /// Proposes `count` transactions and commits them with acknowledgements from `voters`.
    fn commit(&mut self, count: u32, voters: &[i64]) -> Zxid {
        let last = self.propose(count);
        self.durable(last);
        voters.iter().for_each(|sid| self.ack(*sid, last));
        assert_eq!(self.leader.committed, last);
        self.applied = last;
        self.history.finish(last);
        last
    }

    /// Returns the packets sent on a connection since the last call, including PINGs.
    fn take_packets_on(&mut self, conn: PeerConn) -> Vec<ToLearner> {
        let mut bytes = self.sent.remove(&conn).unwrap_or_default();
        let mut packets = Vec::new();
        while let Some(packet) = QuorumPacket::decode(&mut bytes, 1 << 20).unwrap() {
            packets.push(ToLearner::try_from(packet).unwrap());
        }
        assert!(bytes.is_empty());
        packets
    }

    fn take_packets(&mut self, sid: i64) -> Vec<ToLearner> {
        let mut packets = self.take_packets_on(conn(sid));
        packets.retain(|packet| !matches!(packet, ToLearner::Ping(_)));
        packets
    }

    /// Formats [`Rig::take_packets`] compactly: `P1:5` is the PROPOSAL of 0x100000005, `C` a COMMIT, `I` an INFORM.
    fn take_trace(&mut self, sid: i64) -> String {
        let packets = self.take_packets(sid);
        let words: Vec<String> = packets.iter().map(short).collect();
        words.join(" ")
    }

    fn pings(&mut self, sid: i64) -> usize {
        self.take_packets_on(conn(sid)).iter().filter(|packet| matches!(packet, ToLearner::Ping(_))).count()
    }

    fn clear(&mut self) {
        self.sent.clear();
        self.out.clear();
    }

    /// Returns the outputs since the last call, except for sent bytes.
    fn outputs(&mut self) -> Vec<Output> {
        std::mem::take(&mut self.out)
    }

    fn closed(&mut self) -> Vec<(PeerConn, CloseReason)> {
        let closed = self.outputs().into_iter().filter_map(|output| match output {
            Output::Close { conn, reason, .. } => Some((conn, reason)),
            _ => None,
        });
        closed.collect()
    }

    fn commits(&mut self) -> Vec<Zxid> {
        let commits = self.outputs().into_iter().filter_map(|output| match output {
            Output::Commit(zxid) => Some(zxid),
            _ => None,
        });
        commits.collect()
    }

    fn ended(&mut self) -> Option<StepDownReason> {
        self.outputs().into_iter().find_map(|output| match output {
            Output::StepDown(reason) => Some(reason),
            _ => None,
        })
    }
}

fn short(packet: &ToLearner) -> String {
    let at = |zxid: &Zxid| format!("{:x}:{:x}", zxid.epoch(), zxid.counter());
    match packet {
        ToLearner::LeaderInfo { epoch } => format!("LEADERINFO{epoch}"),
        ToLearner::Diff(zxid) => format!("DIFF{}", at(zxid)),
        ToLearner::Trunc(zxid) => format!("TRUNC{}", at(zxid)),
        ToLearner::Snap(zxid) => format!("SNAP{}", at(zxid)),
        ToLearner::NewLeader { zxid, .. } => format!("NEWLEADER{:x}", zxid.epoch()),
        ToLearner::UpToDate => "UPTODATE".into(),
        ToLearner::Proposal(txn) => format!("P{}", at(&txn.zxid)),
        ToLearner::Commit(zxid) => format!("C{}", at(zxid)),
        ToLearner::Inform(txn) => format!("I{}", at(&txn.zxid)),
        ToLearner::CommitAndActivate { zxid, leader } => format!("CA{}={leader}", at(zxid)),
        ToLearner::InformAndActivate { proposal, leader } => format!("IA{}={leader}", at(&proposal.zxid)),
        ToLearner::Sync => "SYNC".into(),
        other => format!("{other:?}"),
    }
}
