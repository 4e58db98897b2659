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

#[test]
fn at_least_lets_only_the_first_of_several_short_commands_run() {
    let zk = Fixture::new();
    let run = |options: &[&str]| {
        zk.pipe(&[&["lock", "/l", "--at-least"], options, &["--", "echo", "ran"]].concat(), "")
    };
    assert_eq!(run(&["1s"]).1, "ran\n");
    assert_eq!(run(&["1h", "--timeout", "1h"]), (0, "ran\n".into(), String::new()));
    let (code, output, error) = run(&["1h"]);
    assert!(code == 75 && output.is_empty() && error.contains("--at-least"), "{code} {error}");
}

#[test]
fn inspect_shows_kazoo_waiting_for_a_holder_in_the_shared_layout() {
    let zk = Fixture::new();
    let holder =
        zk.start(&["lock", "/l", "--layout", "curator-and-kazoo", "--", "sh", "-c", "echo held; read line"]);
    holder.expect("held");
    zk.run(&["create", "--sequential", "/l/6f1c0c1e5a4b4c0f8a3d2e1f0a9b8c7d__lock__"]);
    let view = zk.run(&["inspect", "/l"]);
    assert!(view.contains("1 holder, 1 waiter") && !view.contains("exclude"), "{view}");
}

/// The server keeps hearing from `zk`, so the session outlives the lease.
#[test]
fn the_node_stays_while_the_command_is_stopping_after_its_lease() {
    use nix::sys::signal::kill;
    use zk_recipes::testing::{Direction, FaultProxy};
    let check = |recipe| {
        let (zk, runtime) = (Fixture::new(), tokio::runtime::Runtime::new().unwrap());
        let proxy = runtime.block_on(FaultProxy::start(zk.server.local_addr())).unwrap();
        let observer = runtime
            .block_on(async { zk_client::Client::connect(&zk.server.connect_string()).await.unwrap() });
        let script = "trap 'echo stopping' TERM; echo $$ $ZK_LOCK_NODE; while :; do sleep 0.05; done";
        let options = [
            recipe,
            "/l",
            "--session-timeout",
            "12s",
            "--connect",
            &proxy.connect_string(),
            "--",
            "sh",
            "-c",
            script,
        ];
        let (reader, writer) = std::io::pipe().unwrap();
        let child = crate::support::zk_command().args(options).stdout(writer).spawn().unwrap();
        let mut holder = crate::support::Running::new(child, reader);
        let line = holder.expect("/l/");
        let (command, node) = line.split_once(' ').unwrap();
        proxy.hold(Direction::ToClient);
        holder.expect("stopping");
        proxy.heal();
        wait_until("the node is deleted", || {
            runtime.block_on(async { observer.exists(node).await.unwrap().is_none() })
        });
        assert!(
            kill(nix::unistd::Pid::from_raw(command.parse().unwrap()), None).is_err(),
            "the command still runs"
        );
        assert_eq!(holder.finish(), Some(76));
    };
    std::thread::scope(|scope| {
        scope.spawn(|| check("lock"));
        check("elect");
    });
}
