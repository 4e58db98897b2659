//! The history of attempts, blocking handlers, and a server that is out of space.

use std::sync::mpsc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use zk_client::Client;
use zk_recipes::jobs::{
    AttemptOutcome, Failure, JobQueue, JobState, MAX_DATA_BYTES, MAX_HISTORY, MAX_MESSAGE_BYTES, blocking,
};
use zk_server::config::ServerConfig;
use zk_test_support::{eventually, soon};

use super::{ManualWorker, Queue, double, error_of, new_queue, options, start_master, stop};
use crate::fixtures::{connect, connect_to, end_session, fast_forward, server_builder};

#[tokio::test]
async fn the_history_retains_the_error_of_each_attempt() {
    let (zk, _, queue) = new_queue().await;
    let mut worker = ManualWorker::start(queue.worker("w").grace(Duration::from_secs(600)));
    queue.submit_with("a", &0, options().timeout(Duration::from_secs(20))).await.unwrap();
    worker.next().await.1.send(Err("Error: boom\n    at main.js:1".into())).unwrap();
    let (attempt, reply) = worker.next().await;
    fast_forward(&[&zk], Duration::from_secs(20)).await;
    soon(attempt.stop_requested()).await;
    reply.send(Err(format!("{}the end", "x".repeat(MAX_MESSAGE_BYTES - 7)).into())).unwrap();
    let _lost = worker.next().await;
    end_session(&zk).await;
    let cancelled = worker.next().await;
    queue.cancel("a").await.unwrap();
    queue.retry("a").await.unwrap();
    drop(cancelled);
    let (_, reply) = worker.next().await;
    let running = queue.details("a").await.unwrap().history.pop().unwrap();
    assert_eq!((running.outcome, running.ended_ms, running.error), (AttemptOutcome::Running, None, None));
    reply.send(Ok(0)).unwrap();
    soon(queue.wait("a")).await.unwrap();

    let details = queue.details("a").await.unwrap();
    let history: Vec<_> =
        details.history.iter().map(|a| format!("{} {} {}", a.number, a.worker, a.outcome)).collect();
    assert_eq!(history, ["1 w failed", "2 w timed out", "3 w interrupted", "4 w cancelled", "5 w succeeded"]);
    let [failed, timed_out] = [0, 1].map(|index| details.history[index].error.clone().unwrap());
    assert_eq!(failed, "Error: boom\n    at main.js:1");
    assert!(timed_out.starts_with("attempt timed out after 20s: xx") && timed_out.ends_with("the end"));
    let times = details.history[..4].iter().flat_map(|a| [a.started_ms, a.ended_ms.unwrap()]);
    assert!(
        [details.status.submitted_ms].into_iter().chain(times).chain([details.status.updated_ms]).is_sorted()
    );
}

#[tokio::test]
async fn the_history_is_bounded_and_leaves_room_for_the_largest_result() {
    let (zk, root, _) = new_queue().await;
    let queue = JobQueue::raw(&zk, &root).options(options().max_attempts(20));
    tokio::spawn(queue.worker("w").run(|error, attempt| async move {
        match attempt.number() {
            ..15 => Err(String::from_utf8_lossy(&error).into()),
            _ => Ok::<_, Failure>(Bytes::from(vec![0; MAX_DATA_BYTES])),
        }
    }));
    // JSON takes six bytes for a control character.
    for (id, error, retained) in [("short", vec![b'x'], MAX_HISTORY), ("long", vec![1; 5000], 1)] {
        queue.submit(id, &error.into()).await.unwrap();
        soon(queue.wait(id)).await.unwrap();
        let numbers =
            queue.details(id).await.unwrap().history.into_iter().map(|attempt| attempt.number as usize);
        assert!(numbers.eq(15 - retained..=15), "{id}");
    }
}

#[tokio::test]
async fn a_blocking_handler_leaves_the_runtime_free_and_holds_its_key_until_it_returns() {
    let (_, _, queue) = new_queue().await;
    let ((release, released), (events, mut event)) =
        (mpsc::channel(), tokio::sync::mpsc::unbounded_channel());
    let released = Mutex::new(released);
    tokio::spawn(queue.worker("w").concurrency(2).run(blocking(move |n: u32, attempt| {
        assert!(n != 13, "unlucky");
        if n == 0 {
            events.send("started").unwrap();
            while !attempt.is_stop_requested() && !events.is_closed() {
                std::thread::sleep(Duration::from_millis(1));
            }
            events.send("stopping")?;
            let () = released.lock().recv()?;
        }
        Ok(n)
    })));
    for (id, n) in [("blocked", 0), ("next", 1)] {
        queue.job(id, &n).key("k").submit().await.unwrap();
    }
    assert_eq!(soon(event.recv()).await, Some("started"));
    queue.cancel("blocked").await.unwrap();
    assert_eq!(soon(event.recv()).await, Some("stopping"));
    queue.submit("panics", &13).await.unwrap();
    assert!(error_of(&queue, "panics").await.ends_with("handler panicked: unlucky"));
    assert_eq!(queue.status("next").await.unwrap().attempts, 0);
    release.send(()).unwrap();
    assert_eq!(soon(queue.wait("next")).await.unwrap(), 1);
}

#[tokio::test]
async fn a_dropped_worker_keeps_the_job_of_a_blocking_handler_until_that_returns() {
    let (_, root, queue) = new_queue().await;
    let (zk, (release, released), (started, mut has_started)) =
        (connect().await, mpsc::channel::<()>(), tokio::sync::mpsc::unbounded_channel());
    let released = Mutex::new(released);
    start_master(&queue);
    let worker = Queue::new(&zk, &root).worker("first").concurrency(2).stand_for_master(false);
    let first = tokio::spawn(worker.run(blocking(move |_, _| {
        started.send(())?;
        Ok(released.lock().recv().map_or(0, |()| 0))
    })));
    queue.submit("blocked", &1).await.unwrap();
    soon(has_started.recv()).await;
    stop(first).await;
    let closed = tokio::spawn(async move { zk.close().await });
    eventually(async || queue.workers().await.unwrap().iter().any(|worker| worker.draining)).await;
    tokio::spawn(queue.worker("second").stand_for_master(false).run(double));
    queue.submit("other", &2).await.unwrap();
    assert_eq!(soon(queue.wait("other")).await.unwrap(), 4);
    let blocked = queue.status("blocked").await.unwrap();
    assert_eq!((blocked.state, blocked.attempts), (JobState::Running, 1));
    drop(release);
    assert_eq!(soon(queue.wait("blocked")).await.unwrap(), 2);
    soon(closed).await.unwrap().unwrap();
}

#[tokio::test]
async fn a_dropped_worker_frees_each_job_without_waiting_for_the_threads_of_others() {
    let (_, _, queue) = new_queue().await;
    let ((release, released), (started, mut has_started)) =
        (mpsc::channel::<()>(), tokio::sync::mpsc::unbounded_channel());
    let released = Mutex::new(released);
    start_master(&queue);
    let worker = queue.worker("first").concurrency(2).stand_for_master(false);
    let first = tokio::spawn(worker.run(blocking(move |n, attempt| {
        started.send(())?;
        while !attempt.is_stop_requested() {
            std::thread::sleep(Duration::from_millis(1));
        }
        Ok(if n == 1 { released.lock().recv().map_or(0, |()| 0) } else { 0 })
    })));
    for (id, n) in [("blocked", 1), ("polite", 2)] {
        queue.submit(id, &n).await.unwrap();
        soon(has_started.recv()).await;
    }
    stop(first).await;
    tokio::spawn(queue.worker("second").stand_for_master(false).run(double));
    assert_eq!(soon(queue.wait("polite")).await.unwrap(), 4);
    assert_eq!(queue.status("blocked").await.unwrap().state, JobState::Running);
    drop(release);
}

#[tokio::test]
async fn a_handler_that_blocks_the_runtime_is_named_in_a_warning() {
    let log = tempfile::NamedTempFile::new().unwrap();
    let _subscriber = tracing::subscriber::set_default(
        tracing_subscriber::fmt().with_writer(log.reopen().unwrap()).finish(),
    );
    let (_, _, queue) = new_queue().await;
    tokio::spawn(queue.worker("w").run(|millis, _| async move {
        std::thread::sleep(Duration::from_millis(millis.into()));
        Ok::<_, Failure>(0)
    }));
    queue.submit("slow", &1000).await.unwrap();
    soon(queue.wait("slow")).await.unwrap();
    let log = std::fs::read_to_string(log.path()).unwrap();
    assert!(log.contains("blocked its thread") && log.contains("jobs::blocking"), "{log}");
}

/// Sets the hard limit on the bytes below `/jobs`.
async fn set_quota(zk: &Client, bytes: i64) {
    let limits = format!("count=-1,bytes=-1=;byteHardLimit={bytes};countHardLimit=-1");
    zk.set("/zookeeper/quota/jobs/zookeeper_limits", limits).await.unwrap();
}

#[tokio::test]
async fn masters_and_workers_outlast_a_server_that_is_out_of_space() {
    let config =
        ServerConfig::builder().data_dir("memory").client_port(0).set("enforceQuota", true).build().unwrap();
    let server = server_builder().server_config(config).start().unwrap();
    let zk = connect_to(&server.connect_string()).await;
    let queue = Queue::new(&zk, "/jobs").options(options());
    zk.ensure_path("/jobs").await.unwrap();
    zk.ensure_path("/zookeeper/quota/jobs/zookeeper_limits").await.unwrap();
    zk.create("/zookeeper/quota/jobs/zookeeper_stats", "count=0,bytes=0").await.unwrap();
    for id in ["a", "b", "c"] {
        queue.job(id, &1).key("k").submit().await.unwrap();
    }
    let while_full = async || {
        set_quota(&zk, 1).await;
        assert!(queue.submit("refused", &0).await.unwrap_err().to_string().contains("QuotaExceeded"));
    };
    let make_space = async || {
        fast_forward(&[&zk], Duration::from_secs(12)).await;
        set_quota(&zk, -1).await;
        fast_forward(&[&zk], Duration::from_secs(6)).await;
    };

    // Neither the election nor the registration succeeds.
    while_full().await;
    let mut worker = ManualWorker::start(queue.worker("w").plain_tasks(true));
    make_space().await;
    // Neither the report nor the next assignment succeeds.
    let (_, reply) = worker.next().await;
    while_full().await;
    reply.send(Err(Failure::from("first attempt"))).unwrap();
    make_space().await;
    for id in ["a", "b", "c"] {
        let (attempt, reply) = worker.next().await;
        assert_eq!(attempt.job_id(), id);
        reply.send(double(1, attempt).await).unwrap();
    }
    eventually(async || queue.status("c").await.unwrap().state == JobState::Succeeded).await;
    assert!(!worker.task.is_finished());
}
