//! What a member does when it, or its ensemble, is short of memory or disk space.
//!
//! The leader slows down all clients' writes while that helps, and refuses growth if no quorum has room. A member that
//! alone is short gets out of the way: a leader hands over, and a learner stops reading from its leader.

use super::{Member, MemberShell, Now, Phase};
use crate::engine::zab::ServerId;
use crate::engine::zab::learner::Output;
use crate::engine::zab::wire::DiskCredit;
use crate::model::budget::{DISK_ALLOWANCE_BYTES, UNLIMITED};

/// How long a leader's disk must be low before it hands over, and the time between two attempts.
const HANDOVER_DELAY_MS: u64 = 1000;

/// The factor by which the leader's write rate may exceed a learner's, because it follows with a delay.
const RATE_TOLERANCE: u64 = 4;

/// How long a leader that has slowed down for a learner may take to follow its rate again.
const ANSWER_MS: u64 = 1000;

/// Decides when a learner stops reading, so that its log does not take the space of its snapshot.
///
/// A learner that has stopped cannot hear that the quorum needs it. It therefore stops only after the leader has used up
/// half of its room, which gives the leader time to slow down. One large write can take that half, so a leader that had
/// slowed down before also gets [`ANSWER_MS`]. That begins anew with each leader, and whenever another voter has none.
#[derive(Debug, Default)]
pub(super) struct SnapshotGuard {
    /// The disk's write rate when the risk began. The rate is proportional to the room.
    first_rate: Option<u64>,
    /// Since when half of the room has been gone, and the leader too fast for the rest.
    exceeded_ms: Option<u64>,
}

impl SnapshotGuard {
    fn must_wait(&mut self, now_ms: u64, is_at_risk: bool, disk_rate: u64, leader_rate: u64) -> bool {
        self.first_rate = is_at_risk.then_some(self.first_rate.unwrap_or(disk_rate));
        let exceeds = |rate| leader_rate / RATE_TOLERANCE > rate;
        let first = self.first_rate.filter(|first| disk_rate <= first / 2 && exceeds(disk_rate));
        self.exceeded_ms = first.and(self.exceeded_ms.or(Some(now_ms)));
        first.is_some_and(exceeds) || self.exceeded_ms.is_some_and(|since_ms| now_ms >= since_ms + ANSWER_MS)
    }
}

impl Member {
    /// Counts a completed sync, as the log's thread does, for the simulator.
    #[doc(hidden)]
    pub fn count_disk_operation(&self) {
        self.replica.budget().log_activity.operations.change(0, 1);
    }

    fn drop_failed_observers(&mut self, now: Now, shell: &mut dyn MemberShell) {
        let mut out = Vec::new();
        if let Phase::Leading(leader) = &mut self.phase {
            leader.drop_failed_observers(&mut out);
            self.run_leader(now, out, shell);
        } else if let Some(master) = &mut self.observers {
            master.drop_failed_observers(&mut out);
            self.run_master(now, out, shell);
        }
    }

    /// The bytes of transactions that this server's disk can take above its reserve.
    fn own_credit(&self, shell: &dyn MemberShell) -> u64 {
        match shell.disk_is_low() {
            true => 0,
            false => shell.disk_credit(self.replica.snapshot_size() + self.replica.unapplied_bytes()),
        }
    }

    /// Tells a leader's replica what the ensemble has room for. Returns a follower that could lead a quorum with room.
    pub(super) fn grant_room(&mut self, shell: &dyn MemberShell) -> Option<ServerId> {
        let Phase::Leading(leader) = &self.phase else { return None };
        let successor = leader.successor_with_room().filter(|_| shell.can_connect());
        // A leader that can hand over may use its reserve until then, as a follower may.
        let own_capacity = shell.log_capacity().saturating_sub(DISK_ALLOWANCE_BYTES);
        let until_handover = successor.map_or(0, |_| leader.credit_without_leader().min(own_capacity));
        let credit = leader.credit_with_leader(self.own_credit(shell)).max(until_handover);
        self.replica.set_room_of_ensemble(leader.shortage_of_followers(), credit);
        successor
    }

    /// The room that a follower reports, unless its disk sets no limit.
    fn credit_of_follower(&self, shell: &dyn MemberShell) -> Option<DiskCredit> {
        let follows = matches!(&self.phase, Phase::Learning(learner) if !learner.observes());
        let credit = DiskCredit { after: self.replica.last_appended(), bytes: self.own_credit(shell) };
        (follows && credit.bytes != UNLIMITED).then_some(credit)
    }

    /// Reports a follower's credit before it acknowledges NEWLEADER, after which the leader may count on it.
    pub(super) fn report_first_credit(&mut self, shell: &dyn MemberShell, out: &mut Vec<Output>) {
        let Some(credit) = self.credit_of_follower(shell) else { return };
        let (shortage, rates) = (self.replica.check_space(shell), self.replica.write_rates());
        if let Phase::Learning(learner) = &mut self.phase {
            learner.report_room(shortage, rates, Some(credit), out);
        }
    }

    /// Runs at each tick.
    pub(super) fn check_room(&mut self, now: Now, shell: &mut dyn MemberShell) {
        let was_log_full = self.replica.is_log_full();
        let (shortage, mut rates) = (self.replica.check_space(shell), self.replica.write_rates());
        let backlog_limit = self.replica.budget().for_learners();
        if rates.memory != UNLIMITED {
            self.drop_failed_observers(now, shell);
        }
        let successor = self.grant_room(shell).filter(|_| shell.disk_is_low());
        let credit = self.credit_of_follower(shell);
        match &mut self.phase {
            Phase::Leading(leader) => {
                let rate = leader.write_rate(rates, backlog_limit);
                leader.announce_write_rate(rate);
                self.replica.budget().write_rate.set(rate);
                let due_ms = &mut self.handover.for_disk_ms;
                *due_ms = successor.and(due_ms.or(Some(now.mono_ms + HANDOVER_DELAY_MS)));
                if due_ms.take_if(|due_ms| now.mono_ms >= *due_ms).is_some()
                    && leader.start_handover(now.mono_ms, successor).is_ok()
                {
                    tracing::warn!("starting a handover because this server's disk is nearly full");
                }
            }
            Phase::Learning(learner) => {
                if let Some(master) = &self.observers {
                    rates.memory = rates.memory.min(master.rate_of_observers(backlog_limit));
                }
                let mut out = Vec::new();
                if learner.is_established() {
                    learner.report_room(shortage, rates, credit, &mut out);
                }
                // A leader without the extensions cannot be told, so this server slows down at least its own clients.
                let rate = self.leader_write_rate.min(rates.memory);
                self.replica.budget().write_rate.set(rate);
                self.run_learner(now, out, shell);
            }
            Phase::New | Phase::Looking(_) | Phase::Stopping(_) => {}
        }
        let is_at_risk = self.replica.budget().disk_is_exhausted.get()
            && matches!(&self.phase, Phase::Learning(learner) if learner.is_established());
        let disk_rate = self.replica.budget().disk_rate.get();
        let is_exhausted =
            self.snapshot_guard.must_wait(now.mono_ms, is_at_risk, disk_rate, self.leader_write_rate)
                || self.replica.needs_time();
        let was_exhausted = std::mem::replace(&mut self.is_exhausted, is_exhausted);
        if is_exhausted && !was_exhausted && matches!(self.phase, Phase::Learning(_)) {
            tracing::warn!("taking nothing from the leader until this server has freed memory or disk space");
        }
        if (was_exhausted, was_log_full) != (is_exhausted, self.replica.is_log_full()) {
            self.apply_backpressure(shell);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_learner_waits_for_its_snapshot_only_after_a_fast_leader_has_used_half_of_its_room() {
        let mut guard = SnapshotGuard::default();
        let steps = [
            (true, 800, UNLIMITED, false),
            (true, 500, UNLIMITED, false),
            (true, 400, 1000, false),
            (true, 400, UNLIMITED, true),
            (false, 400, UNLIMITED, false),
            (true, 400, UNLIMITED, false),
            (true, 200, 1000, false),
            (true, 200, 1000, true),
        ];
        for (step, (is_at_risk, disk_rate, leader_rate, waits)) in steps.into_iter().enumerate() {
            let now_ms = step as u64 * ANSWER_MS;
            assert_eq!(guard.must_wait(now_ms, is_at_risk, disk_rate, leader_rate), waits, "step {step}");
        }
    }

    #[test]
    fn a_learner_whose_rate_falls_at_once_reads_on_until_the_leader_could_answer() {
        let mut guard = SnapshotGuard::default();
        let steps = [(0, 800, 800), (100, 100, 800), (200, 100, 800), (300, 100, 100), (5000, 10, 100)];
        for (now_ms, disk_rate, leader_rate) in steps {
            assert!(!guard.must_wait(now_ms, true, disk_rate, leader_rate), "at {now_ms} ms");
        }
    }
}
