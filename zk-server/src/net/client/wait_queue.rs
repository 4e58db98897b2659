//! The connections of an I/O thread that wait for room, and the order in which large writes take turns.
//!
//! Half of the bytes go to the writes that have waited longest, and half to the smallest. A small write therefore overtakes
//! a bulk import, and none waits much more than twice as long as it would in order of arrival.

use std::collections::VecDeque;

use super::strain::Wait;

#[derive(Debug, Default)]
pub(super) struct WaitQueue {
    /// Slots and what they wait for, the longest waiting first.
    entries: VecDeque<(u32, Wait)>,
    writers: usize,
    /// How many more bytes may overtake the write that has waited longest.
    overtaking_bytes: i64,
}

impl WaitQueue {
    pub(super) fn push(&mut self, slot: u32, wait: Wait) {
        self.entries.push_back((slot, wait));
        self.writers += usize::from(matches!(wait, Wait::Write(_)));
    }

    pub(super) fn remove(&mut self, slot: u32) {
        let position = self.entries.iter().position(|(waiting, _)| *waiting == slot);
        if let Some((_, Wait::Write(_))) = position.and_then(|position| self.entries.remove(position)) {
            self.writers -= 1;
        }
    }

    /// The entry that has this many others before it.
    pub(super) fn get(&self, position: usize) -> Option<(u32, Wait)> {
        self.entries.get(position).copied()
    }

    pub(super) fn len(&self) -> usize {
        self.entries.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    pub(super) fn has_writers(&self) -> bool {
        self.writers > 0
    }

    /// Chooses the slot whose write goes next, and returns it with the write's size. The caller removes it.
    pub(super) fn next_writer(&mut self) -> Option<(u32, u64)> {
        let mut writers = self.entries.iter().filter_map(|(slot, wait)| match wait {
            Wait::Write(bytes) => Some((*slot, *bytes)),
            Wait::Memory(_) | Wait::Reply(_) => None,
        });
        let oldest = writers.next()?;
        if self.overtaking_bytes > 0
            && let Some(smallest) =
                writers.min_by_key(|(_, bytes)| *bytes).filter(|(_, bytes)| *bytes < oldest.1)
        {
            self.overtaking_bytes -= smallest.1 as i64;
            return Some(smallest);
        }
        self.overtaking_bytes = self.overtaking_bytes.min(0) + oldest.1 as i64;
        Some(oldest)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The bytes that are admitted before a write of `own` bytes, which arrives among 300 writers that never stop.
    fn bytes_before(own: u64, others: impl Fn(u32) -> u64) -> u64 {
        let (mut queue, mut total) = (WaitQueue::default(), 0);
        (0..300).for_each(|slot| queue.push(slot, Wait::Write(others(slot))));
        for turn in 0.. {
            if turn == 1000 {
                queue.push(300, Wait::Write(own));
                total = 0;
            }
            let (slot, bytes) = queue.next_writer().unwrap();
            if slot == 300 {
                break;
            }
            queue.remove(slot);
            queue.push(slot, Wait::Write(bytes));
            total += bytes;
        }
        total
    }

    #[test]
    fn a_large_write_waits_about_twice_as_long_as_in_order_of_arrival() {
        let sizes = |slot| 3000 + 100 * u64::from(slot);
        let in_order: u64 = (0..300).map(sizes).sum();
        assert!(bytes_before(5_000_000, sizes) <= 2 * in_order + sizes(299));
    }

    #[test]
    fn a_small_write_waits_for_at_most_two_large_ones() {
        assert!(bytes_before(3000, |slot| 1_000_000 - u64::from(slot)) <= 2_000_000);
    }
}
