//! A compare-and-set must notice that its node was deleted, or deleted and created again with the same version.

use std::sync::atomic::{AtomicBool, Ordering};

use zk_client::Client;
use zk_recipes::{RecipeError, SharedCount, SharedValue, Utf8, stm};
use zk_test_support::soon;

use crate::fixtures::{connect, drop_reply, fresh_path};

async fn recreate(zk: &Client, path: &str, data: &'static str) {
    zk.delete(path).await.unwrap();
    zk.create(path, data).await.unwrap();
}

#[tokio::test]
async fn a_deleted_count_does_not_start_again_from_zero() {
    let (zk, path) = (connect().await, fresh_path("deleted-count"));
    let count = SharedCount::open(&zk, &path, 100).await.unwrap();
    zk.delete(&path).await.unwrap();
    let added = count.add(1).await;
    assert!(matches!(&added, Err(RecipeError::NotConfigured(missing)) if *missing == path), "{added:?}");
    assert_eq!(zk.exists(&path).await.unwrap(), None);
}

#[tokio::test]
async fn a_recreated_value_has_changed() {
    let (zk, path) = (connect().await, fresh_path("recreated-value"));
    let value = SharedValue::open(&zk, &path, &"old".to_owned(), Utf8).await.unwrap();
    let old = value.current().unwrap();
    recreate(&zk, &path, "new").await;
    assert!(value.set_if_unchanged(&old, "mine".into()).await.unwrap().is_none());
    assert_eq!(zk.get(&path).await.unwrap().0, "new");
}

#[tokio::test]
async fn an_update_that_hits_a_recreated_node_does_not_report_success() {
    let (zk, path) = (connect().await, fresh_path("recreated-late"));
    let value = SharedValue::open(&zk, &path, &"old".to_owned(), Utf8).await.unwrap();
    let gate = zk.testing().close_gate("value.writing");
    let update = tokio::spawn(async move { value.update(|now| Some(format!("{now}er"))).await.map(drop) });
    gate.reached(1).await;
    recreate(&zk, &path, "new").await;
    drop(gate);
    assert!(matches!(soon(update).await.unwrap(), Err(RecipeError::Unknown { .. })));
}

#[tokio::test]
async fn a_transaction_runs_again_if_a_node_that_it_read_is_recreated() {
    let (zk, path) = (connect().await, fresh_path("recreated-read"));
    zk.create(&path, "old").parents(zk_client::Parents::Persistent).await.unwrap();
    let (zk, path, is_first) = (&zk, &path, &AtomicBool::new(true));
    let transaction = stm(zk, |tx| async move {
        let read = tx.get(path).await?.unwrap_or_default();
        if is_first.swap(false, Ordering::Relaxed) {
            recreate(zk, path, "new").await;
        }
        tx.set(path, [&read[..], b"er"].concat());
        Ok(())
    });
    soon(transaction).await.unwrap();
    assert_eq!(zk.get(path).await.unwrap().0, "newer");
}

#[tokio::test]
async fn a_transaction_does_not_overwrite_a_node_that_is_recreated_during_an_outage() {
    let (zk, other, path) = (connect().await, connect().await, fresh_path("recreated-outage"));
    zk.create(&path, "old").parents(zk_client::Parents::Persistent).await.unwrap();
    let path = &path;
    let outage = drop_reply(&zk, zk.testing().close_gate("stm.send"), async || {
        let is_written = other.get(path).await.unwrap().0 == "older";
        if is_written {
            recreate(&other, path, "new").await;
        }
        is_written
    });
    let transaction = stm(&zk, |tx| async move {
        tx.set(path, [&tx.get(path).await?.unwrap_or_default()[..], b"er"].concat());
        Ok(())
    });
    let ((), outcome) = soon(futures::future::join(outage, transaction)).await;
    assert!(matches!(outcome, Err(RecipeError::Unknown { .. })), "{outcome:?}");
    assert_eq!(zk.get(path).await.unwrap().0, "new");
}
