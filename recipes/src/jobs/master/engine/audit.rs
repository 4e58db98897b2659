//! Finds the changes that nobody has announced, and rebuilds a catalog that another master has not maintained.
//!
//! Each audit compares the number of nodes in `tasks` with the number that the master knows. If they differ it scans: it lists
//! `tasks`, compares the listing with every page, and reads the jobs on which they disagree. A small queue is scanned after any
//! change, because a deletion and a creation leave the number as it was.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::time::Duration;

use tokio::time::Instant;

use super::finished::PAGES_PER_READ;
use super::flush::Pages;
use super::messages::{Census, Read, Source};
use super::{AUDIT_INTERVAL, Engine, WARNING_INTERVAL};
use crate::jobs::format::catalog::{EntryKey, LISTING_MAX, SMALL_QUEUE};
use crate::jobs::format::names::Name;
use crate::jobs::format::record::{Job, JobKind};

/// Interval at which the master reads the server's clock, and the nodes that it could not use. It is shorter early in a term.
const REFRESH_INTERVAL: Duration = Duration::from_secs(60);
/// The pause after a scan, in multiples of its duration. Nothing is assigned during a scan.
const SCAN_PAUSE: u32 = 20;

pub(super) struct Audit {
    is_running: bool,
    wants_census: bool,
    pub census: Option<Census>,
    /// Jobs that were found deleted since the census began, and that it may have counted.
    deletions: usize,
    /// The last census had fewer nodes than the master knew. A deletion that is not read yet explains that once.
    had_surplus: bool,
    /// Nodes in the catalog's directories that are no pages.
    pub stray_nodes: usize,
    /// The `pzxid` of `tasks` at the last scan.
    scanned_zxid: Option<i64>,
    catalog: Catalog,
    scan: Option<Scan>,
    next_scan: Instant,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Catalog {
    /// Its pages may lack jobs, and misstate any.
    Unreliable,
    /// It has been rebuilt, but not written.
    Rebuilt,
    Complete,
}

struct Scan {
    started: Instant,
    /// The listed nodes that the master does not hold in memory, each with its entry in the pages that were compared so far.
    /// `None` once all have been.
    listed: Option<HashMap<Name, Option<i64>>>,
    /// The last page that was compared.
    cursor: Option<EntryKey>,
    /// The `mzxid`s of the entries that a read of their job must confirm.
    doubtful: BTreeMap<Name, Vec<i64>>,
}

impl Audit {
    pub fn new(is_catalog_complete: bool, now: Instant) -> Self {
        Audit {
            is_running: false,
            wants_census: false,
            census: None,
            deletions: 0,
            had_surplus: false,
            stray_nodes: 0,
            scanned_zxid: None,
            catalog: if is_catalog_complete { Catalog::Complete } else { Catalog::Unreliable },
            scan: None,
            next_scan: now,
        }
    }

    pub fn take_census_request(&mut self) -> bool {
        if self.wants_census {
            self.deletions = 0;
        }
        std::mem::take(&mut self.wants_census)
    }

    /// The retention has found an outdated entry. After a failover, that is a job which the last master has deleted.
    pub fn postpone_scan(&mut self) {
        self.had_surplus = false;
    }

    pub fn note_deletion(&mut self) {
        self.deletions += 1;
    }

    /// The doubtful entries of a job that its record does not confirm.
    pub fn disprove(&mut self, id: &str, job: Option<&Job>) -> Vec<EntryKey> {
        let Some(doubtful) = self.scan.as_mut().and_then(|scan| scan.doubtful.remove(id)) else {
            return Vec::new();
        };
        let finished = job.filter(|job| job.kind != JobKind::Foreign && job.record.state.is_finished());
        let wrong = doubtful.into_iter().filter(|mzxid| finished.is_none_or(|job| job.stat.mzxid != *mzxid));
        wrong.map(|mzxid| EntryKey { mzxid, id: id.into() }).collect()
    }

    pub fn awaits_flush(&self) -> bool {
        self.catalog == Catalog::Rebuilt
    }

    /// Returns whether that has completed the catalog.
    pub fn on_catalog_written(&mut self) -> bool {
        let is_news = self.awaits_flush();
        self.catalog = if is_news { Catalog::Complete } else { self.catalog };
        is_news
    }

    pub fn is_catalog_complete(&self) -> bool {
        self.catalog == Catalog::Complete
    }

    fn end_scan(&mut self, next_scan: Instant) {
        (self.scan, self.next_scan, self.had_surplus) = (None, next_scan, false);
        if self.catalog == Catalog::Unreliable {
            self.catalog = Catalog::Rebuilt;
        }
    }
}

impl Engine {
    pub(super) fn begin_audit(&mut self) {
        (self.audit.is_running, self.audit.wants_census) = (true, true);
        self.stale.extend([Source::Workers, Source::Inbox].iter().chain(&self.unwatched));
        if self.space.refused_at.is_some_and(|time| self.now - time >= AUDIT_INTERVAL) {
            // No job has needed space since.
            self.note_space(true);
        }
        if self.next_refresh <= self.now {
            self.next_refresh = self.now + (self.now - self.started).clamp(AUDIT_INTERVAL, REFRESH_INTERVAL);
            self.must_save_state = true;
            self.stale_jobs
                .extend(self.foreign.iter().cloned().chain(self.index.jobs_set_aside().map(Name::new)));
            self.release_kept_jobs(true);
            self.mark(Source::Schedules);
        }
    }

    /// Returns whether this cycle was an audit.
    pub(super) fn end_audit(&mut self) -> bool {
        if !std::mem::take(&mut self.audit.is_running) {
            return false;
        }
        self.next_audit = self.now + AUDIT_INTERVAL;
        self.begin_tally();
        true
    }

    /// Judges the census, or continues the scan. It may instead mark jobs as stale.
    pub(super) fn audit_read(&mut self) -> Option<Read> {
        match self.audit.census.take() {
            Some(census) => self.judge(census),
            None => self.continue_scan(),
        }
    }

    fn judge(&mut self, census: Census) -> Option<Read> {
        let known = self.index.table.len() + self.finished.totals().0 as usize;
        let audit = &mut self.audit;
        let pages = self.finished.stored_pages() + self.unfinished.stored_pages();
        if self.pages == Pages::Known && census.catalog_nodes != pages + audit.stray_nodes {
            tracing::warn!(
                queue = self.queue,
                "the catalog was changed by hand; starting a new term to repair it"
            );
            (audit.catalog, self.must_resign) = (Catalog::Unreliable, true);
            return None;
        }
        // Jobs come and go during a census, so it gives only bounds. The verification removes the catalog's outdated names.
        let has_surplus = known > census.tasks_after && self.verification.is_done();
        let has_lasting_surplus = std::mem::replace(&mut audit.had_surplus, has_surplus) && has_surplus;
        let lacks_jobs = known + audit.deletions < census.tasks_before;
        let is_unreliable = audit.catalog == Catalog::Unreliable;
        let is_cheap = census.tasks_after <= SMALL_QUEUE && audit.scanned_zxid != Some(census.tasks_zxid);
        if !(is_unreliable || lacks_jobs || has_lasting_surplus || is_cheap) || audit.next_scan > self.now {
            return None;
        }
        if pages == 0 && [census.tasks_before, census.tasks_after] == [known; 2] && !is_cheap {
            // There is no page to doubt, and entries have named every job.
            audit.end_scan(self.now);
            return None;
        }
        // A queue that has lost its whole catalog is tried at any size.
        if census.tasks_after > LISTING_MAX && !(is_unreliable && pages == 0) {
            match lacks_jobs {
                true => self.on_tasks(None),
                false => audit.end_scan(self.now),
            }
            return None;
        }
        audit.scanned_zxid = Some(census.tasks_zxid);
        audit.scan = Some(Scan { started: self.now, listed: None, cursor: None, doubtful: BTreeMap::new() });
        Some(Read::Tasks)
    }

    pub(super) fn on_tasks(&mut self, ids: Option<Vec<String>>) {
        let (Some(ids), Some(scan)) = (ids, &mut self.audit.scan) else {
            tracing::error!(
                queue = self.queue,
                "jobs without an entry in `changes` cannot be found, because the queue is too large to list; retain fewer jobs"
            );
            return self.audit.end_scan(self.now + WARNING_INTERVAL);
        };
        let mut listed: HashMap<_, _> = ids.into_iter().map(|id| (Name::from(id), None)).collect();
        let ids = self.index.table.iter().map(|(_, entry)| &*entry.id);
        self.stale_jobs.extend(ids.filter(|id| listed.remove(*id).is_none()).map(Name::new));
        scan.listed = Some(listed);
        self.index.read_dependencies_again();
    }

    fn continue_scan(&mut self) -> Option<Read> {
        let doubts_all = self.audit.catalog == Catalog::Unreliable;
        let scan = self.audit.scan.as_mut()?;
        let Some(listed) = &mut scan.listed else {
            let next_scan = self.now + SCAN_PAUSE * (self.now - scan.started);
            self.audit.end_scan(next_scan);
            return None;
        };
        loop {
            let Some(page) = self.finished.pages_after(scan.cursor.as_ref()).next().cloned() else { break };
            let Some(entries) = self.finished.entries(&page) else {
                self.finished.unload();
                let pages = self.finished.pages_after(scan.cursor.as_ref());
                let missing = pages.filter(|page| self.finished.entries(page).is_none());
                return Some(Read::Pages(missing.take(PAGES_PER_READ).cloned().collect()));
            };
            for key in entries.keys() {
                let earlier = listed.get_mut(&key.id).map(|entry| entry.replace(key.mzxid));
                if doubts_all || earlier != Some(None) {
                    scan.doubtful
                        .entry(key.id.clone())
                        .or_default()
                        .extend(earlier.flatten().into_iter().chain([key.mzxid]));
                }
            }
            scan.cursor = Some(page);
        }
        let unknown = scan.listed.take().into_iter().flatten().filter(|(_, entry)| entry.is_none());
        let unknown: BTreeSet<_> = unknown.map(|(id, _)| id).collect();
        self.stale_jobs.extend(unknown.into_iter().chain(scan.doubtful.keys().cloned()));
        // Without jobs to read, nothing else would end the scan in this cycle.
        if self.stale_jobs.is_empty() { self.continue_scan() } else { None }
    }
}
