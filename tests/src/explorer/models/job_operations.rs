//! Recipe explorer model for what an operator does to a job queue (see [`Model`] for how a model is run).
//!
//! Each process runs a worker. One actor at a time is the operator, and repeats the run's [`Episode`]. The invariants are those
//! of the episode, and the [structure of the queue](super::job_structure).

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::sleep;
use zk_client::{Client, Mode, Parents};
use zk_recipes::jobs::{Attempt, Failure, JobError, JobOptions, JobQueue, JobState, RetentionLimit};
use zk_server::internals::tree::Tree;

use super::job_structure::{check_catalog, check_slots};
use super::{Actor, ActorFuture, Env, Model, Plan, check_no_ephemerals, descendants};

const ROOT: &str = "/jobs";
const QUOTA: &str = "/zookeeper/quota/jobs";
const RETAINED_JOBS: u64 = 5;
const HOUR: Duration = Duration::from_secs(3600);
/// The payload of a job that ignores the request to stop. Any other is a time to sleep, in milliseconds.
const STUCK: u64 = u64::MAX;

/// The result is the attempt's fencing token.
type Queue = JobQueue<u64, u64>;
/// The jobs that fail for good when they run.
type Poisoned = Arc<Mutex<BTreeSet<String>>>;
/// The number of the last attempt of each job whose handler has succeeded.
type Completed = Arc<Mutex<BTreeMap<String, u32>>>;

#[derive(Debug, Clone, Copy)]
enum Episode {
    /// Failed jobs of one key are retried together, newest first. They run in submission order.
    RetryKey,
    /// A cancelled fan-out is retried, final job first. None is refused.
    RetryFanOut,
    /// Jobs are submitted after one that is past its retention. Each is refused, or succeeds.
    Expiry,
    /// More jobs finish than the queue may retain. It deletes the excess, but no dependency of a failed job.
    Limit,
    /// Cancelled handlers do not stop. No job is assigned to their slots.
    Stuck,
    /// A paused queue is copied as by an export and an import. The copy keeps keys and dependencies.
    Copy,
    /// The server refuses new nodes for a while. Every job runs and none is charged, and jobs can be cancelled and deleted.
    Full,
}

pub(super) struct JobOperationsModel {
    episode: Episode,
    episodes: Cell<u64>,
    operator: tokio::sync::Mutex<()>,
    poisoned: Poisoned,
    completed: Completed,
}

fn options() -> JobOptions {
    JobOptions::default().max_attempts(1).max_interruptions(u32::MAX).retention(HOUR).failed_retention(HOUR)
}

async fn handle(
    poisoned: Poisoned,
    completed: Completed,
    payload: u64,
    attempt: Attempt,
) -> Result<u64, Failure> {
    if poisoned.lock().contains(attempt.job_id()) {
        return Err(Failure::permanent("poisoned"));
    }
    sleep(Duration::from_millis(if payload == STUCK { 8000 } else { payload })).await;
    completed.lock().insert(attempt.job_id().to_owned(), attempt.number());
    Ok(attempt.token().0)
}

/// Repeats an idempotent request until the server answers it.
async fn answered<T>(request: impl AsyncFn() -> zk_client::Result<T>) -> zk_client::Result<T> {
    loop {
        match request().await {
            Err(error) if error.is_retryable() || error.is_session_fatal() => {
                sleep(Duration::from_millis(100)).await
            }
            result => return result,
        }
    }
}

async fn create(zk: &Client, path: &str, data: &[u8]) -> zk_client::Result<()> {
    match answered(async || {
        zk.create(path, data.to_vec()).mode(Mode::Persistent).parents(Parents::Persistent).await
    })
    .await
    {
        Err(error) if !error.is_node_exists() => Err(error),
        _ => Ok(()),
    }
}

async fn retry_together(queue: &Queue, ids: &[String]) -> Result<(), JobError> {
    queue.retry_many(ids).await?.into_iter().try_for_each(|result| result.map(drop))
}

/// Waits for the jobs, and reports if they have not run in this order.
async fn check_order(actor: &Actor, queue: &Queue, ids: &[String]) -> Result<(), JobError> {
    let mut tokens = Vec::new();
    for id in ids {
        tokens.push(queue.wait(id).await?);
    }
    if !tokens.is_sorted() {
        actor.violation(format!("{ids:?} ran out of order, with the tokens {tokens:x?}"));
    }
    Ok(())
}

impl JobOperationsModel {
    pub fn initial_nodes(_exhaust_sequence: bool) -> Vec<(String, i32)> {
        Vec::new()
    }

    pub fn new(plan: &Plan) -> Self {
        use Episode::{Copy, Expiry, Full, Limit, RetryFanOut, RetryKey, Stuck};
        let episodes = [RetryKey, RetryFanOut, Expiry, Limit, Stuck, Copy, Full];
        let episode = episodes[(plan.seed % episodes.len() as u64) as usize];
        JobOperationsModel {
            episode,
            episodes: Cell::new(0),
            operator: Default::default(),
            poisoned: Arc::default(),
            completed: Arc::default(),
        }
    }

    fn worker(
        &self,
        name: &str,
        queue: &Queue,
        concurrency: usize,
    ) -> impl Future<Output = Result<(), JobError>> + use<> {
        let (poisoned, completed) = (self.poisoned.clone(), self.completed.clone());
        let worker = queue.worker(name).concurrency(concurrency).grace(Duration::from_secs(10));
        worker.run(move |payload, attempt| handle(poisoned.clone(), completed.clone(), payload, attempt))
    }

    /// A crashed operator may have left its episode unfinished.
    async fn tidy_up(actor: &Actor, queue: &Queue) -> Result<(), JobError> {
        answered(async || actor.client().delete(QUOTA).recursive().if_exists().await).await?;
        queue.cancel_all(true).await?;
        let ids: Vec<_> = queue.list().await?.into_iter().map(|job| job.id).collect();
        queue.delete_many(&ids, None).await?;
        queue.resume().await
    }

    async fn run_episode(&self, actor: &Actor, queue: &Queue) -> Result<(), JobError> {
        let name = format!("e{}", self.episodes.replace(self.episodes.get() + 1));
        actor.set_status(format!("running {:?} as {name}", self.episode));
        Self::tidy_up(actor, queue).await?;
        // The names do not sort in submission order.
        let ids: Vec<_> = (8..10 + actor.random_below(4)).map(|index| format!("{name}-{index}")).collect();
        match self.episode {
            Episode::RetryKey => self.retry_key(actor, queue, &name, &ids).await,
            Episode::RetryFanOut => Self::retry_fan_out(actor, queue, &name).await,
            Episode::Expiry => Self::expiry(actor, queue, &name).await,
            Episode::Limit => self.limit(actor, queue, &name).await,
            Episode::Stuck => Self::stuck(actor, queue, &name, &ids).await,
            Episode::Copy => self.copy(actor, queue, &name, &ids).await,
            Episode::Full => self.full(actor, queue, &name, &ids).await,
        }
    }

    async fn retry_key(
        &self,
        actor: &Actor,
        queue: &Queue,
        key: &str,
        ids: &[String],
    ) -> Result<(), JobError> {
        self.poisoned.lock().extend(ids.iter().cloned());
        for id in ids {
            queue.job(id, &0).key(key).submit().await?;
        }
        for id in ids {
            assert!(matches!(queue.wait(id).await, Err(JobError::Failed { .. })), "{id} is poisoned");
        }
        self.poisoned.lock().clear();
        let newest_first: Vec<_> = ids.iter().rev().cloned().collect();
        actor.maybe_cancel(retry_together(queue, &newest_first)).await.transpose()?;
        retry_together(queue, &newest_first).await?;
        check_order(actor, queue, ids).await
    }

    async fn retry_fan_out(actor: &Actor, queue: &Queue, id: &str) -> Result<(), JobError> {
        // The larger one takes several transactions.
        let shards = if actor.is_healthy() { 3 } else { actor.pick(&[2, 3, 3, 3, 3, 201]) };
        queue.pause().await?;
        queue.job(id, &0).shards(shards).final_job(&0).submit().await?;
        let mut ids = queue.cancel_all(true).await?;
        ids.reverse();
        queue.resume().await?;
        retry_together(queue, &ids).await?;
        if shards > 3 {
            return queue.status(id).await.map(|job| assert_ne!(job.state, JobState::Failed, "{job:?}"));
        }
        queue.wait(id).await.map(drop)
    }

    async fn expiry(actor: &Actor, queue: &Queue, dependency: &str) -> Result<(), JobError> {
        queue.submit_with(dependency, &0, options().retention(Duration::ZERO)).await?;
        for id in (0..5).map(|index| format!("{dependency}-{index}")) {
            actor.random_sleep(1200).await;
            match queue.job(&id, &0).after([dependency]).submit().await {
                Err(JobError::NotFound(_)) => break,
                submitted => drop(submitted?),
            }
            queue.wait(&id).await?;
        }
        Ok(())
    }

    async fn limit(&self, actor: &Actor, queue: &Queue, name: &str) -> Result<(), JobError> {
        let (dependency, failed) = (format!("{name}-dependency"), format!("{name}-failed"));
        self.poisoned.lock().insert(failed.clone());
        queue.limit_retention(RetentionLimit::default()).await?;
        queue.submit(&dependency, &0).await?;
        queue
            .job(&failed, &0)
            .after([&dependency])
            .options(options().failed_retention(2 * HOUR))
            .submit()
            .await?;
        assert!(matches!(queue.wait(&failed).await, Err(JobError::Failed { .. })), "{failed} is poisoned");
        queue.limit_retention(RetentionLimit::default().jobs(RETAINED_JOBS)).await?;
        queue.job(name, &0).shards(RETAINED_JOBS as u32 + 1 + actor.random_below(3) as u32).submit().await?;
        while queue.list().await?.len() as u64 > RETAINED_JOBS {
            sleep(Duration::from_millis(500)).await;
        }
        queue.limit_retention(RetentionLimit::default()).await?;
        queue.wait(&dependency).await?;
        queue.status(&failed).await.map(drop)
    }

    async fn stuck(actor: &Actor, queue: &Queue, stuck: &str, ids: &[String]) -> Result<(), JobError> {
        queue.submit(stuck, &STUCK).await?;
        actor.random_sleep(2000).await;
        queue.cancel(stuck).await?;
        for id in ids {
            queue.submit(id, &200).await?;
        }
        futures::future::try_join_all(ids.iter().map(|id| queue.wait(id))).await.map(drop)
    }

    async fn copy(&self, actor: &Actor, queue: &Queue, name: &str, ids: &[String]) -> Result<(), JobError> {
        queue.submit(&format!("{name}-done"), &0).await?;
        queue.wait(&format!("{name}-done")).await?;
        queue.pause().await?;
        for id in ids {
            queue.job(id, &0).key(name).submit().await?;
        }
        queue.job(name, &0).after([format!("{name}-done")]).shards(2).final_job(&0).submit().await?;
        // The server with the newest tree has all of this, and so does any later one.
        let nodes = loop {
            match actor.env.sim.borrow().with_newest_tree(export) {
                Some(nodes) if nodes.iter().any(|(path, _)| *path == format!("/tasks/{name}")) => {
                    break nodes;
                }
                _ => {}
            }
            sleep(Duration::from_millis(100)).await;
        };
        let root = format!("/copy-{name}");
        // The master's own nodes are what a copy can get wrong. The rest of its bookkeeping only takes time.
        for (path, data) in
            nodes.iter().filter(|(path, _)| !path.starts_with("/changes/") && !path.starts_with("/assign/"))
        {
            create(actor.client(), &format!("{root}{path}"), data).await?;
        }
        let copy = Queue::new(actor.client(), &root);
        let run = async {
            copy.resume().await?;
            check_order(actor, &copy, ids).await?;
            copy.wait(name).await.map(drop)
        };
        tokio::select! {
            biased;
            stopped = Box::pin(self.worker("copy", &copy, 2)) => stopped,
            result = Box::pin(run) => result,
        }
    }

    async fn full(&self, actor: &Actor, queue: &Queue, name: &str, ids: &[String]) -> Result<(), JobError> {
        let delayed = ["cancelled", "deleted"].map(|fate| format!("{name}-{fate}"));
        let waiting = delayed.iter().map(|id| (id, 0, options().delay(HOUR)));
        for (id, payload, options) in
            waiting.chain(ids.iter().map(|id| (id, actor.pick(&[0, 500, 1500]), options())))
        {
            // The queue stays closed for a moment after the shortage of the last episode.
            while let Err(error) = queue.submit_with(id, &payload, options).await {
                if !matches!(error, JobError::OutOfSpace) || name == "e0" {
                    return Err(error);
                }
                sleep(Duration::from_millis(500)).await;
            }
        }
        let zk = actor.client();
        create(
            zk,
            &format!("{QUOTA}/zookeeper_limits"),
            b"count=-1,bytes=-1=;byteHardLimit=-1;countHardLimit=1",
        )
        .await?;
        create(zk, &format!("{QUOTA}/zookeeper_stats"), b"count=0,bytes=0").await?;
        let refused = queue.submit(&format!("{name}-refused"), &0).await;
        assert!(refused.is_err(), "the quota applies");
        actor.random_sleep(4000).await;
        queue.cancel(&delayed[0]).await?;
        queue.delete(&delayed[1]).await?;
        answered(async || zk.delete(QUOTA).recursive().if_exists().await).await?;
        for id in ids {
            let details = async { queue.wait(id).await.and(queue.details(id).await) }.await;
            let completed = self.completed.lock().get(id).copied();
            let interruptions = match (details, completed) {
                // The master has deleted it to make room.
                (Err(JobError::NotFound(_)), Some(attempt)) => attempt - 1,
                (details, _) => details?.interruptions,
            };
            if interruptions > 0 && actor.env.plan.is_fault_free() {
                actor.violation(format!("{id} was charged {interruptions} interruptions"));
            }
        }
        // The master may have deleted it to make room.
        match queue.wait(&delayed[0]).await {
            Err(JobError::Cancelled(_) | JobError::NotFound(_)) => {}
            outcome => actor.violation(format!("a cancelled job has ended with {outcome:?}")),
        }
        Ok(())
    }
}

/// The queue's persistent nodes with their data, in the order of `zk export`: jobs by submission, and all else by name.
fn export(tree: &Tree) -> Vec<(String, Vec<u8>)> {
    let mut paths = descendants(tree, ROOT);
    paths.sort_by_cached_key(|path| {
        let job = path.strip_prefix("/jobs/tasks/").and_then(|rest| rest.split('/').next());
        let czxid =
            job.and_then(|job| tree.find(&format!("{ROOT}/tasks/{job}"))).map(|node| tree.stat(node).czxid);
        (czxid, job.is_some_and(|job| !job.contains('.')), path.clone())
    });
    let nodes = paths.into_iter().filter_map(|path| {
        let node = tree.find(&path).filter(|node| tree.stat(*node).ephemeral_owner == 0)?;
        Some((path[ROOT.len()..].to_owned(), tree.data(node).unwrap_or_default().to_vec()))
    });
    nodes.collect()
}

impl Model for JobOperationsModel {
    fn root(&self) -> &str {
        ROOT
    }

    fn run_actor(self: Rc<Self>, actor: Actor) -> ActorFuture {
        Box::pin(async move {
            let queue = Queue::new(actor.client(), ROOT).options(options());
            while !actor.is_finishing() {
                let result = if actor.role == 0 {
                    let run =
                        Box::pin(self.worker(&actor.name(), &queue, 1 + actor.random_below(2) as usize));
                    // The progress of workers is checked through the episodes. They stay until the last has ended.
                    let last_episode = async {
                        while !actor.is_finishing() {
                            actor.record_success();
                            sleep(Duration::from_millis(500)).await;
                        }
                        drop(self.operator.lock().await);
                    };
                    tokio::select! {
                        biased;
                        () = last_episode => Ok(()),
                        stopped = actor.maybe_cancel(run) => stopped.unwrap_or(Ok(())),
                    }
                } else if let Ok(_operator) = self.operator.try_lock() {
                    Box::pin(self.run_episode(&actor, &queue)).await
                } else {
                    Ok(())
                };
                match result {
                    Ok(()) => actor.record_success(),
                    Err(error) => return actor.violation(error.to_string()),
                }
                if actor.role != 0 {
                    actor.random_sleep(1000).await;
                }
            }
            actor.set_status("finished");
        })
    }

    /// The operator may delete the master's own nodes, including the catalog.
    fn deletable_nodes(&self, tree: &Tree) -> Vec<String> {
        let mut nodes = descendants(tree, ROOT);
        nodes.retain(|path| path.starts_with("/jobs/leader"));
        nodes
    }

    fn check(&self, env: &Env) -> Result<(), String> {
        check_slots(env, ROOT)?;
        check_catalog(env, ROOT)
    }

    fn check_cleanup(&self, env: &Env) -> Result<(), String> {
        check_no_ephemerals(env)
    }
}
