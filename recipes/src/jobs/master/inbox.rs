//! The master's side of the inbox: reloads the jobs that clients and workers have changed.

use std::collections::BTreeSet;
use std::time::Duration;

use futures::future::{OptionFuture, try_join_all};
use tokio::time::Instant;

use super::{Term, Write};
use crate::Result;
use crate::jobs::format::record::{BATCHED, nonce, without_nonce};
use crate::jobs::store::arrivals::Arrivals;
use crate::jobs::store::{BATCH, INBOX, retrying};

/// Handled entries are deleted with the next assignment, so that both share a disk sync, or else after this time.
const DELETE_DELAY: Duration = Duration::from_millis(100);
/// Fewer entries wait for the next audit instead, because a write of their own would delay the next job.
const MIN_DELETE_BATCH: usize = 16;

#[derive(Default)]
pub(super) struct Inbox {
    pub arrivals: Arrivals,
    /// Entries that have been handled but not deleted.
    handled: BTreeSet<String>,
    /// Handled entries that the server refused to delete.
    undeletable: BTreeSet<String>,
    pub delete_at: Option<Instant>,
}

impl Inbox {
    /// The entries to delete now. The caller must pass them to [`Term::delete_entries`].
    pub fn take_handled(&mut self, is_writing: bool) -> Vec<String> {
        let is_due =
            self.handled.len() >= 10 * BATCH || self.delete_at.is_some_and(|due| due <= Instant::now());
        if !is_writing && !is_due {
            return Vec::new();
        }
        self.delete_at = None;
        std::mem::take(&mut self.handled).into_iter().collect()
    }

    pub fn add_undeletable(&mut self, entries: Vec<String>) {
        self.undeletable.extend(entries);
    }
}

impl Term {
    pub(super) async fn read_inbox(&mut self) -> Result<()> {
        let (store, announced) = (&self.store, self.inbox.arrivals.take());
        let ids = self.job_ids(&announced);
        let prefetch_acl = OptionFuture::from((!ids.is_empty()).then(|| store.prefetch_acl()));
        let (listing, jobs, _) = tokio::join!(store.watch_children(&[INBOX]), store.jobs(&ids), prefetch_acl);
        let (mut entries, stat, changed) = listing?;
        self.watches.inbox = Some(changed);
        self.inbox.arrivals.listed(&entries);
        self.update_index(&ids, jobs?).await;
        let inbox = &mut self.inbox;
        if !inbox.undeletable.is_empty() {
            let listed: BTreeSet<&String> = entries.iter().collect();
            inbox.undeletable.retain(|entry| listed.contains(entry));
        }
        entries.retain(|entry| !inbox.handled.contains(entry) && !inbox.undeletable.contains(entry));
        self.load(&self.job_ids(entries.iter().filter(|entry| !announced.contains(*entry)))).await?;
        self.index.order.advance_horizon(stat.pzxid);
        self.inbox.handled.extend(entries);
        // Once the inbox's counter is exhausted, only deletions advance `pzxid`, and with it the horizon.
        let batch_min = if stat.next_sequence() == i32::MAX { 1 } else { MIN_DELETE_BATCH };
        if self.inbox.handled.len() >= batch_min {
            self.inbox.delete_at.get_or_insert_with(|| Instant::now() + DELETE_DELAY);
        }
        Ok(())
    }

    /// Deletes inbox entries, and returns those that cannot be deleted.
    pub(super) async fn delete_entries(&self, entries: &[String]) -> Result<Vec<String>> {
        let batches = entries.chunks(BATCH).map(async |batch| {
            if self.delete_entry_batch(batch).await? == Write::Applied {
                return Ok(Vec::new());
            }
            let writes = try_join_all(batch.chunks(1).map(|entry| self.delete_entry_batch(entry))).await?;
            let refused = batch.iter().zip(writes).filter(|(_, write)| *write == Write::Refused);
            Ok::<_, crate::RecipeError>(refused.map(|(entry, _)| entry.clone()).collect())
        });
        Ok(try_join_all(batches).await?.concat())
    }

    async fn delete_entry_batch(&self, entries: &[String]) -> Result<Write> {
        let paths = || entries.iter().map(|entry| self.store.path(&[INBOX, entry]));
        let multi = || paths().fold(self.fenced(), |multi, path| multi.delete(&path, None));
        let result = retrying!(self.store, multi());
        match entries {
            [entry] => self.outcome(&self.store.path(&[INBOX, entry]), result),
            _ => self.classify(&result),
        }
    }

    /// The jobs that entries name, directly or by the nonces of their assignments.
    fn job_ids<'a>(&self, entries: impl IntoIterator<Item = &'a String>) -> Vec<String> {
        let (mut ids, mut nonces) = (Vec::new(), BTreeSet::new());
        for entry in entries {
            ids.push(without_nonce(entry).to_owned());
            nonces.extend(nonce(entry).split(BATCHED).skip(1));
        }
        if !nonces.is_empty() {
            let nodes = self.index.running().map(|(assignment, _)| assignment.node.as_str());
            let reported = nodes.filter(|node| nonces.contains(nonce(node).trim_end_matches(BATCHED)));
            ids.extend(reported.map(|node| without_nonce(node).to_owned()));
        }
        ids
    }
}
