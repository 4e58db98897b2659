//! The jobs and recipes that `tests/compat/record-applications` has stored continue, from each kind of file.
//!
//! Their delays and retentions are a year, which is the maximum. No assertion depends on whether it has passed.
#![cfg(target_os = "linux")]

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use serde_json::Value;
use zk_recipes::coordination::{BusEvent, EventBus};
use zk_recipes::discovery::balance::{Call, RoundRobin};
use zk_recipes::dubbo::Registry;
use zk_recipes::testing::UnlessBusy;
use zk_recipes::{
    AtomicLong, Client, ConfigWatch, DistributedLock, FifoQueue, IdGenerator, Json, Shards, TaskCtx,
    WorkQueue,
};
use zk_test_support::wait_until;

use crate::backup::{start, zk};
use crate::job_rules::job;
use crate::processes::Sandbox;
use crate::released_files::recorded;
use crate::support::Fixture;

#[derive(Clone, Copy, PartialEq)]
enum Source {
    Server,
    Export,
}

fn file(name: &str) -> PathBuf {
    recorded("format-6/applications", name)
}

#[test]
fn from_a_data_directory() {
    let dir = tempfile::tempdir().unwrap();
    assert!(Command::new("cp").arg("-R").arg(file("data")).arg(dir.path()).status().unwrap().success());
    assert_everything_continues(Sandbox { zk: start(&dir.path().join("data")), dir }, Source::Server);
}

#[test]
fn from_a_backup() {
    let dir = tempfile::tempdir().unwrap();
    fs::copy(file("backup"), dir.path().join("backup")).unwrap();
    zk(dir.path(), "restore backup --data-dir restored", 0);
    assert_everything_continues(Sandbox { zk: start(&dir.path().join("restored")), dir }, Source::Server);
}

#[test]
fn from_an_export() {
    let sandbox = Sandbox::new();
    sandbox.zk.run(&["import", "--overwrite", "/", file("export.jsonl").to_str().unwrap()]);
    assert_everything_continues(sandbox, Source::Export);
}

#[tokio::test]
async fn from_the_cache_files() {
    let (dir, silent) = (tempfile::tempdir().unwrap(), std::net::TcpListener::bind("127.0.0.1:0").unwrap());
    let copy =
        |name: &str| fs::copy(file(name), dir.path().join(name)).map(|_| dir.path().join(name)).unwrap();
    let zk = Client::connect(&silent.local_addr().unwrap().to_string()).lazy().unwrap();

    let config = ConfigWatch::<u32>::builder(&zk, "/recipes/config", Json).cache_file(copy("config-cache"));
    assert_eq!(*config.open().await.unwrap().current().unwrap().value, 3);
    let registry = Registry::new(&zk).cache_file(copy("dubbo-cache.json"));
    let directory = registry.subscribe(&"consumer://10.0.1.1/shop.Cart".parse().unwrap()).await.unwrap();
    assert_eq!(directory.pick(&RoundRobin::default(), Call::new("add")).unwrap().address(), "10.0.0.1:50051");
}

fn assert_everything_continues(sandbox: Sandbox, source: Source) {
    let year_end = assert_reports_agree(&sandbox.zk) + Duration::from_secs(364 * 86_400);
    assert_jobs_finish(&sandbox, year_end);
    let servers = sandbox.zk.server.connect_string();
    tokio::runtime::Runtime::new().unwrap().block_on(assert_recipes_continue(&servers, year_end, source));
}

/// Compares what `zk` says with what the released `zk` said. Returns the time of the recording.
fn assert_reports_agree(zk: &Fixture) -> SystemTime {
    /// These depend on the clock, or on the times of nodes, which an import renews.
    const VARYING: [&str; 7] =
        ["submitted_ms", "updated_ms", "run_at_ms", "start_by_ms", "waiting", "started_ms", "ended_ms"];
    fn assert_contains(actual: &Value, expected: &Value, at: &str) {
        match expected {
            Value::Object(fields) => {
                for (key, value) in fields.iter().filter(|(key, _)| !VARYING.contains(&key.as_str())) {
                    assert_contains(&actual[key], value, &format!("{at}: {key}"));
                }
            }
            Value::Array(items) => {
                assert_eq!(actual.as_array().map(Vec::len), Some(items.len()), "{at}");
                items.iter().enumerate().for_each(|(index, item)| assert_contains(&actual[index], item, at));
            }
            _ => assert_eq!(actual, expected, "{at}"),
        }
    }
    let reports = fs::read_to_string(file("reports.jsonl")).unwrap();
    let reports: Vec<Value> = reports.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    assert_eq!(reports.len(), 2 + zk.json(&job("list")).as_array().unwrap().len());
    for report in &reports {
        let command = report["command"].as_str().unwrap();
        assert_contains(&zk.json(&job(command)), &report["output"], command);
    }
    UNIX_EPOCH + Duration::from_millis(reports[2]["output"]["submitted_ms"].as_u64().unwrap())
}

fn assert_jobs_finish(sandbox: &Sandbox, year_end: SystemTime) {
    let zk = &sandbox.zk;
    let _master = sandbox.start(&["job", "master"]);
    wait_until("the queue is converted", || {
        zk.pipe(&["get", "/jobs/master"], "").1.contains("has job format 8")
    });
    assert_eq!(zk.run(&job("wait succeeded")), "1 recorded größe\n");
    // The name still belongs to the recorded job, so this replaces its payload.
    let debounced = zk.run(&job("submit 27 --id debounced --debounce 1ms"));
    let debounced = debounced.trim();
    assert!(fs::read_to_string(file("reports.jsonl")).unwrap().contains(debounced));
    for id in ["failed", "stopping"] {
        zk.run(&["job", "retry", id]);
    }
    for id in ["retrying", "sleeping", "snoozed", "pending", "delayed", debounced] {
        // It fails for a job that is due already.
        zk.command(&["job", "start", id]).output().unwrap();
    }
    let handler = Path::new(env!("CARGO_MANIFEST_DIR")).join("../tests/compat/job-handler");
    let _worker =
        sandbox.start(&["job", "work", "-j", "4", "--plain-tasks", "--", handler.to_str().unwrap()]);
    zk.run(&job("resume"));
    for (id, result) in [
        ("failed", "2 recorded größe"),
        ("retrying", "5 recorded größe"),
        ("sleeping", "6 recorded "),
        ("snoozed", "7 recorded größe"),
        ("running", "8 recorded größe"),
        ("stopping", "9 recorded größe"),
        ("plain-pending", "11"),
        ("pending", "13 new "),
        ("delayed", "14 new "),
        ("limited-2", "15 new "),
        (debounced, "27 new "),
        ("compensation", "18 new "),
        ("report", "19 new "),
        ("fan-out", "21 new "),
    ] {
        assert_eq!(zk.run(&["job", "wait", id, "--timeout", "2m"]), format!("{result}\n"), "{id}");
    }
    // The stored window of the key still counts `limited-1`.
    wait_until("the key's rate holds the job back", || {
        zk.json(&job("status limited-3"))["waiting"]["reason"] == "key_rate_limit"
            || SystemTime::now() > year_end
    });
}

async fn assert_recipes_continue(servers: &str, year_end: SystemTime, source: Source) {
    let zk = Client::connect(servers).await.unwrap();

    let backlog = zk_recipes::jobs::JobQueue::<u32, u32>::new(&zk, "/backlog");
    let (started, mut starts) = tokio::sync::mpsc::unbounded_channel();
    tokio::spawn(backlog.worker("w").concurrency(4).run(move |number, _| {
        started.send(number).unwrap();
        async move { Ok::<_, zk_recipes::jobs::Failure>(number) }
    }));
    assert_eq!(backlog.list().await.unwrap().len(), 1100);
    for number in 1..=20 {
        assert_eq!(starts.recv().await, Some(number));
    }

    let (started, mut starts) = tokio::sync::mpsc::unbounded_channel();
    let serve = async move |shard: String, ctx: TaskCtx| -> std::io::Result<()> {
        started.send(shard).unwrap();
        ctx.stop_requested().await;
        Ok(())
    };
    tokio::spawn(Shards::new(&zk, "/recipes/shards", ["overridden"], "successor").run(serve));
    let mut shards = BTreeSet::new();
    while shards.len() < 3 {
        shards.insert(starts.recv().await.unwrap());
    }
    assert_eq!(Vec::from_iter(shards), ["a", "b", "größe"]);

    let (fifo, work) =
        (FifoQueue::<u32>::new(&zk, "/recipes/fifo"), WorkQueue::<u32>::new(&zk, "/recipes/work"));
    let (mut taken, mut claimed) = (Vec::new(), BTreeSet::new());
    for _ in 0..3 {
        taken.push(fifo.take().await.unwrap());
        let claim = work.claim().await.unwrap();
        claimed.insert(*claim.item());
        claim.done().await.unwrap();
    }
    assert_eq!([taken, Vec::from_iter(claimed)], [[1, 2, 3]; 2]);

    let mut billing =
        EventBus::<u32>::new(&zk, "/recipes", "orders", Json).consumer("billing").await.unwrap();
    let mut event = billing.next().await.unwrap();
    if source == Source::Export {
        // The imported topic is another node, so its consumers are told to start again.
        assert!(matches!(event, BusEvent::Renewed), "{event:?}");
        assert!(matches!(billing.next().await.unwrap(), BusEvent::Event { value: 1, .. }));
        event = billing.next().await.unwrap();
    }
    assert!(matches!(event, BusEvent::Event { value: 2, .. }), "{event:?}");
    let config = ConfigWatch::<u32>::open(&zk, "/recipes/config", Json).await.unwrap();
    assert_eq!(*config.wait_present().await.unwrap().value, 3);
    assert_eq!(AtomicLong::new(&zk, "/recipes/counter").increment().await.unwrap().after, 4);
    // An export of 0.1.4 lacks the sequence counters.
    if source == Source::Server {
        assert_eq!(IdGenerator::new(&zk, "/recipes/ids").next_id().await.unwrap(), 3);
    }
    let lock = DistributedLock::builder(&zk, "/recipes/period").at_least(Duration::from_secs(1)).build();
    assert!(lock.try_acquire().await.unless_busy().unwrap().is_none() || SystemTime::now() > year_end);
}
