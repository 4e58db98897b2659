//! Deletes finished jobs at the end of their retention, or earlier to keep the queue within its limit or to make room.
//! The limit goes by the catalog's totals, which count a job that was deleted by hand until the audit notices.
//!
//! A job is read before it is deleted, and the inbox after that. A submission that depends on the job is therefore either known,
//! or has since written the job's `needed` node, which makes the deletion fail.

use std::collections::HashMap;

use tokio::time::Instant;

use super::finished::Kept;
use super::index::Index;
use super::messages::{Expiring, Outcome, Read, Source, Write};
use super::space::Surplus;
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

pub(super) struct Retention {
    pub next: Instant,
    next_tick: Instant,
    next_warning: Instant,
    /// What remains to be deleted in this tick.
    surplus: Option<Surplus>,
    /// Finished jobs that this cycle has read in order to delete them. `None` until it has chosen them.
    expiring: Option<Vec<Expiring>>,
}

impl Retention {
    pub fn new(now: Instant) -> Self {
        Retention { next: now + TICK, next_tick: now, next_warning: now, surplus: None, expiring: None }
    }

    pub fn take_expiring(&mut self) -> Vec<Expiring> {
        self.expiring.take().unwrap_or_default()
    }
}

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

/// The jobs that are kept only for failed or cancelled ones.
#[derive(Default)]
struct Retained<'a> {
    size: Size,
    entries: HashMap<&'a str, &'a Entry>,
    /// The IDs of the shards and children among them, by the name that stands for all siblings.
    shards: HashMap<String, Vec<&'a str>>,
}

impl<'a> Retained<'a> {
    fn add(&mut self, id: &'a str, entry: &'a Entry) {
        self.size = self.size.plus(Size::of_job(entry.bytes));
        self.entries.insert(id, entry);
        catalog::siblings_of(id).into_iter().for_each(|name| self.shards.entry(name).or_default().push(id));
    }

    /// Removes the jobs that can go once `dependent` has, and returns their size.
    fn release(&mut self, dependent: &'a Entry, needs: &Needs<'_>) -> Size {
        let (mut names, mut released) = (Vec::from_iter(needs.last_of(dependent)), Size::default());
        while let Some(name) = names.pop() {
            names.extend(self.shards.remove(name).into_iter().flatten());
            if let Some(entry) = self.entries.remove(name) {
                released = released.plus(Size::of_job(entry.bytes));
                names.extend(needs.last_of(entry));
            }
        }
        self.size = self.size.minus(released);
        released
    }
}

/// Which finished jobs are needed by others.
struct Needs<'a> {
    index: &'a Index,
    /// The `czxid` of the newest failed or cancelled job that has a name among its [`needs`](Entry::needs).
    newest: HashMap<&'a str, i64>,
}

impl Needs<'_> {
    fn contains(&self, id: &str, czxid: i64) -> bool {
        self.index.is_needed(id, czxid)
            || catalog::is_needed(id, czxid, |name| self.newest.get(name).copied())
    }

    /// The names of which `dependent` is the newest dependent, and so probably the last.
    fn last_of<'a>(&self, dependent: &'a Entry) -> impl Iterator<Item = &'a str> {
        dependent
            .needs
            .iter()
            .map(String::as_str)
            .filter(|name| self.newest.get(name) == Some(&dependent.czxid))
    }
}

impl Engine {
    fn limit(&self) -> Size {
        let limit = self.settings.retention;
        Size { jobs: limit.jobs.unwrap_or(u64::MAX), bytes: limit.bytes.unwrap_or(u64::MAX) }
    }

    /// How far the jobs of the catalog are above the limit.
    fn excess(&self) -> Size {
        let (jobs, bytes) = self.finished.totals();
        match (Size { jobs, bytes }).minus(self.limit()) {
            size if size.is_zero() => size,
            // What unfinished jobs need does not count, so that a large fan-out displaces nothing while it runs.
            size => self.index.needed_bytes().map(Size::of_job).fold(size, Size::minus),
        }
    }

    fn needs(&self) -> Needs<'_> {
        let mut newest: HashMap<&str, i64> = HashMap::new();
        for (name, czxid) in self.finished.summaries().flat_map(|summary| &summary.needs) {
            newest.entry(name).and_modify(|known| *known = *czxid.max(known)).or_insert(*czxid);
        }
        Needs { index: &self.index, newest }
    }

    /// The jobs that are known to be kept only for failed or cancelled ones.
    fn kept_for_finished(&self) -> impl Iterator<Item = (&str, &Entry)> {
        self.finished.kept().filter_map(|(key, reason)| match reason {
            Kept::Needed(entry) if !self.index.is_needed(&key.id, entry.czxid) => {
                Some((key.id.as_str(), entry))
            }
            _ => None,
        })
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
        let (needs, oldest_recent, now_ms) = (self.needs(), self.oldest_recent(), self.now_ms());
        let retained = self.kept_for_finished().map(|(_, entry)| Size::of_job(entry.bytes));
        let spares_dependents = self.spares_dependents(retained.fold(Size::default(), Size::plus));
        let released = kept.filter(|(key, reason)| match **reason {
            Kept::Needed(Entry { czxid, .. }) => !needs.contains(&key.id, czxid),
            Kept::Recent { expires_ms, has_needs } => {
                expires_ms <= now_ms
                    || oldest_recent.as_ref().is_none_or(|oldest| *key < oldest)
                    || (has_needs && !spares_dependents)
            }
            Kept::Refused => all,
        });
        let released = released.map(|(key, _)| key.clone()).collect();
        self.finished.release(released);
    }

    /// Chooses the jobs to delete in this cycle, and returns the next read that this takes.
    pub(super) fn retention_read(&mut self) -> Option<Read> {
        if self.is_held || self.retention.expiring.is_some() || self.retention.next > self.now {
            return None;
        }
        self.release_kept_jobs(false);
        if self.retention.next_tick <= self.now {
            self.retention.next_tick = self.now + TICK;
            self.retention.surplus = self.surplus();
            self.must_watch_workers().then(|| self.mark(Source::Workers));
        }
        if let read @ Some(_) = self.read_for_space() {
            return read;
        }
        let (now_ms, excess) = (self.now_ms(), self.excess());
        let pages = self.finished.pages().filter_map(|(key, page)| Some((page.next_ms?, key)));
        let mut pages: Vec<_> =
            pages.filter(|(next_ms, _)| *next_ms <= now_ms || !excess.is_zero()).collect();
        let following_ms =
            (pages.len() > PAGES_PER_CYCLE).then(|| pages.select_nth_unstable(PAGES_PER_CYCLE).1.0);
        let pages: Vec<_> = pages.into_iter().take(PAGES_PER_CYCLE).map(|(_, key)| key.clone()).collect();
        if let read @ Some(_) = self.read_of_missing(&pages) {
            return read;
        }
        (self.retention.expiring, self.retention.next) = (Some(Vec::new()), self.now + TICK);
        let jobs = if pages.is_empty() { Vec::new() } else { self.choose(&pages, excess, following_ms) };
        (!jobs.is_empty()).then_some(Read::Expiring(jobs))
    }

    fn read_of_missing(&self, pages: &[EntryKey]) -> Option<Read> {
        let missing: Vec<_> =
            pages.iter().filter(|key| self.finished.entries(key).is_none()).cloned().collect();
        (!missing.is_empty()).then_some(Read::Pages(missing))
    }

    /// Chooses the oldest jobs of the surplus.
    fn read_for_space(&mut self) -> Option<Read> {
        let Surplus { bytes: mut excess, up_to_zxid: zxid } = self.retention.surplus?;
        let pages = self.finished.pages().filter(|(_, page)| page.has_expendable_jobs());
        let pages: Vec<_> = pages.take(PAGES_PER_CYCLE).map(|(key, _)| key.clone()).collect();
        if let read @ Some(_) = self.read_of_missing(&pages) {
            return read;
        }
        let (needs, mut jobs, mut kept) = (self.needs(), Vec::new(), Vec::new());
        for (key, entry) in pages.iter().flat_map(|page| self.finished.expendable_entries(page)) {
            match needs.contains(&key.id, entry.czxid) {
                true => kept.push((key.clone(), Kept::Needed(entry.clone()))),
                false if excess > 0 && key.mzxid <= zxid => {
                    excess = excess.saturating_sub(entry.bytes);
                    jobs.push(key.clone());
                }
                false => {}
            }
        }
        self.finished.keep(kept);
        self.retention.surplus =
            (excess > 0 && !jobs.is_empty()).then_some(Surplus { bytes: excess, up_to_zxid: zxid });
        if jobs.is_empty() {
            return None;
        }
        self.warn_of_early_deletion();
        self.retention.expiring = Some(Vec::new());
        Some(Read::Expiring(jobs))
    }

    /// Chooses among the jobs of `pages`, and keeps those that must wait. No job of another page expires before `following_ms`.
    fn choose(&mut self, pages: &[EntryKey], mut excess: Size, following_ms: Option<i64>) -> Vec<EntryKey> {
        let (now_ms, needs, oldest_recent) = (self.now_ms(), self.needs(), self.oldest_recent());
        let mut entries: Vec<_> =
            pages.iter().flat_map(|page| self.finished.deletable_entries(page)).collect();
        entries.sort_unstable_by_key(|(key, entry)| (entry.expires_ms, *key));
        let (mut chosen, mut kept, mut releases_jobs) = (Vec::new(), Vec::new(), false);
        let mut has_early_failure = false;
        let mut retained = Retained::default();
        if !excess.is_zero() {
            self.kept_for_finished().for_each(|(id, entry)| retained.add(id, entry));
        }
        for (key, entry) in entries {
            let Entry { czxid, expires_ms, bytes, .. } = *entry;
            let (is_early, has_needs) = (expires_ms > now_ms, !entry.needs.is_empty());
            if is_early && (excess.is_zero() || following_ms.is_some_and(|time_ms| time_ms < expires_ms)) {
                break;
            } else if needs.contains(&key.id, czxid) {
                if !self.index.is_needed(&key.id, czxid) {
                    retained.add(&key.id, entry);
                }
                kept.push((key.clone(), Kept::Needed(entry.clone())));
            } else if is_early
                && oldest_recent.as_ref().is_some_and(|oldest| key >= oldest)
                && (!has_needs || self.spares_dependents(retained.size))
            {
                kept.push((key.clone(), Kept::Recent { expires_ms, has_needs }));
            } else {
                // The next cycle deletes the jobs that this one releases.
                excess = excess.minus(Size::of_job(bytes)).minus(retained.release(entry, &needs));
                releases_jobs |= has_needs;
                has_early_failure |= is_early && entry.state == JobState::Failed;
                chosen.push(key.clone());
            }
        }
        if releases_jobs || following_ms.is_some_and(|time_ms| time_ms <= now_ms || !excess.is_zero()) {
            self.retention.next = self.now;
        }
        if has_early_failure && self.retention.next_warning <= self.now {
            self.retention.next_warning = self.now + WARNING_INTERVAL;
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
                    match read.job.record.is_too_new() || read.job.record.is_outdated() {
                        true => too_new.push((key, Kept::Refused)),
                        false => self.retention.expiring.get_or_insert_default().push(read),
                    }
                }
                // The job was changed without a word to this master.
                _ => {
                    self.stale_jobs.insert(key.id.clone());
                    self.finished.remove(key);
                    self.audit.postpone_scan();
                    self.retention.next = self.now;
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
        let needs = self.needs();
        jobs.retain(|Expiring { job, .. }| {
            let is_stopping = !job.record.taken_from.is_empty() && self.workers.is_stopping(&job.id);
            !is_stopping && !needs.contains(&job.id, job.stat.czxid)
        });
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
                Outcome::Conflict => self.retention.next = self.now + TICK,
                Outcome::Refused | Outcome::OutOfSpace => refused.push((key, Kept::Refused)),
            }
        }
        self.finished.keep(refused);
    }
}
