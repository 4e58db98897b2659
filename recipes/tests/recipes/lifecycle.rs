//! Process exit, and servers that restart without their data.

use std::time::Duration;

use tokio::runtime::Builder;
use zk_client::Error;
use zk_recipes::*;
use zk_server::ReservedPort;
use zk_test_support::{eventually, soon};

use crate::fixtures::{SESSION_TIMEOUT, children, connect_to, server_builder, stall};

/// Acquires a lock on a runtime of its own, calls `then`, and shuts the runtime down with the guard alive.
fn exit_holding<T: Send>(mut runtime: Builder, address: &str, then: fn(&Client) -> T) -> T {
    let process = move || {
        let runtime = runtime.enable_all().build().unwrap();
        let zk = runtime.block_on(connect_to(address));
        let guard = runtime.block_on(DistributedLock::new(&zk, "/lock").acquire()).unwrap();
        let result = then(&zk);
        drop(runtime);
        assert!(!guard.is_held());
        result
    };
    std::thread::scope(|scope| scope.spawn(process).join().unwrap())
}

#[tokio::test]
async fn runtime_shutdown_closes_the_session_unless_it_was_exported() {
    // Sessions outlast the test's deadline, so only closeSession can remove the lock.
    let server =
        server_builder().session_timeouts(10 * SESSION_TIMEOUT, 10 * SESSION_TIMEOUT).start().unwrap();
    let address = server.connect_string();
    let zk = connect_to(&address).await;
    for runtime in [Builder::new_current_thread, Builder::new_multi_thread].repeat(20) {
        exit_holding(runtime(), &address, |_| ());
        eventually(async || children(&zk, "/lock").await.is_empty()).await;
    }
    let ticket = exit_holding(Builder::new_current_thread(), &address, Client::session);
    // The ticket also outlives a process that only resumes it.
    let resume_and_exit = || {
        let runtime = Builder::new_current_thread().enable_all().build().unwrap();
        let _zk = runtime.block_on(async { Client::connect(&address).resume(ticket.clone()).await.unwrap() });
        drop(runtime);
    };
    std::thread::scope(|scope| scope.spawn(resume_and_exit).join().unwrap());
    let resumed = Client::connect(&address).resume(ticket.clone()).await.unwrap();
    assert_eq!(resumed.session_id(), ticket.id());
    assert_eq!(children(&resumed, "/lock").await.len(), 1);
}

/// Runs `main` as a program's main function would: its variables are dropped, and then its runtime.
fn run_main(mut runtime: Builder, address: &str, main: impl AsyncFnOnce(Client) + Send) {
    let process = move || {
        runtime.enable_all().build().unwrap().block_on(async {
            let builder = Client::connect(address).session_timeout(SESSION_TIMEOUT);
            main(builder.close_timeout(SESSION_TIMEOUT).await.unwrap()).await
        })
    };
    std::thread::scope(|scope| scope.spawn(process).join().unwrap());
}

/// Exits from `main` repeatedly, on both runtime flavours. Each exit must have emptied `dirs` when it completes.
async fn assert_exits_leave_nothing(dirs: &[&str], main: impl AsyncFn(Client) + Send + Sync) {
    let server = server_builder().start().unwrap();
    let address = server.connect_string();
    let zk = connect_to(&address).await;
    for (exit, runtime) in
        [Builder::new_current_thread, Builder::new_multi_thread].repeat(20).iter().enumerate()
    {
        run_main(runtime(), &address, &main);
        for dir in dirs {
            assert_eq!(children(&zk, dir).await, [""; 0], "exit {exit}");
        }
    }
}

#[tokio::test]
async fn returning_from_main_removes_a_lock_a_latch_and_a_registration() {
    assert_exits_leave_nothing(&["/lock", "/leader", "/dubbo/Service/providers"], async |zk| {
        let url = dubbo::Url::new("dubbo", "10.0.0.1").with_port(20880).with_path("Service");
        let _registration = dubbo::Registry::new(&zk).register(&url).await.unwrap();
        assert_eq!(children(&zk, "/dubbo/Service/providers").await.len(), 1);
        let _guard = DistributedLock::new(&zk, "/lock").acquire().await.unwrap();
        let latch = LeaderLatch::start(&zk, "/leader", "a").await.unwrap();
        latch.await_leadership().await.unwrap();
    })
    .await;
}

#[tokio::test]
async fn returning_from_main_closes_a_session_whose_last_handle_was_just_dropped() {
    assert_exits_leave_nothing(&["/members"], async |zk| {
        zk.create("/members/a", "").ephemeral().parents(client::Parents::Persistent).await.unwrap();
    })
    .await;
}

#[tokio::test]
async fn returning_from_main_closes_the_session_despite_pending_requests() {
    assert_exits_leave_nothing(&["/members"], async |zk| {
        let member = zk.create("/members/a", "").ephemeral().parents(client::Parents::Persistent);
        member.await.unwrap();
        for _ in 0..20 {
            drop((zk.set("/members/a", vec![0; 100_000]).send(), zk.children("/members").send()));
        }
        // This task keeps a handle, so only the shutdown closes the session.
        tokio::spawn(async move { zk.states().wait_for(|_| false).await });
        tokio::task::yield_now().await;
    })
    .await;
}

#[tokio::test]
async fn returning_from_main_closes_a_session_that_has_reconnected_while_a_thread_relied_on_it() {
    assert_exits_leave_nothing(&["/members"], async |zk| {
        let thread = zk.outlive_runtime();
        zk.testing().kill_connection();
        eventually(async || zk.exists("/").await.is_ok()).await;
        drop(thread);
        zk.create("/members/a", "").ephemeral().parents(client::Parents::Persistent).await.unwrap();
    })
    .await;
}

#[tokio::test]
async fn returning_from_main_releases_a_durable_lock_whose_guard_was_dropped() {
    assert_exits_leave_nothing(&["/lock"], async |zk| {
        let _guard = DistributedLock::builder(&zk, "/lock").durable(true).build().acquire().await.unwrap();
    })
    .await;
}

#[tokio::test]
async fn runtime_shutdown_gives_up_on_a_server_that_does_not_respond() {
    let server = testing::TestServer::start().unwrap();
    let proxy = server.proxy().await.unwrap();
    let process = tokio::task::spawn_blocking(move || {
        let runtime = Builder::new_current_thread().enable_all().build().unwrap();
        let zk =
            runtime.block_on(proxy.client().close_timeout(Duration::from_millis(10)).into_future()).unwrap();
        proxy.hold(testing::Direction::ToServer);
        drop(runtime);
        zk.state()
    });
    assert_eq!(soon(process).await.unwrap(), client::SessionState::Closed);
}

#[tokio::test]
async fn recipes_recover_after_the_server_restarts_empty() {
    let port = ReservedPort::new().unwrap();
    let start = || server_builder().client_port(port.number()).start().unwrap();
    let server = start();
    let zk = connect_to(&server.connect_string()).await;
    let strict = Client::connect(&server.connect_string())
        .session_timeout(SESSION_TIMEOUT)
        .fail_on_history_reset(true)
        .await
        .unwrap();
    let node = PersistentNode::start(&zk, "/members/a", "").await.unwrap();
    let latch = LeaderLatch::start(&zk, "/leader", "a").await.unwrap();
    let term = soon(latch.await_leadership()).await.unwrap();
    let queue = FifoQueue::<u32>::new(&zk, "/queue");
    for item in 0..100 {
        queue.put(&item).await.unwrap();
    }
    assert_eq!(queue.take().await.unwrap(), 0);
    let cache = ChildrenCache::start(&zk, "/queue").await.unwrap();
    strict.exists("/").await.unwrap();
    let (reset, fatal) = (zk.next_history_reset(), strict.next_history_reset());

    server.kill();
    eventually(async || [&zk, &strict].iter().all(|zk| zk.state().connected_session().is_none())).await;
    stall(2 * SESSION_TIMEOUT).await;
    eventually(async || node.path().is_none()).await;
    assert!(!term.is_held());
    let _server = start();

    let reset = soon(reset).await.unwrap();
    assert!(reset.server_zxid < reset.client_zxid);
    assert_eq!(zk.history_resets(), 1);
    soon(node.ready()).await.unwrap();
    assert_eq!(children(&zk, "/members").await, ["a"]);
    assert!(soon(latch.await_leadership()).await.unwrap().is_held());
    eventually(async || cache.snapshot().is_empty()).await;
    queue.put(&7).await.unwrap();
    assert_eq!(soon(queue.take()).await.unwrap(), 7);
    soon(fatal).await.unwrap();
    assert!(matches!(strict.exists("/").await, Err(Error::HistoryReset(_))));
    assert!(matches!(strict.connected().await, Err(Error::HistoryReset(_))));
}
