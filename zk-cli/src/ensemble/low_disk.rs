//! The sizes that a zk-server reports in `srvr` while its disk is low.

use indicatif::HumanBytes;
use serde::Serialize;

/// The space on a volume that has less than its reserve, or too little for the leader's data.
#[derive(Clone, Copy, Serialize)]
pub struct LowDisk {
    free_bytes: u64,
    needed_bytes: u64,
}

impl LowDisk {
    pub fn parse(text: &str) -> Option<Self> {
        let (free, needed) = text.split_once('/')?;
        Some(LowDisk { free_bytes: free.parse().ok()?, needed_bytes: needed.parse().ok()? })
    }

    pub fn describe(self, member: &str) -> String {
        let [free, needed] = [self.free_bytes, self.needed_bytes].map(HumanBytes);
        format!(
            "{member} is low on disk space: {free} are free, and it needs about {needed} free for the data and its reserve"
        )
    }
}
