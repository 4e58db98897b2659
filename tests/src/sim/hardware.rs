//! The speed of each simulated disk and link, for runs in which they differ.

use fastrand::Rng;

use super::{MS, Micros, NodeId, SECOND};

/// The speed of a disk, or of one direction of a link.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Speed {
    /// The longest time that one sync or one message takes, apart from its size. The shortest is a fifth less.
    pub latency_us: Micros,
    /// The bandwidth.
    pub bytes_per_second: u64,
}

impl Speed {
    fn with_latency(latency_us: Micros) -> Speed {
        Speed { latency_us, bytes_per_second: 100 << 20 }
    }

    pub(super) fn draw_latency(self, rng: &mut Rng) -> Micros {
        rng.u64(self.latency_us * 4 / 5..=self.latency_us)
    }

    pub(super) fn transfer_time(self, bytes: usize) -> Micros {
        bytes as u64 * SECOND / self.bytes_per_second
    }
}

/// The disks and links of an ensemble. Indexes are server IDs minus one.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Hardware {
    /// Each server's disk.
    pub disks: Vec<Speed>,
    /// Each link, by sender and receiver. Its connections share its bandwidth.
    pub links: Vec<Vec<Speed>>,
}

impl Hardware {
    /// Identical disks and links with ample bandwidth.
    pub fn even(servers: usize, sync_us: Micros, round_trip_us: Micros) -> Hardware {
        Hardware {
            disks: vec![Speed::with_latency(sync_us); servers],
            links: vec![vec![Speed::with_latency(round_trip_us / 2); servers]; servers],
        }
    }

    /// Local or cloud volumes and near or far machines, of which some are much slower than the rest.
    pub(super) fn random(servers: usize, rng: &mut Rng) -> Hardware {
        let sync_us = [500, 2 * MS, 5 * MS, 25 * MS][rng.usize(0..4)];
        let round_trip_us = [200, 200, 2 * MS, 20 * MS][rng.usize(0..4)];
        let mut hardware = Hardware::even(servers, sync_us, round_trip_us);
        for node in 0..servers {
            let disk = &mut hardware.disks[node];
            disk.latency_us = match rng.u8(0..4) {
                0 => rng.u64(50..=150) * MS,
                _ => rng.u64(sync_us..=sync_us * 3 / 2),
            };
            disk.bytes_per_second = [1 << 20, 100 << 20][rng.usize(0..2)];
            let distance_us = if rng.u8(0..6) == 0 { rng.u64(5..=30) * MS } else { 0 };
            for other in 0..servers {
                hardware.links[node][other].latency_us += distance_us;
                hardware.links[other][node].latency_us += distance_us + rng.u64(0..=round_trip_us / 4);
                if rng.u8(0..8) == 0 {
                    hardware.links[node][other].bytes_per_second = 256 << 10;
                }
            }
        }
        hardware
    }

    /// Places the servers along a line, with round trips of up to 160 ms between them.
    pub(super) fn spread_out(mut self, rng: &mut Rng) -> Hardware {
        let places: Vec<Micros> = self.disks.iter().map(|_| rng.u64(0..=80 * MS)).collect();
        for (links, from) in self.links.iter_mut().zip(&places) {
            links.iter_mut().zip(&places).for_each(|(link, to)| link.latency_us += from.abs_diff(*to));
        }
        self
    }

    /// The longest time that a node takes to write and sync a typical batch.
    pub(super) fn sync_time(&self, node: NodeId) -> Micros {
        self.disks[node].latency_us + self.disks[node].transfer_time(BATCH_BYTES)
    }

    /// The longest time that a typical batch takes from one node to another and back.
    pub(super) fn round_trip(&self, from: NodeId, to: NodeId) -> Micros {
        let time = |link: Speed| link.latency_us + link.transfer_time(BATCH_BYTES);
        if from == to { 0 } else { time(self.links[from][to]) + time(self.links[to][from]) }
    }

    pub(super) fn slowest_sync_time(&self) -> Micros {
        (0..self.disks.len()).map(|node| self.sync_time(node)).max().unwrap_or(0)
    }

    pub(super) fn slowest_round_trip(&self) -> Micros {
        let nodes = 0..self.links.len();
        let pairs = nodes.clone().flat_map(|from| nodes.clone().map(move |to| (from, to)));
        pairs.map(|(from, to)| self.round_trip(from, to)).max().unwrap_or(0)
    }
}

/// The size of a batch of the workload's transactions.
const BATCH_BYTES: usize = 1024;
