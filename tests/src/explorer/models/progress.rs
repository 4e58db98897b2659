//! Recipe explorer model for `Progress` and `ProgressMonitor` (see [`Model`] for how a model is run).
//!
//! In each process, one actor reports the progress of a series of workers while the other monitors all workers.
//!
//! Invariants: a final state never changes, progress never decreases, a worker that dies does not stay `Running`,
//! and every monitor converges on the reports that the servers store.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use tokio::time::{sleep, timeout};
use zk_recipes::RecipeError;
use zk_recipes::coordination::{Aggregate, Progress, ProgressMonitor, Report, WorkState};

use super::support::{ActiveCount, is_connection_or_session_loss};
use super::{Actor, ActorFuture, Env, Model, Plan, check_no_descendants};

const ROOT: &str = "/app";
const TASK: &str = "import";
const DIR: &str = "/app/progress/import";
const TOTAL: u64 = 100;

#[derive(Default)]
pub(super) struct ProgressModel {
    /// The final state of each worker whose `finish` was acknowledged.
    finished: RefCell<BTreeMap<String, WorkState>>,
    workers: ActiveCount,
}

impl ProgressModel {
    pub fn initial_nodes(_exhaust_sequence: bool) -> Vec<(String, i32)> {
        Vec::new()
    }

    pub fn new(_plan: &Plan) -> Self {
        ProgressModel::default()
    }

    /// Runs one worker, which reports a few times and then finishes or is dropped.
    async fn work(&self, actor: &Actor, iteration: u64) {
        let _active = self.workers.enter();
        let worker = format!("{}-{iteration}", actor.name());
        actor.set_status(format!("starting as {worker}"));
        let start = Progress::start(actor.client(), ROOT, TASK, &worker, TOTAL);
        let progress = match actor.maybe_cancel(start).await {
            None => return,
            Some(Ok(progress)) => progress,
            Some(Err(error)) => return actor.violation(format!("start failed: {error}")),
        };
        actor.record_success();
        let mut done = 0;
        for _ in 0..actor.random_below(6) {
            actor.set_status("working");
            actor.random_sleep(2000).await;
            done += actor.random_below(20);
            progress.report(done, "");
        }
        if actor.chance(0.3) {
            return actor.set_status("dropping its handle without finishing");
        }
        let state = actor.pick(&[WorkState::Done, WorkState::Done, WorkState::Failed]);
        actor.set_status(format!("finishing as {state:?}"));
        match actor.maybe_cancel(progress.finish(state, "")).await {
            None | Some(Err(RecipeError::Unknown { .. })) => {}
            Some(Ok(())) => drop(self.finished.borrow_mut().insert(worker, state)),
            Some(Err(error)) if is_connection_or_session_loss(&error) => {}
            Some(Err(error)) if actor.accepts_timeout(&error) => {}
            Some(Err(error)) => actor.violation(format!("finish failed: {error}")),
        }
    }

    /// Runs a monitor for a while. At the end of the run, waits until it has converged.
    async fn watch(&self, actor: &Actor) {
        actor.set_status("starting a monitor");
        let mut monitor = match actor.maybe_cancel(ProgressMonitor::start(actor.client(), ROOT, TASK)).await {
            None => return,
            Some(Ok(monitor)) => monitor,
            Some(Err(error)) => return actor.violation(format!("start failed: {error}")),
        };
        let mut aggregate = Aggregate::default();
        let lifetime_ms = if actor.is_healthy() { 60_000 } else { 500 + actor.random_below(15_000) };
        let until = actor.env.now_us() + lifetime_ms * 1000;
        actor.set_status("monitoring");
        let mut polls_left = 400;
        loop {
            // The timeout cancels `next` repeatedly, which must not lose an update.
            match timeout(Duration::from_millis(1 + actor.random_below(300)), monitor.next()).await {
                Err(_) => {}
                Ok(None) => return actor.violation("the monitor's stream closed unexpectedly".into()),
                Ok(Some(current)) => {
                    self.check_update(actor, &aggregate, &current);
                    aggregate = current;
                }
            }
            if actor.is_healthy() {
                actor.record_success();
            }
            if actor.is_finishing() {
                let Some(difference) = self.difference(actor, &aggregate) else { return };
                polls_left -= 1;
                if polls_left == 0 {
                    return actor.violation(format!("the monitor did not converge: {difference}"));
                }
            } else if actor.env.now_us() > until {
                return;
            }
        }
    }

    /// Checks that no worker disappeared, went backwards or left a final state between two updates.
    fn check_update(&self, actor: &Actor, before: &Aggregate, current: &Aggregate) {
        for (worker, old) in &before.workers {
            let Some(new) = current.workers.get(worker) else {
                actor.violation(format!("{worker} disappeared from the monitor"));
                continue;
            };
            let is_final = |report: &Report| matches!(report.state, WorkState::Done | WorkState::Failed);
            if new.done < old.done || is_final(old) && old != new {
                actor.violation(format!("{worker}: report {new:?} must not follow {old:?}"));
            }
        }
    }

    /// Describes why the monitor's view is not yet the final state, if it is not.
    fn difference(&self, actor: &Actor, aggregate: &Aggregate) -> Option<String> {
        if !self.workers.is_zero() {
            return Some("a worker is still running".to_owned());
        }
        let mut stored = BTreeMap::new();
        for path in actor.env.children(DIR)? {
            let report: Option<Report> = serde_json::from_slice(&actor.env.data(&path)?).ok();
            let worker = path.rsplit('/').next().unwrap_or_default().to_owned();
            stored.insert(worker, report?);
        }
        for (worker, report) in &stored {
            if aggregate.workers.get(worker) != Some(report) {
                return Some(format!("{worker}: {:?} instead of {report:?}", aggregate.workers.get(worker)));
            }
        }
        let mut missing = aggregate.workers.iter().filter(|(worker, _)| !stored.contains_key(*worker));
        let (worker, report) = missing.find(|(_, report)| report.state == WorkState::Running)?;
        Some(format!("{worker} has no node but is still shown as {report:?}"))
    }
}

impl Model for ProgressModel {
    fn root(&self) -> &str {
        DIR
    }

    fn run_actor(self: Rc<Self>, actor: Actor) -> ActorFuture {
        Box::pin(async move {
            let mut iteration = 0;
            while !actor.is_finishing() {
                actor.random_sleep(1000).await;
                if actor.role == 0 {
                    iteration += 1;
                    self.work(&actor, iteration).await;
                    sleep(Duration::from_millis(1)).await;
                } else {
                    self.watch(&actor).await;
                }
            }
            actor.set_status("finished");
        })
    }

    fn check(&self, _: &Env) -> Result<(), String> {
        Ok(())
    }

    fn check_cleanup(&self, env: &Env) -> Result<(), String> {
        check_no_descendants(env, &format!("{DIR}-ops"))?;
        for path in env.children(DIR).ok_or("no server is available")? {
            let data = env.data(&path).unwrap_or_default();
            if !matches!(
                serde_json::from_slice(&data),
                Ok(Report { state: WorkState::Done | WorkState::Failed, .. })
            ) {
                return Err(format!("leftover report {path}: {}", String::from_utf8_lossy(&data)));
            }
        }
        Ok(())
    }

    fn check_final(&self, env: &Env) -> Result<(), String> {
        for (worker, state) in self.finished.borrow().iter() {
            let path = format!("{DIR}/{worker}");
            let stored = serde_json::from_slice::<Report>(&env.data(&path).unwrap_or_default());
            let is_stored = matches!(&stored, Ok(report) if report.state == *state);
            if !is_stored && !env.operator_deleted(&path) {
                return Err(format!("{worker} finished as {state:?}, but the stored report is {stored:?}"));
            }
        }
        Ok(())
    }
}
