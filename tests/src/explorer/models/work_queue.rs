//! Recipe explorer model for `WorkQueue` in each of its layouts (see [`Model`] for how a model is run).
//!
//! In each process, one actor puts unique items. The other claims them, and then completes, releases, requeues or
//! drops each claim.
//!
//! Invariants: an item has at most one claim at a time, items are claimed in the layout's order, no item is
//! completed twice, and no item disappears without being completed or removed.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use tokio::time::sleep;
use zk_client::{Error, Mode};
use zk_recipes::{Held, QueueLayout, RecipeError, WorkQueue};
use zk_server::internals::tree::Tree;

use super::super::holder_checker::{HoldMode, HolderChecker};
use super::queue_order::QueueOrderChecker;
use super::{Actor, ActorFuture, Env, Model, Plan, Recipe, check_no_ephemerals, descendants};

const PATH: &str = "/work";
/// Completing an item atomically creates a node here, so a second completion would fail.
const EFFECTS: &str = "/effects";

pub(super) struct WorkQueueModel {
    layout: QueueLayout,
    order: QueueOrderChecker,
    next_item: Cell<u64>,
    /// Items whose put was acknowledged.
    enqueued: RefCell<BTreeSet<u64>>,
    done: RefCell<BTreeSet<u64>>,
    /// For each item, the number of attempts to complete or remove it that did not definitely fail.
    attempts: RefCell<BTreeMap<u64, usize>>,
    /// One checker of the claims per item.
    claims: RefCell<BTreeMap<u64, Rc<HolderChecker>>>,
}

impl WorkQueueModel {
    pub fn initial_nodes(_exhaust_sequence: bool) -> Vec<(String, i32)> {
        vec![(EFFECTS.to_owned(), 0)]
    }

    pub fn new(plan: &Plan) -> Self {
        let layout = match plan.recipe {
            Recipe::IdQueue => QueueLayout::Id,
            Recipe::PriorityQueue => QueueLayout::Priority,
            Recipe::DelayQueue => QueueLayout::Delay,
            Recipe::KazooQueue if plan.seed.is_multiple_of(2) => QueueLayout::Kazoo,
            Recipe::KazooQueue => QueueLayout::KazooLocking,
            _ => QueueLayout::Plain,
        };
        let (next_item, enqueued, done, attempts, claims) = Default::default();
        WorkQueueModel {
            layout,
            order: QueueOrderChecker::new(layout, PATH),
            next_item,
            enqueued,
            done,
            attempts,
            claims,
        }
    }

    fn queue(&self, actor: &Actor) -> WorkQueue<u64> {
        let clock = actor.env.wall_clock(Duration::ZERO);
        WorkQueue::builder(actor.client(), PATH).layout(self.layout).clock(clock).build()
    }

    /// Puts an item with the ID, priority or due time that the layout requires.
    async fn put_item(&self, actor: &Actor, item: u64) -> Result<(), RecipeError> {
        let queue = self.queue(actor);
        match self.layout {
            QueueLayout::Id => queue.put_with_id(&item, &item.to_string()).await,
            QueueLayout::Priority => {
                let priority = actor.pick(&[i32::MIN, -2, 0, 1, 7]);
                queue.put_with_priority(&item, priority).await
            }
            QueueLayout::Kazoo | QueueLayout::KazooLocking => {
                queue.put_with_priority(&item, actor.random_below(4) as i32).await
            }
            QueueLayout::Delay => {
                let now = actor.env.wall_clock(Duration::ZERO)();
                queue.put_at(&item, now + actor.random_duration(8000)).await
            }
            _ if item.is_multiple_of(4) => queue.put_many([&item]).await,
            _ => queue.put(&item).await,
        }
    }

    fn record_attempt(&self, item: u64) {
        *self.attempts.borrow_mut().entry(item).or_default() += 1;
    }

    /// Records that an attempt to complete or remove an item had no effect.
    fn retract_attempt(&self, item: u64) {
        if let Some(attempts) = self.attempts.borrow_mut().get_mut(&item) {
            *attempts -= 1;
        }
    }

    /// Checks the number of nodes that `remove` reported for an item.
    fn check_removal(&self, actor: &Actor, item: u64, count: usize) {
        if count == 0 {
            self.retract_attempt(item);
        } else if count > 1 || !self.done.borrow_mut().insert(item) {
            actor.violation(format!(
                "{item} was removed more than once or after its completion ({count} nodes)"
            ));
        }
    }

    /// Removes a random item by its ID. The item may be claimed, already completed or not yet put.
    async fn remove(&self, actor: &Actor) {
        let item = actor.random_below(self.next_item.get() + 1);
        actor.set_status(format!("removing {item}"));
        self.record_attempt(item);
        match actor.maybe_cancel(self.queue(actor).remove(&item.to_string())).await {
            None => {}
            Some(Ok(count)) => self.check_removal(actor, item, count),
            Some(Err(RecipeError::Unknown { .. })) => {}
            Some(Err(RecipeError::Client(error))) if error.is_retryable() => {}
            Some(Err(error)) if error.is_session_expired() => {}
            Some(Err(error)) => actor.violation(format!("remove failed: {error}")),
        }
    }

    async fn put(&self, actor: &Actor) {
        let item = self.next_item.get();
        self.next_item.set(item + 1);
        actor.set_status(format!("putting {item}"));
        match actor.maybe_cancel(self.put_item(actor, item)).await {
            None | Some(Err(RecipeError::Unknown { .. })) => {}
            Some(Ok(())) => {
                self.enqueued.borrow_mut().insert(item);
                actor.record_success();
            }
            Some(Err(error)) => actor.violation(format!("put failed: {error}")),
        }
    }

    /// Claims an item, holds it for a while, and disposes of the claim in a random way.
    async fn consume(&self, actor: &Actor) {
        let queue = self.queue(actor);
        actor.set_status("claiming an item");
        let tries_first = actor.chance(0.2);
        let claim = actor.maybe_cancel(async {
            match if tries_first { queue.try_claim().await? } else { None } {
                Some(claim) => Ok(claim),
                None => queue.claim().await,
            }
        });
        let started = self.order.begin_wait(actor);
        let claim = tokio::select! {
            biased;
            claim = claim => claim,
            () = actor.until_finishing() => None,
        };
        self.order.end_wait(actor);
        let claim = match claim {
            None => return,
            Some(Ok(claim)) => Rc::new(claim),
            Some(Err(error)) => return actor.violation(format!("claim failed: {error}")),
        };
        let item = *claim.item();
        actor.set_status(format!("working on {item}"));
        if claim.is_held() {
            self.order.check_claim(actor, claim.item_path(), started);
        }
        let holders = self.claims.borrow_mut().entry(item).or_default().clone();
        holders.add(actor, &claim, HoldMode::Exclusive, true);
        if self.done.borrow().contains(&item) && claim.is_held() {
            actor.violation(format!("{item} was claimed after its completion"));
        }
        actor.record_success();
        tokio::select! {
            biased;
            reason = claim.lost() => actor.trace(|| format!("lost ownership: {reason}")),
            () = sleep(actor.random_duration(3000)) => {}
        }
        let Ok(claim) = Rc::try_unwrap(claim) else { return };
        match if actor.is_finishing() { 9 } else { actor.random_below(10) } {
            0 => drop(claim),
            1 => {
                actor.set_status(format!("releasing {item}"));
                if let Some(Err(error)) = actor.maybe_cancel(claim.release()).await {
                    actor.violation(format!("release failed: {error}"));
                }
            }
            2 => {
                actor.set_status(format!("requeueing {item}"));
                match actor.maybe_cancel(claim.requeue()).await {
                    None | Some(Ok(()) | Err(RecipeError::Lost(_) | RecipeError::Unknown { .. })) => {}
                    Some(Err(error)) if error.is_session_expired() => {}
                    Some(Err(error)) => actor.violation(format!("requeue failed: {error}")),
                }
            }
            _ => {
                actor.set_status(format!("completing {item}"));
                let effect = format!("{EFFECTS}/{item}");
                self.record_attempt(item);
                let done = claim.done_with(|multi| multi.create(&effect, "", Mode::Persistent));
                match actor.maybe_cancel(done).await {
                    None | Some(Err(RecipeError::Unknown { .. })) => {}
                    Some(Ok(())) => {
                        actor.trace(|| format!("completed {item}"));
                        if !self.done.borrow_mut().insert(item) {
                            actor.violation(format!("{item} was completed twice"));
                        }
                    }
                    Some(Err(RecipeError::Lost(_))) => self.retract_attempt(item),
                    Some(Err(error)) if error.is_session_expired() => {}
                    Some(Err(RecipeError::Client(Error::Multi { index, code, .. }))) => {
                        actor.violation(format!("completing {item}: operation {index} failed with {code}"));
                    }
                    Some(Err(error)) => actor.violation(format!("done failed: {error}")),
                }
            }
        }
    }
}

impl Model for WorkQueueModel {
    fn root(&self) -> &str {
        PATH
    }

    fn run_actor(self: Rc<Self>, actor: Actor) -> ActorFuture {
        Box::pin(async move {
            while !actor.is_finishing() {
                if actor.role == 0 {
                    actor.random_sleep(3000).await;
                    self.put(&actor).await;
                    if self.layout == QueueLayout::Id && actor.chance(0.3) {
                        self.remove(&actor).await;
                    }
                } else {
                    actor.random_sleep(1000).await;
                    self.consume(&actor).await;
                }
            }
            actor.set_status("finished");
        })
    }

    fn deletable_nodes(&self, tree: &Tree) -> Vec<String> {
        let mut nodes = descendants(tree, PATH);
        nodes.extend(tree.find(PATH).map(|_| PATH.to_owned()));
        nodes
    }

    fn check(&self, env: &Env) -> Result<(), String> {
        self.order.check(env)?;
        self.claims.borrow().values().try_for_each(|holders| holders.check(env))
    }

    fn check_cleanup(&self, env: &Env) -> Result<(), String> {
        // Items may remain, but claims may not.
        check_no_ephemerals(env)
    }

    fn check_final(&self, env: &Env) -> Result<(), String> {
        if !env.operator_deletions.borrow().is_empty() {
            return Ok(());
        }
        let remaining = env.sim.borrow().with_newest_tree(|tree| {
            let items = descendants(tree, &self.order.items).into_iter().filter_map(|path| {
                let data = tree.data(tree.find(&path)?)?.to_vec();
                // Curator's item format frames the payload with a length and an end marker, which are not ASCII
                // digits here.
                let text: String =
                    data.iter().filter(|b| b.is_ascii_digit()).map(|b| char::from(*b)).collect();
                text.parse::<u64>().ok()
            });
            items.collect::<BTreeSet<u64>>()
        });
        let remaining = remaining.ok_or("no server is available")?;
        let (done, attempts) = (self.done.borrow(), self.attempts.borrow());
        let maybe_done = |item: &u64| attempts.get(item).is_some_and(|attempts| *attempts > 0);
        let is_lost = |item: &&u64| !remaining.contains(item) && !done.contains(item) && !maybe_done(item);
        let enqueued = self.enqueued.borrow();
        let lost: Vec<&u64> = enqueued.iter().filter(is_lost).collect();
        if lost.is_empty() { Ok(()) } else { Err(format!("items were lost: {lost:?}")) }
    }
}
