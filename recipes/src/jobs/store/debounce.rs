//! Submits jobs by name, so that at most one of each name waits for its first attempt.
//!
//! `job-names/<name>/<id>` points to the name's last job. A submission replaces the payload while that job's record is unchanged,
//! and an assignment changes the record, so the worker reads the last payload that was accepted. Otherwise the submission moves the
//! pointer to a new job. The master sees only delayed jobs with a key.

use std::time::Duration;

use zk_client::{Mode, MultiResult, Stat};

use super::submission::Plan;
use super::{INBOX, NAMES, Store, TASKS, failed_operation, is_node_error, or_default, retrying};
use crate::internal::retry::is_conflict;
use crate::jobs::JobError;
use crate::jobs::error::Result;
use crate::jobs::format::names::{RUN, name_of};
use crate::jobs::format::options::to_millis;
use crate::jobs::format::record::Job;

/// A job is postponed by this part of the quiet period more than it must be, so that few submissions write its record.
const SLACK_SHARE: u64 = 8;

/// The effect of [`NewJob::submit_debounced`](crate::jobs::NewJob::submit_debounced).
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Debounced {
    /// The job that has the payload, for [`JobQueue::wait`](crate::jobs::JobQueue::wait).
    pub id: String,
    /// Whether that job was waiting already.
    pub replaced: bool,
}

impl Store {
    pub async fn submit_debounced(
        &self,
        name: &str,
        plan: &Plan<'_>,
        quiet: Duration,
        max_delay: Duration,
    ) -> Result<Debounced> {
        let (id, dir) =
            (self.with_nonce("").replacen('@', &format!("{name}{RUN}"), 1), self.path(&[NAMES, name]));
        // A write that fails shows a stale read to be stale, so only a repetition needs a sync.
        let mut reader = self.clone();
        loop {
            let last = match retrying!(self, reader.client.children(&dir)) {
                Err(error) if error.is_no_node() => None,
                listed => Some(listed?.0),
            };
            reader = self.synced();
            let jobs = self.jobs(last.as_deref().unwrap_or_default()).await?;
            let waiting =
                jobs.iter().flatten().find(|job| job.record.has_payload_node && job.record.is_fresh());
            self.client.gate("jobs: debounce").await;
            if let Some(job) = waiting {
                if job.record.rules().key != plan.rules.key {
                    let key = job.record.rules().key.as_deref().unwrap_or_default();
                    return Err(JobError::InvalidRules(format!(
                        "the waiting job of {name:?} has the key {key:?}, which cannot change"
                    )));
                }
                if job.record.rules().kind != plan.rules.kind {
                    let kind = &job.record.rules().kind;
                    return Err(JobError::InvalidRules(format!(
                        "the waiting job of {name:?} is of the kind {kind:?}, which cannot change"
                    )));
                }
                let Some(replaced) = self.replace_payload(job, plan).await? else { continue };
                self.postpone(job.clone(), replaced.mtime, quiet, max_delay).await?;
                return Ok(Debounced { id: job.id.to_string(), replaced: true });
            }
            let (admitted, ()) =
                tokio::try_join!(self.admit(1), async { Ok(self.refresh_acl(Duration::ZERO).await?) })?;
            let admission = admitted?;
            let create = || {
                let multi = admission
                    .checking(self, plan.creating(self, self.client.multi(), &id, admission.is_beside_old()));
                // Deleting the directory fails if the pointer has moved.
                let old = last
                    .iter()
                    .flatten()
                    .map(|old| format!("{dir}/{old}"))
                    .chain(last.as_ref().map(|_| dir.clone()));
                let multi = old.fold(multi, |multi, path| multi.delete(&path, None));
                multi.create(&dir, "", Mode::Persistent).create(&format!("{dir}/{id}"), "", Mode::Persistent)
            };
            match retrying!(self, create()) {
                Ok(_) => return Ok(Debounced { id, replaced: false }),
                Err(error) if !is_conflict(&error) && !error.is_not_empty() => {
                    self.has_outlived(&admission, &error).await?.then_some(()).ok_or(error)?
                }
                // The reply to an earlier try was lost.
                Err(_) if reader.stat(&self.task(&id)).await?.is_some() => {
                    return Ok(Debounced { id, replaced: false });
                }
                Err(_) => {
                    self.forget_intake();
                    self.ensure(&[TASKS, INBOX, NAMES]).await?;
                }
            }
        }
    }

    /// Returns the payload's new stat, or `None` if the job has changed since it was read.
    async fn replace_payload(&self, job: &Job, plan: &Plan<'_>) -> Result<Option<Stat>> {
        let (record, payload) = (self.record(job), self.payload(&job.id));
        let replace = || {
            self.client.multi().check(&record, Some(job.stat.version)).set(
                &payload,
                plan.input.payload.clone(),
                None,
            )
        };
        match retrying!(self, replace()) {
            Ok(results) => Ok(results.into_iter().find_map(|result| match result {
                MultiResult::Set { stat } => Some(stat),
                _ => None,
            })),
            Err(error) if failed_operation(&error) == Some(0) && is_conflict(&error) => Ok(None),
            Err(error) => Err(error.into()),
        }
    }

    /// Does nothing if the job has changed meanwhile: it has then started, or another submission has just postponed it.
    async fn postpone(&self, job: Job, now_ms: i64, quiet: Duration, max_delay: Duration) -> Result<()> {
        let (quiet_ms, last_ms) =
            (to_millis(quiet), job.stat.ctime.saturating_add_unsigned(to_millis(max_delay)));
        let after = |delay_ms| now_ms.saturating_add_unsigned(delay_ms).min(last_ms);
        // A job without a start time has been started by an operator, or has no quiet period.
        if job.start_ms().is_none_or(|start_ms| start_ms >= after(quiet_ms)) || last_ms <= now_ms {
            return Ok(());
        }
        let mut next = (*job.record).clone();
        next.options.run_at_ms = Some(after(quiet_ms + quiet_ms / SLACK_SHARE));
        let write = || self.notifying(&job.id).set(&self.record(&job), next.encode(), Some(job.stat.version));
        match retrying!(self, write()) {
            Err(error) if !is_node_error(&error) => Err(error.into()),
            _ => Ok(()),
        }
    }

    /// For a debounced job, the node that exists while it is the last of its name.
    pub fn name_pointer(&self, id: &str) -> Option<String> {
        Some(self.path(&[NAMES, name_of(id)?, id]))
    }

    /// Whether this is a debounced job whose name has moved on to a later one.
    pub async fn is_replaced(&self, id: &str) -> zk_client::Result<bool> {
        let Some(pointer) = self.name_pointer(id) else { return Ok(false) };
        Ok(self.stat(&pointer).await?.is_none())
    }

    /// Deletes the pointer to a job that is finished or gone, unless it has moved on.
    pub async fn release_name(&self, id: &str) -> zk_client::Result<()> {
        let Some(name) = name_of(id) else { return Ok(()) };
        let paths = [self.path(&[NAMES, name, id]), self.path(&[NAMES, name])];
        let delete = || paths.iter().fold(self.client.multi(), |multi, path| multi.delete(path, None));
        or_default(retrying!(self, delete()).map(drop))
    }
}
