//! The workers and schedules of a service, by queue.

use std::collections::BTreeMap;
use std::time::Duration;

use super::health::{Health, Stage};
use super::supervisor::Part;
use crate::internal::started::Started;
use crate::jobs::{Declared, Jobs, KindWorker};

pub(super) struct Queues<S> {
    service: String,
    replica: String,
    pub schedule_linger: Duration,
    /// By their paths.
    queues: BTreeMap<String, (KindWorker<S>, Declared)>,
}

impl<S: Clone + Send + Sync + 'static> Queues<S> {
    pub fn new(service: &str, replica: &str) -> Self {
        let (service, replica) = (service.to_owned(), replica.to_owned());
        Queues { service, replica, schedule_linger: Duration::from_secs(30), queues: BTreeMap::new() }
    }

    pub fn change(
        &mut self,
        jobs: &Jobs,
        state: &S,
        change: impl FnOnce(KindWorker<S>, &mut Declared) -> KindWorker<S>,
    ) {
        let new = || (jobs.worker(&self.replica, state.clone()), Declared::new(jobs, &self.service));
        let (worker, mut schedules) = self.queues.remove(jobs.path()).unwrap_or_else(new);
        self.queues.insert(jobs.path().to_owned(), (change(worker, &mut schedules), schedules));
    }

    /// A queue without schedules has a part for them too, which removes those of earlier versions.
    pub fn into_parts(self, health: &Health, started: &Started) -> Vec<Part> {
        let mut parts = Vec::new();
        for (path, (worker, schedules)) in self.queues {
            let (keep, stop) =
                (Box::pin(schedules.keep(self.schedule_linger, started.part())), health.stop_requested());
            let keep = async {
                tokio::select! {
                    biased;
                    () = stop => Ok(()),
                    Err(error) = keep => Err(error),
                }
            };
            parts.push(Part::new(format!("the declaration of schedules in {path}"), Stage::Draining, keep));
            if !worker.is_empty() {
                let run = worker.reporting(started.part()).run_until(health.reached(Stage::HandingOver));
                parts.push(Part::new(format!("the worker of {path}"), Stage::Draining, run));
            }
        }
        parts
    }
}
