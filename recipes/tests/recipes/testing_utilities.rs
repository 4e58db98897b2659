//! Tests for the public test utilities in `zk_recipes::testing`.

use std::time::Duration;

use bytes::Bytes;
use zk_client::{Client, Error, Mode, OpCode, RetryPolicy, SessionState};
use zk_recipes::testing::{Direction, Ensemble, FaultPoint, FaultProxy, TestCluster, TestServer};
use zk_test_support::soon;

/// Long enough that sessions do not expire on a busy machine.
const SESSION_TIMEOUT: Duration = Duration::from_secs(60);

fn server() -> TestServer {
    TestServer::start().expect("a server")
}

async fn connect_through(proxy: &FaultProxy) -> Client {
    soon(proxy.client().session_timeout(SESSION_TIMEOUT)).await.expect("a session")
}

/// Reads a node, retrying after connection losses.
async fn get_with_retry(zk: &Client, path: &str) -> Result<Bytes, Error> {
    zk.retry(&RetryPolicy::default(), |zk: Client| async move { zk.get(path).await.map(|(data, _)| data) })
        .await
}

async fn data(zk: &Client, path: &str) -> String {
    let data = soon(get_with_retry(zk, path)).await.expect("read");
    String::from_utf8_lossy(&data).into_owned()
}

#[tokio::test]
async fn data_and_sessions_survive_a_restart() {
    let mut server = server();
    let zk = soon(server.client().session_timeout(SESSION_TIMEOUT)).await.unwrap();
    zk.create("/kept", "yes").await.unwrap();
    zk.create("/mine", "").mode(Mode::Ephemeral).await.unwrap();
    let session = zk.session_id();
    server.kill();
    assert!(server.server().is_none());
    server.restart().unwrap();
    assert_eq!(data(&zk, "/kept").await, "yes");
    assert_eq!((zk.session_id(), data(&zk, "/mine").await), (session, String::new()));
    server.restart().unwrap();
    assert_eq!(data(&zk, "/kept").await, "yes");
}

#[tokio::test]
async fn expiring_a_session_deletes_its_ephemeral_nodes() {
    let server = server();
    let (a, b) = (
        soon(server.client().session_timeout(SESSION_TIMEOUT)).await.unwrap(),
        soon(server.client().session_timeout(SESSION_TIMEOUT)).await.unwrap(),
    );
    a.create("/a", "").mode(Mode::Ephemeral).await.unwrap();
    b.create("/b", "").mode(Mode::Ephemeral).await.unwrap();
    let (pinned, (_, gone)) = (a.pinned(), b.exists("/a").watched().await.unwrap());
    server.expire_session(a.session_id());
    soon(gone.fired()).await;
    assert!(matches!(soon(pinned.get("/b")).await, Err(Error::SessionExpired(_))));
    assert!(b.exists("/b").await.unwrap().is_some());
}

#[tokio::test]
async fn clients_reconnect_after_one_or_all_connections_are_dropped() {
    let server = server();
    let (a, b) = (
        soon(server.client().session_timeout(SESSION_TIMEOUT)).await.unwrap(),
        soon(server.client().session_timeout(SESSION_TIMEOUT)).await.unwrap(),
    );
    let sessions = (a.session_id(), b.session_id());
    let suspended = |state: &SessionState| matches!(state, SessionState::Suspended { .. });
    let (mut states_a, mut states_b) = (a.states(), b.states());
    server.drop_connection(a.session_id());
    soon(states_a.wait_for(suspended)).await;
    soon(a.connected()).await.unwrap();
    assert!(matches!(states_b.current(), SessionState::Connected { .. }));
    server.drop_connections();
    soon(states_b.wait_for(suspended)).await;
    soon(get_with_retry(&a, "/")).await.unwrap();
    soon(get_with_retry(&b, "/")).await.unwrap();
    assert_eq!((a.session_id(), b.session_id()), sessions);
}

#[tokio::test]
async fn paused_server_does_not_respond() {
    let server = server();
    let zk = soon(server.client().session_timeout(SESSION_TIMEOUT)).await.unwrap();
    server.pause();
    // The server's threads pause asynchronously.
    soon(async { while tokio::time::timeout(Duration::from_millis(500), zk.get("/")).await.is_ok() {} })
        .await;
    server.resume();
    soon(get_with_retry(&zk, "/")).await.unwrap();
}

#[tokio::test]
async fn cluster_survives_a_leader_restart() {
    let mut cluster =
        TestCluster::with(Ensemble::builder().voters(3).observers(1).setting("maxSessionTimeout", "60000"))
            .unwrap();
    let zk = soon(cluster.client().session_timeout(SESSION_TIMEOUT)).await.unwrap();
    zk.create("/kept", "yes").await.unwrap();
    let leader = cluster.leader().unwrap();
    cluster.kill(leader);
    assert_eq!(data(&zk, "/kept").await, "yes");
    cluster.restart(leader).unwrap();
    assert!(cluster.serving(Duration::from_secs(60)).await);
    assert_ne!(cluster.leader(), Some(leader));
    let proxy = cluster.proxy(leader).await.unwrap();
    let direct = connect_through(&proxy).await;
    assert_eq!(data(&direct.linearizable(), "/kept").await, "yes");
    let pinned = direct.pinned();
    assert!(cluster.expire_session(direct.session_id()));
    let gone = async { while pinned.get("/").await.is_ok() {} };
    soon(gone).await;
    assert_eq!(cluster.proxy(7).await.unwrap_err().kind(), std::io::ErrorKind::NotFound);
}

#[tokio::test]
async fn proxy_cuts_the_connection_at_each_fault_point() {
    let server = server();
    let proxy = server.proxy().await.unwrap();
    let (zk, direct) = (
        connect_through(&proxy).await,
        soon(server.client().session_timeout(SESSION_TIMEOUT)).await.unwrap(),
    );
    zk.create("/n", "0").await.unwrap();

    let fault = proxy.cut_at(OpCode::SetData, FaultPoint::BeforeRequest);
    zk.get("/n").await.unwrap();
    assert!(soon(zk.set("/n", "1")).await.unwrap_err().may_have_been_applied());
    soon(fault.triggered()).await;
    assert_eq!(data(&direct, "/n").await, "0");

    let fault = proxy.cut_at(OpCode::SetData, FaultPoint::BeforeReply);
    soon(zk.connected()).await.unwrap();
    assert!(soon(zk.set("/n", "2")).await.unwrap_err().may_have_been_applied());
    soon(fault.triggered()).await;
    assert_eq!(data(&direct, "/n").await, "2");

    let fault = proxy.cut_at(OpCode::SetData, FaultPoint::AfterReply);
    soon(zk.connected()).await.unwrap();
    let mut states = zk.states();
    soon(zk.set("/n", "3")).await.unwrap();
    soon(fault.triggered()).await;
    soon(states.wait_for(|state| matches!(state, SessionState::Suspended { .. }))).await;
    assert_eq!(data(&zk, "/n").await, "3");

    // Dropping a fault before it triggers disarms it.
    drop(proxy.cut_at(OpCode::SetData, FaultPoint::BeforeReply));
    soon(zk.set("/n", "4")).await.unwrap();
}

#[tokio::test]
async fn proxy_holds_traffic_until_healed_and_applies_delays() {
    let server = server();
    let proxy = server.proxy().await.unwrap();
    let (zk, direct) = (
        connect_through(&proxy).await,
        soon(server.client().session_timeout(SESSION_TIMEOUT)).await.unwrap(),
    );
    zk.create("/n", "0").await.unwrap();

    // The request arrives, the reply does not.
    proxy.hold(Direction::ToClient);
    let (_, changed) = direct.get("/n").watched().await.map(|(_, stat, changed)| (stat, changed)).unwrap();
    let mut request = zk.set("/n", "1").send();
    soon(changed.fired()).await;
    let early = tokio::time::timeout(Duration::from_millis(50), &mut request).await;
    assert!(early.is_err(), "the reply was not held");
    proxy.heal();
    soon(request).await.unwrap();

    // A delayed request takes at least the configured delay.
    let delay = Duration::from_millis(30);
    proxy.delay(Direction::ToServer, delay);
    let begun = tokio::time::Instant::now();
    soon(zk.get("/n")).await.unwrap();
    assert!(begun.elapsed() >= delay);
}

#[tokio::test]
async fn session_survives_cut_refused_and_half_open_connections() {
    let server = server();
    let proxy = server.proxy().await.unwrap();
    // The session timeout determines how long the client waits on a silent connection.
    let zk = soon(proxy.client().session_timeout(Duration::from_secs(60))).await.unwrap();
    let session = zk.session_id();
    let mut states = zk.states();
    let suspended = |state: &SessionState| matches!(state, SessionState::Suspended { .. });
    proxy.cut();
    soon(states.wait_for(suspended)).await;
    soon(zk.connected()).await.unwrap();

    proxy.refuse();
    soon(states.wait_for(suspended)).await;
    let refused = proxy.client().initial_connect_timeout(Duration::from_millis(200)).await;
    assert!(refused.is_err());
    proxy.heal();
    soon(zk.connected()).await.unwrap();

    // The client receives nothing, closes the connection, and resumes its session on a new one.
    proxy.half_open();
    // Wait until the proxy swallows requests, then skip the client's read timeout.
    let unanswered = loop {
        let mut read = zk.get("/").send();
        if tokio::time::timeout(Duration::from_millis(50), &mut read).await.is_err() {
            break read;
        }
    };
    crate::fixtures::stall(SESSION_TIMEOUT * 3 / 4).await;
    assert!(soon(unanswered).await.is_err());
    soon(get_with_retry(&zk, "/")).await.unwrap();
    assert_eq!(zk.session_id(), session);
}
