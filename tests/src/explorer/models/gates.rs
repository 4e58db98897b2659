//! The gates of each recipe: named await points at which the recipe explorer can pause a task and inject a fault.
//!
//! The names must match the `gate` calls in the recipes. The explorer's `gate_faults` module picks from these
//! lists.

use super::Recipe;

impl Recipe {
    /// The gates ([`zk_client::Client::gate`]) that the recipe's actors can reach.
    pub(in super::super) fn gates(self) -> &'static [&'static str] {
        const WAIT_QUEUE: &[&str] =
            &["line: join", "line: joined", "line: watch", "line: watched", "line: woken"];
        const VALUE: &[&str] = &["value.writing", "value.unknown", "marker.send"];
        const NODE: &[&str] =
            &["node.create", "node.created", "node.write", "cache.watching", "cache.read", "cache.listed"];
        match self {
            Recipe::Lock | Recipe::Fresh | Recipe::Singleton => WAIT_QUEUE,
            Recipe::Shards | Recipe::ShardOperations => &["line: joined", "line: woken", "shards: planned"],
            Recipe::LockOptions => &["line: joined", "line: woken", "lock: delay", "lock: take over"],
            Recipe::Latch => &["line: join", "line: joined", "line: watched", "line: woken", "latch.won"],
            Recipe::Election => {
                &["line: join", "line: joined", "line: watched", "line: woken", "election.won"]
            }
            Recipe::Rw => {
                &["line: join", "line: joined", "line: watched", "line: woken", "rwlock: downgrade"]
            }
            Recipe::Single => &["single node: create", "single node: watch"],
            Recipe::Semaphore => {
                &["line: joined", "line: watched", "semaphore.locked", "semaphore.full", "semaphore.granted"]
            }
            Recipe::DoubleBarrier => &["barrier.looked", "barrier.joined", "barrier.leaving"],
            Recipe::BarrierQueue => &["turn.joined", "turn.started", "turn.look", "barrier.looked"],
            Recipe::Fifo => &["fifo.listed", "fifo.read", "marker.send"],
            Recipe::Work => &["claim.lock", "claim.refused", "claim.locked", "claim.done"],
            Recipe::ShardedQueue => {
                &["line: joined", "marker.send", "claim.lock", "claim.locked", "claim.done"]
            }
            Recipe::Number | Recipe::Shared => VALUE,
            Recipe::Cache => &["cache.watching", "cache.read", "cache.listed"],
            Recipe::Node => &["node.create", "node.created", "node.write"],
            Recipe::Group => &[
                "node.create",
                "node.created",
                "node.write",
                "group.leaving",
                "cache.watching",
                "cache.read",
            ],
            Recipe::Config => &["config.publishing", "cache.watching", "cache.read"],
            Recipe::Transactions => &["stm.commit"],
            Recipe::Migrations => &["migrations.apply", "semaphore.locked", "semaphore.granted"],
            Recipe::Discovery | Recipe::Dubbo | Recipe::Naming | Recipe::Heartbeat => NODE,
            Recipe::Jobs | Recipe::JobOperations => &[
                "jobs: submit",
                "jobs: assign",
                "jobs: report",
                "jobs: expire",
                "jobs: elected",
                "jobs: change",
            ],
            Recipe::JobBursts | Recipe::JobKinds => &["jobs: assign", "jobs: report", "jobs: change"],
            Recipe::JobOrders => {
                &["jobs: assign", "jobs: report", "jobs: change", "jobs: checkpoint", "jobs: event"]
            }
            Recipe::JobWorkflows => &[
                "jobs: assign",
                "jobs: report",
                "jobs: elected",
                "jobs: change",
                "jobs: checkpoint",
                "jobs: debounce",
            ],
            Recipe::Bus => &["bus.listed", "bus.published", "marker.send"],
            Recipe::Scheduler => &["scheduler.tick", "marker.send", "line: joined"],
            Recipe::Progress => &["node.create", "node.created", "node.write", "marker.send", "cache.read"],
            _ => &[],
        }
    }
}
