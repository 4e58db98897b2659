//! The master's side of the inbox: finds the jobs that clients and workers have changed.

use std::collections::BTreeSet;

use zk_client::Stat;

use super::Engine;
use super::messages::Source;
use crate::jobs::format::inbox::{BATCHED, further_reports, replaced};
use crate::jobs::format::record::{nonce, without_nonce};

#[derive(Default)]
pub(super) struct Inbox {
    /// Entries whose jobs are read already, although no listing has shown them yet.
    announced: BTreeSet<String>,
    /// Entries that wait for a checkpoint.
    handled: BTreeSet<String>,
    /// Handled entries that the server refused to delete.
    undeletable: BTreeSet<String>,
    /// The version of the inbox's own node.
    version: Option<i32>,
    /// The newest write that the master has read, and what that was when the last listing began.
    newest_zxid: i64,
    listed_zxid: i64,
}

impl Inbox {
    pub fn note_write(&mut self, zxid: i64) {
        self.newest_zxid = self.newest_zxid.max(zxid);
    }

    pub fn begin_listing(&mut self) {
        self.listed_zxid = self.newest_zxid;
    }

    pub fn handled_count(&self) -> usize {
        self.handled.len()
    }

    pub fn handled(&self) -> impl Iterator<Item = &String> {
        self.handled.iter()
    }

    pub fn on_deleted(&mut self, entry: &str) {
        self.handled.remove(entry);
    }

    pub fn on_undeletable(&mut self, entry: String) {
        self.handled.remove(&entry);
        self.undeletable.insert(entry);
    }
}

impl Engine {
    pub(super) fn on_announced(&mut self, entries: BTreeSet<String>) {
        self.mark_jobs_of(&entries);
        self.inbox.announced.extend(entries);
        self.mark(Source::Inbox);
    }

    pub(super) fn on_inbox(&mut self, mut entries: Vec<String>, stat: Stat) {
        let inbox = &mut self.inbox;
        if !inbox.undeletable.is_empty() {
            let listed: BTreeSet<&String> = entries.iter().collect();
            inbox.undeletable.retain(|entry| listed.contains(entry));
        }
        entries.retain(|entry| !inbox.handled.contains(entry) && !inbox.undeletable.contains(entry));
        // `pzxid` stands still once the counter of the inbox is exhausted, and ignores the master's own writes.
        self.index.advance_horizon(stat.pzxid.max(inbox.listed_zxid));
        if inbox.version.replace(stat.version).is_some_and(|known| known != stat.version) {
            // The server had no space for the entries of some changes.
            self.stale_jobs.extend(self.index.jobs().map(|job| job.id.clone()));
        }
        let announced = std::mem::take(&mut self.inbox.announced);
        self.mark_jobs_of(entries.iter().filter(|entry| !announced.contains(*entry)));
        entries.iter().filter_map(|entry| replaced(entry)).for_each(|entry| self.finished.remove(entry));
        self.inbox.handled.extend(entries);
    }

    /// Marks the jobs that entries name, directly or by the nonces of their assignments.
    fn mark_jobs_of<'a>(&mut self, entries: impl IntoIterator<Item = &'a String>) {
        let mut nonces = BTreeSet::new();
        for entry in entries {
            self.stale_jobs.insert(without_nonce(entry).to_owned());
            nonces.extend(further_reports(entry));
        }
        if !nonces.is_empty() {
            let nodes = self.index.running().map(|(assignment, _)| assignment.node.as_str());
            let reported = nodes.filter(|node| nonces.contains(nonce(node).trim_end_matches(BATCHED)));
            self.stale_jobs.extend(reported.map(|node| without_nonce(node).to_owned()));
        }
    }
}
