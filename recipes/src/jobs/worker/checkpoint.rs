//! Reads and writes the checkpoint of a running attempt.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use tokio::sync::{Mutex, OwnedMutexGuard};
use zk_client::{Mode, Multi};

use super::grant::{Claim, Grant};
use crate::internal::retry::is_conflict;
use crate::jobs::JobError;
use crate::jobs::error::{Result, bad_data};
use crate::jobs::format::checkpoint::Checkpoint;
use crate::jobs::format::record::{Job, JobKind};
use crate::jobs::store::acl::ACL_MAX_AGE;
use crate::jobs::store::{failed_operation, retrying};

/// Adds operations to the transaction that writes a checkpoint.
pub(super) type Operations = Box<dyn for<'a> Fn(Multi<'a>) -> Multi<'a> + Send + Sync>;

/// What the clones of an attempt share.
#[derive(Debug)]
pub(crate) struct Checkpointer {
    backing: Backing,
    /// It is locked during a write, so that no write undoes another.
    state: Arc<Mutex<State>>,
}

#[derive(Debug)]
pub(crate) enum Backing {
    Queue(Arc<Claim>),
    /// For a `TestAttempt`.
    Memory(Arc<parking_lot::Mutex<Checkpoint>>),
}

#[derive(Debug, Default)]
struct State {
    /// `None` until it is needed.
    current: Option<Checkpoint>,
    /// Whether the node is known to exist.
    is_stored: bool,
}

impl Checkpointer {
    pub fn new(backing: Backing) -> Self {
        Checkpointer { backing, state: Arc::default() }
    }

    /// Waits for a write that the handler has left behind. No further one begins before `then` has returned.
    pub async fn after_writes(&self, then: impl FnOnce()) {
        let _state = self.state.lock().await;
        then();
    }

    async fn lock(&self) -> Result<OwnedMutexGuard<State>> {
        let mut state = self.state.clone().lock_owned().await;
        if state.current.is_none() {
            state.current = Some(match &self.backing {
                Backing::Queue(claim) if claim.may_have_checkpoint.load(Ordering::SeqCst) => {
                    let store = &claim.grant.store;
                    let checkpoint = store.checkpoint(&claim.id).await?;
                    // A later attempt may have succeeded, and deleted it.
                    let is_own = |job: Job| job.record.running() == Some(&claim.grant.assignment);
                    if checkpoint.is_none() && !store.job(&claim.id).await?.is_some_and(is_own) {
                        return Err(JobError::Superseded);
                    }
                    state.is_stored = checkpoint.is_some();
                    checkpoint.unwrap_or_default()
                }
                Backing::Queue(_) => Checkpoint::default(),
                Backing::Memory(stored) => stored.lock().clone(),
            });
        }
        Ok(state)
    }

    pub async fn read<T>(&self, read: impl FnOnce(&Checkpoint) -> T) -> Result<T> {
        Ok(read(self.lock().await?.current.get_or_insert_default()))
    }

    /// Reads the server's clock, which takes a write.
    pub async fn server_ms(self: &Arc<Self>) -> Result<Option<i64>> {
        let Backing::Queue(claim) = &self.backing else { return Ok(None) };
        let (store, id) = (&claim.grant.store, &claim.id);
        self.change(|_| {}).await?;
        Ok(store.stat(&store.checkpoint_path(id)).await?.map(|stat| stat.mtime))
    }

    /// Returns once the change is durable. If the call is dropped, the write goes on.
    pub async fn change(self: &Arc<Self>, change: impl FnOnce(&mut Checkpoint)) -> Result<()> {
        self.change_with(change, Box::new(|multi| multi)).await.map(drop)
    }

    /// The same, in one transaction with other operations. Returns `false`, and changes nothing, if one of their nodes exists.
    pub async fn change_with(
        self: &Arc<Self>,
        change: impl FnOnce(&mut Checkpoint),
        others: Operations,
    ) -> Result<bool> {
        let (this, mut state) = (self.clone(), self.lock().await?);
        let mut next = state.current.clone().unwrap_or_default();
        change(&mut next);
        let data = Bytes::from(next.encode()?);
        let store = async move {
            match &this.backing {
                Backing::Queue(claim) => {
                    if !write(claim, data, &others, &mut state.is_stored).await? {
                        return Ok(false);
                    }
                }
                Backing::Memory(stored) => stored.lock().clone_from(&next),
            }
            state.current = Some(next);
            Ok(true)
        };
        match self.backing {
            Backing::Queue(_) => tokio::spawn(store).await.unwrap_or(Err(JobError::Superseded)),
            Backing::Memory(_) => store.await,
        }
    }
}

async fn write(claim: &Claim, data: Bytes, others: &Operations, is_stored: &mut bool) -> Result<bool> {
    if claim.kind == JobKind::Plain {
        return Err(bad_data("a plain task cannot have a checkpoint".to_owned()));
    }
    let Grant { store, condition, path: grant, .. } = &*claim.grant;
    let path = store.checkpoint_path(&claim.id);
    claim.may_have_checkpoint.store(true, Ordering::SeqCst);
    loop {
        let exists = *is_stored;
        if !exists || !others(store.client.multi()).is_empty() {
            store.refresh_acl(ACL_MAX_AGE).await?;
        }
        let multi = || match claim.fenced(&store.client) {
            multi if exists => multi.set(&path, data.clone(), None),
            multi => multi.create(&path, data.clone(), Mode::Persistent),
        };
        let write = || async { retrying!(store, others(multi())).map(drop) };
        store.client.gate("jobs: checkpoint").await;
        match condition.with_room(store, grant, data.len(), write).await {
            Ok(true) => break,
            Ok(false) | Err(zk_client::Error::Fenced) => return Err(JobError::Superseded),
            Err(error) if is_conflict(&error) && failed_operation(&error) >= Some(multi().len()) => {
                // They may be those of this very write, if its reply was lost.
                return Ok(store.get(&path).await?.is_some_and(|(stored, _)| stored == data));
            }
            // A reply was lost, or the node was deleted by hand.
            Err(error) if is_conflict(&error) => *is_stored = !exists,
            Err(error) => return Err(error.into()),
        }
    }
    *is_stored = true;
    Ok(true)
}
