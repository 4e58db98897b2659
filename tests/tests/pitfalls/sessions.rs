//! Pitfalls in the session lifecycle.

use std::time::{Duration, Instant};

use zk_proto::{ErrorCode, OpCode, Request, Zxid};
use zk_server::Ensemble;
use zk_test_support::TIMEOUT;
use zk_test_support::wire::{Session, create2};
use zk_tests::server::{TestServer, is_external};

fn server() -> TestServer {
    TestServer::start(&[])
}

#[test]
fn a_wrong_password_affects_neither_the_session_nor_its_connection() {
    let server = server();
    let mut session = Session::open(server.addr());
    assert_eq!(session.create("/password", b"", 1).err, ErrorCode::OK);
    let mut wrong = session.passwd;
    wrong[7] ^= 1;
    for passwd in [&wrong[..], &[0; 16], &[], &session.passwd[..15]] {
        assert!(Session::attach(server.addr(), session.id, passwd, Zxid::ZERO).is_none());
    }
    if is_external() {
        session.wire.assert_closed();
        session = session.reattach();
    }
    assert_eq!(session.exists("/password", false).stat().ephemeral_owner, session.id.0);
    session.close();
}

#[test]
fn ephemerals_are_deleted_by_the_close_session_transaction() {
    let server = server();
    let (mut owner, mut other) = (Session::open(server.addr()), Session::open(server.addr()));
    let paths = ["/ephemeral-a", "/ephemeral-b"];
    for path in paths {
        assert_eq!(owner.create(path, b"", 1).err, ErrorCode::OK);
        assert_eq!(other.exists(path, true).err, ErrorCode::OK);
    }
    let closed = owner.call(&Request::CloseSession).zxid;
    owner.wire.assert_closed();
    other.call(&Request::Sync { path: None });
    for path in paths {
        assert_eq!(other.exists(path, false).err, ErrorCode::NO_NODE);
    }
    // One transaction deleted both.
    let mut events: Vec<_> = other.events.drain(..).map(|e| (e.path, e.zxid)).collect();
    events.sort();
    assert_eq!(events, paths.map(|path| (path.to_owned(), closed)));
}

#[test]
fn an_expired_session_loses_its_ephemerals_and_its_connection() {
    let server = server();
    let mut owner = Session::open(server.addr());
    assert_eq!(owner.create("/ephemeral-x", b"", 1).err, ErrorCode::OK);
    let mut other = Session::open(server.addr());
    assert_eq!(other.exists("/ephemeral-x", true).err, ErrorCode::OK);
    let mut owner = owner.reattach_with_timeout(1);
    let start = Instant::now();
    while other.exists("/ephemeral-x", false).err == ErrorCode::OK {
        assert!(start.elapsed() < TIMEOUT, "the session did not expire");
        std::thread::sleep(Duration::from_millis(50));
    }
    assert_eq!(other.take_events().len(), 1);
    owner.wire.assert_closed();
    assert!(Session::attach(server.addr(), owner.id, &owner.passwd, Zxid::ZERO).is_none());
}

#[test]
fn an_ephemeral_created_during_a_close_does_not_outlive_the_session() {
    let server = server();
    let mut other = Session::open(server.addr());
    for _ in 0..20 {
        let mut session = Session::open(server.addr());
        session.send(&create2("/closing-before", b"", 1));
        session.send(&Request::CloseSession);
        session.send(&create2("/closing-after", b"", 1));
        assert_eq!(session.reply().err, ErrorCode::OK);
        let closed = session.reply();
        assert_eq!((closed.op, closed.err), (Some(OpCode::CloseSession), ErrorCode::OK));
        // The create after the close is refused or dropped, never executed.
        while let Some(reply) = session.try_reply() {
            assert_eq!(reply.err, ErrorCode::SESSION_EXPIRED);
        }
        other.call(&Request::Sync { path: None });
        assert_eq!(other.exists("/closing-before", false).err, ErrorCode::NO_NODE);
        assert_eq!(other.exists("/closing-after", false).err, ErrorCode::NO_NODE);
    }
}

/// Opens a session on a follower and moves it to the leader. Returns the ensemble, the old connection and the new one.
/// The move is not logged, as under Apache's leader, so the follower does not know of it.
fn moved_session(path: &str) -> (Ensemble, Session, Session) {
    // A long tick keeps sessions from expiring on a busy machine.
    let builder = Ensemble::builder().tick_time(Duration::from_secs(5)).setting("holdConnections", "false");
    let ensemble = builder.start().expect("the ensemble starts");
    let leader = ensemble.leader().expect("a leader");
    let follower = (0..3).find(|index| *index != leader).expect("three servers");
    let addr = |index| ensemble.server(index).expect("the server is running").local_addr();
    let mut old = Session::open(addr(follower));
    assert_eq!(old.create(path, b"", 1).err, ErrorCode::OK);
    // Claim zxid 0, because the leader refuses a client that has seen more than it has applied.
    let new = Session::attach(addr(leader), old.id, &old.passwd, Zxid::ZERO).expect("the session is open");
    (ensemble, old, new)
}

#[test]
fn a_moved_session_cannot_be_closed_from_its_old_connection() {
    let (_ensemble, mut old, mut new) = moved_session("/moved-close");
    let mut other = Session::open(old.server);
    old.send(&Request::CloseSession);
    // These writes follow the close through the same follower, so it has been processed once they complete.
    for n in 0..20 {
        assert_eq!(other.create(&format!("/moved-close-{n}"), b"", 0).err, ErrorCode::OK);
    }
    assert_eq!(new.exists("/moved-close", false).stat().ephemeral_owner, new.id.0);
    new.close();
    other.call(&Request::Sync { path: None });
    assert_eq!(other.exists("/moved-close", false).err, ErrorCode::NO_NODE);
}

#[test]
fn a_write_on_the_old_connection_of_a_moved_session_closes_it() {
    let (_ensemble, mut old, mut new) = moved_session("/moved-write");
    assert_eq!(old.exists("/moved-write", false).err, ErrorCode::OK, "a follower still serves reads");
    old.send(&create2("/moved-write-late", b"", 0));
    old.wire.assert_closed();
    new.call(&Request::Sync { path: None });
    assert_eq!(new.exists("/moved-write-late", false).err, ErrorCode::NO_NODE);
    assert_eq!(new.exists("/moved-write", false).stat().ephemeral_owner, new.id.0);
}
