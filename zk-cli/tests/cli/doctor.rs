//! `zk doctor` on ensembles: real ones, and scripted members for states that are hard to produce.

use std::io::{Read, Write};
use std::net::TcpListener;
use std::process::Command;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use serde_json::{Value, json};
use zk_server::Ensemble;
use zk_test_support::wait_until;

use crate::support::Fixture;

/// The exit code and the report of one run.
pub struct Diagnosis {
    pub code: i32,
    pub report: Value,
}

impl Diagnosis {
    pub fn command(args: &[&str]) -> Command {
        let mut command = crate::support::zk_command();
        command.arg("doctor").args(args).env_remove("SERVER_JVMFLAGS").env_remove("JVMFLAGS");
        for (option, default) in
            [("--probe-timeout", "60s"), ("--connect-timeout", "60s"), ("--min-free", "0")]
        {
            if !args.contains(&option) {
                command.args([option, default]);
            }
        }
        command
    }

    pub fn of(command: &mut Command) -> Self {
        let output = command.arg("--json").output().unwrap();
        let report = serde_json::from_slice(&output.stdout);
        let report = report.unwrap_or_else(|_| panic!("{}", String::from_utf8_lossy(&output.stderr)));
        Diagnosis { code: output.status.code().unwrap(), report }
    }

    pub fn run(args: &[&str]) -> Self {
        Diagnosis::of(&mut Diagnosis::command(args))
    }

    /// The messages and next steps of one check that have this status.
    pub fn text(&self, check: &str, status: &str) -> String {
        let findings = self.report["findings"].as_array().unwrap().iter();
        let matching = findings.filter(|finding| finding["check"] == check && finding["status"] == status);
        matching.map(|finding| format!("{} {}\n", finding["message"], finding["next_step"])).collect()
    }

    /// Asserts that a check has such a finding, and therefore has not passed.
    #[track_caller]
    pub fn expect(&self, check: &str, status: &str, text: &str) -> &Self {
        assert!(
            self.text(check, status).contains(text),
            "no {check} {status} with {text:?}: {:#}",
            self.report
        );
        assert_eq!(self.text(check, "ok").is_empty(), status != "ok", "{:#}", self.report);
        self
    }

    #[track_caller]
    pub fn exits(&self, code: i32) -> &Self {
        assert_eq!(self.code, code, "{:#}", self.report);
        self
    }
}

fn ensemble_with_long_timeouts() -> zk_server::EnsembleBuilder {
    Ensemble::builder().setting("initLimit", "1000").setting("syncLimit", "1000")
}

/// Runs `action` after 300 writes, while further writes continue.
fn under_load<T: Send>(connect: &str, action: impl FnOnce() -> T + Send) -> T {
    let writes = AtomicUsize::new(0);
    std::thread::scope(|scope| {
        let action = scope.spawn(|| {
            wait_until("300 writes are done", || writes.load(Relaxed) >= 300);
            action()
        });
        tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
            let zk = zk_client::Client::connect(connect).await.unwrap();
            while !action.is_finished() {
                zk.set("/", writes.fetch_add(1, Relaxed).to_string()).await.unwrap();
            }
        });
        action.join().unwrap()
    })
}

#[test]
fn a_healthy_ensemble_passes_under_load_and_a_stopped_member_blocks_the_next_stop() {
    let mut ensemble = ensemble_with_long_timeouts().observers(1).start().unwrap();
    let connect = ensemble.connect_string();
    wait_until("all members serve", || ensemble.all_serve());
    // Digest samples must stay at Apache's zxids in an epoch that follows an arbitrary number of transactions.
    Diagnosis::run(&["--connect", &connect]).exits(0);
    let first_leader = ensemble.leader().unwrap();
    ensemble.kill(first_leader);
    ensemble.restart(first_leader).unwrap();
    wait_until("all members serve again", || ensemble.all_serve());

    let healthy = under_load(&connect, || Diagnosis::run(&["--connect", &connect]));
    healthy.exits(0).expect("digests", "ok", "the trees are equal").expect("flags", "skipped", "--config");
    let evidence = healthy.text("digests", "ok");
    let zxid = evidence.split("0x").nth(1).unwrap().split(' ').next().unwrap();
    assert_eq!(u64::from_str_radix(zxid, 16).unwrap() % 128, 0, "{evidence}");
    let (leader, safe) = (ensemble.leader().unwrap(), &healthy.report["stop"]["safe"]);
    assert_eq!(
        (&safe[0], &safe[3]),
        (&json!(4), &json!(leader + 1)),
        "the observer is first, the leader last"
    );

    let only_one = Diagnosis::run(&["--connect", &ensemble.server(0).unwrap().connect_string()]);
    only_one.exits(4).expect("digests", "not_checked", "server 2, 3, 4");
    assert_eq!(only_one.report["stop"]["next"], Value::Null);

    ensemble.kill((leader + 1) % 3);
    let degraded = Diagnosis::run(&["--connect", &connect]);
    degraded.exits(3).expect("members", "error", "is unreachable").expect(
        "digests",
        "not_checked",
        "not serving",
    );
    assert_eq!(degraded.report["stop"]["safe"], json!([]));
    let skipped = Diagnosis::run(&["--connect", &connect, "--skip", "members"]);
    assert_eq!(skipped.report["stop"]["safe"], json!([]));

    drop(ensemble);
    Diagnosis::run(&["--connect", &connect]).exits(69).expect("capacity", "not_checked", "not serving");
}

const LINES: &str = "server.1=a:1:2:participant\nserver.2=a:3:4:participant\nserver.3=a:5:6:participant\n";
const ZK_SERVER: &str = "3.9.3-zk-server-0.1.0";

/// Diagnoses three scripted Apache members, of which server 3 leads. Each edit replaces text in the replies of one
/// server, or of all for the ID 0. The members accept no sessions.
fn scripted(edits: &[(u64, &str, &str)], args: &[&str]) -> Diagnosis {
    let start = |id: u64| {
        let mode = if id == 3 { "leader" } else { "follower" };
        let mut script = format!(
            "srvr>Zookeeper version: 3.9.5-abc, built on x\nZxid: 0x100000200\nMode: {mode}\n|\
             conf>tickTime=2000\nserverId={id}\nmembership: \n{LINES}version=0|\
             mntr>zk_digest_mismatches_count\t0\n|hash>100000180: 5\n100000200: -7\n"
        );
        for (_, from, to) in edits.iter().filter(|(server, ..)| [0, id].contains(server)) {
            assert!(script.contains(from), "{from}");
            script = script.replace(from, to);
        }
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap().to_string();
        std::thread::spawn(move || {
            let mut stalled = Vec::new();
            for mut stream in listener.incoming().flatten() {
                let mut word = [0; 4];
                let _ = stream.read_exact(&mut word);
                let mut replies = script.split('|').filter_map(|entry| entry.split_once('>'));
                match replies.find(|(name, _)| name.as_bytes() == word) {
                    Some((_, reply)) if reply.starts_with("STALL") => stalled.push(stream),
                    Some((_, reply)) => drop(stream.write_all(reply.as_bytes())),
                    None => {}
                }
            }
        });
        address
    };
    let connect = [1, 2, 3].map(start).join(",");
    let fixed = ["--connect", &connect, "--connect-timeout", "1ms", "--skip", "sequences,listings"];
    Diagnosis::run(&[&fixed, args].concat())
}

#[test]
fn differences_between_members_are_reported() {
    scripted(&[], &[]).exits(0);
    for (edit, check, status, text) in [
        (
            (2, ": -7", ": 8"),
            "digests",
            "error",
            "server 2 differs from that of server 3 at zxid 0x100000200",
        ),
        ((2, "=2000", "=3000"), "settings", "warning", "2000 on server 1, server 3; 3000 on server 2"),
        ((2, "6:participant", "6:observer"), "settings", "error", "server 2 has voters [1, 2]"),
        ((2, "a:5:6", "b:5:6"), "settings", "warning", "server.3=b:5:6"),
        ((2, "serverId=2", "serverId=1"), "members", "error", "all have the ID 1"),
        ((2, "follower", "leader"), "members", "error", "more than one server is leader"),
        ((2, "3.9.5", "3.8.4"), "versions", "warning", "ZOOKEEPER-4026"),
        ((2, "3.9.5", "3.9.4"), "versions", "warning", "versions differ"),
        ((0, "3.9.5", "3.6.3"), "versions", "warning", "tested only beside Apache 3.8 and 3.9"),
        ((0, "0x100000200", "0x1f0000000"), "zxid", "warning", "93% of its counter"),
        ((0, "0x100000200", "0x7ff0000000000200"), "zxid", "warning", "epoch 2146435072"),
    ] {
        scripted(&[edit], &[]).exits(3).expect(check, status, text);
    }
    scripted(&[(2, "a:3:4", "0.0.0.0:3:4")], &[]).exits(0);
}

#[test]
fn a_mismatch_count_is_ignored_only_on_apache_and_only_if_the_trees_have_converged() {
    let counted = (1, "count\t0", "count\t9");
    scripted(&[counted, (1, ": 5", ": 6")], &[]).exits(0);
    scripted(&[counted, (1, "100000180: 5\n100000200: -7\n", "")], &[]).expect(
        "digests",
        "warning",
        "counted 9",
    );
    scripted(&[counted, (1, "3.9.5-abc", ZK_SERVER)], &[]).expect("digests", "warning", "counted 9");
}

#[test]
fn a_check_without_data_is_reported_as_not_checked() {
    for (word, check) in [("conf", "settings"), ("mntr", "digests"), ("hash", "digests")] {
        let refusal = format!("{word}>{word} is not executed because it is not in the whitelist.\n|x>");
        let step = format!("add {word} to 4lw.commands.whitelist");
        scripted(&[(1, &format!("{word}>"), &refusal)], &[]).exits(4).expect(check, "not_checked", &step);
    }
    scripted(&[(0, "100000180: 5\n100000200: -7\n", "")], &[]).exits(4).expect(
        "digests",
        "not_checked",
        "enabled",
    );
    scripted(&[(1, "-7\n", "-")], &[]).exits(4).expect("digests", "not_checked", "unexpected reply");
}

#[test]
fn stalled_and_lagging_members_are_errors() {
    for (edit, text) in
        [((1, "srvr>", "srvr>STALL"), "timed out"), ((1, "0x100000200", "0x1000001ff"), "catch up")]
    {
        // On a busy machine, the other members can miss the short deadline too.
        wait_until(text, || {
            let diagnosis = scripted(&[edit], &["--probe-timeout", "300ms"]);
            let errors = diagnosis.text("members", "error");
            assert_eq!(diagnosis.report["stop"]["next"], Value::Null);
            errors.lines().count() == 1 && errors.contains(text)
        });
    }
}

#[test]
fn only_the_member_with_a_slow_disk_is_safe_to_stop() {
    let diagnosis = scripted(&[(0, "3.9.5-abc", ZK_SERVER), (3, "Mode:", "Log latency: 200\nMode:")], &[]);
    diagnosis.expect("members", "warning", "has a slow disk");
    assert_eq!(diagnosis.report["stop"]["safe"], json!([3]));
}

#[test]
fn the_only_member_with_disk_space_is_not_safe_to_stop() {
    let edits = [(1, "mntr>", "mntr>zk_data_disk_low\t1\n"), (3, "mntr>", "mntr>zk_log_disk_low\t1\n")];
    let diagnosis = scripted(&[&[(0, "3.9.5-abc", ZK_SERVER)], &edits[..]].concat(), &[]);
    assert_eq!(diagnosis.report["stop"]["safe"], json!([1, 3]));
}

#[test]
fn a_stalled_disk_is_named_after_its_member_has_left_the_quorum() {
    let edit = (1, "Mode: follower", "not currently serving requests\nLog latency: 31000");
    scripted(&[edit], &[]).expect("members", "error", "has a stalled disk");
}

#[test]
fn a_full_disk_is_named_instead_of_the_stall_that_it_causes() {
    let edit = (1, "Mode:", "Log latency: 31000\nLog waits for: disk space\nMode:");
    scripted(&[edit], &[]).expect("members", "error", "has a full disk").expect(
        "members",
        "error",
        "#a-full-disk",
    );
}

#[test]
fn a_voter_with_other_observers_gets_advice() {
    let edit = (2, "version=0", "server.4=a:7:8:observer\nversion=0");
    let text = "server 2 has observers [4], but the ensemble has []";
    scripted(&[edit], &[]).exits(0).expect("settings", "advice", text);
}

#[test]
fn a_member_that_stays_out_is_named_with_its_reason() {
    for (word, step) in [
        ("memory", "more memory"),
        ("disk", "enlarge"),
        ("disk", "zk purge"),
        ("disk", "#a-member-that-is-too-small"),
        ("possible_data_loss", "do not wipe"),
    ] {
        let reply = format!("not currently serving requests\nLog latency: 31000\nStays out: {word}");
        scripted(&[(1, "Mode: follower", &reply)], &[]).expect("members", "error", step);
    }
}

#[test]
fn no_other_voter_is_safe_to_stop_while_one_has_too_little_memory_for_its_tree() {
    let run = || scripted(&[(2, "Mode: follower", "Mode: follower\nTree exceeds: memory")], &[]);
    run().expect("members", "warning", "too little memory for its tree");
    assert_eq!(run().report["stop"]["safe"], json!([2]));
}

#[test]
fn the_order_of_stopping_follows_the_direction_and_the_quorum_rules() {
    let safe = |edits: &[_], args: &[_]| scripted(edits, args).exits(0).report["stop"]["safe"].clone();
    let migrated = [(1, "3.9.5-abc", ZK_SERVER)];
    assert_eq!(safe(&[], &[]), json!([1, 2, 3]));
    assert_eq!(safe(&migrated, &[]), json!([2, 3, 1]));
    assert_eq!(safe(&migrated, &["--rollback"]), json!([1, 2, 3]));
    assert_eq!(safe(&[(0, "version=0", "group.1=1:2:3\nweight.1=3\nversion=0")], &[]), json!([2, 3]));
    assert_eq!(safe(&[(0, "2:participant", "2:observer")], &[]), json!([1]));
}

#[test]
fn members_near_a_limit_on_memory_or_disk_space_are_reported() {
    let with = |metrics: &[(&str, u64)], args: &[&str]| {
        let lines: String = metrics.iter().map(|(name, value)| format!("zk_{name}\t{value}\n")).collect();
        scripted(&[(0, "3.9.5-abc", "3.9.3-zk-server-0.1.2"), (2, "mntr>", &format!("mntr>{lines}"))], args)
    };
    for (key, setting) in [("watches", "maxWatchBytes "), ("session_watches", "maxWatchBytesPerSession")] {
        let [used, limit] = ["used", "limit"].map(|name| format!("{key}_budget_{name}_bytes"));
        with(&[(&used, 79), (&limit, 100)], &[]).exits(0).expect("capacity", "ok", "");
        with(&[(&used, 79), (&limit, 0)], &[]).exits(0);
        with(&[(&used, 80), (&limit, 100)], &[]).exits(3).expect("capacity", "warning", setting);
    }
    with(&[("memory_budget_short", 0), ("containers_sweep_backlog", 0)], &[]).expect("capacity", "ok", "");
    with(&[("memory_budget_short", 1)], &[]).exits(3).expect("capacity", "warning", "used up its memory");
    with(&[("containers_sweep_backlog", 7)], &[]).exits(0).expect("capacity", "advice", "7 empty containers");
    let disk = |free, reserve, low, args: &[&str]| {
        let sizes = [
            ("log_disk_free_bytes", free),
            ("log_disk_total_bytes", 1000),
            ("log_disk_reserve_bytes", reserve),
        ];
        with(&[&sizes[..], &[("log_disk_low", low)]].concat(), args)
    };
    disk(100, 50, 0, &["--min-free", "10"]).exits(0);
    disk(99, 10, 0, &["--min-free", "10"]).expect(
        "capacity",
        "warning",
        "dataLogDir of server 2 has 99 B free",
    );
    disk(500, 300, 0, &[]).expect("capacity", "warning", "refused below 300 B, unless a quorum has room");
    disk(10, 50, 1, &[]).expect("capacity", "warning", "disk space is low").expect(
        "capacity",
        "warning",
        "zk purge --retain 1",
    );
    scripted(&[], &[]).expect("capacity", "skipped", "zk-server");
}

#[test]
fn the_disk_warning_of_a_standalone_server_mentions_no_quorum() {
    let dir = tempfile::tempdir().unwrap();
    let server = zk_server::Server::builder().data_dir(dir.path()).start().unwrap();
    let diagnosis = Diagnosis::run(&["--connect", &server.connect_string(), "--min-free", "100"]);
    let warning = diagnosis.text("capacity", "warning");
    assert!(warning.contains("growth is refused below") && !warning.contains("quorum"), "{warning}");
}

#[test]
fn a_tree_near_its_limit_is_reported() {
    let builder = ensemble_with_long_timeouts().setting("maxTreeBytes", "1048576");
    let safe = builder.start().unwrap();
    let mut session =
        zk_test_support::wire::Session::open_with_timeout(safe.server(0).unwrap().local_addr(), 4000);
    session.create("/large", &vec![0; 900_000], 0).ok();
    wait_until("all have applied it", || safe.servers().all(|server| server.last_zxid().counter() >= 2));
    let diagnosis = Diagnosis::run(&["--connect", &safe.connect_string()]);
    diagnosis.exits(3).expect("capacity", "warning", "of maxTreeBytes");
    assert_eq!(diagnosis.text("settings", "advice"), "");
}

#[test]
fn a_job_queue_that_can_fill_the_tree_is_reported_until_it_has_a_limit() {
    let zk = Fixture::with_tree_limit(4 << 20);
    for id in ["a", "b"] {
        assert_eq!(zk.pipe(&["job", "submit", "-", "--id", id], &"x".repeat(600_000)).0, 0);
    }
    let _worker = zk.start(&["job", "work", "--", "true"]);
    wait_until("the jobs are in the catalog", || zk.pipe(&["stat", "/jobs/leader-ext/finished"], "").0 == 0);
    zk.run(&["job", "wait", "b"]);
    let diagnose = || Diagnosis::run(&["--connect", &zk.server.connect_string()]);
    diagnose().expect("capacity", "warning", "/jobs retains 2 finished jobs");
    zk.run(&["job", "limit", "--retained-bytes", "2MiB"]);
    assert_eq!(diagnose().text("capacity", "warning"), "");
}

#[test]
fn a_job_queue_with_pending_jobs_and_no_master_or_worker_gets_advice() {
    let zk = Fixture::new();
    let diagnose = || Diagnosis::run(&["--connect", &zk.server.connect_string()]);
    zk.run(&["job", "submit", "x", "--id", "a"]);
    zk.run(&["job", "cancel", "a"]);
    assert_eq!(diagnose().text("capacity", "advice"), "");
    zk.run(&["job", "submit", "y"]);
    diagnose().expect("capacity", "advice", "the job queue /jobs has unfinished jobs, but no master");
    let _master = zk.start(&["job", "master"]);
    wait_until("there is a master", || zk.json(&["job", "stats"])["master"].is_string());
    diagnose().expect("capacity", "advice", "the job queue /jobs has unfinished jobs, but no worker");
}

#[test]
fn a_stalled_job_queue_is_reported_although_no_job_has_finished() {
    let zk = Fixture::with_tree_limit(1 << 20);
    let _worker = zk.start(&["job", "work", "--", "head", "-c", "500000", "/dev/zero"]);
    assert_eq!(zk.pipe(&["job", "submit", "-"], &"x".repeat(700_000)).0, 0);
    wait_until("the queue stalls", || zk.run(&["job", "stats"]).contains("stalled"));
    let servers = zk.server.connect_string();
    Diagnosis::run(&["--connect", &servers]).expect("capacity", "warning", "the job queue /jobs is stalled");
    let partial = Diagnosis::run(&["--connect", &servers, "--max-nodes", "1"]);
    partial.expect("capacity", "not_checked", "a job queue may be overlooked");
}
