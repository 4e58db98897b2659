//! Size limits fail early, with an error that names the path and the limit.

use std::time::Duration;

use zk_recipes::*;
use zk_test_support::{eventually, soon};

use crate::fixtures::{SESSION_TIMEOUT, connect, fresh_path, server};

/// Extracts the limit from an error about `path`.
fn limit_in(error: impl ToString, path: &str) -> usize {
    let text = error.to_string();
    assert!(text.contains(path), "{text}");
    let (_, rest) = text.split_once("limit of ").expect(&text);
    rest.split([' ', ':']).next().unwrap().parse().unwrap()
}

#[tokio::test]
async fn an_oversized_reply_is_an_error_and_the_connection_survives() {
    let zk = Client::connect(&server()).session_timeout(SESSION_TIMEOUT).max_reply_bytes(1000).await.unwrap();
    let (path, state) = (fresh_path("oversized"), zk.state());
    for child in 0..20 {
        zk.ensure_path(&format!("{path}/{child:0100}")).await.unwrap();
    }
    assert_eq!(limit_in(soon(ChildrenCache::start(&zk, &path)).await.unwrap_err(), &path), 1000);
    assert_eq!(limit_in(soon(DistributedLock::new(&zk, &path).acquire()).await.unwrap_err(), &path), 1000);
    assert_eq!(limit_in(soon(FifoQueue::<u32>::new(&zk, &path).take()).await.unwrap_err(), &path), 1000);
    assert_eq!(limit_in(soon(WorkQueue::<u32>::new(&zk, &path).claim()).await.unwrap_err(), &path), 1000);
    let latch = LeaderLatch::start(&zk, &path, "a").await.unwrap();
    assert_eq!(limit_in(soon(latch.into_leadership()).await.unwrap_err(), &path), 1000);
    let running = NodeCache::start(&zk, &path).await.unwrap();
    zk.set(&path, vec![0; 100_000]).await.unwrap();
    eventually(async || running.error().is_some()).await;
    assert!(!running.is_current());
    assert_eq!(zk.state(), state, "no reconnect");
}

#[tokio::test]
async fn the_largest_accepted_item_can_be_requeued() {
    let (zk, path) = (connect().await, fresh_path("large-item"));
    let queue = WorkQueue::<String>::builder(&zk, &path).layout(QueueLayout::Kazoo).codec(Utf8).build();
    let limit = limit_in(queue.put(&"x".repeat(1 << 20)).await.unwrap_err(), &path);
    assert!(limit > 1_040_000);
    assert_eq!(limit_in(queue.put(&"x".repeat(limit + 1)).await.unwrap_err(), &path), limit);
    soon(queue.put(&"x".repeat(limit))).await.unwrap();
    soon(soon(queue.claim()).await.unwrap().requeue()).await.unwrap();
    assert_eq!(soon(queue.claim()).await.unwrap().item().len(), limit);
}

#[tokio::test]
async fn configuration_and_node_data_have_the_stated_limit() {
    let (zk, path) = (connect().await, fresh_path("large-value"));
    let config = ConfigWatch::open(&zk, &path, Utf8).await.unwrap();
    let error = config.publish(&"x".repeat(600_000)).await.unwrap_err();
    assert!(error.to_string().contains("history(0)"), "{error}");
    soon(config.publish(&"x".repeat(limit_in(error, &path)))).await.unwrap();

    let path = fresh_path("large-node");
    let node = PersistentNode::start(&zk, &path, "").await.unwrap();
    let limit = limit_in(soon(node.set_data(vec![0; 1 << 20])).await.unwrap_err(), &path);
    soon(node.set_data(vec![0; limit])).await.unwrap();
    zk.delete(&path).await.unwrap();
    assert_eq!(soon(zk.exists(&path).until_created()).await.unwrap().data_length as usize, limit);
}

#[tokio::test]
async fn a_failed_transaction_names_its_path() {
    let zk = connect().await.chroot(&fresh_path("named")).unwrap();
    zk.ensure_path("/a").await.unwrap();
    let error = zk.multi().check("/a", None).set("/missing", "", None).commit().await.unwrap_err();
    assert!(error.is_no_node() && error.to_string().contains("op 1 (setData /missing)"), "{error}");
    let error = Migrations::new(&zk, "/m", "set")
        .then(Migration::new().create("/no/parent", ""))
        .run()
        .await
        .unwrap_err();
    assert!(error.to_string().contains("/no/parent"), "{error}");
}

#[tokio::test]
async fn more_permits_than_one_request_can_create_are_rejected_except_in_the_native_layout() {
    let zk = connect().await;
    for layout in [SemaphoreLayout::Curator, SemaphoreLayout::Kazoo, SemaphoreLayout::Native] {
        let path = fresh_path("many-permits");
        let semaphore = Semaphore::builder(&zk, &path, u32::MAX).layout(layout).build();
        match soon(semaphore.acquire_many(u32::MAX)).await {
            Ok(_) => assert_eq!(layout, SemaphoreLayout::Native),
            Err(error) if layout == SemaphoreLayout::Native => panic!("{error}"),
            Err(error) => assert_eq!(limit_in(error, &path), zk.max_request_bytes()),
        }
    }
}

#[tokio::test]
async fn the_largest_duration_means_no_limit() {
    let zk = connect().await;
    let lock = DistributedLock::builder(&zk, &fresh_path("no-limit")).max_hold(Duration::MAX).build();
    let guard = soon(lock.acquire()).await.unwrap();
    assert!(guard.extend() && guard.is_held());
}

#[tokio::test]
async fn a_recipe_path_with_a_trailing_slash_is_explained() {
    let (zk, path) = (connect().await, fresh_path("slash") + "/");
    let error = soon(DistributedLock::new(&zk, &path).acquire()).await.unwrap_err();
    assert!(error.to_string().contains("must not end with /"), "{error}");
}
