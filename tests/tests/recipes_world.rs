//! The explorer of the recipes: a fixed range of seeds for every recipe, and seeds that once found something.
//!
//! | variable | meaning |
//! |---|---|
//! | `ZK_EXPLORE_SEEDS` | number of seeds per recipe, default 1 |
//! | `ZK_EXPLORE_SEED` | first seed, default 1 |
//! | `ZK_EXPLORE_RECIPE` | only this recipe |
//!
//! `cargo explore --recipe lock --seed 17 --trace` shows all that happens with a seed.

use zk_tests::sim::Tracing;
use zk_tests::world::{Plan, Recipe, Report, replay_command, run};

/// Seeds that have found a bug when they were young. What a seed does changes with the explorer and with the recipes.
const REGRESSIONS: &[(Recipe, u64, &str)] = &[
    (Recipe::Lock, 12, "a multi that was refused with SessionMoved ended an acquire"),
    (Recipe::Lock, 301, "a holder under `Strict` that saw `Expired` instead of `Suspended` went on"),
    (Recipe::Latch, 26, "a holder under `Strict` that began without a connection went on"),
    (Recipe::Election, 18, "as the one of the lock"),
    (Recipe::Semaphore, 81, "several leases at the end of the sequence numbers"),
    (Recipe::Single, 7, "two deletions of one node: the second hit the successor's"),
    (Recipe::Single, 12, "a late handshake took the session along: refused for ever, without a pause"),
    (Recipe::Number, 18, "the same for a write with a marker"),
    (Recipe::Fifo, 7, "a write with a marker that was refused with SessionMoved failed"),
    (Recipe::Cache, 3, "a root that no transaction has created was never read"),
    (Recipe::Config, 1, "a session that ended while directories were created ended a publication"),
    (Recipe::Migrations, 5, "the lock's node was deleted: a run failed with that of a migration"),
    (Recipe::Discovery, 51, "a session that ended while a static instance was written ended the update"),
    (Recipe::Dubbo, 12, "the same for the directories of a URL"),
    (Recipe::Bus, 4, "behind a commit that was dropped all others failed with a bad version"),
    (Recipe::Bus, 6, "numbers that are used up were reported as a node that exists"),
    (Recipe::Progress, 7, "a node replaced in one transaction while it was read was missing from caches"),
    (Recipe::Progress, 7, "a monitor showed reports of before the last one"),
    (Recipe::Progress, 600_263, "a worker that died before the cache saw it was at work for ever"),
    (Recipe::Refused, 1, "a latch that may not list the others was waited for in silence"),
    (Recipe::Ttl, 7, "a deletion of all below that was repeatable ended with the connection"),
    (Recipe::Barrier, 7, "an idempotent create that looked whose the node was, likewise"),
    (Recipe::Barrier, 167, "an idempotent create that was refused with SessionMoved failed"),
    (Recipe::Ids, 6, "a name behind the last number was refused with NodeExists"),
    (Recipe::Lease, 111, "a lease whose lock was lost said that somebody had deleted a node"),
    (Recipe::Naming, 104, "the model ruled out a timeout on a connection that was still blocked"),
    (Recipe::Refused, 1_798_196_695, "the model ruled out a lapsed lease just after a delayed handshake"),
];

fn assert_fine(report: &Report) {
    if let Some(violation) = &report.violation {
        let (recipe, seed) = (report.recipe, report.seed);
        panic!("{} seed {seed}: {violation}\nreplay: {}", recipe.name(), replay_command(recipe, seed));
    }
}

#[test]
fn a_range_of_seeds() {
    let number = |name: &str| std::env::var(name).ok().map(|text| text.parse::<u64>().expect(name));
    let seeds = number("ZK_EXPLORE_SEEDS").unwrap_or(1);
    let first = number("ZK_EXPLORE_SEED").unwrap_or(1);
    let only = std::env::var("ZK_EXPLORE_RECIPE").ok();
    let mut recipes = Recipe::ALL.to_vec();
    recipes.retain(|recipe| only.as_ref().is_none_or(|only| only == recipe.name()));
    assert!(!recipes.is_empty(), "there is no recipe {only:?}");
    for seed in first..first + seeds {
        for &recipe in &recipes {
            assert_fine(&run(Plan::draw(recipe, seed), Tracing::Off));
        }
    }
    println!("{seeds} seeds of each recipe from {first} on");
}

#[test]
fn seeds_that_found_something() {
    for &(recipe, seed, _) in REGRESSIONS {
        assert_fine(&run(Plan::draw(recipe, seed), Tracing::Off));
    }
}

#[test]
fn nothing_goes_wrong_where_nothing_goes_wrong() {
    for &recipe in Recipe::ALL {
        let report = run(Plan::calm(recipe, 1), Tracing::Off);
        assert_fine(&report);
        assert!(report.successes > 0, "{}: nothing happens", recipe.name());
    }
}

#[test]
#[cfg_attr(not(tokio_unstable), ignore = "needs --cfg tokio_unstable to seed tokio's scheduler")]
fn the_same_seed_is_the_same_run() {
    // Heartbeats say when their process was started, by the machine's clock.
    let quiet = |recipe: &&Recipe| **recipe != Recipe::Heartbeat;
    for &recipe in Recipe::ALL.iter().filter(quiet) {
        let runs = [(); 2].map(|()| run(Plan::draw(recipe, 3), Tracing::Off));
        assert_eq!(runs[0].hash, runs[1].hash, "{}", recipe.name());
        assert_eq!(runs[0].virtual_us, runs[1].virtual_us, "{}", recipe.name());
    }
}
