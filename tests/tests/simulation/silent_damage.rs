//! Damage that only the tree digest reveals. Among equal histories, the server with the highest ID wins the election, so
//! that is the damaged one.

use zk_proto::Request;
use zk_tests::sim::script::scripted;
use zk_tests::sim::{Params, Simulation, Tracing, Violation, run};

use crate::lost_volumes::assert_no_leader_is_elected;
use crate::scenarios::run_scenario;

const ALL: [usize; 3] = [1, 2, 3];

fn with_value(voters: usize, script: impl Fn(&mut Simulation) -> Result<(), Violation>) {
    for query_rounds in [false, true] {
        let params = Params {
            has_reference_tree: true,
            query_rounds,
            read_only_after_ms: Some(500),
            ..scripted(voters, 0)
        };
        run_scenario(params, |sim| {
            sim.start_servers(&Vec::from_iter(1..=voters))?;
            sim.create_with_value_via(1, "/value")?;
            sim.wait_until_converged()?;
            script(sim)
        });
    }
}

/// Stops all voters, and changes the value in the snapshots of the `damaged` ones.
fn stop_and_damage(
    sim: &mut Simulation,
    voters: usize,
    damaged: &[usize],
    corrects_digest: bool,
) -> Result<(), Violation> {
    damaged.iter().for_each(|&server| sim.take_snapshot(server));
    sim.wait_ms(500)?;
    sim.kill(&Vec::from_iter(1..=voters));
    assert!(damaged.iter().all(|&server| sim.change_snapshot(server, "/value", corrects_digest)));
    Ok(())
}

fn assert_all_have_the_value(sim: &mut Simulation, servers: &[usize]) -> Result<(), Violation> {
    let has_it =
        |sim: &Simulation, server| sim.is_serving(server) && sim.has_original_value(server, "/value");
    sim.wait_until("all serve the value", |sim| servers.iter().all(|&server| has_it(sim, server)))?;
    sim.create_via(servers[0], "/later")?;
    sim.wait_until_converged()
}

fn set_value() -> Request<'static> {
    Request::SetData { path: "/value".into(), data: Some(b"/value"), version: -1 }
}

#[test]
fn random_damage_never_spreads() {
    let mut damages = 0;
    for seed in 1..=8 {
        let report = run(Params::with_silent_damage(seed), Tracing::Off);
        assert_eq!(report.violation, None, "seed {seed} of --silent-damage");
        damages += report.counts.silent_damages;
    }
    assert!(damages >= 16, "{damages}");
}

#[test]
fn regression_seeds() {
    for (seed, fault) in [
        (184, "followers that had vouched for each other returned to the leader with the false digests"),
        (728, "an earlier period of false digests vouched for a later loss"),
        (1799043376, "an observer's dissent outlasted the epoch, and raised an alarm"),
        (1799043490, "a leader stayed outvoted although the reload had changed its digest"),
        (1799044540, "a truncation loaded a changed snapshot, and no transaction followed"),
        (
            1799052233,
            "the checker took no flipped bit for a cause when a server refused to store a received tree",
        ),
    ] {
        assert_eq!(run(Params::with_silent_damage(seed), Tracing::Off).violation, None, "{fault}");
    }
}

#[test]
fn a_changed_snapshot_is_repaired_from_the_quorum() {
    for corrects_digest in [false, true] {
        for (voters, damaged) in [(3, &[3][..]), (3, &[1]), (5, &[4, 5])] {
            with_value(voters, |sim| {
                let all = Vec::from_iter(1..=voters);
                stop_and_damage(sim, voters, damaged, corrects_digest)?;
                sim.power_on(&all)?;
                assert_all_have_the_value(sim, &all)?;
                // Files that agree with themselves might have been the right ones.
                for server in all {
                    assert_eq!(
                        sim.has_set_history_aside(server),
                        corrects_digest && damaged.contains(&server)
                    );
                }
                Ok(())
            });
        }
    }
}

#[test]
fn a_lost_end_of_an_epoch_is_repaired_from_the_quorum() {
    with_value(3, |sim| {
        sim.kill(&ALL);
        sim.start_servers(&ALL)?;
        sim.create_via(1, "/next-epoch")?;
        sim.wait_until_converged()?;
        sim.kill(&ALL);
        assert!(sim.lose_end_of_epoch(3));
        sim.power_on(&ALL)?;
        assert_all_have_the_value(sim, &ALL)?;
        assert!(!sim.has_set_history_aside(3));
        Ok(())
    });
}

#[test]
fn nothing_is_overwritten_until_a_quorum_agrees() {
    // The intact server is the candidate in one half of the cases, and the follower in the other.
    for (damaged, intact) in [(3, 2), (2, 3)] {
        for corrects_digest in [false, true] {
            with_value(3, |sim| {
                stop_and_damage(sim, 3, &[damaged], corrects_digest)?;
                sim.power_on(&[2, 3])?;
                assert_no_leader_is_elected(sim)?;
                assert!(
                    sim.has_original_value(intact, "/value") && !sim.has_original_value(damaged, "/value")
                );
                assert!(corrects_digest || !sim.is_read_only(damaged));
                sim.power_on(&[1])?;
                assert_all_have_the_value(sim, &ALL)
            });
        }
    }
}

#[test]
fn a_value_that_changes_in_a_leaders_memory_reaches_no_learner() {
    with_value(3, |sim| {
        let leader = sim.leader_server().unwrap();
        let follower = leader % 3 + 1;
        sim.kill(&[follower]);
        sim.lose_volume(follower);
        assert!(sim.flip_value(leader, "/value"));
        sim.power_on(&[follower])?;
        assert_all_have_the_value(sim, &ALL)
    });
}

#[test]
fn a_value_that_changes_in_memory_reaches_no_file() {
    with_value(3, |sim| {
        for server in ALL {
            assert!(sim.flip_value(server, "/value"));
            sim.take_snapshot(server);
        }
        assert_all_have_the_value(sim, &ALL)?;
        sim.kill(&ALL);
        sim.power_on(&ALL)?;
        sim.wait_until("all have loaded the value", |sim| {
            ALL.iter().all(|&at| sim.has_original_value(at, "/value"))
        })
    });
}

#[test]
fn a_false_digest_in_every_log_stops_nobody() {
    // Without the third server, the leader itself must be the follower's witness.
    for is_one_down in [false, true] {
        with_value(3, |sim| {
            let leader = sim.leader_server().unwrap();
            let down = Vec::from_iter(is_one_down.then_some(leader % 3 + 1));
            let running: Vec<usize> = ALL.into_iter().filter(|server| !down.contains(server)).collect();
            sim.kill(&down);
            assert!(sim.flip_checksum(leader, "/value"));
            let epochs = sim.epochs();
            sim.execute_via(leader, &set_value())?;
            let all_serve = |sim: &Simulation| running.iter().all(|&server| sim.is_serving(server));
            sim.wait_until("there is a new leader", |sim| sim.epochs() > epochs && all_serve(sim))?;
            sim.kill(&running);
            sim.start_servers(&running)?;
            sim.power_on(&down)?;
            assert_all_have_the_value(sim, &ALL)?;
            assert!(!ALL.iter().any(|&server| sim.has_set_history_aside(server)));
            Ok(())
        });
    }
}
