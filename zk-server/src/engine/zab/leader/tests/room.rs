//! Shortages, write rates and the memory of backlogs.

use super::*;
use crate::engine::zab::ack_timer::STALL_MS;
use crate::engine::zab::wire::{DiskCredit, LeaderExtension, LearnerExtension, Shortage};
use crate::model::budget::{UNLIMITED, WriteRates};

const MIB: usize = 1 << 20;

impl Rig {
    /// A leader with the followers 1 and 2.
    fn complete() -> Rig {
        let mut rig = Rig::active(1, &[z(1, 1)]);
        rig.follower_synced(2);
        rig.clear();
        rig
    }

    pub(super) fn extension(&mut self, sid: i64, extension: &LearnerExtension) {
        self.leader.links.get_mut(&conn(sid)).unwrap().extended = true;
        let mut bytes = Vec::new();
        extension.encode(crate::engine::zab::wire::OfferVersion::Digests, &mut bytes);
        let packet = QuorumPacket::decode(&mut BytesMut::from(&bytes[..]), 1 << 20).unwrap().unwrap();
        self.step(|leader, now, _, out| assert!(leader.extension(now, conn(sid), packet, out).is_ok()));
    }

    fn report(&mut self, sid: i64, shortage: Option<Shortage>, disk: u64, memory: u64) {
        self.extension(sid, &LearnerExtension::Shortage(shortage, Some(WriteRates { disk, memory }), None));
    }

    /// Whether a follower that asks is told to replace its history.
    fn is_released(&mut self, sid: i64) -> bool {
        self.clear();
        self.leader.links.values_mut().for_each(|link| link.caught_up = link.up_to_date);
        self.extension(sid, &LearnerExtension::HistoryTooLarge);
        let mut reply = Vec::new();
        LeaderExtension::ReplaceHistory.encode(&mut reply);
        self.sent.remove(&conn(sid)).is_some_and(|sent| sent[..] == reply[..])
    }

    fn write_rate(&self) -> u64 {
        self.leader.write_rate(WriteRates::default(), UNLIMITED)
    }
}

#[test]
fn a_short_disk_counts_only_if_the_quorum_needs_it() {
    let mut rig = Rig::complete();
    let state =
        |rig: &Rig| (rig.write_rate(), rig.leader.shortage_of_followers(), rig.leader.successor_with_room());
    assert_eq!(state(&rig), (UNLIMITED, None, None), "Apache would not report a shortage");
    (1..=2).for_each(|sid| rig.report(sid, None, UNLIMITED, UNLIMITED));
    assert!(matches!(state(&rig), (UNLIMITED, None, Some(_))));
    rig.report(1, Some(Shortage::Disk), 100, UNLIMITED);
    assert_eq!(state(&rig), (UNLIMITED, None, None));
    rig.report(2, Some(Shortage::Disk), 200, UNLIMITED);
    assert_eq!(state(&rig), (200, Some(Shortage::Disk), None));
    rig.report(2, None, UNLIMITED, 300);
    assert_eq!(state(&rig), (300, None, None), "a snapshot of any follower slows down the writes");
}

#[test]
fn a_credit_counts_from_the_transaction_that_it_names_however_late_it_arrives() {
    let mut rig = Rig::complete();
    let grant = |rig: &mut Rig, sid, after, mib: u64| {
        let credit = Some(DiskCredit { after, bytes: mib << 20 });
        rig.extension(sid, &LearnerExtension::Shortage(None, Some(WriteRates::default()), credit));
    };
    let propose_mebibyte = |rig: &mut Rig| {
        let proposal = Proposal { zxid: Zxid(rig.leader.proposed.0 + 1), payload: vec![0; MIB].into() };
        rig.step(|leader, now, _, out| leader.propose(now, &[proposal], out));
    };
    let credits = |rig: &Rig| [rig.leader.credit_with_leader(50 << 20), rig.leader.credit_without_leader()];
    assert_eq!(
        credits(&rig),
        [50 << 20, 0],
        "Apache states no credit, and would refuse nothing as the leader"
    );
    rig.commit(1, &[1, 2]);
    let start = rig.leader.proposed;
    grant(&mut rig, 1, start, 20);
    grant(&mut rig, 2, start, 3);
    assert_eq!(credits(&rig), [20 << 20, 3 << 20]);
    (0..5).for_each(|_| propose_mebibyte(&mut rig));
    assert_eq!(credits(&rig), [15 << 20, 0]);
    grant(&mut rig, 2, Zxid(start.0 + 1), 10);
    assert_eq!(credits(&rig), [15 << 20, 6 << 20]);
    rig.report(1, Some(Shortage::Disk), UNLIMITED, UNLIMITED);
    assert_eq!(credits(&rig), [6 << 20, 0]);
}

#[test]
fn only_a_learner_that_has_reported_its_rates_is_told_the_write_rate() {
    let mut rig = Rig::complete();
    rig.extension(1, &LearnerExtension::Shortage(None, None, None));
    rig.report(2, None, UNLIMITED, UNLIMITED);
    (0..2).for_each(|_| rig.step(|leader, _, _, _| leader.announce_write_rate(5)));
    let mut expected = Vec::new();
    LeaderExtension::WriteRate(5).encode(&mut expected);
    assert_eq!(rig.sent, BTreeMap::from([(conn(2), BytesMut::from(&expected[..]))]));
}

#[test]
fn the_largest_backlog_is_dropped_unless_the_quorum_needs_its_follower() {
    let mut rig = Rig::complete();
    for (sid, mib) in [(1, 12), (2, 20)] {
        rig.step(|leader, now, _, out| leader.backlog(now, conn(sid), mib * MIB, out));
    }
    rig.step(|leader, _, _, out| leader.limit_backlogs(32 << 20, out));
    assert_eq!(rig.closed(), []);
    rig.step(|leader, _, _, out| leader.limit_backlogs(8 << 20, out));
    assert_eq!(rig.closed(), [(conn(2), CloseReason::Backlog(20 * MIB))]);
}

#[test]
fn an_observer_that_has_not_caught_up_is_dropped_before_a_follower() {
    let mut rig = Rig::complete();
    rig.join(8, Zxid::ZERO, Some(0));
    rig.clear();
    for (sid, mib) in [(2, 20), (8, 2)] {
        rig.leader.links.get_mut(&conn(sid)).unwrap().unsent = mib * MIB;
    }
    rig.step(|leader, _, _, out| leader.limit_backlogs(21 << 20, out));
    assert_eq!(rig.closed().into_iter().map(|(conn, _)| conn).collect::<Vec<_>>(), [conn(8)]);
    assert!(rig.leader.failed_observers.is_empty(), "the backlog was not its own");
}

#[test]
fn writes_slow_down_while_a_follower_or_an_observer_synchronizes() {
    for is_follower in [true, false] {
        let mut rig = Rig::active(1, &[z(1, 1)]);
        rig.join(2, Zxid::ZERO, Some(0));
        rig.leader.links.get_mut(&conn(2)).unwrap().follower = is_follower;
        rig.commit(1000, &[1]);
        let held = rig.leader.links[&conn(2)].held.len() as u64;
        let rate = |limit| rig.leader.write_rate(WriteRates::default(), limit);
        assert_eq!([rate(3 * held) == UNLIMITED, rate(held) == UNLIMITED], [true, false]);
    }
}

#[test]
fn an_observer_that_keeps_failing_slows_down_writes_ever_less_often() {
    let mut rig = Rig::active(1, &[z(1, 1)]);
    let slowed_down_s = (0..2200).step_by(5).chain([4000, 4030, 4035]).filter(|seconds| {
        rig.join(2, Zxid::ZERO, Some(0));
        rig.commit(10, &[1]);
        let link = rig.leader.links.get_mut(&conn(2)).unwrap();
        (link.follower, link.connected_ms, link.heard_ms) = (false, seconds * 1000, seconds * 1000 + 5000);
        let rate = rig.leader.write_rate(WriteRates::default(), 10);
        rig.step(|leader, _, _, out| leader.limit_backlogs(10, out));
        rate != UNLIMITED
    });
    assert_eq!(slowed_down_s.collect::<Vec<_>>(), [0, 35, 100, 225, 470, 955, 1560, 2165, 4000, 4035]);
}

#[test]
fn only_a_failed_observer_loses_a_snapshot_that_slows_down_writes() {
    let mut rig = Rig::active(1, &[z(1, 1)]);
    let dropped = [(); 2].map(|()| {
        rig.join(8, Zxid::ZERO, Some(0));
        rig.commit(10, &[1]);
        rig.clear();
        rig.leader.links.get_mut(&conn(8)).unwrap().streaming = true;
        rig.step(|leader, _, _, out| leader.drop_failed_observers(out));
        let dropped = rig.closed().len();
        rig.step(|leader, _, _, out| leader.limit_backlogs(10, out));
        dropped
    });
    assert_eq!(dropped, [0, 1]);
}

#[test]
fn a_synchronizing_learner_has_time_for_as_long_as_it_makes_progress() {
    let mut rig = Rig::new(1, &[z(1, 1)]);
    rig.join(1, z(1, 1), Some(1));
    let step_ms = rig.leader.options.init_limit_ms() * 2 / 3;
    for _ in 0..5 {
        rig.tick(step_ms);
        rig.extension(1, &LearnerExtension::Progress);
    }
    rig.tick(step_ms);
    rig.extension(1, &LearnerExtension::Heartbeat(Vec::new()));
    assert_eq!((rig.leader.status().learners.len(), rig.ended()), (1, None));
    rig.tick(step_ms);
    assert_eq!(rig.ended(), Some(StepDownReason::NewLeaderTimeout));
}

#[test]
fn a_follower_may_replace_its_history_only_while_a_responsive_quorum_with_room_keeps_its_own() {
    let mut rig = Rig::complete();
    rig.now += 2 * rig.leader.ping_interval_ms() + 1;
    assert!(!rig.is_released(1), "the other follower is silent");
    rig.report(1, Some(Shortage::Disk), 100, UNLIMITED);
    assert!(!rig.is_released(2), "the other follower is low");
    let last = rig.commit(1, &[2]);
    rig.now += STALL_MS;
    rig.report(1, None, UNLIMITED, UNLIMITED);
    assert!(!rig.is_released(2), "the other follower's log is stalled");
    rig.ack(1, last);
    assert!(rig.is_released(2));
    assert!(!rig.is_released(1), "the other follower is about to leave");
    rig.join(2, Zxid::ZERO, Some(0));
    assert!(!rig.is_released(1), "the other follower is synchronizing");
    rig.follower_synced(2);
    assert!(rig.is_released(1));
}

#[test]
fn writes_are_slowed_down_for_a_low_disk_while_the_other_follower_replaces_its_history() {
    let mut rig = Rig::complete();
    assert!(rig.is_released(2));
    rig.report(1, Some(Shortage::Disk), 100, UNLIMITED);
    assert_eq!(rig.write_rate(), 100);
    rig.join(2, Zxid::ZERO, Some(0));
    assert_eq!(rig.write_rate(), 100);
    rig.follower_synced(2);
    assert_eq!(rig.write_rate(), UNLIMITED);
}
