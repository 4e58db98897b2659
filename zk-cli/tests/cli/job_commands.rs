//! How `zk job work` treats real commands: their output, their descendants, and failures to start them.

#![cfg(target_os = "linux")]

use std::os::unix::process::ExitStatusExt;

use nix::sys::signal::Signal::{SIGHUP, SIGINT, SIGKILL, SIGTERM};
use zk_test_support::wait_until;

use crate::processes::{Sandbox, is_running};
use crate::support::Started;

/// Logs SIGTERM to `out`, and exits once `go` exists.
const GRACEFUL: &str =
    "trap 'echo progress: x >&2; echo stopping >out; await go; echo bye >&2; echo clean >out; exit' TERM
    echo $$ >pid; await never";

fn worker(sandbox: &Sandbox, options: &[&str], script: &str) -> Started {
    sandbox.script("main", script);
    sandbox.start(&[&["job", "work"], options, &["--", "./main"]].concat())
}

/// Submits a job that has one attempt.
fn submit(sandbox: &Sandbox, id: &str, options: &[&str]) {
    sandbox.zk.run(&[&["job", "submit", "", "--id", id, "--max-attempts", "1"], options].concat());
}

/// The result or the error of a job.
fn outcome(sandbox: &Sandbox, id: &str) -> Result<String, String> {
    let has_finished = || {
        ["succeeded", "failed"].contains(&sandbox.zk.json(&["job", "status", id])["state"].as_str().unwrap())
    };
    wait_until("the job finishes", has_finished);
    let (code, result, error) = sandbox.zk.pipe(&["job", "wait", id], "");
    if code == 0 { Ok(result) } else { Err(error) }
}

/// Runs each script as a job, all at once.
fn outcomes<const N: usize>(grace: &str, scripts: [&str; N]) -> [Result<String, String>; N] {
    let sandbox = Sandbox::new();
    let _worker = worker(&sandbox, &["-j", "8", "--grace", grace], "exec ./$ZK_JOB_ID");
    for (id, script) in scripts.iter().enumerate() {
        sandbox.script(&id.to_string(), script);
        submit(&sandbox, &id.to_string(), &[]);
    }
    std::array::from_fn(|id| outcome(&sandbox, &id.to_string()))
}

#[test]
fn output_through_a_filter_is_complete() {
    let scripts = [
        "exec > >(tee -a copy); echo result",
        "exec > >(sleep 0.2; tee -a copy); echo result",
        "exec > >(sleep 2.5 </dev/null; sort); echo result",
        "exec > >(tee -a copy | cat); echo result; await never &",
    ];
    assert_eq!(outcomes("1h", scripts), scripts.map(|_| Ok("result\n".to_owned())));
}

#[test]
fn a_daemon_that_keeps_stdout_is_stopped_and_the_job_succeeds() {
    let sandbox = Sandbox::new();
    sandbox.script("daemon", "trap 'echo farewell' TERM; echo $$ >pid; await never");
    let _worker = worker(&sandbox, &["--grace", "200ms"], "setsid --fork ./daemon; await pid; echo result");
    submit(&sandbox, "a", &[]);
    assert_eq!(outcome(&sandbox, "a"), Ok("result\n".to_owned()));
    assert!(!is_running(sandbox.pid("pid")));
}

#[test]
fn output_that_may_be_incomplete_fails_the_attempt() {
    let scripts = [
        "exec > >(await never; cat); echo result",
        "while echo more; do sleep 0.02; done &",
        "{ echo part; await never; } | sort &",
    ];
    for outcome in outcomes("0s", scripts) {
        assert!(outcome.as_ref().is_err_and(|error| error.contains("may be incomplete")), "{outcome:?}");
    }
}

#[test]
fn cancel_and_timeout_send_sigterm_and_keep_the_slot_until_all_processes_end() {
    for options in [&[][..], &["--attempt-timeout", "3s"]] {
        let sandbox = Sandbox::new();
        sandbox.script("child", GRACEFUL);
        let script = "case $ZK_JOB_ID in a) setsid --fork ./child; await never;; b) cat out;; esac";
        let _worker = worker(&sandbox, &["--grace", "1h"], script);
        submit(&sandbox, "a", options);
        sandbox.pid("pid");
        if options.is_empty() {
            sandbox.zk.run(&["job", "cancel", "a"]);
        }
        sandbox.expect("out", "stopping");
        submit(&sandbox, "b", &[]);
        sandbox.touch("go");
        assert_eq!(outcome(&sandbox, "b"), Ok("clean\n".to_owned()));
    }
}

#[test]
fn cancel_kills_the_descendants_of_one_attempt_and_a_killed_worker_those_of_all() {
    let sandbox = Sandbox::new();
    sandbox.script("child", "trap '' TERM; echo $$ >$ZK_JOB_ID; await never");
    let worker = worker(&sandbox, &["-j", "2", "--grace", "50ms"], "(timeout 600 ./child &); await never");
    submit(&sandbox, "a", &[]);
    submit(&sandbox, "b", &[]);
    let (a, b) = (sandbox.pid("a"), sandbox.pid("b"));
    sandbox.zk.run(&["job", "cancel", "a"]);
    wait_until("the cancelled job is killed", || !is_running(a));
    assert!(is_running(b));
    worker.signal_group(SIGKILL);
    wait_until("the other job is killed", || !is_running(b));
}

#[test]
fn a_lost_session_kills_the_command_without_the_grace_period() {
    let sandbox = Sandbox::with_short_sessions();
    sandbox.script("child", GRACEFUL);
    let _worker = worker(&sandbox, &["--grace", "1h"], "setsid --fork ./child; await never");
    submit(&sandbox, "a", &[]);
    let child = sandbox.pid("pid");
    sandbox.zk.server.pause();
    wait_until("the child is killed", || !is_running(child));
    sandbox.zk.server.resume();
}

#[test]
fn sighup_or_a_second_signal_stops_the_commands_gracefully_and_requeues_their_jobs() {
    for signal in [SIGHUP, SIGTERM] {
        let sandbox = Sandbox::new();
        let mut first = worker(&sandbox, &["--grace", "1h"], GRACEFUL);
        submit(&sandbox, "a", &[]);
        sandbox.pid("pid");
        if signal == SIGTERM {
            first.signal_group(SIGINT);
            sandbox.expect("log", "finishing the running jobs");
        }
        first.signal(signal);
        sandbox.expect("out", "stopping");
        sandbox.touch("go");
        assert_eq!(first.exit_status().signal(), Some(signal as i32));
        let _second = worker(&sandbox, &[], "cat out");
        assert_eq!(outcome(&sandbox, "a"), Ok("clean\n".to_owned()));
    }
}

#[test]
fn the_drain_timeout_stops_the_commands_and_charges_no_job() {
    let sandbox = Sandbox::new();
    let mut first = worker(&sandbox, &["--grace", "1h", "--drain-timeout", "100ms"], GRACEFUL);
    submit(&sandbox, "a", &["--max-interruptions", "1"]);
    sandbox.pid("pid");
    first.signal(SIGTERM);
    sandbox.expect("out", "stopping");
    sandbox.touch("go");
    assert_eq!(first.exit_status().code(), Some(0));
    let _second = worker(&sandbox, &[], "cat out");
    assert_eq!(outcome(&sandbox, "a"), Ok("clean\n".to_owned()));
}

#[test]
fn a_command_that_is_signalled_with_its_worker_is_not_charged() {
    let sandbox = Sandbox::new();
    let mut first = worker(&sandbox, &[], "echo $$ >pid; await go; kill $$");
    submit(&sandbox, "a", &["--max-interruptions", "1"]);
    sandbox.pid("pid");
    first.signal(SIGTERM);
    sandbox.expect("log", "finishing the running jobs");
    sandbox.touch("go");
    assert_eq!(first.exit_status().code(), Some(0));
    let _second = worker(&sandbox, &[], "echo again");
    assert_eq!(outcome(&sandbox, "a"), Ok("again\n".to_owned()));
}

#[test]
fn isolation_is_shown_and_can_be_turned_off() {
    let (sandbox, record) = (Sandbox::new(), r#"{"format": 8, "interruptions": 2}"#);
    let zk = &sandbox.zk;
    submit(&sandbox, "a", &[]);
    zk.run(&["set", "/jobs/tasks/a", record]);
    let script = "case $ZK_JOB_ID in a) echo $$ >pid; await never;; b) echo beside;; esac";
    let _worker = worker(&sandbox, &["-j", "4"], script);
    sandbox.pid("pid");
    submit(&sandbox, "b", &[]);
    assert!(zk.run(&["job", "status", "a"]).contains("isolated: it has lost 2 workers"));
    assert!(zk.run(&["job", "stats"]).contains("slots: 4, of which isolated jobs block 3"));
    assert!(zk.pipe(&["doctor"], "").1.contains("block 3 of 4 slots"));
    assert_eq!(zk.json(&["job", "status", "b"])["state"], "pending");

    assert!(zk.run(&["job", "limit", "--isolation", "off"]).contains("isolation off"));
    assert_eq!(outcome(&sandbox, "b"), Ok("beside\n".to_owned()));
    assert_eq!(zk.json(&["job", "stats"])["isolated_slots"], 0);
    assert!(!zk.run(&["job", "status", "a"]).contains("isolated"));
}

#[test]
fn an_unusable_command_is_detected_before_the_worker_registers() {
    let sandbox = Sandbox::new();
    sandbox.touch("plain");
    for (program, code) in [("./missing", 127), ("no-such-command", 127), ("./plain", 126), ("/", 126)] {
        assert_eq!(sandbox.start(&["job", "work", "--", program]).exit_status().code(), Some(code));
    }
    assert!(!sandbox.zk.run(&["ls", "/"]).contains("jobs"));
}

#[test]
fn a_command_that_fails_to_execute_consumes_no_attempt() {
    let sandbox = Sandbox::new();
    sandbox.executable("broken", "#!/no/such/interpreter\n");
    submit(&sandbox, "a", &[]);
    // More often than a job may be interrupted.
    for _ in 0..12 {
        assert_eq!(sandbox.start(&["job", "work", "--", "./broken"]).exit_status().code(), Some(127));
    }
    let mut vanishing = worker(&sandbox, &[], "rm main; echo once");
    assert_eq!(outcome(&sandbox, "a"), Ok("once\n".to_owned()));
    submit(&sandbox, "b", &[]);
    assert_eq!(vanishing.exit_status().code(), Some(127));
    let _worker = worker(&sandbox, &[], "echo again");
    assert_eq!(outcome(&sandbox, "b"), Ok("again\n".to_owned()));
}

#[test]
fn a_temporary_failure_to_start_is_logged_and_consumes_no_attempt() {
    let sandbox = Sandbox::new();
    sandbox.script("main", "wc -c");
    let writer = std::fs::File::options().append(true).open(sandbox.dir.path().join("main")).unwrap();
    sandbox.script("start", r#"TMPDIR=$PWD/tmp exec "$ZK" job work --connect "$SERVER" -- ./main 2>log"#);
    let _worker = Started(sandbox.command("./start").spawn().unwrap());
    sandbox.zk.run(&["job", "submit", &"x".repeat(1000), "--id", "a", "--max-attempts", "1"]);
    sandbox.expect("log", "failed to buffer the payload");
    std::fs::create_dir(sandbox.dir.path().join("tmp")).unwrap();
    sandbox.expect("log", "Text file busy");
    drop(writer);
    assert_eq!(outcome(&sandbox, "a"), Ok("1000\n".to_owned()));
}

#[test]
fn the_worker_logs_failed_attempts_and_both_ends_of_an_outage() {
    let sandbox = Sandbox::new();
    let _worker = worker(&sandbox, &[], "exit 3");
    submit(&sandbox, "a", &[]);
    sandbox.expect("log", "exit status: 3");
    sandbox.zk.server.drop_connections();
    sandbox.expect("log", "zk: lost the connection to 127.0.0.1");
    sandbox.expect("log", "zk: reconnected to 127.0.0.1");
}
