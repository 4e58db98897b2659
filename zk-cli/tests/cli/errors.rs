//! Errors name their cause and the next step.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::process::Stdio;

use zk_server::Ensemble;
use zk_test_support::wait_until;

use crate::support::{Fixture, Running, outcome, zk_command};

/// Serves each connection with `serve`, and returns the address.
pub fn mock_server(serve: fn(&TcpStream) -> std::io::Result<()>) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();
    std::thread::spawn(move || {
        for mut stream in listener.incoming().map_while(Result::ok) {
            std::thread::spawn(move || serve(&stream).and_then(|()| stream.read_to_end(&mut Vec::new())));
        }
    });
    address
}

/// Rejects a binary request at once, and a textual one at the end of its first line.
fn http(mut stream: &TcpStream) -> std::io::Result<()> {
    let mut reader = BufReader::new(stream);
    if reader.fill_buf()?.first() != Some(&0) {
        reader.read_line(&mut String::new())?;
    }
    stream.write_all(b"HTTP/1.1 400 Bad Request\r\n\r\n")?;
    stream.shutdown(std::net::Shutdown::Write)
}

/// Repeats a command with a short deadline until a run is fast enough to print `expected`. Returns its exit code and
/// all its output.
fn expect_output(line: &str, expected: &str) -> (i32, String) {
    let mut last = (0, String::new());
    wait_until(&format!("`zk {line}` prints {expected:?}"), || {
        let (code, stdout, stderr) = outcome(zk_command().args(line.split(' ')));
        last = (code, stdout + &stderr);
        println!("{last:?}");
        last.1.contains(expected)
    });
    last
}

#[test]
fn an_http_port_is_recognised() {
    let address = mock_server(http);
    for command in ["ls", "status"] {
        expect_output(&format!("{command} --connect {address} --connect-timeout 500ms"), "is an HTTP port");
    }
}

#[tokio::test]
async fn the_library_names_the_protocol_of_a_wrong_port() {
    let ssh = mock_server(|mut stream| stream.write_all(b"SSH-2.0-server\r\n"));
    for (address, expected) in [(mock_server(http), "is an HTTP port"), (ssh, "starts with \"SSH-\"")] {
        let connect = zk_client::Client::connect(&address).reconnect(zk_client::RetryPolicy::attempts(1));
        let error = connect.await.unwrap_err().to_string();
        assert!(error.contains(expected), "{error}");
    }
}

#[test]
fn a_lost_quorum_is_reported_while_waiting_and_in_the_error() {
    let builder = Ensemble::builder().voters(3).io_threads(1);
    let mut ensemble = builder.setting("initLimit", "1000").setting("syncLimit", "1000").start().unwrap();
    let leader = ensemble.leader().unwrap();
    let (follower, all) = ((leader + 1) % 3, ensemble.connect_string());
    let dead = ensemble.server(follower).unwrap().connect_string();
    let start = |args: &[&str]| {
        let mut command = zk_command();
        command.args(["--connect", &all, "--connect-timeout", "1h"]).args(args);
        let (reader, writer) = std::io::pipe().unwrap();
        command.stdin(Stdio::null()).stdout(writer.try_clone().unwrap()).stderr(writer);
        Running::new(command.spawn().unwrap(), reader)
    };
    let watch = start(&["watch", "/", "--recursive"]);
    wait_until("the watch has a session", || {
        start(&["create", "/n", "--sequential"]).finish();
        watch.has_printed("Created")
    });

    ensemble.kill(follower);
    let (code, output) =
        expect_output(&format!("status --connect {dead}"), "state of the ensemble is unknown");
    assert!(code == 69 && output.contains("list every member in --connect"), "{output}");
    expect_output(&format!("status --connect {all}"), concat!("zk-server ", env!("CARGO_PKG_VERSION")));

    ensemble.kill(leader);
    let lock = start(&["lock", "/l", "--", "true"]);
    let (code, output) =
        expect_output(&format!("tree --connect {all} --connect-timeout 500ms"), "not part of a quorum");
    assert!(code == 69 && output.contains("a majority of the members must be running"), "{output}");
    lock.expect("zk: waiting up to 1h for the ensemble: ");
    watch.expect("zk: waiting for the ensemble: ");
}

#[test]
fn status_does_not_wait_for_a_frozen_leader() {
    let leader = mock_server(|_| Ok(()));
    // A follower replies to `srvr`, but cannot open a session without its leader.
    let follower = mock_server(|mut stream| {
        let mut word = [0; 4];
        stream.read_exact(&mut word)?;
        if &word == b"srvr" {
            stream.write_all(
                b"Zookeeper version: 3.9.5-1234, built on a Monday\nZxid: 0x1\nMode: follower\n",
            )?;
            stream.shutdown(std::net::Shutdown::Write)?;
        }
        Ok(())
    });
    let line = format!("status --connect {leader},{follower} --connect-timeout 1h");
    let (code, output) = expect_output(&line, "needs the leader, which may have stalled");
    assert_eq!(code, 69);
    assert!(output.contains("Apache 3.9.5") && output.contains("timed out after 2s"), "{output}");
}

#[test]
fn rejected_requests_name_the_next_step() {
    let zk = Fixture::new();
    zk.script("addauth digest ann:right\ncreate /private x auth::cdrwa");
    zk.run(&["job", "submit", "one", "--id", "a"]);
    for (line, expected) in [
        ("create /ttl --ttl 1m", "TTL nodes are disabled; set extendedTypesEnabled=true"),
        ("get /private", "pass credentials with --auth"),
        ("get /private --auth digest:ann:wrong", "the password is wrong, or this user lacks the permission"),
        ("get /private --auth ann:right", "digest:USER:PASSWORD"),
        ("create /private/child", "ACL of the parent"),
        ("create /a/b", "--parents"),
        ("create /private", "`zk set`"),
        ("delete /zookeeper/config", "the server's own nodes"),
        ("job submit two --id a", "use another ID, or delete that job"),
    ] {
        let stderr = zk.fail(&line.split(' ').collect::<Vec<_>>());
        assert!(stderr.contains(expected), "{line}: {stderr}");
    }
    let stderr = zk.pipe(&["shell"], "get /private\naddauth digest ann:wrong\nget /private").2;
    assert!(stderr.contains("`addauth digest") && stderr.contains("the password is wrong"), "{stderr}");
}

#[test]
fn a_missing_chroot_is_named() {
    let zk = Fixture::new();
    let chroot = format!("{}/app", zk.server.connect_string());
    let run = |line: &str| {
        outcome(zk_command().args(["--connect", &chroot, "--connect-timeout=60s"]).args(line.split(' ')))
    };
    for line in ["ls", "stat /a", "create /a"] {
        let stderr = run(line).2;
        assert!(stderr.contains("the chroot /app does not exist"), "{line}: {stderr}");
    }
    assert_eq!(run("create --parents /").0, 0);
    assert_eq!(run("get /a").2, "zk: /a: node does not exist\n");
}

#[test]
fn a_thread_that_cannot_start_is_an_error() {
    // No address space is large enough for this stack.
    let (code, _, stderr) =
        outcome(Fixture::new().command(&["ls", "/"]).env("RUST_MIN_STACK", (1_u64 << 60).to_string()));
    assert!(code == 1 && stderr.contains("cannot start a thread"), "{stderr}");
}
