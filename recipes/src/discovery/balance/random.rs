//! Weighted random load balancing.

use parking_lot::Mutex;

use super::{Call, Candidates, LoadBalance};

/// Chooses randomly, in proportion to weight.
#[derive(Debug)]
pub struct Random(Mutex<fastrand::Rng>);

impl Random {
    /// Uses a fixed seed, which makes the choices reproducible.
    pub fn seeded(seed: u64) -> Self {
        Random(Mutex::new(fastrand::Rng::with_seed(seed)))
    }

    /// Chooses one of `indices` by weight, or uniformly if all weights are 0.
    pub(super) fn one_of(&self, from: &dyn Candidates, call: &Call<'_>, indices: &[usize]) -> Option<usize> {
        // Read each weight once, because it may change between reads.
        let weights: Vec<u64> = indices.iter().map(|at| u64::from(from.weight(*at, call))).collect();
        let total: u64 = weights.iter().sum();
        let mut random = self.0.lock();
        if total == 0 {
            return random.choice(indices).copied();
        }
        let mut left = random.u64(..total);
        drop(random);
        let found = weights.into_iter().position(|weight| {
            let found = left < weight;
            left = left.saturating_sub(weight);
            found
        });
        found.map(|index| indices[index])
    }
}

impl Default for Random {
    fn default() -> Self {
        Random(Mutex::new(fastrand::Rng::new()))
    }
}

impl LoadBalance for Random {
    fn choose(&self, from: &dyn Candidates, call: &Call<'_>) -> Option<usize> {
        if from.has_equal_weights() {
            return self.0.lock().choice(0..from.len());
        }
        let indices: Vec<usize> = (0..from.len()).collect();
        self.one_of(from, call, &indices)
    }
}
