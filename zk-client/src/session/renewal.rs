//! When a holder renews its [lease](super::lease), and how.
//!
//! It requests a confirmation every eighth of the session timeout, whatever the server. It also writes while
//! confirmations are overdue, and leaves a server that provides neither proof. Nothing is negotiated, so this
//! follows every change of server or leader. After the last confirmed request:
//!
//! | share of the timeout | action |
//! |---|---|
//! | 1/8 | The next request. Its ping reply is a message that a later write can prove. |
//! | 3/8 | The first write. An earlier one could prove nothing newer. |
//! | 3/8 + 1/6 | The client leaves if no write has committed and nothing else arrives. A member that held the connection through an election has resumed or closed it by 1/8 + 3/10. |
//!
//! A hold can start with less of its lease left. It then writes sooner. The client always leaves when an eighth of the
//! timeout is left, which also discards the replies that the proof is queued behind.

use std::collections::VecDeque;
use std::time::Duration;

use tokio::time::Instant;

use super::lease::Lease;

/// Unconfirmed requests that are remembered. They span more than a timeout, so older ones prove nothing.
const REQUESTS_MAX: usize = 32;

/// The renewals of one connection.
#[derive(Debug, Default)]
pub(super) struct Renewals {
    /// Never reused, also by later connections.
    last_token: i64,
    /// Token and send time of the requests that are newer than the last confirmed one.
    unconfirmed: VecDeque<(i64, Instant)>,
    last_request: Option<Instant>,
    /// From when a confirmation is overdue.
    overdue_at: Option<Instant>,
    /// The earliest time for the next write.
    next_write: Option<Instant>,
    /// Send time of the first write since the last commit or confirmation.
    stalled_since: Option<Instant>,
}

/// The time that a server gets for a confirmation.
fn confirmation_timeout(lease: &Lease) -> Duration {
    lease.timeout() / 12
}

impl Renewals {
    /// Starts over on a new connection. A hold that has been through an outage has no time to find out whether
    /// this server confirms.
    pub(super) fn attached(&mut self, is_holding: bool, now: Instant) {
        let (last_token, overdue_at) = (self.last_token, is_holding.then_some(now));
        *self = Renewals { last_token, overdue_at, ..Renewals::default() };
    }

    /// Records the start of the only hold. Its node was usually just created, and that write has renewed the
    /// lease. Deferring the next write makes short holds free.
    pub(super) fn hold_started(&mut self, lease: &Lease, now: Instant) {
        let has_time = lease.deadline().is_some_and(|deadline| deadline > now + lease.timeout() / 4);
        self.next_write = has_time.then(|| now + lease.timeout() / 12);
    }

    /// When the next request for a confirmation is due.
    pub(super) fn request_due(&self, lease: &Lease, now: Instant) -> Instant {
        self.last_request.max(lease.proven()).map_or(now, |last| last + lease.timeout() / 8)
    }

    /// Records a request for a confirmation, and returns its token.
    pub(super) fn request(&mut self, lease: &Lease, now: Instant) -> i64 {
        if self.unconfirmed.len() == REQUESTS_MAX {
            self.unconfirmed.pop_front();
        }
        self.last_token += 1;
        self.unconfirmed.push_back((self.last_token, now));
        self.last_request = Some(now);
        self.overdue_at.get_or_insert(now + confirmation_timeout(lease));
        self.last_token
    }

    /// Records a confirmation. Returns the send time of its request, if this connection waits for it.
    pub(super) fn confirmed(&mut self, token: i64, lease: &Lease) -> Option<Instant> {
        let position = self.unconfirmed.iter().position(|&(requested, _)| requested == token)?;
        let (_, sent) = self.unconfirmed.drain(..=position).next_back()?;
        self.overdue_at = self.unconfirmed.front().map(|&(_, sent)| sent + confirmation_timeout(lease));
        self.stalled_since = None;
        Some(sent)
    }

    /// When the next write is due, unless a confirmation arrives first.
    pub(super) fn write_due(&self, lease: &Lease, now: Instant) -> Option<Instant> {
        let (timeout, overdue) = (lease.timeout(), self.overdue_at?);
        let before_end =
            |share| lease.deadline().and_then(|end| end.checked_sub(timeout / share)).unwrap_or(now);
        // A lease that is running out can wait only a quarter as long for the confirmation, and then not at all.
        let hurried = before_end(4).max(overdue.checked_sub(timeout / 16).unwrap_or(now));
        let overdue = overdue.min(hurried).min(before_end(8));
        Some(overdue).max(lease.first_useful_write()).max(self.next_write)
    }

    /// Records a renewal write.
    pub(super) fn wrote(&mut self, lease: &Lease, now: Instant) {
        self.next_write = Some(lease.next_write(now));
        self.stalled_since.get_or_insert(now);
    }

    /// Records that a write of this connection has committed. One that was `sent` before the renewal is merely in its way.
    pub(super) fn committed(&mut self, sent: Instant) {
        self.stalled_since.take_if(|since| sent >= *since);
    }

    /// When to try another server, unless a proof arrives first. While data arrives, the proof may merely be queued behind
    /// it, and is awaited until an eighth of the timeout is left. Never if the lease would run out on the way, so an
    /// outage of all servers causes at most four reconnects.
    pub(super) fn failover_due(&self, lease: &Lease, last_received: Instant) -> Option<Instant> {
        let (timeout, deadline, stalled_since) = (lease.timeout(), lease.deadline()?, self.stalled_since?);
        let latest = deadline.checked_sub(timeout / 8)?.max(stalled_since + timeout / 16);
        let due = latest.min(stalled_since.max(last_received) + timeout / 6);
        (due + timeout / 16 < deadline).then_some(due)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::LeaseProof;

    const T: Duration = Duration::from_secs(12);

    fn attached() -> (Renewals, Lease, Instant) {
        let (start, mut lease) = (Instant::now(), Lease::new(LeaseProof::Commit, None, Duration::ZERO));
        lease.attached(T, start, true);
        (Renewals::default(), lease, start)
    }

    #[test]
    fn a_confirmation_covers_earlier_requests_but_not_later_ones() {
        let (mut renewals, lease, t0) = attached();
        let tokens = [1, 2, 3].map(|i| renewals.request(&lease, t0 + T * i));
        assert_eq!(renewals.confirmed(tokens[1], &lease), Some(t0 + T * 2));
        assert_eq!(renewals.overdue_at, Some(t0 + T * 3 + T / 12));
        assert_eq!(renewals.confirmed(tokens[0], &lease), None);
        assert_eq!(renewals.confirmed(tokens[2], &lease), Some(t0 + T * 3));
        assert_eq!(renewals.write_due(&lease, t0 + T * 3), None);
    }

    #[test]
    fn unconfirmed_requests_stay_bounded() {
        let (mut renewals, lease, t0) = attached();
        for i in 0..1000 {
            renewals.request(&lease, t0 + T / 8 * i);
        }
        assert_eq!(renewals.unconfirmed.len(), REQUESTS_MAX);
    }
}
