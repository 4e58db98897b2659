//! Protected creates for layouts whose names cannot carry a GUID. A marker is created in the same
//! transaction. After a connection loss it shows whether the transaction was applied, and its czxid
//! identifies our node.

use bytes::Bytes;
use futures::StreamExt;
use zk_client::{Cleanup, Client, Error, Mode, MultiResult};

use crate::error::{RecipeError, Result};
use crate::internal::contender::Contender;
use crate::internal::exhaustion::explain;
use crate::internal::owned_node::{OwnedNode, ReleaseMode, check_session};
use crate::internal::paths::child;
use crate::internal::retry::{needs_quorum, reconnected, writable};
use crate::internal::task::run_to_completion;

/// Creates a contender named `base` plus a sequence number. Cancel safe.
pub(crate) async fn create_marked(dir: &str, base: &str, client: Client, data: Bytes) -> Result<Contender> {
    loop {
        let (dir, base, of, data) = (dir.to_owned(), base.to_owned(), client.clone(), data.clone());
        let created = run_to_completion(async move { create(&dir, &base, &of, data).await }).await;
        match created.unwrap_or(Err(Error::Closed.into())) {
            Err(RecipeError::Client(error)) if needs_quorum(&error) => writable(&client).await?,
            done => return done,
        }
    }
}

async fn create(dir: &str, base: &str, client: &Client, data: Bytes) -> Result<Contender> {
    let path = child(dir, base);
    let ops = format!("{dir}-ops");
    let marker = format!("{ops}/{}", client.guid());
    let mut parents_made = false;
    let (path, czxid) = loop {
        let multi = client.multi().create(&marker, "", Mode::Ephemeral);
        let error = match multi.create_sequential(&path, data.clone(), Mode::Ephemeral).commit().await {
            Ok(results) => match results.into_iter().nth(1) {
                Some(MultiResult::Created { path, stat }) if stat.czxid != 0 => break (path, stat.czxid),
                // Servers before 3.9 return no `Stat` for nodes created in a multi.
                Some(MultiResult::Created { path, .. }) => {
                    let stat = loop {
                        match client.exists(&path).await {
                            Err(error) => reconnected(client, error).await?,
                            Ok(stat) => break stat,
                        }
                    };
                    let Some(stat) = stat else {
                        check_session(client, &path).await?;
                        return Err(RecipeError::NodeDeleted);
                    };
                    break (path, stat.czxid);
                }
                _ => return Err(Error::Protocol("multi reply lacks the expected results".into()).into()),
            },
            Err(error) => error,
        };
        if error.is_no_node() && !parents_made {
            parents_made = true;
            futures::future::try_join(client.ensure_path(&ops), client.ensure_path(dir)).await?;
            continue;
        }
        if needs_quorum(&error) {
            // Let the caller wait for a quorum, so that the wait can be cancelled.
            return Err(error.into());
        }
        if matches!(error, Error::Multi { index: 1, .. } | Error::MultiOp { index: 1, .. })
            && let exhausted @ RecipeError::SequenceExhausted(_) = explain(client, dir, error.clone()).await
        {
            return Err(exhausted);
        }
        if !error.is_node_exists() {
            reconnected(client, error).await?;
        }
        match find(dir, client, &marker).await? {
            Found::Node(path, czxid) => break (path, czxid),
            Found::MarkerOnly => {
                check_session(client, &marker).await?;
                return Err(RecipeError::NodeDeleted);
            }
            // Not applied, and it never will be: servers take the requests of a session in order.
            Found::Nothing => {}
        }
    };
    drop(client.clean_up(Cleanup::Delete { path: marker, czxid: None }));
    let name = path.rsplit('/').next().unwrap_or_default().to_owned();
    let (client, czxid) = (client.clone(), Some(czxid));
    Ok(Contender::new(OwnedNode {
        client,
        path,
        name,
        czxid,
        exit: ReleaseMode::DeleteSame,
        companion: None,
    }))
}

/// The state found after a create with an unknown outcome.
enum Found {
    Nothing,
    MarkerOnly,
    Node(String, i64),
}

async fn find(dir: &str, client: &Client, marker: &str) -> Result<Found> {
    loop {
        match find_created(dir, client, marker).await {
            Err(error) => reconnected(client, error).await?,
            Ok(found) => return Ok(found),
        }
    }
}

/// Finds the node created in the same transaction as the marker.
async fn find_created(dir: &str, client: &Client, marker: &str) -> zk_client::Result<Found> {
    // Sync first, because the new server may lag behind the previous one.
    let Some(mark) = client.linearizable().exists(marker).await? else { return Ok(Found::Nothing) };
    let paths = client.children(dir).await?.0.into_iter().map(|name| child(dir, &name));
    let mut stats = client.pipeline(paths.map(|path| async move { (client.exists(&path).await, path) }));
    while let Some((stat, path)) = stats.next().await {
        if let Some(stat) = stat?
            && stat.czxid == mark.czxid
        {
            return Ok(Found::Node(path, stat.czxid));
        }
    }
    Ok(Found::MarkerOnly)
}
