//! A seeded day in the life of a large queue: a backlog, a failover, an outage and a deployment. It counts the master's
//! work, so that a cost that grows with the queue fails without a clock.

use std::collections::HashMap;
use std::time::Duration;

use super::world::{Cost, World};
use crate::jobs::format::record::{Awaits, Record};
use crate::jobs::format::rules::Rules;
use crate::jobs::{JobOptions, MAX_KEY_CONCURRENCY, RateLimit};

const DAY: Duration = Duration::from_secs(86_400);
const SLOTS: usize = 4;

/// The limits, which are the same at every size. A job passes through a few heaps, each of up to twenty levels.
const VISITS_PER_ATTEMPT: u64 = 600;
const VISITS_PER_STEP: u64 = 3_000_000;
const READS_PER_ATTEMPT: u64 = 5;
const BYTES_PER_WAITING_JOB: i64 = 150;
/// What a master takes besides: its cache of records, its running jobs and its workers.
const FIXED_BYTES: i64 = 4 << 20;
const BYTES_PER_WORKER: i64 = 8 << 10;
const READS_BEFORE_ASSIGNING: u64 = 15_000;
/// What an allocator adds to an ID of 36 bytes.
const ALLOCATION_BYTES: i64 = 12;

struct Run {
    world: World,
    random: fastrand::Rng,
    running: Vec<(String, String)>,
    /// The last job of each key that has succeeded, by its `czxid`.
    last_of_key: HashMap<String, i64>,
    faults: Vec<String>,
}

impl Run {
    fn new(seed: u64) -> Self {
        let (mut world, random) = (World::new(), fastrand::Rng::with_seed(seed));
        // The default would retain only some of the finished jobs.
        world.change_settings(|settings| settings.retention.jobs = Some(10_000_000));
        Run { world, random, running: Vec::new(), last_of_key: HashMap::new(), faults: Vec::new() }
    }

    fn check(&mut self, what: &str, value: u64, limit: u64) {
        println!("{what}: {value}");
        self.faults.extend((value > limit).then(|| format!("{what}: {value}, above {limit}")));
    }

    /// Judges the work since the last phase.
    fn end_phase(&mut self, phase: &str, attempts: usize) -> Cost {
        let (cost, attempts) = (std::mem::take(&mut self.world.cost), attempts as u64);
        self.check(&format!("{phase}, visits per job"), cost.visits / attempts, VISITS_PER_ATTEMPT);
        self.check(&format!("{phase}, reads per job"), cost.records_read / attempts, READS_PER_ATTEMPT);
        self.check(&format!("{phase}, visits in one step"), cost.most_visits_per_step, VISITS_PER_STEP);
        cost
    }

    /// Ends the term, and judges the memory that this frees. A master keeps the room of its largest backlog for later jobs.
    fn fail_over(&mut self, phase: &str, waiting: usize) {
        let freed = allocation_counter::measure(|| self.world.engine = None);
        let fixed = FIXED_BYTES + BYTES_PER_WORKER * self.world.workers.len() as i64;
        let bytes = -(freed.bytes_current + ALLOCATION_BYTES * freed.count_current) - fixed;
        let each = (bytes / waiting as i64).max(0) as u64;
        self.check(&format!("{phase}, bytes per waiting job"), each, BYTES_PER_WAITING_JOB as u64);
        self.world.elect();
    }

    /// Ends this many attempts, a few at a time and in random order.
    fn finish(&mut self, attempts: usize, fails: impl Fn(&str) -> bool) {
        for attempt in 0..attempts {
            if attempt % 8 == 0 || self.running.is_empty() {
                self.running.extend(self.world.run_for(Duration::from_millis(1)));
            }
            for _ in 0..400 {
                if !self.running.is_empty() {
                    break;
                }
                self.running.extend(self.world.run_for(Duration::from_secs(1)));
            }
            assert!(!self.running.is_empty(), "the queue has stalled");
            let (id, worker) = self.running.swap_remove(self.random.usize(..self.running.len()));
            if fails(&worker) {
                self.world.change(&id, |record| record.failed(&"the service is down".into()));
                continue;
            }
            let job = &self.world.jobs[&id];
            if let Some(key) = job.record.rules().key.clone().filter(|_| job.record.rules().key_limit() == 1)
            {
                assert!(
                    self.last_of_key.insert(key, job.stat.czxid) < Some(job.stat.czxid),
                    "{id} is in order"
                );
            }
            self.world.change(&id, Record::succeeded);
        }
        self.running.extend(self.world.run());
    }
}

fn run(seed: u64, jobs: usize, workers: usize) {
    let mut run = Run::new(seed);
    let mut delayed = 0;
    for number in 0..jobs {
        let options = JobOptions::default().max_attempts(100).timeout(DAY).priority(run.random.i32(-1..2));
        let record = match run.random.u32(..10) {
            0 | 1 => {
                delayed += 1;
                Record::new(options.delay(DAY))
            }
            2 => {
                let key = Some(format!("key-{}", run.random.u32(..100)));
                Record::new(options).with_rules(Rules { key, ..Rules::default() })
            }
            _ => Record::new(options),
        };
        run.world.submit(&format!("{:036x}", run.random.u128(..)), record);
        if number % 100 == 0 {
            run.world.run_for(Duration::from_millis(1));
        }
    }
    run.world.run_for(Duration::from_secs(5));
    run.end_phase("backlog", jobs);
    assert_eq!((run.world.gauges.delayed, run.world.gauges.pending), (delayed, jobs - delayed));

    run.fail_over("backlog", jobs);
    (0..workers).for_each(|number| run.world.add_worker(&format!("w{number}"), SLOTS));
    run.running = run.world.run();
    assert_eq!(run.running.len(), workers * SLOTS);
    let reads = run.end_phase("failover", jobs).records_before_assignment.unwrap();
    run.check("failover, reads before the first assignment", reads, READS_BEFORE_ASSIGNING);

    let share = jobs / 10;
    run.finish(share, |_| false);
    run.end_phase("fresh jobs", share);

    run.finish(3 * share, |_| true);
    run.end_phase("outage", 3 * share);
    run.fail_over("outage", jobs);
    run.running.extend(run.world.run_for(Duration::from_secs(2)));
    run.end_phase("second failover", jobs);

    run.finish(share, |worker| worker == "w0");
    run.end_phase("retries beside a broken worker", share);

    for number in (0..workers).step_by(workers / 10) {
        let old: Vec<_> = (number..number + workers / 10).map(|number| format!("w{number}")).collect();
        for name in &old {
            run.world.change_worker(name, |worker| (worker.record, worker.condition.stopped) = (None, true));
            run.world.add_worker(&format!("new@{name}"), SLOTS);
        }
        run.running.retain(|(_, worker)| !old.contains(worker));
        run.finish(share / 10, |_| false);
    }
    run.end_phase("deployment", share);
    let charged = run.world.jobs.values().filter(|job| job.record.interruptions > 0).count();
    run.check("deployment, jobs charged", charged as u64, 0);

    let left = jobs - delayed - run.world.jobs.values().filter(|job| job.record.state.is_finished()).count();
    run.finish(left, |_| false);
    run.end_phase("drain", left);
    run.world.run_for(Duration::from_secs(5));
    assert_eq!((run.world.gauges.delayed, run.world.gauges.succeeded), (delayed, jobs - delayed));
    assert!(run.faults.is_empty(), "seed {seed}: {:#?}", run.faults);
}

/// One tenant's backlog is submitted before three jobs for each of many keys, of which every tenth has a rate limit.
fn run_in_turn(keys: usize) {
    let mut run = Run::new(1);
    run.world.change_settings(|settings| settings.fair = true);
    let (jobs, options) = (4 * keys, JobOptions::default().timeout(DAY));
    for number in 0..jobs {
        let rules = match number.checked_sub(keys).map(|number| number / 3) {
            None => Rules {
                key: Some("large".into()),
                key_concurrency: Some(MAX_KEY_CONCURRENCY),
                ..Rules::default()
            },
            Some(key) => {
                let key_rate = (key % 10 == 0).then(|| RateLimit::new(1, Duration::from_secs(60)));
                Rules { key: Some(format!("key-{key}")), key_rate, ..Rules::default() }
            }
        };
        run.world.submit(&number.to_string(), Record::new(options).with_rules(rules));
        if number % 100 == 0 {
            run.world.run_for(Duration::from_millis(1));
        }
    }
    run.world.run_for(Duration::from_secs(5));
    run.end_phase("backlog", jobs);

    run.world.elect();
    (0..25).for_each(|number| run.world.add_worker(&format!("w{number}"), SLOTS));
    run.running = run.world.run();
    let reads = run.end_phase("failover", jobs).records_before_assignment.unwrap();
    run.check("failover, reads before the first assignment", reads, READS_BEFORE_ASSIGNING);

    run.finish(keys, |_| false);
    run.end_phase("first round", keys);
    let mut attempts = HashMap::<_, u32>::new();
    run.world
        .jobs
        .values()
        .for_each(|job| *attempts.entry(job.record.rules().key.clone()).or_default() += job.record.attempts);
    let (fewest, most) = (*attempts.values().min().unwrap(), *attempts.values().max().unwrap());
    assert_eq!((fewest, most), (1, 2), "every key has had a turn before any had a third");

    run.finish(2 * keys, |_| false);
    run.end_phase("later rounds", 2 * keys);
    run.finish(keys, |_| false);
    run.end_phase("the large tenant alone", keys);
    run.world.run_for(Duration::from_secs(70));
    assert_eq!((run.world.gauges.succeeded, run.world.key_windows.len()), (jobs, 0));
    assert!(run.faults.is_empty(), "{:#?}", run.faults);
}

/// Each tenant has a workflow that waits for an event, beside one tenant's backlog. All have a concurrency and a rate.
fn run_workflows(tenants: usize) {
    let mut run = Run::new(1);
    run.world.change_tenants(|settings| {
        (settings.default.concurrency, settings.default.rate) =
            (Some(5), Some(RateLimit::new(1_000_000, DAY)));
    });
    (0..25).for_each(|number| run.world.add_worker(&format!("w{number}"), SLOTS));
    let submit = |world: &mut World, id: &str, tenant: &str| {
        let rules = Rules { tenant: Some(tenant.into()), ..Rules::default() };
        world.submit(id, Record::new(JobOptions::default().timeout(DAY)).with_rules(rules));
    };
    let awaits = Awaits { events: vec!["paid".into()], jobs: Vec::new() };
    for number in 0..tenants {
        submit(&mut run.world, &format!("order-{number}"), &format!("tenant-{number}"));
        if number % 50 == 49 {
            for (id, _) in run.world.run_for(Duration::from_millis(1)) {
                run.world.change(&id, |record| record.suspended(DAY, awaits.clone()));
            }
        }
    }
    run.world.run_for(Duration::from_secs(5));
    run.end_phase("suspension", tenants);
    assert_eq!(run.world.gauges.delayed, tenants);

    (0..tenants).for_each(|number| submit(&mut run.world, &format!("large-{number}"), "large"));
    run.running = run.world.run_for(Duration::from_secs(5));
    assert_eq!(run.running.len(), 5);
    run.end_phase("backlog", tenants);
    run.finish(tenants / 2, |_| false);
    run.end_phase("one tenant beside the waiting ones", tenants / 2);

    run.world.elect();
    for number in 0..tenants {
        run.world.send_event(&format!("order-{number}"));
        if number % 50 == 49 {
            let woken = run.world.run_for(Duration::from_millis(1));
            assert_eq!(woken.len(), 50, "an event wakes its job at once");
            woken.iter().for_each(|(id, _)| run.world.change(id, Record::succeeded));
        }
    }
    run.end_phase("failover and events", tenants);
    assert!(run.faults.is_empty(), "{:#?}", run.faults);
}

#[test]
fn the_cost_of_tenants_and_waiting_workflows_is_bounded() {
    run_workflows(5000);
}

#[test]
#[ignore = "takes minutes without optimization; `.ci/full` runs it"]
fn the_cost_is_bounded_with_100_000_tenants_and_waiting_workflows() {
    run_workflows(100_000);
}

#[test]
fn the_cost_of_taking_keys_in_turn_is_bounded() {
    run_in_turn(5000);
}

#[test]
#[ignore = "takes minutes without optimization; `.ci/full` runs it"]
fn the_cost_of_taking_keys_in_turn_is_bounded_with_100_000_keys() {
    run_in_turn(100_000);
}

#[test]
fn the_cost_of_a_job_is_bounded() {
    run(1, 40_000, 100);
}

#[test]
#[ignore = "takes minutes without optimization; `.ci/full` runs it"]
fn the_cost_of_a_job_is_bounded_with_a_million_jobs() {
    let seed = std::env::var("ZK_SEED").map_or(1, |seed| seed.parse().unwrap());
    run(seed, 1_000_000, 1000);
}
