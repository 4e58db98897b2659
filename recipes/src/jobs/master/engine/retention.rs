//! Deletes finished jobs at the end of their retention, or earlier to keep the queue within its limit.
//!
//! A job is read before it is deleted, and the inbox after that. A submission that depends on the job is therefore either known,
//! or has since written the job's `needed` node, which makes the deletion fail.

use std::collections::HashMap;

use super::finished::Kept;
use super::messages::{Expiring, Outcome, Read, Source, Write};
use super::{Engine, TICK, WARNING_INTERVAL};
use crate::jobs::JobState;
use crate::jobs::format::catalog::{self, Entry, EntryKey};
use crate::jobs::format::record::JobKind;
use crate::jobs::store::BATCH;

/// Pages whose jobs one cycle deletes.
const PAGES_PER_CYCLE: usize = 4;
/// The limit spares the newest results, so that jobs with a long retention cannot displace them at once. These may take one
/// part in this many of the limit, and be at most this many.
const RECENT_SHARE: u64 = 4;
const RECENT_JOBS_MAX: u64 = 10_000;

/// An amount of finished jobs.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
struct Size {
    jobs: u64,
    bytes: u64,
}

impl Size {
    fn of_job(bytes: u64) -> Self {
        Size { jobs: 1, bytes }
    }

    fn plus(self, other: Size) -> Self {
        Size { jobs: self.jobs + other.jobs, bytes: self.bytes.saturating_add(other.bytes) }
    }

    fn minus(self, other: Size) -> Self {
        Size { jobs: self.jobs.saturating_sub(other.jobs), bytes: self.bytes.saturating_sub(other.bytes) }
    }

    fn is_zero(self) -> bool {
        self == Size::default()
    }

    /// Subtracts `other` if it fits, and returns whether it did.
    fn take(&mut self, other: Size) -> bool {
        let fits = other.minus(*self).is_zero();
        *self = if fits { self.minus(other) } else { *self };
        fits
    }
}

/// How far the finished jobs are above the limit.
#[derive(Default)]
struct Excess {
    size: Size,
    /// The jobs that are kept only for finished ones. They go once those have.
    kept: Size,
}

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

    fn limit(&self) -> Size {
        let limit = self.settings.retention;
        Size { jobs: limit.jobs.unwrap_or(u64::MAX), bytes: limit.bytes.unwrap_or(u64::MAX) }
    }

    fn excess(&self) -> Excess {
        let (jobs, bytes) = self.finished.totals();
        let size = Size { jobs, bytes }.minus(self.limit());
        if size.is_zero() {
            return Excess::default();
        }
        // What unfinished jobs need does not count, so that a large fan-out displaces nothing while it runs.
        let size = self.index.needed_bytes().map(Size::of_job).fold(size, Size::minus);
        Excess { size, kept: self.kept_for_finished() }
    }

    /// The jobs that are known to be kept only for failed or cancelled ones.
    fn kept_for_finished(&self) -> Size {
        let kept = self.finished.kept().filter_map(|(key, reason)| match *reason {
            Kept::Needed { czxid, bytes } if !self.index.is_needed(&key.id, czxid) => {
                Some(Size::of_job(bytes))
            }
            _ => None,
        });
        kept.fold(Size::default(), Size::plus)
    }

    fn recent_share(&self) -> Size {
        let limit = self.limit();
        Size {
            jobs: limit.jobs.div_ceil(RECENT_SHARE).min(RECENT_JOBS_MAX),
            bytes: limit.bytes / RECENT_SHARE,
        }
    }

    /// Whether the newest jobs are spared even if they retain dependencies, of which `kept` are known. One such job can retain
    /// any number, and would then displace all others.
    fn spares_dependents(&self, kept: Size) -> bool {
        self.recent_share().take(kept)
    }

    /// The oldest of the newest jobs, which the limit spares. A page that is not in memory counts only as a whole.
    fn oldest_recent(&self) -> Option<EntryKey> {
        let mut room = self.recent_share();
        let mut oldest = None;
        for (key, page) in self.finished.pages().rev() {
            if !room.take(Size { jobs: page.summary.jobs(), bytes: page.summary.bytes }) {
                let entries = self.finished.entries(key).into_iter().flatten().rev();
                let recent = entries.take_while(|(_, entry)| room.take(Size::of_job(entry.bytes)));
                return recent.last().map(|(key, _)| key).or(oldest).cloned();
            }
            oldest = Some(key);
        }
        oldest.cloned()
    }

    /// Lets kept jobs expire: those whose reason has ended, and with `all` also those whose deletion was refused.
    pub(super) fn release_kept_jobs(&mut self, all: bool) {
        let mut kept = self.finished.kept().peekable();
        if kept.peek().is_none() {
            return;
        }
        let (is_needed, oldest_recent, now_ms) = (self.needs(), self.oldest_recent(), self.now_ms());
        let spares_dependents = self.spares_dependents(self.kept_for_finished());
        let released = kept.filter(|(key, reason)| match **reason {
            Kept::Needed { czxid, .. } => !is_needed(&key.id, czxid),
            Kept::Recent { expires_ms, has_needs } => {
                expires_ms <= now_ms
                    || oldest_recent.as_ref().is_none_or(|oldest| *key < oldest)
                    || (has_needs && !spares_dependents)
            }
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
        let (now_ms, excess) = (self.now_ms(), self.excess());
        let pages = self.finished.pages().filter_map(|(key, page)| Some((page.next_ms?, key)));
        let mut pages: Vec<_> =
            pages.filter(|(next_ms, _)| *next_ms <= now_ms || !excess.size.is_zero()).collect();
        let following_ms =
            (pages.len() > PAGES_PER_CYCLE).then(|| pages.select_nth_unstable(PAGES_PER_CYCLE).1.0);
        let pages: Vec<_> = pages.into_iter().take(PAGES_PER_CYCLE).map(|(_, key)| key.clone()).collect();
        let missing: Vec<_> =
            pages.iter().filter(|key| self.finished.entries(key).is_none()).cloned().collect();
        if !missing.is_empty() {
            return Some(Read::Pages(missing));
        }
        (self.expiring, self.next_retention) = (Some(Vec::new()), self.now + TICK);
        let chosen = if pages.is_empty() { Vec::new() } else { self.choose(&pages, excess, following_ms) };
        (!chosen.is_empty()).then_some(Read::Expiring(chosen))
    }

    /// Chooses among the jobs of `pages`, and keeps those that must wait. No job of another page expires before `following_ms`.
    fn choose(&mut self, pages: &[EntryKey], mut excess: Excess, following_ms: Option<i64>) -> Vec<EntryKey> {
        let (now_ms, is_needed, oldest_recent) = (self.now_ms(), self.needs(), self.oldest_recent());
        let mut entries: Vec<_> =
            pages.iter().flat_map(|page| self.finished.deletable_entries(page)).collect();
        entries.sort_unstable_by_key(|(key, entry)| (entry.expires_ms, *key));
        let (mut chosen, mut kept, mut releases_jobs, mut evicts_failure) =
            (Vec::new(), Vec::new(), false, false);
        for (key, entry) in entries {
            let Entry { czxid, expires_ms, bytes, .. } = *entry;
            let (is_early, has_needs) = (expires_ms > now_ms, !entry.needs.is_empty());
            if is_early && (excess.size.is_zero() || following_ms.is_some_and(|time_ms| time_ms < expires_ms))
            {
                break;
            } else if is_needed(&key.id, czxid) {
                if !self.index.is_needed(&key.id, czxid) {
                    excess.kept = excess.kept.plus(Size::of_job(bytes));
                }
                kept.push((key.clone(), Kept::Needed { czxid, bytes }));
            } else if is_early
                && oldest_recent.as_ref().is_some_and(|oldest| key >= oldest)
                && (!has_needs || self.spares_dependents(excess.kept))
            {
                kept.push((key.clone(), Kept::Recent { expires_ms, has_needs }));
            } else {
                excess.size = excess.size.minus(Size::of_job(bytes));
                if has_needs {
                    // The next cycle sees how many jobs this one has released.
                    (excess.size, releases_jobs) =
                        (excess.size.minus(std::mem::take(&mut excess.kept)), true);
                }
                evicts_failure |= is_early && entry.state == JobState::Failed;
                chosen.push(key.clone());
            }
        }
        drop(is_needed);
        if releases_jobs || following_ms.is_some_and(|time_ms| time_ms <= now_ms || !excess.size.is_zero()) {
            self.next_retention = self.now;
        }
        if evicts_failure && self.next_eviction_warning <= self.now {
            self.next_eviction_warning = self.now + WARNING_INTERVAL;
            tracing::warn!(
                queue = self.queue,
                "the limit on retained jobs is deleting failed jobs; retry them, or raise it"
            );
        }
        self.finished.keep(kept);
        chosen
    }

    pub(super) fn on_expiring(&mut self, jobs: Vec<(EntryKey, Option<Expiring>)>) {
        let mut too_new = Vec::new();
        for (key, read) in jobs {
            match read {
                Some(read) if read.job.kind != JobKind::Foreign && EntryKey::of(&read.job) == key => {
                    match read.job.record.is_too_new() {
                        true => too_new.push((key, Kept::Refused)),
                        false => self.expiring.get_or_insert_default().push(read),
                    }
                }
                // The job was changed without a word to this master.
                _ => {
                    self.stale_jobs.insert(key.id.clone());
                    self.finished.remove(key);
                }
            }
        }
        self.finished.keep(too_new);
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
