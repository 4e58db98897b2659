//! Recipe explorer model for bursts of short jobs, which share grants and are granted ahead, and whose IDs are reused.
//!
//! Invariants: a job runs only with its own record, its result comes from its last attempt, and the total of successes is exact.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::sleep;
use zk_recipes::jobs::{Failure, JobError, JobOptions, JobQueue};

use super::job_structure::{check_catalog, check_slots, json};
use super::{Actor, ActorFuture, Env, Model, Plan, check_no_ephemerals};

const ROOT: &str = "/jobs";
const BURST: u64 = 40;
/// The payload of a job that replaces another. It is delayed beyond the end of the run.
const REPLACEMENT: u64 = 0;

/// Each payload is unique. The result is the payload and the attempt's fencing token.
type Queue = JobQueue<u64, (u64, u64)>;

#[derive(Default)]
pub(super) struct JobBurstsModel {
    last_payload: Cell<u64>,
    /// The submitters that have neither exited nor crashed hold a clone.
    submitters: Rc<()>,
    /// The greatest token of each payload.
    tokens: Arc<Mutex<BTreeMap<u64, u64>>>,
    /// The jobs that have succeeded, by their paths and `czxid`s.
    succeeded: RefCell<BTreeSet<(String, i64)>>,
    checked_zxid: Cell<Option<zk_proto::Zxid>>,
}

fn options() -> JobOptions {
    let backoff = Duration::from_millis(100);
    JobOptions::default().max_interruptions(u32::MAX).backoff(backoff, backoff)
}

/// Deletes a job in any state.
async fn remove(queue: &Queue, id: &str) -> Result<(), JobError> {
    loop {
        match queue.cancel(id).await.and(queue.delete(id).await) {
            Err(JobError::Running(_)) => sleep(Duration::from_millis(20)).await,
            Ok(_) | Err(JobError::NotFound(_)) => return Ok(()),
            Err(error) => return Err(error),
        }
    }
}

impl JobBurstsModel {
    pub fn initial_nodes(_exhaust_sequence: bool) -> Vec<(String, i32)> {
        Vec::new()
    }

    pub fn new(_plan: &Plan) -> Self {
        JobBurstsModel::default()
    }

    fn next_payload(&self) -> u64 {
        self.last_payload.update(|last| last + 1);
        self.last_payload.get()
    }

    async fn work(&self, actor: &Actor, queue: &Queue) -> Result<(), JobError> {
        let tokens = self.tokens.clone();
        let worker = queue.worker(&actor.name()).concurrency(1 + actor.random_below(3) as usize);
        let is_needed = || !actor.is_finishing() || Rc::strong_count(&self.submitters) > 1;
        let last_burst = async {
            while is_needed() {
                // The progress of workers is checked through the bursts.
                actor.record_success();
                sleep(Duration::from_millis(500)).await;
            }
        };
        let run = worker.run_until(last_burst, move |payload, attempt| {
            let token = attempt.token().0;
            tokens.lock().entry(payload).and_modify(|last| *last = token.max(*last)).or_insert(token);
            async move {
                if payload % 37 == 0 {
                    sleep(Duration::from_millis(400)).await;
                }
                Ok::<_, Failure>((payload, token))
            }
        });
        Box::pin(run).await
    }

    /// Submits the jobs `<prefix>-<number>`, replaces some while they run, and deletes all in the end.
    async fn burst(&self, actor: &Actor, queue: &Queue, prefix: u64) -> Result<(), JobError> {
        let ids: Vec<_> = (0..BURST).map(|number| format!("{prefix}-{number}")).collect();
        let mut jobs: BTreeMap<_, _> = ids.iter().map(|id| (id, self.next_payload())).collect();
        queue.submit_many(jobs.iter().map(|(id, payload)| queue.job(id, payload))).await?;
        for _ in 0..6 {
            // The oldest pending job is the one that the master is about to grant.
            let state = actor.pick(&["pending", "running"]);
            let has_state = |id: &&String| json(&actor.env, &format!("{ROOT}/tasks/{id}"))["state"] == state;
            let Some(id) = jobs.keys().copied().find(has_state) else { continue };
            jobs.remove(id);
            if state == "running" && queue.cancel(id).await? {
                actor.random_sleep(100).await;
                if queue.wait(id).await.is_ok() {
                    actor.violation(format!("{id} has a result although it was cancelled"));
                }
            }
            if queue.delete(id).await.is_err() {
                remove(queue, id).await?;
            }
            queue.submit_with(id, &REPLACEMENT, options().delay(Duration::from_hours(24))).await?;
        }
        for (id, payload) in jobs {
            let result = queue.wait(id).await?;
            if Some(result) != self.tokens.lock().get(&payload).map(|token| (payload, *token)) {
                actor.violation(format!(
                    "{id} has the result {result:?}, which is not that of its last attempt"
                ));
            }
        }
        for id in &ids {
            if queue.status(id).await.is_ok_and(|job| job.run_at_ms.is_none() && !job.state.is_finished()) {
                actor.violation(format!("{id} has the record of the job that it replaced"));
            }
        }
        futures::future::try_join_all(ids.iter().map(|id| remove(queue, id))).await.map(drop)
    }

    /// The successes that the master has stored, and those in the entries that it has yet to count.
    fn total(env: &Env) -> u64 {
        let stored = json(env, "/jobs/leader-ext/activity");
        let is_new =
            |entry: &String| env.stat(entry).flatten().map(|stat| stat.czxid) > stored["zxid"].as_i64();
        let entries = env.children("/jobs/changes").unwrap_or_default().into_iter().filter(is_new);
        let successes = entries.map(|entry| json(env, &entry)).map(|entry| {
            entry["successes"].as_array().map_or(0, Vec::len) as u64
                + entry["finished"]["succeeded"].as_u64().unwrap_or(0)
        });
        stored["activity"]["totals"]["succeeded"].as_u64().unwrap_or(0) + successes.sum::<u64>()
    }
}

impl Model for JobBurstsModel {
    fn root(&self) -> &str {
        ROOT
    }

    fn actors_per_process(&self) -> usize {
        2
    }

    fn run_actor(self: Rc<Self>, actor: Actor) -> ActorFuture {
        Box::pin(async move {
            let queue = Queue::new(actor.client(), ROOT).options(options());
            let result = if actor.role == 0 {
                self.work(&actor, &queue).await
            } else {
                let (_submitter, prefix, mut result) = (self.submitters.clone(), self.next_payload(), Ok(()));
                while result.is_ok() && !actor.is_finishing() {
                    result = Box::pin(self.burst(&actor, &queue, prefix)).await;
                    actor.record_success();
                    actor.random_sleep(6000).await;
                }
                result
            };
            result.map_or_else(|error| actor.violation(error.to_string()), |()| actor.set_status("finished"));
        })
    }

    fn deletable_nodes(&self, tree: &zk_server::internals::tree::Tree) -> Vec<String> {
        let mut nodes = super::descendants(tree, ROOT);
        nodes.retain(|path| path == "/jobs/leader" || path.starts_with("/jobs/workers/"));
        nodes
    }

    fn check(&self, env: &Env) -> Result<(), String> {
        if self.tokens.lock().contains_key(&REPLACEMENT) {
            return Err("a delayed job has run with the record of the job that it replaced".to_owned());
        } else if env.last_zxid() <= self.checked_zxid.get() {
            return Ok(());
        }
        self.checked_zxid.set(env.last_zxid());
        check_slots(env, ROOT)?;
        check_catalog(env, ROOT)?;
        let mut succeeded = self.succeeded.borrow_mut();
        for path in env.children("/jobs/tasks").unwrap_or_default() {
            let job = (path.clone(), env.stat(&path).flatten().map_or(0, |stat| stat.czxid));
            if !succeeded.contains(&job) && json(env, &path)["state"] == "succeeded" {
                succeeded.insert(job);
            }
        }
        match Self::total(env) {
            total if total == succeeded.len() as u64 => Ok(()),
            total => Err(format!("the total is {total}, and {} jobs have succeeded", succeeded.len())),
        }
    }

    fn check_cleanup(&self, env: &Env) -> Result<(), String> {
        check_no_ephemerals(env)
    }
}
