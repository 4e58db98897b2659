//! Lock delay, as in Chubby and Consul.
//!
//! `<path>-ext/state` is `held:<node name>` during a hold. The transaction that releases the lock sets it to `free`, or deletes it
//! if this holder has created it. A successor that reads `held:` therefore knows that the lock was lost. Watching the predecessor would
//! miss contenders that arrive during the delay. The first to notice writes `gone:<node name>`, which starts
//! the delay. `acquire` waits the full delay on its own clock. `try_acquire` compares two timestamps from the
//! same leader, because the clocks of different leaders may differ.

use std::time::Duration;

use bytes::Bytes;
use tokio::time::sleep;
use zk_client::{Error, Mode};

use crate::error::{RecipeError, Result};
use crate::internal::contender::Contender;
use crate::internal::owned_node::ReleaseMode;
use crate::internal::retry::{is_conflict, reconnected};
use crate::internal::wait_queue::WaitQueue;

/// Completes the acquisition for the first contender, after the delay if one applies. Returns `None` if a
/// delay is running and `waits` is `false`.
pub(super) async fn take_over(
    queue: &WaitQueue,
    mut contender: Contender,
    delay: Duration,
    waits: bool,
) -> Result<Option<Contender>> {
    let client = contender.client.clone();
    let ext = format!("{}-ext", queue.dir);
    let state = format!("{ext}/state");
    let held = Bytes::from(format!("held:{}", contender.name));
    let (mut waited_for, mut needs_dir) = (Bytes::new(), false);
    loop {
        let found = match client.get(&state).optional().await {
            Ok(found) => found,
            Err(error) => {
                reconnected(&client, error).await?;
                continue;
            }
        };
        let exists = found.is_some();
        let (data, since) = found.unwrap_or_default();
        let version = since.version;
        if data == held {
            // An earlier attempt was applied, and its reply was lost.
            contender =
                contender.with_release_mode(ReleaseMode::Free { state, is_own: since.czxid == since.mzxid });
            break;
        }
        if let Some(name) = data.strip_prefix(b"held:") {
            let gone = [b"gone:", name].concat();
            match client.multi().check(&contender.path, None).set(&state, gone, Some(version)).commit().await
            {
                Ok(_) => {}
                Err(Error::MultiOp { index: 0, .. }) => return Err(RecipeError::NodeDeleted),
                Err(error) if error.is_bad_version() || error.is_no_node() => {}
                Err(error) => reconnected(&client, error).await?,
            }
            continue;
        }
        if data.starts_with(b"gone:") && data != waited_for {
            let own = match client.exists(&contender.path).await {
                Ok(own) => contender.detect_expiry(own.ok_or(RecipeError::NodeDeleted)).await?,
                Err(error) => {
                    reconnected(&client, error).await?;
                    continue;
                }
            };
            if waits {
                client.gate("lock: delay").await;
                tracing::info!(path = %queue.dir, ?delay, "previous holder did not release the lock; applying the lock delay");
                sleep(delay).await;
            } else if epoch(own.czxid) != epoch(since.mzxid) {
                // Restart the delay on the new leader's clock.
                match client.set(&state, data).version(version).await {
                    Ok(_) => return Ok(None),
                    Err(error) if error.is_bad_version() || error.is_no_node() => {}
                    Err(error) => reconnected(&client, error).await?,
                }
                continue;
            } else {
                // Both times are rounded.
                let passed = u64::try_from(own.ctime.saturating_sub(since.mtime) - 1).unwrap_or(0);
                if Duration::from_millis(passed) < delay {
                    return Ok(None);
                }
            }
            waited_for = data;
            continue;
        }
        // The state may name us from here on, so a release must free it. That is also correct if it does
        // not, because the delay has elapsed.
        contender = contender.with_release_mode(ReleaseMode::Free { state: state.clone(), is_own: !exists });
        client.gate("lock: take over").await;
        let multi = client.multi().check(&contender.path, None);
        let multi = match (exists, needs_dir) {
            (true, _) => multi.set(&state, held.clone(), Some(version)),
            (false, false) => multi.create(&state, held.clone(), Mode::Persistent),
            // In one transaction, because servers never delete a container that has not been used.
            (false, true) => {
                multi.create(&ext, "", Mode::Container).create(&state, held.clone(), Mode::Persistent)
            }
        };
        match multi.commit().await {
            Ok(_) => break,
            Err(Error::MultiOp { index: 0, .. }) => return Err(RecipeError::NodeDeleted),
            Err(error) if is_conflict(&error) => {
                needs_dir = !exists && error.is_no_node();
                contender = contender.with_release_mode(ReleaseMode::Delete);
            }
            Err(error) => reconnected(&client, error).await?,
        }
    }
    Ok(Some(contender))
}

/// The leader epoch of a zxid.
fn epoch(zxid: i64) -> i64 {
    zxid >> 32
}
