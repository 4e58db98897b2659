//! Directories whose sequence counter reaches its end, 2147483647.

use std::future::ready;
use std::path::Path;
use std::time::Duration;

use tempfile::TempDir;
use tokio::time::timeout;
use zk_client::{Acl, Client, Perms, ServerCode};
use zk_recipes::jobs::JobQueue;
use zk_recipes::testing::UnlessBusy;
use zk_recipes::{
    DistributedLock, ErrorMode, FifoQueue, Held, IdGenerator, LeaderLatch, QueueLayout, RecipeError,
    Semaphore, WorkQueue,
};
use zk_server::Server;
use zk_test_support::{eventually, soon};

use crate::fixtures::{children, connect_to, make_read_only};

const DIR: &str = "/full";

/// Starts a server on which `creates` children have already been created under `/full`.
fn server(creates: i32) -> (Server, TempDir) {
    server_with(&[(DIR, creates)])
}

/// Starts a server with these empty nodes and their counters.
fn server_with(nodes: &[(&str, i32)]) -> (Server, TempDir) {
    let dir = tempfile::tempdir().expect("a directory");
    write_snapshot(dir.path(), nodes);
    (Server::builder().data_dir(dir.path()).tick_time(Duration::from_secs(3)).start().expect("a server"), dir)
}

async fn connect(server: &Server) -> Client {
    connect_to(&server.connect_string()).await
}

#[track_caller]
fn assert_exhausted<T>(result: Result<T, RecipeError>, dir: &str) {
    let error = result.err();
    assert!(matches!(&error, Some(RecipeError::SequenceExhausted(path)) if path == dir), "{error:?}");
}

/// Writes a snapshot in Apache ZooKeeper's format.
fn write_snapshot(dir: &Path, nodes: &[(&str, i32)]) {
    let mut out = Vec::new();
    let string = |out: &mut Vec<u8>, text: &str| {
        out.extend(u32::try_from(text.len()).expect("short").to_be_bytes());
        out.extend(text.as_bytes());
    };
    out.extend(b"ZKSN");
    out.extend(2i32.to_be_bytes());
    out.extend((-1i64).to_be_bytes());
    // No sessions; one ACL: world:anyone may do everything.
    out.extend(0i32.to_be_bytes());
    out.extend(1i32.to_be_bytes());
    out.extend(1i64.to_be_bytes());
    out.extend(1i32.to_be_bytes());
    out.extend(31i32.to_be_bytes());
    string(&mut out, "world");
    string(&mut out, "anyone");
    let system = [("", 2), ("/zookeeper", 2), ("/zookeeper/config", 0), ("/zookeeper/quota", 0)];
    for &(path, cversion) in system.iter().chain(nodes) {
        string(&mut out, path);
        string(&mut out, "");
        out.extend(1i64.to_be_bytes());
        // czxid, mzxid, ctime, mtime, version, cversion, aversion, ephemeralOwner, pzxid
        [0i64; 4].iter().for_each(|field| out.extend(field.to_be_bytes()));
        [0, cversion, 0].iter().for_each(|field| out.extend(field.to_be_bytes()));
        [0i64; 2].iter().for_each(|field| out.extend(field.to_be_bytes()));
    }
    string(&mut out, "/");
    let (a, b) = out.iter().fold((1u64, 0u64), |(a, b), &byte| {
        let a = (a + u64::from(byte)) % 65521;
        (a, (b + a) % 65521)
    });
    out.extend((b << 16 | a).to_be_bytes());
    string(&mut out, "/");
    let version = dir.join("version-2");
    std::fs::create_dir_all(&version).expect("a directory");
    std::fs::write(version.join("snapshot.0"), out).expect("a snapshot");
}

fn number(path: &str) -> &str {
    path.rsplit_once("-lock-").expect("a lock node").1
}

#[tokio::test]
async fn saturated_sequence_number_never_acquires_and_the_parent_is_recreated() {
    let (server, _dir) = server(i32::MAX - 1);
    let zk = connect(&server).await;
    let lock = DistributedLock::builder(&zk, DIR).layout(zk_recipes::Layout::Curator).build();
    let last = lock.acquire().await.unwrap();
    assert_eq!(number(last.path()), "2147483646");
    assert!(lock.try_acquire().await.unless_busy().unwrap().is_none());
    let waiting: Vec<_> = (0..3)
        .map(|_| {
            let lock = lock.clone();
            tokio::spawn(async move { lock.acquire().await.unwrap() })
        })
        .collect();
    assert!(matches!(
        lock.acquire_within(Duration::from_millis(300)).await,
        Err(zk_recipes::RecipeError::Timeout(_))
    ));
    assert!(last.is_held() && waiting.iter().all(|waiting| !waiting.is_finished()), "two holders");
    last.release().await.unwrap();
    // The waiters acquire one at a time, under a recreated parent node.
    let mut tokens = Vec::new();
    let mut waiting = futures::stream::FuturesUnordered::from_iter(waiting);
    while let Some(guard) = soon(futures::StreamExt::next(&mut waiting)).await {
        let guard = guard.unwrap();
        assert!(number(guard.path()) < "2147483646", "{}", guard.path());
        guard.fenced().set(DIR, "x", None).await.unwrap();
        tokens.push(guard.token());
        guard.release().await.unwrap();
    }
    assert_eq!(tokens.len(), 3);
    assert!(tokens.is_sorted());
}

#[tokio::test]
async fn foreign_contender_with_the_saturated_number_blocks_acquisition() {
    let (server, _dir) = server(i32::MAX);
    let (zk, foreign) = (connect(&server).await, connect(&server).await);
    let name = "/full/_c_23d42134-59d0-4006-9424-ef8ca0b8b636-lock-";
    let theirs = foreign.create(name, "").ephemeral().sequential().await.unwrap();
    assert_eq!(number(&theirs.path), "2147483647");
    let lock = DistributedLock::new(&zk, DIR);
    assert!(lock.try_acquire().await.unless_busy().unwrap().is_none());
    assert!(timeout(Duration::from_millis(300), lock.acquire()).await.is_err());
    eventually(async || children(&foreign, DIR).await.len() == 1).await;
    foreign.delete(&theirs.path).await.unwrap();
    let guard = lock.try_acquire().await.unless_busy().unwrap().expect("the parent was recreated");
    assert_eq!(number(guard.path()), "0000000000");
    assert_eq!(children(&zk, DIR).await.len(), 1);
}

/// Other libraries' locks compare the numbers.
#[tokio::test]
async fn no_two_nodes_have_the_last_number() {
    let (server, _dir) = server(i32::MAX);
    let zk = connect(&server).await;
    let create = |path| zk.create(path, "").sequential();
    assert!(create("/full/item-").await.unwrap_err().is_node_exists());
    let first = create("/full/a-").ephemeral().await.unwrap();
    assert_eq!(create("/full/b-").ephemeral().await.unwrap_err().code(), Some(ServerCode::OPERATION_TIMEOUT));
    zk.delete(&first.path).await.unwrap();
    create("/full/b-").ephemeral().await.unwrap();
    zk.create("/full/plain", "").await.unwrap();
}

/// Releases before 0.1.3 replace a durable lock's directory when they get the last number. Curator only counts its leases.
#[tokio::test]
async fn a_lone_durable_contender_and_all_leases_get_the_last_number() {
    let (server, _dir) = server(i32::MAX);
    let zk = connect(&server).await;
    zk.create("/full/a-lock-", "").sequential().await.unwrap();
    zk.create("/full/b-lock-", "").sequential().await.unwrap_err();
    zk.create("/full/c-lease-", "").ephemeral().sequential().await.unwrap();
}

#[tokio::test]
async fn a_failed_item_that_cannot_be_requeued_is_retried_in_place() {
    let (server, _dir) = server(i32::MAX - 1);
    let queue = WorkQueue::<u32>::builder(&connect(&server).await, DIR).build();
    queue.put(&1).await.unwrap();
    let mut outcomes = [Err("not yet")].into_iter();
    tokio::select! {
        ended = queue.consume(ErrorMode::Requeue, |_| ready(outcomes.next().unwrap_or(Ok(())))) => panic!("{ended:?}"),
        () = eventually(async || queue.is_empty().await.unwrap()) => {}
    }
}

#[tokio::test]
async fn a_replaced_directory_keeps_its_data_and_acl() {
    let (server, _dir) = server(i32::MAX);
    let zk = connect(&server).await;
    zk.set(DIR, "owned by billing").await.unwrap();
    zk.set_acl(DIR, &[Acl::new(Perms::ALL, "ip", "127.0.0.1")], None).await.unwrap();
    let (acl, _) = zk.acl(DIR).await.unwrap();
    let latch = LeaderLatch::start(&zk, DIR, "a").await.unwrap();
    soon(latch.await_leadership()).await.unwrap();
    assert_eq!(zk.get(DIR).await.unwrap().0, "owned by billing");
    assert_eq!(zk.acl(DIR).await.unwrap().0, acl);
}

#[tokio::test]
async fn a_directory_that_cannot_be_replaced_is_an_error() {
    let (locked, nesting) = ("/read-only/lock", "/nesting");
    let nodes = [("/read-only", 1), (locked, i32::MAX), (nesting, i32::MAX), ("/nesting/inner", 0)];
    let (server, _dir) = server_with(&nodes);
    let zk = connect(&server).await;
    make_read_only(&zk, "/read-only").await;
    for dir in [locked, nesting] {
        assert_exhausted(soon(DistributedLock::new(&zk, dir).acquire()).await, dir);
        assert_exhausted(soon(LeaderLatch::start(&zk, dir, "a")).await, dir);
    }
    assert_eq!(children(&zk, nesting).await, ["inner"]);
}

#[tokio::test]
async fn a_semaphore_grants_all_its_permits_and_no_more() {
    let (server, _dir) =
        server_with(&[(DIR, 2), ("/full/locks", i32::MAX - 1), ("/full/leases", i32::MAX - 1)]);
    let semaphore = Semaphore::new(&connect(&server).await, DIR, 5);
    let mut leases = Vec::new();
    for permits in [2, 1, 2] {
        leases.push(soon(semaphore.acquire_many(permits)).await.unwrap());
    }
    assert!(semaphore.try_acquire().await.unless_busy().unwrap().is_none());
    leases.clear();
    soon(semaphore.acquire_many(5)).await.unwrap().release().await.unwrap();
}

#[tokio::test]
async fn queues_refuse_items_without_a_place_and_deliver_the_others() {
    let (server, _dir) = server_with(&[("/fifo", i32::MAX - 2), ("/work", i32::MAX - 2)]);
    let zk = connect(&server).await;
    let fifo = FifoQueue::<u32>::new(&zk, "/fifo");
    let work = WorkQueue::<u32>::builder(&zk, "/work").layout(QueueLayout::Id).build();
    for (item, id) in [(1, "z"), (2, "y")] {
        fifo.put(&item).await.unwrap();
        work.put_with_id(&item, id).await.unwrap();
    }
    assert_exhausted(fifo.put(&3).await, "/fifo");
    assert_exhausted(fifo.put(&3).await, "/fifo");
    assert_exhausted(work.put_with_id(&3, "x").await, "/work");
    for item in [1, 2] {
        assert_eq!(soon(fifo.take()).await.unwrap(), item);
        let claim = soon(work.claim()).await.unwrap();
        assert_eq!(*claim.item(), item);
        claim.done().await.unwrap();
    }
    assert!(fifo.is_empty().await.unwrap() && work.is_empty().await.unwrap());
}

/// Apache's servers accept such an item.
#[tokio::test]
async fn an_item_with_the_last_number_is_delivered() {
    let (server, _dir) = server(i32::MAX);
    let zk = connect(&server).await;
    zk.create("/full/qn-2147483647", "7").await.unwrap();
    assert_eq!(soon(FifoQueue::<u32>::new(&zk, DIR).take()).await.unwrap(), 7);
}

#[tokio::test]
async fn a_configuration_starts_a_new_history_with_the_same_acl() {
    let (server, _dir) = server_with(&[("/config@history", i32::MAX - 1)]);
    let (zk, acl) = (connect(&server).await, [Acl::new(Perms::ALL, "ip", "127.0.0.1")]);
    zk.set_acl("/config@history", &acl, None).await.unwrap();
    let config = zk_recipes::ConfigWatch::open(&zk, "/config", zk_recipes::Utf8).await.unwrap();
    for value in ["a", "b", "c"] {
        soon(config.publish(&value.to_owned())).await.unwrap();
    }
    assert_eq!(zk.acl("/config@history").await.unwrap().0, acl);
}

#[tokio::test]
async fn an_id_is_never_repeated() {
    let (server, _dir) = server(i32::MAX - 1);
    let ids = IdGenerator::new(&connect(&server).await, DIR);
    assert_eq!(ids.next_id().await.unwrap(), 2_147_483_646);
    for _ in 0..3 {
        assert_exhausted(soon(ids.next_id()).await, DIR);
    }
}

#[tokio::test]
async fn jobs_run_while_the_directories_of_their_queue_cross_the_end() {
    let dirs = ["tasks", "changes", "leader-ext", "workers", "assign"].map(|dir| format!("{DIR}/{dir}"));
    let nodes = Vec::from_iter([(DIR, 5)].into_iter().chain(dirs.iter().map(|dir| (&**dir, i32::MAX - 1))));
    let (server, _dir) = server_with(&nodes);
    let queue = JobQueue::<u32, u32>::new(&connect(&server).await, DIR);
    for name in ["a", "b", "c"] {
        tokio::spawn(
            queue.worker(name).run(async |number, _| Ok::<_, zk_recipes::jobs::Failure>(2 * number)),
        );
    }
    for number in 0..6 {
        queue.submit(&format!("job-{number}"), &number).await.unwrap();
        assert_eq!(soon(queue.wait(&format!("job-{number}"))).await.unwrap(), 2 * number);
    }
}
