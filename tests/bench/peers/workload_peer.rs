//! Runs the workloads of `tests/bench/workloads` with zk-recipes. `workloads.py` describes the commands.
//!
//! Usage: `workload_peer HOST:PORT`

use std::error::Error;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering::SeqCst};
use std::time::{Duration, Instant};

use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::sync::oneshot;
use tokio::task::{JoinHandle, JoinSet};
use zk_client::Client;
use zk_recipes::DistributedLock;
use zk_recipes::jobs::{JobError, JobQueue};

type Result<T> = std::result::Result<T, Box<dyn Error + Send + Sync>>;

#[tokio::main]
async fn main() -> Result<()> {
    let address = std::env::args().nth(1).ok_or("usage: workload_peer HOST:PORT")?;
    let client = connect(&address).await?;
    let mut worker = None;
    let mut lines = BufReader::new(tokio::io::stdin()).lines();
    while let Some(line) = lines.next_line().await? {
        let millis = |text: &str| text.parse().map(Duration::from_millis);
        let reply = match line.split(' ').collect::<Vec<_>>()[..] {
            ["work", name, concurrency] => {
                worker = Some(Worker::start(&queue(&client, name), concurrency.parse()?));
                "ready".to_owned()
            }
            ["stop"] => worker.take().ok_or("no worker is running")?.stop().await?.to_string(),
            ["jobs", name, in_flight, time] => {
                run_jobs(queue(&client, name), in_flight.parse()?, millis(time)?).await?
            }
            ["locks", name, contenders, time] => {
                contend(&address, &format!("/{name}"), contenders.parse()?, millis(time)?).await?
            }
            _ => return Err(format!("unknown command: {line}").into()),
        };
        println!("{reply}");
    }
    Ok(client.close().await?)
}

async fn connect(address: &str) -> Result<Client> {
    Ok(Client::connect(address).session_timeout(Duration::from_secs(60)).await?)
}

fn queue(client: &Client, name: &str) -> JobQueue<u64, u64> {
    JobQueue::new(client, &format!("/{name}"))
}

struct Worker {
    calls: Arc<AtomicU64>,
    shutdown: oneshot::Sender<()>,
    task: JoinHandle<std::result::Result<(), JobError>>,
}

impl Worker {
    fn start(queue: &JobQueue<u64, u64>, concurrency: usize) -> Self {
        let calls = Arc::new(AtomicU64::new(0));
        let counter = calls.clone();
        let handler = move |number: u64, _attempt| {
            counter.fetch_add(1, SeqCst);
            async move { Ok(number + 1) }
        };
        let (shutdown, stopped) = oneshot::channel();
        let stopped = async { stopped.await.unwrap_or(()) };
        let task = tokio::spawn(queue.worker("worker").concurrency(concurrency).run_until(stopped, handler));
        Worker { calls, shutdown, task }
    }

    /// Returns the number of handler calls.
    async fn stop(self) -> Result<u64> {
        drop(self.shutdown);
        self.task.await??;
        Ok(self.calls.load(SeqCst))
    }
}

async fn run_job(queue: &JobQueue<u64, u64>, number: u64) -> Result<Duration> {
    let (id, start) = (format!("job-{number}"), Instant::now());
    queue.submit(&id, &number).await?;
    match queue.wait(&id).await? {
        result if result == number + 1 => Ok(start.elapsed()),
        result => Err(format!("{id} returned {result}").into()),
    }
}

async fn run_jobs(queue: JobQueue<u64, u64>, in_flight: usize, time: Duration) -> Result<String> {
    run_job(&queue, 0).await?;
    let (queue, next, start) = (Arc::new(queue), Arc::new(AtomicU64::new(1)), Instant::now());
    let mut callers = JoinSet::<Result<Vec<Duration>>>::new();
    for _ in 0..in_flight {
        let (queue, next) = (queue.clone(), next.clone());
        callers.spawn(async move {
            let mut latencies = Vec::new();
            while start.elapsed() < time {
                latencies.push(run_job(&queue, next.fetch_add(1, SeqCst)).await?);
            }
            Ok(latencies)
        });
    }
    let mut latencies = Vec::new();
    while let Some(caller) = callers.join_next().await {
        latencies.extend(caller??);
    }
    let elapsed = start.elapsed().as_micros();
    latencies.sort_unstable();
    let median = latencies.get(latencies.len() / 2).ok_or("no job ran")?.as_micros();
    Ok(format!("{} {elapsed} {median}", latencies.len()))
}

/// What the contenders of one lock observe while they hold it.
#[derive(Default)]
struct Observed {
    occupied: AtomicBool,
    holder: AtomicUsize,
    handovers: AtomicU64,
    stop: AtomicBool,
}

async fn contend(address: &str, path: &str, contenders: usize, time: Duration) -> Result<String> {
    let observed = Arc::new(Observed::default());
    let mut clients = Vec::new();
    for _ in 0..contenders {
        clients.push(connect(address).await?);
    }
    let mut tasks = JoinSet::<Result<()>>::new();
    for (index, client) in clients.into_iter().enumerate() {
        let (lock, observed) = (DistributedLock::builder(&client, path).build(), observed.clone());
        tasks.spawn(async move {
            while !observed.stop.load(SeqCst) {
                let guard = lock.acquire().await?;
                if observed.occupied.swap(true, SeqCst) {
                    return Err("two contenders hold the lock".into());
                }
                if observed.holder.swap(index, SeqCst) != index {
                    observed.handovers.fetch_add(1, SeqCst);
                }
                observed.occupied.store(false, SeqCst);
                guard.release().await?;
            }
            Ok(client.close().await?)
        });
    }
    // After one rotation, every contender is in the queue.
    while observed.handovers.load(SeqCst) < contenders as u64 {
        if let Some(task) = tasks.try_join_next() {
            task??;
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    let (before, start) = (observed.handovers.load(SeqCst), Instant::now());
    tokio::time::sleep(time).await;
    let (count, elapsed) = (observed.handovers.load(SeqCst) - before, start.elapsed().as_micros());
    observed.stop.store(true, SeqCst);
    while let Some(task) = tasks.join_next().await {
        task??;
    }
    Ok(format!("{count} {elapsed} {}", observed.handovers.load(SeqCst)))
}
