//! Remembers where the recent records of the log are, so that reading them needs no scan from the start of their file.

use std::collections::VecDeque;
use std::path::{Path, PathBuf};

use zk_proto::Zxid;

/// The least distance between two positions in one file.
const SPACING_BYTES: u64 = 1 << 20;

/// These cover more than the longest DIFF.
const POSITIONS_MAX: usize = 512;

/// A sample of the records that one [`TxnLog`](super::TxnLog) has appended: zxid, file and offset, oldest first.
#[derive(Debug, Default)]
pub(crate) struct LogIndex(VecDeque<(Zxid, PathBuf, u64)>);

impl LogIndex {
    /// Notes a record that is about to be appended.
    pub(super) fn note(&mut self, zxid: Zxid, file: &Path, offset: u64) {
        let previous = self.0.back().filter(|(_, of, _)| of.as_os_str() == file);
        if offset >= previous.map_or(0, |(.., offset)| *offset) + SPACING_BYTES {
            if self.0.len() == POSITIONS_MAX {
                self.0.pop_front();
            }
            self.0.push_back((zxid, file.to_owned(), offset));
        }
    }

    /// The offset in `file` of `zxid`, or of a record shortly before it.
    pub(crate) fn offset_before(&self, zxid: Zxid, file: &Path) -> Option<u64> {
        let (_, of, offset) = self.0.iter().rfind(|(noted, ..)| *noted <= zxid)?;
        (of == file).then_some(*offset)
    }
}
