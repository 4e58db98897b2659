//! `zk job` with keys, dependencies and shards, and what it shows about attempts and schedules.
#![cfg(target_os = "linux")]

use serde_json::json;
use zk_test_support::wait_until;

use crate::processes::Sandbox;
use crate::support::{Fixture, Started};

pub fn worker(sandbox: &Sandbox, script: &str) -> Started {
    sandbox.script("main", script);
    sandbox.start(&["job", "work", "-j", "4", "--", "./main"])
}

/// The words of a `zk job` command.
pub fn job(line: &str) -> Vec<&str> {
    ["job"].into_iter().chain(line.split(' ')).collect()
}

fn ids(zk: &Fixture, line: &str) -> Vec<String> {
    zk.json(&job(line)).as_array().unwrap().iter().map(|job| job["id"].as_str().unwrap().to_owned()).collect()
}

#[test]
fn the_fan_out_of_the_manual_prints_what_the_manual_says() {
    let manual = include_str!("../../../docs/building/jobs.md");
    let block = |language: &str| {
        manual.split_once(&format!("```{language}\n")).unwrap().1.split_once("```").unwrap().0
    };
    let sandbox = Sandbox::new();
    sandbox.executable("sum.sh", block("sh"));
    let _worker = sandbox.start(&job("work -j 4 -- sh sum.sh"));
    let (command, output) =
        block("console").split_once("-- sh sum.sh &\n$ zk job ").unwrap().1.split_once('\n').unwrap();
    assert_eq!(sandbox.zk.run(&job(command)), output);
}

#[test]
fn commands_get_their_shard_their_key_and_the_results_of_their_dependencies() {
    let sandbox = Sandbox::new();
    let script = r#"echo "$(cat)/$ZK_JOB_SHARD_INDEX/$ZK_JOB_SHARD_COUNT/$ZK_JOB_KEY"
        [ -z "$ZK_JOB_RESULTS" ] || { echo "$ZK_JOB_RESULTS" >dir; cat "$ZK_JOB_RESULTS"/*; }"#;
    let (zk, _worker) = (&sandbox.zk, worker(&sandbox, script));
    let shards: String = (0..11).map(|index| format!("p/{index}/11/\n")).collect();
    assert_eq!(zk.run(&job("submit p --id a --shards 11 --final f --wait")), format!("f///\n{shards}"));
    assert_eq!(zk.run(&job("submit p --id b --shards 2")), "b.0\nb.1\n");
    assert_eq!(zk.run(&job("submit p --id b --shards 2 --wait")), "p/0/2/\np/1/2/\n");
    assert_eq!(zk.run(&job("submit q --key k --after b.1 --after a.10 --wait")), "q///k\np/1/2/\np/10/11/\n");
    assert!(!std::path::Path::new(sandbox.read("dir").trim_end()).exists());
    assert!(zk.fail(&job("submit q --after missing")).contains("\"missing\" not found"));
    for usage in [
        "--shards 0",
        "--shards 1001",
        "--final f",
        "--shards 2 --final -",
        "--key-concurrency 2",
        "--key=",
        "--id c --after c",
    ] {
        assert_eq!(zk.pipe(&job(&format!("submit q {usage}")), "").0, 2, "{usage}");
    }
}

#[test]
fn lines_with_a_key_run_in_order_across_retries() {
    let sandbox = Sandbox::new();
    let _worker = worker(&sandbox, "read -r n; echo $n >>out; [ $n$ZK_JOB_ATTEMPT != 21 ]");
    assert_eq!(sandbox.zk.pipe(&job("submit --lines --key k --backoff 100ms --wait"), "1\n2\n3\n4\n").0, 0);
    assert_eq!(sandbox.read("out"), "1\n2\n2\n3\n4\n");
}

#[test]
fn retrying_all_failed_jobs_reports_a_fan_out_whole() {
    let sandbox = Sandbox::new();
    let (zk, _worker) = (&sandbox.zk, worker(&sandbox, "[ -e go ] || exit 65"));
    zk.fail(&job("submit p --id a --shards 3 --final f --wait"));
    wait_until("all have failed", || ids(zk, "list --state failed").len() == 4);
    sandbox.touch("go");
    assert_eq!(zk.run(&job("retry a a.0 a.1 a.2")), "a\na.0\na.1\na.2\n");
    zk.run(&job("wait a"));
}

#[test]
fn each_attempt_keeps_the_end_of_its_stderr() {
    let sandbox = Sandbox::new();
    let script = r#"case $ZK_JOB_ID in
        crash) seq 1000 >&2; printf 'Error: boom %s\n    at f (a.js:1)\n\nNode.js v20\n' $ZK_JOB_ATTEMPT >&2; exit 1;;
        hang) trap 'echo stuck in step 2 >&2; echo error >&2; exit 1' TERM; await never;;
    esac"#;
    let (zk, _worker) = (&sandbox.zk, worker(&sandbox, script));
    zk.run(&job("submit p --id hang --max-attempts 1 --attempt-timeout 3s"));
    zk.fail(&job("submit p --id crash --max-attempts 2 --backoff 0s --wait"));
    let status = zk.json(&job("status crash"));
    for attempt in 1..=2 {
        let error = status["history"][attempt - 1]["error"].as_str().unwrap();
        let end = format!("\n1000\nError: boom {attempt}\n    at f (a.js:1)\nNode.js v20 (exit status: 1)");
        assert!(error.ends_with(&end), "{error}");
    }
    assert!(zk.run(&job("list --search CRASH")).ends_with("  Error: boom 2\n"));
    assert!(zk.run(&job("status crash")).contains("\n    Error: boom 1\n"));
    let error = zk.fail(&job("wait hang"));
    assert!(error.contains("timed out") && error.contains("stuck in step 2"), "{error}");
    assert_eq!(zk.json(&job("status hang"))["history"][0]["outcome"], "timed_out");
    assert!(zk.run(&job("list --search hang")).contains("  attempt timed out after 3s"));
}

#[test]
fn a_command_chooses_its_retry_delay_and_an_operator_ends_it() {
    let sandbox = Sandbox::new();
    let (zk, _worker) = (
        &sandbox.zk,
        worker(&sandbox, r#"[ $ZK_JOB_ATTEMPT = 2 ] || { echo "retry-after: $(cat)" >&2; exit 1; }"#),
    );
    zk.run(&job("submit 0 --backoff 1h --wait"));
    zk.run(&job("submit soon --id invalid --backoff 0s --wait"));
    assert!(zk.run(&job("status invalid")).contains("retry-after: soon [ignored by zk: "));
    zk.run(&job("submit 2h --id a --backoff 0s"));
    wait_until("the retry is delayed", || zk.json(&job("status a"))["waiting"]["reason"] == "backoff");
    let status = zk.json(&job("status a"));
    assert_eq!(status["waiting"]["until_ms"], status["updated_ms"].as_i64().unwrap() + 7_200_000);
    assert_eq!(zk.pipe(&job("delete --state delayed"), "").1, "");
    assert_eq!(ids(zk, "list --state delayed"), ["a"]);
    let stats = zk.json(&job("stats"));
    assert_eq!(
        [&stats["jobs"]["delayed"], &stats["jobs"]["pending"], &stats["oldest_waiting_ms"]],
        [1, 0, 0]
    );
    assert_eq!(zk.run(&job("start a")), "a\n");
    zk.run(&job("wait a"));
    assert!(zk.fail(&job("start a")).contains("is not pending"));
}

#[test]
fn status_and_list_explain_pending_jobs() {
    let zk = Fixture::new();
    zk.run(&job("submit one\x1b\ntwo --id a --key Tenant/7 --delay 1h"));
    zk.run(&job("submit p --id b --key Tenant/7"));
    zk.run(&job("submit p --id c --after b"));
    assert!(zk.run(&job("status a")).ends_with("key: Tenant/7\n\nPAYLOAD\n    one\\u{1b}\n    two\n"));
    assert_eq!(zk.json(&job("status a"))["payload"], "one\x1b\ntwo");
    assert_eq!(zk.json(&job("status b"))["waiting"], json!({ "reason": "key", "job": "a" }));
    assert!(zk.run(&job("status c")).contains("\nwaiting: dependency \"b\" has not succeeded\nafter: b\n"));
    assert_eq!(ids(&zk, "list --search tenant/"), ["a", "b"]);
    assert_eq!(ids(&zk, "list --search tenant/ --limit 1"), ["b"]);
    assert!(zk.pipe(&job("list --limit 2"), "").2.contains("showing the last 2 of 3 jobs"));
    let view = zk.run(&["inspect", "/jobs"]);
    assert!(view.contains("key Tenant/7") && view.contains("after b"), "{view}");
}

#[test]
fn adding_a_schedule_shows_its_days_and_refuses_an_ambiguity() {
    let zk = Fixture::new();
    let add = |name, cron| {
        zk.pipe(&["job", "schedule", "add", name, "p", "--time-zone", "Asia/Tokyo", "--cron", cron], "")
    };
    let (code, _, stderr) = add("quartz", "0 15 1 ? * 2-6 2999");
    assert!(code != 0 && stderr.contains("0 15 1 ? * MON-FRI 2999"), "{stderr}");
    let (_, stdout, _) = add("named", "0 15 1 ? * TUE-SAT 2999");
    assert!(
        stdout.contains("\nTue 2999-01-01 01:15:00 +09:00\n")
            && stdout.ends_with("\nSat 2999-01-05 01:15:00 +09:00\n"),
        "{stdout}"
    );
    let (_, stdout, stderr) = add("cron", "0 0 1-7 * */7");
    assert!(stdout.matches("\nSun ").count() == 5 && stderr.is_empty(), "{stdout}{stderr}");

    zk.run(&["create", "/jobs/job-schedules/stored", r#"{"cron":"0 0 1-7 * */7"}"#]);
    let (_, stdout, stderr) = add("stored", "0 0 1-7 * */7");
    assert!(
        stdout.matches("\nSun ").count() < 5 && stderr.contains("add it again as \"0 0 1-7 * +*/7\""),
        "{stdout}{stderr}"
    );
}

#[test]
fn a_schedule_is_suspended_run_and_resumed() {
    let sandbox = Sandbox::new();
    let (zk, _worker) = (&sandbox.zk, worker(&sandbox, r#"cat - ${ZK_JOB_RESULTS:+"$ZK_JOB_RESULTS"/*}"#));
    zk.run(&job("schedule add s p --cron @yearly --shards 3 --final f"));
    assert_eq!(zk.run(&job("schedule suspend s")), "s\n");
    let list = zk.run(&job("schedule list"));
    assert!(list.contains("suspended") && list.contains("3 + final"), "{list}");
    assert!(zk.run(&["inspect", "/jobs"]).contains("schedule s is suspended"));
    assert_eq!(zk.run(&["job", "wait", zk.run(&job("schedule run s")).trim_end()]), "fppp");
    zk.run(&job("schedule resume s"));
    assert_eq!(zk.json(&job("schedule list"))[0]["suspended"], false);
    for verb in ["run", "suspend", "resume"] {
        assert!(zk.fail(&["job", "schedule", verb, "other"]).contains("schedule \"other\" not found"));
    }
}

#[test]
fn a_partly_deleted_fan_out_is_refused_until_the_rest_is_deleted() {
    let sandbox = Sandbox::new();
    let (zk, _worker) = (&sandbox.zk, worker(&sandbox, "cat"));
    for (submit, deleted, missing) in [
        ("submit p --id a --shards 3", "a.1 a.2", r#"without "a.1", "a.2":"#),
        ("submit p --id a --shards 3 --final f", "a", r#"without "a":"#),
    ] {
        let result = zk.run(&job(&format!("{submit} --wait")));
        zk.run(&job(&format!("delete {deleted}")));
        let error = zk.fail(&job(submit));
        assert!(error.contains(missing) && error.contains("zk job delete --shards"), "{error}");
        zk.run(&job("delete --shards a"));
        assert_eq!(zk.run(&job(&format!("{submit} --wait"))), result);
        zk.run(&job("delete --shards a"));
    }
    let submit = job("submit p --id h --shards 2 --final f --delay 1h");
    zk.run(&submit);
    zk.run(&job("delete h.0"));
    zk.fail(&job("wait h"));
    let error = zk.fail(&job("retry h"));
    assert!(
        error.contains("cannot retry job \"h\"") && error.contains("delete job \"h\" with its shards"),
        "{error}"
    );
    assert!(zk.fail(&submit).contains("without \"h.0\""));
}

#[test]
fn a_fan_out_is_addressed_as_a_whole() {
    let sandbox = Sandbox::new();
    let zk = &sandbox.zk;
    zk.run(&job("submit p --id a --shards 2 --delay 1h"));
    zk.run(&job("submit p --id a.2 --delay 1h"));
    zk.run(&job("submit p --id b --shards 2 --final f --delay 1h"));
    for verb in ["retry", "wait", "status", "cancel", "delete", "start"] {
        assert!(zk.fail(&["job", verb, "a"]).contains("add --shards"), "{verb}");
        assert!(zk.fail(&["job", verb, "a.2", "--shards"]).contains("fan-out \"a.2\" not found"), "{verb}");
    }
    assert_eq!(ids(zk, "status --shards b"), ["b.0", "b.1", "b"]);
    assert!(zk.fail(&job("retry --shards a")).contains("has no failed or cancelled job"));
    assert_eq!(zk.run(&job("cancel --shards a b")), "b\nb.1\nb.0\na.1\na.0\n");
    assert!(zk.fail(&job("retry b")).contains("--shards"));
    assert_eq!(zk.run(&job("retry --shards a b")), "a.0\na.1\nb.0\nb.1\nb\n");

    let _worker = worker(&sandbox, "echo $ZK_JOB_ID");
    assert_eq!(zk.run(&job("start --shards a")), "a.0\na.1\n");
    assert_eq!(zk.run(&job("start b")), "b\n");
    assert_eq!(ids(zk, "list --state delayed"), ["a.2"]);
    assert_eq!(zk.run(&job("wait --shards a")), "a.0\na.1\n");
    assert_eq!(zk.run(&job("wait --shards b")), "b\n");
    zk.run(&job("delete a.1"));
    let (code, stdout, stderr) = zk.pipe(&job("wait --shards a"), "");
    assert!(code == 1 && stdout == "a.0\n" && stderr.contains("\"a.1\" not found"), "{stdout}{stderr}");
    assert_eq!(zk.run(&job("delete --shards a b")), "a.0\nb\nb.1\nb.0\n");
    assert_eq!(ids(zk, "list"), ["a.2"]);
}

#[test]
fn jobs_are_retried_in_the_order_of_their_dependencies() {
    let zk = Fixture::new();
    for line in ["submit p --id a", "submit p --id b --after a", "submit p --id c --after b", "cancel --all"]
    {
        zk.run(&job(line));
    }
    assert_eq!(zk.run(&job("retry c b a")), "c\nb\na\n");
    assert_eq!(ids(&zk, "list --state pending"), ["a", "b", "c"]);
}

#[test]
fn a_waiting_command_reports_each_failed_attempt() {
    let sandbox = Sandbox::new();
    let _worker = worker(&sandbox, "echo service is down >&2; exit 1");
    let mut waiting = sandbox.zk.command(&job("submit p --backoff 1h --wait"));
    let mut waiting = crate::support::Started(waiting.stderr(std::process::Stdio::piped()).spawn().unwrap());
    let mut lines = std::io::BufRead::lines(std::io::BufReader::new(waiting.0.stderr.take().unwrap()));
    let line = lines.find(|line| line.as_ref().unwrap().contains("service is down")).unwrap().unwrap();
    assert!(line.contains("failures=1 max_attempts=25"), "{line}");
}
