//! `zk lock` and `zk elect`.

#![cfg(unix)]

use zk_test_support::wait_until;

use crate::support::Fixture;

/// Ignores SIGTERM, and starts a grandchild that keeps standard output open.
const STUBBORN: &str = "trap '' TERM; sleep 600 & echo $ZK_LOCK_NODE; wait";

#[test]
fn commands_run_one_at_a_time_with_increasing_fencing_tokens() {
    for recipe in ["lock", "elect"] {
        let zk = Fixture::new();
        let start = |id| {
            zk.start(&[
                recipe,
                "/l",
                "--id",
                id,
                "--",
                "sh",
                "-c",
                "echo $ZK_FENCING_TOKEN; read code; exit $code",
            ])
        };
        let mut first = start("first");
        let token: u64 = first.expect("").parse().unwrap();
        let mut second = start("second");
        wait_until("the second waits", || zk.json(&["inspect", "/l"])["entries"][1]["id"] == "second");
        assert_eq!(zk.json(&["inspect", "/l"])["entries"][0]["token"], token.to_string());
        let attempt = |program| zk.pipe(&[recipe, "/l", "--timeout", "0s", "--", program], "").0;
        assert_eq!(attempt("true"), 75);
        first.send("7");
        assert_eq!(first.finish(), Some(7));
        assert!(second.expect("").parse::<u64>().unwrap() > token);
        second.send("0");
        assert_eq!(second.finish(), Some(0));
        assert_eq!([attempt("/no/such/program"), attempt("true")], [127, 0]);
    }
}

#[test]
fn a_candidate_times_out_without_a_server() {
    let hour = std::time::Duration::from_secs(3600);
    let zk = Fixture {
        server: zk_server::Server::builder().memory().session_timeouts(hour, hour).start().unwrap(),
    };
    let leader = zk.start(&["elect", "/l", "--", "sh", "-c", "echo leading; read line"]);
    leader.expect("leading");
    let mut candidate =
        zk.start(&["elect", "/l", "--timeout", "2s", "--connect-timeout", "1h", "--", "true"]);
    wait_until("the candidate waits or has given up", || {
        candidate.process.0.try_wait().unwrap().is_some() || zk.run(&["ls", "/l"]).lines().count() == 2
    });
    drop(zk);
    assert_eq!(candidate.finish(), Some(75));
}

#[test]
fn losing_the_lock_or_leadership_kills_the_whole_process_group() {
    for recipe in ["lock", "elect"] {
        let zk = Fixture::new();
        let mut holder = zk.start(&[recipe, "/l", "--grace", "1h", "--", "sh", "-c", STUBBORN]);
        zk.run(&["delete", &holder.expect("/l/")]);
        assert_eq!(holder.finish(), Some(76));
    }
}

/// The command shares standard error with `zk`, and could write between the parts of a line.
#[test]
fn each_event_is_a_single_write() {
    let zk = Fixture::new();
    // A datagram socket preserves the boundaries of writes.
    let (reader, writer) = std::os::unix::net::UnixDatagram::pair().unwrap();
    let mut command = zk.command(&["lock", "/l", "--json", "--", "true"]);
    assert!(command.stderr(std::os::fd::OwnedFd::from(writer)).status().unwrap().success());
    reader.set_nonblocking(true).unwrap();
    for event in ["started", "finished"] {
        let mut buffer = [0; 1024];
        let len = reader.recv(&mut buffer).unwrap();
        let line = String::from_utf8_lossy(&buffer[..len]);
        assert!(line.contains(event) && line.ends_with("}\n"), "{line:?}");
    }
}

#[test]
fn the_command_does_not_outlive_zk() {
    use nix::sys::signal::{Signal, kill};
    for (signal, code) in [(Signal::SIGTERM, Some(137)), (Signal::SIGKILL, None)] {
        let zk = Fixture::new();
        let mut command =
            zk.command(&["lock", "/l", "--json", "--grace", "10ms", "--", "sh", "-c", STUBBORN]);
        let (reader, writer) = std::io::pipe().unwrap();
        let child = command.stderr(writer.try_clone().unwrap()).stdout(writer).spawn().unwrap();
        drop(command);
        let mut holder = crate::support::Running::new(child, reader);
        // The command's line and the `started` event, in either order.
        holder.expect("/l/");
        holder.expect("/l/");
        kill(nix::unistd::Pid::from_raw(holder.process.0.id().cast_signed()), signal).unwrap();
        assert_eq!(holder.finish(), code);
    }
}

#[test]
fn the_acl_option_protects_the_nodes() {
    for recipe in ["lock", "elect"] {
        let zk = Fixture::new();
        let options = [recipe, "/l", "--auth", "digest:ann:secret", "--acl", "auth::cdrwa,world:anyone:r"];
        let mut holder =
            zk.start(&[&options[..], &["--", "sh", "-c", "echo $ZK_LOCK_NODE; read line"]].concat());
        let node = holder.expect("/l/");
        assert!(zk.fail(&["set", &node, "x"]).contains("permission denied"));
        assert!(zk.fail(&["delete", &node]).contains("permission denied"));
        assert_eq!(zk.pipe(&[recipe, "/l", "--timeout", "30s", "--", "true"], "").0, 77);
        holder.send("");
        assert_eq!(holder.finish(), Some(0));
    }
}
