//! A grant that a worker holds, and the claim of each of its attempts on a job.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use tokio::sync::watch;
use zk_client::{Client, Mode, Multi, Result};

use super::condition::Condition;
use super::registration::Presence;
use super::signal::Signals;
use crate::internal::retry::is_conflict;
use crate::jobs::format::names::Name;
use crate::jobs::format::record::{Job, JobKind};
use crate::jobs::format::worker::Assignment;
use crate::jobs::store::{Store, retrying};

#[derive(Debug)]
pub(crate) struct Grant {
    /// Pinned to the worker's session.
    pub store: Store,
    /// The handle that handlers get.
    pub client: Client,
    pub condition: Arc<Condition>,
    pub presence: Weak<Presence>,
    pub draining: watch::Receiver<bool>,
    pub assignment: Assignment,
    pub path: String,
    pub signals: Mutex<Signals>,
    /// The report of its only job has deleted it.
    pub is_deleted: AtomicBool,
}

impl Grant {
    /// Treats an error that concerns only one job as no outcome.
    pub fn unless_fatal<T>(&self, result: Result<T>) -> Result<Option<T>> {
        match result {
            Err(error) if error.is_session_fatal() => Err(error),
            Err(error) if !is_conflict(&error) && !error.is_lost() => {
                tracing::warn!(grant = self.path, %error, "failed to run or report a job");
                Ok(None)
            }
            result => Ok(result.ok()),
        }
    }
}

/// An attempt owns its job while its grant exists and the job's record is unchanged.
#[derive(Debug)]
pub(crate) struct Claim {
    pub grant: Arc<Grant>,
    pub id: Name,
    pub kind: JobKind,
    version: i32,
    pub may_have_checkpoint: AtomicBool,
    /// The attempt has ended. Its ID and version may then be those of a later job, while the grant lasts for others.
    is_over: AtomicBool,
}

impl Claim {
    pub fn new(grant: Arc<Grant>, job: &Job, has_checkpoint: bool) -> Self {
        let (may_have_checkpoint, is_over) = (has_checkpoint.into(), false.into());
        Claim {
            grant,
            id: job.id.clone(),
            kind: job.kind,
            version: job.stat.version,
            may_have_checkpoint,
            is_over,
        }
    }

    pub fn end(&self) {
        self.is_over.store(true, Ordering::SeqCst);
    }

    /// Starts a transaction that fails with [`Fenced`](zk_client::Error::Fenced) unless the attempt owns its job.
    pub fn fenced<'a>(&self, client: &'a Client) -> Multi<'a> {
        let version = if self.is_over.load(Ordering::SeqCst) { i32::MIN } else { self.version };
        client
            .multi()
            .fence(&self.grant.path, None)
            .fence(&self.grant.store.record_of(&self.id, self.kind), Some(version))
    }

    /// Bars the retry of failed jobs that this one acts on. Returns `false` if one has changed since it was read.
    pub async fn note_handled(&self, jobs: &[Job]) -> Result<bool> {
        let (Grant { store, condition, path, .. }, is_noted) = (&*self.grant, AtomicBool::new(false));
        let write = || async {
            let noted = store.note_handled(|| self.fenced(&store.client), jobs, &self.id).await;
            noted.map(|noted| is_noted.store(noted, Ordering::Relaxed))
        };
        condition.with_room(store, path, 0, write).await?;
        Ok(is_noted.into_inner())
    }

    pub async fn set_progress(&self, message: &str) -> Result<()> {
        let Grant { store, assignment, .. } = &*self.grant;
        let path = store.progress(assignment, &self.id);
        let set = || self.fenced(&store.client).set(&path, message.to_owned(), None);
        match retrying!(store, set()) {
            Err(error) if error.is_no_node() => {
                match retrying!(
                    store,
                    self.fenced(&store.client).create(&path, message.to_owned(), Mode::Persistent)
                ) {
                    Err(error) if error.is_node_exists() => retrying!(store, set()),
                    created => created,
                }
            }
            written => written,
        }
        .map(drop)
    }
}
