//! Optimistic transactions over several nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::future::Future;
use std::sync::Arc;

use bytes::Bytes;
use futures::TryStreamExt;
use parking_lot::Mutex;
use zk_client::{Client, Error, Mode, Multi, RetryPolicy, ServerCode, Stat};

use crate::error::{RecipeError, Result};
use crate::internal::retry::{conflict_policy, reconnected, retry_read};

/// Marks a logically deleted node. A real deletion would reset the version and hide conflicts.
const TOMBSTONE: &[u8] = b"\0deleted\0";

/// Runs `f` as an optimistic transaction and returns its result. Its writes are applied atomically if nothing
/// that it read has changed; otherwise it runs again.
///
/// ```no_run
/// # async fn example(zk: &zk_client::Client) -> Result<(), zk_recipes::RecipeError> {
/// use zk_recipes::{RecipeError, stm};
///
/// let moved = stm(zk, |tx| async move {
///     let amount = |data: Option<bytes::Bytes>| data.and_then(|d| std::str::from_utf8(&d).ok()?.parse::<i64>().ok());
///     let (from, to) = (tx.get("/accounts/a").await?, tx.get("/accounts/b").await?);
///     let (from, to) = (amount(from).unwrap_or(0), amount(to).unwrap_or(0));
///     if from < 10 {
///         return Ok(false);
///     }
///     tx.set("/accounts/a", (from - 10).to_string());
///     tx.set("/accounts/b", (to + 10).to_string());
///     Ok(true)
/// })
/// .await?;
/// # drop(moved);
/// # Ok(())
/// # }
/// ```
///
/// Successful transactions are serializable. A run that will be retried can see inconsistent reads, so `f`
/// must have no side effects and must not loop on what it reads. An error from `f` aborts without writing.
///
/// Other clients must not delete these nodes, because a recreated node restarts at version 0. [`Tx::delete`]
/// writes a tombstone for that reason. Missing parents of written nodes are created. A read of a missing node
/// is validated by creating and deleting it, which needs those permissions and triggers watches. The
/// transaction must fit into one request (about 1 MiB).
///
/// After a lost reply, it is retried if its nodes are unchanged and fails with `Unknown` otherwise. **Not**
/// cancel safe: it may still be applied.
pub async fn stm<T, F, Fut>(client: &Client, f: F) -> Result<T>
where
    F: FnMut(Tx) -> Fut,
    Fut: Future<Output = Result<T>>,
{
    stm_with(client, &conflict_policy(), f).await
}

/// Like [`stm`], with a custom retry policy whose `max_elapsed` is ignored. When the policy is exhausted,
/// returns the last conflict (`BadVersion`, `NodeExists` or `NoNode`).
pub async fn stm_with<T, F, Fut>(client: &Client, policy: &RetryPolicy, mut f: F) -> Result<T>
where
    F: FnMut(Tx) -> Fut,
    Fut: Future<Output = Result<T>>,
{
    let mut waits = policy.waits();
    loop {
        let tx = Tx { client: client.inheriting_acls(), state: Arc::default() };
        let value = f(tx.clone()).await?;
        client.gate("stm.commit").await;
        let conflict = match tx.commit().await? {
            Commit::Applied => return Ok(value),
            Commit::Conflict(error) => error,
        };
        match waits.next() {
            Some(wait) => tokio::time::sleep(wait).await,
            None => return Err(conflict.into()),
        }
    }
}

/// A transaction that is running; see [`stm`].
#[derive(Debug, Clone)]
pub struct Tx {
    client: Client,
    state: Arc<Mutex<State>>,
}

#[derive(Debug, Default)]
struct State {
    /// What was found, by path.
    reads: BTreeMap<String, Option<Seen>>,
    /// What to write, by path; `None` to delete.
    writes: BTreeMap<String, Option<Bytes>>,
}

/// A node that exists, maybe as a tombstone.
#[derive(Debug, Clone)]
struct Seen {
    data: Bytes,
    version: i32,
    czxid: i64,
}

enum Commit {
    Applied,
    Conflict(Error),
}

impl Tx {
    /// Reads a node, including this transaction's own writes. Returns `None` if it does not exist. Reads are
    /// repeatable within a run. Cancel safe.
    pub async fn get(&self, path: &str) -> Result<Option<Bytes>> {
        if let Some(written) = self.state.lock().writes.get(path) {
            return Ok(written.clone());
        }
        let seen = self.read(path).await?;
        Ok(seen.filter(|seen| &seen.data[..] != TOMBSTONE).map(|seen| seen.data))
    }

    /// Writes a node when the transaction is applied, creating it if need be.
    pub fn set(&self, path: &str, data: impl Into<Bytes>) {
        self.state.lock().writes.insert(path.to_owned(), Some(data.into()));
    }

    /// Logically deletes a node on commit. Clients outside transactions see a tombstone as its data.
    pub fn delete(&self, path: &str) {
        self.state.lock().writes.insert(path.to_owned(), None);
    }

    async fn read(&self, path: &str) -> Result<Option<Seen>> {
        if let Some(seen) = self.state.lock().reads.get(path) {
            return Ok(seen.clone());
        }
        let found = retry_read(&self.client, path).await?;
        let seen = found.map(|(data, stat)| Seen {
            data: Bytes::copy_from_slice(&data),
            version: stat.version,
            czxid: stat.czxid,
        });
        if seen.as_ref().is_some_and(|seen| seen.version == -1) {
            // In a check, -1 would match any version.
            return Err(RecipeError::BadData(format!("the version counter of {path} is exhausted")));
        }
        Ok(self.state.lock().reads.entry(path.to_owned()).or_insert(seen).clone())
    }

    async fn commit(&self) -> Result<Commit> {
        // Read blindly written nodes too, to choose between create and set and to resolve a lost reply by
        // version.
        let written: Vec<String> = self.state.lock().writes.keys().cloned().collect();
        self.client.pipeline(written.iter().map(|path| self.read(path))).try_collect::<Vec<_>>().await?;
        let (reads, writes) = {
            let state = self.state.lock();
            (state.reads.clone(), state.writes.clone())
        };
        if reads.is_empty() {
            return Ok(Commit::Applied);
        }
        for data in writes.values().flatten() {
            if &data[..] == TOMBSTONE {
                return Err(RecipeError::BadData(
                    "the value is reserved as the deletion tombstone".to_owned(),
                ));
            }
        }
        loop {
            let multi = self.multi(&reads, &writes).await?;
            if let Some(path) = self.find_recreated(&reads).await? {
                return Ok(Commit::Conflict(Error::Server {
                    op: "check",
                    path,
                    code: ServerCode::BAD_VERSION,
                }));
            }
            self.client.gate("stm.send").await;
            match multi.commit().await {
                Ok(_) => return Ok(Commit::Applied),
                Err(error) if is_conflict(&error) => {
                    if error.is_no_node() {
                        self.ensure_chroot().await?;
                    }
                    return Ok(Commit::Conflict(error));
                }
                Err(error) => {
                    let unknown = error.may_have_been_applied() && !writes.is_empty();
                    reconnected(&self.client, error).await?;
                    if unknown && self.has_changed(&reads, &writes).await? {
                        return Err(RecipeError::Unknown { data: None });
                    }
                }
            }
        }
    }

    /// Finds a node that was deleted and created again while the transaction ran, which its version may not reveal.
    async fn find_recreated(&self, reads: &BTreeMap<String, Option<Seen>>) -> Result<Option<String>> {
        let client = &self.client.linearizable();
        let check = |(path, seen): (String, Seen)| async move {
            loop {
                match client.exists(&path).await {
                    Ok(now) => return Ok(now.filter(|now| now.czxid != seen.czxid).map(|_| path)),
                    Err(error) => reconnected(client, error).await?,
                }
            }
        };
        let found = reads.clone().into_iter().filter_map(|(path, seen)| Some((path, seen?)));
        let recreated: Result<Vec<_>> = client.pipeline(found.map(check)).try_collect().await;
        Ok(recreated?.into_iter().flatten().next())
    }

    /// Checks of everything that was read, and the writes.
    async fn multi(
        &self,
        reads: &BTreeMap<String, Option<Seen>>,
        writes: &BTreeMap<String, Option<Bytes>>,
    ) -> Result<Multi<'_>> {
        let mut multi = self.client.multi();
        let missing: Vec<_> =
            reads.iter().filter(|(_, seen)| seen.is_none()).map(|(path, _)| path.as_str()).collect();
        let parents: Vec<_> =
            self.client.pipeline(missing.iter().map(|path| self.missing_parents(path))).try_collect().await?;
        // `kept` holds the parents of new nodes; `passing` holds nodes created only to validate their
        // absence.
        let mut kept = BTreeSet::new();
        let mut passing = BTreeSet::new();
        for (path, parents) in missing.into_iter().zip(parents) {
            let creates = matches!(writes.get(path), Some(Some(_)));
            if !creates {
                passing.insert(path.to_owned());
            }
            for parent in parents {
                if creates {
                    kept.insert(parent)
                } else {
                    passing.insert(parent)
                };
            }
        }
        // Nodes that the transaction writes belong in neither set.
        let created = |path: &String| matches!(writes.get(path), Some(Some(_)));
        kept.retain(|path| !created(path));
        passing.retain(|path| !created(path) && !kept.contains(path));
        let mut creates: BTreeMap<&str, Bytes> = BTreeMap::new();
        creates.extend(kept.iter().chain(&passing).map(|path| (path.as_str(), Bytes::new())));
        for (path, seen) in reads {
            match (seen, writes.get(path)) {
                (Some(seen), None) => multi = multi.check(path, Some(seen.version)),
                (Some(seen), Some(data)) => {
                    let data = data.clone().unwrap_or_else(|| Bytes::from_static(TOMBSTONE));
                    multi = multi.set(path, data, Some(seen.version));
                }
                (None, Some(Some(data))) => drop(creates.insert(path, data.clone())),
                (None, Some(None) | None) => {}
            }
        }
        // In the order of paths, parents come before their children.
        for (path, data) in creates {
            multi = multi.create(path, data, Mode::Persistent);
        }
        for path in passing.iter().rev() {
            multi = multi.delete(path, None);
        }
        Ok(multi)
    }

    async fn missing_parents(&self, path: &str) -> Result<Vec<String>> {
        let mut missing = Vec::new();
        let mut rest = path;
        while let Some((parent, _)) = rest.rsplit_once('/').filter(|(parent, _)| !parent.is_empty()) {
            let found = loop {
                match self.client.exists(parent).await {
                    Ok(found) => break found,
                    Err(error) => reconnected(&self.client, error).await?,
                }
            };
            if found.is_some() {
                break;
            }
            missing.push(parent.to_owned());
            rest = parent;
        }
        Ok(missing)
    }

    /// Creates a missing chroot, without which every attempt would conflict.
    async fn ensure_chroot(&self) -> Result<()> {
        while !self.client.root().is_empty() {
            match self.client.exists("/").await {
                Ok(Some(_)) => break,
                Ok(None) => return Ok(self.client.ensure_path("/").await?),
                Err(error) => reconnected(&self.client, error).await?,
            }
        }
        Ok(())
    }

    /// Whether any written node has changed. If none has, the transaction was not applied.
    async fn has_changed(
        &self,
        reads: &BTreeMap<String, Option<Seen>>,
        writes: &BTreeMap<String, Option<Bytes>>,
    ) -> Result<bool> {
        let fresh = &self.client.linearizable();
        let mut changes = fresh.pipeline(writes.keys().map(|path| async move {
            let now: Option<Stat> = loop {
                match fresh.exists(path).await {
                    Ok(now) => break now,
                    Err(error) => reconnected(&self.client, error).await?,
                }
            };
            let before =
                reads.get(path).and_then(|seen| seen.as_ref()).map(|seen| (seen.czxid, seen.version));
            Ok::<_, RecipeError>(now.map(|stat| (stat.czxid, stat.version)) != before)
        }));
        while let Some(has_changed) = changes.try_next().await? {
            if has_changed {
                return Ok(true);
            }
        }
        Ok(false)
    }
}

fn is_conflict(error: &Error) -> bool {
    let codes =
        [ServerCode::BAD_VERSION, ServerCode::NO_NODE, ServerCode::NODE_EXISTS, ServerCode::NOT_EMPTY];
    matches!(error, Error::MultiOp { code, .. } if codes.contains(code))
}
