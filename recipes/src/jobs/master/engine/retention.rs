//! Deletes finished jobs at the end of their retention, or earlier to keep the queue within its limit.
//!
//! A job is read before it is deleted, and the inbox after that. A submission that depends on the job is therefore either known,
//! or has since written the job's `needed` node, which makes the deletion fail.

use std::collections::HashMap;

use super::finished::Kept;
use super::messages::{Expiring, Outcome, Read, Source, Write};
use super::{Engine, TICK};
use crate::jobs::format::catalog::{self, EntryKey};
use crate::jobs::format::record::JobKind;
use crate::jobs::store::BATCH;

/// Pages whose jobs one cycle deletes.
const PAGES_PER_CYCLE: usize = 4;

impl Engine {
    /// A test of whether another job needs a finished one, given its ID and `czxid`.
    fn needs(&self) -> impl Fn(&str, i64) -> bool {
        let mut newest: HashMap<&str, i64> = HashMap::new();
        for (name, czxid) in self.finished.summaries().flat_map(|summary| &summary.needs) {
            newest.entry(name).and_modify(|known| *known = *czxid.max(known)).or_insert(*czxid);
        }
        move |id, czxid| {
            self.index.is_needed(id, czxid) || catalog::is_needed(id, czxid, |name| newest.get(name).copied())
        }
    }

    /// Lets kept jobs expire: those that are no longer needed, and with `all` also those whose deletion was refused.
    pub(super) fn release_kept_jobs(&mut self, all: bool) {
        let mut kept = self.finished.pages().flat_map(|(_, page)| &page.kept).peekable();
        let is_needed = kept.peek().map(|_| self.needs());
        let released = kept.filter(|(key, reason)| match reason {
            Kept::Needed(czxid) => !is_needed.as_ref().is_some_and(|is_needed| is_needed(&key.id, *czxid)),
            Kept::Refused => all,
        });
        let released = released.map(|(key, _)| key.clone()).collect();
        drop(is_needed);
        self.finished.release(released);
    }

    /// Chooses the jobs to delete in this cycle, and returns the next read that this takes.
    pub(super) fn retention_read(&mut self) -> Option<Read> {
        if self.is_held || self.expiring.is_some() || self.next_retention > self.now {
            return None;
        }
        self.release_kept_jobs(false);
        let (now_ms, limit, (jobs, bytes)) = (self.now_ms(), self.settings.retention, self.finished.totals());
        let excess = |total: u64, limit: Option<u64>| total.saturating_sub(limit.unwrap_or(u64::MAX));
        let (mut excess_jobs, mut excess_bytes) = (excess(jobs, limit.jobs), excess(bytes, limit.bytes));
        let pages = self.finished.pages().filter_map(|(key, page)| Some((page.next_ms?, key, page)));
        let mut pages: Vec<_> =
            pages.filter(|(next_ms, ..)| *next_ms <= now_ms || excess_jobs + excess_bytes > 0).collect();
        let mut following_ms = None;
        if pages.len() > PAGES_PER_CYCLE {
            following_ms = Some(
                pages.select_nth_unstable_by_key(PAGES_PER_CYCLE, |(next_ms, key, _)| (*next_ms, *key)).1.0,
            );
            pages.truncate(PAGES_PER_CYCLE);
        }
        let missing: Vec<_> = pages
            .iter()
            .map(|(_, key, _)| *key)
            .filter(|key| self.finished.entries(key).is_none())
            .cloned()
            .collect();
        if !missing.is_empty() {
            return Some(Read::Pages(missing));
        }
        let entries = pages.iter().flat_map(|(_, key, page)| {
            self.finished.entries(key).into_iter().flatten().filter(|(key, _)| !page.kept.contains_key(*key))
        });
        let mut entries: Vec<_> = entries.collect();
        entries.sort_unstable_by_key(|(key, entry)| (entry.expires_ms, *key));
        let (mut chosen, mut kept) = (Vec::new(), Vec::new());
        let is_needed = (!entries.is_empty()).then(|| self.needs());
        for (key, entry) in entries {
            let is_next = following_ms.is_none_or(|time_ms| entry.expires_ms <= time_ms);
            if entry.expires_ms > now_ms && !(is_next && excess_jobs + excess_bytes > 0) {
                break;
            } else if is_needed.as_ref().is_some_and(|is_needed| is_needed(&key.id, entry.czxid)) {
                kept.push((key.clone(), Kept::Needed(entry.czxid)));
            } else {
                (excess_jobs, excess_bytes) =
                    (excess_jobs.saturating_sub(1), excess_bytes.saturating_sub(entry.bytes));
                chosen.push(key.clone());
            }
        }
        drop(is_needed);
        let has_more =
            following_ms.is_some_and(|time_ms| time_ms <= now_ms || excess_jobs + excess_bytes > 0);
        self.next_retention = if has_more { self.now } else { self.now + TICK };
        self.expiring = Some(Vec::new());
        self.finished.keep(kept);
        (!chosen.is_empty()).then_some(Read::Expiring(chosen))
    }

    pub(super) fn on_expiring(&mut self, jobs: Vec<(EntryKey, Option<Expiring>)>) {
        for (key, read) in jobs {
            match read {
                Some(read) if read.job.kind != JobKind::Foreign && EntryKey::of(&read.job) == key => {
                    self.expiring.get_or_insert_default().push(read);
                }
                // The job was changed without a word to this master.
                _ => {
                    self.stale_jobs.insert(key.id.clone());
                    self.finished.remove(key);
                }
            }
        }
        self.mark(Source::Inbox);
    }

    pub(super) fn expire(&mut self, mut jobs: Vec<Expiring>, writes: &mut Vec<Write>) {
        if jobs.is_empty() {
            return;
        }
        let is_needed = self.needs();
        jobs.retain(|Expiring { job, .. }| !is_needed(&job.id, job.stat.czxid));
        while !jobs.is_empty() {
            writes.push(Write::Expire(jobs.drain(..jobs.len().min(BATCH)).collect()));
        }
    }

    pub(super) fn on_expired(&mut self, outcomes: Vec<(EntryKey, Outcome)>) {
        let mut refused = Vec::new();
        for (key, outcome) in outcomes {
            match outcome {
                Outcome::Applied => {
                    self.index.note_dependency(&key.id, None);
                    self.finished.remove(key);
                }
                // The job is read again with the next tick.
                Outcome::Conflict => self.next_retention = self.now + TICK,
                Outcome::Refused | Outcome::OutOfSpace => refused.push((key, Kept::Refused)),
            }
        }
        self.finished.keep(refused);
    }
}
