//! The tree page's changes. Each fails if its nodes have changed since the user saw them.

use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine};
use bytes::Bytes;
use serde_json::{Value, json};
use sha2::{Digest, Sha256};
use zk_client::{Auth, Client, ServerCode, SessionId, Stat};

use super::api::{Page, Query};
use crate::error::{Context, Error, Result};
use crate::inspect::view::count;
use crate::subtree::walk::{Walk, is_system_root, unless_deleted};
use crate::{acl, lockout};

const MAX_DELETED_NODES: usize = 100_000;
const PREVIEW_NODES: usize = 500;
const DELETES_PER_TRANSACTION: usize = 100;

fn conflict(message: &str) -> Error {
    let mut error = Error::from(message);
    error.code = Some(ServerCode::BAD_VERSION);
    error
}

/// Creates a node with its parent's ACL: ZooKeeper's default would leave it open inside a protected subtree.
pub async fn create(zk: &Client, path: &str, data: Bytes) -> Result<Value> {
    let parent = zk_proto::path::split(path).map_or("/", |(parent, _)| parent);
    let (acl, _) = zk.acl(parent).await?;
    acl::ensure_unmasked(parent, &acl)?;
    Ok(json!({ "path": zk.create(path, data).acl(acl).await?.path }))
}

/// The version that an edit requires. Also compares the creation zxid, because a recreated node reuses versions.
pub async fn expected_version(zk: &Client, query: &Query, version_of: fn(&Stat) -> i32) -> Result<i32> {
    let (version, czxid): (i32, i64) = (query.number("version")?, query.number("czxid")?);
    // Unlike `exists`, this also works with only ADMIN permission.
    let stat = unless_deleted(zk.acl(query.text("path")).await)?.map(|(_, stat)| stat);
    if stat.is_none_or(|stat| (version_of(&stat), stat.czxid) != (version, czxid)) {
        return Err(conflict(
            "Another client has changed this node since you opened it. Nothing was written.",
        ));
    }
    Ok(version)
}

/// Replaces an ACL with the entries in `body`, one per line.
pub async fn set_acl(zk: &Client, credentials: &[Auth], query: &Query, body: &[u8]) -> Result<Value> {
    let path = query.text("path");
    let lines = std::str::from_utf8(body)?.lines().filter(|line| !line.trim().is_empty());
    let entries = lines.map(acl::parse_entry).collect::<Result<Vec<_>, _>>()?;
    if entries.is_empty() {
        return Err("an ACL needs at least one entry".into());
    }
    acl::ensure_unmasked(path, &entries)?;
    let version = expected_version(zk, query, |stat| stat.aversion).await?;
    if !query.flag("force") {
        // As strict as for a subtree, because the console cannot show the note about losing only ADMIN.
        lockout::check(zk, credentials, path, &entries, true).await.map_err(|error| {
            Error::new(error.exit, error.to_string().replace("pass --force", "skip the lockout check"))
        })?;
    }
    Ok(json!({ "version": zk.set_acl(path, &entries, Some(version)).await?.aversion }))
}

/// The nodes that a recursive delete removes, parents first.
struct Subtree(Vec<(String, Stat)>);

impl Subtree {
    async fn read(zk: &Client, path: &str) -> Result<Self> {
        if path == "/" || is_system_root(zk, path) {
            return Err(format!("{path} cannot be deleted").into());
        }
        let (mut walk, mut nodes) = (Walk::new(zk, path), Vec::new());
        while let Some(node) = walk.next().await? {
            nodes.push((node.path, node.stat?));
            if nodes.len() > MAX_DELETED_NODES {
                return Err(format!(
                    "{path} has over {MAX_DELETED_NODES} nodes; use `zk delete --recursive`"
                )
                .into());
            }
        }
        Ok(Subtree(nodes))
    }

    /// Changes whenever a node is created, written or deleted.
    fn fingerprint(&self) -> String {
        let mut hash = Sha256::new();
        for (path, stat) in &self.0 {
            hash.update(format!("{path}\0{} {}\0", stat.czxid, stat.mzxid));
        }
        BASE64_URL_SAFE_NO_PAD.encode(hash.finalize())
    }
}

/// What a recursive delete would remove. Ephemeral nodes are listed first, because their owners are still running.
pub async fn preview_delete(zk: &Client, query: &Query) -> Result<Value> {
    let subtree = Subtree::read(zk, query.text("path")).await?;
    let (ephemeral, persistent): (Vec<_>, Vec<_>) =
        subtree.0.iter().partition(|(_, stat)| stat.ephemeral_owner != 0);
    let page = Page::new(query, subtree.0.len(), PREVIEW_NODES);
    let rows = page.of(ephemeral.iter().chain(&persistent)).map(|(path, stat)| {
        let session = (stat.ephemeral_owner != 0).then(|| SessionId(stat.ephemeral_owner).to_string());
        json!({ "path": path, "session": session })
    });
    Ok(json!({
        "rows": rows.collect::<Vec<_>>(),
        "paging": page,
        "ephemeral": ephemeral.len(),
        "bytes": subtree.0.iter().map(|(_, stat)| i64::from(stat.data_length)).sum::<i64>(),
        "fingerprint": subtree.fingerprint(),
    }))
}

/// Deletes exactly the nodes of a preview.
pub async fn delete_subtree(zk: &Client, path: &str, fingerprint: &str) -> Result<Value> {
    let subtree = Subtree::read(zk, path).await?;
    if subtree.fingerprint() != fingerprint {
        return Err(conflict(
            "Another client has changed this subtree since the preview. Nothing was deleted.",
        ));
    }
    let mut deleted = 0;
    for batch in subtree.0.rchunks(DELETES_PER_TRANSACTION) {
        let progress = |deleted| format!("deleted {deleted} of {}", count(subtree.0.len(), "node"));
        let multi =
            batch.iter().rev().fold(zk.multi(), |multi, (path, stat)| multi.delete(path, Some(stat.version)));
        match multi.commit().await {
            Ok(_) => deleted += batch.len(),
            // The server removes a container once its children have gone.
            Err(error) if error.is_no_node() => {
                for (path, stat) in batch.iter().rev() {
                    zk.delete(path).version(stat.version).if_exists().await.context(progress(deleted))?;
                    deleted += 1;
                }
            }
            Err(error) => return Err(error).context(progress(deleted)),
        }
    }
    Ok(json!({ "path": path, "nodes": deleted }))
}
