//! Deletes the metadata of old revisions. Each new port, token or parameter of a provider makes a revision.
//!
//! Only nodes that an export has written are deleted, because an export restores its node if it still needs it. A Java
//! provider that returns after a session expiry does not.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::time::Duration;

use futures::{StreamExt, TryStreamExt, stream};
use zk_client::{Client, Error, Result, ServerCode};

use super::application::REVISION;
use super::{MetadataInfo, Registry, go};
use crate::discovery::Instance;
use crate::internal::paths::list;

/// Follows the JSON that an export writes. Dubbo's own has no trailing white space, and every parser ignores it.
pub(super) const MARK: &str = "\t\n";
/// The newest unused revisions stay, because their instances may be about to register.
const KEPT: usize = 16;
/// A run passes over at most this many nodes of other writers, which every later run would read again.
const MAX_FOREIGN: usize = 16;
/// The application's own requests wait behind these.
const IN_FLIGHT: usize = 64;
/// A longer list of names would approach a client's default frame limit.
const MAX_LISTED: i32 = 20_000;
const TIMEOUT: Duration = Duration::from_secs(30);

/// Cleans up in the background, in the directories of these new nodes. The next new revision makes up for a failure.
pub(super) fn delete_old(registry: &Registry, application: &str, written: BTreeSet<String>) {
    let (client, instances) =
        (registry.client.clone(), format!("{}/{application}", registry.instances_root()));
    tokio::spawn(async move {
        for (dir, _) in written.iter().filter_map(|path| path.rsplit_once('/')) {
            match tokio::time::timeout(TIMEOUT, clean(&client, dir, &instances)).await {
                Ok(Ok(())) | Ok(Err(Error::Closed)) => {}
                Ok(Err(error)) => tracing::warn!(dir, %error, "dubbo: failed to delete old revisions"),
                Err(_) => tracing::warn!(dir, "dubbo: timed out deleting old revisions"),
            }
        }
    });
}

async fn clean(client: &Client, dir: &str, instances: &str) -> Result<()> {
    let count = client.exists(dir).await?.map_or(0, |stat| stat.num_children);
    if count > MAX_LISTED {
        tracing::warn!(dir, count, "dubbo: too many revisions to clean up; delete the unused ones");
    }
    if !(KEPT as i32..=MAX_LISTED).contains(&count) {
        return Ok(());
    }
    let mut names = list(client, dir).await?;
    let used = in_use(client, instances).await?;
    names.retain(|name| go::is_revision(name) && !used.contains(name));
    let stats = names.into_iter().map(|name| async move {
        let path = format!("{dir}/{name}");
        readable(client.exists(&path).await).map(|stat| Some((Reverse(stat?.mzxid), path)))
    });
    let newest_first: BTreeSet<_> = stream::iter(stats).buffered(IN_FLIGHT).try_collect().await?;
    let mut foreign = 0;
    // Metadata can be large, so only one node is read at a time.
    for (_, path) in newest_first.into_iter().flatten().skip(KEPT) {
        match readable(client.get(&path).optional().await)? {
            Some((json, stat)) if is_from_export(&json) => {
                client.delete(&path).version(stat.version).if_exists().await?
            }
            Some(_) if foreign == MAX_FOREIGN => break,
            Some(_) => foreign += 1,
            None => {}
        }
    }
    Ok(())
}

/// Skips a node of a provider with other credentials.
fn readable<T>(result: Result<Option<T>>) -> Result<Option<T>> {
    match result {
        Err(error) if error.code() == Some(ServerCode::NO_AUTH) => Ok(None),
        result => result,
    }
}

fn is_from_export(json: &[u8]) -> bool {
    json.ends_with(MARK.as_bytes()) && serde_json::from_slice::<MetadataInfo>(json).is_ok()
}

async fn in_use(client: &Client, dir: &str) -> Result<BTreeSet<String>> {
    let reads = list(client, dir)
        .await?
        .into_iter()
        .map(|id| async move { readable(client.get(&format!("{dir}/{id}")).optional().await) });
    let nodes: Vec<_> = stream::iter(reads).buffered(IN_FLIGHT).try_collect().await?;
    let instances = nodes.iter().flatten().filter_map(|(json, _)| Instance::decode(json).ok());
    Ok(instances.filter_map(|instance| instance.metadata(REVISION).map(str::to_owned)).collect())
}
