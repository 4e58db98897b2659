//! The parameters of one run of the recipe explorer: cluster size, phase lengths, latency and fault rates.
//!
//! Each seed enables a different subset of the faults (swarm testing). The order of the random draws is part of
//! what a seed means: changing it invalidates the regression seeds.
//!
//! The *operator* is a simulated administrator, who deletes nodes and expires sessions as faults.

use fastrand::Rng;

use super::circumstances::{self, Circumstances};
use super::models::Recipe;
use super::sweep::Point;
use crate::sim::{Faults as ServerFaults, Micros, Params, SECOND};

/// The rates of client faults. Unless noted, a rate counts faults per simulated minute over all processes. Zero
/// disables a fault.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub struct FaultRates {
    /// A connection is reset.
    pub reset: f64,
    /// The probability that a connection breaks at a given request. The `network` module describes the three ways
    /// in which it can break.
    pub break_at_request: f64,
    /// A process's traffic is held back for a while, in one direction or both, and then delivered.
    pub partition: f64,
    /// A process cannot open connections for a while.
    pub refuse: f64,
    /// A process crashes without closing its session, and a new process replaces it.
    pub crash: f64,
    /// The operator expires a session.
    pub expire: f64,
    /// The operator recursively deletes one of the recipe's nodes.
    pub delete: f64,
    /// The probability that an operation's future is given a cancellation point.
    pub cancel: f64,
    /// A process is paused at a named await point in the recipe, and one of the other faults hits it there.
    pub gate: f64,
    /// A server is cut off from the other servers, but not from its clients.
    pub isolate: f64,
    /// A process closes its client while its recipes are in use, and a new process replaces it.
    pub close: f64,
    /// A server freezes, while the others work.
    pub freeze: f64,
}

impl FaultRates {
    fn random(rng: &mut Rng) -> FaultRates {
        // Each fault is off, rare or frequent. A run with few kinds of fault reaches deep states, whereas a run
        // with all of them hardly makes progress.
        let mut rate = |max: f64| match rng.u8(0..4) {
            0 | 1 => 0.0,
            2 => max / 4.0,
            _ => max,
        };
        FaultRates {
            reset: rate(20.0),
            break_at_request: rate(0.08),
            partition: rate(15.0),
            refuse: rate(6.0),
            crash: rate(6.0),
            expire: rate(8.0),
            delete: rate(10.0),
            cancel: rate(0.6),
            // Drawn last, in `Plan::from_seed`.
            gate: 0.0,
            isolate: 0.0,
            // Drawn with the circumstances.
            close: 0.0,
            freeze: 0.0,
        }
    }

    /// The sum of the per-minute rates, which excludes the two probabilities.
    pub(super) fn total(&self) -> f64 {
        self.reset
            + self.partition
            + self.refuse
            + self.crash
            + self.expire
            + self.delete
            + self.gate
            + self.isolate
            + self.close
            + self.freeze
    }
}

/// The parameters of one run.
#[derive(Debug, Clone, PartialEq)]
pub struct Plan {
    /// The seed of all random choices during the run.
    pub seed: u64,
    /// The recipe under test.
    pub recipe: Recipe,
    /// The number of application processes, each with its own client.
    pub processes: usize,
    /// The session timeout that the clients request.
    pub session_timeout_ms: u64,
    /// The length of the phase in which faults are injected.
    pub faulty_us: Micros,
    /// The minimum length of the fault-free phase that follows.
    pub healthy_us: Micros,
    /// The time allowed for each liveness condition: progress after the faults, the actors' exit, and cleanup.
    pub liveness_timeout_us: Micros,
    /// The minimum and maximum one-way latency between a client and a server.
    pub latency_us: (Micros, Micros),
    /// The rates of client faults.
    pub faults: FaultRates,
    /// The additional fault of a run that is part of a sweep.
    pub point: Option<Point>,
    /// Whether the recipe's directories start with almost all sequence numbers used, so that the run exhausts
    /// them.
    pub exhaust_sequence: bool,
    /// The servers, by index, that ignore requests for a session confirmation, as Apache's do. Their clients prove
    /// their leases by writes.
    pub plain_servers: Vec<usize>,
    /// What else is unusual about the run.
    pub circumstances: Circumstances,
    /// The configuration and fault rates of the simulated servers.
    pub servers: Params,
}

impl Plan {
    /// A plan with one server and no faults.
    pub fn fault_free(recipe: Recipe, seed: u64) -> Plan {
        Plan {
            seed,
            recipe,
            processes: 3,
            session_timeout_ms: 4000,
            faulty_us: 15 * SECOND,
            // One seed in four runs long enough to detect a waiter that missed its wake-up.
            healthy_us: if seed % 4 == 1 { 25 } else { 5 } * SECOND,
            liveness_timeout_us: 60 * SECOND,
            latency_us: (0, 1000),
            faults: FaultRates::default(),
            point: None,
            exhaust_sequence: false,
            plain_servers: Vec::new(),
            circumstances: Circumstances::default(),
            servers: Params {
                voters: 1,
                clients: 0,
                tick_ms: 400,
                latency_us: (100, 500),
                disk_us: (100, 2000),
                ack_audit_probability: 0.0,
                preset: recipe.initial_nodes(false),
                ..Params::fault_free(seed)
            },
        }
    }

    /// Whether neither the clients nor the servers suffer faults.
    pub fn is_fault_free(&self) -> bool {
        self.faults == FaultRates::default()
            && self.point.is_none()
            && !self.servers.faults.any()
            && self.circumstances == Circumstances::default()
    }

    /// Derives a plan from a seed. Every 16th seed is free of faults.
    pub fn from_seed(recipe: Recipe, seed: u64) -> Plan {
        if seed.is_multiple_of(16) {
            return Plan { processes: 5, ..Plan::fault_free(recipe, seed) };
        }
        let mut rng = Rng::with_seed(seed ^ 0x0bad_cafe_0bad_cafe);
        let rng = &mut rng;
        let base = Plan::fault_free(recipe, seed);
        let voters = if rng.u8(0..4) == 0 { 3 } else { 1 };
        let ensemble_faults = |rng: &mut Rng| {
            let mut rate = |max: f64| if rng.bool() { max * rng.f64() } else { 0.0 };
            ServerFaults {
                kill: rate(3.0),
                kill_leader: rate(4.0),
                slow_disk: rate(3.0),
                partition: rate(4.0),
                drop_connection: rate(4.0),
                pause: rate(4.0),
                slow_network: rate(3.0),
                handover: rate(8.0),
                ..ServerFaults::default()
            }
        };
        let server_faults = match rng.u8(0..3) {
            0 => ServerFaults::default(),
            _ if voters == 1 => {
                ServerFaults { kill: 3.0 * rng.f64(), pause: 3.0 * rng.f64(), ..Default::default() }
            }
            _ => ensemble_faults(rng),
        };
        let latency_us =
            *rng.choice(&[(0, 1000), (0, 5000), (0, 40_000), (1000, 300_000)]).unwrap_or(&base.latency_us);
        let exhaust_sequence = rng.u8(0..12) == 0;
        let mut plan = Plan {
            processes: rng.usize(2..6),
            faulty_us: rng.u64(8..30) * SECOND,
            latency_us,
            faults: FaultRates::random(rng),
            exhaust_sequence,
            servers: Params {
                voters,
                faults: server_faults,
                faults_from_us: 3 * SECOND,
                clock_drift_ppm: *rng.choice(&[0, 1000, 20_000]).unwrap_or(&0),
                container_check_ms: *rng.choice(&[700, 5000, 60_000]).unwrap_or(&5000),
                preset: recipe.initial_nodes(exhaust_sequence),
                ..base.servers
            },
            ..base
        };
        plan.faults.gate = *rng.choice(&[0.0, 0.0, 10.0, 30.0]).unwrap_or(&0.0);
        if rng.bool() {
            plan.plain_servers = (0..voters).filter(|_| rng.u8(0..3) > 0).collect();
        }
        if voters > 1 && recipe.relies_on_leases() && rng.u8(0..4) > 0 {
            plan.faults.isolate = 20.0;
            // Long enough for an isolated server to outlast the sessions of its clients.
            plan.servers.sync_limit = 25;
        }
        let mut plan = circumstances::draw(plan);
        if plan.circumstances.link_bytes_per_s.is_some() {
            plan.servers.preset.push((super::bulk::PATH.to_owned(), 0));
        }
        plan
    }
}
