//! Multiplexing of local listeners onto one server-side watch.

use std::time::Duration;

use zk_client::{Error, EventKind, OpCode};
use zk_proto::{AddWatchMode, ErrorCode, EventType, Request, Response, Stat, WatcherType};

use crate::peer::{Peer, Received, connected};

fn has_watch_flag(received: &Received) -> bool {
    match received.request() {
        Request::GetData { watch, .. } | Request::Exists { watch, .. } => watch,
        Request::GetChildren2 { watch, .. } => watch,
        other => panic!("{other:?}"),
    }
}

async fn expect_removal(peer: &mut Peer, path: &str, kind: WatcherType) {
    let removal = peer.expect(OpCode::RemoveWatches, path).await;
    let Request::RemoveWatches { kind: found, .. } = removal.request() else { unreachable!() };
    assert_eq!(found, kind);
    peer.reply_error(&removal, ErrorCode::NO_WATCHER).await;
}

#[tokio::test(start_paused = true)]
async fn an_event_reaches_every_listener_before_the_next_reply() {
    let (zk, mut peer, _listener) = connected().await;
    let (a, _) = tokio::join!(zk.get("/a").watched(), peer.serve());
    let (b, _) = tokio::join!(zk.exists("/a").watched(), peer.serve());
    let (a, b) = (a.unwrap().2, b.unwrap().1);
    let read = zk.get("/a").send();
    let request = peer.next().await;
    let mut bytes = Peer::event_bytes(EventType::NodeDataChanged, "/a");
    let stat = Stat::default();
    bytes.extend(Peer::reply_bytes(request.xid, 101, ErrorCode::OK, |w| {
        Response::Data { data: None, stat }.encode(w)
    }));
    peer.write(&bytes).await;
    read.await.unwrap();
    let (mut a, mut b) = (a, b);
    for one_shot in [&mut a, &mut b] {
        assert!(futures::poll!(one_shot).is_ready(), "the event is delivered before the reply");
    }
    drop((a, b));
    assert!(peer.is_idle(Duration::from_secs(1)).await, "a triggered watch needs no removal");
}

#[tokio::test(start_paused = true)]
async fn the_last_listener_removes_the_watch_of_its_kind() {
    let (zk, mut peer, _listener) = connected().await;
    let (a, _) = tokio::join!(zk.get("/a").watched(), peer.serve());
    let (b, _) = tokio::join!(zk.exists("/a").watched(), peer.serve());
    let (c, _) = tokio::join!(zk.children("/a").watched(), peer.serve());
    let (a, b, c) = (a.unwrap().2, b.unwrap().1, c.unwrap().2);
    drop(a);
    assert!(peer.is_idle(Duration::from_secs(1)).await, "exists shares the watch");
    drop(c);
    expect_removal(&mut peer, "/a", WatcherType::Children).await;
    // A registration in flight also keeps the watch in use.
    let mut read = Box::pin(zk.get("/a").watched());
    assert!(futures::poll!(&mut read).is_pending());
    drop(b);
    let request = peer.next().await;
    assert_eq!(request.op, OpCode::GetData);
    peer.reply_ok(&request).await;
    let d = read.await.unwrap().2;
    assert!(peer.is_idle(Duration::from_secs(1)).await);
    drop(d);
    expect_removal(&mut peer, "/a", WatcherType::Data).await;
}

#[tokio::test(start_paused = true)]
async fn no_node_registers_a_watch_for_exists_but_not_for_get() {
    let (zk, mut peer, _listener) = connected().await;
    let read = zk.get("/a").watched();
    let server = async {
        let request = peer.next().await;
        assert!(has_watch_flag(&request));
        peer.reply_error(&request, ErrorCode::NO_NODE).await;
    };
    let (read, ()) = tokio::join!(read, server);
    assert!(read.unwrap_err().is_no_node());
    let server = async {
        let request = peer.next().await;
        peer.reply_error(&request, ErrorCode::NO_NODE).await;
    };
    let (exists, ()) = tokio::join!(zk.exists("/a").watched(), server);
    let (none, one_shot) = exists.unwrap();
    assert!(none.is_none());
    drop(one_shot);
    expect_removal(&mut peer, "/a", WatcherType::Data).await;
}

#[tokio::test(start_paused = true)]
async fn a_persistent_watch_covers_one_shot_ones() {
    let (zk, mut peer, mut listener) = connected().await;
    let (stream, request) = tokio::join!(async { zk.watch("/a").await }, peer.serve());
    let mut stream = stream.unwrap();
    assert!(matches!(request.request(), Request::AddWatch { mode: AddWatchMode::Persistent, .. }));
    let (data, request) = tokio::join!(zk.get("/a").watched(), peer.serve());
    assert!(!has_watch_flag(&request), "it would replace the persistent watch on older servers");
    let (children, request) = tokio::join!(zk.children("/a").watched(), peer.serve());
    assert!(!has_watch_flag(&request));
    peer.event(EventType::NodeDataChanged, "/a").await;
    assert_eq!(data.unwrap().2.fired().await.kind, EventKind::DataChanged);
    assert_eq!(stream.next().await.unwrap().kind, EventKind::DataChanged);
    // After the stream is dropped, the server-side watch remains for the one-shot listener.
    drop(stream);
    assert!(peer.is_idle(Duration::from_secs(1)).await);
    // The server does not replay missed events for a persistent watch after a reconnect.
    drop(peer);
    let mut peer = listener.accept_reconnect().await;
    assert_eq!(children.unwrap().2.fired().await.kind, EventKind::Resync);
    assert!(peer.is_idle(Duration::from_secs(1)).await, "no watch remains to be restored");
}

#[tokio::test(start_paused = true)]
async fn a_recursive_watch_covers_a_persistent_one() {
    let (zk, mut peer, _listener) = connected().await;
    let (tree, _) = tokio::join!(async { zk.watch("/a").recursive().await }, peer.serve());
    let (node, request) = tokio::join!(async { zk.watch("/a").await }, peer.serve());
    assert!(matches!(request.request(), Request::AddWatch { mode: AddWatchMode::PersistentRecursive, .. }));
    let (mut tree, mut node) = (tree.unwrap(), node.unwrap());
    for (kind, path) in [
        (EventType::NodeCreated, "/a/b"),
        (EventType::NodeDataChanged, "/a/b"),
        (EventType::NodeCreated, "/a/b/c"),
        // A newer server, which keeps both watch modes, also sends this event.
        (EventType::NodeChildrenChanged, "/a"),
        (EventType::NodeDeleted, "/a/b"),
        (EventType::NodeDataChanged, "/a"),
    ] {
        peer.event(kind, path).await;
    }
    for _ in 0..5 {
        assert_ne!(tree.next().await.unwrap().kind, EventKind::ChildrenChanged);
    }
    let mut seen = Vec::new();
    for _ in 0..3 {
        let event = node.next().await.unwrap();
        seen.push((event.kind, event.path));
    }
    let path = || "/a".to_owned();
    assert_eq!(
        seen,
        [
            (EventKind::ChildrenChanged, path()),
            (EventKind::ChildrenChanged, path()),
            (EventKind::DataChanged, path())
        ]
    );
    drop(tree);
    assert!(peer.is_idle(Duration::from_secs(1)).await);
    drop(node);
    expect_removal(&mut peer, "/a", WatcherType::Any).await;
}

#[tokio::test(start_paused = true)]
async fn dependent_watches_get_resync_when_the_covering_watch_fails() {
    let (zk, mut peer, _listener) = connected().await;
    let mut watch = Box::pin(async { zk.watch("/a").await });
    assert!(futures::poll!(&mut watch).is_pending());
    let mut read = Box::pin(zk.get("/a").watched());
    assert!(futures::poll!(&mut read).is_pending());
    let add = peer.next().await;
    let get = peer.next().await;
    assert!(!has_watch_flag(&get));
    peer.reply_error(&add, ErrorCode::UNIMPLEMENTED).await;
    peer.reply_ok(&get).await;
    assert!(matches!(watch.await, Err(Error::Unsupported(_))));
    assert_eq!(read.await.unwrap().2.fired().await.kind, EventKind::Resync);
}

#[tokio::test(start_paused = true)]
async fn a_slow_consumer_gets_resync() {
    let (zk, mut peer, _listener) = connected().await;
    let (stream, _) = tokio::join!(async { zk.watch("/a").recursive().await }, peer.serve());
    let mut stream = stream.unwrap();
    // 1,024 of these fill the buffer.
    let path = |i| format!("/a/{i:032720}");
    for i in 0..1030 {
        peer.event(EventType::NodeCreated, &path(i)).await;
    }
    let read = zk.get("/a").send();
    peer.serve().await;
    read.await.unwrap();
    let first = stream.next().await.unwrap();
    assert_eq!((first.kind, first.path.as_str()), (EventKind::Resync, "/a"));
    let mut last = None;
    for _ in 1025..1030 {
        last = stream.next().await;
    }
    assert!(last.unwrap().path == path(1029));
    assert!(futures::poll!(Box::pin(stream.next())).is_pending());
}

#[tokio::test(start_paused = true)]
async fn remove_watches_is_not_sent_again_after_unimplemented() {
    let (zk, mut peer, mut listener) = connected().await;
    let (one_shot, _) = tokio::join!(zk.get("/a").watched(), peer.serve());
    drop(one_shot);
    let removal = peer.next().await;
    peer.reply_error(&removal, ErrorCode::UNIMPLEMENTED).await;
    drop(peer);
    let mut peer = listener.accept_reconnect().await;
    let (one_shot, _) = tokio::join!(zk.get("/b").watched(), peer.serve());
    drop(one_shot);
    assert!(peer.is_idle(Duration::from_secs(1)).await);
}

#[tokio::test(start_paused = true)]
async fn watch_streams_end_when_the_client_closes() {
    let (zk, mut peer, _listener) = connected().await;
    let (stream, _) = tokio::join!(async { zk.watch("/a").await }, peer.serve());
    let stream = stream.unwrap();
    let close = tokio::spawn(zk.close());
    peer.serve().await;
    close.await.unwrap().unwrap();
    let events: Vec<_> = futures::StreamExt::collect(stream).await;
    assert_eq!(events.iter().map(|e| e.kind).collect::<Vec<_>>(), [EventKind::Closed]);
}
