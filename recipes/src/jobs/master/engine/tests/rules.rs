//! Tables of the master's rules.

use std::time::Duration;

use super::world::World;
use crate::jobs::format::record::Record;
use crate::jobs::format::rules::Rules;
use crate::jobs::format::worker::{Assignment, Stopping};
use crate::jobs::{Failure, JobOptions, JobState, RetentionLimit};

const SECOND: Duration = Duration::from_secs(1);
const HOUR: Duration = Duration::from_secs(3600);

pub fn options() -> JobOptions {
    JobOptions::default().max_attempts(100).backoff(Duration::ZERO, Duration::ZERO)
}

fn keyed(key: &str, limit: u32, options: JobOptions) -> Record {
    Record::new(options).with_rules(Rules {
        key: Some(key.into()),
        key_concurrency: Some(limit),
        ..Rules::default()
    })
}

fn on(record: &Record, worker: &str) -> Record {
    record.assigned(Assignment { worker: worker.into(), node: "job@0".into() })
}

pub fn ids(assigned: Vec<(String, String)>) -> String {
    assigned.into_iter().map(|(id, _)| id).collect::<Vec<_>>().join(" ")
}

/// Submits more delayed jobs than a master keeps records of, or verifies in one cycle.
pub fn bury(world: &mut World, name: &str) {
    (0..5000).for_each(|number| {
        world.submit(&format!("{name}-{number}"), Record::new(options().delay(24 * HOUR)))
    });
    world.run_for(5 * SECOND);
}

#[test]
fn jobs_start_by_priority_submission_delay_and_key() {
    let (plain, urgent) = (|| Record::new(options()), options().priority(1));
    let after = |id: &str| plain().with_rules(Rules { after: vec![id.into()], ..Rules::default() });
    for (records, slots, expected) in [
        (vec![plain(), plain(), plain()], 2, "0 1"),
        (vec![plain(), Record::new(urgent), plain()], 2, "1 0"),
        (vec![Record::new(urgent.delay(HOUR)), plain()], 2, "1"),
        (vec![keyed("a", 1, options()), keyed("a", 1, urgent), keyed("b", 1, options())], 3, "0 2"),
        (vec![keyed("a", 1, options().delay(HOUR)), keyed("a", 1, options())], 2, ""),
        (vec![keyed("a", 3, options()), keyed("a", 2, options()), keyed("a", 3, options())], 3, "0 1"),
        (vec![plain(), after("0"), plain()], 3, "0 2"),
    ] {
        // The outcome is the same from the records, from the table, and from the catalog's hints.
        for (is_buried, fails_over) in [(false, false), (true, false), (true, true)] {
            let mut world = World::new();
            is_buried.then(|| bury(&mut world, "before"));
            records.iter().enumerate().for_each(|(id, record)| world.submit(&id.to_string(), record.clone()));
            is_buried.then(|| bury(&mut world, "after"));
            fails_over.then(|| world.elect());
            world.add_worker("w", slots);
            assert_eq!(ids(world.run()), expected, "buried {is_buried}, failover {fails_over}");
        }
    }
}

#[test]
fn a_retry_goes_to_the_best_worker_or_after_a_wait_to_another() {
    // The workers that have failed the job, those that are free, and those that are busy. Then who gets it, and after how long.
    for (tried, free, busy, expected) in [
        ("a@1", "a@1 b@2", "", ("b", 0)),
        ("a@1", "a@1", "", ("a", 0)),
        ("a@1", "a@1", "b@2", ("a", 5)),
        ("a@1", "a@2", "b@3", ("a", 5)),
        ("a@1", "a@1 b@2", "c@3", ("b", 0)),
        ("a@1 b@2", "a@1 b@2", "c@3", ("a", 5)),
        ("c@3 b@2 a@1", "a@1 b@2 c@3", "", ("c", 0)),
        ("c@3 b@2 a@1", "a@1 b@2", "c@3", ("b", 0)),
        ("b@2 a@1", "a@1", "b@2", ("a", 5)),
    ] {
        let mut world = World::new();
        for worker in busy.split_whitespace() {
            world.add_worker(worker, 1);
            world.submit(worker, Record::new(options()));
            world.run();
        }
        free.split(' ').for_each(|worker| world.add_worker(worker, 1));
        let fail = |record: Record, worker| on(&record, worker).failed(&Failure::from("down"));
        world.submit("job", tried.split(' ').fold(Record::new(options()), fail));
        let outcome = (0..10).find_map(|time| Some((world.run_for(SECOND * time.min(1)).pop()?.1, time)));
        assert_eq!(outcome, Some((expected.0.to_owned(), expected.1)), "{tried}; {free}; {busy}");
    }
}

#[test]
fn only_a_crash_counts_towards_isolation_and_that_can_be_turned_off() {
    for (is_orderly, isolates, expected) in
        [(true, true, "0 1 2"), (false, true, "0"), (false, false, "0 1 2")]
    {
        let mut world = World::new();
        world.change_settings(|settings| settings.isolation_disabled = !isolates);
        (0..3).for_each(|id| world.submit(&id.to_string(), Record::new(options())));
        for name in ["a", "b"] {
            world.add_worker(name, 8);
            assert_eq!(ids(world.run()), "0 1 2");
            world
                .change_worker(name, |worker| (worker.record, worker.condition.stopped) = (None, is_orderly));
            world.run();
        }
        world.add_worker("c", 8);
        assert_eq!(ids(world.run()), expected);
        assert_eq!(world.jobs["0"].record.interruptions, if is_orderly { 0 } else { 2 });
    }
}

#[test]
fn jobs_that_fail_together_are_retried_over_a_quarter_of_their_backoff() {
    let mut world = World::new();
    world.add_worker("w", 1000);
    (0..1000)
        .for_each(|id| world.submit(&format!("job-{id}"), Record::new(options().backoff(40 * SECOND, HOUR))));
    for (id, _) in world.run() {
        world.change(&id, |record| record.failed(&"down".into()));
    }
    assert_eq!(world.run_for(40 * SECOND - Duration::from_millis(1)), []);
    let started = [0; 10].map(|_| world.run_for(SECOND).len());
    assert!(
        started.iter().all(|jobs| (60..140).contains(jobs)) && started.iter().sum::<usize>() == 1000,
        "{started:?}"
    );
}

#[test]
fn a_new_master_corrects_outdated_hints() {
    let mut world = World::new();
    bury(&mut world, "before");
    world.add_worker("w", 1);
    world.submit("running", keyed("a", 1, options()));
    world.submit("behind-running", keyed("a", 1, options().priority(9)));
    world.submit("cancelled", keyed("b", 1, options().delay(HOUR)));
    world.submit("behind-cancelled", keyed("b", 1, options()));
    world.submit("started", Record::new(options().delay(HOUR)));
    world.submit("failed", Record::new(options().delay(HOUR)));
    bury(&mut world, "after");
    world.change("cancelled", Record::cancelled);
    world.change("started", Record::due_now);
    world.change("failed", Record::cancelled);
    world.run_for(5 * SECOND);
    world.submit(
        "dependent",
        Record::default().with_rules(Rules { after: vec!["failed".into()], ..Rules::default() }),
    );
    world.elect();
    world.add_worker("idle", 9);
    assert_eq!(ids(world.run()), "behind-cancelled started");
    assert_eq!(world.jobs["dependent"].record.state, JobState::Failed);
    world.run_for(15 * SECOND);
    assert_eq!((world.gauges.delayed, world.gauges.cancelled), (10_000, 2));
}

#[test]
fn a_job_that_is_cancelled_while_a_new_master_loads_keeps_its_key() {
    let mut world = World::new();
    world.add_worker("w", 9);
    (0..1500).for_each(|id| world.submit(&id.to_string(), Record::new(options().delay(HOUR))));
    ["first", "second"].into_iter().for_each(|id| world.submit(id, keyed("k", 1, options())));
    assert_eq!(ids(world.run_for(5 * SECOND)), "first");
    world.elect();
    world.after_reading_workers = Some(|world| {
        world.change("first", Record::cancelled);
        let attempt = Stopping { key: Some("k".into()), ..Stopping::default() };
        world.workers.get_mut("w@w").unwrap().stopping.push(("first@1.stopping".into(), attempt));
    });
    assert_eq!(ids(world.run_for(10 * SECOND)), "");
    world.change_worker("w", |worker| worker.stopping.clear());
    assert_eq!(ids(world.run_for(SECOND)), "second");
}

#[test]
fn a_new_master_reads_few_finished_jobs_before_it_assigns() {
    let mut world = World::new();
    for id in 0..20_000 {
        world.submit(&id.to_string(), Record::new(options().delay(if id % 5 < 3 { HOUR } else { SECOND })));
    }
    world.run_for(5 * SECOND);
    world.add_worker("w", 8000);
    let running: Vec<_> = world.run_for(SECOND);
    running.iter().for_each(|(id, _)| world.change(id, Record::succeeded));
    world.run_for(20 * SECOND);
    world.elect();
    world.submit("fresh", Record::new(options()));
    world.cost = Default::default();
    assert_eq!(ids(world.run()), "fresh");
    assert!(world.cost.records_before_assignment < Some(running.len() as u64), "{:?}", world.cost);
}

#[test]
fn a_shortage_that_deleting_does_not_end_costs_only_the_oldest_jobs() {
    let mut world = World::new();
    world.add_worker("w", 9000);
    world.result_bytes = 250;
    (0..9000).for_each(|id| world.submit(&id.to_string(), Record::new(options())));
    world.run().into_iter().for_each(|(id, _)| world.change(&id, Record::succeeded));
    world.change_worker("w", |worker| worker.condition.out_of_space = true);
    world.run_for(60 * SECOND);
    assert!((4000..5000).contains(&world.jobs.len()), "{}", world.jobs.len());
    assert!(world.jobs.contains_key("8999") && !world.jobs.contains_key("0"));
}

#[test]
fn a_shortage_deletes_only_succeeded_jobs_that_nothing_needs() {
    let mut world = World::new();
    world.add_worker("w", 9);
    ["succeeded", "needed", "failed"].into_iter().for_each(|id| world.submit(id, Record::new(options())));
    let rules = Rules { after: vec!["needed".into()], ..Rules::default() };
    world.submit("dependent", Record::new(options().delay(HOUR)).with_rules(rules));
    world.run();
    ["succeeded", "needed"].into_iter().for_each(|id| world.change(id, Record::succeeded));
    world.change("failed", |record| record.failed(&Failure::permanent("down")));
    world.is_full = true;
    world.run_for(10 * SECOND);
    assert_eq!((world.jobs.len(), world.released_pieces), (4, 0));
    world.submit("refused", Record::new(options()));
    world.run_for(3 * SECOND);
    assert!(world.jobs.len() == 4 && !world.jobs.contains_key("succeeded") && world.released_pieces > 0);
}

#[test]
fn one_job_runs_until_the_reserve_is_won_back() {
    let mut world = World::new();
    world.add_worker("w", 9);
    world.is_full = true;
    ["a", "b", "c", "d"]
        .into_iter()
        .for_each(|id| world.submit(id, Record::new(options().backoff(HOUR, HOUR))));
    world.run();
    (world.is_full, world.lacks_room_for_reserve) = (false, true);
    assert_eq!(ids(world.run_for(3 * SECOND)), "a");
    world.change("a", |record| record.failed(&"down".into()));
    assert_eq!(ids(world.run_for(3 * SECOND)), "b");
    let retry = &world.jobs["a"].record;
    assert!(
        retry.failures == 1 && retry.encode().len() <= world.jobs["d"].record.encode().len(),
        "{retry:?}"
    );
    assert!(world.state.as_ref().unwrap().refuses_jobs);
    world.lacks_room_for_reserve = false;
    assert_eq!(ids(world.run_for(3 * SECOND)), "c d");
    assert!(world.released_pieces == 0 && !world.state.unwrap().refuses_jobs);
}

#[test]
fn a_result_that_fits_nowhere_leaves_the_queue_open() {
    let mut world = World::new();
    world.add_worker("w", 9);
    world.change_worker("w", |worker| worker.condition.out_of_space = true);
    ["a", "b"].into_iter().for_each(|id| world.submit(id, Record::new(options())));
    assert_eq!(ids(world.run_for(3 * SECOND)), "a b");
    assert!(!world.state.unwrap().refuses_jobs);
}

#[test]
fn a_new_master_does_not_take_a_finished_occurrence_for_an_unfinished_one() {
    let (mut world, id) = (World::new(), "tick-20270101T000000Z");
    bury(&mut world, "before");
    world.submit(id, Record::new(options().delay(HOUR)));
    bury(&mut world, "after");
    world.change(id, Record::cancelled);
    world.run_for(5 * SECOND);
    world.elect();
    world.run_until_it_writes();
    assert!(!world.engine.unwrap().index.has_jobs_of("tick"));
}

#[test]
fn jobs_that_are_deleted_by_hand_stop_counting_towards_the_limit_after_an_audit() {
    let mut world = World::new();
    world.change_settings(|settings| settings.retention = RetentionLimit::default().jobs(2000));
    world.add_worker("w", 1000);
    let run_jobs = |world: &mut World, name: &str| {
        (0..1000).for_each(|id| world.submit(&format!("{name}-{id}"), Record::new(options())));
        world.run().into_iter().for_each(|(id, _)| world.change(&id, Record::succeeded));
        world.run_for(10 * SECOND);
    };
    ["a", "b"].into_iter().for_each(|name| run_jobs(&mut world, name));
    (0..1000).for_each(|id| world.delete_by_hand(&format!("b-{id}")));
    world.cost.listings_of_tasks = 0;
    world.run_for(10 * SECOND);
    run_jobs(&mut world, "c");
    assert_eq!((world.jobs.len(), world.cost.listings_of_tasks), (2000, 1));
    run_jobs(&mut world, "d");
    assert!(world.jobs.len() == 2000 && !world.jobs.contains_key("a-0"));
}

#[test]
fn a_queue_without_a_limit_keeps_64_mib_the_last_minute_and_its_failed_jobs() {
    let mut world = World::new();
    world.result_bytes = 1 << 20;
    world.add_worker("w", 200);
    (0..200).for_each(|id| world.submit(&id.to_string(), Record::new(options())));
    world.run();
    world.change("0", |record| record.failed(&Failure::permanent("down")));
    world.change("1", Record::cancelled);
    (2..200).for_each(|id| world.change(&id.to_string(), Record::succeeded));
    world.run_for(59 * SECOND);
    assert_eq!(world.jobs.len(), 200);
    world.run_for(5 * SECOND);
    assert_eq!(world.jobs.len(), 64);
    assert!(world.jobs.contains_key("0") && world.jobs.contains_key("199") && !world.jobs.contains_key("1"));
}

#[test]
fn a_refused_submitter_makes_the_master_delete_jobs_that_are_a_minute_old() {
    let mut world = World::new();
    world.result_bytes = 1 << 20;
    world.add_worker("w", 20);
    (0..20).for_each(|id| world.submit(&id.to_string(), Record::new(options())));
    world.run().into_iter().for_each(|(id, _)| world.change(&id, Record::succeeded));
    for (wait, left) in [(SECOND, 20), (60 * SECOND, 14)] {
        world.run_for(wait);
        world.refuse_submission();
        world.run_for(2 * SECOND);
        assert_eq!(world.jobs.len(), left);
    }
    assert!(!world.state.unwrap().refuses_jobs);
}

#[test]
fn a_snooze_does_not_visit_the_dependents() {
    let mut world = World::new();
    world.add_worker("w", 1);
    world.submit("first", Record::new(options()));
    let after = Record::new(options()).with_rules(Rules { after: vec!["first".into()], ..Rules::default() });
    (0..1000).for_each(|id| world.submit(&id.to_string(), after.clone()));
    world.run_for(6 * SECOND);
    world.cost = Default::default();
    world.change("first", |record| record.failed(&Failure::snooze(HOUR)));
    world.run();
    assert!(world.cost.visits < 200, "{:?}", world.cost);
}
