//! A queue on a server whose tree is at its limit, or at a quota.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::watch;
use zk_client::{Client, Parents};
use zk_recipes::jobs::{JobError, JobQueue, JobState, Waiting};
use zk_server::Server;
use zk_server::config::ServerConfig;
use zk_test_support::{eventually, soon};

use super::{HOUR, Queue, double, options, start_master, stop};
use crate::fixtures::children;

/// Submits ever smaller delayed jobs until none fits, and returns their IDs.
async fn fill(queue: &JobQueue<Bytes, Bytes>) -> Vec<String> {
    let mut ids = Vec::new();
    for size in [60_000, 4000, 0] {
        loop {
            let id = format!("filler-{}", ids.len());
            match queue.submit_with(&id, &vec![0; size].into(), options().delay(HOUR)).await {
                Ok(_) => ids.push(id),
                Err(error) => break assert!(error.to_string().contains("limit on memory"), "{error}"),
            }
        }
    }
    ids
}

fn start_server(max_tree_bytes: usize) -> Server {
    let config = ServerConfig::builder().data_dir("unused").client_port(0).listen_address("127.0.0.1");
    let config = config.set("maxTreeBytes", max_tree_bytes).set("enforceQuota", true).build().unwrap();
    Server::builder().memory().server_config(config).start().unwrap()
}

#[tokio::test]
async fn a_full_tree_is_named_charges_no_job_and_lets_jobs_be_cancelled_and_deleted() {
    let server = start_server(1 << 20);
    let zk = Client::connect(&server.connect_string()).await.unwrap();
    let queue = JobQueue::raw(&zk, "/q").options(options().max_attempts(1).max_interruptions(1));
    let (finish, may_finish) = watch::channel(false);
    tokio::spawn(queue.worker("w").run(move |_, attempt| {
        let mut may_finish = may_finish.clone();
        async move {
            may_finish.wait_for(|may| *may).await.map(drop)?;
            attempt.progress(&"x".repeat(2000)).await?;
            Ok::<_, zk_recipes::jobs::Failure>(vec![1; 50_000].into())
        }
    }));
    for id in ["running", "next"] {
        queue.submit(id, &Bytes::new()).await.unwrap();
    }
    eventually(async || queue.status("running").await.unwrap().state == JobState::Running).await;
    let fillers = fill(&queue).await;
    finish.send_replace(true);
    eventually(async || queue.waiting("next").await.unwrap() == Some(Waiting::OutOfSpace)).await;
    assert!(queue.stats().await.unwrap().out_of_space);

    let (last, others) = fillers.split_last().unwrap();
    assert!(queue.cancel(last).await.unwrap());
    assert!(matches!(soon(queue.wait(last)).await, Err(JobError::Cancelled(_))));
    assert!(queue.delete_many(others, None).await.unwrap().into_iter().all(|result| result.unwrap()));
    for id in ["running", "next"] {
        assert_eq!(soon(queue.wait(id)).await.unwrap().len(), 50_000);
        assert_eq!(queue.status(id).await.unwrap().attempts, 1);
    }
    eventually(async || !queue.is_out_of_space().await.unwrap()).await;
}

#[tokio::test]
async fn the_totals_count_the_outcomes_on_a_full_server() {
    let server = start_server(1 << 20);
    let zk = Client::connect(&server.connect_string()).await.unwrap();
    let (queue, raw) = (Queue::new(&zk, "/q").options(options()), JobQueue::raw(&zk, "/q"));
    let master = start_master(&queue);
    queue.submit_many((0..100).map(|n| queue.job(&format!("job-{n}"), &n))).await.unwrap();
    let delayed = queue.clone().options(options().delay(HOUR));
    delayed.submit_many((0..200).map(|n| delayed.job(&format!("{n:0190}"), &n))).await.unwrap();
    fill(&raw).await;
    // Deleting these would make room.
    eventually(async || children(&zk, "/q/changes").await.is_empty()).await;
    stop(master).await;
    while zk.create(&format!("/{}", &zk.guid()[..8]), "").await.is_ok() {}
    for n in 0..200 {
        assert!(queue.cancel(&format!("{n:0190}")).await.unwrap());
    }
    assert!(children(&zk, "/q/changes").await.len() < 200, "the server had room for every entry");
    assert_eq!(queue.activity().await.unwrap().totals.cancelled, 200);
    let master = start_master(&queue);
    let (finished, mut runs) = watch::channel(0);
    tokio::spawn(queue.worker("w").stand_for_master(false).run(move |n, attempt| {
        finished.send_modify(|runs| *runs += 1);
        double(n, attempt)
    }));
    soon(runs.wait_for(|runs| *runs == 100)).await.unwrap();
    eventually(async || children(&zk, "/q/changes").await.is_empty()).await;
    stop(master).await;
    let totals = queue.activity().await.unwrap().totals;
    assert_eq!((totals.succeeded, totals.cancelled), (100, 200));
}

/// Submits jobs with long IDs until the server refuses one, and then runs them all, although they would be retained for a day and
/// the submitter goes on. With `has_master`, the inbox is empty by then, and frees no space.
async fn drain_backlog(zk: &Client, batch: u32, has_master: bool) {
    let queue = Queue::new(zk, "/q").options(options());
    let master = has_master.then(|| start_master(&queue));
    let mut submitted = 0;
    for batch in [batch, 1] {
        let jobs = |first: u32| (first..first + batch).map(|n| queue.job(&format!("{n:0190}"), &n));
        while queue.submit_many(jobs(submitted)).await.is_ok() {
            submitted += batch;
        }
    }
    assert!(submitted > batch, "{submitted}");
    if let Some(master) = master {
        stop(master).await;
    }
    while zk.create(&format!("/q/{}", &zk.guid()[..8]), "").await.is_ok() {}
    let (finished, mut runs) = watch::channel(BTreeSet::new());
    tokio::spawn(queue.worker("w").concurrency(50).run(move |n, attempt| {
        finished.send_modify(|jobs| assert!(jobs.insert(n) || n == u32::MAX));
        double(n / 2, attempt)
    }));
    let keep_submitting = async {
        loop {
            let _ = queue.submit(&zk.guid(), &u32::MAX).await;
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    // The queue starts slowly, and doubles its rate every few seconds.
    let drain = async {
        for share in [submitted / 20, submitted] {
            soon(runs.wait_for(|jobs| jobs.range(..submitted).count() >= share as usize)).await.unwrap();
        }
    };
    tokio::select! {
        () = keep_submitting => {}
        () = drain => {}
    }
}

#[tokio::test]
async fn a_backlog_that_fills_the_tree_is_drained() {
    let drain = async |has_master| {
        let server = start_server(2 << 20);
        let zk = Client::connect(&server.connect_string()).await.unwrap();
        drain_backlog(&zk, 50, has_master).await;
    };
    tokio::join!(drain(false), drain(true));
}

/// Allows this many nodes in the queue, which must not exist yet.
async fn set_quota(zk: &Client, nodes: u32) {
    let limits = format!("count=-1,bytes=-1=;byteHardLimit=-1;countHardLimit={nodes}");
    for (node, data) in [("limits", limits), ("stats", "count=0,bytes=0".to_owned())] {
        let path = format!("/zookeeper/quota/q/zookeeper_{node}");
        zk.create(&path, data).parents(Parents::Persistent).await.unwrap();
    }
}

#[tokio::test]
async fn a_backlog_that_fills_a_quota_is_drained() {
    let server = start_server(0);
    let zk = Client::connect(&server.connect_string()).await.unwrap();
    set_quota(&zk, 300).await;
    drain_backlog(&zk, 5, false).await;
}

#[tokio::test]
async fn the_inbox_entries_of_finished_jobs_are_freed_at_a_quota() {
    let server = start_server(0);
    let zk = Client::connect(&server.connect_string()).await.unwrap();
    set_quota(&zk, 1300).await;
    let queue = Queue::new(&zk, "/q");
    queue.job("f", &1).shards(600).submit().await.unwrap();
    for index in 0..600 {
        queue.cancel(&format!("f.{index}")).await.unwrap();
    }
    let gate = zk.testing().close_gate("jobs: elected");
    start_master(&queue);
    soon(gate.reached(1)).await;
    for dir in ["workers", "assign", "deletions", "leader-ext/state", "leader-ext/activity"] {
        zk.create(&format!("/q/{dir}"), "").await.unwrap();
    }
    while zk.create(&format!("/q/filler-{}", zk.guid()), "").await.is_ok() {}
    drop(gate);
    eventually(async || children(&zk, "/q/changes").await.is_empty()).await;
}

#[tokio::test]
async fn a_checkpoint_waits_for_room_and_charges_no_job() {
    let server = start_server(1 << 20);
    let zk = Client::connect(&server.connect_string()).await.unwrap();
    let (queue, raw) = (Queue::new(&zk, "/q").options(options().max_attempts(1)), JobQueue::raw(&zk, "/q"));
    queue.submit("a", &0).await.unwrap();
    let mut worker = super::ManualWorker::start(queue.worker("w"));
    let (attempt, reply) = worker.next().await;
    let (fillers, state) = (fill(&raw).await, "x".repeat(50_000));
    let make_room = async {
        eventually(async || queue.is_out_of_space().await.unwrap()).await;
        queue.delete_many(&fillers, None).await.unwrap();
    };
    soon(async { tokio::join!(attempt.save_checkpoint(&state), make_room) }).await.0.unwrap();
    reply.send(Ok(1)).unwrap();
    assert_eq!(soon(queue.wait("a")).await.unwrap(), 1);
    assert!(!queue.is_out_of_space().await.unwrap());
}
