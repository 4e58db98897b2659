//! Grants ahead of a worker's slots, and the reports of workers in other languages.

use std::collections::BTreeSet;
use std::ops::Range;
use std::time::Duration;

use super::rules::options;
use super::world::World;
use crate::jobs::JobState;
use crate::jobs::format::record::Record;
use crate::jobs::format::rules::Rules;

fn with_backlog(record: impl Fn(usize) -> Record) -> World {
    let mut world = World::new();
    world.add_worker("w", 2);
    world.change_worker("w", |worker| worker.record.as_mut().unwrap().prefetches = true);
    (0..100).for_each(|number| world.submit(&number.to_string(), record(number)));
    world
}

/// The numbers of jobs in successive grants, if each takes this long.
fn grants(world: &mut World, duration: Duration) -> [usize; 5] {
    [(); 5].map(|()| {
        let granted = world.run_for(duration);
        granted.iter().for_each(|(id, _)| world.change(id, Record::succeeded));
        granted.len()
    })
}

#[test]
fn only_short_jobs_are_granted_ahead() {
    let plain = || with_backlog(|_| Record::new(options()));
    assert_eq!(grants(&mut plain(), Duration::from_millis(1)), [2, 2, 10, 50, 36]);
    assert_eq!(grants(&mut plain(), Duration::from_millis(60)), [2; 5]);
}

#[test]
fn no_job_is_granted_ahead_of_a_limit_a_key_or_its_last_attempt() {
    let mut limited = with_backlog(|_| Record::new(options()));
    limited.change_settings(|settings| settings.concurrency = Some(50));
    let keyed = with_backlog(|number| {
        Record::new(options()).with_rules(Rules { key: Some((number % 2).to_string()), ..Rules::default() })
    });
    for mut world in [limited, keyed, with_backlog(|_| Record::new(options().max_attempts(1)))] {
        assert_eq!(grants(&mut world, Duration::from_millis(1)), [2; 5]);
    }
}

#[test]
fn a_report_ends_only_the_attempt_that_has_its_token() {
    let mut world = World::new();
    world.add_worker("w", 1);
    world.submit("a", Record::new(options()));
    world.run();
    let first = world.jobs["a"].stat.mzxid;
    world.report("a", first, "failed");
    world.run();
    world.report("a", first, "succeeded");
    world.run();
    let job = world.jobs["a"].clone();
    assert_eq!((job.record.state, job.record.attempts, job.record.failures), (JobState::Running, 2, 1));
    // The next master finds the report.
    world.report("a", job.stat.mzxid, "succeeded");
    world.elect();
    world.run();
    let record = &world.jobs["a"].record;
    assert_eq!((record.state, record.attempts, &record.result[..]), (JobState::Succeeded, 2, &b"result"[..]));
}

#[test]
fn the_report_of_a_vanished_grant_is_read_before_its_job_is_requeued() {
    let mut world = World::new();
    world.add_worker("w", 1);
    world.submit("a", Record::new(options()));
    world.run();
    world.report("a", world.jobs["a"].stat.mzxid, "succeeded");
    world.delay_inbox_event();
    world.run();
    assert_eq!(world.jobs["a"].record.state, JobState::Succeeded);
}

fn ids(numbers: Range<usize>) -> impl Iterator<Item = String> {
    numbers.map(|number| number.to_string())
}

#[test]
fn the_jobs_of_large_submissions_are_read_once_and_run_in_order() {
    let mut world = World::new();
    (0..10)
        .for_each(|batch| world.submit_alike(ids(1000 * batch..1000 * (batch + 1)), &Record::new(options())));
    world.submit_alike(ids(10_000..10_010), &Record::new(options().priority(1)));
    world.run_for(Duration::from_secs(20));
    assert_eq!(world.cost.records_read, 11 + 999, "only one submission fits the cache");
    world.add_worker("w", 100);
    let mut order = Vec::new();
    while let granted @ [_, ..] = &world.run()[..] {
        granted.iter().for_each(|(id, _)| world.change(id, Record::succeeded));
        order.push(BTreeSet::from_iter(granted.iter().map(|(id, _)| id.clone())));
    }
    let expected = Vec::from_iter(ids(10_000..10_010).chain(ids(0..10_000)));
    assert!(order.into_iter().eq(expected.chunks(100).map(|ids| BTreeSet::from_iter(ids.to_vec()))));
    assert_eq!(world.cost.records_read, 10_010);
}

#[test]
fn a_job_that_was_cancelled_before_its_submission_was_read_does_not_stay_pending() {
    let mut world = World::new();
    (0..4)
        .for_each(|batch| world.submit_alike(ids(1000 * batch..1000 * (batch + 1)), &Record::new(options())));
    world.change("3500", Record::cancelled);
    world.run_for(Duration::from_secs(20));
    assert_eq!((world.gauges.pending, world.gauges.cancelled), (3999, 1));
}
