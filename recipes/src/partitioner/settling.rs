//! Decides when the members of a party divide its items, and which of them count.
//!
//! They wait until the party has been stable for the time boundary, but for at most twice that long. While it keeps changing
//! after that, a node counts once it is as old. Every member sees a node appear at about the same time, so they agree.

use std::collections::{BTreeMap, BTreeSet};
use std::future::pending;
use std::time::Duration;

use tokio::time::{Instant, sleep_until};

use super::party::{Party, View};
use crate::error::Result;
use crate::internal::deadline::deadline_after;

pub(super) struct Settling {
    boundary: Duration,
    members: BTreeSet<String>,
    /// The nodes that do not count yet.
    newcomers: BTreeMap<String, Newcomer>,
    /// When the party will be stable, and when the wait for that ends regardless.
    unstable: Option<(Instant, Instant)>,
}

struct Newcomer {
    /// When it counts at the latest.
    counts_at: Instant,
    /// Its ID had another node when it appeared.
    is_restart: bool,
}

/// The ID follows the GUID in a node's name.
fn id(node: &str) -> &str {
    node.split_once('-').map_or(node, |(_, id)| id)
}

impl Settling {
    pub fn new(boundary: Duration) -> Self {
        Settling { boundary, members: BTreeSet::new(), newcomers: BTreeMap::new(), unstable: None }
    }

    /// Returns a view with valid items once the wait is over. Cancel safe.
    pub async fn settled(&mut self, party: &mut Party) -> Result<View> {
        loop {
            let view = party.wait_for(|view| view.has_valid_items).await?;
            self.observe(&view.members);
            let Some((stable_at, latest)) = self.unstable.filter(|(_, latest)| Instant::now() < *latest)
            else {
                return Ok(view);
            };
            tokio::select! {
                biased;
                changed = party.wait_for(|now| now.members != view.members) => drop(changed?),
                () = sleep_until(stable_at.min(latest)) => {}
            }
        }
    }

    /// Resolves when the items may have to be divided differently than for `view`. Cancel safe.
    pub async fn changed(&self, party: &mut Party, view: &View) -> Result<()> {
        let admission = async {
            match self.newcomers.values().map(|node| node.counts_at).min().zip(self.unstable) {
                Some((counts_at, (stable_at, _))) => sleep_until(counts_at.min(stable_at)).await,
                None => pending().await,
            }
        };
        tokio::select! {
            biased;
            changed = party.wait_for(|now| now.has_valid_items && now != view) => changed.map(drop),
            () = admission => Ok(()),
        }
    }

    /// The IDs that count. A newcomer does if it `has_share`, or members that saw it at different times would undo each other's
    /// stored assignments. That of a restart is the share of its predecessor, and proves nothing.
    pub fn ids(&self, has_share: impl Fn(&str) -> bool) -> Vec<String> {
        let counts = |node: &&String| {
            self.newcomers.get(*node).is_none_or(|new| !new.is_restart && has_share(id(node)))
        };
        // A member that has restarted has two nodes until its old session expires.
        BTreeSet::from_iter(self.members.iter().filter(counts).map(|node| id(node).to_owned()))
            .into_iter()
            .collect()
    }

    fn observe(&mut self, members: &BTreeSet<String>) {
        self.expire();
        if *members != self.members {
            let latest = deadline_after(self.boundary.saturating_mul(2));
            self.newcomers.retain(|node, _| members.contains(node));
            let known: BTreeSet<_> = self.members.iter().map(|node| id(node)).collect();
            let newcomer = |node: &String| {
                (node.clone(), Newcomer { counts_at: latest, is_restart: known.contains(id(node)) })
            };
            self.newcomers.extend(members.difference(&self.members).map(newcomer));
            self.unstable =
                Some((deadline_after(self.boundary), self.unstable.map_or(latest, |(_, latest)| latest)));
            self.members = members.clone();
            self.expire();
        }
    }

    fn expire(&mut self) {
        let now = Instant::now();
        self.unstable.take_if(|(stable_at, _)| now >= *stable_at);
        self.newcomers.retain(|_, node| self.unstable.is_some() && now < node.counts_at);
    }
}
