//! The deterministic simulator: a range of seeds, regression seeds, and scripted scenarios in which Apache's
//! servers are known to diverge. All time is virtual.
//!
//! | variable | meaning |
//! |---|---|
//! | `ZK_SIM_SEED` | first seed of `seed_range` (default 1000) and of the interrupted promotions (0), and the seed of `replay` |
//! | `ZK_SIM_SEEDS` | number of seeds in `seed_range` (default 8), of the interrupted promotions (100), and of the unreachable candidates (200) |
//!
//! `ZK_SIM_SEED=17 cargo test -p zk-tests --test simulation -- replay --nocapture` prints the trace of a
//! seed. `cargo run --profile sim -p zk-tests --bin simulate -- --seed 17 --trace` does the same, faster.

mod accidents;
mod apache_quirks;
mod leader_changes;
mod logs;
mod lost_volumes;
mod pipelining;
mod promotion;
mod resume;
mod rival_leaders;
mod scenarios;
mod shortages;
mod silent_damage;
mod uneven;

use zk_proto::{ErrorCode, OpCode};
use zk_tests::sim::{Faults, Params, ReplyCounts, Report, SECOND, Tracing, run, run_script};

/// Seeds that once found a bug. A seed's schedule changes with the simulator, so each bug also has a test of
/// its own next to the fixed code.
const REGRESSIONS: [(u64, &str); 26] = [
    (75, "two winners of elections kept deposing each other before a distant voter had settled"),
    (12, "a sync reply had a newer zxid than the write that followed it"),
    (30, "the same, on a server that receives commits late"),
    (23, "a handshake reply reached the next client that used the connection slot"),
    (39, "a leader forgot what it logged while stepping down, and later sent a DIFF without it"),
    (79, "a sync reply was matched to a sync of the next client that used the connection slot"),
    (46, "a leader served clients before its own epoch file was written"),
    (3000031, "the best candidate was missing from the configuration of a server whose vote it needed"),
    (1798186296, "recovery mistook a lost sector at the end of an epoch for a torn write"),
    (1798186194, "the oracle expected a second closeSession to succeed"),
    (1798187855, "query rounds never ended while only some voters knew a joining candidate"),
    (1798187903, "the checker expected a replaced leader to keep a session alive"),
    (122, "an observer resumed its connections through an observer master"),
    (1798269622, "the checker counted a request that arrived after the leader had proposed the expiry"),
    (9001438, "the checker timed a member while its backlog from synchronizing was still on a narrow link"),
    (9002293, "the checker missed a commit that only snapshots contained, after its log was damaged"),
    (9002852, "a deleteContainer from a session's old connection took effect after its later requests"),
    (11000357, "the checker counted a ping that an observer got when a fast clock had used up the timeout"),
    (11001107, "the checker forgot an ACK whose log an accident destroyed before a paused leader read it"),
    (27001521, "the checker expected a leader to know of a configuration's commit before it was established"),
    (27002181, "a local session overtook a write that its server had applied and then truncated"),
    (1798839128, "a closed session's write through an observer master failed with SessionMoved"),
    (1798850235, "the oracle did not know that an observer master fails a moved session's multi as a whole"),
    (1799030549, "the checker gave a stalled member no time to write its log before it rejoined"),
    (1799037796, "a resubmitted write failed as expired before its session's close was logged"),
    (1799054265, "until its first tick, a sole voter sent a round of PINGs for each answer of its observers"),
];

fn number_from_environment(name: &str) -> Option<u64> {
    let text = std::env::var(name).ok()?;
    Some(text.parse().unwrap_or_else(|error| panic!("{name}={text}: {error}")))
}

fn seed_from_environment() -> Option<u64> {
    number_from_environment("ZK_SIM_SEED")
}

fn assert_no_violation(report: &Report) {
    if let Some(violation) = &report.violation {
        let seed = report.seed;
        panic!(
            "seed {seed}: {violation}\n\
             replay: cargo run --profile sim -p zk-tests --bin simulate -- --seed {seed} --trace\n\
             or: ZK_SIM_SEED={seed} cargo test -p zk-tests --test simulation -- replay --nocapture"
        );
    }
}

#[test]
fn seed_range() {
    let first = seed_from_environment().unwrap_or(1000);
    for offset in 0..number_from_environment("ZK_SIM_SEEDS").unwrap_or(8) {
        assert_no_violation(&run(Params::from_seed(first.wrapping_add(offset)), Tracing::Off));
    }
}

/// In seed 216, two winners kept deposing each other, because a broken link hid their quorums from their voters.
#[test]
fn contested_elections_end() {
    for seed in 213..=218 {
        let report = run(Params::with_contested_elections(seed), Tracing::Off);
        assert_eq!(report.violation, None, "seed {seed} of --elections");
        assert!(report.counts.epochs > 15, "seed {seed}: {:?}", report.counts);
    }
}

/// Many busy clients per learner, so that syncs and writes overlap while sessions move and close.
#[test]
fn learners_get_their_replies_in_request_order() {
    for (seed, observer_masters, local_sessions) in [(1, false, false), (2, true, false), (3, true, true)] {
        let params = Params {
            observers: 2,
            observer_masters,
            local_sessions,
            clients: 20,
            op_interval_us: 40_000,
            latency_us: (200, 20_000),
            faults: Faults { drop_client: 600.0, ..Faults::default() },
            faults_from_us: SECOND,
            duration_us: 6 * SECOND,
            ..Params::fault_free(seed)
        };
        let end = params.duration_us;
        let report = run_script(params, Tracing::Off, |sim| sim.run_until(end));
        assert_eq!(report.violation, None, "seed {seed}");
        assert!(report.counts.synced_reads > 50, "seed {seed}: {:?}", report.counts);
    }
}

#[test]
fn regression_seeds() {
    for (seed, _) in REGRESSIONS {
        assert_no_violation(&run(Params::from_seed(seed), Tracing::Off));
    }
}

/// Random stalls can hit two leaders in a row and cost the quorum, so this checks safety and recovery only.
/// The failover time is checked by a script in `scenarios`.
#[test]
fn repeated_disk_stalls_on_leaders_lose_nothing() {
    for seed in 1..=12 {
        let faults = Faults { stall_leader_disk: 2.0, ..Faults::default() };
        assert_no_violation(&run(Params { faults, ..Params::fault_free(seed) }, Tracing::Off));
    }
}

#[test]
fn file_accidents_combined_with_crashes_lose_nothing() {
    let (mut accidents, mut detected) = (0, 0);
    for seed in 1..=6 {
        let faults = Faults { accident: 10.0, power_loss: 2.0, crash_in_operation: 2.0, ..Faults::default() };
        let report = run(Params { faults, snap_count: 100, ..Params::fault_free(seed) }, Tracing::Off);
        assert_eq!(report.violation, None, "seed {seed}");
        accidents += report.counts.accidents;
        detected += report.counts.damaged_starts;
    }
    assert!(
        accidents >= 6 && detected >= 3,
        "{accidents} accidents, {detected} starts with a damaged history"
    );
}

/// Guards the workload's coverage: every operation must succeed, and must fail with each of its usual errors.
#[test]
fn workload_covers_every_operation_and_error_code() {
    let mut reply_counts = ReplyCounts::new();
    let mut reaped_znodes = 0;
    for seed in 1..=16 {
        let faults = Faults { drop_client: 20.0, ..Faults::default() };
        let report = run(Params { faults, ..Params::fault_free(seed) }, Tracing::Off);
        if let Some(violation) = &report.violation {
            panic!("seed {seed}: {violation}");
        }
        reaped_znodes += report.counts.reaped_znodes;
        for (reply, times) in report.reply_counts {
            *reply_counts.entry(reply).or_default() += times;
        }
    }
    use ErrorCode as E;
    let reads: &[E] = &[E::OK, E::NO_NODE, E::NO_AUTH];
    let creates: &[E] =
        &[E::OK, E::NODE_EXISTS, E::NO_NODE, E::NO_AUTH, E::INVALID_ACL, E::NO_CHILDREN_FOR_EPHEMERALS];
    let expected: [(OpCode, &[E]); 24] = [
        (OpCode::Create, creates),
        (OpCode::Create2, &[creates, &[E::QUOTA_EXCEEDED]].concat()),
        (OpCode::CreateContainer, &[creates, &[E::BAD_ARGUMENTS]].concat()),
        (OpCode::CreateTtl, creates),
        (OpCode::Delete, &[E::OK, E::NO_NODE, E::NO_AUTH, E::BAD_VERSION, E::NOT_EMPTY, E::BAD_ARGUMENTS]),
        (OpCode::DeleteContainer, &[E::OK, E::NO_NODE, E::BAD_VERSION, E::NOT_EMPTY, E::BAD_ARGUMENTS]),
        (OpCode::SetData, &[E::OK, E::NO_NODE, E::NO_AUTH, E::BAD_VERSION, E::BAD_ARGUMENTS]),
        (OpCode::SetAcl, &[E::OK, E::NO_NODE, E::NO_AUTH, E::BAD_VERSION, E::INVALID_ACL]),
        (OpCode::Multi, &[E::OK]),
        (OpCode::MultiRead, &[E::OK]),
        (OpCode::Exists, reads),
        (OpCode::GetData, reads),
        (OpCode::GetChildren, reads),
        (OpCode::GetChildren2, reads),
        (OpCode::GetAcl, reads),
        (OpCode::GetAllChildrenNumber, &[E::OK, E::NO_NODE]),
        (OpCode::GetEphemerals, &[E::OK]),
        (OpCode::WhoAmI, &[E::OK]),
        (OpCode::Sync, &[E::OK]),
        (OpCode::AddWatch, &[E::OK]),
        (OpCode::CheckWatches, &[E::OK, E::NO_WATCHER]),
        (OpCode::RemoveWatches, &[E::OK, E::NO_WATCHER]),
        (OpCode::SetWatches2, &[E::OK]),
        (OpCode::CloseSession, &[E::OK]),
    ];
    for (op, codes) in expected {
        for &code in codes {
            assert!(reply_counts.contains_key(&(op.name(), code)), "no {op} request returned {code}");
        }
    }
    assert!(reaped_znodes > 20, "only {reaped_znodes} container and TTL znodes expired");
}

#[test]
fn same_seed_replays_identically() {
    for seed in [3, 4] {
        let hashes = [(); 2].map(|()| run(Params::from_seed(seed), Tracing::Off).hash);
        assert_eq!(hashes[0], hashes[1], "seed {seed}");
    }
}

#[test]
fn replay() {
    let tracing = if seed_from_environment().is_some() { Tracing::On } else { Tracing::Off };
    assert_no_violation(&run(Params::from_seed(seed_from_environment().unwrap_or(1)), tracing));
}
