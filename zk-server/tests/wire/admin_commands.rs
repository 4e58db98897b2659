//! The administrative commands of the client port: framing, order, access and closing sessions.

use serde_json::{Value, json};
use zk_proto::jute::Writer;
use zk_proto::{ErrorCode, OpCode, Reader};
use zk_server::config::ServerConfig;
use zk_server::{Ensemble, Server};
use zk_test_support::wait_until;
use zk_test_support::wire::{Reply, Wire, body, create, encode, get};

use crate::open_session;

pub const SUPER_DIGEST: (&str, &str) =
    ("DigestAuthenticationProvider.superDigest", "super:D/InIHSb7yEEbrWz8b9l71RjZJU=");

/// Starts a server whose super user has the password `test`.
pub fn server_with(settings: &[(&str, &str)]) -> Server {
    let base = ServerConfig::builder().data_dir("unused").client_port(2181).listen_address("127.0.0.1");
    let config = settings.iter().chain([&SUPER_DIGEST]).fold(base, |base, (key, value)| base.set(key, value));
    Server::builder()
        .server_config(config.build().unwrap())
        .memory()
        .client_port(0)
        .io_threads(2)
        .start()
        .unwrap()
}

pub fn administrator(server: &Server) -> Wire {
    let mut wire = open_session(server);
    assert_eq!(wire.add_auth("digest", b"super:test").err, ErrorCode::OK);
    wire
}

fn command_frame(xid: i32, command: &str, arguments: &str) -> Vec<u8> {
    let mut body = Vec::new();
    body.put_str(command);
    body.put_str(arguments);
    encode(xid, OpCode::Admin, &body)
}

fn json_of(reply: &Reply) -> Value {
    assert_eq!(reply.err, ErrorCode::OK);
    serde_json::from_slice(Reader::new(&reply.body).buffer().unwrap().unwrap()).unwrap()
}

pub fn call(wire: &mut Wire, command: &str, arguments: Value) -> Value {
    wire.send_raw(&command_frame(1_000_000, command, &arguments.to_string()));
    json_of(&wire.reply())
}

pub fn session_of(wire: &Wire) -> Value {
    json!({ "session": wire.session.to_string() })
}

#[test]
fn replies_stay_in_request_order() {
    let server = server_with(&[]);
    let mut wire = administrator(&server);
    let mut frames = Vec::new();
    for round in 0..20 {
        let path = format!("/n{round}");
        frames.extend(encode(round * 4 + 1, OpCode::Create, &body(&create(&path, b"", 0))));
        frames.extend(command_frame(round * 4 + 2, "session.close", r#"{"session":"0x1"}"#));
        frames.extend(encode(round * 4 + 3, OpCode::GetData, &body(&get(&path, false))));
        frames.extend(command_frame(round * 4 + 4, "nonsense", "{}"));
    }
    wire.send_raw(&frames);
    let replies: Vec<_> = (0..80).map(|_| wire.reply()).collect();
    assert!(replies.iter().map(|reply| (reply.xid, reply.err)).eq((1..=80).map(|xid| (xid, ErrorCode::OK))));
    assert!(replies.is_sorted_by_key(|reply| reply.zxid));
}

#[test]
fn bad_commands_are_refused_and_the_connection_stays_open() {
    let server = server_with(&[]);
    let mut wire = administrator(&server);
    let own = session_of(&wire);
    for (command, arguments, kind) in [
        ("nonsense", json!({}), "unknown_command"),
        ("session.close", json!([]), "bad_arguments"),
        ("session.close", json!({ "session": "12" }), "bad_arguments"),
        ("session.close", own, "bad_arguments"),
        ("session.close", json!({ "session": "0x12" }), "not_found"),
    ] {
        assert_eq!(call(&mut wire, command, arguments.clone())["refusal"]["kind"], kind, "{arguments}");
    }
    wire.send_raw(&encode(7, OpCode::Admin, &[0, 0]));
    assert_eq!(wire.reply().err, ErrorCode::MARSHALLING_ERROR);
    wire.send_raw(&command_frame(8, "session.close", &" ".repeat(16 << 10)));
    assert_eq!(wire.reply().err, ErrorCode::BAD_ARGUMENTS);
    wire.ping();
}

#[test]
fn only_the_super_user_closes_sessions() {
    let server = server_with(&[("4lw.commands.whitelist", "*"), ("skipACL", "yes")]);
    let (mut victim, mut other) = (open_session(&server), open_session(&server));
    assert_eq!(call(&mut other, "session.close", session_of(&victim))["refusal"]["kind"], "denied");
    other.add_auth("digest", b"super:wrong");
    assert_eq!(call(&mut other, "session.close", session_of(&victim))["refusal"]["kind"], "denied");
    victim.ping();
    assert!(call(&mut administrator(&server), "session.close", session_of(&victim))["result"].is_object());
    victim.assert_closed();
}

#[test]
fn any_member_closes_a_session_of_any_member() {
    let builder = Ensemble::builder().voters(3).observers(1).io_threads(1);
    let ensemble = builder.setting(SUPER_DIGEST.0, SUPER_DIGEST.1).start().unwrap();
    let servers: Vec<_> = ensemble.servers().collect();
    for (through, home) in servers.iter().flat_map(|through| servers.iter().map(move |home| (through, home)))
    {
        let mut victim = open_session(home);
        victim.ok(&create("/lock", b"", 1));
        // A new session is ordered after the create, so its server has applied that.
        let mut admin = administrator(through);
        assert_eq!(call(&mut admin, "session.close", session_of(&victim))["result"]["ephemeral_count"], 1);
        assert_eq!(admin.call(&get("/lock", false)).err, ErrorCode::NO_NODE);
        victim.assert_closed();
        assert!(victim.reattach(home.connect_string()).is_none());
    }
    wait_until("the trees are equal", || {
        servers.iter().all(|server| server.tree_digest() == servers[0].tree_digest())
    });
}

#[test]
fn a_local_session_is_closed_by_its_own_server() {
    let builder = Ensemble::builder().voters(3).io_threads(1).setting("localSessionsEnabled", "true");
    let ensemble = builder.setting(SUPER_DIGEST.0, SUPER_DIGEST.1).start().unwrap();
    let servers: Vec<_> = ensemble.servers().collect();
    for (index, home) in servers.iter().enumerate() {
        let mut victim = open_session(home);
        let elsewhere =
            call(&mut administrator(servers[(index + 1) % 3]), "session.close", session_of(&victim));
        assert_eq!(elsewhere["refusal"]["kind"], "not_found");
        let mut admin = administrator(home);
        assert_eq!(call(&mut admin, "session.show", session_of(&victim))["result"]["local"], true);
        assert_eq!(call(&mut admin, "session.close", session_of(&victim))["result"]["ephemeral_count"], 0);
        victim.assert_closed();
    }
}

/// Each member has a loopback address of its own, which only Linux provides.
#[cfg(target_os = "linux")]
#[test]
fn closing_a_session_that_has_moved_disconnects_no_other_client_of_an_observer() {
    let builder = Ensemble::builder().voters(3).observers(1).observer_masters().io_threads(1);
    let ensemble = builder.setting(SUPER_DIGEST.0, SUPER_DIGEST.1).start().unwrap();
    let observer = ensemble.server(3).unwrap();
    let (mut admin, mut bystander) = (administrator(observer), open_session(observer));
    // The observer may have needed several tries to join.
    let elections = || {
        let metrics = Wire::four_letter_word(observer.connect_string(), "mntr");
        metrics.lines().find(|line| line.starts_with("zk_looking_count\t")).unwrap().to_owned()
    };
    let before = elections();
    for (voter, returns) in (0..3).flat_map(|voter| [(voter, false), (voter, true)]) {
        let mut victim = open_session(observer);
        victim.ok(&create("/lock", b"", 1));
        victim = victim.reattach(ensemble.server(voter).unwrap().connect_string()).unwrap();
        if returns {
            victim = victim.reattach(observer.connect_string()).unwrap();
        }
        assert_eq!(call(&mut admin, "session.close", session_of(&victim))["result"]["ephemeral_count"], 1);
        victim.assert_closed();
        bystander.ok(&create("/alive-", b"", 3));
    }
    assert_eq!(elections(), before, "the observer has kept its master");
}
