//! The snapshots and logs of a server, judged by their names and sizes alone.

use zk_proto::Zxid;

use super::files::{FileList, RETIRED_DIR};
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

    /// What the replaced histories take in the snapshots' directory, and in that of the logs if it is another.
    pub(crate) fn retired_bytes(&self) -> [u64; 2] {
        let files = |dir: &std::path::Path| self.fs.list(&dir.join(RETIRED_DIR)).unwrap_or_default();
        let mut sizes = self.distinct().map(|dir| files(dir).iter().map(|file| file.len).sum());
        [(); 2].map(|()| sizes.next().unwrap_or(0))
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
