//! Scripted simulator scenarios for a session that is resumed on another connection.
//!
//! Server 3 leads, and server 4 is an observer.

use std::cell::Cell;

use zk_proto::{CreateMode, ErrorCode, Request};
use zk_test_support::wire::get;
use zk_tests::sim::script::{Connection, Outcome, create};
use zk_tests::sim::{Hardware, MS, Params, Simulation, Violation};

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

/// The observer leaves its frozen master, which passes the write on when it thaws.
#[test]
fn a_local_session_ends_if_its_write_may_still_be_with_an_observer_master() {
    let mut ended = 0;
    // One of the two followers is the observer's master.
    for frozen in [1, 2] {
        let params = Params { observer_masters: true, local_sessions: true, ..ensemble(3, 1) };
        let has_ended = Cell::new(false);
        with_servers(Params { leader_timeout_ms: Some(1000), ..params }, |sim| {
            let (mut old, mut settled) = (sim.connect_to(4)?, sim.connect_to(4)?);
            sim.send_request(&mut settled, &create("/settled"));
            sim.await_reply(&settled, 1000)?;
            sim.wait_ms(1000)?;
            sim.set_paused(frozen, true);
            sim.send_request(&mut old, &create("/x"));
            sim.wait_ms(4000)?;
            let is_applied = sim.has_znode(3, "/x");
            sim.move_session(&settled, 4)?;
            assert_eq!(sim.has_local_session(4, old.session), is_applied, "server {frozen} froze");
            has_ended.set(!is_applied);
            sim.set_paused(frozen, false);
            Ok(())
        });
        ended += usize::from(has_ended.get());
    }
    assert_eq!(ended, 1);
}

/// Creates an ephemeral node in a session of 30 s on the leader. The connection has seen it, and will ask for 4 s.
fn holder(sim: &mut Simulation) -> Result<Connection, Violation> {
    let mut holder = sim.connect_with_timeout(3, 30_000)?;
    sim.send_request(&mut holder, &ephemeral("/lock"));
    let Outcome::Reply(zxid, ErrorCode::OK) = sim.await_reply(&holder, 1000)? else { panic!("no node") };
    sim.wait_ms(100)?;
    (holder.last_zxid, holder.timeout_ms) = (zxid, 4000);
    Ok(holder)
}

fn ephemeral(path: &str) -> Request<'_> {
    zk_test_support::wire::create(path, b"", CreateMode::Ephemeral as i32)
}

/// Runs a scenario for a follower, the leader, an observer, and an observer behind a master.
fn through_each_role(scenario: impl Fn(&mut Simulation, usize) -> Result<(), Violation>) {
    for (server, observer_masters) in [(1, false), (3, false), (4, false), (4, true)] {
        with_servers(Params { observer_masters, ..ensemble(3, 1) }, |sim| scenario(sim, server));
    }
}

fn assert_lasts_30_s(sim: &mut Simulation, holder: &Connection, server: usize) -> Result<(), Violation> {
    sim.wait_ms(29_000)?;
    assert!(sim.has_session(1, holder.session), "shortened through server {server}");
    sim.wait_until("the session expires", |sim| !sim.has_session(1, holder.session))
}

#[test]
fn a_client_that_has_seen_its_nodes_shortens_its_session() {
    through_each_role(|sim, server| {
        let holder = holder(sim)?;
        sim.move_session(&holder, server)?;
        sim.wait_ms(8000)?;
        assert!(!sim.has_session(3, holder.session), "not shortened through server {server}");
        Ok(())
    });
}

/// Another process has resumed the session and taken a lock while this handshake was on its way.
#[test]
fn a_handshake_that_is_older_than_a_node_does_not_shorten_the_session() {
    through_each_role(|sim, server| {
        let mut holder = holder(sim)?;
        holder.last_zxid.0 -= 1;
        sim.move_session(&holder, server)?;
        assert_lasts_30_s(sim, &holder, server)
    });
}

#[test]
fn a_handshake_does_not_shorten_a_session_whose_write_is_pending() {
    through_each_role(|sim, server| {
        let mut holder = holder(sim)?;
        (1..=4).for_each(|server| sim.stall_disk_for_ms(server, 500));
        sim.send_request(&mut holder, &ephemeral("/second"));
        sim.wait_ms(100)?;
        sim.move_session(&holder, server)?;
        assert_lasts_30_s(sim, &holder, server)
    });
}

/// The member's reply may never reach the client.
#[test]
fn the_maximum_of_a_member_that_lags_does_not_shorten_a_session() {
    let hardware = Some(Hardware::even(3, MS, 50 * MS));
    with_servers(Params { hardware, ..ensemble(3, 0) }, |sim| {
        let mut old = sim.connect_with_timeout(3, 30_000)?;
        old.timeout_max_ms = 4000;
        assert!(!sim.has_session(1, old.session));
        sim.move_session(&old, 1)?;
        assert_lasts_30_s(sim, &old, 1)
    });
}

/// A leader that logs no moves could not restore the longer timeout for its own successors.
#[test]
fn the_next_leader_does_not_inherit_a_shorter_timeout() {
    with_servers(ensemble(3, 0), |sim| {
        let holder = holder(sim)?;
        sim.move_session(&holder, 3)?;
        sim.wait_ms(100)?;
        sim.kill(&[3]);
        assert_lasts_30_s(sim, &holder, 3)
    });
}

/// Moves the session to the leader, and closes it there.
fn close_on_the_leader(sim: &mut Simulation, old: &Connection) -> Result<(), Violation> {
    let mut new = sim.move_session(old, 3)?;
    sim.send_request(&mut new, &Request::CloseSession);
    sim.wait_until("the session is closed", |sim| !sim.has_session(3, old.session))
}

#[test]
fn a_write_that_is_delayed_for_most_of_sync_limit_is_not_taken_for_that_of_a_local_session() {
    // One of the two followers is the observer's master. Through the other, the write is not delayed.
    let mut delayed = 0;
    for (from, to, observer_masters) in [(1, 3, false), (4, 3, false), (4, 1, true), (4, 2, true)] {
        let params = Params {
            local_sessions: true,
            observer_masters,
            tick_ms: 100,
            sync_limit: 300,
            ..ensemble(3, 1)
        };
        with_servers(params, |sim| {
            let mut old = sim.connect_to(from)?;
            sim.send_request(&mut old, &ephemeral("/lock"));
            sim.await_reply(&old, 1000)?;
            sim.stall_server_link(from, to, 25_000);
            sim.send_request(&mut old, &create("/stale"));
            sim.wait_ms(100)?;
            if !sim.has_znode(3, "/stale") {
                delayed += 1;
                close_on_the_leader(sim, &old)?;
                sim.wait_ms(26_000)?;
                assert!(!sim.has_znode(3, "/stale"), "from {from} to {to}");
                assert_eq!(
                    sim.last_committed_error(),
                    Some(ErrorCode::SESSION_EXPIRED),
                    "from {from} to {to}"
                );
            }
            Ok(())
        });
    }
    assert_eq!(delayed, 3);
}

#[test]
fn without_local_sessions_a_late_write_of_a_closed_session_disconnects_no_observer() {
    // One of the two followers is the observer's master.
    for follower in [1, 2] {
        with_servers(Params { observer_masters: true, ..ensemble(3, 1) }, |sim| {
            let (mut old, mut bystander) = (sim.connect_to(4)?, sim.connect_to(4)?);
            // The checker needs the late write and the close to have different xids.
            sim.send_request(&mut old, &get("/", false));
            sim.await_reply(&old, 1000)?;
            sim.stall_server_link(4, follower, 1000);
            sim.send_request(&mut old, &create("/late"));
            sim.wait_ms(50)?;
            close_on_the_leader(sim, &old)?;
            sim.wait_ms(100)?;
            // The write arrives while the session's handshake waits for the leader.
            sim.set_paused(3, true);
            sim.request_move(&old, follower);
            sim.wait_ms(1500)?;
            sim.set_paused(3, false);
            sim.send_request(&mut bystander, &create("/later"));
            let outcome = sim.await_reply(&bystander, 1000)?;
            assert!(matches!(outcome, Outcome::Reply(_, ErrorCode::OK)), "server {follower}: {outcome:?}");
            Ok(())
        });
    }
}
