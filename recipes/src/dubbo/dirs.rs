//! Creates the directories of a registry.

use zk_client::Client;

use crate::error::Result;
use crate::internal::retry::reconnected;

/// Creates a persistent directory and its missing parents, each with `data`, as Dubbo does. A directory that exists
/// needs no permission on its parent. Idempotent.
pub(super) async fn ensure(client: &Client, dir: &str, data: &str) -> Result<()> {
    let (mut missing, mut is_first) = (vec![dir], true);
    while let Some(&path) = missing.last() {
        match client.create(path, data.to_owned()).await {
            Ok(_) => drop(missing.pop()),
            Err(error) if error.is_node_exists() => drop(missing.pop()),
            // The next attempt follows these creates in the same round trip. If it fails again, so has one of them.
            Err(error) if error.is_no_node() && std::mem::take(&mut is_first) => {
                for (end, _) in dir.match_indices('/').skip(1) {
                    drop(client.create(&dir[..end], data.to_owned()).send());
                }
            }
            Err(error) if error.is_no_node() => match path.rsplit_once('/') {
                Some((parent, _)) if !parent.is_empty() => missing.push(parent),
                // The chroot does not exist.
                _ => client.ensure_path("/").await?,
            },
            // The server checks the parent's ACL before it checks whether the node exists.
            Err(error) if error.code() == Some(zk_client::ServerCode::NO_AUTH) => {
                client.ensure_path(path).await?;
                missing.pop();
            }
            Err(error) => reconnected(client, error).await?,
        }
    }
    Ok(())
}
