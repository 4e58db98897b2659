//! Sends events to jobs.

use std::time::Duration;

use bytes::Bytes;
use serde::Serialize;
use zk_client::Mode;

use crate::internal::retry::is_conflict;
use crate::jobs::error::{Result, validate_name};
use crate::jobs::format::checkpoint::TIMED_OUT;
use crate::jobs::format::notice::Notice;
use crate::jobs::format::record::{Job, JobKind, Phase};
use crate::jobs::store::{failed_operation, retrying};
use crate::jobs::{JobError, JobQueue, MAX_EVENT_BYTES, MAX_EVENTS};

impl<P: 'static, R: 'static> JobQueue<P, R> {
    /// Sends a job the event that it waits for with [`Attempt::event`](crate::jobs::Attempt::event), now or later. The value is encoded
    /// as JSON, in up to [`MAX_EVENT_BYTES`].
    ///
    /// The first value of a name stays, so the call can be repeated. It returns `false` if the job had that event already, also from
    /// this call after a connection loss. It fails with [`JobError::NotFound`] if the job does not exist, and with
    /// [`JobError::EventTooLate`] if it has finished or is being undone without the event, or its wait has timed out.
    pub async fn send_event<T: Serialize + ?Sized>(&self, id: &str, name: &str, value: &T) -> Result<bool> {
        let value = zk_client::exact_json::check(&value)
            .and_then(|()| serde_json::to_vec(value))
            .map_err(|error| JobError::InvalidEvent(format!("failed to encode its value: {error}")))?;
        self.send(id, name, value.into()).await
    }

    /// Like [`send_event`](JobQueue::send_event), with a value that is text.
    pub async fn send_raw_event(&self, id: &str, name: &str, value: &str) -> Result<bool> {
        self.send(id, name, value.to_owned().into()).await
    }

    /// A job that is being undone takes only the events that can be meant for its compensation.
    async fn has_ceased_to_wait(&self, job: &Job, name: &str) -> Result<bool> {
        Ok(match job.record.phase() {
            _ if job.record.state.is_finished() => true,
            None => false,
            Some(Phase::Settling) => true,
            Some(Phase::Compensating) => {
                let checkpoint = self.store.checkpoint(&job.id).await?.unwrap_or_default();
                checkpoint.find(name, false).is_some() && checkpoint.find(name, true).is_none()
            }
        })
    }

    async fn send(&self, id: &str, name: &str, value: Bytes) -> Result<bool> {
        validate_name(name)?;
        let (store, path) = (&self.store, self.store.event(id, name));
        let invalid = |reason| Err(JobError::InvalidEvent(reason));
        if value.len() > MAX_EVENT_BYTES {
            return invalid(format!("its {} bytes exceed the limit of {MAX_EVENT_BYTES} bytes", value.len()));
        }
        loop {
            let (job, known, acl) =
                tokio::join!(biased; self.find(id), store.get(&path), store.refresh_acl(Duration::ZERO));
            let (job, known, ()) = (job?, known?, acl?);
            if job.record.is_outdated() {
                return Err(JobError::OutdatedMaster);
            } else if job.kind != JobKind::Regular {
                return invalid(format!("{id:?} is a plain task or no job, so it cannot wait"));
            } else if known.as_ref().is_some_and(|(data, _)| data != TIMED_OUT) {
                return Ok(false);
            } else if known.is_some() || self.has_ceased_to_wait(&job, name).await? {
                return Err(JobError::EventTooLate { id: id.to_owned(), name: name.to_owned() });
            } else if job.stat.num_children.unsigned_abs() as usize > MAX_EVENTS {
                return invalid(format!("job {id:?} has reached the limit of {MAX_EVENTS} events"));
            }
            store.client.gate("jobs: event").await;
            let create = || {
                let multi = store.client.multi().check(&store.task(id), Some(job.stat.version));
                store.notify(multi.create(&path, value.clone(), Mode::Persistent), Notice::of_jobs([id]))
            };
            match retrying!(store, create()) {
                Err(error) if is_conflict(&error) && failed_operation(&error) < Some(2) => {}
                result => return Ok(result.map(|_| true)?),
            }
        }
    }
}
