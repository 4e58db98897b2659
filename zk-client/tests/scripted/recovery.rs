//! Lagging and flapping servers, and missing chroots.

use tokio::time::Instant;
use zk_client::{OpCode, Parents, SessionId};
use zk_proto::ErrorCode;

use crate::peer::{SESSION, SESSION_TIMEOUT, connect, connected, script_of};

#[tokio::test(start_paused = true)]
async fn a_lagging_server_is_not_mistaken_for_a_history_reset() {
    let (zk, mut peer, mut listener) = connected().await;
    let read = zk.get("/a").send();
    peer.serve().await;
    read.await.unwrap();
    drop(peer);
    let lost = Instant::now();
    let mut probe = loop {
        let mut peer = listener.accept().await;
        if peer.connect_request().await.last_zxid == 0 {
            break peer;
        }
    };
    assert!(lost.elapsed() > SESSION_TIMEOUT, "the session could still have been alive");
    probe.reply_connect(SessionId(9), SESSION_TIMEOUT).await;
    // The sync shows that the server's leader has everything that the client has seen.
    probe.zxid = 500;
    assert_eq!(probe.serve().await.op, OpCode::Sync);
    assert_eq!(probe.serve().await.op, OpCode::CloseSession);
    let _peer = listener.accept_reconnect().await;
    assert_eq!((zk.connected().await.unwrap(), zk.history_resets()), (SESSION, 0));
}

#[tokio::test(start_paused = true)]
async fn reconnects_back_off_from_a_server_that_answers_and_then_disconnects() {
    let (zk, mut peer, mut listener) = connected().await;
    let start = Instant::now();
    for _ in 0..30 {
        let read = zk.get("/a").send();
        peer.serve().await;
        read.await.unwrap();
        drop(peer);
        peer = listener.accept_reconnect().await;
    }
    assert!(start.elapsed() > SESSION_TIMEOUT, "{:?}", start.elapsed());
}

#[tokio::test(start_paused = true)]
async fn a_missing_chroot_is_created_as_persistent() {
    let (builder, listener) = script_of("server:1/a/b", 1 << 20);
    let (zk, mut peer, _listener) = connect(builder, listener).await;
    let chain = [
        (OpCode::Create2, "/a"),
        (OpCode::Create2, "/a/b"),
        (OpCode::CreateContainer, "/a/b/dir"),
        (OpCode::Create2, "/a/b/dir/x"),
    ];
    let server = async {
        // The second create of the node is pipelined after that of its directory.
        for (op, path) in [3, 2, 3, 2, 1].map(|at| chain[at]) {
            let request = peer.expect(op, path).await;
            peer.reply_error(&request, ErrorCode::NO_NODE).await;
        }
        for (op, path) in chain {
            let request = peer.expect(op, path).await;
            peer.reply_ok(&request).await;
        }
    };
    tokio::join!(zk.create("/dir/x", "").parents(Parents::Container).send(), server).0.unwrap();
}

#[tokio::test(start_paused = true)]
async fn guids_repeat_only_with_an_explicit_seed() {
    let unseeded = || {
        fastrand::seed(1);
        let port = zk_server::ReservedPort::new().unwrap();
        zk_client::Client::connect(&format!("127.0.0.1:{}", port.number())).lazy().unwrap().guid()
    };
    let seeded = || script_of("server:1", 1).0.lazy().unwrap().guid();
    assert_ne!(unseeded(), unseeded());
    assert_eq!(seeded(), seeded());
}
