//! Tests of the discovery phase, in which the leader establishes a new epoch.

use super::*;

#[test]
fn new_epoch_is_the_highest_accepted_epoch_of_a_quorum_plus_one() {
    let mut rig = Rig::new(4, &[z(4, 1)]);
    assert_eq!(rig.outputs(), []);
    rig.slow_disk = true;
    rig.info(1, 6);
    assert_eq!(rig.outputs(), [Output::WriteAccepted(Epoch(7))]);
    assert_eq!(rig.take_trace(1), "LEADERINFO7");
    rig.ack_epoch(1, z(4, 1), Some(4));
    assert_eq!(rig.take_trace(1), "", "the leader counts only once its own write is durable");
    rig.step(|leader, now, history, out| leader.accepted_written(now, Epoch(7), history, out));
    assert_eq!(rig.take_trace(1), "DIFF4:1 NEWLEADER7");
    // Learners that connect later get the same epoch, even if they have accepted a higher one.
    rig.info(2, 9);
    assert_eq!(rig.take_trace(2), "LEADERINFO7");
}

#[test]
fn leader_with_a_hung_disk_is_established_by_a_quorum_of_the_others() {
    let mut rig = Rig::new(4, &[z(4, 1)]);
    rig.slow_disk = true;
    [1, 2].into_iter().for_each(|sid| rig.join(sid, z(4, 1), Some(4)));
    rig.ack(1, z(5, 0));
    assert!(!rig.leader.is_active());
    rig.ack(2, z(5, 0));
    assert!(rig.leader.is_active());
}

/// The member has promised not to follow an older epoch, possibly to a leader that never became active.
#[test]
fn leader_steps_down_for_a_member_with_a_newer_accepted_epoch() {
    let mut rig = Rig::active(4, &[z(4, 1)]);
    rig.info(5, 9);
    rig.ack_epoch(5, z(4, 1), None);
    assert_eq!(rig.ended(), None, "not a member");
    rig.info(2, 9);
    assert_eq!(rig.ended(), None, "the member may have a history from a newer epoch");
    rig.ack_epoch(2, z(4, 1), None);
    assert_eq!(rig.ended(), Some(StepDownReason::NewerPromise(ServerId(2), Epoch(9))));
    // When this server leads again, it remembers that promise even if the member does not connect in time.
    let epochs = Epochs { accepted: Epoch(5), current: Epoch(5) };
    let elected = Elected {
        me: ServerId(3),
        epochs,
        promised: Epoch(9),
        last: z(4, 1),
        committed: Arc::new(Ensemble::parse("server.3=h:1:2").unwrap()),
        last_seen: None,
    };
    let mut out = Vec::new();
    Leader::new(elected, LeaderOptions::default(), 0, &mut out);
    assert_eq!(out, [Output::WriteAccepted(Epoch(10))]);
}

#[test]
fn single_server_ensemble_becomes_active_immediately() {
    let rig =
        Rig::with(1, &[z(1, 1)], Arc::new(Ensemble::parse("server.3=h:1:2").unwrap()), Default::default());
    assert_eq!(
        rig.out,
        [Output::WriteAccepted(Epoch(2)), Output::CommitSync(Epoch(2)), Output::Active { epoch: Epoch(2) }]
    );
}

#[test]
fn only_members_raise_the_epoch_and_large_jumps_are_rejected() {
    let mut rig = Rig::new(4, &[]);
    rig.info(5, 0x7fff_0000);
    assert_eq!(rig.outputs(), [], "not a member");
    rig.info(8, 5);
    assert_eq!(rig.outputs(), [], "an observer does not count toward the quorum");
    rig.info(1, 0x7fff_ffff);
    assert_eq!(rig.closed(), [(conn(1), CloseReason::EpochJump(Epoch(0x7fff_ffff)))]);
    rig.info(2, 4);
    assert_eq!(rig.outputs()[0], Output::WriteAccepted(Epoch(6)), "the observer's accepted epoch plus one");
    assert_eq!(rig.take_trace(5), "LEADERINFO6");
}

#[test]
fn leader_steps_down_when_epochs_are_exhausted() {
    let mut rig = Rig::new(0x7fff_ffff, &[]);
    rig.info(1, 3);
    assert_eq!(rig.ended(), Some(StepDownReason::EpochsExhausted));
}

#[test]
fn own_server_id_is_rejected_and_a_new_connection_replaces_the_old_one() {
    let mut rig = Rig::new(1, &[]);
    rig.info(3, 1);
    assert_eq!(rig.closed(), [(conn(3), CloseReason::OwnId(ServerId(3)))]);
    rig.info(1, 1);
    rig.clear();
    rig.connect(PeerConn(100));
    rig.deliver_on(PeerConn(100), &ToLeader::FollowerInfo(LearnerInfo::new(Epoch(1), ServerId(1), 0)));
    assert_eq!(rig.closed(), [(conn(1), CloseReason::Replaced(ServerId(1)))]);
    assert_eq!(rig.leader.by_server[&ServerId(1)], PeerConn(100));
    assert_eq!(rig.take_packets_on(PeerConn(100)).len(), 1, "LEADERINFO");
}

#[test]
fn invalid_handshakes_close_the_connection() {
    let mut rig = Rig::new(1, &[]);
    rig.connect(conn(1));
    rig.deliver(1, ToLeader::Ack(Zxid::ZERO));
    assert!(matches!(rig.closed()[..], [(_, CloseReason::Unexpected { what: "ACK", .. })]));
    rig.connect(conn(1));
    let info = LearnerInfo::new(Epoch(1), ServerId(1), 0);
    rig.deliver(1, ToLeader::FollowerInfo(LearnerInfo { protocol_version: 1, ..info }));
    assert_eq!(rig.closed()[0].1, CloseReason::Protocol(1));
    rig.connect(conn(1));
    rig.deliver(1, ToLeader::FollowerInfo(LearnerInfo { config_version: 7, ..info }));
    assert_eq!(rig.closed()[0].1, CloseReason::ConfigAhead { theirs: 7, ours: 0 });
    rig.info(1, 1);
    rig.clear();
    rig.deliver(1, ToLeader::FollowerInfo(info));
    assert!(matches!(rig.closed()[..], [(_, CloseReason::Unexpected { what: "FOLLOWERINFO", .. })]));
    let packet = QuorumPacket::bare(crate::engine::zab::wire::kind::FOLLOWER_INFO, 0);
    rig.connect(conn(1));
    rig.step(|leader, now, history, out| leader.packet(now, conn(1), packet, history, out));
    assert!(matches!(rig.closed()[..], [(_, CloseReason::Wire(_))]));
}

#[test]
fn connections_without_a_handshake_are_limited() {
    let mut rig = Rig::new(1, &[]);
    (0..1000).for_each(|n| rig.connect(PeerConn(n)));
    assert_eq!(rig.leader.links.len(), 256);
    assert_eq!(rig.closed().len(), 744);
}

#[test]
fn learner_ahead_of_the_leader_is_rejected() {
    let mut rig = Rig::with(2, &[z(1, 1), z(2, 1)], ensemble(5, 0), Default::default());
    for sid in [1, 2] {
        rig.info(sid, 2);
    }
    rig.clear();
    rig.ack_epoch(1, z(2, 2), Some(2));
    assert!(matches!(rig.closed()[..], [(_, CloseReason::Ahead { .. })]));
    rig.ack_epoch(2, z(2, 1), Some(2));
    assert_eq!(rig.take_trace(2), "", "the leader and one follower are not a quorum of 5");
    rig.info(4, 2);
    rig.ack_epoch(4, z(1, 1), Some(1));
    assert_eq!(rig.take_trace(2), "DIFF2:1 NEWLEADER3");
    assert!(rig.take_trace(4).ends_with("P2:1 C2:1 NEWLEADER3"));
}

#[test]
fn leader_steps_down_when_learners_ahead_of_it_leave_no_quorum() {
    let mut rig = Rig::new(2, &[z(2, 1)]);
    rig.info(1, 2);
    rig.info(2, 2);
    rig.ack_epoch(1, z(2, 9), Some(2));
    assert_eq!(rig.ended(), None);
    let file = tempfile::NamedTempFile::new().unwrap();
    // With only one dispatcher, `tracing` lets other test threads cache a call site as disabled.
    let _second = tracing::Dispatch::new(tracing_subscriber::registry());
    let subscriber = tracing_subscriber::fmt().with_ansi(false).with_writer(file.reopen().unwrap()).finish();
    tracing::subscriber::with_default(subscriber, || rig.ack_epoch(2, z(3, 0), Some(3)));
    assert_eq!(rig.ended(), Some(StepDownReason::NotMostRecent));
    let log = std::fs::read_to_string(file.path()).unwrap();
    assert!(log.contains("voters=1,2,3 waiting_for=1,2 ahead=1,2"), "{log}");
}

#[test]
fn repeated_ackepoch_and_lost_history_do_not_count_toward_the_quorum() {
    let mut rig = Rig::new(2, &[z(2, 1)]);
    rig.info(1, 2);
    rig.info(2, 2);
    rig.clear();
    rig.ack_epoch(1, z(2, 1), None);
    assert_eq!(rig.take_trace(1), "");
    rig.ack_epoch(2, Zxid(-1), Some(0));
    assert_eq!((rig.take_trace(1), rig.take_trace(2)), (String::new(), String::new()));
    rig.connect(PeerConn(20));
    rig.deliver_on(PeerConn(20), &ToLeader::FollowerInfo(LearnerInfo::new(Epoch(3), ServerId(2), 0)));
    rig.deliver_on(PeerConn(20), &ToLeader::AckEpoch { last: z(2, 1), current: Some(Epoch(2)) });
    assert_eq!(rig.take_trace(1), "DIFF2:1 NEWLEADER3");
}

#[test]
fn ackepoch_still_counts_after_its_connection_closes() {
    let mut rig = Rig::with(2, &[z(2, 1)], ensemble(5, 0), Default::default());
    rig.info(1, 2);
    rig.info(2, 2);
    rig.ack_epoch(1, z(2, 1), Some(2));
    rig.step(|leader, _, _, out| leader.closed(conn(1), out));
    rig.clear();
    rig.ack_epoch(2, z(2, 1), Some(2));
    assert_eq!(rig.take_trace(2), "DIFF2:1 NEWLEADER3");
}

#[test]
fn active_leader_rejects_a_history_from_a_later_epoch() {
    let mut rig = Rig::active(1, &[z(1, 1)]);
    rig.join(2, z(1, 1), Some(5));
    assert!(matches!(rig.closed()[..], [(_, CloseReason::Ahead { .. })]));
    rig.join(2, z(5, 1), None);
    assert!(matches!(rig.closed()[..], [(_, CloseReason::Ahead { .. })]));
    assert_eq!(rig.take_trace(2), "LEADERINFO2 LEADERINFO2");
}

#[test]
fn pending_reconfig_requires_quorums_of_both_configurations() {
    let five = ensemble(5, 7);
    let history = History::new(Zxid::ZERO, 3);
    let mut rig = Rig::elected(
        ServerId(3),
        Epochs::default(),
        history,
        ensemble(3, 1),
        Some(five.clone()),
        Default::default(),
    );
    rig.info(1, 0);
    assert_eq!(rig.outputs(), [], "2 servers are a quorum of 3, but not of 5");
    rig.info(4, 0);
    assert_eq!(rig.outputs()[0], Output::WriteAccepted(Epoch(1)));
    rig.ack_epoch(4, Zxid::ZERO, Some(0));
    rig.ack_epoch(1, Zxid::ZERO, Some(0));
    let ToLearner::NewLeader { config: Some(config), .. } = rig.take_packets(1).pop().unwrap() else {
        panic!()
    };
    assert_eq!(config, five.to_text());
    rig.clear();
    rig.ack(1, z(1, 0));
    assert!(!rig.leader.is_active());
    rig.ack(4, z(1, 0));
    let activate = Output::Activate { zxid: z(1, 0), ensemble: five, designated: ServerId(3) };
    assert_eq!(rig.outputs(), [activate, Output::Active { epoch: Epoch(1) }]);
}

#[test]
fn a_leader_without_a_quorum_yields_to_a_voter_that_has_a_newer_configuration() {
    let options = LeaderOptions { reconfig_enabled: true, ..LeaderOptions::default() };
    let mut rig = Rig::with(1, &[], ensemble(3, 0), options);
    for (server, outcome) in [(77, None), (1, Some(StepDownReason::NotMostRecent))] {
        rig.connect(conn(server));
        rig.deliver(server, ToLeader::FollowerInfo(LearnerInfo::new(Epoch(1), ServerId(server), 7)));
        assert_eq!(rig.ended(), outcome);
    }
}
