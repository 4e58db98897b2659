//! The master's *inbox*, the directory `changes`: finds the jobs that clients and workers have changed, and keeps workers' reports
//! until they are applied.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use zk_client::Stat;

use super::messages::{Read, Source, Write};
use super::{Engine, JOBS_PER_READ, work};
use crate::jobs::format::names::{Name, named_job};
use crate::jobs::format::notice::{Notice, Report, Success};
use crate::jobs::format::record::Job;

/// An entry weighs one, and one more for each this many jobs.
const JOBS_PER_WEIGHT: usize = 8;
const ENTRIES_PER_READ: usize = 1000;

#[derive(Default)]
pub(super) struct Inbox {
    /// Entries that wait for a flush, their weight, and those of them that have not been read.
    handled: BTreeMap<Arc<str>, Handled>,
    weight: usize,
    unread: VecDeque<Arc<str>>,
    /// Handled entries that the server refused to delete.
    undeletable: BTreeSet<String>,
    /// By their jobs. The entries that name those stay meanwhile.
    reports: BTreeMap<String, Report>,
    /// The version of the inbox's own node.
    version: Option<i32>,
    /// The newest write that the master has read, and what that was when the last listing began.
    newest_zxid: i64,
    listed_zxid: i64,
}

/// What a flush must know of an entry.
#[derive(Default)]
pub(super) struct Handled {
    /// The jobs in its data.
    further: Box<[Name]>,
    /// It takes a job out of the catalog.
    pub replaces: bool,
    pub data_bytes: u32,
}

impl Handled {
    fn weight(&self) -> usize {
        1 + self.further.len() / JOBS_PER_WEIGHT
    }

    pub fn jobs<'a>(&'a self, name: &'a str) -> impl Iterator<Item = &'a str> {
        named_job(name).into_iter().chain(self.further.iter().map(Name::as_str))
    }
}

impl Inbox {
    pub fn note_write(&mut self, zxid: i64) {
        self.newest_zxid = self.newest_zxid.max(zxid);
    }

    pub fn newest_zxid(&self) -> i64 {
        self.newest_zxid
    }

    pub fn begin_listing(&mut self) {
        self.listed_zxid = self.newest_zxid;
    }

    pub fn handled_weight(&self) -> usize {
        self.weight
    }

    /// The entries that a flush may delete.
    pub fn handled(&self) -> impl Iterator<Item = (&str, &Handled)> {
        let entries = self.handled.iter().inspect(|_| work::visit()).map(|(name, entry)| (&**name, entry));
        entries.filter(|(name, _)| named_job(name).is_none_or(|id| !self.has_report(id)))
    }

    pub fn has_report(&self, id: &str) -> bool {
        self.reports.contains_key(id)
    }

    pub fn on_deleted(&mut self, entry: &str) {
        self.weight -= self.handled.remove(entry).map_or(0, |entry| entry.weight());
    }

    pub fn on_undeletable(&mut self, entry: String) {
        self.on_deleted(&entry);
        self.undeletable.insert(entry);
    }

    fn add(&mut self, names: impl IntoIterator<Item = String>) {
        for name in names {
            if !self.handled.contains_key(name.as_str()) && !self.undeletable.contains(&name) {
                let name = Arc::<str>::from(name);
                self.unread.push_back(name.clone());
                self.handled.insert(name, Handled::default());
                self.weight += 1;
            }
        }
    }
}

impl Engine {
    pub(super) fn on_announced(&mut self, entries: BTreeSet<String>) {
        self.inbox.add(entries);
        self.mark(Source::Inbox);
    }

    pub(super) fn on_inbox(&mut self, mut entries: Vec<String>, stat: Stat) {
        let inbox = &mut self.inbox;
        if !inbox.undeletable.is_empty() {
            let listed: BTreeSet<&String> = entries.iter().collect();
            inbox.undeletable.retain(|entry| listed.contains(entry));
        }
        // In the order in which flushes delete them.
        entries.sort_unstable();
        inbox.add(entries);
        // `pzxid` stands still once the counter of the inbox is exhausted, and ignores the master's own writes.
        self.index.advance_horizon(stat.pzxid.max(inbox.listed_zxid));
        if inbox.version.replace(stat.version).is_some_and(|known| known != stat.version) {
            // The server had no space for the entries of some changes.
            self.verify_all();
            self.continue_verification();
        }
    }

    /// The read of the next entries. It marks the jobs in their names, which are read at the same time.
    pub(super) fn notices_read(&mut self) -> Option<Read> {
        let unread = &mut self.inbox.unread;
        let count =
            unread.len().min(ENTRIES_PER_READ).min(JOBS_PER_READ.saturating_sub(self.stale_jobs.len()));
        let names: Vec<_> = unread.drain(..count).map(|name| name.to_string()).collect();
        unread.shrink_to(2 * unread.len() + ENTRIES_PER_READ);
        self.stale_jobs.extend(names.iter().filter_map(|name| named_job(name)));
        (!names.is_empty()).then_some(Read::Notices(names))
    }

    pub(super) fn on_notices(&mut self, entries: Vec<(String, Option<(Notice, Stat)>)>) {
        let mut entries: Vec<_> =
            entries.into_iter().filter_map(|(name, entry)| Some((name, entry?))).collect();
        // A success comes before the deletion of its job.
        entries.sort_by_key(|(_, (_, stat))| stat.czxid);
        for (name, (notice, stat)) in entries {
            let now_ms = self.now_ms();
            self.activity.count(notice.outcomes(), &stat, now_ms);
            let replaces = notice.replaced().map(|entry| self.finished.remove(entry)).count() > 0;
            let Notice { jobs: mut further, are_alike, successes, report, .. } = notice;
            match named_job(&name).filter(|_| are_alike) {
                Some(first) => self.place_alike(first, &further, stat.czxid),
                None => self.stale_jobs.extend(further.iter().cloned()),
            }
            for success in successes {
                self.on_success(&success, &stat);
                further.push(success.0);
            }
            if let Some((id, report)) = named_job(&name).zip(report)
                && self.inbox.reports.get(id).is_none_or(|other| other.token < report.token)
            {
                self.inbox.reports.insert(id.to_owned(), report);
            }
            if let Some(handled) = self.inbox.handled.get_mut(name.as_str()) {
                *handled = Handled {
                    further: further.into(),
                    replaces,
                    data_bytes: stat.data_length.unsigned_abs(),
                };
                self.inbox.weight += handled.weight() - 1;
            }
        }
    }

    /// Derives the job from the record that its worker has replaced, or else reads it.
    fn on_success(&mut self, Success(id, token, bytes, duration_ms): &Success, entry: &Stat) {
        let running =
            self.index.get(id).filter(|job| job.record.running().is_some() && job.stat.mzxid == *token);
        let Some(running) = running.filter(|_| !self.stale_jobs.contains(id)) else {
            self.stale_jobs.insert(id.clone());
            return;
        };
        let mut record = running.record.succeeded();
        (record.duration_ms, record.bytes) = (Some(*duration_ms), Some((*bytes).into()));
        let version = running.stat.version.wrapping_add(1);
        let stat = Stat { mzxid: entry.czxid, mtime: entry.ctime, version, data_length: 0, ..running.stat };
        self.on_job(id, Some(Job::new(id.clone(), record, stat, running.kind)), false);
    }

    /// Writes the outcomes of the reports whose attempts still own their jobs, and drops the others.
    pub(super) fn apply_reports(&mut self, writes: &mut Vec<Write>) {
        let (mut limit, index) = (self.change_limit(), &mut self.index);
        self.inbox.reports.retain(|id, report| {
            let owns = |job: &Job| job.record.running().is_some() && job.stat.mzxid == report.token;
            let Some(job) = index.table.find(id).filter(|job| index.record(*job).is_some_and(owns)) else {
                return false;
            };
            if limit > 0 && index.is_writable(job) {
                limit -= 1;
                let job = Box::new(index.begin_write(job));
                writes.push(Write::Apply { report: Box::new(report.clone()), job });
            }
            true
        });
    }
}
