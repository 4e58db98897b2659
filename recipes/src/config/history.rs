//! A configuration's revision history, stored next to its node.

use bytes::Bytes;
use futures::TryStreamExt;
use zk_client::Client;

use crate::error::Result;
use crate::internal::exhaustion::{self, Children};
use crate::internal::paths::child;
use crate::internal::retry::{reconnected, retry_read};

/// A retained revision.
#[derive(Debug)]
pub(super) struct Revision {
    pub version: i32,
    /// Transaction that wrote the revision: the same that wrote the node.
    pub mzxid: i64,
    pub data: Bytes,
}

pub(super) fn dir(path: &str) -> String {
    format!("{path}@history")
}

/// The path prefix to which the server appends a sequence number.
pub(super) fn entry_prefix(path: &str, version: i32) -> String {
    format!("{path}@history/v{version}-")
}

/// Version and number in an entry's name.
fn parse(name: &str) -> Option<(i32, i64)> {
    // The version may be negative, after very many writes.
    let (version, number) = name.strip_prefix('v')?.rsplit_once('-')?;
    Some((version.parse().ok()?, number.parse().ok()?))
}

async fn names(client: &Client, path: &str) -> Result<Vec<String>> {
    let dir = dir(path);
    let mut names = loop {
        match client.children(&dir).await {
            Ok((names, _)) => break names,
            Err(error) if error.is_no_node() => break Vec::new(),
            Err(error) => reconnected(client, error).await?,
        }
    };
    names.retain(|name| parse(name).is_some());
    names.sort_by_key(|name| parse(name).map(|(_, number)| number));
    Ok(names)
}

/// The revisions that are kept, oldest first.
pub(super) async fn read(client: &Client, path: &str) -> Result<Vec<Revision>> {
    let reads = names(client, path).await?.into_iter().map(|name| async move {
        let found = retry_read(client, &child(&dir(path), &name)).await?;
        Ok(parse(&name).zip(found).map(|((version, _), (data, stat))| Revision {
            version,
            mzxid: stat.czxid,
            data,
        }))
    });
    client.pipeline(reads).try_filter_map(futures::future::ok).try_collect().await
}

/// Deletes all but the last `keep` revisions. Best effort: the next publication tries again.
pub(super) async fn prune(client: &Client, path: &str, keep: usize) {
    let Ok(names) = names(client, path).await else { return };
    let surplus = names.len().saturating_sub(keep);
    for name in names.iter().take(surplus) {
        drop(client.delete(&child(&dir(path), name)).if_exists().send());
    }
}

/// Starts a new history, because the sequence numbers are exhausted. Its directory keeps its ACL.
pub(super) async fn restart(client: &Client, path: &str) -> Result<()> {
    exhaustion::replace(client, &dir(path), Children::Discard, |name| parse(name).is_some()).await.map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_revision_node_names() {
        assert_eq!(parse("v3-0000000012"), Some((3, 12)));
        assert_eq!(parse("v-7-0000000012"), Some((-7, 12)));
        assert_eq!((parse("3-0000000012"), parse("v3"), parse("vx-1")), (None, None, None));
    }
}
