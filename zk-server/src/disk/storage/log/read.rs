//! Reads the records of a log file up to the first invalid one.

use std::path::{Path, PathBuf};

use zk_proto::Zxid;

use super::{HEADER, HEADER_LEN};
use crate::disk::storage::fs::{At, DiskFile, Fs};
use crate::disk::storage::record::{self, END_BYTE, FRAME_OVERHEAD, PREFIX, RecordHeader};
use crate::disk::storage::{IoError, LogName};

/// Size of one read.
const CHUNK: u64 = 1 << 20;

/// Why the bytes at an offset are not a valid record.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Defect {
    /// The length is not positive. Padding has length 0.
    Length(i32),
    /// The record would reach beyond the end of the file.
    CutShort,
    /// The terminator is not `B`.
    EndByte(u8),
    /// Complete, but the checksum does not match.
    Checksum,
    /// Complete and intact, but too short for a transaction.
    Header,
}

/// Parses the record at the start of `bytes`. `left` is the distance from there to the end of the file.
pub(crate) fn parse_record(bytes: &[u8], left: u64) -> Found {
    let Some(prefix) = bytes.get(..PREFIX) else {
        return if left < PREFIX as u64 { Found::Defect(Defect::CutShort) } else { Found::Partial(PREFIX) };
    };
    let (checksum, length) = decode_prefix(prefix);
    let Ok(len @ 1..) = usize::try_from(length) else { return Found::Defect(Defect::Length(length)) };
    let total = len + FRAME_OVERHEAD;
    if total as u64 > left {
        return Found::Defect(Defect::CutShort);
    }
    let Some(frame) = bytes.get(..total) else { return Found::Partial(total) };
    let payload = &frame[PREFIX..PREFIX + len];
    match frame[PREFIX + len] {
        END_BYTE if i64::from(record::checksum(payload)) != checksum => Found::Defect(Defect::Checksum),
        END_BYTE => match RecordHeader::decode(payload) {
            Ok(header) => Found::Record { header, len },
            Err(_) => Found::Defect(Defect::Header),
        },
        other => Found::Defect(Defect::EndByte(other)),
    }
}

/// Decodes the checksum and payload length of a record; `prefix` has [`PREFIX`] bytes.
pub(crate) fn decode_prefix(prefix: &[u8]) -> (i64, i32) {
    let (mut checksum, mut length) = ([0; 8], [0; 4]);
    checksum.copy_from_slice(&prefix[..8]);
    length.copy_from_slice(&prefix[8..PREFIX]);
    (i64::from_be_bytes(checksum), i32::from_be_bytes(length))
}

/// A record that this server has framed.
pub(super) struct Frame<'a> {
    pub(super) offset: usize,
    pub(super) zxid: Zxid,
    pub(super) payload: &'a [u8],
}

/// The records of a batch that is about to be written. Their checksums are not verified.
pub(super) fn frames(records: &[u8]) -> impl Iterator<Item = Frame<'_>> {
    let mut next = 0;
    std::iter::from_fn(move || {
        let offset = next;
        let rest = records.get(offset + PREFIX..)?;
        let payload = rest.get(..usize::try_from(decode_prefix(&records[offset..]).1).ok()?)?;
        next += payload.len() + FRAME_OVERHEAD;
        Some(Frame { offset, zxid: RecordHeader::decode(payload).ok()?.zxid, payload })
    })
}

/// The result of [`parse_record`].
pub(crate) enum Found {
    /// An intact record with a payload of `len` bytes.
    Record { header: RecordHeader, len: usize },
    /// This many bytes are needed to parse the record.
    Partial(usize),
    /// No record.
    Defect(Defect),
}

/// Consecutive records read from a file.
#[derive(Debug)]
pub(crate) struct Chunk {
    bytes: Vec<u8>,
    records: Vec<Located>,
}

#[derive(Debug)]
struct Located {
    header: RecordHeader,
    /// Offset of the frame in the file.
    offset: u64,
    /// The payload in the chunk.
    start: usize,
    len: usize,
}

impl Chunk {
    /// Header, offset in the file, and payload of each record.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (&RecordHeader, u64, &[u8])> {
        self.records.iter().map(|r| (&r.header, r.offset, &self.bytes[r.start..r.start + r.len]))
    }
}

/// The state of a log's file header.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Head {
    /// Valid.
    Good,
    /// The file is shorter than a header or all zeros: its creation never completed.
    Incomplete,
    /// Not a log header.
    Invalid,
}

/// Reads one file from its first record on.
#[derive(Debug)]
pub(crate) struct LogReader {
    pub(crate) file: Box<dyn DiskFile>,
    pub(crate) path: PathBuf,
    pub(crate) size: u64,
    /// Offset after the last valid record.
    pub(crate) offset: u64,
}

impl LogReader {
    pub(crate) fn open(fs: &dyn Fs, path: &Path) -> Result<Self, IoError> {
        let file = fs.open(path).at("open", path)?;
        let size = file.size().at("read", path)?;
        Ok(LogReader { file, path: path.to_owned(), size, offset: HEADER_LEN })
    }

    /// Checks the file header.
    pub(crate) fn head(&self) -> Result<Head, IoError> {
        let mut head = [0; HEADER_LEN as usize];
        let n = self.file.read_full_at(&mut head, 0).at("read", &self.path)?;
        // Ignore the version and the database ID, as Apache does.
        if n == head.len() && head[..4] == HEADER[..4] {
            return Ok(Head::Good);
        }
        let incomplete = n < head.len() || head == [0; 16] && self.end_of_content(0)? == 0;
        Ok(if incomplete { Head::Incomplete } else { Head::Invalid })
    }

    /// Reads the next records. The inner `Err` holds the defect at `self.offset`, or `None` at the end of the
    /// file.
    pub(crate) fn next_chunk(&mut self) -> Result<Result<Chunk, Option<Defect>>, IoError> {
        let left = self.size.saturating_sub(self.offset);
        if left == 0 {
            return Ok(Err(None));
        }
        let mut want = left.min(CHUNK);
        loop {
            let chunk = self.read_chunk(want)?;
            if let Some(last) = chunk.records.last() {
                self.offset = last.offset + (last.len + FRAME_OVERHEAD) as u64;
                return Ok(Ok(chunk));
            }
            match parse_record(&chunk.bytes, left) {
                Found::Defect(defect) => return Ok(Err(Some(defect))),
                // A record larger than a chunk. Its length may be corrupt, so check its terminator before
                // allocating.
                Found::Partial(total) if want < total as u64 => {
                    want = total as u64;
                    let end = self.byte_at(self.offset + want - 1)?;
                    if end != END_BYTE {
                        return Ok(Err(Some(Defect::EndByte(end))));
                    }
                }
                // The file got shorter while it was read.
                _ => return Ok(Err(Some(Defect::CutShort))),
            }
        }
    }

    fn read_chunk(&self, len: u64) -> Result<Chunk, IoError> {
        let mut bytes = vec![0; usize::try_from(len).unwrap_or(usize::MAX)];
        let n = self.file.read_full_at(&mut bytes, self.offset).at("read", &self.path)?;
        bytes.truncate(n);
        let mut records = Vec::new();
        let mut at = 0;
        while let Found::Record { header, len } = parse_record(&bytes[at..], (n - at) as u64) {
            records.push(Located { header, offset: self.offset + at as u64, start: at + PREFIX, len });
            at += len + FRAME_OVERHEAD;
        }
        Ok(Chunk { bytes, records })
    }

    /// Whether only zeros follow. If a record does, this reads just its prefix.
    fn has_only_padding(&self) -> Result<bool, IoError> {
        let mut prefix = [0; PREFIX];
        self.file.read_full_at(&mut prefix, self.offset).at("read", &self.path)?;
        Ok(prefix == [0; PREFIX] && self.end_of_content(self.offset)? == self.offset)
    }

    fn byte_at(&self, offset: u64) -> Result<u8, IoError> {
        let mut byte = [0];
        self.file.read_full_at(&mut byte, offset).at("read", &self.path)?;
        Ok(byte[0])
    }

    /// The offset after the last nonzero byte at or after `from`; `from` if there is none.
    pub(crate) fn end_of_content(&self, from: u64) -> Result<u64, IoError> {
        let mut buf = vec![0; usize::try_from(self.size.saturating_sub(from).min(CHUNK)).unwrap_or(0)];
        let (mut at, mut end) = (from, from);
        while at < self.size {
            let n = self.file.read_full_at(&mut buf, at).at("read", &self.path)?;
            if n == 0 {
                break;
            }
            for (i, block) in buf[..n].chunks(ZEROS.len()).enumerate() {
                // One comparison per block: padding is tens of megabytes.
                if *block != ZEROS[..block.len()] {
                    let last = block.iter().rposition(|&b| b != 0).unwrap_or(0);
                    end = at + (i * ZEROS.len() + last) as u64 + 1;
                }
            }
            at += n as u64;
        }
        Ok(end)
    }
}

/// The index in `logs` (ascending) of the log that holds the record after `base`: normally the newest one
/// whose name is at most the next zxid. Logs without records are skipped in favour of older ones.
pub(crate) fn first_needed(fs: &dyn Fs, dir: &Path, logs: &[LogName], base: Zxid) -> Result<usize, IoError> {
    let next = base.next().unwrap_or(base);
    let candidates = logs.partition_point(|log| log.0 <= next);
    for i in (0..candidates).rev() {
        let log = LogReader::open(fs, &dir.join(logs[i].to_string()))?;
        let recordless = match log.head()? {
            Head::Good => log.has_only_padding()?,
            Head::Incomplete => true,
            Head::Invalid => false,
        };
        if !recordless {
            return Ok(i);
        }
    }
    Ok(0)
}

static ZEROS: [u8; 4096] = [0; 4096];
