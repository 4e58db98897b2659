//! Tests of how a learner handles configurations received from the leader.

use zk_proto::jute::Writer;

use super::super::Reason;
use super::*;
use crate::engine::zab::PeerState;

fn reconfig(zxid: Zxid, lines: &[&str]) -> Proposal {
    let text = ensemble(zxid.0, lines).to_text();
    let mut body = Vec::new();
    body.put_str("/zookeeper/config");
    body.put_buffer(Some(text.as_bytes()));
    body.put_int(-1);
    txn_of(zxid, 16, &body)
}

#[test]
fn reconfig_is_recorded_on_proposal_and_activated_on_commit() {
    let mut fixture = Fixture::established(start(), World::default());
    fixture.packet(ToLearner::Proposal(reconfig(z(2, 1), &THREE[..2])));
    assert_eq!(fixture.actions(), ["seen 200000001", "propose 0x200000001"]);
    fixture.packet(ToLearner::CommitAndActivate { zxid: z(2, 1), leader: 2 });
    assert_eq!(fixture.actions()[2..], ["commit 0x200000001", "activate 200000001"]);
    assert!(fixture.ended().is_none());
}

#[test]
fn designated_leader_takes_over_without_an_election() {
    for (designated, state) in [(1, PeerState::Leading), (3, PeerState::Following)] {
        let mut fixture = Fixture::established(start(), World::default());
        fixture.packet(ToLearner::Proposal(reconfig(z(2, 1), &[THREE[0], THREE[2]])));
        fixture.packet(ToLearner::CommitAndActivate { zxid: z(2, 1), leader: designated });
        let ended = fixture.ended().unwrap();
        assert_eq!(ended.next, Some((state, ServerId(designated))));
        assert!(!ended.redial && !ended.rebuild);
    }
}

#[test]
fn role_change_makes_the_learner_reconnect_in_its_new_role() {
    let mut fixture = Fixture::established(start(), World::default());
    let lines = ["server.1=127.0.0.1:21101:21201:observer", THREE[1], THREE[2]];
    fixture.packet(ToLearner::Proposal(reconfig(z(2, 1), &lines)));
    fixture.packet(ToLearner::CommitAndActivate { zxid: z(2, 1), leader: 2 });
    assert_eq!(fixture.ended().unwrap().next, Some((PeerState::Observing, ServerId(2))));

    let mut fixture = Fixture::established(Start { role: Role::Observer, ..start() }, World::default());
    let proposal = reconfig(z(2, 1), &THREE);
    fixture.packet(ToLearner::InformAndActivate { proposal, leader: 2 });
    assert_eq!(fixture.ended().unwrap().next, Some((PeerState::Following, ServerId(2))));
}

#[test]
fn newleader_configuration_is_activated_on_uptodate() {
    let config = Some(Bytes::from(ensemble(z(2, 0).0, &THREE).to_text()));
    let newleader = ToLearner::NewLeader { zxid: z(2, 0), config };
    let mut fixture = Fixture::at_transfer(start(), World::default());
    fixture.packets([ToLearner::Diff(z(1, 5)), newleader.clone()]);
    assert_eq!(fixture.actions()[1..], ["seen 200000000", "sync 2"]);
    fixture.packet(ToLearner::UpToDate);
    assert_eq!(fixture.actions()[3..], ["activate 200000000", "ready 2 0x100000005"]);

    // With reconfiguration disabled, only the operator's configuration defines the membership.
    let fixed = Options { reconfig_enabled: false, ..options() };
    let mut fixture = Fixture::with_options(start(), fixed, World::default());
    fixture.step(|learner, now, out| learner.connected(now, CONN, out));
    let uptodate = ToLearner::UpToDate;
    fixture.packets([
        ToLearner::LeaderInfo { epoch: Epoch(2) },
        ToLearner::Diff(z(1, 5)),
        newleader,
        uptodate,
    ]);
    assert_eq!(fixture.actions(), ["accept 2", "sync 2", "ready 2 0x100000005"]);
}

#[test]
fn malformed_configuration_is_rejected() {
    let config = Some(Bytes::from_static(b"\xff\xfe"));
    let mut fixture = Fixture::at_transfer(start(), World::default());
    fixture.packets([ToLearner::Diff(z(1, 5)), ToLearner::NewLeader { zxid: z(2, 0), config }]);
    assert!(matches!(fixture.ended().unwrap().reason, Reason::Config(_)));
    assert_untouched(&fixture);
}

/// An Apache leader announces an uncommitted configuration in NEWLEADER.
#[test]
fn uncommitted_configuration_is_not_activated_on_uptodate() {
    let undecided = reconfig(z(2, 1), &[THREE[0], THREE[2]]);
    let config = Some(Bytes::from(ensemble(z(2, 1).0, &[THREE[0], THREE[2]]).to_text()));
    let mut fixture = Fixture::at_transfer(start(), World::default());
    let newleader = ToLearner::NewLeader { zxid: z(2, 0), config };
    fixture.packets([
        ToLearner::Diff(z(1, 5)),
        ToLearner::Proposal(undecided),
        newleader,
        ToLearner::UpToDate,
    ]);
    assert!(fixture.ended().is_none(), "{:?}", fixture.ended());
    assert!(
        !fixture.actions().iter().any(|actions| actions.starts_with("activate")),
        "{:?}",
        fixture.actions()
    );
    fixture.packet(ToLearner::CommitAndActivate { zxid: z(2, 1), leader: 3 });
    assert!(
        fixture.actions().iter().any(|actions| actions == "activate 200000001"),
        "{:?}",
        fixture.actions()
    );
}

/// Otherwise the configuration could be mistaken for one that the leader does not know.
#[test]
fn known_configuration_is_reported_again_when_proposed() {
    let known = Some(ensemble(z(2, 1).0, &THREE[..2]));
    let mut fixture = Fixture::established(Start { last_seen: known, ..start() }, World::default());
    fixture.packet(ToLearner::Proposal(reconfig(z(2, 1), &THREE[..2])));
    assert_eq!(fixture.actions(), ["seen 200000001", "propose 0x200000001"]);
}
