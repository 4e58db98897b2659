//! Fairness, tenants, the rates of keys, children, start deadlines and the count of outcomes.

use std::time::Duration;

use super::rules::{bury, ids, options};
use super::world::World;
use crate::jobs::format::record::{Awaits, Record, Revocation};
use crate::jobs::format::rules::Rules;
use crate::jobs::format::worker::Stopping;
use crate::jobs::{Condition, Failure, JobState, RateLimit};

const SECOND: Duration = Duration::from_secs(1);
const MINUTE: Duration = Duration::from_secs(60);

/// The first letter of the ID is the key, unless it is `_`. An upper-case one has a higher priority.
fn submit(world: &mut World, id: &str, rules: Rules) {
    let key = Some(id[..1].to_lowercase()).filter(|key| key != "_");
    let rules = Rules { key_concurrency: key.as_ref().map(|_| 100), key, ..rules };
    world.submit(
        id,
        Record::new(options().priority(id.starts_with(char::is_uppercase).into())).with_rules(rules),
    );
}

fn rated(jobs: u32) -> Rules {
    Rules { key_rate: Some(RateLimit::new(jobs, MINUTE)), ..Rules::default() }
}

/// Completes the jobs that can run now, and returns them in order.
fn drain(world: &mut World) -> String {
    let mut order = Vec::new();
    while let assigned @ [_, ..] = &world.run()[..] {
        assigned.iter().for_each(|(id, _)| world.change(id, Record::succeeded));
        order.extend(assigned.to_vec());
    }
    ids(order)
}

#[test]
fn keys_take_turns_within_a_priority() {
    for (submitted, expected) in [
        ("a1 a2 a3 b1 b2 c1", "a1 b1 c1 a2 b2 a3"),
        ("_1 _2 _3 a1 a2", "_1 a1 _2 a2 _3"),
        ("a1 a2 B1 B2 C1 d1", "B1 C1 B2 a1 d1 a2"),
    ] {
        // The order is the same from the records, from the table and from hints, and if the setting comes last.
        for (is_buried, fails_over, is_late) in
            [(false, false, false), (true, false, false), (true, true, false), (false, false, true)]
        {
            let mut world = World::new();
            world.change_settings(|settings| settings.fair = !is_late);
            is_buried.then(|| bury(&mut world, "before"));
            submitted.split(' ').for_each(|id| submit(&mut world, id, Rules::default()));
            world.run();
            is_buried.then(|| bury(&mut world, "after"));
            fails_over.then(|| world.elect());
            world.change_settings(|settings| settings.fair = true);
            world.add_worker("w", 1);
            assert_eq!(drain(&mut world), expected, "{is_buried} {fails_over} {is_late}");
        }
    }
}

#[test]
fn a_new_key_is_next_and_submission_order_returns_without_fairness() {
    let mut world = World::new();
    world.change_settings(|settings| settings.fair = true);
    ["a1", "a2", "a3", "a4"].into_iter().for_each(|id| submit(&mut world, id, Rules::default()));
    world.add_worker("w", 1);
    assert_eq!(ids(world.run()), "a1");
    ["b1", "b2"].into_iter().for_each(|id| submit(&mut world, id, Rules::default()));
    world.change("a1", Record::succeeded);
    assert_eq!(ids(world.run()), "b1");
    world.change_settings(|settings| settings.fair = false);
    world.change("b1", Record::succeeded);
    assert_eq!(drain(&mut world), "a2 a3 a4 b2");
}

#[test]
fn a_key_at_its_rate_delays_no_other_and_failovers_neither_lift_nor_prolong_that() {
    for is_fair in [false, true] {
        let mut world = World::new();
        world.change_settings(|settings| settings.fair = is_fair);
        ["a1", "a2", "a3", "a4", "a5", "b1"].into_iter().for_each(|id| submit(&mut world, id, rated(2)));
        world.add_worker("w", 10);
        assert_eq!(drain(&mut world), if is_fair { "a1 b1 a2" } else { "a1 a2 b1" });
        for _ in 0..3 {
            world.elect();
            assert_eq!(ids(world.run_for(MINUTE / 3)), "");
        }
        assert_eq!(ids(world.run_for(SECOND)), "a3 a4");
        assert_eq!(ids(world.run_for(MINUTE)), "a5");
        world.run_for(2 * MINUTE);
        assert!(world.key_windows.is_empty());
    }
}

#[test]
fn an_assignment_that_fails_does_not_count_towards_the_rate() {
    let mut world = World::new();
    ["a1", "a2"].into_iter().for_each(|id| submit(&mut world, id, rated(1)));
    world.add_worker("w", 10);
    world.is_full = true;
    world.run();
    world.is_full = false;
    world.change("a1", Record::cancelled);
    assert_eq!(ids(world.run_for(10 * SECOND)), "a2");
}

#[test]
fn only_an_attempt_that_has_done_nothing_is_taken_off_the_rate() {
    type Report = fn(&Record) -> Record;
    let reports: [(Report, &str); 4] = [
        (|record| record.failed(&Failure::unsupported("unknown")), "a1"),
        (|record| record.revoked(Revocation::Orphaned, false), "a1"),
        (|record| record.revoked(Revocation::Orphaned, true), ""),
        (|record| record.failed(&Failure::snooze(SECOND)), ""),
    ];
    for (report, expected) in reports {
        let mut world = World::new();
        ["a1", "a2"].into_iter().for_each(|id| submit(&mut world, id, rated(1)));
        ["v", "w"].into_iter().for_each(|name| world.add_worker(name, 1));
        assert_eq!(ids(world.run_for(SECOND)), "a1");
        world.change("a1", report);
        assert_eq!(ids(world.run_for(10 * SECOND)), expected);
    }
}

#[test]
fn a_job_that_snoozes_no_longer_runs_alone_or_avoids_workers() {
    let mut world = World::new();
    world.add_worker("w", 2);
    submit(&mut world, "_polls", Rules::default());
    world.run();
    world.change("_polls", |record| record.interrupted().interrupted().failed(&Failure::snooze(SECOND)));
    submit(&mut world, "_long", Rules::default());
    assert_eq!(ids(world.run_for(2 * SECOND)), "_long _polls");
}

#[test]
fn a_compensation_that_has_started_fails_if_its_dependency_succeeds_after_all() {
    let mut world = World::new();
    world.add_worker("w", 1);
    submit(&mut world, "_order", Rules::default());
    let conditions = [("_order".to_owned(), Condition::Failed)].into();
    submit(&mut world, "_refund", Rules { after: vec!["_order".into()], conditions, ..Rules::default() });
    world.change("_order", Record::cancelled);
    assert_eq!(ids(world.run()), "_refund");
    world.change("_refund", |record| record.failed(&Failure::snooze(MINUTE)));
    world.change("_order", Record::retried);
    assert_eq!(
        (drain(&mut world), world.jobs["_refund"].record.state),
        ("_order".to_owned(), JobState::Failed)
    );
}

#[test]
fn a_job_fails_at_its_deadline_whatever_it_waits_for() {
    let within = || Rules { start_within_ms: Some(60_000), ..Rules::default() };
    for (is_buried, fails_over) in [(false, false), (true, false), (true, true)] {
        let mut world = World::new();
        world.submit("delayed", Record::new(options().delay(MINUTE)).with_rules(within()));
        submit(&mut world, "_plain", within());
        submit(&mut world, "_dependent", Rules { after: vec!["delayed".into()], ..within() });
        world.run();
        if is_buried {
            bury(&mut world, "after")
        } else {
            drop(world.run_for(5 * SECOND))
        }
        fails_over.then(|| world.elect());
        let mut states_after = |time| {
            world.run_for(time);
            ["delayed", "_plain", "_dependent"].map(|id| world.jobs[id].record.state == JobState::Failed)
        };
        assert_eq!(states_after(54 * SECOND), [false; 3]);
        assert_eq!(states_after(2 * SECOND), [false, true, true]);
        world.add_worker("w", 1);
        assert_eq!(ids(world.run()), "delayed");
        world.change("delayed", |record| record.failed(&Failure::snooze(2 * MINUTE)));
        assert_eq!(ids(world.run_for(3 * MINUTE)), "delayed");
    }
}

#[test]
fn a_master_that_comes_after_the_deadline_does_not_assign_the_job() {
    let mut world = World::new();
    submit(&mut world, "_late", Rules { start_within_ms: Some(1000), ..Rules::default() });
    world.jobs.get_mut("_late").unwrap().stat.ctime -= 2000;
    world.add_worker("w", 1);
    assert_eq!((ids(world.run()), world.jobs["_late"].record.state), (String::new(), JobState::Failed));
}

#[test]
fn outcomes_are_counted_once_across_failovers_and_the_last_hour_is_kept() {
    let mut world = World::new();
    world.add_worker("w", 1);
    for round in 0..100 {
        submit(&mut world, &format!("_{round}"), Rules::default());
        submit(&mut world, &format!("_{round}-waits"), Rules::default());
        world.run_for(MINUTE - 5 * SECOND);
        world.change(&format!("_{round}"), Record::succeeded);
        world.change(&format!("_{round}-waits"), Record::cancelled);
        (round % 2 == 0).then(|| world.run());
        (round % 3 == 0).then(|| world.elect());
        world.run_for(5 * SECOND);
    }
    world.run_for(5 * SECOND);
    let activity = world.activity.unwrap().activity;
    assert_eq!(
        (activity.totals.succeeded, activity.totals.cancelled, activity.minutes.len()),
        (100, 100, 60)
    );
    assert!(
        activity
            .minutes
            .iter()
            .all(|minute| minute.finished.succeeded == 1 && minute.longest_wait_ms >= 45_000)
    );
}

#[test]
fn retries_that_wait_for_the_one_good_worker_take_turns() {
    let mut world = World::new();
    world.change_settings(|settings| settings.fair = true);
    world.add_worker("good", 1);
    submit(&mut world, "_busy", Rules::default());
    world.run();
    world.add_worker("broken", 1);
    for ids in [&["a1", "a2", "a3", "a4", "a5"][..], &["b1", "b2"]] {
        ids.iter().for_each(|id| submit(&mut world, id, Rules::default()));
        while let [(id, _)] = &world.run()[..] {
            world.change(id, |record| record.failed(&"down".into()));
        }
    }
    world.change("_busy", Record::succeeded);
    assert_eq!(drain(&mut world), "a1 b1 a2 b2 a3 a4 a5");
}

#[test]
fn only_a_job_that_could_run_waits_for_a_worker() {
    let mut world = World::new();
    world.add_worker("w", 9);
    let first = || Rules { key: Some("k".into()), ..Rules::default() };
    ["k1", "k2"].into_iter().for_each(|id| world.submit(id, Record::new(options()).with_rules(first())));
    submit(&mut world, "_after", Rules { after: vec!["k1".into()], ..Rules::default() });
    let hourly = Rules { key_rate: Some(RateLimit::new(1, 60 * MINUTE)), ..Rules::default() };
    ["r1", "r2"].into_iter().for_each(|id| submit(&mut world, id, hourly.clone()));
    assert_eq!(ids(world.run_for(10 * MINUTE)), "k1 r1");
    assert_eq!((world.gauges.pending, world.gauges.longest_wait), (3, Duration::ZERO));

    world.change_worker("w", |worker| worker.record.as_mut().unwrap().draining = true);
    world.change("k1", Record::succeeded);
    world.run_for(MINUTE);
    assert_eq!(world.gauges.longest_wait, MINUTE);

    world.change_settings(|settings| settings.rate = Some(RateLimit::new(1, 60 * MINUTE)));
    world.add_worker("new", 9);
    assert_eq!(ids(world.run_for(MINUTE)), "k2");
    assert_eq!(world.gauges.longest_wait, Duration::ZERO);
}

/// The first letter of the ID is the tenant, unless it is `_`.
fn submit_for_tenants(world: &mut World, ids: &str) {
    for id in ids.split(' ') {
        let tenant = Some(id[..1].to_owned()).filter(|tenant| tenant != "_");
        world.submit(id, Record::new(options()).with_rules(Rules { tenant, ..Rules::default() }));
    }
}

#[test]
fn tenants_take_turns_by_their_weights_without_a_setting() {
    for (is_buried, fails_over) in [(false, false), (true, false), (true, true)] {
        let mut world = World::new();
        world.change_tenants(|settings| settings.exceptions.entry("b".into()).or_default().weight = Some(2));
        is_buried.then(|| bury(&mut world, "before"));
        submit_for_tenants(&mut world, "_1 _2 _3 a1 a2 a3 b1 b2 b3 b4");
        world.run();
        is_buried.then(|| bury(&mut world, "after"));
        fails_over.then(|| world.elect());
        world.add_worker("w", 1);
        assert_eq!(drain(&mut world), "_1 a1 b1 b2 _2 a2 b3 b4 _3 a3", "{is_buried} {fails_over}");
    }
}

#[test]
fn a_tenant_counts_only_running_attempts_and_delays_no_other() {
    let mut world = World::new();
    world.change_tenants(|settings| {
        settings.default.concurrency = Some(2);
        settings.exceptions.entry("p".into()).or_default().paused = true;
    });
    submit_for_tenants(&mut world, "a1 a2 a3 a4 p1 b1");
    world.add_worker("w", 10);
    assert_eq!(ids(world.run()), "a1 b1 a2");
    world.elect();
    assert_eq!((ids(world.run_for(MINUTE)), world.gauges.longest_wait), (String::new(), Duration::ZERO));
    world.change("a1", |record| record.failed(&Failure::snooze(60 * MINUTE)));
    assert_eq!(ids(world.run()), "a3");
    world.change_tenants(|settings| settings.default.concurrency = Some(3));
    assert_eq!(ids(world.run()), "a4");
    world.change_tenants(|settings| settings.exceptions.clear());
    assert_eq!(ids(world.run()), "p1");
}

#[test]
fn the_rate_of_a_tenant_holds_across_failovers() {
    let mut world = World::new();
    world.change_tenants(|settings| settings.default.rate = Some(RateLimit::new(2, MINUTE)));
    submit_for_tenants(&mut world, "a1 a2 a3 b1");
    world.add_worker("w", 10);
    assert_eq!(drain(&mut world), "a1 b1 a2");
    world.elect();
    assert_eq!(ids(world.run_for(MINUTE)), "");
    assert_eq!(ids(world.run_for(SECOND)), "a3");
}

#[test]
fn a_child_wakes_its_parent_and_is_retained_while_that_can_need_it() {
    let mut world = World::new();
    world.add_worker("w", 2);
    world.submit("parent", Record::new(options()));
    world.submit("parent:child-a", Record::new(options().retention(SECOND)));
    world.run();
    let awaits = Awaits { events: Vec::new(), jobs: vec!["parent:child-a".into()] };
    world.change("parent", |record| record.suspended(60 * MINUTE, awaits));
    assert_eq!(ids(world.run_for(MINUTE)), "");
    world.change("parent:child-a", Record::succeeded);
    assert_eq!(ids(world.run_for(MINUTE)), "parent");
    world.change("parent", |record| {
        let mut next = record.failed(&Failure::permanent("later"));
        next.has_children = true;
        next
    });
    world.run_for(MINUTE);
    assert!(world.jobs.contains_key("parent:child-a"));
    world.change("parent", Record::retried);
    world.run();
    world.change("parent", Record::succeeded);
    world.run_for(MINUTE);
    assert!(!world.jobs.contains_key("parent:child-a"));
}

#[test]
fn an_attempt_that_is_stopping_holds_its_tenant_and_its_own_compensation() {
    let mut world = World::new();
    world.change_tenants(|settings| settings.default.concurrency = Some(1));
    world.add_worker("w", 10);
    world.change_worker("w", |worker| worker.record.iter_mut().for_each(|record| record.compensates = true));
    submit_for_tenants(&mut world, "a1 a2 _1");
    assert_eq!(ids(world.run()), "a1 _1");
    for (id, tenant) in [("a1", Some("a".to_owned())), ("_1", None)] {
        world.change(id, Record::cancelled);
        let stopping = (format!("{id}@0.stopping"), Stopping { tenant, ..Stopping::default() });
        world.change_worker("w", |worker| worker.stopping.push(stopping));
    }
    assert_eq!(ids(world.run_for(MINUTE)), "");
    world.change_worker("w", |worker| worker.stopping.clear());
    assert_eq!(ids(world.run()), "a1 _1");
}
