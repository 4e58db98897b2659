//! Pings, read timeouts, timeouts while disconnected, and closing.

use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};
use zk_client::{Error, LeaseProof, OpCode, Outcome, RetryPolicy, SessionState};
use zk_proto::{ErrorCode, xid};

use crate::peer::{PASSWORD, SESSION, SESSION_TIMEOUT, connect, connected, script, script_of};

#[tokio::test(start_paused = true)]
async fn an_idle_connection_is_pinged() {
    let (zk, mut peer, _listener) = connected().await;
    let start = Instant::now();
    for i in 1..=5 {
        let ping = peer.next_including_pings().await;
        assert_eq!((ping.op, ping.xid, ping.len()), (OpCode::Ping, xid::PING, 8));
        assert_eq!(start.elapsed().as_secs(), (SESSION_TIMEOUT / 3 * i).as_secs());
        peer.reply_raw(xid::PING, 0, ErrorCode::OK, |_| {}).await;
    }
    assert!(matches!(zk.state(), SessionState::Connected { generation: 1, .. }));
}

#[tokio::test(start_paused = true)]
async fn a_silent_connection_is_closed_after_two_thirds_of_the_session_timeout() {
    let (zk, peer, mut listener) = connected().await;
    let start = Instant::now();
    let mut states = zk.states();
    let read = zk.get("/a").send();
    peer.ignore_until_closed().await;
    assert_eq!(start.elapsed().as_secs(), (SESSION_TIMEOUT * 2 / 3).as_secs());
    let state = states.changed().await.unwrap();
    let SessionState::Suspended { lease_deadline, since } = state else { panic!("{state:?}") };
    assert!(since < lease_deadline && lease_deadline < start + SESSION_TIMEOUT);
    assert!(matches!(read.await, Err(Error::ConnectionLoss { outcome: Outcome::Unknown, .. })));
    listener.accept_reconnect().await;
}

#[tokio::test(start_paused = true)]
async fn states_follow_the_session() {
    let (zk, peer, mut listener) = connected().await;
    let mut states = zk.states();
    drop(peer);
    assert!(matches!(states.changed().await.unwrap(), SessionState::Suspended { .. }));
    // No server replies until the lease has expired.
    let expired = loop {
        tokio::select! {
            state = states.changed() => break state.unwrap(),
            peer = listener.accept() => drop(peer),
        }
    };
    assert_eq!(expired, SessionState::Expired { session: SESSION, confirmed: false });
    // The session turns out to be alive.
    let _peer = listener.accept_reconnect().await;
    let back = states.changed().await.unwrap();
    assert!(matches!(back, SessionState::Connected { session: SESSION, generation: 2, .. }), "{back:?}");
}

#[tokio::test(start_paused = true)]
async fn requests_wait_for_a_connection_no_longer_than_the_timeout() {
    // The reconnect backoff must be shorter than the gap between the deadlines of the two requests.
    let (builder, listener) = script();
    let reconnect = RetryPolicy { max: SESSION_TIMEOUT / 8, ..RetryPolicy::default() };
    let (zk, peer, mut listener) = connect(builder.reconnect(reconnect), listener).await;
    let mut states = zk.states();
    drop(peer);
    states.changed().await.unwrap();
    let start = Instant::now();
    let (first, second) = (zk.set("/a", "").send(), async {
        sleep(SESSION_TIMEOUT / 2).await;
        zk.get("/b").await
    });
    let mut first = Box::pin(first);
    let mut second = Box::pin(second);
    let first = loop {
        tokio::select! {
            first = &mut first => break first,
            _ = &mut second => panic!("the second request must not complete before the first"),
            peer = listener.accept() => drop(peer),
        }
    };
    assert_eq!(start.elapsed().as_secs(), SESSION_TIMEOUT.as_secs());
    assert!(matches!(first, Err(Error::ConnectionLoss { outcome: Outcome::NotSent, .. })));
    // The second request has not timed out yet.
    let server = async {
        let mut peer = listener.accept_reconnect().await;
        assert_eq!(peer.serve().await.path(), "/b");
        peer
    };
    let (second, _peer) = tokio::join!(second, server);
    second.unwrap();
}

#[tokio::test(start_paused = true)]
async fn each_unresponsive_server_gets_an_equal_share_of_the_session_timeout() {
    let (builder, mut listener) = script_of("a:1,b:2,c:3", 1024);
    let zk = builder.lazy().unwrap();
    let start = Instant::now();
    let mut hosts = Vec::new();
    for i in 0..3 {
        let (host, peer) = listener.accept_from().await;
        assert_eq!(start.elapsed().as_secs(), (SESSION_TIMEOUT / 3 * i).as_secs());
        hosts.push(host.to_string());
        tokio::spawn(peer.ignore_until_closed());
    }
    hosts.sort();
    assert_eq!(hosts, ["a:1", "b:2", "c:3"], "every server is tried once before any is retried");
    let mut peer = listener.accept().await;
    assert!(start.elapsed() > SESSION_TIMEOUT, "the client backs off after a full round");
    peer.accept_new_session(SESSION).await;
    zk.connected().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn exhausting_the_reconnect_policy_closes_the_client() {
    let (builder, mut listener) = script();
    let zk = builder.reconnect(RetryPolicy::attempts(3)).lazy().unwrap();
    for _ in 0..3 {
        drop(listener.accept().await);
    }
    assert!(matches!(zk.connected().await, Err(Error::Closed)));
}

/// Servers that return from an outage give the session one more timeout.
#[tokio::test(start_paused = true)]
async fn a_client_with_a_session_keeps_retrying_often_after_its_timeout() {
    let (builder, mut listener) = script();
    let _zk = builder
        .reconnect(RetryPolicy { max: 10 * SESSION_TIMEOUT, ..RetryPolicy::default() })
        .lazy()
        .unwrap();
    listener.accept().await.accept_new_session(SESSION).await;
    let start = Instant::now();
    while start.elapsed() < 2 * SESSION_TIMEOUT {
        drop(timeout(SESSION_TIMEOUT / 4, listener.accept()).await.expect("the client waits too long"));
    }
}

#[tokio::test(start_paused = true)]
async fn close_waits_for_requests_in_flight() {
    let (zk, mut peer, _listener) = connected().await;
    let write = zk.set("/a", "").send();
    let close = tokio::spawn(zk.clone().close());
    let request = peer.next().await;
    assert!(matches!(zk.get("/b").await, Err(Error::Closed)));
    let end = peer.next().await;
    assert_eq!(end.op, OpCode::CloseSession);
    peer.reply_ok(&request).await;
    peer.reply_ok(&end).await;
    write.await.unwrap();
    close.await.unwrap().unwrap();
    assert_eq!(zk.state(), SessionState::Closed);
    assert_eq!(zk.states().changed().await, None);
    peer.closed().await;
}

#[tokio::test(start_paused = true)]
async fn closing_without_a_server_gives_up_after_the_timeout() {
    let (zk, peer, mut listener) = connected().await;
    drop(peer);
    let accept = tokio::spawn(async move {
        loop {
            drop(listener.accept().await);
        }
    });
    sleep(Duration::from_millis(10)).await;
    let start = Instant::now();
    assert!(matches!(zk.close().await, Err(Error::Timeout { .. })));
    assert_eq!(start.elapsed().as_secs(), SESSION_TIMEOUT.as_secs());
    accept.abort();
}

#[tokio::test(start_paused = true)]
async fn a_close_whose_reply_was_lost_is_confirmed_by_the_next_connection() {
    let (zk, mut peer, mut listener) = connected().await;
    let close = tokio::spawn(zk.close());
    assert_eq!(peer.next().await.op, OpCode::CloseSession);
    drop(peer);
    let mut peer = listener.accept().await;
    assert_eq!(peer.connect_request().await.session_id, SESSION);
    peer.reply_expired().await;
    close.await.unwrap().unwrap();
}

#[tokio::test(start_paused = true)]
async fn dropping_the_last_handle_closes_the_session() {
    let (zk, mut peer, _listener) = connected().await;
    let clone = zk.clone();
    let pending = zk.get("/a").send();
    drop((zk, clone));
    let request = peer.next().await;
    assert_eq!(request.op, OpCode::GetData);
    assert!(peer.is_idle(Duration::from_secs(1)).await, "a pending request counts as a handle");
    peer.reply_ok(&request).await;
    pending.await.unwrap();
    assert_eq!(peer.serve().await.op, OpCode::CloseSession);
    peer.closed().await;
}

#[tokio::test(start_paused = true)]
async fn detach_keeps_the_session_open_for_resumption() {
    let (zk, mut peer, _listener) = connected().await;
    let read = zk.get("/a").send();
    let detach = tokio::spawn(zk.detach());
    peer.serve().await;
    read.await.unwrap();
    let ticket = detach.await.unwrap().unwrap();
    assert_eq!((ticket.id(), ticket.last_zxid(), ticket.timeout()), (SESSION, 101, SESSION_TIMEOUT));
    let mut rest = Vec::new();
    tokio::io::AsyncReadExt::read_to_end(&mut peer.stream, &mut rest).await.unwrap();
    assert!(rest.is_empty(), "no closeSession");

    let (builder, mut listener) = script();
    let zk = builder.resume(ticket).lazy().unwrap();
    let mut peer = listener.accept().await;
    let connect_req = peer.connect_request().await;
    assert_eq!((connect_req.session_id, connect_req.last_zxid), (SESSION, 101));
    assert_eq!(connect_req.passwd, PASSWORD);
    peer.reply_connect(SESSION, SESSION_TIMEOUT).await;
    assert_eq!(zk.connected().await.unwrap(), SESSION);
}

#[tokio::test(start_paused = true)]
async fn dropping_the_close_future_does_not_cancel_the_close() {
    let (zk, mut peer, _listener) = connected().await;
    let mut close = Box::pin(zk.clone().close());
    assert!(futures::poll!(&mut close).is_pending());
    drop(close);
    assert_eq!(peer.serve().await.op, OpCode::CloseSession);
    peer.closed().await;
    assert!(matches!(zk.get("/").await, Err(Error::Closed)));
}

#[tokio::test(start_paused = true)]
async fn unconfirmed_leases_are_renewed_by_writes() {
    let (zk, mut peer, _listener) = connected().await;
    let start = Instant::now();
    assert!(zk.lease_deadline() > start, "creating the session starts the lease");
    let hold = zk.hold_lease("/held");
    let mut writes = Vec::new();
    for _ in 0..6 {
        let write = peer.serve().await;
        assert_eq!(write.op, OpCode::Multi);
        writes.push(start.elapsed().as_secs());
    }
    assert_eq!(
        writes,
        [4, 6, 7, 9, 10, 12],
        "one write per eighth of the timeout, once one can prove a ping"
    );
    sleep(Duration::from_millis(1)).await;
    // The last write confirms the message sent at 7.5 s.
    let left = zk.lease_deadline() - Instant::now();
    assert!(left > SESSION_TIMEOUT * 2 / 5 && left < SESSION_TIMEOUT, "{left:?}");
    drop(hold);
    assert!(
        timeout(SESSION_TIMEOUT / 4, peer.next_including_pings()).await.is_err(),
        "no writes once the hold is dropped"
    );
}

#[tokio::test(start_paused = true)]
async fn a_briefly_held_lease_causes_no_write() {
    let (zk, mut peer, _listener) = connected().await;
    for _ in 0..10 {
        drop(zk.hold_lease("/held"));
    }
    assert!(peer.is_idle(SESSION_TIMEOUT).await);
    // By now the lease has lapsed, so a new hold renews it at once.
    let start = Instant::now();
    let _hold = zk.hold_lease("/held");
    assert_eq!(peer.serve().await.op, OpCode::Multi);
    assert!(start.elapsed() < SESSION_TIMEOUT / 12);
}

#[tokio::test(start_paused = true)]
async fn lease_proof_by_ping_causes_no_write() {
    let (builder, listener) = script();
    let (zk, mut peer, _listener) = connect(builder.lease_proof(LeaseProof::Ping), listener).await;
    let _hold = zk.hold_lease("/held");
    let start = Instant::now();
    assert!(peer.is_idle(SESSION_TIMEOUT).await);
    assert!(zk.lease_deadline() > start + SESSION_TIMEOUT, "answered pings are enough");
}

#[tokio::test(start_paused = true)]
async fn pings_continue_at_their_interval_while_earlier_ones_are_unanswered() {
    let (builder, listener) = script();
    let zk = builder.session_timeout(Duration::from_secs(60)).lazy().unwrap();
    let mut listener = listener;
    let mut peer = listener.accept().await;
    peer.connect_request().await;
    peer.reply_connect(SESSION, Duration::from_secs(60)).await;
    zk.connected().await.unwrap();
    let start = Instant::now();
    for i in 1..=8 {
        assert_eq!(peer.next_including_pings().await.op, OpCode::Ping);
        assert_eq!(start.elapsed().as_secs(), 10 * i);
        // Events reset the read timeout, but do not count as a ping reply.
        peer.event(zk_proto::EventType::NodeCreated, "/x").await;
    }
    sleep(Duration::from_secs(39)).await;
    assert!(listener.is_idle());
    listener.accept().await;
    assert_eq!(start.elapsed().as_secs(), 80 + 40);
}

#[tokio::test(start_paused = true)]
async fn close_waits_for_a_server_without_spinning() {
    let (zk, peer, mut listener) = connected().await;
    let mut states = zk.states();
    zk.testing().pause_dialing(true);
    drop(peer);
    states.changed().await.unwrap();
    let cleaned = zk.delete("/a").in_background();
    let testing = zk.clone();
    let close = tokio::spawn(zk.close());
    // Sleep past the half of the timeout reserved for deletes. A busy wait would stop virtual time.
    sleep(SESSION_TIMEOUT * 3 / 4).await;
    testing.testing().pause_dialing(false);
    let mut peer = listener.accept_reconnect().await;
    let mut seen = vec![peer.serve().await.op, peer.serve().await.op];
    seen.sort_by_key(|op| *op as i32);
    assert_eq!(seen, [OpCode::CloseSession, OpCode::Delete]);
    close.await.unwrap().unwrap();
    cleaned.await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn background_deletes_are_not_sent_to_a_read_only_server() {
    let (builder, mut listener) = script();
    let zk = builder.read_only(true).lazy().unwrap();
    let mut peer = listener.accept().await;
    peer.connect_request().await;
    peer.reply_connect(SESSION, SESSION_TIMEOUT).await;
    zk.connected().await.unwrap();
    let _cleaned = zk.delete("/a").in_background();
    let delete = peer.expect(OpCode::Delete, "/a").await;
    peer.reply_error(&delete, ErrorCode::THROTTLED_OP).await;
    drop(peer);
    let mut peer = listener.accept().await;
    peer.connect_request().await;
    peer.reply_connect_with_mode(SESSION, SESSION_TIMEOUT, true).await;
    let quiet = async {
        let mut probes = 0;
        while probes < 5 {
            drop(listener.accept().await);
            probes += 1;
        }
    };
    tokio::select! {
        () = quiet => {}
        request = peer.next() => panic!("{request:?}"),
    }
}

#[tokio::test(start_paused = true)]
async fn close_fails_if_the_server_refuses_it() {
    for (code, is_ok) in [(ErrorCode::SYSTEM_ERROR, false), (ErrorCode::SESSION_EXPIRED, true)] {
        let (zk, mut peer, _listener) = connected().await;
        let close = tokio::spawn(zk.close());
        let request = peer.next().await;
        peer.reply_error(&request, code).await;
        assert_eq!(close.await.unwrap().is_ok(), is_ok, "{code}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_single_address_gets_several_attempts_within_a_timeout() {
    let (builder, mut listener) = script_of("balancer", 1 << 16);
    let (_zk, started) = (builder.lazy().unwrap(), Instant::now());
    let mut silent = vec![listener.accept().await, listener.accept().await];
    let mut peer = listener.accept().await;
    assert!(started.elapsed() < SESSION_TIMEOUT);
    peer.accept_new_session(SESSION).await;
    let frozen = Instant::now();
    for _ in 0..5 {
        silent.push(listener.accept().await);
    }
    assert!(frozen.elapsed() < SESSION_TIMEOUT, "{:?}", frozen.elapsed());
}

#[tokio::test(start_paused = true)]
async fn later_attempts_do_not_cut_a_slow_first_handshake_short() {
    let (builder, mut listener) = script_of("balancer", 1 << 16);
    let zk = builder.lazy().unwrap();
    let mut peer = listener.accept().await;
    sleep(SESSION_TIMEOUT * 4 / 5).await;
    peer.accept_new_session(SESSION).await;
    assert_eq!(zk.connected().await.unwrap(), SESSION);
}
