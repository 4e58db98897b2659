//! Sharded queues, tested against an embedded server or the one in `ZK_TEST_CONNECT`.

use std::collections::BTreeSet;
use std::time::Duration;

use zk_client::Client;
use zk_recipes::{ShardedQueue, Utf8};
use zk_test_support::{eventually, soon};

use crate::fixtures::{self, children, connect, end_session, fresh_path};

async fn start(zk: &Client, path: &str) -> ShardedQueue<String, Utf8> {
    let builder = ShardedQueue::<String>::builder(zk, path).codec(Utf8).items_per_shard(3).max_shards(2);
    builder.check_every(Duration::from_millis(20)).start().await.unwrap()
}

#[tokio::test]
async fn leader_adds_shards_and_consumers_claim_from_all_shards() {
    let (zk, other, path) = (connect().await, connect().await, fresh_path("sharded"));
    let (queue, second) = (start(&zk, &path).await, start(&other, &path).await);
    let shards = children(&zk, &path).await;
    assert!(shards.len() == 1 && shards[0].starts_with("queue-"), "{shards:?}");
    let mut expected = BTreeSet::new();
    for item in 0..20 {
        queue.put(&item.to_string()).await.unwrap();
        expected.insert(item.to_string());
        if item == 3 {
            eventually(async || children(&zk, &path).await.len() == 2).await;
        }
    }
    assert_eq!(queue.len().await.unwrap(), 20);
    let lengths: Vec<_> = futures::future::join_all(
        queue.shards().await.unwrap().into_iter().map(|shard| async move { shard.len().await.unwrap() }),
    )
    .await;
    assert!(lengths.iter().all(|len| *len > 0), "{lengths:?}");
    let mut seen = BTreeSet::new();
    for at in 0..20 {
        let claim = soon(if at % 2 == 0 { queue.claim() } else { second.claim() }).await.unwrap();
        assert!(seen.insert(claim.item().clone()), "{} was claimed twice", claim.item());
        claim.done().await.unwrap();
    }
    assert_eq!(seen, expected);
    // Exactly `max_shards` children, and no extra node that Curator would mistake for a shard.
    assert_eq!(children(&zk, &path).await.len(), 2);
    let claiming = tokio::spawn(async move { second.claim().await.map(|claim| (second, claim)) });
    queue.put(&"late".to_owned()).await.unwrap();
    let (second, claim) = soon(claiming).await.unwrap().unwrap();
    claim.done().await.unwrap();
    assert!(queue.is_empty().await.unwrap());
    soon(queue.close()).await.unwrap();
    soon(second.close()).await.unwrap();
    eventually(async || children(&zk, &format!("{path}-leader")).await.is_empty()).await;
}

#[tokio::test]
async fn another_instance_adds_shards_after_the_leader_fails() {
    let (zk, expiring, path) = (connect().await, connect().await, fresh_path("shard-failover"));
    let dead = start(&expiring, &path).await;
    let queue = start(&zk, &path).await;
    drop(dead);
    end_session(&expiring).await;
    for item in 0..4 {
        queue.put(&item.to_string()).await.unwrap();
    }
    eventually(async || children(&zk, &path).await.len() == 2).await;
}

#[tokio::test]
async fn interoperates_with_curator_shards() {
    let (zk, root) = (connect().await, fresh_path("dump"));
    fixtures::load(&zk, &root, "curator/queue-sharder.json").await;
    let queue = start(&zk, &format!("{root}/v/sharded")).await;
    let claim = soon(queue.claim()).await.unwrap();
    assert_eq!(claim.item(), "x");
    claim.done().await.unwrap();
    assert_eq!(children(&zk, &format!("{root}/v/sharded")).await.len(), 1);
    assert_eq!(
        children(&zk, &format!("{root}/v/sharded-leader")).await.len(),
        2,
        "the instance should join the election after Curator's participant"
    );
}
