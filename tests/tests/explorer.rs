//! Runs the recipe explorer ([`zk_tests::explorer`]), which tests the recipes under simulated faults, on a fixed
//! range of seeds for every recipe and on the regression seeds.
//!
//! | variable | meaning |
//! |---|---|
//! | `ZK_EXPLORE_SEEDS` | number of seeds per recipe, default 1 |
//! | `ZK_EXPLORE_SEED` | first seed, default 1 |
//! | `ZK_EXPLORE_RECIPE` | test only this recipe |
//!
//! `cargo explore --recipe lock --seed 17 --trace` replays a seed and prints every event.

use zk_tests::explorer::{Plan, Point, Recipe, Report, replay_command, run, sweep_plans};
use zk_tests::sim::{SECOND, Tracing};

/// Seeds that once exposed a bug, with a description of the bug. A change to the explorer or to a recipe can
/// alter what a seed does.
const REGRESSIONS: &[(Recipe, u64, &str)] = &[
    (Recipe::Lock, 12, "acquire failed when its multi was rejected with SessionMoved"),
    (Recipe::Lock, 301, "a `Strict` holder continued when it saw `Expired` without `Suspended`"),
    (Recipe::Latch, 26, "a `Strict` holder continued when it started while disconnected"),
    (Recipe::Election, 18, "a `Strict` leader continued after losing its connection"),
    (Recipe::Semaphore, 81, "acquiring several leases while the sequence numbers ran out"),
    (Recipe::Single, 7, "a node was deleted twice, and the second delete removed the successor's node"),
    (Recipe::Single, 12, "a late handshake moved the session, causing endless retries without backoff"),
    (Recipe::Number, 18, "a late handshake caused endless retries of a write with a marker"),
    (Recipe::Fifo, 7, "a write with a marker failed when it was rejected with SessionMoved"),
    (Recipe::Cache, 3, "a root node with creation zxid 0 was never read"),
    (Recipe::Config, 1, "a publication failed if the session expired while it created directories"),
    (Recipe::Migrations, 5, "the deletion of the lock node was reported as the failure of a migration"),
    (
        Recipe::Migrations,
        7000002,
        "a run that had lost its lock and a reply counted its successor's migrations",
    ),
    (
        Recipe::KazooQueue,
        7000019,
        "a claim that had lost its lock and a reply took its successor's completion for its own",
    ),
    (Recipe::Discovery, 51, "updating a static instance failed if the session expired during the write"),
    (Recipe::Dubbo, 12, "registering a URL failed if the session expired while it created directories"),
    (Recipe::Bus, 4, "after a cancelled commit, all later commits failed with BadVersion"),
    (Recipe::Bus, 6, "exhausted sequence numbers were reported as NodeExists"),
    (Recipe::Progress, 7, "caches missed a node that one transaction replaced while it was being read"),
    (Recipe::Progress, 7, "a monitor showed reports older than the latest one"),
    (Recipe::Progress, 600_263, "a worker that died before the cache saw it stayed `Running` forever"),
    (Recipe::Refused, 1, "waiting on a latch hung when it was not permitted to list the participants"),
    (Recipe::Ttl, 7, "a retryable recursive delete failed on connection loss"),
    (Recipe::Barrier, 7, "an idempotent create failed on connection loss while checking the node's owner"),
    (Recipe::Barrier, 167, "an idempotent create failed when it was rejected with SessionMoved"),
    (Recipe::Ids, 6, "registering a name after the last sequence number failed with NodeExists"),
    (Recipe::Lease, 111, "a lease that lost its lock reported that a node had been deleted"),
    (Recipe::Naming, 104, "the model ruled out a timeout on a connection that was still blocked"),
    (Recipe::Refused, 1_798_196_695, "the model ruled out a lapsed lease just after a delayed handshake"),
    (
        Recipe::Refused,
        17_000_041,
        "the model overlooked a connection that broke just before the faults stopped",
    ),
];

fn assert_no_violation(report: &Report) {
    if let Some(violation) = &report.violation {
        let (recipe, seed) = (report.recipe, report.seed);
        panic!("{} seed {seed}: {violation}\nreplay: {}", recipe.name(), replay_command(recipe, seed));
    }
}

#[test]
fn seed_range_upholds_invariants() {
    let env_number = |name: &str| std::env::var(name).ok().map(|text| text.parse::<u64>().expect(name));
    let seeds = env_number("ZK_EXPLORE_SEEDS").unwrap_or(1);
    let first = env_number("ZK_EXPLORE_SEED").unwrap_or(1);
    let only = std::env::var("ZK_EXPLORE_RECIPE").ok();
    let mut recipes = Recipe::ALL.to_vec();
    recipes.retain(|recipe| only.as_ref().is_none_or(|only| only == recipe.name()));
    assert!(!recipes.is_empty(), "unknown recipe {only:?}");
    for seed in first..first + seeds {
        for &recipe in &recipes {
            assert_no_violation(&run(Plan::from_seed(recipe, seed), Tracing::Off));
        }
    }
    println!("ran {seeds} seeds of each recipe, starting at {first}");
}

#[test]
fn regression_seeds_uphold_invariants() {
    for &(recipe, seed, _) in REGRESSIONS {
        assert_no_violation(&run(Plan::from_seed(recipe, seed), Tracing::Off));
    }
}

#[test]
fn every_recipe_makes_progress_without_faults() {
    for &recipe in Recipe::ALL {
        let report = run(Plan::fault_free(recipe, 1), Tracing::Off);
        assert_no_violation(&report);
        assert!(report.successes > 0, "{}: no operation succeeded", recipe.name());
    }
}

#[test]
fn no_dropped_future_or_lost_reply_loses_an_item_or_admits_a_second_holder() {
    for recipe in [Recipe::Fifo, Recipe::Lock] {
        let short =
            Plan { processes: 2, faulty_us: 3 * SECOND, healthy_us: SECOND, ..Plan::fault_free(recipe, 2) };
        let plans = sweep_plans(&short);
        for point in [Point::Suspension(5), Point::Reply(5)] {
            assert!(plans.iter().any(|plan| plan.point == Some(point)), "{}: too few points", recipe.name());
        }
        for plan in plans {
            let point = plan.point;
            assert_eq!(run(plan, Tracing::Off).violation, None, "{} at {point:?}", recipe.name());
        }
    }
}

#[test]
#[cfg_attr(not(tokio_unstable), ignore = "needs --cfg tokio_unstable to seed tokio's scheduler")]
fn same_seed_replays_identically() {
    // Heartbeat data contains the process's start time from the real clock, so its hash is not reproducible.
    let is_reproducible = |recipe: &&Recipe| **recipe != Recipe::Heartbeat;
    for &recipe in Recipe::ALL.iter().filter(is_reproducible) {
        let runs = [(); 2].map(|()| run(Plan::from_seed(recipe, 3), Tracing::Off));
        assert_eq!(runs[0].hash, runs[1].hash, "{}", recipe.name());
        assert_eq!(runs[0].virtual_us, runs[1].virtual_us, "{}", recipe.name());
    }
}
