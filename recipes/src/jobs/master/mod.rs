//! The master: assigns jobs, submits scheduled ones, revokes lost and overdue attempts, and deletes jobs after their
//! retention. The `engine` decides, the `driver` reads and writes, and this module has the election.

mod driver;
mod engine;

use std::time::Duration;

use futures::FutureExt;
use jiff::Timestamp;
use tokio::time::{Instant, sleep};
use zk_client::Stat;

use self::engine::{AUDIT_INTERVAL, Election, Engine};
use crate::internal::retry::is_conflict;
use crate::jobs::format::json::from_json;
use crate::jobs::store::acl::ACL_MAX_AGE;
use crate::jobs::store::conversion;
use crate::jobs::store::reserve::{PIECES_FOR_JOBS, Room};
use crate::jobs::store::{
    ACTIVITY, ASSIGN, Backoff, CANCELLATIONS, DELETIONS, INBOX, MASTER, MASTER_EPOCH, MASTER_STATE, Store,
    TASKS, WORKERS, is_out_of_space, or_default,
};
use crate::{Held, OnSuspend, RecipeError, Result, SingleNodeGuard, SingleNodeLock};

/// Stands for election, term after term. Returns only on a permanent error.
pub(super) async fn run(store: &Store, name: &str) -> Result<()> {
    // Every write of a master is fenced, so it can keep its term and its index through a long disconnection.
    let lock = SingleNodeLock::new(&store.client, &store.path(&[MASTER]))
        .on_suspend(OnSuspend::Never)
        .name("job_master")
        .counting_terms();
    let mut backoff = Backoff::default();
    loop {
        match run_term(store, &lock, name).await {
            Err(RecipeError::Client(error)) if store.is_transient(&error) || is_conflict(&error) => {}
            Err(RecipeError::Client(error)) if is_out_of_space(&error) => {
                tracing::warn!(master = name, %error, "job master cannot create its nodes yet");
                if store.release_reserve(PIECES_FOR_JOBS / 2).await? {
                    continue;
                }
            }
            Ok(()) | Err(RecipeError::Lost(_) | RecipeError::NodeDeleted) => {}
            Err(error) => return Err(error),
        }
        tracing::info!(master = name, "rejoining the job master election");
        backoff.wait().await;
    }
}

async fn run_term(store: &Store, lock: &SingleNodeLock, name: &str) -> Result<()> {
    // The epoch fences the writes of earlier masters.
    tokio::try_join!(store.refresh_acl(Duration::ZERO), store.ensure(&[MASTER_EPOCH]))?;
    Box::pin(conversion::exclude_old_masters(store)).await?;
    let guard = tokio::select! {
        guard = lock.acquire(name.to_owned()) => guard?,
        error = stand_by(store) => return Err(error.into()),
    };
    tracing::info!(master = name, "elected job master");
    store.client.gate("jobs: elected").await;
    let store = store.with_client(guard.client().clone());
    store.ensure(&[TASKS, INBOX, WORKERS, ASSIGN, DELETIONS, CANCELLATIONS]).await?;
    let converted = Box::pin(conversion::convert_queue(&store, || guard.checked())).await?;
    // Submitters in other languages make no reserve.
    let (election, _) =
        tokio::join!(read_election(&store, &guard, converted), store.restore_reserve(Room::ForJobToo));
    let engine = Engine::new(election?, Instant::now());
    tokio::select! {
        result = driver::run(&store, &guard, engine).boxed() => result,
        _ = guard.lost() => Ok(()),
    }
}

async fn read_election(store: &Store, guard: &SingleNodeGuard, converted: Stat) -> Result<Election> {
    let read = async |node| or_default(store.get(&store.path(&[node])).await);
    let tasks = store.path(&[TASKS]);
    let (own, tasks, state, activity) =
        tokio::try_join!(store.stat(guard.path()), store.stat(&tasks), read(MASTER_STATE), read(ACTIVITY))?;
    let (own, tasks) = own.zip(tasks).ok_or(RecipeError::NodeDeleted)?;
    // The term begins after a conversion, so that the engine takes the converted jobs for older ones.
    let (zxid, time_ms) = (own.czxid, own.ctime).max((converted.mzxid, converted.mtime));
    Ok(Election {
        queue: store.name().to_owned(),
        stamp: store.stamp(&tasks).await?.ok_or(RecipeError::NodeDeleted)?,
        zxid,
        time_ms,
        previous: state.map(|(data, stat)| (from_json(&data).unwrap_or_default(), stat.mtime)),
        activity: activity.filter(|(data, _)| !data.is_empty()).and_then(|(data, _)| from_json(&data).ok()),
        host_ms: Timestamp::now().as_millisecond(),
    })
}

/// Keeps a candidate's ACL current for its master node, and reports a node that blocks the election for good.
async fn stand_by(store: &Store) -> zk_client::Error {
    let path = store.path(&[MASTER]);
    let mut reported = false;
    loop {
        sleep(AUDIT_INTERVAL).await;
        if let Err(error) = store.refresh_acl(ACL_MAX_AGE).await {
            return error;
        }
        if !reported
            && store.stat(&path).await.is_ok_and(|stat| stat.is_some_and(|stat| stat.ephemeral_owner == 0))
        {
            tracing::error!(
                node = path,
                "no job master can be elected until this persistent node is deleted"
            );
            reported = true;
        }
    }
}
