//! Whole servers whose budget the test sets.

use std::io::Write;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use zk_proto::{AddWatchMode, ErrorCode, MultiOp, OpCode, Request, confirmation, xid};
use zk_test_support::wait_until;
use zk_test_support::wire::{Session, Wire, auth, body, encode, encode_connect, get, new_session, set};

use super::Server;
use crate::config::ServerConfig;
use crate::model::budget::Budget;

const MIB: u64 = 1 << 20;
const VALUE: &[u8] = &[7; 1_000_000];

/// A server with this much memory for its clients, and a session that has created `/large` and `/small`.
fn server(client_bytes: u64) -> (Server, Session) {
    // Without a limit on the tree, the server does not measure its memory.
    let config = ServerConfig::builder().data_dir("unused").client_port(0).listen_address("127.0.0.1");
    let config = config
        .set("maxTreeBytes", 0)
        .set("maxClientCnxns", 0)
        .set("4lw.commands.whitelist", "mntr")
        .build()
        .unwrap();
    let server = Server::builder().memory().server_config(config).io_threads(2).start().unwrap();
    let mut session = Session::open(server.local_addr());
    session.create("/large", VALUE, 0).ok();
    session.create("/small", b"", 0).ok();
    budget(&server).buffer_bytes.set(2 * client_bytes);
    (server, session)
}

fn budget(server: &Server) -> &Budget {
    &server.state.net.budget
}

fn limit_writes(server: &Server, bytes_per_second: u64) {
    server.state.core.with_standalone(|_, shell| shell.limit_writes(bytes_per_second));
}

fn sessions(server: &Server, count: usize) -> Vec<Session> {
    (0..count).map(|_| Session::open(server.local_addr())).collect()
}

/// Waits for the condition, and checks meanwhile that the buffers stay within the limit, give or take one message a thread.
fn within_limit_until(server: &Server, what: &str, mut condition: impl FnMut() -> bool) {
    wait_until(what, || {
        let used = server.state.net.buffers.total();
        assert!(used <= budget(server).buffers().for_clients() + 2 * MIB, "the buffers take {used} bytes");
        condition()
    });
}

fn metrics(server: &Server) -> String {
    Wire::four_letter_word(server.local_addr(), "mntr")
}

fn shed(server: &Server) -> u64 {
    server.state.net.buffers.shed.load(Relaxed)
}

#[test]
fn many_large_requests_and_replies_take_turns() {
    let (server, _) = server(8 * MIB);
    std::thread::scope(|scope| {
        let client = |mut session: Session| {
            scope.spawn(move || {
                session.send(&set("/large", VALUE));
                assert_eq!((0..3).map(|_| session.send(&get("/large", false))).count(), 3);
                session.reply().ok();
                (0..3).for_each(|_| assert!(session.reply().data() == VALUE));
            })
        };
        let clients: Vec<_> = sessions(&server, 30).into_iter().map(client).collect();
        within_limit_until(&server, "all are served", || clients.iter().all(|client| client.is_finished()));
    });
    assert_eq!(shed(&server), 0);
    wait_until("nothing is charged", || server.state.net.buffers.total() == 0);
}

#[test]
fn clients_that_read_no_replies_are_disconnected_and_keep_their_sessions() {
    let (server, mut bystander) = server(8 * MIB);
    let mut readers = sessions(&server, 30);
    for reader in &mut readers {
        (0..50).for_each(|_| _ = reader.send(&get("/large", false)));
    }
    within_limit_until(&server, "the first readers are disconnected", || {
        bystander.set("/small", b"lock", -1).ok();
        shed(&server) > 0
    });
    readers.iter().for_each(|reader| drop(reader.reattach()));
    assert!(bystander.get("/large", false).data() == VALUE);
}

#[test]
fn clients_that_stop_inside_a_request_are_disconnected() {
    let (server, mut bystander) = server(8 * MIB);
    let partial = [&(VALUE.len() as u32).to_be_bytes(), &VALUE[..100_000]].concat();
    let mut writers = sessions(&server, 6);
    writers.iter_mut().for_each(|writer| writer.wire.send_raw(&partial));
    within_limit_until(&server, "some wait for memory", || server.state.net.buffers.total() > 3 * MIB);
    bystander.set("/small", b"lock", -1).ok();
    within_limit_until(&server, "the first are disconnected", || shed(&server) > 0);
    bystander.set("/large", VALUE, -1).ok();
}

#[test]
fn identities_count_as_buffers() {
    let (server, mut bystander) = server(MIB / 4);
    let mut clients = sessions(&server, 8);
    for (client, index) in (0..8).flat_map(|client| (0..5).map(move |index| (client, index))) {
        let token = format!("{index:010000}:password");
        let request = encode(xid::AUTH, OpCode::Auth, &body(&auth("digest", token.as_bytes())));
        // The server may have closed the connection.
        let _ = clients[client].wire.socket.write_all(&request);
    }
    wait_until("the largest are disconnected", || shed(&server) > 0);
    bystander.get("/small", false).ok();
}

#[test]
fn a_reply_that_can_never_fit_is_an_error() {
    let (server, mut session) = server(8 * MIB);
    budget(&server).buffer_bytes.set(2 * MIB);
    assert_eq!(session.get("/large", true).err, ErrorCode::MARSHALLING_ERROR);
    session.send(&set("/small", b""));
    session.send(&get("/large", true));
    assert_eq!([session.reply().err, session.reply().err], [ErrorCode::OK, ErrorCode::MARSHALLING_ERROR]);
    assert_eq!(server.state.net.shared.watches.lock().bytes(), 0);
}

#[test]
fn writers_are_slowed_down_in_proportion_to_their_size() {
    let (server, mut session) = server(64 * MIB);
    limit_writes(&server, 2 * MIB);
    let started = Instant::now();
    (0..6).for_each(|_| _ = session.set("/large", &VALUE[..200_000], -1).ok());
    assert!(started.elapsed().as_millis() >= 5 * 90, "{:?}", started.elapsed());
    assert!(metrics(&server).contains("zk_writes_budget_bytes_per_second\t2097152\n"));
}

#[test]
fn an_address_gets_a_ration_of_sessions_while_they_take_much_memory() {
    let (server, bystander) = server(8 * MIB);
    budget(&server).buffer_bytes.set(1000);
    let opens = |_: &usize| {
        let mut wire = Wire::connect(server.local_addr());
        wire.send_raw(&encode_connect(&new_session(30_000)));
        wire.recv().is_some()
    };
    assert!((100..2000).contains(&(0..2000).take_while(opens).count()));
    bystander.reattach();
}

#[test]
fn growth_is_refused_while_the_process_is_short_of_memory() {
    let (server, mut session) = server(8 * MIB);
    budget(&server).memory_is_short.set(true);
    assert!((0..3).any(|_| session.create("/more-", VALUE, 2).err == ErrorCode::SYSTEM_ERROR));
    session.create("/lock", b"", 1).ok();
    assert!(metrics(&server).contains("zk_memory_budget_short\t1\n"));
}

#[test]
fn watchers_whose_events_do_not_fit_are_disconnected_instead_of_missing_some() {
    let (server, mut writer) = server(MIB);
    let mut watchers = sessions(&server, 80);
    watchers.iter_mut().for_each(|watcher| _ = watcher.add_watch("/small", AddWatchMode::Persistent).ok());
    // Replies do not take their room.
    budget(&server).undelivered_bytes.change(0, MIB);
    writer.set("/small", b"", -1).ok();
    watchers.iter_mut().for_each(|watcher| _ = watcher.wire.reply().event());
    let update = MultiOp::SetData { path: "/small".into(), data: None, version: -1 };
    writer.call(&Request::Multi(vec![update; 5000])).ok();
    assert!(server.state.net.shared.watches.lock().is_empty());
    for watcher in &mut watchers {
        let _ = watcher.wire.socket.write_all(&encode(1, OpCode::GetData, &body(&get("/small", false))));
        let mut frames = std::iter::from_fn(|| watcher.wire.recv_allowing_truncation());
        assert!(frames.all(|frame| frame.starts_with(&xid::EVENT.to_be_bytes())), "it has seen later data");
    }
    wait_until("nothing is charged", || budget(&server).recipient_bytes.get() == 0);
}

#[test]
fn watchers_that_read_get_a_burst_of_events_that_exceeds_their_buffers() {
    let (server, mut owner) = server(MIB);
    (0..500).for_each(|number| _ = owner.create(&format!("/small/{number:060}"), b"", 1).ok());
    let mut watchers = sessions(&server, 30);
    for watcher in &mut watchers {
        watcher.add_watch("/small", AddWatchMode::PersistentRecursive).ok();
    }
    owner.send(&Request::CloseSession);
    for watcher in &mut watchers {
        (0..500).for_each(|_| assert_eq!(watcher.wire.reply().xid, xid::EVENT));
    }
}

#[test]
fn memory_limits_the_connections_only_while_it_is_short() {
    let (server, _) = server(8 * MIB);
    let mut options = server.state.net.options.clone();
    (options.max_connections, options.max_connections_if_short) = (Some(9000), Some(4000));
    assert_eq!(options.connection_limit(budget(&server)), Some(9000));
    budget(&server).memory_is_short.set(true);
    assert_eq!(options.connection_limit(budget(&server)), Some(4000));
}

#[test]
fn a_client_does_not_wait_for_memory_until_its_session_expires() {
    let (server, _) = server(8 * MIB);
    let partial = [&(VALUE.len() as u32).to_be_bytes(), &VALUE[..100_000]].concat();
    let mut writers = sessions(&server, 4);
    writers.iter_mut().for_each(|writer| writer.wire.send_raw(&partial));
    wait_until("their address has its share", || server.state.net.buffers.total() > 3 * MIB + MIB / 2);
    let mut holder = Session::open_with_timeout(server.local_addr(), 8000);
    holder.send(&get("/large", false));
    // They are slow, but never stall.
    while holder.wire.is_silent_for(Duration::from_millis(100)) {
        writers.iter_mut().for_each(|writer| _ = writer.wire.socket.write_all(&[0]));
    }
    assert!(holder.reply().data() == VALUE);
}

#[test]
fn a_session_is_kept_alive_while_its_write_waits_unless_its_client_falls_silent() {
    let (server, _) = server(8 * MIB);
    let [mut holder, mut frozen] = [(); 2].map(|()| Session::open_with_timeout(server.local_addr(), 1));
    server.state.net.buffers.large_writes.hold(true);
    holder.send(&set("/small", &VALUE[..3000]));
    frozen.send(&set("/small", &VALUE[..3000]));
    // These begin to wait for memory, which the waiting writes must not be closed for.
    let partial = [&(VALUE.len() as u32).to_be_bytes(), &VALUE[..100_000]].concat();
    let mut writers = sessions(&server, 6);
    writers.iter_mut().for_each(|writer| writer.wire.send_raw(&partial));
    let timeout = Duration::from_millis(holder.wire.timeout_ms.unsigned_abs().into());
    for _ in 0..20 {
        holder.send(&get("/small", false));
        assert!(holder.wire.is_silent_for(timeout / 10));
    }
    frozen.wire.assert_closed();
    server.state.net.buffers.large_writes.hold(false);
    holder.reply().ok();
}

#[test]
fn writes_that_are_slowed_down_do_not_keep_the_session_of_a_silent_client() {
    let (server, mut bystander) = server(8 * MIB);
    let mut frozen = Session::open_with_timeout(server.local_addr(), 1);
    frozen.create("/lock", b"", 1).ok();
    limit_writes(&server, 100);
    bystander.set("/small", b"", -1).ok();
    frozen.wire.pipeline(&vec![set("/small", b""); 1000]);
    wait_until("the session expires", || bystander.exists("/lock", false).err == ErrorCode::NO_NODE);
}

#[test]
fn a_lease_is_confirmed_while_the_writes_before_its_ping_are_slowed_down() {
    let (server, mut holder) = server(8 * MIB);
    limit_writes(&server, 100);
    wait_until("writes are slowed down", || budget(&server).write_rate.get() == 100);
    holder.wire.pipeline(&vec![set("/small", &[0; 3000]); 64]);
    let mut ping = Vec::new();
    confirmation::encode_request(1, &mut ping);
    holder.wire.send_raw(&encode(xid::PING, OpCode::Ping, &ping));
    let written = (0..5).position(|_| holder.wire.reply().xid == confirmation::XID).expect("a confirmation");
    limit_writes(&server, u64::MAX);
    (written..64).for_each(|_| assert_eq!(holder.wire.reply().err, ErrorCode::OK));
    assert_eq!(holder.wire.reply().xid, xid::PING);
}

#[cfg(all(target_os = "linux", not(feature = "portable")))]
#[test]
fn unread_replies_wait_in_the_budget_and_not_in_the_kernel() {
    let (server, mut reader) = server(8 * MIB);
    reader.wire.pipeline(&[get("/large", false)]);
    wait_until("the reply is charged", || server.state.net.buffers.total() > MIB / 2);
}

/// kazoo reads nothing while it writes a request.
#[test]
fn a_client_can_write_megabytes_before_it_reads_its_replies() {
    let (server, _bystander) = server(160 * MIB);
    let mut client = Session::open(server.local_addr());
    client.wire.socket.set_write_timeout(Some(std::time::Duration::from_secs(30))).unwrap();
    (0..20).for_each(|_| _ = client.send(&get("/large", false)));
    (0..10).for_each(|_| _ = client.send(&set("/large", VALUE)));
    (0..30).for_each(|_| _ = client.reply().ok());
}
