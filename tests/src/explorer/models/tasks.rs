//! Recipe explorer model for `Singleton` and `Shards` (see [`Model`] for how a model is run).
//!
//! Each process has two replicas, which keep restarting under new IDs, by a shutdown or by dropping their future. The second is
//! in a crash loop, also after the faults have stopped. Tasks fail, panic, ignore the signal to stop, or leave work behind that
//! retains their node.
//!
//! Invariants: those of the [`HolderChecker`]; no task starts while another's work goes on in a live session; and in the end,
//! the replicas that stay up run every task without a break, in even shares or by their priority.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};
use tokio::time::{Instant, sleep};
use zk_client::SessionId;
use zk_recipes::{Held, Layout, OnSuspend, RetainedNode, Shards, Singleton, TaskCtx};

use super::super::holder_checker::{HoldMode, HolderChecker};
use super::{Actor, ActorFuture, Env, Model, Plan, Recipe, check_no_ephemerals};

const PATH: &str = "/tasks";
const SHARDS: [&str; 5] = ["a", "b", "c", "d", "e"];
const MIN_UPTIME: Duration = Duration::from_millis(700);
const GRACE: Duration = Duration::from_millis(500);
/// Several lives of a replica in a crash loop.
const UNBROKEN: Duration = Duration::from_secs(3);

/// A task's work, by its node.
type Ledger = Arc<Mutex<BTreeMap<String, Work>>>;

#[derive(Debug, Clone)]
struct Work {
    task: usize,
    replica: (usize, usize),
    session: SessionId,
    since: Instant,
}

/// Lists work in the ledger until it is dropped.
struct Entry(Ledger, TaskCtx, #[expect(dead_code, reason = "kept for its drop")] Option<RetainedNode>);

impl Drop for Entry {
    fn drop(&mut self) {
        self.0.lock().unwrap().remove(self.1.path());
    }
}

/// The application's task. It must be `Send`, so it passes its context to the actor.
#[derive(Clone)]
struct Task {
    ledger: Ledger,
    replica: (usize, usize),
    started: UnboundedSender<(usize, TaskCtx)>,
    rng: Arc<Mutex<fastrand::Rng>>,
    /// Until when it may fail.
    fails_until: Instant,
}

impl Task {
    async fn run(self, task: usize, ctx: TaskCtx) -> Result<(), &'static str> {
        let mut rng = self.rng.lock().unwrap().fork();
        let (session, since) = (ctx.client().pinned_session().expect("a pinned client"), Instant::now());
        let work = Work { task, replica: self.replica, session, since };
        self.ledger.lock().unwrap().insert(ctx.path().to_owned(), work);
        let _ = self.started.send((task, ctx.clone()));
        let (linger, life) = (Duration::from_millis(rng.u64(..1000)), Duration::from_millis(rng.u64(..4000)));
        let _entry = if rng.u8(..3) == 0 {
            let (entry, lost) = (Entry(self.ledger, ctx.clone(), Some(ctx.retain_node())), ctx.lost());
            tokio::spawn(async move {
                lost.await;
                sleep(linger).await;
                drop(entry);
            });
            None
        } else {
            Some(Entry(self.ledger, ctx.clone(), None))
        };
        match rng.u8(..8) {
            choice @ ..3 if since + life < self.fails_until => {
                sleep(life).await;
                match choice {
                    0 => return Err("a failure"),
                    // Unlike `panic!`, this does not count as a fault of the run.
                    1 => std::panic::resume_unwind(Box::new("a panic")),
                    _ => {}
                }
            }
            ..6 => {
                ctx.stop_requested().await;
                sleep(linger).await;
            }
            _ => std::future::pending().await,
        }
        Ok(())
    }
}

pub(super) struct TasksModel {
    is_singleton: bool,
    layout: Layout,
    ledger: Ledger,
    holders: [HolderChecker; SHARDS.len()],
    /// The priority of the replica that stays up in each process.
    priorities: RefCell<BTreeMap<usize, u32>>,
}

impl TasksModel {
    pub fn initial_nodes(_exhaust_sequence: bool) -> Vec<(String, i32)> {
        SHARDS.iter().map(|shard| (format!("/data-{shard}"), 0)).collect()
    }

    pub fn new(plan: &Plan) -> Self {
        let layout = if plan.seed.is_multiple_of(4) { Layout::CuratorAndKazoo } else { Layout::Curator };
        let (ledger, holders, priorities) = Default::default();
        TasksModel { is_singleton: plan.recipe == Recipe::Singleton, layout, ledger, holders, priorities }
    }

    /// One life of a replica.
    async fn live(&self, actor: &Actor, id: &str) {
        let is_looping = actor.role == 1;
        let life = if is_looping { MIN_UPTIME.mul_f64(0.9) } else { Duration::from_secs(15) };
        let life = life.mul_f64(actor.random_below(1000) as f64 / 1000.0);
        let priority = actor.pick(&[0, 0, 1, 2]) + 3 * u32::from(is_looping);
        if !is_looping {
            self.priorities.borrow_mut().insert(actor.process.id, priority);
        }
        let end = || async {
            tokio::select! {
                biased;
                () = actor.until_finishing() => return,
                () = sleep(life) => {}
            }
            if actor.is_healthy() && !is_looping {
                actor.until_finishing().await;
            }
        };
        let (started, mut contexts) = unbounded_channel();
        let task = Task {
            ledger: self.ledger.clone(),
            replica: (actor.process.id, actor.role),
            started,
            rng: Arc::new(Mutex::new(fastrand::Rng::with_seed(actor.random_below(u64::MAX)))),
            fails_until: Instant::now() + if actor.is_healthy() { Duration::ZERO } else { life },
        };
        let on_suspend = actor.pick(&[OnSuspend::Lease, OnSuspend::Lease, OnSuspend::Strict]);
        let is_dropped = actor.chance(0.3);
        actor.set_status(format!("running as {id} for {life:?} with priority {priority}"));
        let run = async {
            if self.is_singleton {
                let singleton =
                    Singleton::new(actor.client(), PATH, id).layout(self.layout.clone()).priority(priority);
                let singleton = singleton.min_uptime(MIN_UPTIME).grace(GRACE).on_suspend(on_suspend);
                singleton.run_until(end(), async |ctx| task.clone().run(0, ctx).await).await
            } else {
                let shards = Shards::new(actor.client(), PATH, SHARDS, id);
                let shards = shards.min_uptime(MIN_UPTIME).grace(GRACE).on_suspend(on_suspend);
                let index =
                    |shard: String| SHARDS.iter().position(|name| *name == shard).expect("a known shard");
                shards.run_until(end(), move |shard, ctx| task.run(index(shard), ctx)).await
            }
        };
        let observe = async {
            let mut held: Vec<(usize, Rc<TaskCtx>)> = Vec::new();
            loop {
                sleep(Duration::from_millis(20 + actor.random_below(200))).await;
                while let Ok((task, ctx)) = contexts.try_recv() {
                    let ctx = Rc::new(ctx);
                    self.holders[task].add_published(actor, &ctx, HoldMode::Exclusive, true);
                    held.push((task, ctx));
                }
                held.retain(|(_, ctx)| ctx.is_held());
                if !held.is_empty() {
                    let (task, ctx) = actor.pick(&held);
                    self.holders[task].fenced_write(actor, &*ctx, &format!("/data-{}", SHARDS[task])).await;
                }
                if if actor.is_healthy() { self.is_settled(&actor.env) } else { !held.is_empty() } {
                    actor.record_success();
                }
            }
        };
        tokio::select! {
            biased;
            () = end(), if is_dropped => {}
            result = run => if let Err(error) = result {
                actor.violation(format!("run_until failed: {error}"));
            },
            never = observe => never,
        }
    }

    fn is_settled(&self, env: &Env) -> bool {
        let alive: Vec<_> = env.live_processes().iter().map(|process| process.id).collect();
        let ledger = self.ledger.lock().unwrap();
        let is_unbroken = |work: &&Work| work.replica.1 == 0 && work.since.elapsed() >= UNBROKEN;
        let owners: Vec<_> = ledger.values().filter(is_unbroken).map(|work| work.replica.0).collect();
        if self.is_singleton {
            let priority = |process: &usize| self.priorities.borrow().get(process).copied();
            return matches!(owners[..], [owner] if alive.contains(&owner) && alive.iter().all(|other| priority(other) <= priority(&owner)));
        }
        let shares = alive.iter().map(|process| owners.iter().filter(|owner| *owner == process).count());
        let fair = SHARDS.len() / alive.len()..=SHARDS.len().div_ceil(alive.len());
        shares.clone().sum::<usize>() == SHARDS.len() && shares.clone().all(|share| fair.contains(&share))
    }
}

impl Model for TasksModel {
    fn root(&self) -> &str {
        PATH
    }

    fn run_actor(self: Rc<Self>, actor: Actor) -> ActorFuture {
        Box::pin(async move {
            for life in (0..).take_while(|_| !actor.is_finishing()) {
                actor.random_sleep(1000).await;
                self.live(&actor, &format!("{}-{life}", actor.name())).await;
            }
            actor.set_status("finished");
        })
    }

    fn check(&self, env: &Env) -> Result<(), String> {
        self.holders.iter().try_for_each(|holders| holders.check(env))?;
        let ledger = self.ledger.lock().unwrap();
        for (node, work) in ledger.iter() {
            let successor = ledger
                .iter()
                .find(|(other, next)| *other != node && next.task == work.task && next.since >= work.since);
            let is_alive = |work: &Work| {
                env.plan.servers.voters == 1
                    && env.sim.borrow().with_newest_tree(|tree| tree.has_session(work.session.0))
                        == Some(true)
                    || env.plan.circumstances.is_survivable
            };
            if let Some((other, next)) = successor
                && is_alive(work)
                && is_alive(next)
                && !env.operator_deleted(node)
                && !env.operator_deleted(other)
            {
                return Err(format!("{other} started while the work under {node} went on"));
            }
        }
        Ok(())
    }

    fn check_cleanup(&self, env: &Env) -> Result<(), String> {
        check_no_ephemerals(env)
    }
}
