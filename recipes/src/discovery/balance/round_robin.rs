//! Smooth weighted round-robin load balancing.

use std::collections::HashMap;

use parking_lot::Mutex;

use super::{Call, Candidates, LoadBalance};

/// A candidate's credit is forgotten once it has been absent from this many successive lists.
const ABSENCES_MAX: u32 = 100;

/// Gives each candidate turns in proportion to its weight, evenly interleaved (`a b a c a`, not `a a a b c`).
/// Deterministic, with a separate rotation per method.
#[derive(Debug, Default)]
pub struct RoundRobin(Mutex<HashMap<String, Rotation>>);

#[derive(Debug, Default)]
struct Rotation {
    list: u64,
    addresses: Vec<String>,
    /// The accumulated credit of each candidate.
    credits: Vec<i64>,
    /// The credit and the number of absences of recent candidates. A retry or a tag leaves a candidate out only
    /// briefly, and resetting its credit would skew the shares.
    absent: HashMap<String, (i64, u32)>,
}

impl Rotation {
    /// Switches to another list. Remaining and returning candidates keep their credit.
    fn switch_to(&mut self, from: &dyn Candidates) {
        self.absent.extend(self.addresses.drain(..).zip(self.credits.drain(..).map(|credit| (credit, 0))));
        self.addresses = (0..from.len()).map(|at| from.address(at).to_owned()).collect();
        let credit = |address| self.absent.remove(address).map_or(0, |(credit, _)| credit);
        self.credits = self.addresses.iter().map(credit).collect();
        self.absent.retain(|_, (_, absences)| {
            *absences += 1;
            *absences < ABSENCES_MAX
        });
        self.list = from.id();
    }

    fn next(&mut self, from: &dyn Candidates, call: &Call<'_>) -> Option<usize> {
        if self.list != from.id() || self.credits.len() != from.len() {
            self.switch_to(from);
        }
        let weights: Vec<u32> = (0..from.len()).map(|at| from.weight(at, call)).collect();
        let equal = weights.iter().all(|weight| *weight == 0);
        let (mut total, mut best) = (0, None::<(usize, i64)>);
        for (at, (credit, weight)) in self.credits.iter_mut().zip(weights).enumerate() {
            if weight == 0 && !equal {
                continue;
            }
            let weight = if equal { 1 } else { i64::from(weight) };
            *credit += weight;
            total += weight;
            if best.is_none_or(|(_, most)| *credit > most) {
                best = Some((at, *credit));
            }
        }
        let (at, _) = best?;
        self.credits[at] -= total;
        Some(at)
    }
}

impl LoadBalance for RoundRobin {
    fn choose(&self, from: &dyn Candidates, call: &Call<'_>) -> Option<usize> {
        let mut rotations = self.0.lock();
        match rotations.get_mut(call.method) {
            Some(rotation) => rotation.next(from, call),
            None => rotations.entry(call.method.to_owned()).or_default().next(from, call),
        }
    }
}
