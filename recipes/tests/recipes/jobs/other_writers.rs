//! Queues that other programs write to: other languages, shells and earlier releases.

use std::time::{Duration, UNIX_EPOCH};

use bytes::Bytes;
use zk_client::{Client, Mode};
use zk_recipes::jobs::{
    Attempt, Failure, JobOptions, JobQueue, JobState, MissedPolicy, OverlapPolicy, RateLimit,
};
use zk_test_support::{eventually, soon};

use super::{ManualWorker, Queue, double, new_queue, options};
use crate::fixtures::children;

async fn create_job(zk: &Client, root: &str, id: &str, record: &str) {
    zk.create(&format!("{root}/tasks/{id}"), format!("{record}\n21")).await.unwrap();
}

async fn upper_case(payload: Bytes, _: Attempt) -> Result<Bytes, Failure> {
    if payload == "bad" {
        Err(Failure::permanent("bad command"))
    } else {
        Ok(payload.to_ascii_uppercase().into())
    }
}

async fn status_of(zk: &Client, task: &str) -> Bytes {
    soon(zk.exists(&format!("{task}/status")).until_created()).await.unwrap();
    zk.get(&format!("{task}/status")).await.unwrap().0
}

#[tokio::test]
async fn record_fields_and_the_inbox_entry_are_optional() {
    let (zk, root, queue) = new_queue().await;
    tokio::spawn(queue.worker("w").run(double));
    queue.submit("first", &0).await.unwrap();
    soon(queue.wait("first")).await.unwrap();
    let records =
        [r#"{"format":8,"state":"pending","options":{},"attempts":0,"error":null}"#, r#"{"format":8}"#];
    for (record, id) in records.into_iter().zip(["a", "b"]) {
        create_job(&zk, &root, id, record).await;
        zk.create(&format!("{root}/changes/{id}@1"), "").await.unwrap();
    }
    create_job(&zk, &root, "c", records[1]).await;
    for id in ["a", "b", "c"] {
        assert_eq!(soon(queue.wait(id)).await.unwrap(), 42);
    }
}

#[tokio::test]
async fn plain_tasks_run_only_on_request_and_keep_their_data() {
    let (zk, root, _) = new_queue().await;
    let queue = JobQueue::raw(&zk, &root).options(options());
    zk.ensure_path(&format!("{root}/tasks")).await.unwrap();
    let create = async |data: &'static str| {
        zk.create(&format!("{root}/tasks/task-"), data).sequential().await.unwrap().path
    };
    let (text, json) = (create("cmd").await, create(r#"{"state":"pending","cmd":1}"#).await);
    tokio::spawn(queue.worker("regular").run(upper_case));
    queue.submit("regular", &"a".into()).await.unwrap();
    soon(queue.wait("regular")).await.unwrap();
    for task in [&text, &json] {
        let stat = zk.exists(task).await.unwrap().unwrap();
        assert_eq!((stat.version, stat.cversion), (0, 0));
    }

    for name in ["a", "b"] {
        tokio::spawn(queue.worker(name).plain_tasks(true).run(upper_case));
    }
    assert_eq!(status_of(&zk, &text).await, "CMD");
    assert_eq!(status_of(&zk, &json).await, r#"{"STATE":"PENDING","CMD":1}"#);
    assert_eq!(status_of(&zk, &create("bad").await).await, "failed: bad command");
    let (data, stat) = zk.get(&text).await.unwrap();
    assert_eq!((&data[..], stat.version, stat.cversion), (&b"cmd"[..], 0, 1));
    let id = text.rsplit('/').next().unwrap();
    assert_eq!(queue.wait(id).await.unwrap(), "CMD");

    let replace = zk.multi().delete(&format!("{text}/status"), None).delete(&text, None);
    replace.create(&text, "again", Mode::Persistent).await.unwrap();
    assert_eq!(status_of(&zk, &text).await, "AGAIN");
    zk.delete(&text).recursive().await.unwrap();
    eventually(async || children(&zk, &format!("{root}/plain-tasks")).await.len() == 2).await;
}

#[tokio::test]
async fn plain_tasks_are_deleted_after_their_retention() {
    let (zk, root, _) = new_queue().await;
    let queue = JobQueue::raw(&zk, &root).options(options().retention(Duration::ZERO));
    zk.ensure_path(&format!("{root}/tasks/done/status")).await.unwrap();
    zk.create(&format!("{root}/tasks/new"), "cmd").await.unwrap();
    tokio::spawn(queue.worker("w").plain_tasks(true).run(upper_case));
    eventually(async || children(&zk, &format!("{root}/tasks")).await == ["done"]).await;
    assert!(children(&zk, &format!("{root}/plain-tasks")).await.is_empty());
}

async fn import_queue(export: &str) -> Queue {
    let (zk, root, queue) = new_queue().await;
    for node in export.lines().map(|line| serde_json::from_str::<serde_json::Value>(line).unwrap()) {
        if let (Some(path), Some(data)) = (node["path"].as_str(), node["data"].as_str()) {
            let path = format!("{root}{}", path.trim_end_matches('/'));
            zk.create(&path, data.to_owned()).parents(zk_client::Parents::Persistent).await.unwrap();
        }
    }
    queue
}

/// The nodes of a queue in format version 2, whose only worker has died during an attempt.
#[tokio::test]
async fn a_queue_in_format_2_can_be_resumed() {
    let queue = import_queue(include_str!("../../../../tests/compat/format-2/job-queue.jsonl")).await;
    let jobs = queue.list_at_most(10).await.unwrap();
    assert!(jobs.iter().all(|job| job.id == job.state.to_string()) && jobs.len() == 5, "{jobs:?}");
    assert_eq!(queue.wait("succeeded").await.unwrap(), 1);
    tokio::spawn(queue.worker("w").run(double));
    soon(queue.wait("pending")).await.unwrap();
    assert!(queue.retry("failed").await.unwrap() && queue.retry("cancelled").await.unwrap());
    for (id, result) in [("failed", 4), ("running", 6), ("cancelled", 8), ("pending", 10)] {
        assert_eq!(soon(queue.wait(id)).await.unwrap(), result);
    }
    assert!(queue.list().await.unwrap().iter().all(|job| job.state == JobState::Succeeded));
}

/// `tests/compat/record-jobs` wrote this queue with release 0.1.1.
#[tokio::test]
async fn a_queue_in_format_3_keeps_its_options_schedules_and_settings() {
    const OCCURRENCE: &str = "frequent-20261226T111915Z";
    let queue = import_queue(include_str!("../../../../tests/compat/format-3/job-queue.jsonl")).await;
    let [minute, day] = [60, 86_400].map(Duration::from_secs);

    let settings = queue.settings().await.unwrap();
    assert!(settings.paused);
    assert_eq!((settings.concurrency, settings.rate), (Some(2), Some(RateLimit::new(1000, minute))));

    let expected = JobOptions::default()
        .priority(7)
        .run_at(UNIX_EPOCH + Duration::from_secs(1_577_836_800))
        .max_attempts(4)
        .max_interruptions(5)
        .timeout(30 * minute)
        .backoff(Duration::from_secs(2), minute)
        .retention(300 * day)
        .failed_retention(200 * day);
    assert_eq!(queue.details("pending").await.unwrap().options, expected);
    let delayed = queue.status("delayed").await.unwrap();
    assert_eq!(delayed.run_at_ms, Some(delayed.submitted_ms + 365 * 86_400_000));
    assert_eq!(queue.status(OCCURRENCE).await.unwrap().priority, -3);

    let schedules = queue.schedules().await.unwrap();
    let [distant, frequent] = &schedules[..] else { panic!("{schedules:?}") };
    assert_eq!((distant.missed, distant.overlap), (MissedPolicy::All, OverlapPolicy::Wait));
    // 2099-01-01T02:30 in Berlin.
    assert_eq!(distant.next_ms, Some(4_070_914_200_000));
    assert_eq!((frequent.missed, frequent.overlap), (MissedPolicy::Latest, OverlapPolicy::Skip));
    assert_eq!(frequent.last_job.as_deref(), Some(OCCURRENCE));

    for id in ["succeeded", "failed", "running", "cancelled", "pending"] {
        assert_eq!(queue.status(id).await.unwrap().state.to_string(), id);
    }
    assert_eq!(queue.wait("succeeded").await.unwrap(), 1);
    queue.resume().await.unwrap();
    tokio::spawn(queue.worker("w").run(double));
    soon(queue.wait("pending")).await.unwrap();
    assert!(queue.retry("failed").await.unwrap() && queue.retry("cancelled").await.unwrap());
    for (id, result) in [("failed", 4), ("running", 6), ("cancelled", 8), ("pending", 10), (OCCURRENCE, 14)] {
        assert_eq!(soon(queue.wait(id)).await.unwrap(), result);
    }
    assert_eq!(queue.status("delayed").await.unwrap().attempts, 0);
}

#[tokio::test]
async fn a_broken_worker_that_reports_its_failures_is_avoided_and_leaves_a_history() {
    let (zk, root, queue) = new_queue().await;
    let mut good = ManualWorker::start(queue.worker("good"));
    queue.submit("busy", &0).await.unwrap();
    let (_, reply) = good.next().await;
    let dir = format!("{root}/assign/broken@1");
    let register =
        zk.multi().create(&format!("{root}/workers/broken@1"), r#"{"slots":9,"format":8}"#, Mode::Ephemeral);
    register.create(&dir, "", Mode::Persistent).await.unwrap();
    let fail = async |id: &str| {
        queue.submit(id, &0).await.unwrap();
        eventually(async || !children(&zk, &dir).await.is_empty()).await;
        let (nodes, task) = (children(&zk, &dir).await, format!("{root}/tasks/{id}"));
        assert!(nodes.len() == 1 && nodes[0].starts_with(id), "{nodes:?}");
        let token = zk.exists(&task).await.unwrap().unwrap().mzxid;
        let report = serde_json::json!({"token": token, "outcome": "failed", "error": "broken"});
        let multi = zk.multi().delete(&format!("{dir}/{}", nodes[0]), None);
        multi.create(&format!("{root}/changes/{id}@1"), report.to_string(), Mode::Persistent).await.unwrap();
    };
    fail("first").await;
    fail("second").await;
    reply.send(Ok(0)).unwrap();
    good.next().await.1.send(Ok(0)).unwrap();
    soon(queue.wait("first")).await.unwrap();
    let history = queue.details("first").await.unwrap().history;
    let history: Vec<_> =
        history.iter().map(|attempt| (&*attempt.worker, attempt.error.as_deref())).collect();
    assert_eq!(history, [("broken", Some("broken")), ("good", None)]);
}
