//! The recipe explorer: deterministic simulation testing of the recipes and the client.
//!
//! It runs the production recipes and client against simulated servers ([`crate::sim`]), in one thread and in
//! virtual time. A seed determines everything: delays, faults, cancellation points, GUIDs and the order in which
//! tasks run.
//!
//! ```text
//! actors ──► recipes ──► zk-client ──bytes──► transport ──frames──► network ──► simulated servers
//!   │                                                                  ▲
//!   └── model: checks the invariants                   fault injector ─┘
//! ```
//!
//! A run simulates several application *processes*. Each has one client and a few tasks, the *actors*, which use
//! the recipe under test. The recipe's *model* defines the actors' workload and the invariants. The *operator* is
//! a simulated administrator who expires sessions and deletes nodes.
//!
//! A run has three phases. In `Faulty`, faults are injected. In `Healthy`, they have stopped and every actor must
//! make progress. In `Finishing`, every actor must exit and leave nothing behind. Safety invariants are checked
//! throughout.
//!
//! | module | purpose |
//! |---|---|
//! | `plan` | the parameters of a run, derived from its seed |
//! | `circumstances` | the unusual settings, links and directories of a run |
//! | `bulk` | large reads and writes beside the recipe |
//! | `env` | the state shared by a run; processes and actors |
//! | `transport` | in-memory byte streams for the production client |
//! | `network` | carries frames between clients and servers, with delays and broken connections |
//! | `faults` | schedules and injects client faults; the operator |
//! | `gate_faults` | pauses a recipe at a named await point and injects a fault there |
//! | `isolation` | cuts a server off from the other servers, while its clients still reach it |
//! | `freeze` | freezes one server at a time |
//! | `cancellation` | drops futures before they complete |
//! | `sweep` | repeats a run with one more fault at each of its await points and replies |
//! | `panics` | turns a panic in any task into a failure |
//! | `holder_checker` | checks mutual exclusion and fencing |
//! | `models` | the workload and invariants of each recipe |
//!
//! An exact replay requires that tokio's own random choices (the branch order of `select!`, the wake order of
//! `watch`) follow from the seed. Tokio allows that only with `--cfg tokio_unstable`, which `.ci/run` and the
//! `cargo explore` alias set. In other builds a seed still determines faults and delays, but runs may
//! differ. The random branch order of `select!` is useful: it exposes code that depends on one order.

mod bulk;
mod cancellation;
mod circumstances;
mod env;
mod faults;
mod freeze;
mod gate_faults;
pub mod holder_checker;
mod isolation;
pub mod models;
mod network;
mod panics;
mod plan;
mod sweep;
mod transport;

use std::rc::Rc;

use tokio::runtime::{Builder, Handle, Runtime};
use tokio::task::LocalSet;
use tokio::time::sleep_until;

use crate::sim::{Micros, Tracing};
pub use circumstances::{Circumstances, Directory};
pub use env::{Actor, Env, Phase, Process};
use faults::FaultInjector;
use models::Model;
pub use models::Recipe;
use network::Network;
pub use plan::{FaultRates, Plan};
use sweep::Points;
pub use sweep::{Point, sweep_plans};

/// The result of one run.
#[derive(Debug)]
pub struct Report {
    /// The seed that was run.
    pub seed: u64,
    /// The recipe under test.
    pub recipe: Recipe,
    /// The first violated invariant, if any.
    pub violation: Option<String>,
    /// A hash of all network and server events. Equal runs have equal hashes.
    pub hash: u64,
    /// The duration of the run in virtual time.
    pub virtual_us: Micros,
    /// The number of operations that actors completed successfully.
    pub successes: u64,
    /// The number of client faults injected.
    pub faults: u64,
    points: Points,
}

/// The command that replays a run with tracing.
pub fn replay_command(recipe: Recipe, seed: u64) -> String {
    format!("cargo explore --recipe {} --seed {seed} --trace", recipe.name())
}

/// Builds a single-threaded runtime with a paused clock, and seeds every source of randomness.
fn runtime(seed: u64) -> Runtime {
    // Retry backoff draws its jitter from the thread-local generator.
    fastrand::seed(seed);
    let mut builder = Builder::new_current_thread();
    builder.enable_time().start_paused(true);
    #[cfg(tokio_unstable)]
    builder.rng_seed(tokio::runtime::RngSeed::from_bytes(&seed.to_be_bytes()));
    builder.build().expect("a runtime without I/O")
}

/// Executes a plan. A panic in any task counts as a violation.
pub fn run(plan: Plan, tracing: Tracing) -> Report {
    let (seed, recipe) = (plan.seed, plan.recipe);
    let runtime = runtime(seed);
    let mut report = Report {
        seed,
        recipe,
        violation: None,
        hash: 0,
        virtual_us: 0,
        successes: 0,
        faults: 0,
        points: Points::default(),
    };
    let outcome = panics::capture(|| {
        crate::sim::with_log(tracing, || {
            LocalSet::new().block_on(&runtime, async {
                let env = Env::new(plan, tracing);
                let model = recipe.model(&env.plan);
                let mut event_loop = EventLoop {
                    network: Network::default(),
                    faults: FaultInjector::new(&env),
                    model,
                    env: env.clone(),
                };
                let outcome = event_loop.run_phases().await;
                report.hash = env.sim.borrow().hash();
                report.virtual_us = env.now_us();
                report.points = env.points.clone();
                report.successes = env.successes();
                report.faults = event_loop.faults.count + event_loop.network.broken_requests;
                outcome.map_err(|text| format!("at {} ms: {text}", env.now_us() / 1000))
            })
        })
    });
    report.violation = outcome.err();
    report
}

/// The event loop of a run. It drives the network, the servers and the fault injector, and checks the model.
struct EventLoop {
    env: Rc<Env>,
    network: Network,
    faults: FaultInjector,
    model: Rc<dyn Model>,
}

impl EventLoop {
    /// Runs the three phases, then the cleanup check and the final check.
    async fn run_phases(&mut self) -> Result<(), String> {
        let env = self.env.clone();
        for _ in 0..env.plan.processes {
            env.start_process(&self.model);
        }
        let faulty_until = env.plan.faulty_us;
        self.advance(faulty_until, |_| false).await?;
        // A client's requests wait behind its transfer, so the time limits of the healthy phase cannot apply before.
        let are_idle = |env: &Env| env.live_processes().iter().all(|process| !process.is_transferring.get());
        if !are_idle(&env) && !self.advance(faulty_until + 5 * env.plan.liveness_timeout_us, are_idle).await?
        {
            return Err("a bulk transfer does not finish".to_owned());
        }
        self.faults.heal(&mut self.network)?;
        env.set_phase(Phase::Healthy);
        let healthy_until = env.now_us() + env.plan.healthy_us;
        self.advance(healthy_until, |_| false).await?;
        let deadline = env.now_us() + env.plan.liveness_timeout_us;
        if !self.advance(deadline, |env| env.starved_actors().is_empty()).await? {
            let starved_actors = env.starved_actors().join(", ");
            return Err(format!(
                "no progress since the faults stopped: {starved_actors}; nodes: {}",
                self.list_nodes()
            ));
        }
        env.set_phase(Phase::Finishing);
        let deadline = env.now_us() + env.plan.liveness_timeout_us;
        if !self.advance(deadline, |env| env.unfinished_actors().is_empty()).await? {
            let unfinished_actors = env.unfinished_actors().join(", ");
            return Err(format!("actors did not finish: {unfinished_actors}; nodes: {}", self.list_nodes()));
        }
        let deadline = env.now_us() + env.plan.liveness_timeout_us;
        let model = self.model.clone();
        if !self.advance(deadline, |env| check_cleanup(&*model, env).is_ok()).await? {
            return check_cleanup(&*model, &env);
        }
        model.check_final(&env)
    }

    /// Lists all nodes outside `/zookeeper`, for failure messages.
    fn list_nodes(&self) -> String {
        let nodes = self.env.sim.borrow().with_newest_tree(|tree| faults::descendants(tree, "/"));
        let mut nodes = nodes.unwrap_or_default();
        nodes.retain(|path| !path.starts_with("/zookeeper"));
        nodes.join(", ")
    }

    /// Advances virtual time until `done` returns true or the time `until` is reached. Returns whether `done` was
    /// satisfied.
    async fn advance(&mut self, until: Micros, done: impl Fn(&Env) -> bool) -> Result<bool, String> {
        let env = self.env.clone();
        loop {
            let now = env.now_us();
            self.faults.poll(now, &mut self.network, &self.model)?;
            self.network.poll(&env, now)?;
            // Let the clients process what has arrived, so that the checks do not blame them for events that they
            // have not seen yet.
            tokio::task::yield_now().await;
            if let Some(text) = env.take_violation() {
                return Err(text);
            }
            self.model.check(&env)?;
            check_private_directory(&*self.model, &env)?;
            if done(&env) {
                return Ok(true);
            }
            if now >= until {
                return Ok(false);
            }
            let due = [env.sim.borrow().next_event_time(), self.network.next_due(), self.faults.next_due()];
            let due = due.into_iter().flatten().min().unwrap_or(Micros::MAX).min(until);
            tokio::select! {
                biased;
                () = env.connections.activity.notified() => {}
                () = sleep_until(env.instant_at(due)) => {}
            }
        }
    }
}

/// Checks that a directory with its own ACL never has another.
fn check_private_directory(model: &dyn Model, env: &Env) -> Result<(), String> {
    if env.plan.circumstances.directory != Directory::Private {
        return Ok(());
    }
    let acl = env.sim.borrow().with_newest_tree(|tree| Some(tree.acl(tree.find(model.root())?).to_vec()));
    match acl {
        Some(acl) if acl != Some(circumstances::private_acl()) => {
            Err(format!("{} has lost its private ACL, and has {acl:?}", model.root()))
        }
        _ => Ok(()),
    }
}

/// Checks that no tasks, watches, background deletions or recipe nodes are left over.
fn check_cleanup(model: &dyn Model, env: &Env) -> Result<(), String> {
    // Each client has one task. The recipes of a crashed process wait for a server for ever.
    let (tasks, live) = (Handle::current().metrics().num_alive_tasks(), env.live_processes().len());
    if tasks > live && !env.processes.borrow().iter().any(|process| process.has_stranded_client()) {
        return Err(format!("{} tasks are left over", tasks - live));
    }
    for process in env.live_processes() {
        let (watches, backlog) =
            (process.client.testing().server_watches(), process.client.testing().cleanup_backlog());
        if watches > 0 || backlog > 0 {
            return Err(format!(
                "p{}: {watches} watches and {backlog} pending deletions are left over",
                process.id
            ));
        }
    }
    model.check_cleanup(env)
}
