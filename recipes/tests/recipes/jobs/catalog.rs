//! Queues that are large enough for masters and clients to rely on the catalog.

use futures::future::try_join_all;
use zk_client::{Acl, Client, Mode, Perms};
use zk_recipes::jobs::{JobState, RetentionLimit, Waiting, shard_id};
use zk_test_support::{eventually, soon};

use super::{HOUR, Queue, double, options, start_master, stop};
use crate::fixtures::{SESSION_TIMEOUT, children, connect_to, server_builder};

const SHARDS: u32 = 600;

/// Runs two fan-outs, and returns their IDs. These are long, so that a listing of `tasks` takes over 200 kB.
async fn fill(zk: &Client, queue: &Queue) -> [String; 2] {
    let ids = ["a", "b"].map(|letter| letter.repeat(180));
    let worker = tokio::spawn(queue.worker("w").concurrency(100).run(double));
    for id in &ids {
        queue.job(id, &1).shards(SHARDS).submit().await.unwrap();
        let shards: Vec<_> = (0..SHARDS).map(|index| shard_id(id, index)).collect();
        soon(try_join_all(shards.iter().map(|id| queue.wait(id)))).await.unwrap();
    }
    checkpointed(zk).await;
    stop(worker).await;
    ids
}

async fn checkpointed(zk: &Client) {
    eventually(async || children(zk, "/q/changes").await.is_empty()).await;
}

async fn finished_counts(queue: &Queue) -> [u64; 2] {
    let stats = queue.stats().await.unwrap();
    [stats.succeeded, stats.cancelled]
}

#[tokio::test]
async fn a_queue_works_although_its_ids_exceed_a_reply() {
    let server = server_builder().start().unwrap();
    let zk = connect_to(&server.connect_string()).await;
    let [_, newest] = fill(&zk, &Queue::new(&zk, "/q")).await;
    let limited = Client::connect(&server.connect_string()).session_timeout(SESSION_TIMEOUT);
    let limited = limited.max_reply_bytes(200_000).await.unwrap();
    assert!(limited.children("/q/tasks").await.is_err());

    let queue = Queue::new(&limited, "/q");
    queue.job("delayed", &0).key("k").options(options().delay(HOUR)).submit().await.unwrap();
    queue.job("blocked", &0).key("k").submit().await.unwrap();
    tokio::spawn(queue.worker("w").run(double));
    queue.submit("new", &2).await.unwrap();
    assert_eq!(soon(queue.wait("new")).await.unwrap(), 4);
    assert_eq!(queue.waiting("blocked").await.unwrap(), Some(Waiting::Key { job: "delayed".into() }));
    let pending = queue.list_newest(5, Some(JobState::Pending), |_| true).await.unwrap();
    assert_eq!(Vec::from_iter(pending.iter().map(|job| &job.id)), ["delayed", "blocked"]);
    assert_eq!(queue.cancel_all(true).await.unwrap(), ["delayed", "blocked"]);
    assert_eq!(finished_counts(&queue).await, [u64::from(2 * SHARDS + 1), 2]);
    let last = queue.list_newest(4, None, |_| true).await.unwrap();
    let last: Vec<_> = last.iter().map(|job| job.id.as_str()).collect();
    assert_eq!(last, [&shard_id(&newest, SHARDS - 1), "delayed", "blocked", "new"]);
}

#[tokio::test]
async fn the_catalog_is_rebuilt_after_a_master_that_does_not_maintain_it() {
    let server = server_builder().start().unwrap();
    let zk = connect_to(&server.connect_string()).await;
    let queue = Queue::new(&zk, "/q");
    let [oldest, _] = fill(&zk, &queue).await;

    // An earlier release has a term, in which one job replaces another. The number of jobs gives nothing away.
    queue.delete(&shard_id(&oldest, 7)).await.unwrap();
    queue.submit("unnoticed", &3).await.unwrap();
    for entry in children(&zk, "/q/changes").await {
        zk.delete(&format!("/q/changes/{entry}")).await.unwrap();
    }
    zk.set("/q/leader-ext/epoch", "").await.unwrap();
    assert_eq!(queue.stats().await.unwrap().pending, 1);

    tokio::spawn(queue.worker("w").run(double));
    assert_eq!(soon(queue.wait("unnoticed")).await.unwrap(), 6);
    checkpointed(&zk).await;
    assert_eq!(finished_counts(&queue).await, [u64::from(2 * SHARDS), 0]);
}

#[tokio::test]
async fn jobs_still_expire_after_the_catalog_was_deleted() {
    let server = server_builder().start().unwrap();
    let zk = connect_to(&server.connect_string()).await;
    let queue = Queue::new(&zk, "/q");
    fill(&zk, &queue).await;
    zk.delete("/q/leader-ext/finished").recursive().await.unwrap();
    queue.limit_retention(RetentionLimit::default().jobs(10)).await.unwrap();
    start_master(&queue);
    eventually(async || queue.count().await.unwrap() == 10).await;
}

#[tokio::test]
async fn a_master_that_stops_just_after_its_election_leaves_the_catalog_usable() {
    let server = server_builder().start().unwrap();
    let zk = connect_to(&server.connect_string()).await;
    fill(&zk, &Queue::new(&zk, "/q")).await;
    let gate = zk.testing().close_gate("jobs: elected");
    let master = start_master(&Queue::new(&zk, "/q"));
    soon(gate.reached(1)).await;
    stop(master).await;
    let limited = Client::connect(&server.connect_string()).max_reply_bytes(200_000).await.unwrap();
    assert_eq!(finished_counts(&Queue::new(&limited, "/q")).await, [u64::from(2 * SHARDS), 0]);
}

#[tokio::test]
async fn a_page_that_is_deleted_under_a_master_loses_no_job() {
    let server = server_builder().start().unwrap();
    let zk = connect_to(&server.connect_string()).await;
    let queue = Queue::new(&zk, "/q");
    let [oldest, _] = fill(&zk, &queue).await;
    queue.pause().await.unwrap();
    queue.submit("waiting", &2).await.unwrap();
    tokio::spawn(queue.worker("w").run(double));
    checkpointed(&zk).await;

    // With a finished job gone too, the number of jobs gives nothing away.
    let epoch = async || zk.exists("/q/leader-ext/epoch").await.unwrap().unwrap().version;
    let (term, job) = (epoch().await, format!("/q/tasks/{}", shard_id(&oldest, 7)));
    zk.delete("/q/leader-ext/unfinished").recursive().await.unwrap();
    zk.delete(&job).recursive().await.unwrap();
    eventually(async || epoch().await > term).await;
    queue.resume().await.unwrap();
    assert_eq!(soon(queue.wait("waiting")).await.unwrap(), 4);
}

#[tokio::test]
async fn in_a_small_queue_no_deletion_hides_a_job_without_an_inbox_entry() {
    let server = server_builder().start().unwrap();
    let zk = connect_to(&server.connect_string()).await;
    let queue = Queue::new(&zk, "/q");
    tokio::spawn(queue.worker("w").run(double));
    queue.submit("old", &1).await.unwrap();
    soon(queue.wait("old")).await.unwrap();
    checkpointed(&zk).await;
    let multi = zk.multi().delete("/q/tasks/old", None);
    multi.create("/q/tasks/new", "{\"format\":8}\n2", Mode::Persistent).await.unwrap();
    assert_eq!(soon(queue.wait("new")).await.unwrap(), 4);
}

#[tokio::test]
async fn an_unreadable_page_is_an_error_and_not_an_empty_one() {
    let server = server_builder().start().unwrap();
    let zk = connect_to(&server.connect_string()).await;
    let queue = Queue::new(&zk, "/q");
    fill(&zk, &queue).await;
    let page = children(&zk, "/q/leader-ext/finished").await.remove(0);
    let acl = [Acl { perms: Perms::WRITE, ..Acl::open() }];
    zk.set_acl(&format!("/q/leader-ext/finished/{page}/entries"), &acl, None).await.unwrap();
    assert!(queue.stats().await.unwrap_err().to_string().contains("NoAuth"));
}
