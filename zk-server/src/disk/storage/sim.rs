//! An in-memory disk that loses unsynced writes and injects errors, for tests and the simulator.
//!
//! It models the weakest POSIX guarantees. After a power loss, a file has its synced content, any subset of
//! the 512-byte sectors written since, and any size it has had since. A directory has its synced entries and
//! any subset of later changes. A failed sync loses the data, although reads still return it. Creating a
//! directory is durable immediately.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::fmt;
use std::io::{self, ErrorKind, IoSlice};
use std::num::NonZeroU64;
use std::ops::Range;
use std::path::{Path, PathBuf, is_separator};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use fastrand::Rng;
use parking_lot::Mutex;

use super::fs::{DiskFile, DiskSpace, FileEntry, Fs};

const SECTOR: usize = 512;

/// A simulated disk; clones are the same disk.
#[derive(Clone, Default)]
pub struct SimDisk {
    state: Arc<Mutex<State>>,
    /// Syncs of files wait while a test holds this.
    #[cfg(test)]
    pub(crate) stall: Arc<Mutex<()>>,
}

/// A fault injected at a chosen operation. Only mutating operations count: create, rename, remove, write, set
/// length, and both kinds of sync.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fault {
    /// This one operation fails. A failed write may be partial.
    Fail(ErrorKind),
    /// From this operation on, creating or extending a file fails.
    Full,
    /// From this operation on, everything fails. See [`SimDisk::restart`].
    PowerLoss,
}

/// A file corrupted by [`SimDisk::damage`]. A replacement under the same name is a different file.
#[derive(Debug)]
pub struct DamagedFile {
    /// Its name.
    pub path: PathBuf,
    file: usize,
}

/// Files by path. Comparing paths as bytes is faster than comparing components.
type Names = BTreeMap<OsString, usize>;

#[derive(Default)]
struct State {
    files: Vec<File>,
    names: Names,
    durable_names: Names,
    /// Unsynced directory changes, in order.
    unsynced_names: Vec<NameChange>,
    dirs: BTreeSet<OsString>,
    operations: u64,
    fault: Option<(u64, Fault)>,
    full: bool,
    off: bool,
    /// The total size of the files that have a name cannot exceed this.
    capacity: Option<u64>,
}

#[derive(Default, Clone)]
struct File {
    data: Vec<u8>,
    durable: Vec<u8>,
    unsynced_sectors: Sectors,
    synced: bool,
    /// See [`DiskFile::identity`].
    identity: Option<NonZeroU64>,
}

/// An identity that no file on any simulated disk has. Only its equality to others is observable.
fn new_identity() -> Option<NonZeroU64> {
    static NEXT: AtomicU64 = AtomicU64::new(1);
    NonZeroU64::new(NEXT.fetch_add(1, Ordering::Relaxed))
}

/// A set of sectors: one bit for each.
#[derive(Default, Clone)]
struct Sectors(Vec<u64>);

impl Sectors {
    fn insert(&mut self, sectors: Range<usize>) {
        let words = sectors.end.div_ceil(64);
        if self.0.len() < words {
            self.0.resize(words, 0);
        }
        for sector in sectors {
            self.0[sector / 64] |= 1 << (sector % 64);
        }
    }

    /// Retains only the sectors below `end`.
    fn truncate(&mut self, end: usize) {
        self.0.truncate(end.div_ceil(64));
        if let Some(last) = self.0.get_mut(end / 64) {
            *last &= (1 << (end % 64)) - 1;
        }
    }

    /// In ascending order.
    fn iter(&self) -> impl Iterator<Item = usize> {
        let sectors = |(at, mut word): (usize, u64)| {
            std::iter::from_fn(move || {
                let bit = word.trailing_zeros() as usize;
                word &= word.checked_sub(1)?;
                Some(at * 64 + bit)
            })
        };
        self.0.iter().copied().enumerate().flat_map(sectors)
    }

    fn clear(&mut self) {
        self.0.clear();
    }
}

/// One atomic change in a directory.
#[derive(Clone)]
struct NameChange {
    dir: OsString,
    remove: Option<OsString>,
    add: Option<(OsString, usize)>,
}

impl SimDisk {
    /// An empty disk.
    pub fn new() -> Self {
        SimDisk::default()
    }

    /// Number of mutating operations so far.
    pub fn operations(&self) -> u64 {
        self.state.lock().operations
    }

    /// Triggers `fault` after `at` operations. `operations()` selects the next one.
    pub fn inject(&self, at: u64, fault: Fault) {
        self.state.lock().fault = Some((at, fault));
    }

    /// Whether an injected power loss has happened.
    pub fn is_off(&self) -> bool {
        self.state.lock().off
    }

    /// Simulates a power loss and returns the surviving disk: synced data and a random part of the rest. It
    /// has no pending fault, but a full disk stays full. All further operations on `self` fail.
    pub fn restart(&self, rng: &mut Rng) -> SimDisk {
        let mut state = self.state.lock();
        state.off = true;
        // The probability that an unsynced change survives.
        let survival = *rng.choice(&[0.0, 0.1, 0.5, 0.9, 1.0]).unwrap_or(&0.5);
        let mut names = state.durable_names.clone();
        for change in &state.unsynced_names {
            if rng.f64() < survival {
                change.apply(&mut names);
            }
        }
        // Unlinked files do not survive.
        let named: BTreeSet<usize> = names.values().copied().collect();
        let survive = |(id, file): (usize, &File)| match named.contains(&id) {
            true => file.after_power_loss(survival, rng),
            false => File::default(),
        };
        let files = state.files.iter().enumerate().map(survive).collect();
        SimDisk::with(State {
            files,
            durable_names: names.clone(),
            names,
            dirs: state.dirs.clone(),
            full: state.full,
            ..State::default()
        })
    }

    /// An independent copy as another process would see it after this one was killed: nothing is lost, no
    /// fault is pending.
    pub fn after_kill(&self) -> SimDisk {
        let state = self.state.lock();
        let named = state.names.values().chain(state.durable_names.values()).copied();
        let changed = state.unsynced_names.iter().filter_map(|change| Some(change.add.as_ref()?.1));
        let named: BTreeSet<usize> = named.chain(changed).collect();
        let keep =
            |(id, file): (usize, &File)| if named.contains(&id) { file.clone() } else { File::default() };
        SimDisk::with(State {
            files: state.files.iter().enumerate().map(keep).collect(),
            names: state.names.clone(),
            durable_names: state.durable_names.clone(),
            unsynced_names: state.unsynced_names.clone(),
            dirs: state.dirs.clone(),
            full: state.full,
            ..State::default()
        })
    }

    /// The content of a file, including unsynced writes.
    pub fn content(&self, path: &Path) -> Option<Vec<u8>> {
        let state = self.state.lock();
        state.names.get(path.as_os_str()).map(|&file| state.files[file].data.clone())
    }

    /// Durably creates or overwrites a file. An existing file keeps its identity.
    pub fn put(&self, path: &Path, data: Vec<u8>) {
        let mut state = self.state.lock();
        let file = state.files.len();
        let existing = state.names.get(path.as_os_str());
        let identity = existing.map_or_else(new_identity, |&old| state.files[old].identity);
        state.files.push(File { durable: data.clone(), data, synced: true, identity, ..File::default() });
        state.names.insert(path.into(), file);
        state.durable_names.insert(path.into(), file);
        // An earlier rename that is synced later must not bring back the old content.
        let added = state.unsynced_names.iter_mut().filter_map(|change| change.add.as_mut());
        added.filter(|(name, _)| name == path.as_os_str()).for_each(|(_, target)| *target = file);
    }

    /// Limits the total size of the files, and makes the disk report its space.
    #[cfg(test)]
    pub(crate) fn set_capacity(&self, bytes: u64) {
        self.state.lock().capacity = Some(bytes);
    }

    /// The paths of all directories, which [`Fs::list`] omits.
    #[doc(hidden)]
    pub fn directories(&self) -> Vec<PathBuf> {
        self.state.lock().dirs.iter().map(PathBuf::from).collect()
    }

    /// Triggers [`Fault::Full`] now.
    #[doc(hidden)]
    pub fn fill(&self) {
        self.state.lock().full = true;
    }

    /// Clears [`Fault::Full`].
    pub fn free_space(&self) {
        self.state.lock().full = false;
    }

    /// Corrupts both the cached and the durable content of a file.
    pub fn damage(&self, path: &Path, change: impl Fn(&mut [u8])) -> Option<DamagedFile> {
        let mut state = self.state.lock();
        let file = *state.names.get(path.as_os_str())?;
        let File { data, durable, .. } = &mut state.files[file];
        change(data);
        change(durable);
        Some(DamagedFile { path: path.to_owned(), file })
    }

    /// Whether a corrupted file still has its name, or could regain it in a power loss.
    pub fn has_damaged(&self, damaged: &DamagedFile) -> bool {
        let DamagedFile { path, file } = damaged;
        let state = self.state.lock();
        let is_it = |names: &Names| names.get(path.as_os_str()) == Some(file);
        let added = |change: &NameChange| {
            change.add.as_ref().is_some_and(|(name, added)| name == path.as_os_str() && added == file)
        };
        is_it(&state.names) || is_it(&state.durable_names) || state.unsynced_names.iter().any(added)
    }

    fn with(state: State) -> Self {
        let disk = SimDisk::default();
        *disk.state.lock() = state;
        disk
    }

    fn file(&self, file: usize) -> Box<dyn DiskFile> {
        Box::new(SimFile { disk: self.clone(), file })
    }
}

impl fmt::Debug for SimDisk {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let state = self.state.lock();
        let names: Vec<_> =
            state.names.iter().map(|(path, &file)| (path, state.files[file].data.len())).collect();
        f.debug_struct("SimDisk").field("files", &names).finish_non_exhaustive()
    }
}

impl State {
    /// Counts an operation and triggers the fault if it is due.
    fn operate(&mut self, needs_space: bool) -> io::Result<()> {
        self.readable()?;
        let due = self.fault.take_if(|(at, _)| *at <= self.operations);
        self.operations += 1;
        match due.map(|(_, fault)| fault) {
            Some(Fault::Fail(kind)) => return Err(kind.into()),
            Some(Fault::PowerLoss) => self.off = true,
            Some(Fault::Full) => self.full = true,
            None => {}
        }
        self.readable()?;
        if self.full && needs_space { Err(ErrorKind::StorageFull.into()) } else { Ok(()) }
    }

    fn space(&self) -> Option<DiskSpace> {
        let total = self.capacity?;
        let used: u64 = self.names.values().map(|&file| self.files[file].data.len() as u64).sum();
        Some(DiskSpace { free: total.saturating_sub(used), total, volume: 0 })
    }

    fn readable(&self) -> io::Result<()> {
        if self.off { Err(ErrorKind::NotConnected.into()) } else { Ok(()) }
    }

    fn find(&self, path: &Path) -> io::Result<usize> {
        self.readable()?;
        self.names.get(path.as_os_str()).copied().ok_or_else(|| ErrorKind::NotFound.into())
    }

    fn change_name(&mut self, path: &Path, remove: Option<&Path>, add: Option<usize>) {
        let dir = path.parent().unwrap_or(Path::new("")).into();
        let add = add.map(|file| (path.into(), file));
        let change = NameChange { dir, remove: remove.map(Into::into), add };
        change.apply(&mut self.names);
        self.unsynced_names.push(change);
    }
}

impl NameChange {
    fn apply(&self, names: &mut Names) {
        if let Some(path) = &self.remove {
            names.remove(path);
        }
        if let Some((path, file)) = &self.add {
            names.insert(path.clone(), *file);
        }
    }
}

impl File {
    /// Writes the first `len` bytes of `parts`.
    fn write(&mut self, parts: &[IoSlice<'_>], len: usize, offset: usize) {
        let end = offset + len;
        if self.data.len() < end {
            self.data.resize(end, 0);
        }
        let mut place = &mut self.data[offset..end];
        for part in parts {
            let (now, later) = place.split_at_mut(part.len().min(place.len()));
            now.copy_from_slice(&part[..now.len()]);
            place = later;
        }
        self.unsynced_sectors.insert(offset / SECTOR..end.div_ceil(SECTOR));
        self.synced = false;
    }

    fn set_len(&mut self, len: usize) {
        self.data.resize(len, 0);
        self.unsynced_sectors.truncate(len.div_ceil(SECTOR));
        self.synced = false;
    }

    /// Persists only the dirty sectors: those dropped by a failed sync stay lost.
    fn sync(&mut self) {
        self.durable.resize(self.data.len(), 0);
        for sector in self.unsynced_sectors.iter() {
            let range = sector * SECTOR..((sector + 1) * SECTOR).min(self.data.len());
            self.durable[range.clone()].copy_from_slice(&self.data[range]);
        }
        self.unsynced_sectors.clear();
        self.synced = true;
    }

    fn after_power_loss(&self, survival: f64, rng: &mut Rng) -> File {
        let mut data = self.durable.clone();
        if !self.synced {
            let (short, long) = (data.len().min(self.data.len()), data.len().max(self.data.len()));
            let between = rng.usize(short..=long);
            data.resize(*rng.choice(&[self.durable.len(), self.data.len(), between]).unwrap_or(&short), 0);
        }
        for sector in self.unsynced_sectors.iter() {
            let (start, end) =
                (sector * SECTOR, ((sector + 1) * SECTOR).min(self.data.len()).min(data.len()));
            if start < end && rng.f64() < survival {
                data[start..end].copy_from_slice(&self.data[start..end]);
            }
        }
        File { durable: data.clone(), data, synced: true, identity: self.identity, ..File::default() }
    }
}

impl Fs for SimDisk {
    fn open(&self, path: &Path) -> io::Result<Box<dyn DiskFile>> {
        let file = self.state.lock().find(path)?;
        Ok(self.file(file))
    }

    fn open_write(&self, path: &Path) -> io::Result<Box<dyn DiskFile>> {
        self.open(path)
    }

    fn create(&self, path: &Path) -> io::Result<Box<dyn DiskFile>> {
        let mut state = self.state.lock();
        state.operate(true)?;
        if !path.parent().is_some_and(|dir| state.dirs.contains(dir.as_os_str())) {
            return Err(ErrorKind::NotFound.into());
        }
        let file = match state.names.get(path.as_os_str()) {
            Some(&file) => {
                state.files[file].set_len(0);
                file
            }
            None => {
                let file = state.files.len();
                state.files.push(File { synced: true, identity: new_identity(), ..File::default() });
                state.change_name(path, None, Some(file));
                file
            }
        };
        Ok(self.file(file))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        let mut state = self.state.lock();
        state.operate(false)?;
        let file = state.find(from)?;
        state.change_name(to, Some(from), Some(file));
        Ok(())
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        let mut state = self.state.lock();
        state.operate(false)?;
        state.find(path)?;
        state.change_name(path, Some(path), None);
        Ok(())
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<FileEntry>> {
        let state = self.state.lock();
        state.readable()?;
        let dir = dir.as_os_str().to_str().map(|dir| dir.trim_end_matches(is_separator)).unwrap_or_default();
        let entry = |(path, &file): (&OsString, &usize)| {
            let name = path.to_str()?.strip_prefix(dir)?.strip_prefix(is_separator)?;
            let len = state.files[file].data.len() as u64;
            (!name.contains(is_separator)).then(|| FileEntry { name: name.to_owned(), len })
        };
        Ok(state.names.iter().filter_map(entry).collect())
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        let state = self.state.lock();
        state.readable()?;
        Ok(state.names.contains_key(path.as_os_str()) || state.dirs.contains(path.as_os_str()))
    }

    fn create_dir_all(&self, dir: &Path) -> io::Result<()> {
        let mut state = self.state.lock();
        state.operate(true)?;
        state.dirs.extend(dir.ancestors().map(Into::into));
        Ok(())
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        let mut state = self.state.lock();
        state.operate(false)?;
        let State { unsynced_names, durable_names, .. } = &mut *state;
        unsynced_names.retain(|change| {
            let synced = change.dir == *dir.as_os_str();
            if synced {
                change.apply(durable_names);
            }
            !synced
        });
        Ok(())
    }

    fn space(&self, _: &Path) -> Option<DiskSpace> {
        self.state.lock().space()
    }
}

#[derive(Debug)]
struct SimFile {
    disk: SimDisk,
    file: usize,
}

impl DiskFile for SimFile {
    fn read_at(&self, buf: &mut [u8], offset: u64) -> io::Result<usize> {
        let state = self.disk.state.lock();
        state.readable()?;
        let data = &state.files[self.file].data;
        let rest = usize::try_from(offset).ok().and_then(|offset| data.get(offset..)).unwrap_or_default();
        let n = rest.len().min(buf.len());
        buf[..n].copy_from_slice(&rest[..n]);
        Ok(n)
    }

    fn write_at(&self, parts: &[IoSlice<'_>], offset: u64) -> io::Result<()> {
        let len: usize = parts.iter().map(|part| part.len()).sum();
        let offset = usize::try_from(offset).map_err(|_| ErrorKind::FileTooLarge)?;
        let mut state = self.disk.state.lock();
        let growth = (offset + len).saturating_sub(state.files[self.file].data.len());
        if state.space().is_some_and(|space| space.free < growth as u64) {
            return Err(ErrorKind::StorageFull.into());
        }
        let was_off = state.off;
        // Holes are not modelled: only a write past the end needs space.
        let extends = offset + len > state.files[self.file].data.len();
        let result = state.operate(extends);
        let written = match &result {
            Ok(()) => len,
            Err(_) if was_off => 0,
            // A failed write stores half of its bytes.
            Err(_) => len / 2,
        };
        state.files[self.file].write(parts, written, offset);
        result
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        let len = usize::try_from(len).map_err(|_| ErrorKind::FileTooLarge)?;
        let mut state = self.disk.state.lock();
        let extends = len > state.files[self.file].data.len();
        state.operate(extends)?;
        state.files[self.file].set_len(len);
        Ok(())
    }

    fn size(&self) -> io::Result<u64> {
        let state = self.disk.state.lock();
        state.readable()?;
        Ok(state.files[self.file].data.len() as u64)
    }

    fn identity(&self) -> Option<NonZeroU64> {
        self.disk.state.lock().files[self.file].identity
    }

    fn sync(&self) -> io::Result<()> {
        #[cfg(test)]
        drop(self.disk.stall.lock());
        let mut state = self.disk.state.lock();
        let result = state.operate(false);
        let off = state.off;
        let file = &mut state.files[self.file];
        match &result {
            Ok(()) => file.sync(),
            Err(_) if off => {}
            // The kernel marks the pages clean although they were not written.
            Err(_) => file.unsynced_sectors.clear(),
        }
        result
    }
}
