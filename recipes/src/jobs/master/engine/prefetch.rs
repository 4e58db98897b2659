//! Grants jobs ahead to workers that finish theirs quickly, so that no slot idles between a report and the next grant.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use super::index::Index;
use super::kinds::KindId;
use super::messages::Pair;
use super::pool::Node;
use super::table::JobRef;

/// A worker gets as many jobs ahead as have succeeded on it in this time, beyond one for each slot. So it gets none unless its
/// jobs are shorter than this.
const WINDOW: Duration = Duration::from_millis(50);
const LEAD_MAX: usize = 4000;
/// If the successes have only just begun, they are extrapolated to the window by up to this factor.
const EXTRAPOLATION_MAX: u32 = 4;

/// The recent successes of the workers.
#[derive(Default)]
pub(super) struct Leads {
    /// Oldest first.
    successes: VecDeque<(Instant, Node, usize)>,
    totals: BTreeMap<Node, usize>,
    /// The time since the first of them.
    span: Duration,
}

impl Leads {
    pub fn note_success(&mut self, worker: &str, now: Instant) {
        let node =
            self.totals.get_key_value(worker).map_or_else(|| Arc::from(worker), |(node, _)| node.clone());
        match self.successes.back_mut().filter(|(time, last, _)| *time == now && *last == node) {
            Some((.., count)) => *count += 1,
            None => self.successes.push_back((now, node.clone(), 1)),
        }
        *self.totals.entry(node).or_default() += 1;
    }

    /// Drops the successes that have left the window.
    pub fn advance(&mut self, now: Instant) {
        while let Some((_, node, count)) = self.successes.pop_front_if(|(time, ..)| *time + WINDOW < now) {
            let left = self.totals.remove(&node).expect("a success is in the totals") - count;
            self.totals.extend((left > 0).then_some((node, left)));
        }
        self.span = self.successes.front().map_or(WINDOW, |(time, ..)| now - *time);
    }

    pub fn is_empty(&self) -> bool {
        self.totals.is_empty()
    }

    fn lead(&self, successes: usize, concurrency: usize) -> usize {
        let factor = WINDOW.as_micros() / self.span.max(WINDOW / EXTRAPOLATION_MAX).as_micros();
        (successes.saturating_sub(concurrency) * factor as usize).min(LEAD_MAX)
    }
}

impl Index {
    /// Adds jobs for the workers' leads, until there are `limit` pairs, and returns how many of each kind. A kind stops at the first
    /// job that needs a slot of its own, which so keeps its turn.
    pub(super) fn grant_ahead(
        &mut self,
        leads: &Leads,
        limit: usize,
        pairs: &mut Vec<Pair>,
    ) -> BTreeMap<KindId, usize> {
        let (mut granted, mut stopped) = (BTreeMap::new(), BTreeSet::new());
        for (worker, successes) in &leads.totals {
            let slots = self.pool.slots(worker);
            let offer = slots.offer.filter(|offer| {
                offer.prefetches && !offer.suspended && !offer.suspect && offer.concurrency > 0
            });
            let Some(offer) = offer.filter(|_| self.pool.load(&slots).isolated == 0) else { continue };
            if stopped.contains(&offer.kind)
                || self.pool.free(offer.kind) > 0
                || self.queues.has_parked(offer.kind)
            {
                continue;
            }
            let lead = leads.lead(*successes, offer.concurrency);
            for _ in slots.running..offer.concurrency + lead {
                let Some(job) = (pairs.len() < limit).then(|| self.next_ahead(offer.kind)).flatten() else {
                    stopped.insert(offer.kind);
                    break;
                };
                assert!(self.may_run(job), "job {:?} may run", self.table[job].id);
                let read = self.begin_write(job);
                self.serve(job);
                *granted.entry(offer.kind).or_default() += 1;
                pairs.push(Pair {
                    job: read,
                    worker: worker.clone(),
                    may_share: true,
                    is_ahead: true,
                    compensates: offer.compensates,
                    window: None,
                });
            }
        }
        granted
    }

    /// The next job of a kind, if it may be granted ahead.
    fn next_ahead(&mut self, kind: KindId) -> Option<JobRef> {
        let job = self.queues.first_ready(&self.table, kind)?;
        if self.tenants.of(&self.table[job]).is_some_and(|tenant| !tenant.is_unlimited()) {
            return None;
        }
        let Some(read) = self.record(job) else {
            self.want_leading(job);
            return None;
        };
        read.may_share_grant().then_some(job)
    }
}
