//! How many bytes the leader may still propose before no quorum has disk space.
//!
//! A follower's report names the last transaction that it counts, and the leader subtracts all later ones. The result
//! therefore holds however old the report is.

use std::collections::VecDeque;

use zk_proto::Zxid;

use super::link::Link;
use super::{Leader, PeerConn, Proposal, ServerId};
use crate::engine::zab::wire::{DiskCredit, Shortage};
use crate::model::budget::UNLIMITED;

/// The least distance between two marks. A report may be underestimated by this much, and by one batch.
const MARK_BYTES: u64 = 32 << 10;

/// Counts the bytes that an epoch has proposed.
#[derive(Debug, Default)]
pub(super) struct ProposedBytes {
    total: u64,
    /// The totals after some of the transactions, oldest first.
    marks: VecDeque<(Zxid, u64)>,
    /// The total at the newest mark that was dropped.
    dropped: u64,
}

impl ProposedBytes {
    fn add(&mut self, last: Zxid, bytes: u64) {
        debug_assert!(
            self.marks.back().is_none_or(|(mark, _)| *mark <= last),
            "`at` needs the marks in order"
        );
        self.total += bytes;
        if self.total - self.marks.back().map_or(self.dropped, |(_, total)| *total) >= MARK_BYTES {
            self.marks.push_back((last, self.total));
        }
    }

    /// The total at the last mark up to `zxid`.
    fn at(&self, zxid: Zxid) -> u64 {
        let count = self.marks.partition_point(|(mark, _)| *mark <= zxid);
        count.checked_sub(1).map_or(self.dropped, |index| self.marks[index].1)
    }

    fn drop_marks_up_to(&mut self, zxid: Zxid) {
        self.dropped = self.at(zxid);
        self.marks.drain(..self.marks.partition_point(|(mark, _)| *mark <= zxid));
    }
}

impl Leader {
    /// Counts a batch that ends at [`Leader::proposed`].
    pub(super) fn count_proposed(&mut self, proposals: &[Proposal]) {
        self.proposed_bytes.add(self.proposed, proposals.iter().map(|txn| txn.payload.len() as u64).sum());
        // No follower's next report is older than this.
        let followers = self.links.values().filter(|link| link.follower && link.forwards());
        let oldest = followers.map(|link| link.acked.max(link.sync_point)).fold(self.committed, Zxid::min);
        self.proposed_bytes.drop_marks_up_to(oldest);
    }

    pub(super) fn note_credit(&mut self, conn: PeerConn, credit: Option<DiskCredit>) {
        let Some(link) = self.links.get_mut(&conn) else { return };
        link.credit_end = credit.map(|DiskCredit { after, bytes }| match after >= self.proposed {
            true => self.proposed_bytes.total.saturating_add(bytes),
            false => self.proposed_bytes.at(after).saturating_add(bytes),
        });
    }

    /// What a synchronized follower can still take. Apache and earlier releases state no limit.
    fn credit_of(&self, server: ServerId) -> Option<u64> {
        let link: &Link = self.link_of(server).filter(|link| link.is_synced_follower())?;
        let rest = link.credit_end.map_or(UNLIMITED, |end| end.saturating_sub(self.proposed_bytes.total));
        Some(if link.shortage == Some(Shortage::Disk) { 0 } else { rest })
    }

    /// The bytes that a quorum with this server can take, if this server can take `own`.
    pub(crate) fn credit_with_leader(&self, own: u64) -> u64 {
        let of = |server| if server == self.me { Some(UNLIMITED) } else { self.credit_of(server) };
        own.min(self.electorates.reached(of).unwrap_or(UNLIMITED))
    }

    /// The bytes that a quorum without this server can take.
    pub(crate) fn credit_without_leader(&self) -> u64 {
        let is_extended = |server| self.link_of(server).is_some_and(|link| link.extended);
        self.electorates.reached(|server| self.credit_of(server).filter(|_| is_extended(server))).unwrap_or(0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_total_at_a_transaction_is_never_overestimated_and_old_marks_are_dropped() {
        let mut proposed = ProposedBytes::default();
        for zxid in 1..=1000 {
            proposed.add(Zxid(zxid), 10_000);
            proposed.drop_marks_up_to(Zxid(zxid - 100));
        }
        assert_eq!(proposed.marks.len(), 25);
        for zxid in 900..=1000 {
            let missing = zxid as u64 * 10_000 - proposed.at(Zxid(zxid));
            assert!(missing < MARK_BYTES, "{missing} bytes at {zxid}");
        }
    }
}
