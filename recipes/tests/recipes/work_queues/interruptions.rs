//! Claims that are cancelled, or lose their session, a node or a reply.

use std::time::Duration;

use tokio::time::{Instant, timeout};
use zk_client::{Acl, Mode, Perms};
use zk_recipes::{Claim, Held, LossReason, QueueLayout, RecipeError, Utf8, WorkQueue};
use zk_test_support::{eventually, soon};

use super::{Texts, drain, put, sorted, texts};
use crate::fixtures::{self, children, connect, drop_reply, end_session, fresh_path};

#[tokio::test]
async fn cancelled_claim_leaves_no_lock_or_watch() {
    let (zk, path) = (connect().await, fresh_path("dropped"));
    let queue = texts(&zk, &path, QueueLayout::Plain);
    // kazoo #175.
    for _ in 0..10 {
        assert!(timeout(Duration::from_millis(5), queue.claim()).await.is_err());
    }
    eventually(async || zk.testing().server_watches() == 0).await;
    put(&queue, &["item"]).await;
    let gate = zk.testing().close_gate("claim.locked");
    let claiming = tokio::spawn({
        let queue = queue.clone();
        async move { queue.claim().await.map(drop) }
    });
    gate.reached(1).await;
    claiming.abort();
    assert!(claiming.await.unwrap_err().is_cancelled());
    assert_eq!(children(&zk, &format!("{path}-locks")).await.len(), 1);
    drop(gate);
    eventually(async || children(&zk, &format!("{path}-locks")).await.is_empty()).await;
    assert_eq!(drain(&queue).await, ["item"]);
}

#[tokio::test]
async fn item_deleted_while_being_claimed_leaves_no_lock() {
    // kazoo #366, #501.
    for layout in [QueueLayout::Plain, QueueLayout::KazooLocking] {
        let (zk, other, path) = (connect().await, connect().await, fresh_path("late-lock"));
        let queue = texts(&zk, &path, layout);
        put(&queue, &["done", "next"]).await;
        let (items, locks) = match layout {
            QueueLayout::KazooLocking => (format!("{path}/entries"), format!("{path}/taken")),
            _ => (path.clone(), format!("{path}-locks")),
        };
        let gate = zk.testing().close_gate("claim.locked");
        let claiming = tokio::spawn({
            let queue = queue.clone();
            async move { queue.claim().await }
        });
        gate.reached(1).await;
        other.delete(&format!("{items}/{}", sorted(&other, &items).await.remove(0))).await.unwrap();
        drop(gate);
        let claim = soon(claiming).await.unwrap().unwrap();
        assert_eq!(claim.item(), "next");
        eventually(async || children(&zk, &locks).await.len() == 1).await;
        claim.done().await.unwrap();
        assert!(children(&zk, &locks).await.is_empty());
    }
}

/// Processing has not started yet, so the consumer locks the item again.
#[tokio::test]
async fn lock_deleted_before_the_claim_returns_is_reacquired() {
    let (zk, operator, path) = (connect().await, connect().await, fresh_path("no-lock"));
    let queue = texts(&zk, &path, QueueLayout::Plain);
    put(&queue, &["item"]).await;
    let gate = zk.testing().close_gate("claim.locked");
    let claiming = tokio::spawn({
        let queue = queue.clone();
        async move { queue.claim().await }
    });
    gate.reached(1).await;
    let lock = format!("{path}-locks/{}", children(&operator, &format!("{path}-locks")).await[0]);
    operator.delete(&lock).await.unwrap();
    // A claim must renew the expired lease before it returns, which reveals that the lock is gone.
    fixtures::fast_forward(&[&zk], zk.session_timeout()).await;
    assert!(zk.lease_deadline() <= Instant::now());
    drop(gate);
    let claim = soon(claiming).await.unwrap().unwrap();
    assert!(claim.is_held());
    assert_eq!(claim.item(), "item");
}

/// The lock is gone whether `done` succeeded or failed; only the item's presence distinguishes the two.
#[tokio::test]
async fn lost_error_reply_is_not_mistaken_for_success() {
    let (zk, operator, path) = (connect().await, connect().await, fresh_path("refused-done"));
    let queue = texts(&zk, &path, QueueLayout::Plain);
    put(&queue, &["item"]).await;
    let claim = soon(queue.claim()).await.unwrap();
    let lock = claim.path().to_owned();
    let gate = zk.testing().close_gate("claim.done");
    let done = tokio::spawn(claim.done());
    gate.reached(1).await;
    operator.delete(&lock).await.unwrap();
    let sent = async || {
        tokio::time::sleep(Duration::from_millis(50)).await;
        true
    };
    drop_reply(&zk, gate, sent).await;
    assert!(matches!(soon(done).await.unwrap(), Err(RecipeError::Lost(LossReason::NodeDeleted))));
    assert_eq!(drain(&queue).await, ["item"]);
}

/// Lock and item are both gone, as they would be after a success.
#[tokio::test]
async fn a_successors_completion_is_not_mistaken_for_success() {
    let (zk, other, path) = (connect().await, connect().await, fresh_path("overtaken-done"));
    let queue = texts(&zk, &path, QueueLayout::Plain);
    put(&queue, &["item"]).await;
    let claim = soon(queue.claim()).await.unwrap();
    let (lock, effect) = (claim.path().to_owned(), format!("{path}-effect"));
    let gate = zk.testing().close_gate("claim.done");
    let done = tokio::spawn({
        let effect = effect.clone();
        claim.done_with(move |multi| multi.create(&effect, "", Mode::Persistent))
    });
    gate.reached(1).await;
    other.delete(&lock).await.unwrap();
    soon(texts(&other, &path, QueueLayout::Plain).claim()).await.unwrap().done().await.unwrap();
    let sent = async || {
        tokio::time::sleep(Duration::from_millis(50)).await;
        true
    };
    drop_reply(&zk, gate, sent).await;
    let done = soon(done).await.unwrap();
    assert!(matches!(done, Err(RecipeError::Unknown { .. })), "{done:?}");
    assert_eq!(other.exists(&effect).await.unwrap(), None);
}

#[tokio::test]
async fn markers_and_receipts_are_deleted_as_fast_as_they_are_made() {
    let (zk, path) = (connect().await, fresh_path("busy"));
    let queue = texts(&zk, &path, QueueLayout::Plain);
    let items: Vec<_> = (0..300).map(|item| item.to_string()).collect();
    futures::future::try_join_all(items.iter().map(|item| queue.put(item))).await.unwrap();
    assert_eq!(children(&zk, &format!("{path}-ops")).await.len(), 0);
    let claims = futures::future::try_join_all(items.iter().map(|_| queue.claim())).await.unwrap();
    futures::future::try_join_all(claims.into_iter().map(Claim::done)).await.unwrap();
    assert_eq!(children(&zk, &format!("{path}-locks")).await.len(), 0);
}

#[tokio::test]
async fn an_item_is_completed_although_its_receipt_is_refused() {
    let (zk, path) = (connect().await, fresh_path("no-receipt"));
    let queue = texts(&zk, &path, QueueLayout::Plain);
    put(&queue, &["item"]).await;
    let claim = soon(queue.claim()).await.unwrap();
    let without_create = Acl::new(Perms::READ | Perms::DELETE, "world", "anyone");
    zk.set_acl(&format!("{path}-locks"), &[without_create], None).await.unwrap();
    soon(claim.done()).await.unwrap();
    assert!(queue.is_empty().await.unwrap());
}

#[tokio::test]
async fn outcomes_are_recovered_after_lost_replies() {
    let (zk, other, path) = (connect().await, connect().await, fresh_path("lost"));
    let queue = texts(&zk, &path, QueueLayout::Plain);
    let locks = format!("{path}-locks");
    put(&queue, &["a"]).await;
    // Create the parent nodes first, because that needs replies.
    soon(queue.claim()).await.unwrap().release().await.unwrap();

    // A put is applied once.
    let gate = zk.testing().close_gate("marker.send");
    let putting = tokio::spawn({
        let queue = queue.clone();
        async move { queue.put(&"b".to_owned()).await }
    });
    drop_reply(&zk, gate, async || children(&other, &path).await.len() == 2).await;
    soon(putting).await.unwrap().unwrap();
    assert_eq!(children(&other, &path).await.len(), 2);

    // The consumer recognises its own lock, even if another consumer in the same session competes.
    let gate = zk.testing().close_gate("claim.lock");
    let claiming = tokio::spawn({
        let queue = queue.clone();
        async move { queue.claim().await }
    });
    drop_reply(&zk, gate, async || children(&other, &locks).await.len() == 1).await;
    let claim = soon(claiming).await.unwrap().unwrap();
    assert_eq!(claim.item(), "a");

    // A `done` that was applied is reported as successful.
    let gate = zk.testing().close_gate("claim.done");
    let done = tokio::spawn(claim.done());
    drop_reply(&zk, gate, async || children(&other, &path).await.len() == 1).await;
    soon(done).await.unwrap().unwrap();
    eventually(async || children(&other, &locks).await.is_empty()).await;

    // Without protection, the outcome is unknown and the caller must decide what to do.
    let unprotected: Texts = WorkQueue::<String>::builder(&zk, &path).codec(Utf8).protected(false).build();
    zk.testing().pause_reads(true);
    let putting = tokio::spawn(async move { unprotected.put(&"c".to_owned()).await });
    eventually(async || children(&other, &path).await.len() == 2).await;
    zk.testing().pause_reads(false);
    zk.testing().kill_connection();
    assert!(matches!(soon(putting).await.unwrap(), Err(RecipeError::Unknown { data: Some(_) })));
    assert_eq!(drain(&queue).await, ["b", "c"]);
}

#[tokio::test]
async fn pending_claim_survives_session_expiry() {
    let (zk, other, path) = (connect().await, connect().await, fresh_path("session"));
    let queue = texts(&zk, &path, QueueLayout::Plain);
    let claiming = tokio::spawn({
        let queue = queue.clone();
        async move { queue.claim().await }
    });
    eventually(async || zk.testing().server_watches() == 2).await;
    end_session(&zk).await;
    put(&texts(&other, &path, QueueLayout::Plain), &["item"]).await;
    let claim = soon(claiming).await.unwrap().unwrap();
    claim.done().await.unwrap();
    assert!(queue.is_empty().await.unwrap());
}
