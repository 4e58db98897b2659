//! The jobs that the master must read, in the order in which it has learnt that. Those of a submission so stay in its order.

use std::collections::{HashSet, VecDeque};

use foldhash::fast::FixedState;

use super::JOBS_PER_READ;
use crate::jobs::format::names::Name;

#[derive(Default)]
pub(super) struct StaleJobs {
    order: VecDeque<Name>,
    ids: HashSet<Name, FixedState>,
}

impl StaleJobs {
    pub fn insert(&mut self, id: impl Into<Name>) {
        let id = id.into();
        if self.ids.insert(id.clone()) {
            self.order.push_back(id);
        }
    }

    pub fn extend(&mut self, ids: impl IntoIterator<Item = impl Into<Name>>) {
        ids.into_iter().for_each(|id| self.insert(id));
    }

    pub fn contains(&self, id: &str) -> bool {
        self.ids.contains(id)
    }

    pub fn len(&self) -> usize {
        self.order.len()
    }

    pub fn is_empty(&self) -> bool {
        self.order.is_empty()
    }

    /// Removes those of the next read.
    pub fn take(&mut self) -> Vec<Name> {
        let ids: Vec<_> = self.order.drain(..self.len().min(JOBS_PER_READ)).collect();
        if self.is_empty() {
            *self = StaleJobs::default();
        } else {
            ids.iter().for_each(|id| _ = self.ids.remove(id));
        }
        ids
    }
}
