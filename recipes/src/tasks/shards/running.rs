//! The tasks of one replica's shards. Each takes its own lock, so none waits for another.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::{BoxFuture, OptionFuture};
use tokio::sync::oneshot;
use tokio::task::{Id, JoinError, JoinSet};
use tokio::time::{Instant, sleep_until};
use zk_client::Client;

use super::Shards;
use super::nodes::Names;
use crate::error::{RecipeError, Result};
use crate::internal::deadline::deadline_after;
use crate::internal::holding::Holding;
use crate::internal::retry::recover;
use crate::internal::telemetry::Waiting;
use crate::internal::wait_queue::{WaitQueue, always_blocks};
use crate::partitioner::item_lock;
use crate::tasks::context::TaskCtx;
use crate::tasks::supervision::{Backoff, Ending, Options, Probation, is_final, supervise};

/// The application's task, for one run.
type Task = Box<dyn FnOnce(String, TaskCtx) -> BoxFuture<'static, Result<(), String>> + Send>;

/// After this many failures of a shard in a row, another replica should try it.
const FAILURES_PER_TURN: u32 = 2;
/// With the default `min_uptime`, this outlasts the usual timeouts with which a broken task fails.
const STEADY_UPTIMES: u32 = 4;
/// A report has errors of up to this length, for so many shards. It names shards up to that size.
const ERROR_CHARS: usize = 200;
const REPORTED_ERRORS: usize = 20;
const REPORTED_BYTES: usize = 200_000;

/// Each report costs a pass over all shards.
pub(super) const REPORT_INTERVAL: Duration = Duration::from_secs(1);

pub(super) struct Running {
    path: String,
    id: Bytes,
    options: Options,
    new_task: Box<dyn FnMut() -> Task + Send>,
    /// Includes the runs that are stopping.
    runs: JoinSet<(String, Result<Ending>)>,
    /// The wanted run of each shard.
    wanted: BTreeMap<String, Run>,
    failures: BTreeMap<String, Failures>,
    /// Pinned to the session in which the runs start.
    client: Client,
    /// When the shards that have failed last are no longer avoided, or were.
    trusted_at: Instant,
    probation: Probation,
    /// When the troubles may next be reported, and whether there are any that can change.
    report_at: Instant,
    is_troubled: bool,
    /// Each run that waits for its lock has a clone.
    waiting: Arc<()>,
}

/// Dropping it stops the task.
struct Run {
    id: Id,
    /// When it begins, which is after its backoff.
    begins: Instant,
    _stop: oneshot::Sender<()>,
}

/// How a shard has failed on this replica.
struct Failures {
    count: u32,
    error: String,
    backoff: Backoff,
    not_before: Instant,
    /// By then, its next run has outlasted the longest backoff, and twice its last run.
    failing_until: Instant,
    avoided_until: Instant,
}

impl Running {
    pub fn new(settings: &Shards, new_task: Box<dyn FnMut() -> Task + Send>) -> Self {
        let Shards { client, path, id, options, .. } = settings;
        let (runs, wanted, failures, probation, is_troubled, waiting) = Default::default();
        Running {
            path: path.clone(),
            id: id.clone().into(),
            options: options.clone(),
            client: client.clone(),
            trusted_at: Instant::now(),
            report_at: Instant::now(),
            new_task,
            runs,
            wanted,
            failures,
            probation,
            is_troubled,
            waiting,
        }
    }

    /// Starts the missing tasks of `share` in the session of `client`, and stops all others.
    pub fn follow(&mut self, client: &Client, share: &Names) {
        let now = Instant::now();
        self.client = client.clone();
        self.wanted.retain(|shard, _| share.contains(shard));
        self.failures.retain(|shard, failures| {
            if !share.contains(shard) {
                failures.count = 0;
            }
            share.contains(shard) || failures.avoided_until > now
        });
        for shard in share {
            if !self.wanted.contains_key(shard) {
                self.start(shard.clone());
            }
        }
    }

    /// The [failing](super::nodes::Report::failing) and the [avoided](super::nodes::Report::avoids) shards.
    pub fn troubles(&mut self) -> (BTreeMap<String, String>, Names) {
        let (now, mut failing, mut avoided, mut bytes) = (Instant::now(), BTreeMap::new(), Names::new(), 0);
        for (shard, failures) in self.failures.iter().filter(|(_, failures)| failures.avoided_until > now) {
            bytes += shard.len() + 6;
            if bytes > REPORTED_BYTES {
                break;
            } else if failures.failing_until > now {
                let error =
                    if failing.len() < REPORTED_ERRORS { failures.error.clone() } else { String::new() };
                failing.insert(shard.clone(), error);
            }
            avoided.insert(shard.clone());
        }
        self.is_troubled = !avoided.is_empty();
        (failing, avoided)
    }

    /// See [`Report::proven`](super::nodes::Report::proven).
    pub fn proven(&self) -> usize {
        let now = Instant::now();
        let uptime = |run: &Run| now.checked_duration_since(run.begins);
        self.wanted.values().filter(|run| uptime(run) >= Some(self.steady_after())).count()
    }

    /// A run that lasts this long has worked.
    fn steady_after(&self) -> Duration {
        self.options.backoff.max.max(self.options.min_uptime.saturating_mul(STEADY_UPTIMES))
    }

    fn start(&mut self, shard: String) {
        let (client, replica, waiting) =
            (self.client.clone(), self.id.clone(), Arc::downgrade(&self.waiting));
        let (stop, mut stopped) = oneshot::channel();
        let (queue, options, task) = (item_lock(&self.path, &shard), self.options.clone(), (self.new_task)());
        let (name, not_before) =
            (shard.clone(), self.failures.get(&shard).map(|failures| failures.not_before));
        let run = async move {
            let holding = tokio::select! {
                biased;
                _ = &mut stopped => return Ok(Ending::Stopped),
                holding = async {
                    OptionFuture::from(not_before.map(sleep_until)).await;
                    let _waiting = waiting.upgrade();
                    lock(&client, &queue, &replica, &options).boxed().await
                } => holding?,
            };
            Ok(supervise(holding, options.grace, stopped.map(drop), |ctx| task(name, ctx)).await)
        };
        let id = self.runs.spawn(run.boxed().map({
            let shard = shard.clone();
            |ending| (shard, ending)
        }));
        let begins = not_before.unwrap_or_else(Instant::now).max(Instant::now());
        self.wanted.insert(shard, Run { id: id.id(), begins, _stop: stop });
    }

    /// Restarts the runs that end, until the [troubles](Running::troubles) may have changed. Cancel safe.
    pub async fn restart_until_report(&mut self) -> Result<()> {
        loop {
            tokio::select! {
                biased;
                () = sleep_until(self.report_at), if self.is_troubled => {
                    self.report_at = deadline_after(REPORT_INTERVAL);
                    return Ok(());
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
        let is_wanted = |id| self.wanted.iter().find(|(_, run)| run.id == id).map(|(shard, _)| shard.clone());
        let (shard, ending) = match run {
            Ok((id, (shard, ending))) if self.wanted.get(&shard).is_some_and(|run| run.id == id) => {
                (shard, ending)
            }
            Ok(_) => return Ok(None),
            // A destructor of the task has panicked.
            Err(error) => match is_wanted(error.id()) {
                Some(shard) => {
                    (shard, Ok(Ending::Failed(Duration::ZERO, "a destructor has panicked".into())))
                }
                None => return Ok(None),
            },
        };
        self.wanted.remove(&shard);
        let (ran, error) = match ending {
            Ok(Ending::Stopped) | Err(RecipeError::NodeDeleted) => return Ok(Some(shard)),
            Ok(Ending::Failed(ran, error)) => (ran, error),
            Err(error) if error.is_session_expired() || is_final(&error) => return Err(error),
            Err(error) => {
                tracing::warn!(path = self.path, shard, %error, "failed to lock a shard; retrying");
                (Duration::ZERO, error.to_string())
            }
        };
        self.count_failure(&shard, ran, &error);
        Ok(Some(shard))
    }

    fn count_failure(&mut self, shard: &str, ran: Duration, error: &str) {
        let (now, Options { backoff, min_uptime, .. }) = (Instant::now(), &self.options);
        let has_worked = ran > self.steady_after();
        let first = || Failures {
            count: 0,
            error: String::new(),
            backoff: Backoff::new(backoff),
            not_before: now,
            failing_until: now,
            avoided_until: now,
        };
        let failures = self.failures.entry(shard.to_owned()).or_insert_with(first);
        let delay = failures.backoff.after(ran);
        failures.not_before = deadline_after(delay);
        failures.count = if has_worked { 1 } else { failures.count.saturating_add(1) };
        if failures.count >= FAILURES_PER_TURN {
            if let Some(worked) = now.checked_duration_since(self.trusted_at) {
                // It outlasts the time in which other replicas prove that they can run more.
                let uptime = min_uptime.saturating_mul(STEADY_UPTIMES);
                self.probation.record(uptime, worked, true);
                self.trusted_at = deadline_after(self.probation.length(uptime));
            }
            failures.error = error.chars().take(ERROR_CHARS).collect();
            let recovery = backoff.max.max(2 * REPORT_INTERVAL).max(ran.saturating_mul(2));
            failures.failing_until = deadline_after(delay.saturating_add(recovery));
            failures.avoided_until = self.trusted_at.max(failures.failing_until);
            self.is_troubled = true;
        }
    }

    pub fn is_waiting_for_locks(&self) -> bool {
        Arc::strong_count(&self.waiting) > 1
    }

    pub fn stop_all(&mut self) {
        self.wanted.clear();
    }

    pub async fn all_ended(&mut self) {
        while self.runs.join_next().await.is_some() {}
    }
}

async fn lock(client: &Client, queue: &WaitQueue, replica: &Bytes, options: &Options) -> Result<Holding> {
    let _waiting = Waiting::begin(client, "partition", options.name, &queue.dir);
    loop {
        match queue.acquire(client, replica, always_blocks).await {
            Ok(lock) => return Holding::begin(lock, "partition", options.hold()).await,
            Err(error) => recover(client, error).await?,
        }
    }
}
