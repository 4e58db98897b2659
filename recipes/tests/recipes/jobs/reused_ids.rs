//! A write that was meant for a deleted job never changes the next job with its ID.

use std::time::Duration;

use zk_recipes::jobs::JobState;
use zk_test_support::{eventually, soon};

use super::{HOUR, Queue, double, new_queue, options};
use crate::fixtures::connect;

async fn replace_with_delayed_job(queue: &Queue) {
    queue.delete("a").await.unwrap();
    queue.submit_with("a", &2, options().delay(HOUR)).await.unwrap();
}

#[tokio::test]
async fn an_assignment_in_flight_does_not_start_the_next_job() {
    let (zk, root, queue) = new_queue().await;
    let other = Queue::new(&connect().await, &root);
    let gate = zk.testing().close_gate("jobs: assign");
    tokio::spawn(queue.worker("w").run(double));
    other.submit("a", &1).await.unwrap();
    soon(gate.reached(1)).await;
    replace_with_delayed_job(&other).await;
    drop(gate);
    other.submit("b", &3).await.unwrap();
    assert_eq!(soon(other.wait("b")).await.unwrap(), 6);
    let status = other.status("a").await.unwrap();
    assert_eq!((status.state, status.attempts, status.run_at_ms.is_some()), (JobState::Pending, 0, true));
}

#[tokio::test]
async fn a_start_in_flight_does_not_change_the_next_job() {
    let (zk, root, queue) = new_queue().await;
    let other = Queue::new(&connect().await, &root);
    other.submit_with("a", &1, options().delay(HOUR).priority(7)).await.unwrap();
    let master = super::start_master(&other);
    eventually(async || zk.exists(&format!("{root}/leader-ext/state")).await.unwrap().is_some()).await;
    let gate = zk.testing().close_gate("jobs: change");
    let replace = async {
        gate.reached(1).await;
        replace_with_delayed_job(&other).await;
        drop(gate);
    };
    let (started, ()) = soon(async { tokio::join!(queue.start_now("a"), replace) }).await;
    assert!(started.is_err());
    assert_eq!(other.status("a").await.unwrap().priority, 0);
    master.abort();
}

#[tokio::test]
async fn constant_deletions_starve_neither_assignments_nor_cancellations() {
    let (_, root, queue) = new_queue().await;
    tokio::spawn(queue.worker("w").run(double));
    let other = Queue::new(&connect().await, &root);
    let delete = async |name: u32| -> () {
        loop {
            other.submit_with(&name.to_string(), &0, options().delay(HOUR)).await.unwrap();
            other.delete(&name.to_string()).await.unwrap();
        }
    };
    let work = async {
        for n in 0..20 {
            let id = format!("job-{n}");
            queue.submit_with(&id, &n, options().delay(HOUR)).await.unwrap();
            assert!(queue.start_now(&id).await.unwrap());
            assert_eq!(queue.wait(&id).await.unwrap(), 2 * n);
        }
    };
    tokio::select! {
        _ = futures::future::join_all((0..30).map(&delete)) => {}
        () = soon(work) => {}
    }
}

#[tokio::test]
async fn a_start_in_flight_does_not_change_the_job_after_one_that_has_succeeded() {
    for retention in [Duration::ZERO, HOUR] {
        let (zk, root, queue) = new_queue().await;
        let other = Queue::new(&connect().await, &root);
        tokio::spawn(other.worker("w").run(double));
        other.submit("first", &0).await.unwrap();
        soon(other.wait("first")).await.unwrap();
        other.submit_with("a", &1, options().delay(HOUR).priority(7).retention(retention)).await.unwrap();
        let gate = zk.testing().close_gate("jobs: change");
        let replace = async {
            gate.reached(1).await;
            other.start_now("a").await.unwrap();
            if retention == HOUR {
                other.wait("a").await.unwrap();
                other.delete("a").await.unwrap();
            }
            eventually(async || other.status("a").await.is_err()).await;
            other.submit_with("a", &2, options().delay(HOUR)).await.unwrap();
            drop(gate);
        };
        let (started, ()) = soon(async { tokio::join!(queue.start_now("a"), replace) }).await;
        assert!(started.is_err());
        assert_eq!(other.status("a").await.unwrap().priority, 0);
    }
}
