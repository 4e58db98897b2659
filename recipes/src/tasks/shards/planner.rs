//! Applies the plan. One replica does that, so that the others read only their own shares.
//!
//! A second planner does no harm: a move fails unless the shard is still where it was, and a copy of a shard is dropped.

use std::convert::Infallible;

use tokio::time::{sleep, timeout};
use zk_client::{Client, Mode, Multi};

use super::nodes::{LISTS, PINS, SHARES, node};
use super::plan::Change;
use super::state::State;
use crate::error::{RecipeError, Result};
use crate::held::{Held, OnSuspend};
use crate::internal::retry::{is_conflict, reconnected};
use crate::internal::trigger::{POLL_INTERVAL, is_refused};
use crate::lock::SingleNodeLock;
use crate::tasks::supervision::is_final;

/// The events of one transaction fit into a watch's buffer.
const CHANGES_PER_TRANSACTION: usize = 250;

/// Plans whenever no other replica does, until the session of `client` ends or an error is final. Cancel safe.
pub(super) async fn stand_by(client: Client, path: String, id: String) -> RecipeError {
    let lock = SingleNodeLock::new(&client, &format!("{path}/planner"))
        .on_suspend(OnSuspend::Never)
        .name("shards_planner");
    loop {
        let term = async {
            let guard = lock.acquire(id.clone()).await?;
            tokio::select! {
                biased;
                _ = guard.lost() => Ok(()),
                Err(error) = Box::pin(keep_planning(&client, &path)) => Err(error),
            }
        };
        match Box::pin(term).await {
            Err(error) if error.is_session_expired() || is_final(&error) => return error,
            Err(error) => {
                tracing::warn!(path, %error, "failed to assign shards; retrying");
                sleep(POLL_INTERVAL).await;
            }
            Ok(()) => {}
        }
    }
}

async fn keep_planning(client: &Client, path: &str) -> Result<Infallible> {
    let mut state = State::new(client, path);
    loop {
        settle(client, path, &mut state).await?;
        state.changed().await;
    }
}

/// Makes changes until none is needed. Cancel safe.
pub(super) async fn settle(client: &Client, path: &str, state: &mut State) -> Result<()> {
    let (mut previous, mut has_warned) = (Vec::new(), false);
    loop {
        state.refresh().await?;
        let changes = state.situation().changes();
        if changes.is_empty() {
            return Ok(());
        } else if changes == previous {
            // Nothing that the watch has reported explains their failure.
            sleep(POLL_INTERVAL).await;
            *state = State::new(client, path);
            previous.clear();
            continue;
        }
        let removed = changes.iter().filter(|change| matches!(change, Change::Move { to: None, .. })).count();
        if removed > 0 {
            tracing::info!(path, removed, "stopping the shards that are no longer listed");
        }
        client.gate("shards: planned").await;
        // On a full server, a new shard that is refused must not hold back the moves.
        let (new, others): (Vec<_>, Vec<_>) =
            changes.iter().partition(|change| matches!(change, Change::Move { from: None, .. }));
        let is_move = |change: &Change| matches!(change, Change::Move { .. } | Change::DropCopy { .. });
        let (moves, cleanup): (Vec<_>, Vec<_>) = others.into_iter().partition(|change| is_move(change));
        let mut refusal = None;
        for group in [moves, new, cleanup] {
            for changes in group.chunks(CHANGES_PER_TRANSACTION) {
                let written =
                    changes.iter().fold(client.multi(), |multi, change| add(multi, path, change)).await;
                state.mirror.take_events();
                match written {
                    Ok(_) => continue,
                    Err(error) if is_conflict(&error) || error.is_not_empty() => {}
                    Err(error) if is_refused(&error) => refusal = Some(error),
                    Err(error) => reconnected(client, error).await?,
                }
                break;
            }
        }
        previous = changes;
        if let Some(error) = refusal {
            if !std::mem::replace(&mut has_warned, true) {
                tracing::warn!(path, %error, "the servers refuse the assignment of some shards; retrying");
            }
            previous.clear();
            let _ = timeout(POLL_INTERVAL, state.changed()).await;
        }
    }
}

fn add<'a>(multi: Multi<'a>, path: &str, change: &Change) -> Multi<'a> {
    let share = |replica: &str, shard: &str| node(path, &[SHARES, replica, shard]);
    match change {
        Change::Move { shard, from, to } => {
            let multi = from.iter().fold(multi, |multi, from| multi.delete(&share(from, shard), None));
            to.iter().fold(multi, |multi, to| multi.create(&share(to, shard), "", Mode::Persistent))
        }
        Change::DropCopy { shard, from, keeper } => {
            multi.check(&share(keeper, shard), None).delete(&share(from, shard), None)
        }
        Change::DeleteShare(replica) => multi.delete(&node(path, &[SHARES, replica]), None),
        Change::DeletePin(shard, version) => multi.delete(&node(path, &[PINS, shard]), Some(*version)),
        Change::DeleteList(digest) => multi.delete(&node(path, &[LISTS, digest]), None),
    }
}
