//! The unfinished jobs, in 80 bytes each besides their IDs. An entry has what decides a job's turn; the rest of its record is
//! read when that turn is near.

use std::cmp::Reverse;
use std::collections::{BTreeSet, VecDeque};
use std::hash::BuildHasher;
use std::ops::{Index, IndexMut};

use foldhash::fast::FixedState;
use hashbrown::HashTable;
use slab::Slab;

use super::kinds::KindId;
use super::work;
use crate::jobs::format::catalog::Hint;
use crate::jobs::format::names::Name;
use crate::jobs::format::rules::Sequence;

/// Entries are allocated and freed in chunks, so the table never moves and shrinks after a backlog.
const CHUNK_ENTRIES: usize = 1024;

/// Names an entry. Once that is removed, it may name another.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct JobRef(u32);

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Kind {
    /// The catalog names it without a hint, and it has not been read.
    #[default]
    Unread,
    Job,
    /// A node in `tasks` that is no job.
    Foreign,
}

/// The queue in which a pending job is.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Place {
    #[default]
    None,
    /// It waits for a place in its key.
    Key,
    Ready,
    /// It is ready, and waits with the other jobs of its tenant or key for their turn or their limit.
    Lane,
    /// It is ready, but has found no free worker that it accepts.
    Parked,
}

/// The present by the two clocks that jobs wait for.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Now {
    /// Since the start of the term.
    pub elapsed_ns: i64,
    pub server_ms: i64,
}

/// When the state of a job requires an action.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Due {
    Elapsed { ns: i64 },
    Server { ms: i64 },
}

impl Due {
    pub fn elapsed_ns(self, now: Now) -> i64 {
        match self {
            Due::Elapsed { ns } => ns,
            Due::Server { ms } => {
                now.elapsed_ns.saturating_add(ms.saturating_sub(now.server_ms).saturating_mul(1_000_000))
            }
        }
    }

    pub fn server_ms(self, now: Now) -> i64 {
        match self {
            Due::Elapsed { ns } => {
                now.server_ms.saturating_add(ns.saturating_sub(now.elapsed_ns).div_euclid(1_000_000))
            }
            Due::Server { ms } => ms,
        }
    }
}

/// The number of a tenant or a key, which has a lane for each kind of its jobs.
pub(super) type LaneId = (u32, KindId);

/// Highest priority first, then submission order.
pub(super) type Rank<'a> = (Reverse<i32>, Sequence, &'a str);

#[derive(Debug, Default)]
pub(super) struct Entry {
    pub id: Box<str>,
    pub kind: Kind,
    pub czxid: i64,
    /// Zero until the record has been read in this term.
    pub mzxid: i64,
    pub priority: i32,
    pub position: u16,
    /// Its key's number in `Keys`, unless the limit is zero.
    pub key: u32,
    pub key_limit: u16,
    /// Its tenant's lane, or zero.
    pub tenant: u32,
    pub job_kind: KindId,
    /// A [`Due`], without the padding.
    due: i64,
    is_due_by_server: bool,
    /// Its page in `Unfinished`, or zero.
    pub page: u32,
    pub place: Place,
    /// Its index in that queue, and its group if it is parked.
    pub slot: u32,
    pub group: u32,
    /// Zero without a timer, one for a timer at its due time, and more for the later stages of a retry.
    pub timer: u8,
    pub timer_slot: u32,
}

impl Entry {
    pub fn sequence(&self) -> Sequence {
        (self.czxid, self.position.into())
    }

    pub fn rank(&self) -> Rank<'_> {
        (Reverse(self.priority), self.sequence(), &self.id)
    }

    pub fn due(&self) -> Due {
        if self.is_due_by_server { Due::Server { ms: self.due } } else { Due::Elapsed { ns: self.due } }
    }

    pub fn set_due(&mut self, due: Due) {
        assert_eq!(self.timer, 0, "a timer is ordered by the due time");
        (self.due, self.is_due_by_server) = match due {
            Due::Elapsed { ns } => (ns, false),
            Due::Server { ms } => (ms, true),
        };
    }

    /// Whether it is a job whose record has been read, and not only hinted at.
    pub fn is_verified(&self) -> bool {
        self.kind == Kind::Job && self.mzxid != 0
    }

    /// The lane in which it waits, if it has one.
    pub fn lane(&self) -> LaneId {
        (if self.tenant > 0 { self.tenant } else { self.key }, self.job_kind)
    }

    pub fn hint(&self, key: Option<&str>, tenant: Option<&str>, kind: Name, now: Now) -> Hint {
        let key = key.map(|key| (key.to_owned(), self.key_limit));
        Hint(self.priority, self.position, self.due().server_ms(now), key, (tenant.map(str::to_owned), kind))
    }
}

#[derive(Default)]
pub(super) struct Table {
    chunks: Vec<Slab<Entry>>,
    /// The chunks with room.
    open: BTreeSet<usize>,
    by_id: HashTable<JobRef>,
}

pub(super) fn hash(name: &str) -> u64 {
    FixedState::default().hash_one(name)
}

impl JobRef {
    fn split(self) -> (usize, usize) {
        (self.0 as usize / CHUNK_ENTRIES, self.0 as usize % CHUNK_ENTRIES)
    }
}

impl Table {
    pub fn len(&self) -> usize {
        self.by_id.len()
    }

    pub fn get(&self, job: JobRef) -> Option<&Entry> {
        work::visit();
        let (chunk, index) = job.split();
        self.chunks.get(chunk)?.get(index)
    }

    pub fn find(&self, id: &str) -> Option<JobRef> {
        self.by_id.find(hash(id), |job| &*self[*job].id == id).copied()
    }

    pub fn entry(&self, id: &str) -> Option<&Entry> {
        self.find(id).map(|job| &self[job])
    }

    /// Adds an entry for an ID that has none.
    pub fn add(&mut self, id: &str, czxid: i64) -> JobRef {
        let chunk = self.open.first().copied().unwrap_or(self.chunks.len());
        if chunk == self.chunks.len() {
            self.chunks.push(Slab::new());
            self.open.insert(chunk);
        }
        let id_hash = hash(id);
        let index = self.chunks[chunk].insert(Entry { id: id.into(), czxid, ..Entry::default() });
        if self.chunks[chunk].len() == CHUNK_ENTRIES {
            self.open.remove(&chunk);
        }
        let job =
            JobRef(u32::try_from(chunk * CHUNK_ENTRIES + index).expect("fewer jobs than a server has nodes"));
        let rehash = |job: &JobRef| hash(&self.chunks[job.split().0][job.split().1].id);
        self.by_id.insert_unique(id_hash, job, rehash);
        job
    }

    pub fn remove(&mut self, job: JobRef) -> Entry {
        let (chunk, index) = job.split();
        let entry = self.chunks[chunk].remove(index);
        assert_eq!((entry.place, entry.timer), (Place::None, 0), "no queue names a job that is removed");
        if self.chunks[chunk].is_empty() {
            self.chunks[chunk] = Slab::new();
        }
        self.open.insert(chunk);
        self.by_id.find_entry(hash(&entry.id), |other| *other == job).expect("an entry has an ID").remove();
        entry
    }

    /// All entries, in no particular order.
    pub fn iter(&self) -> impl Iterator<Item = (JobRef, &Entry)> {
        (0..self.chunks.len()).flat_map(|chunk| self.chunk(chunk))
    }

    fn chunk(&self, chunk: usize) -> impl Iterator<Item = (JobRef, &Entry)> {
        let entries = self.chunks[chunk].iter().inspect(|_| work::visit());
        entries.map(move |(index, entry)| (JobRef((chunk * CHUNK_ENTRIES + index) as u32), entry))
    }

    /// Continues a sweep by about this many entries.
    pub fn advance(
        &self,
        sweep: &mut Sweep,
        entries: usize,
    ) -> impl Iterator<Item = (JobRef, &Entry)> + use<'_> {
        let (mut chunks, mut taken) = (Vec::new(), 0);
        while let Some(chunk) = (taken < entries).then(|| sweep.0.pop_front()).flatten() {
            taken += self.chunks[chunk].len();
            chunks.push(chunk);
        }
        chunks.into_iter().flat_map(|chunk| self.chunk(chunk))
    }

    /// Makes a sweep visit every present entry. It goes on where it is, so that it reaches all even if this recurs.
    pub fn restart(&self, sweep: &mut Sweep) {
        let next = sweep.0.front().copied().unwrap_or(0);
        sweep.0 = (next..self.chunks.len()).chain(0..next).collect();
    }
}

/// A visit to all entries that is spread over several cycles. It holds the remaining chunks.
#[derive(Debug, Default)]
pub(super) struct Sweep(VecDeque<usize>);

impl Sweep {
    pub fn is_done(&self) -> bool {
        self.0.is_empty()
    }
}

impl Index<JobRef> for Table {
    type Output = Entry;

    fn index(&self, job: JobRef) -> &Entry {
        self.get(job).expect("the job is in the table")
    }
}

impl IndexMut<JobRef> for Table {
    fn index_mut(&mut self, job: JobRef) -> &mut Entry {
        work::visit();
        let (chunk, index) = job.split();
        &mut self.chunks[chunk][index]
    }
}
