//! Commits the outcomes that a worker has at the same moment in one transaction.

use bytes::Bytes;
use futures::future::join_all;
use parking_lot::Mutex;
use tokio::sync::oneshot;
use zk_client::Mode;

use super::grant::Grant;
use crate::jobs::JobState;
use crate::jobs::format::notice::{Notice, Success};
use crate::jobs::format::record::{Job, JobKind, Record};
use crate::jobs::format::worker::JOBS_PER_GRANT;
use crate::jobs::store::Store;

/// A larger result has a transaction of its own.
const RESULT_BYTES_MAX: usize = 16 << 10;
/// No further outcome joins a transaction of this size.
const TRANSACTION_BYTES: usize = 384 << 10;

#[derive(Default)]
pub(crate) struct Reports {
    waiting: Mutex<Vec<Report>>,
    /// Held during a commit of the outcomes of shared grants. The others wait meanwhile, which makes fewer and larger transactions.
    turn: tokio::sync::Mutex<()>,
}

struct Report {
    id: String,
    /// The grant of this job alone.
    own_grant: Option<String>,
    state: JobState,
    record: Vec<u8>,
    version: i32,
    status: Option<Bytes>,
    /// For a success: the attempt's token, the job's bytes and the run time.
    success: Option<(i64, u32, u64)>,
    committed: oneshot::Sender<()>,
}

impl Reports {
    pub fn takes(job: &Job, next: &Record) -> bool {
        job.kind == JobKind::Regular && next.result.len() <= RESULT_BYTES_MAX
    }

    /// Returns whether the outcome is known to be committed. Otherwise the caller must commit it alone, which isolates the error.
    pub async fn commit(&self, grant: &Grant, job: &Job, next: &Record) -> bool {
        let ((committed, is_committed), record, is_shared) =
            (oneshot::channel(), next.encode(), grant.assignment.is_shared());
        let status = next.has_result_node.then(|| next.result.clone());
        let bytes =
            next.bytes.map(|input| input as usize + record.len() + status.as_ref().map_or(0, Bytes::len));
        let success = bytes.filter(|_| next.state == JobState::Succeeded);
        let report = Report {
            id: job.id.clone(),
            own_grant: (!is_shared).then(|| grant.path.clone()),
            state: next.state,
            record,
            version: job.stat.version,
            status,
            success: success.map(|bytes| (job.stat.mzxid, bytes as u32, next.duration_ms.unwrap_or(0))),
            committed,
        };
        let is_first = {
            let mut reports = self.waiting.lock();
            reports.push(report);
            reports.len() == 1
        };
        if is_first {
            Box::pin(self.commit_waiting(grant, is_shared)).await;
        }
        is_committed.await.is_ok()
    }

    async fn commit_waiting(&self, grant: &Grant, takes_turn: bool) {
        // No report waits for a timer, only for the tasks that are ready to run.
        tokio::task::yield_now().await;
        let _turn = if takes_turn { Some(self.turn.lock().await) } else { None };
        let mut reports = std::mem::take(&mut *self.waiting.lock()).into_iter().peekable();
        let batches = std::iter::from_fn(|| {
            let (mut batch, mut bytes) = (Vec::new(), 0);
            while let Some(report) =
                reports.next_if(|_| batch.len() < JOBS_PER_GRANT && bytes < TRANSACTION_BYTES)
            {
                bytes +=
                    report.record.len() + report.status.as_ref().map_or(0, Bytes::len) + 5 * report.id.len();
                batch.push(report);
            }
            (!batch.is_empty()).then_some(batch)
        });
        join_all(batches.map(|batch| commit_batch(&grant.store, batch)).collect::<Vec<_>>()).await;
    }
}

/// The store is pinned to the worker's session, and the master takes a job from a living worker only by changing its record. So
/// the records' versions fence the jobs of shared grants.
async fn commit_batch(store: &Store, batch: Vec<Report>) {
    let (mut multi, mut notice, mut waiting) =
        (store.client.multi(), Notice::default(), Vec::with_capacity(batch.len()));
    for Report { id, own_grant, state, record, version, status, success, committed } in batch {
        multi = own_grant.iter().fold(multi, |multi, grant| multi.delete(grant, None));
        multi = multi.set(&store.task(&id), record, Some(version));
        multi = status
            .into_iter()
            .fold(multi, |multi, result| multi.create(&store.result(&id), result, Mode::Persistent));
        match success {
            Some((token, bytes, duration_ms)) => {
                notice.successes.push(Success(id, token, bytes, duration_ms))
            }
            None => {
                state.is_finished().then(|| notice.finished.add(state, 1));
                notice.jobs.push(id);
            }
        }
        waiting.push((state, committed));
    }
    if store.notify(multi, notice).await.is_ok() {
        for (state, committed) in waiting {
            store.count_outcome(state);
            let _ = committed.send(());
        }
    }
}
