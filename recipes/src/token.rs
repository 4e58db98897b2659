//! Fencing tokens.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};
use zk_client::Client;

use crate::error::{RecipeError, Result};

/// A number that increases with each holder of a path: the czxid of the holder's node.
///
/// Send it with every request to the protected resource. The resource records the highest token that it has
/// seen and rejects lower ones, which stops a stalled former holder.
///
/// Tokens are not monotonic across a [history reset](zk_client::HistoryReset).
///
/// A token is displayed in hexadecimal, like a zxid. `zk` and serde write the same number in decimal, which is the field `.0`.
/// [`parse`](str::parse) accepts both:
///
/// ```
/// use zk_recipes::FencingToken;
///
/// let from_zk: FencingToken = "4294967322".parse()?;
/// assert_eq!(from_zk.to_string(), "0x10000001a");
/// assert!(from_zk < "0x10000001b".parse()?);
/// # Ok::<(), zk_recipes::RecipeError>(())
/// ```
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct FencingToken(pub u64);

impl fmt::Display for FencingToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "0x{:x}", self.0)
    }
}

impl FromStr for FencingToken {
    type Err = RecipeError;

    fn from_str(text: &str) -> Result<Self> {
        let (digits, radix) = text.strip_prefix("0x").map_or((text, 10), |digits| (digits, 16));
        let number = u64::from_str_radix(digits, radix).ok().filter(|_| !digits.starts_with('+'));
        number.map(FencingToken).ok_or_else(|| {
            RecipeError::BadData(format!(
                "{text:?} is not a valid fencing token; expected a number such as 26 or 0x1a"
            ))
        })
    }
}

/// Whether the hold is exclusive or shared.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub enum LockMode {
    /// One holder at a time.
    #[default]
    Exclusive,
    /// Several concurrent holders.
    Shared,
}

/// A serializable proof of ownership, like a Chubby sequencer: `path;exclusive;0x1a` or `path;shared;0x1a`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Sequencer {
    /// The holder's node.
    pub path: String,
    /// Whether the hold is exclusive or shared.
    pub sharing: LockMode,
    /// The holder's token.
    pub token: FencingToken,
}

impl Sequencer {
    /// Checks, after a `sync`, that the holder's node still exists and has not been replaced. Cancel safe.
    pub async fn verify(&self, client: &Client) -> Result<bool> {
        let stat = client.linearizable().exists(&self.path).await?;
        Ok(stat.is_some_and(|stat| match self.sharing {
            LockMode::Exclusive => stat.czxid as u64 == self.token.0,
            // A reader that was a writer before keeps the token of its older node.
            LockMode::Shared => stat.czxid as u64 >= self.token.0,
        }))
    }
}

impl fmt::Display for Sequencer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let sharing = match self.sharing {
            LockMode::Exclusive => "exclusive",
            LockMode::Shared => "shared",
        };
        write!(f, "{};{sharing};{}", self.path, self.token)
    }
}

impl FromStr for Sequencer {
    type Err = RecipeError;

    fn from_str(text: &str) -> Result<Self> {
        let bad = || {
            RecipeError::BadData(format!("{text:?} is not a valid sequencer; expected path;exclusive;0x1a"))
        };
        let (rest, token) = text.rsplit_once(';').ok_or_else(bad)?;
        let (path, mode) = rest.rsplit_once(';').ok_or_else(bad)?;
        let token = token.strip_prefix("0x").ok_or_else(bad)?;
        let token = u64::from_str_radix(token, 16).map_err(|_| bad())?;
        let sharing = match mode {
            "exclusive" => LockMode::Exclusive,
            "shared" => LockMode::Shared,
            _ => return Err(bad()),
        };
        if !path.starts_with('/') {
            return Err(bad());
        }
        Ok(Sequencer { path: path.to_owned(), sharing, token: FencingToken(token) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_parses_from_decimal_and_hexadecimal() {
        for token in [0, 26, u64::MAX].map(FencingToken) {
            assert_eq!(token.to_string().parse::<FencingToken>().unwrap(), token);
            assert_eq!(token.0.to_string().parse::<FencingToken>().unwrap(), token);
        }
        for bad in ["", "0x", "1a", "-1", "0x+1", " 1", "18446744073709551616"] {
            assert!(bad.parse::<FencingToken>().is_err(), "{bad}");
        }
    }

    #[test]
    fn a_sequencer_round_trips_through_text() {
        let mut sequencer =
            Sequencer { path: "/l/a;b".into(), sharing: LockMode::Exclusive, token: FencingToken(26) };
        assert_eq!(sequencer.to_string(), "/l/a;b;exclusive;0x1a");
        assert_eq!(sequencer.to_string().parse::<Sequencer>().unwrap(), sequencer);
        sequencer.sharing = LockMode::Shared;
        assert_eq!(sequencer.to_string().parse::<Sequencer>().unwrap(), sequencer);
        for bad in ["", "/l;exclusive;26", "/l;mine;0x1a", "l;exclusive;0x1a", "/l;0x1a"] {
            assert!(bad.parse::<Sequencer>().is_err(), "{bad}");
        }
    }
}
