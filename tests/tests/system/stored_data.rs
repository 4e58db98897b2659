//! Data directories written by released servers open with exactly the tree that those servers served.
//!
//! `tests/README.md` names the release of each format.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tempfile::TempDir;
use zk_client::Mode;
use zk_proto::{Request, Response};
use zk_recipes::Client;
use zk_recipes::jobs::{JobQueue, JobState};
use zk_server::{Ensemble, Server};
use zk_test_support::wire::Session;

fn copy(from: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap();
    for entry in fs::read_dir(from).unwrap().map(Result::unwrap) {
        let target = to.join(entry.file_name());
        if entry.path().is_dir() {
            copy(&entry.path(), &target);
        } else {
            fs::copy(entry.path(), target).unwrap();
        }
    }
}

fn fixture(name: &str) -> TempDir {
    let directory = tempfile::tempdir().unwrap();
    copy(&Path::new(env!("CARGO_MANIFEST_DIR")).join("compat").join(name), directory.path());
    directory
}

fn assert_serves_recorded_tree(server: &Server, directory: &TempDir) {
    let hex = |bytes: &[u8]| bytes.iter().map(|byte| format!("{byte:02x}")).collect::<String>();
    let mut session = Session::open(server.local_addr());
    let (mut lines, mut paths) = (Vec::new(), vec!["/".to_owned()]);
    while let Some(path) = paths.pop() {
        let data = session.get(&path, false);
        let acl = session.call(&Request::GetAcl { path: path.as_str().into() });
        lines.push(format!("{path} {} {}", hex(&data.body), hex(&acl.body)));
        let reply = session.call(&Request::GetChildren { path: path.as_str().into(), watch: false });
        let Response::Paths(children) = reply.ok() else { panic!("not a child list") };
        let children = children.iter().map(|name| format!("{}/{name}", path.trim_end_matches('/')));
        paths.extend(children.filter(|child| child != "/zookeeper"));
    }
    session.close();
    lines.sort();
    let recorded = fs::read_to_string(directory.path().join("tree.txt")).unwrap();
    assert_eq!(lines, recorded.lines().collect::<Vec<_>>());
}

/// The second start also replays the session transactions that this version appended during the first.
fn assert_standalone_opens(name: &str) {
    let directory = fixture(name);
    for _ in 0..2 {
        let server = Server::builder().data_dir(directory.path()).start().unwrap();
        assert_serves_recorded_tree(&server, &directory);
        server.shutdown_blocking();
    }
}

#[test]
fn format_1_standalone() {
    assert_standalone_opens("format-1/standalone");
}

#[test]
fn format_1_log_with_writes_to_malformed_paths() {
    assert_standalone_opens("format-1/odd-paths");
}

#[test]
fn format_1_ensemble() {
    assert_ensemble_opens("format-1/ensemble");
}

#[test]
fn format_2_standalone() {
    assert_standalone_opens("format-2/standalone");
}

#[test]
fn format_2_ensemble_with_two_epochs() {
    assert_ensemble_opens("format-2/ensemble");
}

#[test]
fn format_3_standalone() {
    assert_standalone_opens("format-3/standalone");
}

#[test]
fn format_3_ensemble_with_two_epochs() {
    assert_ensemble_opens("format-3/ensemble");
}

#[test]
fn format_4_standalone() {
    assert_standalone_opens("format-4/standalone");
}

#[test]
fn format_4_ensemble_with_two_epochs() {
    assert_ensemble_opens("format-4/ensemble");
}

#[test]
fn format_5_standalone() {
    assert_standalone_opens("format-5/standalone");
}

#[test]
fn format_5_ensemble_with_two_epochs() {
    assert_ensemble_opens("format-5/ensemble");
}

#[test]
fn format_6_standalone() {
    assert_standalone_opens("format-6/standalone");
}

#[test]
fn format_6_ensemble_with_two_epochs() {
    assert_ensemble_opens("format-6/ensemble");
}

#[tokio::test]
async fn format_4_jobs_keep_their_keys_dependencies_shards_history_and_context() {
    assert_queue_continues("format-4/job-rules", None).await;
}

#[tokio::test]
async fn format_5_jobs_continue_from_their_catalog_and_keep_their_retention_limit() {
    assert_queue_continues("format-5/job-rules", Some(64 << 20)).await;
}

/// `tests/compat/record-job-rules` wrote this queue.
async fn assert_queue_continues(name: &str, retained_bytes: Option<u64>) {
    let directory = fixture(name);
    let server = Server::builder().data_dir(directory.path()).start().unwrap();
    let zk = Client::connect(&server.connect_string()).await.unwrap();
    let queue = JobQueue::<u64, u64>::new(&zk, "/jobs");
    assert_eq!(queue.settings().await.unwrap().retention.bytes, retained_bytes);
    assert_eq!(queue.wait("succeeded").await.unwrap(), 1);
    let failed = queue.details("failed").await.unwrap();
    assert_eq!((failed.status.state, failed.failures, failed.history.len()), (JobState::Failed, 2, 2));

    let started = Arc::new(Mutex::new(Vec::new()));
    let log = started.clone();
    tokio::spawn(queue.worker("w").run(move |payload, attempt| {
        let log = log.clone();
        async move {
            if attempt.key() == Some("account") {
                log.lock().unwrap().push(attempt.job_id().to_owned());
            }
            let bonus = u64::from(attempt.context().get("tenant").is_some_and(|tenant| tenant == "blue"));
            let index = attempt.shard().map_or(0, |shard| u64::from(shard.index));
            let results: u64 = attempt.results::<u64>().await?.iter().sum();
            Ok::<_, zk_recipes::jobs::Failure>(payload + index + results + 100 * bonus)
        }
    }));
    queue.resume().await.unwrap();
    assert_eq!(queue.wait("dependent").await.unwrap(), 4 + 3 + 100);
    assert_eq!(queue.wait("sum").await.unwrap(), 6 + (5 + 6 + 7));
    assert_eq!(*started.lock().unwrap(), ["key-c", "key-a", "key-b"]);
}

/// A server with the queue `/jobs` of a release, from a data directory or an export.
async fn released_queue(name: &str) -> (Server, Client, TempDir) {
    let export = name.ends_with(".jsonl");
    let directory = if export { tempfile::tempdir().unwrap() } else { fixture(name) };
    let server = Server::builder().data_dir(directory.path()).start().unwrap();
    let zk = Client::connect(&server.connect_string()).await.unwrap();
    let file = Path::new(env!("CARGO_MANIFEST_DIR")).join("compat").join(name);
    let nodes = if export { fs::read_to_string(file).unwrap() } else { String::new() };
    for line in nodes.lines() {
        let node: serde_json::Value = serde_json::from_str(line).unwrap();
        if let (Some(path), Some(data)) = (node["path"].as_str(), node["data"].as_str()) {
            zk.create(format!("/jobs{path}").trim_end_matches('/'), data.to_owned()).await.unwrap();
        }
    }
    // The sessions of the release's workers would take a while to expire.
    for node in zk.walk("/jobs").await.unwrap().iter().filter(|node| node.stat.ephemeral_owner != 0) {
        zk.delete(&node.path).if_exists().await.unwrap();
    }
    (server, zk, directory)
}

/// Everything about each job that a conversion must keep. It takes a running job from its worker.
async fn describe_jobs(zk: &Client) -> Vec<String> {
    let (queue, mut jobs) = (JobQueue::raw(zk, "/jobs"), Vec::new());
    for status in queue.list().await.unwrap() {
        let mut job = queue.details(&status.id).await.unwrap();
        if status.id == "running" {
            (job.status.state, job.status.error, job.status.progress, job.status.run_at_ms) =
                (JobState::Pending, None, None, None);
            job.history.clear();
            // Like the history, it depends on whether a master has noticed that the worker is gone.
            job.timeline.clear();
        }
        jobs.push(format!("{job:?} {:?}", queue.context(&status.id).await.map(BTreeMap::from_iter).ok()));
    }
    jobs
}

#[tokio::test]
async fn a_queue_that_is_too_large_to_list_is_converted_from_its_catalog() {
    let (server, zk, _directory) = released_queue("format-5/job-rules").await;
    let before = describe_jobs(&zk).await;
    let fillers: Vec<_> = (0..100).map(|number| format!("/jobs/tasks/{number:03000}")).collect();
    fillers.iter().fold(zk.multi(), |multi, path| multi.create(path, "", Mode::Persistent)).await.unwrap();
    let limited = Client::connect(&server.connect_string()).max_reply_bytes(200_000).await.unwrap();
    let (queue, end) = (JobQueue::raw(&limited, "/jobs"), limited.testing().close_gate("jobs: converted"));
    tokio::spawn(async move { queue.run_master("m").await });
    end.reached(1).await;
    fillers.iter().fold(zk.multi(), |multi, path| multi.delete(path, None)).await.unwrap();
    assert_eq!(describe_jobs(&zk).await, before);
    let mut named = Vec::new();
    for entry in zk.walk("/jobs/changes").await.unwrap() {
        named.push(format!("{}{}", entry.path, String::from_utf8_lossy(&entry.data)));
    }
    for id in zk.children("/jobs/tasks").await.unwrap().0 {
        assert!(zk.get(&format!("/jobs/tasks/{id}")).await.unwrap().0.starts_with(br#"{"format":8"#), "{id}");
        let names_it =
            |entry: &String| entry.contains(&format!("/{id}@")) || entry.contains(&format!("{id:?}"));
        assert!(named.iter().any(names_it), "no entry names {id}");
    }
}

#[tokio::test]
async fn a_conversion_that_is_killed_after_any_step_keeps_every_job() {
    const STEP: &str = "jobs: convert";
    let start_master = async |server: &Server| {
        let zk = Client::connect(&server.connect_string()).await.unwrap();
        let (queue, end) = (JobQueue::raw(&zk, "/jobs"), zk.testing().close_gate("jobs: converted"));
        (zk, tokio::spawn(async move { queue.run_master("m").await }), end)
    };
    for name in [
        "format-2/job-queue.jsonl",
        "format-3/job-queue.jsonl",
        "format-4/job-rules",
        "format-5/job-rules",
        "format-6/applications/data",
    ] {
        let (mut steps, mut is_last) = (0, false);
        while !is_last {
            let (server, zk, _directory) = released_queue(name).await;
            let before = describe_jobs(&zk).await;
            let (victim, master, end) = start_master(&server).await;
            let mut gate = victim.testing().close_gate(STEP);
            for step in 0..=steps {
                tokio::select! {
                    () = gate.reached(1) => {}
                    () = end.reached(1) => is_last = true,
                }
                if step < steps {
                    gate = victim.testing().close_gate(STEP);
                }
            }
            master.abort();
            server.expire_session(victim.session_id());
            let (_, successor, end) = start_master(&server).await;
            end.reached(1).await;
            assert_eq!(describe_jobs(&zk).await, before, "{name}, after {steps} steps");
            for job in JobQueue::raw(&zk, "/jobs")
                .list()
                .await
                .unwrap()
                .iter()
                .filter(|job| !job.id.starts_with("plain"))
            {
                assert!(
                    zk.get(&format!("/jobs/tasks/{}", job.id))
                        .await
                        .unwrap()
                        .0
                        .starts_with(br#"{"format":8"#),
                    "{job:?}"
                );
            }
            successor.abort();
            steps += 1;
        }
        assert!(steps > 1, "{name}");
    }
}

#[tokio::test]
async fn a_converted_workflow_keeps_its_sleep_and_a_refunded_one_is_not_retried() {
    let server = Server::builder().memory().start().unwrap();
    let zk = Client::connect(&server.connect_string()).await.unwrap();
    let reaction = r#"{"state":"succeeded","attempts":1,"min_format":7,"rules":{"after":["order"],"conditions":{"order":"failed"}}}"#;
    let sleep = r#"{"steps":[{"name":"nap","result":"{\"until_ms\":4000000000000,\"snoozes\":0}"}]}"#;
    for (node, data) in [
        ("inbox", ""),
        ("tasks/order", r#"{"state":"failed","attempts":1}"#),
        ("tasks/refund", reaction),
        ("tasks/sleeper", r#"{"state":"pending","attempts":1}"#),
        ("tasks/sleeper/payload", "7"),
        ("tasks/sleeper/checkpoint", sleep),
    ] {
        zk.create(&format!("/jobs/{node}"), data).parents(zk_client::Parents::Persistent).await.unwrap();
    }
    let queue = JobQueue::<u64, u64>::new(&zk, "/jobs");
    let handler =
        async |n, attempt: zk_recipes::jobs::Attempt| attempt.sleep("nap", Duration::ZERO).await.map(|()| n);
    tokio::spawn(queue.worker("w").run(handler));
    zk_test_support::eventually(async || queue.status("sleeper").await.unwrap().is_snoozed).await;
    assert!(queue.retry("order").await.unwrap_err().to_string().contains(r#"job "refund" has acted"#));
    queue.start_now("sleeper").await.unwrap();
    assert_eq!(queue.wait("sleeper").await.unwrap(), 7);
}

fn assert_ensemble_opens(name: &str) {
    let directory = fixture(name);
    let builder = Ensemble::builder().data_dir(directory.path()).tick_time(Duration::from_secs(5));
    let ensemble = builder.start().unwrap();
    assert!(ensemble.wait(Duration::from_secs(120), Ensemble::all_serve));
    for index in 0..3 {
        assert_serves_recorded_tree(ensemble.server(index).unwrap(), &directory);
    }
}
