//! Reads the pages of the [catalog](crate::jobs::format::catalog), for clients and for the master.

use std::collections::{BTreeMap, BTreeSet};

use futures::future::try_join_all;
use zk_client::{Result, Stat};

use super::{
    ASSIGN, CANCELLATIONS, ENTRIES, FINISHED, HINTS, INBOX, MASTER, MASTER_EPOCH, MASTER_EXT, MASTER_STATE,
    Node, Store, TASKS, UNFINISHED, Unreadable, or_default,
};
use crate::jobs::format::catalog::{
    Entries, EntryKey, Hints, LISTING_MAX, SMALL_QUEUE, Summary, UnfinishedPage, decode_entries,
};
use crate::jobs::format::master_state::{MasterState, Stamp};
use crate::jobs::format::names::named_job;
use crate::jobs::format::notice::Notice;
use crate::jobs::format::record::Job;

/// Pages of unfinished jobs that a search reads in one round trip.
const PAGES_PER_READ: usize = 100;

/// A page of unfinished jobs with its number, and its hints if they were written with it.
pub(crate) type StoredPage = (u64, UnfinishedPage, Option<Hints>);

/// Where a client finds the jobs of a queue.
#[derive(Default)]
pub(crate) struct Directory {
    /// Every job that is on no page, and some that are, each with its `czxid` or a higher number.
    pub unfinished: BTreeMap<String, i64>,
    /// The pages of finished jobs, oldest first.
    pub pages: Vec<EntryKey>,
    /// Entries of those pages that no longer apply.
    pub replaced: BTreeSet<EntryKey>,
}

impl Store {
    /// Uses the catalog if the queue is large, unless the last master has not maintained it.
    pub async fn directory(&self) -> Result<Directory> {
        self.directory_above(SMALL_QUEUE, false).await
    }

    /// Like [`directory`](Store::directory), and lists a queue of up to `jobs` in any case. With `only_finished`, it may omit
    /// unfinished jobs.
    pub async fn directory_above(&self, jobs: usize, only_finished: bool) -> Result<Directory> {
        let [tasks, state] = [TASKS, MASTER_STATE].map(|node| self.path(&[node]));
        let Some(tasks) = self.synced().stat(&tasks).await? else { return Ok(Directory::default()) };
        let count = tasks.num_children.unsigned_abs() as usize;
        if count > jobs {
            let stamp = async { or_default(self.stamp(&tasks).await) };
            let (stamp, state) = tokio::try_join!(stamp, self.json::<MasterState>(&state))?;
            let is_current = stamp.is_some() && state.catalog == stamp;
            if is_current || count > LISTING_MAX {
                // A node that is no job is listed as failed.
                let skips_unfinished = only_finished && is_current && !state.has_foreign_nodes;
                let read = or_default(self.read_directory(skips_unfinished).await.map(Some))?;
                if let Some(directory) = read.filter(|directory| is_current || !directory.pages.is_empty()) {
                    return Ok(directory);
                }
            }
        }
        let unfinished = self.list(&[TASKS]).await?.into_iter().map(|id| (id, i64::MAX)).collect();
        Ok(Directory { unfinished, ..Directory::default() })
    }

    /// The stamp that a complete catalog has now, given the stat of `tasks`.
    pub async fn stamp(&self, tasks: &Stat) -> Result<Option<Stamp>> {
        let [epoch, dir] = [MASTER_EPOCH, MASTER_EXT].map(|node| self.path(&[node]));
        // In this order, an election between the reads cannot hide an invalidation.
        let (dir, epoch) = (self.stat(&dir).await?, self.stat(&epoch).await?);
        Ok(epoch.zip(dir).map(|(epoch, dir)| Stamp {
            queue: tasks.czxid,
            invalidations: epoch.version.wrapping_sub(dir.version),
        }))
    }

    /// A job moves from an entry to the unfinished pages, and then to the finished ones. Reading them in that order misses none.
    async fn read_directory(&self, skips_unfinished: bool) -> Result<Directory> {
        let notices = self.notices().await?;
        let pages = if skips_unfinished { BTreeMap::new() } else { self.unfinished_pages().await? };
        let mut unfinished: BTreeMap<_, _> =
            pages.into_values().flatten().map(|(id, czxid)| (id.into(), czxid)).collect();
        unfinished
            .extend(notices.iter().flat_map(|(notice, _)| notice.ids()).map(|id| (id.into(), i64::MAX)));
        let replaced = notices.iter().flat_map(|(notice, _)| notice.replaced()).collect();
        Ok(Directory { unfinished, replaced, pages: self.finished_pages().await? })
    }

    /// Reads these entries. One that is gone is `None`, and one that is unreadable or invalid says nothing.
    pub async fn read_notices(&self, names: &[String]) -> Result<Vec<Option<(Notice, Stat)>>> {
        let paths: Vec<_> = names.iter().map(|name| self.path(&[INBOX, name])).collect();
        let nodes = self.get_many(&paths, Unreadable::IsMissing).await?.into_iter().zip(names);
        let decode = |(data, stat): Node, entry: &String| {
            let warn = |error: &_| tracing::warn!(queue = self.name(), entry, %error, "ignoring the data of an entry");
            (Notice::decode(&data).inspect_err(warn).unwrap_or_default(), stat)
        };
        Ok(nodes.map(|(node, name)| node.map(|node| decode(node, name))).collect())
    }

    /// Reads all entries. The jobs of each include that in its name.
    pub async fn notices(&self) -> Result<Vec<(Notice, Stat)>> {
        let names = self.list(&[INBOX]).await?;
        let notices = self.read_notices(&names).await?.into_iter().zip(names).map(|(notice, name)| {
            let (mut notice, stat) = notice.unwrap_or_default();
            notice.jobs.extend(named_job(&name).map(Into::into));
            (notice, stat)
        });
        Ok(notices.collect())
    }

    /// The number of cancellations for whose entries the server had no room.
    pub async fn cancellations(&self) -> Result<u32> {
        let stat = or_default(self.stat(&self.path(&[CANCELLATIONS])).await)?;
        Ok(stat.map_or(0, |stat| stat.version.unsigned_abs()))
    }

    /// The running jobs and some others, without a read of the backlog.
    pub async fn directory_of_running(&self) -> Result<Directory> {
        let tasks = self.synced().stat(&self.path(&[TASKS])).await?;
        if tasks.is_none_or(|tasks| tasks.num_children.unsigned_abs() as usize <= SMALL_QUEUE) {
            return self.directory().await;
        }
        let workers = self.list(&[ASSIGN]).await?;
        let directories =
            try_join_all(workers.iter().map(|worker| self.worker_directory(worker)).collect::<Vec<_>>())
                .await?;
        let unfinished = directories
            .into_iter()
            .flat_map(|directory| directory.jobs)
            .map(|id| (id.into(), i64::MAX))
            .collect();
        Ok(Directory { unfinished, ..Directory::default() })
    }

    /// What the active master has saved.
    pub async fn master_state(&self) -> Result<Option<MasterState>> {
        let reads = self
            .synced()
            .get_many(&[MASTER, MASTER_STATE].map(|node| self.path(&[node])), Unreadable::IsMissing)
            .await?;
        let [Some((_, master)), Some((state, saved))] = &reads[..] else { return Ok(None) };
        Ok(serde_json::from_slice(state).ok().filter(|_| master.czxid < saved.mzxid))
    }

    /// The IDs of the unfinished jobs with a key that are no newer than `czxid`, and of some others, with the oldest first.
    pub async fn candidates_of_key(&self, key: &str, czxid: i64) -> Result<Vec<String>> {
        let mut jobs = Vec::new();
        if self.master_state().await?.and_then(|state| state.large_backlog()).is_none() {
            jobs.extend(self.directory().await?.unfinished.into_iter().map(|(id, czxid)| (czxid, id)));
        } else {
            let notices = self.notices().await?;
            jobs.extend(
                notices.into_iter().flat_map(|(notice, _)| notice.jobs).map(|id| (i64::MAX, id.into())),
            );
            for numbers in self.page_numbers(UNFINISHED).await?.chunks(PAGES_PER_READ) {
                for (_, names, hints) in self.stored_pages(numbers).await? {
                    let mut hints = hints.into_iter().flatten();
                    let names = names
                        .into_iter()
                        .filter(|_| hints.next().flatten().is_none_or(|hint| hint.key() == Some(key)));
                    jobs.extend(names.map(|(id, czxid)| (czxid, id.into())));
                }
            }
        }
        jobs.retain(|(other, _)| *other <= czxid || *other == i64::MAX);
        jobs.sort_unstable();
        Ok(jobs.into_iter().map(|(_, id)| id).collect())
    }

    /// Reads the unfinished jobs whose IDs `is_wanted` accepts.
    pub async fn unfinished_jobs(&self, is_wanted: impl Fn(&str) -> bool) -> Result<Vec<Job>> {
        let ids: Vec<_> = self.directory().await?.unfinished.into_keys().filter(|id| is_wanted(id)).collect();
        Ok(self
            .jobs(&ids)
            .await?
            .into_iter()
            .flatten()
            .filter(|job| !job.record.state.is_finished())
            .collect())
    }

    pub fn unfinished_page(&self, number: u64) -> String {
        self.path(&[UNFINISHED, &number.to_string()])
    }

    pub fn page_hints(&self, number: u64) -> String {
        self.path(&[HINTS, &number.to_string()])
    }

    pub fn finished_page(&self, page: &EntryKey) -> String {
        self.path(&[FINISHED, &page.page_name()])
    }

    pub fn page_entries(&self, page: &EntryKey) -> String {
        self.path(&[FINISHED, &page.page_name(), ENTRIES])
    }

    /// Lists the pages of unfinished jobs, or their hints, in ascending order.
    pub async fn page_numbers(&self, dir: &str) -> Result<Vec<u64>> {
        let names = self.list(&[dir]).await?;
        let numbers =
            names.iter().filter_map(|name| name.parse().ok().filter(|n: &u64| n.to_string() == *name));
        Ok(BTreeSet::from_iter(numbers).into_iter().collect())
    }

    /// A page that is missing or damaged is empty.
    pub async fn stored_pages(&self, numbers: &[u64]) -> Result<Vec<StoredPage>> {
        let paths =
            numbers.iter().flat_map(|number| [self.unfinished_page(*number), self.page_hints(*number)]);
        let nodes = self.get_many(&paths.collect::<Vec<_>>(), Unreadable::IsMissing).await?;
        let pages = numbers.iter().zip(nodes.chunks(2)).map(|(number, nodes)| {
            let Some((names, page)) = &nodes[0] else { return (*number, Vec::new(), None) };
            // Hints can outlive their page, whose number a later master may use again.
            let hints = nodes[1].as_ref().filter(|(_, hints)| hints.mzxid == page.mzxid);
            let hints = hints.and_then(|(hints, _)| serde_json::from_slice(hints).ok());
            (*number, serde_json::from_slice(names).unwrap_or_default(), hints)
        });
        Ok(pages.collect())
    }

    /// Reads all pages of unfinished jobs, by their numbers.
    async fn unfinished_pages(&self) -> Result<BTreeMap<u64, UnfinishedPage>> {
        let mut pages = BTreeMap::new();
        loop {
            let mut numbers = self.page_numbers(UNFINISHED).await?;
            numbers.retain(|number| !pages.contains_key(number));
            let paths: Vec<_> = numbers.iter().map(|number| self.unfinished_page(*number)).collect();
            let nodes = self.get_many(&paths, Unreadable::Fails).await?;
            // The jobs of a page that has just been deleted may be on a new one.
            let is_complete = nodes.iter().all(Option::is_some);
            for (number, node) in numbers.into_iter().zip(nodes) {
                pages.insert(
                    number,
                    node.and_then(|(data, _)| serde_json::from_slice(&data).ok()).unwrap_or_default(),
                );
            }
            if is_complete {
                return Ok(pages);
            }
        }
    }

    /// Lists the pages of finished jobs, oldest first.
    pub async fn finished_pages(&self) -> Result<Vec<EntryKey>> {
        let names = self.list(&[FINISHED]).await?;
        let mut pages: Vec<_> = names.iter().filter_map(|name| EntryKey::from_page_name(name)).collect();
        pages.sort_unstable();
        Ok(pages)
    }

    /// A page that is missing or damaged is empty.
    pub async fn summaries(&self, pages: &[EntryKey], unreadable: Unreadable) -> Result<Vec<Summary>> {
        let paths: Vec<_> = pages.iter().map(|page| self.finished_page(page)).collect();
        let nodes = self.get_many(&paths, unreadable).await?.into_iter();
        Ok(nodes
            .map(|node| node.and_then(|(data, _)| serde_json::from_slice(&data).ok()).unwrap_or_default())
            .collect())
    }

    /// A page that is missing or damaged is empty.
    pub async fn entries(&self, pages: &[EntryKey], unreadable: Unreadable) -> Result<Vec<Entries>> {
        let paths: Vec<_> = pages.iter().map(|page| self.page_entries(page)).collect();
        let nodes = self.get_many(&paths, unreadable).await?.into_iter();
        Ok(nodes.map(|node| node.map(|(data, _)| decode_entries(&data)).unwrap_or_default()).collect())
    }
}
