//! Deletes a member's history. After a crash in between, the member has all of it or counts as damaged, and then waits
//! for a leader.

use zk_proto::Zxid;

use super::install::installed_name;
use crate::disk::storage::files::{FileList, remove_if_exists, replace};
use crate::disk::storage::fs::At;
use crate::disk::storage::{DataDirs, IoError};

/// An empty snapshot at `zxid` remains, so that the directory is not taken for a new one.
pub(crate) fn discard_history(dirs: &DataDirs, zxid: Zxid) -> Result<(), IoError> {
    assert!(zxid > Zxid::ZERO, "the directory would pass for a new one");
    let _guard = dirs.lock_files();
    let (fs, marker) = (&*dirs.fs, installed_name(zxid));
    replace(fs, dirs.data(), &marker.to_string(), b"")?;
    // Without the snapshots, and then without its oldest log, no part of the history can pass for the whole.
    let mut files: Vec<_> = FileList::scan(dirs)?.files().filter(|file| *file != marker).collect();
    files.sort_by_key(|file| (file.is_log(), file.zxid()));
    for file in files {
        remove_if_exists(fs, &file.path(dirs))?;
        fs.sync_dir(file.dir(dirs)).at("sync", file.dir(dirs))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::fs::File;
    use std::sync::Arc;

    use super::*;
    use crate::disk::storage::{Purger, RealFs};

    #[test]
    fn a_purge_does_not_report_the_empty_snapshot_of_an_installation_that_is_under_way() {
        let root = tempfile::tempdir().unwrap();
        let dirs = DataDirs::open(Arc::new(RealFs), root.path(), None, true).unwrap();
        let log = root.path().join("output");
        let subscriber = tracing_subscriber::fmt().with_writer(File::create(&log).unwrap()).finish();
        discard_history(&dirs, Zxid(7)).unwrap();
        let (installation, empty) = (dirs.lock_files(), dirs.data().join("snapshot.9"));
        File::create(&empty).unwrap();
        let mut purger = Purger::new(dirs.clone(), 1);
        let purge =
            std::thread::spawn(move || tracing::subscriber::with_default(subscriber, || purger.purge_to(1)));
        std::thread::sleep(std::time::Duration::from_millis(200));
        std::fs::remove_file(empty).unwrap();
        drop(installation);
        purge.join().unwrap().unwrap();
        assert_eq!(std::fs::read_to_string(log).unwrap(), "");
    }

    #[test]
    fn a_purge_reports_an_empty_snapshot_unless_it_stands_for_a_deleted_history() {
        let root = tempfile::tempdir().unwrap();
        let dirs = DataDirs::open(Arc::new(RealFs), root.path(), None, true).unwrap();
        discard_history(&dirs, Zxid(7)).unwrap();
        File::create(dirs.data().join("snapshot.9")).unwrap();
        let log = root.path().join("output");
        let subscriber = tracing_subscriber::fmt().with_writer(File::create(&log).unwrap()).finish();
        let deleted = tracing::subscriber::with_default(subscriber, || Purger::new(dirs, 1).purge_to(1));
        assert!(deleted.unwrap().is_empty());
        let output = std::fs::read_to_string(log).unwrap();
        assert!(output.contains("snapshot.9") && !output.contains("snapshot.7"), "{output}");
    }
}
