//! Ends an attempt behind its handler's back: to suspend it, to leave a draining worker, or because it cannot go on.
//!
//! A call that needs one of these *parks*: it stays pending. Once no other call of the library is at work, the attempt has its
//! [`Ending`], and the executor drops the handler. So no code of the handler can see or skip the ending.

use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{MappedMutexGuard, Mutex, MutexGuard};
use slab::Slab;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep_until};

use crate::jobs::format::options::{from_millis, to_millis};
use crate::jobs::format::record::{Awaits, Job};
use crate::jobs::{Failure, JobError};

/// The events and the jobs that a record names. A job that waits for more also looks for the others at this interval.
const MAX_AWAITED: usize = 100;
const POLL_INTERVAL: Duration = Duration::from_secs(60);

#[derive(Debug, Clone)]
pub(super) enum Ending {
    /// The job runs again after this time, or when something that it awaits has come.
    Suspended(Duration, Awaits),
    /// The worker drains.
    Left,
    /// The handler of a job that is being undone has reached something new.
    Settled,
    Failed(Failure),
}

impl Ending {
    /// What stands for it where it must be returned.
    pub fn failure(&self) -> Failure {
        match self {
            Ending::Suspended(delay, _) => Failure::snooze(*delay),
            Ending::Left | Ending::Settled => Failure::snooze(Duration::ZERO),
            Ending::Failed(failure) => failure.clone(),
        }
    }
}

/// Why a call parks.
pub(super) enum Obstacle {
    /// Until this time by the server's clock. It lapses if the call is dropped, and so does the next.
    Wait(i64, Awaits),
    Settled,
    End(Ending),
}

impl<E: Into<Failure>> From<E> for Obstacle {
    fn from(error: E) -> Self {
        Obstacle::End(Ending::Failed(error.into()))
    }
}

#[derive(Debug)]
pub(super) struct Flow {
    /// The assignment by the server's clock, and the start by this host's. A test has no clock.
    start: (i64, Option<Instant>),
    /// Most attempts never need it.
    state: Mutex<Option<Box<State>>>,
    changed: Notify,
}

#[derive(Debug, Default)]
pub(super) struct State {
    /// The names that this attempt has used and not abandoned.
    pub names: HashSet<String>,
    /// The unsuccessful children that the handler has seen since it last began something new.
    pub seen_failures: Vec<Job>,
    pub noting: Arc<tokio::sync::Mutex<()>>,
    /// The steps that were cut off, and that a handler which settles has yet to reach.
    pub unreached: HashSet<String>,
    /// When it last recorded a step.
    pub progressed: Option<Instant>,
    /// A later reading of the server's clock.
    pub clock: Option<(i64, Option<Instant>)>,
    /// Nobody is going to drop the handler, so a call returns the ending instead of parking.
    pub returns_endings: bool,
    /// The calls that are at work, and the number of those that have ever parked.
    busy: usize,
    parks: u64,
    pub order: Order,
    /// `None` stands for [`Obstacle::Settled`].
    waits: Slab<Option<(i64, Awaits)>>,
    /// The ending that a parked call needs, and the one that the attempt has.
    needed: Option<Ending>,
    ending: Option<Ending>,
    is_closed: bool,
}

/// The waits that are over, and are about to return. See [`Contender`](super::order::Contender).
#[derive(Debug, Default)]
pub(super) struct Order {
    /// The waits that are still reading, and whether one is returning.
    pub unknown: usize,
    pub has_winner: bool,
    /// The number of the others of each rank that have entered this round.
    pub ranks: BTreeMap<usize, usize>,
    pub round: u64,
}

impl Order {
    fn is_idle(&self) -> bool {
        self.ranks.is_empty()
    }
}

/// A call that is at work.
pub(super) struct Busy<'a>(&'a Flow);

impl Drop for Busy<'_> {
    fn drop(&mut self) {
        self.0.state().busy -= 1;
        self.0.changed.notify_waiters();
    }
}

struct Parked<'a>(&'a Flow, Option<usize>);

impl Drop for Parked<'_> {
    fn drop(&mut self) {
        self.1.map(|wait| self.0.state().waits.remove(wait));
    }
}

impl State {
    /// The ending that the parked calls amount to, if there are any.
    fn conclude(&self, now_ms: i64) -> Option<Ending> {
        if self.needed.is_some() {
            return self.needed.clone();
        }
        let waits = || self.waits.iter().filter_map(|(_, wait)| wait.as_ref());
        let Some(until_ms) = waits().map(|(until_ms, _)| *until_ms).min() else {
            return (!self.waits.is_empty()).then_some(Ending::Settled);
        };
        let (mut delay, mut all) =
            (from_millis(until_ms.saturating_sub(now_ms).max(0) as u64), Awaits::default());
        for (_, awaits) in waits() {
            all.events.extend_from_slice(&awaits.events);
            all.jobs.extend_from_slice(&awaits.jobs);
        }
        for names in [&mut all.events, &mut all.jobs] {
            if names.drain(..names.len().saturating_sub(MAX_AWAITED)).len() > 0 {
                delay = delay.min(POLL_INTERVAL);
            }
        }
        Some(Ending::Suspended(delay, all))
    }
}

impl Flow {
    pub fn new(assigned_ms: i64, started: Option<Instant>) -> Self {
        Flow { start: (assigned_ms, started), state: Mutex::default(), changed: Notify::new() }
    }

    pub fn state(&self) -> MappedMutexGuard<'_, State> {
        MutexGuard::map(self.state.lock(), |state| &mut **state.get_or_insert_default())
    }

    pub fn is_used(&self) -> bool {
        self.state.lock().is_some()
    }

    pub fn assigned_ms(&self) -> i64 {
        self.start.0
    }

    /// The server's time, or a little less.
    pub fn now_ms(&self) -> i64 {
        let (time_ms, read) = self.state.lock().as_ref().and_then(|state| state.clock).unwrap_or(self.start);
        time_ms.saturating_add_unsigned(read.map_or(0, |read| to_millis(read.elapsed())))
    }

    pub fn busy(&self) -> Busy<'_> {
        self.state().busy += 1;
        Busy(self)
    }

    pub fn notify(&self) {
        self.changed.notify_waiters();
    }

    /// It changes whenever a call parks.
    pub fn parks(&self) -> u64 {
        self.state().parks
    }

    /// Fails if nothing new may begin, because the attempt is about to end or has ended.
    pub fn require_going(&self) -> Result<(), Obstacle> {
        self.require_open()?;
        self.state().needed.clone().map(Obstacle::End).map_or(Ok(()), Err)
    }

    /// Fails if the attempt has ended.
    pub fn require_open(&self) -> Result<(), Obstacle> {
        let state = self.state();
        match &state.ending {
            Some(ending) => Err(Obstacle::End(ending.clone())),
            None if state.is_closed => Err(JobError::Superseded.into()),
            None => Ok(()),
        }
    }

    /// Returns only to a caller that outlives the handler, or if the flow [returns its endings](State::returns_endings).
    pub async fn park(&self, busy: Busy<'_>, obstacle: Obstacle) -> Failure {
        let (now_ms, mut parked) = (self.now_ms(), Parked(self, None));
        {
            let mut state = self.state();
            state.parks += 1;
            match obstacle {
                Obstacle::Wait(until_ms, awaits) => {
                    parked.1 = Some(state.waits.insert(Some((until_ms, awaits))))
                }
                Obstacle::Settled => parked.1 = Some(state.waits.insert(None)),
                Obstacle::End(ending) => drop(state.needed.get_or_insert(ending)),
            }
            if state.returns_endings || state.is_closed {
                let ending = state.ending.clone().or(state.conclude(now_ms)).expect("this call has parked");
                return state.ending.insert(ending).failure();
            }
        }
        drop(busy);
        self.wait_until(|state| state.is_closed).await;
        self.ending().map_or_else(|| JobError::Superseded.into(), |ending| ending.failure())
    }

    /// Resolves when the handler is to be dropped. Poll it after the handler, which may go on to its next call.
    pub async fn ended(&self) -> Ending {
        let is_parked = |state: &State| {
            state.busy == 0
                && state.order.is_idle()
                && !state.returns_endings
                && (state.needed.is_some() || !state.waits.is_empty())
        };
        loop {
            self.wait_until(is_parked).await;
            // The waits that have lost the last round enter the next one when they are polled again.
            let round = self.state().order.round;
            tokio::task::yield_now().await;
            let now_ms = self.now_ms();
            let mut state = self.state();
            if is_parked(&state) && state.order.round == round {
                let ending = state.conclude(now_ms).expect("a call has parked");
                return state.ending.insert(ending).clone();
            }
        }
    }

    /// Resolves once no step has been recorded for `limit`.
    pub async fn timed_out(&self, started: Instant, limit: Duration) {
        let progressed = || self.state.lock().as_ref().and_then(|state| state.progressed);
        while let deadline = progressed().unwrap_or(started) + limit
            && deadline > Instant::now()
        {
            sleep_until(deadline).await;
        }
    }

    /// What replaces the handler's result.
    pub fn ending(&self) -> Option<Ending> {
        self.state.lock().as_ref().and_then(|state| state.ending.clone().or(state.needed.clone()))
    }

    /// The handler is gone.
    pub fn close(&self) {
        self.state().is_closed = true;
        self.changed.notify_waiters();
    }

    pub async fn wait_until(&self, condition: impl Fn(&State) -> bool) {
        loop {
            let changed = self.changed.notified();
            if self.state.lock().as_deref().is_some_and(&condition) {
                return;
            }
            changed.await;
        }
    }
}
