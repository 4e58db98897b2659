//! Opening, timing out and closing connections, and moving the client port.

use std::net::{Ipv4Addr, TcpListener};
use std::sync::mpsc::channel;

use super::*;
use crate::ReservedPort;
use crate::net::Resolver;
use crate::net::client::ports::REBIND_RETRY_MS;

#[test]
fn only_complete_frames_are_heartbeats() {
    let mut h = Harness::new("", |_| {});
    let (socket, _) = h.session();
    h.advance(1000);
    h.recorded.heartbeats.lock().clear();
    for byte in encode(&Request::Ping) {
        h.send(&socket, &[byte]);
        h.advance(1000);
    }
    assert_eq!(*h.recorded.heartbeats.lock(), [(SESSION, 12_000)]);
}

/// The accepting thread may be the first to finish, so the others must tick too.
#[test]
fn every_draining_thread_ticks_the_replica() {
    for accepts in [true, false] {
        let mut h = Harness::new("", |options| options.tick_every = Duration::from_millis(50));
        h.thread.acceptor.take_if(|_| !accepts);
        h.net.inboxes[0].command(Command::Stop { drain: true });
        h.round();
        *h.recorded.ticks.lock() = 0;
        (0..10).for_each(|_| h.advance(25));
        assert_eq!(*h.recorded.ticks.lock(), 5);
    }
}

#[test]
fn no_session_can_expire_while_a_draining_thread_leaves_its_pings_unread() {
    let mut h = Harness::new("", |_| {});
    h.advance(1000);
    h.net.inboxes[0].command(Command::Stop { drain: true });
    h.round();
    h.advance(5000);
    assert_eq!(*h.recorded.read_until_ms.lock(), 999);
}

#[test]
fn a_trickled_connect_request_times_out_but_a_session_stays() {
    let mut h = Harness::new("nio.sessionlessCnxnTimeout=400", |_| {});
    let ((session, _), silent, slow) = (h.session(), h.dial(), h.dial());
    for byte in &connect_request()[..10] {
        h.send(&slow, &[*byte]);
        h.advance(40);
    }
    assert_eq!(h.thread.slots.open(), 3);
    h.advance(250);
    assert_eq!(h.count(Counter::SessionlessConnectionsExpired), 2);
    assert!(h.receive(&silent, 1).is_empty() && h.receive(&slow, 1).is_empty());
    h.send(&session, &encode(&Request::Ping));
    assert_eq!(h.reply_code(&session), ErrorCode::OK);
}

#[test]
fn connection_metrics_count_what_happened() {
    let mut h = Harness::new("connection_throttle_tokens=1", |_| {});
    let (socket, conn) = h.session();
    h.send(&socket, &set(0));
    drop(socket);
    h.run_until(|h| h.thread.slots.open() == 0);
    h.complete(conn);
    for serving in [Serving::All, Serving::Closed] {
        h.net.serve(serving);
        let refused = h.dial();
        h.send(&refused, &connect_request());
    }
    for counter in [
        Counter::ConnectionRevalidateCount,
        Counter::ConnectionDropCount,
        Counter::StaleReplies,
        Counter::ConnectionRejected,
        Counter::CnxnClosedWithoutZkServerRunning,
    ] {
        assert_eq!(h.count(counter), 1, "{}", counter.name());
    }
    assert_eq!(h.count(Counter::ConnectionRequestCount), 2);
}

#[test]
fn a_late_four_letter_reply_does_not_reach_the_next_connection_in_the_slot() {
    let mut h = Harness::new("", |_| {});
    let first = h.dial();
    h.send(&first, b"stmk\0\0\0\0\0\0\0\x09");
    h.net.inboxes[0].command(Command::DropConnections(None));
    h.round();
    let second = h.dial();
    h.send(&second, b"ruok");
    let words = std::mem::take(&mut *h.recorded.words.lock());
    assert_eq!((words[0].conn, words[0].trace_mask), (words[1].conn, Some(9)));
    words[0].reply(&h.net.inboxes, "late".into());
    words[1].reply(&h.net.inboxes, "imok".into());
    assert_eq!(h.receive(&second, 100), b"imok");
}

fn move_port(h: &mut Harness, host: &str, port: u16) {
    let changes =
        vec![(crate::net::ClientPort::Plain, Some(crate::config::HostPort { host: host.into(), port }))];
    h.net.inboxes[0].command(Command::Listen { changes, backlog: 8 });
    h.round();
    h.round();
}

#[test]
fn the_old_port_serves_until_the_new_one_is_free() {
    let (mut h, port) = (Harness::new("", |_| {}), ReservedPort::new().unwrap());
    let occupant = TcpListener::bind((Ipv4Addr::LOCALHOST, port.number())).unwrap();
    move_port(&mut h, "127.0.0.1", port.number());
    let _old = h.session();
    drop(occupant);
    h.advance(REBIND_RETRY_MS);
    assert_eq!(h.session().0.peer_addr().unwrap().port(), port.number());
}

#[test]
#[cfg(target_os = "linux")] // 127.0.0.2 is a loopback address only there
fn the_old_port_is_reopened_if_closing_it_did_not_help() {
    let mut h = Harness::new("", |_| {});
    let old = *h.net.address.lock();
    let _occupant = TcpListener::bind(("127.0.0.2", old.port())).unwrap();
    move_port(&mut h, "127.0.0.2", old.port());
    assert_eq!(h.session().0.peer_addr().unwrap(), old);
}

#[test]
fn a_slow_or_failing_lookup_does_not_stall_the_event_loop() {
    let (answer, answers) = channel();
    let answers = Mutex::new(answers);
    let resolver = Resolver::new(move |_, _| Ok(answers.lock().recv_timeout(TIMEOUT).unwrap()));
    let (mut h, port) =
        (Harness::new("", |options| options.resolver = resolver), ReservedPort::new().unwrap());
    let target = SocketAddr::from((Ipv4Addr::LOCALHOST, port.number()));
    move_port(&mut h, "zk-0.invalid", port.number());
    h.session();
    answer.send(Vec::new()).unwrap();
    answer.send(vec![target]).unwrap();
    h.run_until(|h| {
        h.advance(REBIND_RETRY_MS);
        *h.net.address.lock() == target
    });
}
