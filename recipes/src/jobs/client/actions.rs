//! Cancels, retries, starts and deletes jobs.

use std::time::Duration;

use futures::future::BoxFuture;

use super::JobQueue;
use super::bulk::{self, Action, Choice, Hold};
use crate::jobs::error::Result;
use crate::jobs::store::Store;
use crate::jobs::{JobError, JobState, JobStatus};

/// # Changing jobs
///
/// The methods for many jobs have the outcome that they would have if they were instantaneous: they use one transaction, or else
/// keep the master from assigning until they are done. They return the result for each ID, in order, and one job's error stops no
/// other. If such a call is dropped, the changes so far remain; they are made in an order that keeps keys and dependencies intact.
impl<P: 'static, R: 'static> JobQueue<P, R> {
    /// Cancels a job. A running handler is stopped as soon as its worker is notified, and cannot record a result.
    /// Until it has stopped, it keeps its slot, and counts towards its key and the concurrency limit.
    /// Returns `false` if the job had already succeeded or failed.
    ///
    /// Its [children](crate::jobs::Attempt::child) are cancelled too. A job with a [compensation](crate::jobs::Worker::compensation) stays
    /// unfinished until that has run, and succeeds instead if it had begun its last step.
    pub async fn cancel(&self, id: &str) -> Result<bool> {
        self.change_one(Action::CANCEL, id).await
    }

    /// [Cancels](JobQueue::cancel) these jobs. If they are several, a child whose parent goes on, or a job that would [react](crate::jobs::NewJob::after_failed) to the
    /// failure of a started job is left alone, with [`JobError::UnderWay`].
    pub async fn cancel_many(&self, ids: &[String]) -> Result<Vec<Result<bool>>> {
        self.change(Action::CANCEL, ids).await
    }

    /// Cancels those of these jobs that are pending, as [`cancel_all(false)`](JobQueue::cancel_all) would. A part of a workflow that is
    /// under way gets [`JobError::UnderWay`].
    pub async fn cancel_if_pending(&self, ids: &[String]) -> Result<Vec<Result<bool>>> {
        self.change(Action::Cancel { running: false, choice: Choice::State }, ids).await
    }

    /// Cancels every pending job, and with `running` also every running one. Returns their IDs. It waits
    /// for workers to give back the jobs that they have got ahead of their slots. Jobs that are submitted
    /// meanwhile may be missed. If a job cannot be read or cancelled, the others still are, and its error is returned.
    ///
    /// Without `running`, it leaves the workflows alone that are under way, and logs their number. In any case, it leaves the jobs that
    /// would [react](crate::jobs::NewJob::after_failed) to the failure of a started one.
    pub async fn cancel_all(&self, running: bool) -> Result<Vec<String>> {
        self.cancel_selected(None, running).await
    }

    /// Like [`cancel_all`](JobQueue::cancel_all), for the jobs of one [tenant](crate::jobs::NewJob::tenant).
    pub async fn cancel_tenant(&self, tenant: &str, running: bool) -> Result<Vec<String>> {
        self.cancel_selected(Some(tenant), running).await
    }

    async fn cancel_selected(&self, tenant: Option<&str>, running: bool) -> Result<Vec<String>> {
        // An unreadable job is listed as failed, but may be pending. So may a running one that was granted ahead.
        let is_wanted = |job: &JobStatus| {
            job.submitted_ms == 0
                || (!job.state.is_finished() && (tenant.is_none() || job.tenant.as_deref() == tenant))
        };
        let mut jobs = self.list_unfinished(is_wanted).await?;
        jobs.sort_by_key(|job| job.state == JobState::Running);
        let ids: Vec<_> = jobs.into_iter().map(|job| job.id).collect();
        let results = self.change(Action::Cancel { running, choice: Choice::State }, &ids).await?;
        if let jobs @ 1.. =
            results.iter().filter(|result| matches!(result, Err(JobError::UnderWay(_)))).count()
        {
            tracing::warn!(
                jobs,
                "left the jobs alone that belong to workflows under way; cancel such a job by its ID"
            );
        }
        let cancelled = ids.into_iter().zip(results).filter_map(|(id, result)| match result {
            Ok(false) | Err(JobError::NotFound(_) | JobError::UnderWay(_)) => None,
            result => Some(result.map(|_| id)),
        });
        cancelled.collect()
    }

    /// Makes a pending job due now, whatever its delay, backoff or snooze. Its key, its dependencies and the queue's settings
    /// still apply. Returns `false` if the job is not pending. A final job's pending shards become due too.
    pub async fn start_now(&self, id: &str) -> Result<bool> {
        self.change_one(Action::Start, id).await
    }

    /// [Makes these jobs due](JobQueue::start_now).
    pub async fn start_many(&self, ids: &[String]) -> Result<Vec<Result<bool>>> {
        self.change(Action::Start, ids).await
    }

    /// Requeues a failed or cancelled job with a fresh budget of attempts. Returns `false` in any other state.
    ///
    /// It resumes from its checkpoint. Its failed dependencies that must succeed are retried too, and theirs. If one was cancelled or is gone, nothing changes and the
    /// call fails with [`JobError::Dependency`]. The job regains its place in its key, after those that are running.
    ///
    /// Its failed and cancelled [children](crate::jobs::Attempt::child) are retried too. The call fails with [`JobError::Undone`] if the
    /// job has been compensated, or another has acted on its failure.
    ///
    /// If the job is part of a fan-out whose schedule forbids overlap, the call fails with [`JobError::ScheduleBusy`]
    /// while another occurrence is unfinished.
    pub async fn retry(&self, id: &str) -> Result<bool> {
        self.change_one(Action::Retry, id).await
    }

    /// [Retries](JobQueue::retry) these jobs. A cancelled dependency is no obstacle if it is among them.
    pub async fn retry_many(&self, ids: &[String]) -> Result<Vec<Result<bool>>> {
        self.change(Action::Retry, ids).await
    }

    /// [Retries](JobQueue::retry) every failed job, and returns the result for each. The master waits meanwhile, so no further job
    /// fails because of one of them.
    pub async fn retry_failed(&self) -> Result<Vec<(String, Result<bool>)>> {
        if self.count().await? == 0 {
            return Ok(Vec::new());
        }
        let mut hold = Hold::default();
        self.store.refresh_acl(Duration::ZERO).await?;
        hold.take(&self.store).await?;
        let jobs = self.list_newest(usize::MAX, Some(JobState::Failed), |_| true).await?;
        let ids: Vec<_> = jobs.into_iter().map(|job| job.id).collect();
        let results = Box::pin(bulk::run(&self.store, Action::Retry, &ids, hold)).await?;
        Ok(ids.into_iter().zip(results).collect())
    }

    /// Deletes a pending or finished job with its payload and result, which frees its ID. Fails with
    /// [`JobError::Running`] if the job is running. Those who wait for it get [`JobError::NotFound`]. After a cancellation, it may
    /// first wait for the handler to stop.
    pub async fn delete(&self, id: &str) -> Result<()> {
        self.change_one(Action::Delete(None), id).await.map(drop)
    }

    /// Like [`delete`](JobQueue::delete), but only if the job is still in `state`. Returns whether it was. It fails with
    /// [`JobError::UnderWay`] if the job is part of a workflow that has started and not finished.
    pub async fn delete_if(&self, id: &str, state: JobState) -> Result<bool> {
        self.change_one(Action::Delete(Some(state)), id).await
    }

    /// [Deletes](JobQueue::delete) these jobs, or with `state` those of them that [are in it](JobQueue::delete_if).
    pub async fn delete_many(&self, ids: &[String], state: Option<JobState>) -> Result<Vec<Result<bool>>> {
        self.change(Action::Delete(state), ids).await
    }

    async fn change_one(&self, action: Action, id: &str) -> Result<bool> {
        self.change(action, &[id.to_owned()]).await?.pop().unwrap_or(Ok(false))
    }

    async fn change(&self, action: Action, ids: &[String]) -> Result<Vec<Result<bool>>> {
        Box::pin(bulk::run(&self.store, action, ids, Hold::default())).await
    }
}

/// Cancels the children of a job that is being undone. One that is gone needs nothing.
pub(super) fn cancel_children(store: Store, ids: Vec<String>) -> BoxFuture<'static, Result<()>> {
    Box::pin(async move { bulk::cancel_children(&store, &ids).await })
}
