//! Recipe explorer model for `FifoQueue` (see [`Model`] for how a model is run).
//!
//! In each process, one actor offers unique items and two actors take them. A fault may delete the queue's
//! directory while it is in use.
//!
//! Invariants: no item is taken twice, only offered items are taken, items come out in order, and an item is
//! missing only if a take accounts for it whose process or session has ended.

use std::cell::{Cell, RefCell, RefMut};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::rc::Rc;
use std::time::Duration;

use tokio::time::sleep;
use zk_proto::{SessionId, Zxid};
use zk_recipes::{FifoQueue, QueueLayout, RecipeError};
use zk_server::internals::tree::Tree;

use super::queue_order::QueueOrderChecker;
use super::{Actor, ActorFuture, Env, Model, Plan, check_no_descendants, descendants};
use crate::sim::{Micros, SECOND};

const PATH: &str = "/queue";

#[derive(Default)]
pub(super) struct FifoQueueModel {
    order: QueueOrderChecker,
    /// One queue handle per process, shared by its actors.
    queues: RefCell<BTreeMap<usize, FifoQueue<u64>>>,
    /// The node path of each item that has been seen in the queue.
    item_paths: RefCell<BTreeMap<u64, String>>,
    /// The zxid up to which `item_paths` is current.
    observed_zxid: Cell<Option<Zxid>>,
    next_item: Cell<u64>,
    /// Items whose offer was acknowledged.
    offered: RefCell<BTreeSet<u64>>,
    /// Items whose offer was started, whatever its outcome.
    attempted: RefCell<BTreeSet<u64>>,
    taken: RefCell<BTreeSet<u64>>,
    /// The number of takes with an unknown outcome, each of which may have removed an item.
    unknown_takes: Cell<u64>,
    /// When and in which session the cancelled takes of each process began. Its next takes continue them.
    cancelled: RefCell<BTreeMap<usize, VecDeque<(Micros, SessionId)>>>,
}

impl FifoQueueModel {
    pub fn initial_nodes(_exhaust_sequence: bool) -> Vec<(String, i32)> {
        Vec::new()
    }

    pub fn new(_plan: &Plan) -> Self {
        let mut order = QueueOrderChecker::new(QueueLayout::Plain, PATH);
        // A listing is used for a second, and the work of a cancelled take waits for another.
        order.return_delay = 2 * SECOND;
        FifoQueueModel { order, ..FifoQueueModel::default() }
    }

    fn queue(&self, actor: &Actor) -> FifoQueue<u64> {
        let mut queues = self.queues.borrow_mut();
        queues.entry(actor.process.id).or_insert_with(|| FifoQueue::new(actor.client(), PATH)).clone()
    }

    async fn offer(&self, actor: &Actor) {
        let item = self.next_item.replace(self.next_item.get() + 1);
        self.attempted.borrow_mut().insert(item);
        actor.set_status(format!("offering {item}"));
        let queue = self.queue(actor);
        match actor.maybe_cancel(queue.put(&item)).await {
            None => {}
            Some(Ok(())) => {
                self.offered.borrow_mut().insert(item);
                actor.record_success();
            }
            Some(Err(RecipeError::Unknown { data })) if data.is_some() => {}
            // An item that was put back into a new directory has the next name, until it is taken.
            Some(Err(RecipeError::SequenceExhausted(_))) if actor.env.operator_deleted(PATH) => {}
            Some(Err(error)) => actor.violation(format!("offer failed: {error}")),
        }
    }

    async fn take(&self, actor: &Actor) {
        let queue = self.queue(actor);
        let variant = actor.random_below(2);
        actor.set_status(format!("taking (variant {variant})"));
        // Count the take as unknown until its result arrives.
        self.unknown_takes.set(self.unknown_takes.get() + 1);
        let session = actor.client().session_id();
        let take = async {
            match variant {
                0 => queue.try_take().await,
                _ => queue.take().await.map(Some),
            }
        };
        let take = actor.maybe_cancel(take);
        let started = if variant == 0 { actor.env.now_us() } else { self.order.begin_wait(actor) };
        let cancelled =
            || RefMut::map(self.cancelled.borrow_mut(), |all| all.entry(actor.process.id).or_default());
        let (started, session) = cancelled().pop_front().unwrap_or((started, session));
        let taken = tokio::select! {
            biased;
            taken = take => taken,
            () = actor.until_finishing() => None,
        };
        self.order.end_wait(actor);
        let Some(taken) = taken else {
            cancelled().push_back((started, session));
            return self.account_for_cancellation(actor).await;
        };
        match taken {
            Ok(item) => {
                self.unknown_takes.set(self.unknown_takes.get() - 1);
                actor.record_success();
                let Some(item) = item else { return };
                actor.trace(|| format!("took {item}"));
                // A take deletes its item by name. If the directory is recreated between the read and the delete,
                // it removes the new item of the same name instead.
                let was_recreated = actor.env.operator_deleted(PATH);
                if !self.taken.borrow_mut().insert(item) && !was_recreated {
                    actor.violation(format!("{item} was taken twice"));
                }
                if !self.attempted.borrow().contains(&item) {
                    actor.violation(format!("{item} was taken but never offered"));
                }
                let name = self.item_paths.borrow().get(&item).cloned();
                if let Some(name) = name.filter(|_| !was_recreated) {
                    self.order.check_claim(actor, &name, started);
                }
            }
            // A lost reply alone leaves no doubt.
            Err(RecipeError::Unknown { data: Some(_) })
                if actor.client().connected().await.ok() != Some(session) =>
            {
                actor.trace(|| "outcome unknown".into());
            }
            Err(error) => actor.violation(format!("take failed: {error}")),
        }
    }

    /// A cancelled take has lost nothing, unless its session ends before it has put its item back.
    async fn account_for_cancellation(&self, actor: &Actor) {
        let session = actor.client().pinned();
        loop {
            // The write orders this after the take's requests.
            let markers = async {
                session.multi().check("/", None).await?;
                session.ephemerals("/queue-ops").await
            };
            match markers.await {
                Ok(markers) if markers.is_empty() => {
                    return self.unknown_takes.set(self.unknown_takes.get() - 1);
                }
                Err(error) if error.is_session_fatal() => return,
                _ => sleep(Duration::from_millis(100)).await,
            }
        }
    }

    /// Records the node paths of the items that are in the queue now.
    fn observe(&self, env: &Env) {
        let zxid = env.last_zxid();
        if zxid.is_none() || zxid == self.observed_zxid.replace(zxid) {
            return;
        }
        let mut item_paths = self.item_paths.borrow_mut();
        for path in env.children(PATH).unwrap_or_default() {
            let item = env.data(&path).and_then(|data| std::str::from_utf8(&data).ok()?.parse().ok());
            if let Some(item) = item {
                item_paths.insert(item, path);
            }
        }
    }
}

impl Model for FifoQueueModel {
    fn root(&self) -> &str {
        PATH
    }

    fn actors_per_process(&self) -> usize {
        3
    }

    fn run_actor(self: Rc<Self>, actor: Actor) -> ActorFuture {
        Box::pin(async move {
            while !actor.is_finishing() {
                if actor.role == 0 {
                    actor.random_sleep(1500).await;
                    self.offer(&actor).await;
                } else {
                    actor.random_sleep(1500).await;
                    self.take(&actor).await;
                }
            }
            // All actors drain the queue together.
            actor.set_status("draining the queue");
            let queue = self.queue(&actor);
            loop {
                match queue.try_take().await {
                    Ok(None) => break,
                    Ok(Some(item)) if !self.taken.borrow_mut().insert(item) => {
                        actor.violation(format!("{item} was taken twice"));
                    }
                    Ok(Some(_)) => {}
                    Err(error) => {
                        actor.trace(|| format!("failed: {error}"));
                        self.unknown_takes.set(self.unknown_takes.get() + 1);
                        sleep(Duration::from_millis(100)).await;
                    }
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
        self.observe(env);
        self.order.check(env)
    }

    fn check_cleanup(&self, env: &Env) -> Result<(), String> {
        check_no_descendants(env, PATH)?;
        check_no_descendants(env, "/queue-ops")
    }

    fn check_final(&self, env: &Env) -> Result<(), String> {
        let taken = self.taken.borrow();
        let lost: Vec<u64> = self.offered.borrow().difference(&taken).copied().collect();
        if lost.len() as u64 > self.unknown_takes.get() && env.operator_deletions.borrow().is_empty() {
            return Err(format!(
                "items {lost:?} were lost, but only {} takes had an unknown outcome",
                self.unknown_takes.get()
            ));
        }
        Ok(())
    }
}
