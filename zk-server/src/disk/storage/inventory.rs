//! The snapshots and logs of a server, judged by their names and sizes alone.

use zk_proto::Zxid;

use super::files::FileList;
use super::{DataDirs, IoError};

/// The zxid in the name and the size of each file, oldest first.
#[derive(Debug, Default)]
pub(crate) struct Inventory {
    pub(crate) snapshots: Vec<(Zxid, u64)>,
    pub(crate) logs: Vec<(Zxid, u64)>,
}

impl DataDirs {
    pub(crate) fn inventory(&self) -> Result<Inventory, IoError> {
        let mut inventory = Inventory::default();
        for (file, bytes) in FileList::scan(self)?.0.into_iter().rev() {
            let files = if file.is_log() { &mut inventory.logs } else { &mut inventory.snapshots };
            files.push((file.zxid(), bytes));
        }
        Ok(inventory)
    }
}

impl Inventory {
    /// The zxids of the newest snapshot and the newest log.
    pub(crate) fn newest(&self) -> [Option<Zxid>; 2] {
        [&self.snapshots, &self.logs].map(|files| files.last().map(|(zxid, _)| *zxid))
    }

    /// The logs that recovery from the newest snapshot reads.
    pub(crate) fn needed_logs(&self) -> &[(Zxid, u64)] {
        let base = self.newest()[0].unwrap_or(Zxid::ZERO);
        let started = self.logs.partition_point(|(first, _)| *first <= base.next().unwrap_or(base));
        &self.logs[started.saturating_sub(1)..]
    }
}

/// The total size of some of an [`Inventory`]'s files.
pub(crate) fn bytes_of(files: &[(Zxid, u64)]) -> u64 {
    files.iter().map(|(_, bytes)| bytes).sum()
}
