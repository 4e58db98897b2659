//! The recipe explorer's models. A [`Model`] defines the workload and the invariants of one recipe, and
//! [`Recipe`] lists the models by their command-line names.
//!
//! To add a model, implement [`Model`], give the type the functions `new` and `initial_nodes`, and add it to the
//! `recipes!` table in this file. List the recipe's gates in `gates.rs`.

mod access_denied;
mod atomic_long;
mod barrier;
mod barrier_queue;
mod config;
mod discovery;
mod double_barrier;
mod dubbo;
mod election;
mod event_bus;
mod fifo_queue;
mod fresh_paths;
mod gates;
mod group;
mod heartbeat;
mod holder;
mod ids;
mod job_bursts;
mod job_kinds;
mod job_operations;
mod job_orders;
mod job_structure;
mod job_workflows;
mod jobs;
mod latch;
mod lease;
mod lock;
mod migrations;
mod multi_lock;
mod mutex;
mod naming;
mod partition;
mod persistent_node;
mod progress;
mod queue_order;
mod rw_lock;
mod scheduler;
mod semaphore;
mod shard_operations;
mod sharded_queue;
mod shared_value;
mod single_node_lock;
mod stalled;
mod support;
mod tasks;
mod transactions;
mod tree_cache;
mod ttl_node;
mod work_queue;

use std::future::Future;
use std::pin::Pin;
use std::rc::Rc;

use zk_server::internals::tree::Tree;

use super::env::{Actor, Env};
use super::faults::descendants;
use super::plan::Plan;
use holder::HolderModel;

/// The future that runs one actor.
pub type ActorFuture = Pin<Box<dyn Future<Output = ()>>>;

/// The workload and the invariants of one recipe.
///
/// The explorer starts several processes and calls [`run_actor`](Self::run_actor) for each of their actors. It
/// injects faults for a while, then requires progress from every actor, and finally tells the actors to exit. All
/// actors share one model, which can therefore compare what they observe with each other and with the servers'
/// tree.
///
/// Actors wrap operations in [`Actor::maybe_cancel`], which yields `None` if it dropped the future. A cancelled
/// write may or may not have taken effect, and the model must allow for both.
pub trait Model {
    /// The path under which the recipe stores its nodes.
    fn root(&self) -> &str;

    /// The number of actors in each process. [`Actor::role`] distinguishes them.
    fn actors_per_process(&self) -> usize {
        2
    }

    /// Runs one actor's workload until [`Actor::is_finishing`]. The actor must report its progress with
    /// [`Actor::record_success`].
    fn run_actor(self: Rc<Self>, actor: Actor) -> ActorFuture;

    /// The nodes that the operator, a simulated administrator, may delete as a fault.
    fn deletable_nodes(&self, tree: &Tree) -> Vec<String> {
        descendants(tree, self.root())
    }

    /// Checks the safety invariants. Called after every step of the event loop.
    ///
    /// # Errors
    /// Describes the violated invariant.
    fn check(&self, env: &Env) -> Result<(), String>;

    /// Checks that nothing is left over. Polled after all actors have exited, until it succeeds or the liveness
    /// timeout expires.
    ///
    /// # Errors
    /// Describes what is left over.
    fn check_cleanup(&self, env: &Env) -> Result<(), String> {
        check_no_descendants(env, self.root())
    }

    /// Checks the outcome of the whole run. Called once, after the cleanup check has passed.
    ///
    /// # Errors
    /// Describes the violated invariant.
    fn check_final(&self, _stage: &Env) -> Result<(), String> {
        Ok(())
    }
}

/// Fails if any node exists under `path`, except a [nested directory](super::Directory::Nested).
pub(super) fn check_no_descendants(env: &Env, path: &str) -> Result<(), String> {
    let nested = format!("{path}/nested");
    let others =
        |tree: &Tree| Vec::from_iter(descendants(tree, path).into_iter().filter(|node| *node != nested));
    match env.sim.borrow().with_newest_tree(others) {
        None => Err("no server is available".to_owned()),
        Some(leftover) if leftover.is_empty() => Ok(()),
        Some(leftover) => Err(format!("leftover nodes: {}", leftover.join(", "))),
    }
}

/// Fails if any ephemeral node exists anywhere in the tree.
pub(super) fn check_no_ephemerals(env: &Env) -> Result<(), String> {
    let leftover = env
        .sim
        .borrow()
        .with_newest_tree(|tree| tree.all_ephemerals().map(|(_, node)| tree.path(node)).collect::<Vec<_>>());
    match leftover {
        None => Err("no server is available".to_owned()),
        Some(leftover) if leftover.is_empty() => Ok(()),
        Some(leftover) => Err(format!("leftover nodes: {}", leftover.join(", "))),
    }
}

/// In a run without faults, fails if a deletion notified more than three processes: the node's owner and the next
/// two waiters.
pub(super) fn check_no_herd_effect(env: &Env) -> Result<(), String> {
    if !env.plan.is_fault_free() {
        return Ok(());
    }
    match env.deletion_events.borrow().iter().find(|(_, notified)| notified.len() > 3) {
        None => Ok(()),
        Some((node, notified)) => {
            Err(format!("herd effect: {} processes were notified of the deletion of {node}", notified.len()))
        }
    }
}

macro_rules! recipes {
    ($($(#[$doc:meta])* $variant:ident $name:literal $model:ty,)*) => {
        /// A recipe that the explorer can test.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
        pub enum Recipe {
            $($(#[$doc])* $variant,)*
        }

        impl Recipe {
            /// Every recipe.
            pub const ALL: &[Recipe] = &[$(Recipe::$variant,)*];

            /// The recipe's name on the command line.
            pub fn name(self) -> &'static str {
                match self {
                    $(Recipe::$variant => $name,)*
                }
            }

            /// The nodes that exist when a run starts, each with its `cversion`, which is the next sequence
            /// number.
            pub(super) fn initial_nodes(self, exhaust_sequence: bool) -> Vec<(String, i32)> {
                match self {
                    $(Recipe::$variant => <$model>::initial_nodes(exhaust_sequence),)*
                }
            }

            /// Creates the model for one run.
            pub(super) fn model(self, plan: &Plan) -> Rc<dyn Model> {
                match self {
                    $(Recipe::$variant => Rc::new(<$model>::new(plan)),)*
                }
            }
        }
    };
}

recipes! {
    /// `DistributedLock`.
    Lock "lock" HolderModel<lock::LockWorkload>,
    /// `DistributedLock` with a lock delay or a maximum hold time, and `ReentrantLock`.
    LockOptions "lock-options" HolderModel<lock::LockWorkload>,
    /// `LeaderLatch`.
    Latch "latch" latch::LatchModel,
    /// `LeaderElection`.
    Election "election" election::ElectionModel,
    /// `RwLock`.
    Rw "rw" HolderModel<rw_lock::RwLockWorkload>,
    /// `SingleNodeLock`.
    Single "single" single_node_lock::SingleNodeLockModel,
    /// `Semaphore`.
    Semaphore "semaphore" HolderModel<semaphore::SemaphoreWorkload>,
    /// `SemaphoreMutex`.
    Mutex "mutex" HolderModel<mutex::MutexWorkload>,
    /// `MultiLock`.
    Multi "multi" multi_lock::MultiLockModel,
    /// `Barrier`.
    Barrier "barrier" barrier::BarrierModel,
    /// `DoubleBarrier`.
    DoubleBarrier "double-barrier" double_barrier::DoubleBarrierModel,
    /// `BarrierQueue`.
    BarrierQueue "barrier-queue" barrier_queue::BarrierQueueModel,
    /// `FifoQueue`.
    Fifo "fifo" fifo_queue::FifoQueueModel,
    /// `WorkQueue`.
    Work "work" work_queue::WorkQueueModel,
    /// `WorkQueue` with item IDs.
    IdQueue "id-queue" work_queue::WorkQueueModel,
    /// `WorkQueue` with priorities.
    PriorityQueue "priority-queue" work_queue::WorkQueueModel,
    /// `WorkQueue` with delays.
    DelayQueue "delay-queue" work_queue::WorkQueueModel,
    /// `WorkQueue` in kazoo's layouts.
    KazooQueue "kazoo-queue" work_queue::WorkQueueModel,
    /// `ShardedQueue`.
    ShardedQueue "sharded-queue" sharded_queue::ShardedQueueModel,
    /// `AtomicLong`.
    Number "number" atomic_long::AtomicLongModel,
    /// `TreeCache`.
    Cache "cache" tree_cache::TreeCacheModel,
    /// `PersistentNode`.
    Node "node" persistent_node::PersistentNodeModel,
    /// `TtlNode`.
    Ttl "ttl" ttl_node::TtlNodeModel,
    /// `IdGenerator` and `CachedAtomicLong`.
    Ids "ids" ids::IdsModel,
    /// `NonBlockingLease` and `MultiNonBlockingLease`.
    Lease "lease" lease::LeaseModel,
    /// `Partitioner`.
    Partition "partition" partition::PartitionModel,
    /// `Singleton`.
    Singleton "singleton" tasks::TasksModel,
    /// `Shards`.
    Shards "shards" tasks::TasksModel,
    /// `GroupMember` and `GroupMonitor`.
    Group "group" group::GroupModel,
    /// `ConfigWatch` and `Publication`.
    Config "config" config::ConfigModel,
    /// `SharedValue`, `SharedCount` and `Counter`.
    Shared "shared" shared_value::SharedValueModel,
    /// `stm`.
    Transactions "transactions" transactions::TransactionsModel,
    /// `Migrations`.
    Migrations "migrations" migrations::MigrationsModel,
    /// `ServiceDiscovery`.
    Discovery "discovery" discovery::DiscoveryModel,
    /// `jobs::JobQueue`.
    Jobs "jobs" jobs::JobsModel,
    /// `jobs::JobQueue` under an operator's actions.
    JobOperations "job-operations" job_operations::JobOperationsModel,
    /// `jobs::JobQueue` with steps, snoozes, fairness, debounce and conditions.
    JobWorkflows "job-workflows" job_workflows::JobWorkflowsModel,
    /// Orders with events, children, a compensation and tenants, under an operator's actions.
    JobOrders "job-orders" job_orders::JobOrdersModel,
    /// Several kinds of job, and the schedules of a `Service`.
    JobKinds "job-kinds" job_kinds::JobKindsModel,
    /// `Shards` that are added, removed, moved and drained.
    ShardOperations "shard-operations" shard_operations::ShardOperationsModel,
    /// Bursts of short jobs, with reused IDs.
    JobBursts "job-bursts" job_bursts::JobBurstsModel,
    /// `dubbo::Registry`.
    Dubbo "dubbo" dubbo::DubboModel,
    /// `naming::Resolver`.
    Naming "naming" naming::NamingModel,
    /// `Heartbeat` and `Signal`.
    Heartbeat "heartbeat" heartbeat::HeartbeatModel,
    /// `EventBus`.
    Bus "bus" event_bus::EventBusModel,
    /// `Scheduler` and `Agent`.
    Scheduler "scheduler" scheduler::SchedulerModel,
    /// `Progress`.
    Progress "progress" progress::ProgressModel,
    /// Every recipe, in a directory whose ACL denies the access that it needs.
    Refused "refused" access_denied::AccessDeniedModel,
    /// Locks, semaphores and counts that each have a path of their own.
    Fresh "fresh" fresh_paths::FreshPathsModel,
    /// Holders that stall while working under a lock, a term or a claim.
    Stalled "stalled" stalled::StalledModel,
}

impl Recipe {
    /// Finds a recipe by its command-line name.
    pub fn from_name(name: &str) -> Option<Recipe> {
        Recipe::ALL.iter().copied().find(|recipe| recipe.name() == name)
    }
}

/// A `cversion` that leaves only a few sequence numbers before the counter overflows.
pub(super) const NEAR_SEQUENCE_LIMIT: i32 = i32::MAX - 3;
