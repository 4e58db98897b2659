//! Zero padding ahead of the records.
//!
//! A small sync that must also allocate blocks takes 50 to 100 % longer than one that overwrites zeros. But
//! padding writes every byte twice, and for large batches that costs more than the allocation. So the log pads only
//! while batches are small, and in short steps as part of a commit: no background I/O competes with its syncs, and
//! a roll discards at most one step.

use std::io;

use crate::disk::storage::aligned::BUFFER_MAX;
use crate::disk::storage::blocks::{BlockWriter, round_up};
use crate::disk::storage::fs::{BLOCK, DiskFile, DiskSpace};

/// Maximum padding added at once.
const STEP: usize = 256 << 10;

/// Average batch size from which the log is not padded.
const LARGE_BATCH: u64 = 16 << 10;

/// A volume with less free space is not padded, because a learner would leave the ensemble for lack of what the zeros take.
const FREE_MIN: u64 = 4 << 20;

const _: () = assert!(STEP < BUFFER_MAX && STEP.is_multiple_of(BLOCK));

/// Decides when to pad, and writes the zeros.
#[derive(Debug)]
pub(super) struct Padding {
    pub(super) enabled: bool,
    step: usize,
    /// Exponential moving average, in bytes.
    average_batch: u64,
}

impl Padding {
    pub(super) fn new(pre_alloc_bytes: u64) -> Self {
        let step = round_up(pre_alloc_bytes.min(STEP as u64)) as usize;
        Padding { enabled: true, step, average_batch: 0 }
    }

    pub(super) fn record_batch(&mut self, bytes: u64) {
        self.average_batch = (self.average_batch * 7 + bytes) / 8;
    }

    /// Pads a file after its records, if that pays off. Returns the offset up to which it is allocated.
    pub(super) fn extend(
        &self,
        file: &dyn DiskFile,
        writer: &mut BlockWriter,
        space: impl FnOnce() -> Option<DiskSpace>,
    ) -> io::Result<u64> {
        let from = round_up(writer.end());
        if !self.enabled
            || self.step == 0
            || self.average_batch >= LARGE_BATCH
            || space().is_some_and(|space| space.free < FREE_MIN)
        {
            return Ok(from);
        }
        match writer.write_zeros_ahead(file, self.step) {
            Ok(()) => Ok(from + self.step as u64),
            // Padding is optional: records may still fit into the remaining space.
            Err(e) if crate::disk::storage::is_full(&e) => Ok(from),
            Err(e) => Err(e),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;
    use std::sync::Arc;

    use super::*;
    use crate::disk::storage::DataDirs;
    use crate::disk::storage::sim::SimDisk;

    #[test]
    fn a_volume_that_is_nearly_full_is_not_padded() {
        let allocated = |free| {
            let dirs = DataDirs::open(Arc::new(SimDisk::new()), Path::new("/data"), None, true).unwrap();
            let file = dirs.fs().create_in_blocks(&dirs.log().join("log.1")).unwrap();
            let space = || Some(DiskSpace { free, total: 1 << 30, volume: 0 });
            Padding::new(u64::MAX).extend(&*file, &mut BlockWriter::new(), space).unwrap()
        };
        assert_eq!([FREE_MIN - 1, FREE_MIN].map(allocated), [0, STEP as u64]);
    }
}
