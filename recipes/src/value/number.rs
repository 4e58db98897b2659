//! Numbers that are changed atomically.

use std::marker::PhantomData;

use bytes::Bytes;
use zk_client::Client;

use super::cas::Cas;
use super::combiner::Combiner;
use crate::error::{RecipeError, Result};

mod sealed {
    pub trait Sealed {}
    impl Sealed for i32 {}
    impl Sealed for i64 {}
}

/// `i32` and `i64`, as Curator writes them: big endian.
pub trait Number: sealed::Sealed + Copy + PartialEq + Send + Sync + std::fmt::Debug + 'static {
    /// The initial value.
    const ZERO: Self;
    /// One.
    const ONE: Self;
    /// The sum; wraps around at the end, as in Java.
    fn plus(self, other: Self) -> Self;
    /// The difference; wraps around.
    fn minus(self, other: Self) -> Self;
    /// The node's data.
    fn to_data(self) -> Bytes;
    /// The number in a node's data; empty data counts as zero.
    fn from_data(data: &[u8]) -> Result<Self>;
}

macro_rules! number {
    ($type:ty) => {
        impl Number for $type {
            const ZERO: Self = 0;
            const ONE: Self = 1;

            fn plus(self, other: Self) -> Self {
                self.wrapping_add(other)
            }

            fn minus(self, other: Self) -> Self {
                self.wrapping_sub(other)
            }

            fn to_data(self) -> Bytes {
                Bytes::copy_from_slice(&self.to_be_bytes())
            }

            fn from_data(data: &[u8]) -> Result<Self> {
                match data.try_into() {
                    Ok(bytes) => Ok(Self::from_be_bytes(bytes)),
                    Err(_) if data.is_empty() => Ok(0),
                    Err(_) => {
                        let (have, want) = (data.len(), size_of::<Self>());
                        Err(RecipeError::BadData(format!("expected a number of {want} bytes, found {have}")))
                    }
                }
            }
        }
    };
}

number!(i32);
number!(i64);

/// The result of an atomic update.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct AtomicUpdate<N> {
    /// The value before the update.
    pub before: N,
    /// The value after the update.
    pub after: N,
}

/// An atomic number, compatible with Curator's `DistributedAtomicLong` and `DistributedAtomicInteger`. A
/// missing or empty node reads as zero.
///
/// ```no_run
/// # async fn example(zk: &zk_client::Client) -> Result<(), zk_recipes::RecipeError> {
/// use zk_recipes::AtomicLong;
///
/// let jobs = AtomicLong::new(zk, "/counters/jobs").exactly_once();
/// println!("job {}", jobs.increment().await?.after);
/// # Ok(())
/// # }
/// ```
///
/// Updates use compare-and-set and are never applied twice. If a reply is lost and the node has changed, the
/// result is [`RecipeError::Unknown`]; with [`exactly_once`](AtomicNumber::exactly_once) that happens only if
/// the session also ends. Do not delete the node while it is in use, because its version would restart and
/// hide conflicts.
#[derive(Debug, Clone)]
pub struct AtomicNumber<N> {
    cas: Cas,
    additions: Combiner,
    number: PhantomData<N>,
}

/// A 64 bit number in a node.
pub type AtomicLong = AtomicNumber<i64>;
/// A 32 bit number in a node.
pub type AtomicInteger = AtomicNumber<i32>;

impl<N: Number> AtomicNumber<N> {
    /// Creates a handle to the number at `path`. Sends no request.
    pub fn new(client: &Client, path: &str) -> Self {
        AtomicNumber { cas: Cas::new(client, path), additions: Combiner::default(), number: PhantomData }
    }

    /// Writes a marker `<path>-ops/<guid>` with each update, so that a lost reply can be resolved. Costs two
    /// more writes per update.
    pub fn exactly_once(mut self) -> Self {
        self.cas.exactly_once = true;
        AtomicNumber { additions: Combiner::default(), ..self }
    }

    /// Falls back to the lock `<path>-lock` after this many conflicts, for heavily contended numbers.
    pub fn lock_after(mut self, conflicts: u32) -> Self {
        self.cas.lock_after = Some(conflicts);
        AtomicNumber { additions: Combiner::default(), ..self }
    }

    /// Reads the value, which is as current as the connected server. Cancel safe.
    pub async fn get(&self) -> Result<N> {
        decode(self.cas.read(false).await?.as_ref().map(|(data, _)| &data[..]))
    }

    /// Sets the value unconditionally. A retry after a lost reply can overwrite a concurrent update. Not
    /// cancel safe: the value may still be set.
    pub async fn set(&self, value: N) -> Result<()> {
        self.cas.force(value.to_data()).await.map(drop)
    }

    /// Sets the value if the node does not exist; whether it was set. Not cancel safe.
    pub async fn initialize(&self, value: N) -> Result<bool> {
        let create = |data: Option<&[u8]>| Ok(data.is_none().then(|| value.to_data()));
        Ok(self.cas.update(create).await?.is_some())
    }

    /// Sets the value to `new` if it is `expected`; whether it was set. Not cancel safe.
    pub async fn compare_and_set(&self, expected: N, new: N) -> Result<bool> {
        let change = |data: Option<&[u8]>| Ok((decode::<N>(data)? == expected).then(|| new.to_data()));
        Ok(self.cas.update(change).await?.is_some())
    }

    /// Updates the value with `change`, which is called again after a conflict. Not cancel safe: the update
    /// may still be applied.
    pub async fn update(&self, mut change: impl FnMut(N) -> N) -> Result<AtomicUpdate<N>> {
        let swap = |data: Option<&[u8]>| Ok(Some(change(decode(data)?).to_data()));
        match self.cas.update(swap).await? {
            Some(done) => {
                let before = decode(done.before.as_deref())?;
                Ok(AtomicUpdate { before, after: N::from_data(&done.after)? })
            }
            // Unreachable: the closure always returns a new value.
            None => Err(RecipeError::Unknown { data: None }),
        }
    }

    /// Adds `delta`; wraps around. Concurrent additions through this handle and its clones share one write, and each gets its own result.
    /// Not cancel safe: it may still be added.
    pub async fn add(&self, delta: N) -> Result<AtomicUpdate<N>> {
        let add = move |data: Option<&[u8]>| Ok(decode::<N>(data)?.plus(delta).to_data());
        let (before, after) = self.additions.apply(&self.cas, add).await?;
        Ok(AtomicUpdate { before: decode(before.as_deref())?, after: N::from_data(&after)? })
    }

    /// Subtracts `delta`; wraps around. See [`add`](AtomicNumber::add).
    pub async fn subtract(&self, delta: N) -> Result<AtomicUpdate<N>> {
        self.add(N::ZERO.minus(delta)).await
    }

    /// Adds one. See [`add`](AtomicNumber::add).
    pub async fn increment(&self) -> Result<AtomicUpdate<N>> {
        self.add(N::ONE).await
    }

    /// Subtracts one. See [`add`](AtomicNumber::add).
    pub async fn decrement(&self) -> Result<AtomicUpdate<N>> {
        self.subtract(N::ONE).await
    }
}

fn decode<N: Number>(data: Option<&[u8]>) -> Result<N> {
    data.map_or(Ok(N::ZERO), N::from_data)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_are_big_endian_and_wrap() {
        assert_eq!(&(-42i32).to_data()[..], [0xff, 0xff, 0xff, 0xd6]);
        assert_eq!(&4_999_999_999i64.to_data()[..], [0, 0, 0, 1, 0x2a, 5, 0xf1, 0xff]);
        assert_eq!(i64::from_data(&[]).unwrap(), 0);
        assert!(i64::from_data(&[0; 4]).is_err() && i32::from_data(b"3").is_err());
        assert_eq!(i32::MAX.plus(1), i32::MIN);
    }
}
