//! Deletes the metadata of old revisions. Each new port, token or parameter of a provider makes a revision.
//!
//! Only nodes that an export has written are deleted, because an export restores its node if it still needs it. A Java
//! provider that returns after a session expiry does not.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use futures::TryStreamExt;
use zk_client::{Client, Result, ServerCode, Stat};

use super::application::REVISION;
use super::{MetadataInfo, Registry, go};
use crate::discovery::Instance;
use crate::internal::paths::list;

/// Follows the JSON that an export writes. Dubbo's own has no trailing white space, and every parser ignores it.
pub(super) const MARK: &str = "\t\n";
/// The newest unused revisions stay, because their instances may be about to register.
const KEPT: usize = 16;
/// A longer list of names would approach a client's default frame limit.
const MAX_LISTED: i32 = 20_000;
const TIMEOUT: Duration = Duration::from_secs(30);

/// Cleans up in the background, in the directories of these new nodes. The next new revision makes up for a failure.
pub(super) fn delete_old(registry: &Registry, application: &str, written: Vec<String>) {
    let (client, instances) =
        (registry.client.clone(), format!("{}/{application}", registry.instances_root()));
    tokio::spawn(tokio::time::timeout(TIMEOUT, async move {
        // Metadata among the instances is ephemeral.
        for (dir, _) in
            written.iter().filter_map(|path| path.rsplit_once('/')).filter(|(dir, _)| *dir != instances)
        {
            if let Err(error) = clean(&client, dir, &instances).await {
                tracing::warn!(dir, %error, "dubbo: old revisions were not deleted");
            }
        }
    }));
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
    let reads = names.into_iter().map(|name| async move {
        let path = format!("{dir}/{name}");
        let own = read(client, &path).await?.filter(|(json, _)| is_from_export(json));
        Result::Ok(own.map(|(_, stat)| (Reverse(stat.mzxid), stat.version, path)))
    });
    let newest_first: BTreeSet<_> = client.pipeline(reads).try_collect().await?;
    let deletions = newest_first
        .into_iter()
        .flatten()
        .skip(KEPT)
        .map(|(_, version, path)| async move { client.delete(&path).version(version).if_exists().await });
    client.pipeline(deletions).try_collect().await
}

/// Skips a node of a provider with other credentials.
async fn read(client: &Client, path: &str) -> Result<Option<(Bytes, Stat)>> {
    match client.get(path).optional().await {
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
        .map(|id| async move { read(client, &format!("{dir}/{id}")).await });
    let nodes: Vec<_> = client.pipeline(reads).try_collect().await?;
    let instances = nodes.iter().flatten().filter_map(|(json, _)| Instance::decode(json).ok());
    Ok(instances.filter_map(|instance| instance.metadata(REVISION).map(str::to_owned)).collect())
}
