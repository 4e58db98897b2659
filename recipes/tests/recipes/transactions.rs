//! Transactions, migrations and ids on a real server.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use tokio::time::timeout;
use zk_client::{Client, Parents, RetryPolicy};
use zk_recipes::{CachedAtomicLong, IdGenerator, Migration, Migrations, RecipeError, Tx, stm, stm_with};

use crate::fixtures::{connect, end_session, fresh_path};

const TIMEOUT: Duration = Duration::from_secs(60);

async fn read(zk: &Client, path: &str) -> Option<String> {
    let found = zk.get(path).optional().await.unwrap();
    found.map(|(data, _)| String::from_utf8(data.to_vec()).unwrap())
}

async fn number(tx: &Tx, path: &str) -> Result<i64, RecipeError> {
    let data = tx.get(path).await?;
    Ok(data.and_then(|data| std::str::from_utf8(&data).ok()?.parse().ok()).unwrap_or(0))
}

/// Invariant: transfers preserve the total balance seen by any transaction that reads all accounts.
#[tokio::test]
async fn transactions_are_serializable() {
    let root = fresh_path("bank");
    let accounts: Arc<Vec<String>> = Arc::new((0..3).map(|i| format!("{root}/accounts/{i}")).collect());
    let zk = connect().await;
    for path in accounts.iter() {
        zk.create(path, "100").parents(Parents::Persistent).await.unwrap();
    }
    let mut tasks = Vec::new();
    for task in 0..4 {
        let (zk, accounts) = (connect().await, accounts.clone());
        tasks.push(tokio::spawn(async move {
            for round in 0..6 {
                let (from, to) = ((task + round) % 3, (task + round + 1) % 3);
                let accounts = accounts.clone();
                let sum = stm(&zk, |tx| {
                    let accounts = accounts.clone();
                    async move {
                        let mut sum = 0;
                        for path in accounts.iter() {
                            sum += number(&tx, path).await?;
                        }
                        let (a, b) = (number(&tx, &accounts[from]).await?, number(&tx, &accounts[to]).await?);
                        tx.set(&accounts[from], (a - 7).to_string());
                        tx.set(&accounts[to], (b + 7).to_string());
                        Ok(sum)
                    }
                });
                assert_eq!(sum.await.unwrap(), 300);
            }
        }));
    }
    for task in tasks {
        timeout(TIMEOUT, task).await.unwrap().unwrap();
    }
    let mut writes = 0;
    for path in accounts.iter() {
        writes += zk.exists(path).await.unwrap().unwrap().version;
    }
    assert_eq!(writes, 4 * 6 * 2, "every transaction was applied once");
}

#[tokio::test]
async fn a_missing_chroot_is_created() {
    let (zk, root) = (connect().await, fresh_path("chroot"));
    let below = zk.chroot(&format!("{root}/some/app")).unwrap();
    let written = stm(&below, |tx| async move {
        tx.set("/node", "new");
        Ok(())
    });
    timeout(TIMEOUT, written).await.unwrap().unwrap();
    assert_eq!(read(&zk, &format!("{root}/some/app/node")).await.unwrap(), "new");
}

#[tokio::test]
async fn creating_a_node_that_was_read_as_absent_causes_a_retry() {
    let (zk, other, root) = (connect().await, connect().await, fresh_path("absent"));
    let (flag, copy) = (format!("{root}/deep/down/flag"), format!("{root}/copy"));
    let runs = Arc::new(AtomicU32::new(0));
    let seen = stm(&zk, |tx| {
        let (other, flag, copy, runs) = (other.clone(), flag.clone(), copy.clone(), runs.clone());
        async move {
            let found = tx.get(&flag).await?;
            if runs.fetch_add(1, Ordering::SeqCst) == 0 {
                other.create(&flag, "up").parents(Parents::Persistent).await?;
            }
            tx.set(&copy, found.clone().unwrap_or_default());
            assert_eq!(
                tx.get(&copy).await?,
                Some(found.clone().unwrap_or_default()),
                "a transaction reads its own writes"
            );
            Ok(found.is_some())
        }
    });
    assert!(timeout(TIMEOUT, seen).await.unwrap().unwrap(), "the second run saw the flag");
    assert_eq!(runs.load(Ordering::SeqCst), 2);
    assert_eq!(read(&zk, &copy).await.as_deref(), Some("up"));

    // An absence check leaves no trace except in the parents' counters.
    let (missing, created) = (format!("{root}/a/b/c"), format!("{root}/a/made"));
    stm(&zk, |tx| {
        let (missing, created) = (missing.clone(), created.clone());
        async move {
            assert!(tx.get(&missing).await?.is_none());
            tx.set(&created, "x");
            Ok(())
        }
    })
    .await
    .unwrap();
    assert_eq!(zk.children(&format!("{root}/a")).await.unwrap().0, ["made"]);
}

#[tokio::test]
async fn deleted_nodes_are_absent_but_keep_their_version() {
    let (zk, path) = (connect().await, fresh_path("tombstone"));
    for round in 0..3 {
        let present = stm(&zk, |tx| {
            let path = path.clone();
            async move {
                let present = tx.get(&path).await?.is_some();
                if present {
                    tx.delete(&path)
                } else {
                    tx.set(&path, "here")
                }
                assert_eq!(tx.get(&path).await?.is_some(), !present);
                Ok(present)
            }
        });
        assert_eq!(present.await.unwrap(), round == 1);
    }
    assert_eq!(read(&zk, &path).await.as_deref(), Some("here"));
    assert_eq!(zk.exists(&path).await.unwrap().unwrap().version, 2);
    // An error aborts the transaction without writing.
    let failed: Result<(), _> = stm(&zk, |tx| {
        let path = path.clone();
        async move {
            tx.set(&path, "never");
            Err(RecipeError::BadData("no".into()))
        }
    })
    .await;
    assert!(matches!(failed, Err(RecipeError::BadData(_))));
    assert_eq!(read(&zk, &path).await.as_deref(), Some("here"));
}

#[tokio::test]
async fn retry_policy_stops_a_transaction_that_always_conflicts() {
    let (zk, other, path) = (connect().await, connect().await, fresh_path("livelock"));
    zk.create(&path, "0").parents(Parents::Persistent).await.unwrap();
    let mut policy = RetryPolicy::attempts(3);
    policy.initial = Duration::from_millis(1);
    let outcome: Result<(), _> = stm_with(&zk, &policy, |tx| {
        let (other, path) = (other.clone(), path.clone());
        async move {
            tx.get(&path).await?;
            other.set(&path, "interference").await?;
            tx.set(&path, "mine");
            Ok(())
        }
    })
    .await;
    assert!(matches!(outcome, Err(RecipeError::Client(error)) if error.is_bad_version()));
    assert_eq!(zk.exists(&path).await.unwrap().unwrap().version, 3);
}

#[tokio::test]
async fn a_transaction_survives_a_lost_connection() {
    let (zk, path) = (connect().await, fresh_path("cut"));
    for round in 1..=3 {
        let gate = zk.testing().close_gate("stm.commit");
        let running = tokio::spawn({
            let (zk, path) = (zk.clone(), path.clone());
            async move {
                stm(&zk, |tx| {
                    let path = path.clone();
                    async move {
                        let next = number(&tx, &path).await? + 1;
                        tx.set(&path, next.to_string());
                        Ok(next)
                    }
                })
                .await
            }
        });
        timeout(TIMEOUT, gate.reached(1)).await.unwrap();
        zk.testing().kill_connection();
        drop(gate);
        assert_eq!(timeout(TIMEOUT, running).await.unwrap().unwrap().unwrap(), round);
    }
    assert_eq!(read(&zk, &path).await.as_deref(), Some("3"));
}

fn history(zk: &Client, root: &str) -> Migrations {
    Migrations::new(zk, &format!("{root}/migrations"), "main")
        .then(Migration::new().create(format!("{root}/app"), "").create(format!("{root}/app/a"), "1"))
        .then(Migration::new().set(format!("{root}/app/a"), "2"))
}

#[tokio::test]
async fn migrations_are_applied_once_and_in_order() {
    let root = fresh_path("migrate");
    let zk = connect().await;
    zk.create(&root, "").parents(Parents::Persistent).await.unwrap();
    let mut runs = Vec::new();
    for _ in 0..4 {
        let set = history(&connect().await, &root);
        runs.push(tokio::spawn(async move { set.run().await.unwrap() }));
    }
    let mut applied = Vec::new();
    for run in runs {
        applied.push(timeout(TIMEOUT, run).await.unwrap().unwrap());
    }
    applied.sort_unstable();
    assert_eq!(applied, [0, 0, 0, 2]);
    assert_eq!(read(&zk, &format!("{root}/app/a")).await.as_deref(), Some("2"));
    let (mut recorded, _) = zk.children(&format!("{root}/migrations/meta/main")).await.unwrap();
    recorded.sort_unstable();
    assert_eq!(recorded, ["meta-0000000000", "meta-0000000001"], "node names should match Curator's");

    let longer = history(&zk, &root).then(Migration::new().delete(format!("{root}/app/a")));
    assert_eq!(longer.run().await.unwrap(), 1);
    assert_eq!(read(&zk, &format!("{root}/app/a")).await, None);
    assert!(
        matches!(history(&zk, &root).run().await, Err(RecipeError::BadData(_))),
        "a migration set older than the applied one must be rejected"
    );
    let other = Migrations::new(&zk, &format!("{root}/migrations"), "main");
    let other =
        other.then(Migration::new().create("/elsewhere", "")).then(Migration::new()).then(Migration::new());
    assert!(
        matches!(other.run().await, Err(RecipeError::BadData(_))),
        "a diverging migration history must be rejected"
    );
}

#[tokio::test]
async fn failed_migration_run_applies_no_changes() {
    let (zk, root) = (connect().await, fresh_path("failing"));
    zk.create(&root, "").parents(Parents::Persistent).await.unwrap();
    let set = history(&zk, &root).then(Migration::new().delete(format!("{root}/missing")));
    assert!(matches!(set.run().await, Err(RecipeError::Client(error)) if error.is_no_node()));
    assert_eq!(read(&zk, &format!("{root}/app")).await, None);
    assert_eq!(history(&zk, &root).run().await.unwrap(), 2);
}

#[tokio::test]
async fn migrations_survive_lost_connections_and_sessions() {
    let (zk, root) = (connect().await, fresh_path("broken"));
    zk.create(&root, "").parents(Parents::Persistent).await.unwrap();
    for (fault, path) in [("cut", "one"), ("expiry", "two")] {
        let gate = zk.testing().close_gate("migrations.apply");
        let path = format!("{root}/{path}");
        let set = Migrations::new(&zk, &path, "s").then(Migration::new().create(format!("{path}/x"), ""));
        let running = tokio::spawn(async move { set.run().await });
        timeout(TIMEOUT, gate.reached(1)).await.unwrap();
        match fault {
            "cut" => zk.testing().kill_connection(),
            _ => end_session(&zk).await,
        }
        drop(gate);
        assert_eq!(timeout(TIMEOUT, running).await.unwrap().unwrap().unwrap(), 1, "{fault}");
        assert_eq!(zk.children(&format!("{path}/meta/s")).await.unwrap().0.len(), 1, "{fault}");
    }
}

#[tokio::test]
async fn ids_are_unique_and_leave_no_nodes() {
    let (dir, blocks) = (fresh_path("ids"), fresh_path("blocks"));
    let mut takers = Vec::new();
    for _ in 0..4 {
        let zk = connect().await;
        let (dir, blocks) = (dir.clone(), blocks.clone());
        takers.push(tokio::spawn(async move {
            let (ids, blocks) = (IdGenerator::new(&zk, &dir), CachedAtomicLong::new(&zk, &blocks, 5));
            let mut taken = (Vec::new(), Vec::new(), Vec::new());
            for round in 0..12 {
                if round == 6 {
                    zk.testing().kill_connection();
                }
                taken.0.push(ids.next_id().await.unwrap());
                taken.1.push(ids.next_u64().await.unwrap());
                taken.2.push(blocks.next().await.unwrap());
            }
            let increasing = taken.0.is_sorted() && taken.1.is_sorted() && taken.2.is_sorted();
            assert!(increasing, "each client's IDs must increase: {taken:?}");
            zk.close().await.unwrap();
            taken
        }));
    }
    let (mut small, mut large, mut blocked) = (BTreeSet::new(), BTreeSet::new(), BTreeSet::new());
    for taker in takers {
        let taken = timeout(TIMEOUT, taker).await.unwrap().unwrap();
        small.extend(taken.0);
        large.extend(taken.1);
        blocked.extend(taken.2);
    }
    assert_eq!((small.len(), large.len(), blocked.len()), (48, 48, 48));
    let zk = connect().await;
    assert!(zk.children(&dir).await.unwrap().0.is_empty());
    let (counter, _) = zk.get(&blocks).await.unwrap();
    let counter = i64::from_be_bytes(counter[..].try_into().unwrap());
    assert!(counter % 5 == 0 && blocked.iter().all(|id| *id < counter));
}

#[tokio::test]
async fn registered_names_persist_and_invalid_or_exhausted_counters_fail() {
    let (zk, dir) = (connect().await, fresh_path("names"));
    let ids = IdGenerator::new(&zk, &dir);
    assert_eq!(ids.register("job-").await.unwrap(), format!("{dir}/job-0000000000"));
    assert_eq!(ids.register("job-").await.unwrap(), format!("{dir}/job-0000000001"));
    assert_eq!(zk.children(&dir).await.unwrap().0.len(), 2);
    zk.create(&format!("{dir}/bad"), "x").await.unwrap();
    let bad = CachedAtomicLong::new(&zk, &format!("{dir}/bad"), 5).next().await;
    assert!(matches!(bad, Err(RecipeError::BadData(_))));
    let end = format!("{dir}/end");
    zk.create(&end, (i64::MAX - 6).to_be_bytes().to_vec()).await.unwrap();
    let last = CachedAtomicLong::new(&zk, &end, 5);
    assert_eq!(last.next().await.unwrap(), i64::MAX - 6);
    let overflow = CachedAtomicLong::new(&zk, &end, 5).next().await;
    assert!(matches!(overflow, Err(RecipeError::SequenceExhausted(_))));
}
