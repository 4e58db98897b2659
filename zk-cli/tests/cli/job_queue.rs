//! The `zk job` commands that manage a queue.
#![cfg(unix)]

use std::process::Stdio;

use serde_json::json;
use zk_test_support::wait_until;

use crate::support::{Fixture, Started};

fn upper_case_worker(zk: &Fixture, options: &[&str]) -> Started {
    let args = [&["job", "work"], options, &["--", "tr", "a-z", "A-Z"]].concat();
    Started(zk.command(&args).stderr(Stdio::null()).spawn().unwrap())
}

#[test]
fn a_paused_queue_holds_its_jobs_and_waits_time_out() {
    let zk = Fixture::new();
    assert!(zk.fail(&["job", "pause"]).contains("there is no job queue at /jobs"));
    let limits = zk.run(&["job", "limit", "--concurrency", "2", "--rate", "100/m"]);
    assert_eq!(limits, "/jobs: active; concurrency limit 2; rate limit 100/1m\n");
    zk.run(&["job", "pause"]);
    let _worker = upper_case_worker(&zk, &[]);
    let (code, _, stderr) = zk.pipe(&["job", "submit", "a", "--id", "a", "--wait", "--timeout", "100ms"], "");
    assert!(code == 75 && stderr.contains(r#"job "a" is still pending"#), "{stderr}");
    assert_eq!(zk.pipe(&["job", "wait", "a", "--timeout", "0s"], "").0, 75);
    zk.run(&["job", "resume"]);
    assert_eq!(zk.run(&["job", "wait", "a"]), "A");
    assert_eq!(zk.run(&["job", "wait", "a", "--timeout", "0s"]), "A");
    let settings = zk.json(&["job", "limit", "--rate", "none"]);
    assert_eq!(settings, json!({ "paused": false, "concurrency": 2, "rate": null }));
}

#[test]
fn lines_are_accepted_up_to_the_limit_on_unfinished_jobs() {
    let zk = Fixture::new();
    assert!(zk.run(&["job", "limit", "--unfinished-jobs", "2"]).contains("accepts 2 unfinished jobs"));
    let submit = || zk.pipe(&["job", "submit", "--lines", "--id", "n"], "a\nb\nc\n");
    let (code, stdout, stderr) = submit();
    assert!(
        code != 0 && stdout == "n-1\nn-2\n" && stderr.contains("its limit of 2"),
        "{code}: {stdout}{stderr}"
    );
    zk.run(&["job", "limit", "--unfinished-jobs", "none"]);
    assert_eq!(submit().1, "n-1\nn-2\nn-3\n");
}

#[test]
fn a_failed_submission_of_lines_continues_as_its_error_says() {
    let zk = Fixture::new();
    let submit =
        |options: &[&str]| zk.pipe(&[&["job", "submit", "--lines"], options].concat(), "a\n\nb\nc\nd\n");
    zk.run(&["job", "limit", "--unfinished-jobs", "2"]);
    let (_, ids, stderr) = submit(&[]);
    let ids: Vec<&str> = ids.lines().collect();
    let prefix = ids[0].strip_suffix("-1").unwrap();
    let remedy: Vec<&str> =
        stderr.split_once("repeat the command with ").expect(&stderr).1.split_whitespace().collect();
    assert_eq!(remedy, ["--id", prefix, "--from-line", "4"]);
    let (_, _, stderr) = submit(&["--id", prefix, "--wait"]);
    assert!(stderr.contains(&format!("`zk job wait {prefix}-LINE`")), "{stderr}");

    #[cfg(target_os = "linux")]
    {
        let mut command = zk.command(&["job", "submit", "--lines", "--id", "f", "--queue", "/other"]);
        let input = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&input, "a\nb\n").unwrap();
        command.stdin(input.reopen().unwrap()).stdout(std::fs::File::create("/dev/full").unwrap());
        let stderr = String::from_utf8(command.output().unwrap().stderr).unwrap();
        assert!(stderr.contains("--from-line 3"), "both were submitted, but not printed: {stderr}");
    }

    // Repeating the first lines would now run them again.
    zk.run(&["job", "delete", ids[0], ids[1]]);
    assert_eq!(submit(&remedy), (0, format!("{prefix}-4\n{prefix}-5\n"), String::new()));
    let (code, _, stderr) = submit(&["--id", prefix, "--from-line", "6"]);
    assert!(code == 1 && stderr.contains("no job from line 6 on"), "{stderr}");
    assert_eq!(zk.pipe(&["job", "submit", "--lines", "--from-line", "2"], "").0, 2, "the IDs would differ");
}

#[test]
fn finished_jobs_are_reported_counted_and_deleted() {
    let zk = Fixture::new();
    let _worker = upper_case_worker(&zk, &[]);
    zk.run(&["job", "submit", "a", "--id", "done", "--wait"]);
    let (code, stdout, stderr) = zk.pipe(&["job", "submit", "a", "--id", "done"], "");
    assert_eq!((code, stdout.as_str()), (0, "done\n"));
    assert!(stderr.contains("has already succeeded and does not run again"), "{stderr}");

    zk.run(&["job", "submit", "b", "--id", "b", "--delay", "1h"]);
    zk.run(&["job", "submit", "c", "--id", "c", "--at", "2999-01-01T01:00:00+01:00", "--priority", "-1"]);
    assert!(zk.run(&["job", "status", "c"]).contains("delayed until 2999-01-01T00:00:00Z"));
    let stats = zk.json(&["job", "stats"]);
    assert_eq!([&stats["jobs"]["delayed"], &stats["jobs"]["succeeded"], &stats["workers"]], [2, 1, 1]);
    assert!(
        zk.run(&["job", "stats", "--prometheus"])
            .contains("zk_job_depth{queue=\"/jobs\",state=\"delayed\"} 2\n")
    );

    assert_eq!(zk.run(&["job", "cancel", "--all-pending"]), "b\nc\n");
    assert_eq!(zk.run(&["job", "delete", "--state", "cancelled"]), "b\nc\n");
    let (code, stdout, stderr) = zk.pipe(&["job", "delete", "missing", "done"], "");
    assert!(code == 1 && stdout == "done\n" && stderr.contains("1 of 2 jobs were not changed"), "{stderr}");
    assert_eq!(zk.json(&["job", "list"]), json!([]));
}

#[test]
fn a_schedule_submits_jobs_until_it_is_removed() {
    let zk = Fixture::new();
    let add = |cron, zone| {
        zk.pipe(&["job", "schedule", "add", "tick", "a", "--cron", cron, "--time-zone", zone], "")
    };
    assert_eq!([add("* * *", "UTC").0, add("@daily", "Nowhere").0], [2, 2]);
    assert_eq!(add("* * * * * *", "Asia/Shanghai").0, 0);
    let _worker = upper_case_worker(&zk, &[]);
    let last_job = || zk.json(&["job", "schedule", "list"])[0]["last_job"].as_str().map(str::to_owned);
    wait_until("an occurrence is submitted", || last_job().is_some());
    assert_eq!(zk.run(&["job", "wait", &last_job().unwrap()]), "A");
    zk.run(&["job", "schedule", "remove", "tick"]);
    assert!(zk.fail(&["job", "schedule", "remove", "tick"]).contains("not found"));
}

#[test]
fn a_task_created_in_the_shell_gets_its_status() {
    let zk = Fixture::new();
    zk.script("create /workers \"\"\ncreate /tasks \"\"\ncreate /assign \"\"\n");
    let _worker = upper_case_worker(&zk, &["--queue", "/", "--plain-tasks"]);
    assert_eq!(zk.script("create -s /tasks/task- \"cmd\"\n"), "Created /tasks/task-0000000000\n");
    wait_until("the task has a status", || zk.script("ls /tasks/task-0000000000\n") == "[status]\n");
    assert_eq!(zk.script("get /tasks/task-0000000000\nget /tasks/task-0000000000/status\n"), "cmd\nCMD\n");
}

#[test]
fn a_protected_queue_protects_new_payloads() {
    let (zk, auth) = (Fixture::new(), ["--auth", "digest:ann:secret"]);
    zk.run(&["job", "submit", "a"]);
    zk.run(&[&["acl", "set", "/jobs", "auth::cdrwa", "--recursive"], &auth[..]].concat());
    zk.run(&[&["job", "submit", "secret", "--id", "b"], &auth[..]].concat());
    assert!(zk.fail(&["get", "/jobs/tasks/b"]).contains("permission denied"));
    assert!(zk.fail(&["set", "/jobs/tasks/b", "forged"]).contains("permission denied"));
    assert_eq!(zk.pipe(&["job", "submit", "c"], "").0, 77);
}

#[test]
fn bulk_commands_report_what_they_could_not_do() {
    let zk = Fixture::new();
    assert!(zk.pipe(&["job", "list"], "").2.contains("there is no job queue at /jobs"));
    assert_eq!(zk.pipe(&["job", "submit", "--lines", "--id", "n"], "a\n").0, 0);
    let (code, stdout, stderr) = zk.pipe(&["job", "submit", "--lines", "--id", "n"], "other\nb\nc\n");
    assert_eq!((code, stdout.as_str()), (1, "n-2\nn-3\n"));
    assert!(stderr.contains("1 of the lines were not submitted; any others were"), "{stderr}");

    zk.run(&["job", "submit", "d", "--auth", "digest:ann:secret", "--acl", "auth::cdrwa"]);
    let (code, _, stderr) = zk.pipe(&["job", "cancel", "--all"], "");
    assert!(code == 77 && stderr.contains("not every job was cancelled"), "{stderr}");
    assert_eq!(zk.json(&["job", "list", "--state", "cancelled"]).as_array().unwrap().len(), 3);
}

#[test]
fn changing_the_jobs_of_a_missing_queue_fails() {
    let zk = Fixture::new();
    zk.run(&["job", "submit", "a"]);
    let bulk = [&["retry", "--all-failed"][..], &["delete", "--state", "failed"]];
    let others = [&["retry", "a"][..], &["cancel", "a"], &["cancel", "--all"], &["delete", "a"], &["resume"]];
    for command in bulk.into_iter().chain(others) {
        let stderr = zk.fail(&[&["job"], command, &["--queue", "/job"]].concat());
        assert!(stderr.contains("there is no job queue at /job;"), "{command:?}: {stderr}");
    }
    for command in bulk {
        let (code, stdout, stderr) = zk.pipe(&[&["job"], command].concat(), "");
        assert!(code == 0 && stdout.is_empty() && stderr.contains("no failed job in /jobs"), "{stderr}");
    }
}

#[test]
fn delayed_jobs_are_selected_by_state() {
    let zk = Fixture::new();
    zk.run(&["job", "submit", "a", "--id", "due"]);
    zk.run(&["job", "submit", "a", "--id", "later", "--delay", "1h"]);
    let count = |state| zk.json(&["job", "list", "--state", state]).as_array().unwrap().len();
    assert_eq!([count("delayed"), count("pending")], [1, 2]);
    assert_eq!(zk.run(&["job", "delete", "--state", "delayed"]), "later\n");
}

#[test]
fn a_dedicated_master_enforces_the_limit_on_retained_jobs() {
    let zk = Fixture::new();
    assert!(zk.pipe(&["job", "limit", "--retained-bytes", "10"], "").2.contains("at least 1MiB"));
    zk.run(&["job", "limit", "--retained-bytes", "64MiB"]);
    let limits = zk.run(&["job", "limit", "--retained-jobs", "2"]);
    assert!(limits.ends_with("retains at most 2 jobs and 64.00 MiB\n"), "{limits}");
    for id in ["a", "b", "c"] {
        zk.run(&["job", "submit", "", "--id", id]);
        zk.run(&["job", "cancel", id]);
    }
    let _master =
        Started(zk.command(&["job", "master", "--name", "m"]).stderr(Stdio::null()).spawn().unwrap());
    wait_until("a job is deleted", || zk.json(&["job", "stats"])["jobs"]["cancelled"] == 2);
    assert!(zk.fail(&["job", "status", "a"]).contains("not found"));
    let stats = zk.json(&["job", "stats"]);
    assert_eq!((&stats["master"], &stats["workers"]), (&json!("m"), &json!(0)));
    let settings = zk.json(&["job", "limit", "--retained-jobs", "none"]);
    assert_eq!(settings["retention"], json!({ "jobs": null, "bytes": 64 << 20 }));
}

#[test]
fn an_imported_queue_keeps_its_order_and_its_fan_outs() {
    let zk = Fixture::new();
    let lines: String = (1..=12).map(|n| format!("{n}\n")).collect();
    assert_eq!(zk.pipe(&["job", "submit", "--lines", "--id", "k", "--key", "k"], &lines).0, 0);
    zk.run(&["job", "submit", "s", "--id", "f", "--shards", "11", "--final", "done"]);
    assert_eq!(zk.pipe(&["import", "/copy"], &zk.run(&["export", "/jobs"])).0, 0);
    let ids = |queue| {
        let jobs = zk.json(&["job", "list", "--queue", queue]);
        Vec::from_iter(jobs.as_array().unwrap().iter().map(|job| job["id"].clone()))
    };
    assert_eq!(ids("/copy"), ids("/jobs"));
    let _worker = upper_case_worker(&zk, &["--queue", "/copy"]);
    assert_eq!(zk.run(&["job", "wait", "f", "--queue", "/copy"]), "DONE");
}

#[test]
fn an_imported_queue_keeps_the_outcomes_that_no_master_had_stored() {
    let zk = Fixture::new();
    let master = |queue| {
        let mut command = zk.command(&["job", "master", "--queue", queue]);
        let master = Started(command.stderr(Stdio::null()).spawn().unwrap());
        let stored = || zk.pipe(&["get", &format!("{queue}/leader-ext/activity")], "").1;
        wait_until("the count is stored", || stored().contains(r#""cancellations":1"#));
        master
    };
    zk.run(&["job", "submit", "a", "--id", "a"]);
    // This is what a cancellation on a full server does.
    zk.run(&["set", "/jobs/cancellations", ""]);
    drop(master("/jobs"));
    zk.run(&["job", "cancel", "a"]);
    assert_eq!(zk.pipe(&["import", "/copy"], &zk.run(&["export", "/jobs"])).0, 0);
    let cancelled = |queue| zk.json(&["job", "stats", "--queue", queue])["totals"]["cancelled"].clone();
    assert_eq!([cancelled("/jobs"), cancelled("/copy")], [2, 2]);
    let _worker = upper_case_worker(&zk, &["--queue", "/copy"]);
    wait_until("the entries are deleted", || zk.run(&["ls", "/copy/changes"]).is_empty());
    assert_eq!(cancelled("/copy"), 2);
}

#[test]
fn an_import_does_not_put_a_job_behind_its_key_or_its_dependents() {
    for (deleted, problem) in
        [("a", "after any later job of its key"), ("f.0", "as its dependency"), ("plain", "")]
    {
        let zk = Fixture::new();
        for arguments in ["plain", "a --key k", "b --key k", "f --shards 2 --final x"] {
            zk.run(&[vec!["job", "submit", "x", "--id"], arguments.split(' ').collect()].concat());
        }
        let export = zk.run(&["export", "/jobs"]);
        zk.run(&["job", "delete", deleted]);
        let (code, _, stderr) = zk.pipe(&["import", "/jobs", "--skip-existing"], &export);
        assert!((code == 0) == problem.is_empty() && stderr.contains(problem), "{deleted}: {stderr}");
        assert_eq!(zk.run(&["job", "list"]).lines().count(), if problem.is_empty() { 7 } else { 6 });
        assert_eq!(zk.pipe(&["import", "/jobs", "--skip-existing", "--force"], &export).0, 0);
        zk.run(&["job", "status", deleted]);
    }
}

#[test]
fn an_import_of_one_job_finds_its_dependents_in_the_queue() {
    let zk = Fixture::new();
    zk.run(&["job", "submit", "x", "--id", "a"]);
    zk.run(&["job", "submit", "x", "--id", "b", "--after", "a"]);
    let export = zk.run(&["export", "/jobs/tasks/a"]);
    zk.run(&["job", "delete", "a"]);
    let (code, _, stderr) = zk.pipe(&["import", "/jobs/tasks/a"], &export);
    assert!(code == 1 && stderr.contains("job /jobs/tasks/b would not accept"), "{stderr}");
}

#[test]
fn an_import_that_revives_a_dependent_does_not_put_its_dependency_behind_it() {
    let zk = Fixture::new();
    zk.run(&["job", "submit", "x", "--id", "a"]);
    zk.run(&["job", "submit", "x", "--id", "b", "--after", "a"]);
    let export = zk.run(&["export", "/jobs"]);
    let _worker = upper_case_worker(&zk, &[]);
    zk.run(&["job", "wait", "b"]);
    zk.run(&["job", "delete", "a"]);
    let (code, _, stderr) = zk.pipe(&["import", "/jobs", "--overwrite"], &export);
    assert!(code == 1 && stderr.contains("job /jobs/tasks/b would not accept"), "{stderr}");

    zk.run(&["job", "delete", "b"]);
    zk.run(&["job", "submit", "another", "--id", "a"]);
    let (code, _, stderr) = zk.pipe(&["import", "/jobs", "--skip-existing"], &export);
    assert!(code == 1 && stderr.contains("names another job by now"), "{stderr}");
}

#[test]
fn a_job_that_an_import_makes_pending_again_runs_in_its_turn() {
    let zk = Fixture::new();
    zk.run(&["job", "submit", "x", "--id", "a", "--key", "k"]);
    let export = zk.run(&["export", "/jobs/tasks/a"]);
    zk.run(&["job", "cancel", "a"]);
    let _worker = upper_case_worker(&zk, &[]);
    wait_until("the job is in the catalog", || zk.pipe(&["stat", "/jobs/leader-ext/finished"], "").0 == 0);
    assert_eq!(zk.pipe(&["import", "/jobs/tasks/a", "--overwrite"], &export).0, 0);
    zk.run(&["job", "submit", "y", "--id", "b", "--key", "k", "--wait"]);
    assert_eq!(zk.json(&["job", "status", "a"])["state"], "succeeded");
}

#[test]
fn an_import_does_not_overwrite_a_job_that_was_submitted_again_behind_its_successor() {
    for (rule, problem) in
        [(["--key", "k"], "would run before \"a\""), (["--after", "a"], "would not accept")]
    {
        let zk = Fixture::new();
        zk.run(&["job", "submit", "first", "--id", "a", "--key", "k"]);
        zk.run(&[&["job", "submit", "second", "--id", "b"], &rule[..]].concat());
        let export = zk.run(&["export", "/jobs"]);
        zk.run(&["job", "cancel", "b"]);
        assert_eq!(zk.pipe(&["import", "/jobs", "--overwrite"], &export).0, 0);
        zk.run(&["job", "delete", "a"]);
        zk.run(&["job", "submit", "first", "--id", "a", "--key", "k"]);
        zk.run(&["job", "cancel", "a"]);
        let (code, _, stderr) = zk.pipe(&["import", "/jobs", "--overwrite"], &export);
        assert!(code == 1 && stderr.contains(problem), "{stderr}");
    }
}

#[test]
fn an_import_checks_the_order_of_a_queue_whose_inbox_it_cannot_read() {
    let zk = Fixture::new();
    for id in ["a", "b"] {
        zk.run(&["job", "submit", "x", "--id", id, "--key", "k"]);
    }
    let export = zk.run(&["export", "/jobs/tasks"]);
    zk.run(&["job", "delete", "a"]);
    zk.run(&["acl", "set", "/jobs/changes", "world:anyone:ca"]);
    let (code, _, stderr) = zk.pipe(&["import", "/jobs/tasks", "--skip-existing"], &export);
    assert!(code == 1 && stderr.contains("after any later job of its key"), "{stderr}");
}

#[test]
fn an_import_fails_if_it_cannot_notify_the_master_afterwards() {
    let zk = Fixture::new();
    zk.run(&["job", "submit", "x", "--id", "a"]);
    zk.run(&["create", "--parents", "/jobs/leader-ext/epoch"]);
    zk.run(&["acl", "set", "/jobs/leader-ext/epoch", "world:anyone:ra"]);
    let export = zk.run(&["export", "/jobs"]);
    zk.run(&["acl", "set", "/jobs/leader-ext/epoch", "world:anyone:cdrwa"]);
    for (options, expected) in [(&[][..], 77), (&["--force"], 0)] {
        zk.run(&["job", "delete", "a"]);
        let (code, _, stderr) = zk.pipe(&[&["import", "/jobs", "--overwrite"], options].concat(), &export);
        assert!(code == expected && stderr.contains("may overlook the import"), "{code}: {stderr}");
    }
}

#[test]
fn an_import_does_not_overwrite_another_job_behind_a_successor_that_the_file_lacks() {
    for (rule, problem) in [(["--key", "k"], "after any later job"), (["--after", "a"], "would not accept")] {
        for root in ["/jobs", "/jobs/tasks/a"] {
            let zk = Fixture::new();
            let key = if rule[0] == "--key" { &rule[..] } else { &[] };
            zk.run(&[&["job", "submit", "first", "--id", "a"], key].concat());
            let export = zk.run(&["export", root]);
            zk.run(&[&["job", "submit", "second", "--id", "b"], &rule[..]].concat());
            zk.run(&["job", "delete", "a"]);
            zk.run(&[&["job", "submit", "other", "--id", "a"], key].concat());
            let (code, _, stderr) = zk.pipe(&["import", root, "--overwrite"], &export);
            assert!(code == 1 && stderr.contains(problem), "{root}: {stderr}");
        }
    }
}

#[test]
fn a_running_master_applies_an_imported_limit() {
    let zk = Fixture::new();
    zk.run(&["job", "limit", "--retained-jobs", "1000"]);
    let _worker = upper_case_worker(&zk, &[]);
    for id in ["a", "b", "c"] {
        zk.run(&["job", "submit", "x", "--id", id, "--wait"]);
    }
    let limit = r#"{"path":"/","data":"{\"jobs\":1}"}"#;
    let export = format!("{{\"format\":\"zk-export\",\"version\":1}}\n{limit}\n{{\"nodes\":1}}\n");
    assert_eq!(zk.pipe(&["import", "/jobs/job-settings/retention", "--overwrite"], &export).0, 0);
    wait_until("the excess is deleted", || zk.json(&["job", "stats"])["jobs"]["succeeded"] == 1);
}

#[test]
fn an_import_of_the_catalog_makes_the_master_rebuild_it() {
    let zk = Fixture::new();
    zk.run(&["job", "submit", "x"]);
    for node in ["epoch", "finished/page"] {
        zk.run(&["create", "--parents", &format!("/jobs/leader-ext/{node}")]);
    }
    let export = zk.run(&["export", "/jobs"]);
    zk.run(&["set", "/jobs/leader-ext/finished/page", "newer"]);
    let epoch = || zk.json(&["stat", "/jobs/leader-ext/epoch"]);
    let before = epoch();
    assert_eq!(zk.pipe(&["import", "/jobs", "--overwrite"], &export).0, 0);
    assert_ne!(epoch(), before);
}

#[test]
fn no_line_is_submitted_after_a_refused_one() {
    let zk = Fixture::with_tree_limit(1 << 20);
    let large = "x".repeat(600_000);
    assert_eq!(zk.pipe(&["job", "submit", "-"], &large).0, 0);
    let lines = format!("small\n{large}\nsmall\n");
    let (code, stdout, stderr) = zk.pipe(&["job", "submit", "--lines", "--id", "n"], &lines);
    assert!(code != 0 && stdout == "n-1\n", "{code}: {stdout}{stderr}");
    assert!(stderr.contains("from job \"n-2\" on") && stderr.contains("none are known"), "{stderr}");
    assert_eq!(zk.json(&["job", "list"]).as_array().unwrap().len(), 2);
}

#[test]
fn an_import_does_not_overwrite_another_job_ahead_of_its_predecessor() {
    for (rule, problem) in [(["--key", "k"], "would run before"), (["--after", "a"], "would not accept")] {
        let zk = Fixture::new();
        let submit_first = || zk.run(&["job", "submit", "first", "--id", "a", "--key", "k"]);
        submit_first();
        zk.run(&[&["job", "submit", "second", "--id", "b"], &rule[..]].concat());
        let export = zk.run(&["export", "/jobs"]);
        zk.run(&["job", "delete", "b", "a"]);
        zk.run(&["job", "submit", "other", "--id", "b"]);
        submit_first();
        let (code, _, stderr) = zk.pipe(&["import", "/jobs", "--overwrite"], &export);
        assert!(code == 1 && stderr.contains(problem), "{stderr}");
    }
}

#[test]
fn an_import_does_not_take_a_nonce_for_a_sequence_number() {
    let zk = Fixture::new();
    zk.run(&["job", "submit", "x", "--id", "a"]);
    zk.run(&["create", "/jobs/changes/a@3d2001952556"]);
    let (code, _, stderr) = zk.pipe(&["import", "/copy"], &zk.run(&["export", "/jobs"]));
    assert!(code == 0 && !stderr.contains("sequence counter"), "{stderr}");
}

#[test]
fn a_queue_that_has_lost_its_inbox_keeps_its_order() {
    let zk = Fixture::new();
    for arguments in ["b --key k", "a --key k", "c", "d --after c"] {
        zk.run(&[vec!["job", "submit", "x", "--id"], arguments.split(' ').collect()].concat());
    }
    zk.run(&["delete", "--recursive", "/jobs/changes"]);
    let export = zk.run(&["export", "/jobs"]);
    assert!(export.find("/tasks/b") < export.find("/tasks/a"), "{export}");
    for (job, problem) in [("c", "would not accept"), ("b", "after any later job of its key")] {
        zk.run(&["delete", "--recursive", &format!("/jobs/tasks/{job}")]);
        let (code, _, stderr) = zk.pipe(&["import", "/jobs", "--skip-existing"], &export);
        assert!(code == 1 && stderr.contains(problem), "{stderr}");
    }
}

#[test]
fn an_import_notifies_a_master_that_has_appeared_meanwhile() {
    let zk = Fixture::new();
    zk.run(&["job", "submit", "x"]);
    zk.run(&["create", "--parents", "/jobs/leader-ext/epoch"]);
    let writes = |root: &str| {
        assert_eq!(zk.pipe(&["import", root], &zk.run(&["export", "/jobs"])).0, 0);
        zk.json(&["stat", &format!("{root}/leader-ext/epoch")])["stat"]["dataVersion"].clone()
    };
    assert_eq!(writes("/idle"), 0);
    // The import itself creates this node, at the time at which a starting master would.
    zk.run(&["create", "/jobs/leader"]);
    assert_eq!(writes("/started"), 1);
}
