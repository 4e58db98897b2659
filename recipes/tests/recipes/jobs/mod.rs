//! The job system on a real server.

mod attempts;
mod batches;
mod bulk;
mod catalog;
mod compensation;
mod conditions;
mod context;
mod control;
mod debounce;
mod deployments;
mod full_server;
mod isolation;
mod kinds;
mod other_writers;
mod prefetching;
mod retention;
mod reused_ids;
mod rules;
mod steps;
mod versions;
mod workflows;

use std::future::pending;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures::future::try_join_all;
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinHandle;
use zk_client::{Acl, Client, OnExpired, Perms};
use zk_recipes::jobs::{
    Attempt, Failure, Job, JobError, JobOptions, JobQueue, JobState, MAX_DATA_BYTES, Worker,
};
use zk_server::{ReservedPort, Server};
use zk_test_support::{eventually, soon};

use crate::fixtures::{children, connect, drop_reply, end_session, fresh_path, server};

const HOUR: Duration = Duration::from_secs(3600);

type Queue = JobQueue<u32, u32>;
type Reply = oneshot::Sender<Result<u32, Failure>>;

fn options() -> JobOptions {
    JobOptions::default().max_attempts(3).backoff(Duration::ZERO, Duration::ZERO)
}

/// A job of a [`Queue`], as a child.
#[derive(Debug, PartialEq, serde::Serialize, serde::Deserialize)]
struct Child(u32);

impl Job for Child {
    const KIND: &str = "";
    type Output = u32;

    fn options() -> JobOptions {
        options()
    }
}

async fn new_queue() -> (Client, String, Queue) {
    let (zk, root) = (connect().await, fresh_path("jobs"));
    let queue = Queue::new(&zk, &root).options(options());
    (zk, root, queue)
}

fn start_master(queue: &Queue) -> JoinHandle<Result<(), JobError>> {
    let queue = queue.clone();
    tokio::spawn(async move { queue.run_master("m").await })
}

async fn stop(task: JoinHandle<Result<(), JobError>>) {
    task.abort();
    assert!(task.await.is_err_and(|error| error.is_cancelled()));
}

async fn ids_of(queue: &Queue) -> Vec<String> {
    queue.list().await.unwrap().into_iter().map(|job| job.id).collect()
}

async fn double(n: u32, _: Attempt) -> Result<u32, Failure> {
    Ok(2 * n)
}

async fn error_of<P: 'static, R: std::fmt::Debug + 'static>(queue: &JobQueue<P, R>, id: &str) -> String {
    soon(queue.wait(id)).await.unwrap_err().to_string()
}

/// A worker whose attempts are completed manually by the test.
struct ManualWorker {
    attempts: mpsc::UnboundedReceiver<(Attempt, Reply)>,
    drain: oneshot::Sender<()>,
    task: JoinHandle<Result<(), JobError>>,
}

impl ManualWorker {
    fn start(worker: Worker<u32, u32>) -> Self {
        let (started, attempts) = mpsc::unbounded_channel();
        let (drain, shutdown) = oneshot::channel();
        let task = tokio::spawn(worker.run_until(
            async { shutdown.await.unwrap_or_default() },
            move |_, attempt| {
                let (reply, result) = oneshot::channel();
                started.send((attempt, reply)).unwrap();
                async { result.await? }
            },
        ));
        ManualWorker { attempts, drain, task }
    }

    async fn next(&mut self) -> (Attempt, Reply) {
        soon(self.attempts.recv()).await.unwrap()
    }
}

#[tokio::test]
async fn submit_is_idempotent_and_validates_its_input() {
    let (zk, root, queue) = new_queue().await;
    assert!(queue.list().await.unwrap().is_empty());
    tokio::spawn(queue.worker("w@host").run(double));
    for _ in 0..2 {
        queue.submit("a@b", &21).await.unwrap();
        assert_eq!(soon(queue.wait("a@b")).await.unwrap(), 42);
    }
    let status = queue.status("a@b").await.unwrap();
    assert_eq!((status.attempts, status.worker.as_deref()), (1, Some("w@host")));
    assert!(!queue.cancel("a@b").await.unwrap() && !queue.retry("a@b").await.unwrap());
    assert!(matches!(queue.submit("a@b", &1).await, Err(JobError::Conflict(_))));
    assert!(matches!(queue.wait("other").await, Err(JobError::NotFound(_))));
    for id in ["", "..", "a/b", "a\n", &"x".repeat(201)] {
        assert!(matches!(queue.submit(id, &1).await, Err(JobError::InvalidName(_))), "{id:?}");
    }
    let oversized = JobQueue::raw(&zk, &root).submit("big", &vec![0; MAX_DATA_BYTES + 1].into()).await;
    assert!(matches!(oversized, Err(JobError::PayloadTooLarge(_))));
}

#[tokio::test]
async fn a_bad_job_fails_alone() {
    let (zk, root, queue) = new_queue().await;
    JobQueue::raw(&zk, &root).options(options()).submit("text", &"x".into()).await.unwrap();
    zk.create(&format!("{root}/tasks/foreign"), "?").await.unwrap();
    for n in 0..3 {
        queue.submit(&n.to_string(), &n).await.unwrap();
    }
    tokio::spawn(queue.worker("w").run(|n, _| async move {
        assert!(n != 0, "zero");
        if n == 1 { Err(Failure::permanent("one")) } else { Ok(n) }
    }));
    assert!(error_of(&queue, "text").await.contains("failed to decode the payload"));
    assert!(error_of(&queue, "foreign").await.contains("invalid job record"));
    assert_eq!(error_of(&queue, "0").await, r#"job "0" failed: handler panicked: zero"#);
    assert_eq!(error_of(&queue, "1").await, r#"job "1" failed: one"#);
    assert_eq!(soon(queue.wait("2")).await.unwrap(), 2);
    let attempts: Vec<_> = queue.list().await.unwrap().iter().map(|job| job.attempts).collect();
    assert_eq!(attempts, [3, 0, 3, 1, 1]);
}

#[tokio::test]
async fn payloads_and_results_can_reach_the_limit() {
    let (zk, root, _) = new_queue().await;
    let queue = JobQueue::raw(&zk, &root);
    tokio::spawn(queue.worker(&"w".repeat(200)).run(|data, _| async move {
        Ok::<_, Failure>(if data.is_empty() { vec![0; MAX_DATA_BYTES + 1].into() } else { data })
    }));
    let (id, data) = ("i".repeat(200), Bytes::from(vec![7; MAX_DATA_BYTES]));
    queue.submit("over", &Bytes::new()).await.unwrap();
    queue.submit(&id, &data).await.unwrap();
    assert!(error_of(&queue, "over").await.contains("1000001 bytes exceeds the limit of 1000000"));
    assert!(soon(queue.wait(&id)).await.unwrap() == data);
}

#[tokio::test]
async fn a_broken_worker_fails_no_job_while_a_healthy_one_is_busy() {
    let (_, _, queue) = new_queue().await;
    let mut healthy = ManualWorker::start(queue.worker("healthy"));
    queue.submit("busy", &0).await.unwrap();
    let (_, mut reply) = healthy.next().await;
    tokio::spawn(queue.worker("broken").run(|_, _| async { Err("misconfigured") }));
    for n in 0..20 {
        queue.submit(&n.to_string(), &n).await.unwrap();
    }
    eventually(async || queue.status("19").await.unwrap().error.is_some()).await;
    for n in 0..20 {
        reply.send(Ok(0)).unwrap();
        let (attempt, next) = healthy.next().await;
        assert_eq!((attempt.job_id(), attempt.number()), (&*n.to_string(), 2));
        reply = next;
    }
}

#[tokio::test]
async fn attempts_time_out_and_back_off() {
    let (_, _, queue) = new_queue().await;
    let delay = Duration::from_millis(200);
    let queue = queue.options(options().timeout(Duration::from_millis(1)).backoff(delay, 2 * delay));
    tokio::spawn(queue.worker("w").run(|_, _| pending::<Result<_, Failure>>()));
    let started = std::time::Instant::now();
    queue.submit("a", &0).await.unwrap();
    assert!(error_of(&queue, "a").await.contains("timed out after 1ms"));
    assert!(started.elapsed() >= 3 * delay);
}

#[tokio::test]
async fn the_master_revokes_the_job_of_a_hung_worker() {
    let (_, root, queue) = new_queue().await;
    let queue = queue.options(options().timeout(Duration::from_millis(1)));
    let hung = connect().await;
    let gate = hung.testing().close_gate("jobs: report");
    tokio::spawn(Queue::new(&hung, &root).worker("hung").run(|_, _| async { Ok::<_, Failure>(0) }));
    queue.submit("a", &1).await.unwrap();
    soon(gate.reached(1)).await;
    tokio::spawn(queue.worker("healthy").run(double));
    assert_eq!(soon(queue.wait("a")).await.unwrap(), 2);
}

#[tokio::test]
async fn cancel_stops_and_fences_the_attempt_and_retry_starts_another() {
    let (_, _, queue) = new_queue().await;
    let mut worker = ManualWorker::start(queue.worker("w"));
    queue.submit("a", &0).await.unwrap();
    let (first, mut reply) = worker.next().await;
    first.progress("half").await.unwrap();
    first.fenced().await.unwrap();
    assert_eq!(queue.status("a").await.unwrap().progress.as_deref(), Some("half"));
    assert!(queue.cancel("a").await.unwrap());
    soon(reply.closed()).await;
    assert!(matches!(queue.wait("a").await, Err(JobError::Cancelled(_))));

    assert!(queue.retry("a").await.unwrap());
    let (second, reply) = worker.next().await;
    assert!(second.token() > first.token());
    assert!(first.fenced().await.unwrap_err().is_lost());
    assert!(first.progress("stale").await.is_err());
    assert_ne!(queue.status("a").await.unwrap().progress.as_deref(), Some("stale"));
    reply.send(Ok(7)).unwrap();
    assert_eq!(soon(queue.wait("a")).await.unwrap(), 7);
}

#[tokio::test]
async fn a_draining_worker_finishes_its_jobs_and_takes_no_more() {
    let (zk, root, queue) = new_queue().await;
    let mut worker = ManualWorker::start(queue.worker("w").concurrency(2));
    for id in ["a", "b", "c"] {
        queue.submit(id, &0).await.unwrap();
    }
    let running = [worker.next().await, worker.next().await];
    worker.drain.send(()).unwrap();
    eventually(async || queue.workers().await.unwrap()[0].draining).await;
    for (attempt, reply) in running {
        reply.send(Ok(0)).unwrap();
        soon(queue.wait(attempt.job_id())).await.unwrap();
    }
    soon(worker.task).await.unwrap().unwrap();
    let last = queue.status("c").await.unwrap();
    assert_eq!((last.state, last.attempts), (JobState::Pending, 0));
    assert!(children(&zk, &format!("{root}/assign")).await.is_empty());
}

#[tokio::test]
async fn session_expiry_stops_the_handler_without_using_up_attempts() {
    let (zk, _, queue) = new_queue().await;
    let queue = queue.options(options().max_attempts(1).max_interruptions(2));
    let mut worker = ManualWorker::start(queue.worker("w"));
    queue.submit("a", &0).await.unwrap();
    for _ in 0..2 {
        let (_, mut reply) = worker.next().await;
        end_session(&zk).await;
        soon(reply.closed()).await;
    }
    assert!(error_of(&queue, "a").await.contains("interruption 2"));
}

#[tokio::test]
async fn a_stalled_handler_is_not_polled_after_its_lease() {
    let (zk, _, queue) = new_queue().await;
    let queue = queue.options(options().max_interruptions(1));
    let steps = Arc::new(AtomicUsize::new(0));
    let counted = steps.clone();
    tokio::spawn(queue.worker("w").run(move |_, _| {
        let (zk, steps) = (zk.clone(), counted.clone());
        async move {
            // Move the clock past the lease, as a suspended process sees it.
            tokio::time::pause();
            let stall = zk.lease_deadline() - tokio::time::Instant::now();
            let _ = futures::FutureExt::now_or_never(tokio::time::advance(stall));
            tokio::time::resume();
            tokio::task::yield_now().await;
            steps.fetch_add(1, Ordering::SeqCst);
            Ok::<_, Failure>(0)
        }
    }));
    queue.submit("a", &0).await.unwrap();
    let result = tokio::time::timeout(Duration::from_secs(600), queue.wait("a")).await.unwrap();
    assert!(matches!(result, Err(JobError::Failed { .. })), "{result:?}");
    assert_eq!(steps.load(Ordering::SeqCst), 0);
}

#[tokio::test]
async fn lost_replies_do_not_duplicate_jobs_or_attempts() {
    let (zk, root, queue) = new_queue().await;
    let observer = Queue::new(&connect().await, &root);
    tokio::spawn(queue.worker("w").run(double));
    queue.submit("first", &0).await.unwrap();
    soon(queue.wait("first")).await.unwrap();
    for (step, state) in [
        ("jobs: submit", JobState::Pending),
        ("jobs: assign", JobState::Running),
        ("jobs: report", JobState::Succeeded),
    ] {
        let applied = async || observer.status(step).await.is_ok_and(|job| job.state >= state);
        let fault = drop_reply(&zk, zk.testing().close_gate(step), applied);
        tokio::join!(fault, queue.submit(step, &1)).1.unwrap();
        assert_eq!(soon(queue.wait(step)).await.unwrap(), 2);
        assert_eq!(queue.status(step).await.unwrap().attempts, 1, "{step}");
    }
}

#[tokio::test]
async fn retention_deletes_finished_jobs_and_keeps_failed_ones_longer() {
    let (zk, root, queue) = new_queue().await;
    let queue = queue.options(options().retention(Duration::ZERO));
    let jobs: Vec<_> = (0..250).map(|n| (n.to_string(), n)).collect();
    try_join_all(jobs.iter().map(|(id, n)| queue.submit(id, n))).await.unwrap();
    zk.create(&format!("{root}/tasks/7/note"), "").await.unwrap();
    let worker = queue.worker("w").concurrency(32);
    tokio::spawn(
        worker.run(|n, _| async move { if n == 0 { Err(Failure::permanent("no")) } else { Ok(n) } }),
    );
    eventually(async || children(&zk, &format!("{root}/tasks")).await == ["0"]).await;
    eventually(async || children(&zk, &format!("{root}/changes")).await.is_empty()).await;
}

#[tokio::test]
async fn permanent_errors_are_returned() {
    let (zk, root, queue) = new_queue().await;
    zk.create(&root, "")
        .acl(vec![Acl::new(Perms::READ, "world", "anyone")])
        .parents(zk_client::Parents::Persistent)
        .await
        .unwrap();
    let errors = soon(async {
        [queue.submit("a", &0).await, queue.run_master("m").await, queue.worker("w").run(double).await]
    });
    for error in errors.await {
        assert!(error.unwrap_err().to_string().contains("NoAuth"));
    }
    let once = Client::connect(&server()).on_expired(OnExpired::Fail).await.unwrap();
    end_session(&once).await;
    assert!(soon(Queue::new(&once, &fresh_path("jobs")).worker("w").run(double)).await.is_err());
}

#[tokio::test]
async fn works_under_a_missing_chroot_and_after_the_server_restarts_empty() {
    let port = ReservedPort::new().unwrap();
    let start = || {
        Server::builder()
            .memory()
            .tick_time(Duration::from_millis(500))
            .client_port(port.number())
            .start()
            .unwrap()
    };
    let first = start();
    let servers = format!("{}/missing/chroot", first.connect_string());
    let zk = Client::connect(&servers).session_timeout(Duration::from_secs(4)).lazy().unwrap();
    let queue = Queue::new(&zk, "/");
    tokio::spawn(queue.worker("w").run(double));
    soon(queue.submit("a", &1)).await.unwrap();
    assert_eq!(soon(queue.wait("a")).await.unwrap(), 2);
    first.kill();
    let _second = start();
    soon(queue.submit("a", &2)).await.unwrap();
    assert_eq!(soon(queue.wait("a")).await.unwrap(), 4);
}
