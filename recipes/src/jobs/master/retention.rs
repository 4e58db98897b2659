//! Deletes finished jobs after their retention period.

use futures::future::try_join_all;

use super::{Term, Write};
use crate::Result;
use crate::jobs::format::record::{Job, JobKind};
use crate::jobs::store::{CONTEXT, PAYLOAD, STATUS, TASKS, retrying};

impl Term {
    pub(super) async fn delete_jobs(&mut self, jobs: Vec<Job>) -> Result<()> {
        if jobs.is_empty() {
            return Ok(());
        }
        let store = &self.store;
        let batch = || {
            jobs.iter().fold(self.fenced(), |multi, job| match job.kind {
                JobKind::Plain => store.deleting(multi, job, &[STATUS]),
                _ if job.stat.num_children == 3 => store.deleting(multi, job, &[PAYLOAD, CONTEXT, STATUS]),
                _ => store.deleting(multi, job, &[PAYLOAD, STATUS]),
            })
        };
        if self.classify(&retrying!(store, batch()))? == Write::Applied {
            jobs.iter().for_each(|job| self.index.forget(&job.id));
            return Ok(());
        }
        // One retried or damaged job must not block the rest of its batch.
        let writes = try_join_all(jobs.iter().map(|job| self.delete_job(job))).await?;
        self.reload(jobs.into_iter().zip(writes).collect()).await
    }

    async fn delete_job(&self, job: &Job) -> Result<Write> {
        let store = &self.store;
        let result = match store.list(&[TASKS, &job.id]).await {
            Ok(children) => retrying!(store, store.deleting(self.fenced(), job, &children)),
            Err(error) => Err(error),
        };
        self.outcome(&job.id, result)
    }
}
