//! Request counts per recipe operation, which must not grow with contention, and the metrics that recipes report.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures::FutureExt;
use futures::future::try_join_all;
use zk_client::{Client, MetricsSink, Mode, OpCode};
use zk_recipes::coordination::EventBus;
use zk_recipes::discovery::balance::Call;
use zk_recipes::discovery::{Instance, ServiceDiscovery};
use zk_recipes::{
    AtomicLong, Counter, DistributedLock, Held, Json, LeaderLatch, SharedCount, TreeCache, Utf8, WorkQueue,
};
use zk_test_support::{eventually, soon};

use crate::fixtures::{self, children, connect, fresh_path};

/// Request counts by operation name.
type Requests = BTreeMap<&'static str, usize>;

/// Metrics sink that records a client's requests and the events that its recipes report.
#[derive(Default, Clone)]
struct RequestCounter {
    requests: Arc<Mutex<Requests>>,
    events: Arc<Mutex<Vec<String>>>,
}

impl MetricsSink for RequestCounter {
    fn request(&self, op: OpCode, _code: Option<i32>, _latency: Duration) {
        *self.requests.lock().unwrap().entry(op.name()).or_default() += 1;
    }

    fn acquired(&self, kind: &'static str, _waited: Duration) {
        self.record(format!("{kind} acquired"));
    }

    fn released(&self, kind: &'static str, _held: Duration, reason: &'static str) {
        self.record(format!("{kind} ended: {reason}"));
    }

    fn leadership(&self, state: &'static str) {
        self.record(format!("latch {state}"));
    }
}

impl RequestCounter {
    fn record(&self, text: String) {
        self.events.lock().unwrap().push(text);
    }

    fn events(&self) -> Vec<String> {
        std::mem::take(&mut self.events.lock().unwrap())
    }

    /// The requests since the last call.
    fn requests(&self) -> Requests {
        std::mem::take(&mut self.requests.lock().unwrap())
    }
}

async fn connect_counted() -> (Client, RequestCounter) {
    let counter = RequestCounter::default();
    let client = Client::connect(&fixtures::server()).session_timeout(Duration::from_secs(60));
    (client.metrics(counter.clone()).await.unwrap(), counter)
}

/// The requests of the cheapest of several runs of `turn`. If the process stalls during a run, that run sends extra
/// requests: writes that prove the session is alive, and a watch on a node that is held for a long time.
async fn fewest_requests(counter: &RequestCounter, mut turn: impl AsyncFnMut()) -> Requests {
    let mut turns = Vec::new();
    for _ in 0..20 {
        counter.requests();
        soon(turn()).await;
        turns.push(counter.requests());
    }
    turns.into_iter().min_by_key(|requests| requests.values().sum::<usize>()).unwrap_or_default()
}

#[tokio::test]
async fn an_uncontended_lock_costs_two_writes_and_one_get_children() {
    let ((zk, counter), path) = (connect_counted().await, fresh_path("cost"));
    let lock = DistributedLock::new(&zk, &path);
    // Creates the directory.
    lock.acquire().await.unwrap().release().await.unwrap();
    let turn =
        fewest_requests(&counter, async || lock.acquire().await.unwrap().release().await.unwrap()).await;
    assert_eq!(turn, [("multi", 2), ("getChildren2", 1)].into());
}

#[tokio::test]
async fn lock_handoff_needs_no_request_regardless_of_the_number_of_waiters() {
    for waiters in [2, 40] {
        let path = fresh_path("hand-over");
        let mut holder = DistributedLock::new(&connect().await, &path).acquire().await.unwrap();
        let mut queue = Vec::new();
        for _ in 0..waiters {
            let (zk, counter) = connect_counted().await;
            let (lock, watched) =
                (DistributedLock::new(&zk, &path), zk.testing().close_gate("line: watched"));
            let waiter = tokio::spawn(async move { lock.acquire().await.unwrap() });
            soon(watched.reached(1)).await;
            drop(watched);
            counter.requests();
            queue.push((waiter, counter));
        }
        for (position, (waiter, counter)) in queue.into_iter().enumerate() {
            // All but the first list the queue once more, when their predecessor acquires.
            let mut listed = Requests::new();
            eventually(async || {
                listed.extend(counter.requests());
                position == 0 || !listed.is_empty()
            })
            .await;
            assert!(position == 0 || listed == [("getChildren2", 1)].into(), "{listed:?}");
            holder.release().await.unwrap();
            holder = soon(waiter).await.unwrap();
            let mut requests = counter.requests();
            // A `multi` renews the lease if a slow machine prolonged the wait.
            requests.remove("multi");
            assert_eq!(requests, Requests::new(), "waiter {position} of {waiters}");
            assert!(holder.is_held());
        }
    }
}

#[tokio::test]
async fn claim_cost_is_independent_of_queue_length() {
    for length in [25, 500] {
        let ((zk, counter), path) = (connect_counted().await, fresh_path("claim-cost"));
        let queue: WorkQueue<String, Utf8> = WorkQueue::<String>::builder(&zk, &path).codec(Utf8).build();
        let items: Vec<String> = (0..length).map(|item| item.to_string()).collect();
        queue.put_many(&items).await.unwrap();
        let (observer, locks) = (connect().await, format!("{path}-locks"));
        let turn = async || {
            soon(queue.claim()).await.unwrap().done().await.unwrap();
            // The receipt is deleted in the background.
            eventually(async || children(&observer, &locks).await.is_empty()).await;
        };
        turn().await;
        let turn = fewest_requests(&counter, turn).await;
        assert_eq!(
            turn,
            [("create2", 1), ("delete", 1), ("getData", 1), ("multi", 1)].into(),
            "{length} items"
        );
    }
}

#[tokio::test]
async fn a_cache_reads_nothing_when_a_session_with_many_nodes_ends() {
    let ((zk, counter), owner, path) = (connect_counted().await, connect().await, fresh_path("cost-cache"));
    owner.ensure_path(&path).await.unwrap();
    let nodes = (0..5000).map(|n| format!("{path}/{n}"));
    nodes.fold(owner.multi(), |multi, node| multi.create(&node, "", Mode::Ephemeral)).commit().await.unwrap();
    let cache = TreeCache::start(&zk, &path).await.unwrap();
    counter.requests();
    // The events arrive together.
    zk.testing().pause_reads(true);
    owner.close().await.unwrap();
    zk.testing().pause_reads(false);
    eventually(async || cache.snapshot().len() == 1).await;
    assert_eq!(counter.requests(), Requests::new());
}

#[tokio::test]
async fn concurrent_additions_through_one_handle_share_a_write() {
    let ((zk, counter), path) = (connect_counted().await, fresh_path("cost-additions"));
    let (long, decimal) =
        (AtomicLong::new(&zk, &format!("{path}/a")), Counter::new(&zk, &format!("{path}/b"), 0));
    let count = SharedCount::open(&zk, &format!("{path}/c"), 0).await.unwrap();
    tokio::try_join!(long.add(0), decimal.add(0)).unwrap();
    counter.requests();
    let add = async |_| {
        let (long, decimal, count) = tokio::try_join!(long.increment(), decimal.add(1), count.add(1))?;
        Ok::<_, zk_recipes::RecipeError>([long.before + 1, long.after, decimal.after, count.into()])
    };
    let results = soon(try_join_all((0..100).map(add))).await.unwrap();
    for index in 0..4 {
        let values = std::collections::BTreeSet::from_iter(results.iter().map(|result| result[index]));
        assert!(values.into_iter().eq(1..=100));
    }
    assert_eq!(counter.requests()["setData"], 3);
}

#[tokio::test]
async fn a_publisher_does_not_list_the_history() {
    let ((zk, counter), root) = (connect_counted().await, fresh_path("cost-bus"));
    let bus = EventBus::<u32>::new(&zk, &root, "log", Json).history(150);
    for number in 0..500 {
        bus.publish(&number).await.unwrap();
    }
    // The five sweeps list only the consumers.
    assert_eq!(counter.requests()["getChildren2"], 5);
    let oldest = async || children(&zk, &format!("{root}/events/log")).await.into_iter().min().unwrap();
    assert_eq!(oldest().await, "e-0000000350");

    // The events before a gap are deleted too.
    for number in [351, 355] {
        zk.delete(&format!("{root}/events/log/e-{number:010}")).await.unwrap();
    }
    for number in 500..800 {
        bus.publish(&number).await.unwrap();
    }
    assert_eq!(oldest().await, "e-0000000650");
}

#[tokio::test]
async fn a_consumer_whose_calls_are_cancelled_reads_no_event_twice() {
    let ((zk, counter), root) = (connect_counted().await, fresh_path("cost-cancelled"));
    let bus = EventBus::<u32>::new(&zk, &root, "log", Json);
    try_join_all((0..300).map(async |_| bus.publish(&7).await)).await.unwrap();
    let mut consumer = bus.consumer("impatient").await.unwrap();
    consumer.next().await.unwrap();
    counter.requests();
    let catch_up = async {
        for _ in 1..300 {
            while consumer.next().now_or_never().transpose().unwrap().is_none() {
                tokio::task::yield_now().await;
            }
        }
    };
    soon(catch_up).await;
    // A stall can cost a batch, and the consumer's lock watches its node.
    assert!(counter.requests()["getData"] < 600);
}

#[test]
fn a_pick_makes_no_list_of_the_instances() {
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let (provider, _registrations) = runtime.block_on(async {
        let discovery = ServiceDiscovery::new(&connect().await, &fresh_path("cost-pick"));
        let register = |n: u32| discovery.register(Instance::new("shop", n.to_string(), "10.0.0.7"));
        let registrations = try_join_all((0..20).map(register)).await.unwrap();
        (
            discovery.provider("shop").down_after(1, Duration::from_secs(3600)).start().await.unwrap(),
            registrations,
        )
    });
    let pick = || provider.pick(Call::default()).unwrap();
    let failed = pick();
    failed.failed();
    pick();
    let picks = allocation_counter::measure(|| (0..1000).for_each(|_| assert_ne!(pick().id, failed.id)));
    assert_eq!(picks.count_total, 0);
}

#[tokio::test]
async fn recipes_report_acquisitions_releases_and_leadership_changes() {
    let ((zk, counter), path) = (connect_counted().await, fresh_path("report"));
    let lock = DistributedLock::new(&zk, &path);
    lock.acquire().await.unwrap().release().await.unwrap();
    let guard = lock.acquire().await.unwrap();
    connect().await.delete(guard.path()).await.unwrap();
    soon(guard.lost()).await;
    drop(guard);
    assert_eq!(
        counter.events(),
        ["lock acquired", "lock ended: released", "lock acquired", "lock ended: node_deleted"]
    );
    let latch = LeaderLatch::start(&zk, &format!("{path}-latch"), "a").await.unwrap();
    soon(latch.await_leadership()).await.unwrap();
    latch.close().await.unwrap();
    let mut events = counter.events();
    events.retain(|event| event != "latch waiting");
    assert_eq!(
        events,
        ["latch acquired", "latch leading", "latch ended: released", "latch lost", "latch closed"]
    );
}
