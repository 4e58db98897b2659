//! Workers that are stopped, and workers that crash.

use std::time::Duration;

use tokio::sync::oneshot;
use zk_recipes::jobs::{AttemptOutcome, JobState, Waiting};
use zk_test_support::{eventually, soon};

use super::{HOUR, ManualWorker, Queue, new_queue, options, start_master, stop};
use crate::fixtures::{connect, end_session};

async fn assert_returned_without_charge(queue: &Queue, attempts: u32) {
    eventually(async || queue.status("a").await.unwrap().state != JobState::Running).await;
    let job = queue.details("a").await.unwrap();
    assert_eq!(
        (job.status.state, job.status.attempts, job.failures, job.interruptions),
        (JobState::Pending, attempts, 0, 0)
    );
    assert_eq!(
        (job.history.last().unwrap().outcome, job.status.run_at_ms),
        (AttemptOutcome::Interrupted, None)
    );
}

#[tokio::test]
async fn a_worker_that_is_dropped_or_killed_in_its_drain_charges_no_job() {
    let (_, root, queue) = new_queue().await;
    start_master(&queue);
    queue
        .submit_with("a", &0, options().max_attempts(1).max_interruptions(1).backoff(HOUR, HOUR))
        .await
        .unwrap();
    let mut worker = ManualWorker::start(queue.worker("dropped").stand_for_master(false));
    let _attempt = worker.next().await;
    stop(worker.task).await;
    assert_returned_without_charge(&queue, 1).await;

    let zk = connect().await;
    let mut worker = ManualWorker::start(Queue::new(&zk, &root).worker("killed").stand_for_master(false));
    let _attempt = worker.next().await;
    worker.drain.send(()).unwrap();
    eventually(async || queue.workers().await.unwrap()[0].draining).await;
    end_session(&zk).await;
    assert_returned_without_charge(&queue, 2).await;
}

#[tokio::test]
async fn at_its_deadline_a_drain_stops_the_handlers_and_returns_their_jobs() {
    let (_, _, queue) = new_queue().await;
    queue.submit_with("a", &0, options().max_attempts(1).max_interruptions(1)).await.unwrap();
    let worker = queue.worker("w").grace(HOUR).drain_timeout(Duration::from_millis(100));
    let mut worker = ManualWorker::start(worker);
    let (attempt, reply) = worker.next().await;
    std::mem::replace(&mut worker.drain, oneshot::channel().0).send(()).unwrap();
    soon(attempt.stop_requested()).await;
    assert_eq!(queue.status("a").await.unwrap().state, JobState::Running);
    reply.send(Err("cleaned up".into())).unwrap();
    soon(worker.task).await.unwrap().unwrap();
    assert_returned_without_charge(&queue, 1).await;
}

#[tokio::test]
async fn isolation_is_shown_and_can_be_turned_off() {
    let (zk, root, queue) = new_queue().await;
    queue.pause().await.unwrap();
    for id in ["a", "b"] {
        queue.submit(id, &0).await.unwrap();
        zk.set(&format!("{root}/tasks/{id}"), "{\"format\":8,\"interruptions\":2}\n0").await.unwrap();
    }
    queue.resume().await.unwrap();
    let mut worker = ManualWorker::start(queue.worker("w").concurrency(8));
    let _attempt = worker.next().await;
    assert_eq!(queue.workers().await.unwrap()[0].isolated_job.as_deref(), Some("a"));
    assert!(queue.status("b").await.unwrap().runs_alone);
    assert_eq!(queue.waiting("b").await.unwrap(), Some(Waiting::IdleWorker));
    queue.set_isolation(false).await.unwrap();
    assert_eq!(worker.next().await.0.job_id(), "b");
}
