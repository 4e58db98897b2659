//! Watches on paths without a node.

use std::hash::BuildHasher;

use foldhash::fast::FixedState;
use hashbrown::HashTable;

use crate::engine::watch::entry::Watchers;
use crate::engine::watch::slab::Slab;
use crate::model::relocation::{Occupant, Relocatable, Relocation};

#[derive(Debug, Default)]
pub(in crate::engine::watch) struct PathWatches {
    pub(in crate::engine::watch) slots: Slab<PathSlot>,
    index: HashTable<u32>,
    hash: FixedState,
    /// The length of all paths.
    bytes: u64,
    relocation: Relocation,
}

#[derive(Debug)]
pub(in crate::engine::watch) struct PathSlot {
    pub(in crate::engine::watch) path: Box<str>,
    pub(in crate::engine::watch) watchers: Watchers,
}

impl PathWatches {
    pub(super) fn with_hasher(hash: FixedState) -> Self {
        PathWatches { hash, ..PathWatches::default() }
    }

    pub(super) fn len(&self) -> usize {
        self.index.len()
    }

    pub(super) fn capacity(&self) -> usize {
        self.index.capacity()
    }

    pub(super) fn shrink_to(&mut self, capacity: usize) {
        let PathWatches { slots, index, hash, .. } = self;
        index.shrink_to(capacity, |&id| hash.hash_one(&*slots.get(id).path));
    }

    pub(super) fn find(&self, path: &str) -> Option<u32> {
        if self.index.is_empty() {
            return None;
        }
        let found = self.index.find(self.hash.hash_one(path), |&id| &*self.slots.get(id).path == path);
        found.copied()
    }

    pub(super) fn insert(&mut self, path: &str, watchers: Watchers) -> u32 {
        let id = self.slots.insert(PathSlot { path: path.into(), watchers });
        self.bytes += path.len() as u64;
        let PathWatches { slots, index, hash, .. } = self;
        index.insert_unique(hash.hash_one(path), id, |&id| hash.hash_one(&*slots.get(id).path));
        id
    }

    pub(super) fn remove(&mut self, id: u32) -> Watchers {
        let slot = self.slots.remove(id);
        if let Ok(entry) = self.index.find_entry(self.hash.hash_one(&*slot.path), |&other| other == id) {
            entry.remove();
        }
        self.bytes -= slot.path.len() as u64;
        self.relocation = self.relocation.removed(self, slot.path.len() as u64);
        slot.watchers
    }
}

impl Relocatable for PathWatches {
    fn slot_count(&self) -> usize {
        self.slots.capacity()
    }

    fn total_bytes(&self) -> u64 {
        self.bytes
    }

    fn occupant(&self, slot: usize) -> Occupant {
        self.slots
            .find(slot as u32)
            .map_or(Occupant::Nothing, |slot| Occupant::Movable(slot.path.len() as u64))
    }

    fn relocate(&mut self, slot: usize) {
        let slot = self.slots.get_mut(slot as u32);
        slot.path = slot.path.clone();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::engine::watch::ConnId;
    use crate::engine::watch::entry::{DATA, Entry};

    #[test]
    fn the_survivors_of_many_removals_are_allocated_anew_and_keep_their_ids() {
        let path = |number: usize| format!("/{number}/{}", "é".repeat(500 + number % 7));
        let (mut paths, watchers) = (PathWatches::default(), Watchers::one(Entry::new(ConnId(1), DATA)));
        let ids: Vec<u32> = (0..8000).map(|number| paths.insert(&path(number), watchers)).collect();
        let address = |paths: &PathWatches| paths.slots.get(ids[0]).path.as_ptr();
        let (before, mut has_moved) = (address(&paths), false);
        for id in ids.iter().filter(|id| *id % 10 != 0) {
            paths.remove(*id);
            has_moved |= address(&paths) != before;
        }
        assert!(has_moved);
        for (number, id) in ids.into_iter().enumerate() {
            assert_eq!(paths.find(&path(number)), (id % 10 == 0).then_some(id));
        }
    }
}
