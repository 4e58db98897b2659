//! Tells the attempts of a grant to stop, and shows when they have.

use std::ops::Deref;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst};

use tokio::sync::Notify;

use crate::jobs::format::names::Name;
use crate::jobs::format::record::Job;

/// The state of one attempt.
#[derive(Debug, Default)]
pub(crate) struct State {
    id: Name,
    is_requested: AtomicBool,
    /// The number of its [`Unfinished`] values.
    users: AtomicUsize,
    changed: Notify,
}

impl State {
    pub fn request(&self) {
        self.is_requested.store(true, SeqCst);
        self.changed.notify_waiters();
    }

    pub fn is_requested(&self) -> bool {
        self.is_requested.load(SeqCst)
    }

    pub async fn requested(&self) {
        self.wait_until(|| self.is_requested()).await;
    }

    /// Resolves once the attempt can write no more.
    pub async fn finished(&self) {
        self.wait_until(|| self.users.load(SeqCst) == 0).await;
    }

    async fn wait_until(&self, condition: impl Fn() -> bool) {
        loop {
            let changed = self.changed.notified();
            if condition() {
                return;
            }
            changed.await;
        }
    }
}

/// The signal that an attempt is to stop. Those of a grant share an allocation.
#[derive(Debug, Clone)]
pub(crate) struct Stop {
    states: Arc<[State]>,
    index: usize,
}

impl Default for Stop {
    fn default() -> Self {
        Stop { states: Arc::new([State::default()]), index: 0 }
    }
}

impl Deref for Stop {
    type Target = State;

    fn deref(&self) -> &State {
        &self.states[self.index]
    }
}

/// While it exists, a stop of its attempt is not confirmed, so the job's ID cannot be reused.
#[derive(Debug)]
pub(crate) struct Unfinished(Stop);

impl Unfinished {
    fn new(stop: Stop) -> Self {
        stop.users.fetch_add(1, SeqCst);
        Unfinished(stop)
    }

    pub fn stop(&self) -> &Stop {
        &self.0
    }
}

impl Clone for Unfinished {
    fn clone(&self) -> Self {
        Unfinished::new(self.0.clone())
    }
}

impl Drop for Unfinished {
    fn drop(&mut self) {
        if self.0.users.fetch_sub(1, SeqCst) == 1 {
            self.0.changed.notify_waiters();
        }
    }
}

/// The signals of a grant's attempts.
#[derive(Debug, Default)]
pub(crate) struct Signals {
    states: Arc<[State]>,
    /// The jobs that were to stop before they had been read.
    early: Vec<Name>,
    is_revoked: bool,
}

impl Signals {
    /// Takes the grant's jobs, and returns those that are not to stop already.
    pub fn begin(&mut self, mut jobs: Vec<Job>) -> Vec<(Job, Unfinished)> {
        jobs.retain(|job| !self.is_revoked && !self.early.contains(&job.id));
        self.states = jobs.iter().map(|job| State { id: job.id.clone(), ..State::default() }).collect();
        jobs.into_iter().enumerate().map(|(index, job)| (job, Unfinished::new(self.at(index)))).collect()
    }

    fn at(&self, index: usize) -> Stop {
        Stop { states: self.states.clone(), index }
    }

    /// Keeps the job from starting, and returns the signal with which to stop it if it has. There is none if it will never begin.
    pub fn bar(&mut self, id: &str) -> Option<Stop> {
        let stop = self.states.iter().position(|state| state.id == id).map(|index| self.at(index));
        match &stop {
            Some(stop) => stop.is_requested.store(true, SeqCst),
            None => self.early.push(id.into()),
        }
        stop
    }

    pub fn stop_all(&mut self) {
        self.is_revoked = true;
        // The slot of a handler that stops must find no later job.
        self.states.iter().rev().for_each(State::request);
    }

    /// Resolves once none of the attempts that have begun can write any more.
    pub fn all_finished(&self) -> impl Future<Output = ()> + use<> {
        let states = self.states.clone();
        async move {
            // The last one tends to finish last, which saves waking for the others.
            for state in states.iter().rev() {
                state.finished().await;
            }
        }
    }
}
