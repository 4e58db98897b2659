//! Recipe explorer model for `LeaderLatch` (see [`Model`] for how a model is run).
//!
//! Actors start a latch, wait for leadership a few times, make fenced writes while they lead, and close or drop
//! the latch.
//!
//! Invariants: at most one leader has a valid lease, fenced writes commit in token order, a latch can lead again
//! after a loss, there is no herd effect, and no node is left behind.

use std::rc::Rc;
use std::time::Duration;

use tokio::time::sleep;
use zk_recipes::{Held, LeaderLatch, LeaderTerm, LossReason, OnSuspend};

use super::super::holder_checker::{HoldMode, HolderChecker};
use super::holder::hold_max_ms;
use super::{Actor, ActorFuture, Env, Model, NEAR_SEQUENCE_LIMIT, Plan, check_no_herd_effect};

const PATH: &str = "/latch";
const DATA: &str = "/data";

pub(super) struct LatchModel {
    holders: HolderChecker,
    exhaust_sequence: bool,
}

impl LatchModel {
    pub fn initial_nodes(exhaust_sequence: bool) -> Vec<(String, i32)> {
        let mut nodes = vec![(DATA.to_owned(), 0)];
        if exhaust_sequence {
            nodes.push((PATH.to_owned(), NEAR_SEQUENCE_LIMIT));
        }
        nodes
    }

    pub fn new(plan: &Plan) -> Self {
        LatchModel { holders: HolderChecker::default(), exhaust_sequence: plan.exhaust_sequence }
    }

    /// Uses one latch from start to close. `iteration` makes its participant ID unique.
    async fn run_once(&self, actor: &Actor, iteration: u64) {
        let on_suspend = actor.pick(&[OnSuspend::Lease, OnSuspend::Lease, OnSuspend::Strict]);
        let id = format!("{}-{iteration}", actor.name());
        let start = LeaderLatch::builder(actor.client(), PATH, &id).on_suspend(on_suspend).start();
        let cancellation = actor.cancellation();
        actor.set_status(format!("joining the election as {id} (cancellation: {cancellation:?})"));
        let latch = match cancellation.apply(start).await {
            None => return,
            Some(Ok(latch)) => latch,
            Some(Err(error)) => {
                actor.trace(|| format!("could not join: {error}"));
                if !actor.accepts_exhaustion(&error) && !error.is_session_expired() && !self.exhaust_sequence
                {
                    actor.violation(format!("start failed: {error}"));
                }
                return sleep(Duration::from_millis(100)).await;
            }
        };
        for _ in 0..=actor.random_below(3) {
            actor.set_status("waiting for leadership");
            let waiting = actor.maybe_cancel(latch.await_leadership());
            let term = tokio::select! {
                biased;
                () = actor.until_finishing() => break,
                term = waiting => term,
            };
            match term {
                None => continue,
                Some(Ok(term)) => self.lead(actor, term).await,
                Some(Err(error)) if actor.accepts_exhaustion(&error) => break,
                Some(Err(error)) => return actor.violation(format!("leadership failed: {error}")),
            }
        }
        if actor.chance(0.4) {
            actor.set_status("dropping the latch");
            drop(latch);
            return;
        }
        actor.set_status("closing the latch");
        if actor.maybe_cancel(latch.close()).await.is_some() && !actor.is_cut_off() {
            // After `close`, no node with this latch's ID may exist.
            for node in actor.env.children(PATH).unwrap_or_default() {
                let is_own_node = actor.env.data(&node).as_deref() == Some(id.as_bytes());
                if is_own_node && actor.env.certainly_exists(&node) {
                    actor.violation(format!("closed, but {node} still exists"));
                }
            }
        }
    }

    async fn lead(&self, actor: &Actor, term: LeaderTerm) {
        let term = Rc::new(term);
        self.holders.add(actor, &term, HoldMode::Exclusive, false);
        actor.record_success();
        actor.set_status("leading");
        for _ in 0..actor.random_below(4) {
            let hold_time = sleep(actor.random_duration(hold_max_ms(actor)));
            tokio::select! {
                biased;
                reason = term.lost() => {
                    actor.trace(|| format!("lost ownership: {reason}"));
                    if term.is_held() {
                        actor.violation(format!("is_held() is true after the loss was reported ({reason})"));
                    }
                    if reason == LossReason::Closed {
                        actor.violation("reported as closed while still in use".into());
                    }
                    return;
                }
                () = hold_time => {}
            }
            self.holders.fenced_write(actor, &*term, DATA).await;
        }
    }
}

impl Model for LatchModel {
    fn root(&self) -> &str {
        PATH
    }

    fn run_actor(self: Rc<Self>, actor: Actor) -> ActorFuture {
        Box::pin(async move {
            let mut iteration = 0;
            while !actor.is_finishing() {
                actor.random_sleep(3000).await;
                iteration += 1;
                self.run_once(&actor, iteration).await;
            }
            actor.set_status("finished");
        })
    }

    fn check(&self, env: &Env) -> Result<(), String> {
        self.holders.check(env)
    }

    fn check_final(&self, env: &Env) -> Result<(), String> {
        check_no_herd_effect(env)
    }
}
