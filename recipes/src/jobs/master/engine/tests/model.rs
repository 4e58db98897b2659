//! Random histories of a queue whose records do not fit the master's cache, checked against the stored jobs.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use super::world::World;
use crate::jobs::format::record::{Job, Record};
use crate::jobs::format::rules::{Rules, Standing, admitted};
use crate::jobs::{Failure, JobOptions, JobState};

/// The pending jobs that their keys and dependencies let run, whatever their times.
fn allowed(world: &World) -> Vec<&Job> {
    let mut jobs: Vec<_> = world.jobs.values().filter(|job| !job.record.state.is_finished()).collect();
    jobs.sort_by_key(|job| job.sequence());
    let mut keys: HashMap<_, Vec<_>> = HashMap::new();
    jobs.into_iter().for_each(|job| keys.entry(&job.record.rules().key).or_default().push(job));
    let places = keys.into_iter().flat_map(|(key, jobs)| {
        let limit = |job: &Job| if key.is_some() { job.record.rules().key_limit() } else { u32::MAX };
        let (running, pending): (Vec<&Job>, Vec<&Job>) =
            jobs.iter().partition(|job| job.record.running().is_some());
        admitted(running.into_iter().map(limit), pending.into_iter().map(|job| (job, limit(job))))
            .collect::<Vec<_>>()
    });
    let is_met = |job: &Job, id: &String| job.standing(world.jobs.get(id)) == Standing::Succeeded;
    places.filter(|job| job.record.rules().after.iter().all(|id| is_met(job, id))).collect()
}

fn run(seed: u64) {
    const SLOTS: usize = 8;
    let (mut world, mut random, mut count) = (World::new(), fastrand::Rng::with_seed(seed), 0);
    let mut workers = 0;
    for round in 0..40 {
        for _ in 0..if round < 3 { 2000 } else { random.usize(..20) } {
            let delay = Duration::from_secs([0, 0, 3, 40, 100_000][random.usize(..5)]);
            let key = format!("key-{}", random.u8(..30));
            let key = random.bool().then_some(key);
            let after = Vec::from_iter(
                (count > 0 && random.u8(..20) == 0).then(|| random.usize(..count).to_string()),
            );
            let rules = Rules {
                key_concurrency: key.as_ref().map(|_| random.u32(1..4)),
                key,
                after,
                start_within_ms: (random.u8(..10) == 0).then(|| random.u64(1..100_000)),
                ..Rules::default()
            };
            let options = JobOptions::default()
                .priority(random.i32(..).rem_euclid(3))
                .delay(delay)
                .max_interruptions(9);
            world.submit(&count.to_string(), Record::new(options).with_rules(rules));
            count += 1;
        }
        let size = if round < 3 { 100 } else { random.usize(2..20) };
        let options =
            JobOptions::default().priority(random.i32(0..3)).delay(Duration::from_secs(random.u64(..3) * 2));
        world.submit_alike((count..count + size).map(|number| number.to_string()), &Record::new(options));
        count += size;
        // The first jobs hold the keys, so changes to them matter most.
        for _ in 0..30 {
            let first = random.usize(..count.min(100 + 10 * round));
            let id = if random.u8(..8) == 0 { count - 1 - first % 40 } else { first }.to_string();
            match (world.jobs[&id].record.state, random.bool()) {
                (JobState::Pending, true) => world.change(&id, Record::cancelled),
                (JobState::Pending, false) => world.change(&id, Record::due_now),
                (JobState::Failed | JobState::Cancelled, true) => world.change(&id, Record::retried),
                _ => {}
            }
        }
        let mut running: Vec<_> = world
            .jobs
            .values()
            .filter(|job| job.record.running().is_some())
            .map(|job| job.id.clone())
            .collect();
        running.sort_unstable();
        for id in running {
            match random.u8(..6) {
                0 => world.change(&id, |record| record.failed(&Failure::from("down"))),
                4 => world.change(&id, |record| record.failed(&Failure::snooze(Duration::from_secs(2)))),
                1..4 => world.change(&id, Record::succeeded),
                _ => {}
            }
        }
        if round >= 3 && random.u8(..4) == 0 {
            if workers >= 3 {
                world.change_worker(&format!("w{}", workers - 3), |worker| {
                    (worker.record, worker.condition.stopped) = (None, true)
                });
            }
            world.add_worker(&format!("w{workers}"), SLOTS);
            workers += 1;
        }
        (random.u8(..6) == 0).then(|| world.change_settings(|settings| settings.fair = !settings.fair));
        (random.u8(..4) == 0).then(|| world.elect());
        for (id, _) in world.run_for(Duration::from_millis(random.u64(..6000))) {
            // With the job pending again, it must be one that may start.
            let job = world.jobs[&id].clone();
            assert!(job.start_ms() <= Some(job.stat.mtime), "seed {seed}: {id} is early");
            Arc::make_mut(&mut world.jobs.get_mut(&id).unwrap().record).state = JobState::Pending;
            let limit = job.record.rules().key_limit();
            let is_allowed = limit > 1 || allowed(&world).iter().any(|other| other.id == id);
            assert!(is_allowed, "seed {seed}: {id} may not run");
            world.jobs.insert(id, job);
        }
        let running = world.jobs.values().filter(|job| job.record.running().is_some()).count();
        let is_left = |job: &&Job| job.record.attempts == 0 && job.due_ms() <= Some(world.now_ms());
        // The master's timers count whole milliseconds from any instant, so one can end a fraction late.
        let late =
            world.jobs.values().find(|job| job.start_by_ms().is_some_and(|ms| ms + 1 < world.now_ms()));
        assert!(late.is_none(), "seed {seed}: {late:?} is past its deadline at {}", world.now_ms());
        let left = allowed(&world).into_iter().find(is_left).map(|job| &job.id);
        assert!(
            left.is_none() || running == workers.min(3) * SLOTS,
            "seed {seed}: {left:?} waits beside a free slot"
        );
    }
}

#[test]
fn jobs_run_when_they_may_and_no_earlier() {
    (1..=2).for_each(run);
}

#[test]
#[ignore = "takes minutes without optimization; `.ci/full` runs it"]
fn jobs_run_when_they_may_in_many_histories() {
    let first = std::env::var("ZK_SEED").map_or(1, |seed| seed.parse().unwrap());
    (first..first + 100).for_each(run);
}
