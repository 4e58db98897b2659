//! Deletes finished jobs at the end of their retention, or earlier to keep the queue within its limit.
//!
//! A job is read before it is deleted, and the inbox after that. A submission that depends on the job is therefore either known,
//! or has since written the job's `needed` node, which makes the deletion fail.

use std::collections::{BTreeSet, HashMap};

use super::eviction::{Eviction, Size};
use super::finished::Kept;
use super::index::Index;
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

/// The jobs that are kept only for failed or cancelled ones.
#[derive(Default)]
struct Retained<'a> {
    size: Size,
    entries: HashMap<&'a str, &'a Entry>,
    /// The IDs of the shards among them, by the name that stands for those of one fan-out.
    shards: HashMap<String, Vec<&'a str>>,
}

impl<'a> Retained<'a> {
    fn add(&mut self, id: &'a str, entry: &'a Entry) {
        self.size = self.size.plus(Size::of_job(entry.bytes));
        self.entries.insert(id, entry);
        catalog::shards_with(id).into_iter().for_each(|name| self.shards.entry(name).or_default().push(id));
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

/// The jobs that one cycle deletes.
#[derive(Default)]
struct Choice {
    jobs: Vec<EntryKey>,
    /// Those of them whose retention has not ended.
    early: BTreeSet<EntryKey>,
    has_early_failure: bool,
    size: Size,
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
        if self.is_held || self.expiring.is_some() || self.next_retention > self.now {
            return None;
        }
        self.release_kept_jobs(false);
        let (now_ms, confirmed) = (self.now_ms(), self.eviction.confirmed);
        let excess = if confirmed.is_zero() { self.excess() } else { self.excess().min(confirmed) };
        let pages = self.finished.pages().filter_map(|(key, page)| Some((page.next_ms?, key)));
        let mut pages: Vec<_> =
            pages.filter(|(next_ms, _)| *next_ms <= now_ms || !excess.is_zero()).collect();
        let following_ms =
            (pages.len() > PAGES_PER_CYCLE).then(|| pages.select_nth_unstable(PAGES_PER_CYCLE).1.0);
        let pages: Vec<_> = pages.into_iter().take(PAGES_PER_CYCLE).map(|(_, key)| key.clone()).collect();
        let missing: Vec<_> =
            pages.iter().filter(|key| self.finished.entries(key).is_none()).cloned().collect();
        if !missing.is_empty() {
            return Some(Read::Pages(missing));
        }
        (self.expiring, self.next_retention) = (Some(Vec::new()), self.now + TICK);
        let Choice { jobs, early, has_early_failure, size } =
            if pages.is_empty() { Choice::default() } else { self.choose(&pages, excess, following_ms) };
        self.eviction = Eviction {
            confirmed: if self.next_retention == self.now { confirmed.minus(size) } else { Size::default() },
            tentative: if confirmed.is_zero() { early } else { BTreeSet::new() },
            is_disproved: false,
            has_failure: has_early_failure,
        };
        (!jobs.is_empty()).then_some(Read::Expiring(jobs))
    }

    /// Chooses among the jobs of `pages`, and keeps those that must wait. No job of another page expires before `following_ms`.
    fn choose(&mut self, pages: &[EntryKey], mut excess: Size, following_ms: Option<i64>) -> Choice {
        let (now_ms, needs, oldest_recent) = (self.now_ms(), self.needs(), self.oldest_recent());
        let mut entries: Vec<_> =
            pages.iter().flat_map(|page| self.finished.deletable_entries(page)).collect();
        entries.sort_unstable_by_key(|(key, entry)| (entry.expires_ms, *key));
        let (mut chosen, mut kept, mut releases_jobs) = (Choice::default(), Vec::new(), false);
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
                chosen.has_early_failure |= is_early && entry.state == JobState::Failed;
                chosen.jobs.push(key.clone());
                chosen.early.extend(is_early.then(|| key.clone()));
                chosen.size = chosen.size.plus(Size::of_job(bytes));
            }
        }
        if releases_jobs || following_ms.is_some_and(|time_ms| time_ms <= now_ms || !excess.is_zero()) {
            self.next_retention = self.now;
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
                    self.remove_outdated(key);
                }
            }
        }
        self.finished.keep(too_new);
        self.audit.wants_census |= !self.eviction.tentative.is_empty();
        self.mark(Source::Inbox);
    }

    pub(super) fn expire(&mut self, mut jobs: Vec<Expiring>, writes: &mut Vec<Write>) {
        let unconfirmed = self.take_unconfirmed();
        jobs.retain(|Expiring { job, .. }| !unconfirmed.contains(&EntryKey::of(job)));
        if jobs.is_empty() {
            return;
        }
        if unconfirmed.is_empty() && self.eviction.has_failure && self.next_eviction_warning <= self.now {
            self.next_eviction_warning = self.now + WARNING_INTERVAL;
            tracing::warn!(
                queue = self.queue,
                "the limit on retained jobs is deleting failed jobs; retry them, or raise it"
            );
        }
        let needs = self.needs();
        jobs.retain(|Expiring { job, .. }| !needs.contains(&job.id, job.stat.czxid));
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
