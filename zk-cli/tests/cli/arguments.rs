//! `ZK_CONNECT`, options before the subcommand, aliases, and the ranges of options.

use crate::support::{Fixture, outcome, zk_command};

/// Runs `line` with `ZK_CONNECT` set to `address`.
fn run(address: &str, line: &str) -> (i32, String, String) {
    outcome(zk_command().env("ZK_CONNECT", address).args(line.split(' ')))
}

#[test]
fn the_address_comes_from_the_option_or_else_from_the_environment() {
    let (zk, other) = (Fixture::new(), Fixture::new());
    let (address, other_address) = (zk.server.connect_string(), other.server.connect_string());
    // Checked first, so that no command can fall back to the default address.
    for command in ["ls", "job schedule list", "status"] {
        assert!(run(&address, &format!("{command} -h")).1.contains(&format!("[default: {address}]")));
    }
    assert!(run(" ", "ls -h").1.contains("[default: 127.0.0.1:2181]"));

    assert_eq!(run(&format!("{address}\r"), "create /a --connect-timeout 60s").1, "/a\n");
    assert_eq!(
        run(&address, &format!("create /b --connect-timeout 60s --connect {other_address}")).1,
        "/b\n"
    );
    assert_eq!([zk.run(&["ls"]), other.run(&["ls"])], ["a\nzookeeper\n", "b\nzookeeper\n"]);
    assert!(run("127.0.0.1:port", "ls").2.starts_with("zk: ZK_CONNECT: "));
}

#[test]
fn a_configuration_file_takes_precedence_over_the_environment() {
    let dir = tempfile::tempdir().unwrap();
    let zk = crate::backup::start(dir.path());
    let config = format!("dataDir=.\nclientPort={}\n", zk.server.local_addr().port());
    std::fs::write(dir.path().join("zoo.cfg"), config).unwrap();
    let mut backup = zk_command();
    backup.args("backup copy --config zoo.cfg --connect-timeout 60s".split(' ')).current_dir(&dir);
    let (code, _, stderr) = outcome(backup.env("ZK_CONNECT", "127.0.0.1:port"));
    assert_eq!(code, 0, "{stderr}");

    zk.run(&["create", "/app/node", "--parents"]);
    let mut history = zk_command();
    history.args("history /node --config zoo.cfg".split(' ')).current_dir(&dir);
    let (_, stdout, stderr) = outcome(history.env("ZK_CONNECT", "127.0.0.1:1/app"));
    assert!(stdout.contains("/node"), "the chroot still applies: {stderr}");
}

#[test]
fn connection_options_may_precede_the_subcommand() {
    let zk = Fixture::new();
    let address = zk.server.connect_string();
    let run = |line: &str| {
        let line = line.replace("ADDRESS", &address);
        run("127.0.0.1:port", &format!("--connect-timeout 60s {line}"))
    };
    assert_eq!(run("--connect ADDRESS create /a -- --json").1, "/a\n");
    assert_eq!(run("-server ADDRESS get /a").1, "--json");
    assert_eq!(run("--json --connect=ADDRESS ls").1, "[\"a\",\"zookeeper\"]\n");
    let identities = run("--auth digest:ann:pw --connect ADDRESS whoami --auth digest:bob:pw").1;
    assert!(identities.contains("digest:ann") && identities.contains("digest:bob"), "{identities}");
    assert_eq!(run("--connect ADDRESS job --json submit x --id one").1, "{\"id\":\"one\"}\n");

    assert!(run("--connect ADDRESS --help").1.contains("ZK_CONNECT"));
    for (line, reason) in [
        ("--connect ADDRESS lss", "unrecognized subcommand 'lss'"),
        ("--connect ADDRESS ls --connect ADDRESS", "multiple times"),
        ("digest a:b", "unexpected argument '--connect-timeout'"),
    ] {
        let (code, _, stderr) = run(line);
        assert!(code == 2 && stderr.contains(reason), "{line}: {stderr}");
    }
}

#[test]
fn rm_and_capital_r_are_aliases() {
    let zk = Fixture::new();
    zk.script("create /a\ncreate /a/b\ncreate /a/c\ncreate /a/d\nrm /a/d");
    zk.run(&["rm", "/a/c"]);
    assert_eq!(zk.run(&["ls", "-R", "/a"]), "/a\n/a/b\n");
    assert_eq!(zk.run(&["ls", "-R", "--json", "/a"]), "[\"/a\",\"/a/b\"]\n");
    zk.run(&["rm", "-Rf", "/a"]);
    assert_eq!(zk.run(&["ls"]), "zookeeper\n");
}

#[test]
fn a_limit_that_nothing_could_meet_is_a_usage_error() {
    for line in [
        "ls --connect-timeout 0s",
        "ls --session-timeout 10us",
        "ls --max-request-bytes 0",
        "create /a --ttl 0s",
        "status --probe-timeout 0s",
        "doctor --probe-timeout 0s",
        "job submit x --attempt-timeout 0s",
        "job submit x --max-attempts 0",
        "backup file --admin 127.0.0.1:0 --timeout 0s",
    ] {
        let (code, _, stderr) = run("127.0.0.1:port", line);
        let option = line.rsplit(' ').nth(1).unwrap();
        assert!(code == 2 && stderr.contains(option), "{line}: {stderr}");
    }
}

#[test]
fn large_values_need_a_higher_request_limit() {
    let dir = tempfile::tempdir().unwrap();
    let zk =
        crate::backup::start_configured(dir.path(), "admin.enableServer=false\njute.maxbuffer=10485760\n");
    let value = "x".repeat(9 << 20);
    let raised =
        |args: &[&str], input: &str| zk.pipe(&[args, &["--max-request-bytes=10MiB"]].concat(), input);
    // The second value fits the limit, but its request does not.
    for input in [&value, &value[..0xfffff]] {
        assert!(zk.pipe(&["create", "/a", "-"], input).2.contains("raise --max-request-bytes"));
    }
    assert_eq!(raised(&["create", "/a", "-"], &value).0, 0);
    assert!(zk.run(&["get", "/a"]) == value);

    let value = &value[..2 << 20];
    assert_eq!(raised(&["set", "/a", "-"], value).0, 0);
    let export = zk.run(&["export", "/a"]);
    let stderr = zk.pipe(&["import", "/b"], &export).2;
    assert!(stderr.contains("line 2") && stderr.contains("raise --max-request-bytes"), "{stderr}");
    assert_eq!(raised(&["import", "/b"], &export).0, 0);
    assert!(zk.run(&["get", "/b"]) == value);

    let stderr = Fixture::new().pipe(&["set", "/", "-", "--max-request-bytes=10MiB"], value).2;
    assert!(stderr.contains("exceeds its jute.maxbuffer"), "{stderr}");
}
