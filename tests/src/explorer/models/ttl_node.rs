//! Recipe explorer model for `TtlNode` (see [`Model`] for how a model is run).
//!
//! Actors maintain a node with a random TTL, update its data, and drop, close or delete it.
//!
//! Invariants: the node exists with the latest data for as long as it is maintained, and it disappears some time
//! after its owner stops for any reason.
//!
//! An *actor* is a task of a simulated client process. A run injects faults, then is *healthy* (every actor must
//! record a success), then *finishing* (actors exit). `maybe_cancel` may drop an operation, and then yields `None`.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use tokio::time::sleep;
use zk_recipes::TtlNode;

use super::{Actor, ActorFuture, Env, Model, Plan, check_no_descendants};
use crate::sim::{Micros, SECOND};

const PATH: &str = "/ttl";

/// A maintained node whose data was written after the faults stopped.
struct ExpectedNode {
    data: String,
    /// The process that maintains it.
    process: usize,
}

pub(super) struct TtlNodeModel {
    /// The nodes that must currently exist, by path.
    expected: RefCell<BTreeMap<String, ExpectedNode>>,
    /// The interval at which the servers delete expired TTL nodes and empty containers.
    sweep_interval_us: Micros,
}

impl TtlNodeModel {
    /// The znodes that exist at the start, each with its next sequence number.
    pub fn initial_nodes(_exhaust_sequence: bool) -> Vec<(String, i32)> {
        vec![(PATH.to_owned(), 0)]
    }

    pub fn new(plan: &Plan) -> Self {
        let sweep_interval_us = plan.servers.container_check_ms * 1000;
        TtlNodeModel { expected: RefCell::default(), sweep_interval_us }
    }

    /// Uses one `TtlNode` from start to end. Paths repeat, so the node may be left from an earlier iteration.
    async fn run_once(&self, actor: &Actor, iteration: u64) {
        let path = format!("{PATH}/{}-{}", actor.name(), iteration % 3);
        let ttl = Duration::from_millis(actor.pick(&[1000, 3000, 8000]));
        actor.set_status(format!("maintaining {path} with TTL {ttl:?}"));
        let start = TtlNode::start(actor.client(), &path, format!("{iteration}.0"), ttl);
        let node = match actor.maybe_cancel(start).await {
            None => return,
            Some(Ok(node)) => node,
            Some(Err(error)) => return actor.violation(format!("start failed: {error}")),
        };
        // Once the faults have stopped, only a write counts as a success.
        if !actor.is_healthy() {
            actor.record_success();
        }
        for change in 1..2 + actor.random_below(4) {
            tokio::select! {
                biased;
                () = actor.until_finishing() => break,
                () = sleep(actor.random_duration(10_000)) => {}
            }
            let data = format!("{iteration}.{change}");
            actor.set_status(format!("writing {data} to {path}"));
            self.expected.borrow_mut().remove(&path);
            let healthy = actor.is_healthy();
            match actor.maybe_cancel(node.set_data(data.clone())).await {
                None => {}
                Some(Ok(())) => {
                    actor.record_success();
                    if healthy {
                        let process = actor.process.id;
                        self.expected.borrow_mut().insert(path.clone(), ExpectedNode { data, process });
                    }
                }
                Some(Err(error)) => return actor.violation(format!("set_data failed: {error}")),
            }
        }
        self.expected.borrow_mut().remove(&path);
        match actor.random_below(3) {
            0 => {
                actor.set_status(format!("dropping {path}"));
                drop(node);
            }
            1 => {
                actor.set_status(format!("closing {path} and leaving it to expire"));
                if let Some(Err(error)) = actor.maybe_cancel(node.close()).await {
                    actor.violation(format!("close failed: {error}"));
                }
            }
            _ => {
                actor.set_status(format!("deleting {path}"));
                match actor.maybe_cancel(node.delete()).await {
                    Some(Err(error)) if actor.accepts_timeout(&error) => {}
                    Some(Ok(())) if actor.env.certainly_exists(&path) => {
                        actor.violation(format!("deleted, but {path} still exists"));
                    }
                    Some(Err(error)) if !error.is_session_expired() => {
                        actor.violation(format!("delete failed: {error}"));
                    }
                    _ => {}
                }
            }
        }
    }
}

impl Model for TtlNodeModel {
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

    fn check(&self, env: &Env) -> Result<(), String> {
        for (path, ExpectedNode { data, process }) in &*self.expected.borrow() {
            // In an ensemble, the write may have reached a server that is ahead of the one inspected here.
            // So only a single server is checked.
            let stored = env.data(path);
            let differs = stored.as_deref() != Some(data.as_bytes());
            if differs && env.plan.servers.voters == 1 && env.exists("/") {
                let stored = stored.map(|data| String::from_utf8_lossy(&data).into_owned());
                return Err(format!(
                    "p{process} maintains {path} with data {data}, but the server has {stored:?}"
                ));
            }
        }
        Ok(())
    }

    fn check_cleanup(&self, env: &Env) -> Result<(), String> {
        // Cleanup takes several server sweeps: first the TTL child, then its container. Skip the check if they do
        // not fit into the timeout.
        if 3 * self.sweep_interval_us + 10 * SECOND > env.plan.liveness_timeout_us {
            return Ok(());
        }
        check_no_descendants(env, PATH)
    }
}
