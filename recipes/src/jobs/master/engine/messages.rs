//! What the engine asks its driver to do, and what the driver tells it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::Instant;
use zk_client::Stat;

use crate::jobs::format::activity::StoredActivity;
use crate::jobs::format::catalog::{Entries, EntryKey, Summary};
use crate::jobs::format::master_state::{KindCounts, MasterState};
use crate::jobs::format::names::Name;
use crate::jobs::format::notice::{Notice, Report};
use crate::jobs::format::rate::{KeyDigest, KeyWindow};
use crate::jobs::format::record::{Job, JobKind, Record, Revocation};
use crate::jobs::format::schedule::{Occurrence, ScheduleRecord, Timetable};
use crate::jobs::format::worker::WorkerRecord;
use crate::jobs::store::catalog::StoredPage;
use crate::jobs::store::grants::WorkerDirectory;
use crate::jobs::{QueueSettings, TenantSettings};

/// A part of the queue that is read as a whole.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Source {
    Catalog,
    Settings,
    Schedules,
    Workers,
    Inbox,
}

/// What the driver does next. The requests of one step run concurrently, and their results come back in order.
pub enum Step {
    Read(Vec<Read>),
    Write(Writes),
    /// Until this time, or until a watch fires.
    Wait(Instant),
    /// End the term, so that the next one starts from the stored data, after writing this state.
    Resign(MasterState),
}

pub enum Read {
    Catalog,
    /// Pages of unfinished jobs, by their numbers.
    Unfinished(Vec<u64>),
    Settings,
    Schedules,
    Workers,
    Inbox {
        with_census: bool,
    },
    Jobs(Vec<Name>),
    /// The data of entries.
    Notices(Vec<String>),
    /// Jobs of which only the state matters.
    Dependencies(Vec<String>),
    Pages(Vec<EntryKey>),
    Expiring(Vec<EntryKey>),
    /// The listing of `tasks`.
    Tasks,
    /// These, or all.
    KeyWindows(Option<Vec<KeyDigest>>),
}

pub struct Writes {
    /// Written before the rest.
    pub state: Option<MasterState>,
    /// Assignments, changes and occurrences are conditional on it. `None` if the settings are unreadable.
    pub settings_version: Option<i32>,
    pub writes: Vec<Write>,
    /// The jobs that later assignments need. They are read first, and decoded while the server writes.
    pub reads: Vec<Name>,
}

pub enum Write {
    /// They are made in this order, which keeps every job named by something.
    Flush {
        changes: Vec<CatalogChange>,
        /// Otherwise it ends before the first page that takes more room than its inbox entries free.
        may_grow: bool,
        /// It is written no later than the first change.
        activity: Option<StoredActivity>,
    },
    Assign {
        pairs: Vec<Pair>,
        /// By their keys. Each is written with every assignment that it counts.
        windows: BTreeMap<String, WindowWrite>,
    },
    DeleteKeyWindows(Vec<KeyDigest>),
    Activity(StoredActivity),
    /// Conditional on the version of `dependency`, if there is one.
    Change {
        job: Box<Job>,
        next: Box<Record>,
        dependency: Option<Version>,
    },
    /// Ends an attempt as its worker has reported.
    Apply {
        job: Box<Job>,
        report: Box<Report>,
    },
    Revoke {
        job: Box<Job>,
        cause: Revocation,
        /// An attempt that has written its checkpoint after this time is not overdue.
        idle_since_ms: i64,
    },
    Expire(Vec<Expiring>),
    /// Deletes the directory of a dead worker.
    RemoveWorker(String),
    Schedule(Box<DueSchedule>),
    /// Deletes half of the reserve.
    ReleaseReserve,
    RestoreReserve,
    Metrics(Gauges),
    KindCounts(KindCounts),
}

pub enum Input {
    /// A watch has fired.
    Changed(Source),
    /// New inbox entries, one round trip before a listing shows them.
    Announced(BTreeSet<String>),

    Catalog {
        /// The numbers of the pages of unfinished jobs in ascending order, and those of the hints.
        unfinished: Vec<u64>,
        hints: Vec<u64>,
        finished: Vec<(EntryKey, Summary)>,
        /// The number of nodes in the catalog's directories, pages or not.
        nodes: usize,
    },
    Unfinished(Vec<StoredPage>),
    Settings(SettingsRead),
    /// `None` if they can be neither listed nor watched.
    Schedules(Option<Vec<ScheduleRead>>),
    Workers(WorkersRead),
    Inbox {
        entries: Vec<String>,
        stat: Stat,
        census: Option<Census>,
    },
    Jobs {
        jobs: Vec<(Name, Option<Job>)>,
        /// Workers adopt plain tasks, so such nodes deserve no warning.
        has_plain_tasks: bool,
    },
    Notices(Vec<(String, Option<(Notice, Stat)>)>),
    Dependencies(Vec<(String, Option<Job>)>),
    Pages(Vec<(EntryKey, Entries)>),
    Expiring(Vec<(EntryKey, Option<Expiring>)>),
    /// `None` if the listing exceeds a reply.
    Tasks(Option<Vec<String>>),
    KeyWindows(Vec<(KeyDigest, Option<KeyWindow>)>),

    /// With the server's time, if the write succeeded.
    StateWritten(Option<i64>),
    ActivityRefused,
    Flushed(Flushed),
    Assigned(Vec<Assigned>),
    JobChanged(Name, Outcome),
    /// The attempt of this job has made progress, and is not overdue for this long.
    Progressed(Name, Duration),
    Expired(Vec<(EntryKey, Outcome)>),
    WorkerRemoved(String, Outcome),
    ReserveRestored {
        lacks_room: bool,
    },
    ScheduleAdvanced(String, Result<(Box<ScheduleRecord>, Stat), Outcome>),
}

/// The outcome of a write that concerns only its own nodes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Outcome {
    Applied,
    /// The nodes have changed, possibly by this very write, if its reply was lost.
    Conflict,
    Refused,
    OutOfSpace,
}

pub struct SettingsRead {
    /// `None` if they are unusable. The previous ones then stay in force.
    pub settings: Option<QueueSettings>,
    pub tenants: Option<TenantSettings>,
    /// `None` if the node can be neither read nor watched.
    pub version: Option<i32>,
    /// The master must leave the jobs alone for now.
    pub is_held: bool,
    /// They need a later release.
    pub is_too_new: bool,
}

pub struct ScheduleRead {
    pub name: String,
    pub record: ScheduleRecord,
    pub stat: Stat,
    pub timetable: Timetable,
}

pub struct WorkersRead {
    /// The children of `workers`. An error says why the node is no registration.
    pub registered: BTreeMap<String, (Result<WorkerRecord, String>, WorkerDirectory)>,
    /// The directories whose workers are gone.
    pub dead: BTreeMap<String, WorkerDirectory>,
    pub is_reserve_released: bool,
    /// It changes whenever the server has had no room for a submission.
    pub refused_submissions: i32,
}

impl WorkersRead {
    pub fn directories(&self) -> impl Iterator<Item = (&String, &WorkerDirectory)> {
        self.registered.iter().map(|(name, (_, directory))| (name, directory)).chain(&self.dead)
    }
}

/// Counts that show changes which nobody has announced.
#[derive(Debug, Clone, Copy)]
pub struct Census {
    /// The children of `tasks` just before the inbox was listed, and just after.
    pub tasks_before: usize,
    pub tasks_after: usize,
    /// The last write that added or removed one.
    pub tasks_zxid: i64,
    /// The nodes in the catalog's directories.
    pub catalog_nodes: usize,
    /// The version of `cancellations`.
    pub cancellations: u32,
}

/// A job with its worker.
pub struct Pair {
    pub job: Job,
    pub worker: Arc<str>,
    /// The worker may get it in one grant with others.
    pub may_share: bool,
    /// The worker has no slot for it yet.
    pub is_ahead: bool,
    /// The worker has a compensation.
    pub compensates: bool,
    /// The name of the window that counts the assignment.
    pub window: Option<String>,
}

/// A finished job that may be deleted.
pub struct Expiring {
    pub job: Job,
    /// The version of its `needed` node, which a submission that depends on it writes.
    pub needed: Option<i32>,
}

/// A version of a job's record.
#[derive(Debug, Clone)]
pub struct Version {
    pub id: String,
    pub kind: JobKind,
    pub number: i32,
}

pub struct WindowWrite {
    pub digest: KeyDigest,
    /// Its node must be created first.
    pub is_new: bool,
    pub data: Bytes,
}

pub enum Assigned {
    Applied(Job),
    SettingsChanged(Name),
    /// The worker has left or is draining, or its nodes are unusable.
    WorkerUnavailable {
        job: Name,
        worker: Name,
    },
    JobUnavailable(Name, Outcome),
}

/// A part of a flush.
#[derive(Clone)]
pub enum CatalogChange {
    WriteUnfinished { number: u64, jobs: Bytes, hints: Option<Bytes> },
    WriteFinished(FinishedPage),
    DeleteUnfinished(u64),
    DeleteHints(u64),
    DeleteFinished(EntryKey),
    DeleteInboxEntry { name: String, data_bytes: u32 },
}

pub struct Flushed {
    pub applied: Vec<CatalogChange>,
    /// The inbox entries that the server refused to delete.
    pub undeletable: Vec<String>,
    /// `Applied`, or why the remaining changes were not made.
    pub outcome: Outcome,
}

/// An encoded page of finished jobs.
#[derive(Clone)]
pub struct FinishedPage {
    pub key: EntryKey,
    pub is_new: bool,
    pub summary: Bytes,
    pub entries: Bytes,
}

/// A schedule whose record must advance.
pub struct DueSchedule {
    pub name: String,
    pub record: ScheduleRecord,
    pub version: i32,
    pub action: ScheduleAction,
}

pub enum ScheduleAction {
    /// Write the record as it is.
    Rewind,
    Skip(Occurrence),
    /// Submit the first of these occurrences, and as many more as fit one transaction.
    Submit {
        occurrences: Vec<Occurrence>,
    },
}

#[derive(Default)]
pub struct Gauges {
    pub delayed: usize,
    pub pending: usize,
    pub running: usize,
    pub succeeded: usize,
    pub failed: usize,
    pub cancelled: usize,
    pub longest_wait: Duration,
}
