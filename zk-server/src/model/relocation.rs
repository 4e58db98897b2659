//! Defragments a table whose entries are allocated one by one, in sizes that clients choose.
//!
//! The survivors of many removals keep the allocator's pages resident, so no limit on a table's size would bound its
//! memory. Each removal therefore earns the right to allocate some entries anew, in turn. They fill the holes of a few
//! pages, and the other pages become free. The work of one change is proportional to its own size.

/// The bytes that are moved per byte removed. At most the table's size, divided by this, stays fragmented.
const MOVES_PER_REMOVAL: u64 = 2;

/// The bytes that one change may look at per byte of its own. It is higher, so that postponed moves catch up.
const WORK_PER_CHANGE: u64 = 4;

/// The cost of looking at a slot.
const SLOT_BYTES: u64 = 8;

/// What a slot holds.
pub(crate) enum Occupant {
    Nothing,
    /// An entry of this size.
    Movable(u64),
    /// An entry whose memory a move would not free.
    Shared,
}

pub(crate) trait Relocatable {
    fn slot_count(&self) -> usize;
    /// The size of all entries.
    fn total_bytes(&self) -> u64;
    fn occupant(&self, slot: usize) -> Occupant;
    /// Replaces a movable entry by a copy.
    fn relocate(&mut self, slot: usize);
}

#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Relocation {
    next_slot: usize,
    due_bytes: u64,
}

impl Relocation {
    /// Runs after an entry of this size was removed.
    #[must_use]
    pub(crate) fn removed(mut self, table: &mut impl Relocatable, bytes: u64) -> Self {
        let one_pass = table.total_bytes() + table.slot_count() as u64 * SLOT_BYTES;
        self.due_bytes = (self.due_bytes + bytes * MOVES_PER_REMOVAL).min(one_pass);
        self.catch_up(table, bytes)
    }

    /// Makes moves that were postponed, on the occasion of another change of this size.
    #[must_use]
    pub(crate) fn catch_up(mut self, table: &mut impl Relocatable, bytes: u64) -> Self {
        if self.due_bytes < SLOT_BYTES {
            return self;
        }
        let mut work = 0;
        for _ in 0..table.slot_count() {
            let slot = self.next_slot % table.slot_count();
            let occupant = table.occupant(slot);
            let cost = SLOT_BYTES + if let Occupant::Movable(bytes) = occupant { bytes } else { 0 };
            if cost > self.due_bytes || work >= bytes * WORK_PER_CHANGE {
                break;
            }
            match occupant {
                Occupant::Nothing => self.due_bytes -= cost,
                Occupant::Movable(_) => {
                    table.relocate(slot);
                    self.due_bytes -= cost;
                }
                Occupant::Shared => {}
            }
            (self.next_slot, work) = (slot + 1, work + cost);
        }
        self
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A thousand entries of 1,000 bytes.
    #[derive(Default)]
    struct Table {
        is_shared: bool,
        moved: Vec<usize>,
    }

    impl Relocatable for Table {
        fn slot_count(&self) -> usize {
            1000
        }

        fn total_bytes(&self) -> u64 {
            1_000_000
        }

        fn occupant(&self, _: usize) -> Occupant {
            if self.is_shared { Occupant::Shared } else { Occupant::Movable(1000) }
        }

        fn relocate(&mut self, slot: usize) {
            self.moved.push(slot);
        }
    }

    #[test]
    fn removals_move_twice_their_size_in_turn() {
        let mut table = Table::default();
        let relocation = (0..504).fold(Relocation::default(), |state, _| state.removed(&mut table, 1000));
        let _ = relocation.catch_up(&mut table, 1000);
        assert!(table.moved.into_iter().eq(0..1000));
    }

    #[test]
    fn moves_wait_for_shared_entries_and_then_catch_up_gradually_for_one_pass() {
        let mut table = Table { is_shared: true, ..Table::default() };
        let mut relocation =
            (0..5000).fold(Relocation::default(), |state, _| state.removed(&mut table, 1000));
        table.is_shared = false;
        for change in 0..300 {
            assert_eq!(table.moved.len(), (4 * change).min(1000));
            relocation = relocation.catch_up(&mut table, 1000);
        }
    }
}
