//! A fault that no holder may lose its hold to: one member freezes, and its connections stay open.

use fastrand::Rng;

use super::env::Env;
use crate::sim::Micros;

/// The member that is frozen, if any.
#[derive(Debug, Default)]
pub(super) struct Freeze {
    /// Its ID, and when it continues.
    current: Option<(usize, Micros)>,
    /// No other member freezes before the ensemble and its clients have recovered.
    not_before: Micros,
}

impl Freeze {
    /// When the member continues.
    pub fn next_due(&self) -> Option<Micros> {
        self.current.map(|(_, until)| until)
    }

    /// Freezes a random member, if all of them serve.
    pub fn begin(&mut self, env: &Env, now: Micros, rng: &mut Rng) {
        let (servers, mut sim) = (1..=env.plan.servers.servers(), env.sim.borrow_mut());
        if now < self.not_before || !servers.clone().all(|server| sim.is_serving(server)) {
            return;
        }
        let timeout = env.plan.session_timeout_ms * 1000;
        let (server, until) = (rng.usize(servers), now + rng.u64(timeout / 20..2 * timeout));
        env.trace(|| format!("server {server} freezes for {} ms", (until - now) / 1000));
        sim.set_paused(server, true);
        (self.current, self.not_before) = (Some((server, until)), until + timeout / 2);
    }

    /// Lets the member continue if that is due by `now`.
    pub fn poll(&mut self, env: &Env, now: Micros) {
        if let Some((server, _)) = self.current.take_if(|(_, until)| *until <= now) {
            env.trace(|| format!("server {server} continues"));
            env.sim.borrow_mut().set_paused(server, false);
        }
    }
}
