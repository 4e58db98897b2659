//! Adding, removing, finding and moving shards, and what all that costs.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use futures::future::try_join_all;
use tokio::time::sleep;
use zk_client::{Client, RetryPolicy};
use zk_recipes::{DistributedLock, Layout, Shards};
use zk_test_support::{eventually, soon};

use crate::fixtures::{assert_invalid_argument, children, connect, connect_to, fresh_path, server_builder};
use crate::relay::{counting_relay, relay_without_persistent_watches};
use crate::tasks::{Board, Replica, numbered};

async fn start(board: &Board, path: &str, shards: usize, id: &str) -> Replica {
    board.shards(
        Shards::new(&connect().await, path, numbered(shards), id).min_uptime(Duration::ZERO),
        id,
        false,
    )
}

#[tokio::test]
async fn concurrent_additions_and_removals_all_apply_and_outlast_the_replicas() {
    let (zk, path, board) = (connect().await, fresh_path("shards-added"), Board::default());
    let (shards, first) = (Shards::dynamic(&zk, &path, "operator"), start(&board, &path, 2, "ann").await);
    let mut expected = BTreeSet::from_iter((0..20).map(|n| format!("tenant-{n}")));
    try_join_all(
        expected.iter().map(async |name| Shards::dynamic(&connect().await, &path, "x").add(name).await),
    )
    .await
    .unwrap();
    board.until(&[("ann", 22)]).await;
    try_join_all(["shard-0", "tenant-0", "unknown"].map(|name| shards.remove(name))).await.unwrap();
    expected.remove("tenant-0");
    expected.insert("shard-1".into());
    assert_eq!(shards.list().await.unwrap(), expected);
    first.shut_down().await;
    // The removal also outlasts a version that does not list the shard.
    let other = board.shards(Shards::new(&zk, &path, ["other"], "cy"), "cy", false);
    eventually(async || {
        children(&zk, &format!("{path}/plan/lists")).await.len() == 1 && board.running().contains_key("other")
    })
    .await;
    other.shut_down().await;
    let _second = start(&board, &path, 2, "ben").await;
    eventually(async || board.running().into_keys().eq(expected.iter().cloned())).await;
    shards.add("shard-0").await.unwrap();
    board.until(&[("ben", 21)]).await;
    assert_invalid_argument(shards.add("a/b").await);
}

#[tokio::test]
async fn a_removal_holds_against_a_later_list_and_leaves_no_node_in_a_dynamic_set() {
    let (zk, path, board) = (connect().await, fresh_path("shards-removed"), Board::default());
    let shards = Shards::dynamic(&zk, &path, "operator");
    shards.remove("shard-0").await.unwrap();
    shards.add("shard-2").await.unwrap();
    Shards::new(&zk, &path, numbered(2), "ann").remove("shard-4").await.unwrap();
    let first = start(&board, &path, 2, "ann").await;
    board.until(&[("ann", 2)]).await;
    shards.remove("shard-2").await.unwrap();
    first.shut_down().await;
    let _second = start(&board, &path, 5, "ben").await;
    eventually(async || board.running().into_keys().eq(["shard-1", "shard-3"])).await;

    let path = fresh_path("shards-dynamic");
    let dynamic = Shards::dynamic(&zk, &path, "operator");
    dynamic.add("a").await.unwrap();
    dynamic.remove("a").await.unwrap();
    dynamic.remove("a").await.unwrap();
    assert_eq!(children(&zk, &format!("{path}/plan")).await, ["added"]);
}

#[tokio::test]
async fn owners_follow_a_move_and_a_drain() {
    let (zk, path, board) = (connect().await, fresh_path("shards-moved"), Board::default());
    let shards = Shards::dynamic(&zk, &path, "operator");
    let (owners, ann) = (shards.owners().await.unwrap(), start(&board, &path, 4, "ann").await);
    let (mut changes, mut seen) = (owners.changes(), BTreeMap::new());
    let mut follow = async || {
        while seen != board.running() {
            let (shard, owner) = soon(changes.next()).await.unwrap();
            seen.remove(&shard);
            seen.extend(owner.map(|owner| (shard, owner)));
        }
    };
    board.until(&[("ann", 4)]).await;
    follow().await;
    assert_invalid_argument(shards.drain("ann").await);
    let _ben = start(&board, &path, 4, "ben").await;
    board.until(&[("ann", 2), ("ben", 2)]).await;
    for replica in ["ben", "ann"] {
        soon(shards.move_to("shard-0", replica)).await.unwrap();
        assert_eq!(shards.owner("shard-0").await.unwrap().as_deref(), Some(replica));
        board.until(&[("ann", 2), ("ben", 2)]).await;
    }
    assert_invalid_argument(shards.move_to("typo", "ben").await);
    assert_invalid_argument(shards.move_to("shard-0", "typo").await);
    assert_invalid_argument(shards.drain("typo").await);

    soon(shards.drain("ann")).await.unwrap();
    assert!(board.running().values().all(|replica| replica == "ben"));
    ann.shut_down().await;
    let _ann = start(&board, &path, 4, "ann").await;
    eventually(async || children(&zk, &format!("{path}/plan/alive")).await.len() == 2).await;
    assert_invalid_argument(shards.move_to("shard-0", "ann").await);
    board.until(&[("ben", 4)]).await;
    assert!(shards.resume("ann").await.unwrap() && !shards.resume("ann").await.unwrap());
    board.until(&[("ann", 2), ("ben", 2)]).await;
    follow().await;
    eventually(async || owners.all() == seen && owners.get("shard-1").as_ref() == seen.get("shard-1")).await;
}

#[tokio::test]
async fn a_shard_that_always_fails_keeps_no_replica_from_its_share() {
    let (zk, path, board) = (connect().await, fresh_path("shards-bad"), Board::default());
    let backoff = RetryPolicy { initial: Duration::from_millis(1), ..RetryPolicy::default() };
    let start = |id| {
        board.shards(
            Shards::new(&zk, &path, numbered(9), id)
                .min_uptime(Duration::from_secs(1))
                .backoff(backoff.clone()),
            id,
            false,
        )
    };
    let (_ann, _ben) = (start("ann"), start("ben"));
    Shards::dynamic(&zk, &path, "operator").add("bad").await.unwrap();
    let shares = format!("{path}/plan/shares");
    let reports = async |text: &str| {
        let names = children(&zk, &shares).await;
        let reports =
            try_join_all(names.iter().map(async |name| zk.get(&format!("{shares}/{name}")).await)).await;
        reports.unwrap().iter().filter(|(data, _)| String::from_utf8_lossy(data).contains(text)).count()
    };
    eventually(async || {
        reports(r#""avoids":["bad"]"#).await == 2 && reports(r#""bad":"no schema""#).await > 0
    })
    .await;
    eventually(async || reports(r#""is_ready":true"#).await == 2).await;
    let _cy = start("cy");
    board.until(&[("ann", 3), ("ben", 3), ("cy", 3)]).await;
}

#[tokio::test]
async fn the_one_replica_on_which_tasks_work_ends_up_with_all_shards() {
    let (zk, path, board) = (connect().await, fresh_path("shards-broken"), Board::default());
    let backoff = RetryPolicy { initial: Duration::from_millis(1), ..RetryPolicy::default() };
    let start = |id, is_broken| {
        let shards = Shards::new(&zk, &path, numbered(9), id).backoff(backoff.clone());
        board.shards(shards.min_uptime(Duration::from_millis(250)), id, is_broken)
    };
    let _replicas = [start("ann", true), start("ben", true), start("cy", false)];
    board.until(&[("cy", 9)]).await;
}

#[tokio::test]
async fn a_shard_moves_although_its_task_outlasts_the_uptime_before_each_failure() {
    let (zk, path, board) = (connect().await, fresh_path("shards-slow"), Board::default());
    let short = Duration::from_millis(1);
    let backoff = RetryPolicy { initial: short, max: short, ..RetryPolicy::default() };
    let shards = |id| {
        Shards::new(&zk, &path, numbered(1), id).min_uptime(Duration::from_secs(1)).backoff(backoff.clone())
    };
    tokio::spawn(shards("ann").run(async |_, _| sleep(Duration::from_millis(1100)).await));
    eventually(async || shards("operator").owner("shard-0").await.unwrap().is_some()).await;
    let _ben = board.shards(shards("ben"), "ben", false);
    board.until(&[("ben", 1)]).await;
}

#[tokio::test]
async fn a_shard_that_fails_slowly_counts_as_failing_between_its_failures() {
    let (zk, path) = (connect().await, fresh_path("shards-between"));
    let short = Duration::from_millis(1);
    let backoff = RetryPolicy { initial: short, max: short, ..RetryPolicy::default() };
    let runs = Arc::<AtomicUsize>::default();
    let counted = runs.clone();
    // Each run outlasts the time for which a quick failure is reported, and the interval between reports.
    tokio::spawn(Shards::new(&zk, &path, numbered(1), "ann").backoff(backoff).run(async move |_, _| {
        counted.fetch_add(1, Ordering::SeqCst);
        sleep(Duration::from_millis(3500)).await;
    }));
    let shares = format!("{path}/plan/shares");
    eventually(async || runs.load(Ordering::SeqCst) == 3).await;
    let share = format!("{shares}/{}", children(&zk, &shares).await[0]);
    let is_failing =
        async || String::from_utf8_lossy(&zk.get(&share).await.unwrap().0).contains("has returned");
    eventually(is_failing).await;
    while runs.load(Ordering::SeqCst) == 3 {
        assert!(is_failing().await);
        sleep(Duration::from_millis(50)).await;
    }
}

#[tokio::test]
async fn shards_run_on_a_server_without_persistent_watches() {
    let (server, refusals, board) =
        (server_builder().start().unwrap(), Arc::<AtomicUsize>::default(), Board::default());
    let zk =
        connect_to(&relay_without_persistent_watches(server.connect_string(), refusals.clone()).await).await;
    let shards = Shards::new(&zk, "/shards", numbered(2), "ann");
    let _ann = board.shards(shards.clone(), "ann", false);
    board.until(&[("ann", 2)]).await;
    let refused = refusals.load(Ordering::Relaxed);
    shards.add("late").await.unwrap();
    board.until(&[("ann", 3)]).await;
    assert!(refused > 0 && refusals.load(Ordering::Relaxed) == refused, "each refusal costs the connection");
}

#[tokio::test]
async fn a_task_need_not_return_a_result() {
    let (zk, path) = (connect().await, fresh_path("shards-infallible"));
    let (sender, mut started) = tokio::sync::mpsc::unbounded_channel();
    let (first, shards) = (sender.clone(), |name| Shards::new(&zk, &format!("{path}/{name}"), [name], "ann"));
    tokio::spawn(shards("returns").run(async move |shard, _| first.send(shard).unwrap()));
    tokio::spawn(shards("loops").run(async move |shard, _| {
        sender.send(shard).unwrap();
        loop {
            sleep(Duration::from_secs(1)).await;
        }
    }));
    let mut runs = Vec::new();
    while runs.iter().filter(|shard| *shard == "returns").count() < 2 || !runs.contains(&"loops".into()) {
        runs.extend(soon(started.recv()).await);
    }
    assert_eq!(runs.iter().filter(|shard| *shard == "loops").count(), 1);
}

#[tokio::test]
async fn a_replica_hands_over_without_the_planner() {
    let (stalled, path, board) = (connect().await, fresh_path("shards-planner"), Board::default());
    let _ann = board.shards(
        Shards::new(&stalled, &path, numbered(4), "ann").min_uptime(Duration::ZERO),
        "ann",
        false,
    );
    board.until(&[("ann", 4)]).await;
    let ben = start(&board, &path, 4, "ben").await;
    board.until(&[("ann", 2), ("ben", 2)]).await;
    let _gate = stalled.testing().close_gate("shards: planned");
    ben.shut_down().await;
    board.until(&[("ann", 4)]).await;
}

#[tokio::test]
async fn a_repeated_drain_waits_for_the_tasks_too() {
    let (zk, path, board) = (connect().await, fresh_path("shards-drain"), Board::default());
    let (shards, (finish, finished)) =
        (Shards::new(&zk, &path, numbered(1), "ann"), tokio::sync::watch::channel(false));
    let slow = async move |_, _| finished.clone().wait_for(|finished| *finished).await.map(drop);
    tokio::spawn(shards.clone().grace(Duration::from_secs(3600)).run(slow));
    eventually(async || shards.owner("shard-0").await.unwrap().is_some()).await;
    let _ben = start(&board, &path, 1, "ben").await;
    eventually(async || children(&zk, &format!("{path}/plan/alive")).await.len() == 2).await;
    for _ in 0..2 {
        assert!(tokio::time::timeout(Duration::from_millis(500), shards.drain("ann")).await.is_err());
    }
    finish.send_replace(true);
    soon(shards.drain("ann")).await.unwrap();
}

#[tokio::test]
async fn a_replica_that_waits_for_its_locks_shares_with_new_ones() {
    let (zk, path, board) = (connect().await, fresh_path("shards-waiting"), Board::default());
    // The replicas of 0.1.4 hold the locks in the same way.
    let lock = async |shard| {
        DistributedLock::builder(&zk, &format!("{path}/locks/{shard}"))
            .layout(Layout::Kazoo)
            .build()
            .acquire()
            .await
    };
    let locks = try_join_all(numbered(4).into_iter().map(lock)).await.unwrap();
    let shards =
        |id, uptime| Shards::new(&zk, &path, numbered(4), id).min_uptime(Duration::from_secs(uptime));
    let _canary = board.shards(shards("canary", 1), "canary", false);
    sleep(Duration::from_millis(1500)).await;
    let _next = board.shards(shards("next", 3600), "next", false);
    let shares = format!("{path}/plan/shares");
    eventually(async || {
        children(&zk, &format!("{shares}/{}", children(&zk, &shares).await.pop().unwrap_or("none".into())))
            .await
            .len()
            == 2
    })
    .await;
    drop(locks);
    board.until(&[("canary", 2), ("next", 2)]).await;
}

/// The bytes that it takes to start all replicas together, to add a shard, and to stop one replica.
async fn traffic(shards: usize, replicas: usize) -> [usize; 3] {
    let (server, bytes, board) =
        (server_builder().start().unwrap(), Arc::<AtomicUsize>::default(), Board::default());
    let address = counting_relay(server.connect_string(), bytes.clone()).await;
    let connect = async |_| Client::connect(&address).session_timeout(Duration::from_secs(60)).await;
    let clients = try_join_all((0..replicas).map(connect)).await.unwrap();
    let until_even = async |shards: usize, replicas: usize| {
        eventually(async || {
            let mut loads = BTreeMap::<_, usize>::new();
            board.running().into_values().for_each(|replica| *loads.entry(replica).or_default() += 1);
            let is_even =
                loads.values().all(|load| (shards / replicas..=shards.div_ceil(replicas)).contains(load));
            is_even && loads.len() == replicas && loads.values().sum::<usize>() == shards
        })
        .await;
        // Each task then watches its lock.
        let mut before = 0;
        while std::mem::replace(&mut before, bytes.load(Ordering::Relaxed)) + 1000 < before {
            sleep(Duration::from_millis(300)).await;
        }
        bytes.swap(0, Ordering::Relaxed)
    };
    let list = numbered(shards);
    let start = |(number, zk)| {
        let id = format!("replica-{number}");
        board.shards(Shards::new(zk, "/shards", &list, &id).min_uptime(Duration::from_secs(3600)), &id, false)
    };
    let mut running = Vec::from_iter(clients.iter().enumerate().map(start));
    let started = until_even(shards, replicas).await;
    Shards::dynamic(&clients[0], "/shards", "operator").add("another").await.unwrap();
    let added = until_even(shards + 1, replicas).await;
    let planner = connect_to(&server.connect_string()).await.get("/shards/planner").await.unwrap().0;
    running.swap_remove(usize::from(planner == "replica-0")).shut_down().await;
    [started, added, until_even(shards + 1, replicas - 1).await]
}

#[tokio::test]
async fn traffic_follows_what_changes() {
    let ([few, ..], [many, added, _]) = (traffic(400, 2).await, traffic(400, 20).await);
    assert!(
        many < 5 * few && added < many / 50,
        "{few} and {many} bytes for a start, and {added} for a shard"
    );
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "prints the figures of docs/reference/performance.md"]
async fn traffic_figures() {
    for (shards, replicas) in [(1000, 5), (1000, 50), (10_000, 50)] {
        let [started, added, stopped] = traffic(shards, replicas).await.map(|bytes| bytes / 1000);
        println!(
            "{shards} shards, {replicas} replicas: start {started} kB, add a shard {added} kB, stop a replica {stopped} kB"
        );
        assert!(started < 10 * shards, "the start takes more than 10 kB for each shard");
    }
}
