//! `Service`: its start, its stop, what it knows of itself, and its schedules.

use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::time::sleep;
use zk_client::{Client, SessionState};
use zk_recipes::jobs::{Attempt, Job, JobState, Jobs, Schedule};
use zk_recipes::{Health, Held, Registered, Service, ServiceBuilder, Shards, Singleton, TaskCtx};
use zk_test_support::{eventually, soon};

use crate::fixtures::{children, connect, end_session, fresh_path, make_read_only};

const NEVER: Duration = Duration::from_secs(3600);
/// Long enough for something that must not happen to happen.
const MOMENT: Duration = Duration::from_millis(300);

#[derive(Serialize, Deserialize)]
struct Work;

impl Job for Work {
    const KIND: &str = "work";
    type Output = ();
}

#[derive(Clone, Default)]
struct Log(Arc<Mutex<Vec<&'static str>>>);

impl Log {
    /// Notes an end that takes a moment, so that it would come late if the service did not wait for it.
    async fn end(&self, part: &'static str, time: Duration) -> anyhow::Result<()> {
        sleep(time).await;
        self.0.lock().push(part);
        Ok(())
    }
}

impl Registered for Log {
    async fn withdraw(self) -> Result<(), Box<dyn std::error::Error + Send + Sync>> {
        Ok(self.end("unregistered", MOMENT).await?)
    }
}

async fn lead(log: Log, ctx: TaskCtx) -> anyhow::Result<()> {
    ctx.stop_requested().await;
    log.end("handed over", MOMENT / 2).await
}

async fn hang<S>(_: S, _: Work, _: Attempt) -> anyhow::Result<()> {
    pending().await
}

#[tokio::test]
async fn a_service_knows_what_it_runs_and_stops_in_order() {
    let (zk, path, log) = (connect().await, fresh_path("service"), Log::default());
    let (one, many, jobs) =
        (format!("{path}/one"), format!("{path}/many"), Jobs::new(&zk, &format!("{path}/jobs")));
    let (registration, observer, (finish, finished)) =
        (log.clone(), jobs.clone(), tokio::sync::watch::channel(false));
    let work = async move |log: Log, _: Work, _| {
        finished.clone().wait_for(|finished| *finished).await.map(drop)?;
        log.end("drained", MOMENT).await
    };
    let service = Service::builder(&zk, "shop", "ann", log.clone())
        .register(async move {
            assert_eq!(observer.workers().await?.len(), 1, "the other parts have started");
            anyhow::Ok(registration)
        })
        .handle(&jobs, work, 1)
        .singleton(Singleton::new(&zk, &one, "ann"), lead)
        .shards(Shards::new(&zk, &many, ["a"], "ann"), async |log, _, ctx| lead(log, ctx).await)
        .task("server", async move |log: Log, health: Health| {
            health.stop_requested().await;
            finish.send_replace(true);
            log.end("served", Duration::ZERO).await
        })
        .start();
    assert!(!service.is_ready());
    soon(service.ready()).await.unwrap();
    jobs.submit("job", &Work).await.unwrap();
    let health = service.health();
    eventually(async || {
        health.leads(&one) && health.has_shard(&many, "a") && !health.status().jobs.is_empty()
    })
    .await;
    let expected = serde_json::json!({
        "is_ready": true, "is_stopping": false, "is_connected": true, "leads": [one], "shards": { &many: ["a"] },
        "jobs": [{ "id": "job", "kind": "work" }],
    });
    assert_eq!(serde_json::json!(health.status()), expected);

    soon(service.stop()).await.unwrap();
    assert_eq!(*log.0.lock(), ["unregistered", "handed over", "handed over", "served", "drained"]);
    assert!(zk.state() == SessionState::Closed && !health.is_ready() && !health.leads(&one));
    soon(Jobs::new(&connect().await, &format!("{path}/jobs")).wait::<Work>("job")).await.unwrap();
}

#[tokio::test]
async fn the_deadline_drops_what_does_not_stop_and_charges_no_job() {
    let (zk, path) = (connect().await, fresh_path("service-deadline"));
    let (jobs, (alive, dropped)) =
        (Jobs::new(&connect().await, &path), tokio::sync::oneshot::channel::<()>());
    let service = Service::builder(&zk, "shop", "ann", ())
        .deadline(Duration::from_secs(2))
        .handle(&Jobs::new(&zk, &path), hang, 1)
        .singleton(Singleton::new(&zk, &format!("{path}-one"), "ann").grace(NEVER), async |(), _| {
            pending::<anyhow::Result<()>>().await
        })
        .task("stubborn", async move |(), _| {
            let _alive = alive;
            pending::<()>().await;
        })
        .start();
    jobs.submit("job", &Work).await.unwrap();
    eventually(async || service.status().jobs.len() == 1 && service.status().leads.len() == 1).await;
    soon(service.stop()).await.unwrap();
    soon(dropped).await.unwrap_err();
    tokio::spawn(jobs.worker("ben", ()).handle(async |(), _: Work, _| anyhow::Ok(()), 1).run());
    soon(jobs.wait::<Work>("job")).await.unwrap();
    let job = jobs.details("job").await.unwrap();
    assert_eq!((job.status.state, job.failures, job.interruptions), (JobState::Succeeded, 0, 0));
}

#[tokio::test]
async fn the_deadline_lets_no_successor_in_while_work_retains_the_node() {
    let (zk, observer, path) = (connect().await, connect().await, fresh_path("service-retained"));
    let (sender, mut retained) = tokio::sync::mpsc::unbounded_channel();
    let service = Service::builder(&zk, "shop", "ann", ())
        .deadline(Duration::from_secs(1))
        .singleton(Singleton::new(&zk, &path, "ann"), async move |(), ctx: TaskCtx| {
            sender.send((ctx.path().to_owned(), ctx.retain_node()))?;
            ctx.stop_requested().await;
            anyhow::Ok(())
        })
        .start();
    let (node, work) = soon(retained.recv()).await.unwrap();
    soon(service.stop()).await.unwrap();
    sleep(MOMENT).await;
    assert!(observer.exists(&node).await.unwrap().is_some());
    drop(work);
    eventually(async || observer.exists(&node).await.unwrap().is_none()).await;
    eventually(async || zk.state() == SessionState::Closed).await;
}

#[tokio::test]
async fn a_close_waits_for_the_retained_node_of_a_running_task() {
    let (zk, observer, path) = (connect().await, connect().await, fresh_path("service-closed"));
    let (sender, mut retained) = tokio::sync::mpsc::unbounded_channel();
    tokio::spawn(Shards::new(&zk, &path, ["a"], "ann").run(async move |_, ctx: TaskCtx| {
        sender.send((ctx.path().to_owned(), ctx.retain_node()))?;
        ctx.stop_requested().await;
        anyhow::Ok(())
    }));
    let (node, work) = soon(retained.recv()).await.unwrap();
    let close = tokio::spawn(async move { zk.close().await });
    sleep(MOMENT).await;
    assert!(observer.exists(&node).await.unwrap().is_some());
    drop(work);
    soon(close).await.unwrap().unwrap();
    assert_eq!(observer.linearizable().exists(&node).await.unwrap(), None);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_close_waits_for_the_destructors_of_work_that_is_parked() {
    struct Flush(Arc<std::sync::Barrier>);
    impl Drop for Flush {
        fn drop(&mut self) {
            tokio::task::block_in_place(|| self.0.wait());
        }
    }
    for is_spawned in [false, true] {
        let (zk, observer, path) = (connect().await, connect().await, fresh_path("service-parked"));
        let ((sender, mut nodes), flushed) =
            (tokio::sync::mpsc::unbounded_channel(), Arc::new(std::sync::Barrier::new(2)));
        let own = flushed.clone();
        tokio::spawn(Singleton::new(&zk, &path, "ann").run(async move |ctx: TaskCtx| {
            let node = ctx.path().to_owned();
            let work = async move {
                let _flush = Flush(own);
                sender.send(node).unwrap();
                pending::<()>().await;
            };
            if is_spawned { drop(tokio::spawn(ctx.while_held(work)).await) } else { work.await }
        }));
        let node = soon(nodes.recv()).await.unwrap();
        sleep(MOMENT).await;
        let close = tokio::spawn(async move { zk.close().await });
        sleep(MOMENT).await;
        let is_retained = observer.exists(&node).await.unwrap().is_some();
        flushed.wait();
        soon(close).await.unwrap().unwrap();
        assert!(is_retained, "spawned: {is_spawned}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_close_waits_for_work_that_is_in_a_blocking_step() {
    for is_spawned in [false, true] {
        let (zk, observer, path) = (connect().await, connect().await, fresh_path("service-blocked"));
        let ((sender, mut nodes), step) =
            (tokio::sync::mpsc::unbounded_channel(), Arc::new(std::sync::Barrier::new(2)));
        let own_step = step.clone();
        tokio::spawn(Singleton::new(&zk, &path, "ann").run(async move |ctx: TaskCtx| {
            let node = ctx.path().to_owned();
            let work = async move {
                sender.send(node).unwrap();
                tokio::task::block_in_place(|| own_step.wait());
            };
            if is_spawned { drop(tokio::spawn(ctx.while_held(work)).await) } else { work.await }
        }));
        let node = soon(nodes.recv()).await.unwrap();
        let close = tokio::spawn(async move { zk.close().await });
        sleep(MOMENT).await;
        let is_retained = observer.exists(&node).await.unwrap().is_some();
        step.wait();
        soon(close).await.unwrap().unwrap();
        assert!(is_retained, "spawned: {is_spawned}");
    }
}

#[tokio::test]
async fn a_singleton_that_is_no_longer_polled_does_not_block_a_close() {
    let (zk, path, leads) = (connect().await, fresh_path("service-unpolled"), tokio::sync::Notify::new());
    let mut run = Box::pin(Singleton::new(&zk, &path, "ann").run(async |ctx: TaskCtx| {
        leads.notify_one();
        ctx.while_held(pending::<()>()).await
    }));
    tokio::select! {
        ended = &mut run => panic!("{ended:?}"),
        () = leads.notified() => soon(zk.close()).await.unwrap(),
    }
}

#[tokio::test]
async fn the_first_permanent_error_stops_the_other_parts_in_order() {
    let (zk, path, log) = (connect().await, fresh_path("service-error"), Log::default());
    let one = format!("{path}/one");
    let service = Service::builder(&zk, "shop", "ann", log.clone())
        .singleton(Singleton::new(&zk, &one, "ann"), lead)
        .task("server", async move |_, health: Health| {
            while !health.leads(&one) {
                sleep(Duration::from_millis(10)).await;
            }
            Err(anyhow::anyhow!("no port").context("cannot listen"))
        })
        .start();
    let error = soon(service.run_until(pending())).await.unwrap_err();
    assert_eq!(error.to_string(), r#"the task "server" has failed: cannot listen: no port"#);
    assert_eq!(*log.0.lock(), ["handed over"]);

    let zk = connect().await;
    make_read_only(&zk, &path).await;
    let service = Service::builder(&zk, "shop", "ann", log)
        .singleton(Singleton::new(&zk, &format!("{path}/two"), "ann"), lead)
        .start();
    assert!(soon(service.ready()).await.unwrap_err().part.ends_with("/two") && !service.is_ready());
    assert_eq!(zk.state(), SessionState::Closed, "the error comes after the orderly stop");
}

/// A replica whose schedules have these names and hours.
fn declare(zk: &Client, path: &str, service: &str, schedules: &[(&str, u8)]) -> ServiceBuilder<()> {
    let jobs = Jobs::new(zk, path);
    let builder = Service::builder(zk, service, "replica", ()).schedule_linger(NEVER).handle(&jobs, hang, 1);
    schedules.iter().fold(builder, |builder, (name, hour)| {
        builder.schedule(&jobs, name, &Schedule::cron(&format!("0 {hour} 1 1 *")).unwrap(), &Work)
    })
}

async fn ready(builder: ServiceBuilder<()>) -> Service {
    let service = builder.start();
    soon(service.ready()).await.unwrap();
    service
}

async fn stored(jobs: &Jobs) -> String {
    let schedules = jobs.schedules().await.unwrap().into_iter();
    Vec::from_iter(schedules.map(|schedule| format!("{} {}", schedule.name, &schedule.cron[2..3]))).join(", ")
}

#[tokio::test]
async fn schedules_follow_the_running_versions_without_flapping() {
    let (zk, path) = (connect().await, fresh_path("service-schedules"));
    let (jobs, old, new) = (Jobs::new(&zk, &path), [("kept", 1), ("old", 1)], [("kept", 2), ("new", 2)]);
    jobs.schedule("by-hand", &Schedule::cron("0 9 1 1 *").unwrap(), &Work).await.unwrap();
    let _other = ready(declare(&connect().await, &path, "other", &[("theirs", 8)])).await;
    let first = ready(declare(&connect().await, &path, "shop", &old)).await;
    let second = ready(declare(&connect().await, &path, "shop", &new)).await;
    let both = "by-hand 9, kept 2, new 2, old 1, theirs 8";
    assert_eq!(stored(&jobs).await, both);

    let changes = async || zk.exists(&format!("{path}/job-schedules")).await.unwrap().unwrap().version;
    let before = changes().await;
    for (replica, schedules) in [(first, old), (second, new)] {
        replica.stop().await.unwrap();
        let session = connect().await;
        let replica = ready(declare(&session, &path, "shop", &schedules)).await;
        end_session(&session).await;
        sleep(MOMENT).await;
        replica.stop().await.unwrap();
    }
    assert_eq!((stored(&jobs).await.as_str(), changes().await), (both, before));

    // A rollback takes effect once the newer version no longer counts, and so does the end of all schedules.
    let last = ready(declare(&connect().await, &path, "shop", &old).schedule_linger(MOMENT)).await;
    eventually(async || stored(&jobs).await == "by-hand 9, kept 1, old 1, theirs 8").await;
    last.stop().await.unwrap();
    jobs.schedule("old", &Schedule::cron("0 7 1 1 *").unwrap(), &Work).await.unwrap();
    let _none =
        ready(Service::builder(&zk, "shop", "replica", ()).queue(&jobs).schedule_linger(MOMENT)).await;
    eventually(async || stored(&jobs).await == "by-hand 9, old 7, theirs 8").await;
    assert_eq!(children(&zk, &format!("{path}/job-services/shop")).await.len(), 1);
}

#[tokio::test]
async fn a_schedule_moves_to_another_service_only_unchanged() {
    let (zk, path) = (connect().await, fresh_path("service-renamed"));
    let jobs = Jobs::new(&zk, &path);
    let owner = async || jobs.schedules().await.unwrap()[0].service.clone().unwrap();
    ready(declare(&connect().await, &path, "old", &[("report", 1)])).await.stop().await.unwrap();
    let rival = declare(&connect().await, &path, "rival", &[("report", 2)]).start();
    assert!(soon(rival.ready()).await.unwrap_err().error.contains(r#"belongs to the service "old""#));
    let new = ready(declare(&connect().await, &path, "new", &[("report", 1)])).await;
    assert_eq!(owner().await, "new");

    let old = ready(declare(&connect().await, &path, "old", &[("report", 1)])).await;
    assert_eq!(owner().await, "new", "an old replica that restarts does not take it back");
    let early = declare(&connect().await, &path, "new", &[("report", 2)]).start();
    assert!(soon(early.ready()).await.unwrap_err().error.contains(r#"belongs to the service "old""#));
    new.stop().await.unwrap();
    eventually(async || owner().await == "old").await;
    old.stop().await.unwrap();
    ready(declare(&connect().await, &path, "old", &[("report", 3)])).await.stop().await.unwrap();
    assert_eq!(stored(&jobs).await, "report 3", "the renaming has been rolled back");

    // An owner that drops a schedule passes it on to the service that still declares it.
    let path = fresh_path("service-passed-on");
    let jobs = Jobs::new(&zk, &path);
    let owner = async || jobs.schedules().await.unwrap()[0].service.clone().unwrap();
    let _new = ready(declare(&connect().await, &path, "new", &[("report", 1)])).await;
    ready(declare(&connect().await, &path, "old", &[("report", 1)])).await.stop().await.unwrap();
    assert_eq!(owner().await, "old");
    let _old = ready(declare(&connect().await, &path, "old", &[]).schedule_linger(Duration::ZERO)).await;
    assert_eq!((stored(&jobs).await, owner().await), ("report 1".into(), "new".into()));
    let _changed = ready(declare(&connect().await, &path, "new", &[("report", 2)])).await;
    assert_eq!(stored(&jobs).await, "report 2");
    let twice = declare(&connect().await, &path, "new", &[("a", 1), ("a", 2)]).start();
    assert!(soon(twice.ready()).await.unwrap_err().error.contains("declared twice"));
}
