//! Tests of the individual rules of fast leader election.

use super::*;

#[test]
fn election_starts_with_a_vote_for_self() {
    let mut fixture = Fixture::new(2, ensemble(3, 1));
    assert_eq!(fixture.receive(1, looking(1, 1, 0, 0)), "", "nothing is sent before the first election");
    assert_eq!(
        fixture.start_election(4, 7),
        "to 1: looking 2 at 0x400000007 of 4, round 1; to 3: looking 2 at 0x400000007 of 4, round 1"
    );
    assert_eq!(fixture.election.round(), 1);
}

#[test]
fn votes_are_ordered_by_epoch_then_zxid_then_server_id() {
    // (local epoch and counter, vote received from server 3, whether it is adopted)
    let cases = [
        ((4, 7), looking(1, 3, 5, 0), true),
        ((4, 7), looking(1, 3, 3, 99), false),
        ((4, 7), looking(1, 3, 4, 8), true),
        ((4, 7), looking(1, 1, 4, 7), false),
        ((4, 7), looking(1, 3, 4, 7), true),
        // A longer history from an older epoch ends in uncommitted transactions.
        ((4, 7), Notification { peer_epoch: 3, ..looking(1, 3, 4, 9) }, false),
    ];
    for ((epoch, counter), vote, adopted) in cases {
        let mut fixture = Fixture::new(2, ensemble(3, 0));
        fixture.start_election(epoch, counter);
        fixture.receive(3, vote.clone());
        assert_eq!(fixture.election.vote().leader == vote.leader, adopted, "{vote:?}");
    }
}

#[test]
fn better_vote_is_broadcast_and_wins_after_the_finalize_wait() {
    let mut fixture = Fixture::new(1, ensemble(3, 0));
    fixture.start_election(0, 0);
    assert_eq!(
        fixture.receive(2, looking(1, 2, 0, 0)),
        "to 2: looking 2 at 0x0 of 0, round 1; to 3: looking 2 at 0x0 of 0, round 1"
    );
    assert_eq!(fixture.advance(199), "");
    assert_eq!(fixture.advance(1), "decided: following 2");
    assert_eq!(fixture.election.next_deadline_ms(), None);
}

#[test]
fn better_vote_restarts_the_finalize_wait() {
    let mut fixture = Fixture::new(1, ensemble(3, 0));
    fixture.start_election(0, 0);
    fixture.receive(2, looking(1, 2, 0, 0));
    fixture.advance(150);
    fixture.receive(3, looking(1, 3, 0, 0));
    assert_eq!(fixture.advance(199), "", "the finalize wait restarted");
    fixture.receive(2, looking(1, 3, 0, 0));
    assert_eq!(fixture.election.state(), PeerState::Following, "the vote is unanimous");
}

#[test]
fn unanimous_vote_skips_the_finalize_wait() {
    let mut fixture = Fixture::new(3, ensemble(3, 0));
    fixture.start_election(0, 0);
    assert_eq!(fixture.receive(1, looking(1, 3, 0, 0)), "");
    assert_eq!(fixture.receive(2, looking(1, 3, 0, 0)), "decided: leading 3");
}

#[test]
fn unreachable_servers_are_not_waited_for() {
    let mut fixture = Fixture::new(2, ensemble(3, 0));
    assert_eq!(fixture.mark_unreachable(3), "", "not looking yet");
    fixture.start_election(0, 0);
    assert_eq!(fixture.mark_unreachable(3), "", "no quorum yet");
    assert_eq!(fixture.receive(1, looking(1, 2, 0, 0)), "decided: leading 2");

    let mut fixture = Fixture::new(2, ensemble(5, 0));
    fixture.start_election(0, 0);
    fixture.mark_unreachable(5);
    fixture.receive(1, looking(1, 2, 0, 0));
    assert_eq!(fixture.receive(3, looking(1, 2, 0, 0)), "", "server 4 may have a more recent history");
    assert_eq!(fixture.mark_unreachable(4), "decided: leading 2");
}

#[test]
fn server_that_is_reachable_again_is_waited_for() {
    let mut fixture = Fixture::new(2, ensemble(3, 0));
    fixture.start_election(0, 0);
    fixture.mark_unreachable(3);
    // The vote is from an old round, but it shows that the server is alive.
    fixture.receive(3, looking(0, 3, 0, 0));
    assert_eq!(fixture.receive(1, looking(1, 2, 0, 0)), "");
    assert_eq!(fixture.advance(200), "decided: leading 2");
}

#[test]
fn a_voter_follows_the_one_of_two_winners_that_it_votes_for_without_hearing_its_quorum() {
    for (from, report, reaction) in [
        (4, leading(1, 4, 2, 9), "decided: following 4"),
        (4, leading(0, 4, 2, 9), ""),
        (4, leading(1, 4, 2, 8), ""),
        (3, leading(1, 3, 2, 9), ""),
        (3, leading(1, 4, 2, 9), ""),
        (4, following(1, 4, 2, 9), ""),
    ] {
        let mut fixture = Fixture::new(1, ensemble(7, 0));
        fixture.start_election(2, 9);
        fixture.receive(4, looking(1, 4, 2, 9));
        fixture.receive(5, following(1, 6, 2, 9));
        for _ in 0..2 {
            assert_eq!(fixture.receive(from, report.clone()), "", "a single winner needs a quorum");
        }
        fixture.receive(2, leading(1, 2, 2, 9));
        assert_eq!(fixture.receive(from, report.clone()), reaction, "{report:?}");
    }
}

#[test]
fn a_voter_follows_one_of_two_winners_that_do_not_know_its_pending_configuration() {
    let (old, mut new) = (ensemble(3, 0), Ensemble::clone(&ensemble(5, 0)));
    new.version = 0x1_0000_0009;
    let mut fixture = Fixture::new(1, old.clone());
    let both = Start { last_seen: Some(Arc::new(new)), ..start(&old, 1, 9) };
    fixture.election.start(fixture.now_ms, both, &mut Vec::new());
    fixture.receive(3, looking(1, 3, 2, 0));
    fixture.receive(2, leading(1, 2, 2, 0));
    assert_eq!(fixture.receive(3, leading(1, 3, 2, 0)), "decided: following 3");
}

#[test]
fn single_voter_leads_immediately() {
    assert_eq!(Fixture::new(1, ensemble(1, 1)).start_election(0, 0), "decided: leading 1");
}

#[test]
fn votes_are_resent_with_exponential_backoff() {
    let options = ElectionOptions { notification_interval_max_ms: 500, ..ElectionOptions::default() };
    let mut fixture = Fixture::with(1, ensemble(3, 0), options);
    fixture.start_election(0, 0);
    let mut pauses_ms = Vec::new();
    for _ in 0..4 {
        let before_ms = fixture.now_ms;
        let deadline_ms = fixture.election.next_deadline_ms().expect("looking");
        assert_eq!(
            fixture.advance(deadline_ms - before_ms),
            "to 2: looking 1 at 0x0 of 0, round 1; to 3: looking 1 at 0x0 of 0, round 1"
        );
        pauses_ms.push(deadline_ms - before_ms);
    }
    assert_eq!(pauses_ms, [200, 400, 500, 500]);
}

#[test]
fn newer_round_is_adopted_and_an_older_round_gets_the_current_vote() {
    let mut fixture = Fixture::new(2, ensemble(3, 0));
    fixture.start_election(1, 5);
    fixture.receive(3, looking(1, 3, 1, 6));
    assert_eq!(
        fixture.receive(1, looking(7, 1, 1, 1)),
        "to 1: looking 2 at 0x100000005 of 1, round 7; to 3: looking 2 at 0x100000005 of 1, round 7",
        "compared with the initial vote, not with the vote of the old round"
    );
    assert_eq!(fixture.receive(3, looking(1, 3, 1, 6)), "to 3: looking 2 at 0x100000005 of 1, round 7");
    assert_eq!(fixture.advance(199), "", "votes from the old round are discarded");
    assert_eq!(fixture.election.round(), 7);
}

#[test]
fn maximum_round_does_not_overflow() {
    let mut fixture = Fixture::new(2, ensemble(3, 0));
    fixture.start_election(0, 0);
    fixture.receive(1, looking(i64::MAX, 1, 0, 0));
    fixture.start_election(0, 0);
    assert_eq!(fixture.election.round(), i64::MAX);
    fixture.receive(1, looking(i64::MAX, 2, 0, 0));
    assert_eq!(fixture.advance(200), "decided: leading 2");
}

#[test]
fn votes_from_and_for_non_voters_are_ignored() {
    let mut fixture = Fixture::new(1, ensemble(3, 2));
    fixture.start_election(0, 0);
    fixture.receive(4, looking(1, 4, 9, 9));
    fixture.receive(5, looking(1, 1, 0, 0));
    fixture.receive(2, looking(1, 4, 9, 9));
    fixture.receive(2, looking(9, 77, 9, 9));
    fixture.receive(2, Notification { state: PeerState::Observing, ..looking(1, 1, 0, 0) });
    fixture.receive(2, Notification { zxid: -1, ..looking(1, 2, 1, 0) });
    assert_eq!((fixture.election.vote().leader, fixture.election.round()), (1, 1));
    fixture.advance(10_000);
    assert_eq!(fixture.election.state(), PeerState::Looking);
}

#[test]
fn server_with_weight_zero_is_never_elected() {
    let text = "server.1=a:1:2\nserver.2=b:1:2\nserver.3=c:1:2\ngroup.1=1:2:3\nweight.3=0\nversion=0";
    let mut fixture = Fixture::new(1, parsed(text));
    fixture.start_election(0, 0);
    fixture.receive(3, looking(1, 3, 9, 9));
    assert_eq!(fixture.election.vote().leader, 1);
}

#[test]
fn a_pending_reconfiguration_needs_the_quorums_of_both_configurations() {
    let old = ensemble(3, 0);
    let mut new = Ensemble::clone(&ensemble(5, 0));
    new.version = 0x1_0000_0009;
    let mut fixture = Fixture::new(3, old.clone());
    let mut out = Vec::new();
    let both = Start { last_seen: Some(Arc::new(new)), ..start(&old, 1, 9) };
    fixture.election.start(fixture.now_ms, both, &mut out);
    assert_eq!(out.len(), 4, "the voters of both configurations are notified");
    fixture.receive(2, looking(1, 3, 1, 9));
    assert_eq!(
        fixture.advance(200),
        "to 1: looking 3 at 0x100000009 of 1, round 1; \
         to 2: looking 3 at 0x100000009 of 1, round 1; to 4: looking 3 at 0x100000009 of 1, round 1; \
         to 5: looking 3 at 0x100000009 of 1, round 1",
        "2 servers are a quorum of 3, but not of 5"
    );
    fixture.receive(4, looking(1, 3, 1, 9));
    assert_eq!(fixture.advance(200), "decided: leading 3");
}

/// Server 1 does not know the pending configuration whose voters are servers 1 and 4, so it cannot vote for 4.
#[test]
fn pending_member_is_a_candidate_only_in_every_second_round() {
    let mut new = Ensemble::parse("server.1=a:1:2\nserver.4=b:1:2\nversion=0").unwrap();
    new.version = 0x1_0000_0009;
    let mut fixture = Fixture::new(4, ensemble(3, 0));
    let mut out = Vec::new();
    let both = Start { last_seen: Some(Arc::new(new)), ..start(&fixture.ensemble, 1, 9) };
    fixture.election.start(fixture.now_ms, both, &mut out);
    assert_eq!(fixture.election.vote().leader, 1, "the initial vote loses to any other");
    fixture.receive(3, looking(1, 3, 1, 9));
    fixture.receive(2, looking(1, 3, 1, 9));
    assert_eq!(fixture.election.vote().leader, 3);
    assert_eq!(fixture.election.state(), PeerState::Looking, "server 1 is needed");
    fixture.advance(10_000);
    assert_eq!(
        (fixture.election.round(), fixture.election.vote().leader),
        (2, 4),
        "server 4 may have the most recent history"
    );
    fixture.advance(6_000);
    fixture.receive(3, looking(3, 3, 1, 9));
    fixture.receive(1, looking(3, 3, 1, 9));
    assert_eq!(fixture.advance(200), "decided: following 3");
}

#[test]
fn established_server_replies_to_looking_servers() {
    let mut fixture = Fixture::new(1, ensemble(3, 1));
    fixture.start_election(0, 0);
    fixture.receive(2, looking(1, 2, 0, 0));
    fixture.advance(200);
    assert_eq!(fixture.receive(3, looking(5, 3, 0, 0)), "to 3: following 2 at 0x0 of 0, round 1");
    fixture.election.refresh(Epoch(1));
    assert_eq!(fixture.receive(3, looking(5, 3, 0, 0)), "to 3: following 2 at 0x0 of 1, round 1");
    assert_eq!(fixture.receive(3, following(1, 2, 1, 0)), "");
    // An observer's notification carries no vote.
    let n = Notification { leader: i64::MIN, zxid: i64::MIN, peer_epoch: i64::MIN, ..looking(1, 0, 0, 0) };
    assert_eq!(fixture.receive(4, n), "to 4: following 2 at 0x0 of 1, round 1");
}

#[test]
fn observer_sends_no_vote_and_delays_its_next_election() {
    let mut fixture =
        Fixture::with(4, ensemble(3, 1), ElectionOptions { seed: 3, ..ElectionOptions::default() });
    assert_eq!(
        fixture.start_election(1, 5),
        "to 1: looking, round 1; to 2: looking, round 1; to 3: looking, round 1"
    );
    fixture.receive(1, following(6, 2, 2, 0));
    assert_eq!(fixture.receive(2, leading(6, 2, 2, 0)), "decided: observing 2");
    assert_eq!(fixture.start_election(2, 9), "");
    assert_eq!(fixture.election.state(), PeerState::Looking);
    let notifications = fixture.advance(200);
    assert!(
        notifications.starts_with("to 1: looking, round 7; to 2: looking, round 7; to 3: looking, round 7"),
        "{notifications}"
    );
}

#[test]
fn unconfigured_participant_becomes_a_non_voting_follower() {
    let mut fixture = Fixture::new(9, ensemble(3, 0));
    fixture.start_election(0, 0);
    fixture.receive(1, following(6, 2, 2, 0));
    assert_eq!(fixture.receive(2, leading(6, 2, 2, 0)), "decided: following 2");
}

#[test]
fn leader_designated_by_a_reconfig_reports_leading() {
    let mut fixture = Fixture::new(1, ensemble(3, 0));
    fixture.start_election(0, 0);
    fixture.receive(2, looking(1, 2, 0, 0));
    fixture.advance(200);
    fixture.election.refresh(Epoch(1));
    fixture.election.appointed(ServerId(1), PeerState::Leading, Zxid::new(1, 8));
    assert_eq!(
        fixture.receive(3, looking(4, 3, 0, 0)),
        "to 3: leading 1 at 0x100000008 of 1, round 1; 3 is looking"
    );
}

#[test]
fn newer_configuration_from_a_member_restarts_the_election() {
    let mut newer = Ensemble::clone(&ensemble(5, 0));
    newer.version = 0x1_0000_0003;
    let config = bytes::Bytes::from(newer.to_text());
    let options = ElectionOptions { reconfig_enabled: true, ..ElectionOptions::default() };
    let mut fixture = Fixture::with(1, ensemble(3, 0), options);
    fixture.start_election(0, 0);
    let vote = Notification { config, ..looking(1, 2, 1, 3) };
    let outputs = fixture.receive(2, vote.clone());
    assert!(
        outputs.starts_with("gossip: version 100000003; to 2: looking 1 at 0x0 of 0, round 2"),
        "{outputs}"
    );
    assert!(outputs.contains("to 5: looking 1"), "{outputs}");
    assert!(!fixture.receive(2, vote).contains("gossip"), "the same configuration again");
    assert_eq!(fixture.election.round(), 2);
}

#[test]
fn server_with_a_lost_history_adopts_no_vote_but_joins_an_established_leader() {
    let mut fixture = Fixture::new(2, ensemble(3, 0));
    let initial = Start { last_zxid: Zxid(-1), ..start(&fixture.ensemble, 6, 0) };
    fixture.election.start(fixture.now_ms, initial, &mut Vec::new());
    fixture.receive(1, looking(1, 1, 6, 9));
    assert_eq!(fixture.election.vote().leader, 2);
    fixture.receive(3, leading(1, 3, 6, 9));
    assert_eq!(fixture.receive(1, following(1, 3, 6, 9)), "decided: following 3");
}

#[test]
fn server_with_a_lost_history_is_not_elected_by_its_former_followers() {
    let mut fixture = Fixture::new(2, ensemble(3, 0));
    let initial = Start { last_zxid: Zxid(-1), ..start(&fixture.ensemble, 6, 0) };
    fixture.election.start(fixture.now_ms, initial, &mut Vec::new());
    let round = fixture.election.round();
    for from in [1, 3] {
        let reaction = fixture.receive(from, Notification { round, ..following(1, 2, 6, 9) });
        assert!(!reaction.contains("decided"), "{reaction}");
    }
}

fn third_voter_proposed() -> Arc<Ensemble> {
    let servers = (1..=3).map(|id| format!("server.{id}=127.0.0.{id}:2888:3888\n")).collect::<String>();
    parsed(&format!("{servers}version=100000005"))
}

/// A voter that lacks the pending configuration cannot vote for the newcomer.
#[test]
fn the_vote_for_a_newcomer_that_has_died_is_withdrawn() {
    let mut fixture = Fixture::new(2, ensemble(2, 0));
    let last_seen = Some(third_voter_proposed());
    fixture.election.start(
        fixture.now_ms,
        Start { last_seen, ..start(&fixture.ensemble, 1, 5) },
        &mut Vec::new(),
    );
    let is_withdrawn = |sent: String| sent.contains("to 1: looking 2 ");
    for _ in 0..20 {
        fixture.receive(3, looking(1, 3, 1, 5));
        assert!(!is_withdrawn(fixture.advance(3000)), "the newcomer is alive");
    }
    assert!(is_withdrawn(fixture.advance(120_000)));
}

#[test]
fn a_newcomer_that_takes_itself_for_an_observer_is_told_the_vote_in_its_own_round() {
    let mut fixture = Fixture::new(2, ensemble(2, 1));
    let last_seen = Some(third_voter_proposed());
    let start = Start { last_seen, ..start(&fixture.ensemble, 1, 5) };
    fixture.election.start(fixture.now_ms, start, &mut Vec::new());
    let n = Notification { leader: i64::MIN, zxid: i64::MIN, peer_epoch: i64::MIN, ..looking(9, 0, 0, 0) };
    let vote = "looking 2 at 0x100000005 of 1, round 9";
    assert_eq!(fixture.receive(3, n.clone()), format!("to 1: {vote}; to 3: {vote}"));
    assert_eq!(fixture.receive(3, n.clone()), format!("to 3: {vote}"));
    assert_eq!(fixture.receive(3, n), "", "the answers are limited");
}

#[test]
fn an_observer_passes_on_the_vote_of_an_earlier_round() {
    let mut fixture =
        Fixture::with(4, ensemble(3, 1), ElectionOptions { observer_delay_max_ms: 0, ..Default::default() });
    (0..2).for_each(|_| drop(fixture.start_election(1, 5)));
    let sent = fixture.receive(2, looking(1, 2, 1, 5));
    assert!(sent.ends_with("to 3: looking 2 at 0x100000005 of 1, round 1"), "{sent}");
}

/// It joins the leader as a follower, and the others ignore the reports of an observer.
#[test]
fn a_former_observer_that_is_being_added_as_a_voter_reports_following() {
    let mut fixture = Fixture::new(3, ensemble(2, 0));
    let last_seen = Some(third_voter_proposed());
    let start = Start { last_seen, peer_type: PeerType::Observer, ..start(&fixture.ensemble, 1, 5) };
    fixture.election.start(fixture.now_ms, start, &mut Vec::new());
    fixture.receive(1, following(6, 2, 2, 0));
    assert_eq!(fixture.receive(2, leading(6, 2, 2, 0)), "decided: following 2");
}
