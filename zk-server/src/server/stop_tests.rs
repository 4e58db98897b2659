//! What the other members see while a server stops.

use std::sync::mpsc::channel;
use std::time::Duration;

use zk_test_support::wait_until;
use zk_test_support::wire::Session;

use super::Ensemble;
use crate::engine::member::{Member, Serving};

#[test]
fn a_leader_that_stops_without_a_handover_is_replaced_before_its_log_is_closed() {
    // No timeout can start the election.
    let builder = Ensemble::builder().setting("leaderTimeout", "0").setting("syncLimit", "3600");
    let mut ensemble = builder.tick_time(Duration::from_secs(1)).start().unwrap();
    let leader = ensemble.leader().unwrap();
    let followers = [1, 2].map(|offset| ensemble.server((leader + offset) % 3).unwrap());
    let followers = followers.map(|server| (server.state.clone(), server.local_addr()));
    let leads = |member: &Member| member.leads().is_some() && member.status().serving == Serving::Yes;
    let next_leader = || followers.iter().find(|(state, _)| state.core.with_member(leads) == Some(true));

    std::thread::scope(|scope| {
        // The log hangs until this sender is dropped.
        let (_release, released) = channel::<()>();
        let hang = move |log| {
            _ = released.recv();
            Ok(log)
        };
        ensemble.server(leader).unwrap().state.core.with_log(|log| log.run(hang)).unwrap();
        let stopping = scope.spawn(|| ensemble.kill(leader));

        let mut elected = None;
        wait_until("another member leads", || {
            elected = next_leader();
            elected.is_some()
        });
        Session::open(elected.unwrap().1).create("/after", b"", 0).ok();
        assert!(!stopping.is_finished(), "the old leader must still wait for its log");
    });
}
