//! The memory that one connection is charged for.

use crate::model::budget::SMALL_MESSAGE_BYTES;

/// Charges are rounded up to this, so that most requests change no shared counter.
const UNIT_BYTES: u64 = 4 << 10;

/// What one connection is charged.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Charge {
    /// For its buffers and identities, which closing it frees.
    pub(super) own: u64,
    /// For its writes that the replica has not answered.
    pub(super) writes: u64,
    /// For the expected replies to the reads that follow them.
    pub(super) replies: u64,
}

impl Charge {
    /// Small amounts are a part of each connection's fixed cost.
    #[inline]
    pub(super) fn rounded(self) -> Self {
        let round = |bytes: u64| {
            if bytes <= SMALL_MESSAGE_BYTES as u64 { 0 } else { bytes.next_multiple_of(UNIT_BYTES) }
        };
        Charge { own: round(self.own), writes: round(self.writes), replies: round(self.replies) }
    }

    pub(super) fn total(self) -> u64 {
        self.own + self.writes + self.replies
    }
}
