//! Work queues, tested against an embedded server or the one in `ZK_TEST_CONNECT`.

mod interruptions;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, UNIX_EPOCH};

use futures::StreamExt;
use tokio::time::timeout;
use zk_client::{Acl, Client, Error, Mode, Perms};
use zk_recipes::{Claim, ErrorMode, Held, LossReason, QueueLayout, RecipeError, Utf8, WorkQueue};
use zk_test_support::{eventually, soon};

use crate::fixtures::{
    self, assert_fenced, assert_invalid_argument, children, connect, end_session, fresh_path,
};

type Texts = WorkQueue<String, Utf8>;

fn texts(zk: &Client, path: &str, layout: QueueLayout) -> Texts {
    WorkQueue::<String>::builder(zk, path).layout(layout).codec(Utf8).build()
}

async fn put(queue: &Texts, items: &[&str]) {
    for item in items {
        queue.put(&(*item).to_owned()).await.unwrap();
    }
}

async fn drain(queue: &Texts) -> Vec<String> {
    let mut all = Vec::new();
    while let Some(claim) = queue.try_claim().await.unwrap() {
        all.extend(claim.items().iter().cloned());
        claim.done().await.unwrap();
    }
    all
}

async fn sorted(zk: &Client, path: &str) -> Vec<String> {
    let mut names = children(zk, path).await;
    names.sort();
    names
}

fn is_hex(text: &str) -> bool {
    text.len() == 32 && text.bytes().all(|b| b.is_ascii_hexdigit())
}

#[tokio::test]
async fn items_are_claimed_in_order_and_keep_their_position_when_released() {
    let (zk, path) = (connect().await, fresh_path("claims"));
    let queue = texts(&zk, &path, QueueLayout::Plain);
    assert!(queue.try_claim().await.unwrap().is_none());
    put(&queue, &["a", "b", "c"]).await;
    assert_eq!(queue.len().await.unwrap(), 3);
    let names = ["queue-0000000000", "queue-0000000001", "queue-0000000002"];
    assert_eq!(sorted(&zk, &path).await, names);
    let a = soon(queue.claim()).await.unwrap();
    let b = soon(queue.claim()).await.unwrap();
    assert_eq!((a.item().as_str(), b.item().as_str()), ("a", "b"));
    assert_eq!(sorted(&zk, &format!("{path}-locks")).await, names[..2]);
    let (lock, stat) = zk.get(a.path()).await.unwrap();
    assert!(is_hex(std::str::from_utf8(&lock).unwrap()));
    assert_eq!(stat.ephemeral_owner, zk.session_id().0);
    assert!(a.is_held() && a.token() < b.token());
    drop(a);
    eventually(async || children(&zk, &format!("{path}-locks")).await.len() == 1).await;
    let a = soon(queue.claim()).await.unwrap();
    assert_eq!(a.item(), "a", "a released item keeps its position");
    a.done().await.unwrap();
    b.release().await.unwrap();
    assert_eq!(drain(&queue).await, ["b", "c"]);
    for dir in ["", "-locks", "-ops"] {
        eventually(async || children(&zk, &format!("{path}{dir}")).await.is_empty()).await;
    }
    eventually(async || zk.testing().server_watches() == 0).await;
}

#[tokio::test]
async fn every_item_is_processed_once() {
    const ITEMS: usize = 40;
    let (zk, path) = (connect().await, fresh_path("workers"));
    let mut workers = Vec::new();
    let clients = [connect().await, connect().await];
    // Two consumers share a session.
    for client in [&clients[0], &clients[0], &clients[1]] {
        let queue = texts(client, &path, QueueLayout::Plain);
        workers.push(tokio::spawn(async move {
            let mut items = Vec::new();
            loop {
                let claim = soon(queue.claim()).await.unwrap();
                let item = claim.item().clone();
                claim.done().await.unwrap();
                match item.as_str() {
                    "end" => return items,
                    item => items.push(item.parse::<usize>().unwrap()),
                }
            }
        }));
    }
    let queue = texts(&zk, &path, QueueLayout::Plain);
    let items: Vec<String> = (0..ITEMS).map(|item| item.to_string()).collect();
    queue.put_many(&items[..ITEMS / 2]).await.unwrap();
    for item in &items[ITEMS / 2..] {
        queue.put(item).await.unwrap();
    }
    put(&queue, &["end"; 3]).await;
    let mut all = BTreeSet::new();
    for worker in workers {
        for item in worker.await.unwrap() {
            assert!(all.insert(item), "{item} was processed twice");
        }
    }
    assert_eq!(all.len(), ITEMS);
    assert!(queue.is_empty().await.unwrap());
}

#[tokio::test]
async fn session_expiry_redelivers_the_item_and_fences_the_stale_claim() {
    let (zk, expiring, path) = (connect().await, connect().await, fresh_path("mortal"));
    zk.create("/effects", "").or_set().parents(zk_client::Parents::Persistent).await.unwrap();
    let queue = texts(&zk, &path, QueueLayout::Plain);
    put(&queue, &["a", "b"]).await;
    let stale = soon(texts(&expiring, &path, QueueLayout::Plain).claim()).await.unwrap();
    let other_stale = soon(texts(&expiring, &path, QueueLayout::Plain).claim()).await.unwrap();
    let waiting = tokio::spawn({
        let queue = queue.clone();
        async move { queue.claim().await }
    });
    end_session(&expiring).await;
    let claim = soon(waiting).await.unwrap().unwrap();
    assert!(["a", "b"].contains(&claim.item().as_str()));
    let other = soon(queue.claim()).await.unwrap();
    assert_eq!(soon(stale.lost()).await, LossReason::SessionExpired);
    // The client has a new session by now, and lock nodes with the same names exist.
    expiring.connected().await.unwrap();
    assert_fenced(stale.fenced().set("/effects", "late", None).await);
    let late = stale.done_with(|multi| multi.set("/effects", "late", None)).await;
    assert!(matches!(late, Err(RecipeError::Lost(LossReason::SessionExpired))), "{late:?}");
    drop(other_stale);
    claim.fenced().await.unwrap();
    claim.done().await.unwrap();
    other.done().await.unwrap();
    assert!(queue.is_empty().await.unwrap());
}

#[tokio::test]
async fn effects_and_item_removal_are_atomic() {
    let (zk, path) = (connect().await, fresh_path("effects"));
    let queue = texts(&zk, &path, QueueLayout::Plain);
    let result = format!("{path}-result");
    put(&queue, &["a"]).await;
    let claim = soon(queue.claim()).await.unwrap();
    let refused = claim.done_with(|multi| multi.set(&result, "1", None)).await;
    assert!(matches!(refused, Err(RecipeError::Client(Error::Multi { index: 2, .. }))), "{refused:?}");
    let claim = soon(queue.claim()).await.unwrap();
    claim.done_with(|multi| multi.create(&result, "1", Mode::Persistent)).await.unwrap();
    assert!(queue.is_empty().await.unwrap());
    assert_eq!(&zk.get(&result).await.unwrap().0[..], b"1");
}

#[tokio::test]
async fn deleting_the_lock_or_item_invalidates_the_claim() {
    let (zk, operator, path) = (connect().await, connect().await, fresh_path("deleted"));
    let queue = texts(&zk, &path, QueueLayout::Plain);
    put(&queue, &["a", "b"]).await;
    let (a, b) = (soon(queue.claim()).await.unwrap(), soon(queue.claim()).await.unwrap());
    operator.delete(a.path()).await.unwrap();
    assert_eq!(soon(a.lost()).await, LossReason::NodeDeleted);
    assert!(matches!(a.done().await, Err(RecipeError::Lost(LossReason::NodeDeleted))));
    operator.delete(b.item_path()).await.unwrap();
    assert!(matches!(b.done().await, Err(RecipeError::Lost(LossReason::NodeDeleted))));
    assert_eq!(drain(&queue).await, ["a"]);
    eventually(async || children(&zk, &format!("{path}-locks")).await.is_empty()).await;
}

/// Item names are reused after the parent node is deleted.
#[tokio::test]
async fn stale_claim_does_not_apply_to_a_new_item_with_the_same_name() {
    let (zk, operator, path) = (connect().await, connect().await, fresh_path("renewed"));
    let queue = texts(&zk, &path, QueueLayout::Plain);
    put(&queue, &["old"]).await;
    let old = soon(queue.claim()).await.unwrap();
    operator.delete(&path).recursive().await.unwrap();
    put(&queue, &["new"]).await;
    assert_eq!(soon(old.lost()).await, LossReason::NodeDeleted);
    // The new item can be claimed even before the old claim is dropped.
    let new = soon(queue.claim()).await.unwrap();
    assert_eq!((new.item().as_str(), new.item_path()), ("new", old.item_path()));
    assert!(matches!(old.done().await, Err(RecipeError::Lost(LossReason::NodeDeleted))));
    assert!(new.is_held());
    new.done().await.unwrap();
    assert!(queue.is_empty().await.unwrap());
    eventually(async || children(&zk, &format!("{path}-locks")).await.is_empty()).await;
}

/// The watch event for a released item arrives while another local task is still trying to claim it.
#[tokio::test]
async fn item_released_during_a_claim_attempt_is_claimed() {
    let (zk, other, path) = (connect().await, connect().await, fresh_path("given-back"));
    let (queue, others) = (texts(&zk, &path, QueueLayout::Plain), texts(&other, &path, QueueLayout::Plain));
    put(&queue, &["a"]).await;
    let claim = || {
        let queue = queue.clone();
        tokio::spawn(async move { queue.claim().await.map(|claim| claim.item().clone()) })
    };
    let locks = zk.testing().close_gate("claim.lock");
    let trying = claim();
    locks.reached(1).await;
    let theirs = soon(others.claim()).await.unwrap();
    let refused = zk.testing().close_gate("claim.refused");
    drop(locks);
    refused.reached(1).await;
    let waiting = claim();
    soon(theirs.release()).await.unwrap();
    // The reply to this read is ordered after the watch event.
    assert!(children(&zk, &format!("{path}-locks")).await.is_empty());
    drop(refused);
    // Waiters list the queue again after a minute, which would mask a missed wakeup.
    for claimed in [trying, waiting] {
        let claimed =
            timeout(Duration::from_secs(50), claimed).await.expect("timed out waiting for the claim");
        assert_eq!(claimed.unwrap().unwrap(), "a");
    }
}

/// The server sends no watch events for nodes that the client may not read, not even on deletion.
#[tokio::test]
async fn unreadable_item_stops_blocking_claims_once_deleted() {
    let (zk, path) = (connect().await, fresh_path("secret"));
    let queue = texts(&zk, &path, QueueLayout::Plain);
    put(&queue, &["a"]).await;
    let unreadable = vec![Acl::new(Perms::WRITE, "world", "anyone")];
    let secret = zk.create(&format!("{path}/queue-"), "").acl(unreadable).sequential().await.unwrap();
    put(&queue, &["b"]).await;
    soon(queue.claim()).await.unwrap().done().await.unwrap();
    assert!(soon(queue.claim()).await.is_err());
    zk.delete(&secret.path).await.unwrap();
    assert_eq!(soon(queue.claim()).await.unwrap().item(), "b");
}

#[tokio::test]
async fn requeued_item_keeps_its_name_prefix() {
    // CURATOR-56, CURATOR-224, CURATOR-231, CURATOR-250.
    let zk = connect().await;
    let cases = [
        (QueueLayout::Plain, "queue-"),
        (QueueLayout::Id, "queue-|an_id_|"),
        (QueueLayout::Priority, "queue-0FFFFFFFB"),
        (QueueLayout::Delay, "queue-|000004D2|"),
        (QueueLayout::Kazoo, "entry-007-"),
        (QueueLayout::KazooLocking, "entry-007-"),
    ];
    for (layout, base) in cases {
        let path = fresh_path("requeue");
        let queue = texts(&zk, &path, layout);
        let item = "item".to_owned();
        match layout {
            QueueLayout::Id => queue.put_with_id(&item, "an/id|").await.unwrap(),
            QueueLayout::Priority => queue.put_with_priority(&item, -5).await.unwrap(),
            QueueLayout::Delay => {
                queue.put_at(&item, UNIX_EPOCH + Duration::from_millis(1234)).await.unwrap();
            }
            QueueLayout::Kazoo | QueueLayout::KazooLocking => {
                queue.put_with_priority(&item, 7).await.unwrap();
            }
            _ => queue.put(&item).await.unwrap(),
        }
        let dir = if layout == QueueLayout::KazooLocking { format!("{path}/entries") } else { path };
        for number in 0..4 {
            assert_eq!(children(&zk, &dir).await, [format!("{base}{number:010}")], "{layout:?}");
            soon(queue.claim()).await.unwrap().requeue().await.unwrap();
        }
        assert_eq!(drain(&queue).await, ["item"]);
    }
}

#[tokio::test]
async fn items_are_claimed_in_priority_order() {
    for (layout, priorities) in [
        (QueueLayout::Priority, &[5, i32::MIN, 0, -1, i32::MAX, -5][..]),
        (QueueLayout::Kazoo, &[5, 999, 0, 100]),
        (QueueLayout::KazooLocking, &[5, 999, 0, 100]),
    ] {
        let (zk, path) = (connect().await, fresh_path("priority"));
        let queue = texts(&zk, &path, layout);
        for priority in priorities {
            for ordinal in ["first", "second"] {
                queue.put_with_priority(&format!("{priority} {ordinal}"), *priority).await.unwrap();
            }
        }
        let mut expected = priorities.to_vec();
        expected.sort();
        let expected: Vec<_> =
            expected.iter().flat_map(|p| [format!("{p} first"), format!("{p} second")]).collect();
        assert_eq!(drain(&queue).await, expected, "{layout:?}");
        let refused = queue.put_with_id(&String::new(), "id").await;
        assert!(matches!(refused, Err(RecipeError::Unsupported(_))), "{refused:?}");
    }
    let kazoo = texts(&connect().await, &fresh_path("priority"), QueueLayout::Kazoo);
    assert_invalid_argument(kazoo.put_with_priority(&String::new(), 1000).await);
}

#[tokio::test]
async fn delayed_item_is_not_delivered_before_it_is_due() {
    let (zk, path) = (connect().await, fresh_path("delay"));
    let now = Arc::new(AtomicU64::new(1_700_000_000_000));
    let at = |ms: u64| UNIX_EPOCH + Duration::from_millis(1_700_000_000_000 + ms);
    let clock = {
        let now = now.clone();
        move || UNIX_EPOCH + Duration::from_millis(now.load(Ordering::Relaxed))
    };
    let queue: Texts =
        WorkQueue::<String>::builder(&zk, &path).layout(QueueLayout::Delay).codec(Utf8).clock(clock).build();
    // CURATOR-116: items that become due while the listing is sorted.
    for (item, ms) in [("late", 50), ("never", 3_600_000), ("now", 0), ("soon", 20)] {
        queue.put_at(&item.to_owned(), at(ms)).await.unwrap();
    }
    assert!(children(&zk, &path).await.contains(&"queue-|18BCFE56800|0000000002".to_owned()));
    assert_eq!(drain(&queue).await, ["now"]);
    // The consumer sleeps until an item is due according to the injected clock.
    let waiting = tokio::spawn({
        let queue = queue.clone();
        async move { queue.claim().await }
    });
    now.fetch_add(100, Ordering::Relaxed);
    let claim = soon(waiting).await.unwrap().unwrap();
    assert_eq!(claim.item(), "soon");
    claim.done().await.unwrap();
    assert_eq!(drain(&queue).await, ["late"]);
    put(&queue, &["at once"]).await;
    assert_eq!(drain(&queue).await, ["at once"]);
    assert_eq!(queue.len().await.unwrap(), 1);
}

#[tokio::test]
async fn items_are_removed_by_id() {
    let (zk, path) = (connect().await, fresh_path("ids"));
    let queue = texts(&zk, &path, QueueLayout::Id);
    for (item, id) in [("a", "x"), ("b", "y/z"), ("c", "x"), ("d", "y/z")] {
        queue.put_with_id(&item.to_owned(), id).await.unwrap();
    }
    let claimed = soon(queue.claim()).await.unwrap();
    assert_eq!(queue.remove("x").await.unwrap(), 1, "the claimed item must not be removed");
    assert_eq!(queue.remove("y/z").await.unwrap(), 2);
    assert_eq!(queue.remove("unknown").await.unwrap(), 0);
    assert_eq!(claimed.item(), "a");
    claimed.done().await.unwrap();
    assert!(queue.is_empty().await.unwrap());
}

#[tokio::test]
async fn a_full_queue_makes_producers_wait() {
    let (zk, path) = (connect().await, fresh_path("bounded"));
    let queue: Texts = WorkQueue::<String>::builder(&zk, &path).codec(Utf8).max_items(2).build();
    put(&queue, &["a", "b"]).await;
    let putting = tokio::spawn({
        let queue = queue.clone();
        async move { queue.put(&"c".to_owned()).await }
    });
    eventually(async || zk.testing().server_watches() == 1).await;
    assert!(!putting.is_finished());
    soon(queue.claim()).await.unwrap().done().await.unwrap();
    soon(putting).await.unwrap().unwrap();
    assert_eq!(drain(&queue).await, ["b", "c"]);
}

#[tokio::test]
async fn undecodable_items_are_skipped_and_not_deleted() {
    let (zk, path) = (connect().await, fresh_path("unreadable"));
    let queue = texts(&zk, &path, QueueLayout::Plain);
    zk.ensure_path(&path).await.unwrap();
    let name = format!("{path}/queue-");
    for data in
        [&b"no header"[..], b"\0\x01\0\x01\x01\0\0\0\x05ab\x02", b"\0\x01\0\x01\x01\0\0\0\x01\xff\x02"]
    {
        zk.create(&name, data).sequential().await.unwrap();
    }
    // A valid node with zero items has nothing to process.
    zk.create(&name, &b"\0\x01\0\x01\x02"[..]).sequential().await.unwrap();
    put(&queue, &["good"]).await;
    assert_eq!(drain(&queue).await, ["good"]);
    assert_eq!(queue.len().await.unwrap(), 3);
    eventually(async || children(&zk, &format!("{path}-locks")).await.is_empty()).await;
}

#[tokio::test]
async fn items_in_one_node_are_claimed_together() {
    let (zk, path) = (connect().await, fresh_path("together"));
    let queue = texts(&zk, &path, QueueLayout::Plain);
    let items = ["m1", "m2", "m3"].map(str::to_owned);
    queue.put_together(&items).await.unwrap();
    queue.put_many([]).await.unwrap();
    let claim = soon(queue.claim()).await.unwrap();
    assert_eq!(claim.items(), items);
    claim.done().await.unwrap();
    let kazoo = texts(&zk, &path, QueueLayout::Kazoo);
    assert!(matches!(kazoo.put_together(&items).await, Err(RecipeError::Unsupported(_))));
}

#[tokio::test]
async fn failed_item_is_requeued_or_deleted_according_to_the_error_mode() {
    for (mode, expected) in
        [(ErrorMode::Requeue, vec!["bad", "good", "bad"]), (ErrorMode::Delete, vec!["bad", "good"])]
    {
        let (zk, path) = (connect().await, fresh_path("consume"));
        let queue = texts(&zk, &path, QueueLayout::Plain);
        put(&queue, &["bad", "good"]).await;
        let (sender, mut seen) = tokio::sync::mpsc::unbounded_channel();
        let consuming = tokio::spawn({
            let queue = queue.clone();
            async move {
                let mut failures = 0;
                let work = |items: Vec<String>| {
                    let item = items.into_iter().next().unwrap();
                    failures += usize::from(item == "bad");
                    sender.send(item.clone()).unwrap();
                    std::future::ready(if item == "bad" && failures == 1 {
                        Err("first time")
                    } else {
                        Ok(())
                    })
                };
                queue.consume(mode, work).await
            }
        });
        for item in expected {
            assert_eq!(soon(seen.recv()).await.unwrap(), item);
        }
        eventually(async || queue.is_empty().await.unwrap()).await;
        consuming.abort();
    }
}

#[tokio::test]
async fn claim_stream_yields_items_in_order() {
    let (zk, path) = (connect().await, fresh_path("stream"));
    let queue = texts(&zk, &path, QueueLayout::Plain);
    put(&queue, &["a", "b"]).await;
    let mut claims = queue.claims();
    let first: Claim<String> = soon(claims.next()).await.unwrap().unwrap();
    let second = soon(claims.next()).await.unwrap().unwrap();
    assert_eq!((first.item().as_str(), second.item().as_str()), ("a", "b"));
    assert!(timeout(Duration::from_millis(20), claims.next()).await.is_err());
    drop(claims);
    first.done().await.unwrap();
    second.done().await.unwrap();
    assert!(queue.is_empty().await.unwrap());
}

#[tokio::test]
async fn interoperates_with_curator_and_kazoo_queues() {
    let zk = connect().await;
    let root = fresh_path("dump");
    for file in [
        "curator/distributed-queue.json",
        "curator/id-priority-delay-queue.json",
        "kazoo/queue.json",
        "kazoo/locking-queue.json",
    ] {
        fixtures::load(&zk, &root, file).await;
    }
    let queue = |path: &str, layout| texts(&zk, &format!("{root}{path}"), layout);
    // Curator's consumer holds the lock on the first item.
    let curator = queue("/v/dqueue", QueueLayout::Plain);
    assert_eq!(drain(&curator).await, ["", "m1", "m2", "m3"]);
    assert_eq!(children(&zk, &format!("{root}/v/dqueue")).await, ["queue-0000000000"]);
    zk.delete(&format!("{root}/v/dqueue-locks/queue-0000000000")).await.unwrap();
    assert_eq!(drain(&curator).await, ["alpha"]);
    let ids = queue("/v/idqueue", QueueLayout::Id);
    assert_eq!(ids.remove("plain").await.unwrap(), 1);
    assert_eq!(drain(&ids).await, ["v1"]);
    let priorities = queue("/v/prioqueue", QueueLayout::Priority);
    assert_eq!(drain(&priorities).await, ["p-2147483648", "p-5", "p0", "p5", "p2147483647"]);
    assert_eq!(drain(&queue("/v/delayqueue", QueueLayout::Delay)).await, ["due-2", "due-1"]);
    assert_eq!(drain(&queue("/kz/queue", QueueLayout::Kazoo)).await, ["two", "one", ""]);
    assert_eq!(drain(&queue("/kz/lqueue", QueueLayout::KazooLocking)).await, ["e1", "e3", "e4"]);
    assert_eq!(children(&zk, &format!("{root}/kz/lqueue/taken")).await, ["entry-003-0000000001"]);
}

/// Some tasks block waiting for an item while another only polls.
#[tokio::test]
async fn blocked_claims_do_not_block_try_claim() {
    let (zk, path) = (connect().await, fresh_path("looks"));
    let queue = texts(&zk, &path, QueueLayout::Plain);
    let waiting: Vec<_> = (0..3)
        .map(|_| {
            tokio::spawn({
                let queue = queue.clone();
                async move { queue.claim().await }
            })
        })
        .collect();
    for _ in 0..20 {
        assert!(soon(queue.try_claim()).await.unwrap().is_none());
        tokio::task::yield_now().await;
    }
    put(&queue, &["a", "b", "c"]).await;
    for claim in waiting {
        soon(soon(claim).await.unwrap().unwrap().done()).await.unwrap();
    }
    assert!(soon(queue.try_claim()).await.unwrap().is_none());
}
