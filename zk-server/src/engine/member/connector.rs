//! Chooses which server a learner dials, and how long it waits after failed attempts.

use super::configurations::Configurations;
use super::{MemberOptions, PeerPort};
use crate::engine::zab::{ServerId, learner};
use crate::model::membership::HostPort;

/// Retries without a delay: one after a lost connection, and one to request a snapshot.
const IMMEDIATE_RETRIES: u32 = 2;
/// The first delay. It doubles with every further failure.
const BACKOFF_MIN_MS: u64 = 100;
/// The longest delay. A waiting learner does not vote, so this also bounds how long it can delay a failover.
const BACKOFF_MAX_MS: u64 = 1000;
/// The least time that an observer master gets for the TLS and SASL handshakes and its first answer, which needs no disk.
const MASTER_ANSWER_MS: u64 = 2000;

/// Connection state that outlives a single attempt to follow a leader.
#[derive(Debug)]
pub(super) struct Connector {
    /// The server dialed last: the leader or an observer master.
    master: ServerId,
    /// When the running attempt dialed an observer master.
    master_dialed_ms: Option<u64>,
    /// Round-robin position among the observer masters.
    turn: usize,
    /// When this observer began searching for a master.
    searching_since_ms: Option<u64>,
    /// The last leader, and how many attempts to follow it have ended since one succeeded.
    failures: Option<(ServerId, u32)>,
    dial_error: Option<String>,
}

impl Connector {
    pub(super) fn new(me: ServerId) -> Self {
        Connector {
            master: me,
            master_dialed_ms: None,
            turn: 0,
            searching_since_ms: None,
            failures: None,
            dial_error: None,
        }
    }

    pub(super) fn master(&self) -> ServerId {
        self.master
    }

    /// The addresses to dial next. With `observerMasterPort`, an observer tries the followers round-robin.
    /// After `initLimit`, the time that they may need to synchronize themselves, it includes the leader.
    pub(super) fn next_addresses(
        &mut self,
        now_ms: u64,
        leader: ServerId,
        observes: bool,
        configs: &Configurations,
        options: &MemberOptions,
    ) -> Vec<HostPort> {
        (self.master, self.master_dialed_ms) = (leader, None);
        let Some(port) = options.observer_master_port.filter(|_| observes) else {
            return configs.addresses(leader, PeerPort::Quorum);
        };
        let searched_ms = now_ms.saturating_sub(*self.searching_since_ms.get_or_insert(now_ms));
        let followers: Vec<ServerId> =
            configs.committed().voters().filter(|voter| *voter != leader).collect();
        let include_leader = followers.is_empty() || searched_ms >= init_limit_ms(&options.learner);
        let turn = self.turn % (followers.len() + usize::from(include_leader));
        self.turn = self.turn.wrapping_add(1);
        if turn == followers.len() {
            return configs.addresses(leader, PeerPort::Quorum);
        }
        // Observers with different ids begin with different followers.
        let first = usize::try_from(options.me.0).unwrap_or_default() % followers.len();
        let Some(master) = followers.get((first + turn) % followers.len()) else { return Vec::new() };
        (self.master, self.master_dialed_ms) = (*master, Some(now_ms));
        let mut addresses = configs.addresses(*master, PeerPort::Quorum);
        addresses.iter_mut().for_each(|address| address.port = port);
        addresses.dedup();
        addresses
    }

    /// Whether to give up on an observer master that has not answered. A frozen one still accepts connections. The wait
    /// grows with the failures, in case all masters are slow. Without `timeout_ms`, only `initLimit` ends it.
    pub(super) fn is_master_overdue(&self, now_ms: u64, timeout_ms: Option<u32>) -> bool {
        let doublings = self.failures.map_or(0, |(_, count)| count / 4).min(4);
        self.master_dialed_ms.zip(timeout_ms).is_some_and(|(dialed_ms, timeout_ms)| {
            now_ms >= dialed_ms + (MASTER_ANSWER_MS.max(timeout_ms.into()) << doublings)
        })
    }

    /// Records the result of a dial. A single failure is normal while a new leader opens its port, so the
    /// error is reported only if the whole attempt fails.
    pub(super) fn dialed(&mut self, error: Option<String>) {
        self.dial_error = error;
    }

    /// Resets the search and the backoff once this server is part of an established epoch.
    pub(super) fn established(&mut self) {
        self.searching_since_ms = None;
        self.failures = None;
    }

    /// Counts an ended attempt, and returns the error of its last dial if that failed.
    pub(super) fn attempt_ended(&mut self, leader: ServerId) -> Option<String> {
        self.failures = Some((leader, self.failures_with(leader).saturating_add(1)));
        self.master_dialed_ms = None;
        self.dial_error.take()
    }

    /// The delay before dialing `leader`. Without it, a server that can never join (its epoch is higher, for
    /// example) would spin between election and handshake. It stays well below `initLimit`, because a new
    /// leader may need this server for its quorum.
    pub(super) fn backoff_ms(&self, leader: ServerId, options: &learner::Options) -> u64 {
        let Some(doublings) = self.failures_with(leader).checked_sub(IMMEDIATE_RETRIES + 1) else { return 0 };
        let delay_ms = BACKOFF_MIN_MS.saturating_mul(2_u64.saturating_pow(doublings));
        delay_ms.min(BACKOFF_MAX_MS).min(init_limit_ms(options) / 4)
    }

    fn failures_with(&self, leader: ServerId) -> u32 {
        self.failures.filter(|(last, _)| *last == leader).map_or(0, |(_, count)| count)
    }
}

fn init_limit_ms(options: &learner::Options) -> u64 {
    options.tick_ms.saturating_mul(options.init_limit)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backoff_grows_per_leader_and_resets_on_success() {
        let (leader, options) = (ServerId(2), learner::Options::default());
        let mut connector = Connector::new(ServerId(1));
        let delays = [(); 100].map(|()| {
            connector.attempt_ended(leader);
            connector.backoff_ms(leader, &options)
        });
        assert_eq!(delays[..7], [0, 0, 100, 200, 400, 800, 1000]);
        assert_eq!(delays[99], 1000);
        assert_eq!(connector.backoff_ms(leader, &learner::Options { tick_ms: 20, ..options.clone() }), 50);
        assert_eq!(connector.backoff_ms(ServerId(3), &options), 0);
        connector.established();
        assert_eq!(connector.backoff_ms(leader, &options), 0);
    }
}
