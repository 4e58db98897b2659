//! Decides which shards there are, and what must change so that each has one replica.

use std::collections::{BTreeMap, BTreeSet};

use super::nodes::Names;
use super::shares::{Replica, Shares};

/// The set that `Partitioner::set_items` stores.
pub(super) enum Items {
    None,
    Stored(Names),
    Invalid,
}

pub(super) struct Situation<'a> {
    pub replicas: Vec<Replica<'a>>,
    pub items: &'a Items,
    /// By their digests.
    pub lists: &'a BTreeMap<String, Names>,
    pub added: &'a Names,
    pub removed: &'a Names,
    /// For each moved shard, the name of its replica and the version of its node.
    pub pins: BTreeMap<&'a str, (&'a str, i32)>,
}

/// Replicas are given by their names.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Change {
    /// A new shard comes from no replica, and a removed one goes to none.
    Move {
        shard: String,
        from: Option<String>,
        to: Option<String>,
    },
    /// Two planners have given the shard to different replicas.
    DropCopy {
        shard: String,
        from: String,
        keeper: String,
    },
    DeleteShare(String),
    DeletePin(String, i32),
    DeleteList(String),
}

impl<'a> Situation<'a> {
    /// The digest of the list of the newest ready replica that has one, or of the oldest while none is ready.
    fn authority(&self) -> Option<&String> {
        let rank = |replica: &&Replica<'_>| match replica.report.is_ready {
            true => (true, replica.started),
            false => (false, -replica.started),
        };
        let listing =
            self.replicas.iter().filter(|replica| replica.is_staying() && replica.report.list.is_some());
        listing.max_by_key(rank)?.report.list.as_ref()
    }

    fn assigned(&self) -> impl Iterator<Item = &'a String> {
        self.replicas.iter().flat_map(|replica| replica.shards)
    }

    /// All shards that are to run.
    pub fn shards(&self) -> BTreeSet<&'a str> {
        let has_shards = self.assigned().next().is_some();
        let listed: Vec<_> = match (self.items, self.authority().map(|digest| self.lists.get(digest))) {
            (Items::Stored(items), _) => items.iter().collect(),
            (Items::Invalid, _) if has_shards => self.assigned().collect(),
            (_, Some(Some(list))) => list.iter().collect(),
            // The replica is about to store its list again.
            (_, Some(None)) => self.assigned().collect(),
            // An empty list never applies, so the last ones stay.
            (_, None) => self.lists.values().flatten().collect(),
        };
        let all = listed.into_iter().chain(self.added);
        all.filter(|shard| !self.removed.contains(*shard)).map(String::as_str).collect()
    }

    /// Repeating this with the changes applied soon yields none.
    pub fn changes(&self) -> Vec<Change> {
        let (wanted, mut changes) = (self.shards(), Vec::new());
        // Drained replicas serve as long as there are no others.
        let has_others = self.replicas.iter().any(Replica::accepts_shards);
        let is_taker = |replica: &&Replica<'_>| replica.is_staying() && !(replica.is_drained && has_others);
        let (takers, givers): (Vec<_>, Vec<_>) = self.replicas.iter().partition(is_taker);
        let mut owners = BTreeMap::<&str, &Replica<'_>>::new();
        for replica in takers.iter().chain(&givers) {
            for shard in replica.shards {
                let from = || replica.name.to_owned();
                if !wanted.contains(shard.as_str()) {
                    changes.push(Change::Move { shard: shard.clone(), from: Some(from()), to: None });
                } else if let Some(keeper) = owners.get(shard.as_str()) {
                    changes.push(Change::DropCopy {
                        shard: shard.clone(),
                        from: from(),
                        keeper: keeper.name.into(),
                    });
                } else {
                    owners.insert(shard, replica);
                }
            }
        }
        let mut pins = BTreeMap::new();
        for (shard, (name, version)) in &self.pins {
            let holds = |replica: &&Replica<'_>| {
                replica.name == *name && !replica.report.failing.contains_key(*shard)
            };
            match takers.iter().position(holds).filter(|_| wanted.contains(shard)) {
                Some(taker) => drop(pins.insert(*shard, taker)),
                None => changes.push(Change::DeletePin(shard.to_string(), *version)),
            }
        }
        if !takers.is_empty() {
            let planned = Shares::plan(&takers, &wanted, &owners, &pins);
            assert_eq!(planned.len(), wanted.len(), "each shard has one replica");
            for (shard, to) in planned {
                let from = owners.get(shard).map(|owner| owner.name);
                if from != Some(to) {
                    let (shard, from) = (shard.to_owned(), from.map(str::to_owned));
                    changes.push(Change::Move { shard, from, to: Some(to.to_owned()) });
                }
            }
        }
        let dead = givers
            .iter()
            .filter(|replica| !replica.is_alive && (!takers.is_empty() || replica.shards.is_empty()));
        changes.extend(dead.map(|replica| Change::DeleteShare(replica.name.to_owned())));
        changes.extend(self.obsolete());
        changes
    }

    /// The lists that no replica has, once another applies.
    fn obsolete(&self) -> Vec<Change> {
        let has_successor = self.authority().is_some_and(|digest| self.lists.contains_key(digest));
        let digests = self.replicas.iter().filter(|replica| replica.is_alive);
        let digests = BTreeSet::from_iter(digests.filter_map(|replica| replica.report.list.as_ref()));
        let lists = self.lists.keys().filter(|digest| has_successor && !digests.contains(digest));
        lists.cloned().map(Change::DeleteList).collect()
    }
}

#[cfg(test)]
mod tests;
