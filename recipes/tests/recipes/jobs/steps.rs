//! Checkpoints, steps and snoozes.

use std::time::Duration;

use zk_recipes::jobs::{Attempt, Failure, JobError, MAX_CHECKPOINT_BYTES, MAX_SNOOZE, TestAttempt, Waiting};
use zk_test_support::{eventually, soon};

use super::{HOUR, ManualWorker, Reply, error_of, new_queue, options, start_master};
use crate::fixtures::drop_reply;

async fn constant(attempt: &Attempt, name: &str, value: u32) -> Result<u32, Failure> {
    attempt.step(name, async { Ok(value) }).await
}

#[tokio::test]
async fn a_checkpoint_outlasts_failures_and_retries_but_not_a_success() {
    let (zk, root, queue) = new_queue().await;
    queue.submit_with("a", &0, options().max_attempts(2)).await.unwrap();
    let mut worker = ManualWorker::start(queue.worker("w"));
    for value in 1..=3 {
        let (attempt, reply) = worker.next().await;
        assert_eq!(attempt.checkpoint().await.unwrap(), Some(value - 1).filter(|saved| *saved > 0));
        assert_eq!(constant(&attempt, "first", value).await, Ok(1));
        assert!(attempt.step::<u32>("second", async { Err("down".into()) }).await.is_err());
        attempt.save_checkpoint(&value).await.unwrap();
        reply
            .send(if value < 3 { Err("down".into()) } else { constant(&attempt, "second", 7).await })
            .unwrap();
        if value == 2 {
            error_of(&queue, "a").await;
            let checkpoint = queue.details("a").await.unwrap().checkpoint.unwrap();
            assert_eq!((checkpoint.state.as_deref(), checkpoint.steps.len()), (Some("2"), 1));
            assert!(queue.retry("a").await.unwrap());
        }
    }
    assert_eq!(soon(queue.wait("a")).await.unwrap(), 7);
    assert_eq!(zk.exists(&format!("{root}/tasks/a/checkpoint")).await.unwrap(), None);
}

#[tokio::test]
async fn a_superseded_attempt_cannot_write_and_does_not_take_a_deleted_checkpoint_for_none() {
    let (_, _, queue) = new_queue().await;
    queue.submit("a", &0).await.unwrap();
    let mut worker = ManualWorker::start(queue.worker("w"));
    let (first, reply) = worker.next().await;
    constant(&first, "step", 1).await.unwrap();
    reply.send(Err("down".into())).unwrap();
    let (second, reply) = worker.next().await;
    assert!(matches!(first.save_checkpoint(&1).await, Err(JobError::Superseded)));
    reply.send(Err("down".into())).unwrap();
    worker.next().await.1.send(Ok(3)).unwrap();
    soon(queue.wait("a")).await.unwrap();
    assert!(second.step::<u32>("step", async { panic!("it is recorded") }).await.is_err());
}

#[tokio::test]
async fn concurrent_steps_are_all_recorded_even_if_a_reply_is_lost() {
    let (zk, root, queue) = new_queue().await;
    queue.submit("a", &0).await.unwrap();
    let mut worker = ManualWorker::start(queue.worker("w"));
    let ((attempt, reply), observer) = (worker.next().await, crate::fixtures::connect().await);
    let (path, gate) = (format!("{root}/tasks/a/checkpoint"), zk.testing().close_gate("jobs: checkpoint"));
    let steps = (0..20).map(async |index| constant(&attempt, &index.to_string(), index).await);
    let is_stored = async || observer.exists(&path).await.unwrap().is_some();
    let (results, ()) = tokio::join!(futures::future::try_join_all(steps), drop_reply(&zk, gate, is_stored));
    assert_eq!(results.unwrap().len(), queue.details("a").await.unwrap().checkpoint.unwrap().steps.len());
    reply.send(Ok(1)).unwrap();
    assert_eq!((soon(queue.wait("a")).await.unwrap(), queue.status("a").await.unwrap().attempts), (1, 1));
}

#[tokio::test]
async fn a_job_with_a_checkpoint_counts_it_and_goes_to_no_worker_that_would_ignore_it() {
    let (_, _, queue) = new_queue().await;
    start_master(&queue);
    queue.submit_with("a", &0, options().max_attempts(1)).await.unwrap();
    let mut worker = ManualWorker::start(queue.worker("w").stand_for_master(false));
    let (attempt, reply) = worker.next().await;
    attempt.save_checkpoint(&"x".repeat(50_000)).await.unwrap();
    reply.send(Err("down".into())).unwrap();
    error_of(&queue, "a").await;
    assert!(queue.stats().await.unwrap().retained_bytes > 50_000);
    queue.delete("a").await.unwrap();
}

#[tokio::test]
async fn a_snooze_frees_the_slot_keeps_the_key_and_uses_no_attempt() {
    let (_, _, queue) = new_queue().await;
    for id in ["a", "next"] {
        queue.job(id, &0).key("k").options(options().max_attempts(1)).submit().await.unwrap();
    }
    let mut worker = ManualWorker::start(queue.worker("w"));
    worker.next().await.1.send(Err(Failure::snooze(Duration::ZERO))).unwrap();
    let (attempt, reply) = worker.next().await;
    assert_eq!((attempt.job_id(), attempt.number(), attempt.snoozes()), ("a", 1, 1));
    suspend(attempt.sleep("nap", HOUR), reply).await;
    queue.submit("other", &0).await.unwrap();
    let (other, reply) = worker.next().await;
    assert_eq!(other.job_id(), "other");
    reply.send(Ok(0)).unwrap();
    assert!(matches!(queue.waiting("a").await.unwrap(), Some(Waiting::Snoozed { .. })));

    // A retry does not shorten the sleep. Starting the job ends it, but not the next one.
    assert!(queue.cancel_many(&["a".into(), "next".into()]).await.is_ok() && queue.retry("a").await.unwrap());
    let (attempt, reply) = worker.next().await;
    assert_eq!(attempt.snoozes(), 0);
    suspend(attempt.sleep("nap", Duration::ZERO), reply).await;
    eventually(async || queue.status("a").await.unwrap().snoozes == 1).await;
    queue.start_now("a").await.unwrap();
    let (attempt, reply) = worker.next().await;
    assert_eq!(attempt.sleep("nap", HOUR).await, Ok(()));
    suspend(attempt.sleep("second", HOUR), reply).await;
    eventually(async || queue.status("a").await.unwrap().snoozes == 2).await;
    assert!(queue.cancel("a").await.unwrap() && queue.retry("a").await.unwrap());
    let (attempt, reply) = worker.next().await;
    suspend(attempt.sleep("second", HOUR), reply).await;
}

/// Makes a call outside the handler, and checks that this has the handler dropped.
async fn suspend(call: impl Future<Output = Result<(), Failure>>, reply: Reply) {
    assert!(soon(call).await.unwrap_err().is_snooze() && reply.is_closed());
}

#[tokio::test]
async fn a_test_attempt_resumes_sleeps_and_has_the_limits_of_a_real_one() {
    let test = TestAttempt::new("a").step("earlier", "5").state("6");
    let attempt = test.attempt();
    assert_eq!(
        (constant(&attempt, "earlier", 1).await, attempt.checkpoint().await.unwrap()),
        (Ok(5), Some(6))
    );
    assert_eq!(attempt.sleep("nap", HOUR).await.unwrap_err().retry_delay(), Some(HOUR));
    test.advance(HOUR / 4);
    assert_eq!(test.attempt().sleep("nap", HOUR).await.unwrap_err().retry_delay(), Some(3 * HOUR / 4));
    test.advance(HOUR);
    assert_eq!(test.attempt().sleep("nap", HOUR).await, Ok(()));

    let (before, large) = (test.checkpoint().steps, "x".repeat(MAX_CHECKPOINT_BYTES));
    assert!(matches!(attempt.save_checkpoint(&large).await, Err(JobError::CheckpointTooLarge(_))));
    let again = test.attempt();
    constant(&again, "earlier", 1).await.unwrap();
    for (failure, cause) in [
        (constant(&again, "earlier", 1).await.unwrap_err(), "used twice"),
        (constant(&test.attempt(), "", 1).await.unwrap_err(), "1 to 200 bytes"),
        (
            test.attempt().step("large", async { Ok(large.clone()) }).await.unwrap_err(),
            "limit of 65536 bytes",
        ),
        (test.attempt().step("nan", async { Ok(f64::NAN) }).await.unwrap_err(), "JSON cannot hold"),
        (test.attempt().sleep("long", MAX_SNOOZE + HOUR).await.unwrap_err(), "ten years"),
    ] {
        assert!(failure.is_permanent() && failure.message().contains(cause), "{failure:?}");
    }
    assert_eq!(test.checkpoint().steps, before);
}
