//! Carries out the engine's steps, and tells it the results. Every write is fenced.
//!
//! Writes go in batches, and fall back to single ones to isolate a bad node.

mod assign;
mod flush;
mod key_windows;
mod reads;
mod schedules;
mod writes;

use std::future::poll_fn;
use std::task::{Context, Poll};

use futures::FutureExt;
use futures::future::try_join_all;
use parking_lot::Mutex;
use tokio::time::{Instant, timeout_at};
use zk_client::{Multi, OneShot};

use super::engine::Engine;
use super::engine::messages::{Gauges, Input, Outcome, Source, Step};
use crate::internal::retry::is_conflict;
use crate::jobs::format::record::Job;
use crate::jobs::store::arrivals::Arrivals;
use crate::jobs::store::identity::Identity;
use crate::jobs::store::{INBOX, SETTINGS, Store, failed_operation, is_out_of_space};
use crate::{LossReason, RecipeError, Result, SingleNodeGuard};

struct Driver<'a> {
    store: &'a Store,
    guard: &'a SingleNodeGuard,
    watches: Mutex<Vec<(Source, OneShot)>>,
    arrivals: Mutex<Arrivals>,
    /// The version of `deletions` before the last listing of the inbox, and so before every deletion that the engine has missed.
    deletions: Mutex<Option<i32>>,
}

/// Runs a term until it ends.
pub async fn run(store: &Store, guard: &SingleNodeGuard, mut engine: Engine) -> Result<()> {
    let arrivals = Mutex::new(Arrivals::watch(store, &[INBOX]).await?);
    let driver = Driver { store, guard, watches: Mutex::default(), arrivals, deletions: Mutex::default() };
    let mut step = engine.first_step();
    loop {
        let inputs = match step {
            Step::Read(reads) => try_join_all(reads.into_iter().map(|read| driver.read(read))).await?,
            Step::Write(writes) => {
                let mut inputs = driver.write(writes).boxed().await?;
                inputs.extend(driver.changes(Instant::now()).await);
                inputs
            }
            Step::Wait(until) => driver.changes(until).await,
            Step::Resign(state) => return driver.write_state(state).await.map(drop),
        };
        step = engine.step(Instant::now(), inputs);
    }
}

impl Driver<'_> {
    /// Replaces the watches of a source.
    fn watch(&self, source: Source, new: impl IntoIterator<Item = OneShot>) {
        let mut watches = self.watches.lock();
        watches.retain(|(other, _)| *other != source);
        watches.extend(new.into_iter().map(|watch| (source, watch)));
    }

    fn fired(&self, cx: &mut Context<'_>) -> Vec<Input> {
        let mut fired = Vec::new();
        self.watches.lock().retain_mut(|(source, watch)| {
            let has_fired = watch.poll_unpin(cx).is_ready();
            fired.extend(has_fired.then_some(Input::Changed(*source)));
            !has_fired
        });
        fired
    }

    /// Waits until a watch fires or `until` has come, and returns all that has happened.
    async fn changes(&self, until: Instant) -> Vec<Input> {
        // A timer would round up to the next millisecond.
        let is_due = until <= Instant::now();
        let fired = poll_fn(|cx| match self.fired(cx) {
            fired if fired.is_empty() && !is_due => Poll::Pending,
            fired => Poll::Ready(fired),
        });
        let mut inputs = timeout_at(until, fired).await.unwrap_or_default();
        let entries = self.arrivals.lock().take();
        inputs.extend((!entries.is_empty()).then_some(Input::Announced(entries)));
        inputs
    }

    fn fenced(&self) -> Multi<'_> {
        self.guard.checked()
    }

    /// Starts a fenced transaction that also fails if a job has been replaced, or if the settings have changed, for example to pause
    /// the queue.
    fn under(&self, identity: &Identity, settings: Option<i32>) -> Multi<'_> {
        let multi = identity.checking(self.store, self.fenced());
        match settings {
            Some(_) => multi.check(&self.store.path(&[SETTINGS]), settings),
            None => multi,
        }
    }

    fn identity(&self) -> Identity {
        Identity::since(*self.deletions.lock())
    }

    /// Makes a write to a job, and again with a pin if some job has been deleted since it was read.
    async fn write_to<T, F>(&self, job: &Job, write: impl Fn(Identity) -> F) -> zk_client::Result<T>
    where
        F: Future<Output = zk_client::Result<T>>,
    {
        let identity = self.identity();
        let checks = self.fenced().len()..self.under(&identity, None).len();
        match write(identity).await {
            Err(error) if failed_operation(&error).is_some_and(|index| checks.contains(&index)) => {
                write(self.store.pin(&[job]).await?.ok_or(error)?).await
            }
            result => result,
        }
    }

    fn is_fenced_off(&self, error: &zk_client::Error) -> bool {
        failed_operation(error).is_some_and(|index| index < self.fenced().len())
    }

    /// Separates errors that end the term from those that concern only the nodes of one write.
    fn classify<T>(&self, result: &zk_client::Result<T>) -> Result<Outcome> {
        match result {
            Ok(_) => Ok(Outcome::Applied),
            Err(error) if error.is_session_fatal() => Err(error.clone().into()),
            Err(error) if self.is_fenced_off(error) => Err(RecipeError::Lost(LossReason::NodeDeleted)),
            Err(error) if is_conflict(error) => Ok(Outcome::Conflict),
            Err(error) if is_out_of_space(error) => Ok(Outcome::OutOfSpace),
            Err(_) => Ok(Outcome::Refused),
        }
    }

    /// Like [`classify`](Driver::classify), and logs a refusal.
    fn outcome<T>(&self, node: &str, result: zk_client::Result<T>) -> Result<Outcome> {
        let outcome = self.classify(&result)?;
        match (outcome, result) {
            (Outcome::Refused, Err(error)) => {
                tracing::warn!(node, %error, "job master failed to update a node; skipping it");
            }
            (Outcome::OutOfSpace, Err(error)) => {
                tracing::warn!(node, %error, "job master failed to update a node; it will try again");
            }
            _ => {}
        }
        Ok(outcome)
    }

    fn report(&self, gauges: &Gauges) {
        let Some(metrics) = self.store.client.metrics() else { return };
        let Gauges { delayed, pending, running, succeeded, failed, cancelled, longest_wait } = *gauges;
        let unfinished = [("delayed", delayed), ("pending", pending), ("running", running)];
        for (state, jobs) in unfinished.into_iter().chain([
            ("succeeded", succeeded),
            ("failed", failed),
            ("cancelled", cancelled),
        ]) {
            metrics.job_depth(self.store.name(), state, jobs);
        }
        metrics.job_age(self.store.name(), longest_wait);
    }
}

impl Drop for Driver<'_> {
    /// A former master must not keep exporting the figures of its last audit.
    fn drop(&mut self) {
        self.report(&Gauges::default());
    }
}
