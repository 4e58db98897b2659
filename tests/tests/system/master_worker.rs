//! The job system under crashes, session expiry and server restarts, and the `master-worker` example.
//! Faults are triggered by progress, not by time.

use std::time::Duration;

use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinSet;
use zk_client::{Client, RetryPolicy, SessionId};
use zk_examples::master_worker::system::{self, LIVE_SESSION, Options};
use zk_examples::master_worker::timeline::Timeline;
use zk_recipes::jobs::{JobOptions, JobQueue};
use zk_server::{Ensemble, ReservedPort, Server};
use zk_test_support::within;

const JOBS: usize = 30;
const TICK: Duration = Duration::from_millis(100);
const TIMEOUT: Duration = Duration::from_secs(180);

fn server() -> Server {
    Server::builder().memory().tick_time(TICK).session_timeouts(TICK, LIVE_SESSION).start().unwrap()
}

async fn connect(servers: &str) -> Client {
    Client::connect(servers).session_timeout(LIVE_SESSION).initial_connect_timeout(TIMEOUT).await.unwrap()
}

fn queue(zk: &Client) -> JobQueue<usize, usize> {
    let options = JobOptions::default().max_interruptions(100).backoff(Duration::ZERO, Duration::ZERO);
    JobQueue::new(zk, "/").options(options)
}

async fn submit_and_wait(zk: &Client) {
    let queue = queue(zk);
    for n in 0..JOBS {
        queue.submit(&n.to_string(), &n).await.unwrap();
    }
    for n in 0..JOBS {
        assert_eq!(queue.wait(&n.to_string()).await.unwrap(), 2 * n);
    }
}

async fn check_tree(zk: &Client) {
    let nodes = zk.retry(&RetryPolicy::default(), |_| zk.walk("/")).await.unwrap();
    let mut jobs = 0;
    for node in nodes {
        match node.path.split('/').collect::<Vec<_>>()[..] {
            ["", "assign", _, _] => panic!("{} remains", node.path),
            ["", "tasks", _] => {
                let id: usize = node.path["/tasks/".len()..].parse().unwrap();
                assert!(node.data.ends_with(format!("\n{id}{}", 2 * id).as_bytes()), "{node:?}");
                jobs += 1;
            }
            _ => {}
        }
    }
    assert_eq!(jobs, JOBS);
}

/// Runs the jobs on three workers. Calls `fault` four times, each during an attempt, with the attempt's session.
async fn run_with_faults(servers: &str, mut fault: impl AsyncFnMut(SessionId)) {
    let (started, mut attempts) = mpsc::unbounded_channel();
    let mut workers = JoinSet::new();
    for name in ["a", "b", "c"] {
        let (zk, started) = (connect(servers).await, started.clone());
        workers.spawn(queue(&zk).worker(name).run(move |n, _| {
            let (resume, resumed) = oneshot::channel::<()>();
            let _ = started.send((zk.session_id(), resume));
            async move {
                let _ = resumed.await;
                Ok::<_, zk_recipes::jobs::Failure>(2 * n)
            }
        }));
    }
    let faults = async move {
        for attempt in 0..24 {
            let (session, _resume) = attempts.recv().await.unwrap();
            if attempt % 6 == 0 {
                fault(session).await;
            }
        }
        drop(attempts);
    };
    let zk = connect(servers).await;
    within(TIMEOUT, async { tokio::join!(submit_and_wait(&zk), faults) }).await;
    within(TIMEOUT, check_tree(&zk)).await;
    assert!(workers.try_join_next().is_none(), "a worker exited");
}

#[tokio::test]
async fn the_example_survives_its_crashes() {
    for (workers, masters, tasks) in [(3, 2, 20), (1, 1, 1)] {
        let server = server();
        let options = Options {
            workers,
            masters,
            tasks: Some(tasks),
            path: Some(concat!(env!("CARGO_MANIFEST_DIR"), "/../examples").into()),
            pace: Duration::ZERO,
            session_timeout: Duration::from_secs(1),
            seed: Some(1),
        };
        let summary =
            within(TIMEOUT, system::run(&server.connect_string(), &options, Timeline::keeping(false)))
                .await
                .unwrap();
        assert!(summary.is_ok(), "{summary}");
        assert_eq!(summary.deaths.len(), 2, "{summary}");
    }
}

#[tokio::test]
async fn a_process_crashes_before_or_during_each_step() {
    for step in ["jobs: submit", "jobs: assign", "jobs: report"] {
        for request_sent in [false, true] {
            let server = server();
            let start = |zk: Client| {
                tokio::spawn(
                    queue(&zk)
                        .worker("w")
                        .concurrency(4)
                        .run(|n, _| async move { Ok::<_, zk_recipes::jobs::Failure>(2 * n) }),
                );
                tokio::spawn(async move { submit_and_wait(&zk).await })
            };
            let victim = connect(&server.connect_string()).await;
            let gate = victim.testing().close_gate(step);
            start(victim.clone());
            within(TIMEOUT, gate.reached(1)).await;
            victim.testing().pause_dialing(true);
            victim.testing().pause_reads(true);
            let _closed = (!request_sent).then_some(gate);

            let successor = connect(&server.connect_string()).await;
            server.expire_session(victim.session_id());
            within(TIMEOUT, start(successor.clone())).await.unwrap();
            check_tree(&successor).await;
        }
    }
}

#[tokio::test]
async fn sessions_of_live_workers_expire() {
    let server = server();
    run_with_faults(&server.connect_string(), async |session| server.expire_session(session)).await;
}

#[tokio::test]
async fn an_operator_deletes_registrations_and_assignments() {
    let server = server();
    let zk = connect(&server.connect_string()).await;
    let mut targets = [("/assign", 3), ("/workers", 2), ("/leader", 1), ("/assign", 2)].into_iter();
    run_with_faults(&server.connect_string(), async |_| {
        let (root, depth) = targets.next().unwrap();
        for node in zk.walk(root).await.unwrap() {
            if node.path.matches('/').count() == depth {
                let _ = zk.delete(&node.path).recursive().await;
            }
        }
    })
    .await;
}

#[tokio::test]
async fn the_server_crashes_and_restarts() {
    let (dir, port) = (tempfile::tempdir().unwrap(), ReservedPort::new().unwrap());
    let start = || Server::builder().data_dir(dir.path()).client_port(port.number()).start().unwrap();
    let mut server = Some(start());
    let servers = server.as_ref().unwrap().connect_string();
    run_with_faults(&servers, async |_| {
        server.take().unwrap().kill();
        server = Some(start());
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_ensemble_loses_its_leader_repeatedly() {
    let mut ensemble = Ensemble::builder().tick_time(Duration::from_secs(1)).start().unwrap();
    run_with_faults(&ensemble.connect_string(), async |_| {
        assert!(ensemble.wait(TIMEOUT, Ensemble::all_serve));
        let leader = ensemble.leader().unwrap();
        ensemble.kill(leader);
        ensemble.restart(leader).unwrap();
    })
    .await;
    ensemble.shutdown().await;
}
