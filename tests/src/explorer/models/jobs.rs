//! Recipe explorer model for `jobs::JobQueue` (see [`Model`] for how a model is run).
//!
//! Each process runs a worker, a client that submits and cancels jobs, and an administrator that changes the
//! queue's settings and schedule. One of the workers is elected *master*, and assigns the jobs.
//!
//! Invariants: every accepted job gets exactly one result, which comes from its last attempt. No job is assigned
//! twice at once, fencing tokens grow with the attempts, and retention removes everything. A schedule submits
//! each occurrence exactly once, and assignments respect the pause, the concurrency limit and priorities. The jobs of
//! a key start in submission order and within its concurrency. A job runs only after its dependencies, and reads their
//! results. A fan-out is created whole.
//!
//! An *actor* is a task of a simulated client process. A run injects faults, then is *healthy* (every actor must
//! record a success), then *finishing* (actors exit). `maybe_cancel` may drop an operation, and then yields `None`.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use futures::future::try_join_all;
use parking_lot::Mutex;
use tokio::time::{sleep, timeout};
use zk_recipes::jobs::{
    Attempt, Failure, JobError, JobOptions, JobQueue, MissedPolicy, RateLimit, Schedule, shard_id,
};
use zk_server::internals::tree::Tree;

use super::job_structure::{announced, check_catalog, check_slots, granted, json};
use super::{Actor, ActorFuture, Env, Model, Plan, check_no_descendants, check_no_ephemerals, descendants};

const ROOT: &str = "/jobs";
/// Holds `<id>`, the record of a job with its payload and result.
const TASKS: &str = "/jobs/tasks";
/// Holds `<worker>/<grant>` for the jobs that are assigned to a worker.
const ASSIGN: &str = "/jobs/assign";
/// Holds `<id>@<nonce>` for each change of a job that the master has yet to load.
const INBOX: &str = "/jobs/changes";
const SETTINGS: &str = "/jobs/job-settings";
const SCHEDULES: &str = "/jobs/job-schedules";
const SCHEDULE_PERIOD_S: u32 = 3;

// The roles of the three actors in a process.
const WORKER: usize = 0;
const SUBMITTER: usize = 1;
const ADMINISTRATOR: usize = 2;

/// The payload selects the handler's behaviour. The result is the attempt's fencing token.
type Queue = JobQueue<u64, u64>;
/// The fencing token and number of each attempt, by job ID.
type Attempts = Arc<Mutex<BTreeMap<String, Vec<(u64, u32)>>>>;
type Inputs = Arc<Mutex<Vec<(String, u64)>>>;

/// How the jobs of one submission relate.
#[derive(Clone, Copy, PartialEq)]
enum Shape {
    Independent,
    /// They are submitted in one call, against the order of their IDs.
    List,
    /// Each has a call of its own, all at the same moment.
    Concurrent,
    /// Each depends on the one before.
    Chain,
    /// Shards, and a final job.
    FanOut,
}

#[derive(Default)]
pub(super) struct JobsModel {
    next_id: Cell<u64>,
    attempts: Attempts,
    /// Jobs whose submission was acknowledged.
    accepted: RefCell<BTreeSet<String>>,
    /// Jobs that need not succeed: a client tried to cancel them or a dependency.
    cancelled: RefCell<BTreeSet<String>>,
    /// Jobs that a client may have retried, and that later jobs of their key may therefore have overtaken.
    retried: RefCell<BTreeSet<String>>,
    /// The results that handlers have read and that are not checked yet, by the dependency's ID.
    inputs: Inputs,
    /// Every successful result seen on the servers, by job ID and creation zxid. Resubmitting an ID after its
    /// retention creates a new job.
    results: RefCell<BTreeMap<(String, i64), u64>>,
    /// The creation zxid of each scheduled job, by its second of the day.
    occurrences: RefCell<BTreeMap<u32, i64>>,
    /// The jobs that the master knew to be assignable at the last check, with their priority.
    assignable: RefCell<BTreeMap<String, i64>>,
    /// The servers' last zxid at the previous check.
    checked_zxid: Cell<Option<zk_proto::Zxid>>,
}

fn options() -> JobOptions {
    JobOptions::default()
        .max_attempts(u32::MAX)
        .max_interruptions(u32::MAX)
        .timeout(Duration::from_secs(2))
        .backoff(Duration::from_millis(100), Duration::from_secs(1))
        .retention(Duration::from_secs(5))
        .failed_retention(Duration::from_secs(5))
}

fn priority(record: &serde_json::Value) -> i64 {
    record["options"]["priority"].as_i64().unwrap_or_default()
}

fn key_limit(rules: &serde_json::Value) -> usize {
    rules["key_concurrency"].as_u64().unwrap_or(1) as usize
}

fn dependencies(id: &str, rules: &serde_json::Value) -> Vec<String> {
    let named =
        rules["after"].as_array().into_iter().flatten().filter_map(|id| Some(id.as_str()?.to_owned()));
    named
        .chain((0..rules["after_shards"].as_u64().unwrap_or(0)).map(|index| format!("{id}.{index}")))
        .collect()
}

/// The job handler. Behaviour 0 fails its first attempt, 1 hangs in it, 2 reports progress, and the others sleep.
async fn handle(
    attempts: Attempts,
    inputs: Inputs,
    behaviour: u64,
    attempt: Attempt,
) -> Result<u64, Failure> {
    attempts
        .lock()
        .entry(attempt.job_id().to_owned())
        .or_default()
        .push((attempt.token().0, attempt.number()));
    // A client may have deleted a dependency.
    if let Ok(results) = attempt.results::<u64>().await {
        inputs.lock().extend(attempt.dependencies().into_iter().zip(results));
    }
    match (behaviour, attempt.number()) {
        (0, 1) => return Err("first attempt".into()),
        (1, 1) => std::future::pending().await,
        (2, _) => attempt.progress("working").await?,
        _ => sleep(Duration::from_millis(100 * behaviour)).await,
    }
    Ok(attempt.token().0)
}

impl JobsModel {
    pub fn initial_nodes(_exhaust_sequence: bool) -> Vec<(String, i32)> {
        Vec::new()
    }

    pub fn new(_plan: &Plan) -> Self {
        JobsModel::default()
    }

    /// Runs a worker, which is also a master candidate, until it drains or is dropped.
    async fn work(&self, actor: &Actor, queue: &Queue) -> Result<(), JobError> {
        let (attempts, inputs) = (self.attempts.clone(), self.inputs.clone());
        let worker = queue.worker(&actor.name()).concurrency(1 + actor.random_below(3) as usize);
        let worker =
            if actor.chance(0.5) { worker.drain_timeout(actor.random_duration(500)) } else { worker };
        let runs_until_drained = actor.is_healthy() || actor.is_finishing();
        let shutdown = async {
            actor.random_sleep(20_000).await;
            // The progress of workers is checked through the clients' results.
            actor.record_success();
            while runs_until_drained && !Self::is_drained(actor) {
                sleep(Duration::from_millis(500)).await;
            }
        };
        let run = worker.run_until(shutdown, move |payload, attempt| {
            handle(attempts.clone(), inputs.clone(), payload, attempt)
        });

        if runs_until_drained { run.await } else { actor.maybe_cancel(run).await.unwrap_or(Ok(())) }
    }

    /// Whether the clients have stopped and the master has nothing left to clean up.
    fn is_drained(actor: &Actor) -> bool {
        let env = &actor.env;
        let count = |dir| env.children(dir).map(|children| children.len());
        actor.is_finishing()
            && !env
                .unfinished_actors()
                .iter()
                .any(|actor| actor.contains("submitting") || actor.contains("administering"))
            && count(TASKS) == Some(0)
            && count(INBOX) == Some(0)
            && count(ASSIGN) == count("/jobs/workers")
    }

    /// Submits one to three jobs, each twice under one ID, which must create it once. May cancel, retry and delete one,
    /// and awaits the result of the last.
    async fn submit(&self, actor: &Actor, queue: &Queue) -> Result<(), JobError> {
        let id = format!("job-{}", self.next_id.replace(self.next_id.get() + 1));
        actor.set_status(format!("submitting {id}"));
        let shapes = [
            Shape::Independent,
            Shape::Independent,
            Shape::List,
            Shape::Concurrent,
            Shape::Chain,
            Shape::FanOut,
        ];
        let shape = actor.pick(&shapes);
        let key = actor.pick(&[None, None, Some(("one", 1)), Some(("two", 2))]);
        let earlier =
            if shape == Shape::Independent && key.is_none() { 0 } else { 1 + actor.random_below(2) as u32 };
        let ids: Vec<_> = (0..earlier).map(|index| shard_id(&id, index)).chain([id.clone()]).collect();
        let is_one_step = matches!(shape, Shape::FanOut | Shape::List | Shape::Concurrent);
        let first = if is_one_step { ids.len() - 1 } else { 0 };
        for (index, own_id) in ids.iter().enumerate().skip(first) {
            let behaviour = actor.random_below(8);
            let delay = if actor.chance(0.2) { actor.random_duration(3000) } else { Duration::ZERO };
            let options = options().priority(actor.random_below(3) as i32 - 1).delay(delay);
            let previous = ids[..index].last().filter(|_| shape == Shape::Chain);
            let job = |id: &String| {
                let job = queue.job(id, &behaviour).options(options).after(previous);
                key.into_iter().fold(job, |job, (key, limit)| job.key(key).key_concurrency(limit))
            };
            let submit = || {
                Box::pin(async {
                    match shape {
                        Shape::FanOut => {
                            job(own_id).shards(earlier).final_job(&behaviour).submit().await.map(drop)
                        }
                        Shape::List => queue.submit_many(ids.iter().map(job)).await.map(drop),
                        Shape::Concurrent => {
                            try_join_all(ids.iter().map(|id| job(id).submit())).await.map(drop)
                        }
                        Shape::Independent | Shape::Chain => job(own_id).submit().await.map(drop),
                    }
                })
            };
            actor.maybe_cancel(submit()).await.transpose()?;
            submit().await?;
            let submitted = if is_one_step { &ids[..] } else { &ids[index..=index] };
            self.accepted.borrow_mut().extend(submitted.iter().cloned());
        }
        if !actor.is_healthy() && actor.chance(0.3) {
            actor.random_sleep(1000).await;
            let target = actor.pick(&ids);
            let affected = if matches!(shape, Shape::Chain | Shape::FanOut) {
                ids.clone()
            } else {
                vec![target.clone()]
            };
            self.cancelled.borrow_mut().extend(affected.clone());
            actor.maybe_cancel(queue.cancel(&target)).await.transpose()?;
            if actor.chance(0.5) {
                self.retried.borrow_mut().extend(affected.clone());
                for id in [&target].into_iter().chain(affected.last()) {
                    actor.maybe_cancel(Box::pin(queue.retry(id))).await.transpose()?;
                }
            } else if actor.chance(0.4) {
                actor.maybe_cancel(Box::pin(queue.delete(&target))).await.transpose()?;
            }
        } else if actor.chance(0.2) {
            actor.maybe_cancel(Box::pin(queue.start_now(&id))).await.transpose()?;
        }
        let Ok(result) = timeout(Duration::from_secs(60), queue.wait(&id)).await else { return Ok(()) };
        let token = result?;
        if !self.attempts.lock().get(&id).is_some_and(|attempts| attempts.iter().any(|(t, _)| *t == token)) {
            actor.violation(format!("{id} has a result that none of its attempts returned"));
        }
        actor.record_success();
        Ok(())
    }

    /// Changes the settings at random while there are faults, then restores them. Removes the schedule at the end.
    async fn administer(actor: &Actor, queue: &Queue) -> Result<(), JobError> {
        actor.set_status("administering");
        let schedule = Schedule::cron(&format!("*/{SCHEDULE_PERIOD_S} * * * * *"))?.missed(MissedPolicy::All);
        while !actor.is_healthy() {
            let (choice, jobs) = (actor.random_below(10), 1 + actor.random_below(2) as usize);
            let change = async {
                match choice {
                    0 => queue.pause().await,
                    1..=3 => queue.resume().await,
                    4 | 5 => queue.limit_concurrency(Some(jobs)).await,
                    6 => queue.limit_concurrency(None).await,
                    7 => {
                        queue.limit_rate((jobs == 1).then(|| RateLimit::new(3, Duration::from_secs(1)))).await
                    }
                    _ => queue.schedule("tick", &schedule, &3).await,
                }
            };
            actor.maybe_cancel(Box::pin(change)).await.transpose()?;
            actor.random_sleep(4000).await;
        }
        queue.resume().await?;
        queue.limit_concurrency(None).await?;
        queue.limit_rate(None).await?;
        actor.record_success();
        actor.until_finishing().await;
        queue.unschedule("tick").await.map(drop)
    }

    /// Checks the assignments that were made after `checked_zxid` against the settings, which they must postdate.
    fn check_settings(&self, env: &Env, assignments: &[String], checked_zxid: i64) -> Result<(), String> {
        let Some(Some(changed)) = env.stat(SETTINGS) else { return Ok(()) };
        let settings = json(env, SETTINGS);
        let is_new = |path: &&String| {
            env.stat(path).flatten().is_some_and(|stat| stat.czxid > changed.mzxid.max(checked_zxid))
        };
        let tasks = env.children(TASKS).unwrap_or_default();
        let is_untouched = |task: &str| env.stat(task).flatten().is_some_and(|stat| stat.version == 0);
        let mut assignable = self.assignable.borrow_mut();
        assignable.retain(|task, _| is_untouched(task));
        for id in assignments.iter().filter(is_new).flat_map(|grant| granted(env, ROOT, grant)) {
            let running = tasks.iter().filter(|task| json(env, task)["state"] == "running").count() as u64;
            if settings["paused"] == true
                || settings["concurrency"].as_u64().is_some_and(|limit| running > limit)
            {
                return Err(format!("{id} was assigned as one of {running} under the settings {settings}"));
            }
            // Within a batch, the assignment of a job with a higher priority can fail while another succeeds.
            let own_priority = priority(&json(env, &format!("{TASKS}/{id}")));
            if let Some((task, _)) = assignable.iter().find(|(_, other)| **other > own_priority)
                && settings["concurrency"] == 1
            {
                return Err(format!("{id} was assigned before {task}, which has a higher priority"));
            }
        }
        // The master deletes an inbox entry only after it has loaded the job. An operator can delete the inbox too.
        let announced = announced(env, ROOT);
        for task in tasks.iter().filter(|task| !env.has_operator_faults() && is_untouched(task)) {
            let record = json(env, task);
            if record["options"]["delay_ms"].is_null()
                && record["rules"].is_null()
                && !announced.contains(&task[TASKS.len() + 1..])
            {
                assignable.insert(task.clone(), priority(&record));
            }
        }
        Ok(())
    }

    /// Checks keys, dependencies and fan-outs. `stopping` has the nodes of cancelled attempts.
    fn check_rules(
        &self,
        env: &Env,
        tasks: &[String],
        stopping: &[String],
        checked_zxid: i64,
    ) -> Result<(), String> {
        for (id, result) in self.inputs.lock().drain(..) {
            if !self.results.borrow().iter().any(|((job, _), recorded)| *job == id && *recorded == result) {
                return Err(format!("a handler read {result:x}, which is not the result of {id}"));
            }
        }
        let mut jobs: Vec<_> = (tasks.iter())
            .filter_map(|path| Some((env.stat(path)??, &path[TASKS.len() + 1..], json(env, path))))
            .filter(|(_, _, record)| record["state"] == "pending" || record["state"] == "running")
            .collect();
        jobs.sort_by_key(|(stat, id, _)| {
            // The order in which the model has submitted them.
            (stat.czxid, id.rsplit_once('.').and_then(|(_, index)| index.parse().ok()).unwrap_or(u32::MAX))
        });
        for (position, (stat, id, record)) in jobs.iter().enumerate() {
            let (rules, is_running) = (&record["rules"], record["state"] == "running");
            for dependency in dependencies(id, rules) {
                let is_lost =
                    !env.exists(&format!("{TASKS}/{dependency}")) && !rules["after_shards"].is_null();
                if is_running && !self.has_succeeded(&dependency) {
                    return Err(format!("{id} runs before its dependency {dependency} has succeeded"));
                } else if is_lost && !self.cancelled.borrow().contains(*id) {
                    return Err(format!("{id} lacks its shard {dependency}"));
                }
            }
            if !is_running || rules["key"].is_null() || stat.mzxid <= checked_zxid {
                continue;
            }
            let is_live = |path: &&String| {
                path.split('/').nth(3).is_some_and(|worker| env.exists(&format!("{ROOT}/workers/{worker}")))
            };
            let stopping =
                stopping.iter().filter(is_live).filter(|path| json(env, path)["key"] == rules["key"]);
            let same_key =
                jobs.iter().enumerate().filter(|(_, (.., other))| other["rules"]["key"] == rules["key"]);
            let running = same_key.clone().filter(|(_, (.., other))| other["state"] == "running").count();
            if running + stopping.count() > key_limit(rules) {
                return Err(format!("{id} exceeds the concurrency of its key {}", rules["key"]));
            }
            // An operator who deletes the inbox hides new jobs from the master for a while.
            let earlier = same_key
                .filter(|(other, (_, id, _))| *other < position && !self.retried.borrow().contains(*id));
            let earlier: Vec<_> = earlier.map(|(_, (_, id, _))| id).collect();
            if earlier.len() >= key_limit(rules) && !env.operator_deleted(INBOX) {
                return Err(format!("{id} has overtaken {earlier:?} in its key"));
            }
        }
        Ok(())
    }

    /// For a scheduled job, whose ID has the time of day as `HHMMSS` after the date, checks that its occurrence is
    /// not a duplicate and that the previous one was not skipped.
    fn check_occurrence(&self, id: &str, czxid: i64) -> Result<(), String> {
        let Some(time) = id.strip_prefix("tick-").and_then(|time| time.get(9..15)?.parse::<u32>().ok())
        else {
            return Ok(());
        };
        let second = time / 10_000 * 3600 + time / 100 % 100 * 60 + time % 100;
        let mut occurrences = self.occurrences.borrow_mut();
        let last = occurrences.last_key_value().map(|(last, _)| *last);
        if *occurrences.entry(second).or_insert(czxid) != czxid {
            return Err(format!("{id} was submitted twice"));
        }
        if last.is_some_and(|last| second > last + SCHEDULE_PERIOD_S) {
            return Err(format!("the occurrence before {id} was lost"));
        }
        self.accepted.borrow_mut().insert(id.to_owned());
        Ok(())
    }

    fn has_succeeded(&self, id: &str) -> bool {
        self.results.borrow().keys().any(|(job, _)| job == id)
    }

    /// Checks that a job's attempts are ordered, and that its result comes from the last one and never changes.
    fn check_job(&self, env: &Env, path: &str) -> Result<(), String> {
        let id = &path[TASKS.len() + 1..];
        let Some(Some(stat)) = env.stat(path) else { return Ok(()) };
        self.check_occurrence(id, stat.czxid)?;
        let mut attempts = self.attempts.lock().get(id).cloned().unwrap_or_default();
        attempts.retain(|(token, _)| *token > stat.czxid as u64);
        attempts.sort_unstable();
        if !attempts.is_sorted_by(|a, b| a.0 < b.0 && a.1 < b.1) {
            return Err(format!("{id}: tokens and attempt numbers do not both grow: {attempts:x?}"));
        }
        let data = env.data(path).unwrap_or_default();
        let result = &data[data.len() - json(env, path)["result_bytes"].as_u64().unwrap_or(0) as usize..];
        let Ok(result) = serde_json::from_slice::<u64>(result) else { return Ok(()) };
        let first = *self.results.borrow_mut().entry((id.to_owned(), stat.czxid)).or_insert(result);
        if first != result || attempts.last().map(|(token, _)| *token) != Some(result) {
            return Err(format!("{id}: result {result:x}, first result {first:x}, attempts {attempts:x?}"));
        }
        Ok(())
    }
}

impl Model for JobsModel {
    fn root(&self) -> &str {
        ROOT
    }

    fn actors_per_process(&self) -> usize {
        3
    }

    fn run_actor(self: Rc<Self>, actor: Actor) -> ActorFuture {
        Box::pin(async move {
            let queue = Queue::new(actor.client(), ROOT).options(options());
            if actor.role == ADMINISTRATOR {
                Self::administer(&actor, &queue)
                    .await
                    .unwrap_or_else(|error| actor.violation(error.to_string()));
                return actor.set_status("finished");
            }
            loop {
                actor.random_sleep(1000).await;
                let result = match actor.role {
                    WORKER if !Self::is_drained(&actor) => self.work(&actor, &queue).await,
                    SUBMITTER if !actor.is_finishing() => self.submit(&actor, &queue).await,
                    _ => break,
                };
                let cancelled = |id: &String| self.cancelled.borrow().contains(id);
                match result {
                    Ok(()) => {}
                    Err(JobError::Cancelled(id) | JobError::Running(id)) if cancelled(&id) => {}
                    Err(JobError::Failed { id, error })
                        if cancelled(&id) && error.starts_with("dependency") => {}
                    Err(JobError::Dependency { id, .. }) if cancelled(&id) => {}
                    // The repeated submission of a fan-out found it partly expired.
                    Err(JobError::IncompleteFanOut { missing, .. })
                        if missing.iter().all(|id| cancelled(id) || self.has_succeeded(id)) => {}
                    Err(JobError::NotFound(id)) if cancelled(&id) || self.has_succeeded(&id) => {}
                    Err(error) => return actor.violation(error.to_string()),
                }
            }
            actor.set_status("finished");
        })
    }

    /// The operator, who injects deletions as faults, may delete anything that the master and workers can
    /// rebuild.
    fn deletable_nodes(&self, tree: &Tree) -> Vec<String> {
        let mut nodes = descendants(tree, ROOT);
        nodes.retain(|path| {
            ![TASKS, SETTINGS, SCHEDULES, "/jobs/changes/"]
                .iter()
                .any(|protected| path.starts_with(protected))
        });
        nodes
    }

    fn check(&self, env: &Env) -> Result<(), String> {
        let (Some(zxid), checked_zxid) = (env.last_zxid(), self.checked_zxid.get()) else { return Ok(()) };
        if Some(zxid) <= checked_zxid {
            return Ok(());
        }
        self.checked_zxid.set(Some(zxid));
        let assignments =
            env.sim.borrow().with_newest_tree(|tree| descendants(tree, ASSIGN)).unwrap_or_default();
        let (stopping, assignments): (Vec<_>, Vec<_>) = assignments
            .into_iter()
            .filter(|path| path.matches('/').count() == 4)
            .partition(|path| path.ends_with(".stopping"));
        let mut assigned = BTreeSet::new();
        for id in assignments.iter().flat_map(|grant| granted(env, ROOT, grant)) {
            if !assigned.insert(id.clone()) {
                return Err(format!("{id} is assigned twice: {assignments:?}"));
            }
        }
        check_slots(env, ROOT)?;
        check_catalog(env, ROOT)?;
        let checked_zxid = checked_zxid.map_or(0, |zxid| zxid.0);
        self.check_settings(env, &assignments, checked_zxid)?;
        let mut tasks = env.children(TASKS).unwrap_or_default();
        tasks.sort_unstable();
        tasks.iter().try_for_each(|path| self.check_job(env, path))?;
        self.check_rules(env, &tasks, &stopping, checked_zxid)
    }

    fn check_cleanup(&self, env: &Env) -> Result<(), String> {
        [TASKS, ASSIGN, INBOX, SCHEDULES].iter().try_for_each(|dir| check_no_descendants(env, dir))?;
        check_no_ephemerals(env)
    }

    fn check_final(&self, _: &Env) -> Result<(), String> {
        let (accepted, cancelled) = (self.accepted.borrow(), self.cancelled.borrow());
        match accepted.difference(&cancelled).find(|id| !self.has_succeeded(id)) {
            Some(id) => Err(format!("{id} was accepted but never got a result")),
            None => Ok(()),
        }
    }
}
