//! Nodes that need a later format than this release knows, and processes of an earlier one.

use std::time::Duration;

use zk_client::Mode;
use zk_recipes::jobs::{JobError, JobOptions, JobState, Waiting};
use zk_test_support::{eventually, soon};

use super::{double, new_queue, options, start_master};

#[tokio::test]
async fn a_job_of_a_later_format_is_left_alone_and_keeps_its_key_and_its_dependents() {
    let (zk, root, queue) = new_queue().await;
    queue.submit("first", &1).await.unwrap();
    let path = format!("{root}/tasks/later");
    zk.create(&path, concat!(r#"{"format":9,"rules":{"key":"k","new_rule":1}}"#, "\n1")).await.unwrap();
    queue.job("keyed", &1).key("k").submit().await.unwrap();
    queue.job("dependent", &1).after(["later"]).submit().await.unwrap();
    queue.submit("marker", &1).await.unwrap();
    tokio::spawn(queue.worker("w").run(double));
    soon(queue.wait("marker")).await.unwrap();

    assert_eq!(queue.waiting("later").await.unwrap(), Some(Waiting::OutdatedMaster));
    assert_eq!(queue.waiting("keyed").await.unwrap(), Some(Waiting::Key { job: "later".into() }));
    assert_eq!(queue.status("dependent").await.unwrap().state, JobState::Pending);
    assert!(queue.cancel("later").await.unwrap_err().to_string().contains("needs job format 9"));
    assert_eq!(zk.exists(&path).await.unwrap().unwrap().version, 0);

    // A later release runs it. Its retention is not for this master to judge.
    let done = r#"{"state":"succeeded","options":{"retention_ms":0},"format":9,"rules":{"key":"k"},"result_bytes":1}"#;
    let multi = zk.multi().set(&path, format!("{done}\n12"), None);
    multi.create(&format!("{root}/changes/later@1"), "", Mode::Persistent).await.unwrap();
    soon(futures::future::try_join(queue.wait("keyed"), queue.wait("dependent"))).await.unwrap();
    queue.submit_with("expires", &1, options().retention(Duration::ZERO)).await.unwrap();
    eventually(async || queue.status("expires").await.is_err()).await;
    assert_eq!(queue.wait("later").await.unwrap(), 2);
}

#[tokio::test]
async fn a_master_that_cannot_read_the_settings_makes_way_for_a_later_one() {
    let (zk, root, queue) = new_queue().await;
    queue.pause().await.unwrap();
    start_master(&queue);
    eventually(async || queue.master().await.unwrap().is_some()).await;
    zk.set(&format!("{root}/job-settings"), r#"{"min_format":9}"#).await.unwrap();
    eventually(async || zk.create(&format!("{root}/leader"), "later").mode(Mode::Ephemeral).await.is_ok())
        .await;
}

#[tokio::test]
async fn a_queue_is_converted_once_the_workers_of_an_earlier_release_have_gone() {
    let (zk, root, queue) = new_queue().await;
    for dir in ["tasks/stored/payload", "inbox", "workers"] {
        zk.ensure_path(&format!("{root}/{dir}")).await.unwrap();
    }
    let (task, worker) = (format!("{root}/tasks/stored"), format!("{root}/workers/old@1"));
    zk.set(&format!("{task}/payload"), "1").await.unwrap();
    zk.create(&worker, r#"{"concurrency":1,"format":7}"#).ephemeral().await.unwrap();

    let log = crate::fixtures::capture_log();
    tokio::spawn(queue.worker("new").run(double));
    queue.submit("new", &2).await.unwrap();
    // The old master can read the job, and learns of it, so it makes the job's key and dependents wait.
    let record: serde_json::Value =
        serde_json::from_slice(&zk.get(&format!("{root}/tasks/new")).await.unwrap().0).unwrap();
    assert_eq!(record["min_format"], 8);
    assert!(crate::fixtures::children(&zk, &format!("{root}/inbox")).await[0].starts_with("new@"));
    eventually(async || log().contains("waiting to convert the queue")).await;
    assert!(matches!(queue.cancel("stored").await, Err(JobError::OutdatedMaster)));
    assert_eq!(zk.exists(&task).await.unwrap().unwrap().version, 0);

    zk.delete(&worker).await.unwrap();
    assert_eq!(
        soon(futures::future::try_join(queue.wait("stored"), queue.wait("new"))).await.unwrap(),
        (2, 4)
    );
    assert_eq!(queue.details("stored").await.unwrap().options, stored_options());
    queue.submit("after", &3).await.unwrap();
    // The earlier release can neither submit nor become master.
    assert!(zk.create(&format!("{root}/inbox/late@1"), "").await.is_err());
    assert!(zk.create(&format!("{root}/master"), "").ephemeral().await.unwrap_err().is_node_exists());
}

fn stored_options() -> JobOptions {
    JobOptions::default().max_attempts(3).backoff(Duration::from_secs(1), Duration::from_secs(60))
}
