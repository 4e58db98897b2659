//! Scripted simulator scenarios in which one voter elects two leaders in turn, and joins neither.

use zk_server::member::PeerPort;
use zk_tests::sim::script::scripted;
use zk_tests::sim::{Params, Simulation};

use crate::scenarios::run_scenario;

fn block_votes(sim: &mut Simulation, one: usize, other: usize, blocked: bool) {
    sim.set_blocked(one, other, PeerPort::Election, blocked);
    sim.set_blocked(other, one, PeerPort::Election, blocked);
}

/// When the two winners first hear of each other, server 2 still counts on its voter, and server 3 has the better vote.
#[test]
fn a_leader_yields_if_its_voter_leaves_after_a_rival_has_won() {
    run_scenario(Params { init_limit: 100, ..scripted(3, 0) }, |sim| {
        sim.power_on(&[1, 2])?;
        sim.mute(2);
        sim.wait_ms(1000)?;

        sim.set_blocked(1, 2, PeerPort::Quorum, true);
        sim.set_blocked(1, 3, PeerPort::Quorum, true);
        sim.kill(&[1]);
        block_votes(sim, 2, 1, true);
        block_votes(sim, 2, 3, true);
        sim.power_on(&[1, 3])?;
        sim.wait_ms(800)?;
        sim.kill(&[1]);

        block_votes(sim, 2, 3, false);
        sim.wait_ms(3000)?;
        assert_eq!(sim.leader_server(), None);
        sim.set_blocked(1, 2, PeerPort::Quorum, false);
        sim.wait_ms(3000)?;
        assert!(sim.is_leader(3) && sim.is_serving(2), "{}", sim.describe());
        Ok(())
    });
}

/// Server 3 alone has begun an epoch, so it would not join server 2. The longer it has looked, the less often it votes.
fn meet_a_voter_that_is_ahead(looked_ms: u64) {
    run_scenario(Params { init_limit: 100, ..scripted(3, 0) }, |sim| {
        sim.power_on(&[1, 3])?;
        sim.stall_disk_for_ms(1, 1000);
        sim.wait_ms(800)?;
        sim.set_blocked(3, 1, PeerPort::Quorum, true);
        sim.wait_ms(600)?;
        sim.kill(&[1, 3]);

        sim.power_on(&[3])?;
        sim.wait_ms(looked_ms)?;
        sim.set_paused(3, true);
        sim.set_blocked(1, 2, PeerPort::Quorum, true);
        sim.power_on(&[1, 2])?;
        sim.wait_ms(800)?;
        sim.kill(&[1]);
        sim.set_paused(3, false);
        sim.wait_ms(3000)?;
        assert!(sim.is_leader(3) && sim.is_serving(2), "{}", sim.describe());
        Ok(())
    });
}

#[test]
fn a_leader_that_no_voter_has_reached_yields_to_one_that_is_ahead() {
    [0, 14_000].into_iter().for_each(meet_a_voter_that_is_ahead);
}
