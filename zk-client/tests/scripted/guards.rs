//! Primitives that the recipes build on: protected creates, the cleanup queue and pinned handles.

use std::collections::HashMap;
use std::time::Duration;

use zk_client::{Cleanup, Client, Error, OpCode, SessionId};
use zk_proto::{ErrorCode, Request, Response, Stat};

use crate::peer::{Peer, Received, SESSION, SESSION_TIMEOUT, connect, connected, script};

fn owned_stat() -> Stat {
    Stat { ephemeral_owner: SESSION.0, ..Stat::default() }
}

async fn children(peer: &mut Peer, op: OpCode, names: &[&str]) {
    let list = peer.expect(op, "/l").await;
    let names = names.iter().map(|&name| name.into()).collect();
    let response = match op {
        OpCode::GetChildren => Response::Paths(names),
        _ => Response::Children2 { children: names, stat: Stat::default() },
    };
    peer.reply(&list, &response).await;
}

fn protected(zk: &Client) -> zk_client::Pending<zk_client::Created> {
    zk.create("/l/lock-", "").ephemeral().sequential().protected().send()
}

#[tokio::test(start_paused = true)]
async fn a_protected_create_finds_its_node_after_a_connection_loss() {
    let (zk, mut peer, mut listener) = connected().await;
    let create = tokio::spawn(protected(&zk));
    let request = peer.next().await;
    let path = request.path();
    let name = path.strip_prefix("/l/").unwrap();
    assert!(name.starts_with("_c_") && name.ends_with("-lock-") && name.len() == 3 + 36 + 6, "{name}");
    drop(peer);
    let mut peer = listener.accept_reconnect().await;
    assert_eq!(peer.serve().await.op, OpCode::Sync, "the new server may be lagging");
    let (low, high) = (format!("{name}0000000003"), format!("{name}0000000007"));
    children(&mut peer, OpCode::GetChildren2, &[&high, "_c_other-lock-0000000001", &low]).await;
    for _ in 0..2 {
        let exists = peer.next().await;
        peer.reply(&exists, &Response::Stat(owned_stat())).await;
    }
    let created = create.await.unwrap().unwrap();
    assert_eq!(created.path, format!("/l/{low}"));
    assert_eq!(peer.serve().await.path(), format!("/l/{high}"), "the duplicate is deleted");
}

#[tokio::test(start_paused = true)]
async fn a_protected_create_that_was_not_applied_is_repeated() {
    let (zk, mut peer, mut listener) = connected().await;
    let create = tokio::spawn(protected(&zk));
    let path = peer.next().await.path();
    drop(peer);
    let mut peer = listener.accept_reconnect().await;
    peer.serve().await;
    children(&mut peer, OpCode::GetChildren2, &[]).await;
    assert_eq!(peer.serve().await.path(), path, "the retry uses the same GUID");
    create.await.unwrap().unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_protected_create_never_adopts_the_node_of_another_session() {
    let (zk, mut peer, mut listener) = connected().await;
    let create = tokio::spawn(protected(&zk));
    let path = peer.next().await.path();
    drop(peer);
    let mut peer = listener.accept().await;
    peer.connect_request().await;
    peer.reply_expired().await;
    let mut peer = listener.accept().await;
    peer.accept_new_session(SessionId(0x5678)).await;
    let again = peer.next().await;
    assert_eq!(again.op, OpCode::Create2);
    assert_ne!(again.path(), path, "the new session uses a new GUID");
    peer.reply_ok(&again).await;
    create.await.unwrap().unwrap();
    assert!(peer.is_idle(Duration::from_secs(1)).await, "the old session's node is not touched");
}

#[tokio::test(start_paused = true)]
async fn a_pinned_protected_create_fails_when_its_session_expires() {
    let (zk, mut peer, mut listener) = connected().await;
    let create = tokio::spawn(protected(&zk.pinned()));
    peer.next().await;
    drop(peer);
    let mut peer = listener.accept().await;
    peer.connect_request().await;
    peer.reply_expired().await;
    let mut peer = listener.accept().await;
    peer.accept_new_session(SessionId(0x5678)).await;
    assert!(matches!(create.await.unwrap(), Err(Error::SessionExpired(SESSION))));
    assert!(peer.is_idle(Duration::from_secs(1)).await);
}

#[tokio::test(start_paused = true)]
async fn a_dropped_protected_create_deletes_its_node() {
    let (zk, mut peer, mut listener) = connected().await;
    let create = protected(&zk);
    let request = peer.next().await;
    let name = request.path().split_off(3);
    drop(create);
    assert_eq!(peer.next().await.op, OpCode::Sync);
    assert_eq!(peer.next().await.op, OpCode::GetChildren);
    // The connection is lost before any reply, so the cleanup starts over.
    drop(peer);
    let mut peer = listener.accept_reconnect().await;
    peer.serve().await;
    let node = format!("{name}0000000001");
    let foreign = format!("{name}0000000002");
    children(&mut peer, OpCode::GetChildren, &[&node, "other", &foreign]).await;
    let (first, second) = (peer.next().await, peer.next().await);
    peer.reply(&first, &Response::Stat(owned_stat())).await;
    peer.reply(&second, &Response::Stat(Stat { ephemeral_owner: 99, ..Stat::default() })).await;
    let delete = peer.expect(OpCode::Delete, &format!("/l/{node}")).await;
    peer.reply_ok(&delete).await;
    assert!(peer.is_idle(Duration::from_secs(1)).await);
    assert_eq!(zk.testing().cleanup_backlog(), 0);
}

#[tokio::test(start_paused = true)]
async fn an_idempotent_write_is_retried_after_session_moved() {
    let (zk, mut peer, mut listener) = connected().await;
    let create = tokio::spawn(zk.create("/l", "data").idempotent().send());
    let refused = peer.expect(OpCode::Create2, "/l").await;
    peer.reply_error(&refused, ErrorCode::SESSION_MOVED).await;
    let mut peer = listener.accept_reconnect().await;
    assert_eq!(peer.serve().await.op, OpCode::Create2);
    create.await.unwrap().unwrap();
}

#[tokio::test(start_paused = true)]
async fn ensure_path_continues_in_a_new_session_unless_pinned() {
    let (zk, peer, mut listener) = connected().await;
    let mut states = zk.states();
    drop(peer);
    states.changed().await.unwrap();
    let ensure = |zk: Client| tokio::spawn(async move { zk.ensure_path("/l").await });
    let (unpinned, pinned) = (ensure(zk.clone()), ensure(zk.pinned()));
    let mut peer = listener.accept().await;
    peer.connect_request().await;
    peer.reply_expired().await;
    let mut peer = listener.accept().await;
    peer.accept_new_session(SessionId(0x5678)).await;
    let create = peer.expect(OpCode::Create2, "/l").await;
    peer.reply_ok(&create).await;
    unpinned.await.unwrap().unwrap();
    assert!(matches!(pinned.await.unwrap(), Err(Error::SessionExpired(SESSION))));
}

#[tokio::test(start_paused = true)]
async fn an_idempotent_create_retries_its_ownership_check_after_node_exists() {
    let (zk, mut peer, mut listener) = connected().await;
    let create = tokio::spawn(zk.create("/l", "data").idempotent().send());
    peer.expect(OpCode::Create2, "/l").await;
    // The connection is lost during the first check; at the second check the node is gone.
    for gone in [false, true] {
        drop(peer);
        peer = listener.accept_reconnect().await;
        let again = peer.expect(OpCode::Create2, "/l").await;
        peer.reply_error(&again, ErrorCode::NODE_EXISTS).await;
        let read_request = peer.expect(OpCode::GetData, "/l").await;
        if gone {
            peer.reply_error(&read_request, ErrorCode::NO_NODE).await;
        }
    }
    assert_eq!(peer.serve().await.op, OpCode::Create2);
    create.await.unwrap().unwrap();
}

#[tokio::test(start_paused = true)]
async fn an_idempotent_set_retries_its_verification_read_after_a_connection_loss() {
    let (zk, mut peer, mut listener) = connected().await;
    let set = tokio::spawn(zk.set("/l", "data").version(0).idempotent().send());
    peer.expect(OpCode::SetData, "/l").await;
    drop(peer);
    let mut peer = listener.accept_reconnect().await;
    let again = peer.expect(OpCode::SetData, "/l").await;
    peer.reply_error(&again, ErrorCode::BAD_VERSION).await;
    peer.expect(OpCode::GetData, "/l").await;
    drop(peer);
    let mut peer = listener.accept_reconnect().await;
    let read_request = peer.expect(OpCode::GetData, "/l").await;
    let stat = Stat { version: 1, ..Stat::default() };
    peer.reply(&read_request, &Response::Data { data: Some(b"data"), stat }).await;
    assert_eq!(set.await.unwrap().unwrap().version, 1);
}

#[tokio::test(start_paused = true)]
async fn an_idempotent_recursive_delete_continues_after_a_reconnect() {
    let (zk, mut peer, mut listener) = connected().await;
    // The task owns the client, so that an early end closes the connection.
    let delete = tokio::spawn(async move { zk.delete("/l").recursive().idempotent().await });
    // The connection is lost while listing the children, or while deleting them, more often than a node may be refilled.
    for lists in [true, false].repeat(60) {
        let first = peer.expect(OpCode::Delete, "/l").await;
        peer.reply_error(&first, ErrorCode::NOT_EMPTY).await;
        if lists {
            peer.expect(OpCode::GetChildren2, "/l").await;
        } else {
            children(&mut peer, OpCode::GetChildren2, &["a"]).await;
            peer.expect(OpCode::Delete, "/l/a").await;
        }
        drop(peer);
        peer = listener.accept_reconnect().await;
    }
    peer.serve().await;
    delete.await.unwrap().unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_recursive_delete_gives_up_if_children_keep_appearing() {
    let (zk, mut peer, _listener) = connected().await;
    // Other clients keep creating children of the node itself, or of a descendant.
    for filled in ["/l", "/l/a"] {
        let mut delete = tokio::spawn(zk.delete("/l").recursive().send());
        let serve = async {
            loop {
                let request = peer.next().await;
                match request.request() {
                    Request::Delete { path, .. } if filled.starts_with(&*path) => {
                        peer.reply_error(&request, ErrorCode::NOT_EMPTY).await;
                    }
                    Request::GetChildren2 { path, .. } if path != filled => {
                        let response =
                            Response::Children2 { children: vec!["a".into()], stat: Stat::default() };
                        peer.reply(&request, &response).await;
                    }
                    _ => peer.reply_ok(&request).await,
                }
            }
        };
        tokio::select! {
            deleted = &mut delete => assert!(deleted.unwrap().unwrap_err().is_not_empty()),
            () = serve => {}
        }
    }
}

#[tokio::test(start_paused = true)]
async fn the_attempts_of_a_recursive_delete_do_not_multiply_with_the_depth() {
    for has_new_names in [false, true] {
        let (zk, mut peer, _listener) = connected().await;
        let delete = tokio::spawn(zk.delete("/l").recursive().send());
        // Another client restores a child of /l and that node's child, and loses that race only every 50th time.
        let serve = async {
            let mut attempts = 0;
            while attempts < 200 {
                let request = peer.next().await;
                match request.request() {
                    Request::Delete { path, .. } => {
                        attempts += usize::from(path != "/l");
                        match path != "/l" && attempts % 50 == 0 {
                            true => peer.reply_ok(&request).await,
                            false => peer.reply_error(&request, ErrorCode::NOT_EMPTY).await,
                        }
                    }
                    Request::GetChildren2 { path, .. } if path == "/l" => {
                        let name = if has_new_names { attempts.to_string() } else { "a".to_owned() };
                        let (children, stat) = (vec![name.into()], Stat::default());
                        peer.reply(&request, &Response::Children2 { children, stat }).await;
                    }
                    Request::Exists { .. } => reply_created_now(&mut peer, &request).await,
                    _ => peer.reply_ok(&request).await,
                }
            }
        };
        tokio::select! {
            deleted = delete => assert!(deleted.unwrap().unwrap_err().is_not_empty()),
            () = serve => panic!("the delete has not given up; new names: {has_new_names}"),
        }
    }
}

/// Replies that the node is newer than everything that the client has seen.
async fn reply_created_now(peer: &mut Peer, request: &Received) {
    let stat = Stat { czxid: peer.zxid + 1, ..Stat::default() };
    peer.reply(request, &Response::Stat(stat)).await;
}

#[tokio::test(start_paused = true)]
async fn a_recursive_delete_gives_up_on_a_subtree_that_grows_faster_than_it_shrinks() {
    // Another client extends a chain, or doubles the children of /l in each pass.
    for (is_chain, deletes_max) in [(true, 200), (false, 140_000)] {
        let (zk, mut peer, _listener) = connected().await;
        let delete = tokio::spawn(zk.delete("/l").recursive().send());
        let serve = async {
            let (mut deletes, mut width) = (0, 1);
            while deletes < deletes_max {
                let request = peer.next().await;
                deletes += usize::from(request.op == OpCode::Delete);
                match request.request() {
                    Request::Delete { path, .. } if is_chain || path == "/l" => {
                        peer.reply_error(&request, ErrorCode::NOT_EMPTY).await;
                    }
                    Request::GetChildren2 { .. } => {
                        let children = (0..width).map(|name| name.to_string().into()).collect();
                        peer.reply(&request, &Response::Children2 { children, stat: Stat::default() }).await;
                        width *= if is_chain { 1 } else { 2 };
                    }
                    Request::Exists { .. } => reply_created_now(&mut peer, &request).await,
                    _ => peer.reply_ok(&request).await,
                }
            }
        };
        tokio::select! {
            deleted = delete => assert!(deleted.unwrap().unwrap_err().is_not_empty()),
            () = serve => panic!("the delete has not given up; chain: {is_chain}"),
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_recursive_delete_outlasts_a_refill_of_every_node() {
    let (zk, mut peer, _listener) = connected().await;
    let delete = tokio::spawn(zk.delete("/l").recursive().send());
    let serve = async {
        let mut attempts = HashMap::<String, usize>::new();
        loop {
            let request = peer.next().await;
            match request.request() {
                Request::Delete { path, .. } => {
                    let count = attempts.entry(path.to_string()).or_default();
                    *count += 1;
                    match *count > 2 {
                        true => peer.reply_ok(&request).await,
                        false => peer.reply_error(&request, ErrorCode::NOT_EMPTY).await,
                    }
                }
                // They appear after the first pass.
                Request::GetChildren2 { path, .. } if path == "/l" && attempts["/l"] == 2 => {
                    let children = (0..300).map(|name| name.to_string().into()).collect();
                    peer.reply(&request, &Response::Children2 { children, stat: Stat::default() }).await;
                }
                Request::Exists { .. } => reply_created_now(&mut peer, &request).await,
                _ => peer.reply_ok(&request).await,
            }
        }
    };
    tokio::select! {
        deleted = delete => deleted.unwrap().unwrap(),
        () = serve => {}
    }
}

#[tokio::test(start_paused = true)]
async fn background_deletes_are_retried_until_they_get_a_final_reply() {
    let (builder, listener) = script();
    let (zk, mut peer, mut listener) = connect(builder.max_in_flight(1), listener).await;
    let _busy = (zk.get("/x").send(), zk.get("/y").send());
    let a = zk.delete("/a").in_background();
    let _late = zk.get("/z").send();
    let b = zk.clean_up(Cleanup::Delete { path: "/b".to_owned(), czxid: Some(5) });
    let x = peer.expect(OpCode::GetData, "/x").await;
    // Requests sent while holding a lock arrive before its release, even when the queue is full.
    assert!(peer.is_idle(Duration::from_millis(100)).await);
    peer.reply_ok(&x).await;
    peer.expect(OpCode::GetData, "/y").await;
    peer.expect(OpCode::Delete, "/a").await;
    drop(peer);
    let mut peer = listener.accept_reconnect().await;
    let delete = peer.expect(OpCode::Delete, "/a").await;
    peer.reply_error(&delete, ErrorCode::NO_NODE).await;
    a.await.unwrap();
    // A reusable path is deleted only if it still refers to the same node (same czxid).
    let (sync, exists) = (peer.expect(OpCode::Sync, "/b").await, peer.expect(OpCode::Exists, "/b").await);
    peer.reply_ok(&sync).await;
    peer.reply(&exists, &Response::Stat(Stat { czxid: 6, ..Stat::default() })).await;
    b.await.unwrap();
    let denied = zk.delete("/c").in_background();
    let delete = peer.expect(OpCode::Delete, "/c").await;
    peer.reply_error(&delete, ErrorCode::NO_AUTH).await;
    assert_eq!(denied.await.unwrap_err().code(), Some(ErrorCode::NO_AUTH));
    let throttled = zk.delete("/d").in_background();
    let delete = peer.expect(OpCode::Delete, "/d").await;
    peer.reply_error(&delete, ErrorCode::THROTTLED_OP).await;
    let delete = peer.expect(OpCode::Delete, "/d").await;
    peer.reply_ok(&delete).await;
    throttled.await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn only_deletes_of_persistent_nodes_outlive_the_session() {
    let (zk, peer, mut listener) = connected().await;
    let mut states = zk.states();
    drop(peer);
    states.changed().await.unwrap();
    let pinned = zk.pinned();
    let mine = zk.delete("/mine").in_background();
    let marker = zk.clean_up(Cleanup::DeletePersistent { path: "/marker".to_owned() });
    let mut peer = listener.accept().await;
    peer.connect_request().await;
    peer.reply_expired().await;
    mine.await.unwrap();
    let mut peer = listener.accept().await;
    peer.connect_request().await;
    peer.reply_connect(SessionId(0x5678), SESSION_TIMEOUT).await;
    let delete = peer.expect(OpCode::Delete, "/marker").await;
    peer.reply_ok(&delete).await;
    marker.await.unwrap();
    // A guard of the old session has nothing to delete in the new one.
    pinned.delete("/mine").in_background().await.unwrap();
    assert!(peer.is_idle(Duration::from_secs(1)).await);
}

#[tokio::test(start_paused = true)]
async fn closing_drains_the_cleanup_queue() {
    let (zk, mut peer, _listener) = connected().await;
    let done = zk.delete("/a").in_background();
    let close = tokio::spawn(zk.close());
    let delete = peer.expect(OpCode::Delete, "/a").await;
    assert!(peer.is_idle(Duration::from_secs(1)).await, "the deletes complete before closeSession");
    peer.reply_ok(&delete).await;
    done.await.unwrap();
    assert_eq!(peer.serve().await.op, OpCode::CloseSession);
    close.await.unwrap().unwrap();
}

#[tokio::test(start_paused = true)]
async fn an_unanswered_delete_does_not_block_close() {
    let (zk, mut peer, _listener) = connected().await;
    let done = zk.delete("/a").in_background();
    let close = tokio::spawn(zk.close());
    let delete = peer.expect(OpCode::Delete, "/a").await;
    let end = peer.next().await;
    assert_eq!(end.op, OpCode::CloseSession);
    peer.reply_ok(&delete).await;
    peer.reply_ok(&end).await;
    close.await.unwrap().unwrap();
    done.await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn guids_are_random_and_of_version_four() {
    let (zk, _peer, _listener) = connected().await;
    let (a, b) = (zk.guid(), zk.guid());
    assert_ne!(a, b);
    let parts: Vec<usize> = a.split('-').map(str::len).collect();
    assert_eq!(parts, [8, 4, 4, 4, 12]);
    assert_eq!(&a[14..15], "4");
    assert!("89ab".contains(&a[19..20]), "{a}");
}

/// Replies to a deletion's check of `/l` with this node, or else denies it.
async fn reply_to_check(peer: &mut Peer, node: Option<Stat>) {
    let (sync, exists) = (peer.expect(OpCode::Sync, "/l").await, peer.expect(OpCode::Exists, "/l").await);
    peer.reply_ok(&sync).await;
    match node {
        Some(stat) => peer.reply(&exists, &Response::Stat(stat)).await,
        None => peer.reply_error(&exists, ErrorCode::NO_AUTH).await,
    }
}

async fn reply_hidden(peer: &mut Peer, ephemeral: &str) {
    reply_to_check(peer, None).await;
    let request = peer.next().await;
    assert_eq!(request.request(), Request::GetEphemerals { prefix: Some("/l".into()) });
    peer.reply(&request, &Response::Paths(vec![ephemeral.into()])).await;
}

#[tokio::test(start_paused = true)]
async fn a_hidden_node_is_deleted_across_reconnects_unless_a_deletion_was_sent() {
    for was_hidden in [false, true] {
        let (zk, mut peer, mut listener) = connected().await;
        let deletion = zk.clean_up(Cleanup::DeleteOwn { path: "/l".to_owned(), czxid: 5 });
        reply_to_check(&mut peer, None).await;
        peer.next().await;
        drop(peer);
        let mut peer = listener.accept_reconnect().await;
        match was_hidden {
            true => reply_hidden(&mut peer, "/l").await,
            false => reply_to_check(&mut peer, Some(Stat { czxid: 5, ..owned_stat() })).await,
        }
        peer.expect(OpCode::Delete, "/l").await;
        drop(peer);
        let mut peer = listener.accept_reconnect().await;
        reply_hidden(&mut peer, "/l").await;
        assert!(peer.is_idle(Duration::from_secs(1)).await, "the name may be a successor's by now");
        assert_eq!(deletion.await.unwrap_err().code(), Some(ErrorCode::NO_AUTH));
    }
}

#[tokio::test(start_paused = true)]
async fn a_hidden_node_of_another_session_needs_no_deletion() {
    let (zk, mut peer, _listener) = connected().await;
    let deletion = zk.clean_up(Cleanup::Delete { path: "/l".to_owned(), czxid: Some(5) });
    reply_hidden(&mut peer, "/l-ext/holder").await;
    deletion.await.unwrap();
}
