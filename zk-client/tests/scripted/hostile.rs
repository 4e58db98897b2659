//! Protocol violations by the server: the client may close the connection, but it keeps running.

use std::time::Duration;

use zk_client::{Client, Error, OpCode, SessionState};
use zk_proto::jute::Writer;
use zk_proto::{ErrorCode, EventType, Response, xid};

use crate::peer::{Peer, connected, script};

/// Sends `bytes` to a client with a read in flight. The client must close the connection and reconnect.
async fn assert_closes_connection(name: &str, bytes: &[u8]) {
    let (zk, mut peer, mut listener) = connected().await;
    let read = zk.get("/a").send();
    peer.next().await;
    peer.write(bytes).await;
    let error = read.await.unwrap_err();
    assert!(matches!(error, Error::ConnectionLoss { .. }), "{name}: {error:?}");
    peer.closed().await;
    let mut peer = listener.accept_reconnect().await;
    let read = zk.get("/a").send();
    peer.serve().await;
    read.await.unwrap_or_else(|e| panic!("{name}: {e}"));
}

#[tokio::test(start_paused = true)]
async fn a_multi_in_an_expired_session_fails_with_session_expired() {
    let (zk, mut peer, _listener) = connected().await;
    let multi = zk.multi().check("/a", None).check("/b", None).send();
    let request = peer.next().await;
    let codes = [ErrorCode::SESSION_EXPIRED, ErrorCode::RUNTIME_INCONSISTENCY];
    let results = codes.into_iter().map(zk_proto::MultiResult::Error).collect();
    peer.reply(&request, &Response::Multi(results)).await;
    let error = multi.await.unwrap_err();
    assert!(matches!(error, Error::SessionExpired(id) if id == zk.session_id()), "{error:?}");
}

#[tokio::test(start_paused = true)]
async fn malformed_frames_close_the_connection() {
    // The client reads the header of an oversized frame, and skips the frame if it answers a pending request.
    let oversized = |length: i32| {
        let mut bytes = Peer::reply_bytes(77, 1, ErrorCode::OK, |_| {});
        bytes[..4].copy_from_slice(&length.to_be_bytes());
        bytes
    };
    for (name, bytes) in [
        ("huge length with an unknown xid", &oversized(i32::MAX)[..]),
        ("negative length", &[0xff; 8]),
        ("just above the limit with an unknown xid", &oversized((64 << 20) + 1)[..]),
        ("empty frame", &[0; 4]),
        ("short header", &[0, 0, 0, 8, 0, 0, 0, 1, 0, 0, 0, 0]),
        ("unknown xid", &Peer::reply_bytes(77, 1, ErrorCode::OK, |_| {})),
        ("xid 0", &Peer::reply_bytes(0, 1, ErrorCode::OK, |_| {})),
        ("unsolicited ping reply", &Peer::reply_bytes(xid::PING, 1, ErrorCode::OK, |_| {})),
        ("unsolicited auth reply", &Peer::reply_bytes(xid::AUTH, 1, ErrorCode::OK, |_| {})),
        ("unsolicited setWatches reply", &Peer::reply_bytes(xid::SET_WATCHES, 1, ErrorCode::OK, |_| {})),
        ("event without body", &Peer::reply_bytes(xid::EVENT, 1, ErrorCode::OK, |_| {})),
        (
            "event of unknown type",
            &Peer::reply_bytes(xid::EVENT, 1, ErrorCode::OK, |w| {
                w.put_int(99);
                w.put_int(3);
                w.put_str("/a");
            }),
        ),
        (
            "event with a huge path",
            &Peer::reply_bytes(xid::EVENT, 1, ErrorCode::OK, |w| {
                w.put_int(1);
                w.put_int(3);
                w.put_int(i32::MAX);
            }),
        ),
    ] {
        assert_closes_connection(name, bytes).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_malformed_reply_body_fails_only_its_own_request() {
    let (zk, mut peer, mut listener) = connected().await;
    type Body = fn(&mut Vec<u8>);
    let bodies: [(&str, Body); 4] = [
        ("empty", |_| {}),
        ("truncated", |w| w.put_int(5)),
        ("huge data", |w| w.put_int(i32::MAX)),
        ("data without stat", |w| w.put_buffer(Some(b"x"))),
    ];
    for (name, body) in bodies {
        let read = zk.get("/a").send();
        let request = peer.next().await;
        peer.reply_raw(request.xid, 1, ErrorCode::OK, body).await;
        let error = read.await.unwrap_err();
        assert!(matches!(error, Error::Protocol(_)), "{name}: {error:?}");
    }
    let children = zk.children("/a").send();
    let request = peer.next().await;
    peer.reply_raw(request.xid, 1, ErrorCode::OK, |w| w.put_int(i32::MAX)).await;
    assert!(matches!(children.await.unwrap_err(), Error::Protocol(_)));
    // A multi reply with too few results, too many, or results of the wrong type.
    for results in [vec![], vec![zk_proto::MultiResult::Check; 2]] {
        let multi = zk.multi().check("/a", None).send();
        let request = peer.next().await;
        peer.reply(&request, &Response::Multi(results)).await;
        assert!(matches!(multi.await.unwrap_err(), Error::Protocol(_)));
    }
    let multi = zk.multi().check("/a", None).send();
    let request = peer.next().await;
    let read = zk_proto::MultiResult::GetChildren { children: Vec::new() };
    peer.reply(&request, &Response::Multi(vec![read])).await;
    assert!(matches!(multi.await.unwrap_err(), Error::Protocol(_)));
    // Unknown error codes are passed through.
    let read = zk.get("/a").send();
    let request = peer.next().await;
    peer.reply_error(&request, ErrorCode(-4711)).await;
    assert_eq!(read.await.unwrap_err().code(), Some(ErrorCode(-4711)));
    assert!(listener.is_idle());
}

#[tokio::test(start_paused = true)]
async fn trailing_bytes_in_a_reply_are_ignored() {
    let (zk, mut peer, _listener) = connected().await;
    let exists = zk.exists("/a").send();
    let request = peer.next().await;
    peer.reply_raw(request.xid, 1, ErrorCode::OK, |w| {
        Response::Stat(zk_client::Stat::default()).encode(w);
        w.put_long(42);
    })
    .await;
    assert!(exists.await.unwrap().is_some());
    // An event for an unwatched path is ignored as well.
    peer.event(EventType::NodeCreated, "/unwatched").await;
    let read = zk.get("/a").send();
    peer.serve().await;
    read.await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_malformed_handshake_counts_as_a_failed_attempt() {
    let (builder, mut listener) = script();
    let zk = builder.lazy().unwrap();
    // A bare reply header, as a read-only server without local sessions sends.
    let mut peer = listener.accept().await;
    peer.connect_request().await;
    peer.reply_raw(0, 0, ErrorCode::NOT_READ_ONLY, |_| {}).await;
    peer.closed().await;
    // A huge frame length; an expiry reply to a request for a new session; a close without a reply.
    let mut peer = listener.accept().await;
    peer.connect_request().await;
    peer.write(&[0x7f; 4]).await;
    peer.closed().await;
    let mut peer = listener.accept().await;
    peer.connect_request().await;
    peer.reply_expired().await;
    peer.closed().await;
    drop(listener.accept().await);
    let mut peer = listener.accept().await;
    peer.accept_new_session(crate::peer::SESSION).await;
    assert_eq!(zk.connected().await.unwrap(), crate::peer::SESSION);
}

#[tokio::test(start_paused = true)]
async fn reconnects_back_off_from_a_server_that_accepts_and_then_disconnects() {
    let (builder, mut listener) = script();
    let zk = builder.lazy().unwrap();
    let start = tokio::time::Instant::now();
    let mut peer = listener.accept().await;
    peer.accept_new_session(crate::peer::SESSION).await;
    for _ in 0..20 {
        drop(peer);
        peer = listener.accept_reconnect().await;
    }
    assert!(start.elapsed() > Duration::from_secs(20), "{:?}", start.elapsed());
    assert!(!matches!(zk.state(), SessionState::Closed));
}

#[tokio::test(start_paused = true)]
async fn rejected_credentials_stop_the_client() {
    let (zk, mut peer, _listener) = connected().await;
    let read = zk.get("/a").send();
    let auth = tokio::spawn({
        let zk = zk.clone();
        async move { zk.authenticate(zk_client::Auth::new("bad", "x")).await }
    });
    peer.next().await;
    assert_eq!(peer.next().await.op, OpCode::Auth);
    peer.reply_raw(xid::AUTH, 0, ErrorCode::AUTH_FAILED, |_| {}).await;
    assert!(matches!(auth.await.unwrap(), Err(Error::AuthFailed(_))));
    assert!(matches!(read.await, Err(Error::ConnectionLoss { .. })));
    assert_eq!(zk.state(), SessionState::AuthFailed);
    assert!(matches!(zk.get("/a").await, Err(Error::AuthFailed(_))));
    peer.closed().await;
    zk.close().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn bad_arguments_never_reach_a_server() {
    let (builder, mut listener) = script();
    let zk = builder.lazy().unwrap();
    for path in ["", "a", "/a/", "//", "/a/../b", "/\0", "/😀"] {
        assert!(matches!(zk.get(path).await, Err(Error::InvalidArgument(_))), "{path:?}");
        assert!(matches!(zk.create(path, "").send().await, Err(Error::InvalidArgument(_))), "{path:?}");
        assert!(zk.multi().delete(path, None).try_send().is_err(), "{path:?}");
        assert!(zk.watch(path).await.is_err() && zk.chroot(path).is_err(), "{path:?}");
    }
    assert!(Client::connect("").lazy().is_err() && Client::connect("a/b//c").lazy().is_err());
    let mut peer = listener.accept().await;
    peer.accept_new_session(crate::peer::SESSION).await;
    zk.connected().await.unwrap();
    assert!(peer.is_idle(Duration::from_secs(1)).await, "an invalid request was sent");
}

/// Replies to random requests with randomly corrupted recorded frames. The client must keep running.
#[tokio::test(start_paused = true)]
async fn the_client_survives_corrupted_frames() {
    let frames = crate::recorded::frames_to_client();
    let mut random = fastrand::Rng::with_seed(7);
    let (zk, mut peer, mut listener) = connected().await;
    for round in 0..3000 {
        let request = match random.u32(..6) {
            0 => tokio::spawn(drop_value(zk.get("/a").send())),
            1 => tokio::spawn(drop_value(zk.children("/a").send())),
            2 => tokio::spawn(drop_value(zk.multi().check("/a", None).send())),
            3 => tokio::spawn(drop_value(zk.multi_read().get("/a").send())),
            4 => tokio::spawn(drop_value(zk.create("/a", "").send())),
            _ => {
                let zk = zk.clone();
                tokio::spawn(async move { zk.acl("/a").await.map(drop) })
            }
        };
        let received = peer.next().await;
        let mut frame = frames[random.usize(..frames.len())].clone();
        if random.u32(..4) > 0 {
            frame[..4].copy_from_slice(&received.xid.to_be_bytes());
        }
        for _ in 0..random.u32(..4) {
            let at = random.usize(4..frame.len());
            frame[at] = random.u8(..);
        }
        if random.u32(..4) == 0 {
            frame.truncate(random.usize(..frame.len()));
        }
        let mut bytes = (frame.len() as u32).to_be_bytes().to_vec();
        bytes.extend(frame);
        peer.write(&bytes).await;
        // Either the request completes with some result, or the client abandons the connection.
        let answered = tokio::time::timeout(Duration::from_millis(1), request).await;
        let ended = !matches!(answered, Ok(Ok(Ok(()) | Err(Error::Server { .. } | Error::Multi { .. }))));
        assert!(!matches!(answered, Ok(Ok(Err(Error::Closed)))), "round {round}: the driver exited");
        if ended {
            drop(peer);
            peer = listener.accept_reconnect().await;
        }
    }
    let read = zk.get("/a").send();
    peer.serve().await;
    read.await.unwrap();
}

async fn drop_value<T>(call: zk_client::Pending<T>) -> zk_client::Result<()> {
    call.await.map(drop)
}
