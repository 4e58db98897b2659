//! Recipe explorer model for the operations on `Shards` (see [`Model`] for how a model is run).
//!
//! Each process has a replica that keeps restarting, and an operator. That adds and removes a shard of its own, which may also be in
//! the list, and moves shards and drains replicas. One shard always fails.
//!
//! Invariants: no shard has two holders, and the set has every acknowledged change. In the end, exactly its shards run without a break,
//! where they were moved to, and not on a drained replica.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::{Instant, sleep, timeout};
use zk_client::Error;
use zk_recipes::{Held, RecipeError, Shards, TaskCtx};
use zk_server::internals::tree::Tree;

use super::{Actor, ActorFuture, Env, Model, Plan, check_no_ephemerals, descendants};

const PATH: &str = "/tasks";
const BAD: &str = "bad";
const LIST: [&str; 6] = ["a", "b", "c", BAD, "own-0", "own-1"];
/// Several turns of the shard that fails.
const UNBROKEN: Duration = Duration::from_secs(3);

struct Run {
    shard: String,
    replica: String,
    ctx: TaskCtx,
    since: Instant,
}

/// By the nodes of their locks.
type Runs = Arc<Mutex<BTreeMap<String, Run>>>;

/// Lists a run until it is dropped.
struct Listed(Runs, String);

impl Drop for Listed {
    fn drop(&mut self) {
        let run = self.0.lock().remove(&self.1);
        drop(run);
    }
}

#[derive(Default)]
pub(super) struct ShardOperationsModel {
    runs: Runs,
    /// Whether each operator's shard is in the set. `None` while that changes.
    expected: RefCell<BTreeMap<String, Option<bool>>>,
}

fn replica_of(process: usize) -> String {
    format!("replica-{process}")
}

impl ShardOperationsModel {
    pub fn initial_nodes(_exhaust_sequence: bool) -> Vec<(String, i32)> {
        Vec::new()
    }

    pub fn new(_: &Plan) -> Self {
        ShardOperationsModel::default()
    }

    /// One life of a replica.
    async fn live(&self, actor: &Actor, shards: Shards) -> Result<(), RecipeError> {
        let (runs, replica) = (self.runs.clone(), replica_of(actor.process.id));
        let task = async move |shard: String, ctx: TaskCtx| {
            let (_listed, fails) = (Listed(runs.clone(), ctx.path().to_owned()), shard == BAD);
            runs.lock().insert(
                ctx.path().to_owned(),
                Run { shard, replica, ctx: ctx.clone(), since: Instant::now() },
            );
            if !fails {
                ctx.stop_requested().await;
            }
            sleep(Duration::from_millis(50)).await;
            if fails { Err("as planned") } else { Ok(()) }
        };
        let life = Instant::now() + Duration::from_millis(actor.random_below(15_000));
        let end = async {
            while !actor.is_finishing() && (actor.is_healthy() || Instant::now() < life) {
                match self.unsettled(&actor.env).filter(|_| actor.is_healthy()) {
                    Some(reason) => actor.set_status(reason),
                    None => actor.record_success(),
                }
                sleep(Duration::from_millis(200)).await;
            }
        };
        actor.maybe_cancel(Box::pin(shards.run_until(end, task))).await.unwrap_or(Ok(()))
    }

    async fn operate(&self, actor: &Actor, shards: &Shards) -> Result<(), RecipeError> {
        let own = format!("own-{}", actor.process.id);
        let processes = Vec::from_iter(actor.env.live_processes().iter().map(|process| process.id));
        let (replica, shard, action) =
            (replica_of(actor.pick(&processes)), actor.pick(&LIST), actor.random_below(8));
        actor.set_status(format!("action {action} on {shard} and {replica}"));
        let result = match action {
            0..4 => {
                let is_added = action < 2;
                self.expected.borrow_mut().insert(own.clone(), None);
                if is_added {
                    shards.add(&own).await?
                } else {
                    shards.remove(&own).await?
                }
                self.expected.borrow_mut().insert(own.clone(), Some(is_added));
                if shards.list().await?.contains(&own) != is_added {
                    actor.violation(format!("the set has lost the change of {own} to {is_added}"));
                }
                Ok(())
            }
            4 | 5 => timeout(UNBROKEN, shards.move_to(shard, &replica)).await.unwrap_or(Ok(())),
            6 => timeout(UNBROKEN, shards.drain(&replica)).await.unwrap_or(Ok(())),
            _ => shards.resume(&replica).await.map(drop),
        };
        match result {
            Err(RecipeError::Client(Error::InvalidArgument(_))) => Ok(()),
            result => result,
        }
    }

    /// What is not yet as the operators have left it.
    fn unsettled(&self, env: &Env) -> Option<String> {
        let (runs, mut expected) = (self.runs.lock(), self.expected.borrow().clone());
        LIST.iter()
            .filter(|shard| **shard != BAD)
            .for_each(|shard| _ = expected.entry(shard.to_string()).or_insert(Some(true)));
        let is_drained = |replica: &str| env.data(&format!("{PATH}/plan/drained/{replica}")).is_some();
        let takers = env.live_processes().into_iter().map(|process| replica_of(process.id));
        let takers = BTreeSet::from_iter(takers.filter(|replica| !is_drained(replica)));
        expected.into_iter().find_map(|(shard, is_wanted)| {
            let pin = env.data(&format!("{PATH}/plan/pins/{shard}"));
            let pin = pin
                .and_then(|name| env.data(&format!("{PATH}/plan/alive/{}", String::from_utf8_lossy(&name))));
            let is_right = match runs.values().find(|run| run.shard == shard) {
                None => !is_wanted?,
                Some(Run { replica, since, .. }) => {
                    is_wanted?
                        && since.elapsed() >= UNBROKEN
                        && (takers.is_empty() || takers.contains(replica))
                        && pin.is_none_or(|id| id == replica.as_bytes())
                }
            };
            (!is_right).then(|| format!("waiting for {shard} to settle"))
        })
    }
}

impl Model for ShardOperationsModel {
    fn root(&self) -> &str {
        PATH
    }

    fn run_actor(self: Rc<Self>, actor: Actor) -> ActorFuture {
        Box::pin(async move {
            let shards = Shards::new(actor.client(), PATH, LIST, &replica_of(actor.process.id));
            let shards = shards.min_uptime(Duration::from_millis(700)).grace(Duration::from_millis(500));
            while !actor.is_finishing() {
                let result = match actor.role {
                    0 => Box::pin(self.live(&actor, shards.clone())).await,
                    _ if actor.is_healthy() => shards.owner("a").await.map(|_| actor.record_success()),
                    _ => Box::pin(self.operate(&actor, &shards)).await.map(|()| actor.record_success()),
                };
                if let Err(error) = result {
                    return actor.violation(error.to_string());
                }
                actor.random_sleep(1000).await;
            }
            actor.set_status("finished");
        })
    }

    /// The operator may delete what the replicas can restore.
    fn deletable_nodes(&self, tree: &Tree) -> Vec<String> {
        let restored =
            ["planner", "plan/alive", "plan/shares", "plan/pins"].map(|node| format!("{PATH}/{node}"));
        let mut nodes = descendants(tree, PATH);
        nodes.retain(|path| restored.iter().any(|node| path.starts_with(node)));
        nodes
    }

    fn check(&self, env: &Env) -> Result<(), String> {
        let (runs, mut shards) = (self.runs.lock(), BTreeSet::new());
        let holds = |run: &Run| {
            run.ctx.is_held()
                && !env.operator_expired(run.ctx.client().pinned_session().expect("a pinned client"))
        };
        match runs.values().find(|run| holds(run) && !shards.insert(&run.shard)) {
            Some(run) => Err(format!("mutual exclusion violated for {}", run.shard)),
            None => Ok(()),
        }
    }

    fn check_cleanup(&self, env: &Env) -> Result<(), String> {
        check_no_ephemerals(env)
    }
}
