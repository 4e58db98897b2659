//! Consistent hashing.

use std::collections::BTreeMap;

use md5::{Digest, Md5};
use parking_lot::Mutex;

use super::{Call, Candidates, LoadBalance};

/// Points of each candidate on the ring.
const NODES: u32 = 160;
/// Methods can have different numbers of points.
const MAX_RINGS: usize = 8;

/// Sends calls with the same [key](Call::key) to the same candidate. Adding or removing a candidate moves only its
/// share of the keys. Uses Dubbo's ring and ignores weights. The default follows a Dubbo service's `hash.nodes`.
#[derive(Debug, Default)]
pub struct ConsistentHash {
    nodes: Option<u32>,
    ring: Mutex<Ring>,
}

#[derive(Debug, Default)]
struct Ring {
    list: u64,
    /// Points and the candidates they belong to, by point, for each number of points per candidate.
    points: BTreeMap<u32, Vec<(u32, usize)>>,
}

impl ConsistentHash {
    /// Sets the points per candidate (Dubbo's `hash.nodes`, default 160), clamped to between 4 and 65536 and rounded
    /// down to a multiple of 4. More points spread keys more evenly.
    pub fn new(nodes: u32) -> Self {
        ConsistentHash { nodes: Some(nodes), ring: Mutex::default() }
    }

    fn points(from: &dyn Candidates, nodes: u32) -> Vec<(u32, usize)> {
        let mut points = BTreeMap::new();
        for at in 0..from.len() {
            for part in 0..nodes / 4 {
                let digest =
                    Md5::new().chain_update(from.address(at)).chain_update(part.to_string()).finalize();
                for word in digest.as_chunks::<4>().0 {
                    points.insert(little_endian(word), at);
                }
            }
        }
        points.into_iter().collect()
    }
}

fn little_endian(word: &[u8]) -> u32 {
    word.iter().rev().fold(0, |number, byte| number << 8 | u32::from(*byte))
}

impl LoadBalance for ConsistentHash {
    fn choose(&self, from: &dyn Candidates, call: &Call<'_>) -> Option<usize> {
        let mut ring = self.ring.lock();
        if ring.list != from.id() || ring.points.len() > MAX_RINGS {
            *ring = Ring { list: from.id(), points: BTreeMap::new() };
        }
        let nodes = self.nodes.or(call.hash_nodes).unwrap_or(NODES).clamp(4, 1 << 16);
        let points = ring.points.entry(nodes).or_default();
        if points.is_empty() {
            *points = Self::points(from, nodes);
        }
        let point = little_endian(&Md5::digest(call.key.unwrap_or_default())[..4]);
        let next = points.partition_point(|(at, _)| *at < point);
        points.get(next).or(points.first()).map(|(_, at)| *at).filter(|at| *at < from.len())
    }
}
