//! Helpers for small checksummed metadata files and for lists of logs and snapshots.

use std::fmt;
use std::io::{ErrorKind, IoSlice};
use std::ops::Range;
use std::path::{Path, PathBuf};

use zk_proto::Zxid;

use super::fs::{At, DiskFile, Fs};
use super::{DataDirs, IoError, LogName, SnapshotName};

/// Maximum bytes read from a metadata file; far above any valid size.
const SMALL_MAX: usize = 1 << 20;

/// Subdirectory of `version-2` for files that an installed snapshot made unreachable. Apache ignores it.
pub(super) const RETIRED_DIR: &str = "retired";

/// Replaces a file atomically and durably.
pub(crate) fn replace(fs: &dyn Fs, dir: &Path, name: &str, content: &[u8]) -> Result<(), IoError> {
    let temporary = dir.join(format!(".tmp-{name}"));
    write_synced(fs, &temporary, content)?;
    let path = dir.join(name);
    fs.rename(&temporary, &path).at("rename to", &path)?;
    fs.sync_dir(dir).at("sync", dir)
}

/// Creates or overwrites a file and syncs its content, but not its directory entry.
pub(super) fn write_synced(fs: &dyn Fs, path: &Path, content: &[u8]) -> Result<(), IoError> {
    let file = fs.create(path).at("create", path)?;
    file.write_at(&[IoSlice::new(content)], 0).at("write", path)?;
    file.sync().at("sync", path)
}

/// Reads up to [`SMALL_MAX`] bytes of a file; `None` if it does not exist.
pub(crate) fn read_small(fs: &dyn Fs, path: &Path) -> Result<Option<Vec<u8>>, IoError> {
    let file = match fs.open(path) {
        Ok(file) => file,
        Err(e) if e.kind() == ErrorKind::NotFound => return Ok(None),
        Err(e) => return Err(e).at("open", path),
    };
    let size = usize::try_from(file.size().at("read", path)?).unwrap_or(SMALL_MAX).min(SMALL_MAX);
    let mut content = vec![0; size];
    let n = file.read_full_at(&mut content, 0).at("read", path)?;
    content.truncate(n);
    Ok(Some(content))
}

/// Removes a file. Returns whether it existed.
pub(super) fn remove_if_exists(fs: &dyn Fs, path: &Path) -> Result<bool, IoError> {
    match fs.remove(path) {
        Ok(()) => Ok(true),
        Err(e) if e.kind() == ErrorKind::NotFound => Ok(false),
        Err(e) => Err(e).at("remove", path),
    }
}

/// Appends a checksum line to newline-terminated text.
pub(crate) fn seal(mut text: String) -> Vec<u8> {
    let checksum = crc32fast::hash(text.as_bytes());
    text.push_str(&format!("crc32 {checksum:08x}\n"));
    text.into_bytes()
}

/// The lines passed to [`seal`]; `None` if the checksum does not match.
pub(crate) fn unseal(content: &[u8]) -> Option<std::str::Lines<'_>> {
    let text = std::str::from_utf8(content).ok()?;
    let at = text.rfind("crc32 ")?;
    let (sealed, checksum) = text.split_at(at);
    let checksum = checksum.strip_prefix("crc32 ")?.strip_suffix('\n')?;
    (checksum == format!("{:08x}", crc32fast::hash(sealed.as_bytes()))).then(|| sealed.lines())
}

/// The value of a line `<key> <value>`.
pub(crate) fn value<'a>(line: Option<&'a str>, key: &str) -> Option<&'a str> {
    line?.strip_prefix(key)?.strip_prefix(' ')
}

/// A zxid in hex without prefix, as in file names.
pub(crate) fn parse_zxid(hex: &str) -> Option<Zxid> {
    i64::from_str_radix(hex, 16).ok().map(Zxid)
}

/// A file that recovery reads.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum DataFile {
    Log(LogName),
    Snapshot(SnapshotName),
}

impl DataFile {
    pub(super) fn parse(name: &str) -> Option<Self> {
        LogName::parse(name).map(DataFile::Log).or_else(|| SnapshotName::parse(name).map(DataFile::Snapshot))
    }

    /// The zxid in its name.
    pub(super) fn zxid(self) -> Zxid {
        match self {
            DataFile::Log(name) => name.0,
            DataFile::Snapshot(name) => name.zxid,
        }
    }

    pub(super) fn is_log(self) -> bool {
        matches!(self, DataFile::Log(_))
    }

    /// The `version-2` directory it belongs in.
    pub(super) fn dir(self, dirs: &DataDirs) -> &Path {
        if self.is_log() { dirs.log() } else { dirs.data() }
    }

    pub(super) fn path(self, dirs: &DataDirs) -> PathBuf {
        self.dir(dirs).join(self.to_string())
    }

    /// The file's path after an installed snapshot has replaced it.
    pub(super) fn retired_path(self, dirs: &DataDirs) -> PathBuf {
        self.dir(dirs).join(RETIRED_DIR).join(self.to_string())
    }
}

impl fmt::Display for DataFile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            DataFile::Log(name) => name.fmt(f),
            DataFile::Snapshot(name) => name.fmt(f),
        }
    }
}

/// The files and sizes on which an operation was planned. Recovery resumes the operation only if they still
/// match: an Apache server may have run in the meantime and acknowledged new writes.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(super) struct FileList(pub(super) Vec<(DataFile, u64)>);

impl FileList {
    /// All logs and snapshots, newest first.
    pub(super) fn scan(dirs: &DataDirs) -> Result<Self, IoError> {
        let mut list = Vec::new();
        for dir in dirs.distinct() {
            let files = dirs.fs.list(dir).at("list", dir)?;
            list.extend(files.iter().filter_map(|file| Some((DataFile::parse(&file.name)?, file.len))));
        }
        list.sort_by_key(|(file, _)| std::cmp::Reverse(file.zxid()));
        Ok(FileList(list))
    }

    pub(super) fn files(&self) -> impl Iterator<Item = DataFile> {
        self.0.iter().map(|(file, _)| *file)
    }

    /// The logs' names, newest first.
    pub(super) fn logs(&self) -> impl Iterator<Item = LogName> {
        self.files().filter_map(|file| match file {
            DataFile::Log(name) => Some(name),
            DataFile::Snapshot(_) => None,
        })
    }

    /// The snapshots' names, newest first.
    pub(super) fn snapshots(&self) -> impl Iterator<Item = SnapshotName> {
        self.files().filter_map(|file| match file {
            DataFile::Snapshot(name) => Some(name),
            DataFile::Log(_) => None,
        })
    }

    pub(super) fn contains(&self, entry: &(DataFile, u64)) -> bool {
        self.0.contains(entry)
    }

    /// Appends one line per file.
    pub(super) fn write(&self, text: &mut String) {
        for (file, len) in &self.0 {
            text.push_str(&format!("file {file} {len}\n"));
        }
    }

    /// Reads what [`FileList::write`] wrote, to the end of the text.
    pub(super) fn read<'a>(lines: impl Iterator<Item = &'a str>) -> Option<Self> {
        let entry = |line: &str| {
            let (name, len) = line.strip_prefix("file ")?.rsplit_once(' ')?;
            Some((DataFile::parse(name)?, len.parse().ok()?))
        };
        lines.map(entry).collect::<Option<_>>().map(FileList)
    }
}

pub(super) const COPY_BUFFER: usize = 1 << 20;

/// Durably copies a range of `file`, whose path is `from`, for later inspection. Returns `false` if the disk
/// is full, which must not prevent a truncation.
pub(super) fn copy_if_room(
    fs: &dyn Fs,
    file: &dyn DiskFile,
    from: &Path,
    range: Range<u64>,
    to: &Path,
) -> Result<bool, IoError> {
    match copy_with(fs, file, from, range, to, <dyn DiskFile>::write_if_room) {
        Ok(()) => Ok(true),
        Err(e) if super::is_full(&e.source) => {
            tracing::warn!("no space to save the truncated bytes: {e}");
            let _ = fs.remove(to);
            Ok(false)
        }
        Err(e) => Err(e),
    }
}

pub(super) fn copy_range(
    fs: &dyn Fs,
    file: &dyn DiskFile,
    from: &Path,
    range: Range<u64>,
    to: &Path,
) -> Result<(), IoError> {
    copy_with(fs, file, from, range, to, <dyn DiskFile>::write_at)
}

fn copy_with(
    fs: &dyn Fs,
    file: &dyn DiskFile,
    from: &Path,
    range: Range<u64>,
    to: &Path,
    write: fn(&(dyn DiskFile + 'static), &[IoSlice<'_>], u64) -> std::io::Result<()>,
) -> Result<(), IoError> {
    let copy = fs.create(to).at("create", to)?;
    let mut buf = vec![0; usize::try_from(range.end - range.start).unwrap_or(COPY_BUFFER).min(COPY_BUFFER)];
    let mut at = range.start;
    while at < range.end {
        let want = usize::try_from(range.end - at).unwrap_or(buf.len()).min(buf.len());
        let n = file.read_full_at(&mut buf[..want], at).at("read", from)?;
        if n == 0 {
            break;
        }
        write(&*copy, &[IoSlice::new(&buf[..n])], at - range.start).at("write", to)?;
        at += n as u64;
    }
    copy.sync().at("sync", to)?;
    let dir = to.parent().unwrap_or(Path::new("."));
    fs.sync_dir(dir).at("sync", dir)
}

/// The files that an installed snapshot has replaced.
pub(super) fn retired_files(dirs: &DataDirs) -> Result<Vec<PathBuf>, IoError> {
    let fs = &*dirs.fs;
    let mut paths = Vec::new();
    for retired in dirs.distinct().map(|dir| dir.join(RETIRED_DIR)) {
        if fs.exists(&retired).at("access", &retired)? {
            let files = fs.list(&retired).at("list", &retired)?;
            paths.extend(files.iter().map(|file| retired.join(&file.name)));
        }
    }
    Ok(paths)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sealed_text_is_rejected_if_truncated_or_corrupt() {
        let list = FileList(vec![
            (DataFile::parse("log.100000001").unwrap(), 16),
            (DataFile::parse("snapshot.0.gz").unwrap(), 0),
        ]);
        let mut text = "target 5\n".to_owned();
        list.write(&mut text);
        let sealed = seal(text);
        let mut lines = unseal(&sealed).unwrap();
        assert_eq!(value(lines.next(), "target").and_then(parse_zxid), Some(Zxid(5)));
        assert_eq!(FileList::read(lines), Some(list));
        for cut in 0..sealed.len() {
            assert!(unseal(&sealed[..cut]).is_none(), "cut at {cut}");
        }
        for bit in 0..sealed.len() * 8 {
            let mut flipped = sealed.clone();
            flipped[bit / 8] ^= 1 << (bit % 8);
            assert!(unseal(&flipped).is_none(), "bit {bit}");
        }
    }
}
