//! Regression tests for election bugs in Apache ZooKeeper, by ticket. Connection bugs are covered in
//! [`super::connections`].

use super::*;

/// Servers may have joined the same leader in different rounds and with different zxids.
#[test]
fn zookeeper_1732_a_late_joiner_compares_only_leader_and_epoch_of_established_servers() {
    let mut fixture = Fixture::new(3, ensemble(3, 0));
    fixture.start_election(1, 50);
    assert_eq!(fixture.receive(1, following(4, 2, 5, 3)), "");
    assert_eq!(fixture.receive(2, leading(2, 2, 5, 0)), "decided: following 2");
    // The server adopts the round of the notification that completed the quorum.
    assert_eq!(fixture.election.round(), 2);
    // Servers before 3.4.6 do not update the epoch of their vote, so only the leader ID is compared.
    let mut fixture = Fixture::new(3, ensemble(3, 0));
    fixture.start_election(1, 50);
    fixture.receive(1, Notification { version: 0, ..following(4, 2, 4, 3) });
    assert_eq!(fixture.receive(2, leading(2, 2, 5, 0)), "decided: following 2");
    // Notifications with different epochs refer to different leaderships and do not add up.
    let mut fixture = Fixture::new(3, ensemble(5, 0));
    fixture.start_election(1, 50);
    fixture.receive(1, following(4, 2, 4, 3));
    fixture.receive(4, following(4, 2, 4, 3));
    assert_eq!(fixture.receive(2, leading(2, 2, 5, 0)), "");
}

/// A voter that is already FOLLOWING counts toward the proposal, although its epoch no longer matches the vote.
#[test]
fn zookeeper_1805_following_notification_of_the_same_round_counts_as_a_vote() {
    let mut fixture = Fixture::new(3, ensemble(5, 0));
    fixture.start_election(1, 5);
    fixture.receive(1, looking(1, 3, 1, 5));
    fixture.receive(2, following(1, 3, 2, 5));
    assert_eq!(fixture.advance(200), "decided: leading 3");
}

/// The third server restarts while the leader is alive and the other follower hangs.
#[test]
fn joining_server_completes_the_leaders_quorum_when_a_follower_hangs() {
    let mut fixture = Fixture::new(3, ensemble(3, 0));
    fixture.start_election(1, 50);
    assert_eq!(fixture.receive(1, leading(4, 1, 2, 0)), "", "the decision is delayed");
    assert_eq!(fixture.advance(200), "decided: following 1");
    // It does not join without a quorum, on a follower's notification alone, or on an outdated notification.
    let mut fixture = Fixture::new(3, ensemble(5, 0));
    fixture.start_election(1, 50);
    fixture.receive(1, leading(4, 1, 2, 0));
    assert!(!fixture.advance(60_000).contains("decided"));
    let mut fixture = Fixture::new(3, ensemble(3, 0));
    fixture.start_election(1, 50);
    fixture.receive(2, following(4, 1, 2, 0));
    assert!(!fixture.advance(60_000).contains("decided"));
    let mut fixture = Fixture::new(3, ensemble(3, 0));
    fixture.start_election(1, 50);
    fixture.receive(1, leading(4, 1, 2, 0));
    fixture.receive(1, looking(5, 1, 0, 0));
    assert!(!fixture.advance(60_000).contains("decided"), "server 1 is no longer leading");
    // Nor does it join if the leader is behind it, or if the LOOKING servers are about to elect a leader.
    let mut fixture = Fixture::new(3, ensemble(3, 0));
    fixture.start_election(3, 50);
    fixture.receive(1, leading(4, 1, 2, 0));
    assert!(!fixture.advance(60_000).contains("decided"));
    let mut fixture = Fixture::new(3, ensemble(3, 0));
    fixture.start_election(2, 50);
    fixture.receive(1, leading(4, 1, 2, 0));
    fixture.advance(100);
    fixture.receive(2, looking(1, 3, 2, 50));
    assert!(fixture.advance(200).ends_with("decided: leading 3"));
}

/// A voter starts a new election after the decision. The leader is notified, so it need not wait for that voter.
#[test]
fn joining_server_completes_the_leaders_quorum_although_its_timer_is_late() {
    let mut fixture = Fixture::new(3, ensemble(3, 0));
    fixture.start_election(1, 50);
    fixture.receive(1, leading(4, 1, 2, 0));
    let mut out = Vec::new();
    fixture.election.tick(fixture.now_ms + 201, &mut out);
    assert_eq!(show(&out), "decided: following 1");
}

/// Followers do not announce their leader, so the server must ask them again.
#[test]
fn server_without_history_asks_again_soon_after_a_new_leader_has_announced_itself() {
    let mut fixture = Fixture::new(3, ensemble(3, 0));
    let start = Start { last_zxid: Zxid(-1), ..start(&fixture.ensemble, 0, 0) };
    fixture.election.set_empty(true);
    fixture.election.start(fixture.now_ms, start, &mut Vec::new());
    fixture.advance(60_000);
    fixture.receive(1, leading(4, 1, 2, 0));
    // The leader's answers do not keep the interval short.
    let mut asks = |ms| {
        let asked = fixture.advance(ms).contains("to 2");
        fixture.receive(1, leading(4, 1, 2, 0));
        asked
    };
    assert_eq!([200, 200, 200].map(&mut asks), [true, false, true]);
    assert_eq!(fixture.receive(2, following(4, 1, 2, 0)), "decided: following 1");
}

#[test]
fn zookeeper_3109_leader_is_notified_when_a_voter_is_looking_again() {
    let mut fixture = Fixture::new(3, ensemble(3, 0));
    fixture.start_election(0, 0);
    fixture.receive(1, looking(1, 3, 0, 0));
    fixture.advance(200);
    assert_eq!(fixture.receive(1, looking(2, 1, 0, 0)), "to 1: leading 3 at 0x0 of 0, round 1; 1 is looking");
}

/// Followers may not have noticed yet that their leader is gone, so their notifications are not enough to follow it.
#[test]
fn zookeeper_975_leader_is_followed_only_if_it_reports_leading() {
    let mut fixture = Fixture::new(4, ensemble(5, 0));
    fixture.start_election(1, 50);
    for follower in [1, 2, 3] {
        assert_eq!(fixture.receive(follower, following(1, 5, 2, 0)), "");
    }
    assert!(!fixture.advance(60_000).contains("decided"));
    assert_eq!(fixture.receive(5, leading(1, 5, 2, 0)), "decided: following 5");
    // Nor do they make this server the leader again, unless they are in its round.
    let mut fixture = Fixture::new(4, ensemble(5, 0));
    fixture.start_election(1, 50);
    for follower in [1, 2, 3] {
        fixture.receive(follower, following(7, 4, 2, 0));
    }
    assert!(!fixture.advance(60_000).contains("decided"));
}

#[test]
fn zookeeper_764_an_observer_is_never_elected() {
    let mut fixture = Fixture::new(1, ensemble(2, 3));
    fixture.start_election(0, 0);
    for observer in [3, 4, 5] {
        fixture.receive(observer, looking(1, 5, 9, 9));
        fixture.receive(observer, leading(1, 5, 9, 9));
    }
    assert_eq!((fixture.election.vote().leader, fixture.election.state()), (1, PeerState::Looking));
}

/// Two servers with different configurations each treat the other as a non-member and reply to every notification.
#[test]
fn zookeeper_693_non_members_do_not_reply_to_each_other_forever() {
    let mut a = Fixture::new(1, parsed("server.1=a:1:2\nserver.3=c:1:2\nversion=0"));
    let mut b = Fixture::new(2, parsed("server.2=b:1:2\nserver.3=c:1:2\nversion=0"));
    a.start_election(0, 0);
    b.start_election(0, 0);
    let mut messages = 0;
    let mut to_b = vec![looking(1, 1, 0, 0)];
    while let Some(n) = to_b.pop() {
        for output in b.receive_raw(1, n) {
            let Output::Send { to: ServerId(1), notification } = output else { continue };
            messages += 1;
            assert!(messages < 10, "endless exchange of notifications");
            for output in a.receive_raw(2, notification) {
                let Output::Send { to: ServerId(2), notification } = output else { continue };
                to_b.push(notification);
            }
        }
    }
    // After a delay, the non-member gets a reply again.
    b.advance(100);
    assert_eq!(b.receive_raw(1, looking(1, 1, 0, 0)).len(), 1);
}

#[test]
fn replies_to_non_members_are_limited() {
    let mut fixture = Fixture::new(1, ensemble(3, 0));
    fixture.start_election(0, 0);
    let answers: usize =
        (100..10_000).map(|from| fixture.receive_raw(from, looking(1, from, 0, 0)).len()).sum();
    assert_eq!(answers, 64);
}

/// Apache ZooKeeper restarts its election on every notification with a newer configuration, from any sender, even
/// when it is not allowed to adopt that configuration.
#[test]
fn configuration_that_cannot_be_adopted_does_not_restart_the_election() {
    let mut newer = Ensemble::clone(&ensemble(5, 0));
    newer.version = 0x7_0000_0000;
    let config = bytes::Bytes::from(newer.to_text());
    for (reconfig_enabled, from) in [(false, 3), (true, 9)] {
        let options = ElectionOptions { reconfig_enabled, ..ElectionOptions::default() };
        let mut fixture = Fixture::with(1, ensemble(3, 0), options);
        fixture.start_election(0, 0);
        fixture.receive(2, looking(1, 2, 0, 0));
        for _ in 0..10 {
            let outputs =
                fixture.receive(from, Notification { config: config.clone(), ..looking(1, 2, 0, 0) });
            assert!(!outputs.contains("gossip"), "{outputs}");
        }
        fixture.advance(200);
        assert_eq!((fixture.election.state(), fixture.election.round()), (PeerState::Following, 1));
    }
}

#[test]
fn zookeeper_4787_unparsable_configuration_does_not_invalidate_the_vote() {
    let options = ElectionOptions { reconfig_enabled: true, ..ElectionOptions::default() };
    let mut fixture = Fixture::with(1, ensemble(3, 0), options);
    fixture.start_election(0, 0);
    for bad in [&b"server.1=b\xfccher:1:2\nversion=9"[..], b"what?", b"version=9"] {
        let config = bytes::Bytes::copy_from_slice(bad);
        let outputs = fixture.receive(2, Notification { config, ..looking(1, 2, 0, 0) });
        assert!(!outputs.contains("gossip"), "{outputs}");
    }
    assert_eq!(fixture.advance(200), "decided: following 2");
}
