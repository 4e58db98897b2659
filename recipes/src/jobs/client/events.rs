//! Sends events to jobs.

use std::time::Duration;

use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;
use zk_client::Mode;

use crate::jobs::error::{Result, validate_name};
use crate::jobs::format::notice::Notice;
use crate::jobs::format::record::JobKind;
use crate::jobs::store::{failed_operation, retrying};
use crate::jobs::{JobError, JobQueue, JobState, MAX_EVENT_BYTES, MAX_EVENTS};
use crate::{Codec, Json};

impl<P: 'static, R: 'static> JobQueue<P, R> {
    /// Sends a job the event that it waits for with [`Attempt::event`](crate::jobs::Attempt::event), now or later. The value is encoded
    /// as JSON, in up to [`MAX_EVENT_BYTES`].
    ///
    /// The first value of a name stays, so the call can be repeated. It returns `false` if the job had that event already, also from
    /// this call after a connection loss, or has succeeded. It fails with [`JobError::NotFound`] if the job does not exist.
    pub async fn send_event<T: Serialize + DeserializeOwned>(
        &self,
        id: &str,
        name: &str,
        value: &T,
    ) -> Result<bool> {
        let value = Json
            .encode(value)
            .map_err(|error| JobError::InvalidEvent(format!("failed to encode its value: {error}")))?;
        self.send(id, name, value).await
    }

    /// Like [`send_event`](JobQueue::send_event), with a value that is text.
    pub async fn send_raw_event(&self, id: &str, name: &str, value: &str) -> Result<bool> {
        self.send(id, name, value.to_owned().into()).await
    }

    async fn send(&self, id: &str, name: &str, value: Bytes) -> Result<bool> {
        validate_name(name)?;
        let (store, path) = (&self.store, self.store.event(id, name));
        let invalid = |reason| Err(JobError::InvalidEvent(reason));
        if value.len() > MAX_EVENT_BYTES {
            return invalid(format!("its {} bytes exceed the limit of {MAX_EVENT_BYTES} bytes", value.len()));
        }
        let (job, acl) = tokio::join!(self.find(id), store.refresh_acl(Duration::ZERO));
        let (job, ()) = (job?, acl?);
        if job.record.is_outdated() {
            return Err(JobError::OutdatedMaster);
        } else if job.kind != JobKind::Regular {
            return invalid(format!("{id:?} is a plain task or no job, so it cannot wait"));
        } else if job.record.state == JobState::Succeeded {
            return Ok(false);
        } else if job.stat.num_children.unsigned_abs() as usize > MAX_EVENTS
            && store.stat(&path).await?.is_none()
        {
            return invalid(format!("job {id:?} has reached the limit of {MAX_EVENTS} events"));
        }
        store.client.gate("jobs: event").await;
        let create = || {
            store.notify(
                store.client.multi().create(&path, value.clone(), Mode::Persistent),
                Notice::of_jobs([id]),
            )
        };
        match retrying!(store, create()) {
            Ok(_) => Ok(true),
            Err(error) if error.is_node_exists() => Ok(false),
            Err(error) if error.is_no_node() && failed_operation(&error) == Some(0) => {
                Err(JobError::NotFound(id.to_owned()))
            }
            Err(error) => Err(error.into()),
        }
    }
}
