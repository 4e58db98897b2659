//! The observer who knows everything, and what must never happen.
//!
//! The chain of committed transactions is what any server has ever shown to clients: a server that serves has
//! applied a prefix of it, and the first one to show a transaction adds it. Everything else is compared with it.

use std::collections::{BTreeMap, HashMap};

use zk_proto::{SessionId, Zxid};
use zk_server::member::Serving;
use zk_server::zab::Epoch;
use zk_server::zab::wire::{QuorumPacket, kind};

use super::ledger::{Entry, Model};
use super::membership::Config;
use super::oracle::Oracle;
use super::{MS, NodeId, SECOND, Us, Violation, World};

/// Checks the safety invariants against the global committed history.
#[derive(Debug)]
pub(super) struct Checker {
    /// Who decides what comes behind a transaction.
    configs: BTreeMap<i64, Config>,
    chain: Vec<Entry>,
    /// Which transaction a request has become.
    requests: HashMap<(i64, i32), Zxid>,
    leaders: BTreeMap<u32, NodeId>,
    /// Digest of the tree at a transaction, and who has shown it first.
    digests: BTreeMap<i64, (u64, NodeId)>,
    /// The highest transaction that a client got an answer for.
    acknowledged: Zxid,
    late: Option<String>,
    /// Snapshots that were begun, until it is known that they hold nothing but what is committed.
    snapshots: Vec<(NodeId, Zxid)>,
    /// When an established leader has heard of a session, and when any server has.
    heard_by_leader: HashMap<i64, Us>,
    heard: HashMap<i64, Us>,
    /// Numbers that sequential nodes got, and when.
    numbers: BTreeMap<i64, Zxid>,
    /// What all operations have to do, if clients are there to ask for them.
    pub oracle: Option<Oracle>,
}

/// A session that is heard of lives longer than this: its timeout, less what clocks and ticks may make of it.
const HEARD_LASTS: Us = 3200 * MS;
/// The same if a follower has heard of it, and everything is in order.
const HEARD_BY_FOLLOWER_LASTS: Us = 2500 * MS;
const CLOSE_SESSION: i32 = -11;

impl Checker {
    pub fn new(config: Config, oracle: Option<Oracle>) -> Self {
        Checker {
            oracle,
            configs: BTreeMap::from([(0, config)]),
            chain: Vec::new(),
            requests: HashMap::new(),
            leaders: BTreeMap::new(),
            digests: BTreeMap::new(),
            acknowledged: Zxid::ZERO,
            late: None,
            snapshots: Vec::new(),
            heard_by_leader: HashMap::new(),
            heard: HashMap::new(),
            numbers: BTreeMap::new(),
        }
    }

    /// Something wrong that was noticed where it could not be told.
    pub fn late(&mut self, reason: String) {
        self.late.get_or_insert(reason);
    }

    pub fn committed(&self) -> usize {
        self.chain.len()
    }

    pub fn epochs(&self) -> usize {
        self.leaders.len()
    }

    /// How many were decided.
    pub fn configs(&self) -> usize {
        self.configs.len() - 1
    }

    /// The newest configuration that was decided, and where.
    pub fn config_in_force(&self) -> (Zxid, Config) {
        self.config_before(Zxid(i64::MAX))
    }

    /// The configuration that a transaction was proposed in.
    fn config_before(&self, zxid: Zxid) -> (Zxid, Config) {
        let newest = self.configs.range(..zxid.0).next_back().expect("there is always the first one");
        (Zxid(*newest.0), *newest.1)
    }

    /// The end of what any client may know to be done.
    pub fn acknowledged(&self) -> Zxid {
        self.acknowledged
    }

    /// Records session activity on a serving server. `leads` is its epoch if it considers itself the leader.
    pub fn heard(&mut self, session: SessionId, now: Us, leads: Option<Epoch>) {
        self.heard.insert(session.0, now);
        // A leader that has already been replaced cannot extend a session.
        if leads.is_some_and(|epoch| self.leaders.range(epoch.0 + 1..).next().is_none()) {
            self.heard_by_leader.insert(session.0, now);
        }
    }

    /// A sequential node was created: numbers grow, and none comes twice.
    pub fn numbered(&mut self, path: &str, zxid: Zxid) -> Result<(), Violation> {
        let wrong = |text: String| Err(Violation(format!("{path} at {zxid}: {text}")));
        let digits = path.get(path.len().saturating_sub(10)..).and_then(|digits| digits.parse::<i64>().ok());
        let Some(number) = digits else { return wrong("no number".into()) };
        if let Some(other) = self.numbers.insert(number, zxid) {
            return wrong(format!("its number was given at {other}"));
        }
        let (before, after) =
            (self.numbers.range(..number).next_back(), self.numbers.range(number + 1..).next());
        if before.is_some_and(|(_, at)| *at > zxid) || after.is_some_and(|(_, at)| *at < zxid) {
            return wrong(format!("between {before:?} and {after:?}"));
        }
        Ok(())
    }

    /// A session must not end while its client is heard.
    fn expired(&self, session: i64, now: Us, calm: bool, haste: f64) -> Result<(), Violation> {
        // As the fastest clock sees it.
        let since = |heard: &HashMap<i64, Us>| {
            heard.get(&session).map(|at| (now.saturating_sub(*at) as f64 * haste) as Us)
        };
        let by_leader = since(&self.heard_by_leader).filter(|since| *since < HEARD_LASTS);
        let by_any = since(&self.heard).filter(|since| calm && *since < HEARD_BY_FOLLOWER_LASTS);
        match by_leader.or(by_any) {
            Some(since) => Err(Violation(format!(
                "session {session:#x} expires {} ms after it was heard of",
                since / MS
            ))),
            None => Ok(()),
        }
    }

    fn position(&self, zxid: Zxid) -> Option<usize> {
        if zxid.counter() == 0 {
            // The beginning of an epoch stands for everything before it.
            return Some(self.chain.partition_point(|entry| entry.zxid < zxid));
        }
        self.chain.binary_search_by_key(&zxid, |entry| entry.zxid).ok().map(|at| at + 1)
    }

    /// Whether a transaction is known to be committed, and with it what came before.
    pub fn is_committed(&self, zxid: Zxid) -> bool {
        self.position(zxid).is_some()
    }

    /// A server is established as a leader.
    pub fn leads(&mut self, epoch: Epoch, node: NodeId) -> Result<(), Violation> {
        match self.leaders.insert(epoch.0, node) {
            None => Ok(()),
            Some(other) => {
                Err(Violation(format!("epoch {epoch} is led by node {} and by node {}", other + 1, node + 1)))
            }
        }
    }

    /// A snapshot is begun. What is applied in this very step was not compared yet: it is looked at behind that.
    pub fn snapshot(&mut self, node: NodeId, zxid: Zxid) {
        self.snapshots.push((node, zxid));
    }

    /// Snapshots hold nothing but what is committed. What nobody has shown yet is judged as soon as the chain is longer:
    /// whoever applies a reconfiguration may have to stop serving in the same step.
    fn snapshots_are_pure(&mut self) -> Result<(), Violation> {
        let end = self.chain.last().map_or(Zxid::ZERO, |entry| entry.zxid);
        for (node, zxid) in std::mem::take(&mut self.snapshots) {
            if zxid > end {
                self.snapshots.push((node, zxid));
            } else if self.position(zxid).is_none() {
                let node = node + 1;
                return Err(Violation(format!(
                    "node {node} writes a snapshot at {zxid}, which is not committed"
                )));
            }
        }
        Ok(())
    }

    /// Whether a request has become a transaction.
    pub fn is_request(&self, session: SessionId, cxid: i32) -> bool {
        self.requests.contains_key(&(session.0, cxid))
    }

    /// A client got the answer to a write. Returns the transaction that it has become.
    pub fn write_done(
        &mut self,
        shown: Zxid,
        session: SessionId,
        cxid: i32,
        floor: Zxid,
    ) -> Result<Zxid, Violation> {
        let Some(&zxid) = self.requests.get(&(session.0, cxid)) else {
            return Err(Violation(format!(
                "request {cxid} of session {session} was answered at {shown}, and is not committed"
            )));
        };
        if zxid > shown {
            return Err(Violation(format!("a write was answered at {shown}, it is committed as {zxid}")));
        }
        if zxid <= floor {
            return Err(Violation(format!(
                "linearizability: a write was done at {zxid}, but {floor} was answered before it was asked for"
            )));
        }
        self.acknowledged = self.acknowledged.max(zxid);
        Ok(zxid)
    }

    /// The chain goes on.
    fn commit(&mut self, entry: Entry, now: Us) -> Result<(), Violation> {
        if let Some(oracle) = &mut self.oracle {
            oracle.commit(&entry.payload, now)?;
        }
        if let Some(config) = entry.config {
            self.configs.insert(entry.zxid.0, config);
        }
        let of_client = entry.session != 0 && entry.cxid > 0;
        if of_client && let Some(first) = self.requests.insert((entry.session, entry.cxid), entry.zxid) {
            return Err(Violation(format!(
                "request {} of session {:#x} is committed twice, as {first} and {}",
                entry.cxid, entry.session, entry.zxid
            )));
        }
        self.chain.push(entry);
        Ok(())
    }
}

impl World {
    /// Looks at a node after each step.
    pub(super) fn check_step(&mut self, node: NodeId) -> Result<(), Violation> {
        if let Some(late) = self.checker.late.take() {
            return Err(Violation(late));
        }
        let leads = self.active_epoch(node);
        if let Some(epoch) = leads {
            self.established(node, epoch)?;
        }
        let Some(process) = &self.nodes[node].process else { return Ok(()) };
        if process.serving != Serving::Yes && leads.is_none() {
            return Ok(());
        }
        let (last, digest, mismatches) = {
            let tree = process.shared.tree.read();
            (tree.last_zxid(), tree.digest(), tree.digest_mismatches())
        };
        if mismatches > 0 {
            return Err(Violation(format!("node {}: the tree is not what it was for the leader", node + 1)));
        }
        if self.verify(node, last)? {
            let (seen, by) = *self.checker.digests.entry(last.0).or_insert((digest, node));
            if seen != digest {
                return Err(Violation(format!(
                    "digest: the trees of nodes {} and {} differ at {last}",
                    node + 1,
                    by + 1
                )));
            }
        }
        self.checker.snapshots_are_pure()
    }

    /// A node is an established leader.
    pub(super) fn established(&mut self, node: NodeId, epoch: Epoch) -> Result<(), Violation> {
        let Some(process) = &mut self.nodes[node].process else { return Ok(()) };
        match process.led.replace(epoch) {
            Some(known) if known == epoch => Ok(()),
            _ => self.checker.leads(epoch, node),
        }
    }

    /// Compares what a node shows with the chain. True if it shows something new.
    fn verify(&mut self, node: NodeId, last: Zxid) -> Result<bool, Violation> {
        let keeps_log =
            self.nodes[node].process.as_ref().is_none_or(|process| process.member.replica().keeps_log());
        if !keeps_log && last > self.nodes[node].model.log.last() {
            // It may be the first one to show that: a leader with a slow disk comes later.
            self.verify_elsewhere(node, last)?;
            return match self.checker.position(last) {
                Some(_) => Ok(true),
                None => Err(Violation(format!("node {} shows {last}, which is not committed", node + 1))),
            };
        }
        let base = self.nodes[node].model.log.base;
        if self.nodes[node].model.verified_chain.is_none() {
            // A snapshot of what a leader has inherited, and what is decided only by this leader's quorum.
            self.verify_elsewhere(node, base)?;
        }
        let calm = self.calm_since.is_some_and(|since| self.now > since + 15 * SECOND);
        let model = &mut self.nodes[node].model;
        let mut at = match model.verified_chain {
            Some(at) => at,
            None => self.checker.position(base).ok_or_else(|| {
                Violation(format!(
                    "node {} serves a tree that began at {base}, which is not committed",
                    node + 1
                ))
            })?,
        };
        let mut new = Vec::new();
        let before = model.verified;
        while let Some(entry) = model.log.entries.get(model.verified)
            && entry.zxid <= last
        {
            match self.checker.chain.get(at) {
                Some(known) if known == entry => {}
                Some(known) => {
                    return Err(Violation(format!(
                        "prefix: node {} shows {entry:?}, the others {known:?}",
                        node + 1
                    )));
                }
                None => {
                    if entry.kind == CLOSE_SESSION && entry.cxid == 0 {
                        self.checker.expired(entry.session, self.now, calm, self.swarm.haste())?;
                    }
                    self.checker.commit(entry.clone(), self.now)?;
                    new.push(entry.clone());
                }
            }
            at += 1;
            model.verified += 1;
        }
        model.verified_chain = Some(at);
        let changed = model.verified != before;
        let shown = model.verified.checked_sub(1).map_or(base, |at| model.log.entries[at].zxid);
        if shown != last {
            return Err(Violation(format!("node {} shows {last}, its log has {shown} there", node + 1)));
        }
        for entry in new {
            let (_, in_force) = self.checker.config_before(entry.zxid);
            for config in [Some(in_force), entry.config].into_iter().flatten() {
                let durable = |voter: NodeId| self.nodes[voter].model.has_durably(&entry);
                if !config.is_quorum(durable) {
                    return Err(Violation(format!(
                        "node {} shows {}, which is on {} disks of {} only",
                        node + 1,
                        entry.zxid,
                        config.count(durable),
                        config.voters()
                    )));
                }
            }
            if self.active_epoch(node) == Some(Epoch(entry.zxid.epoch())) && !in_force.is_voter(node) {
                return Err(Violation(format!(
                    "node {} commits {} in an ensemble where it has no vote",
                    node + 1,
                    entry.zxid
                )));
            }
        }
        Ok(changed)
    }

    /// Compares what a node shows without having it in its log: somebody else must have the transactions themselves.
    fn verify_elsewhere(&mut self, node: NodeId, last: Zxid) -> Result<(), Violation> {
        if self.checker.position(last).is_some() {
            return Ok(());
        }
        let has = |other: &NodeId| *other != node && self.nodes[*other].model.log.position(last) > Some(0);
        let Some(other) = (0..self.nodes.len()).find(has) else { return Ok(()) };
        let Model { verified, verified_chain, .. } = self.nodes[other].model;
        self.verify(other, last)?;
        // It has shown nothing itself, and may still lose what it has not synced.
        let model = &mut self.nodes[other].model;
        (model.verified, model.verified_chain) = (verified, verified_chain);
        Ok(())
    }

    /// The epoch of which a node is an established leader.
    pub(super) fn active_epoch(&self, node: NodeId) -> Option<Epoch> {
        self.nodes[node].process.as_ref()?.member.leads()
    }

    /// Looks at what a learner tells its leader.
    pub(super) fn check_sent(&mut self, node: NodeId, packet: &QuorumPacket) -> Result<(), Violation> {
        let model = &self.nodes[node].model;
        let zxid = Zxid(packet.zxid);
        let said = |what: &str| Violation(format!("durable ack: node {} sends {what}", node + 1));
        match packet.kind {
            kind::ACK if zxid.counter() == 0 && [model.accepted.0, model.current.0] != [zxid.epoch(); 2] => {
                let (accepted, current) = (model.accepted, model.current);
                return Err(said(&format!(
                    "the ACK of NEWLEADER {zxid}, its accepted epoch is {accepted}, its current one {current}"
                )));
            }
            kind::ACK if zxid.counter() == 0 => {}
            kind::ACK => {
                let durable = model.log.durable;
                if durable < zxid {
                    return Err(said(&format!("ACK {zxid}, durable is {durable}")));
                }
                if self.rng.f64() < self.swarm.look_at_disk && !self.nodes[node].is_rotten() {
                    self.look_at_disk(node, zxid)?;
                }
            }
            kind::ACK_EPOCH => {
                let (durable, last) = (model.log.durable, zxid);
                if last > durable {
                    return Err(said(&format!("ACKEPOCH with {last}, durable is {durable}")));
                }
            }
            _ => {}
        }
        Ok(())
    }

    /// What would a power loss at this moment leave?
    fn look_at_disk(&mut self, node: NodeId, acknowledged: Zxid) -> Result<(), Violation> {
        let disk = self.nodes[node].disk.after_kill().restart(&mut self.rng);
        let last = super::disk::recovered_end(disk, self.swarm.history)
            .map_err(|e| Violation(format!("node {} could not start now: {e}", node + 1)))?;
        if last < acknowledged {
            return Err(Violation(format!(
                "durable ack: node {} acknowledges {acknowledged}, a power loss would leave {last}",
                node + 1
            )));
        }
        Ok(())
    }

    /// Whether all nodes run and are the same, and everything is in order.
    pub(super) fn all_equal(&mut self) -> Result<(), String> {
        let mut first: Option<(Zxid, u64, Vec<SessionId>, Vec<u8>)> = None;
        for (id, node) in self.nodes.iter().enumerate() {
            let Some(process) = &node.process else { return Err(format!("node {} does not run", id + 1)) };
            let may_rest = !self.swarm.leader_serves && process.member.leads().is_some();
            if process.serving != Serving::Yes && !may_rest {
                return Err(format!("node {} does not serve", id + 1));
            }
            let tree = process.shared.tree.read();
            if let Some((owner, _)) = tree.all_ephemerals().find(|(owner, _)| !tree.has_session(*owner)) {
                return Err(format!("node {} keeps an ephemeral of the closed session {owner:#x}", id + 1));
            }
            let shown = tree.config().map_or(&[][..], |(text, _)| text).to_vec();
            let state = (tree.last_zxid(), tree.digest(), Self::sessions_of(process), shown);
            drop(tree);
            if state.3 != process.member.status().membership.as_bytes() {
                return Err(format!("node {} shows a configuration that is not in force for it", id + 1));
            }
            match &first {
                None => first = Some(state),
                Some(first) if *first == state => {}
                Some(first) => {
                    return Err(format!("node {} is at {:?}, node 1 at {:?}", id + 1, state.0, first.0));
                }
            }
        }
        let end = first.map_or(Zxid::ZERO, |(zxid, ..)| zxid);
        if end < self.checker.acknowledged {
            return Err(format!("{} was answered, all are at {end}", self.checker.acknowledged));
        }
        Ok(())
    }

    /// Whether all nodes belong to the ensemble.
    pub(super) fn all_belong(&self) -> Result<(), String> {
        let (_, config) = self.checker.config_in_force();
        match (0..self.nodes.len()).find(|&node| !config.contains(node)) {
            Some(node) => Err(format!("node {} does not belong to the ensemble", node + 1)),
            None => Ok(()),
        }
    }

    /// Whether nodes are gone that should have gone by themselves.
    pub(super) fn all_swept(&self) -> Result<(), String> {
        let (Some(oracle), Some(leader)) = (&self.checker.oracle, self.leader()) else { return Ok(()) };
        let clock = self.nodes[leader].clock(self.now);
        oracle.overdue(self.now, clock.wall_ms, self.swarm.container_check_ms)
    }

    /// When a client may call a write done: everything answered so far is older.
    pub(super) fn floor(&self) -> Zxid {
        self.checker.acknowledged()
    }
}
