//! Short jobs, which share grants and are granted ahead of a worker's slots.

use std::future::pending;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures::future::try_join_all;
use tokio::sync::{Notify, oneshot};
use zk_recipes::jobs::{Failure, JobState};
use zk_test_support::{eventually, soon};

use super::{Queue, double, new_queue, start_master};
use crate::fixtures::connect;

async fn submit(queue: &Queue, jobs: u32) {
    queue.submit_many((0..jobs).map(|n| queue.job(&n.to_string(), &n))).await.unwrap();
}

#[tokio::test]
async fn jobs_do_not_wait_behind_a_long_one_and_are_not_charged_for_it() {
    let (_, _, queue) = new_queue().await;
    submit(&queue, 600).await;
    let stuck = Arc::new(Notify::new());
    let signal = stuck.clone();
    tokio::spawn(queue.worker("stuck").run(move |n, _| {
        let signal = signal.clone();
        async move {
            if n == 300 {
                signal.notify_one();
                pending::<()>().await;
            }
            Ok::<_, Failure>(2 * n)
        }
    }));
    soon(stuck.notified()).await;
    tokio::spawn(queue.worker("free").run(double));
    soon(try_join_all((301..600).map(async |n| queue.wait(&n.to_string()).await))).await.unwrap();
    assert!(queue.list().await.unwrap().iter().all(|job| job.attempts == 1 && job.error.is_none()));
}

#[tokio::test]
async fn a_worker_that_stops_runs_each_job_at_most_once_and_the_totals_are_exact() {
    let (_, _, queue) = new_queue().await;
    submit(&queue, 600).await;
    let ((stop, stopped), ran) = (oneshot::channel::<()>(), Arc::new(Mutex::new(Vec::new())));
    let (log, stop) = (ran.clone(), Arc::new(Mutex::new(Some(stop))));
    let first = queue.worker("first").concurrency(4).run_until(async { drop(stopped.await) }, move |n, _| {
        log.lock().unwrap().push(n);
        stop.lock().unwrap().take_if(|_| n >= 300);
        async move { Ok::<_, Failure>(n) }
    });
    soon(first).await.unwrap();
    let mut ran = ran.lock().unwrap().clone();
    ran.sort_unstable();
    assert!(ran.is_sorted_by(|a, b| a < b), "{ran:?}");
    assert_eq!(queue.stats().await.unwrap().succeeded, ran.len() as u64);

    let ids: Vec<_> = (0..600).map(|n| n.to_string()).collect();
    try_join_all(ids.iter().map(|id| queue.delete(id))).await.unwrap();
    start_master(&queue);
    eventually(async || queue.activity().await.unwrap().totals.succeeded == ran.len() as u64).await;
}

/// Runs jobs on one slot until job 300, which never ends, while some later ones are granted ahead. Returns the jobs that start.
async fn stick_with_a_lead(queue: &Queue) -> Arc<Mutex<Vec<u32>>> {
    submit(queue, 2000).await;
    let (stuck, started) = (Arc::new(Notify::new()), Arc::new(Mutex::new(Vec::new())));
    let (signal, log) = (stuck.clone(), started.clone());
    tokio::spawn(queue.worker("stuck").run(move |n, _| async move {
        log.lock().unwrap().push(n);
        if n == 300 {
            signal.notify_one();
            pending::<()>().await;
        }
        Ok::<_, Failure>(n)
    }));
    soon(stuck.notified()).await;
    started
}

#[tokio::test]
async fn cancelling_the_pending_jobs_reaches_those_that_were_granted_ahead() {
    let (_, _, queue) = new_queue().await;
    let started = stick_with_a_lead(&queue).await;
    let cancelled = queue.cancel_all(false).await.unwrap();
    assert_eq!(cancelled.len() + started.lock().unwrap().len(), 2000);
}

#[tokio::test]
async fn cancelling_the_pending_jobs_waits_for_a_worker_that_is_slow_to_give_them_back() {
    let (_, root, queue) = new_queue().await;
    start_master(&queue);
    let slow = connect().await;
    let started = stick_with_a_lead(&Queue::new(&slow, &root)).await;
    let gate = slow.testing().close_gate("jobs: commit reports");
    let stall = async {
        tokio::time::sleep(Duration::from_secs(3)).await;
        drop(gate);
    };
    let (cancelled, ()) = tokio::join!(queue.cancel_all(false), stall);
    assert_eq!(cancelled.unwrap().len() + started.lock().unwrap().len(), 2000);
}

#[tokio::test(flavor = "multi_thread")]
async fn one_slot_starts_its_jobs_in_their_order() {
    let (_, _, queue) = new_queue().await;
    submit(&queue, 3000).await;
    let started = Arc::new(Mutex::new(Vec::new()));
    let log = started.clone();
    tokio::spawn(queue.worker("w").run(move |n, attempt| async move {
        log.lock().unwrap().push((attempt.token(), n));
        Ok::<_, Failure>(n)
    }));
    eventually(async || started.lock().unwrap().len() == 3000).await;
    // On a slow machine, a job can be given back, and then has a later token.
    assert!(started.lock().unwrap().is_sorted());
}

#[tokio::test]
async fn no_cancelled_job_takes_the_slot_that_the_cancellation_frees() {
    let (_, _, queue) = new_queue().await;
    let started = stick_with_a_lead(&queue).await;
    let before = started.lock().unwrap().len();
    queue.cancel_many(&Vec::from_iter((300..400).map(|n| n.to_string()))).await.unwrap();
    soon(queue.wait("1999")).await.unwrap();
    assert_eq!(started.lock().unwrap()[before..].iter().find(|n| (300..400).contains(*n)), None);
}

#[tokio::test]
async fn the_jobs_behind_a_long_one_are_given_back_unchanged() {
    let (_, _, queue) = new_queue().await;
    let started = stick_with_a_lead(&queue).await;
    eventually(async || queue.stats().await.unwrap().running == 1).await;
    let pending = queue.list_newest(usize::MAX, Some(JobState::Pending), |job| job.attempts == 0).await;
    assert_eq!(pending.unwrap().len() + started.lock().unwrap().len(), 2000);
}
