//! Watches on paths without a node.

use std::hash::BuildHasher;

use foldhash::fast::FixedState;
use hashbrown::HashTable;

use crate::engine::watch::entry::Watchers;
use crate::engine::watch::slab::Slab;

/// The paths are allocated anew once half of their size, plus this much, has been dropped.
const COMPACTION_BYTES: usize = 4 << 20;

#[derive(Debug, Default)]
pub(in crate::engine::watch) struct PathWatches {
    pub(in crate::engine::watch) slots: Slab<PathSlot>,
    index: HashTable<u32>,
    hash: FixedState,
    /// The length of all paths, and of those that were dropped since the last compaction.
    bytes: usize,
    dropped_bytes: usize,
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
        self.bytes += path.len();
        let PathWatches { slots, index, hash, .. } = self;
        index.insert_unique(hash.hash_one(path), id, |&id| hash.hash_one(&*slots.get(id).path));
        id
    }

    pub(super) fn remove(&mut self, id: u32) -> Watchers {
        let slot = self.slots.remove(id);
        if let Ok(entry) = self.index.find_entry(self.hash.hash_one(&*slot.path), |&other| other == id) {
            entry.remove();
        }
        self.bytes -= slot.path.len();
        self.dropped_bytes += slot.path.len();
        if self.dropped_bytes > COMPACTION_BYTES + self.bytes / 2 {
            self.compact();
        }
        slot.watchers
    }

    /// Frees all paths and allocates them again. The survivors of many removals would otherwise keep the allocator's
    /// pages resident, and no limit on the watches would bound the memory.
    fn compact(&mut self) {
        self.dropped_bytes = 0;
        let mut text = String::with_capacity(self.bytes);
        let mut ranges = Vec::with_capacity(self.len());
        for slot in self.slots.values_mut() {
            let start = text.len();
            text.push_str(&std::mem::take(&mut slot.path));
            ranges.push(start..text.len());
        }
        for (slot, range) in self.slots.values_mut().zip(ranges) {
            slot.path = text[range].into();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::engine::watch::ConnId;
    use crate::engine::watch::entry::{DATA, Entry};

    #[test]
    fn the_survivors_of_many_removals_are_compacted_and_keep_their_ids() {
        let path = |number: usize| format!("/{number}/{}", "é".repeat(500 + number % 7));
        let (mut paths, watchers) = (PathWatches::default(), Watchers::one(Entry::new(ConnId(1), DATA)));
        let ids: Vec<u32> = (0..8000).map(|number| paths.insert(&path(number), watchers)).collect();
        ids.iter().filter(|id| *id % 10 != 0).for_each(|id| _ = paths.remove(*id));
        assert!(paths.dropped_bytes < COMPACTION_BYTES);
        for (number, id) in ids.into_iter().enumerate() {
            assert_eq!(paths.find(&path(number)), (id % 10 == 0).then_some(id));
        }
    }
}
