//! Barriers on a real server: an embedded one, or the one that `ZK_TEST_CONNECT` names.

use std::time::Duration;

use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};
use zk_client::Client;
use zk_recipes::{Barrier, BarrierGuard, BarrierLayout, DoubleBarrier, Held, LateArrivalPolicy, RecipeError};
use zk_test_support::{eventually, soon};

use crate::fixtures::{children, connect, end_session, fresh_path};

#[tokio::test]
async fn a_barrier_blocks_all_waiters_until_it_is_removed() {
    let (zk, other, path) = (connect().await, connect().await, fresh_path("barrier"));
    let (local, remote) = (Barrier::new(&zk, &path), Barrier::new(&other, &path));
    soon(local.wait()).await.unwrap();
    local.set().await.unwrap();
    remote.set().await.unwrap();
    assert!(remote.is_set().await.unwrap());
    assert!(!remote.wait_timeout(Duration::from_millis(20)).await.unwrap());
    let waiters: Vec<_> = (0..3)
        .map(|_| {
            let remote = remote.clone();
            tokio::spawn(async move { remote.wait().await })
        })
        .collect();
    eventually(async || other.testing().server_watches() > 0).await;
    assert!(local.remove().await.unwrap());
    // Setting the barrier again does not block the waiters that were already released.
    local.set().await.unwrap();
    for waiter in waiters {
        soon(waiter).await.unwrap().unwrap();
    }
    assert!(local.remove().await.unwrap());
    assert!(!local.remove().await.unwrap());
    eventually(async || other.testing().server_watches() == 0).await;
}

#[tokio::test]
async fn a_removal_whose_reply_is_lost_does_not_remove_the_next_barrier() {
    let (zk, other, path) = (connect().await, connect().await, fresh_path("removal"));
    let barrier = Barrier::new(&zk, &path);
    barrier.set().await.unwrap();
    let gate = zk.testing().close_gate("barrier.remove");
    let removal = tokio::spawn({
        let barrier = barrier.clone();
        async move { barrier.remove().await }
    });
    gate.reached(1).await;
    zk.testing().pause_reads(true);
    drop(gate);
    eventually(async || other.exists(&path).await.unwrap().is_none()).await;
    Barrier::new(&other, &path).set().await.unwrap();
    zk.testing().pause_reads(false);
    zk.testing().kill_connection();
    assert!(soon(removal).await.unwrap().unwrap());
    assert!(barrier.is_set().await.unwrap(), "the next barrier was removed");
}

fn enter(barrier: &DoubleBarrier) -> JoinHandle<Result<BarrierGuard, RecipeError>> {
    let barrier = barrier.clone();
    tokio::spawn(async move { barrier.enter().await })
}

fn leave(inside: BarrierGuard) -> JoinHandle<Result<(), RecipeError>> {
    tokio::spawn(inside.leave())
}

const LAYOUTS: [BarrierLayout; 3] =
    [BarrierLayout::Curator, BarrierLayout::Kazoo, BarrierLayout::Generations];

fn members_dir(path: &str, layout: BarrierLayout, generation: u32) -> String {
    match layout {
        BarrierLayout::Generations => format!("{path}/{generation}"),
        _ => path.to_owned(),
    }
}

#[tokio::test]
async fn members_enter_together_and_leave_together() {
    for layout in LAYOUTS {
        let path = fresh_path("double");
        let zk = connect().await;
        let dir = members_dir(&path, layout, 0);
        let barrier = DoubleBarrier::builder(&zk, &path, 3).layout(layout).id("me").build();
        let mut entering = vec![enter(&barrier), enter(&barrier)];
        eventually(async || children(&zk, &dir).await.len() == 2).await;
        let name = children(&zk, &dir).await.remove(0);
        let dashes = if layout == BarrierLayout::Kazoo { 0 } else { 4 };
        assert_eq!(name.matches('-').count(), dashes, "{name}");
        assert!(
            name.replace('-', "").len() == 32 && name.bytes().all(|b| b == b'-' || b.is_ascii_hexdigit())
        );
        assert!(
            entering.iter().all(|entering| !entering.is_finished()),
            "entered before all members arrived"
        );
        entering.push(enter(&barrier));
        let mut inside = Vec::new();
        for entering in entering {
            inside.push(soon(entering).await.unwrap().unwrap());
        }
        assert_eq!(children(&zk, &dir).await.len(), 4, "expected three member nodes and the ready node");
        let last = inside.pop().unwrap();
        assert!(last.is_held());
        last.fenced().await.unwrap();
        let leaving: Vec<_> = inside.into_iter().map(leave).collect();
        // The member node with the lowest name is deleted last.
        eventually(async || children(&zk, &dir).await.len() <= 3).await;
        assert!(leaving.iter().all(|leaving| !leaving.is_finished()), "left before all members finished");
        soon(last.leave()).await.unwrap();
        for leaving in leaving {
            soon(leaving).await.unwrap().unwrap();
        }
        let remains = children(&zk, &path).await;
        assert!(remains.is_empty(), "{layout:?}: {remains:?}");
        eventually(async || zk.testing().server_watches() == 0).await;
    }
}

#[tokio::test]
async fn a_member_that_times_out_or_cancels_is_not_counted() {
    // CURATOR-80, CURATOR-318.
    for layout in LAYOUTS {
        let (zk, path) = (connect().await, fresh_path("give-up"));
        let dir = members_dir(&path, layout, 0);
        let barrier = DoubleBarrier::builder(&zk, &path, 2).layout(layout).build();
        assert!(matches!(
            barrier.enter_within(Duration::from_millis(50)).await,
            Err(zk_recipes::RecipeError::Timeout(_))
        ));
        eventually(async || children(&zk, &dir).await.is_empty()).await;
        for gate in ["barrier.joined", "barrier.looked"] {
            let closed = zk.testing().close_gate(gate);
            let entering = enter(&barrier);
            closed.reached(1).await;
            entering.abort();
            eventually(async || children(&zk, &dir).await.is_empty()).await;
        }
        let entering = enter(&barrier);
        eventually(async || children(&zk, &dir).await.len() == 1).await;
        assert!(!entering.is_finished());
        let second = soon(barrier.enter()).await.unwrap();
        let first = soon(entering).await.unwrap().unwrap();
        // CURATOR-233, CURATOR-536.
        assert!(!first.leave_timeout(Duration::from_millis(50)).await.unwrap());
        soon(second.leave()).await.unwrap();
        eventually(async || children(&zk, &path).await.is_empty()).await;
    }
}

#[tokio::test]
async fn an_expired_member_does_not_block_others_from_leaving() {
    for layout in LAYOUTS {
        let (zk, expiring, path) = (connect().await, connect().await, fresh_path("dead"));
        let entering = enter(&DoubleBarrier::builder(&expiring, &path, 2).layout(layout).build());
        let inside =
            soon(DoubleBarrier::builder(&zk, &path, 2).layout(layout).build().enter()).await.unwrap();
        let dead = soon(entering).await.unwrap().unwrap();
        let leaving = leave(inside);
        end_session(&expiring).await;
        soon(leaving).await.unwrap().unwrap();
        assert!(matches!(soon(dead.leave()).await, Err(RecipeError::Lost(_))));
        eventually(async || children(&zk, &path).await.is_empty()).await;
    }
}

#[tokio::test]
async fn a_stale_ready_node_does_not_open_the_barrier() {
    let (zk, path) = (connect().await, fresh_path("crashed"));
    zk.create(&path, "").parents(zk_client::Parents::Persistent).await.unwrap();
    zk.create(&format!("{path}/ready"), "").await.unwrap();
    let barrier = DoubleBarrier::new(&zk, &path, 2);
    let first = enter(&barrier);
    let members = async || children(&zk, &path).await.into_iter().filter(|name| name != "ready").count();
    eventually(async || members().await == 1 && children(&zk, &path).await.len() == 1).await;
    sleep(Duration::from_millis(50)).await;
    assert!(!first.is_finished());
    let second = soon(barrier.enter()).await.unwrap();
    let first = soon(first).await.unwrap().unwrap();
    let leaving = leave(first);
    soon(second.leave()).await.unwrap();
    soon(leaving).await.unwrap().unwrap();
    assert!(children(&zk, &path).await.is_empty());
}

#[tokio::test]
async fn a_late_arrival_waits_or_enters_according_to_the_policy() {
    let (zk, path) = (connect().await, fresh_path("surplus"));
    let barrier = DoubleBarrier::new(&zk, &path, 1);
    let inside = soon(barrier.enter()).await.unwrap();
    let late = enter(&barrier);
    assert!(timeout(Duration::from_millis(100), barrier.enter()).await.is_err());
    assert!(!late.is_finished());
    let permissive = DoubleBarrier::builder(&zk, &path, 1).late_arrivals(LateArrivalPolicy::Enter).build();
    let late_guard = soon(permissive.enter()).await.unwrap();
    drop(late_guard);
    soon(inside.leave()).await.unwrap();
    soon(soon(late).await.unwrap().unwrap().leave()).await.unwrap();
    eventually(async || children(&zk, &path).await.is_empty()).await;
}

#[tokio::test]
async fn the_generations_layout_is_reusable_while_members_are_still_leaving() {
    const MEMBERS: usize = 3;
    const ROUNDS: usize = 8;
    let (zk, path) = (connect().await, fresh_path("generations"));
    let mut members = Vec::new();
    for _ in 0..MEMBERS {
        let client = connect().await;
        let barrier = DoubleBarrier::builder(&client, &path, MEMBERS);
        let barrier = barrier.layout(BarrierLayout::Generations).build();
        members.push(tokio::spawn(async move {
            for _ in 0..ROUNDS {
                let inside = barrier.enter().await.unwrap();
                inside.leave().await.unwrap();
            }
            client.close().await.unwrap();
        }));
    }
    for member in members {
        soon(member).await.unwrap();
    }
    assert!(children(&zk, &path).await.is_empty());
    assert_eq!(&zk.get(&path).await.unwrap().0[..], ROUNDS.to_string().as_bytes());
}

#[tokio::test]
async fn a_generation_whose_members_all_expired_is_deleted() {
    let (zk, path) = (connect().await, fresh_path("sweep"));
    let expiring = connect().await;
    let generations =
        |zk: &Client| DoubleBarrier::builder(zk, &path, 1).layout(BarrierLayout::Generations).build();
    let dead = soon(generations(&expiring).enter()).await.unwrap();
    end_session(&expiring).await;
    drop(dead);
    assert_eq!(children(&zk, &format!("{path}/0")).await, ["ready"]);
    let inside = soon(generations(&zk).enter()).await.unwrap();
    assert_eq!(children(&zk, &path).await, ["1"]);
    soon(inside.leave()).await.unwrap();
    assert!(children(&zk, &path).await.is_empty());
}

#[tokio::test]
async fn enter_fails_on_session_expiry_or_node_deletion() {
    let (zk, operator, path) = (connect().await, connect().await, fresh_path("wait"));
    let barrier = DoubleBarrier::new(&zk, &path, 2);
    let entering = enter(&barrier);
    eventually(async || children(&operator, &path).await.len() == 1).await;
    let member = children(&operator, &path).await.remove(0);
    operator.delete(&format!("{path}/{member}")).await.unwrap();
    assert!(matches!(soon(entering).await.unwrap(), Err(RecipeError::NodeDeleted)));
    let entering = enter(&barrier);
    eventually(async || children(&operator, &path).await.len() == 1).await;
    end_session(&zk).await;
    assert!(soon(entering).await.unwrap().unwrap_err().is_session_expired());
    assert!(children(&operator, &path).await.is_empty());
}

#[tokio::test]
async fn a_double_barrier_survives_connection_loss() {
    for layout in LAYOUTS {
        let (zk, other, path) = (connect().await, connect().await, fresh_path("reconnect"));
        let local = DoubleBarrier::builder(&zk, &path, 2).layout(layout).build();
        let remote = DoubleBarrier::builder(&other, &path, 2).layout(layout).build();
        let dir = members_dir(&path, layout, 0);
        let entering = enter(&local);
        eventually(async || children(&other, &dir).await.len() == 1).await;
        zk.testing().pause_dialing(true);
        zk.testing().kill_connection();
        let second = soon(remote.enter()).await.unwrap();
        zk.testing().pause_dialing(false);
        let first = soon(entering).await.unwrap().unwrap();
        let leaving = leave(second);
        zk.testing().kill_connection();
        soon(first.leave()).await.unwrap();
        soon(leaving).await.unwrap().unwrap();
        assert!(children(&other, &path).await.is_empty());
    }
}

#[tokio::test]
async fn a_member_that_cancels_during_a_concurrent_count_is_not_counted() {
    for layout in LAYOUTS {
        let (zk, other, path) = (connect().await, connect().await, fresh_path("give-up-late"));
        let dir = members_dir(&path, layout, 0);
        let barrier = |zk: &Client| DoubleBarrier::builder(zk, &path, 2).layout(layout).build();
        let joined = other.testing().close_gate("barrier.joined");
        let cancelled = enter(&barrier(&other));
        joined.reached(1).await;
        let listed = zk.testing().close_gate("barrier.looked");
        let entering = enter(&barrier(&zk));
        listed.reached(1).await;
        cancelled.abort();
        eventually(async || children(&zk, &dir).await.len() == 1).await;
        // The remaining member lists the children again instead of entering.
        let again = zk.testing().close_gate("barrier.looked");
        drop(listed);
        soon(again.reached(1)).await;
        drop((again, joined));
        let second = soon(barrier(&other).enter()).await.unwrap();
        let first = soon(entering).await.unwrap().unwrap();
        let leaving = leave(first);
        soon(second.leave()).await.unwrap();
        soon(leaving).await.unwrap().unwrap();
    }
}
