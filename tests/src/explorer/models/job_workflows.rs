//! Recipe explorer model for jobs that resume, wait and share a queue (see [`Model`] for how a model is run).
//!
//! Each process runs a worker and two submitters, which draw their [`Episode`]s independently on one queue. The invariants are those
//! of the episodes, those of [`Model::check`], and the [structure of the queue](super::job_structure).

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use tokio::time::{Instant, sleep};
use zk_recipes::jobs::{Attempt, Failure, JobError, JobOptions, JobQueue, JobState, RateLimit};
use zk_server::internals::tree::Tree;

use super::job_structure::{check_catalog, check_slots, json};
use super::{Actor, ActorFuture, Env, Model, Plan, check_no_ephemerals, descendants};

const ROOT: &str = "/jobs";
const TASKS: &str = "/jobs/tasks";
const HOUR: Duration = Duration::from_secs(3600);
const SLEEP: Duration = Duration::from_secs(2);
const RATE_JOBS: usize = 2;
const RATE_PERIOD_MS: i64 = 1500;
const MAX_DEBOUNCE_MS: i64 = 1000;
const BACKLOG: usize = 16;

/// The result is the attempt's fencing token, unless a task says otherwise.
type Queue = JobQueue<Task, u64>;

#[derive(Clone, Copy, Serialize, Deserialize)]
enum Task {
    Work {
        ms: u64,
    },
    Fail,
    /// Runs three steps, with a sleep after the first and a poll after the second.
    Steps,
    /// Returns the number of dependencies that have failed.
    CountFailures,
    /// Notes that this change has been applied.
    Apply(u64),
}

#[derive(Debug, Clone, Copy)]
enum Episode {
    /// A job with steps, which may be cancelled and retried, and one after it in its key.
    Resume,
    /// One key's backlog, and another key's only job.
    Turns,
    /// Jobs of a key with a rate limit, which all submitters share.
    Rate,
    /// Submissions under a name that all submitters share.
    Debounce,
    /// Jobs with each condition after one that succeeds, fails or is cancelled.
    React,
    /// A job that cannot start in time, and one that can.
    Deadline,
}

/// What the handlers have seen.
#[derive(Default)]
struct Log {
    /// The result of each step that has returned one, by job and name. It is the token of the attempt that ran the step.
    steps: BTreeMap<(String, &'static str), u64>,
    /// When each job first went to sleep.
    asleep: BTreeMap<String, Instant>,
    /// The change that each debounced job has applied.
    applied: BTreeMap<String, u64>,
    /// The job and token of each attempt in the key with a rate limit.
    rated: Vec<(String, u64)>,
    violations: Vec<String>,
}

#[derive(Default)]
pub(super) struct JobWorkflowsModel {
    is_fair: bool,
    /// Numbers the episodes, the changes and their acknowledgements.
    clock: Cell<u64>,
    /// When each change was acknowledged.
    acknowledged: RefCell<BTreeMap<u64, u64>>,
    log: Arc<Mutex<Log>>,
    /// The server's time of each assignment in the key with a rate limit, by job and attempt.
    rated: RefCell<BTreeMap<(String, u64), i64>>,
    /// The zxid of each job's first assignment.
    first_assigned: RefCell<BTreeMap<String, i64>>,
    succeeded: RefCell<BTreeSet<String>>,
    counted: Cell<u64>,
    checked_zxid: Cell<Option<zk_proto::Zxid>>,
    submitters: Cell<usize>,
}

/// One attempt suffices, so a snooze that is charged fails its job.
fn options() -> JobOptions {
    let options = JobOptions::default().max_attempts(1).max_interruptions(u32::MAX);
    options.backoff(Duration::ZERO, Duration::ZERO).retention(HOUR).failed_retention(HOUR)
}

/// How far two clocks can drift apart in the minute for which a master trusts its reading, and some rounding.
fn clock_error(env: &Env) -> Duration {
    Duration::from_micros(2 * 65 * env.plan.servers.clock_drift_ppm + 5000)
}

async fn step(log: &Mutex<Log>, attempt: &Attempt, name: &'static str) -> Result<(), Failure> {
    let (key, token) = ((attempt.job_id().to_owned(), name), attempt.token().0);
    let run = async {
        if log.lock().steps.get(&key).is_some_and(|recorded| *recorded < token) {
            log.lock().violations.push(format!("the recorded step {key:?} runs again"));
        }
        sleep(Duration::from_millis(300)).await;
        Ok(token)
    };
    let result = attempt.step(name, run).await?;
    if *log.lock().steps.entry(key.clone()).or_insert(result) != result {
        log.lock().violations.push(format!("the step {key:?} has two results"));
    }
    Ok(())
}

async fn handle(
    log: Arc<Mutex<Log>>,
    clock_error: Duration,
    task: Task,
    attempt: Attempt,
) -> Result<u64, Failure> {
    let (id, token) = (attempt.job_id().to_owned(), attempt.token().0);
    log.lock().rated.extend((attempt.key() == Some("rated")).then(|| (id.clone(), token)));
    match task {
        Task::Work { ms } => sleep(Duration::from_millis(ms)).await,
        Task::Fail => return Err(Failure::permanent("as planned")),
        Task::CountFailures => {
            return Ok(
                attempt.outcomes().iter().filter(|outcome| outcome.state != JobState::Succeeded).count()
                    as u64,
            );
        }
        Task::Apply(change) => {
            log.lock().applied.insert(id, change);
            sleep(Duration::from_millis(300)).await;
        }
        Task::Steps => {
            step(&log, &attempt, "first").await?;
            let asleep = *log.lock().asleep.entry(id.clone()).or_insert_with(Instant::now);
            attempt.sleep("sleep", SLEEP).await?;
            if asleep.elapsed() < SLEEP.saturating_sub(clock_error) {
                log.lock().violations.push(format!("{id} has slept for only {:?}", asleep.elapsed()));
            }
            step(&log, &attempt, "second").await?;
            if attempt.checkpoint::<u64>().await?.is_none() {
                attempt.save_checkpoint(&token).await?;
                return Err(Failure::snooze(Duration::from_millis(200)));
            }
            step(&log, &attempt, "third").await?;
        }
    }
    Ok(token)
}

impl JobWorkflowsModel {
    pub fn initial_nodes(_exhaust_sequence: bool) -> Vec<(String, i32)> {
        Vec::new()
    }

    pub fn new(plan: &Plan) -> Self {
        JobWorkflowsModel { is_fair: !plan.seed.is_multiple_of(4), ..JobWorkflowsModel::default() }
    }

    fn tick(&self) -> u64 {
        self.clock.replace(self.clock.get() + 1)
    }

    async fn run_episode(&self, actor: &Actor, queue: &Queue) -> Result<(), JobError> {
        use Episode::{Deadline, Debounce, Rate, React, Resume, Turns};
        let (episode, name) = (
            actor.pick(&[Resume, Turns, Rate, Debounce, Debounce, React, Deadline]),
            format!("e{}", self.tick()),
        );
        actor.set_status(format!("running {episode:?} as {name}"));
        queue.set_fairness(self.is_fair).await?;
        match episode {
            Resume => Box::pin(Self::resume(actor, queue, &name)).await,
            Turns => Box::pin(self.turns(actor, queue, &name)).await,
            Rate => {
                let (ids, rate) = (
                    ["a", "b", "c"].map(|job| format!("{name}-{job}")),
                    RateLimit::new(RATE_JOBS as u32, Duration::from_millis(RATE_PERIOD_MS as u64)),
                );
                let job = |id: &String| {
                    queue.job(id, &Task::Work { ms: 0 }).key("rated").key_concurrency(5).key_rate(rate)
                };
                queue.submit_many(ids.iter().map(job)).await?;
                queue.wait(&ids[2]).await.map(drop)
            }
            Debounce => Box::pin(self.debounce(actor, queue)).await,
            React => Box::pin(Self::react(actor, queue, &name)).await,
            Deadline => Box::pin(Self::deadline(actor, queue, &name)).await,
        }
    }

    async fn resume(actor: &Actor, queue: &Queue, id: &str) -> Result<(), JobError> {
        let next = format!("{id}-next");
        queue.job(id, &Task::Steps).key(id).submit().await?;
        if actor.chance(0.5) {
            actor.random_sleep(3000).await;
            queue.cancel(id).await?;
            actor.random_sleep(1000).await;
            queue.retry(id).await?;
        }
        queue.job(&next, &Task::Work { ms: 0 }).key(id).submit().await?;
        if queue.wait(id).await? > queue.wait(&next).await? {
            actor.violation(format!("{id} has lost its place in its key"));
        }
        Ok(())
    }

    async fn turns(&self, actor: &Actor, queue: &Queue, name: &str) -> Result<(), JobError> {
        // A fault can cost a job its turn.
        let is_calm = actor.env.plan.is_fault_free() || actor.env.has_been_healthy_for(10_000_000);
        let ids: Vec<_> = (0..=BACKLOG).map(|index| format!("{name}-{index:02}")).collect();
        let job = |id: &String| {
            let key = if *id == ids[BACKLOG] { id } else { name };
            queue.job(id, &Task::Work { ms: 50 }).key(key).key_concurrency(100)
        };
        queue.submit_many(ids.iter().map(job)).await?;
        queue.wait(&ids[BACKLOG]).await?;
        let assigned = self.first_assigned.borrow();
        let ahead = ids
            .iter()
            .filter_map(|id| assigned.get(id))
            .filter(|zxid| Some(*zxid) < assigned.get(&ids[BACKLOG]))
            .count();
        if self.is_fair && is_calm && ahead > 2 {
            actor.violation(format!("{} has waited for {ahead} jobs of another key", ids[BACKLOG]));
        }
        Ok(())
    }

    async fn debounce(&self, actor: &Actor, queue: &Queue) -> Result<(), JobError> {
        let (options, max_delay) =
            (options().retention(Duration::from_secs(2)), Duration::from_millis(MAX_DEBOUNCE_MS as u64));
        let mut submitted = Vec::new();
        for _ in 0..=actor.random_below(5) {
            let (change, quiet) = (self.tick(), actor.pick(&[Duration::ZERO, Duration::from_millis(300)]));
            let submit =
                queue.job("index", &Task::Apply(change)).options(options).submit_debounced(quiet, max_delay);
            if let Some(job) = actor.maybe_cancel(Box::pin(submit)).await.transpose()? {
                self.acknowledged.borrow_mut().insert(change, self.tick());
                submitted.push((change, job.id));
            }
            actor.random_sleep(300).await;
        }
        for (change, id) in submitted {
            match queue.wait(&id).await {
                Ok(_) | Err(JobError::NotFound(_)) => {}
                Err(error) => return Err(error),
            }
            let applied = self.log.lock().applied.get(&id).copied();
            let is_older =
                |applied| self.acknowledged.borrow().get(&applied).is_some_and(|time| *time < change);
            if applied.is_none_or(is_older) {
                actor.violation(format!("{id} has missed the change {change}, and applied {applied:?}"));
            }
        }
        Ok(())
    }

    async fn react(actor: &Actor, queue: &Queue, id: &str) -> Result<(), JobError> {
        let [undo, after_undo, report] = ["undo", "after-undo", "report"].map(|job| format!("{id}-{job}"));
        let task = actor.pick(&[Task::Work { ms: 500 }, Task::Fail]);
        queue
            .job(id, &task)
            .shards(2)
            .final_job(&Task::CountFailures)
            .tolerate_failed_shards()
            .submit()
            .await?;
        let shard = format!("{id}.0");
        queue.job(&undo, &Task::CountFailures).after_failed([&shard]).submit().await?;
        queue.job(&after_undo, &Task::CountFailures).after([&undo]).submit().await?;
        queue.job(&report, &Task::CountFailures).after_finished([&shard, &after_undo]).submit().await?;
        if actor.chance(0.3) {
            queue.cancel(&shard).await?;
        }
        // Either the shard has not succeeded, or the job after the compensation was skipped.
        let (reported, failed_shards) = (queue.wait(&report).await?, queue.wait(id).await?);
        let has_failed = queue.status(&shard).await?.state != JobState::Succeeded;
        let [undo, after_undo] = [queue.status(&undo).await?, queue.status(&after_undo).await?];
        let expected = if has_failed { (JobState::Succeeded, false) } else { (JobState::Cancelled, true) };
        let shards = u64::from(has_failed) + u64::from(matches!(task, Task::Fail));
        if [&undo, &after_undo].iter().any(|job| (job.state, job.skipped) != expected)
            || (reported, failed_shards) != (1, shards)
        {
            actor.violation(format!(
                "{shard} has failed: {has_failed}, but {reported}, {failed_shards}, {undo:?}, {after_undo:?}"
            ));
        }
        Ok(())
    }

    async fn deadline(actor: &Actor, queue: &Queue, id: &str) -> Result<(), JobError> {
        let ([late, timely], within) =
            (["late", "timely"].map(|job| format!("{id}-{job}")), Duration::from_secs(1));
        let job = |id: &str| queue.job(id, &Task::Work { ms: 0 });
        job(id).key(id).options(options().delay(Duration::from_secs(3))).submit().await?;
        job(&late).key(id).start_within(within).submit().await?;
        job(&timely).after_failed([&late]).start_within(HOUR).submit().await?;
        let outcome = queue.wait(&late).await;
        let (first, late) = (queue.status(id).await?, queue.status(&late).await?);
        let lived = Duration::from_millis((late.updated_ms - late.submitted_ms).max(0) as u64);
        match outcome {
            Err(JobError::Failed { error, .. })
                if error.contains("start deadline")
                    && lived >= within.saturating_sub(clock_error(&actor.env)) =>
            {
                queue.wait(&timely).await.map(drop)
            }
            // A fault has delayed its submission until the key was nearly free.
            Ok(_)
                if late.submitted_ms + clock_error(&actor.env).as_millis() as i64
                    > first.submitted_ms + 1500 =>
            {
                Ok(())
            }
            outcome => {
                actor.violation(format!("{late:?} has ended with {outcome:?}"));
                Ok(())
            }
        }
    }

    fn check_job(&self, env: &Env, path: &str) -> Result<(), String> {
        let (id, record) = (&path[TASKS.len() + 1..], json(env, path));
        let Some(Some(stat)) = env.stat(path) else { return Ok(()) };
        let checkpoint = env.stat(&format!("{path}/checkpoint")).flatten();
        if checkpoint.is_some_and(|checkpoint| record["state"] != "running" && checkpoint.mzxid > stat.mzxid)
        {
            return Err(format!("the checkpoint of {id} was written while it was {}", record["state"]));
        } else if record["options"]["run_at_ms"].as_i64() > Some(stat.ctime + MAX_DEBOUNCE_MS) {
            return Err(format!("{id} was postponed beyond its bound"));
        } else if record["state"] == "succeeded" {
            self.succeeded.borrow_mut().insert(id.to_owned());
            return checkpoint
                .map_or(Ok(()), |_| Err(format!("{id} has succeeded, but still has its checkpoint")));
        } else if record["state"] != "running" {
            return Ok(());
        }
        self.first_assigned.borrow_mut().entry(id.to_owned()).or_insert(stat.mzxid);
        if record["rules"]["key"] == "rated" {
            self.rated.borrow_mut().insert((id.to_owned(), stat.mzxid as u64), stat.mtime);
        }
        Ok(())
    }

    /// Only the attempts that have started count, each at the time of its assignment.
    fn check_rate(&self, env: &Env) -> Result<(), String> {
        let (rated, log) = (self.rated.borrow(), self.log.lock());
        let mut times: Vec<_> =
            log.rated.iter().filter_map(|attempt| Some((*rated.get(attempt)?, attempt))).collect();
        times.sort_unstable();
        let period_ms = RATE_PERIOD_MS - clock_error(env).as_millis() as i64;
        match times.windows(RATE_JOBS + 1).find(|window| window[RATE_JOBS].0 - window[0].0 <= period_ms) {
            Some(window) => Err(format!("a key has exceeded its rate: {window:?}")),
            None => Ok(()),
        }
    }
}

impl Model for JobWorkflowsModel {
    fn root(&self) -> &str {
        ROOT
    }

    fn actors_per_process(&self) -> usize {
        3
    }

    fn run_actor(self: Rc<Self>, actor: Actor) -> ActorFuture {
        /// Counts a submitter until it exits or crashes.
        struct Submitter<'a>(&'a Cell<usize>);
        impl Drop for Submitter<'_> {
            fn drop(&mut self) {
                self.0.set(self.0.get() - 1);
            }
        }
        Box::pin(async move {
            let queue = Queue::new(actor.client(), ROOT).options(options());
            self.submitters.set(self.submitters.get() + usize::from(actor.role != 0));
            let _submitter = (actor.role != 0).then(|| Submitter(&self.submitters));
            let is_needed = || !actor.is_finishing() || (actor.role == 0 && self.submitters.get() > 0);
            while is_needed() {
                let result = if actor.role == 0 {
                    let (log, clock_error) = (self.log.clone(), clock_error(&actor.env));
                    // In its grace period, a cancelled handler goes on with its steps.
                    let worker = queue
                        .worker(&actor.name())
                        .concurrency(1 + actor.random_below(3) as usize)
                        .grace(Duration::from_secs(1));
                    let run = Box::pin(
                        worker.run(move |task, attempt| handle(log.clone(), clock_error, task, attempt)),
                    );
                    // The progress of workers is checked through the episodes.
                    let last_episode = async {
                        while is_needed() {
                            actor.record_success();
                            sleep(Duration::from_millis(500)).await;
                        }
                    };
                    tokio::select! {
                        biased;
                        () = last_episode => Ok(()),
                        stopped = actor.maybe_cancel(run) => stopped.unwrap_or(Ok(())),
                    }
                } else {
                    actor.random_sleep(1500).await;
                    self.run_episode(&actor, &queue).await
                };
                match result {
                    Ok(()) => actor.record_success(),
                    Err(error) => return actor.violation(error.to_string()),
                }
            }
            actor.set_status("finished");
        })
    }

    /// The operator may delete the election's nodes and the catalog.
    fn deletable_nodes(&self, tree: &Tree) -> Vec<String> {
        let rebuilt = ["epoch", "unfinished", "finished"].map(|node| format!("/jobs/leader-ext/{node}"));
        let mut nodes = descendants(tree, ROOT);
        nodes.retain(|path| path == "/jobs/leader" || rebuilt.iter().any(|node| path.starts_with(node)));
        nodes
    }

    fn check(&self, env: &Env) -> Result<(), String> {
        self.log.lock().violations.pop().map_or(Ok(()), Err)?;
        if env.last_zxid() <= self.checked_zxid.get() {
            return Ok(());
        }
        self.checked_zxid.set(env.last_zxid());
        check_slots(env, ROOT)?;
        check_catalog(env, ROOT)?;
        let mut tasks = env.children(TASKS).unwrap_or_default();
        let is_waiting = |record: Value| record["state"] == "pending" && record["assignment"].is_null();
        if tasks.iter().filter(|path| path.contains(":run-") && is_waiting(json(env, path))).count() > 1 {
            return Err("two jobs of one name wait".to_owned());
        }
        for pointer in env.children("/jobs/job-names/index").unwrap_or_default() {
            if !tasks.contains(&pointer.replace("job-names/index", "tasks")) {
                return Err(format!("{pointer} has outlived its job"));
            }
        }
        tasks.retain(|path| !self.succeeded.borrow().contains(&path[TASKS.len() + 1..]));
        tasks.iter().try_for_each(|path| self.check_job(env, path))?;
        self.check_rate(env)?;
        let counted =
            json(env, "/jobs/leader-ext/activity")["activity"]["totals"]["succeeded"].as_u64().unwrap_or(0);
        let (before, succeeded) = (self.counted.replace(counted), self.succeeded.borrow().len() as u64);
        if counted < before || (counted > succeeded && !env.has_operator_faults()) {
            return Err(format!(
                "the total has gone from {before} to {counted}, and {succeeded} jobs have succeeded"
            ));
        }
        Ok(())
    }

    fn check_cleanup(&self, env: &Env) -> Result<(), String> {
        check_no_ephemerals(env)
    }
}
