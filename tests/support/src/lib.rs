//! Helpers that the tests of all crates share: bounded waits, hex decoding, a raw protocol client and a round-trip counter.
//!
//! The helpers panic on failure, which fails the calling test. This crate depends on neither the server nor the
//! client, so their unit tests can use it too.

#[cfg(feature = "tokio")]
mod round_trips;
mod wait;
pub mod wire;

#[cfg(feature = "tokio")]
pub use round_trips::RoundTrips;
pub use wait::{TIMEOUT, wait_until};
#[cfg(feature = "tokio")]
pub use wait::{eventually, soon, within};

/// Decodes a hex string. Panics if it is malformed.
pub fn unhex(hex: &str) -> Vec<u8> {
    assert!(hex.len().is_multiple_of(2), "odd number of hex digits: {hex:?}");
    let digit = |byte: u8| char::from(byte).to_digit(16).expect("invalid hex digit") as u8;
    hex.as_bytes().chunks(2).map(|pair| digit(pair[0]) << 4 | digit(pair[1])).collect()
}
