//! Exactly-once transactions for writes that cannot carry a GUID.
//!
//! The transaction first creates a *marker*, the ephemeral node `<path>-ops/<guid>`. If the reply is lost,
//! the same transaction is sent again, and `NodeExists` on the marker proves that the first was applied.
//! Reading the marker instead would be wrong on a lagging server.

use std::time::Duration;

use bytes::Bytes;
use tokio::runtime::Handle;
use zk_client::{
    Cleanup, Client, CreateOp, Error, LastRequest, Mode, Multi, MultiResult, Parents, ServerCode,
};

use crate::error::{RecipeError, Result};
use crate::internal::paths::child;
use crate::internal::retry::{needs_quorum, reconnected, recover, retry_read};

/// Attempts to create the marker directory, a container that can be reaped before the marker is created.
const DIR_ATTEMPTS_MAX: u32 = 10;

/// Delay before retrying a request that the server throttled.
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// Applies `writes` exactly once across connection losses. Returns their results, or `None` if they were
/// applied but the reply was lost. `writes` is called for every attempt and must add the same operations.
/// Indexes in [`Error::Multi`] exclude the marker. `NoAuth` and marker failures are returned as
/// [`Error::Server`], with the path.
///
/// The marker expires with the session. If that happens before the outcome is known, the error is
/// [`RecipeError::Unknown`]. Any other error means that nothing was applied.
///
/// If cancelled, the writes are applied at most once and the marker is removed.
pub(crate) async fn apply_once<F>(client: &Client, path: &str, writes: F) -> Result<Option<Vec<MultiResult>>>
where
    F: for<'m> Fn(Multi<'m>) -> Multi<'m>,
{
    apply_or_undo(client, path, writes, None).await
}

/// Reverses a deletion.
pub(crate) struct Undo {
    pub create: CreateOp,
    /// Called if the deletion was applied, and the server refuses `create`.
    pub on_refusal: Box<dyn FnOnce() + Send + Sync>,
}

/// Like [`apply_once`]. If it is cancelled or the client closes, and the writes are applied all the same, `undo` follows them.
pub(crate) async fn apply_or_undo<F>(
    client: &Client,
    path: &str,
    writes: F,
    undo: Option<Undo>,
) -> Result<Option<Vec<MultiResult>>>
where
    F: for<'m> Fn(Multi<'m>) -> Multi<'m>,
{
    client.connected().await?;
    let client = client.pinned();
    let dir = format!("{path}-ops");
    let mut marker = Marker::new(&client, &dir);
    marker.undo = undo.map(|undo| (reversal(&client, &marker.path, &undo.create).at_close(), undo));
    let result = apply_with(&mut marker, &dir, writes).await;
    let is_undone = marker.undo.take().is_some_and(|(at_close, _)| !at_close.withdraw());
    match result {
        Ok(_) if is_undone => Err(Error::Closed.into()),
        result => result,
    }
}

/// It fails unless the marker's transaction was applied, and succeeds at most once.
fn reversal<'a>(client: &'a Client, marker: &str, create: &CreateOp) -> Multi<'a> {
    client.multi().delete(marker, None).create_with(create.clone())
}

async fn apply_with<F>(marker: &mut Marker<'_>, dir: &str, writes: F) -> Result<Option<Vec<MultiResult>>>
where
    F: for<'m> Fn(Multi<'m>) -> Multi<'m>,
{
    let client = marker.client;
    let mut unknown = false;
    let mut dir_attempts = 0;
    loop {
        client.gate("marker.send").await;
        let group = writes(client.multi().create(&marker.path, "", Mode::Ephemeral));
        let error = match group.commit().await {
            Ok(mut results) => {
                results.remove(0);
                return Ok(Some(results));
            }
            Err(error) => error,
        };
        match error {
            Error::MultiOp { index: 0, code: ServerCode::NODE_EXISTS, .. } if unknown => return Ok(None),
            Error::MultiOp { index: 0, code: ServerCode::NO_NODE, .. } if dir_attempts < DIR_ATTEMPTS_MAX => {
                dir_attempts += 1;
                if let Err(error) = create_dir(client, dir).await {
                    retry(client, error, unknown).await?;
                }
            }
            // A transient rejection says nothing about earlier attempts.
            error if error.is_retryable() && error.code().is_some() => retry(client, error, unknown).await?,
            Error::MultiOp { index, op, path, code, .. } if index == 0 || code == ServerCode::NO_AUTH => {
                // If the marker itself was rejected, an earlier attempt may still have created it.
                marker.may_exist = unknown && index == 0;
                return Err(if marker.may_exist {
                    RecipeError::Unknown { data: None }
                } else {
                    Error::Server { op, path, code }.into()
                });
            }
            Error::MultiOp { index, code, mut results, .. } => {
                // The marker did not exist, so no earlier attempt was applied either.
                marker.may_exist = false;
                if !results.is_empty() {
                    let _ = results.remove(0);
                }
                return Err(Error::Multi { index: index.saturating_sub(1), code, results }.into());
            }
            error => {
                unknown |= error.may_have_been_applied();
                retry(client, error, unknown).await?;
            }
        }
    }
}

/// Creates a node `<dir>/<base><number>` exactly once, as [`apply_once`] does; `dir` need not exist. Returns its path, or
/// `None` when the reply is lost.
pub(crate) async fn create_once(
    client: &Client,
    dir: &str,
    base: &str,
    data: &Bytes,
) -> Result<Option<String>> {
    let path = child(dir, base);
    loop {
        let create =
            apply_once(client, dir, |multi| multi.create_sequential(&path, data.clone(), Mode::Persistent));
        match create.await {
            Ok(results) => {
                return Ok(match results.and_then(|results| results.into_iter().next()) {
                    Some(MultiResult::Created { path, .. }) => Some(path),
                    _ => None,
                });
            }
            Err(RecipeError::Client(error)) if error.is_no_node() => client.ensure_path(dir).await?,
            // The sequence counter is exhausted and repeats its last value.
            Err(RecipeError::Client(error)) if error.is_node_exists() => {
                return Err(RecipeError::SequenceExhausted(dir.to_owned()));
            }
            // Nothing was created, unless the error is `Unknown`.
            Err(error) => recover(client, error.with_data(data)).await?,
        }
    }
}

/// Whether `error` means that the client is not permitted to create markers for `path`.
pub(crate) fn is_marker_denied(error: &Error, path: &str) -> bool {
    matches!(error, Error::Server { path: denied, code: ServerCode::NO_AUTH, .. } if denied.starts_with(&format!("{path}-ops")))
}

async fn create_dir(client: &Client, dir: &str) -> Result<(), Error> {
    let created = match client.create(dir, "").mode(Mode::Container).parents(Parents::Container).await {
        Err(error) if error.code() == Some(ServerCode::UNIMPLEMENTED) => client.create(dir, "").await,
        created => created,
    };
    match created {
        Err(error) if !error.is_node_exists() => Err(error),
        _ => Ok(()),
    }
}

/// Waits until the transaction can be retried.
async fn retry(client: &Client, error: Error, unknown: bool) -> Result<()> {
    let ended = match error {
        error if !error.is_retryable() => error,
        error => {
            if error.code().is_some() {
                tokio::time::sleep(RETRY_DELAY).await;
            }
            match client.connected().await {
                Ok(_) => return Ok(()),
                Err(error) => error,
            }
        }
    };
    Err(if unknown { RecipeError::Unknown { data: None } } else { ended.into() })
}

/// Names a marker, and deletes it on completion or cancellation.
pub(crate) struct Marker<'a> {
    client: &'a Client,
    path: String,
    may_exist: bool,
    undo: Option<(LastRequest, Undo)>,
}

impl<'a> Marker<'a> {
    /// `client` must be pinned to the session that creates the marker in `dir`.
    pub fn new(client: &'a Client, dir: &str) -> Self {
        Marker { path: child(dir, &client.guid()), client, may_exist: true, undo: None }
    }

    pub fn path(&self) -> &str {
        &self.path
    }
}

impl Drop for Marker<'_> {
    fn drop(&mut self) {
        if !self.may_exist {
            return;
        }
        let (client, path) = (self.client.clone(), std::mem::take(&mut self.path));
        if let Some((at_close, undo)) = self.undo.take() {
            return send_undo(client, path, at_close, undo);
        }
        let Ok(runtime) = Handle::try_current() else {
            return drop(client.clean_up(Cleanup::Delete { path, czxid: None }));
        };
        // An ordinary request precedes the caller's next one. In the cleanup queue, the markers of many busy tasks would pile
        // up, and delay the release of locks.
        let deletion = client.delete(&path).send();
        runtime.spawn(async move {
            if deletion.await.is_err_and(|error| !error.is_no_node()) {
                drop(client.clean_up(Cleanup::Delete { path, czxid: None }));
            }
        });
    }
}

/// The first attempt is enqueued at once, so that it precedes the caller's next request. A closing client has sent `at_close` instead.
fn send_undo(client: Client, marker: String, at_close: LastRequest, Undo { create, on_refusal }: Undo) {
    if client.is_closing() {
        return;
    }
    let mut attempt = reversal(&client, &marker, &create).send();
    let Ok(runtime) = Handle::try_current() else { return };
    runtime.spawn(async move {
        let is_refused = loop {
            match attempt.await {
                Ok(_) | Err(Error::Multi { index: 0, code: ServerCode::NO_NODE, .. }) => break false,
                Err(_) if client.is_closing() => return,
                Err(error) if error.is_retryable() || error.is_session_fatal() || needs_quorum(&error) => {
                    if let Err(error) = reconnected(&client, error).await {
                        tracing::error!(marker, %error, "failed to put back what a cancelled call may have removed");
                        break false;
                    }
                }
                Err(_) => break true,
            }
            attempt = reversal(&client, &marker, &create).send();
        };
        at_close.withdraw();
        if is_refused {
            // A full server refuses the transaction without saying whether the marker exists.
            if let Ok(Some(_)) = retry_read(&client.linearizable(), &marker).await {
                on_refusal();
            }
            drop(client.clean_up(Cleanup::Delete { path: marker, czxid: None }));
        }
    });
}
