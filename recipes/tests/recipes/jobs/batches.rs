//! Many submissions at once, and the limit on unfinished jobs.

use std::collections::HashMap;

use bytes::Bytes;
use futures::future::join_all;
use zk_client::Client;
use zk_recipes::jobs::{JobError, JobQueue, JobState, MAX_ATOMIC_JOBS, Submission, Waiting};
use zk_test_support::{eventually, soon};

use super::{HOUR, ManualWorker, Queue, double, ids_of, new_queue, options, start_master, stop};
use crate::fixtures::{children, connect, fresh_path};

async fn czxid(zk: &Client, root: &str, id: &str) -> i64 {
    zk.exists(&format!("{root}/tasks/{id}")).await.unwrap().unwrap().czxid
}

async fn submit_ids(queue: &Queue, ids: &[&str], payload: u32) -> Result<Vec<Submission>, JobError> {
    queue.submit_many(ids.iter().map(|id| queue.job(id, &payload))).await
}

#[tokio::test]
async fn a_list_runs_in_its_order_whatever_the_ids() {
    for key in [None, Some("k")] {
        let (_, _, queue) = new_queue().await;
        let mut worker =
            ManualWorker::start(queue.worker("w").concurrency(if key.is_some() { 3 } else { 1 }));
        eventually(async || queue.master().await.unwrap().is_some()).await;
        let ids = ["z@1", "b,2", "y+3", "a~4", "%41"];
        let jobs = || ids.map(|id| key.into_iter().fold(queue.job(id, &0), |job, key| job.key(key)));
        assert_eq!(queue.submit_many(jobs()).await.unwrap(), [Submission::Created; 5]);
        assert_eq!(ids_of(&queue).await, ids);
        for id in ids {
            let (attempt, reply) = worker.next().await;
            assert_eq!(attempt.job_id(), id);
            reply.send(Ok(0)).unwrap();
        }
        soon(queue.wait("%41")).await.unwrap();
        assert_eq!(queue.submit_many(jobs()).await.unwrap(), [Submission::Existing(JobState::Succeeded); 5]);
    }
}

#[tokio::test]
async fn a_short_list_is_submitted_whole_or_not_at_all() {
    let (_, root, queue) = new_queue().await;
    queue.submit("old", &1).await.unwrap();
    queue.job("fan", &1).shards(1).submit().await.unwrap();
    let other = Queue::new(&connect().await, &format!("{root}-other"));
    for (job, error) in [
        (queue.job("old", &2), "already exists"),
        (queue.job("fan", &1), "already exists"),
        (queue.job("a", &1), "appears twice"),
        (queue.job("b/c", &1), "invalid name"),
        (queue.job("b", &1).key(""), "a key must"),
        (queue.job("b", &1).shards(2), "is a fan-out"),
        (queue.job("b", &1).after(["a"]), "of the same list"),
        (queue.job("b", &1).after(["missing"]), "not found"),
        (other.job("b", &1), "another queue"),
    ] {
        let found = queue.submit_many([queue.job("a", &1), job]).await.unwrap_err().to_string();
        assert!(found.contains(error), "{found}");
        assert_eq!(ids_of(&queue).await, ["old", "fan.0"]);
    }
    let submitted = submit_ids(&queue, &["a", "old", "b"], 1).await.unwrap();
    assert_eq!(
        submitted,
        [Submission::Created, Submission::Existing(JobState::Pending), Submission::Created]
    );
}

#[tokio::test]
async fn a_long_list_is_submitted_in_order_and_can_be_repeated() {
    let (zk, root) = (connect().await, fresh_path("jobs"));
    let queue = JobQueue::raw(&zk, &root);
    let ids: Vec<_> = (0..MAX_ATOMIC_JOBS + 3).map(|_| zk.guid()).collect();
    let payload = |index| Bytes::from(vec![0; if index < MAX_ATOMIC_JOBS { 200 } else { 600_000 }]);
    let jobs = || ids.iter().enumerate().map(|(index, id)| queue.job(id, &payload(index)));
    let last = ids.last().unwrap();
    queue.submit(last, &Bytes::new()).await.unwrap();
    let Err(JobError::PartlySubmitted { submitted, cause, .. }) = queue.submit_many(jobs()).await else {
        panic!("the error does not say where to resume")
    };
    assert!(submitted == ids.len() - 1 && matches!(*cause, JobError::Conflict(id) if id == *last));
    assert_eq!(czxid(&zk, &root, &ids[0]).await, czxid(&zk, &root, &ids[MAX_ATOMIC_JOBS - 1]).await);
    queue.delete(last).await.unwrap();
    let submitted = queue.submit_many(jobs()).await.unwrap();
    assert_eq!(submitted.iter().position(|job| *job == Submission::Created), Some(ids.len() - 1));
    assert!(queue.list().await.unwrap().iter().map(|job| &job.id).eq(&ids));
}

#[tokio::test]
async fn concurrent_submissions_share_transactions_but_not_outcomes() {
    let (zk, root, queue) = new_queue().await;
    tokio::spawn(queue.worker("w").concurrency(9).run(double));
    queue.job("fan", &0).shards(1).submit().await.unwrap();
    soon(queue.wait("fan.0")).await.unwrap();
    let ids: Vec<_> = (0..20).map(|id| id.to_string()).chain(["fan".to_owned()]).collect();
    let outcomes = join_all(ids.iter().map(|id| queue.submit(id, &1))).await;
    assert!(outcomes[..20].iter().all(Result::is_ok) && matches!(outcomes[20], Err(JobError::Conflict(_))));
    assert_eq!(czxid(&zk, &root, "1").await, czxid(&zk, &root, "19").await);
    let again = [("new", 1), ("1", 1), ("2", 7), ("newer", 1)].map(|(id, n)| queue.job(id, &n).submit());
    let outcomes = join_all(again).await;
    assert!(
        matches!(
            outcomes[..],
            [
                Ok(Submission::Created),
                Ok(Submission::Existing(_)),
                Err(JobError::Conflict(_)),
                Ok(Submission::Created)
            ]
        ),
        "{outcomes:?}"
    );
    assert!(
        soon(join_all(ids[..20].iter().map(|id| queue.wait(id))))
            .await
            .into_iter()
            .all(|result| result.unwrap() == 2)
    );
}

#[tokio::test]
async fn a_list_gets_one_inbox_entry() {
    let (zk, root, queue) = new_queue().await;
    let inbox = format!("{root}/changes");
    submit_ids(&Queue::new(&zk, &root), &["x", "y"], 1).await.unwrap();
    assert_eq!(children(&zk, &inbox).await.len(), 1);
    let master = start_master(&queue);
    eventually(async || children(&zk, &inbox).await.is_empty()).await;
    stop(master).await;
    eventually(async || queue.master().await.unwrap().is_none()).await;
    submit_ids(&queue, &["a", "b", "c"], 1).await.unwrap();
    assert_eq!(children(&zk, &inbox).await.len(), 1);
}

#[tokio::test]
async fn an_equal_payload_is_recognized_in_any_order_of_its_map() {
    let queue = JobQueue::<HashMap<u32, u32>, ()>::new(&connect().await, &fresh_path("jobs"));
    let map = |first| (first..first + 20).map(|n| (n, n)).collect();
    for _ in 0..3 {
        queue.submit("a", &map(0)).await.unwrap();
        queue.submit_many([queue.job("a", &map(0))]).await.unwrap();
    }
    assert!(matches!(queue.submit("a", &map(1)).await, Err(JobError::Conflict(_))));
}

#[tokio::test]
async fn a_full_queue_refuses_new_jobs_until_others_have_finished() {
    let (_, _, queue) = new_queue().await;
    queue.limit_unfinished(Some(10)).await.unwrap();
    let ids: Vec<_> = (0..30).map(|id| id.to_string()).collect();
    let outcomes = join_all(ids.iter().map(|id| queue.submit(id, &1))).await;
    let is_refused = |outcome: &&_| matches!(outcome, Err(JobError::QueueFull { limit: 10, .. }));
    let refused = outcomes.iter().filter(is_refused).count();
    assert!((20..30).contains(&refused), "{outcomes:?}");
    // Concurrent calls can count each other twice.
    for id in 20..refused {
        queue.submit(&format!("late-{id}"), &1).await.unwrap();
    }
    let accepted = ids_of(&queue).await;
    assert_eq!(accepted.len(), 10);
    queue.submit(&accepted[0], &1).await.unwrap();
    assert!(matches!(submit_ids(&queue, &[&accepted[0], "new"], 1).await, Err(JobError::QueueFull { .. })));
    tokio::spawn(queue.worker("w").run(double));
    let more = ["a", "b", "c", "d", "e", "f", "g", "h", "i", "j"];
    eventually(async || submit_ids(&queue, &more, 1).await.is_ok()).await;
    assert_eq!(soon(queue.wait("j")).await.unwrap(), 2);
}

#[tokio::test]
async fn a_large_backlog_is_described_without_reading_its_jobs() {
    let (zk, root, queue) = new_queue().await;
    let delayed = queue.clone().options(options().delay(HOUR));
    delayed.job("head", &0).key("k").submit().await.unwrap();
    delayed.submit_many((0..10_000).map(|id| delayed.job(&id.to_string(), &0))).await.unwrap();
    queue.submit_many([queue.job("behind", &0).key("k"), queue.job("running", &0)]).await.unwrap();
    let mut worker = ManualWorker::start(queue.worker("w"));
    let _attempt = worker.next().await;
    let state = format!("{root}/leader-ext/state");
    eventually(async || String::from_utf8_lossy(&zk.get(&state).await.unwrap().0).contains(r#""running":1"#))
        .await;
    eventually(async || children(&zk, &format!("{root}/changes")).await.is_empty()).await;
    // Only a read of this record would show that it has changed.
    let record = zk.get(&format!("{root}/tasks/running")).await.unwrap().0;
    zk.set(&format!("{root}/tasks/7"), record).await.unwrap();
    let stats = queue.stats().await.unwrap();
    assert_eq!((stats.delayed, stats.pending, stats.running), (10_001, 1, 1));
    let running = queue.list_newest(9, Some(JobState::Running), |_| true).await.unwrap();
    assert_eq!(running.iter().map(|job| &job.id).collect::<Vec<_>>(), ["running"]);
    assert_eq!(queue.waiting("behind").await.unwrap(), Some(Waiting::Key { job: "head".into() }));
}
