//! The deletion of finished jobs.

use std::time::Duration;

use zk_recipes::jobs::{Failure, JobQueue, RetentionLimit};
use zk_test_support::{eventually, soon};

use super::{double, ids_of, new_queue, options};

#[tokio::test]
async fn a_limit_deletes_the_jobs_that_expire_first_but_no_needed_dependency() {
    let (_, _, queue) = new_queue().await;
    tokio::spawn(
        queue
            .worker("w")
            .run(|n, _| async move { if n == 0 { Err(Failure::permanent("zero")) } else { Ok(n) } }),
    );
    queue.submit("dependency", &1).await.unwrap();
    queue.job("failed", &0).after(["dependency"]).submit().await.unwrap();
    soon(queue.wait("failed")).await.unwrap_err();
    for id in ["a", "b", "c", "d"] {
        queue.submit(id, &1).await.unwrap();
        soon(queue.wait(id)).await.unwrap();
    }
    queue.pause().await.unwrap();
    queue.submit("pending", &1).await.unwrap();
    queue.limit_retention(RetentionLimit::default().jobs(4)).await.unwrap();
    eventually(async || queue.count().await.unwrap() <= 5).await;
    assert_eq!(ids_of(&queue).await, ["dependency", "failed", "c", "d", "pending"]);
    let settings = queue.settings().await.unwrap();
    assert!(settings.paused && settings.retention.jobs == Some(4));
}

#[tokio::test]
async fn a_limit_on_bytes_counts_payloads_and_results() {
    let (zk, root, queue) = new_queue().await;
    let raw = JobQueue::raw(&zk, &root);
    tokio::spawn(raw.worker("w").run(|data, _| async { Ok(data) }));
    for id in ["a", "b", "c", "d"] {
        raw.submit(id, &vec![0; 50_000].into()).await.unwrap();
        soon(raw.wait(id)).await.unwrap();
    }
    assert!((400_000..405_000).contains(&queue.stats().await.unwrap().retained_bytes));
    queue.limit_retention(RetentionLimit::default().bytes(250_000)).await.unwrap();
    eventually(async || queue.count().await.unwrap() <= 2).await;
    assert_eq!(ids_of(&queue).await, ["c", "d"]);
}

#[tokio::test]
async fn a_dependency_does_not_expire_under_a_job_that_was_just_accepted() {
    let (zk, _, queue) = new_queue().await;
    let gate = zk.testing().close_gate("jobs: expire");
    tokio::spawn(queue.worker("w").run(double));
    queue.submit_with("old", &1, options().retention(Duration::ZERO)).await.unwrap();
    soon(gate.reached(1)).await;
    queue.job("new", &2).after(["old"]).submit().await.unwrap();
    drop(gate);
    assert_eq!(soon(queue.wait("new")).await.unwrap(), 4);
    eventually(async || ids_of(&queue).await == ["new"]).await;
}
