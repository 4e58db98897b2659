//! Admits the large writes of all I/O threads, so that little work is ahead of any commit, PING or lease confirmation.
//!
//! At the limit, connections take turns. Half of the bytes go to those that have waited longest, and half to the smallest
//! turns. A small write therefore overtakes a bulk import, and none waits much more than twice as long as in order of arrival.

use std::collections::VecDeque;

use parking_lot::Mutex;

use crate::engine::replica::messages::{IoThread, thread_of};
use crate::engine::watch::ConnId;
use crate::model::budget::{Budget, Flag, Gauge};

/// The limit, however much memory there is. It takes a member about 100 ms of CPU time, and is two syncs of the log, which
/// keeps the disk busy.
const UNANSWERED_BYTES_MAX: u64 = 8 << 20;

/// The most that a connection may write in one turn, unless its next write is larger.
const TURN_BYTES: u64 = 256 << 10;

/// A connection's right to submit writes with this total charge.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Turn {
    pub(super) conn: ConnId,
    pub(super) bytes: u64,
}

impl Turn {
    /// A turn for a connection that has about `count` writes with this charge in its input.
    pub(super) fn new(conn: ConnId, charge: u64, count: usize) -> Self {
        Turn { conn, bytes: (charge * count as u64).min(TURN_BYTES).max(charge) }
    }
}

#[derive(Debug, Default)]
pub(crate) struct WriteTurns {
    /// The charge for the unanswered large writes, and for the turns that were granted and have not ended.
    pub(super) charged: Gauge,
    has_waiting: Flag,
    queue: Mutex<Queue>,
}

impl WriteTurns {
    /// Whether a write may be submitted without a turn.
    pub(super) fn is_open(&self, budget: &Budget) -> bool {
        !self.has_waiting.get() && self.has_room(budget)
    }

    /// Begins or ends an unanswered write that takes all the room.
    #[cfg(test)]
    pub(crate) fn hold(&self, is_held: bool) {
        let [old, new] = [!is_held, is_held].map(|takes| u64::from(takes) * 2 * UNANSWERED_BYTES_MAX);
        self.charged.change(old, new);
    }

    fn has_room(&self, budget: &Budget) -> bool {
        self.charged.get() <= budget.buffers().for_pending_writes().min(UNANSWERED_BYTES_MAX)
    }

    pub(super) fn request(&self, turn: Turn) {
        let mut queue = self.queue.lock();
        queue.waiting.push_back(turn);
        self.has_waiting.set(true);
    }

    /// Withdraws the turn of a connection that was closed.
    pub(super) fn cancel(&self, conn: ConnId) {
        let mut queue = self.queue.lock();
        queue.waiting.retain(|turn| turn.conn != conn);
        queue.granted.extract_if(.., |turn| turn.conn == conn).for_each(|turn| self.end(turn));
        self.has_waiting.set(!queue.waiting.is_empty());
    }

    /// Grants turns while there is room. Returns those of `thread`, which must [`end`](Self::end) each, and the other threads
    /// that have got one.
    pub(super) fn grant(&self, thread: IoThread, budget: &Budget) -> (Vec<Turn>, Vec<IoThread>) {
        let (mut queue, mut others) = (self.queue.lock(), Vec::new());
        while self.has_room(budget)
            && let Some(turn) = queue.pop()
        {
            self.charged.change(0, turn.bytes);
            queue.granted.push(turn);
            let owner = thread_of(turn.conn);
            if owner != thread && !others.contains(&owner) {
                others.push(owner);
            }
        }
        self.has_waiting.set(!queue.waiting.is_empty());
        (queue.granted.extract_if(.., |turn| thread_of(turn.conn) == thread).collect(), others)
    }

    /// Frees the room of a granted turn. The writes that it has submitted have their own charge.
    pub(super) fn end(&self, turn: Turn) {
        self.charged.change(turn.bytes, 0);
    }
}

#[derive(Debug, Default)]
struct Queue {
    /// The longest waiting first.
    waiting: VecDeque<Turn>,
    /// How many more bytes may overtake it.
    overtaking_bytes: i64,
    /// The turns that their threads have not taken yet.
    granted: Vec<Turn>,
}

impl Queue {
    fn pop(&mut self) -> Option<Turn> {
        let positions = 0..if self.overtaking_bytes > 0 { self.waiting.len() } else { 0 };
        let position = positions.min_by_key(|position| self.waiting[*position].bytes).unwrap_or(0);
        let turn = self.waiting.remove(position)?;
        self.overtaking_bytes = match position {
            0 => self.overtaking_bytes.min(0) + turn.bytes as i64,
            _ => self.overtaking_bytes - turn.bytes as i64,
        };
        Some(turn)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::engine::replica::messages::conn_id;

    /// The bytes that are granted before a turn of `own` bytes, which arrives among 300 writers that never stop.
    fn bytes_before(own: u64, others: impl Fn(u32) -> u64) -> u64 {
        let mut queue = Queue::default();
        queue.waiting.extend((0..300).map(|slot| Turn { conn: ConnId(slot), bytes: others(slot) }));
        let next = |queue: &mut Queue| queue.pop().inspect(|turn| queue.waiting.push_back(*turn));
        (0..1000).for_each(|_| _ = next(&mut queue));
        queue.waiting.push_back(Turn { conn: ConnId(300), bytes: own });
        let turns = std::iter::from_fn(|| next(&mut queue)).take(100_000);
        turns.take_while(|turn| turn.conn != ConnId(300)).map(|turn| turn.bytes).sum()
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

    #[test]
    fn all_threads_share_the_limit_and_the_order() {
        let (turns, budget) = (WriteTurns::default(), Budget::default());
        let bulk = |thread| Turn::new(conn_id(thread, 0), 5 << 20, 1);
        (0..8).for_each(|thread| turns.request(bulk(thread)));
        assert_eq!(turns.grant(7, &budget), (vec![], vec![0, 1]));
        assert_eq!(turns.grant(0, &budget), (vec![bulk(0)], vec![]));
        turns.end(bulk(0));
        assert!(!turns.is_open(&budget), "a new write would overtake those that wait");
        assert_eq!(turns.grant(0, &budget), (vec![], vec![2]));
        (1..8).for_each(|thread| turns.cancel(conn_id(thread, 0)));
        assert_eq!((turns.charged.get(), turns.is_open(&budget)), (0, true));
    }
}
