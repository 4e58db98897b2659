//! Commits the successes that a worker has at the same moment in one transaction.

use bytes::Bytes;
use futures::future::join_all;
use parking_lot::Mutex;
use tokio::sync::oneshot;
use zk_client::Mode;

use crate::jobs::JobState;
use crate::jobs::format::inbox::BATCHED;
use crate::jobs::format::json::to_json;
use crate::jobs::format::record::{Job, Record, nonce};
use crate::jobs::store::{INBOX, Store, retrying};

const MAX_BATCH: usize = 50;
/// A larger result has a transaction of its own, so that a batch fits one request.
const MAX_RESULT_BYTES: usize = 16 << 10;

#[derive(Default)]
pub(crate) struct Reports(Mutex<Vec<Report>>);

struct Report {
    id: String,
    assignment: String,
    record_path: String,
    record: Bytes,
    version: i32,
    result: Bytes,
    committed: oneshot::Sender<()>,
}

impl Reports {
    /// Returns whether the report was committed. Otherwise the caller must commit it alone, which isolates the error.
    pub async fn commit(
        &self,
        store: &Store,
        assignment: &str,
        job: &Job,
        next: &Record,
        result: &Bytes,
    ) -> bool {
        if next.state != JobState::Succeeded || result.len() > MAX_RESULT_BYTES {
            return false;
        }
        let (committed, is_committed) = oneshot::channel();
        let report = Report {
            id: job.id.clone(),
            assignment: assignment.to_owned(),
            record_path: store.record(job),
            record: to_json(next).into(),
            version: job.stat.version,
            result: result.clone(),
            committed,
        };
        let is_first = {
            let mut reports = self.0.lock();
            reports.push(report);
            reports.len() == 1
        };
        if is_first {
            // No report waits for a timer or for another's transaction, only for the tasks that are ready to run.
            tokio::task::yield_now().await;
            let mut reports = std::mem::take(&mut *self.0.lock()).into_iter();
            let batches = std::iter::from_fn(|| {
                Some(reports.by_ref().take(MAX_BATCH).collect::<Vec<_>>()).filter(|batch| !batch.is_empty())
            });
            join_all(batches.map(|batch| commit_batch(store, batch)).collect::<Vec<_>>()).await;
        }
        is_committed.await.is_ok()
    }
}

async fn commit_batch(store: &Store, batch: Vec<Report>) {
    let (shared, single): (Vec<_>, Vec<_>) =
        batch.iter().partition(|report| report.assignment.ends_with(BATCHED));
    let entry = shared.split_first().map(|(first, others)| {
        others.iter().fold(store.with_nonce(&first.id), |mut entry, report| {
            entry.push(BATCHED);
            entry + nonce(&report.assignment).trim_end_matches(BATCHED)
        })
    });
    let multi = || {
        let multi = single.iter().fold(store.client.multi(), |multi, report| store.notify(multi, &report.id));
        let multi = entry
            .iter()
            .fold(multi, |multi, entry| multi.create(&store.path(&[INBOX, entry]), "", Mode::Persistent));
        batch.iter().fold(multi, |multi, report| {
            (multi.delete(&report.assignment, None))
                .set(&report.record_path, report.record.clone(), Some(report.version))
                .create(&store.result(&report.id), report.result.clone(), Mode::Persistent)
        })
    };
    if retrying!(store, multi()).is_ok() {
        for report in batch {
            store.count_outcome(JobState::Succeeded);
            let _ = report.committed.send(());
        }
    }
}
