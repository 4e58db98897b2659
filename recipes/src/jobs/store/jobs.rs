//! Reads jobs, and builds the transactions that change them.

use std::sync::Arc;

use bytes::Bytes;
use futures::TryFutureExt;
use futures::future::{OptionFuture, join_all, try_join_all};
use zk_client::{Error, Mode, Multi, ReadResult, Result, ServerCode, Stat};

use super::{
    Backoff, INBOX, Node, PIPELINED_READS, PLAIN_TASKS, READS_PER_REQUEST, Store, TASKS, failed_operation,
    is_node_error, or_default, retrying,
};
use crate::internal::retry::is_conflict;
use crate::jobs::error::bad_data;
use crate::jobs::format::json::from_json;
use crate::jobs::format::notice::Notice;
use crate::jobs::format::record::{Job, JobKind, Record};
use crate::jobs::store::conversion;
use crate::jobs::{Checkpoint, JobError, JobState};

/// The job in a read of `tasks/<id>`, if its data alone shows it to be one.
pub(crate) fn recognize(id: &str, (data, stat): &Node) -> Option<Job> {
    Some(Job::new(id, Record::decode(data).ok()?, *stat, JobKind::Regular))
}

impl Store {
    pub async fn job(&self, id: &str) -> Result<Option<Job>> {
        self.job_from(id, self.get(&self.task(id)).await).await
    }

    /// Interprets a read of `tasks/<id>`.
    pub(super) async fn job_from(&self, id: &str, read: Result<Option<Node>>) -> Result<Option<Job>> {
        OptionFuture::from(read?.map(|node| self.identify(id, node))).await.transpose()
    }

    async fn identify(&self, id: &str, (data, stat): Node) -> Result<Job> {
        match Record::decode(&data) {
            Ok(record) => Ok(Job::new(id, record, stat, JobKind::Regular)),
            Err(error) => {
                let job = Box::pin(self.identify_other(id, &(data, stat))).await?;
                Ok(job.unwrap_or_else(|| Job::foreign(id, stat, &format!("invalid job record: {error}"))))
            }
        }
    }

    /// Finds out whether a node without a record is a plain task, or a job of an earlier release.
    async fn identify_other(&self, id: &str, task: &Node) -> Result<Option<Job>> {
        let plain = self.get(&self.path(&[PLAIN_TASKS, id])).await?;
        match plain.as_ref().and_then(|(data, stat)| Some((Record::decode(data).ok()?, *stat))) {
            Some((record, stat)) if record.task_zxid == Some(task.1.czxid) => {
                Ok(Some(Job::new(id, record, stat, JobKind::Plain)))
            }
            _ => conversion::read_job(self, id, task, plain.as_ref()).await,
        }
    }

    /// Reads jobs in pipelined batches, in the order of `ids`. An unreadable job does not fail the others.
    pub async fn jobs(&self, ids: &[impl AsRef<str> + Sync]) -> Result<Vec<Option<Job>>> {
        let mut jobs = Vec::with_capacity(ids.len());
        for batch in ids.chunks(PIPELINED_READS) {
            for read in join_all(batch.chunks(READS_PER_REQUEST).map(|ids| self.few_jobs(ids))).await {
                jobs.append(&mut read?);
            }
        }
        Ok(jobs)
    }

    /// Reads jobs in one request. Whatever that fails to read is read alone, which gives each its own error.
    async fn few_jobs(&self, ids: &[impl AsRef<str> + Sync]) -> Result<Vec<Option<Job>>> {
        let request =
            || ids.iter().fold(self.client.multi_read(), |request, id| request.get(&self.task(id.as_ref())));
        let results = if ids.len() > 1 { retrying!(self, request()).unwrap_or_default() } else { Vec::new() };
        let (mut results, mut jobs, mut others) =
            (results.into_iter(), Vec::with_capacity(ids.len()), Vec::new());
        for (index, id) in ids.iter().enumerate() {
            let (job, is_missing, node) = match results.next() {
                Some(Ok(ReadResult::Data(data, stat))) => {
                    let node = (data, stat);
                    (recognize(id.as_ref(), &node), false, Some(node))
                }
                result => (None, result == Some(Err(ServerCode::NO_NODE)), None),
            };
            if job.is_none() && !is_missing {
                others.push(self.job_or_placeholder(id.as_ref(), node).map_ok(move |job| (index, job)));
            }
            jobs.push(job);
        }
        try_join_all(others).await?.into_iter().for_each(|(index, job)| jobs[index] = job);
        Ok(jobs)
    }

    /// Reads the job's node, unless that is given.
    async fn job_or_placeholder(&self, id: &str, node: Option<Node>) -> Result<Option<Job>> {
        let read = if node.is_some() { Ok(node) } else { self.get(&self.task(id)).await };
        match self.job_from(id, read).await {
            // A foreign entry can name an invalid path.
            Err(Error::InvalidArgument(_)) => Ok(None),
            Err(error) if is_node_error(&error) => {
                Ok(Some(Job::foreign(id, Stat::default(), &error.to_string())))
            }
            job => job,
        }
    }

    /// Returns `None` if the payload's node is gone.
    pub async fn payload_of(&self, job: &Job) -> Result<Option<Bytes>> {
        let path = match job.kind {
            JobKind::Regular if !job.record.has_payload_node => return Ok(Some(job.record.payload.clone())),
            JobKind::Regular => self.payload(&job.id),
            JobKind::Plain | JobKind::Foreign => self.task(&job.id),
        };
        Ok(self.get(&path).await?.map(|(data, _)| data))
    }

    /// The result of a job that has succeeded. Returns `None` if its node is gone.
    pub async fn result_of(&self, job: &Job) -> Result<Option<Bytes>> {
        if !job.record.has_result_node {
            return Ok(Some(job.record.result.clone()));
        }
        match self.get(&self.result(&job.id)).await? {
            // A result that is newer than the record belongs to a new job with the same ID, unless it was imported.
            Some((_, stat)) if stat.czxid > job.stat.mzxid && !self.still_exists(job).await? => Ok(None),
            node => Ok(node.map(|(data, _)| data)),
        }
    }

    pub async fn still_exists(&self, job: &Job) -> Result<bool> {
        Ok(self.stat(&self.record(job)).await?.is_some_and(|stat| stat.czxid == job.stat.czxid))
    }

    /// Gives the record of a finished job the `bytes` of its other nodes.
    pub async fn measure(&self, job: &mut Job) -> Result<()> {
        if job.lacks_size() {
            let children = or_default(self.list(&[TASKS, &job.id]).await)?;
            let children = children.iter().map(|child| self.path(&[TASKS, &job.id, child]));
            let paths = children.chain((job.kind == JobKind::Plain).then(|| self.task(&job.id)));
            let stats =
                try_join_all(paths.map(async |path| or_default(self.stat(&path).await)).collect::<Vec<_>>())
                    .await?;
            Arc::make_mut(&mut job.record).bytes =
                Some(stats.iter().flatten().map(|stat| u64::from(stat.data_length.unsigned_abs())).sum());
        }
        Ok(())
    }

    /// Reads a job's checkpoint. An invalid one is an error, because ignoring it would repeat steps.
    pub async fn checkpoint(&self, id: &str) -> Result<Option<Checkpoint>, JobError> {
        let path = self.checkpoint_path(id);
        let checkpoint = self.get(&path).await?.map(|(data, _)| from_json(&data)).transpose();
        checkpoint.map_err(|error| bad_data(format!("{path} is not a valid checkpoint: {error}")))
    }

    /// Adds the creation of an entry, which notifies the master.
    pub fn notify<'a>(&self, multi: Multi<'a>, notice: Notice) -> Multi<'a> {
        let (id, data) = notice.encode();
        multi.create(&self.path(&[INBOX, &self.with_nonce(&id)]), data, Mode::Persistent)
    }

    /// Starts a transaction that notifies the master of a change to an unfinished job.
    pub fn notifying(&self, id: &str) -> Multi<'_> {
        self.notify(self.client.multi(), Notice::of_jobs([id]))
    }

    /// Adds the deletion of a job whose task node has `children`, conditional on the version that was read.
    pub fn deleting<'a>(&self, multi: Multi<'a>, job: &Job, children: &[impl AsRef<str>]) -> Multi<'a> {
        let paths = children.iter().map(|child| self.path(&[TASKS, &job.id, child.as_ref()]));
        let multi = paths.fold(multi, |multi, path| multi.delete(&path, None));
        let multi = multi.delete(&self.record(job), Some(job.stat.version));
        if job.kind == JobKind::Plain { multi.delete(&self.task(&job.id), None) } else { multi }
    }

    /// Adds the transition of `job` to `next`, conditional on the version that was read. `has_status` is whether the job has a
    /// status node now.
    pub fn changing<'a>(&self, multi: Multi<'a>, job: &Job, next: &Record, has_status: bool) -> Multi<'a> {
        let multi = multi.set(&self.record(job), next.encode(), Some(job.stat.version));
        let multi = if has_status { multi.delete(&self.result(&job.id), None) } else { multi };
        let status = match next.state {
            _ if !job.has_status_with(next) => return multi,
            JobState::Failed => format!("failed: {}", next.error.as_deref().unwrap_or_default()).into(),
            JobState::Cancelled => "cancelled".into(),
            _ => next.result.clone(),
        };
        multi.create(&self.result(&job.id), status, Mode::Persistent)
    }

    /// Commits the operations of `begin` and the [transition](Store::changing) of an unfinished job to `next`. An outcome always
    /// gets an entry, which counts it. Other changes get one if the master `must_learn` of them.
    pub async fn transition<'a>(
        &self,
        begin: impl Fn() -> Multi<'a>,
        job: &Job,
        next: &Record,
        must_learn: bool,
    ) -> Result<()> {
        let (mut has_status, mut backoff) = (false, Backoff::default());
        loop {
            let mut multi = self.changing(begin(), job, next, has_status);
            let status_operation = job.has_status_with(next).then(|| multi.len() - 1);
            if must_learn || next.state.is_finished() {
                let mut notice = Notice::default();
                notice.add(job, Some(next.state));
                multi = self.notify(multi, notice);
            }
            match multi.await {
                Ok(_) => break,
                Err(error) if self.is_transient(&error) => {
                    backoff.wait().await;
                    self.require_unchanged(job).await?;
                }
                // The status node was created by hand.
                Err(error)
                    if !has_status
                        && is_conflict(&error)
                        && failed_operation(&error).is_some_and(|at| Some(at) == status_operation) =>
                {
                    has_status = true
                }
                Err(error) => return Err(error),
            }
        }
        self.count_outcome(next.state);
        Ok(())
    }

    /// Fails with a conflict if the job has changed. A write whose reply was lost must not be repeated without this: it may have
    /// finished the job, and a later one with that ID may have the same version.
    pub async fn require_unchanged(&self, job: &Job) -> Result<()> {
        let path = self.record(job);
        match self.synced().stat(&path).await? {
            Some(stat) if stat.mzxid == job.stat.mzxid => Ok(()),
            _ => Err(Error::Server { op: "set", path, code: ServerCode::BAD_VERSION }),
        }
    }

    pub fn count_outcome(&self, state: JobState) {
        if let Some(metrics) = self.client.metrics().filter(|_| state.is_finished()) {
            metrics.job_finished(self.name(), state.name());
        }
    }
}
