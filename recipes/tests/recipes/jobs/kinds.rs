//! Several kinds of job in one queue.

use std::sync::Arc;

use serde::{Deserialize, Serialize};
use tokio::sync::Semaphore;
use zk_recipes::jobs::{
    Attempt, Failure, Job, JobError, JobOptions, JobState, Jobs, Schedule, TestAttempt, Waiting,
};
use zk_test_support::{eventually, soon};

use super::{HOUR, Queue, double};
use crate::fixtures::{connect, fresh_path};

#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct Square(u32);

impl Job for Square {
    const KIND: &str = "square";
    type Output = u32;

    fn options() -> JobOptions {
        JobOptions::default().priority(7)
    }
}

/// Has the same JSON as a [`Square`].
#[derive(Debug, Serialize, Deserialize)]
struct Describe(u32);

impl Job for Describe {
    const KIND: &str = "describe";
    type Output = String;
}

async fn square(gate: Arc<Semaphore>, Square(n): Square, _: Attempt) -> anyhow::Result<u32> {
    let _permit = gate.acquire().await?;
    Ok(n * n)
}

async fn describe<S>(_: S, Describe(n): Describe, attempt: Attempt) -> anyhow::Result<String> {
    let squares = attempt.children("square", (0..n).map(Square)).submit().await?.results().await?;
    Ok(format!("{squares:?} after {:?}", attempt.results::<u32>().await?))
}

fn open() -> Arc<Semaphore> {
    Arc::new(Semaphore::new(100))
}

async fn new_jobs() -> Jobs {
    Jobs::new(&connect().await, &fresh_path("kinds"))
}

#[tokio::test]
async fn dependencies_and_children_cross_kinds_and_workers() {
    let jobs = new_jobs().await;
    jobs.submit("first", &Square(5)).await.unwrap();
    jobs.job("second", &Describe(3)).after(["first"]).tenant("acme").submit().await.unwrap();
    tokio::spawn(jobs.worker("writer", ()).handle(describe, 1).run());
    let unserved = Some(Waiting::UnservedKind { kind: "square".into() });
    eventually(async || jobs.waiting("first").await.unwrap() == unserved).await;
    let kinds = jobs.stats().await.unwrap().kinds;
    assert_eq!(
        Vec::from_iter(kinds.iter().map(|(kind, jobs)| (&**kind, jobs.pending))),
        [("describe", 1), ("square", 1)]
    );

    tokio::spawn(jobs.worker("counter", open()).handle(square, 2).run());
    assert_eq!(soon(jobs.wait::<Describe>("second")).await.unwrap(), "[0, 1, 4] after [25]");
    let child = jobs.status("second:child-square.2").await.unwrap();
    assert_eq!((&*child.kind, child.priority, child.tenant.as_deref()), ("square", 7, Some("acme")));
    assert_eq!(child.worker.as_deref(), Some("counter"));
}

#[tokio::test]
async fn a_busy_kind_holds_back_only_the_jobs_with_its_key() {
    let (jobs, gate) = (new_jobs().await, Arc::new(Semaphore::new(0)));
    jobs.job("keyed", &Square(2)).key("k").submit().await.unwrap();
    jobs.submit_many((0..20).map(|n| jobs.job(&format!("square-{n}"), &Square(n)))).await.unwrap();
    jobs.job("behind", &Describe(0)).key("k").submit().await.unwrap();
    jobs.submit("free", &Describe(0)).await.unwrap();
    tokio::spawn(jobs.worker("w", gate.clone()).handle(square, 3).handle(describe, 5).run());
    soon(jobs.wait::<Describe>("free")).await.unwrap();
    eventually(async || jobs.stats().await.unwrap().kinds["square"].running == 3).await;
    assert_eq!(jobs.waiting("behind").await.unwrap(), Some(Waiting::Key { job: "keyed".into() }));
    gate.add_permits(3);
    soon(jobs.wait::<Describe>("behind")).await.unwrap();
    assert_eq!(soon(jobs.wait::<Square>("square-19")).await.unwrap(), 361);
}

#[tokio::test]
async fn no_call_mistakes_one_kind_for_another() {
    let (zk, root) = (connect().await, fresh_path("kinds"));
    let (jobs, plain) = (Jobs::new(&zk, &root), Queue::new(&zk, &root));
    jobs.submit("a", &Square(3)).await.unwrap();
    assert!(matches!(jobs.submit("a", &Describe(3)).await, Err(JobError::Conflict(_))));
    jobs.job("name", &Square(3)).submit_debounced(HOUR, HOUR).await.unwrap();
    let replaced = jobs.job("name", &Describe(3)).submit_debounced(HOUR, HOUR).await;
    assert!(matches!(replaced, Err(JobError::InvalidRules(_))), "{replaced:?}");

    plain.submit("b", &3).await.unwrap();
    tokio::spawn(plain.worker("plain").run(double));
    assert_eq!(soon(plain.wait("b")).await.unwrap(), 6);
    assert_eq!(jobs.status("a").await.unwrap().state, JobState::Pending);
    assert!(matches!(jobs.wait::<Square>("b").await, Err(JobError::WrongKind { .. })));

    tokio::spawn(jobs.worker("w", open()).handle(square, 1).run());
    jobs.schedule("yearly", &Schedule::cron("@yearly").unwrap(), &Square(4)).await.unwrap();
    assert_eq!(
        soon(jobs.wait::<Square>(&jobs.run_schedule_now("yearly").await.unwrap()[0])).await.unwrap(),
        16
    );
}

#[tokio::test]
async fn each_kind_has_its_own_compensation_and_a_worker_checks_its_handlers() {
    let (jobs, (undone, mut undos)) = (new_jobs().await, tokio::sync::mpsc::unbounded_channel());
    let undo = async move |(), Square(n), _| undone.send(n);
    let worker = || jobs.worker("w", ());
    for invalid in [
        worker(),
        worker().handle(describe, 1).handle(describe, 2),
        worker().handle(describe, 1).compensate(undo.clone()),
    ] {
        assert!(matches!(soon(invalid.run()).await, Err(JobError::InvalidWorker(_))));
    }
    let fail = async |(), _: Square, _| Err(Failure::permanent("no"));
    tokio::spawn(worker().compensate(undo).handle(fail, 1).handle(describe, 1).run());
    eventually(async || jobs.workers().await.unwrap().len() == 2).await;
    assert_eq!(zk_recipes::jobs::WorkerInfo::count(&jobs.workers().await.unwrap()), 1);
    jobs.submit("a", &Describe(1)).await.unwrap();
    assert!(matches!(soon(jobs.wait::<Describe>("a")).await, Err(JobError::Failed { .. })));
    assert_eq!((undos.try_recv().ok(), jobs.status("a").await.unwrap().is_undone), (Some(0), false));
}

#[tokio::test]
async fn a_test_attempt_lists_children_by_kind() {
    let test = TestAttempt::new("a");
    assert!(
        test.run(Describe(1), async |job, attempt| describe((), job, attempt).await)
            .await
            .unwrap_err()
            .is_snooze()
    );
    assert_eq!(test.children(), [("a:child-square.0".to_owned(), Square(0))]);
    assert!(test.children::<Describe>().is_empty());
}
