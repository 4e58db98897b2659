//! Finds out with inotify whether any process has a file open.

use std::collections::HashMap;
use std::ffi::OsStr;
use std::fs::File;
use std::io;
use std::mem::MaybeUninit;
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use rustix::fs::OFlags;
use rustix::fs::inotify::{self, CreateFlags, ReadFlags, WatchFlags};

/// Counts the open handles of the files in some directories, whichever process holds them.
#[derive(Debug)]
pub(crate) struct OpenFiles {
    inotify: OwnedFd,
    dirs: HashMap<i32, PathBuf>,
    /// A file that is missing here has an unknown count.
    handles: HashMap<PathBuf, u32>,
    /// A second watch on each file. The kernel merges identical events that are adjacent in the queue, and this one's keep
    /// them apart.
    separators: HashMap<PathBuf, i32>,
    /// The cookie and count of a file that is being renamed.
    renaming: Option<(u32, u32)>,
    /// The file that was deleted last, if it had exactly one handle then.
    deleted_with_one_handle: Option<PathBuf>,
}

impl OpenFiles {
    /// Starts counting; `None` if the system does not allow it.
    pub(crate) fn watch<'a>(dirs: impl Iterator<Item = &'a Path>) -> Option<Self> {
        let inotify = inotify::init(CreateFlags::CLOEXEC | CreateFlags::NONBLOCK).ok()?;
        // Until a file has its separator, reads keep two opens apart.
        let handles = WatchFlags::OPEN | WatchFlags::ACCESS | WatchFlags::CLOSE | WatchFlags::EXCL_UNLINK;
        let events = handles | WatchFlags::CREATE | WatchFlags::MOVE | WatchFlags::DELETE;
        let watch = |dir: &Path| Some((inotify::add_watch(&inotify, dir, events).ok()?, dir.to_owned()));
        let dirs = dirs.map(watch).collect::<Option<_>>()?;
        Some(OpenFiles {
            inotify,
            dirs,
            handles: HashMap::new(),
            separators: HashMap::new(),
            renaming: None,
            deleted_with_one_handle: None,
        })
    }

    /// Processes the queued events. Call it regularly: if the queue overflows, all counts are lost.
    pub(crate) fn update(&mut self) {
        let mut buffer = [MaybeUninit::uninit(); 4096];
        let mut events = inotify::Reader::new(&self.inotify, &mut buffer);
        while let Ok(event) = events.next() {
            let kind = event.events();
            if kind.contains(ReadFlags::QUEUE_OVERFLOW) {
                self.handles.clear();
                self.separators
                    .drain()
                    .for_each(|(_, watch)| _ = inotify::remove_watch(&self.inotify, watch));
            }
            let Some((dir, name)) = self.dirs.get(&event.wd()).zip(event.file_name()) else { continue };
            let path = dir.join(OsStr::from_bytes(name.to_bytes()));
            let before = self.handles.remove(&path);
            let after = if kind.contains(ReadFlags::CREATE) {
                Some(0)
            } else if kind.contains(ReadFlags::OPEN) {
                before.map(|count| count + 1)
            } else if kind.intersects(ReadFlags::CLOSE_WRITE | ReadFlags::CLOSE_NOWRITE) {
                before.and_then(|count| count.checked_sub(1))
            } else if kind.contains(ReadFlags::MOVED_FROM) {
                self.renaming = before.map(|count| (event.cookie(), count));
                None
            } else if kind.contains(ReadFlags::MOVED_TO) {
                self.renaming.take().filter(|(cookie, _)| *cookie == event.cookie()).map(|(_, count)| count)
            } else if kind.contains(ReadFlags::DELETE) {
                self.deleted_with_one_handle = (before == Some(1)).then(|| path.clone());
                None
            } else {
                // A read without a known handle proves the count wrong.
                before.filter(|count| *count > 0)
            };
            if kind.intersects(ReadFlags::DELETE | ReadFlags::MOVED_FROM | ReadFlags::MOVED_TO) {
                // This fails if the kernel has removed it already.
                let _ =
                    self.separators.remove(&path).map(|watch| inotify::remove_watch(&self.inotify, watch));
            }
            if after.is_some() && !self.separators.contains_key(&path) && !kind.contains(ReadFlags::ISDIR) {
                let events = WatchFlags::OPEN | WatchFlags::CLOSE | WatchFlags::DONT_FOLLOW;
                let watch = inotify::add_watch(&self.inotify, &path, events);
                self.separators.extend(watch.map(|watch| (path.clone(), watch)));
            }
            self.handles.extend(after.map(|count| (path, count)));
        }
    }

    /// Removes a file. Returns a writable handle if that is known to be the only way left to its content.
    pub(crate) fn remove(&mut self, path: &Path) -> io::Result<Option<File>> {
        self.update();
        let open =
            || File::options().write(true).custom_flags(OFlags::NOFOLLOW.bits() as i32).open(path).ok();
        let file = (self.handles.get(path) == Some(&0)).then(open).flatten();
        std::fs::remove_file(path)?;
        self.update();
        let is_only_handle = self.deleted_with_one_handle.take().is_some_and(|deleted| deleted == path);
        Ok(file.filter(|file| is_only_handle && file.metadata().is_ok_and(|meta| meta.nlink() == 0)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn handles_that_are_closed_together_are_all_counted() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("log");
        let mut files = OpenFiles::watch([dir.path()].into_iter()).unwrap();
        std::fs::write(&path, b"data").unwrap();
        let readers = [(); 3].map(|()| {
            files.update();
            File::open(&path).unwrap()
        });
        drop(readers);
        zk_test_support::wait_until("all are closed", || {
            files.update();
            files.handles.get(&path) == Some(&0)
        });
        files.remove(&path).unwrap();
        assert!(files.separators.is_empty());
    }

    #[test]
    fn only_a_file_that_nothing_else_refers_to_is_handed_over() {
        let dir = tempfile::tempdir().unwrap();
        let path = |name: &str| dir.path().join(name);
        std::fs::write(path("older"), b"data").unwrap();
        let mut files = OpenFiles::watch([dir.path()].into_iter()).unwrap();
        for name in ["closed", "read", "open", "linked", "target"] {
            let writer = File::create(path("temporary")).unwrap();
            std::fs::rename(path("temporary"), path(name)).unwrap();
            drop(writer);
        }
        std::fs::read(path("read")).unwrap();
        let _backup = File::open(path("open")).unwrap();
        std::fs::hard_link(path("linked"), path("link")).unwrap();
        std::os::unix::fs::symlink(path("target"), path("symlink")).unwrap();
        for name in ["closed", "read", "open", "linked", "symlink", "older"] {
            let handle = files.remove(&path(name)).unwrap();
            assert_eq!(handle.is_some(), ["closed", "read"].contains(&name), "{name}");
            assert!(path(name).symlink_metadata().is_err());
        }
    }
}
