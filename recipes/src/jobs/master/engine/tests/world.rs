//! A queue in memory that carries out the engine's steps, in place of the driver and a server.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::Instant;
use zk_client::Stat;

use crate::jobs::format::activity::StoredActivity;
use crate::jobs::format::catalog::{EntryKey, decode_entries};
use crate::jobs::format::master_state::{KindCounts, MasterState, Stamp};
use crate::jobs::format::names::{Name, without_nonce};
use crate::jobs::format::notice::{Notice, Success, positions};
use crate::jobs::format::rate::{KeyDigest, KeyWindow};
use crate::jobs::format::record::{Job, JobKind, Record};
use crate::jobs::format::version::FORMAT;
use crate::jobs::format::worker::{Assignment, Stopping, WorkerCondition, WorkerRecord};
use crate::jobs::master::engine::messages::{
    Assigned, CatalogChange, Census, Expiring, Flushed, Gauges, Input, Outcome, Pair, Read, SettingsRead,
    Source, Step, WorkersRead, Write,
};
use crate::jobs::master::engine::{Election, Engine, work};
use crate::jobs::store::grants::WorkerDirectory;
use crate::jobs::{JobState, QueueSettings, TenantSettings};

const START_MS: i64 = 1_800_000_000_000;
const STAMP: Stamp = Stamp { queue: 1, invalidations: 0 };

/// What the master has done since the test last looked.
#[derive(Debug, Default, Clone, Copy)]
pub struct Cost {
    pub visits: u64,
    pub most_visits_per_step: u64,
    pub records_read: u64,
    /// Of those, the ones before the first assignment.
    pub records_before_assignment: Option<u64>,
    pub listings_of_tasks: u64,
}

#[derive(Default)]
pub struct Worker {
    /// `None` once it has left.
    pub record: Option<WorkerRecord>,
    pub condition: WorkerCondition,
    pub stopping: Vec<(String, Stopping)>,
    nodes: BTreeSet<String>,
}

pub struct World {
    pub engine: Option<Engine>,
    pub jobs: HashMap<String, Job>,
    pub workers: BTreeMap<String, Worker>,
    pub settings: QueueSettings,
    tenants: TenantSettings,
    /// The jobs that have the event which they await.
    events: BTreeSet<String>,
    /// The server refuses assignments.
    pub is_full: bool,
    pub lacks_room_for_reserve: bool,
    pub released_pieces: usize,
    /// The size of every outcome.
    pub result_bytes: u64,
    refused_submissions: i32,
    pub cost: Cost,
    /// Runs once, between a read of the workers and the next step. It fires no watch on them.
    pub after_reading_workers: Option<fn(&mut World)>,
    pub gauges: Gauges,
    pub kind_counts: KindCounts,
    pub state: Option<MasterState>,
    pub activity: Option<StoredActivity>,
    /// With their `mtime`.
    pub key_windows: BTreeMap<KeyDigest, (Bytes, i64)>,
    /// The jobs that were assigned since the test last took them, with their workers' names.
    assigned: Vec<(String, String)>,
    start: Instant,
    now: Instant,
    zxid: i64,
    tasks_zxid: i64,
    inbox: BTreeMap<String, (Bytes, Stat)>,
    inbox_zxid: i64,
    unfinished: BTreeMap<u64, Bytes>,
    hints: BTreeMap<u64, Bytes>,
    finished: BTreeMap<EntryKey, (Bytes, Bytes)>,
    fired: BTreeSet<Source>,
}

impl World {
    pub fn new() -> Self {
        let start = Instant::now();
        let mut world = World {
            engine: None,
            jobs: HashMap::new(),
            workers: BTreeMap::new(),
            settings: QueueSettings::default(),
            tenants: TenantSettings::default(),
            events: BTreeSet::new(),
            is_full: false,
            lacks_room_for_reserve: false,
            released_pieces: 0,
            result_bytes: 0,
            refused_submissions: 0,
            cost: Cost::default(),
            after_reading_workers: None,
            gauges: Gauges::default(),
            kind_counts: KindCounts::new(),
            state: None,
            activity: None,
            key_windows: BTreeMap::new(),
            assigned: Vec::new(),
            start,
            now: start,
            zxid: 1,
            tasks_zxid: 1,
            inbox: BTreeMap::new(),
            inbox_zxid: 1,
            unfinished: BTreeMap::new(),
            hints: BTreeMap::new(),
            finished: BTreeMap::new(),
            fired: BTreeSet::new(),
        };
        world.elect();
        world.run();
        world
    }

    pub fn now_ms(&self) -> i64 {
        START_MS + (self.now - self.start).as_millis() as i64
    }

    fn next_zxid(&mut self) -> i64 {
        self.zxid += 1;
        self.zxid
    }

    /// Replaces the master. The new one does nothing until the next [`run`](World::run).
    pub fn elect(&mut self) {
        let (zxid, time_ms) = (self.next_zxid(), self.now_ms());
        let previous = self.state.clone().map(|state| (state, time_ms));
        let election = Election {
            queue: "/q".into(),
            stamp: STAMP,
            zxid,
            time_ms,
            previous,
            activity: self.activity.clone(),
            host_ms: time_ms,
        };
        self.engine = Some(Engine::new(election, self.now));
    }

    /// The worker's node is `<name>@<name>`, unless the name has a nonce.
    pub fn add_worker(&mut self, name: &str, concurrency: usize) {
        self.add_worker_of("", name, concurrency);
    }

    pub fn add_worker_of(&mut self, kind: &str, name: &str, concurrency: usize) {
        let record =
            Some(WorkerRecord { concurrency, kind: kind.into(), format: FORMAT, ..WorkerRecord::default() });
        self.change_worker(name, |worker| worker.record = record);
    }

    pub fn change_worker(&mut self, name: &str, change: impl FnOnce(&mut Worker)) {
        let node = if name.contains('@') { name.to_owned() } else { format!("{name}@{name}") };
        change(self.workers.entry(node).or_default());
        self.fired.insert(Source::Workers);
    }

    pub fn change_settings(&mut self, change: impl FnOnce(&mut QueueSettings)) {
        change(&mut self.settings);
        self.fired.insert(Source::Settings);
    }

    pub fn change_tenants(&mut self, change: impl FnOnce(&mut TenantSettings)) {
        change(&mut self.tenants);
        self.fired.insert(Source::Settings);
    }

    pub fn send_event(&mut self, id: &str) {
        self.events.insert(id.to_owned());
        self.next_zxid();
        self.announce(Notice::of_jobs([id]));
    }

    fn read_job(&self, id: &str) -> Option<Job> {
        let mut job = self.jobs.get(id)?.clone();
        let has_ended =
            |child: &String| self.jobs.get(child).is_none_or(|child| child.record.state.is_finished());
        if job
            .record
            .awaits
            .as_ref()
            .is_some_and(|awaits| self.events.contains(id) || awaits.jobs.iter().any(has_ended))
        {
            Arc::make_mut(&mut job.record).wake();
        }
        Some(job)
    }

    pub fn refuse_submission(&mut self) {
        self.refused_submissions += 1;
        self.fired.insert(Source::Workers);
    }

    fn announce(&mut self, notice: Notice) {
        let (id, data) = notice.encode();
        self.create_entry(&id, data.into());
    }

    fn create_entry(&mut self, id: &str, data: Bytes) {
        let stat = Stat { czxid: self.zxid, ctime: self.now_ms(), ..Stat::default() };
        self.inbox.insert(format!("{id}@{:x}", self.zxid), (data, stat));
        self.inbox_zxid = self.zxid;
        self.fired.insert(Source::Inbox);
    }

    pub fn submit(&mut self, id: &str, record: Record) {
        self.submit_alike([id.to_owned()], &record);
    }

    /// Submits jobs in one transaction. If they are several, the record must have no rules but a kind.
    pub fn submit_alike(&mut self, ids: impl IntoIterator<Item = String>, record: &Record) {
        let (ids, zxid, time_ms) = (Vec::from_iter(ids), self.next_zxid(), self.now_ms());
        let stat = Stat { czxid: zxid, mzxid: zxid, ctime: time_ms, mtime: time_ms, ..Stat::default() };
        for (id, position) in ids.iter().zip(positions(ids.iter().map(String::as_str))) {
            self.jobs.insert(
                id.clone(),
                Job::new(id, record.clone().at_position(position), stat, JobKind::Regular),
            );
        }
        self.tasks_zxid = zxid;
        let mut notice = Notice::of_jobs(&ids);
        notice.are_alike = ids.len() > 1;
        self.announce(notice);
    }

    fn store(&mut self, id: &str, mut next: Record) -> Job {
        let (mzxid, mtime, old) = (self.next_zxid(), self.now_ms(), &self.jobs[id]);
        let stat = Stat { mzxid, mtime, version: old.stat.version + 1, ..old.stat };
        if let Some(Assignment { worker, node }) = old.record.running() {
            self.workers.get_mut(&**worker).map(|worker| worker.nodes.remove(&**node));
        }
        next.bytes = next.state.is_finished().then_some(self.result_bytes);
        let job = Job::new(id.to_owned(), next, stat, JobKind::Regular);
        self.jobs.insert(id.to_owned(), job.clone());
        job
    }

    /// Changes a job as a worker or a client does.
    pub fn change(&mut self, id: &str, change: impl FnOnce(&Record) -> Record) {
        let (old, mut notice) = (self.jobs[id].clone(), Notice::default());
        match self.store(id, change(&old.record)).record.state {
            JobState::Succeeded => {
                notice.successes.push(Success(id.into(), old.stat.mzxid, self.result_bytes as u32, 0))
            }
            state => notice.add(&old, Some(state)),
        }
        self.announce(notice);
    }

    /// Ends an attempt as a worker in another language does.
    pub fn report(&mut self, id: &str, token: i64, outcome: &str) {
        if let Some(Assignment { worker, node }) =
            self.jobs[id].record.running().filter(|_| self.jobs[id].stat.mzxid == token)
        {
            self.workers.get_mut(&**worker).map(|worker| worker.nodes.remove(&**node));
        }
        self.next_zxid();
        self.create_entry(id, format!("{{\"token\":{token},\"outcome\":\"{outcome}\"}}\nresult").into());
    }

    /// Changes a job as the master does.
    fn transition(&mut self, job: Job, next: Record) -> Input {
        assert_eq!(
            (job.stat.mzxid, job.stat.version),
            (self.jobs[&*job.id].stat.mzxid, self.jobs[&*job.id].stat.version)
        );
        let state = self.store(&job.id, next).record.state;
        if state.is_finished() {
            let mut notice = Notice::default();
            notice.add(&job, Some(state));
            self.announce(notice);
        }
        Input::JobChanged(job.id, Outcome::Applied)
    }

    /// Makes the master read the workers before it hears of the new entries.
    pub fn delay_inbox_event(&mut self) {
        self.fired = BTreeSet::from([Source::Workers]);
    }

    pub fn delete_by_hand(&mut self, id: &str) {
        self.jobs.remove(id);
        self.tasks_zxid = self.next_zxid();
    }

    /// Runs the master until it waits, and returns the assignments since the last call.
    pub fn run(&mut self) -> Vec<(String, String)> {
        self.run_for(Duration::ZERO)
    }

    pub fn run_for(&mut self, time: Duration) -> Vec<(String, String)> {
        let (end, mut inputs, mut is_reading) = (self.now + time, Vec::new(), false);
        for _ in 0..1_000_000 {
            if !is_reading {
                inputs.extend(std::mem::take(&mut self.fired).into_iter().map(Input::Changed));
            }
            work::VISITS.set(0);
            let step = self.engine.as_mut().expect("a master").step(self.now, inputs);
            self.cost.visits += work::VISITS.get();
            self.cost.most_visits_per_step = self.cost.most_visits_per_step.max(work::VISITS.get());
            is_reading = matches!(step, Step::Read(_));
            inputs = match step {
                Step::Read(reads) => reads.into_iter().map(|read| self.read(read)).collect(),
                Step::Write(writes) => {
                    let saved = writes.state.map(|state| {
                        self.state = Some(state);
                        Input::StateWritten(Some(self.now_ms()))
                    });
                    let read = (!writes.reads.is_empty()).then(|| self.read(Read::Jobs(writes.reads)));
                    let written = writes.writes.into_iter().filter_map(|w| self.write(w));
                    saved.into_iter().chain(written).chain(read).collect()
                }
                Step::Wait(until) if until > end => {
                    self.now = end;
                    return std::mem::take(&mut self.assigned);
                }
                Step::Wait(until) => {
                    self.now = self.now.max(until);
                    Vec::new()
                }
                Step::Resign(_) => panic!("the master has resigned"),
            };
        }
        panic!("the master never waits");
    }

    /// Runs a new master until it first decides on writes. It is of no use afterwards.
    pub fn run_until_it_writes(&mut self) {
        let mut inputs = Vec::new();
        while let Step::Read(reads) = self.engine.as_mut().expect("a master").step(self.now, inputs) {
            inputs = reads.into_iter().map(|read| self.read(read)).collect();
        }
    }

    fn read(&mut self, read: Read) -> Input {
        fn parse<T: serde::de::DeserializeOwned>(data: &Bytes) -> T {
            serde_json::from_slice(data).unwrap()
        }
        let catalog_nodes = self.unfinished.len() + self.finished.len();
        match read {
            Read::Catalog => Input::Catalog {
                unfinished: self.unfinished.keys().copied().collect(),
                hints: self.hints.keys().copied().collect(),
                finished: self.finished.iter().map(|(key, page)| (key.clone(), parse(&page.0))).collect(),
                nodes: catalog_nodes,
            },
            Read::Unfinished(numbers) => {
                let page =
                    |number| (number, parse(&self.unfinished[&number]), self.hints.get(&number).map(parse));
                Input::Unfinished(numbers.into_iter().map(page).collect())
            }
            Read::Settings => Input::Settings(SettingsRead {
                settings: Some(self.settings),
                tenants: Some(self.tenants.clone()),
                version: Some(0),
                is_held: false,
                is_too_new: false,
            }),
            Read::Schedules => Input::Schedules(Some(Vec::new())),
            Read::Workers => {
                let mut read = WorkersRead {
                    registered: BTreeMap::new(),
                    dead: BTreeMap::new(),
                    is_reserve_released: self.released_pieces > 0,
                    refused_submissions: self.refused_submissions,
                };
                for (node, Worker { record, condition, stopping, nodes }) in &self.workers {
                    let (grants, jobs) =
                        nodes.iter().map(|node| (node.clone(), Name::new(without_nonce(node)))).unzip();
                    let directory =
                        WorkerDirectory { condition: *condition, grants, jobs, stopping: stopping.clone() };
                    match record {
                        Some(record) => {
                            drop(read.registered.insert(node.clone(), (Ok(record.clone()), directory)))
                        }
                        None => drop(read.dead.insert(node.clone(), directory)),
                    }
                }
                self.after_reading_workers.take().into_iter().for_each(|change| change(self));
                Input::Workers(read)
            }
            Read::Inbox { with_census } => Input::Inbox {
                entries: self.inbox.keys().cloned().collect(),
                stat: Stat { pzxid: self.inbox_zxid, ..Stat::default() },
                census: with_census.then_some(Census {
                    cancellations: 0,
                    tasks_before: self.jobs.len(),
                    tasks_after: self.jobs.len(),
                    tasks_zxid: self.tasks_zxid,
                    catalog_nodes,
                }),
            },
            Read::Jobs(ids) => {
                self.cost.records_read += ids.len() as u64;
                let jobs = ids.iter().map(|id| (id.clone(), self.read_job(id))).collect();
                Input::Jobs { jobs, has_plain_tasks: false }
            }
            Read::Notices(names) => {
                let read = |name: &String| {
                    self.inbox.get(name).map(|(data, stat)| (Notice::decode(data).unwrap(), *stat))
                };
                Input::Notices(names.iter().map(|name| (name.clone(), read(name))).collect())
            }
            Read::Dependencies(ids) => {
                Input::Dependencies(ids.iter().map(|id| (id.clone(), self.jobs.get(id).cloned())).collect())
            }
            Read::Pages(pages) => Input::Pages(
                pages.iter().map(|key| (key.clone(), decode_entries(&self.finished[key].1))).collect(),
            ),
            Read::Expiring(keys) => {
                let load = |id: &str| Some(Expiring { job: self.jobs.get(id)?.clone(), needed: None });
                Input::Expiring(keys.iter().map(|key| (key.clone(), load(&key.id))).collect())
            }
            Read::KeyWindows(digests) => {
                let digests = digests.unwrap_or_else(|| self.key_windows.keys().copied().collect());
                let read = |digest| {
                    (
                        digest,
                        self.key_windows.get(&digest).map(|(data, mtime)| KeyWindow::decode(data, *mtime)),
                    )
                };
                Input::KeyWindows(digests.into_iter().map(read).collect())
            }
            Read::Tasks => {
                self.cost.listings_of_tasks += 1;
                Input::Tasks(Some(self.jobs.keys().cloned().collect()))
            }
        }
    }

    fn write(&mut self, write: Write) -> Option<Input> {
        Some(match write {
            Write::Flush { changes, activity, .. } => {
                self.activity = activity.or(self.activity.take());
                changes.iter().for_each(|change| self.change_catalog(change));
                let (undeletable, outcome) = (Vec::new(), Outcome::Applied);
                Input::Flushed(Flushed { applied: changes, undeletable, outcome })
            }
            Write::Activity(activity) => {
                self.activity = Some(activity);
                return None;
            }
            Write::DeleteKeyWindows(digests) => {
                digests.iter().for_each(|digest| drop(self.key_windows.remove(digest)));
                return None;
            }
            Write::Assign { pairs, windows } => {
                for window in windows.into_values().filter(|_| !self.is_full) {
                    let old = self.key_windows.insert(window.digest, (window.data, self.now_ms()));
                    assert_eq!(old.is_none(), window.is_new, "the master knows which windows exist");
                }
                Input::Assigned(pairs.into_iter().map(|pair| self.assign(pair)).collect())
            }
            Write::Change { job, next, .. } => self.transition(*job, *next),
            Write::Apply { job, report } => {
                let next = report.ending(&job.record);
                self.transition(*job, next)
            }
            Write::Revoke { job, cause, .. } => {
                let next = job.record.revoked(cause, true);
                self.transition(*job, next)
            }
            Write::Expire(jobs) => {
                jobs.iter().for_each(|expiring| self.delete_by_hand(&expiring.job.id));
                Input::Expired(jobs.iter().map(|job| (EntryKey::of(&job.job), Outcome::Applied)).collect())
            }
            Write::RemoveWorker(worker) => {
                self.workers.remove(&worker);
                Input::WorkerRemoved(worker, Outcome::Applied)
            }
            Write::Schedule(_) => unreachable!("there are no schedules"),
            Write::ReleaseReserve => {
                self.released_pieces += 1;
                return None;
            }
            Write::RestoreReserve => {
                let lacks_room = self.is_full || self.lacks_room_for_reserve;
                self.released_pieces *= usize::from(lacks_room);
                Input::ReserveRestored { lacks_room }
            }
            Write::KindCounts(counts) => {
                self.kind_counts = counts;
                return None;
            }
            Write::Metrics(gauges) => {
                self.gauges = gauges;
                return None;
            }
        })
    }

    fn assign(&mut self, Pair { job, worker, is_ahead, compensates, .. }: Pair) -> Assigned {
        let worker = worker.to_string();
        assert_eq!(job.stat, self.jobs[&*job.id].stat, "the master has the current record of {}", job.id);
        if self.is_full {
            return Assigned::JobUnavailable(job.id, Outcome::OutOfSpace);
        }
        self.cost.records_before_assignment.get_or_insert(self.cost.records_read);
        let (node, own) = (format!("{}@{:x}", job.id, self.zxid), self.workers.get_mut(&worker).unwrap());
        own.nodes.insert(node.clone());
        assert!(
            own.record.as_ref().is_some_and(|record| (own.nodes.len() > record.concurrency) == is_ahead),
            "{worker} has a slot"
        );
        self.assigned.push((job.id.to_string(), without_nonce(&worker).to_owned()));
        let mut next = job.record.assigned(Assignment { worker: worker.into(), node: node.into() });
        (next.is_ahead, next.compensates) = (is_ahead, next.compensates || compensates);
        Assigned::Applied(self.store(&job.id, next))
    }

    fn change_catalog(&mut self, change: &CatalogChange) {
        match change {
            CatalogChange::WriteUnfinished { number, jobs, hints } => {
                self.unfinished.insert(*number, jobs.clone());
                self.hints.extend(hints.clone().map(|hints| (*number, hints)));
            }
            CatalogChange::WriteFinished(page) => {
                self.finished.insert(page.key.clone(), (page.summary.clone(), page.entries.clone()));
            }
            CatalogChange::DeleteUnfinished(number) => drop(self.unfinished.remove(number)),
            CatalogChange::DeleteHints(number) => drop(self.hints.remove(number)),
            CatalogChange::DeleteFinished(key) => drop(self.finished.remove(key)),
            CatalogChange::DeleteInboxEntry { name: entry, .. } => drop(self.inbox.remove(entry)),
        }
    }
}
