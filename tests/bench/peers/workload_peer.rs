//! Runs the workloads of `tests/bench/workloads` with zk-recipes. `workloads.py` describes the commands, except `fill QUEUE
//! JOBS` and `delay QUEUE JOBS`, which `tests/bench/retained` and `tests/bench/backlog` use.
//!
//! Usage: `workload_peer HOST:PORT`

use std::collections::{HashMap, VecDeque};
use std::error::Error;
use std::ops::Range;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering::SeqCst};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::sync::{Notify, watch};
use tokio::task::JoinSet;
use zk_client::Client;
use zk_recipes::jobs::{
    Attempt, Failure, JobError, JobOptions, JobQueue, JobState, MAX_ATOMIC_JOBS, MAX_SHARDS, shard_id,
};

type Result<T> = std::result::Result<T, Box<dyn Error + Send + Sync>>;

/// Its payloads are a job's number and some padding.
type Backlog = JobQueue<(usize, String), ()>;

const IN_FLIGHT: usize = 500;
const BATCH_JOBS: usize = 1000;
/// A job with this key in its context runs some steps.
const STEPS: &str = "steps";
const STEPS_PER_JOB: u64 = 10;
const RETRY_DELAY: Duration = Duration::from_millis(200);

#[tokio::main]
async fn main() -> Result<()> {
    let address = std::env::args().nth(1).ok_or("usage: workload_peer HOST:PORT")?;
    let client = connect(&address).await?;
    let mut worker = None;
    let mut lines = BufReader::new(tokio::io::stdin()).lines();
    while let Some(line) = lines.next_line().await? {
        let millis = |text: &str| text.parse().map(Duration::from_millis);
        let reply = match line.split(' ').collect::<Vec<_>>()[..] {
            ["work", name, concurrency, count, failures, lifetime] => {
                let fleet = Fleet {
                    workers: count.parse()?,
                    concurrency: concurrency.parse()?,
                    failures: failures.parse()?,
                    lifetime: Some(millis(lifetime)?).filter(|time| !time.is_zero()),
                };
                worker = Some(Workers::start(&queue(&client, name), fleet));
                "ready".to_owned()
            }
            ["stop"] => worker.take().ok_or("no worker is running")?.stop().await?.to_string(),
            ["jobs", name, in_flight, time] => {
                run_jobs(queue(&client, name), in_flight.parse()?, millis(time)?).await?
            }
            ["blocked", name, count, time] => {
                block(&queue(&client, name), count.parse()?).await?;
                run_jobs(queue(&client, name), IN_FLIGHT, millis(time)?).await?
            }
            ["keys", name, keys, time] => {
                let (queue, keys) = (queue(&client, name), keys.parse()?);
                repeat(&queue, millis(time)?, async |first| run_keys(&queue, first, keys).await).await?
            }
            ["fan-out", name, shards, time] => {
                let (queue, shards) = (queue(&client, name), shards.parse()?);
                repeat(&queue, millis(time)?, async |first| run_fan_out(&queue, first, shards).await).await?
            }
            ["steps", name, jobs, time] => {
                let (queue, jobs) = (queue(&client, name).with_context([(STEPS, "")])?, jobs.parse::<u64>()?);
                let run = async |first| {
                    submit_range(&queue, first..first + jobs).await?;
                    expect_range(&queue, first..first + jobs).await.map(|()| jobs)
                };
                repeat(&queue, millis(time)?, run).await?
            }
            ["bulk", name, size, time] => {
                run_bulk(&queue(&client, name), size.parse()?, millis(time)?).await?
            }
            ["storm", name, count, time] => {
                let options = JobOptions::default().backoff(RETRY_DELAY, RETRY_DELAY);
                let (queue, count) = (queue(&client, name).options(options), count.parse()?);
                repeat(&queue, millis(time)?, async |first| run_storm(&queue, first, count).await).await?
            }
            ["prepare", _] => "ready".to_owned(),
            ["submit", name, jobs, bytes] => {
                submit(&backlog(&client, name), jobs.parse()?, bytes.parse()?).await?
            }
            ["drain", name, jobs, bytes, slots, sleep] => {
                let queue = backlog(&client, name);
                drain(&queue, jobs.parse()?, bytes.parse()?, slots.parse()?, millis(sleep)?).await?
            }
            ["remove", name, jobs] => remove(&backlog(&client, name), jobs.parse()?).await?,
            ["delay", name, count] => delay(&client, name, count.parse()?).await?,
            ["fill", name, count] => fill(&client, name, count.parse()?).await?,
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

#[derive(Clone, Copy)]
struct Fleet {
    workers: u32,
    concurrency: usize,
    /// How many attempts of each job fail.
    failures: u32,
    /// After this time, a worker drains and is replaced. They take turns.
    lifetime: Option<Duration>,
}

struct Workers {
    calls: Arc<AtomicU64>,
    shutdown: watch::Sender<bool>,
    tasks: JoinSet<std::result::Result<(), JobError>>,
}

impl Workers {
    fn start(queue: &JobQueue<u64, u64>, fleet: Fleet) -> Self {
        let calls = Arc::new(AtomicU64::new(0));
        let (counter, last_of_key) = (calls.clone(), Arc::new(Mutex::new(HashMap::new())));
        let handler = move |number: u64, attempt: Attempt| {
            counter.fetch_add(1, SeqCst);
            let last = attempt.key().and_then(|key| last_of_key.lock().ok()?.insert(key.to_owned(), number));
            async move {
                if last >= Some(number) {
                    return Err(Failure::permanent("ran out of order"));
                } else if attempt.number() <= fleet.failures {
                    return Err("the service is down".into());
                }
                for step in (0..STEPS_PER_JOB).take_while(|_| attempt.context().contains_key(STEPS)) {
                    attempt.step(&step.to_string(), async { Ok(step) }).await?;
                }
                Ok(number + 1 + attempt.results::<u64>().await?.iter().sum::<u64>())
            }
        };
        let (shutdown, mut tasks) = (watch::Sender::new(false), JoinSet::new());
        for index in 0..fleet.workers {
            let (queue, handler, mut stop) = (queue.clone(), handler.clone(), shutdown.subscribe());
            tasks.spawn(async move {
                let mut lifetime = fleet.lifetime.map(|time| time * (index + 1) / fleet.workers);
                while !*stop.borrow() {
                    let end =
                        tokio::time::timeout(lifetime.unwrap_or(Duration::MAX), stop.wait_for(|stop| *stop));
                    let worker = queue.worker(&format!("worker-{index}")).concurrency(fleet.concurrency);
                    worker.run_until(async { drop(end.await) }, handler.clone()).await?;
                    lifetime = fleet.lifetime;
                }
                Ok(())
            });
        }
        Workers { calls, shutdown, tasks }
    }

    /// Returns the number of handler calls.
    async fn stop(self) -> Result<u64> {
        self.shutdown.send_replace(true);
        self.tasks.join_all().await.into_iter().collect::<std::result::Result<(), _>>()?;
        Ok(self.calls.load(SeqCst))
    }
}

async fn run_job(queue: &JobQueue<u64, u64>, number: u64) -> Result<Duration> {
    let (id, start) = (format!("job-{number}"), Instant::now());
    queue.submit(&id, &number).await?;
    expect(queue, &id, number + 1).await?;
    Ok(start.elapsed())
}

async fn expect(queue: &JobQueue<u64, u64>, id: &str, expected: u64) -> Result<()> {
    match queue.wait(id).await? {
        result if result == expected => Ok(()),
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

async fn submit_range(queue: &JobQueue<u64, u64>, numbers: Range<u64>) -> Result<()> {
    queue.submit_many(numbers.map(|number| queue.job(&format!("job-{number}"), &number))).await?;
    Ok(())
}

async fn expect_range(queue: &JobQueue<u64, u64>, numbers: Range<u64>) -> Result<()> {
    for_each(numbers, |number| {
        let queue = queue.clone();
        async move { expect(&queue, &format!("job-{number}"), number + 1).await }
    })
    .await
}

/// Submits batches, each once the last job of the one before the previous has finished.
async fn run_bulk(queue: &JobQueue<u64, u64>, size: u64, time: Duration) -> Result<String> {
    run_job(queue, 0).await?;
    let (mut jobs, start) = (0, Instant::now());
    while start.elapsed() < time {
        submit_range(queue, jobs + 1..jobs + size + 1).await?;
        expect_range(queue, jobs..jobs + 1).await?;
        jobs += size;
    }
    expect_range(queue, jobs + 1 - size..jobs + 1).await?;
    Ok(format!("{jobs} {} 0", start.elapsed().as_micros()))
}

async fn run_storm(queue: &JobQueue<u64, u64>, first: u64, count: u64) -> Result<u64> {
    for start in (first..first + count).step_by(MAX_ATOMIC_JOBS) {
        submit_range(queue, start..(first + count).min(start + MAX_ATOMIC_JOBS as u64)).await?;
    }
    expect_range(queue, first..first + count).await?;
    Ok(count)
}

fn backlog(client: &Client, name: &str) -> Backlog {
    JobQueue::new(client, &format!("/{name}"))
}

async fn submit(queue: &Backlog, jobs: usize, bytes: usize) -> Result<String> {
    let (mut payload, start) = ((0, "x".repeat(bytes)), Instant::now());
    for first in (0..jobs).step_by(BATCH_JOBS) {
        let batch = (first..jobs).take(BATCH_JOBS).map(|number| {
            payload.0 = number;
            queue.job(&format!("job-{number}"), &payload)
        });
        queue.submit_many(batch).await?;
    }
    Ok(start.elapsed().as_micros().to_string())
}

/// What the handlers of `drain` record.
#[derive(Default)]
struct Tally {
    runs: Vec<AtomicU64>,
    calls: AtomicUsize,
    ended: Notify,
    sleeps: Mutex<Vec<Range<Instant>>>,
}

async fn drain(queue: &Backlog, jobs: usize, bytes: usize, slots: usize, sleep: Duration) -> Result<String> {
    let tally = Arc::new(Tally { runs: (0..jobs).map(|_| 0.into()).collect(), ..Tally::default() });
    let (shared, start) = (tally.clone(), Instant::now());
    let handler = move |(number, padding): (usize, String), _: Attempt| async move {
        if !sleep.is_zero() {
            let entered = Instant::now();
            tokio::time::sleep(sleep).await;
            let left = Instant::now();
            shared.sleeps.lock().map_err(|_| "a handler panicked")?.push(entered..left);
        }
        shared.runs[number].fetch_add((padding.len() == bytes).into(), SeqCst);
        if shared.calls.fetch_add(1, SeqCst) + 1 == jobs {
            shared.ended.notify_one();
        }
        Ok::<_, Failure>(())
    };
    // As in `Workers`, a task: the main thread would have to wake another thread for every handler.
    let (worker, shared) = (queue.worker("worker").concurrency(slots), tally.clone());
    tokio::spawn(async move { worker.run_until(shared.ended.notified(), handler).await }).await??;
    let elapsed = start.elapsed().as_micros();
    let once = tally.runs.iter().filter(|runs| runs.load(SeqCst) == 1).count();
    let sleeps = tally.sleeps.lock().map_err(|_| "a handler panicked")?;
    let busy: Duration = sleeps.iter().map(|sleep| sleep.end - sleep.start).sum();
    let first = sleeps.iter().map(|sleep| sleep.start).min().unwrap_or(start);
    let last = sleeps.iter().map(|sleep| sleep.end).max().unwrap_or(start);
    Ok(format!("{once} {elapsed} {} {}", busy.as_micros(), (last - first).as_micros()))
}

/// Deletes the jobs that have succeeded, and returns the number of the others. Retention may have deleted some already.
async fn remove(queue: &Backlog, jobs: usize) -> Result<String> {
    for first in (0..jobs).step_by(BATCH_JOBS) {
        let ids: Vec<_> = (first..jobs).take(BATCH_JOBS).map(|number| format!("job-{number}")).collect();
        queue.delete_many(&ids, Some(JobState::Succeeded)).await?;
    }
    Ok(queue.count().await?.to_string())
}

/// Submits jobs that are due tomorrow. Their IDs are UUIDs, and a job `last` waits behind one for its key.
async fn delay(client: &Client, name: &str, count: usize) -> Result<String> {
    let queue = queue(client, name).options(JobOptions::default().delay(Duration::from_secs(86_400)));
    for first in (0..count).step_by(MAX_ATOMIC_JOBS) {
        queue
            .submit_many((first..count).take(MAX_ATOMIC_JOBS).map(|_| queue.job(&client.guid(), &0)))
            .await?;
    }
    queue.job("first", &0).key("key").submit().await?;
    queue.job("last", &0).key("key").options(JobOptions::default()).submit().await?;
    Ok("delayed".to_owned())
}

/// Submits jobs that wait behind a delayed job with their key.
async fn block(queue: &JobQueue<u64, u64>, count: u32) -> Result<()> {
    let delayed = JobOptions::default().delay(Duration::from_secs(86_400));
    queue.job("delayed", &0).key("blocked").options(delayed).submit().await?;
    for first in (0..count).step_by(MAX_SHARDS as usize) {
        let shards = MAX_SHARDS.min(count - first);
        queue.job(&format!("blocked-{first}"), &0).key("blocked").shards(shards).submit().await?;
    }
    Ok(())
}

/// Runs this many jobs with payloads of 200 bytes, in fan-outs whose IDs are UUIDs.
async fn fill(client: &Client, name: &str, count: u32) -> Result<String> {
    let (queue, payload) = (JobQueue::raw(client, &format!("/{name}")), format!("{:200}", 1).into());
    let mut unfinished = VecDeque::new();
    for first in (0..count).step_by(MAX_SHARDS as usize) {
        let (id, shards) = (client.guid(), MAX_SHARDS.min(count - first));
        queue.job(&id, &payload).shards(shards).submit().await?;
        unfinished.push_back(shard_id(&id, shards - 1));
        let is_last = first + shards == count;
        for id in unfinished.drain(..if is_last { unfinished.len() } else { unfinished.len() / 3 }) {
            queue.wait(&id).await?;
        }
    }
    Ok("filled".to_owned())
}

/// Runs batches of jobs for some time. A batch gets its first number, and returns its number of jobs.
async fn repeat(
    queue: &JobQueue<u64, u64>,
    time: Duration,
    batch: impl AsyncFn(u64) -> Result<u64>,
) -> Result<String> {
    run_job(queue, 0).await?;
    let (mut jobs, start) = (0, Instant::now());
    while start.elapsed() < time {
        jobs += batch(jobs + 1).await?;
    }
    Ok(format!("{jobs} {} 0", start.elapsed().as_micros()))
}

/// Calls `action` for each number, with [`IN_FLIGHT`] calls at a time.
async fn for_each<F>(numbers: Range<u64>, action: impl Fn(u64) -> F) -> Result<()>
where
    F: Future<Output = Result<()>> + Send + 'static,
{
    let mut calls = JoinSet::new();
    for number in numbers {
        if calls.len() == IN_FLIGHT {
            calls.join_next().await.ok_or("no call is running")???;
        }
        calls.spawn(action(number));
    }
    calls.join_all().await.into_iter().collect()
}

/// Submits two jobs for each key to the paused queue, so that all keys are in use at once, and then awaits them.
async fn run_keys(queue: &JobQueue<u64, u64>, first: u64, keys: u64) -> Result<u64> {
    queue.pause().await?;
    for start in [first, first + keys] {
        for_each(start..start + keys, |number| {
            let (queue, id, key) = (queue.clone(), format!("job-{number}"), format!("key-{}", number % keys));
            async move { Ok(queue.job(&id, &number).key(key).submit().await.map(drop)?) }
        })
        .await?;
    }
    queue.resume().await?;
    expect_range(queue, first..first + 2 * keys).await?;
    Ok(2 * keys)
}

async fn run_fan_out(queue: &JobQueue<u64, u64>, number: u64, shards: u32) -> Result<u64> {
    let (id, jobs) = (format!("job-{number}"), u64::from(shards) + 1);
    queue.job(&id, &number).shards(shards).final_job(&number).submit().await?;
    expect(queue, &id, jobs * (number + 1)).await?;
    Ok(jobs)
}
