//! Jobs that react to the outcomes of others, start deadlines, and what a queue shares among its keys.

use std::time::Duration;

use zk_recipes::jobs::{Attempt, Failure, JobError, JobState, RateLimit, Schedule, Waiting};
use zk_test_support::{eventually, soon};

use super::{HOUR, ManualWorker, Queue, double, error_of, ids_of, new_queue, options, start_master, stop};

/// Payload 0 fails. Any other returns the number of dependencies that have not succeeded.
async fn count_failures(payload: u32, attempt: Attempt) -> Result<u32, Failure> {
    let mut failures = 0;
    for outcome in attempt.outcomes() {
        assert_eq!(attempt.result::<u32>(&outcome.id).await.is_ok(), outcome.state == JobState::Succeeded);
        assert_eq!(outcome.error.as_deref() == Some("broken"), outcome.state == JobState::Failed);
        failures += u32::from(outcome.state != JobState::Succeeded);
    }
    if payload == 0 { Err(Failure::permanent("broken")) } else { Ok(failures) }
}

async fn outcome(queue: &Queue, id: &str) -> String {
    let _ = soon(queue.wait(id)).await;
    let job = queue.status(id).await.unwrap();
    if job.skipped { "skipped".to_owned() } else { job.state.to_string() }
}

#[tokio::test]
async fn each_condition_runs_fails_or_skips_its_job() {
    let (_, _, queue) = new_queue().await;
    queue.submit("succeeded", &1).await.unwrap();
    queue.submit("failed", &0).await.unwrap();
    queue.submit("cancelled", &1).await.unwrap();
    queue.job("skipped", &1).after_failed(["succeeded"]).submit().await.unwrap();
    queue.submit("deleted", &1).await.unwrap();
    let expected = [
        ("succeeded", ["succeeded", "succeeded", "skipped"]),
        ("failed", ["failed", "succeeded", "succeeded"]),
        ("cancelled", ["failed", "succeeded", "succeeded"]),
        ("skipped", ["skipped", "succeeded", "skipped"]),
        ("deleted", ["failed", "failed", "failed"]),
    ];
    for (id, _) in expected {
        let job = |index| queue.job(&format!("{id}-{index}"), &1);
        queue
            .submit_many([job(0).after([id]), job(1).after_finished([id]), job(2).after_failed([id])])
            .await
            .unwrap();
    }
    let waiting = queue.waiting("failed-2").await.unwrap();
    assert_eq!(waiting, Some(Waiting::Outcome { job: "failed".into(), remaining: 1 }));
    queue.cancel("cancelled").await.unwrap();
    queue.delete("deleted").await.unwrap();
    tokio::spawn(queue.worker("w").run(count_failures));
    for (id, outcomes) in expected {
        for (index, expected) in outcomes.into_iter().enumerate() {
            assert_eq!(outcome(&queue, &format!("{id}-{index}")).await, expected, "{id}-{index}");
        }
    }
    assert_eq!(queue.wait("failed-2").await.unwrap(), 1);
    assert!(queue.retry("skipped").await.unwrap_err().to_string().contains("is not needed"));
    for job in [
        queue.job("x", &1).after(["failed"]).after_failed(["failed"]),
        queue.job("x", &1).shards(2).tolerate_failed_shards(),
    ] {
        assert!(matches!(job.submit().await, Err(JobError::InvalidRules(_))));
    }
}

#[tokio::test]
async fn retrying_a_compensation_leaves_the_failure_alone() {
    let (_, _, queue) = new_queue().await;
    tokio::spawn(queue.worker("w").run(count_failures));
    queue.submit("ship", &0).await.unwrap();
    queue.job("refund", &0).after_failed(["ship"]).submit().await.unwrap();
    error_of(&queue, "refund").await;
    assert!(queue.retry("refund").await.unwrap());
    error_of(&queue, "refund").await;
    let attempts: Vec<_> = queue.list().await.unwrap().iter().map(|job| job.attempts).collect();
    assert_eq!(attempts, [1, 2]);
}

#[tokio::test]
async fn a_compensation_does_not_start_if_its_dependency_is_retried_during_its_assignment() {
    let (zk, _, queue) = new_queue().await;
    queue.submit("ship", &1).await.unwrap();
    queue.job("refund", &1).after_failed(["ship"]).submit().await.unwrap();
    queue.cancel("ship").await.unwrap();
    let gate = zk.testing().close_gate("jobs: assign");
    tokio::spawn(queue.worker("w").run(double));
    soon(gate.reached(1)).await;
    queue.retry("ship").await.unwrap();
    drop(gate);
    assert_eq!(outcome(&queue, "refund").await, "skipped");
}

#[tokio::test]
async fn a_schedule_passes_on_its_deadline_and_its_tolerance() {
    let (zk, root, queue) = new_queue().await;
    let schedule = Schedule::cron("@yearly").unwrap().shards(2).tolerate_failed_shards();
    queue
        .schedule_with_final_job("s", &schedule.start_within(Duration::from_millis(1)), &1, &1)
        .await
        .unwrap();
    queue.suspend_schedule("s").await.unwrap();
    let stored: serde_json::Value =
        serde_json::from_slice(&zk.get(&format!("{root}/job-schedules/s")).await.unwrap().0).unwrap();
    assert_eq!(stored["start_within_ms"], 1);
    let last = queue.run_schedule_now("s").await.unwrap().remove(0);
    start_master(&queue);
    for shard in [format!("{last}.0"), format!("{last}.1")] {
        assert!(error_of(&queue, &shard).await.contains("missed its start deadline"));
    }
    tokio::spawn(
        queue.worker("w").run(|_, attempt| async move { Ok::<_, Failure>(attempt.outcomes().len() as u32) }),
    );
    assert_eq!(soon(queue.wait(&last)).await.unwrap(), 2);
    // A retry removes the deadline.
    queue.retry(&format!("{last}.0")).await.unwrap();
    soon(queue.wait(&format!("{last}.0"))).await.unwrap();
}

#[tokio::test]
async fn keys_take_turns() {
    let (_, _, queue) = new_queue().await;
    // Such jobs are not granted ahead, so they wait for their turns as pending ones.
    let queue = queue.options(options().max_attempts(1));
    queue.set_fairness(true).await.unwrap();
    let ids = ["a1", "a2", "a3", "b1", "b2"];
    queue.submit_many(ids.map(|id| queue.job(id, &0).key(&id[..1]).key_concurrency(10))).await.unwrap();
    let mut worker = ManualWorker::start(queue.worker("w"));
    for expected in ["a1", "b1", "a2", "b2", "a3"] {
        let (attempt, reply) = worker.next().await;
        assert_eq!(attempt.job_id(), expected);
        assert_eq!(queue.waiting("a3").await.unwrap(), (expected != "a3").then_some(Waiting::KeyTurn));
        reply.send(Ok(0)).unwrap();
    }
}

#[tokio::test]
async fn the_rate_of_a_key_and_the_totals_survive_a_failover_and_the_deletion_of_the_jobs() {
    let (_, _, queue) = new_queue().await;
    let queue = queue.options(options().retention(Duration::ZERO));
    let submit = async |id: &str, key: &str| {
        queue.job(id, &1).key(key).key_rate(RateLimit::new(2, HOUR)).submit().await.unwrap();
    };
    let master = start_master(&queue);
    tokio::spawn(queue.worker("w").stand_for_master(false).run(double));
    for id in ["a1", "a2", "a3"] {
        submit(id, "a/é").await;
    }
    eventually(async || {
        ids_of(&queue).await == ["a3"] && queue.activity().await.unwrap().totals.succeeded == 2
    })
    .await;
    stop(master).await;
    start_master(&queue);
    submit("b1", "b").await;
    eventually(async || {
        ids_of(&queue).await == ["a3"] && queue.activity().await.unwrap().totals.succeeded == 3
    })
    .await;
    assert_eq!(queue.waiting("a3").await.unwrap(), Some(Waiting::KeyRateLimit));
    let minutes = queue.activity().await.unwrap().minutes;
    assert_eq!(minutes.iter().map(|minute| minute.finished.succeeded).sum::<u64>(), 3);
    for job in [
        queue.job("x", &1).key_rate(RateLimit::new(1, HOUR)),
        queue.job("x", &1).key("k").key_rate(RateLimit::new(0, HOUR)),
        queue.job("x", &1).start_within(Duration::MAX),
    ] {
        assert!(matches!(job.submit().await, Err(JobError::InvalidRules(_))));
    }
}
