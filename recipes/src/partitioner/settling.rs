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
    /// The nodes that do not count yet, and when they will at the latest.
    newcomers: BTreeMap<String, Instant>,
    /// When the party will be stable, and when the wait for that ends regardless.
    unstable: Option<(Instant, Instant)>,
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
            match self.newcomers.values().min().zip(self.unstable) {
                Some((&counts_at, (stable_at, _))) => sleep_until(counts_at.min(stable_at)).await,
                None => pending().await,
            }
        };
        tokio::select! {
            biased;
            changed = party.wait_for(|now| now.has_valid_items && now != view) => changed.map(drop),
            () = admission => Ok(()),
        }
    }

    /// The IDs that count. Those that `has_share` do, or members that saw a node at different times would undo each other's
    /// stored assignments.
    pub fn ids(&self, has_share: impl Fn(&str) -> bool) -> Vec<String> {
        let ids =
            self.members.iter().map(|node| (node, node.split_once('-').map_or(node.as_str(), |(_, id)| id)));
        let counted = ids.filter(|(node, id)| !self.newcomers.contains_key(*node) || has_share(id));
        // A member that has restarted has two nodes until its old session expires.
        BTreeSet::from_iter(counted.map(|(_, id)| id.to_owned())).into_iter().collect()
    }

    fn observe(&mut self, members: &BTreeSet<String>) {
        self.expire();
        if *members != self.members {
            let latest = deadline_after(self.boundary.saturating_mul(2));
            self.newcomers.retain(|node, _| members.contains(node));
            self.newcomers.extend(members.difference(&self.members).map(|node| (node.clone(), latest)));
            self.unstable =
                Some((deadline_after(self.boundary), self.unstable.map_or(latest, |(_, latest)| latest)));
            self.members = members.clone();
            self.expire();
        }
    }

    fn expire(&mut self) {
        let now = Instant::now();
        self.unstable.take_if(|(stable_at, _)| now >= *stable_at);
        self.newcomers.retain(|_, counts_at| self.unstable.is_some() && now < *counts_at);
    }
}
