//! Operating schedules, schedules that fan out, and schedules under a clock that jumps.

use std::time::{Duration, SystemTime};

use serde_json::{Value, json};
use zk_client::Client;
use zk_recipes::jobs::{
    Failure, JobError, JobOptions, JobQueue, JobState, MissedPolicy, OverlapPolicy, Schedule,
};
use zk_test_support::{eventually, soon};

use crate::fixtures::{connect, drop_reply, fresh_path};

type Queue = JobQueue<u32, u32>;

const YEAR_MS: i64 = 365 * 86_400_000;

async fn new_queue() -> (Client, String, Queue) {
    let (zk, root) = (connect().await, fresh_path("schedules"));
    let queue = Queue::new(&zk, &root);
    (zk, root, queue)
}

fn every_second() -> Schedule {
    Schedule::cron("* * * * * *").unwrap()
}

fn start_master(queue: &Queue) {
    let queue = queue.clone();
    tokio::spawn(async move { queue.run_master("m").await });
}

fn now_ms() -> i64 {
    SystemTime::UNIX_EPOCH.elapsed().unwrap_or(Duration::ZERO).as_millis() as i64
}

async fn jobs_of(queue: &Queue, schedule: &str) -> usize {
    queue.list().await.unwrap().iter().filter(|job| job.id.starts_with(&format!("{schedule}-"))).count()
}

/// Waits until the master has had two more seconds of occurrences to submit.
async fn let_time_pass(queue: &Queue) {
    queue.schedule("clock", &every_second(), &0).await.unwrap();
    let before = jobs_of(queue, "clock").await;
    eventually(async || jobs_of(queue, "clock").await >= before + 2).await;
}

async fn record(zk: &Client, root: &str) -> Value {
    serde_json::from_slice(&zk.get(&format!("{root}/job-schedules/tick")).await.unwrap().0).unwrap()
}

/// Writes what a master would have written under another clock.
async fn edit_record(zk: &Client, root: &str, fields: Value) {
    let mut record = record(zk, root).await;
    record.as_object_mut().unwrap().extend(fields.as_object().unwrap().clone());
    zk.set(&format!("{root}/job-schedules/tick"), record.to_string()).await.unwrap();
}

#[tokio::test]
async fn a_schedule_resumes_after_the_clock_was_ahead() {
    let (zk, root, queue) = new_queue().await;
    queue.schedule("tick", &every_second(), &0).await.unwrap();
    let future_ms = now_ms() + YEAR_MS;
    edit_record(&zk, &root, json!({ "handled_ms": future_ms })).await;
    start_master(&queue);
    eventually(async || jobs_of(&queue, "tick").await >= 2).await;
    assert_eq!(record(&zk, &root).await["rewound_from_ms"], future_ms);
}

#[tokio::test]
async fn a_schedule_repeats_nothing_after_the_clock_was_behind() {
    let (zk, root, queue) = new_queue().await;
    queue.schedule("tick", &Schedule::cron("@monthly").unwrap().missed(MissedPolicy::All), &0).await.unwrap();
    edit_record(&zk, &root, json!({ "handled_ms": now_ms() - YEAR_MS, "rewound_from_ms": now_ms() })).await;
    start_master(&queue);
    let_time_pass(&queue).await;
    // A month may just have begun.
    assert!(jobs_of(&queue, "tick").await <= 1);
}

#[tokio::test]
async fn a_suspended_schedule_submits_nothing_until_it_is_resumed() {
    let (zk, root, queue) = new_queue().await;
    assert!(!queue.suspend_schedule("tick").await.unwrap() && !queue.resume_schedule("tick").await.unwrap());
    let schedule = every_second().missed(MissedPolicy::All);
    queue.schedule("tick", &schedule, &0).await.unwrap();
    let first_ms = queue.schedules().await.unwrap()[0].next_ms;
    assert!(queue.suspend_schedule("tick").await.unwrap());
    queue.schedule("tick", &schedule, &0).await.unwrap();
    start_master(&queue);
    let_time_pass(&queue).await;
    assert_eq!(jobs_of(&queue, "tick").await, 0);
    let status = queue.schedules().await.unwrap().remove(1);
    assert_eq!((status.suspended, status.next_ms, status.cron.as_str()), (true, first_ms, "* * * * * *"));
    assert_eq!(record(&zk, &root).await["cron"], "* * * * * *");

    assert!(queue.resume_schedule("tick").await.unwrap());
    eventually(async || jobs_of(&queue, "tick").await >= 2).await;
}

fn distant() -> Schedule {
    Schedule::cron("0 0 0 1 1 * 2999").unwrap()
}

#[tokio::test]
async fn running_a_schedule_now_submits_one_job_and_respects_its_overlap_policy() {
    let (zk, root, queue) = new_queue().await;
    assert!(matches!(queue.run_schedule_now("tick").await, Err(JobError::ScheduleNotFound(_))));
    let with_options = queue.clone().options(JobOptions::default().priority(3));
    with_options.schedule("tick", &distant().overlap(OverlapPolicy::Skip), &21).await.unwrap();
    queue.suspend_schedule("tick").await.unwrap();
    let next_ms = queue.schedules().await.unwrap()[0].next_ms;

    let (observer, gate) =
        (Queue::new(&connect().await, &root), zk.testing().close_gate("jobs: run schedule"));
    let lose_reply = drop_reply(&zk, gate, async || jobs_of(&observer, "tick").await > 0);
    let ids = soon(async { tokio::join!(queue.run_schedule_now("tick"), lose_reply) }).await.0.unwrap();
    assert_eq!((jobs_of(&queue, "tick").await, queue.status(&ids[0]).await.unwrap().priority), (1, 3));
    assert!(
        matches!(queue.run_schedule_now("tick").await, Err(JobError::ScheduleBusy { job, .. }) if job == ids[0])
    );
    tokio::spawn(queue.worker("w").run(|n, _| async move { Ok::<_, Failure>(2 * n) }));
    assert_eq!(soon(queue.wait(&ids[0])).await.unwrap(), 42);
    assert_ne!(queue.run_schedule_now("tick").await.unwrap(), ids);
    let status = queue.schedules().await.unwrap().remove(0);
    assert_eq!((status.next_ms, status.suspended), (next_ms, true));
}

#[tokio::test]
async fn each_occurrence_fans_out_and_ends_with_its_final_job() {
    let (_, _, queue) = new_queue().await;
    queue.schedule_with_final_job("tick", &every_second().shards(3), &10, &1000).await.unwrap();
    tokio::spawn(queue.worker("w").run(|n, attempt| async move {
        match attempt.shard() {
            Some(shard) => Ok(n * shard.count + shard.index),
            None => Ok::<_, Failure>(n + attempt.results::<u32>().await?.iter().sum::<u32>()),
        }
    }));
    let last_job = async || queue.schedules().await.unwrap().remove(0).last_job;
    eventually(async || last_job().await.is_some()).await;
    assert_eq!(soon(queue.wait(&last_job().await.unwrap())).await.unwrap(), 1093);
    let ids = queue.run_schedule_now("tick").await.unwrap();
    assert_eq!(soon(queue.wait(&ids[0])).await.unwrap(), 1093);
}

#[tokio::test]
async fn a_fan_out_that_could_not_be_submitted_is_not_scheduled() {
    let (zk, root, _) = new_queue().await;
    let (queue, data) = (JobQueue::raw(&zk, &root), |bytes| bytes::Bytes::from(vec![0xff; bytes]));
    for (shards, payload, final_payload) in [(0, 0, 0), (1001, 0, 0), (1000, 1000, 0), (1, 0, 1025)] {
        let added = queue
            .schedule_with_final_job("s", &distant().shards(shards), &data(payload), &data(final_payload))
            .await;
        assert!(matches!(added, Err(JobError::InvalidRules(_))), "{shards}: {added:?}");
    }
    assert!(queue.schedule_with_final_job("s", &distant(), &data(0), &data(0)).await.is_err());
    assert!(queue.schedule(&"s".repeat(180), &distant().shards(1000), &data(0)).await.is_err());
    assert!(queue.schedules().await.unwrap().is_empty());

    queue.schedule_with_final_job("s", &distant().shards(1000), &data(100), &data(1024)).await.unwrap();
    let ids = queue.run_schedule_now("s").await.unwrap();
    assert_eq!(queue.details(&ids[0]).await.unwrap().payload, Some(data(1024)));
}

#[tokio::test]
async fn any_unfinished_shard_holds_the_next_occurrence_back() {
    let (_, _, queue) = new_queue().await;
    let schedule = every_second().shards(2).overlap(OverlapPolicy::Wait);
    queue.schedule("tick", &schedule, &0).await.unwrap();
    start_master(&queue);
    eventually(async || jobs_of(&queue, "tick").await == 2).await;
    let shards = queue.list().await.unwrap();
    queue.cancel(&shards[1].id).await.unwrap();
    let_time_pass(&queue).await;
    assert_eq!(jobs_of(&queue, "tick").await, 2);
    queue.cancel(&shards[0].id).await.unwrap();
    eventually(async || jobs_of(&queue, "tick").await == 4).await;
}

#[tokio::test]
async fn retried_occurrences_do_not_overlap() {
    let (_, _, queue) = new_queue().await;
    tokio::spawn(queue.worker("w").concurrency(8).run(|n, attempt| async move {
        match (n, attempt.number()) {
            (0, _) => Ok(0),
            (_, 1) => Err(Failure::permanent("no")),
            _ => std::future::pending().await,
        }
    }));
    eventually(async || queue.master().await.unwrap().is_some() && queue.workers().await.unwrap().len() == 1)
        .await;
    let_time_pass(&queue).await;
    queue.schedule("tick", &every_second().overlap(OverlapPolicy::Skip), &1).await.unwrap();
    let in_state = async |state| {
        let jobs = queue.list().await.unwrap().into_iter();
        jobs.filter(|job| job.id.starts_with("tick") && job.state == state)
            .map(|job| job.id)
            .collect::<Vec<_>>()
    };
    eventually(async || in_state(JobState::Failed).await.len() >= 3).await;
    for id in &in_state(JobState::Failed).await[..2] {
        queue.retry(id).await.unwrap();
    }
    let_time_pass(&queue).await;
    let submitted = jobs_of(&queue, "tick").await;
    let_time_pass(&queue).await;
    assert_eq!((jobs_of(&queue, "tick").await, in_state(JobState::Running).await.len()), (submitted, 1));
}

/// The key keeps a job that an operator retries from running beside the next occurrence.
#[tokio::test]
async fn jobs_that_must_not_overlap_get_a_key_even_while_no_worker_is_registered() {
    let (_, _, queue) = new_queue().await;
    queue.schedule("tick", &every_second().overlap(OverlapPolicy::Skip), &1).await.unwrap();
    queue.schedule("manual", &distant().overlap(OverlapPolicy::Wait), &1).await.unwrap();
    queue.run_schedule_now("manual").await.unwrap();
    start_master(&queue);
    eventually(async || jobs_of(&queue, "tick").await > 0).await;
    let keys: Vec<_> = queue.list().await.unwrap().into_iter().map(|job| job.key).collect();
    assert_eq!(keys, ["schedule/manual", "schedule/tick"].map(|key| Some(key.to_owned())));
}

#[tokio::test]
async fn registering_an_unchanged_schedule_writes_nothing() {
    let (zk, root, queue) = new_queue().await;
    let (yearly, dir) = (Schedule::cron("@yearly").unwrap(), format!("{root}/job-schedules"));
    for (payload, version) in [(1, 1), (1, 1), (2, 2)] {
        queue.schedule("tick", &yearly, &payload).await.unwrap();
        assert_eq!(zk.exists(&dir).await.unwrap().unwrap().version, version);
    }
}
