//! The sequential round trips of the job system's operations, counted in virtual time.

mod distance;
mod timing;

use std::time::Duration;

use distance::{Distant, round_trips};
use tokio::time::sleep;
use zk_client::{Client, Mode};
use zk_recipes::jobs::{JobQueue, MissedPolicy, Schedule};

/// A job sleeps for as many seconds as its payload says.
type Queue = JobQueue<u64, u64>;

/// Of the sorted costs of 21 jobs, the last that must meet a limit. A few jobs arrive during the master's audit.
const WITHOUT_AUDIT: usize = 16;
const SECOND: Duration = Duration::from_secs(1);

fn start_worker(zk: &Client, stand_for_master: bool) {
    let worker = Queue::new(zk, "/jobs").worker("worker").stand_for_master(stand_for_master);
    tokio::spawn(worker.run(|seconds, _| async move {
        if seconds > 0 {
            sleep(Duration::from_secs(seconds)).await;
        }
        Ok::<_, zk_recipes::jobs::Failure>(seconds)
    }));
}

fn start_master(zk: &Client) {
    let queue = Queue::new(zk, "/jobs");
    tokio::spawn(async move { queue.run_master("master").await });
}

async fn run_job(queue: &Queue, id: &str, seconds: u64) {
    queue.submit(id, &seconds).await.unwrap();
    assert_eq!(queue.wait(id).await.unwrap(), seconds);
}

/// The round trips of each of 21 jobs that run one after the other, in ascending order.
async fn job_costs(queue: &Queue, name: &str, pause: Duration, seconds: u64) -> Vec<u32> {
    let mut costs = Vec::new();
    for number in 0..21 {
        sleep(pause).await;
        let total = round_trips(run_job(queue, &format!("{name}-{number}"), seconds)).await;
        costs.push(total - distance::as_round_trips(Duration::from_secs(seconds)));
    }
    costs.sort_unstable();
    println!("{name}: {costs:?}");
    costs
}

async fn until_children(zk: &Client, path: &str, is_enough: impl Fn(usize) -> bool) {
    while !zk.children(path).await.is_ok_and(|(children, _)| is_enough(children.len())) {}
}

#[tokio::test(start_paused = true)]
async fn a_job_takes_seven_round_trips_from_submission_to_result() {
    for has_dedicated_master in [false, true] {
        Distant::run(async |server| {
            start_worker(&server.client().await, !has_dedicated_master);
            if has_dedicated_master {
                start_master(&server.client().await);
            }
            let queue = Queue::new(&server.client().await, "/jobs");
            run_job(&queue, "first", 0).await;
            // After the longer pause, the ACL that the master and the worker have cached is too old.
            let traced = queue.with_context([("traceparent", "00-1-2-01")]).unwrap();
            for (name, queue, pause) in
                [("busy", &queue, Duration::ZERO), ("idle", &traced, SECOND * 13 / 10)]
            {
                let costs = job_costs(queue, name, pause, 0).await;
                assert!(costs[WITHOUT_AUDIT] <= 7, "{name}: {costs:?}");
            }
        })
        .await;
    }
}

#[tokio::test(start_paused = true)]
async fn under_load_a_job_takes_three_reads_and_one_transaction_of_its_own() {
    const JOBS: u32 = 600;
    for has_keys in [false, true] {
        Distant::run(async |server| {
            let worker = Queue::new(&server.client().await, "/jobs").worker("worker").concurrency(100);
            tokio::spawn(worker.run(|_, _| async { Ok::<_, zk_recipes::jobs::Failure>(0) }));
            let queue = Queue::new(&server.client().await, "/jobs");
            run_job(&queue, "first", 0).await;
            server.take_requests();
            let start = tokio::time::Instant::now();
            let mut jobs = tokio::task::JoinSet::new();
            for caller in 0..100 {
                let queue = queue.clone();
                jobs.spawn(async move {
                    for id in (caller..JOBS).step_by(100).map(|id| id.to_string()) {
                        let job = queue.job(&id, &0);
                        if has_keys { job.key(&id) } else { job }.submit().await.unwrap();
                        queue.wait(&id).await.unwrap();
                    }
                });
            }
            jobs.join_all().await;
            let requests = server.take_requests();
            println!("{JOBS} jobs, keys {has_keys}: {requests:?} in {:?}", start.elapsed());
            assert!(requests.reads <= JOBS * 7 / 2 && requests.transactions <= JOBS * 5 / 4, "{requests:?}");
            assert!(requests.inbox_operations <= JOBS * 5 / 2, "{requests:?}");
            // Without the inbox, the master would learn of results only at its audits.
            assert!(start.elapsed() < 4 * SECOND, "{:?}", start.elapsed());
        })
        .await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_long_job_adds_one_round_trip_to_read_the_acl_again() {
    Distant::run(async |server| {
        start_worker(&server.client().await, true);
        let queue = Queue::new(&server.client().await, "/jobs");
        run_job(&queue, "first", 0).await;
        let costs = job_costs(&queue, "long", SECOND, 2).await;
        assert!(costs[WITHOUT_AUDIT] <= 8, "{costs:?}");
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn operations_on_many_jobs_are_pipelined() {
    Distant::run(async |server| {
        let queue = Queue::new(&server.client().await, "/jobs");
        queue.submit("first", &0).await.unwrap();
        let for_each = async |operation: fn(Queue, String) -> tokio::task::JoinHandle<()>| {
            let tasks: Vec<_> = (0..600).map(|id| operation(queue.clone(), id.to_string())).collect();
            for task in tasks {
                task.await.unwrap();
            }
        };
        let submit = for_each(|queue, id| tokio::spawn(async move { queue.submit(&id, &0).await.unwrap() }));
        let retry =
            for_each(|queue, id| tokio::spawn(async move { assert!(queue.retry(&id).await.unwrap()) }));
        let delete = for_each(|queue, id| tokio::spawn(async move { queue.delete(&id).await.unwrap() }));
        let costs = [
            round_trips(submit).await,
            round_trips(async { assert_eq!(queue.list().await.unwrap().len(), 601) }).await,
            round_trips(async { assert_eq!(queue.cancel_all(true).await.unwrap().len(), 601) }).await,
            round_trips(retry).await,
            round_trips(delete).await,
        ];
        assert!(costs.iter().all(|cost| *cost <= 25), "{costs:?}");
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn listing_workers_takes_two_round_trips() {
    Distant::run(async |server| {
        let zk = server.client().await;
        (0..50).for_each(|_| start_worker(&zk, false));
        until_children(&zk, "/jobs/workers", |workers| workers == 50).await;
        // The workers' client holds leases, so its reads are paced together with theirs.
        let queue = Queue::new(&server.client().await, "/jobs");
        assert_eq!(round_trips(async { assert_eq!(queue.workers().await.unwrap().len(), 50) }).await, 2);
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn the_master_cleans_up_after_dead_workers_concurrently() {
    Distant::run(async |server| {
        let (zk, workers) = (server.client().await, server.client().await);
        start_master(&zk);
        (0..50).for_each(|_| start_worker(&workers, false));
        until_children(&zk, "/jobs/workers", |workers| workers == 50).await;
        sleep(2 * SECOND).await;
        workers.close().await.unwrap();
        let cost = round_trips(until_children(&zk, "/jobs/assign", |dirs| dirs == 0)).await;
        assert!(cost <= 10, "{cost}");
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn nodes_that_are_not_jobs_delay_a_new_master_by_no_round_trip_each() {
    Distant::run(async |server| {
        let zk = server.client().await;
        let queue = Queue::new(&zk, "/jobs");
        queue.submit("job", &0).await.unwrap();
        let path = |number| format!("/jobs/tasks/other-{number}");
        let create =
            (0..150).fold(zk.multi(), |multi, number| multi.create(&path(number), "?", Mode::Persistent));
        create.commit().await.unwrap();
        start_worker(&zk, true);
        let cost = round_trips(async { queue.wait("job").await.unwrap() }).await;
        assert!(cost <= 75, "{cost}");
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn missed_occurrences_are_submitted_in_batches() {
    Distant::run(async |server| {
        let zk = server.client().await;
        let queue = Queue::new(&zk, "/jobs");
        start_master(&zk);
        queue.pause().await.unwrap();
        let schedule = Schedule::cron("* * * * * *").unwrap().missed(MissedPolicy::All);
        queue.schedule("tick", &schedule, &0).await.unwrap();
        let first = queue.schedules().await.unwrap()[0].next_ms.unwrap();
        sleep(120 * SECOND).await;
        queue.resume().await.unwrap();
        let cost = round_trips(until_children(&zk, "/jobs/tasks", |jobs| jobs >= 120)).await;
        assert!(cost <= 25, "{cost}");
        queue.pause().await.unwrap();
        let handled = (queue.schedules().await.unwrap()[0].next_ms.unwrap() - first) / 1000;
        assert_eq!(queue.list().await.unwrap().len() as i64, handled);
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn an_occurrence_that_a_client_has_submitted_costs_its_batch_no_other_job() {
    Distant::run(async |server| {
        let zk = server.client().await;
        let queue = Queue::new(&zk, "/jobs");
        start_master(&zk);
        let schedule = Schedule::cron("* * * * * *").unwrap().missed(MissedPolicy::All);
        queue.schedule("tick", &schedule, &0).await.unwrap();
        until_children(&zk, "/jobs/tasks", |jobs| jobs > 0).await;
        queue.pause().await.unwrap();
        let first = queue.list().await.unwrap().remove(0).id;
        let (minute, second) = first.trim_end_matches('Z').split_at(first.len() - 3);
        let id = |offset: u32| format!("{minute}{:02}Z", second.parse::<u32>().unwrap() + offset);
        queue.submit(&id(4), &7).await.unwrap();
        sleep(10 * SECOND).await;
        queue.resume().await.unwrap();
        until_children(&zk, "/jobs/tasks", |jobs| jobs >= 10).await;
        for offset in 0..10 {
            let payload = queue.details(&id(offset)).await.unwrap().payload.unwrap();
            assert_eq!(payload, if offset == 4 { "7" } else { "0" });
        }
    })
    .await;
}
