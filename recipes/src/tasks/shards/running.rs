//! The tasks of one replica's shards. Each takes its own lock, so none waits for another.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use tokio::sync::oneshot;
use tokio::task::{Id, JoinError, JoinSet};
use tokio::time::{Instant, sleep_until};
use zk_client::Client;

use super::Shards;
use super::plan::{Names, Plan};
use crate::error::{RecipeError, Result};
use crate::internal::deadline::deadline_after;
use crate::internal::holding::Holding;
use crate::internal::retry::recover;
use crate::internal::telemetry::Waiting;
use crate::internal::wait_queue::{WaitQueue, always_blocks};
use crate::partitioner::item_lock;
use crate::tasks::context::TaskCtx;
use crate::tasks::supervision::{Backoff, Ending, Options, is_final, supervise};

/// The application's task, for one run.
type Task = Box<dyn FnOnce(String, TaskCtx) -> BoxFuture<'static, Result<(), String>> + Send>;

/// After this many failures of a shard in a row, another gets it.
const FAILURES_PER_TURN: u32 = 2;

/// Each report costs a pass over all shards.
const REPORT_INTERVAL: Duration = Duration::from_secs(1);

pub(super) struct Running {
    path: String,
    options: Options,
    new_task: Box<dyn FnMut() -> Task + Send>,
    /// Includes the runs that are stopping.
    runs: JoinSet<(String, Result<Ending>)>,
    /// The wanted run of each shard. Dropping the sender stops it.
    wanted: BTreeMap<String, (Id, oneshot::Sender<()>)>,
    failures: BTreeMap<String, Failures>,
    /// Pinned to the session in which the runs start.
    client: Client,
    /// The shards that another replica should try, and when they may next be reported.
    failed: Names,
    report_at: Instant,
}

/// How a shard has failed on this replica.
struct Failures {
    count: u32,
    backoff: Backoff,
    not_before: Instant,
}

impl Running {
    pub fn new(settings: &Shards, new_task: Box<dyn FnMut() -> Task + Send>) -> Self {
        let Shards { client, path, options, .. } = settings.clone();
        let (runs, wanted, failures, failed) = Default::default();
        Running { path, options, new_task, runs, wanted, failures, client, failed, report_at: Instant::now() }
    }

    /// Starts the missing tasks of the replica `me` in the session of `client`, and stops all others.
    pub fn follow(&mut self, client: &Client, plan: &Plan, me: &str) {
        self.client = client.clone();
        let share = plan.share(me);
        self.wanted.retain(|shard, _| share.is_some_and(|share| share.contains(shard)));
        if !self.failures.is_empty() {
            self.failures = plan.shards().filter_map(|shard| self.failures.remove_entry(shard)).collect();
        }
        for shard in share.into_iter().flatten() {
            if !self.wanted.contains_key(shard) {
                self.start(shard.clone());
            }
        }
    }

    fn start(&mut self, shard: String) {
        let client = self.client.clone();
        let (stop, mut stopped) = oneshot::channel();
        let (queue, options, task) = (item_lock(&self.path, &shard), self.options.clone(), (self.new_task)());
        let (name, not_before) =
            (shard.clone(), self.failures.get(&shard).map(|failures| failures.not_before));
        let run = async move {
            let holding = tokio::select! {
                biased;
                _ = &mut stopped => return Ok(Ending::Stopped),
                holding = lock(&client, &queue, &options, not_before).boxed() => holding?,
            };
            Ok(supervise(holding, options.grace, stopped.map(drop), |ctx| task(name, ctx)).await)
        };
        let id = self.runs.spawn(run.boxed().map({
            let shard = shard.clone();
            |ending| (shard, ending)
        }));
        self.wanted.insert(shard, (id.id(), stop));
    }

    /// Restarts the runs that end, until there are shards that another replica should try. Cancel safe.
    pub async fn failed(&mut self) -> Result<Names> {
        loop {
            tokio::select! {
                biased;
                () = sleep_until(self.report_at), if !self.failed.is_empty() => {
                    self.report_at = deadline_after(REPORT_INTERVAL);
                    return Ok(std::mem::take(&mut self.failed));
                }
                Some(run) = self.runs.join_next_with_id() => if let Some(shard) = self.record(run)? {
                    self.start(shard);
                },
                else => std::future::pending().await,
            }
        }
    }

    /// Returns the shard if it needs another run.
    fn record(&mut self, run: Result<(Id, (String, Result<Ending>)), JoinError>) -> Result<Option<String>> {
        let is_wanted =
            |id| self.wanted.iter().find(|(_, (wanted, _))| *wanted == id).map(|(shard, _)| shard.clone());
        let (shard, ending) = match run {
            Ok((id, (shard, ending))) if self.wanted.get(&shard).is_some_and(|(wanted, _)| *wanted == id) => {
                (shard, ending)
            }
            Ok(_) => return Ok(None),
            // A destructor of the task has panicked.
            Err(error) => match is_wanted(error.id()) {
                Some(shard) => (shard, Ok(Ending::Failed(Duration::ZERO))),
                None => return Ok(None),
            },
        };
        self.wanted.remove(&shard);
        let ran = match ending {
            Ok(Ending::Stopped) | Err(RecipeError::NodeDeleted) => return Ok(Some(shard)),
            Ok(Ending::Failed(ran)) => ran,
            Err(error) if error.is_session_expired() || is_final(&error) => return Err(error),
            Err(error) => {
                tracing::warn!(path = self.path, shard, %error, "failed to lock a shard; retrying");
                Duration::ZERO
            }
        };
        let first = || Failures {
            count: 0,
            backoff: Backoff::new(&self.options.backoff),
            not_before: Instant::now(),
        };
        let failures = self.failures.entry(shard.clone()).or_insert_with(first);
        failures.not_before = deadline_after(failures.backoff.after(ran));
        let has_worked = ran > self.options.min_uptime.max(self.options.backoff.max);
        failures.count = if has_worked { 1 } else { failures.count + 1 } % FAILURES_PER_TURN;
        if failures.count == 0 {
            self.failed.insert(shard.clone());
        }
        Ok(Some(shard))
    }

    pub fn stop_all(&mut self) {
        self.wanted.clear();
    }

    pub async fn all_ended(&mut self) {
        while self.runs.join_next().await.is_some() {}
    }
}

async fn lock(
    client: &Client,
    queue: &WaitQueue,
    options: &Options,
    not_before: Option<Instant>,
) -> Result<Holding> {
    if let Some(at) = not_before {
        sleep_until(at).await;
    }
    let _waiting = Waiting::begin(client, "partition", options.name, &queue.dir);
    loop {
        match queue.acquire(client, &Bytes::new(), always_blocks).await {
            Ok(lock) => return Holding::begin(lock, "partition", options.hold()).await,
            Err(error) => recover(client, error).await?,
        }
    }
}
