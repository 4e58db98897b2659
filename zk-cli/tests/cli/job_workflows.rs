//! `zk job` with steps, snoozes, conditions, debounce and fairness.
#![cfg(target_os = "linux")]

use std::process::Stdio;

use nix::sys::signal::Signal;
use zk_test_support::wait_until;

use crate::job_rules::{job, worker};
use crate::processes::Sandbox;
use crate::support::Started;

#[test]
fn a_script_resumes_after_its_worker_is_killed_and_sleeps_without_one() {
    let sandbox = Sandbox::with_short_sessions();
    let script = r#"set -e
        receipt=$("$ZK" job step charge -- sh -c 'echo charge >>out; printf "é\n\nr-$ZK_JOB_ATTEMPT"')
        "$ZK" job step pack -- sh -c 'echo pack >>out; [ $ZK_JOB_ATTEMPT != 1 ] || sleep 600'
        "$ZK" job sleep nap 3d || echo "went on" >>out
        state=$("$ZK" job checkpoint)
        [ -n "$state" ] || { printf polled | "$ZK" job checkpoint -; "$ZK" job snooze 1ms; }
        echo "$receipt $state $ZK_JOB_ATTEMPT $ZK_JOB_SNOOZES""#;
    let (zk, first) = (&sandbox.zk, worker(&sandbox, script));
    zk.run(&job("submit x --id a --max-attempts 1"));
    sandbox.expect("out", "charge\npack\n");
    first.signal(Signal::SIGKILL);
    let _second = worker(&sandbox, script);
    wait_until("it sleeps", || zk.run(&job("status a")).contains("waiting: it snoozes until"));
    assert!(zk.run(&job("status a")).contains("STEP charge\n    é\n    \n    r-1\nSTEP pack\n"));
    zk.run(&job("start a"));
    assert_eq!(zk.run(&job("wait a")), "é\n\nr-1 polled 2 2\n");
    assert_eq!(sandbox.read("out"), "charge\npack\npack\n");
}

#[test]
fn the_scripts_of_the_manual_ship_or_refund() {
    use std::os::unix::fs::PermissionsExt;
    let manual = include_str!("../../../docs/building/workflows.md");
    let (sandbox, dir) = (Sandbox::new(), tempfile::tempdir().unwrap());
    let [order, refund] = ["order.sh", "refund.sh"].map(|name| {
        let script =
            manual.split_once(&format!("#!/bin/sh\n# {name}")).unwrap().1.split_once("```").unwrap().0;
        let path = dir.path().join(name);
        std::fs::write(&path, format!("#!/bin/sh\nzk() {{ \"$ZK\" \"$@\"; }}\n#{script}")).unwrap();
        std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o755)).unwrap();
        path.display().to_string()
    });
    let zk = &sandbox.zk;
    let mut command = zk.command(&["job", "work", "--compensation", &refund, "--", &order]);
    let _worker = Started(command.env("ZK", env!("CARGO_BIN_EXE_zk")).stderr(Stdio::null()).spawn().unwrap());
    for id in ["a", "b"] {
        zk.run(&job(&format!("submit 7 --id {id} --tenant acme")));
        wait_until("it waits", || {
            zk.run(&job(&format!("status {id}"))).contains(r#"waits for the event "address""#)
        });
    }
    zk.run(&job("send a address harbour"));
    assert_eq!(zk.run(&job("wait a")), "shipped to harbour with receipt for 7\n");
    let status = zk.run(&job("status a"));
    assert!(
        ["tenant: acme", "step charge", "event address", "suspended"]
            .iter()
            .all(|text| status.contains(text)),
        "{status}"
    );

    let (_, cancelled, note) = zk.pipe(&job("cancel --all-pending"), "");
    assert!(cancelled.is_empty() && note.contains("under way"), "{note}");
    assert_eq!(zk.run(&job("cancel --all --tenant acme")), "b\n");
    assert!(zk.run(&job("logs b --follow")).ends_with(" refunded receipt for 7\n"));
    assert!(zk.fail(&job("retry b")).contains("has been compensated"));
}

#[test]
fn a_script_submits_children_and_sees_their_failures_and_timeouts() {
    let sandbox = Sandbox::new();
    let script = r#"set -e
        payload=$(cat)
        case $payload in
        parent) "$ZK" job child good a b >&2; "$ZK" job child bad c fails >&2; "$ZK" job join good
            "$ZK" job join bad || echo "join $?"; "$ZK" job await never --timeout 1ms || echo "await $?";;
        fails) exit 65;;
        *) echo "$payload of $ZK_JOB_TENANT";;
        esac"#;
    let (zk, _worker) = (&sandbox.zk, worker(&sandbox, script));
    assert!(zk.run(&job("tenant --concurrency 1")).contains("(default)"));
    assert_eq!(zk.json(&job("tenant acme --weight 2")), serde_json::json!({ "weight": 2, "concurrency": 1 }));
    assert_eq!(
        zk.run(&job("submit parent --id p --tenant acme --wait")),
        "a of acme\nb of acme\njoin 65\nawait 75\n"
    );
    zk.run(&job("submit other --delay 1h"));
    assert_eq!(zk.json(&job("list --tenant acme")).as_array().unwrap().len(), 5);
}

#[test]
fn a_failed_step_can_be_repeated_at_once() {
    let sandbox = Sandbox::new();
    // The step fails while its worker is paused, which has to free the name before the script goes on.
    // The worker's other threads keep running until one has received the signal.
    let script = r#"export worker=$(cat)
        "$ZK" job step a -- sh -c 'kill -STOP $worker
            while grep -qs "^State:.[^T]" /proc/$worker/status; do sleep 0.01; done
            (sleep 0.3; echo resumed >>out; kill -CONT $worker) >&2 & exit 1'
        echo repeated >>out
        "$ZK" job step a -- cat out"#;
    let (zk, worker) = (&sandbox.zk, worker(&sandbox, script));
    assert_eq!(
        zk.run(&job(&format!("submit {} --max-attempts 1 --wait", worker.pid()))),
        "resumed\nrepeated\n"
    );
}

#[test]
fn a_step_that_is_stopped_can_print_while_it_cleans_up_and_is_not_recorded() {
    let sandbox = Sandbox::new();
    let script = r#""$ZK" job step a -- sh -c 'trap "sleep 0.2; echo bye; echo cleaned >>out; exit 0" TERM; echo began >>out; sleep 600 & wait'"#;
    let (zk, _worker) = (&sandbox.zk, worker(&sandbox, script));
    zk.run(&job("submit x --id a --max-attempts 1 --attempt-timeout 3s"));
    zk.fail(&job("wait a"));
    assert_eq!(sandbox.read("out"), "began\ncleaned\n");
    assert!(!zk.run(&job("status a")).contains("STEP"));
}

#[test]
fn a_misused_step_fails_its_job_with_the_cause() {
    let sandbox = Sandbox::new();
    let script = r#"case $(cat) in
        twice) "$ZK" job step a -- true; "$ZK" job step a -- true; echo ignored;;
        large) "$ZK" job step a -- seq 100000;;
        binary) "$ZK" job step a -- printf '\377';;
        fails) "$ZK" job step a -- sh -c 'exit 3';;
        forged) ZK_JOB_WORKER=x@${ZK_JOB_WORKER#*@} "$ZK" job checkpoint;;
        esac"#;
    let (zk, _worker) = (&sandbox.zk, worker(&sandbox, script));
    for (payload, cause) in [
        ("twice", "used twice"),
        ("large", "limit of 65536 bytes"),
        ("binary", "not UTF-8"),
        ("fails", "exit status: 3"),
        ("forged", "no longer owns"),
    ] {
        let error = zk.fail(&job(&format!("submit {payload} --max-attempts 1 --wait")));
        assert!(error.contains(cause), "{error}");
    }
    let (code, _, error) = crate::support::outcome(crate::support::zk_command().args(job("snooze 1s")));
    assert!(code == 2 && error.contains("only in a command of `zk job work`"), "{error}");
}

#[test]
fn a_command_gets_the_outcomes_of_its_dependencies() {
    let sandbox = Sandbox::new();
    let script = r#"[ "$ZK_JOB_SHARD_INDEX" != 0 ] || { printf 'a\tb\nc' >&2; exit 65; }
        [ -z "$ZK_JOB_OUTCOMES" ] || { cat "$ZK_JOB_OUTCOMES"; ls "$ZK_JOB_RESULTS"; }"#;
    let (zk, _worker) = (&sandbox.zk, worker(&sandbox, script));
    let failed = "failed\ts.0\ta\\tb\\nc (exit status: 65)\n";
    let report = zk.run(&job("submit x --id s --shards 2 --final f --tolerate-failed-shards --wait"));
    assert_eq!(report, format!("{failed}succeeded\ts.1\t\n001\n"));
    assert_eq!(zk.run(&job("submit x --after-failed s.0 --wait")), failed);
    zk.fail(&job("submit x --id undo --after-failed s.1 --after-finished s.0 --wait"));
    let status = zk.run(&job("status undo"));
    assert!(
        status.contains("skipped, because") && status.contains("s.0 (once finished), s.1 (once failed)"),
        "{status}"
    );
    wait_until("they are counted", || {
        zk.run(&job("stats")).contains("in total: 3 succeeded, 1 failed, 1 cancelled")
    });
}

#[test]
fn debounce_fairness_rates_and_deadlines_have_flags() {
    let sandbox = Sandbox::new();
    let zk = &sandbox.zk;
    assert!(zk.run(&job("limit --fair on")).contains("keys take turns"));
    let first =
        zk.json(&job("submit old --id index --debounce 1h --key-rate 5/1m --key k --start-within 1h"));
    let last = zk.json(&job("submit new --id index --debounce 1h --key k"));
    assert!(first["id"] == last["id"] && first["replaced"] == false && last["replaced"] == true);
    let id = last["id"].as_str().unwrap();
    let status = zk.run(&job(&format!("status {id}")));
    for text in ["collects further submissions", "rate of its key: 5/1m", "start deadline: 2"] {
        assert!(status.contains(text), "{status}");
    }
    let _worker = worker(&sandbox, "cat");
    zk.run(&job(&format!("start {id}")));
    assert_eq!(zk.run(&job(&format!("wait {id}"))), "new");
    assert_eq!(zk.run(&job("submit newer --id index --debounce 0s --wait")), "newer");
    for usage in [
        "--debounce 1s",
        "--id a --debounce 2s --debounce-max 1s",
        "--key-rate 1/1s",
        "--tolerate-failed-shards",
    ] {
        assert_eq!(zk.pipe(&job(&format!("submit x {usage}")), "").0, 2, "{usage}");
    }
}

#[test]
fn kinds_reach_their_workers_and_are_listed_and_counted() {
    let sandbox = Sandbox::new();
    let zk = &sandbox.zk;
    let worker = |kind: &str, script: &str| {
        let mut command = zk.command(&["job", "work", "--kind", kind, "--", "sh", "-c", script]);
        Started(command.env("ZK", env!("CARGO_BIN_EXE_zk")).stderr(Stdio::null()).spawn().unwrap())
    };
    let _orders =
        worker("order", r#""$ZK" job child tell --kind mail hello >/dev/null && "$ZK" job join tell"#);
    zk.run(&job("submit 7 --id a --kind order"));
    let unserved = r#"no worker has a handler for the kind "mail""#;
    wait_until("the kind is reported", || zk.run(&["inspect", "/jobs"]).contains(unserved));
    assert!(zk.run(&job("status a:child-tell.0")).contains(unserved));
    let listed = zk.run(&job("list --kind mail"));
    assert!(listed.lines().count() == 2 && listed.contains("a:child-tell.0  mail  pending"), "{listed}");
    assert!(zk.run(&job("stats")).contains("mail   0        1        0        no worker"));
    assert!(
        zk.run(&job("stats --prometheus")).contains(r#"zk_job_kind_slots{queue="/jobs",kind="order"} 1"#)
    );
    let _mails = worker("mail", r#"echo "$ZK_JOB_KIND $(cat)""#);
    assert_eq!(zk.run(&job("wait a")), "mail hello\n");
}
