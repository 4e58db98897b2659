//! The nodes through which workflows meet: events, children, and failures that another job has acted on.

use std::sync::Arc;

use zk_client::{Multi, Result};

use super::{LOG, Store, TASKS, Unreadable, is_node_error, is_out_of_space, retrying};
use crate::internal::retry::is_conflict;
use crate::jobs::JobState;
use crate::jobs::format::checkpoint::Checkpoint;
use crate::jobs::format::json::from_json;
use crate::jobs::format::notice::Notice;
use crate::jobs::format::record::{Job, JobKind};

/// Each can have a record of 32 KiB.
const RECORDS_PER_WRITE: usize = 25;

impl Store {
    pub fn event(&self, id: &str, name: &str) -> String {
        self.path(&[TASKS, id, &format!("event-{name}")])
    }

    pub fn log_path(&self, id: &str) -> String {
        self.path(&[TASKS, id, LOG])
    }

    /// Makes the suspended jobs due whose events have come, or whose children have finished. That needs no write: whoever causes it
    /// also makes the master read the job.
    pub async fn note_wakeups(&self, jobs: &mut [Option<Job>]) -> Result<()> {
        let (mut events, mut children) = (Vec::new(), Vec::new());
        for (index, job) in jobs.iter().enumerate() {
            let Some((job, awaits)) = job.as_ref().and_then(|job| Some((job, job.record.awaits.as_ref()?)))
            else {
                continue;
            };
            events.extend(awaits.events.iter().map(|name| (index, self.event(&job.id, name))));
            children.extend(awaits.jobs.iter().map(|id| (index, id.clone())));
        }
        let ((by_event, paths), (by_child, ids)): ((Vec<_>, Vec<_>), (Vec<_>, Vec<_>)) =
            (events.into_iter().unzip(), children.into_iter().unzip());
        let (events, children) =
            tokio::try_join!(self.get_many(&paths, Unreadable::IsMissing), self.jobs(&ids))?;
        let has_ended =
            |child: &Option<Job>| child.as_ref().is_none_or(|child| child.record.state.is_finished());
        let has_come = events.iter().map(Option::is_some).chain(children.iter().map(has_ended));
        for (index, _) in by_event.into_iter().chain(by_child).zip(has_come).filter(|(_, has_come)| *has_come)
        {
            jobs[index].iter_mut().for_each(|job| Arc::make_mut(&mut job.record).wake());
        }
        Ok(())
    }

    /// The IDs of the children that the handlers of these jobs have submitted.
    pub async fn children_of(
        &self,
        parents: impl IntoIterator<Item = impl AsRef<str>>,
    ) -> Result<Vec<String>> {
        let paths: Vec<_> = parents.into_iter().map(|id| self.checkpoint_path(id.as_ref())).collect();
        let nodes = self.get_many(&paths, Unreadable::IsMissing).await?.into_iter().flatten();
        let checkpoints = nodes.filter_map(|(data, _)| from_json::<Checkpoint>(&data).ok());
        Ok(checkpoints.flat_map(|checkpoint| checkpoint.children()).collect())
    }

    /// Notes in the records of failed or cancelled jobs that the job `by` acts on that, so that they are not retried. Returns `false` if
    /// one of them has changed since it was read. `fenced` starts a transaction.
    pub async fn note_handled<'a>(
        &self,
        fenced: impl Fn() -> Multi<'a>,
        jobs: &[Job],
        by: &str,
    ) -> Result<bool> {
        let is_open = |job: &&Job| {
            let record = &job.record;
            matches!(record.state, JobState::Failed | JobState::Cancelled)
                && record.handled_by.is_none()
                && (job.kind != JobKind::Foreign && !record.is_too_new() && !record.is_outdated())
        };
        for jobs in Vec::from_iter(jobs.iter().filter(is_open)).chunks(RECORDS_PER_WRITE) {
            let Some(identity) = self.pin(jobs).await? else { return Ok(false) };
            let write = || {
                let (mut multi, mut notice) = (identity.checking(self, fenced()), Notice::default());
                for job in jobs {
                    let mut next = (*job.record).clone();
                    (next.handled_by, next.since_ms) = (Some(by.into()), Some(job.stat.mtime));
                    multi = multi.set(&self.record(job), next.encode(), Some(job.stat.version));
                    notice.add(job, None);
                }
                self.notify(multi, notice)
            };
            match retrying!(self, write()) {
                Err(error) if is_conflict(&error) => return Ok(false),
                // Undoing a failure matters more than keeping an operator from repeating it.
                Err(error) if is_node_error(&error) && !is_out_of_space(&error) => {
                    tracing::warn!(queue = self.name(), job = by, %error, "cannot bar the retry of the jobs that this one acts on");
                }
                written => drop(written?),
            }
        }
        Ok(true)
    }
}
