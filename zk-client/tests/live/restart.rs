//! Servers that crash, restart or hang. These tests always use an embedded server, which they can control.

use zk_client::{Client, Error, EventKind, SessionState};
use zk_server::{ReservedPort, Server};
use zk_test_support::soon;

use crate::support::{TICK, skip};

#[tokio::test]
async fn a_session_survives_a_server_restart() {
    let dir = tempfile::tempdir().unwrap();
    let port = ReservedPort::new().unwrap();
    let start = || {
        let server = Server::builder().data_dir(dir.path()).client_port(port.number()).tick_time(TICK);
        server.start().expect("the server starts")
    };
    let mut server = start();
    let zk = Client::connect(&server.connect_string()).session_timeout(20 * TICK).await.unwrap();
    let session = zk.session_id();
    zk.create("/e", "").ephemeral().await.unwrap();
    let mut tree = zk.watch("/").recursive().await.unwrap();
    for round in 0..3 {
        zk.set("/e", round.to_string()).await.unwrap();
        assert_eq!(soon(tree.next()).await.unwrap().kind, EventKind::DataChanged);
        let (_, _, changed) = zk.get("/e").watched().await.unwrap();
        let mut states = zk.states();
        server.kill();
        soon(states.wait_for(|state| matches!(state, SessionState::Suspended { .. }))).await.unwrap();
        // Queued while disconnected, and sent after the restart.
        let queued = zk.get("/e").send();
        server = start();
        let (data, stat) = soon(queued).await.unwrap();
        assert_eq!((&data[..], stat.ephemeral_owner), (round.to_string().as_bytes(), session.0));
        assert_eq!(soon(tree.next()).await.unwrap().kind, EventKind::Resync);
        let other = Client::connect(&server.connect_string()).await.unwrap();
        other.set("/e", "changed").await.unwrap();
        assert_eq!(soon(changed).await.kind, EventKind::DataChanged);
        assert_eq!(soon(tree.next()).await.unwrap().kind, EventKind::DataChanged);
        other.close().await.unwrap();
    }
    assert_eq!(zk.session_id(), session);
    zk.close().await.unwrap();
    server.shutdown().await;
}

/// A server that is empty or restored from an old backup rejects clients that have seen a later zxid.
#[tokio::test]
async fn a_server_that_lost_its_history_gives_the_client_a_new_session() {
    let port = ReservedPort::new().unwrap();
    let start = || {
        let server = Server::builder().memory().client_port(port.number()).tick_time(TICK);
        server.start().expect("the server starts")
    };
    let mut server = start();
    let zk = Client::connect(&server.connect_string()).session_timeout(20 * TICK).await.unwrap();
    let session = zk.session_id();
    for _ in 0..5 {
        zk.set("/zookeeper", "").await.unwrap();
    }
    let mut states = zk.states();
    server.kill();
    soon(states.wait_for(|state| state.connected_session().is_none())).await;
    skip(40 * TICK).await;
    server = start();
    let expired = SessionState::Expired { session, confirmed: true };
    soon(
        states
            .wait_for(|state| *state == expired || state.connected_session().is_some_and(|id| id != session)),
    )
    .await
    .unwrap();
    assert_ne!(soon(zk.connected()).await.unwrap(), session);
    zk.create("/new", "").await.unwrap();
    zk.close().await.unwrap();
    server.shutdown().await;
}

#[tokio::test]
async fn a_hung_server_is_detected() {
    let server = Server::builder().memory().tick_time(TICK).start().unwrap();
    let zk = Client::connect(&server.connect_string()).session_timeout(20 * TICK).await.unwrap();
    let session = zk.session_id();
    let mut states = zk.states();
    server.pause();
    // The server's threads pause one at a time, so the first writes may still succeed.
    let unanswered = loop {
        let mut write = zk.set("/zookeeper", "").send();
        let result = match tokio::time::timeout(TICK / 30, &mut write).await {
            Ok(result) => result,
            Err(_) => {
                skip(14 * TICK).await;
                soon(write).await
            }
        };
        if let Err(error) = result {
            break error;
        }
    };
    assert!(matches!(unanswered, Error::ConnectionLoss { .. }));
    skip(6 * TICK).await;
    let lost = soon(states.wait_for(|state| matches!(state, SessionState::Expired { .. }))).await;
    assert_eq!(lost, Some(SessionState::Expired { session, confirmed: false }));
    server.resume();
    soon(zk.connected()).await.unwrap();
    server.expire_session(zk.session_id());
    let is_expired = |state: &SessionState| matches!(state, SessionState::Expired { confirmed: true, .. });
    let new = |state: &SessionState| state.connected_session().is_some_and(|id| id != session);
    soon(states.wait_for(|state| is_expired(state) || new(state))).await.unwrap();
    soon(zk.connected()).await.unwrap();
    zk.close().await.unwrap();
    server.shutdown().await;
}

#[tokio::test]
async fn the_client_fails_over_to_the_next_server() {
    let (first, second) =
        (Server::builder().memory().start().unwrap(), Server::builder().memory().start().unwrap());
    let hosts = format!("{},{}", first.connect_string(), second.connect_string());
    let zk = Client::connect(&hosts).await.unwrap();
    let SessionState::Connected { server, .. } = zk.state() else { panic!("{:?}", zk.state()) };
    let (dead, alive) = if server == first.connect_string() { (first, second) } else { (second, first) };
    let mut states = zk.states();
    dead.kill();
    let alive_at = alive.connect_string();
    let moved =
        |state: &SessionState| matches!(state, SessionState::Connected { server, .. } if *server == alive_at);
    soon(states.wait_for(moved)).await.unwrap();
    // The servers are independent, so the second one does not know the session.
    assert!(matches!(states.current(), SessionState::Connected { generation: 2, .. }));
    zk.create("/a", "").await.unwrap();
    zk.close().await.unwrap();
    alive.shutdown().await;
}
