//! Suspension, events, children, progress, and the timeline and log.

use std::future::pending;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use anyhow::Context;
use futures::TryStreamExt;
use futures::future::try_join_all;
use tokio::sync::{Notify, oneshot};
use tracing_subscriber::prelude::*;
use zk_recipes::jobs::{
    Attempt, Failure, JobError, JobState, MAX_EVENT_BYTES, MAX_LOG_BYTES, SpanKind, TestAttempt, Waiting,
    blocking, log_layer,
};
use zk_test_support::{eventually, soon};

use super::{Child, HOUR, ManualWorker, Queue, error_of, new_queue, options, start_master, stop};
use crate::fixtures::{connect, drop_reply};

/// What the handlers have done.
#[derive(Clone, Default)]
pub(super) struct Effects(Arc<Mutex<Vec<String>>>);

impl Effects {
    pub fn add(&self, effect: &str) {
        self.0.lock().unwrap().push(effect.to_owned());
    }

    pub async fn step(&self, attempt: &Attempt, name: &str) -> Result<(), Failure> {
        attempt
            .step(name, async {
                self.add(name);
                Ok(())
            })
            .await
    }

    pub fn all(&self) -> String {
        self.0.lock().unwrap().join(" ")
    }
}

pub(super) async fn until_waiting(queue: &Queue, id: &str, is_reason: impl Fn(Waiting) -> bool) {
    eventually(async || queue.waiting(id).await.is_ok_and(|reason| reason.is_some_and(&is_reason))).await;
}

pub(super) async fn until_asleep(queue: &Queue, id: &str) {
    until_waiting(queue, id, |reason| matches!(reason, Waiting::Snoozed { .. })).await;
}

#[tokio::test]
async fn a_handler_cannot_skip_a_sleep_and_the_steps_beside_it_end_first() {
    let (_, _, queue) = new_queue().await;
    let effects = Effects::default();
    let seen = effects.clone();
    tokio::spawn(queue.worker("w").run(async move |n, attempt: Attempt| {
        let slow = attempt.step("slow", async {
            tokio::time::sleep(Duration::from_millis(300)).await;
            effects.add("slow");
            Ok(())
        });
        let _ = tokio::join!(attempt.sleep("day", HOUR), slow);
        effects.add("awake");
        attempt.step("outer", async { attempt.sleep("inner", Duration::from_millis(50)).await }).await?;
        anyhow::Ok(n)
    }));
    queue.submit_with("a", &7, options().max_attempts(1)).await.unwrap();
    until_asleep(&queue, "a").await;
    assert_eq!(seen.all(), "slow");
    queue.start_now("a").await.unwrap();
    assert_eq!(soon(queue.wait("a")).await.unwrap(), 7);
    assert_eq!(seen.all().matches("slow").count(), 1);
}

#[tokio::test]
async fn a_blocking_handler_that_ignores_a_sleep_runs_no_later_step() {
    let (_, _, queue) = new_queue().await;
    let effects = Effects::default();
    let seen = effects.clone();
    tokio::spawn(queue.worker("w").run(blocking(move |n, attempt| {
        let runtime = tokio::runtime::Handle::current();
        let _ = runtime.block_on(attempt.sleep("day", HOUR));
        let _ = runtime.block_on(effects.step(&attempt, "later"));
        Ok(n)
    })));
    queue.submit("a", &7).await.unwrap();
    until_asleep(&queue, "a").await;
    assert_eq!(seen.all(), "");
}

#[tokio::test]
async fn a_failure_keeps_its_meaning_inside_other_errors() {
    let test = TestAttempt::new("a");
    let fails = async |(), attempt: Attempt| {
        let step = attempt.step::<()>("ship", async { Err(Failure::permanent("no stock")) });
        step.await.map_err(anyhow::Error::from).context("while shipping")
    };
    let failure = test.run((), fails).await.unwrap_err();
    assert!(failure.is_permanent() && failure.message() == "while shipping: no stock", "{failure:?}");
    let polls = async |(), _| Err::<(), Box<dyn std::error::Error>>(Failure::snooze(HOUR).into());
    assert_eq!(test.run((), polls).await.unwrap_err(), Failure::snooze(HOUR));
}

async fn await_payment(_: u32, attempt: Attempt) -> Result<u32, Failure> {
    let amount = attempt.event("paid", HOUR).await?.unwrap_or(0);
    Ok(amount + attempt.event("tip", Duration::from_millis(100)).await?.unwrap_or(1000))
}

#[tokio::test]
async fn an_event_is_kept_whenever_it_comes_and_its_first_value_stays() {
    let (_, _, queue) = new_queue().await;
    tokio::spawn(queue.worker("w").concurrency(8).run(await_payment));
    let orders = (0..100).map(async |n: u32| {
        let id = n.to_string();
        queue.submit(&id, &0).await?;
        tokio::time::sleep(Duration::from_millis(n.into())).await;
        assert!(queue.send_event(&id, "paid", &n).await? && !queue.send_event(&id, "paid", &500).await?);
        assert_eq!(queue.wait(&id).await?, 1000 + n);
        Ok::<_, JobError>(())
    });
    soon(try_join_all(orders)).await.unwrap();
    assert!(!queue.send_event("7", "paid", &1).await.unwrap());
    assert!(matches!(queue.send_event("7", "other", &1).await, Err(JobError::EventTooLate { .. })));
    assert!(matches!(queue.send_event("none", "paid", &1).await, Err(JobError::NotFound(_))));
    let large = queue.send_raw_event("7", "paid", &"x".repeat(MAX_EVENT_BYTES + 1)).await;
    assert!(matches!(large, Err(JobError::InvalidEvent(_))));
}

#[tokio::test]
async fn an_event_without_a_master_wakes_its_job_and_one_after_the_timeout_is_refused() {
    let (_, _, queue) = new_queue().await;
    let master = start_master(&queue);
    tokio::spawn(queue.worker("w").stand_for_master(false).run(async |n, attempt: Attempt| {
        let late: Option<u32> = attempt.event("late", Duration::ZERO).await?;
        Ok::<_, Failure>(late.unwrap_or(0) + await_payment(n, attempt).await?)
    }));
    queue.submit("a", &0).await.unwrap();
    until_waiting(&queue, "a", |reason| matches!(reason, Waiting::Event { name, .. } if name == "paid"))
        .await;
    queue.start_now("a").await.unwrap();
    eventually(async || queue.status("a").await.unwrap().snoozes == 2).await;
    stop(master).await;
    assert!(matches!(queue.send_event("a", "late", &500).await, Err(JobError::EventTooLate { .. })));
    for (name, value) in [("tip", 1), ("paid", 20)] {
        queue.send_event("a", name, &value).await.unwrap();
    }
    start_master(&queue);
    assert_eq!(soon(queue.wait("a")).await.unwrap(), 21);
}

/// Sums the results of two children that have half its number. Each of them is 1 at the end.
async fn split(n: u32, attempt: Attempt) -> Result<u32, Failure> {
    if n == 1 {
        return Ok(1);
    }
    Ok(attempt.children("half", [n / 2; 2].map(Child)).submit().await?.results().await?.iter().sum())
}

#[tokio::test]
async fn parents_wait_without_a_slot_of_their_worker_or_tenant() {
    let (_, _, queue) = new_queue().await;
    queue.limit_tenants(|limits| limits.concurrency = Some(1)).await.unwrap();
    tokio::spawn(queue.worker("w").run(split));
    // The second time, the IDs of the children are taken.
    for n in [8, 4] {
        queue.job("a", &n).tenant("acme").submit().await.unwrap();
        assert_eq!(soon(queue.wait("a")).await.unwrap(), n);
        queue.delete("a").await.unwrap();
    }
    let child = queue.status("a:child-half.1:child-half.0").await.unwrap();
    assert_eq!((child.tenant.as_deref(), child.parent.as_deref()), (Some("acme"), Some("a:child-half.1")));
    assert_eq!(queue.count().await.unwrap(), 14 + 6);
}

#[tokio::test]
async fn children_are_submitted_once_even_if_the_reply_is_lost() {
    let (zk, root, queue) = new_queue().await;
    let observer = Queue::new(&connect().await, &root);
    let gate = zk.testing().close_gate("jobs: checkpoint");
    tokio::spawn(queue.worker("w").run(split));
    queue.submit("a", &2).await.unwrap();
    drop_reply(&zk, gate, async || observer.count().await.unwrap() > 1).await;
    assert_eq!((soon(queue.wait("a")).await.unwrap(), queue.count().await.unwrap()), (2, 3));
}

#[tokio::test]
async fn cancel_and_retry_reach_the_children_but_not_a_failure_that_the_parent_has_handled() {
    let (_, _, queue) = new_queue().await;
    tokio::spawn(queue.worker("w").run(async |n, attempt: Attempt| match n {
        0 => {
            assert!(attempt.child("fails", &Child(1)).submit().await?.result().await.is_err());
            attempt.child("waits", &Child(2)).submit().await?.result().await
        }
        1 => Err(Failure::permanent("no")),
        _ => await_payment(n, attempt).await,
    }));
    queue.submit("a", &0).await.unwrap();
    until_waiting(&queue, "a:child-waits", |reason| matches!(reason, Waiting::Event { .. })).await;
    assert!(
        matches!(queue.retry("a:child-fails").await, Err(JobError::Undone { by: Some(by), .. }) if by == "a")
    );
    assert!(queue.cancel("a").await.unwrap());
    assert_eq!(queue.status("a:child-waits").await.unwrap().state, JobState::Cancelled);
    assert!(queue.retry("a").await.unwrap());
    queue.send_event("a:child-waits", "paid", &5).await.unwrap();
    assert_eq!(soon(queue.wait("a")).await.unwrap(), 1005);
    assert_eq!(queue.status("a:child-fails").await.unwrap().attempts, 1);
}

#[tokio::test]
async fn a_test_attempt_has_events_children_and_their_limits() {
    let test = TestAttempt::new("a").key("k");
    assert!(test.run(2, split).await.unwrap_err().is_snooze());
    assert_eq!(
        test.children(),
        [("a:child-half.0".to_owned(), Child(1)), ("a:child-half.1".to_owned(), Child(1))]
    );
    test.finish_child("a:child-half.0", &3);
    assert!(test.run(2, split).await.unwrap_err().is_snooze());
    test.fail_child("a:child-half.1", "no");
    assert_eq!(test.run(2, split).await, Err(Failure::permanent(r#"child "a:child-half.1" failed: no"#)));
    test.finish_child("a:child-half.1", &4);
    assert_eq!(test.run(2, split).await, Ok(7));

    test.send_event("paid", &5);
    assert_eq!(test.run(0, await_payment).await.unwrap_err().retry_delay(), Some(Duration::from_millis(100)));
    test.advance(HOUR);
    assert_eq!(test.run(0, await_payment).await, Ok(1005));
    for (failure, cause) in [
        (test.attempt().child("b", &Child(0)).key("k").submit().await, "parent's key"),
        (test.attempt().children("b", (0..1001).map(Child)).submit().await, "limit of 1000"),
        (test.attempt().child(&"b".repeat(200), &Child(0)).submit().await, "1 to 200 bytes"),
    ] {
        assert!(
            failure.as_ref().is_err_and(|it| it.is_permanent() && it.message().contains(cause)),
            "{failure:?}"
        );
    }
}

#[tokio::test]
async fn a_select_keeps_its_winner() {
    let handler = async |(), attempt: Attempt| {
        let is_paid = tokio::select! {
            biased;
            _ = attempt.sleep("deadline", HOUR) => false,
            _ = attempt.event::<()>("paid", 100 * HOUR) => true,
        };
        attempt.step("act", async { Ok(()) }).await.map(|()| is_paid)
    };
    for is_paid in [true, false] {
        let test = TestAttempt::new("a");
        assert!(test.run((), handler).await.unwrap_err().is_snooze());
        for sends in [is_paid, !is_paid] {
            if sends {
                test.send_event("paid", &())
            } else {
                test.advance(HOUR)
            }
            assert_eq!(test.run((), handler).await, Ok(is_paid));
        }
    }
}

#[tokio::test]
async fn a_loser_that_is_awaited_again_or_kept_changes_no_winner_and_holds_nothing_up() {
    let handler = async |(), attempt: Attempt| {
        let mut deadline = std::pin::pin!(attempt.sleep("deadline", HOUR));
        let is_late = tokio::select! {
            biased;
            _ = attempt.event::<()>("paid", 100 * HOUR) => false,
            _ = &mut deadline => true,
        };
        if is_late {
            attempt.event::<()>("paid", 100 * HOUR).await?;
        }
        attempt.sleep("later", 10 * HOUR).await.map(|()| is_late)
    };
    for is_late in [true, false] {
        let test = TestAttempt::new("a");
        for sends in [None, Some(!is_late), Some(is_late)] {
            sends
                .into_iter()
                .for_each(|sends| if sends { test.send_event("paid", &()) } else { test.advance(HOUR) });
            assert!(soon(test.run((), handler)).await.unwrap_err().is_snooze());
        }
        test.advance(10 * HOUR);
        assert_eq!(soon(test.run((), handler)).await, Ok(is_late));
    }
}

#[tokio::test]
async fn a_job_can_join_many_waits() {
    let (_, _, queue) = new_queue().await;
    tokio::spawn(queue.worker("w").concurrency(8).run(async |n, attempt: Attempt| {
        let part =
            async |index: u32| attempt.child(&index.to_string(), &Child(0)).submit().await?.result().await;
        Ok::<_, Failure>(1 + try_join_all((0..n).map(part).collect::<Vec<_>>()).await?.iter().sum::<u32>())
    }));
    queue.submit("a", &60).await.unwrap();
    assert_eq!(soon(queue.wait("a")).await.unwrap(), 61);
}

#[tokio::test]
async fn of_waits_that_are_over_together_one_event_wins_for_good() {
    let (_, _, queue) = new_queue().await;
    tokio::spawn(queue.worker("w").concurrency(8).run(async |_, attempt: Attempt| {
        let winner = tokio::select! {
            _ = attempt.sleep("deadline", HOUR) => 0,
            _ = attempt.event::<()>("approve", HOUR) => 1,
            _ = attempt.event::<()>("reject", HOUR) => 2,
        };
        let first = attempt.step("act", async { Ok(winner) }).await?;
        if attempt.snoozes() < 5 { Err(Failure::snooze(Duration::ZERO)) } else { Ok(first * winner) }
    }));
    let ids = Vec::from_iter((0..30).map(|n| n.to_string()));
    for id in &ids {
        queue.submit(id, &0).await.unwrap();
        until_waiting(&queue, id, |reason| matches!(reason, Waiting::Event { .. })).await;
    }
    queue.pause().await.unwrap();
    queue.start_many(&ids).await.unwrap();
    for (id, name) in ids.iter().flat_map(|id| [(id, "approve"), (id, "reject")]) {
        queue.send_event(id, name, &()).await.unwrap();
    }
    queue.resume().await.unwrap();
    let products = soon(try_join_all(ids.iter().map(|id| queue.wait(id)))).await.unwrap();
    assert!(products.iter().all(|product| [1, 4].contains(product)), "{products:?}");
}

#[tokio::test]
async fn a_parent_that_is_cancelled_in_its_first_attempt_is_retried_with_its_child() {
    let (_, _, queue) = new_queue().await;
    queue.submit("a", &0).await.unwrap();
    let mut worker = ManualWorker::start(queue.worker("w"));
    let (attempt, _reply) = worker.next().await;
    attempt.child("b", &Child(0)).options(options().delay(HOUR)).submit().await.unwrap();
    assert!(queue.cancel("a").await.unwrap() && queue.retry("a").await.unwrap());
    assert_eq!(queue.status("a:child-b").await.unwrap().state, JobState::Pending);

    // The child goes on after its parent has succeeded.
    worker.next().await.1.send(Ok(0)).unwrap();
    soon(queue.wait("a")).await.unwrap();
    assert!(queue.cancel_all(false).await.unwrap().is_empty());
}

#[tokio::test]
async fn a_recorded_step_renews_the_attempts() {
    let (_, _, queue) = new_queue().await;
    tokio::spawn(queue.worker("w").run(async |_, attempt: Attempt| {
        for step in 1..=5 {
            let flaky = async { if attempt.number() == step { Err("down".into()) } else { Ok(()) } };
            attempt.step(&step.to_string(), flaky).await?;
        }
        Ok::<_, Failure>(attempt.number())
    }));
    queue.submit_with("a", &0, options().max_attempts(2)).await.unwrap();
    assert_eq!(soon(queue.wait("a")).await.unwrap(), 6);
}

#[tokio::test]
async fn a_recorded_step_renews_the_timeout_of_the_worker_and_of_the_master() {
    let (_, _, queue) = new_queue().await;
    tokio::spawn(queue.worker("w").run(async |n, attempt: Attempt| {
        // The master allows five seconds more.
        for step in 0..90 {
            let pause = async {
                tokio::time::sleep(Duration::from_millis(100)).await;
                Ok(())
            };
            attempt.step(&step.to_string(), pause).await?;
        }
        Ok::<_, Failure>(n)
    }));
    queue.submit_with("a", &1, options().max_attempts(1).timeout(Duration::from_secs(3))).await.unwrap();
    assert_eq!(tokio::time::timeout(HOUR / 30, queue.wait("a")).await.unwrap().unwrap(), 1);
}

#[tokio::test]
async fn a_draining_worker_leaves_at_the_next_step() {
    let (_, _, queue) = new_queue().await;
    let ((drain, draining), (effects, release)) =
        (oneshot::channel::<()>(), (Effects::default(), Arc::new(Notify::new())));
    let (seen, released) = (effects.clone(), release.clone());
    let handler = async move |n, attempt: Attempt| {
        let first = async {
            effects.add("first");
            released.notified().await;
            Ok(())
        };
        attempt.step("first", first).await?;
        effects.step(&attempt, "second").await.map(|()| n)
    };
    let old = tokio::spawn(queue.worker("old").run_until(async { drop(draining.await) }, handler.clone()));
    queue.submit_with("a", &1, options().max_attempts(1)).await.unwrap();
    eventually(async || seen.all() == "first").await;
    drop(drain);
    eventually(async || queue.workers().await.unwrap()[0].draining).await;
    release.notify_one();
    soon(old).await.unwrap().unwrap();
    assert_eq!(seen.all(), "first");
    tokio::spawn(queue.worker("new").run(handler));
    assert_eq!((soon(queue.wait("a")).await.unwrap(), seen.all()), (1, "first second".to_owned()));
}

#[tokio::test]
async fn the_timeline_and_the_log_outlast_a_success_and_can_be_followed() {
    let _subscriber = tracing::subscriber::set_default(tracing_subscriber::registry().with(log_layer()));
    let (_, _, queue) = new_queue().await;
    tokio::spawn(queue.worker("w").run(async |n, attempt: Attempt| {
        let charge = async {
            tracing::debug!("too fine");
            tracing::warn!(attempt = attempt.number(), "charging");
            if attempt.number() == 1 { Err("down".into()) } else { Ok(()) }
        };
        attempt.step("charge", charge).await?;
        await_payment(n, attempt).await
    }));
    queue.submit("a", &0).await.unwrap();
    let mut lines = queue.follow_log("a");
    for expected in ["WARN charging attempt=1", "WARN charging attempt=2"] {
        assert_eq!(soon(lines.try_next()).await.unwrap().unwrap().text, expected);
    }
    until_waiting(&queue, "a", |reason| matches!(reason, Waiting::Event { .. })).await;
    queue.send_event("a", "tip", &1).await.unwrap();
    queue.send_event("a", "paid", &1).await.unwrap();
    assert_eq!(soon(lines.try_next()).await.unwrap(), None);
    let timeline = queue.details("a").await.unwrap().timeline;
    assert!(timeline.iter().all(|span| span.ended_ms >= Some(span.started_ms)), "{timeline:?}");
    let of_kind = |is_attempt| {
        let spans = timeline.iter().filter(|span| (span.kind == SpanKind::Attempt) == is_attempt);
        Vec::from_iter(spans.map(|span| span.outcome.as_deref().unwrap_or(&span.name))).join(" ")
    };
    assert_eq!((&*of_kind(true), &*of_kind(false)), ("failed suspended succeeded", "failed charge paid tip"));
}

#[tokio::test]
async fn a_running_job_shows_its_progress_its_step_and_the_end_of_its_log() {
    let (_, _, queue) = new_queue().await;
    queue.submit("a", &0).await.unwrap();
    let mut updates = queue.follow("a");
    assert_eq!(updates.try_next().await.unwrap().unwrap().state, JobState::Pending);
    let mut worker = ManualWorker::start(queue.worker("w"));
    let (attempt, reply) = worker.next().await;
    assert_eq!(soon(updates.try_next()).await.unwrap().unwrap().state, JobState::Running);
    attempt.progress("half").await.unwrap();
    assert_eq!(soon(updates.try_next()).await.unwrap().unwrap().progress.as_deref(), Some("half"));
    (0..10_000).for_each(|line| attempt.log(line.to_string()));
    tokio::select! {
        _ = attempt.step::<()>("slow", pending()) => unreachable!(),
        () = eventually(async || queue.details("a").await.unwrap().timeline.iter().any(|span| span.name == "slow")) => {}
    }
    let log = queue.log("a").await.unwrap();
    assert_eq!(
        (log.len(), log[log.len() - 1].number, &*log[log.len() - 1].text),
        (MAX_LOG_BYTES / 54, 9999, "9999")
    );
    reply.send(Err(Failure::permanent("no"))).unwrap();
    error_of(&queue, "a").await;
    assert_eq!(
        Vec::from_iter(updates.try_collect::<Vec<_>>().await.unwrap().iter().map(|job| job.state)),
        [JobState::Failed]
    );
}

#[tokio::test]
async fn the_jobs_of_a_tenant_can_be_paused_and_cancelled() {
    let (_, _, queue) = new_queue().await;
    queue.limit_tenant("acme", |limits| limits.paused = true).await.unwrap();
    assert!(matches!(
        queue.limit_tenants(|limits| limits.weight = Some(0)).await,
        Err(JobError::InvalidLimits(_))
    ));
    for (id, tenant) in [("a", "acme"), ("b", "other"), ("c", "other")] {
        queue.job(id, &0).tenant(tenant).submit().await.unwrap();
    }
    queue.limit_tenants(|limits| limits.concurrency = Some(1)).await.unwrap();
    let mut worker = ManualWorker::start(queue.worker("w").concurrency(3));
    let (attempt, _reply) = worker.next().await;
    assert_eq!((attempt.job_id(), attempt.tenant()), ("b", Some("other")));
    assert_eq!(queue.waiting("a").await.unwrap(), Some(Waiting::TenantPaused));
    assert_eq!(queue.waiting("c").await.unwrap(), Some(Waiting::TenantLimit));
    assert_eq!(queue.cancel_tenant("other", true).await.unwrap(), ["c", "b"]);
    queue.limit_tenant("acme", |limits| limits.paused = false).await.unwrap();
    assert_eq!(worker.next().await.0.job_id(), "a");
    assert!(queue.tenants().await.unwrap().exceptions.is_empty());
}
