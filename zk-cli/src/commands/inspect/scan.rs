//! Searches a subtree, smallest directories first, so that a huge directory hides nothing beside it.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use futures::future::join_all;
use zk_proto::path::join;
use zk_recipes::contender_names::is_companion;

use super::cache::{Listing, Reader, is_denied};
use super::names;
use super::shape::{PERIOD, Shape, recognise};
use super::view::count;
use crate::error::Result;
use crate::nodes::walk::{BATCH, is_system_root, name_of};

/// Nodes that a search for recipes visits by default. The nodes inside a recipe do not count.
pub const MAX_NODES: usize = 200_000;
/// Paths that a note names.
const NAMED_PATHS: usize = 5;

/// What a search has left out.
#[derive(Default)]
pub struct Gaps {
    /// Directories, largest first, with the number of children that were not visited.
    unvisited: Vec<(String, usize)>,
    denied: Vec<String>,
    max_nodes: usize,
}

impl Gaps {
    pub fn is_truncated(&self) -> bool {
        !self.unvisited.is_empty()
    }

    pub fn notes(&self) -> Vec<String> {
        let list = |items: Vec<String>, total: usize| {
            let rest = total - items.len();
            items.join(", ") + &if rest > 0 { format!(" and {rest} more") } else { String::new() }
        };
        let mut notes = Vec::new();
        if self.is_truncated() {
            let named = self.unvisited.iter().take(NAMED_PATHS);
            let named = named.map(|(dir, left)| format!("{} in {dir}", count(*left, "node")));
            notes.push(format!(
                "The search stopped after {}, so the results are incomplete. Not searched: {}. Choose a deeper path.",
                count(self.max_nodes, "node"),
                list(named.collect(), self.unvisited.len())
            ));
        }
        if !self.denied.is_empty() {
            let named = list(self.denied.iter().take(NAMED_PATHS).cloned().collect(), self.denied.len());
            notes.push(format!("ACLs deny reading {}: {named}.", count(self.denied.len(), "node")));
        }
        notes
    }
}

/// Calls `visit` for at most `max_nodes` nodes, and descends into those for which it returns true.
pub async fn search(
    reader: &Reader<'_>,
    root: &str,
    max_nodes: usize,
    visit: impl AsyncFn(&str, &Listing) -> zk_client::Result<bool>,
) -> Result<Gaps> {
    let mut gaps = Gaps { max_nodes, ..Gaps::default() };
    // By the number of children that are left to visit, and path.
    let mut pending: BTreeMap<(usize, String), Rc<Listing>> = BTreeMap::new();
    let (mut batch, mut visited) = (vec![root.to_owned()], 0);
    while !batch.is_empty() {
        visited += batch.len();
        let results = join_all(batch.iter().map(async |path| {
            let listing = reader.children(path).await?;
            Ok::<_, zk_client::Error>(visit(path, &listing).await?.then_some(listing))
        }))
        .await;
        for (path, result) in batch.drain(..).zip(results) {
            match result {
                Ok(Some(listing)) if !listing.names.is_empty() => {
                    pending.insert((listing.names.len(), path), listing);
                }
                Ok(_) => {}
                Err(error) if path != root && error.is_no_node() => {}
                Err(error) if path != root && is_denied(&error) => gaps.denied.push(path),
                Err(error) => return Err(error.into()),
            }
        }
        let size = BATCH.min(max_nodes.saturating_sub(visited));
        // A large directory waits until the smaller ones in this batch have revealed their children.
        while batch.len() < size
            && let Some(next) =
                pending.first_entry().filter(|next| batch.is_empty() || next.key().0 <= size - batch.len())
        {
            let ((left, dir), listing) = next.remove_entry();
            let names = listing.names[listing.names.len() - left..].iter().take(size);
            batch.extend(names.map(|name| join(&dir, name)));
            if left > size {
                pending.insert((left - size, dir), listing);
            }
        }
        // Cache hits never yield, and the console's other requests share this thread.
        tokio::task::yield_now().await;
    }
    gaps.unvisited = pending.into_keys().rev().map(|(left, dir)| (dir, left)).collect();
    Ok(gaps)
}

/// The recipes in a subtree.
pub struct Scan {
    pub recipes: Vec<(String, Shape)>,
    pub gaps: Gaps,
}

pub async fn scan(reader: &Reader<'_>, root: &str, max_nodes: usize) -> Result<Scan> {
    let recipes = std::cell::RefCell::new(Vec::new());
    let is_contender = |name: &str| names::contender(name).is_some() || is_companion(name);
    let gaps = search(reader, root, max_nodes, async |path: &str, listing: &Listing| {
        let is_leaf = listing.names.is_empty();
        if path != root && (is_system_root(reader.zk(), path) || is_contender(name_of(path)) && is_leaf) {
            return Ok(false);
        }
        // The nodes beside a lock or an election belong to that.
        let is_extension =
            |name: &String| name == PERIOD || names::priority(name).is_some() || name.starts_with("prefer-");
        if let Some(lock) =
            path.strip_suffix("-ext").filter(|_| path != root && listing.names.iter().any(is_extension))
        {
            recipes.borrow_mut().extend(listing.has(PERIOD).then(|| (lock.to_owned(), Shape::WaitQueue)));
            return Ok(false);
        }
        let shape = recognise(reader, path, listing).await?;
        recipes.borrow_mut().extend(shape.map(|shape| (path.to_owned(), shape)));
        // A lock's directory can hold the directories of other locks.
        let may_nest =
            shape == Some(Shape::WaitQueue) && !listing.names.iter().all(|name| is_contender(name));
        Ok(shape.is_none() || may_nest)
    })
    .await?;
    let mut recipes = recipes.into_inner();
    // The claims of a queue and the waiters of a kazoo semaphore belong to their sibling.
    let companion = |(path, shape): &(String, Shape)| match shape {
        Shape::Queue => Some(format!("{path}-locks")),
        Shape::KazooSemaphore => Some(format!("{path}-__lock__")),
        _ => None,
    };
    let companions: BTreeSet<_> = recipes.iter().filter_map(companion).collect();
    let mut seen = BTreeSet::new();
    recipes.retain(|(path, _)| !companions.contains(path) && seen.insert(path.clone()));
    Ok(Scan { recipes, gaps })
}
