//! Several kinds of job, each with workers of its own.

use std::time::Duration;

use super::rules::{bury, ids, options};
use super::world::World;
use crate::jobs::format::record::Record;
use crate::jobs::format::rules::Rules;

/// The first letter of the ID is the kind.
fn record(id: &str, tenant: Option<&str>) -> Record {
    Record::new(options())
        .with_rules(Rules { tenant: tenant.map(str::to_owned), ..Rules::of_kind(&id[..1].into()) })
}

fn submit(world: &mut World, ids: &str, tenant: Option<&str>) {
    ids.split(' ').for_each(|id| world.submit(id, record(id, tenant)));
}

#[test]
fn a_worker_gets_only_its_kind_also_from_hints() {
    for (tenant, fails_over) in [(None, false), (None, true), (Some("t"), false), (Some("t"), true)] {
        let mut world = World::new();
        bury(&mut world, "before");
        submit(&mut world, "a1 b1 a2 c1 b2 b3", tenant);
        world.run();
        bury(&mut world, "after");
        fails_over.then(|| world.elect());
        world.add_worker_of("b", "w", 2);
        assert_eq!(ids(world.run()), "b1 b2");
        world.add_worker_of("a", "v", 5);
        assert_eq!(world.run(), [("a1".into(), "v".into()), ("a2".into(), "v".into())]);
    }
}

#[test]
fn a_backlog_of_one_kind_costs_another_nothing_and_is_counted() {
    let mut world = World::new();
    for batch in 0..20 {
        world.submit_alike((0..1000).map(|n| format!("a{batch:02}{n:03}")), &record("a", None));
    }
    world.add_worker_of("a", "v", 1);
    world.add_worker_of("b", "w", 1);
    world.run_for(Duration::from_secs(30));
    assert!(world.cost.records_read < 5000, "{:?}", world.cost);
    assert_eq!((world.kind_counts["a"].pending, world.kind_counts["a"].running), (19_999, 1));
    world.cost = Default::default();
    submit(&mut world, "b1", None);
    assert_eq!(ids(world.run()), "b1");
    assert!(world.cost.visits < 500 && world.cost.records_read < 5, "{:?}", world.cost);
}

#[test]
fn limits_and_turns_span_kinds() {
    let order = |world: &mut World| {
        ["a", "b"].into_iter().for_each(|kind| world.add_worker_of(kind, kind, 5));
        let mut order = Vec::new();
        while let [job] = &world.run()[..] {
            world.change(&job.0, Record::succeeded);
            order.push(job.clone());
        }
        ids(order)
    };
    for (first, second) in [(None, None), (Some("s"), Some("t"))] {
        let mut world = World::new();
        world.change_settings(|settings| settings.concurrency = Some(1));
        submit(&mut world, "a1 a2 a3", first);
        submit(&mut world, "b1 b2", second);
        assert_eq!(order(&mut world), "a1 b1 a2 b2 a3");
    }
    let mut world = World::new();
    world.change_tenants(|tenants| tenants.default.concurrency = Some(1));
    submit(&mut world, "a1 a2 a3 b1 b2", Some("t"));
    assert_eq!(order(&mut world), "a1 b1 a2 b2 a3");
}

#[test]
fn a_busy_kind_does_not_use_the_turn_of_another_kinds_jobs_without_a_tenant() {
    let mut world = World::new();
    submit(&mut world, "a1 a2 a3 a4 a5 a6", Some("t"));
    submit(&mut world, "b1 b2 b3 b4 b5 b6", None);
    ["a", "b"].into_iter().for_each(|kind| world.add_worker_of(kind, kind, 1));
    assert_eq!(ids(world.run()), "a1 b1");
    submit(&mut world, "a0", None);
    for (finished, next) in [("b1", "b2"), ("a1", "a0")] {
        world.change(finished, Record::succeeded);
        assert_eq!(ids(world.run()), next);
    }
}

/// A process with two slots for each of two kinds.
fn add_process(world: &mut World) {
    for kind in ["a", "b"] {
        world.add_worker_of(kind, &format!("w@{kind}"), 2);
        world.change_worker(&format!("w@{kind}"), |worker| worker.record.as_mut().unwrap().process = Some(7));
    }
}

fn submit_suspect(world: &mut World, id: &str) {
    let mut suspect = record(id, None);
    suspect.interruptions = 2;
    world.submit(id, suspect);
}

#[test]
fn a_job_that_runs_alone_gets_every_registration_of_a_process() {
    let mut world = World::new();
    add_process(&mut world);
    submit(&mut world, "b1", None);
    assert_eq!(ids(world.run()), "b1");
    submit_suspect(&mut world, "a1");
    submit(&mut world, "b2 a2", None);
    assert_eq!(ids(world.run()), "", "the process is emptied first");
    world.change("b1", Record::succeeded);
    assert_eq!(ids(world.run()), "a1");
    world.change("a1", Record::succeeded);
    assert_eq!(ids(world.run()), "b2 a2");
}

#[test]
fn the_backlog_of_another_kind_does_not_keep_a_process_from_being_emptied() {
    let mut world = World::new();
    add_process(&mut world);
    submit(&mut world, "b1 b2 b3 b4", None);
    assert_eq!(ids(world.run()), "b1 b2");
    submit_suspect(&mut world, "a1");
    for (finished, next) in [("b1", ""), ("b2", "a1"), ("a1", "b3 b4")] {
        world.change(finished, Record::succeeded);
        assert_eq!(ids(world.run()), next);
    }
}

#[test]
fn many_backlogs_do_not_evict_each_others_records() {
    let mut world = World::new();
    for kind in "abcdefghijkl".chars() {
        world.submit_alike((0..1000).map(|n| format!("{kind}{n:03}")), &record(&kind.to_string(), None));
        world.add_worker_of(&kind.to_string(), &kind.to_string(), 1);
    }
    let mut running = world.run();
    world.cost = Default::default();
    for _ in 0..50 {
        running.iter().for_each(|(id, _)| world.change(id, Record::succeeded));
        running = world.run();
        assert_eq!(running.len(), 12);
    }
    assert!(world.cost.records_read < 3 * 50 * 12, "{:?}", world.cost);
}
