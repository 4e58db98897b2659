//! Values that many processes share: numbers, counters, and anything with a codec.

mod cached;
mod cas;
mod combiner;
mod counter;
mod number;
mod shared;
mod view;

pub use cached::CachedAtomicLong;
pub use counter::{Counter, Decimal};
pub use number::{AtomicInteger, AtomicLong, AtomicNumber, AtomicUpdate, Number};
pub(crate) use shared::CodecOf;
pub use shared::{SharedCount, SharedValue};
pub(crate) use view::View;
pub use view::{ValueEvent, ValueEvents, Versioned};
