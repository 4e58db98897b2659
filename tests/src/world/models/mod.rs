//! What the actors of each recipe do, and what must be true then.

mod agree;
mod barrier;
mod barrier_queue;
mod bus;
mod cache;
mod config;
mod discovery;
mod double_barrier;
mod dubbo;
mod election;
mod fifo;
mod gates;
mod group;
mod heartbeat;
mod ids;
mod jobs;
mod latch;
mod lease;
mod lock;
mod migrations;
mod multi;
mod mutex;
mod naming;
mod node;
mod number;
mod order;
mod partition;
mod progress;
mod refused;
mod rw;
mod scheduler;
mod semaphore;
mod sharded;
mod shared;
mod single;
mod stalled;
mod transactions;
mod ttl;
mod work;

use std::future::Future;
use std::pin::Pin;
use std::rc::Rc;

use zk_server::tree::Tree;

use super::faults::below;
use super::plan::Plan;
use super::stage::{Actor, Stage};

/// The life of an actor.
pub type Act = Pin<Box<dyn Future<Output = ()>>>;

/// A recipe, and what must be true of it.
pub trait Model {
    /// The node that everything is below.
    fn root(&self) -> &str;

    /// Tasks per process.
    fn roles(&self) -> usize {
        2
    }

    /// What an actor does until it is told to come to an end. It reports each success.
    fn act(self: Rc<Self>, actor: Actor) -> Act;

    /// Nodes that an operator may delete.
    fn targets(&self, tree: &Tree) -> Vec<String> {
        below(tree, self.root())
    }

    /// Looked at all the time.
    ///
    /// # Errors
    /// What must not be.
    fn check(&self, stage: &Stage) -> Result<(), String>;

    /// Looked at when all actors have come to an end, until it is so.
    ///
    /// # Errors
    /// What is still to be done.
    fn settled(&self, stage: &Stage) -> Result<(), String> {
        nothing_below(stage, self.root())
    }

    /// Looked at when everything has come to an end.
    ///
    /// # Errors
    /// What must not be.
    fn last_check(&self, _stage: &Stage) -> Result<(), String> {
        Ok(())
    }
}

/// No node may remain below a path.
pub(super) fn nothing_below(stage: &Stage, path: &str) -> Result<(), String> {
    match stage.sim.borrow().newest(|tree| below(tree, path)) {
        None => Err("nobody serves".to_owned()),
        Some(left) if left.is_empty() => Ok(()),
        Some(left) => Err(format!("nodes remain: {}", left.join(", "))),
    }
}

/// Nothing that belongs to a session may remain, wherever it is.
pub(super) fn no_ephemerals(stage: &Stage) -> Result<(), String> {
    let left = stage
        .sim
        .borrow()
        .newest(|tree| tree.all_ephemerals().map(|(_, node)| tree.path(node)).collect::<Vec<_>>());
    match left {
        None => Err("nobody serves".to_owned()),
        Some(left) if left.is_empty() => Ok(()),
        Some(left) => Err(format!("nodes remain: {}", left.join(", "))),
    }
}

/// Where nothing goes wrong, only the owner and the next two waiters are notified that a node is gone.
pub(super) fn no_herd(stage: &Stage) -> Result<(), String> {
    if !stage.plan.is_calm() {
        return Ok(());
    }
    match stage.told.borrow().iter().find(|(_, told)| told.len() > 3) {
        None => Ok(()),
        Some((node, told)) => Err(format!("{} processes were told that {node} is gone", told.len())),
    }
}

macro_rules! recipes {
    ($($(#[$doc:meta])* $variant:ident $name:literal $model:ty,)*) => {
        /// What can be tried.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
        pub enum Recipe {
            $($(#[$doc])* $variant,)*
        }

        impl Recipe {
            /// All of them.
            pub const ALL: &[Recipe] = &[$(Recipe::$variant,)*];

            /// Its name on the command line.
            pub fn name(self) -> &'static str {
                match self {
                    $(Recipe::$variant => $name,)*
                }
            }

            /// Nodes that are there from the beginning, and how many children they have had.
            pub(super) fn preset(self, sequence_end: bool) -> Vec<(String, i32)> {
                match self {
                    $(Recipe::$variant => <$model>::preset(sequence_end),)*
                }
            }

            /// The model for a run.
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
    Lock "lock" lock::LockModel,
    /// `DistributedLock` with a delay or a longest hold, and `ReentrantLock`.
    LockOptions "lock-options" lock::LockModel,
    /// `LeaderLatch`.
    Latch "latch" latch::LatchModel,
    /// `LeaderElection`.
    Election "election" election::ElectionModel,
    /// `RwLock`.
    Rw "rw" rw::RwModel,
    /// `SingleNodeLock`.
    Single "single" single::SingleModel,
    /// `Semaphore`.
    Semaphore "semaphore" semaphore::SemaphoreModel,
    /// `SemaphoreMutex`.
    Mutex "mutex" mutex::MutexModel,
    /// `MultiLock`.
    Multi "multi" multi::MultiModel,
    /// `Barrier`.
    Barrier "barrier" barrier::BarrierModel,
    /// `DoubleBarrier`.
    DoubleBarrier "double-barrier" double_barrier::DoubleBarrierModel,
    /// `BarrierQueue`.
    BarrierQueue "barrier-queue" barrier_queue::BarrierQueueModel,
    /// `FifoQueue`.
    Fifo "fifo" fifo::FifoModel,
    /// `WorkQueue`.
    Work "work" work::WorkModel,
    /// `WorkQueue` with ids.
    IdQueue "id-queue" work::WorkModel,
    /// `WorkQueue` with priorities.
    PriorityQueue "priority-queue" work::WorkModel,
    /// `WorkQueue` with delays.
    DelayQueue "delay-queue" work::WorkModel,
    /// `WorkQueue` in kazoo's layouts.
    KazooQueue "kazoo-queue" work::WorkModel,
    /// `ShardedQueue`.
    ShardedQueue "sharded-queue" sharded::ShardedModel,
    /// `AtomicLong`.
    Number "number" number::NumberModel,
    /// `TreeCache`.
    Cache "cache" cache::CacheModel,
    /// `PersistentNode`.
    Node "node" node::NodeModel,
    /// `TtlNode`.
    Ttl "ttl" ttl::TtlModel,
    /// `IdGenerator` and `CachedAtomicLong`.
    Ids "ids" ids::IdsModel,
    /// `NonBlockingLease` and `MultiNonBlockingLease`.
    Lease "lease" lease::LeaseModel,
    /// `Partitioner`.
    Partition "partition" partition::PartitionModel,
    /// `GroupMember` and `GroupMonitor`.
    Group "group" group::GroupModel,
    /// `ConfigWatch` and `Publication`.
    Config "config" config::ConfigModel,
    /// `SharedValue`, `SharedCount` and `Counter`.
    Shared "shared" shared::SharedModel,
    /// `stm`.
    Transactions "transactions" transactions::TransactionsModel,
    /// `Migrations`.
    Migrations "migrations" migrations::MigrationsModel,
    /// `ServiceDiscovery`.
    Discovery "discovery" discovery::DiscoveryModel,
    /// `jobs::JobQueue`.
    Jobs "jobs" jobs::JobsModel,
    /// `dubbo::Registry`.
    Dubbo "dubbo" dubbo::DubboModel,
    /// `naming::Resolver`.
    Naming "naming" naming::NamingModel,
    /// `Heartbeat` and `Signal`.
    Heartbeat "heartbeat" heartbeat::HeartbeatModel,
    /// `EventBus`.
    Bus "bus" bus::BusModel,
    /// `Scheduler` and `Agent`.
    Scheduler "scheduler" scheduler::SchedulerModel,
    /// `Progress`.
    Progress "progress" progress::ProgressModel,
    /// All of them, refused.
    Refused "refused" refused::RefusedModel,
    /// Holders that stall while working under a lock, a term or a claim.
    Stalled "stalled" stalled::StalledModel,
}

impl Recipe {
    /// The one with this name.
    pub fn named(name: &str) -> Option<Recipe> {
        Recipe::ALL.iter().copied().find(|recipe| recipe.name() == name)
    }
}

/// The child counter just before the end of sequence numbers.
pub(super) const BEFORE_THE_END: i32 = i32::MAX - 3;
