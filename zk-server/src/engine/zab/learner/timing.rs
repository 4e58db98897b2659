//! Dial retries and read timeouts.

use super::{Learner, Output, Phase, Reason};

/// The state of the dial retries.
#[derive(Debug)]
pub(super) struct Dial {
    /// When the first one was due.
    started_ms: u64,
    /// When the next one is due; `None` while one is running.
    next_ms: Option<u64>,
    /// How many were made.
    tries: u32,
    /// The leader has opened its port since the running one began.
    is_outdated: bool,
}

impl Dial {
    pub(super) fn new(now_ms: u64, delay_ms: u64) -> Self {
        let first = now_ms.saturating_add(delay_ms);
        Dial { started_ms: first, next_ms: Some(first), tries: 0, is_outdated: false }
    }
}

impl Learner {
    /// The latest time for the next [`tick`](Self::tick), in ms.
    pub fn next_deadline(&self) -> Option<u64> {
        match self.phase {
            Phase::Dialing => {
                let limit = self.connect_deadline();
                Some(self.dial.next_ms.map_or(limit, |next| next.min(limit)))
            }
            Phase::Broadcast if self.notice.timeout_ms.is_some() => {
                let announced = self.heard_ms + u64::from(self.notice.timeout_ms?);
                Some(
                    announced
                        .max(self.excused_until_ms)
                        .min(self.heard_ms.saturating_add(self.silence_limit()?)),
                )
            }
            _ => self.silence_limit().map(|limit| self.heard_ms.saturating_add(limit)),
        }
    }

    /// Starts a dial that is due, and checks timeouts.
    pub fn tick(&mut self, now_ms: u64, out: &mut Vec<Output>) {
        if self.next_deadline().is_none_or(|deadline| now_ms < deadline) {
            return self.heartbeat(now_ms, out);
        }
        if self.phase != Phase::Dialing {
            let silent = now_ms - self.heard_ms;
            self.end(Reason::Silent(silent), out);
        } else if now_ms >= self.connect_deadline() {
            self.end(Reason::CannotConnect, out);
        } else {
            self.dial.next_ms = None;
            self.dial.tries += 1;
            out.push(Output::Dial(self.leader));
        }
    }

    /// Reports a failed dial. It is retried, up to [`dial_tries`](super::Options::dial_tries) dials in total.
    pub fn dial_failed(&mut self, now_ms: u64, out: &mut Vec<Output>) {
        if self.phase != Phase::Dialing || self.dial.next_ms.is_some() {
            return;
        }
        if self.dial.tries >= self.options.dial_tries {
            self.end(Reason::CannotConnect, out);
        } else if std::mem::take(&mut self.dial.is_outdated) {
            self.dial.next_ms = Some(now_ms);
            self.tick(now_ms, out);
        } else {
            self.dial.next_ms = Some(now_ms.saturating_add(self.options.dial_retry_ms));
        }
    }

    /// Reports that the leader has opened its port. A dial that came too early is repeated without the usual delay.
    pub(crate) fn leader_listens(&mut self, now_ms: u64, out: &mut Vec<Output>) {
        if self.phase != Phase::Dialing || self.dial.tries != 1 {
            return;
        }
        match &mut self.dial.next_ms {
            Some(next_ms) => *next_ms = now_ms,
            None => self.dial.is_outdated = true,
        }
        self.tick(now_ms, out);
    }

    /// Whether nothing has been read from an established leader for its announced timeout.
    pub(crate) fn misses_leader(&self, now_ms: u64) -> bool {
        self.is_established()
            && self.notice.timeout_ms.is_some_and(|ms| now_ms >= self.heard_ms + u64::from(ms))
    }

    /// Suspends the leader's announced timeout, because this process has not been reading its socket.
    pub(crate) fn excuse_silence(&mut self, until_ms: u64) {
        self.excused_until_ms = until_ms;
    }

    fn connect_deadline(&self) -> u64 {
        self.dial.started_ms.saturating_add(self.ticks(self.options.connect_limit))
    }

    /// The read timeout in ms; `None` while the leader waits for this server.
    fn silence_limit(&self) -> Option<u64> {
        match self.phase {
            Phase::Discovery | Phase::Transfer | Phase::Receiving | Phase::Syncing => {
                Some(self.ticks(self.options.init_limit))
            }
            Phase::Confirming | Phase::Broadcast => Some(self.ticks(self.options.sync_limit)),
            Phase::Dialing
            | Phase::Accepting
            | Phase::Truncating
            | Phase::Verifying
            | Phase::Persisting
            | Phase::Ended => None,
        }
    }

    fn ticks(&self, ticks: u64) -> u64 {
        self.options.tick_ms.saturating_mul(ticks)
    }
}
