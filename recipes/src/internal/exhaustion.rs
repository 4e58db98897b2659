//! What to do when a directory has no sequence numbers left. Only a new directory has a new counter.

use zk_client::{Client, CreateOp, Error, ServerCode};

use crate::error::{RecipeError, Result};
use crate::internal::paths::child;
use crate::internal::retry::{is_conflict, reconnected};

/// Turns the error of a sequential create in `dir` into `SequenceExhausted`, if that is its cause.
pub(crate) async fn explain(client: &Client, dir: &str, error: Error) -> RecipeError {
    // The last number is taken, or zk-server withholds it from a node with siblings.
    let is_exhausted = error.is_node_exists()
        || error.code() == Some(ServerCode::OPERATION_TIMEOUT)
            && matches!(client.exists(dir).await, Ok(Some(stat)) if stat.next_sequence() == i32::MAX);
    if is_exhausted { RecipeError::SequenceExhausted(dir.to_owned()) } else { error.into() }
}

/// What becomes of the expected children of an exhausted directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Children {
    /// They leave by themselves.
    Leave,
    /// They are deleted with it.
    Discard,
}

/// Replaces an exhausted directory with a persistent one that has the same data and ACL. Returns `false` while children
/// have yet to leave. Fails with `SequenceExhausted` if an operator has to step in. Cancel safe.
pub(crate) async fn replace(
    client: &Client,
    dir: &str,
    fate: Children,
    is_expected: impl Fn(&str) -> bool,
) -> Result<bool> {
    loop {
        let obstacle = match try_replace(client, dir, fate, &is_expected).await {
            Ok(Ok(is_replaced)) => return Ok(is_replaced),
            Ok(Err(obstacle)) => obstacle,
            // Another contender has joined, or is replacing it too.
            Err(error) if is_conflict(&error) || error.code() == Some(ServerCode::NOT_EMPTY) => {
                return Ok(false);
            }
            Err(error) if matches!(error.code(), Some(ServerCode::NO_AUTH | ServerCode::BAD_ARGUMENTS)) => {
                error.to_string()
            }
            Err(error) => {
                reconnected(client, error).await?;
                continue;
            }
        };
        tracing::warn!(dir, obstacle, "cannot replace a directory whose sequence numbers are exhausted");
        return Err(RecipeError::SequenceExhausted(dir.to_owned()));
    }
}

async fn try_replace(
    client: &Client,
    dir: &str,
    fate: Children,
    is_expected: impl Fn(&str) -> bool,
) -> zk_client::Result<Result<bool, String>> {
    let (children, stat) = client.linearizable().children(dir).await?;
    if stat.next_sequence() < i32::MAX {
        return Ok(Ok(true));
    }
    if let Some(child) = children.iter().find(|child| !is_expected(child)) {
        return Ok(Err(format!("its child {child:?} does not belong to the recipe")));
    }
    if fate == Children::Leave && !children.is_empty() {
        return Ok(Ok(false));
    }
    let ((data, stat), (acl, _)) = (client.get(dir).await?, client.acl(dir).await?);
    if acl.iter().any(|entry| {
        entry.scheme.as_deref() == Some("digest") && entry.id.as_ref().is_some_and(|id| id.ends_with(":x"))
    }) {
        return Ok(Err("its ACL cannot be copied without the admin permission".to_owned()));
    }
    // A container would be deleted once it is empty, and its ACL with it.
    let copy = CreateOp::new(dir, data).acl(acl);
    let emptied = children.iter().fold(client.multi(), |multi, name| multi.delete(&child(dir, name), None));
    emptied.delete(dir, Some(stat.version)).create_with(copy).commit().await?;
    tracing::info!(dir, "replaced a directory whose sequence numbers were exhausted");
    Ok(Ok(true))
}
