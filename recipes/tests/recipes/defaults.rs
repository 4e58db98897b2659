//! The obvious program, with the default settings.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::FutureExt;
use tokio::sync::oneshot;
use tokio::time::sleep;
use zk_client::{Acl, Auth, Client, Mode, Perms};
use zk_recipes::coordination::*;
use zk_recipes::*;
use zk_test_support::{eventually, soon};

use crate::fixtures::*;

#[tokio::test]
async fn a_lost_lock_says_so_at_its_release_and_in_a_fenced_write() {
    let (zk, path) = (connect().await, fresh_path("lost"));
    let guard = DistributedLock::new(&zk, &path).acquire().await.unwrap();
    let missing = guard.fenced().set(&format!("{path}-missing"), "", None).commit().await.unwrap_err();
    assert!(missing.is_no_node() && !missing.is_lost(), "{missing}");
    zk.delete(guard.path()).await.unwrap();
    let fenced = guard.fenced().set(&path, "", None).commit().await.unwrap_err();
    assert!(fenced.is_lost() && !fenced.is_no_node(), "{fenced}");
    assert!(matches!(fenced.into(), RecipeError::Lost(_)));
    soon(guard.lost()).await;
    assert!(matches!(guard.release().await, Err(RecipeError::Lost(LossReason::NodeDeleted))));

    // A holder does not watch its node at first.
    let guard = DistributedLock::new(&zk, &path).acquire().await.unwrap();
    zk.delete(guard.path()).await.unwrap();
    assert!(matches!(guard.release().await, Err(RecipeError::Lost(LossReason::NodeDeleted))));
}

#[tokio::test]
async fn waiting_for_the_enclosing_hold_is_an_error() {
    let (zk, path) = (connect().await, fresh_path("nested"));
    let is_deadlock = |result: Result<Result<()>>| matches!(result, Ok(Err(RecipeError::Deadlock(_))));
    let lock = DistributedLock::new(&zk, &path);
    assert!(is_deadlock(soon(lock.with(async |_| lock.with(async |_| ()).await)).await));
    // The lock is free again, and a caller beside the holder just waits.
    let (first, second) =
        soon(async { tokio::join!(lock.with(async |_| ()), lock.with(async |_| ())) }).await;
    assert!(first.is_ok() && second.is_ok());

    let shared = RwLock::new(&zk, &format!("{path}-rw"));
    let read = shared.read().await.unwrap();
    assert!(matches!(soon(read.while_held(shared.read())).await, Ok(Ok(_))));
    assert!(is_deadlock(soon(read.while_held(async { shared.write().await.map(drop) })).await));

    let single = SingleNodeLock::new(&zk, &format!("{path}-single"));
    let guard = single.acquire("").await.unwrap();
    assert!(is_deadlock(soon(guard.while_held(async { single.acquire("").await.map(drop) })).await));

    let semaphore = Semaphore::new(&zk, &format!("{path}-permits"), 2);
    let lease = semaphore.acquire().await.unwrap();
    assert!(matches!(soon(lease.while_held(semaphore.acquire())).await, Ok(Ok(_))));
    assert!(is_deadlock(soon(lease.while_held(async { semaphore.acquire_many(2).await.map(drop) })).await));
}

#[tokio::test]
async fn a_task_that_never_asks_for_the_stop_signal_gets_the_grace() {
    let (zk, path) = (connect().await, fresh_path("grace"));
    let (started, finished) = (Arc::new(tokio::sync::Notify::new()), Arc::new(AtomicBool::new(false)));
    let (shutdown, outcome) = (started.clone().notified_owned(), finished.clone());
    let task = async move |_| {
        started.notify_one();
        tokio::task::spawn_blocking(|| std::thread::sleep(Duration::from_millis(200))).await?;
        finished.store(true, Ordering::SeqCst);
        anyhow::Ok(())
    };
    soon(tokio::spawn(Singleton::new(&zk, &path, "ann").run_until(shutdown, task))).await.unwrap().unwrap();
    assert!(outcome.load(Ordering::SeqCst));
}

#[tokio::test]
async fn blocking_work_holds_the_successor_back_after_its_guard_is_dropped_or_released() {
    let (zk, path) = (connect().await, fresh_path("blocking"));
    let lock = DistributedLock::new(&zk, &path);
    for releases in [false, true] {
        let guard = soon(lock.acquire()).await.unwrap();
        let (finish, finished) = oneshot::channel::<()>();
        assert!(guard.spawn_blocking(move || finished.blocking_recv()).now_or_never().is_none());
        match releases {
            true => soon(guard.release()).await.unwrap(),
            false => drop(guard),
        }
        assert!(lock.try_acquire().await.unwrap_err().is_busy());
        drop(finish);
    }
    soon(lock.acquire()).await.unwrap().release().await.unwrap();
}

/// Waits until a session without heartbeats, which is as short as those of [`impatient`], has expired.
async fn outlast_a_silent_session() {
    let witness = impatient().await;
    let node = fresh_path("witness");
    witness.create(&node, "").ephemeral().parents(zk_client::Parents::Persistent).await.unwrap();
    witness.detach().await.unwrap();
    let zk = connect().await;
    eventually(async || zk.exists(&node).await.unwrap().is_none()).await;
}

/// Ends a runtime without waiting for its threads.
struct ShutDown(Option<tokio::runtime::Runtime>);

impl Drop for ShutDown {
    fn drop(&mut self) {
        self.0.take().unwrap().shutdown_background();
    }
}

#[tokio::test]
async fn blocking_work_holds_the_successor_back_after_its_runtime_has_ended() {
    let (zk, path) = (connect().await, fresh_path("exit"));
    let (finish, finished) = oneshot::channel::<()>();
    let held = path.clone();
    let process = tokio::task::spawn_blocking(move || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(async {
            let guard = DistributedLock::new(&impatient().await, &held).acquire().await.unwrap();
            let (start, started) = oneshot::channel();
            let work = guard.spawn_blocking(move || (start.send(()), finished.blocking_recv()));
            assert!(work.now_or_never().is_none());
            started.await.unwrap();
        });
        // As when `main` panics.
        let _shutdown = ShutDown(Some(runtime));
        std::panic::resume_unwind(Box::new(()));
    });
    process.await.unwrap_err();
    outlast_a_silent_session().await;
    let successor = DistributedLock::new(&zk, &path);
    assert!(successor.try_acquire().await.unwrap_err().is_busy());
    drop(finish);
    drop(soon(successor.acquire()).await.unwrap());
}

#[tokio::test]
async fn a_close_waits_for_blocking_work() {
    let (zk, other, path) = (impatient().await, connect().await, fresh_path("closed"));
    let guard = DistributedLock::new(&zk, &path).acquire().await.unwrap();
    let (finish, finished) = oneshot::channel::<()>();
    assert!(guard.spawn_blocking(move || finished.blocking_recv()).now_or_never().is_none());
    let close = tokio::spawn(zk.close());
    outlast_a_silent_session().await;
    let successor = DistributedLock::new(&other, &path);
    assert!(successor.try_acquire().await.unwrap_err().is_busy());
    assert!(!guard.is_held() && !close.is_finished());
    drop(finish);
    soon(close).await.unwrap().unwrap();
    drop(successor.try_acquire().await.unwrap());
}

#[tokio::test]
async fn blocking_work_holds_back_the_next_leader() {
    let (zk, path) = (connect().await, fresh_path("blocking-leader"));
    let term = LeaderLatch::start(&zk, &path, "ann").await.unwrap().into_leadership().await.unwrap();
    let (finish, finished) = oneshot::channel::<()>();
    assert!(term.spawn_blocking(move || finished.blocking_recv()).now_or_never().is_none());
    soon(term.release()).await.unwrap();
    assert_eq!(children(&zk, &path).await.len(), 1);
    drop(finish);
    eventually(async || children(&zk, &path).await.is_empty()).await;
}

#[tokio::test]
async fn a_downgrade_waits_for_blocking_work() {
    let lock = RwLock::new(&connect().await, &fresh_path("blocking-writer"));
    let write = lock.write().await.unwrap();
    let (finish, finished) = oneshot::channel::<()>();
    assert!(write.spawn_blocking(move || finished.blocking_recv()).now_or_never().is_none());
    let mut downgrade = Box::pin(write.downgrade());
    assert!(tokio::time::timeout(Duration::from_millis(300), &mut downgrade).await.is_err());
    drop(finish);
    drop(soon(downgrade).await.unwrap());
}

#[tokio::test]
async fn a_durable_lock_reports_a_kazoo_contender_that_cannot_see_it() {
    let (zk, path) = (connect().await, fresh_path("durable-kazoo"));
    let guard = DistributedLock::builder(&zk, &path).durable(true).build().acquire().await.unwrap();
    let kazoo = format!("{path}/6f1c0c1e5a4b4c0f8a3d2e1f0a9b8c7d__lock__");
    zk.create(&kazoo, "").ephemeral().sequential().await.unwrap();
    soon(guard.lost()).await;
}

#[tokio::test]
async fn a_task_may_fail_with_any_error_and_its_causes_are_logged() {
    #[derive(Debug, thiserror::Error)]
    #[error("cannot open")]
    struct Outer(#[source] std::io::Error);

    let log = capture_log();
    let (zk, path) = (connect().await, fresh_path("causes"));
    let logged = eventually(async || log().contains("cannot open: no disk"));
    let task =
        async |_| -> Result<(), Box<dyn std::error::Error>> { Err(Outer(std::io::Error::other("no disk")))? };
    Singleton::new(&zk, &path, "ann").run_until(logged, task).await.unwrap();
}

#[tokio::test]
async fn a_take_that_is_cancelled_after_any_number_of_polls_loses_no_item() {
    let (zk, path) = (connect().await, fresh_path("cancelled-take"));
    let mut taken = Vec::new();
    for item in 0..24 {
        let queue = FifoQueue::<u32>::new(&zk, &path);
        queue.put(&item).await.unwrap();
        let mut take = Box::pin(queue.take());
        for _ in 0..item / 2 {
            if let Some(item) = (&mut take).now_or_never() {
                taken.push(item.unwrap());
                break;
            }
            // The request is sent and answered, but the reply is not seen.
            zk.exists("/").await.unwrap();
        }
        drop(take);
        drop(queue);
        taken.extend(FifoQueue::<u32>::new(&zk, &path).try_take().await.unwrap());
    }
    assert_eq!(taken, Vec::from_iter(0..24));
    eventually(async || children(&zk, &format!("{path}-ops")).await.is_empty()).await;
}

/// Polls a new call after each round trip, as a `select!` beside a fast timer does.
async fn beside_a_timer<T>(zk: &Client, mut call: impl AsyncFnMut() -> T) -> T {
    for _ in 0..1000 {
        if let Some(output) = call().now_or_never() {
            return output;
        }
        zk.exists("/").await.unwrap();
    }
    panic!("the call makes no progress");
}

#[tokio::test]
async fn calls_that_are_always_cancelled_still_make_progress() {
    let (zk, path) = (connect().await, fresh_path("starved"));
    let queue = FifoQueue::<u32>::new(&zk, &path);
    for item in 0..3 {
        queue.put(&item).await.unwrap();
        assert_eq!(beside_a_timer(&zk, async || queue.take().await).await.unwrap(), item);
    }
}

/// Cancels a take that has removed the only item.
async fn abandon_take(queue: &FifoQueue<u32>) {
    queue.put(&7).await.unwrap();
    while !queue.is_empty().await.unwrap() {
        assert!(queue.take().now_or_never().is_none());
    }
}

#[tokio::test]
async fn an_item_that_no_call_claims_returns_after_a_while_or_at_the_close() {
    let (zk, other, path) = (connect().await, connect().await, fresh_path("unclaimed"));
    let (queue, successor) = (FifoQueue::new(&zk, &path), FifoQueue::<u32>::new(&other, &path));
    abandon_take(&queue).await;
    assert_eq!(soon(successor.take()).await.unwrap(), 7);
    abandon_take(&queue).await;
    zk.close().await.unwrap();
    assert_eq!(soon(successor.take()).await.unwrap(), 7);
}

/// Polls a take until the server has removed the only item, but not until it returns.
async fn half_take(queue: FifoQueue<u32>) -> futures::future::BoxFuture<'static, Result<u32>> {
    queue.put(&7).await.unwrap();
    let taking = queue.clone();
    let mut take = async move { taking.take().await }.boxed();
    while !queue.is_empty().await.unwrap() {
        assert!((&mut take).now_or_never().is_none());
    }
    take
}

#[tokio::test]
async fn an_item_returns_if_its_take_outlives_the_client_or_the_runtime() {
    let (zk, other, path) = (connect().await, connect().await, fresh_path("shutdown"));
    let successor = FifoQueue::<u32>::new(&other, &path);
    let take = half_take(FifoQueue::new(&zk, &path)).await;
    zk.close().await.unwrap();
    assert_eq!(successor.try_take().await.unwrap(), Some(7));
    assert!(matches!(take.await, Err(RecipeError::Client(zk_client::Error::Closed))));

    for has_thread in [false, true] {
        let path = path.clone();
        let process = tokio::task::spawn_blocking(move || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
            let take = runtime.block_on(async {
                let zk = connect().await;
                let guard = DistributedLock::new(&zk, &format!("{path}-lock")).acquire().await.unwrap();
                let take = half_take(FifoQueue::new(&zk, &path)).await;
                if has_thread {
                    let work = guard.spawn_blocking(|| std::thread::sleep(Duration::from_millis(200)));
                    assert!(work.now_or_never().is_none());
                    // The runtime ends before it has sent the reversal.
                    drop(take);
                    return None;
                }
                Some(take)
            });
            drop(runtime);
            drop(take);
        });
        process.await.unwrap();
        assert_eq!(successor.try_take().await.unwrap(), Some(7), "{has_thread}");
    }
}

#[tokio::test]
async fn an_item_returns_although_the_connection_breaks_during_the_close() {
    let (zk, other, path) = (connect().await, connect().await, fresh_path("cut-close"));
    let _take = half_take(FifoQueue::new(&zk, &path)).await;
    let mut close = Box::pin(zk.clone().close());
    assert!((&mut close).now_or_never().is_none());
    zk.testing().kill_connection();
    soon(close).await.unwrap();
    assert_eq!(FifoQueue::<u32>::new(&other, &path).try_take().await.unwrap(), Some(7));
}

#[tokio::test]
async fn a_consumer_that_may_create_nothing_loses_no_item() {
    let root = fresh_path("take-only");
    let (zk, path, markers) = (connect().await, format!("{root}/queue"), format!("{root}/queue-ops"));
    let queue = FifoQueue::<u32>::new(&zk, &path);
    let only = |perms| vec![Acl { perms, ..Acl::open() }];
    for item in 0..2 {
        queue.put(&item).await.unwrap();
    }
    zk.ensure_path(&markers).await.unwrap();
    zk.create(&format!("{markers}/keep"), "").await.unwrap();
    zk.set_acl(&path, &only(Perms::READ | Perms::DELETE), None).await.unwrap();
    // The put-back is refused.
    while queue.len().await.unwrap() == 2 {
        assert!(queue.take().now_or_never().is_none());
    }
    eventually(async || children(&zk, &markers).await.len() == 1).await;
    assert_eq!(queue.try_take().await.unwrap(), Some(0));
    // So is the marker.
    zk.set_acl(&markers, &only(Perms::READ), None).await.unwrap();
    assert_eq!(queue.try_take().await.unwrap(), Some(1));
}

#[test]
fn json_refuses_what_its_type_cannot_decode() {
    #[derive(serde::Serialize, serde::Deserialize)]
    #[serde(tag = "type")]
    enum Event {
        Order { lines: BTreeMap<u32, u32> },
    }
    let error = Json.encode(&Event::Order { lines: [(1, 2)].into() }).unwrap_err();
    assert!(error.to_string().contains("could not be decoded again"), "{error}");
}

#[test]
fn json_is_exact_or_refuses() {
    fn round_trip<T: serde::Serialize + serde::de::DeserializeOwned>(value: &T) -> Option<T> {
        Json.encode(value).ok().map(|data| Json.decode(&data).unwrap())
    }
    let mut random = fastrand::Rng::with_seed(1);
    for _ in 0..20_000 {
        let (double, single) = (f64::from_bits(random.u64(..)), f32::from_bits(random.u32(..)));
        for double in [double, random.f64() * 1000.0] {
            let expected = double.is_finite().then_some(double.to_bits());
            assert_eq!(round_trip(&vec![Some(double)]).map(|all| all[0].unwrap().to_bits()), expected);
        }
        assert_eq!(round_trip(&single).map(f32::to_bits), single.is_finite().then_some(single.to_bits()));
    }
    assert_eq!(round_trip(&Some(f64::INFINITY)), None);
    assert_eq!(round_trip(&Some(None::<u8>)), None);
    assert_eq!(round_trip(&(None::<u8>, Some(Some(u128::MAX)))), Some((None, Some(Some(u128::MAX)))));
    let nested = |depth| (0..depth).fold(serde_json::json!(0), |inner, _| serde_json::json!([inner]));
    assert_eq!(round_trip(&nested(127)), Some(nested(127)));
    assert_eq!(round_trip(&nested(128)), None);
}

async fn restricted_client(root: &str) -> Client {
    let zk = Client::connect(&server()).session_timeout(SESSION_TIMEOUT).auth(Auth::digest("ann", "secret"));
    let zk = zk.await.unwrap();
    zk.create(root, "").parents(zk_client::Parents::Persistent).acl(vec![Acl::creator_all()]).await.unwrap();
    zk
}

#[tokio::test]
async fn every_recipe_inherits_the_restriction_of_its_ancestor() -> anyhow::Result<()> {
    let root = fresh_path("restricted");
    let zk = restricted_client(&root).await;
    let at = |name: &str| format!("{root}/in/{name}");
    let delayed = DistributedLock::builder(&zk, &at("lock")).lock_delay(Duration::from_secs(1));
    let guard = delayed.at_least(Duration::from_secs(1)).build().acquire().await?;
    guard.fenced().create(&at("fenced"), "", Mode::Persistent).commit().await?;
    BarrierQueue::create(&zk, &at("turns"), 1).await?;
    let _held = (
        RwLock::new(&zk, &at("rw")).write().await?.downgrade().await?,
        SingleNodeLock::new(&zk, &at("single")).acquire("").await?,
        Semaphore::new(&zk, &at("semaphore"), 2).acquire().await?,
        NonBlockingLease::new(&zk, &at("lease"), "a").try_acquire(Duration::from_secs(60)).await?,
        LeaderLatch::start(&zk, &at("latch"), "a").await?.into_leadership().await?,
        DoubleBarrier::new(&zk, &at("double"), 1).enter().await?,
        BarrierQueue::open(&zk, &at("turns")).join("a").await?,
    );
    let _present = (
        GroupMember::join(&zk, &at("group"), "a", "").await?,
        Heartbeat::start(&zk, &at("app"), "a", "").await?,
        Progress::start(&zk, &at("app"), "task", "a", 1).await?,
        Agent::start(&zk, &at("app"), "a").await?,
        Partitioner::start(&zk, &at("party"), ["a"], "a").await?,
        naming::Resolver::new(&zk, &at("names")).announce("a", &naming::Endpoint::new("host", 1)).await?,
        discovery::ServiceDiscovery::new(&zk, &at("services"))
            .register(discovery::Instance::new("a", "b", "c"))
            .await?,
        SharedValue::open(&zk, &at("value/shared"), &1, Json).await?,
    );
    Barrier::new(&zk, &at("barrier")).set().await?;
    FifoQueue::new(&zk, &at("fifo")).put(&1).await?;
    let work = WorkQueue::new(&zk, &at("work"));
    work.put(&1).await?;
    let _claim = work.claim().await?;
    ConfigWatch::open(&zk, &at("config"), Json).await?.publish(&1).await?;
    Signal::open(&zk, &at("app"), "signal", Json).await?.raise(&1).await?;
    let bus = EventBus::new(&zk, &at("app"), "bus", Json);
    bus.publish(&1).await?;
    bus.consumer("a").await?;
    Scheduler::new(&zk, &at("app")).assign("job", "a", "").await?;
    AtomicLong::new(&zk, &at("atomic")).increment().await?;
    IdGenerator::new(&zk, &at("ids")).register("id-").await?;
    Partitioner::set_items(&zk, &at("items"), ["a"]).await?;
    jobs::JobQueue::<u32, u32>::new(&zk, &at("jobs")).submit("a", &1).await?;
    zk.ensure_path(&at("ensured/directory")).await?;
    zk.put_as(&at("put"), &1).await?;
    zk.update(&at("updated"), |_| Some(1)).await?;

    assert!(count_restricted(&zk, vec![root]).await > 70);
    Ok(())
}

/// Counts these nodes and their descendants, none of which may be open.
async fn count_restricted(zk: &Client, mut nodes: Vec<String>) -> usize {
    let mut count = 0;
    while let Some(node) = nodes.pop() {
        let Ok((acl, _)) = zk.acl(&node).await else { continue };
        assert!(!acl.iter().any(Acl::is_world), "{node} is open");
        nodes.extend(children(zk, &node).await.iter().map(|name| format!("{node}/{name}")));
        count += 1;
    }
    count
}

#[tokio::test]
async fn the_nodes_beside_a_restricted_recipe_are_restricted() -> anyhow::Result<()> {
    let root = fresh_path("beside");
    let [config, work, lock] = ["config", "work", "lock"].map(|name| format!("{root}/{name}"));
    let zk = restricted_client(&config).await;
    for path in [&work, &lock] {
        zk.create(path, "").acl(vec![Acl::creator_all()]).await?;
    }
    zk.set(&config, "0").await?;
    ConfigWatch::open(&zk, &config, Json).await?.publish(&1).await?;
    let queue = WorkQueue::new(&zk, &work);
    queue.put(&1).await?;
    let _claim = queue.claim().await?;
    let _guard =
        DistributedLock::builder(&zk, &lock).at_least(Duration::from_secs(1)).build().acquire().await?;

    let beside = vec![format!("{config}@history"), format!("{work}-locks"), format!("{lock}-ext")];
    assert!(count_restricted(&zk, beside).await >= 6);
    Ok(())
}

#[tokio::test]
async fn a_client_that_cannot_copy_an_acl_changes_nothing_and_names_the_remedy() -> anyhow::Result<()> {
    let root = fresh_path("operator");
    let operator = restricted_client(&root).await;
    let zk = Client::connect(&server()).auth(Auth::digest("app", "secret")).await?;
    let uses = Perms::READ | Perms::WRITE | Perms::CREATE | Perms::DELETE;
    // Each user's entry is added by that user.
    operator.set_acl(&root, &[Acl::creator_all(), Acl::open()], None).await?;
    let mut acl = zk.acl(&root).await?.0;
    acl.retain(|entry| !entry.is_world());
    acl.push(Acl { perms: uses, ..Acl::creator_all() });
    zk.set_acl(&root, &acl, None).await?;
    let path = format!("{root}/queue");
    FifoQueue::new(&operator, &path).put(&1).await?;
    let queue = FifoQueue::<u32>::new(&zk, &path);
    for error in [queue.put(&2).await.unwrap_err(), queue.take().await.unwrap_err()] {
        assert!(error.to_string().contains("give the client a default ACL"), "{error}");
    }
    assert_eq!(FifoQueue::<u32>::new(&zk.with_default_acl(acl), &path).take().await?, 1);
    Ok(())
}

#[tokio::test]
async fn a_restriction_that_the_client_has_just_set_applies_at_once() -> anyhow::Result<()> {
    let root = fresh_path("just-set");
    let zk = restricted_client(&format!("{root}/private")).await;
    zk.put_as(&format!("{root}/open"), &1).await?;
    zk.set_acl(&root, &[Acl::creator_all()], None).await?;
    zk.put_as(&format!("{root}/secret"), &1).await?;
    assert_eq!(count_restricted(&zk, vec![format!("{root}/secret")]).await, 1);

    let (dir, secret) = (fresh_path("recreated"), |dir| format!("{dir}/secret"));
    zk.ensure_path(&secret(&dir)).await?;
    let restricted = zk_client::CreateOp::new(&dir, "").acl(vec![Acl::creator_all()]);
    zk.multi().delete(&secret(&dir), None).delete(&dir, None).create_with(restricted).await?;
    zk.put_as(&secret(&dir), &1).await?;
    assert_eq!(count_restricted(&zk, vec![dir.clone()]).await, 2);
    Ok(())
}

#[tokio::test]
async fn a_hidden_entry_is_not_extended_to_the_other_identities_of_a_client() -> anyhow::Result<()> {
    let root = fresh_path("identities");
    let zk = restricted_client(&root).await;
    let uses = Perms::READ | Perms::WRITE | Perms::CREATE | Perms::DELETE;
    zk.set_acl(&root, &[Acl { perms: uses, ..Acl::creator_all() }], None).await?;
    zk.authenticate(Auth::digest("team", "secret")).await?;
    let error = zk.put_as(&format!("{root}/secret"), &1).await.unwrap_err();
    assert!(error.to_string().contains("give the client a default ACL"), "{error}");
    Ok(())
}

#[tokio::test]
async fn a_producer_cannot_touch_the_claims_of_a_queue() -> anyhow::Result<()> {
    let path = format!("{}/work", fresh_path("producer"));
    let (zk, producer) = (restricted_client(&path).await, connect().await);
    zk.set_acl(&path, &[Acl::creator_all(), Acl { perms: Perms::CREATE, ..Acl::open() }], None).await?;
    WorkQueue::new(&producer, &path).put(&1).await?;
    let claim = WorkQueue::<u32>::new(&zk, &path).claim().await?;
    assert_eq!(producer.delete(claim.path()).await.unwrap_err().code(), Some(zk_client::ServerCode::NO_AUTH));
    Ok(())
}

#[tokio::test]
async fn the_first_consumer_gets_every_event() {
    let (zk, root) = (connect().await, fresh_path("first-consumer"));
    let bus = EventBus::<u32>::new(&zk, &root, "orders", Json);
    for _ in 0..11 {
        futures::future::try_join_all((0..100).map(|_| bus.publish(&7))).await.unwrap();
    }
    let first = bus.consumer("billing").await.unwrap().next().await.unwrap();
    assert_eq!(first, BusEvent::Event { sequence: 0, value: 7 });
}

#[tokio::test]
async fn consumers_with_one_name_take_turns() {
    let (zk, other, root) = (connect().await, connect().await, fresh_path("turns"));
    let bus = EventBus::<u32>::new(&zk, &root, "orders", Json);
    let event = |value| BusEvent::Event { sequence: value, value };
    for value in 0..3 {
        bus.publish(&value).await.unwrap();
    }
    let mut old = EventBus::<u32>::new(&other, &root, "orders", Json).consumer("billing").await.unwrap();
    let mut new = bus.consumer("billing").await.unwrap();
    assert_eq!(old.next().await.unwrap(), event(0));
    assert!(tokio::time::timeout(Duration::from_millis(200), new.next()).await.is_err());
    old.commit().await.unwrap();
    assert_eq!(old.next().await.unwrap(), event(1));

    // The old one loses its turn while it handles an event, and commits that late.
    end_session(&other).await;
    for value in 1..3 {
        assert_eq!(soon(new.next()).await.unwrap(), event(value));
    }
    new.commit().await.unwrap();
    old.commit().await.unwrap();
    drop(new);
    bus.publish(&3).await.unwrap();
    assert_eq!(soon(old.next()).await.unwrap(), event(3));
}

#[tokio::test]
async fn nodes_below_a_public_ancestor_stay_open() {
    let root = fresh_path("public");
    let zk = restricted_client(&format!("{root}/private")).await;
    let guard = DistributedLock::new(&zk, &format!("{root}/lock")).acquire().await.unwrap();
    assert_eq!(zk.acl(guard.path()).await.unwrap().0, [Acl::open()]);
}

#[tokio::test]
async fn events_are_kept_for_the_slowest_consumer_up_to_the_size_limit() {
    let (zk, root) = (connect().await, fresh_path("slowest"));
    let bus = EventBus::<u32>::new(&zk, &root, "orders", Json).history(2).max_bytes(20 * 258);
    let publish = async |count| {
        for _ in 0..count {
            bus.publish(&10).await.unwrap();
        }
    };
    // It has never called `next`.
    drop(bus.consumer("billing").await.unwrap());
    publish(10).await;
    let mut billing = bus.consumer("billing").await.unwrap();
    for expected in 0..10 {
        assert_eq!(billing.next().await.unwrap(), BusEvent::Event { sequence: expected, value: 10 });
    }
    billing.commit().await.unwrap();
    publish(30).await;
    assert_eq!(billing.next().await.unwrap(), BusEvent::Lagged(10));
    bus.remove_consumer("billing").await.unwrap();
    publish(2).await;
    assert_eq!(children(&zk, &format!("{root}/events/orders")).await.len(), 2);
}

#[tokio::test]
async fn an_empty_list_of_shards_never_applies() {
    let (zk, path) = (connect().await, fresh_path("no-shards"));
    let running = Arc::new(parking_lot::Mutex::new(BTreeSet::new()));
    let start = |shards: &[&str], id| {
        let running = running.clone();
        let task = async move |shard: String, ctx: TaskCtx| {
            running.lock().insert((shard.clone(), id));
            ctx.stop_requested().await;
            running.lock().remove(&(shard, id));
            anyhow::Ok(())
        };
        tokio::spawn(Shards::new(&zk, &path, shards.iter().copied(), id).min_uptime(Duration::ZERO).run(task))
    };
    let _old = start(&["a", "b"], "old");
    eventually(async || running.lock().len() == 2).await;
    let _new = start(&[], "new");
    eventually(async || running.lock().iter().map(|(_, id)| *id).collect::<BTreeSet<_>>().len() == 2).await;
}

#[tokio::test]
async fn a_member_that_restarts_waits_for_its_old_session() {
    let (crashed, zk, path) = (connect().await, connect().await, fresh_path("restart"));
    let crashed = crashed.pinned();
    let _old = (
        GroupMember::join(&crashed, &path, "ann", "").await,
        Heartbeat::start(&crashed, &path, "ann", "").await,
    );
    let expire = async {
        sleep(Duration::from_millis(300)).await;
        end_session(&crashed).await;
    };
    let new = async {
        tokio::join!(
            GroupMember::join(&zk, &path, "ann", ""),
            Heartbeat::start(&zk, &path, "ann", ""),
            expire
        )
    };
    let (member, heartbeat, ()) = soon(new).await;
    assert!(member.is_ok() && heartbeat.is_ok(), "{member:?} {heartbeat:?}");
}
