//! Recipe explorer model for `LeaderElection` (see [`Model`] for how a model is run).
//!
//! Actors run for election with random requeue and suspend policies. A leader makes fenced writes, and then
//! returns, resigns or hands over to another actor.
//!
//! Invariants: terms never overlap, even across resignations and handovers; fencing tokens increase; a candidate
//! that requeues can lead again; and there is no herd effect.

use std::rc::Rc;
use std::time::Duration;

use tokio::time::sleep;
use zk_recipes::{LeaderCtx, LeaderElection, OnSuspend, RecipeError, Requeue};

use super::super::holder_checker::{HoldMode, HolderChecker};
use super::holder::hold_max_ms;
use super::{Actor, ActorFuture, Env, Model, NEAR_SEQUENCE_LIMIT, Plan, check_no_herd_effect};

const PATH: &str = "/election";
const DATA: &str = "/data";

pub(super) struct ElectionModel {
    holders: HolderChecker,
    exhaust_sequence: bool,
}

impl ElectionModel {
    pub fn initial_nodes(exhaust_sequence: bool) -> Vec<(String, i32)> {
        let mut nodes = vec![(DATA.to_owned(), 0)];
        if exhaust_sequence {
            nodes.push((PATH.to_owned(), NEAR_SEQUENCE_LIMIT));
        }
        nodes
    }

    pub fn new(plan: &Plan) -> Self {
        ElectionModel { holders: HolderChecker::default(), exhaust_sequence: plan.exhaust_sequence }
    }

    /// Runs one election until it ends, and checks that its requeue policy allows that outcome.
    async fn run_once(&self, actor: &Actor) {
        let requeue = actor.pick(&[Requeue::Never, Requeue::OnLoss, Requeue::Always]);
        let on_suspend = actor.pick(&[OnSuspend::Lease, OnSuspend::Lease, OnSuspend::Strict]);
        let election = LeaderElection::builder(actor.client(), PATH, &actor.name())
            .requeue(requeue)
            .on_suspend(on_suspend)
            .build();
        let cancellation = actor.cancellation();
        actor.set_status(format!(
            "running for election (requeue: {requeue:?}, cancellation: {cancellation:?})"
        ));
        let run = cancellation.apply(election.run(|ctx| self.lead(actor, ctx)));
        // With `Requeue::Always`, `run` never returns, so stop it after a while.
        let time_limit = async {
            match requeue {
                Requeue::Always => sleep(Duration::from_secs(20)).await,
                _ => std::future::pending().await,
            }
        };
        let result = tokio::select! {
            biased;
            result = run => result,
            () = time_limit => return,
        };
        match result {
            None | Some(Ok(())) => {}
            Some(Err(RecipeError::Lost(_))) if requeue == Requeue::Never => {}
            Some(Err(error)) if actor.accepts_exhaustion(&error) => {}
            Some(Err(RecipeError::SequenceExhausted(_))) if self.exhaust_sequence => {}
            Some(Err(error)) if requeue == Requeue::Never && error.is_session_expired() => {}
            Some(Err(RecipeError::NodeDeleted)) if requeue == Requeue::Never => {}
            Some(Err(error)) => actor.violation(format!("run with Requeue::{requeue:?} failed: {error}")),
        }
    }

    async fn lead(&self, actor: &Actor, ctx: LeaderCtx) {
        let ctx = Rc::new(ctx);
        self.holders.add(actor, &ctx, HoldMode::Exclusive, true);
        actor.record_success();
        actor.set_status("leading");
        for _ in 0..actor.random_below(4) {
            sleep(actor.random_duration(hold_max_ms(actor))).await;
            self.holders.fenced_write(actor, &*ctx, DATA).await;
        }
        // A handover delays every candidate ahead of the target, so resign and hand over only while faults are
        // being injected.
        match if actor.is_healthy() { 9 } else { actor.random_below(4) } {
            0 => {
                actor.set_status("resigning");
                let result = actor.maybe_cancel(ctx.resign()).await;
                actor.trace(|| format!("resigned: {result:?}"));
            }
            1 => {
                let processes = actor.env.processes.borrow().len() as u64;
                let successor = format!("p{}.{}", actor.random_below(processes), actor.random_below(2));
                let within = actor.random_duration(3000);
                actor.set_status(format!("handing over to {successor} within {within:?}"));
                let result = actor.maybe_cancel(ctx.hand_over(&successor, within)).await;
                actor.trace(|| format!("handed over: {result:?}"));
            }
            _ => {}
        }
        actor.set_status("term ended");
    }
}

impl Model for ElectionModel {
    fn root(&self) -> &str {
        PATH
    }

    fn run_actor(self: Rc<Self>, actor: Actor) -> ActorFuture {
        Box::pin(async move {
            while !actor.is_finishing() {
                actor.random_sleep(3000).await;
                tokio::select! {
                    biased;
                    () = actor.until_finishing() => {}
                    () = self.run_once(&actor) => {}
                }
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
