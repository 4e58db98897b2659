//! A grant that a worker holds, and the claim of each of its attempts on a job.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use tokio::sync::watch;
use zk_client::{Client, Mode, Multi, Result};

use super::condition::Condition;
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
    pub assignment: Assignment,
    pub path: String,
    pub signals: Mutex<Signals>,
}

/// Tell the attempts of a grant to stop, also those that have yet to start.
#[derive(Debug, Default)]
pub(crate) struct Signals {
    by_job: HashMap<String, watch::Sender<bool>, foldhash::fast::FixedState>,
    is_revoked: bool,
}

impl Signals {
    pub fn of(&mut self, id: &str) -> watch::Sender<bool> {
        self.by_job.entry(id.to_owned()).or_insert_with(|| watch::Sender::new(self.is_revoked)).clone()
    }

    /// Returns `None` if the job is to stop already. Otherwise a stop is confirmed, and the job's ID can be reused, only once the
    /// result has been dropped.
    pub fn begin(&mut self, id: &str) -> Option<watch::Receiver<bool>> {
        Some(self.of(id).subscribe()).filter(|stop| !*stop.borrow())
    }

    pub fn stop_all(&mut self) {
        self.is_revoked = true;
        self.by_job.values().for_each(|stop| _ = stop.send_replace(true));
    }
}

/// An attempt owns its job while its grant exists and the job's record is unchanged.
#[derive(Debug)]
pub(crate) struct Claim {
    pub grant: Arc<Grant>,
    pub id: String,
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
