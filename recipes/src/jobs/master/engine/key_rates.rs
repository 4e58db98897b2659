//! The windows of the keys and tenants that have a rate limit. Here, both are called keys.
//!
//! Each has a node, which is written in the transaction that assigns the key's jobs. A new master reads them all before it assigns.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use bytes::Bytes;
use foldhash::fast::FixedState;

use super::messages::{Read, WindowWrite, Write};
use super::work;
use crate::jobs::format::json::to_json;
use crate::jobs::format::rate::{KeyDigest, KeyWindow};
use crate::jobs::format::record::Job;
use crate::jobs::{MAX_RATED_KEYS, RateLimit};

/// A window's node outlasts it by this time, so that a key with a short period reuses it.
const LINGER_MS: i64 = 5000;
const DELETIONS_PER_CYCLE: usize = 2000;

#[derive(Default)]
pub(super) struct KeyRates {
    windows: HashMap<KeyDigest, KeyWindow, FixedState>,
    /// The windows by their ends.
    ends: BTreeSet<(i64, KeyDigest)>,
    /// The keys of this cycle's assignments, and whether their nodes must be created.
    written: BTreeMap<String, bool>,
    is_loaded: bool,
    /// The windows of assignments that have failed, which only the server knows now.
    stale: BTreeSet<KeyDigest>,
    /// The keys with failed or refunded assignments, whose lanes may be closed for no reason.
    failed_keys: Vec<String>,
    /// The keys of the jobs whose assignments are under way.
    assigning: HashMap<String, String, FixedState>,
    /// A key has had to wait, because there were [`MAX_RATED_KEYS`] windows.
    pub was_full: bool,
}

/// The name of a window, and its limit.
pub(super) type Rate = (String, RateLimit);

impl KeyRates {
    fn replace(&mut self, digest: KeyDigest, window: Option<KeyWindow>) -> Option<KeyWindow> {
        work::visit();
        let old = self.windows.remove(&digest);
        old.as_ref().map(|old| self.ends.remove(&(old.end_ms(), digest)));
        self.ends.extend(window.iter().map(|window| (window.end_ms(), digest)));
        self.windows.extend(window.map(|window| (digest, window)));
        old
    }

    /// Applies a change to a window that exists.
    fn change<T>(&mut self, digest: KeyDigest, change: impl FnOnce(&mut KeyWindow) -> T) -> Option<T> {
        let mut window = self.replace(digest, None)?;
        let result = change(&mut window);
        self.replace(digest, Some(window));
        Some(result)
    }

    pub fn take_read(&mut self) -> Option<Read> {
        match std::mem::replace(&mut self.is_loaded, true) {
            false => Some(Read::KeyWindows(None)),
            true if self.stale.is_empty() => None,
            true => Some(Read::KeyWindows(Some(std::mem::take(&mut self.stale).into_iter().collect()))),
        }
    }

    pub fn on_read(&mut self, windows: Vec<(KeyDigest, Option<KeyWindow>)>) {
        windows.into_iter().for_each(|(digest, window)| drop(self.replace(digest, window)));
    }

    /// The time until which a key is at its limit, if it is.
    pub fn closed_until_ms(&mut self, (key, limit): Rate, now_ms: i64) -> Option<i64> {
        let is_full = self.windows.len() >= MAX_RATED_KEYS;
        self.change(KeyDigest::of(&key), |window| window.log.closed_until_ms(limit, now_ms)).unwrap_or_else(
            || {
                self.was_full |= is_full;
                is_full.then(|| now_ms.saturating_add(limit.period().as_millis() as i64))
            },
        )
    }

    /// Counts the assignment of a job.
    pub fn record(&mut self, job: &Job, (key, limit): &Rate, now_ms: i64) {
        let digest = KeyDigest::of(key);
        let old = self.replace(digest, None);
        self.written.entry(key.clone()).or_insert(old.is_none());
        self.assigning.insert(job.id.to_string(), key.clone());
        let mut window = old.unwrap_or_default();
        window.record(*limit, now_ms);
        self.replace(digest, Some(window));
    }

    /// Takes back the assignment of a running job that has not started. The node follows with the key's next assignment.
    pub fn refund(&mut self, job: &Job, (key, limit): Rate, now_ms: i64) {
        if now_ms.saturating_sub(job.stat.mtime) <= limit.period().as_millis() as i64 {
            self.change(KeyDigest::of(&key), |window| window.log.refund(job.stat.mtime));
            self.failed_keys.push(key);
        }
    }

    /// The windows that this cycle's assignments must write, by their keys.
    pub fn take_writes(&mut self) -> BTreeMap<String, WindowWrite> {
        let write = |(key, is_new): (String, bool)| {
            let digest = KeyDigest::of(&key);
            (key, WindowWrite { digest, is_new, data: Bytes::from(to_json(&self.windows[&digest])) })
        };
        std::mem::take(&mut self.written).into_iter().map(write).collect()
    }

    /// Takes the outcomes of the assignments. All have been committed by `committed_ms`, except those of the `failed` jobs.
    pub fn on_assigned<'a>(&mut self, failed: impl Iterator<Item = &'a str>, committed_ms: i64) {
        for key in failed.filter_map(|id| self.assigning.remove(id)) {
            self.stale.insert(KeyDigest::of(&key));
            self.failed_keys.push(key);
        }
        for key in std::mem::take(&mut self.assigning).into_values() {
            self.change(KeyDigest::of(&key), |window| window.log.settle(committed_ms));
        }
    }

    pub fn take_failed_keys(&mut self) -> Vec<String> {
        std::mem::take(&mut self.failed_keys)
    }

    /// Follows a step of the clock.
    pub fn shift(&mut self, step_ms: i64) {
        self.windows.values_mut().for_each(|window| window.log.shift(step_ms));
        self.ends = self.windows.iter().map(|(digest, window)| (window.end_ms(), *digest)).collect();
    }

    pub fn next_deletion_ms(&self) -> Option<i64> {
        self.ends.first().map(|(end_ms, _)| end_ms.saturating_add(LINGER_MS))
    }

    /// Drops the windows that have ended.
    pub fn take_deletions(&mut self, now_ms: i64) -> Option<Write> {
        self.next_deletion_ms().filter(|ms| *ms <= now_ms)?;
        let ended = self.ends.iter().take_while(|(end_ms, _)| *end_ms < now_ms).take(DELETIONS_PER_CYCLE);
        let ended: Vec<_> = ended.map(|(_, digest)| *digest).collect();
        ended.iter().for_each(|digest| drop(self.replace(*digest, None)));
        Some(Write::DeleteKeyWindows(ended))
    }
}
