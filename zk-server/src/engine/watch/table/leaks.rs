//! Tells connections that leak watches from those that need many.
//!
//! One bug often runs in every instance of an application, and each instance then holds less than an innocent client.
//! So whenever the table has grown by a part of its limit, a census notes who has grown with it.

use std::collections::BTreeMap;

use crate::engine::watch::ConnId;

/// The table grows by one in this many parts of its limit between two censuses.
const PARTS: u64 = 16;

/// A connection leaks once this many censuses have found it an eighth larger than before.
const GROWTHS: u8 = 4;

#[derive(Debug, Default)]
pub(super) struct Leaks {
    /// The least that the table has held since the last census, less what the connections that have closed took along.
    base: u64,
    /// How often each connection has grown, and its bytes when it last did.
    growths: BTreeMap<ConnId, (u8, u64)>,
}

impl Leaks {
    /// Whether a table of this size has grown enough.
    #[inline]
    pub(super) fn is_census_due(&mut self, bytes: u64, limit: u64) -> bool {
        self.base = self.base.min(bytes);
        bytes - self.base > limit / PARTS
    }

    /// The table takes `total` bytes, and `sizes` has those of every connection.
    pub(super) fn take_census(&mut self, total: u64, sizes: &[(ConnId, u64)]) {
        self.base = total;
        for &(conn, bytes) in sizes {
            let (count, before) = self.growths.entry(conn).or_default();
            if bytes > *before + *before / 8 {
                (*count, *before) = (count.saturating_add(1), bytes);
            }
        }
    }

    /// Forgets a connection that held this many bytes.
    pub(super) fn forget(&mut self, conn: ConnId, bytes: u64) {
        self.base = self.base.saturating_sub(bytes);
        self.growths.remove(&conn);
    }

    pub(super) fn contains(&self, conn: ConnId) -> bool {
        self.growths.get(&conn).is_some_and(|(count, _)| *count >= GROWTHS)
    }
}
