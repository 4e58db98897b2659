//! How long a caller waits for its own nodes to be deleted. The deletions go on in the background regardless.

use std::time::Duration;

use tokio::time::timeout;
use zk_client::{Client, SessionState};

use crate::internal::owned_node::Deletion;

/// How long a result that is already known waits for a server.
const BRIEF: Duration = Duration::from_secs(1);

/// Runs `requests`. Returns `None` once the client has been without a server for so long that its session may have expired.
pub(crate) fn before_cut_off<F: Future>(
    client: &Client,
    requests: F,
) -> impl Future<Output = Option<F::Output>> + use<F> {
    let (mut states, requests) = (client.states(), Box::pin(requests));
    async move {
        let is_cut_off =
            |state: &SessionState| matches!(state, SessionState::Expired { confirmed: false, .. });
        tokio::select! {
            biased;
            outcome = requests => Some(outcome),
            Some(_) = states.wait_for(is_cut_off) => None,
        }
    }
}

/// Waits for `deletion`, unless the client is [cut off](before_cut_off).
pub(crate) fn unless_cut_off(
    client: &Client,
    deletion: impl Future<Output = zk_client::Result<()>> + Send + 'static,
) -> Deletion {
    let deleted = before_cut_off(client, deletion);
    Box::pin(async move { deleted.await.unwrap_or(Ok(())) })
}

/// Waits for `request`, but not for long, because its caller has something to report.
pub(crate) async fn briefly<T>(request: impl Future<Output = T>) -> Option<T> {
    timeout(BRIEF, request).await.ok()
}

/// Waits [briefly] for a release. That of a durable node is awaited in full, because no expiry would complete it.
pub(crate) async fn release_briefly<T>(is_durable: bool, release: impl Future<Output = T>) -> Option<T> {
    if is_durable { Some(release.await) } else { briefly(release).await }
}

/// Waits until the nodes that this client has given up at or below `path` are gone, so that it does not find a recipe
/// busy because of them. Without a server, it gives up after a session timeout.
pub(crate) async fn own_nodes_gone(client: &Client, path: &str) {
    let _ = timeout(client.session_timeout(), client.cleaned_up(path)).await;
}
