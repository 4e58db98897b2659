//! Shared values and counters, tested against an embedded server or the one in `ZK_TEST_CONNECT`.

use std::collections::BTreeSet;
use std::time::Duration;

use tokio::time::sleep;
use zk_client::Client;
use zk_recipes::{
    AtomicInteger, AtomicLong, CachedAtomicLong, Counter, RecipeError, SharedCount, SharedValue, Utf8,
    ValueEvent,
};
use zk_test_support::soon;

use crate::fixtures::{children, connect, fresh_path};

/// The data of the node at `path` in a recorded tree.
fn recorded(text: &str, path: &str) -> String {
    let dump: serde_json::Value = serde_json::from_str(text).unwrap();
    let mut nodes = dump["nodes"].as_array().unwrap().iter();
    nodes.find(|node| node["path"] == path).unwrap()["data_hex"].as_str().unwrap().to_owned()
}

async fn hex(zk: &Client, path: &str) -> String {
    zk.get(path).await.unwrap().0.iter().map(|byte| format!("{byte:02x}")).collect()
}

#[tokio::test]
async fn no_update_is_lost() {
    let path = fresh_path("atomic");
    let mut tasks = Vec::new();
    for _ in 0..4 {
        let zk = connect().await;
        for task in 0..2 {
            let (number, zk) = (AtomicLong::new(&zk, &path), zk.clone());
            let number = if task == 0 { number } else { number.lock_after(2) };
            tasks.push(tokio::spawn(async move {
                let mut seen = Vec::new();
                for _ in 0..10 {
                    seen.push(number.increment().await.unwrap().after);
                }
                drop(zk);
                seen
            }));
        }
    }
    let mut all = BTreeSet::new();
    for task in tasks {
        for value in soon(task).await.unwrap() {
            assert!(all.insert(value), "{value} was returned twice");
        }
    }
    assert!(all.iter().copied().eq(1..=80));
}

#[tokio::test]
async fn atomic_integer_supports_initialize_compare_and_set_and_arithmetic() {
    let (zk, path) = (connect().await, fresh_path("number"));
    let number = AtomicInteger::new(&zk, &path);
    assert_eq!(number.get().await.unwrap(), 0);
    assert!(number.initialize(5).await.unwrap() && !number.initialize(6).await.unwrap());
    assert!(number.compare_and_set(5, 7).await.unwrap() && !number.compare_and_set(5, 8).await.unwrap());
    let step = number.subtract(10).await.unwrap();
    assert_eq!((step.before, step.after), (7, -3));
    number.set(9).await.unwrap();
    assert_eq!(number.get().await.unwrap(), 9);
    zk.set(&path, "no number").await.unwrap();
    assert!(matches!(number.increment().await, Err(RecipeError::BadData(_))));
}

/// Kills the connection repeatedly during increments, then checks the stored value against the
/// number of acknowledged increments.
async fn add_over_connection_losses(exactly_once: bool) {
    let (zk, observer, path) = (connect().await, connect().await, fresh_path("unknown"));
    let number = AtomicLong::new(&zk, &path);
    let number = if exactly_once { number.exactly_once() } else { number };
    number.add(0).await.unwrap();
    let (mut confirmed, mut unknown) = (0, 0);
    for round in 0..40u64 {
        let cut = async {
            sleep(Duration::from_micros(round * 37 % 900)).await;
            zk.testing().kill_connection();
            std::future::pending::<()>().await;
        };
        let added = tokio::select! {
            added = number.increment() => added,
            () = cut => unreachable!(),
        };
        match added {
            Ok(_) => confirmed += 1,
            Err(RecipeError::Unknown { .. }) => unknown += 1,
            Err(error) => panic!("{error}"),
        }
    }
    let value = AtomicLong::new(&observer, &path).get().await.unwrap();
    assert!((confirmed..=confirmed + unknown).contains(&value), "{confirmed} + {unknown}? = {value}");
    if exactly_once {
        assert_eq!(unknown, 0);
        let ops = format!("{path}-ops");
        let empty = async {
            while !children(&observer, &ops).await.is_empty() {
                sleep(Duration::from_millis(5)).await;
            }
        };
        soon(empty).await;
    }
}

#[tokio::test]
async fn increments_are_not_duplicated_when_replies_are_lost() {
    soon(add_over_connection_losses(false)).await;
}

#[tokio::test]
async fn increments_with_markers_are_applied() {
    soon(add_over_connection_losses(true)).await;
}

/// Applies an increment but drops the connection before its reply is read.
async fn increment_with_lost_reply(exactly_once: bool) -> (Result<i64, RecipeError>, i64) {
    let (zk, observer, path) = (connect().await, connect().await, fresh_path("lost-answer"));
    let number = AtomicLong::new(&zk, &path);
    let number = if exactly_once { number.exactly_once() } else { number };
    number.set(4).await.unwrap();
    // This creates the parent node of the markers.
    number.increment().await.unwrap();
    let gate = zk.testing().close_gate("value.writing");
    let write = tokio::spawn(async move { number.increment().await.map(|step| step.after) });
    soon(gate.reached(1)).await;
    zk.testing().pause_reads(true);
    drop(gate);
    let observed = AtomicLong::new(&observer, &path);
    let applied = async {
        while observed.get().await.unwrap() == 5 {
            sleep(Duration::from_millis(5)).await;
        }
    };
    soon(applied).await;
    zk.testing().kill_connection();
    zk.testing().pause_reads(false);
    (soon(write).await.unwrap(), observed.get().await.unwrap())
}

#[tokio::test]
async fn outcome_of_a_lost_reply_is_known_only_with_a_marker() {
    let (outcome, value) = increment_with_lost_reply(false).await;
    assert!(matches!(outcome, Err(RecipeError::Unknown { .. })), "{outcome:?}");
    assert_eq!(value, 6);
    let (outcome, value) = increment_with_lost_reply(true).await;
    assert_eq!((outcome.unwrap(), value), (6, 6));
}

#[tokio::test]
async fn cached_counter_blocks_do_not_overlap() {
    let path = fresh_path("cached");
    let (a, b) = (CachedAtomicLong::new(&connect().await, &path, 10), connect().await);
    let b = CachedAtomicLong::new(&b, &path, 3);
    let mut seen = BTreeSet::new();
    for _ in 0..25 {
        assert!(seen.insert(soon(a.next()).await.unwrap()));
        assert!(seen.insert(soon(b.next()).await.unwrap()));
    }
    assert_eq!(seen.first(), Some(&0));
}

#[tokio::test]
async fn node_data_matches_curator_and_kazoo() {
    let (zk, dir) = (connect().await, fresh_path("layout"));
    zk.create(&dir, "").parents(zk_client::Parents::Persistent).await.unwrap();
    let path = |name: &str| format!("{dir}/{name}");
    let atomic = include_str!("../../../tests/vectors/recipes/curator/atomic.json");
    let long = AtomicLong::new(&zk, &path("long"));
    long.add(5_000_000_000).await.unwrap();
    long.decrement().await.unwrap();
    assert_eq!(hex(&zk, &path("long")).await, recorded(atomic, "/v/atomiclong"));
    AtomicInteger::new(&zk, &path("int")).add(70000).await.unwrap();
    assert_eq!(hex(&zk, &path("int")).await, recorded(atomic, "/v/atomicint"));
    let cached = CachedAtomicLong::new(&zk, &path("cached"), 100);
    assert_eq!((cached.next().await.unwrap(), cached.next().await.unwrap()), (0, 1));
    assert_eq!(hex(&zk, &path("cached")).await, recorded(atomic, "/v/cachedlong"));

    let shared = include_str!("../../../tests/vectors/recipes/curator/shared-count-value.json");
    let count = soon(SharedCount::open(&zk, &path("count"), 7)).await.unwrap();
    assert_eq!(count.add(-49).await.unwrap(), -42);
    assert_eq!(hex(&zk, &path("count")).await, recorded(shared, "/v/sharedcount"));
    let value = SharedValue::open(&zk, &path("value"), &"seed".to_owned(), Utf8).await.unwrap();
    value.set("hello".to_owned()).await.unwrap();
    assert_eq!(hex(&zk, &path("value")).await, recorded(shared, "/v/sharedvalue"));

    let counters = include_str!("../../../tests/vectors/recipes/kazoo/counter.json");
    let counter = Counter::new(&zk, &path("counter"), 0i64);
    counter.add(5).await.unwrap();
    assert_eq!(counter.add(-2).await.unwrap().after, 3);
    assert_eq!(hex(&zk, &path("counter")).await, recorded(counters, "/kz/counter"));
    Counter::new(&zk, &path("float"), 1.0).add(0.5).await.unwrap();
    assert_eq!(hex(&zk, &path("float")).await, recorded(counters, "/kz/counter-float"));
    zk.create(&path("unset"), "").await.unwrap();
    assert_eq!(Counter::new(&zk, &path("unset"), 3i64).get().await.unwrap(), 3);
}

#[tokio::test]
async fn subscribers_see_values_in_order_and_converge_on_the_latest() {
    let (zk, writer, path) = (connect().await, connect().await, fresh_path("shared"));
    let ours = soon(SharedValue::open(&zk, &path, &"seed".to_owned(), Utf8)).await.unwrap();
    // An existing value takes precedence over the seed, even at version 0 (CURATOR-329).
    let theirs = soon(SharedValue::open(&writer, &path, &"other seed".to_owned(), Utf8)).await.unwrap();
    assert_eq!(*theirs.current().unwrap().value, "seed");
    let mut changes = ours.events();
    let write = tokio::spawn(async move {
        for i in 0..100 {
            theirs.set(i.to_string()).await.unwrap();
        }
        theirs
    });
    let mut last = 0;
    loop {
        match soon(changes.next()).await.unwrap() {
            ValueEvent::Changed(now) => {
                assert!(now.mzxid > last, "{} after {last}", now.mzxid);
                last = now.mzxid;
                if *now.value == "99" {
                    break;
                }
            }
            other => panic!("{other:?}"),
        }
    }
    let theirs = soon(write).await.unwrap();
    // An update missed while disconnected is seen after reconnecting (CURATOR-311).
    zk.testing().pause_dialing(true);
    zk.testing().kill_connection();
    let written = theirs.set("missed".to_owned()).await.unwrap();
    zk.testing().pause_dialing(false);
    assert_eq!(*soon(ours.seen(&written)).await.unwrap().value, "missed");

    // Only one of two conditional updates from the same version succeeds.
    let base = ours.current().unwrap();
    assert!(ours.set_if_unchanged(&base, "first".to_owned()).await.unwrap().is_some());
    assert!(theirs.set_if_unchanged(&base, "second".to_owned()).await.unwrap().is_none());
    assert_eq!(*theirs.update(|now| Some(format!("{now}!"))).await.unwrap().value, "first!");
    assert_eq!(*ours.update(|_| None).await.unwrap().value, "first!");
    // Bad data never replaces good data.
    writer.set(&path, [0xff].as_slice()).await.unwrap();
    while !matches!(soon(changes.next()).await.unwrap(), ValueEvent::Invalid { .. }) {}
    assert_eq!(*ours.current().unwrap().value, "first!");
}

/// Expires several sessions in a row.
async fn expire_sessions(zk: &Client) {
    for _ in 0..4 {
        soon(zk.testing().expire_session()).await.unwrap();
        soon(zk.connected()).await.unwrap();
    }
}

#[tokio::test]
async fn an_addition_that_is_cancelled_or_fails_affects_no_other() {
    let (zk, path) = (connect().await, fresh_path("combined"));
    let counter = Counter::new(&zk, &path, 0i64);
    let add = |delta| {
        let counter = counter.clone();
        tokio::spawn(async move { counter.add(delta).await.map(|step| step.after) })
    };
    let gate = zk.testing().close_gate("value.writing");
    let (first, second) = (add(1), add(10));
    soon(gate.reached(1)).await;
    let (never_sent, too_large, last) = (add(100), add(i64::MAX), add(1000));
    tokio::task::yield_now().await;
    for cancelled in [first, never_sent] {
        cancelled.abort();
        cancelled.await.unwrap_err();
    }
    drop(gate);
    assert_eq!(soon(second).await.unwrap().unwrap(), 11);
    assert!(matches!(soon(too_large).await.unwrap(), Err(RecipeError::BadData(_))));
    assert_eq!(soon(last).await.unwrap().unwrap(), 1011);

    // Once all callers have left, nothing more is written.
    let gate = zk.testing().close_gate("value.writing");
    let alone = add(5);
    soon(gate.reached(1)).await;
    alone.abort();
    alone.await.unwrap_err();
    drop(gate);
    tokio::task::yield_now().await;
    assert_eq!(soon(add(1)).await.unwrap().unwrap(), 1012);
}

#[test]
fn an_addition_does_not_depend_on_the_runtime_of_an_earlier_caller() {
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let number = runtime.block_on(async { AtomicLong::new(&connect().await, &fresh_path("runtimes")) });
    let idle = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let mut first = Box::pin(number.increment());
    let _ = idle.block_on(async { futures::poll!(&mut first) });
    assert_eq!(runtime.block_on(async { soon(number.increment()).await }).unwrap().after, 2);
}

/// The session expires between the read and the write of each update.
#[tokio::test]
async fn updates_continue_in_the_next_session() {
    let (zk, path) = (connect().await, fresh_path("next-session"));
    let number = AtomicLong::new(&zk, &path);
    number.add(1).await.unwrap();
    for (gate, number) in [("value.writing", number.clone()), ("marker.send", number.clone().exactly_once())]
    {
        let gate = zk.testing().close_gate(gate);
        let adding = tokio::spawn(async move { number.add(1).await });
        soon(gate.reached(1)).await;
        zk.testing().expire_session().await.unwrap();
        drop(gate);
        soon(adding).await.unwrap().unwrap();
    }
    assert_eq!(number.get().await.unwrap(), 3);
    // Expiry at arbitrary points: acknowledged updates are applied, and no session error is returned.
    let count = soon(SharedCount::open(&zk, &format!("{path}-count"), 0)).await.unwrap();
    let ids = CachedAtomicLong::new(&zk, &format!("{path}-ids"), 1);
    let (mut certain, mut unknown) = (0, 0);
    let work = async {
        loop {
            match number.add(1).await {
                Ok(_) => certain += 1,
                Err(RecipeError::Unknown { .. }) => unknown += 1,
                Err(error) => panic!("{error}"),
            }
            number.get().await.unwrap();
            match count.add(1).await {
                Ok(_) | Err(RecipeError::Unknown { .. }) => {}
                Err(error) => panic!("{error}"),
            }
            ids.next().await.unwrap();
        }
    };
    tokio::select! {
        () = work => unreachable!(),
        () = expire_sessions(&zk) => {}
    }
    let value = number.get().await.unwrap() - 3;
    // The last update was cancelled in flight, so its outcome is unknown.
    unknown += 1;
    assert!((certain..=certain + unknown).contains(&value), "{certain} + {unknown}? = {value}");
}

#[tokio::test]
async fn reading_a_deleted_shared_value_reports_the_missing_node() {
    let (zk, path) = (connect().await, fresh_path("deleted"));
    let value = soon(SharedValue::open(&zk, &path, &"seed".to_owned(), Utf8)).await.unwrap();
    zk.delete(&path).await.unwrap();
    let error = soon(value.update(|_| None)).await.unwrap_err();
    assert_eq!(error.to_string(), format!("{path} does not exist"));
}
