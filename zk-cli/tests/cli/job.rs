//! `zk job` with real child processes.
#![cfg(unix)]

use std::io::{Seek, Write};
use std::process::{Command, Stdio};

use zk_test_support::wait_until;

use crate::support::{Fixture, Started};

fn worker(zk: &Fixture, command: &[&str]) -> Started {
    Started(zk.command(&["job", "work"]).arg("--").args(command).stderr(Stdio::null()).spawn().unwrap())
}

fn wait_for_status(zk: &Fixture, id: &str, text: &str) {
    wait_until(text, || zk.run(&["job", "status", id]).contains(text));
}

#[test]
fn payloads_reach_the_command_unchanged() {
    let zk = Fixture::new();
    let _worker = worker(&zk, &["cat"]);
    let payload = "$(echo x); `echo y` 'é' *";
    assert_eq!(zk.run(&["job", "submit", payload, "--wait"]), payload);
    let submit = |source: &str, input: &[u8]| {
        let mut file = tempfile::tempfile().unwrap();
        file.write_all(input).and_then(|()| file.rewind()).unwrap();
        zk.command(&["job", "submit", source, "--wait"]).stdin(file).output().unwrap()
    };
    assert_eq!(submit("--lines", "\u{feff}a\r\n\r\nb c".as_bytes()).stdout, b"a\nb c\n");
    let binary = vec![0xff; 1_000_001];
    assert!(submit("-", &binary[1..]).stdout == binary[1..]);
    assert!(String::from_utf8_lossy(&submit("-", &binary).stderr).contains("limit of 1000000 bytes"));
}

#[test]
fn failed_jobs_are_explained_listed_and_retried() {
    let zk = Fixture::new();
    let script =
        r#"case $ZK_JOB_ID-$ZK_JOB_ATTEMPT in a-1) echo bad input >&2; exit 65;; b-1) yes;; esac; echo ok"#;
    let _worker = worker(&zk, &["sh", "-c", script]);
    assert!(zk.fail(&["job", "submit", "", "--id", "a", "--wait"]).contains("bad input (exit status: 65)"));
    assert!(zk.fail(&["job", "submit", "", "--id", "b", "--wait"]).contains("result limit"));
    assert_eq!(zk.run(&["job", "submit", "", "--id", "c", "--wait"]), "ok\n");
    assert_eq!(zk.run(&["job", "list", "--state", "failed"]).lines().count(), 3);
    assert_eq!(zk.run(&["job", "retry", "--all-failed"]), "a\nb\n");
    assert_eq!(zk.run(&["job", "wait", "b"]), "ok\n");
    assert!(zk.fail(&["job", "retry", "b"]).contains("neither failed nor cancelled"));
    assert!(zk.fail(&["job", "status", "d"]).contains("not found"));
}

#[test]
fn cancel_frees_the_worker_and_sigterm_drains_it() {
    let (zk, dir) = (Fixture::new(), tempfile::tempdir().unwrap());
    let script =
        r#"echo progress: at the gate >&2; until [ -e "$0/$ZK_JOB_ID" ]; do sleep 0.05; done; echo done"#;
    let mut worker = worker(&zk, &["sh", "-c", script, dir.path().to_str().unwrap()]);
    zk.run(&["job", "submit", "", "--id", "a"]);
    zk.run(&["job", "submit", "", "--id", "b"]);
    wait_for_status(&zk, "a", "at the gate");
    zk.run(&["job", "cancel", "a"]);
    wait_for_status(&zk, "b", "at the gate");
    assert!(
        Command::new("sh").args(["-c", "kill $0", &worker.0.id().to_string()]).status().unwrap().success()
    );
    std::fs::write(dir.path().join("b"), "").unwrap();
    assert!(worker.0.wait().unwrap().success());
    wait_for_status(&zk, "b", "succeeded");
}

#[test]
fn a_worker_with_a_missing_command_exits_and_fails_no_job() {
    let zk = Fixture::new();
    zk.run(&["job", "submit", "x", "--id", "a", "--max-attempts", "1", "--backoff", "0s"]);
    assert_eq!(worker(&zk, &["./no-such-command"]).0.wait().unwrap().code(), Some(127));
    let _worker = worker(&zk, &["cat"]);
    assert_eq!(zk.run(&["job", "wait", "a"]), "x");
}
