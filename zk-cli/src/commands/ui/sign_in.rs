//! Slows failed sign-ins, and limits their entries in the audit log.
//!
//! All requests wait in one line for the check of their credentials, and a failure pauses that line. Delaying only the
//! refusal would not slow a client that hangs up or guesses in parallel. Blocking an address would lock out everyone
//! behind the same proxy.

use std::cell::RefCell;
use std::collections::HashSet;
use std::time::Duration;

use tokio::sync::Mutex;
use tokio::time::{Instant, sleep};

use super::audit::Entry;

/// Short, because a valid request may wait this long for each other open connection.
const PAUSE: Duration = Duration::from_millis(10);
const LOG_PERIOD: Duration = Duration::from_secs(60);
const MAX_ENTRIES_PER_PERIOD: usize = 20;

#[derive(Default)]
pub(super) struct SignIns {
    /// Its waiters are served in order.
    last_failure: Mutex<Option<Instant>>,
    period: RefCell<Period>,
}

impl SignIns {
    /// Runs `check` when it is this request's turn.
    pub(super) async fn in_turn<T, E>(&self, check: impl FnOnce() -> Result<T, E>) -> Result<T, E> {
        let mut last_failure = self.last_failure.lock().await;
        if let Some(pause) = remaining_pause(*last_failure, Instant::now()) {
            sleep(pause).await;
        }
        let result = check();
        *last_failure = result.is_err().then(Instant::now);
        result
    }

    /// Makes `entry` that of a failed sign-in, which may be counted instead of written.
    pub(super) fn record_failure(&self, entry: &mut Entry, message: &str) {
        entry.set_refusal(message);
        if !self.period.borrow_mut().admit(entry.text()) {
            entry.omit();
        }
    }

    /// Never returns.
    pub(super) async fn end_periods(&self) {
        loop {
            sleep(LOG_PERIOD).await;
            self.end_period();
        }
    }

    /// Logs how many entries were omitted, and admits new ones.
    pub(super) fn end_period(&self) {
        let Period { omitted, .. } = self.period.take();
        if omitted > 0 {
            drop(Entry::omitted_sign_ins(omitted));
        }
    }
}

fn remaining_pause(last_failure: Option<Instant>, now: Instant) -> Option<Duration> {
    (last_failure? + PAUSE).checked_duration_since(now)
}

#[derive(Default)]
struct Period {
    logged: HashSet<String>,
    omitted: u64,
}

impl Period {
    /// Repeats are omitted, or a tab that polls with an old token would crowd out all other entries.
    fn admit(&mut self, entry: String) -> bool {
        let is_admitted = self.logged.len() < MAX_ENTRIES_PER_PERIOD && self.logged.insert(entry);
        self.omitted += u64::from(!is_admitted);
        is_admitted
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;
    use futures::future::join_all;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn parallel_requests_wait_once_for_each_failure_before_them() {
        let (sign_ins, start) = (SignIns::default(), Instant::now());
        let attempts = [true, false, false, false, true, true, false].map(|is_valid| {
            sign_ins.in_turn(move || is_valid.then_some(()).ok_or(())).map(|_| start.elapsed())
        });
        assert_eq!(join_all(attempts).await, [0, 0, 1, 2, 3, 3, 3].map(|pauses| pauses * PAUSE));
    }

    #[tokio::test(start_paused = true)]
    async fn hanging_up_neither_skips_nor_extends_a_pause() {
        let (sign_ins, start) = (SignIns::default(), Instant::now());
        let guess = || sign_ins.in_turn(|| Err::<(), _>(start.elapsed()));
        assert_eq!(guess().await, Err(Duration::ZERO));
        assert!((0..10).all(|_| guess().now_or_never().is_none()));
        assert_eq!(guess().await, Err(PAUSE));
    }

    #[tokio::test(start_paused = true)]
    async fn each_period_logs_a_few_distinct_entries_and_counts_the_rest() {
        let sign_ins = SignIns::default();
        for _ in 0..2 {
            let logged = (0..1000).filter(|n| sign_ins.period.borrow_mut().admit((n / 2).to_string()));
            assert!(logged.eq((0..40).step_by(2)));
            assert_eq!(sign_ins.period.borrow().omitted, 980);
            let _ = tokio::time::timeout(LOG_PERIOD + PAUSE, sign_ins.end_periods()).await;
        }
    }
}
