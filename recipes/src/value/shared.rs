//! Shared values with a local cache.

use std::sync::Arc;

use bytes::Bytes;
use zk_client::{Client, Parents, Stat};

use super::cas::Cas;
use super::combiner::Combiner;
use super::number::Number;
use super::view::{ValueEvents, Versioned, View};
use crate::codec::{Codec, CodecError};
use crate::error::{RecipeError, Result};
use crate::internal::retry::reconnected;

/// A value in a node with a local cache, like Curator's `SharedValue`.
///
/// ```no_run
/// # async fn example(zk: &zk_client::Client) -> Result<(), zk_recipes::RecipeError> {
/// use zk_recipes::{SharedValue, Utf8};
///
/// let mode = SharedValue::open(zk, "/mode", &"normal".to_owned(), Utf8).await?;
/// println!("{}", mode.current()?.value);
/// mode.update(|now| (now == "normal").then(|| "read-only".to_owned())).await?;
/// # Ok(())
/// # }
/// ```
///
/// The seed is used only if the node does not exist (CURATOR-329). The cache follows the order of writes and
/// is refreshed after every reconnect (CURATOR-311, CURATOR-688).
#[derive(Debug)]
pub struct SharedValue<T> {
    cas: Cas,
    codec: CodecOf<T>,
    view: View<T>,
}

impl<T> Clone for SharedValue<T> {
    fn clone(&self) -> Self {
        SharedValue { cas: self.cas.clone(), codec: self.codec.clone(), view: self.view.clone() }
    }
}

/// A shared codec that implements `Debug`.
pub(crate) struct CodecOf<T>(pub Arc<dyn Codec<T>>);

impl<T> Clone for CodecOf<T> {
    fn clone(&self) -> Self {
        CodecOf(self.0.clone())
    }
}

impl<T> std::fmt::Debug for CodecOf<T> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Codec")
    }
}

impl<T: 'static> CodecOf<T> {
    pub fn encode(&self, value: &T) -> Result<Bytes> {
        self.0.encode(value).map_err(bad_data)
    }

    pub fn decode(&self, data: &[u8]) -> Result<T> {
        self.0.decode(data).map_err(bad_data)
    }
}

fn bad_data(error: CodecError) -> RecipeError {
    RecipeError::BadData(error.to_string())
}

impl<T: Send + Sync + 'static> SharedValue<T> {
    /// Opens the value at `path`, creating it with `seed` if needed. Waits as long as it takes to reach a
    /// server. If cancelled, the node may have been created.
    pub async fn open(client: &Client, path: &str, seed: &T, codec: impl Codec<T>) -> Result<Self> {
        let client = &client.for_recipe_at(path);
        let codec = CodecOf(Arc::new(codec));
        let seed = codec.encode(seed)?;
        loop {
            match client.create(path, seed.clone()).parents(Parents::Container).await {
                Err(error) if error.is_node_exists() => break,
                Err(error) => reconnected(client, error).await?,
                Ok(_) => break,
            }
        }
        let view = View::spawn(client, path, codec.0.clone(), None, None);
        view.loaded().await?;
        Ok(SharedValue { cas: Cas::new(client, path), codec, view })
    }

    /// Writes a marker `<path>-ops/<guid>` with each update, so that a lost reply can be resolved. Costs two
    /// more writes per update.
    pub fn exactly_once(mut self) -> Self {
        self.cas.exactly_once = true;
        self
    }

    /// The last good value that this process has seen. Fails with [`RecipeError::BadData`] when there never
    /// was one.
    pub fn current(&self) -> Result<Versioned<T>> {
        let nothing = || RecipeError::BadData(format!("no value in {}", self.cas.path));
        self.view.current().ok_or_else(nothing)
    }

    /// Whether the local cache is connected and in sync.
    pub fn is_current(&self) -> bool {
        self.view.is_current()
    }

    /// Subscribes to changes, starting with the current value.
    pub fn events(&self) -> ValueEvents<T> {
        self.view.events()
    }

    /// Waits until the local copy is at least as new as `written`, which a write has returned. Cancel safe.
    pub async fn seen(&self, written: &Versioned<T>) -> Result<Versioned<T>> {
        self.view.wait_for(|current| current.mzxid >= written.mzxid).await
    }

    /// Sets the value unconditionally. A retry after a lost reply can overwrite a concurrent update. Not
    /// cancel safe: the value may still be set.
    pub async fn set(&self, value: T) -> Result<Versioned<T>> {
        let stat = self.cas.force(self.codec.encode(&value)?).await?;
        Ok(Versioned::new(value, &stat))
    }

    /// Sets the value if it has not changed since `than`, and returns `None` otherwise. Fails with
    /// [`RecipeError::Unknown`] if the reply is lost and the node has changed. Not cancel safe.
    pub async fn set_if_unchanged(&self, than: &Versioned<T>, value: T) -> Result<Option<Versioned<T>>> {
        let data = self.codec.encode(&value)?;
        match self.cas.compare_and_set(than.version, than.mzxid, &data).await? {
            Some(stat) => self.written(value, &data, stat).await.map(Some),
            None => Ok(None),
        }
    }

    /// Updates the value with `change`, which returns `None` for no change and is called again after a
    /// conflict. Returns the resulting value, or `NotConfigured` if the node was deleted. Not cancel safe: the update may still be applied.
    pub async fn update(&self, mut change: impl FnMut(&T) -> Option<T>) -> Result<Versioned<T>> {
        let mut was_missing = false;
        let swap = |data: Option<&[u8]>| {
            was_missing = data.is_none();
            // Declining makes the caller confirm that the node is missing.
            let Some(data) = data else { return Ok(None) };
            change(&self.codec.decode(data)?).map(|value| self.codec.encode(&value)).transpose()
        };
        match self.cas.update(swap).await? {
            Some(done) => self.written(self.codec.decode(&done.after)?, &done.after, done.stat).await,
            None if was_missing => Err(RecipeError::NotConfigured(self.cas.path.clone())),
            None => self.read().await,
        }
    }

    async fn written(&self, value: T, data: &Bytes, stat: Option<Stat>) -> Result<Versioned<T>> {
        if let Some(stat) = stat {
            return Ok(Versioned::new(value, &stat));
        }
        // Applied, but the reply was lost, and the version with it.
        match self.cas.read(true).await? {
            Some((now, stat)) if now == data => Ok(Versioned::new(value, &stat)),
            _ => Ok(Versioned { value: Arc::new(value), version: -1, mzxid: 0 }),
        }
    }

    async fn read(&self) -> Result<Versioned<T>> {
        match self.cas.read(true).await? {
            Some((data, stat)) => Ok(Versioned::new(self.codec.decode(&data)?, &stat)),
            None => Err(RecipeError::NotConfigured(self.cas.path.clone())),
        }
    }
}

/// `i32` as four bytes, big endian.
#[derive(Debug, Clone, Copy)]
struct BigEndian;

impl Codec<i32> for BigEndian {
    fn encode(&self, value: &i32) -> Result<Bytes, CodecError> {
        Ok(value.to_data())
    }

    fn decode(&self, data: &[u8]) -> Result<i32, CodecError> {
        Ok(i32::from_data(data)?)
    }
}

/// A number with a local copy that follows it; as Curator's `SharedCount` (and kazoo's `Counter` with
/// `support_curator=True`).
///
/// ```no_run
/// # async fn example(zk: &zk_client::Client) -> Result<(), zk_recipes::RecipeError> {
/// let limit = zk_recipes::SharedCount::open(zk, "/limit", 10).await?;
/// println!("{} before, {} after", limit.get()?, limit.add(5).await?);
/// # Ok(())
/// # }
/// ```
#[derive(Debug, Clone)]
pub struct SharedCount {
    value: SharedValue<i32>,
    additions: Combiner,
}

impl SharedCount {
    /// Opens the count at `path`, creating it with `seed` if needed. See [`SharedValue::open`].
    pub async fn open(client: &Client, path: &str, seed: i32) -> Result<Self> {
        Ok(SharedCount {
            value: SharedValue::open(client, path, &seed, BigEndian).await?,
            additions: Combiner::default(),
        })
    }

    /// Like [`SharedValue::exactly_once`].
    pub fn exactly_once(self) -> Self {
        SharedCount { value: self.value.exactly_once(), additions: Combiner::default() }
    }

    /// The cached count. It follows every write, also this client's, a round trip later.
    pub fn get(&self) -> Result<i32> {
        Ok(*self.value.current()?.value)
    }

    /// Adds `delta` (wraps around), and returns the sum. Not cancel safe.
    pub async fn add(&self, delta: i32) -> Result<i32> {
        let (cas, path) = (&self.value.cas, self.value.cas.path.clone());
        let add = move |data: Option<&[u8]>| {
            let data = data.ok_or_else(|| RecipeError::NotConfigured(path.clone()))?;
            Ok(i32::from_data(data)?.wrapping_add(delta).to_data())
        };
        i32::from_data(&self.additions.apply(cas, add).await?.1)
    }

    /// The underlying [`SharedValue`].
    pub fn as_value(&self) -> &SharedValue<i32> {
        &self.value
    }
}
