//! The ready jobs by rank. Most arrive in that order and leave in it, which takes constant time. The others are in a heap.

use std::collections::VecDeque;

use super::heap::{ByRank, Heap};
use super::table::{Entry, JobRef, Table};

#[derive(Default)]
pub(super) struct Line {
    /// In order, with gaps except at its ends. The `slot` of a job is its index plus `start`.
    run: VecDeque<Option<JobRef>>,
    start: u32,
    gaps: usize,
    others: Heap<ByRank>,
}

impl Line {
    pub fn len(&self) -> usize {
        self.run.len() - self.gaps + self.others.len()
    }

    fn front(&self) -> Option<JobRef> {
        self.run.front().copied().flatten()
    }

    pub fn first(&self, table: &Table) -> Option<JobRef> {
        self.front()
            .into_iter()
            .chain(self.others.first())
            .reduce(|a, b| if precedes(table, b, a) { b } else { a })
    }

    pub fn push(&mut self, table: &mut Table, job: JobRef) {
        let Some(last) = self.run.back().copied().flatten().filter(|last| precedes(table, job, *last)) else {
            return self.append(table, job);
        };
        if self.front().is_some_and(|first| precedes(table, job, first)) {
            self.start = self.start.wrapping_sub(1);
            table[job].slot = self.start;
            self.run.push_front(Some(job));
        } else {
            // Either may be the one that is out of order. If the last stayed, all later jobs could precede it.
            self.remove(table, last);
            [last, job].into_iter().for_each(|job| self.others.push(table, job));
        }
    }

    fn append(&mut self, table: &mut Table, job: JobRef) {
        table[job].slot = self.start.wrapping_add(self.run.len() as u32);
        self.run.push_back(Some(job));
    }

    pub fn remove(&mut self, table: &mut Table, job: JobRef) {
        let index = table[job].slot.wrapping_sub(self.start) as usize;
        let Some(place) = self.run.get_mut(index).filter(|place| **place == Some(job)) else {
            return self.others.remove(table, job);
        };
        (*place, self.gaps) = (None, self.gaps + 1);
        while self.run.pop_front_if(|place| place.is_none()).is_some() {
            (self.start, self.gaps) = (self.start.wrapping_add(1), self.gaps - 1);
        }
        while self.run.pop_back_if(|place| place.is_none()).is_some() {
            self.gaps -= 1;
        }
        if self.gaps > self.run.len() / 2 {
            self.gaps = 0;
            std::mem::take(&mut self.run).into_iter().flatten().for_each(|job| self.append(table, job));
        }
    }

    pub fn in_order<'a>(&'a self, table: &'a Table) -> impl Iterator<Item = JobRef> {
        let mut run = self.run.iter().flatten().copied().peekable();
        let mut others = self.others.in_order(|job| table[job].rank()).peekable();
        std::iter::from_fn(move || {
            let is_next = |other: &JobRef| run.peek().is_none_or(|job| precedes(table, *other, *job));
            others.next_if(is_next).or_else(|| run.next())
        })
    }

    /// Panics unless the jobs are in order, and `belongs` accepts each.
    pub fn check_invariants(&self, table: &Table, belongs: impl Fn(&Entry) -> bool) {
        self.others.check_invariants(table, &belongs);
        assert!(self.run.iter().flatten().is_sorted_by_key(|job| table[*job].rank()), "the run is in order");
        assert_eq!(self.run.iter().filter(|place| place.is_none()).count(), self.gaps);
        for (index, entry) in (0..).zip(&self.run).filter_map(|(index, job)| Some((index, &table[(*job)?]))) {
            assert!(belongs(entry) && entry.slot == self.start.wrapping_add(index), "the place of {entry:?}");
        }
    }
}

fn precedes(table: &Table, a: JobRef, b: JobRef) -> bool {
    table[a].rank() < table[b].rank()
}
