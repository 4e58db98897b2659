//! Commits the outcomes that a worker has at the same moment in one transaction.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use futures::future::{join_all, try_join_all};
use futures::{Stream, StreamExt, TryStreamExt, stream};
use parking_lot::Mutex;
use tokio::sync::Notify;
use zk_client::{Mode, Multi, Result};

use super::grant::Grant;
use super::signal::Unfinished;
use crate::internal::retry::is_conflict;
use crate::jobs::JobState;
use crate::jobs::format::notice::{Notice, Success};
use crate::jobs::format::record::{Job, JobKind, Record};
use crate::jobs::format::worker::JOBS_PER_GRANT;
use crate::jobs::store::Store;
use crate::jobs::store::acl::ACL_MAX_AGE;

/// A larger result has a transaction of its own.
const RESULT_BYTES_MAX: usize = 16 << 10;
/// No further outcome joins a transaction of this size.
const TRANSACTION_BYTES: usize = 384 << 10;

/// The end of an attempt.
pub(crate) struct Report {
    pub grant: Arc<Grant>,
    pub job: Job,
    pub next: Record,
    /// The job's checkpoint is to be deleted.
    pub has_obsolete_checkpoint: bool,
    pub _unfinished: Unfinished,
}

/// The reports of one worker registration.
#[derive(Default)]
pub(crate) struct Reports {
    /// Those that a slot of the master's waits for are committed at once.
    urgent: Waiting,
    /// Those of shared grants wait while others are committed, which makes fewer and larger transactions.
    shared: Waiting,
    /// Each of these needs a transaction of its own.
    single: Waiting,
}

#[derive(Default)]
struct Waiting {
    reports: Mutex<Vec<Report>>,
    has_some: Notify,
}

impl Waiting {
    fn batches(&self) -> impl Stream<Item = Vec<Report>> {
        stream::repeat(()).then(move |()| async move {
            self.has_some.notified().await;
            // No report waits for a timer, only for the tasks that are ready to run.
            tokio::task::yield_now().await;
            std::mem::take(&mut *self.reports.lock())
        })
    }
}

impl Reports {
    pub fn add(&self, report: Report) {
        let waiting = if report.job.kind != JobKind::Regular || report.next.result.len() > RESULT_BYTES_MAX {
            &self.single
        } else if report.grant.assignment.is_shared() {
            &self.shared
        } else {
            &self.urgent
        };
        let mut reports = waiting.reports.lock();
        reports.push(report);
        if reports.len() == 1 {
            waiting.has_some.notify_one();
        }
    }

    /// Commits what is added. Returns only if the session fails.
    pub async fn commit(&self, store: &Store) -> Result<()> {
        let together = |reports| commit_together(store, reports);
        let urgent = self.urgent.batches().map(together).buffer_unordered(usize::MAX);
        let unsure = stream::select(urgent, self.shared.batches().then(together));
        let unsure = unsure.map(|reports| (reports, true));
        let single = self.single.batches().map(|reports| (reports, false));
        let commit_each = |(reports, was_tried): (Vec<Report>, bool)| async move {
            try_join_all(reports.into_iter().map(|report| report.commit_alone(was_tried))).await.map(drop)
        };
        stream::select(unsure, single).map(Ok).try_for_each_concurrent(None, commit_each).await
    }
}

/// Returns the reports that are not known to be committed. Committing each alone isolates the error.
///
/// The store is pinned to the worker's session, and the master takes a job from a living worker only by changing its record. So
/// the records' versions fence the jobs of shared grants.
async fn commit_together(store: &Store, reports: Vec<Report>) -> Vec<Report> {
    if store.refresh_acl(ACL_MAX_AGE).await.is_err() {
        return reports;
    }
    store.client.gate("jobs: commit reports").await;
    let (mut rest, mut commits) = (reports.iter().peekable(), Vec::new());
    while rest.peek().is_some() {
        let (mut multi, mut notice, mut count) = (store.client.multi(), Notice::default(), 0);
        while let Some(report) =
            rest.next_if(|_| count < JOBS_PER_GRANT && multi.request_bytes() < TRANSACTION_BYTES)
        {
            (multi, count) = (report.add_to(multi, &mut notice), count + 1);
        }
        commits.push(async move { (count, store.notify(multi, notice).await.is_ok()) });
    }
    let results = join_all(commits).await;
    let mut results = results.into_iter().flat_map(|(count, is_ok)| std::iter::repeat_n(is_ok, count));
    let mut reports = reports;
    reports.retain(|report| {
        let is_committed = results.next() == Some(true);
        if is_committed {
            store.count_outcome(report.next.state);
            report.note_commit();
        }
        !is_committed
    });
    reports
}

impl Report {
    /// Adds the deletions that go with the outcome.
    fn deleting<'a>(&self, multi: Multi<'a>) -> Multi<'a> {
        let Grant { store, assignment, path, .. } = &*self.grant;
        let multi = if assignment.is_shared() { multi } else { multi.delete(path, None) };
        match self.has_obsolete_checkpoint {
            true => multi.delete(&store.checkpoint_path(&self.job.id), None),
            false => multi,
        }
    }

    fn add_to<'a>(&self, multi: Multi<'a>, notice: &mut Notice) -> Multi<'a> {
        let (store, Report { job, next, .. }) = (&self.grant.store, self);
        let (record, status) = (next.encode(), next.has_result_node.then_some(&next.result));
        match next.bytes.filter(|_| next.state == JobState::Succeeded) {
            Some(input_bytes) => {
                let bytes = input_bytes as usize + record.len() + status.map_or(0, |result| result.len());
                let duration_ms = next.duration_ms.unwrap_or(0);
                notice.successes.push(Success(job.id.clone(), job.stat.mzxid, bytes as u32, duration_ms));
            }
            None => notice.add(job, Some(next.state)),
        }
        let multi = self.deleting(multi).set(&store.task(&job.id), record, Some(job.stat.version));
        status.into_iter().fold(multi, |multi, result| {
            multi.create(&store.result(&job.id), result.clone(), Mode::Persistent)
        })
    }

    fn note_commit(&self) {
        if !self.grant.assignment.is_shared() {
            self.grant.is_deleted.store(true, Ordering::Relaxed);
        }
    }

    /// Fails only if the session does.
    async fn commit_alone(mut self, was_tried: bool) -> Result<()> {
        let mut committed = self.write(was_tried).await;
        // For example, the result exceeds the client's request limit.
        if let Err(error) = &committed
            && !is_conflict(error)
            && !error.is_session_fatal()
        {
            tracing::warn!(job = &*self.job.id, %error, "failed to store the outcome of a job");
            self.next = self.job.record.failed(&format!("failed to store the result: {error}").into());
            self.has_obsolete_checkpoint = false;
            committed = self.write(true).await;
        }
        if self.grant.unless_fatal(committed)? == Some(true) {
            self.note_commit();
        }
        Ok(())
    }

    /// Returns `false` if the grant was deleted while the server had no space.
    async fn write(&self, was_tried: bool) -> Result<bool> {
        let Grant { store, assignment, path, condition, .. } = &*self.grant;
        store.refresh_acl(ACL_MAX_AGE).await?;
        if was_tried {
            store.require_unchanged(&self.job).await?;
        }
        let begin = || {
            let multi = store.client.multi();
            self.deleting(if assignment.is_shared() { multi.check(path, None) } else { multi })
        };
        let write = || store.transition(begin, &self.job, &self.next, true);
        condition.with_room(store, path, self.next.result.len(), write).await
    }
}
