//! Scripted simulator scenarios for a session that is resumed on another connection.
//!
//! Server 3 leads, and server 4 is an observer.

use zk_proto::ErrorCode;
use zk_test_support::wire::get;
use zk_tests::sim::script::{Outcome, create};
use zk_tests::sim::{Hardware, MS, Params};

use crate::uneven::{ensemble, with_servers};

#[test]
fn no_request_overtakes_a_write_of_the_previous_connection() {
    // A leader that holds no connections does not name a session's last write, like Apache's.
    for (observer_masters, nodes_without_hold) in [(false, vec![]), (true, vec![]), (false, vec![0, 1, 2, 3])]
    {
        for (from, to) in [(1, 1), (1, 2), (1, 3), (1, 4), (3, 1), (3, 3), (4, 3), (4, 4)] {
            let nodes_without_hold = nodes_without_hold.clone();
            with_servers(Params { observer_masters, nodes_without_hold, ..ensemble(3, 1) }, |sim| {
                let mut old = sim.connect_to(from)?;
                (1..=4).for_each(|server| sim.stall_disk_for_ms(server, 3000));
                sim.send_request(&mut old, &create("/x"));
                sim.wait_ms(100)?;
                let mut new = sim.move_session(&old, to)?;
                sim.send_request(&mut new, &get("/x", false));
                let outcome = sim.await_reply(&new, 5000)?;
                assert!(matches!(outcome, Outcome::Reply(_, ErrorCode::OK)), "{from} to {to}: {outcome:?}");
                Ok(())
            });
        }
    }
}

#[test]
fn an_idle_session_resumes_and_reads_without_a_disk() {
    for (server, observer_masters) in [(2, false), (3, false), (4, false), (4, true)] {
        with_servers(Params { observer_masters, ..ensemble(3, 1) }, |sim| {
            let (mut old, mut other) = (sim.connect_with_timeout(1, 6000)?, sim.connect_to(3)?);
            sim.send_request(&mut old, &create("/done"));
            sim.await_reply(&old, 1000)?;
            sim.kill(&[1]);
            sim.wait_ms(100)?;
            sim.start_servers(&[server])?;
            (2..=4).for_each(|server| sim.set_sync_time_ms(server, 2500));
            sim.send_request(&mut other, &create("/pending"));
            let began = sim.now();
            let mut new = sim.move_session(&old, server)?;
            let resume_ms = (sim.now() - began) / MS;
            assert!(resume_ms <= 20, "server {server} resumed the session after {resume_ms} ms");
            sim.send_request(&mut new, &get("/done", false));
            let outcome = sim.await_reply(&new, 100)?;
            assert!(matches!(outcome, Outcome::Reply(_, ErrorCode::OK)), "server {server}: {outcome:?}");
            Ok(())
        });
    }
}

/// The leader takes an observer and its master for one owner, so it accepts the write.
#[test]
fn no_request_overtakes_a_write_that_reaches_an_observer_master_during_the_move() {
    // One of the two followers is the observer's master.
    for (from, to) in [(4, 1), (4, 2), (1, 4), (2, 4)] {
        for delay_ms in 0..40 {
            let hardware = Some(Hardware::even(4, 5 * MS, 10 * MS));
            with_servers(Params { observer_masters: true, hardware, ..ensemble(3, 1) }, |sim| {
                let mut old = sim.connect_to(from)?;
                (1..=4).for_each(|server| sim.stall_disk_for_ms(server, 1000));
                sim.stall_connection(&old, delay_ms);
                sim.send_request(&mut old, &create("/x"));
                let mut new = sim.move_session(&old, to)?;
                sim.send_request(&mut new, &get("/x", false));
                let outcome = sim.await_reply(&new, 3000)?;
                sim.wait_ms(2000)?;
                let is_missed =
                    matches!(outcome, Outcome::Reply(_, ErrorCode::NO_NODE)) && sim.has_znode(3, "/x");
                assert!(!is_missed, "{from} to {to}, with the write delayed by {delay_ms} ms");
                Ok(())
            });
        }
    }
}

/// A member that lags applies its own `maxSessionTimeout`, and its reply may never reach the client.
#[test]
fn a_follower_cannot_shorten_the_timeout_of_a_session() {
    with_servers(ensemble(3, 0), |sim| {
        let mut old = sim.connect_with_timeout(3, 30_000)?;
        old.timeout_ms = 4000;
        sim.move_session(&old, 1)?;
        sim.wait_ms(29_000)?;
        assert!(sim.has_session(3, old.session));
        sim.wait_until("the session expires", |sim| !sim.has_session(3, old.session))
    });
}
