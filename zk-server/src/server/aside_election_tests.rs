//! Elections beside a voter that has no room for any leader's data.

use zk_test_support::wait_until;
use zk_test_support::wire::{Session, set};

use super::Ensemble;
use super::aside_tests::{serves, start_with_follower_on, stays_out, volume};

#[derive(Clone, Copy, PartialEq)]
enum Restart {
    Plain,
    /// The restarted server has a transaction that the other lacks.
    Ahead,
    /// The small voter restarts too, so both count their election rounds from the beginning.
    Together,
}

/// Stops the leader, and starts it again once the small voter has elected and left the other one. The two must then
/// form a quorum long before `initLimit`.
fn restart_beside_a_small_voter(algorithm: &str, restart: Restart) {
    let builder = Ensemble::builder().setting("initLimit", "6000").setting("electionAlg", algorithm);
    let builder = builder.setting("leaderTimeout", "0");
    let (mut ensemble, small, mut session) = start_with_follower_on(builder, &volume(6 << 20));
    let leader = ensemble.leader().unwrap();
    let other = 3 - leader - small;
    (0..40).for_each(|number| _ = session.create(&format!("/{number}"), &[7; 200_000], 0).ok());
    let status = |ensemble: &Ensemble, index| ensemble.server(index).unwrap().member_status().unwrap();
    let is_out = |ensemble: &Ensemble| stays_out(ensemble.server(small).unwrap()).is_some();
    wait_until("it steps aside", || is_out(&ensemble));
    session.set("/0", b"", -1).ok();
    ensemble.kill(other);
    if restart == Restart::Ahead {
        let core = ensemble.server(leader).unwrap().state.core.clone();
        let next = core.with(|replica| replica.last_zxid().next().unwrap());
        session.send(&set("/0", b""));
        let server = ensemble.server(leader).unwrap();
        wait_until("it has logged that, or given up", || {
            core.with(|replica| replica.has_logged(next)) || !serves(server)
        });
    }
    ensemble.kill(leader);
    let before = status(&ensemble, small).epochs.accepted;
    ensemble.restart(other).unwrap();
    wait_until("it has elected the other, and left", || {
        let status = status(&ensemble, small);
        status.epochs.accepted > before && status.leader.is_none() && is_out(&ensemble)
    });
    // It rebuilds its tree before it votes again.
    std::thread::sleep(std::time::Duration::from_millis(500));
    if restart == Restart::Together {
        ensemble.kill(small);
        // Neither may join the other server before they have met.
        let core = ensemble.server(other).unwrap().state.core.clone();
        core.with(|_| {
            [leader, small].into_iter().for_each(|index| ensemble.restart(index).unwrap());
            wait_until("they have a winner", || status(&ensemble, leader).leader.is_some());
        });
    } else {
        ensemble.restart(leader).unwrap();
    }
    wait_until("both serve", || [leader, other].iter().all(|index| serves(ensemble.server(*index).unwrap())));
    assert_eq!(Session::open(ensemble.server(other).unwrap().local_addr()).children("/", false).len(), 41);
}

#[test]
fn a_voter_that_is_too_small_does_not_keep_the_others_apart() {
    restart_beside_a_small_voter("3", Restart::Plain);
}

#[test]
fn a_leader_that_a_small_voter_has_left_yields_to_the_winner_of_an_earlier_round() {
    restart_beside_a_small_voter("3", Restart::Together);
}

#[test]
fn a_leader_that_a_small_voter_has_left_yields_to_a_voter_that_is_ahead() {
    restart_beside_a_small_voter("0", Restart::Ahead);
}
