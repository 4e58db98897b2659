//! Keeps out the sessions that would take memory or disk space from the others.

use std::collections::HashMap;
use std::hash::Hash;
use std::net::IpAddr;

use zk_proto::SessionId;

/// While sessions are rationed, an address may open one in this time, after a burst of this many.
const SESSION_INTERVAL_MS: u64 = 50;
const SESSION_BURST: u64 = 100;

/// A session is barred for this many of its timeouts. It then has found another server, or it has expired.
const BARRED_TIMEOUTS: u64 = 3;

#[derive(Debug, Default)]
pub(crate) struct Admission {
    /// When each address has paid for the sessions that it opened.
    opened: Deadlines<IpAddr>,
    barred: Deadlines<SessionId>,
}

impl Admission {
    /// Whether an address may open a session now, although they are rationed.
    pub(super) fn takes_ration(&mut self, address: IpAddr, now_ms: u64) -> bool {
        let paid_ms = self.opened.get(address).max(now_ms) + SESSION_INTERVAL_MS;
        let is_admitted = paid_ms <= now_ms + SESSION_BURST * SESSION_INTERVAL_MS;
        if is_admitted {
            self.opened.set(address, paid_ms, now_ms);
        }
        is_admitted
    }

    /// Keeps a session from resuming here. It is not ended, because its client relies on the timeout for its locks.
    pub(super) fn bar(&mut self, session: SessionId, timeout_ms: u64, now_ms: u64) {
        self.barred.set(session, now_ms + BARRED_TIMEOUTS * timeout_ms, now_ms);
    }

    pub(super) fn is_barred(&self, session: SessionId, now_ms: u64) -> bool {
        now_ms < self.barred.get(session)
    }
}

/// Times by key. Past ones are dropped whenever the entries have doubled.
#[derive(Debug)]
struct Deadlines<K> {
    times_ms: HashMap<K, u64>,
    pruned: usize,
}

impl<K> Default for Deadlines<K> {
    fn default() -> Self {
        Deadlines { times_ms: HashMap::new(), pruned: 0 }
    }
}

impl<K: Hash + Eq> Deadlines<K> {
    fn get(&self, key: K) -> u64 {
        self.times_ms.get(&key).copied().unwrap_or(0)
    }

    fn set(&mut self, key: K, time_ms: u64, now_ms: u64) {
        if self.times_ms.len() > 2 * self.pruned {
            self.times_ms.retain(|_, time_ms| *time_ms > now_ms);
            self.pruned = self.times_ms.len();
        }
        self.times_ms.insert(key, time_ms);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_address_has_its_own_ration_of_sessions() {
        let mut admission = Admission::default();
        let mut open = |host: u8, now_ms| {
            (0..1000).filter(|_| admission.takes_ration([10, 0, 0, host].into(), now_ms)).count()
        };
        assert_eq!([open(1, 0), open(2, 0), open(1, 1000), open(1, 60_000)], [100, 100, 20, 100]);
    }
}
