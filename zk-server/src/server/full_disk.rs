//! Gets a server started on a full disk, or says how to.

use std::io::IoSlice;

use super::StartError;
use crate::config::ServerConfig;
use crate::disk::storage::{At, DataDirs, Purger, is_full};

/// A server must be able to log this much, or it would stall at once.
const START_BYTES: usize = 512 << 10;

/// What the operator can do about a lack of space.
pub(super) fn remedy(config: &ServerConfig, is_running: bool) -> String {
    if config.autopurge.purge_interval_ms.is_some() {
        let steps = match is_running {
            true => "Enlarge the volume, remove other files from it, or delete nodes",
            false => "Enlarge the volume, or remove other files from it",
        };
        return format!("{steps}; see docs/operating/recovery.md#a-full-disk");
    }
    let mut command = format!("zk purge --data-dir {}", config.data_dir.display());
    if config.data_log_dir != config.data_dir {
        command += &format!(" --data-log-dir {}", config.data_log_dir.display());
    }
    let snapshot = if is_running {
        " If that frees too little and this server still serves, delete the nodes that you can spare, run `zk snapshot` and purge again."
    } else {
        ""
    };
    format!(
        "Purging is off: enlarge the volume, remove other files from it, or delete all history before the newest snapshot with `{command} --retain 1`.\
         {snapshot} See docs/operating/recovery.md#a-full-disk"
    )
}

/// Runs `open`. While that fails for lack of space, purges as little as possible and tries again, unless purging is
/// off. Recovery writes only after it has validated the history, so a damaged one is left alone.
pub(super) fn open_with_room<T>(
    config: &ServerConfig,
    dirs: &DataDirs,
    mut open: impl FnMut() -> Result<T, StartError>,
) -> Result<T, StartError> {
    let configured = config.autopurge.snap_retain_count as usize;
    let mut purger = Purger::new(dirs.clone(), configured);
    loop {
        let cause = match open().and_then(|opened| probe(dirs).map(|()| opened)) {
            Err(error) if is_full(&error) => error.to_string(),
            result => return result,
        };
        let mut purge = || {
            let mut deleted = purger.purge()?.len();
            let mut retain = configured.min(dirs.inventory()?.snapshots.len() + 1);
            while deleted == 0 && retain > 1 {
                retain -= 1;
                deleted = purger.purge_to(retain)?.len();
            }
            Ok::<_, crate::disk::storage::PurgeError>(deleted)
        };
        match config.autopurge.purge_interval_ms.map(|_| purge()) {
            Some(Ok(1..)) => {
                tracing::warn!(%cause, "purged at startup, and as far below autopurge.snapRetainCount as needed, because the disk is full");
                continue;
            }
            Some(Err(error)) => tracing::error!(%error, "purge failed"),
            _ => {}
        }
        return Err(StartError::DiskFull { cause, remedy: remedy(config, false) });
    }
}

/// Tries to write, because a privileged user may have more space than the volume reports.
fn probe(dirs: &DataDirs) -> Result<(), StartError> {
    let fs = dirs.fs();
    for dir in [dirs.data(), dirs.log()] {
        if fs.space(dir).is_some_and(|space| space.free < START_BYTES as u64) {
            // Recovery removes it after a crash.
            let path = dir.join(".tmp-probe");
            let zeros = vec![0; START_BYTES];
            let written = fs.create(&path).and_then(|file| file.write_at(&[IoSlice::new(&zeros)], 0));
            let _ = fs.remove(&path);
            written.at("write in", dir).map_err(|error| StartError::Directory(error.into()))?;
        }
    }
    Ok(())
}
