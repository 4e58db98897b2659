//! Compensation, version mismatches, and what an operator's actions do to a workflow.

use std::future::pending;
use std::time::Duration;

use tokio::task::JoinHandle;
use zk_recipes::jobs::{Attempt, Failure, JobError, JobState, MAX_CHECKPOINT_BYTES, Waiting};
use zk_test_support::{eventually, soon};

use super::workflows::{Effects, until_asleep, until_waiting};
use super::{Child, HOUR, Queue, error_of, new_queue, options, start_master, stop};

const FAILS: u32 = 0;
const SLEEPS: u32 = 1;
const HANGS_IN_CHARGE: u32 = 2;
const HANGS_IN_SHIP: u32 = 3;
const HAS_CHILD: u32 = 4;
/// These hang in `ship` too.
const SELECTS: u32 = 5;
const TOLERATES_A_FAILURE: u32 = 6;
const LEAVES_A_CHILD: u32 = 10;
const LOSES_THE_REPLY_OF_SHIP: u32 = 7;
const STOPS_IN_CHARGE: u32 = 8;
const FILLS_THE_CHECKPOINT: u32 = 9;

async fn order(effects: Effects, kind: u32, attempt: Attempt) -> Result<u32, Failure> {
    let call = async |name: &str, hangs: bool| {
        effects.add(name);
        if hangs && attempt.number() == 1 { pending().await } else { Ok(()) }
    };
    if kind == STOPS_IN_CHARGE && !attempt.is_cancelled() {
        let stopped = Failure::worker_fault("it was stopped").retry_after(HOUR);
        attempt.step::<()>("charge", async { call("charge", false).await.and(Err(stopped)) }).await?;
    }
    attempt.step("charge", call("charge", kind == HANGS_IN_CHARGE)).await?;
    match kind {
        FAILS => return Err("no stock".into()),
        SLEEPS => attempt.sleep("day", HOUR).await?,
        HAS_CHILD => drop(attempt.child("part", &Child(SLEEPS)).submit().await?.outcomes().await?),
        LEAVES_A_CHILD => drop(attempt.child("part", &Child(SLEEPS)).submit().await?),
        SELECTS => tokio::select! {
            biased;
            _ = attempt.sleep("day", HOUR) => unreachable!(),
            _ = attempt.event::<()>("paid", Duration::ZERO) => {}
        },
        TOLERATES_A_FAILURE => drop(attempt.step::<()>("mail", async { Err("down".into()) }).await),
        LOSES_THE_REPLY_OF_SHIP if attempt.number() <= 2 => {
            let lost = Failure::from("timed out").retry_after(if attempt.is_cancelled() {
                Duration::ZERO
            } else {
                HOUR
            });
            attempt.step::<()>("ship", async { call("ship", false).await.and(Err(lost)) }).await?;
        }
        FILLS_THE_CHECKPOINT => {
            attempt.step("large", async { Ok("x".repeat(MAX_CHECKPOINT_BYTES - 130)) }).await?;
            attempt.step("more", async { Ok("x".repeat(130)) }).await?;
        }
        _ => {}
    }
    attempt
        .step(
            "ship",
            call("ship", [HANGS_IN_SHIP, SELECTS, TOLERATES_A_FAILURE, LEAVES_A_CHILD].contains(&kind)),
        )
        .await
        .map(|()| kind)
}

fn start_shop(queue: &Queue) -> (Effects, JoinHandle<Result<(), JobError>>) {
    let effects = Effects::default();
    let (handler, undoer) = (effects.clone(), effects.clone());
    let refund = async move |_, attempt: Attempt| {
        if attempt.recorded::<()>("charge").await?.is_some() {
            undoer.step(&attempt, &format!("refund-{}", attempt.job_id())).await?;
        }
        Ok::<_, Failure>(())
    };
    let worker =
        queue.worker("w").compensation(refund).run(move |kind, attempt| order(handler, kind, attempt));
    (effects, tokio::spawn(worker))
}

#[tokio::test]
async fn a_failed_job_is_compensated_until_that_succeeds_and_is_never_retried() {
    let (_, _, queue) = new_queue().await;
    let effects = Effects::default();
    let (handler, undoer) = (effects.clone(), effects.clone());
    let refund = async move |_, attempt: Attempt| {
        assert_eq!((attempt.error(), attempt.is_cancelled()), (Some("no stock"), false));
        assert!(attempt.has_begun("charge").await? && !attempt.has_begun("ship").await?);
        // Its names are apart from the handler's.
        undoer.step(&attempt, "charge").await?;
        undoer.add("refund");
        if undoer.all().ends_with("refund refund") {
            Ok(())
        } else {
            Err(Failure::permanent("the bank is down"))
        }
    };
    tokio::spawn(
        queue.worker("w").compensation(refund).run(move |kind, attempt| order(handler, kind, attempt)),
    );
    queue.submit_with("a", &FAILS, options().max_attempts(1)).await.unwrap();
    assert_eq!(error_of(&queue, "a").await, r#"job "a" failed: no stock"#);
    assert_eq!(effects.all(), "charge charge refund refund");
    assert!(matches!(queue.retry_failed().await.unwrap()[..], [(_, Err(JobError::Undone { by: None, .. }))]));
    let totals = queue.activity().await.unwrap().totals;
    assert_eq!((totals.failed, totals.cancelled, totals.succeeded), (1, 0, 0));
}

#[tokio::test]
async fn a_cancellation_completes_the_step_that_has_begun() {
    for (kind, begun, expected, state) in [
        (HANGS_IN_CHARGE, "charge", "charge charge refund-a", JobState::Cancelled),
        (HANGS_IN_SHIP, "charge ship", "charge ship ship", JobState::Succeeded),
        (SELECTS, "charge ship", "charge ship ship", JobState::Succeeded),
        (TOLERATES_A_FAILURE, "charge ship", "charge ship ship", JobState::Succeeded),
        (LOSES_THE_REPLY_OF_SHIP, "charge ship", "charge ship ship ship", JobState::Succeeded),
        (STOPS_IN_CHARGE, "charge", "charge charge refund-a", JobState::Cancelled),
        (LEAVES_A_CHILD, "charge ship", "charge ship ship refund-a", JobState::Cancelled),
        (SLEEPS, "charge", "charge refund-a", JobState::Cancelled),
        (HAS_CHILD, "charge charge", "charge charge refund-a:child-part refund-a", JobState::Cancelled),
    ] {
        let (_, _, queue) = new_queue().await;
        let (effects, _) = start_shop(&queue);
        queue.submit("a", &kind).await.unwrap();
        eventually(async || effects.all() == begun).await;
        match kind {
            SLEEPS => until_asleep(&queue, "a").await,
            LOSES_THE_REPLY_OF_SHIP | STOPS_IN_CHARGE => {
                eventually(async || queue.status("a").await.unwrap().error.is_some()).await;
            }
            HAS_CHILD => until_asleep(&queue, "a:child-part").await,
            _ => {}
        }
        assert!(queue.cancel("a").await.unwrap());
        drop(soon(queue.wait("a")).await);
        assert_eq!((&*effects.all(), queue.status("a").await.unwrap().state), (expected, state));
    }
}

#[tokio::test]
async fn a_job_that_has_not_started_is_not_compensated_and_one_that_has_waits_for_a_compensation() {
    let (_, _, queue) = new_queue().await;
    start_master(&queue);
    let (_, shop) = start_shop(&queue);
    queue.submit("a", &SLEEPS).await.unwrap();
    queue.submit_with("later", &SLEEPS, options().delay(HOUR)).await.unwrap();
    until_asleep(&queue, "a").await;
    stop(shop).await;
    eventually(async || queue.workers().await.unwrap().is_empty()).await;
    tokio::spawn(queue.worker("plain").run(|kind, attempt| order(Effects::default(), kind, attempt)));
    assert_eq!(queue.cancel_all(true).await.unwrap(), ["a", "later"]);
    until_waiting(&queue, "a", |reason| reason == Waiting::NoCompensation).await;
    let (effects, _) = start_shop(&queue);
    error_of(&queue, "a").await;
    assert!(queue.retry("later").await.unwrap());
    assert_eq!(effects.all(), "refund-a");
}

#[tokio::test]
async fn bulk_actions_leave_a_started_workflow_and_its_reaction_alone() {
    let (_, _, queue) = new_queue().await;
    let effects = Effects::default();
    let handler = effects.clone();
    tokio::spawn(queue.worker("w").run(move |kind, attempt| order(handler, kind, attempt)));
    queue.submit("a", &HAS_CHILD).await.unwrap();
    queue.job("refund", &SLEEPS).after_failed(["a"]).submit().await.unwrap();
    queue.submit_with("later", &SLEEPS, options().delay(HOUR)).await.unwrap();
    until_asleep(&queue, "a:child-part").await;
    assert_eq!(queue.cancel_all(false).await.unwrap(), ["later"]);
    let ids = ["a", "a:child-part", "refund"].map(str::to_owned);
    let results = queue.delete_many(&ids, Some(JobState::Pending)).await.unwrap();
    assert!(results.iter().all(|result| matches!(result, Err(JobError::UnderWay(_)))), "{results:?}");

    assert_eq!(queue.cancel_all(true).await.unwrap(), ["a", "a:child-part"]);
    until_asleep(&queue, "refund").await;
    assert!(matches!(queue.delete_if("a", JobState::Cancelled).await, Err(JobError::UnderWay(_))));
    assert!(matches!(queue.retry("a").await, Err(JobError::Undone { by: Some(by), .. }) if by == "refund"));
    assert_eq!(queue.stats().await.unwrap().cancelled, 3);
}

#[tokio::test]
async fn a_result_that_no_longer_decodes_waits_for_another_worker_and_is_not_compensated() {
    let (_, _, queue) = new_queue().await;
    start_master(&queue);
    let (_, old) = start_shop(&queue);
    queue.submit_with("a", &SLEEPS, options().max_attempts(1)).await.unwrap();
    until_asleep(&queue, "a").await;
    stop(old).await;
    let new = queue.worker("new").compensation(async |_, _| Err("it must not be compensated"));
    tokio::spawn(new.run(async |n, attempt: Attempt| {
        Ok::<_, Failure>(attempt.step("charge", async { Ok(n) }).await.unwrap_or_default())
    }));
    queue.start_now("a").await.unwrap();
    until_waiting(&queue, "a", |reason| reason == Waiting::VersionMismatch).await;
    tokio::time::sleep(Duration::from_millis(200)).await;
    let job = queue.status("a").await.unwrap();
    assert!(!job.is_undone && job.error.as_ref().unwrap().contains("version mismatch"), "{job:?}");
    let (effects, _) = start_shop(&queue);
    assert_eq!((soon(queue.wait("a")).await.unwrap(), &*effects.all()), (SLEEPS, "ship"));
}

#[tokio::test]
async fn a_full_checkpoint_leaves_room_for_the_compensation() {
    let (_, _, queue) = new_queue().await;
    let (effects, _) = start_shop(&queue);
    let id = "a".repeat(150);
    queue.submit(&id, &FILLS_THE_CHECKPOINT).await.unwrap();
    assert!(error_of(&queue, &id).await.contains(r#"step "more" cannot be recorded"#));
    assert_eq!(effects.all(), format!("charge refund-{id}"));
}

#[tokio::test]
async fn a_cancellation_ends_a_version_mismatch_with_a_compensation_that_was_deployed_later() {
    let (_, _, queue) = new_queue().await;
    start_master(&queue);
    let old = tokio::spawn(queue.worker("old").run(|kind, attempt| order(Effects::default(), kind, attempt)));
    queue.submit("a", &SLEEPS).await.unwrap();
    until_asleep(&queue, "a").await;
    stop(old).await;
    let effects = Effects::default();
    let undoer = effects.clone();
    let new = queue
        .worker("new")
        .compensation(async move |_, attempt: Attempt| undoer.step(&attempt, "refund").await);
    tokio::spawn(new.run(async |n, attempt: Attempt| attempt.step("charge", async { Ok(n) }).await));
    eventually(async || queue.workers().await.unwrap().iter().any(|worker| worker.name == "new")).await;
    assert!(queue.cancel("a").await.unwrap());
    error_of(&queue, "a").await;
    assert_eq!(effects.all(), "refund");
}

#[tokio::test]
async fn a_compensation_keeps_its_children_and_replaces_those_that_fail() {
    let (_, _, queue) = new_queue().await;
    let effects = Effects::default();
    let handler = effects.clone();
    let refund = async |kind, attempt: Attempt| match kind {
        FAILS => attempt.child("refund", &Child(SLEEPS)).submit().await?.result().await.map(drop),
        _ => Ok(()),
    };
    tokio::spawn(
        queue.worker("w").compensation(refund).run(move |kind, attempt| order(handler, kind, attempt)),
    );
    queue.submit_with("a", &FAILS, options().max_attempts(1)).await.unwrap();
    until_asleep(&queue, "a:child-refund").await;
    assert!(queue.cancel_all(true).await.unwrap().is_empty());
    assert!(queue.cancel("a:child-refund").await.unwrap());
    eventually(async || queue.count().await.unwrap() == 3).await;
    let second = queue.list().await.unwrap().remove(2).id;
    until_asleep(&queue, &second).await;
    queue.start_now(&second).await.unwrap();
    assert!(error_of(&queue, "a").await.ends_with("no stock") && effects.all().ends_with("ship"));
}

#[tokio::test]
async fn an_event_for_a_cancelled_job_is_refused_or_reaches_its_compensation() {
    let (_, _, queue) = new_queue().await;
    let effects = Effects::default();
    let undoer = effects.clone();
    let refund = async move |_, attempt: Attempt| {
        undoer.add(&format!("{:?}", attempt.recorded::<u32>("paid").await?));
        assert_eq!(attempt.recorded::<u32>("later").await?, None);
        attempt.event::<()>("refunded", HOUR).await.map(drop)
    };
    tokio::spawn(queue.worker("w").compensation(refund).run(async |n, attempt: Attempt| {
        tokio::try_join!(attempt.event::<u32>("paid", HOUR), attempt.event::<u32>("tip", HOUR)).map(|_| n)
    }));
    queue.submit("a", &0).await.unwrap();
    until_waiting(&queue, "a", |reason| matches!(reason, Waiting::Event { .. })).await;
    queue.pause().await.unwrap();
    assert!(queue.send_event("a", "paid", &5).await.unwrap() && queue.cancel("a").await.unwrap());
    queue.resume().await.unwrap();
    until_waiting(&queue, "a", |reason| matches!(reason, Waiting::Event { name, .. } if name == "refunded"))
        .await;
    for name in ["tip", "later"] {
        assert!(matches!(queue.send_event("a", name, &1).await, Err(JobError::EventTooLate { .. })));
    }
    queue.send_event("a", "refunded", &()).await.unwrap();
    error_of(&queue, "a").await;
    assert_eq!(effects.all(), "Some(5) Some(5)");
    let timeline = queue.details("a").await.unwrap().timeline;
    assert!(timeline.iter().any(|span| span.name == "tip" && span.outcome.as_deref() == Some("cut off")));
}
