//! Actions on many jobs at once.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};

use zk_client::{Acl, Client, Perms};
use zk_recipes::jobs::{Failure, JobError, JobState, Waiting};
use zk_test_support::{eventually, soon};

use super::{HOUR, ManualWorker, Queue, double, ids_of, new_queue, options};
use crate::fixtures::{children, connect_to, server_builder};

/// Starts a worker that fails every job until the returned flag is set. Its results are fencing tokens.
fn start_broken_worker(queue: &Queue) -> Arc<AtomicBool> {
    let is_repaired = Arc::new(AtomicBool::new(false));
    let flag = is_repaired.clone();
    tokio::spawn(queue.worker("w").concurrency(8).run(move |_, attempt| {
        let result = flag.load(SeqCst).then(|| attempt.token().0 as u32);
        async move { result.ok_or(Failure::permanent("broken")) }
    }));
    is_repaired
}

async fn retry_newest_first(queue: &Queue) {
    let ids: Vec<_> = ids_of(queue).await.into_iter().rev().collect();
    assert!(queue.retry_many(&ids).await.unwrap().into_iter().all(|result| result.unwrap()));
}

async fn last_zxid(zk: &Client) -> i64 {
    zk.set("/", "").await.unwrap().mzxid
}

#[tokio::test]
async fn the_retried_jobs_of_a_key_run_in_submission_order() {
    // The second number takes several transactions.
    for count in [20, 210] {
        let (zk, root, queue) = new_queue().await;
        let is_repaired = start_broken_worker(&queue);
        for n in 0..count {
            queue.job(&n.to_string(), &n).key("k").submit().await.unwrap();
        }
        soon(queue.wait(&(count - 1).to_string())).await.unwrap_err();
        is_repaired.store(true, SeqCst);
        retry_newest_first(&queue).await;
        let mut tokens = Vec::new();
        for n in 0..count {
            tokens.push(soon(queue.wait(&n.to_string())).await.unwrap());
        }
        assert!(tokens.is_sorted(), "{tokens:?}");
        assert!(children(&zk, &format!("{root}/job-settings")).await.is_empty());
    }
}

#[tokio::test]
async fn no_job_starts_before_one_of_higher_priority_that_is_retried_with_it() {
    let (_, _, queue) = new_queue().await;
    queue.job("many", &0).shards(600).submit().await.unwrap();
    queue.submit_with("urgent", &0, options().priority(1)).await.unwrap();
    queue.cancel_all(false).await.unwrap();
    start_broken_worker(&queue).store(true, SeqCst);
    eventually(async || queue.master().await.unwrap().is_some()).await;
    retry_newest_first(&queue).await;
    assert!(soon(queue.wait("urgent")).await.unwrap() <= soon(queue.wait("many.0")).await.unwrap());
}

#[tokio::test]
async fn a_failed_chain_is_retried_in_a_few_transactions() {
    let server = server_builder().start().unwrap();
    let zk = connect_to(&server.connect_string()).await;
    let queue = Queue::new(&zk, "/q");
    let is_repaired = start_broken_worker(&queue);
    for n in 0..400_u32 {
        let previous = n.checked_sub(1).map(|n| n.to_string());
        queue.job(&n.to_string(), &n).after(previous).submit().await.unwrap();
    }
    soon(queue.wait("399")).await.unwrap_err();
    is_repaired.store(true, SeqCst);
    queue.pause().await.unwrap();
    let before = last_zxid(&zk).await;
    retry_newest_first(&queue).await;
    let transactions = last_zxid(&zk).await - before;
    assert!(transactions < 30, "{transactions}");
    queue.resume().await.unwrap();
    soon(queue.wait("399")).await.unwrap();
}

#[tokio::test]
async fn a_cancelled_fan_out_is_retried_whole_and_one_error_stops_no_other_job() {
    let (_, _, queue) = new_queue().await;
    queue.job("f", &1).shards(3).final_job(&2).submit().await.unwrap();
    queue.cancel_all(false).await.unwrap();
    tokio::spawn(queue.worker("w").run(double));
    let ids = ["f", "missing", "f.2", "f.1", "f.0"].map(String::from);
    let results = queue.retry_many(&ids).await.unwrap();
    assert!(matches!(results[..], [Ok(true), Err(JobError::NotFound(_)), Ok(true), Ok(true), Ok(true)]));
    assert_eq!(soon(queue.wait("f")).await.unwrap(), 4);

    queue.pause().await.unwrap();
    queue.submit("pending", &0).await.unwrap();
    let deleted = queue.delete_many(&ids_of(&queue).await, Some(JobState::Succeeded)).await.unwrap();
    assert!(matches!(deleted[..], [Ok(true), Ok(true), Ok(true), Ok(true), Ok(false)]));
    assert_eq!(ids_of(&queue).await, ["pending"]);
}

#[tokio::test]
async fn an_id_names_either_a_job_or_a_fan_out() {
    let (_, _, queue) = new_queue().await;
    queue.submit("job", &0).await.unwrap();
    queue.job("fan-out", &0).shards(2).submit().await.unwrap();
    assert!(matches!(queue.job("job", &0).shards(2).submit().await, Err(JobError::Conflict(_))));
    assert!(matches!(queue.submit("fan-out", &0).await, Err(JobError::Conflict(_))));
    // A job whose ID only looks like a shard's is no obstacle.
    queue.submit("v.0", &0).await.unwrap();
    queue.submit("v", &0).await.unwrap();
    assert_eq!(ids_of(&queue).await, ["job", "fan-out.0", "fan-out.1", "v.0", "v"]);
}

#[tokio::test]
async fn an_action_that_meets_a_conflict_makes_the_master_wait() {
    let (zk, root, queue) = new_queue().await;
    let mut worker = ManualWorker::start(queue.worker("w"));
    for id in ["a", "b", "c"] {
        queue.submit(id, &0).await.unwrap();
    }
    let (_, reply) = worker.next().await;
    let gate = zk.testing().close_gate("jobs: change");
    let interfere = async {
        soon(gate.reached(1)).await;
        reply.send(Ok(0)).unwrap();
        let second = worker.next().await;
        drop(gate);
        second
    };
    let (cancelled, _second) = tokio::join!(queue.cancel_all(true), interfere);
    assert_eq!(cancelled.unwrap(), ["b", "c"]);
    assert_eq!(zk.exists(&format!("{root}/job-settings")).await.unwrap().unwrap().version, 1);
}

#[tokio::test]
async fn retrying_all_failed_jobs_stops_a_failure_from_spreading() {
    let (zk, _, queue) = new_queue().await;
    for n in 0..300_u32 {
        let previous = n.checked_sub(1).map(|n| n.to_string());
        queue.job(&n.to_string(), &n).after(previous).submit().await.unwrap();
    }
    let is_repaired = start_broken_worker(&queue);
    soon(queue.wait("1")).await.unwrap_err();
    is_repaired.store(true, SeqCst);
    let gate = zk.testing().close_gate("jobs: change");
    let observe = async {
        soon(gate.reached(1)).await;
        queue.submit("other", &0).await.unwrap();
        assert_eq!(queue.waiting("other").await.unwrap(), Some(Waiting::BulkAction));
        drop(gate);
    };
    let (retried, ()) = tokio::join!(queue.retry_failed(), observe);
    assert!(retried.unwrap().into_iter().all(|(_, result)| result.unwrap()));
    soon(queue.wait("299")).await.unwrap();
}

#[tokio::test]
async fn a_client_that_may_not_delete_a_hold_takes_none() {
    let (zk, root, queue) = new_queue().await;
    queue.job("f", &1).shards(201).options(options().delay(HOUR)).submit().await.unwrap();
    let (settings, perms) = (format!("{root}/job-settings"), Perms(Perms::ALL.0 & !Perms::DELETE.0));
    zk.create(&settings, "").acl(vec![Acl { perms, ..Acl::open() }]).await.unwrap();
    assert!(queue.start_many(&ids_of(&queue).await).await.unwrap().into_iter().all(|result| result.unwrap()));
    assert!(children(&zk, &settings).await.is_empty());
}
