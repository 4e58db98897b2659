//! Decides which errors are transient, and waits until a retry can succeed.

use std::time::Duration;

use bytes::Bytes;
use zk_client::{Client, Error, RetryPolicy, ServerCode, SessionState, Stat};

use crate::error::{RecipeError, Result};

/// Whether the same request will fail again regardless of connection, session and ACLs.
pub(crate) fn is_permanent(error: &Error) -> bool {
    matches!(error, Error::InvalidArgument(_) | Error::ReplyTooLarge { .. } | Error::Unsupported(_))
}

/// Pauses for 50 to 150 ms if a live connection rejected the request, as a throttling server does. After a
/// connection loss the client's reconnect policy provides the delay.
pub(crate) async fn back_off(error: &Error) {
    if error.code().is_some() || matches!(error, Error::Overloaded) {
        tokio::time::sleep(Duration::from_millis(fastrand::u64(50..150))).await;
    }
}

/// The delays between conflicts, without a limit on their number. They are short, because a conflict means that another client has made progress.
pub(crate) fn conflict_policy() -> RetryPolicy {
    RetryPolicy {
        initial: Duration::from_millis(2),
        max: Duration::from_millis(200),
        jitter: 1.0,
        ..RetryPolicy::default()
    }
}

/// Whether a read-only server rejected a write.
pub(crate) fn needs_quorum(error: &Error) -> bool {
    error.code() == Some(ServerCode::NOT_READ_ONLY)
}

/// Waits for a writable server. Fails if the client has terminated or its pinned session has expired.
pub(crate) async fn writable(client: &Client) -> Result<()> {
    client.connected().await?;
    let writes = |state: &SessionState| matches!(state, SessionState::Connected { read_only: false, .. });
    client.states().wait_for(writes).await;
    // Returns the error if the client terminated instead.
    client.connected().await?;
    Ok(())
}

/// Waits until a retry can succeed, or returns `error` if it is not transient.
pub(crate) async fn reconnected(client: &Client, error: Error) -> Result<()> {
    if needs_quorum(&error) {
        return writable(client).await;
    }
    let expired = matches!(error, Error::SessionExpired(_)) && client.pinned_session().is_none();
    if !error.is_retryable() && !expired {
        return Err(error.into());
    }
    back_off(&error).await;
    client.connected().await?;
    Ok(())
}

/// Runs `attempt`, which waits with a node of its own, again in each new session.
pub(crate) async fn across_sessions<T, F>(client: &Client, mut attempt: impl FnMut() -> F) -> Result<T>
where
    F: Future<Output = Result<T>>,
{
    loop {
        match Box::pin(attempt()).await {
            // This fails if the client will not open another session.
            Err(error) if error.is_session_expired() => client.connected().await?,
            result => return result,
        };
    }
}

/// Reads a node that may not exist, across reconnects.
pub(crate) async fn retry_read(client: &Client, path: &str) -> Result<Option<(Bytes, Stat)>> {
    loop {
        match client.get(path).optional().await {
            Ok(found) => return Ok(found),
            Err(error) => reconnected(client, error).await?,
        }
    }
}

/// Like [`reconnected`], for a recipe error.
pub(crate) async fn recover(client: &Client, error: RecipeError) -> Result<()> {
    match error {
        RecipeError::Client(error) => reconnected(client, error).await,
        error => Err(error),
    }
}

/// Whether a conditional write failed because the nodes changed after they were read.
pub(crate) fn is_conflict(error: &Error) -> bool {
    error.is_bad_version() || error.is_no_node() || error.is_node_exists()
}

pub(crate) fn waits() -> Box<dyn Iterator<Item = Duration> + Send> {
    Box::new(RetryPolicy::default().waits())
}
