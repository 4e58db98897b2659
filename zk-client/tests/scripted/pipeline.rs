//! Operations that keep many requests in flight, and their bounds.

use std::time::Duration;

use futures::StreamExt;
use zk_client::{OpCode, Parents};
use zk_proto::{ErrorCode, Response, Stat};

use crate::peer::{Peer, connect, connected, script};

const IDLE: Duration = Duration::from_secs(1);

async fn list(peer: &mut Peer, path: &str, names: &[&str]) {
    let request = peer.expect(OpCode::GetChildren2, path).await;
    let children = names.iter().map(|&name| name.into()).collect();
    peer.reply(&request, &Response::Children2 { children, stat: Stat::default() }).await;
}

async fn refuse(peer: &mut Peer, op: OpCode, path: &str, code: ErrorCode) {
    let request = peer.expect(op, path).await;
    peer.reply_error(&request, code).await;
}

#[tokio::test(start_paused = true)]
async fn a_pipeline_uses_half_of_the_in_flight_limit_and_yields_every_result_in_order() {
    let (builder, listener) = script();
    let (zk, mut peer, _listener) = connect(builder.max_in_flight(4), listener).await;
    let paths = ["/a", "/b", "/c"];
    let deletes = tokio::spawn(
        zk.pipeline(
            paths.map(|path| (zk.clone(), path)).into_iter().map(|(zk, path)| zk.delete(path).send()),
        )
        .collect::<Vec<_>>(),
    );
    let (a, b) = (peer.expect(OpCode::Delete, "/a").await, peer.expect(OpCode::Delete, "/b").await);
    assert!(peer.is_idle(IDLE).await);
    peer.reply_ok(&a).await;
    let c = peer.expect(OpCode::Delete, "/c").await;
    peer.reply_error(&b, ErrorCode::NO_NODE).await;
    peer.reply_ok(&c).await;
    assert!(deletes.await.unwrap().iter().map(Result::is_ok).eq([true, false, true]));
}

#[tokio::test(start_paused = true)]
async fn a_dropped_pipeline_starts_no_further_operation() {
    let (builder, listener) = script();
    let (zk, mut peer, _listener) = connect(builder.max_in_flight(1), listener).await;
    let mut deletes = zk.pipeline(["/a", "/b"].into_iter().map(|path| zk.delete(path)));
    tokio::join!(deletes.next(), peer.serve()).0.unwrap().unwrap();
    drop(deletes);
    assert!(peer.is_idle(IDLE).await);
}

#[tokio::test(start_paused = true)]
async fn a_recursive_delete_has_few_long_paths_in_flight() {
    for (name_len, in_flight) in [(10_000, 3), (40_000, 1)] {
        let (zk, mut peer, _listener) = connected().await;
        let _delete = tokio::spawn(zk.delete("/l").recursive().send());
        refuse(&mut peer, OpCode::Delete, "/l", ErrorCode::NOT_EMPTY).await;
        let names = ["a", "b", "c", "d", "e", "f"].map(|name| name.repeat(name_len));
        list(&mut peer, "/l", &names.each_ref().map(String::as_str)).await;
        for batch in names.rchunks(in_flight) {
            let mut requests = Vec::new();
            for name in batch {
                requests.push(peer.expect(OpCode::Delete, &format!("/l/{name}")).await);
            }
            assert!(peer.is_idle(IDLE).await);
            for request in &requests {
                peer.reply_ok(request).await;
            }
        }
        peer.expect(OpCode::Delete, "/l").await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_recursive_delete_lists_large_directories_one_at_a_time() {
    let (zk, mut peer, _listener) = connected().await;
    let _delete = tokio::spawn(zk.delete("/l").recursive().send());
    refuse(&mut peer, OpCode::Delete, "/l", ErrorCode::NOT_EMPTY).await;
    list(&mut peer, "/l", &["a", "b"]).await;
    for path in ["/l/a", "/l/b"] {
        refuse(&mut peer, OpCode::Delete, path, ErrorCode::NOT_EMPTY).await;
    }
    for path in ["/l/a", "/l/b"] {
        let request = peer.expect(OpCode::Exists, path).await;
        peer.reply(&request, &Response::Stat(Stat { num_children: 40_000, ..Stat::default() })).await;
    }
    for path in ["/l/a", "/l/b"] {
        list(&mut peer, path, &[]).await;
        let request = peer.expect(OpCode::Delete, path).await;
        peer.reply_ok(&request).await;
    }
    peer.expect(OpCode::Delete, "/l").await;
}

#[tokio::test(start_paused = true)]
async fn a_protected_create_that_follows_its_parents_is_not_repeated_after_a_lost_reply() {
    let (zk, mut peer, mut listener) = connected().await;
    let create = tokio::spawn(zk.create("/l/m/n", "").protected_by("id-").parents(Parents::Container).send());
    refuse(&mut peer, OpCode::Create2, "/l/m/id-n", ErrorCode::NO_NODE).await;
    peer.expect(OpCode::CreateContainer, "/l").await;
    peer.expect(OpCode::CreateContainer, "/l/m").await;
    peer.expect(OpCode::Create2, "/l/m/id-n").await;
    drop(peer);
    let mut peer = listener.accept_reconnect().await;
    assert_eq!(peer.serve().await.op, OpCode::Sync);
    list(&mut peer, "/l/m", &["id-n"]).await;
    assert_eq!(peer.serve().await.op, OpCode::Exists);
    assert_eq!(create.await.unwrap().unwrap().path, "/l/m/id-n");
}
