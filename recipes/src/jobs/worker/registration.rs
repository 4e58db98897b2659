//! A worker's ephemeral node, and what becomes of its jobs if the worker is dropped while blocking handlers run.

use std::collections::BTreeSet;
use std::sync::Arc;

use futures::future::join_all;
use tokio::runtime::Handle;
use tokio::sync::watch;
use zk_client::{Client, Result};

use crate::jobs::format::names::Name;
use crate::jobs::format::record::Job;
use crate::jobs::format::worker::WorkerCondition;
use crate::jobs::store::{ASSIGN, Store, WORKERS};

/// Deletes the node when dropped. The threads of blocking handlers share it, so that their jobs and keys go to no other worker
/// while they run.
#[derive(Debug)]
pub(crate) struct Presence {
    client: Client,
    path: String,
    threads: watch::Sender<Threads>,
}

#[derive(Debug, Default)]
struct Threads {
    /// The jobs of the running threads, each with its attempt's token.
    jobs: BTreeSet<(Name, i64)>,
    /// The worker has been dropped, so no further thread starts.
    is_closed: bool,
}

/// What the thread of a blocking handler holds.
struct Thread(Arc<Presence>, (Name, i64));

impl Drop for Thread {
    fn drop(&mut self) {
        self.0.threads.send_if_modified(|threads| threads.jobs.remove(&self.1));
    }
}

impl Presence {
    /// Also keeps the session from being closed, which would delete the node.
    pub fn for_thread(self: Arc<Self>, id: Name, token: i64) -> Option<impl Send> {
        let (job, session) = ((id, token), self.client.outlive_runtime());
        let is_open = self.threads.send_if_modified(|threads| {
            threads.jobs.extend((!threads.is_closed).then(|| job.clone()));
            !threads.is_closed
        });
        // The deletion is queued before a close goes on.
        is_open.then(|| (Thread(self, job), session))
    }
}

impl Drop for Presence {
    fn drop(&mut self) {
        drop(self.client.delete(&self.path).in_background());
    }
}

pub(crate) struct Registration {
    /// Pinned to the worker's session.
    pub store: Store,
    pub worker: String,
    pub presence: Arc<Presence>,
    /// The data of the node that says that the worker drains.
    pub draining: Vec<u8>,
    /// Dropping it now means that the application has dropped the worker.
    pub is_working: bool,
}

impl Registration {
    pub fn new(store: Store, worker: String, draining: Vec<u8>) -> Self {
        let presence = Arc::new(Presence {
            client: store.client.clone(),
            path: store.path(&[WORKERS, &worker]),
            threads: Default::default(),
        });
        Registration { store, worker, presence, draining, is_working: false }
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        let client = &self.store.client;
        if self.is_working && !std::thread::panicking() {
            let condition = WorkerCondition { stopped: true, ..WorkerCondition::default() };
            drop(client.set(&self.store.path(&[ASSIGN, &self.worker]), condition.encode()).send());
        }
        self.presence.threads.send_modify(|threads| threads.is_closed = true);
        if Arc::strong_count(&self.presence) > 1 {
            drop(client.set(&self.presence.path, std::mem::take(&mut self.draining)).send());
            if let Ok(runtime) = Handle::try_current() {
                let threads = self.presence.threads.subscribe();
                runtime.spawn(release_jobs(self.store.clone(), self.worker.clone(), threads));
            }
        }
    }
}

/// Requeues the jobs of a dropped worker that have no thread, until no thread is left.
async fn release_jobs(store: Store, worker: String, mut threads: watch::Receiver<Threads>) -> Result<()> {
    let registration = store.path(&[WORKERS, &worker]);
    loop {
        let held = threads.borrow_and_update().jobs.clone();
        let jobs = store.jobs(&store.worker_directory(&worker).await?.jobs).await?;
        let release = async |job: &Job| {
            let grant = job.record.running().filter(|grant| grant.worker == worker)?;
            let begin = || match store.client.multi().check(&registration, None) {
                multi if grant.is_shared() => multi,
                multi => multi.delete(&store.grant(grant), None),
            };
            // After an error, the master requeues the job when the worker is gone.
            store.transition(begin, job, &job.record.released(), true).await.ok()
        };
        let free = jobs.iter().flatten().filter(|job| !held.contains(&(job.id.clone(), job.stat.mzxid)));
        join_all(free.map(release).collect::<Vec<_>>()).await;
        if threads.changed().await.is_err() {
            return Ok(());
        }
    }
}
