//! Keys, dependencies and shards.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use zk_client::Client;
use zk_recipes::jobs::{
    Attempt, Failure, JobError, JobQueue, JobState, MAX_DEPENDENCIES, MAX_SHARDS, OverlapPolicy, RateLimit,
    Schedule, Submission, Waiting,
};
use zk_test_support::{eventually, soon};

use super::{HOUR, ManualWorker, Queue, Reply, double, error_of, new_queue, options, start_master};
use crate::fixtures::children;

/// A queue with a dedicated master and one worker, whose attempts the test ends.
struct Scene {
    zk: Client,
    queue: Queue,
    master: tokio::task::JoinHandle<Result<(), JobError>>,
    worker: ManualWorker,
    attempts: BTreeMap<String, (Attempt, Reply)>,
}

impl Scene {
    async fn new() -> Self {
        let (zk, _, queue) = new_queue().await;
        let worker =
            ManualWorker::start(queue.worker("w").concurrency(16).grace(HOUR).stand_for_master(false));
        Scene { zk, master: start_master(&queue), queue, worker, attempts: BTreeMap::new() }
    }

    async fn fail_over(&mut self) {
        self.master.abort();
        let _ = (&mut self.master).await;
        self.master = start_master(&self.queue);
    }

    async fn submit_keyed(&self, key: &str, concurrency: u32, ids: &[&str]) {
        for id in ids {
            self.queue.job(id, &0).key(key).key_concurrency(concurrency).submit().await.unwrap();
        }
    }

    async fn receive(&mut self, id: &str) -> (Attempt, Reply) {
        while !self.attempts.contains_key(id) {
            let (attempt, reply) = self.worker.next().await;
            self.attempts.insert(attempt.job_id().to_owned(), (attempt, reply));
        }
        self.attempts.remove(id).unwrap()
    }

    /// Ends a job's attempt, and waits until that is recorded.
    async fn end(&mut self, id: &str, result: Result<u32, Failure>) -> Attempt {
        let (attempt, reply) = self.receive(id).await;
        reply.send(result).unwrap();
        eventually(async || attempt.fenced().await.is_err()).await;
        attempt
    }

    /// The running jobs, once the master has handled everything so far: it has assigned a job of the lowest priority.
    async fn running(&mut self) -> Vec<String> {
        let probe = self.zk.guid();
        self.queue.submit_with(&probe, &0, options().priority(i32::MIN)).await.unwrap();
        self.end(&probe, Ok(0)).await;
        let jobs = self.queue.list().await.unwrap().into_iter();
        jobs.filter(|job| job.state == JobState::Running).map(|job| job.id).collect()
    }

    async fn waiting(&self, id: &str) -> Waiting {
        self.queue.waiting(id).await.unwrap().unwrap()
    }
}

#[tokio::test]
async fn a_key_keeps_its_order_across_priorities_retries_and_failovers() {
    let mut scene = Scene::new().await;
    scene.submit_keyed("k", 1, &["z"]).await;
    scene.queue.job("urgent", &0).key("k").options(options().priority(9)).submit().await.unwrap();
    scene.submit_keyed("k", 1, &["a"]).await;
    scene.submit_keyed("other", 1, &["b"]).await;
    assert_eq!(scene.running().await, ["z", "b"]);
    assert_eq!(scene.waiting("a").await, Waiting::Key { job: "z".into() });

    scene.end("z", Err(Failure::from("later").retry_after(HOUR))).await;
    scene.fail_over().await;
    assert_eq!(scene.running().await, ["b"]);
    assert!(matches!(scene.waiting("z").await, Waiting::Backoff { .. }));
    assert!(scene.queue.start_now("z").await.unwrap());
    assert_eq!(scene.running().await, ["z", "b"]);
    scene.end("z", Ok(0)).await;
    assert_eq!(scene.running().await, ["urgent", "b"]);
    let earlier = scene.end("urgent", Err(Failure::permanent("no"))).await;
    assert_eq!(scene.running().await, ["a", "b"]);
    let (attempt, _) = scene.receive("a").await;
    assert!(attempt.key() == Some("k") && attempt.token() > earlier.token());
}

#[tokio::test]
async fn a_key_runs_as_many_jobs_as_the_lowest_concurrency_among_them() {
    let mut scene = Scene::new().await;
    scene.submit_keyed("k", 2, &["a", "b", "c"]).await;
    scene.submit_keyed("k", 1, &["alone"]).await;
    scene.submit_keyed("k", 2, &["d", "e"]).await;
    for (ended, running) in [("b", &["a", "b"][..]), ("a", &["a", "c"]), ("c", &["c"]), ("alone", &["alone"])]
    {
        assert_eq!(scene.running().await, running);
        scene.end(ended, Ok(0)).await;
    }
    assert_eq!(scene.running().await, ["d", "e"]);
}

#[tokio::test]
async fn a_key_holds_when_an_operator_cancels_retries_and_deletes() {
    let mut scene = Scene::new().await;
    scene.queue.job("delayed", &0).key("k").options(options().delay(HOUR)).submit().await.unwrap();
    scene.submit_keyed("k", 1, &["a", "b", "c"]).await;
    assert!(scene.running().await.is_empty());
    assert!(matches!(scene.waiting("delayed").await, Waiting::Delayed { .. }));
    scene.queue.delete("delayed").await.unwrap();
    scene.end("a", Err(Failure::permanent("no"))).await;
    let (attempt, reply) = scene.receive("b").await;
    assert!(scene.queue.retry("a").await.unwrap());
    assert_eq!(scene.running().await, ["b"]);

    // The handler is in its grace period.
    scene.queue.cancel("b").await.unwrap();
    soon(attempt.stop_requested()).await;
    assert!(scene.running().await.is_empty());
    scene.queue.delete("b").await.unwrap();
    scene.fail_over().await;
    assert!(scene.running().await.is_empty());
    assert_eq!(scene.waiting("a").await, Waiting::Key { job: "b".into() });
    drop(reply);
    let _a = scene.receive("a").await;
    assert_eq!(scene.running().await, ["a"]);
}

#[tokio::test]
async fn cancelling_all_jobs_neither_starts_nor_fails_those_that_wait_for_others() {
    let mut scene = Scene::new().await;
    scene.queue.job("0", &0).key("k").options(options().delay(HOUR)).submit().await.unwrap();
    scene.queue.job("keyed", &0).key("k").shards(500).submit().await.unwrap();
    scene.queue.job("dependent", &0).after(["0"]).shards(500).submit().await.unwrap();
    assert!(scene.running().await.is_empty());
    assert_eq!(scene.queue.cancel_all(false).await.unwrap().len(), 1001);
    assert!(scene.worker.attempts.is_empty());
}

#[tokio::test]
async fn a_cancelled_job_counts_towards_the_concurrency_limit_until_it_has_stopped() {
    let mut scene = Scene::new().await;
    scene.queue.limit_concurrency(Some(1)).await.unwrap();
    for id in ["a", "b"] {
        scene.queue.submit(id, &0).await.unwrap();
    }
    let (_, reply) = scene.receive("a").await;
    scene.queue.cancel("a").await.unwrap();
    // The master has had its chance to assign "b" once it has deleted this job.
    scene.queue.submit_with("marker", &0, options().retention(Duration::ZERO)).await.unwrap();
    scene.queue.cancel("marker").await.unwrap();
    eventually(async || scene.queue.status("marker").await.is_err()).await;
    assert_eq!(scene.waiting("b").await, Waiting::ConcurrencyLimit);
    drop(reply);
    scene.end("b", Ok(0)).await;
}

#[tokio::test]
async fn a_job_runs_after_its_dependencies_and_reads_their_results() {
    let mut scene = Scene::new().await;
    scene.queue.submit_with("a", &0, options().retention(Duration::ZERO)).await.unwrap();
    scene.queue.submit("b", &0).await.unwrap();
    scene.queue.job("sum", &0).after(["b", "a"]).submit().await.unwrap();
    assert_eq!(scene.waiting("sum").await, Waiting::Dependency { job: "b".into(), remaining: 2 });
    scene.end("a", Ok(1)).await;
    scene.fail_over().await;
    assert_eq!(scene.running().await, ["b"]);

    // "a" is past its retention once this later job has been deleted.
    scene.queue.submit_with("marker", &0, options().retention(Duration::ZERO)).await.unwrap();
    scene.end("marker", Ok(0)).await;
    eventually(async || scene.queue.status("marker").await.is_err()).await;
    scene.end("b", Ok(2)).await;
    let (attempt, reply) = scene.receive("sum").await;
    assert_eq!(attempt.results::<u32>().await.unwrap(), [2, 1]);
    assert_eq!(attempt.raw_result("a").await.unwrap(), "1");
    assert!(matches!(attempt.raw_result("sum").await, Err(JobError::Dependency { .. })));
    reply.send(Ok(3)).unwrap();
    eventually(async || scene.queue.status("a").await.is_err()).await;
    let again = scene.queue.job("sum", &0).after(["b", "a"]).submit().await;
    assert_eq!(again.unwrap(), Submission::Existing(JobState::Succeeded));
}

#[tokio::test]
async fn a_failure_reaches_all_dependents_and_one_retry_undoes_it() {
    let mut scene = Scene::new().await;
    scene.queue.submit("a", &0).await.unwrap();
    scene.queue.job("b", &0).after(["a"]).options(options().delay(HOUR)).submit().await.unwrap();
    scene.queue.job("c", &0).after(["b"]).submit().await.unwrap();
    scene.end("a", Err(Failure::permanent("no"))).await;
    assert_eq!(error_of(&scene.queue, "c").await, r#"job "c" failed: dependency "b" failed"#);
    assert_eq!(scene.queue.status("b").await.unwrap().attempts, 0);

    assert!(scene.queue.retry("c").await.unwrap() && scene.queue.start_now("b").await.unwrap());
    for id in ["a", "b", "c"] {
        assert_eq!(scene.running().await, [id]);
        scene.end(id, Ok(0)).await;
    }
}

#[tokio::test]
async fn a_dependency_that_is_cancelled_deleted_or_replaced_fails_its_dependents() {
    let (_, _, queue) = new_queue().await;
    for id in ["cancelled", "deleted", "replaced"] {
        queue.submit(id, &0).await.unwrap();
        queue.job(&format!("after-{id}"), &0).after([id]).submit().await.unwrap();
    }
    queue.cancel("cancelled").await.unwrap();
    queue.delete("deleted").await.unwrap();
    queue.delete("replaced").await.unwrap();
    // The closest thing to a cycle that can be submitted.
    queue.job("replaced", &0).after(["after-replaced"]).submit().await.unwrap();
    tokio::spawn(queue.worker("w").run(double));
    for (id, cause) in
        [("cancelled", "was cancelled"), ("deleted", "was deleted"), ("replaced", "was deleted")]
    {
        let dependent = format!("after-{id}");
        assert!(error_of(&queue, &dependent).await.contains(&format!("dependency {id:?} {cause}")));
        assert!(queue.retry(&dependent).await.unwrap_err().to_string().contains(cause));
    }
    assert!(error_of(&queue, "replaced").await.contains("\"after-replaced\" failed"));
    assert!(queue.retry("cancelled").await.unwrap() && queue.retry("after-cancelled").await.unwrap());
    assert_eq!(soon(queue.wait("after-cancelled")).await.unwrap(), 0);
}

#[tokio::test]
async fn a_fan_out_of_the_largest_size_runs_its_final_job_last() {
    let (zk, _, queue) = new_queue().await;
    tokio::spawn(queue.worker("w").concurrency(100).run(|offset, attempt| async move {
        Ok::<_, Failure>(match attempt.shard() {
            Some(shard) => offset + shard.index + shard.count,
            None => {
                let results = attempt.results::<u32>().await?;
                assert!(results.is_sorted());
                offset + results.iter().sum::<u32>()
            }
        })
    }));
    let id = zk.guid();
    let submit = async || queue.job(&id, &1).shards(MAX_SHARDS).final_job(&7).submit().await.unwrap();
    assert_eq!(submit().await, Submission::Created);
    assert_eq!(soon(queue.wait(&id)).await.unwrap(), 7 + (1001..2001).sum::<u32>());
    assert_eq!(submit().await, Submission::Existing(JobState::Succeeded));
}

#[tokio::test]
async fn shards_with_a_key_run_by_index_and_a_retry_repeats_only_the_failed_ones() {
    let mut scene = Scene::new().await;
    scene.queue.submit("first", &0).await.unwrap();
    scene.queue.job("f", &0).key("k").after(["first"]).shards(11).final_job(&0).submit().await.unwrap();
    assert_eq!(scene.running().await, ["first"]);
    scene.end("first", Ok(0)).await;
    for index in 0..11 {
        let id = format!("f.{index}");
        assert_eq!(scene.running().await, [id.as_str()]);
        scene.end(&id, if index == 2 { Err(Failure::permanent("no")) } else { Ok(0) }).await;
    }
    assert!(error_of(&scene.queue, "f").await.contains("\"f.2\" failed"));
    assert!(scene.queue.retry("f").await.unwrap());
    for id in ["f.2", "f"] {
        assert_eq!(scene.running().await, [id]);
        scene.end(id, Ok(0)).await;
    }
}

#[tokio::test]
async fn an_invalid_or_conflicting_submission_creates_no_job() {
    let (zk, root, _) = new_queue().await;
    let (queue, empty) = (JobQueue::raw(&zk, &root), Bytes::new());
    queue.submit("taken.2", &empty).await.unwrap();
    let job = |id: &str| queue.job(id, &empty);
    for (job, cause) in [
        (job("a").key(""), "a key must have 1 to 200 bytes"),
        (job("a").key("k".repeat(201)), "a key must have 1 to 200 bytes"),
        (job("a").key_concurrency(2), "needs a key"),
        (job("a").key("k").key_concurrency(0), "expected 1 to 1000"),
        (job("a").after(["a"]), "cannot depend on itself"),
        (job("a").shards(2).after(["a.1"]), "its own shards"),
        (job("a").after(["b/c"]), "invalid name \"b/c\""),
        (job("a").after(["taken.2", "missing"]), "job \"missing\" not found"),
        (job("a").after(vec!["taken.2"; MAX_DEPENDENCIES + 1]), "101 dependencies exceed"),
        (job("a").shards(0), "expected 1 to 1000"),
        (job("a").shards(MAX_SHARDS + 1), "expected 1 to 1000"),
        (job("a").final_job(&empty), "needs shards"),
        (job(&"a".repeat(199)).shards(1), "invalid name"),
        (queue.job("a", &vec![0; 1000].into()).shards(1000), "a fan-out is limited to"),
        (job("taken").shards(3), "\"taken.2\" already exists"),
        (job("taken.2").key("k"), "\"taken.2\" already exists"),
    ] {
        let error = job.submit().await.unwrap_err().to_string();
        assert!(error.contains(cause), "{error}");
    }
    assert_eq!(children(&zk, &format!("{root}/tasks")).await, ["taken.2"]);
    queue.job(&"i".repeat(36), &vec![0; 400].into()).shards(MAX_SHARDS).submit().await.unwrap();
}

#[tokio::test]
async fn a_worker_of_an_earlier_release_gets_no_job() {
    let (zk, root, queue) = new_queue().await;
    start_master(&queue);
    eventually(async || queue.master().await.unwrap().is_some()).await;
    for format in [7, 8] {
        zk.ensure_path(&format!("{root}/assign/w{format}@1")).await.unwrap();
        zk.ensure_path(&format!("{root}/workers")).await.unwrap();
        let record = format!(r#"{{"concurrency":9,"slots":1,"format":{format}}}"#);
        zk.create(&format!("{root}/workers/w{format}@1"), record).ephemeral().await.unwrap();
    }
    queue.submit_many(["a", "b"].map(|id| queue.job(id, &1))).await.unwrap();
    eventually(async || queue.status("a").await.unwrap().worker.as_deref() == Some("w8")).await;
    assert_eq!(queue.status("b").await.unwrap().state, JobState::Pending);
}

#[tokio::test]
async fn rules_from_other_programs_run_only_if_they_are_valid_and_guarded() {
    let (zk, root, queue) = new_queue().await;
    queue.submit("first", &0).await.unwrap();
    let guarded = |rules: &str| format!(r#"{{"format":8,"rules":{rules}}}"#);
    let records = [
        (guarded(r#"{"key":"k","after":["first"]}"#), ""),
        (r#"{"rules":{"key":"k"}}"#.to_owned(), "lacks \"format\": 8"),
        (
            r#"{"format":9,"rules":"of a later release"}"#.to_owned(),
            "needs job format 9, and this release knows only 8",
        ),
        (guarded(r#"{"kee":"k"}"#), "unknown field `kee`"),
        (guarded(r#"{"after_shards":4000000000}"#), "expected 1 to 1000"),
        (guarded(r#"{"after":["5"]}"#), "dependency \"5\""),
    ];
    for (id, (record, _)) in records.iter().enumerate() {
        zk.create(&format!("{root}/tasks/{id}"), format!("{record}\n21")).await.unwrap();
    }
    tokio::spawn(queue.worker("w").run(double));
    assert_eq!(soon(queue.wait("0")).await.unwrap(), 42);
    for (id, (_, cause)) in records.iter().enumerate().skip(1) {
        let error = error_of(&queue, &id.to_string()).await;
        assert!(error.contains(cause), "{error}");
    }
}

#[tokio::test]
async fn waiting_says_that_a_retry_avoids_a_failing_worker() {
    let (_, _, queue) = new_queue().await;
    let mut busy = ManualWorker::start(queue.worker("busy"));
    queue.submit("long", &0).await.unwrap();
    let _long = busy.next().await;
    tokio::spawn(queue.worker("failing").concurrency(3).run(|_, _| async { Err("it is broken") }));
    queue.submit_many(["a", "b", "c"].map(|id| queue.job(id, &0))).await.unwrap();
    eventually(async || queue.waiting("a").await.unwrap() == Some(Waiting::OtherWorker)).await;
}

#[tokio::test]
async fn waiting_names_what_the_queue_lacks() {
    let (_, _, queue) = new_queue().await;
    for id in ["a", "b"] {
        queue.submit(id, &0).await.unwrap();
    }
    let becomes =
        async |reason| eventually(async || queue.waiting("b").await.unwrap().as_ref() == Some(&reason)).await;
    becomes(Waiting::NoMaster).await;
    start_master(&queue);
    becomes(Waiting::NoWorker).await;
    queue.limit_rate(Some(RateLimit::new(1, HOUR))).await.unwrap();
    let mut worker = ManualWorker::start(queue.worker("w"));
    let _a = worker.next().await;
    becomes(Waiting::RateLimit).await;
    queue.limit_rate(None).await.unwrap();
    becomes(Waiting::Turn).await;
    queue.pause().await.unwrap();
    becomes(Waiting::Paused).await;
    assert_eq!(queue.waiting("a").await.unwrap(), None);
    assert!(!queue.start_now("a").await.unwrap());
}

#[tokio::test]
async fn a_sharded_schedule_waits_until_its_cancelled_shards_have_stopped() {
    let mut scene = Scene::new().await;
    let every_second = Schedule::cron("* * * * * *").unwrap();
    scene
        .queue
        .schedule("s", &every_second.clone().shards(1).overlap(OverlapPolicy::Wait), &0)
        .await
        .unwrap();
    let (attempt, reply) = scene.worker.next().await;
    scene.queue.cancel(attempt.job_id()).await.unwrap();
    assert!(matches!(scene.queue.run_schedule_now("s").await, Err(JobError::ScheduleBusy { .. })));
    // Two occurrences of another schedule show that one of "s" has been due.
    scene.queue.schedule("clock", &every_second, &0).await.unwrap();
    for _ in 0..2 {
        assert!(scene.worker.next().await.0.job_id().starts_with("clock"));
    }
    drop(reply);
    soon(async { while !scene.worker.next().await.0.job_id().starts_with("s-") {} }).await;
}

#[tokio::test]
async fn only_one_fan_out_of_a_schedule_without_overlap_can_be_retried() {
    let (_, _, queue) = new_queue().await;
    let schedule = Schedule::cron("0 0 0 1 1 * 2999").unwrap().shards(2).overlap(OverlapPolicy::Skip);
    queue.schedule("s", &schedule, &0).await.unwrap();
    let is_busy = |result: &Result<bool, JobError>| matches!(result, Err(JobError::ScheduleBusy { .. }));
    let first = queue.run_schedule_now("s").await.unwrap();
    queue.cancel_all(true).await.unwrap();
    let second = queue.run_schedule_now("s").await.unwrap();
    assert!(is_busy(&queue.retry(&first[0]).await));
    queue.cancel(&second[1]).await.unwrap();
    assert!(is_busy(&queue.retry(&first[0]).await));
    queue.cancel_all(true).await.unwrap();

    let results = futures::future::join_all(first.iter().chain(&second).map(|id| queue.retry(id))).await;
    let refused: Vec<_> = results.iter().map(is_busy).collect();
    assert!(refused == [false, false, true, true] || refused == [true, true, false, false], "{results:?}");
    assert_eq!(queue.cancel_all(true).await.unwrap().len(), 2);
}
