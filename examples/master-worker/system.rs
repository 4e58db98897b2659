//! Runs all roles in one process, each with its own session, and crashes two of them.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use futures::future::try_join_all;
use tokio::sync::watch;
use zk_client::Client;
use zk_recipes::jobs::{Attempt, Failure, JobError, MAX_SHARDS};

use super::audit::{self, Auditor};
use super::corpus::Corpus;
use super::report::{Death, Summary};
use super::timeline::Timeline;
use super::word_count::{Counter, Output, Queue, Task, queue, run_client};
use crate::stage::Result;

/// Session timeout of a live role: long, so that a busy machine does not expire it.
pub const LIVE_SESSION: Duration = Duration::from_secs(60);

/// The system to run.
#[derive(Debug, Clone)]
pub struct Options {
    /// Number of workers, at least one.
    pub workers: usize,
    /// Number of masters, at least one. All but one stand by.
    pub masters: usize,
    /// Number of tasks; by default one per file.
    pub tasks: Option<usize>,
    /// Directory of the texts; see [`Corpus::open`] for the default.
    pub path: Option<PathBuf>,
    /// Minimum duration of a task.
    pub pace: Duration,
    /// Time until the session of a crashed role expires.
    pub session_timeout: Duration,
    /// Decides when a worker and the master crash. `None` disables the crashes.
    pub seed: Option<u64>,
}

struct System {
    servers: String,
    options: Options,
    corpus: Arc<Corpus>,
    timeline: Timeline,
    attempts: AtomicUsize,
    /// The numbers of the attempts during which a worker and the master crash.
    crash_at: Option<[usize; 2]>,
    /// The roles that must crash, and what each is doing.
    victims: watch::Sender<BTreeMap<String, String>>,
    stop: watch::Sender<bool>,
}

/// Runs the word count and checks it. The chroot of `servers` must be empty; its nodes remain afterwards.
pub async fn run(servers: &str, options: &Options, timeline: Timeline) -> Result<Summary> {
    let corpus = Arc::new(Corpus::open(options.path.as_deref())?);
    let (selection, pieces) = corpus.select(options.tasks)?;
    let shards = pieces.len().min(MAX_SHARDS as usize);
    timeline.say("system", format!("count the words of {}", corpus.describe()));
    let crash_at = options
        .seed
        .map(fastrand::Rng::with_seed)
        .map(|mut random| [10..20, 60..75].map(|percent| shards * random.usize(percent) / 100));
    let system = Arc::new(System {
        servers: servers.to_owned(),
        options: options.clone(),
        corpus: corpus.clone(),
        timeline: timeline.clone(),
        attempts: AtomicUsize::new(0),
        crash_at,
        victims: watch::Sender::default(),
        stop: watch::Sender::new(false),
    });
    let zk = system.connect().await?;
    let mut auditor = Auditor::start(&zk).await?;
    let masters: Vec<_> = (1..=options.masters).map(|n| format!("master-{n}")).collect();
    let workers: Vec<_> = (1..=options.workers).map(|n| format!("worker-{n}")).collect();
    let roles = try_join_all(masters.iter().chain(&workers).map(|name| system.supervise(name)));
    let client = async {
        let queue = queue(&zk);
        let answer = tokio::select! {
            answer = run_client(&queue, "client-1", selection, &timeline) => answer,
            () = auditor.follow(&timeline) => Err("the auditor's session was closed".into()),
        };
        system.stop.send_replace(true);
        answer
    };
    let (answer, deaths) = tokio::try_join!(Box::pin(client), roles)?;
    let mut deaths: Vec<Death> = deaths.into_iter().flatten().collect();
    deaths.sort_by_key(|death| death.at_ms);
    let seconds = timeline.elapsed().as_secs_f64();
    let mut history = auditor.finish().await?;
    let tree = zk.walk("/").await?;
    history.read_records(&tree);
    zk.close().await?;
    let direct = tokio::task::spawn_blocking(move || corpus.count_directly(&pieces)).await??;
    let checks = audit::check(&tree, &direct, &answer, &history);
    Ok(Summary::new(seconds, workers, &answer, &history, deaths, checks))
}

impl System {
    async fn connect(&self) -> Result<Client> {
        Ok(Client::connect(&self.servers).session_timeout(LIVE_SESSION).await?)
    }

    /// Runs a role until the system stops or the role crashes. The only master or worker is restarted.
    async fn supervise(self: &Arc<Self>, name: &str) -> Result<Option<Death>> {
        let zk = self.connect().await?;
        let mut victims = self.victims.subscribe();
        let mut role = Box::pin(self.run_role(zk.clone(), name));
        let while_doing = tokio::select! {
            biased;
            victims = victims.wait_for(|victims| victims.contains_key(name)) => victims?[name].clone(),
            result = &mut role => return Ok(result.map(|()| None)?),
        };
        let at_ms = self.timeline.elapsed().as_millis() as u64;
        self.timeline.say(name, format!("KILLED {while_doing}"));
        // Disconnect first, so that the role cannot clean up. Then shorten the abandoned session's timeout.
        let ticket = zk.detach().await?;
        drop(role);
        let resumed = Client::connect(&self.servers).resume(ticket).connect_timeout(LIVE_SESSION);
        let _ = resumed.session_timeout(self.options.session_timeout).await?.detach().await;

        let restarted =
            1 == if name.starts_with("master") { self.options.masters } else { self.options.workers };
        if restarted {
            self.timeline.say(name, "restarted");
            let zk = self.connect().await?;
            self.run_role(zk, name).await?;
        }
        Ok(Some(Death { at_ms, who: name.to_owned(), while_doing, restarted }))
    }

    async fn run_role(self: &Arc<Self>, zk: Client, name: &str) -> Result<(), JobError> {
        let (queue, system) = (queue(&zk), self.clone());
        let stopped = async { drop(self.stop.subscribe().wait_for(|stop| *stop).await) };
        if name.starts_with("master") {
            tokio::select! {
                result = queue.run_master(name) => result?,
                () = stopped => {}
            }
        } else {
            let (worker, name) = (queue.worker(name).concurrency(2).stand_for_master(false), name.to_owned());
            let handler =
                move |task, attempt| system.clone().handle(queue.clone(), name.clone(), task, attempt);
            worker.run_until(stopped, handler).await?;
        }
        Ok(zk.close().await?)
    }

    /// The word count's handler, with the planned crashes.
    async fn handle(
        self: Arc<Self>,
        queue: Queue,
        name: String,
        task: Task,
        attempt: Attempt,
    ) -> Result<Output, Failure> {
        let number = self.attempts.fetch_add(1, Ordering::Relaxed);
        let [crash_worker, crash_master] = self.crash_at.map_or([false; 2], |at| at.map(|at| at == number));
        let kill = |name, doing| self.victims.send_modify(|victims| drop(victims.insert(name, doing)));
        if crash_master && let Some(master) = queue.master().await? {
            kill(master, "while assigning tasks".to_owned());
        }
        if crash_worker {
            kill(name, format!("while counting shard {}", attempt.shard().map_or(0, |shard| shard.index)));
            return std::future::pending().await;
        }
        let (corpus, timeline) = (self.corpus.clone(), self.timeline.clone());
        Counter { name, corpus, pace: self.options.pace, timeline }.handle(task, attempt).await
    }
}
