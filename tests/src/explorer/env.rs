//! The environment that the recipe explorer gives to a model.
//!
//! The explorer runs the production recipes and client against simulated servers, under random faults. A *model* is
//! the workload and the invariants of one recipe. A *node* here is a znode.
//!
//! [`Env`] holds the state of one run: the plan, the virtual clock, the simulated servers and the client
//! processes. Models use it to inspect the servers' tree directly, bypassing the client. An [`Actor`] is the
//! handle of one task of a [`Process`]. It provides the client, seeded randomness and the means to report
//! progress and violations.
//!
//! The *operator* is a simulated administrator, who deletes nodes and expires sessions as faults.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use fastrand::Rng;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};
use zk_client::{Client, SessionId};
use zk_proto::{Stat, Zxid};
use zk_recipes::RecipeError;

use super::cancellation::Cancellation;
use super::models::Model;
use super::plan::Plan;
use super::sweep::Points;
use super::transport::{ANY_SERVER, ConnectBehavior, Connections, SimConnector};
use crate::sim::{Micros, Simulation, Tracing};

/// The phases of a run, in order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Phase {
    /// Faults are being injected.
    Faulty,
    /// Faults have stopped, and every actor must make progress.
    Healthy,
    /// Every actor must clean up and exit.
    Finishing,
}

/// The wall-clock time at which every run starts: a midnight in UTC, as time since the Unix epoch.
const START_TIME: Duration = Duration::from_secs(1_699_920_000);

/// The state shared by all parts of a run.
///
/// The methods that inspect nodes read the tree of the most up-to-date server that is serving clients.
pub struct Env {
    /// The parameters of the run, derived from its seed.
    pub plan: Plan,
    /// The in-memory connections between the clients and the servers.
    pub(super) connections: Arc<Connections>,
    /// The simulated servers.
    pub(super) sim: RefCell<Simulation>,
    /// The generator for components that do not have their own.
    pub(super) rng: RefCell<Rng>,
    /// The suspensions and requests so far.
    pub(super) points: Points,
    start: Instant,
    phase: watch::Sender<Phase>,
    /// When the faults ended. Bulk transfers can delay that beyond the plan's time.
    healed_us: Cell<Option<Micros>>,
    violation: RefCell<Option<String>>,
    tracing: Tracing,
    /// Nodes that the operator deleted, directly or by expiring their session.
    pub(super) operator_deletions: RefCell<BTreeSet<String>>,
    /// Sessions that the operator expired.
    pub(super) expired_sessions: RefCell<BTreeSet<SessionId>>,
    /// The processes that received a `NodeDeleted` event, by path.
    pub(super) deletion_events: RefCell<BTreeMap<String, BTreeSet<usize>>>,
    /// Every process that was started, including crashed ones, by ID.
    pub(super) processes: RefCell<Vec<Rc<Process>>>,
}

/// A simulated application process: one client and the actors that share it.
pub struct Process {
    /// Counts from 0. The replacement of a crashed process gets a new ID.
    pub id: usize,
    /// The client that the process's actors share.
    pub client: Client,
    /// Whether the process has crashed or exited.
    pub crashed: Cell<bool>,
    /// Whether the process has begun to close its client.
    pub is_closing: Cell<bool>,
    /// Whether its client is in a bulk transfer.
    pub(super) is_transferring: Cell<bool>,
    actors: RefCell<Vec<(Rc<ActorStats>, JoinHandle<()>)>>,
}

impl Process {
    /// Whether the process is gone, but its client is still running.
    pub(super) fn has_stranded_client(&self) -> bool {
        self.crashed.get() && !self.is_closing.get()
    }
}

/// An actor's status and progress, for failure messages and liveness checks.
#[derive(Debug, Default)]
struct ActorStats {
    status: RefCell<String>,
    successes: Cell<u64>,
    /// Successes since the faults stopped.
    healthy_successes: Cell<u64>,
}

impl Env {
    pub(super) fn new(plan: Plan, tracing: Tracing) -> Rc<Self> {
        Rc::new(Env {
            connections: Arc::default(),
            sim: RefCell::new(Simulation::new(plan.servers.clone(), tracing)),
            // The constant is arbitrary. It separates this random sequence from others with the same seed.
            rng: RefCell::new(Rng::with_seed(plan.seed ^ 0x5743_6f72_6c64)),
            points: Points::default(),
            start: Instant::now(),
            phase: watch::Sender::new(Phase::Faulty),
            healed_us: Cell::new(None),
            violation: RefCell::default(),
            tracing,
            operator_deletions: RefCell::default(),
            expired_sessions: RefCell::default(),
            deletion_events: RefCell::default(),
            processes: RefCell::default(),
            plan,
        })
    }

    /// Virtual time since the start.
    pub fn now_us(&self) -> Micros {
        Instant::now().duration_since(self.start).as_micros() as Micros
    }

    /// A virtual wall clock that runs `ahead` of the true time.
    pub fn wall_clock(&self, ahead: Duration) -> impl Fn() -> SystemTime + Clone + Send + Sync + 'static {
        let start = self.start;
        move || UNIX_EPOCH + START_TIME + ahead + Instant::now().duration_since(start)
    }

    /// The true virtual wall-clock time, in milliseconds since the Unix epoch.
    pub fn now_ms(&self) -> u64 {
        START_TIME.as_millis() as u64 + self.now_us() / 1000
    }

    pub(super) fn instant_at(&self, us: Micros) -> Instant {
        self.start + Duration::from_micros(us)
    }

    /// Whether the operator deletes nodes or expires sessions in this run. If so, a node can vanish through no
    /// fault of the recipe.
    pub fn has_operator_faults(&self) -> bool {
        self.plan.faults.delete + self.plan.faults.expire > 0.0
    }

    /// Prints a line if tracing is on.
    pub fn trace(&self, line: impl FnOnce() -> String) {
        if self.tracing == Tracing::On {
            let now = self.now_us();
            println!("{:>6}.{:06} *       {}", now / 1_000_000, now % 1_000_000, line());
        }
    }

    /// Reports a violated invariant. The run fails with the first one reported.
    pub fn violation(&self, text: String) {
        self.trace(|| format!("VIOLATION: {text}"));
        self.violation.borrow_mut().get_or_insert(text);
    }

    pub(super) fn take_violation(&self) -> Option<String> {
        self.violation.borrow_mut().take()
    }

    /// The current phase.
    pub fn phase(&self) -> Phase {
        *self.phase.borrow()
    }

    /// Whether the faults ended at least `us` ago.
    pub fn has_been_healthy_for(&self, us: Micros) -> bool {
        self.healed_us.get().is_some_and(|healed_us| self.now_us() >= healed_us + us)
    }

    pub(super) fn set_phase(&self, phase: Phase) {
        if phase == Phase::Healthy {
            self.healed_us.set(Some(self.now_us()));
        }
        self.trace(|| format!("entering phase {phase:?}"));
        self.phase.send_replace(phase);
    }

    /// Whether the operator has ever deleted this node, directly or by expiring its session. The node's owner may
    /// then have a stale view for a while.
    pub fn operator_deleted(&self, path: &str) -> bool {
        self.operator_deletions.borrow().contains(path)
    }

    /// Whether the operator has ended this session before its time, which its holders cannot know at once.
    pub fn operator_expired(&self, session: SessionId) -> bool {
        self.expired_sessions.borrow().contains(&session)
    }

    /// Called when an actor obtains a node. If the operator may already have expired the owning session, records
    /// the node as deleted by the operator.
    pub fn note_if_session_expired(&self, path: &str) {
        let owner = self
            .sim
            .borrow()
            .with_newest_tree(|tree| tree.find(path).map(|node| tree.stat(node).ephemeral_owner));
        let expired = match owner.flatten() {
            Some(owner) => self.expired_sessions.borrow().contains(&SessionId(owner)),
            None => !self.expired_sessions.borrow().is_empty(),
        };
        if expired {
            self.operator_deletions.borrow_mut().insert(path.to_owned());
        }
    }

    /// Whether a node exists. Returns true while no server is available.
    pub fn exists(&self, path: &str) -> bool {
        self.sim.borrow().with_newest_tree(|tree| tree.find(path).is_some()).unwrap_or(true)
    }

    /// Whether a node exists and is not about to disappear.
    ///
    /// Always false in an ensemble, where the server that applied a deletion may have crashed before the others
    /// learned of it. Also false for an ephemeral node whose session no live client still uses, because that node
    /// is about to be deleted.
    pub fn certainly_exists(&self, path: &str) -> bool {
        let owner = self
            .sim
            .borrow()
            .with_newest_tree(|tree| tree.find(path).map(|node| tree.stat(node).ephemeral_owner));
        let is_live_session =
            |owner| self.live_processes().iter().any(|process| process.client.session_id().0 == owner);
        self.plan.servers.voters == 1
            && owner.flatten().is_some_and(|owner| owner == 0 || is_live_session(owner))
    }

    /// The zxid of the last applied transaction, or `None` while no server is available.
    pub fn last_zxid(&self) -> Option<Zxid> {
        self.sim.borrow().newest_zxid()
    }

    /// A node's stat: `Some(None)` if the node does not exist, and `None` while no server is available.
    pub fn stat(&self, path: &str) -> Option<Option<Stat>> {
        self.sim.borrow().with_newest_tree(|tree| tree.find(path).map(|node| tree.stat(node)))
    }

    /// The full paths of a node's children: empty if the node does not exist, and `None` while no server is
    /// available.
    pub fn children(&self, path: &str) -> Option<Vec<String>> {
        self.sim.borrow().with_newest_tree(|tree| {
            let Some(node) = tree.find(path) else { return Vec::new() };
            tree.children(node).map(|child| tree.path(child)).collect()
        })
    }

    /// A node's data, or `None` if the node does not exist or no server is available.
    pub fn data(&self, path: &str) -> Option<Vec<u8>> {
        let data = self.sim.borrow().with_newest_tree(|tree| {
            tree.find(path).map(|node| tree.data(node).unwrap_or_default().to_vec())
        });
        data.flatten()
    }

    /// Starts a process with its actors.
    pub(super) fn start_process(self: &Rc<Self>, model: &Rc<dyn Model>) {
        let id = self.processes.borrow().len();
        let mut rng = self.rng.borrow_mut().fork();
        let servers: Vec<String> =
            (0..self.plan.servers.servers()).map(|server| format!("s{server}:1")).collect();
        let names =
            if self.plan.circumstances.has_one_name { ANY_SERVER.to_owned() } else { servers.join(",") };
        let client = Client::connect(&names)
            .connector(SimConnector::new(id, self.connections.clone(), servers.len(), self.plan.seed))
            .session_timeout(Duration::from_millis(self.plan.session_timeout_ms))
            .seed(rng.u64(..))
            .lazy()
            .expect("the connection string is valid");
        self.trace(|| format!("p{id} starts"));
        let (crashed, is_closing, is_transferring, actors) = Default::default();
        let process = Rc::new(Process { id, client, crashed, is_closing, is_transferring, actors });
        self.processes.borrow_mut().push(process.clone());
        for role in 0..model.actors_per_process() {
            let stats = Rc::new(ActorStats::default());
            let actor = Actor {
                env: self.clone(),
                process: process.clone(),
                role,
                rng: RefCell::new(rng.fork()),
                stats: stats.clone(),
            };
            let task = tokio::task::spawn_local(model.clone().run_actor(actor));
            process.actors.borrow_mut().push((stats, task));
        }
        if self.plan.circumstances.link_bytes_per_s.is_some() {
            tokio::task::spawn_local(super::bulk::run(self.clone(), process.clone(), rng.fork()));
        }
    }

    /// Closes a process's client while its actors go on. The process exits when the client has closed.
    pub(super) fn close(self: &Rc<Self>, process: &Rc<Process>) {
        self.trace(|| format!("p{} closes its client", process.id));
        process.is_closing.set(true);
        let (env, process) = (self.clone(), process.clone());
        tokio::task::spawn_local(async move {
            let _ = process.client.clone().close().await;
            env.crash(&process);
        });
    }

    /// Crashes a process: aborts its actors and prevents its client from reconnecting.
    pub(super) fn crash(&self, process: &Process) {
        self.trace(|| format!("p{} crashes", process.id));
        process.crashed.set(true);
        self.connections.set_connect_behavior(process.id, ConnectBehavior::Hang);
        process.actors.borrow().iter().for_each(|(_, task)| task.abort());
    }

    /// Processes that have not crashed.
    pub(super) fn live_processes(&self) -> Vec<Rc<Process>> {
        self.processes.borrow().iter().filter(|process| !process.crashed.get()).cloned().collect()
    }

    /// The name and status of each live actor that has not exited.
    pub(super) fn unfinished_actors(&self) -> Vec<String> {
        let mut unfinished_actors = Vec::new();
        for process in self.live_processes() {
            for (role, (stats, task)) in process.actors.borrow().iter().enumerate() {
                if !task.is_finished() {
                    unfinished_actors.push(format!("p{}.{role} {}", process.id, stats.status.borrow()));
                }
            }
        }
        unfinished_actors
    }

    /// The total number of successes of all actors.
    pub(super) fn successes(&self) -> u64 {
        let processes = self.processes.borrow();
        let actors = processes.iter().flat_map(|process| {
            let successes = |(stats, _): &(Rc<ActorStats>, JoinHandle<()>)| stats.successes.get();
            process.actors.borrow().iter().map(successes).collect::<Vec<_>>()
        });
        actors.sum()
    }

    /// The name and status of each live actor that has had no success since the faults stopped.
    pub(super) fn starved_actors(&self) -> Vec<String> {
        let mut starved_actors = Vec::new();
        for process in self.live_processes() {
            for (role, (stats, _)) in process.actors.borrow().iter().enumerate() {
                if stats.healthy_successes.get() == 0 {
                    starved_actors.push(format!("p{}.{role} {}", process.id, stats.status.borrow()));
                }
            }
        }
        starved_actors
    }
}

/// The handle of one task that exercises a recipe.
pub struct Actor {
    /// The shared state of the run.
    pub env: Rc<Env>,
    /// The process that the task belongs to.
    pub process: Rc<Process>,
    /// The task's index within its process. Models use it to assign workloads, such as producer and consumer.
    pub role: usize,
    rng: RefCell<Rng>,
    stats: Rc<ActorStats>,
}

impl Actor {
    /// The client of the actor's process.
    pub fn client(&self) -> &Client {
        &self.process.client
    }

    /// A unique name of the form `p<process>.<role>`.
    pub fn name(&self) -> String {
        format!("p{}.{}", self.process.id, self.role)
    }

    /// Prints a line with the actor's name if tracing is on.
    pub fn trace(&self, line: impl FnOnce() -> String) {
        self.env.trace(|| format!("{}: {}", self.name(), line()));
    }

    /// Traces what the actor is doing, and retains it for the failure message in case the actor gets stuck.
    pub fn set_status(&self, status: impl Into<String>) {
        let status = status.into();
        self.trace(|| status.clone());
        *self.stats.status.borrow_mut() = status;
    }

    /// Reports a violated invariant, prefixed with the actor's name. Any call of a closing client may fail, so only
    /// the model's checks apply to such an actor.
    pub fn violation(&self, text: String) {
        if !self.process.is_closing.get() {
            self.env.violation(format!("{}: {text}", self.name()));
        }
    }

    /// Whether its session may have expired for lack of a server. A release then no longer waits for one.
    pub fn is_cut_off(&self) -> bool {
        matches!(self.client().state(), zk_client::SessionState::Expired { confirmed: false, .. })
    }

    /// Whether a call of a shutdown may have given up for lack of a server. A connection that the last fault blocked stays
    /// blocked for a session timeout, and the call waits for up to another.
    pub fn accepts_timeout(&self, error: &RecipeError) -> bool {
        matches!(error, RecipeError::Timeout(_))
            && !self.env.has_been_healthy_for(2000 * self.env.plan.session_timeout_ms)
    }

    /// Whether `error` is the right outcome in a directory that is stuck at its last sequence number. That counts as
    /// progress.
    pub fn accepts_exhaustion(&self, error: &RecipeError) -> bool {
        let is_expected = matches!(error, RecipeError::SequenceExhausted(_))
            && self.env.plan.circumstances.is_directory_stuck();
        if is_expected {
            self.record_success();
        }
        is_expected
    }

    /// Records progress. Every actor must do so at least once after the faults have stopped.
    pub fn record_success(&self) {
        self.stats.successes.set(self.stats.successes.get() + 1);
        if self.env.phase() > Phase::Faulty {
            self.stats.healthy_successes.set(self.stats.healthy_successes.get() + 1);
        }
    }

    /// Whether the actor should clean up and exit.
    pub fn is_finishing(&self) -> bool {
        self.env.phase() == Phase::Finishing
    }

    /// Whether the faults have stopped. Remains true in [`Phase::Finishing`].
    pub fn is_healthy(&self) -> bool {
        self.env.phase() > Phase::Faulty
    }

    /// Draws the point, if any, at which the next operation's future is dropped. Nothing is cancelled after the faults
    /// have stopped.
    pub fn cancellation(&self) -> Cancellation {
        Cancellation::draw(&self.env, &mut self.rng.borrow_mut())
    }

    /// Runs `operation` up to a random cancellation point, which is drawn when this method is called.
    /// Yields `None` if the operation was cancelled.
    pub fn maybe_cancel<F: Future>(&self, operation: F) -> impl Future<Output = Option<F::Output>> + use<F> {
        self.cancellation().apply(operation)
    }

    /// A random number in `0..end`.
    pub fn random_below(&self, end: u64) -> u64 {
        self.rng.borrow_mut().u64(0..end)
    }

    /// Returns true with the given probability.
    pub fn chance(&self, probability: f64) -> bool {
        self.rng.borrow_mut().f64() < probability
    }

    /// A random element of `choices`.
    pub fn pick<T: Clone>(&self, choices: &[T]) -> T {
        choices[self.rng.borrow_mut().usize(0..choices.len())].clone()
    }

    /// A random duration below `max_ms`, skewed towards short ones.
    pub fn random_duration(&self, max_ms: u64) -> Duration {
        let fraction = self.rng.borrow_mut().f64().powi(3);
        Duration::from_millis((max_ms as f64 * fraction) as u64)
    }

    /// Sleeps for a [random duration](Self::random_duration) below `max_ms`.
    pub async fn random_sleep(&self, max_ms: u64) {
        sleep(self.random_duration(max_ms)).await;
    }

    /// Waits until the actor should clean up and exit.
    pub async fn until_finishing(&self) {
        let mut phase = self.env.phase.subscribe();
        let _ = phase.wait_for(|phase| *phase == Phase::Finishing).await;
    }
}
