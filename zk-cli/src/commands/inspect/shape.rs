//! Recognises the recipe at a path.

use futures::future::join_all;
use zk_client::Result;
use zk_proto::path::{join, split};
use zk_recipes::shard_nodes::{ADDED, PLAN, SHARES};

use super::cache::{Listing, Reader, is_denied};
use super::names::{self, Pattern};
use crate::nodes::job_order::NOTIFICATIONS;
use crate::nodes::walk::BATCH;

/// The structures that the inspector recognises.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Shape {
    WaitQueue,
    Semaphore,
    KazooSemaphore,
    Queue,
    LockingQueue,
    Dubbo,
    /// The mapping node of a Dubbo interface that is registered only at the application level.
    DubboMapping,
    Jobs,
    Shards,
    Group,
    Ephemeral,
}

pub async fn recognise(reader: &Reader<'_>, path: &str, listing: &Listing) -> Result<Option<Shape>> {
    let only = |allowed: &[&str]| listing.names.iter().all(|name| allowed.contains(&name.as_str()));
    Ok(Some(if listing.stat.ephemeral_owner != 0 {
        Shape::Ephemeral
    } else if listing.names.is_empty() {
        return Ok(is_sole_mapping(reader, path).await?.then_some(Shape::DubboMapping));
    } else if listing.has("tasks") && NOTIFICATIONS.iter().any(|name| listing.has(name)) {
        Shape::Jobs
    } else if listing.has(PLAN)
        && readable(reader.children(&join(path, PLAN)).await)?
            .is_some_and(|plan| plan.has(SHARES) || plan.has(ADDED))
    {
        Shape::Shards
    } else if listing.has("leases") && only(&["leases", "locks", "max"]) {
        Shape::Semaphore
    } else if listing.has("entries") && only(&["entries", "taken"]) {
        Shape::LockingQueue
    } else if only(&["providers", "consumers", "configurators", "routers"])
        && holds_urls(reader, path, &listing.names).await?
    {
        Shape::Dubbo
    } else if listing.pattern() == Some(Pattern::Contenders) {
        Shape::WaitQueue
    } else if listing.pattern() == Some(Pattern::Items) {
        Shape::Queue
    } else if names::after_guid(&listing.names[0]) == Some("")
        && readable(reader.children(&format!("{path}-__lock__")).await)?.is_some()
    {
        Shape::KazooSemaphore
    } else {
        return Ok(all_ephemeral(reader, path, &listing.names).await?.then_some(Shape::Group));
    }))
}

/// The child of a lock's sibling `<path>-ext` that has its `at_least` period.
pub const PERIOD: &str = "acquired";

/// Whether `path` is a lock with such a period. Its own directory is gone while nobody holds it.
pub async fn has_period(reader: &Reader<'_>, path: &str) -> Result<bool> {
    Ok(readable(reader.children(&format!("{path}-ext")).await)?.is_some_and(|ext| ext.has(PERIOD)))
}

/// `None` if the node is missing or its ACL denies reading it.
pub fn readable<T>(result: Result<T>) -> Result<Option<T>> {
    match result {
        Err(error) if error.is_no_node() || is_denied(&error) => Ok(None),
        result => result.map(Some),
    }
}

/// Whether the directories are empty or hold a URL. Other applications use Dubbo's directory names too.
async fn holds_urls(reader: &Reader<'_>, path: &str, dirs: &[String]) -> Result<bool> {
    let mut is_empty = true;
    for dir in dirs {
        let Some(listing) = readable(reader.children(&join(path, dir)).await)? else { continue };
        if listing.names.iter().any(|name| name.contains("%3A") || name.contains("%3a")) {
            return Ok(true);
        }
        is_empty &= listing.names.is_empty();
    }
    Ok(is_empty)
}

async fn all_ephemeral(reader: &Reader<'_>, dir: &str, names: &[String]) -> Result<bool> {
    // The first child decides for most directories.
    for batch in std::iter::once(&names[..1]).chain(names[1..].chunks(BATCH)) {
        for result in join_all(batch.iter().map(async |name| reader.children(&join(dir, name)).await)).await {
            match result {
                Ok(child) if child.stat.ephemeral_owner != 0 => {}
                Err(error) if error.is_no_node() => {}
                Err(error) if !is_denied(&error) => return Err(error),
                _ => return Ok(false),
            }
        }
    }
    Ok(true)
}

/// The registry's root and the interface, if `path` has the form `ROOT/mapping/INTERFACE`.
pub fn split_mapping(path: &str) -> Option<(&str, &str)> {
    let (dir, interface) = split(path)?;
    split(dir).filter(|(_, name)| *name == "mapping").map(|(root, _)| (root, interface))
}

/// Whether `path` names an interface that has a mapping. At the application level, it need not exist itself.
pub async fn is_mapped_interface(reader: &Reader<'_>, path: &str) -> Result<bool> {
    let Some((root, interface)) = split(path) else { return Ok(false) };
    let mapping = join(&join(root, "mapping"), interface);
    Ok(readable(reader.children(&mapping).await)?.is_some() && is_sole_mapping(reader, &mapping).await?)
}

async fn is_sole_mapping(reader: &Reader<'_>, path: &str) -> Result<bool> {
    let Some((root, interface)) = split_mapping(path) else { return Ok(false) };
    let Some(siblings) = readable(reader.children(root).await)? else { return Ok(false) };
    let is_registry = root == "/dubbo" || siblings.has("metadata") || siblings.has("config");
    Ok(is_registry
        && readable(reader.children(&join(root, interface)).await)?.is_none_or(|dir| dir.names.is_empty()))
}
