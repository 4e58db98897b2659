//! Fault isolation: a bad job, worker or node does not affect the others.

use std::future::pending;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::future::{join_all, try_join_all};
use tokio::sync::{Notify, mpsc};
use zk_client::{Acl, Auth, Client, Perms};
use zk_recipes::jobs::{Failure, JobError, JobQueue, JobState};
use zk_server::Server;
use zk_server::config::ServerConfig;
use zk_test_support::{eventually, soon};

use super::{ManualWorker, Queue, double, error_of, new_queue, options};
use crate::fixtures::{SESSION_TIMEOUT, children, connect, end_session, fresh_path, server};

async fn submit_range(queue: &Queue, count: u32) {
    for n in 0..count {
        queue.submit(&n.to_string(), &n).await.unwrap();
    }
}

async fn assert_doubled(queue: &Queue, count: u32) {
    for n in 0..count {
        assert_eq!(soon(queue.wait(&n.to_string())).await.unwrap(), 2 * n);
    }
}

async fn wait_for_workers(queue: &Queue, count: usize) {
    eventually(async || queue.workers().await.unwrap().len() == count).await;
}

fn deny_all_acl() -> Vec<Acl> {
    vec![Acl::new(Perms::ALL, "ip", "192.0.2.1")]
}

async fn connect_as(user: &str) -> Client {
    Client::connect(&server())
        .session_timeout(SESSION_TIMEOUT)
        .auth(Auth::digest(user, "secret"))
        .await
        .unwrap()
}

#[tokio::test]
async fn a_job_that_kills_its_worker_fails_alone() {
    let (_, root, queue) = new_queue().await;
    let queue = queue.options(options().max_interruptions(4));
    queue.submit("killer", &100).await.unwrap();
    submit_range(&queue, 3).await;
    let supervisor = async {
        loop {
            let (crash, runs_killer) = (Arc::new(Notify::new()), Arc::new(AtomicBool::new(false)));
            let (crashed, observer) = (crash.clone(), queue.clone());
            let zk = connect().await;
            let worker =
                Queue::new(&zk, &root).worker("w").concurrency(4).stand_for_master(false).run(move |n, _| {
                    let (crash, runs_killer, observer) =
                        (crash.clone(), runs_killer.clone(), observer.clone());
                    async move {
                        if n == 100 {
                            runs_killer.store(true, Ordering::SeqCst);
                            crash.notify_one();
                        }
                        // A healthy job that shares the worker with the killer job is still running when the worker crashes.
                        let killer = observer.status("killer").await?;
                        if killer.state == JobState::Running || runs_killer.load(Ordering::SeqCst) {
                            pending::<()>().await;
                        }
                        Ok::<_, Failure>(2 * n)
                    }
                });
            let mut worker = Box::pin(worker);
            tokio::select! {
                result = &mut worker => panic!("{result:?}"),
                () = crashed.notified() => {}
            }
            end_session(&zk).await;
        }
    };
    let outcomes = async {
        assert!(error_of(&queue, "killer").await.contains("interruption 4"));
        assert_doubled(&queue, 3).await;
    };
    tokio::select! {
        result = queue.run_master("m") => panic!("{result:?}"),
        () = supervisor => {}
        () = outcomes => {}
    }
}

#[tokio::test]
async fn a_new_payload_goes_to_the_worker_that_can_decode_it() {
    let (zk, root, queue) = new_queue().await;
    let queue = queue.options(options().max_attempts(1));
    for name in ["old-1", "old-2", "old-3"] {
        let old = JobQueue::<String, u32>::new(&zk, &root);
        tokio::spawn(old.worker(name).concurrency(4).run(|_, _| async { Ok::<_, Failure>(0) }));
    }
    tokio::spawn(queue.worker("new").run(double));
    wait_for_workers(&queue, 4).await;
    submit_range(&queue, 20).await;
    assert_doubled(&queue, 20).await;
    assert!(queue.list().await.unwrap().iter().all(|job| job.attempts == 1));

    JobQueue::<bool, u32>::new(&zk, &root).options(options()).submit("unknown", &true).await.unwrap();
    assert!(error_of(&queue, "unknown").await.contains("failed to decode the payload"));
}

#[tokio::test]
async fn a_broken_worker_that_shares_its_name_fails_no_job() {
    let (_, _, queue) = new_queue().await;
    let queue = queue.options(options().max_attempts(2));
    tokio::spawn(queue.worker("worker-1").concurrency(8).run(|_, _| async { Err("misconfigured") }));
    tokio::spawn(queue.worker("worker-1").run(double));
    wait_for_workers(&queue, 2).await;
    submit_range(&queue, 20).await;
    assert_doubled(&queue, 20).await;
}

#[tokio::test]
async fn a_worker_fault_consumes_no_attempt_and_suspends_the_worker() {
    let (_, _, queue) = new_queue().await;
    let queue = queue.options(options().max_attempts(1).max_interruptions(1));
    let mut worker = ManualWorker::start(queue.worker("w"));
    queue.submit("a", &0).await.unwrap();
    let (_, reply) = worker.next().await;
    let failed = std::time::Instant::now();
    reply.send(Err(Failure::worker_fault("disk full"))).unwrap();
    let (attempt, reply) = worker.next().await;
    assert!(failed.elapsed() >= Duration::from_secs(1));
    assert_eq!(attempt.number(), 1);
    reply.send(Ok(7)).unwrap();
    assert_eq!(soon(queue.wait("a")).await.unwrap(), 7);
}

#[tokio::test]
async fn a_stopping_handler_keeps_its_slot_and_records_no_result() {
    let (_, _, queue) = new_queue().await;
    let mut worker = ManualWorker::start(queue.worker("w").grace(Duration::from_secs(600)));
    queue.submit("cancelled", &0).await.unwrap();
    let limited = options().timeout(Duration::from_millis(1)).max_attempts(1);
    queue.submit_with("slow", &0, limited).await.unwrap();

    let (attempt, reply) = worker.next().await;
    queue.cancel("cancelled").await.unwrap();
    soon(attempt.stop_requested()).await;
    // The master has had its chance to assign "slow" once it has deleted this job.
    queue.submit_with("marker", &0, options().retention(Duration::ZERO)).await.unwrap();
    queue.cancel("marker").await.unwrap();
    eventually(async || queue.status("marker").await.is_err()).await;
    assert_eq!(queue.status("slow").await.unwrap().state, JobState::Pending);
    assert!(worker.attempts.is_empty());
    reply.send(Ok(1)).unwrap();

    let (attempt, reply) = worker.next().await;
    soon(attempt.stop_requested()).await;
    assert_eq!(queue.status("slow").await.unwrap().state, JobState::Running);
    reply.send(Ok(1)).unwrap();
    assert!(error_of(&queue, "slow").await.contains("timed out"));
    assert!(matches!(queue.wait("cancelled").await, Err(JobError::Cancelled(_))));
}

#[tokio::test]
async fn a_handler_that_ignores_the_stop_request_is_dropped_after_the_grace_period() {
    let (_, _, queue) = new_queue().await;
    let mut worker = ManualWorker::start(queue.worker("w").grace(Duration::from_millis(10)));
    queue.submit("a", &0).await.unwrap();
    let (_, mut reply) = worker.next().await;
    queue.cancel("a").await.unwrap();
    soon(reply.closed()).await;
}

#[tokio::test]
async fn nodes_that_were_created_by_hand_are_skipped() {
    let (zk, root, queue) = new_queue().await;
    for dir in ["workers", "assign", "changes", "tasks", "job-schedules"] {
        let worker_record = if dir == "tasks" { r#"{"slots":1000}"# } else { r#"{"slots":1000,"format":8}"# };
        zk.ensure_path(&format!("{root}/{dir}/parent@1/child/grandchild")).await.unwrap();
        zk.create(&format!("{root}/{dir}/unreadable@1"), "").acl(deny_all_acl()).await.unwrap();
        zk.create(&format!("{root}/{dir}/persistent@1"), worker_record).await.unwrap();
        zk.create(&format!("{root}/{dir}/ephemeral@2"), worker_record).ephemeral().await.unwrap();
        zk.create(&format!("{root}/{dir}/..@1"), vec![0xff]).await.unwrap();
    }
    zk.create(&format!("{root}/job-settings"), "").acl(deny_all_acl()).await.unwrap();
    let worker = tokio::spawn(queue.worker("w").concurrency(2).run(double));
    submit_range(&queue, 10).await;
    assert_doubled(&queue, 10).await;

    let own = children(&zk, &format!("{root}/assign")).await.into_iter().find(|dir| dir.starts_with("w@"));
    let own = format!("{root}/assign/{}", own.unwrap());
    zk.create(&format!("{own}/unreadable@1"), "").acl(deny_all_acl()).await.unwrap();
    zk.ensure_path(&format!("{own}/parent/child")).await.unwrap();
    queue.submit("later", &4).await.unwrap();
    assert_eq!(soon(queue.wait("later")).await.unwrap(), 8);
    assert!(!worker.is_finished());
    let schedules = queue.schedules().await.unwrap();
    assert!(!schedules.is_empty() && schedules.iter().all(|schedule| schedule.error.is_some()));
    assert_eq!(queue.list().await.unwrap().len(), 16);
    assert_eq!(zk.get(&format!("{root}/tasks/persistent@1")).await.unwrap().1.version, 0);
}

#[tokio::test]
async fn a_worker_whose_nodes_are_edited_registers_again() {
    let (zk, root, queue) = new_queue().await;
    tokio::spawn(queue.worker("w").run(double));
    for (edit, dir) in [("data", "workers"), ("acl", "workers"), ("acl", "assign")] {
        let mut registered = Vec::new();
        eventually(async || {
            registered = children(&zk, &format!("{root}/workers")).await;
            registered.len() == 1
        })
        .await;
        let path = format!("{root}/{dir}/{}", registered[0]);
        match edit {
            "data" => zk.set(&path, "edited").await.unwrap(),
            _ => zk.set_acl(&path, &deny_all_acl(), None).await.unwrap(),
        };
        let id = format!("{edit}-{dir}");
        queue.submit(&id, &1).await.unwrap();
        assert_eq!(soon(queue.wait(&id)).await.unwrap(), 2, "{id}");
    }
}

#[tokio::test]
async fn a_status_node_that_was_created_or_deleted_by_hand_is_repaired() {
    let (zk, root, queue) = new_queue().await;
    submit_range(&queue, 2).await;
    zk.create(&format!("{root}/tasks/0/status"), "99").await.unwrap();
    let raw = JobQueue::raw(&zk, &root);
    tokio::spawn(raw.worker("w").run(|_, _| async { Ok::<_, Failure>(vec![7; 5000].into()) }));
    for id in ["0", "1"] {
        assert_eq!(soon(raw.wait(id)).await.unwrap(), vec![7; 5000]);
    }
    zk.delete(&format!("{root}/tasks/1/status")).await.unwrap();
    assert!(error_of(&queue, "1").await.contains("succeeded, but its result"));
}

#[tokio::test]
async fn new_nodes_inherit_the_acl_of_the_queue() {
    let (owner, root) = (connect_as("ann").await, fresh_path("jobs"));
    owner.ensure_path(&root).await.unwrap();
    owner.set_acl(&root, &[Acl::creator_all()], None).await.unwrap();
    let queue = Queue::new(&owner, &root);
    let (contexts, mut context) = mpsc::unbounded_channel();
    tokio::spawn(queue.worker("w").concurrency(2).run(move |n, attempt| {
        let _ = contexts.send(attempt);
        async move { if n == 0 { pending().await } else { Ok::<_, Failure>(n) } }
    }));
    queue.submit("running", &0).await.unwrap();
    let attempt = soon(context.recv()).await.unwrap();
    queue.submit("finished", &1).await.unwrap();
    soon(queue.wait("finished")).await.unwrap();
    queue.schedule("s", &zk_recipes::jobs::Schedule::cron("@yearly").unwrap(), &1).await.unwrap();

    let (expected, nodes) = (owner.acl(&root).await.unwrap().0, owner.walk(&root).await.unwrap());
    assert!(nodes.len() >= 18, "{nodes:?}");
    for node in nodes.iter().filter(|node| !node.path.contains("/changes/") && !node.path.ends_with("/inbox"))
    {
        assert_eq!(owner.acl(&node.path).await.unwrap().0, expected, "{}", node.path);
    }
    let outside = fresh_path("written-by-a-handler");
    attempt.fenced().create(&outside, "", zk_client::Mode::Persistent).await.unwrap();
    assert_eq!(owner.acl(&outside).await.unwrap().0, [Acl::open()]);
}

#[tokio::test]
async fn an_existing_handle_follows_a_new_acl_unless_its_client_has_a_default() {
    let (owner, root) = (connect_as("ann").await, fresh_path("jobs"));
    let queue = Queue::new(&owner, &root);
    queue.submit("before", &0).await.unwrap();
    owner.set_acl(&format!("{root}/tasks"), &[Acl::creator_all()], None).await.unwrap();
    try_join_all(["a", "b"].map(|id| queue.submit(id, &0))).await.unwrap();
    Queue::new(&owner.with_default_acl(vec![Acl::open()]), &root).submit("public", &0).await.unwrap();
    let anonymous = connect().await;
    for (id, readable) in [("a", false), ("b", false), ("public", true)] {
        assert_eq!(anonymous.get(&format!("{root}/tasks/{id}")).await.is_ok(), readable, "{id}");
    }
}

#[tokio::test]
async fn hidden_password_hashes_are_never_copied() {
    let (ann, root) = (connect_as("ann").await, fresh_path("jobs"));
    let without_admin = Acl { perms: Perms(Perms::ALL.0 & !Perms::ADMIN.0), ..Acl::creator_all() };
    let create = async |path: &str, acl: Vec<Acl>| {
        ann.create(path, "").acl(acl).parents(zk_client::Parents::Persistent).await.unwrap();
    };
    create(&root, vec![without_admin.clone()]).await;
    let queue = Queue::new(&ann, &root);
    tokio::spawn(queue.worker("w").run(double));
    submit_range(&queue, 1).await;
    assert_doubled(&queue, 1).await;

    let shared = fresh_path("jobs");
    create(&shared, vec![without_admin, Acl::new(Perms::ALL, "digest", "bob:aGFzaA==")]).await;
    let error = Queue::new(&ann, &shared).submit("a", &0).await.unwrap_err().to_string();
    assert!(error.contains("hides the entry of user \"bob\""), "{error}");
}

#[tokio::test]
async fn a_master_that_cannot_watch_the_settings_assigns_nothing() {
    const BUDGET: usize = 1 << 16;
    let config = ServerConfig::builder().data_dir("unused").client_port(0).listen_address("127.0.0.1");
    let config =
        config.set("maxWatchBytesPerSession", BUDGET).set("refuseWithQuotaExceeded", true).build().unwrap();
    let server = Server::builder().memory().server_config(config).start().unwrap();
    let connect = async || Client::connect(&server.connect_string()).await.unwrap();
    let (zk, leaker) = (connect().await, connect().await);
    let queue = Queue::new(&zk, "/q");
    queue.pause().await.unwrap();
    queue.submit("a", &1).await.unwrap();
    tokio::spawn(queue.worker("w").stand_for_master(false).run(double));
    eventually(async || queue.workers().await.unwrap().len() == 1).await;

    // The master's session has the other watches that it needs, and no room for more.
    let mut watches = Vec::new();
    for dir in ["/q/changes", "/q/workers"] {
        watches.push(leaker.children(dir).watched().await.unwrap().2);
    }
    let paths: Vec<_> = (0..BUDGET / 32).map(|n| format!("/{n}")).collect();
    try_join_all(paths.iter().map(async |path| zk.create(path, "").await)).await.unwrap();
    let leaked = join_all(paths.iter().map(async |path| leaker.get(path).watched().await)).await;
    assert!(leaked.iter().any(Result::is_err));
    let changes = async || zk.exists("/q").await.unwrap().unwrap().cversion;
    let (before, master) = (changes().await, Queue::new(&leaker, "/q"));
    tokio::spawn(async move { master.run_master("m").await });
    let attempts = async || queue.status("a").await.unwrap().attempts;
    // Each term creates and deletes the master's node.
    eventually(async || changes().await > before + 4 || attempts().await > 0).await;
    assert_eq!(attempts().await, 0);

    try_join_all(paths.iter().map(async |path| zk.delete(path).await)).await.unwrap();
    queue.resume().await.unwrap();
    assert_eq!(soon(queue.wait("a")).await.unwrap(), 2);
    drop((watches, leaked));
}

#[tokio::test]
async fn no_job_goes_to_the_slot_of_a_handler_that_hangs_past_its_timeout() {
    let (zk, root, queue) = new_queue().await;
    let (release, released) = std::sync::mpsc::channel::<()>();
    let released = std::sync::Mutex::new(released);
    let handler =
        zk_recipes::jobs::blocking(move |n, _| Ok(released.lock().unwrap().recv().map_or(n, |()| n)));
    tokio::spawn(queue.worker("stuck").run(handler));
    queue
        .submit_with("hangs", &0, options().timeout(Duration::from_millis(1)).max_attempts(1))
        .await
        .unwrap();
    assert!(error_of(&queue, "hangs").await.contains("timed out"));

    queue.submit("next", &1).await.unwrap();
    // The master has had its chance to assign "next" once it has deleted this job.
    queue.submit_with("marker", &0, options().retention(Duration::ZERO)).await.unwrap();
    queue.cancel("marker").await.unwrap();
    eventually(async || queue.status("marker").await.is_err()).await;
    assert_eq!(zk.exists(&format!("{root}/tasks/next")).await.unwrap().unwrap().version, 0);
    drop(release);
    assert_eq!(soon(queue.wait("next")).await.unwrap(), 1);
}
