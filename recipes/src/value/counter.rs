//! kazoo's counter: a number as text.

use bytes::Bytes;
use zk_client::Client;

use super::cas::Cas;
use super::combiner::Combiner;
use super::number::AtomicUpdate;
use crate::error::{RecipeError, Result};

mod sealed {
    pub trait Sealed {}
    impl Sealed for i64 {}
    impl Sealed for f64 {}
}

/// `i64` and `f64`, as Python's `repr` writes them.
pub trait Decimal: sealed::Sealed + Copy + Send + Sync + std::fmt::Debug + 'static {
    /// The sum; `None` if it does not fit.
    fn plus(self, other: Self) -> Option<Self>;
    /// As Python's `repr`.
    fn repr(self) -> String;
    /// Parses the output of Python's `repr`.
    fn parse(text: &str) -> Option<Self>;
}

impl Decimal for i64 {
    fn plus(self, other: Self) -> Option<Self> {
        self.checked_add(other)
    }

    fn repr(self) -> String {
        self.to_string()
    }

    fn parse(text: &str) -> Option<Self> {
        text.trim().parse().ok()
    }
}

impl Decimal for f64 {
    fn plus(self, other: Self) -> Option<Self> {
        Some(self + other)
    }

    fn repr(self) -> String {
        if !self.is_finite() {
            return self.to_string().to_lowercase();
        }
        let scientific = format!("{self:e}");
        let (mantissa, exponent) = scientific.split_once('e').unwrap_or((&scientific, "0"));
        match exponent.parse::<i32>() {
            Ok(exponent) if !(-4..16).contains(&exponent) => {
                let sign = if exponent < 0 { '-' } else { '+' };
                format!("{mantissa}e{sign}{:02}", exponent.abs())
            }
            _ => {
                let plain = self.to_string();
                if plain.contains('.') { plain } else { format!("{plain}.0") }
            }
        }
    }

    fn parse(text: &str) -> Option<Self> {
        text.trim().parse().ok()
    }
}

/// A counter in decimal text, as kazoo's `Counter`: `i64` for its integers (which have no limit in Python), `f64`
/// for its floats. (kazoo's counters with `support_curator=True` are [`AtomicInteger`](super::AtomicInteger)s.)
///
/// ```no_run
/// # async fn example(zk: &zk_client::Client) -> Result<(), zk_recipes::RecipeError> {
/// let visits = zk_recipes::Counter::new(zk, "/visits", 0i64);
/// println!("{}", visits.add(1).await?.after);
/// # Ok(())
/// # }
/// ```
///
/// Lost replies are treated as in [`AtomicNumber`](super::AtomicNumber).
#[derive(Debug, Clone)]
pub struct Counter<N> {
    cas: Cas,
    additions: Combiner,
    default: N,
}

impl<N: Decimal> Counter<N> {
    /// The counter at `path`. `default` is its value while the node does not exist or is empty.
    pub fn new(client: &Client, path: &str, default: N) -> Self {
        Counter { cas: Cas::new(client, path), additions: Combiner::default(), default }
    }

    /// Like [`AtomicNumber::exactly_once`](super::AtomicNumber::exactly_once).
    pub fn exactly_once(mut self) -> Self {
        self.cas.exactly_once = true;
        Counter { additions: Combiner::default(), ..self }
    }

    /// Reads the value, which is as current as the connected server. Cancel safe.
    pub async fn get(&self) -> Result<N> {
        decode(self.cas.read(false).await?.as_ref().map(|(data, _)| &data[..]), self.default)
    }

    /// Adds `delta`, which may be negative. Fails with [`RecipeError::BadData`] on overflow. Not cancel safe:
    /// the update may still be applied.
    pub async fn add(&self, delta: N) -> Result<AtomicUpdate<N>> {
        let default = self.default;
        let step = move |data: Option<&[u8]>| {
            let before = decode(data, default)?;
            let overflow = || RecipeError::BadData(format!("{before:?} + {delta:?} overflows"));
            Ok(AtomicUpdate { before, after: before.plus(delta).ok_or_else(overflow)? })
        };
        let add = move |data: Option<&[u8]>| step(data).map(|step| Bytes::from(step.after.repr()));
        step(self.additions.apply(&self.cas, add).await?.0.as_deref())
    }
}

fn decode<N: Decimal>(data: Option<&[u8]>, default: N) -> Result<N> {
    let Some(data) = data.filter(|data| !data.is_empty()) else { return Ok(default) };
    let number = std::str::from_utf8(data).ok().and_then(N::parse);
    number.ok_or_else(|| {
        let text = String::from_utf8_lossy(&data[..data.len().min(40)]).into_owned();
        RecipeError::BadData(format!("{text:?} is not a valid number"))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn floats_are_formatted_like_python_repr() {
        for (value, text) in [
            (1.5, "1.5"),
            (1.0, "1.0"),
            (-0.0, "-0.0"),
            (0.1 + 0.2, "0.30000000000000004"),
            (1e15, "1000000000000000.0"),
            (1e16, "1e+16"),
            (1.25e-5, "1.25e-05"),
            (0.0001, "0.0001"),
            (1e300, "1e+300"),
            (f64::INFINITY, "inf"),
            (f64::NEG_INFINITY, "-inf"),
        ] {
            assert_eq!(value.repr(), text);
            assert_eq!(f64::parse(text), Some(value));
        }
        assert_eq!(f64::NAN.repr(), "nan");
        assert_eq!((i64::parse("3"), i64::parse("1.5"), i64::parse("")), (Some(3), None, None));
        assert_eq!(i64::MAX.plus(1), None);
    }
}
