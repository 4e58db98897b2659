//! A rate limit for log lines that could otherwise flood the log.

/// Allows one line per interval and counts the rest. The caller's clock may jump backwards.
#[derive(Debug, Default)]
pub(crate) struct LogLimiter<const INTERVAL_MS: u64> {
    last_ms: Option<i128>,
    suppressed: u64,
}

impl<const INTERVAL_MS: u64> LogLimiter<INTERVAL_MS> {
    /// Returns `None` if this line must be suppressed, or else the number suppressed since the last one.
    pub(crate) fn allow(&mut self, now_ms: impl Into<i128>) -> Option<u64> {
        let now_ms = now_ms.into();
        if self.last_ms.is_some_and(|last_ms| now_ms.abs_diff(last_ms) < INTERVAL_MS.into()) {
            self.suppressed += 1;
            return None;
        }
        self.last_ms = Some(now_ms);
        Some(std::mem::take(&mut self.suppressed))
    }

    pub(crate) fn is_due(&mut self, now_ms: impl Into<i128>) -> bool {
        self.allow(now_ms).is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn suppressed_lines_are_counted() {
        let mut limiter = LogLimiter::<1000>::default();
        let due = [0, 1, 999, 1000, 1001, 5000, 6000, 3].map(|ms| limiter.allow(ms));
        assert_eq!(
            due,
            [Some(0), None, None, Some(2), None, Some(1), Some(0), Some(0)],
            "at 3 the clock was set back"
        );
    }
}
