//! Counts the engine's visits to jobs and workers, so that a test can detect a growing cost without a clock.

#[cfg(test)]
thread_local! {
    pub(super) static VISITS: std::cell::Cell<u64> = const { std::cell::Cell::new(0) };
}

#[inline]
pub(super) fn visit() {
    #[cfg(test)]
    VISITS.set(VISITS.get() + 1);
}

/// Runs a check whose visits do not count.
pub(super) fn uncounted(check: impl FnOnce()) {
    #[cfg(test)]
    let before = VISITS.get();
    check();
    #[cfg(test)]
    VISITS.set(before);
}
