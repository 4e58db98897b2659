//! The order in which the connections of an I/O thread get room for their next request.
//!
//! Writers take turns by size, as in weighted fair queueing: each gets an equal share of the admitted bytes. A small write
//! therefore overtakes a bulk import, and a large one is not starved by a stream of small ones.

use std::collections::VecDeque;

#[derive(Debug, Default)]
pub(super) struct WaitQueue {
    /// Each slot with the `share` at which its turn comes, in that order.
    turns: VecDeque<(u64, u32)>,
    /// The bytes that a connection would have written by now, had it always been waiting.
    share: u64,
}

impl WaitQueue {
    /// Adds a connection that waits to write this many bytes. With 0, it waits for something else, in order of arrival.
    pub(super) fn push(&mut self, slot: u32, write_bytes: u64) {
        let turn = self.share + write_bytes;
        self.turns.insert(self.turns.partition_point(|(earlier, _)| *earlier <= turn), (turn, slot));
    }

    /// Records that a write of any connection was admitted.
    #[inline]
    pub(super) fn admitted(&mut self, write_bytes: u64) {
        self.share += write_bytes / (self.turns.len() as u64 + 1);
    }

    pub(super) fn remove(&mut self, slot: u32) {
        if let Some(position) = self.turns.iter().position(|(_, waiting)| *waiting == slot) {
            self.turns.remove(position);
        }
    }

    /// The slot that has this many others before it.
    pub(super) fn get(&self, position: usize) -> Option<u32> {
        self.turns.get(position).map(|(_, slot)| *slot)
    }

    pub(super) fn len(&self) -> usize {
        self.turns.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.turns.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn writers_of_any_size_get_equal_shares() {
        let sizes = [3000, 3000, 50_000, 1_000_000, 1_000_000];
        let (mut queue, mut written) = (WaitQueue::default(), [0; 5]);
        (0..).zip(sizes).for_each(|(slot, bytes)| queue.push(slot, bytes));
        while written.iter().sum::<u64>() < 500_000_000 {
            let slot = queue.get(0).unwrap();
            let bytes = sizes[slot as usize];
            queue.remove(slot);
            queue.admitted(bytes);
            queue.push(slot, bytes);
            written[slot as usize] += bytes;
        }
        assert!(written.iter().all(|bytes| (70_000_000..130_000_000).contains(bytes)), "{written:?}");
    }

    #[test]
    fn a_small_write_overtakes_large_ones_that_have_waited_for_long() {
        let mut queue = WaitQueue::default();
        (0..100).for_each(|slot| queue.push(slot, 1_000_000));
        for slot in 0..50 {
            assert_eq!(queue.get(0), Some(slot));
            queue.remove(slot);
            queue.admitted(1_000_000);
        }
        queue.push(100, 50_000);
        assert_eq!(queue.get(0), Some(100));
    }
}
