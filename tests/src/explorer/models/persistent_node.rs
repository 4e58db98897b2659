//! Recipe explorer model for `PersistentNode` (see [`Model`] for how a model is run).
//!
//! Actors maintain a node in a random mode, update its data, and close or drop it.
//!
//! Invariants: once the faults have stopped, the node exists with the latest data; it is gone after `close`; and
//! no node is left behind, which also rules out duplicates of a sequential node.
//!
//! An *actor* is a task of a simulated client process. A run injects faults, then is *healthy* (every actor must
//! record a success), then *finishing* (actors exit). `maybe_cancel` may drop an operation, and then yields `None`.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use tokio::time::sleep;
use zk_recipes::{PersistentNode, PersistentNodeMode, PersistentNodeState, RecipeError};

use super::{Actor, ActorFuture, Env, Model, Plan, descendants};

const PATH: &str = "/kept";

#[derive(Default)]
pub(super) struct PersistentNodeModel {
    /// Nodes in persistent mode, which remain if their process crashes before deleting them.
    may_remain: RefCell<BTreeSet<String>>,
}

impl PersistentNodeModel {
    /// The znodes that exist at the start, each with its next sequence number.
    pub fn initial_nodes(_exhaust_sequence: bool) -> Vec<(String, i32)> {
        vec![(PATH.to_owned(), 0)]
    }

    pub fn new(_plan: &Plan) -> Self {
        PersistentNodeModel::default()
    }

    /// Uses one `PersistentNode` from start to close. `iteration` makes its path and data unique.
    async fn run_once(&self, actor: &Actor, iteration: u64) {
        let mode = actor.pick(&[
            PersistentNodeMode::Ephemeral,
            PersistentNodeMode::Ephemeral,
            PersistentNodeMode::EphemeralSequential,
            PersistentNodeMode::Persistent,
        ]);
        // An actor reuses its path in ephemeral mode, and takes a new one each time in the other modes.
        let requested_path = match mode {
            PersistentNodeMode::Ephemeral => format!("{PATH}/{}-e", actor.name()),
            PersistentNodeMode::EphemeralSequential => format!("{PATH}/{}-{iteration}-s-", actor.name()),
            PersistentNodeMode::Persistent => format!("{PATH}/{}-{iteration}-p", actor.name()),
        };
        let mut data = format!("{iteration}.0");
        let builder = PersistentNode::builder(actor.client(), &requested_path, data.clone()).mode(mode);
        if mode == PersistentNodeMode::Persistent {
            self.may_remain.borrow_mut().insert(requested_path.clone());
        }
        actor.set_status(format!("maintaining {requested_path} ({mode:?})"));
        let node = match actor.maybe_cancel(builder.start()).await {
            None => return,
            Some(Ok(node)) => node,
            Some(Err(RecipeError::Taken { owner })) => {
                // The path is occupied by this actor's previous node, which is still being deleted or belongs to
                // an earlier session.
                actor.trace(|| format!("taken by {owner}"));
                return sleep(Duration::from_millis(200)).await;
            }
            Some(Err(error)) if error.is_session_expired() => return,
            Some(Err(error)) => return actor.violation(format!("start failed: {error}")),
        };
        for change in 1..2 + actor.random_below(4) {
            tokio::select! {
                biased;
                () = actor.until_finishing() => {}
                () = sleep(actor.random_duration(5000)) => {}
            }
            data = format!("{iteration}.{change}");
            actor.set_status(format!("writing {data} to {requested_path}"));
            match actor.maybe_cancel(node.set_data(data.clone())).await {
                None => {}
                Some(Ok(())) => {
                    actor.record_success();
                    self.await_data(actor, &node, &data).await;
                }
                Some(Err(error)) => return actor.violation(format!("set_data failed: {error}")),
            }
        }
        if actor.chance(0.3) {
            actor.set_status("dropping its node");
            return drop(node);
        }
        let path = node.path();
        actor.set_status(format!("closing {requested_path}"));
        let closed = actor.maybe_cancel(node.close()).await;
        // Ephemeral mode is exempt, because its path is reused.
        if let (Some(Ok(())), Some(path)) = (&closed, &path)
            && mode != PersistentNodeMode::Ephemeral
            && (mode == PersistentNodeMode::Persistent || !actor.is_cut_off())
            && actor.env.certainly_exists(path)
        {
            actor.violation(format!("closed, but {path} still exists"));
        }
    }

    /// Once the faults have stopped, checks that the node becomes present with the given data.
    async fn await_data(&self, actor: &Actor, node: &PersistentNode, data: &str) {
        if !actor.is_healthy() {
            return;
        }
        for _ in 0..200 {
            if let PersistentNodeState::Present { path, .. } = node.state()
                && actor.env.data(&path).as_deref() == Some(data.as_bytes())
            {
                return;
            }
            sleep(Duration::from_millis(100)).await;
        }
        let state = node.state();
        actor.violation(format!("the node did not converge on {data}; its state is {state:?}"));
    }
}

impl Model for PersistentNodeModel {
    fn root(&self) -> &str {
        PATH
    }

    fn run_actor(self: Rc<Self>, actor: Actor) -> ActorFuture {
        Box::pin(async move {
            let mut iteration = 0;
            while !actor.is_finishing() {
                actor.random_sleep(2000).await;
                iteration += 1;
                self.run_once(&actor, iteration).await;
            }
            actor.set_status("finished");
        })
    }

    fn check(&self, _: &Env) -> Result<(), String> {
        Ok(())
    }

    fn check_cleanup(&self, env: &Env) -> Result<(), String> {
        let leftover = env
            .sim
            .borrow()
            .with_newest_tree(|tree| descendants(tree, PATH))
            .ok_or("no server is available")?;
        // A node's name starts with that of its actor, `p<process>.<index>`.
        let owner_crashed = |path: &String| {
            self.may_remain.borrow().contains(path)
                && env.processes.borrow().iter().any(|process| {
                    process.crashed.get() && path.starts_with(&format!("{PATH}/p{}.", process.id))
                })
        };
        let leftover: Vec<String> = leftover.into_iter().filter(|path| !owner_crashed(path)).collect();
        if leftover.is_empty() { Ok(()) } else { Err(format!("leftover nodes: {}", leftover.join(", "))) }
    }
}
