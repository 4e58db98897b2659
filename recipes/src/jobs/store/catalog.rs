//! Reads the pages of the [catalog](crate::jobs::format::catalog), for clients and for the master.

use std::collections::{BTreeMap, BTreeSet};

use zk_client::{Result, Stat};

use super::{
    ENTRIES, FINISHED, INBOX, MASTER_EPOCH, MASTER_EXT, MASTER_STATE, Store, TASKS, UNFINISHED, Unreadable,
    or_default,
};
use crate::jobs::format::catalog::{
    Entries, EntryKey, LISTING_MAX, SMALL_QUEUE, Summary, UnfinishedPage, decode_entries,
};
use crate::jobs::format::inbox;
use crate::jobs::format::master_state::{MasterState, Stamp};
use crate::jobs::format::record::{Job, without_nonce};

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
        self.directory_above(SMALL_QUEUE).await
    }

    /// Like [`directory`](Store::directory), and lists a queue of up to `jobs` in any case.
    pub async fn directory_above(&self, jobs: usize) -> Result<Directory> {
        let [tasks, state] = [TASKS, MASTER_STATE].map(|node| self.path(&[node]));
        let Some(tasks) = self.synced().stat(&tasks).await? else { return Ok(Directory::default()) };
        let count = tasks.num_children.unsigned_abs() as usize;
        if count > jobs {
            let stamp = async { or_default(self.stamp(&tasks).await) };
            let (stamp, state) = tokio::try_join!(stamp, self.json::<MasterState>(&state))?;
            let is_current = stamp.is_some() && state.catalog == stamp;
            if is_current || count > LISTING_MAX {
                let read = or_default(self.read_directory().await.map(Some))?;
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
        // In this order, an election between the reads cannot hide an earlier release's term.
        let (dir, epoch) = (self.stat(&dir).await?, self.stat(&epoch).await?);
        Ok(epoch.zip(dir).map(|(epoch, dir)| Stamp {
            queue: tasks.czxid,
            earlier_terms: epoch.version.wrapping_sub(dir.version),
        }))
    }

    /// A job moves from the inbox to the unfinished pages, and then to the finished ones. Reading them in that order misses none.
    async fn read_directory(&self) -> Result<Directory> {
        let inbox = self.list(&[INBOX]).await?;
        let mut unfinished: BTreeMap<_, _> =
            self.unfinished_pages(Unreadable::Fails).await?.into_values().flatten().collect();
        unfinished.extend(inbox.iter().map(|entry| (without_nonce(entry).to_owned(), i64::MAX)));
        let replaced = inbox.iter().filter_map(|entry| inbox::replaced(entry)).collect();
        Ok(Directory { unfinished, replaced, pages: self.finished_pages().await? })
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

    pub fn finished_page(&self, page: &EntryKey) -> String {
        self.path(&[FINISHED, &page.page_name()])
    }

    pub fn page_entries(&self, page: &EntryKey) -> String {
        self.path(&[FINISHED, &page.page_name(), ENTRIES])
    }

    /// Reads all pages of unfinished jobs, by their numbers.
    pub async fn unfinished_pages(&self, unreadable: Unreadable) -> Result<BTreeMap<u64, UnfinishedPage>> {
        let mut pages = BTreeMap::new();
        loop {
            let names = self.list(&[UNFINISHED]).await?;
            let numbers =
                names.iter().filter_map(|name| name.parse().ok().filter(|n: &u64| n.to_string() == *name));
            let numbers: Vec<u64> = numbers.filter(|number| !pages.contains_key(number)).collect();
            let paths: Vec<_> = numbers.iter().map(|number| self.unfinished_page(*number)).collect();
            let nodes = self.get_many(&paths, unreadable).await?;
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
