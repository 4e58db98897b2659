//! Fails the jobs that depend on a job that has failed, was cancelled or is gone.

use std::collections::BTreeSet;

use bytes::Bytes;
use futures::future::try_join_all;
use tokio::time::Instant;

use super::{CONFLICT_DELAY, Term, Write};
use crate::Result;
use crate::jobs::JobState;
use crate::jobs::format::record::Job;
use crate::jobs::store::BATCH;

impl Term {
    pub(super) async fn fail_doomed_jobs(&mut self) -> Result<()> {
        if !self.index.order.has_doomed() || self.fail_doomed_at > Instant::now() {
            return Ok(());
        }
        let doomed = self.index.order.take_doomed(BATCH);
        // A dependency may have been retried, or may just not be loaded yet.
        let dependencies: BTreeSet<_> = doomed.iter().map(|(_, dependency)| dependency.clone()).collect();
        self.load(&Vec::from_iter(dependencies)).await?;
        let doomed = doomed.iter().filter(|(id, dependency)| self.index.order.is_doomed_by(id, dependency));
        let writes =
            doomed.filter_map(|(id, dependency)| Some(self.fail_after(self.index.get(id)?, dependency)));
        let writes = try_join_all(writes.collect::<Vec<_>>()).await?;
        if writes.iter().any(|(_, write)| *write != Write::Applied) {
            self.fail_doomed_at = Instant::now() + CONFLICT_DELAY;
        }
        self.reload(writes).await
    }

    async fn fail_after(&self, job: &Job, id: &str) -> Result<(Job, Write)> {
        let dependency = self.index.get(id).filter(|dependency| dependency.sequence() < job.sequence());
        let reason = match dependency.map(|dependency| dependency.record.state) {
            Some(JobState::Cancelled) => "was cancelled",
            Some(_) => "failed",
            None => "was deleted, has expired or is not a job",
        };
        let next = job.record.abandoned(&format!("dependency {id:?} {reason}"));
        // The write fails if the dependency is retried meanwhile.
        let begin = || match dependency {
            Some(dependency) => {
                self.fenced().check(&self.store.record(dependency), Some(dependency.stat.version))
            }
            None => self.fenced(),
        };
        let result = self.store.transition(begin, job, &next, Bytes::new()).await;
        Ok((job.clone(), self.outcome(&job.id, result)?))
    }
}
