//! What goes wrong, and its end.

use zk_server::member::PeerPort;

use super::node::Crash;
use super::{Event, MS, NodeId, SECOND, Us, Violation, World};

/// So many times slower is a disk that takes nothing, until whoever waits for it has given up.
const STOPPED: u64 = 10_000;

/// A fault that ends.
#[derive(Debug)]
pub(super) enum Ending {
    Partition(Vec<(NodeId, NodeId, PeerPort)>),
    SlowDisk(NodeId),
    FullDisk(NodeId),
    SlowNetwork,
    Mute(NodeId),
}

#[derive(Debug, Clone, Copy)]
enum Kind {
    Kill,
    Power,
    CrashInOperation,
    KillLeader,
    PowerAll,
    DiskError,
    DiskFull,
    BitRot,
    SlowDisk,
    StopDisk,
    Partition,
    DropConnection,
    Pause,
    ClockJump,
    DropClient,
    SlowNetwork,
    MuteLeader,
    Reconfig,
    Accident,
}

impl World {
    fn draw_kind(&mut self) -> Option<Kind> {
        let f = &self.swarm.faults;
        let rates = [
            (f.kill, Kind::Kill),
            (f.power, Kind::Power),
            (f.crash_in_operation, Kind::CrashInOperation),
            (f.kill_leader, Kind::KillLeader),
            (f.power_all, Kind::PowerAll),
            (f.disk_error, Kind::DiskError),
            (f.disk_full, Kind::DiskFull),
            (f.bit_rot, Kind::BitRot),
            (f.slow_disk, Kind::SlowDisk),
            (f.stop_disk, Kind::StopDisk),
            (f.partition, Kind::Partition),
            (f.drop_connection, Kind::DropConnection),
            (f.pause, Kind::Pause),
            (f.clock_jump, Kind::ClockJump),
            (f.drop_client, Kind::DropClient),
            (f.slow_network, Kind::SlowNetwork),
            (f.mute_leader, Kind::MuteLeader),
            (f.reconfig, Kind::Reconfig),
            (f.accident, Kind::Accident),
        ];
        let mut at = self.rng.f64() * f.total();
        for (rate, kind) in rates {
            if at < rate {
                return Some(kind);
            }
            at -= rate;
        }
        None
    }

    pub(super) fn fault(&mut self) -> Result<(), Violation> {
        if self.healing {
            return Ok(());
        }
        let per_minute = self.swarm.faults.total();
        let mean = (60.0 * SECOND as f64 / per_minute) as Us;
        let next = self.rng.u64(0..=2 * mean);
        self.plan(next, Event::Fault);
        let Some(kind) = self.draw_kind() else { return Ok(()) };
        self.counts.faults += 1;
        super::trace::set_node(0);
        let node = self.rng.usize(0..self.nodes.len());
        match kind {
            Kind::Kill => self.crash_and_restart_soon(node, Crash::Kill),
            Kind::Power => self.crash_and_restart_soon(node, Crash::Power),
            Kind::CrashInOperation => {
                let crash = if self.rng.bool() { Crash::Kill } else { Crash::Power };
                self.nodes[node].crash_in_operation = Some(crash);
            }
            Kind::KillLeader => {
                if let Some(leader) = self.leader() {
                    let crash = if self.rng.bool() { Crash::Kill } else { Crash::Power };
                    self.crash_and_restart_soon(leader, crash);
                }
            }
            Kind::PowerAll => {
                for node in 0..self.nodes.len() {
                    self.crash_and_restart_soon(node, Crash::Power);
                }
            }
            Kind::DiskError => self.nodes[node].disk_error = true,
            Kind::DiskFull => {
                self.trace.tell(|| format!("the disk of node {} is full", node + 1));
                self.nodes[node].disk_full = true;
                self.end_soon(Ending::FullDisk(node));
            }
            Kind::BitRot => self.rot(node),
            Kind::Accident => self.random_accident(node),
            Kind::SlowDisk => {
                self.trace.tell(|| format!("the disk of node {} is slow", node + 1));
                self.nodes[node].disk_factor = self.rng.u64(10..200);
                self.end_soon(Ending::SlowDisk(node));
            }
            Kind::StopDisk => {
                if let Some(leader) = self.leader() {
                    self.trace.tell(|| format!("the disk of node {} takes nothing", leader + 1));
                    self.nodes[leader].disk_factor = STOPPED;
                    self.end_soon(Ending::SlowDisk(leader));
                }
            }
            Kind::Partition => self.partition(),
            Kind::DropConnection => {
                let open = self.net.open();
                if !open.is_empty() {
                    let conn = open[self.rng.usize(0..open.len())];
                    return self.break_connection(conn);
                }
            }
            Kind::Pause => self.pause(node),
            Kind::ClockJump => {
                let ms = self.rng.i64(-100_000_000..100_000_000);
                self.trace.tell(|| format!("the wall clock of node {} jumps by {ms} ms", node + 1));
                self.nodes[node].wall_offset_ms += ms;
            }
            Kind::DropClient => {
                let client = self.rng.usize(0..self.clients.len());
                self.client_hangs_up(client);
            }
            Kind::SlowNetwork => {
                self.net.slow_factor = self.rng.u64(2..50);
                self.trace.tell(|| format!("the network is {} times slower", self.net.slow_factor));
                self.end_soon(Ending::SlowNetwork);
            }
            Kind::MuteLeader => self.mute_leader(),
            Kind::Reconfig => self.change_membership(),
        }
        Ok(())
    }

    fn end_soon(&mut self, ending: Ending) {
        let after = self.rng.u64(100..10_000) * MS;
        self.plan(after, Event::FaultEnds(ending));
    }

    fn pause(&mut self, node: NodeId) {
        let place = &mut self.nodes[node];
        if place.process.is_some() && place.paused.is_none() {
            place.paused = Some(Vec::new());
            self.trace.tell(|| format!("node {} stands still", node + 1));
            let after = self.rng.u64(100..8000) * MS;
            self.plan(after, Event::Resume { node });
        }
    }

    /// The leader can be connected to, and nothing that it says there arrives. So it loses its followers; and as
    /// they hear it well enough to elect it, it begins one epoch after the other, in vain.
    fn mute_leader(&mut self) {
        if self.net.mute.is_none()
            && let Some(leader) = self.leader()
        {
            self.trace.tell(|| format!("who connects to node {} hears nothing", leader + 1));
            self.net.mute = Some(leader);
            let after = self.rng.u64(1..20) * SECOND;
            self.plan(after, Event::FaultEnds(Ending::Mute(leader)));
        }
    }

    /// Who is an established leader, if only one is.
    pub(super) fn leader(&self) -> Option<NodeId> {
        (0..self.nodes.len()).rfind(|&node| self.active_epoch(node).is_some())
    }

    fn partition(&mut self) {
        let nodes = self.nodes.len();
        let mut cut = Vec::new();
        let ports: &[PeerPort] = match self.rng.u8(0..4) {
            0 => &[PeerPort::Election],
            1 => &[PeerPort::Quorum],
            _ => &[PeerPort::Election, PeerPort::Quorum],
        };
        let both = self.rng.u8(0..3) > 0;
        // One node alone, two halves, or single directions.
        let form = self.rng.u8(0..3);
        let alone = self.rng.usize(0..nodes);
        let half: Vec<bool> = (0..nodes).map(|_| self.rng.bool()).collect();
        for from in 0..nodes {
            for to in 0..nodes {
                let apart = match form {
                    0 => from == alone || both && to == alone,
                    1 => half[from] && !half[to] || both && half[to] && !half[from],
                    _ => self.rng.u8(0..4) == 0,
                };
                if from != to && apart {
                    cut.extend(ports.iter().map(|&port| (from, to, port)));
                }
            }
        }
        self.trace.tell(|| {
            let pairs: Vec<String> =
                cut.iter().map(|(a, b, port)| format!("{}-{} {port:?}", a + 1, b + 1)).collect();
            format!("cut: {}", pairs.join(", "))
        });
        for &(from, to, port) in &cut {
            self.block(from, to, port, true);
        }
        self.end_soon(Ending::Partition(cut));
    }

    pub(super) fn fault_ends(&mut self, ending: Ending) {
        super::trace::set_node(0);
        self.trace.tell(|| format!("ends: {ending:?}"));
        match ending {
            Ending::Partition(cut) => {
                for (from, to, port) in cut {
                    self.block(from, to, port, false);
                }
            }
            Ending::SlowDisk(node) => self.nodes[node].disk_factor = 1,
            Ending::FullDisk(node) => {
                self.nodes[node].disk_full = false;
                self.nodes[node].disk.free_space();
            }
            Ending::SlowNetwork => self.net.slow_factor = 1,
            Ending::Mute(node) => {
                self.net.mute = None;
                self.crash_and_restart_soon(node, Crash::Kill);
            }
        }
    }

    /// Nothing goes wrong from now on, and everything that does ends.
    pub(super) fn heal(&mut self) {
        super::trace::set_node(0);
        self.trace.tell(|| "everything is well from here on".into());
        self.healing = true;
        self.calm_since = Some(self.now);
        let ending: Vec<Ending> = {
            let mut kept = Vec::new();
            let mut endings = Vec::new();
            for due in std::mem::take(&mut self.queue).into_vec() {
                match due.0.2 {
                    Event::FaultEnds(ending) => endings.push((due.0.1, ending)),
                    event => kept.push(std::cmp::Reverse(super::Due(due.0.0, due.0.1, event))),
                }
            }
            self.queue = kept.into();
            endings.sort_by_key(|(planned, _)| *planned);
            endings.into_iter().map(|(_, ending)| ending).collect()
        };
        for ending in ending {
            self.fault_ends(ending);
        }
        for node in 0..self.nodes.len() {
            self.nodes[node].crash_in_operation = None;
            self.nodes[node].disk_error = false;
            self.resume(node);
            if self.nodes[node].process.is_none() {
                self.plan(0, Event::Start { node });
            }
        }
        if self.swarm.reconfig_enabled {
            self.plan(SECOND, Event::Restore);
        }
    }
}
