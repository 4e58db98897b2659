//! Lists and counts jobs. In a large queue, the catalog says which records to read.

use std::collections::{BTreeMap, BTreeSet, BinaryHeap, HashSet};
use std::time::Duration;

use futures::future::try_join_all;
use futures::{StreamExt, TryStreamExt, stream};
use jiff::Timestamp;

use super::JobQueue;
use crate::jobs::error::{Result, validate_name};
use crate::jobs::format::activity::StoredActivity;
use crate::jobs::format::catalog::{Entry, EntryKey, SMALL_QUEUE, Summary};
use crate::jobs::format::json::is_default;
use crate::jobs::format::master_state::{Backlog, MasterState};
use crate::jobs::format::record::{Job, JobKind};
use crate::jobs::format::rules::Sequence;
use crate::jobs::store::catalog::Directory;
use crate::jobs::store::{ACTIVITY, BATCH, KINDS, MASTER_STATE, TASKS, Unreadable, or_default};
use crate::jobs::{JobState, JobStatus, KindStats, MAX_SHARDS, QueueActivity, shard_id};

const JOBS_PER_READ: usize = 1000;
const PAGES_PER_READ: usize = 8;
/// The last pages, from which [`QueueStats::durations_ms`] is taken.
const DURATION_PAGES: usize = 40;

/// The figures of a queue, from [`JobQueue::stats`].
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct QueueStats {
    /// Pending jobs whose delay or backoff has not ended.
    pub delayed: u64,
    /// The other pending jobs.
    pub pending: u64,
    /// Running jobs.
    pub running: u64,
    /// Retained jobs that have succeeded.
    pub succeeded: u64,
    /// Retained jobs that have failed, and nodes that are not jobs.
    pub failed: u64,
    /// Retained jobs that were cancelled.
    pub cancelled: u64,
    /// The memory that the finished jobs take on a server, as a [`RetentionLimit`](crate::jobs::RetentionLimit) counts it.
    pub retained_bytes: u64,
    /// The longest current wait for a worker. While the queue has a master, a wait for a key, a dependency or a rate does not count.
    pub longest_wait: Duration,
    /// The run times of the successful jobs among about the last 10,000 that have finished, in ascending order.
    pub durations_ms: Vec<u64>,
    /// Whether the server refuses assignments or results for lack of space.
    pub out_of_space: bool,
    /// The unfinished jobs by [kind](crate::jobs::Job::KIND). It is empty if none of them has one.
    pub kinds: BTreeMap<String, KindStats>,
}

impl QueueStats {
    fn kind_of(&mut self, job: &Job) -> &mut KindStats {
        self.kinds.entry(job.record.rules().kind.to_string()).or_default()
    }

    fn add(&mut self, summary: &Summary) {
        self.succeeded += summary.count(JobState::Succeeded);
        self.failed += summary.count(JobState::Failed);
        self.cancelled += summary.count(JobState::Cancelled);
        self.retained_bytes = self.retained_bytes.saturating_add(summary.bytes);
    }
}

/// # Listing jobs
///
/// No listing is an atomic snapshot. In a queue of more than 1,000 jobs, one that was created without an entry in `changes` appears only
/// when the master has found it.
impl<P: 'static, R: 'static> JobQueue<P, R> {
    /// Lists all retained jobs in submission order, at the cost of one read each.
    pub async fn list(&self) -> Result<Vec<JobStatus>> {
        self.list_newest(usize::MAX, None, |_| true).await
    }

    /// Lists the `limit` most recently submitted jobs that are in `state`, if there is one, and that `matches` accepts. They are in
    /// submission order. It reads older finished jobs only as far as it needs them, and none in another state.
    pub async fn list_newest(
        &self,
        limit: usize,
        state: Option<JobState>,
        matches: impl Fn(&JobStatus) -> bool,
    ) -> Result<Vec<JobStatus>> {
        let mut directory = match state {
            Some(JobState::Running) => self.store.directory_of_running().await?,
            _ => self.store.directory_above(SMALL_QUEUE, state.is_some_and(JobState::is_finished)).await?,
        };
        if let Some(state) = state {
            directory.pages = self.pages_with(directory.pages, state).await?;
        }
        let matches = |job: &JobStatus| state.is_none_or(|state| job.state == state) && matches(job);
        Box::pin(self.search(directory, limit, state, matches)).await
    }

    /// Lists the jobs that `matches` accepts among the unfinished ones, and some others.
    pub(super) async fn list_unfinished(
        &self,
        matches: impl Fn(&JobStatus) -> bool,
    ) -> Result<Vec<JobStatus>> {
        let directory = Directory { pages: Vec::new(), ..self.store.directory().await? };
        Box::pin(self.search(directory, usize::MAX, None, matches)).await
    }

    async fn pages_with(&self, pages: Vec<EntryKey>, state: JobState) -> Result<Vec<EntryKey>> {
        let summaries = if state.is_finished() {
            self.store.summaries(&pages, Unreadable::Fails).await?
        } else {
            Vec::new()
        };
        Ok(pages
            .into_iter()
            .zip(summaries)
            .filter(|(_, summary)| summary.count(state) > 0)
            .map(|(page, _)| page)
            .collect())
    }

    /// Reads jobs in descending order of their `czxid`, until no unread one can be among the `limit` newest matches.
    async fn search(
        &self,
        Directory { unfinished, mut pages, .. }: Directory,
        limit: usize,
        state: Option<JobState>,
        matches: impl Fn(&JobStatus) -> bool,
    ) -> Result<Vec<JobStatus>> {
        let mut candidates: BinaryHeap<_> = unfinished.into_iter().map(|(id, czxid)| (czxid, id)).collect();
        let (mut seen, mut found) = (HashSet::new(), BTreeMap::<(Sequence, String), JobStatus>::new());
        // A job is submitted before it finishes, so the unread pages have no `czxid` above this.
        let mut unread_max = i64::MAX;
        loop {
            let oldest_found =
                found.keys().next().filter(|_| found.len() >= limit).map(|((czxid, _), _)| *czxid);
            let floor = oldest_found.max((!pages.is_empty()).then_some(unread_max));
            let next = std::iter::from_fn(|| {
                candidates.peek().filter(|(czxid, _)| Some(*czxid) >= floor)?;
                candidates.pop()
            });
            let ids: Vec<_> =
                next.map(|(_, id)| id).filter(|id| seen.insert(id.clone())).take(JOBS_PER_READ).collect();
            if !ids.is_empty() {
                let jobs = self.read_statuses(&ids).await?.into_iter().filter(|(_, job)| matches(job));
                found.extend(jobs.map(|(sequence, job)| ((sequence, job.id.clone()), job)));
                (limit..found.len()).for_each(|_| drop(found.pop_first()));
            } else if !pages.is_empty() && Some(unread_max) >= oldest_found {
                let last = pages.split_off(pages.len().saturating_sub(PAGES_PER_READ));
                unread_max = last[0].mzxid;
                let entries = self.store.entries(&last, Unreadable::Fails).await?.into_iter().flatten();
                let entries = entries.filter(|(_, entry)| state.is_none_or(|state| entry.state == state));
                candidates.extend(entries.map(|(key, entry)| (entry.czxid, key.id.to_string())));
            } else {
                return Ok(found.into_values().collect());
            }
        }
    }

    /// The IDs of all unfinished jobs, and of at least the `finished` most recently finished ones and as many failed ones. They
    /// are sorted, and may include jobs that are gone. It reads no record; [`list_by_id`](JobQueue::list_by_id) does.
    pub async fn list_ids(&self, finished: usize) -> Result<Vec<String>> {
        let Directory { unfinished, mut pages, .. } = self.store.directory().await?;
        let mut ids: BTreeSet<_> = unfinished.into_keys().collect();
        for only_failed in [false, true] {
            if only_failed {
                pages = self.pages_with(pages, JobState::Failed).await?;
            }
            let wanted = ids.len().saturating_add(finished);
            while ids.len() < wanted && !pages.is_empty() {
                let last = pages.split_off(pages.len().saturating_sub(PAGES_PER_READ));
                let entries = self.store.entries(&last, Unreadable::Fails).await?.into_iter().flatten();
                ids.extend(
                    entries
                        .filter(|(_, entry)| !only_failed || entry.state == JobState::Failed)
                        .map(|(key, _)| key.id.to_string()),
                );
            }
        }
        Ok(ids.into_iter().collect())
    }

    /// Like [`list`](JobQueue::list), but reads only the `limit` jobs whose IDs sort first.
    pub async fn list_at_most(&self, limit: usize) -> Result<Vec<JobStatus>> {
        let (ids, mut jobs) = (self.list_ids(usize::MAX).await?, Vec::new());
        let mut unread = &ids[..];
        while jobs.len() < limit && !unread.is_empty() {
            let next;
            (next, unread) = unread.split_at(unread.len().min(limit - jobs.len()));
            jobs.extend(self.read_statuses(next).await?);
        }
        jobs.sort_by_key(|(sequence, _)| *sequence);
        Ok(jobs.into_iter().map(|(_, job)| job).collect())
    }

    /// Like [`list`](JobQueue::list), but reads only these jobs, and omits those that do not exist. It does not
    /// `sync` first, so it suits a caller that learns of changes from watches.
    pub async fn list_by_id(&self, ids: &[String]) -> Result<Vec<JobStatus>> {
        let mut jobs = self.read_statuses(ids).await?;
        jobs.sort_by_key(|(sequence, _)| *sequence);
        Ok(jobs.into_iter().map(|(_, job)| job).collect())
    }

    async fn read_statuses(&self, ids: &[String]) -> Result<Vec<(Sequence, JobStatus)>> {
        let jobs: Vec<Job> = self.store.jobs(ids).await?.into_iter().flatten().collect();
        let describe = |job: Job| async move { Ok((job.sequence(), self.describe(job).await?)) };
        stream::iter(jobs).map(describe).buffered(BATCH).try_collect().await
    }

    /// Lists the retained [shards](crate::jobs::NewJob::shards) of the fan-out `id` by index, and then its final job.
    /// The list is empty if there is no such fan-out.
    pub async fn list_fan_out(&self, id: &str) -> Result<Vec<JobStatus>> {
        validate_name(id)?;
        let final_job = self.store.synced().job(id).await?;
        let count = final_job.and_then(|job| job.record.rules().after_shards);
        let shards = (0..count.unwrap_or(MAX_SHARDS)).map(|index| shard_id(id, index));
        let mut jobs = self.list_by_id(&shards.chain([id.to_owned()]).collect::<Vec<_>>()).await?;
        jobs.retain(|job| if job.id == id { job.after_shards.is_some() } else { job.shard.is_some() });
        Ok(jobs)
    }

    /// The number of retained jobs, in one read.
    pub async fn count(&self) -> Result<u64> {
        let tasks = self.store.synced().stat(&self.store.path(&[TASKS])).await?;
        Ok(tasks.map_or(0, |stat| stat.num_children.unsigned_abs().into()))
    }

    /// All outcomes so far, and those of each minute in the last hour.
    pub async fn activity(&self) -> Result<QueueActivity> {
        let store = &self.store;
        let [tasks, path] = [TASKS, ACTIVITY].map(|node| store.path(&[node]));
        // The master stores its count of an entry no later than it deletes that.
        let notices = or_default(store.notices().await)?;
        let (tasks, stored, cancellations) = tokio::try_join!(biased; store.stat(&tasks), store.json::<StoredActivity>(&path), store.cancellations())?;
        let mut stored = stored.of_queue(tasks.unwrap_or_default().czxid);
        stored.count_cancellations(cancellations);
        let StoredActivity { mut activity, zxid, .. } = stored;
        for (notice, stat) in
            notices.iter().filter(|(notice, stat)| stat.czxid > zxid && !is_default(&notice.outcomes()))
        {
            activity.count(notice.outcomes(), stat.ctime, Timestamp::now().as_millisecond());
        }
        Ok(activity)
    }

    /// Whether the server refuses assignments or results, because its tree is full or a quota is exceeded.
    pub async fn is_out_of_space(&self) -> Result<bool> {
        let (store, path) = (&self.store, self.store.path(&[MASTER_STATE]));
        let state = async { Ok(store.json::<MasterState>(&path).await?) };
        let (master, state, workers) = tokio::try_join!(self.master(), state, self.workers())?;
        Ok((master.is_some() && state.out_of_space) || workers.iter().any(|worker| worker.out_of_space))
    }

    /// Counts the jobs by state. It reads the unfinished ones, and a summary for every few hundred others. A job that the master has
    /// deleted may be counted for five more seconds. Times are compared with this host's clock.
    ///
    /// With more than 10,000 unfinished jobs, it returns the master's count instead, which can be five seconds old.
    pub async fn stats(&self) -> Result<QueueStats> {
        let (store, now_ms) = (&self.store, Timestamp::now().as_millisecond());
        let (mut stats, mut recent) = (QueueStats::default(), BTreeMap::new());
        let master = store.master_state().await?;
        // Only the master knows since when nothing else has held a job back.
        let counted_wait = master.as_ref().map(|state| Duration::from_millis(state.longest_wait_ms));
        let has_rate =
            master.is_some() && self.settings().await.is_ok_and(|settings| settings.rate.is_some());
        let directory = match master.and_then(|state| state.large_backlog()) {
            Some(Backlog { delayed, pending, running, foreign: failed }) => {
                let longest_wait = counted_wait.unwrap_or_default();
                let kinds = store.json(&store.path(&[KINDS])).await?;
                stats = QueueStats { delayed, pending, running, failed, longest_wait, kinds, ..stats };
                Directory { pages: store.finished_pages().await?, ..Directory::default() }
            }
            None => store.directory().await?,
        };
        for ids in Vec::from_iter(directory.unfinished.into_keys()).chunks(JOBS_PER_READ) {
            let mut jobs: Vec<_> = store.jobs(ids).await?.into_iter().flatten().collect();
            try_join_all(jobs.iter_mut().map(|job| store.measure(job)).collect::<Vec<_>>()).await?;
            for job in jobs {
                match (job.record.state, job.due_ms().unwrap_or(0)) {
                    _ if job.kind == JobKind::Foreign => stats.failed += 1,
                    (JobState::Pending, due_ms) if due_ms > now_ms => {
                        stats.delayed += 1;
                        stats.kind_of(&job).delayed += 1;
                    }
                    (JobState::Pending, due_ms) => {
                        let waited_ms = now_ms.saturating_sub(due_ms.max(job.stat.mtime)).max(0);
                        let may_be_blocked = has_rate
                            || job.record.rules().tenant.is_some()
                            || job.record.rules().key.is_some()
                            || job.record.rules().has_dependencies();
                        let limit = counted_wait.filter(|_| may_be_blocked).unwrap_or(Duration::MAX);
                        stats.longest_wait = stats
                            .longest_wait
                            .max(Duration::from_millis(waited_ms.unsigned_abs()).min(limit));
                        stats.pending += 1;
                        stats.kind_of(&job).pending += 1;
                    }
                    (JobState::Running, _) => {
                        stats.running += 1;
                        stats.kind_of(&job).running += 1;
                    }
                    _ => drop(recent.insert(EntryKey::of(&job), Entry::of(&job, job.stat.mtime))),
                }
            }
        }
        if stats.kinds.keys().all(String::is_empty) {
            stats.kinds.clear();
        }
        // The pages that may have these jobs too, or have jobs that were retried or deleted, are counted by their entries.
        let pages = directory.pages;
        let page_of = |key: &EntryKey| pages.partition_point(|page| page <= key).checked_sub(1);
        let last = pages.len().saturating_sub(DURATION_PAGES);
        let read: BTreeSet<_> =
            recent.keys().chain(&directory.replaced).filter_map(page_of).chain(last..pages.len()).collect();
        let first_timed = pages.get(last).filter(|_| last > 0).cloned();
        let (read, summarized): (Vec<_>, Vec<_>) =
            pages.into_iter().enumerate().partition(|(index, _)| read.contains(index));
        let [read, summarized] =
            [read, summarized].map(|pages| pages.into_iter().map(|(_, page)| page).collect::<Vec<_>>());
        let (entries, summaries, out_of_space) = tokio::try_join!(
            async { Ok(store.entries(&read, Unreadable::Fails).await?) },
            async { Ok(store.summaries(&summarized, Unreadable::Fails).await?) },
            self.is_out_of_space()
        )?;
        recent.extend(entries.into_iter().flatten().filter(|(key, _)| !directory.replaced.contains(key)));
        summaries.iter().chain([&Summary::of(&recent)]).for_each(|summary| stats.add(summary));
        let timed = recent
            .iter()
            .filter(|(key, entry)| entry.state == JobState::Succeeded && Some(*key) >= first_timed.as_ref());
        stats.durations_ms = timed.filter_map(|(_, entry)| entry.duration_ms).collect();
        stats.durations_ms.sort_unstable();
        Ok(QueueStats { out_of_space, ..stats })
    }
}
