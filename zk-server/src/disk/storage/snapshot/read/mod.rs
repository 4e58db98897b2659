//! Reading a snapshot in one pass: one growing window over the stream, no copy and no allocation per node.

mod ahead;

use std::borrow::Cow;
use std::io::{self, BufReader, Read};
use std::path::Path;

use simd_adler32::Adler32;
use zk_proto::jute::decode_string;
use zk_proto::{Acl, Perms, Zxid};

use super::layout::END_PATH;
use super::pace::RateLimit;
use super::{DIGEST_VERSION, Discard, LAST_ZXID_LEN, MAGIC, SEAL_LEN, SnapshotError, SnapshotInfo};
use crate::disk::storage::fs::{At, DiskFile, Fs};
use crate::disk::storage::{Compression, LoadError, NodeStat, SnapshotDigest, SnapshotSink};

/// Size of one read.
const WINDOW: usize = 1 << 20;
/// Maximum length of a path, ACL ID or node data, regardless of the writer's `jute.maxbuffer`.
const VALUE_MAX: usize = 1 << 30;
/// Maximum size of the sections after the nodes. Valid ones take a few dozen bytes.
const TAIL_MAX: usize = 4 << 10;
/// The smallest snapshot: header, no sessions, no ACLs, no nodes, seal.
const LEN_MIN: u64 = 16 + 4 + 4 + 5 + SEAL_LEN as u64;

/// Minimum file size for which a read-ahead thread pays off.
const AHEAD_MIN: u64 = 1 << 20;

/// Reads a snapshot into `sink` and checks every seal. The nodes of a large one are read on a second thread, ahead of
/// the sink.
///
/// `stream_bytes_max` limits the decompressed size, to guard against decompression bombs. The default is 1
/// GiB plus 256 times the file size. The reader uses about 2 MiB, or a few times the largest node if that is
/// more.
///
/// After an error the sink is incomplete and must be dropped.
pub fn read_snapshot(
    fs: &dyn Fs,
    path: &Path,
    compression: Compression,
    stream_bytes_max: Option<u64>,
    sink: &mut impl SnapshotSink,
) -> Result<SnapshotInfo, SnapshotError> {
    let file = fs.open(path).at("open", path)?;
    let (mut stream, size) = Stream::new(file, path, compression, stream_bytes_max, RateLimit::new(None))?;
    stream.snapshot(size, sink, if size < AHEAD_MIN { Stream::nodes } else { ahead::nodes })
}

/// Reads and discards a snapshot at a limited rate. Errors name it as `path`.
pub(super) fn read_paced(
    file: Box<dyn DiskFile>,
    path: &Path,
    compression: Compression,
    pace: RateLimit,
    cancelled: &dyn Fn() -> bool,
) -> Result<SnapshotInfo, SnapshotError> {
    let (mut stream, size) = Stream::new(file, path, compression, None, pace)?;
    stream.snapshot(size, &mut Discard { cancelled }, Stream::nodes)
}

/// Detects a torn or truncated file from its last bytes, without loading it.
fn check_ends(file: &dyn DiskFile, size: u64, path: &Path) -> Result<(), SnapshotError> {
    let damaged = |offset, reason: &str| SnapshotError::Damaged {
        path: path.to_owned(),
        offset,
        reason: reason.to_owned(),
    };
    if size < LEN_MIN {
        return Err(damaged(size, "shorter than the smallest snapshot"));
    }
    let mut end = [0; 5];
    file.read_full_at(&mut end, size - 5).at("read", path)?;
    if end != *b"\0\0\0\x01/" {
        return Err(damaged(size - 5, "the end marker is missing; the file is probably truncated"));
    }
    Ok(())
}

struct FileInput {
    file: Box<dyn DiskFile>,
    offset: u64,
    pace: RateLimit,
}

impl Read for FileInput {
    fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        let n = self.file.read_at(buf, self.offset)?;
        self.offset += n as u64;
        self.pace.wait(self.offset);
        Ok(n)
    }
}

/// A node borrowed from the stream.
pub(super) struct Node<'s> {
    /// Offset of the node in the stream.
    pub(super) offset: u64,
    pub(super) path: Cow<'s, str>,
    pub(super) data: Option<&'s [u8]>,
    pub(super) acl_id: i64,
    pub(super) stat: NodeStat,
}

/// Parser over the decompressed file.
pub(super) struct Stream<'a> {
    pub(super) path: &'a Path,
    source: Box<dyn Read + Send + 'a>,
    limit: u64,
    window: Vec<u8>,
    /// Next byte to parse, in the window.
    pos: usize,
    /// End of the valid bytes in the window.
    end: usize,
    /// Offset of the window's start in the stream.
    offset: u64,
    /// Bytes of the window already added to the checksum; at most `pos`.
    summed: usize,
    adler: Adler32,
}

impl<'a> Stream<'a> {
    /// Returns the stream and the size of a file.
    fn new(
        file: Box<dyn DiskFile>,
        path: &'a Path,
        compression: Compression,
        stream_bytes_max: Option<u64>,
        pace: RateLimit,
    ) -> Result<(Self, u64), SnapshotError> {
        let size = file.size().at("read", path)?;
        if compression == Compression::None {
            check_ends(&*file, size, path)?;
        }
        let limit = stream_bytes_max.unwrap_or_else(|| size.saturating_mul(256).saturating_add(1 << 30));
        let input = FileInput { file, offset: 0, pace };
        let source = match compression {
            // The window is the buffer.
            Compression::None => Box::new(input) as Box<dyn Read + Send>,
            _ => super::compress::decompress(compression, BufReader::with_capacity(128 << 10, input)),
        };
        let window = usize::try_from(size).unwrap_or(WINDOW).clamp(4 << 10, WINDOW);
        let stream = Stream {
            path,
            source,
            limit,
            window: vec![0; window],
            pos: 0,
            end: 0,
            offset: 0,
            summed: 0,
            adler: Adler32::new(),
        };
        Ok((stream, size))
    }

    /// Reads the whole snapshot. `nodes` reads the node section and returns the node count.
    fn snapshot<S: SnapshotSink>(
        &mut self,
        size: u64,
        sink: &mut S,
        nodes: impl FnOnce(&mut Self, &mut S) -> Result<u64, SnapshotError>,
    ) -> Result<SnapshotInfo, SnapshotError> {
        if self.array::<4>()? != MAGIC {
            return Err(self.damaged("not a snapshot: wrong magic number"));
        }
        // Ignore version and dbid, as Apache does.
        self.array::<12>()?;
        sink.begin(size);
        let sessions = self.sessions(sink)?;
        self.acl_table(sink)?;
        let nodes = nodes(self, sink)?;
        self.seal()?;
        let (digest, last_zxid) = self.tail()?;
        Ok(SnapshotInfo { digest, last_zxid, nodes, sessions, bytes: self.position() })
    }

    fn sessions(&mut self, sink: &mut impl SnapshotSink) -> Result<u64, SnapshotError> {
        let count = self.count("sessions")?;
        for _ in 0..count {
            let (id, timeout_ms) = (self.i64()?, self.i32()?);
            sink.session(id, timeout_ms);
        }
        Ok(count.into())
    }

    fn acl_table(&mut self, sink: &mut impl SnapshotSink) -> Result<(), SnapshotError> {
        for _ in 0..self.count("ACL table entries")? {
            let id = self.i64()?;
            let mut acl = Vec::new();
            for _ in 0..self.count("ACL entries")? {
                let perms = Perms(self.i32()?);
                let (scheme, id) = (self.string()?, self.string()?);
                acl.push(Acl { perms, scheme: scheme.map(Into::into), id: id.map(Into::into) });
            }
            sink.acl(id, acl);
        }
        Ok(())
    }

    fn nodes(&mut self, sink: &mut impl SnapshotSink) -> Result<u64, SnapshotError> {
        let (file, mut nodes) = (self.path, 0);
        while let Some(Node { offset, path, data, acl_id, stat }) = self.node()? {
            sink.node(&path, data, acl_id, &stat).map_err(|source| refused(file, offset, source))?;
            nodes += 1;
        }
        Ok(nodes)
    }

    /// The next node, or `None` after the last.
    pub(super) fn node(&mut self) -> Result<Option<Node<'_>>, SnapshotError> {
        let Some(path_len) = self.peek_len(0)? else { return Err(self.damaged("a node without path")) };
        let path_end = 4 + path_len;
        if self.peek(path_end)?[4..] == *END_PATH {
            self.pos += path_end;
            return Ok(None);
        }
        let data_len = self.peek_len(path_end)?;
        let data_end = path_end + 4 + data_len.unwrap_or(0);
        let len = data_end + 8 + NodeStat::LEN;
        self.peek(len)?;
        let (offset, start) = (self.position(), self.pos);
        self.pos += len;
        let node = &self.window[start..self.pos];
        Ok(Some(Node {
            offset,
            path: decode_string(&node[4..path_end]),
            data: data_len.map(|_| &node[path_end + 4..data_end]),
            acl_id: i64::from_be_bytes(fixed(&node[data_end..data_end + 8])),
            stat: NodeStat::decode(&fixed(&node[data_end + 8..])),
        }))
    }

    /// Reads the sections after seal 1. They have no tags, so their length identifies them.
    fn tail(&mut self) -> Result<(Option<SnapshotDigest>, Option<Zxid>), SnapshotError> {
        let left = self.read_to_end()?;
        if left == 0 {
            return Ok((None, None));
        }
        let digest = if left == LAST_ZXID_LEN { None } else { self.digest()? };
        let last_zxid = match self.end - self.pos {
            0 => None,
            LAST_ZXID_LEN => {
                let zxid = Zxid(self.i64()?);
                self.seal()?;
                Some(zxid)
            }
            _ => return Err(self.damaged("unknown section at the end")),
        };
        Ok((digest, last_zxid))
    }

    fn digest(&mut self) -> Result<Option<SnapshotDigest>, SnapshotError> {
        let (zxid, version) = (Zxid(self.i64()?), self.i32()?);
        let digest = if version >= DIGEST_VERSION {
            self.i64()?
        } else {
            // Early builds of 3.6 wrote a hex string, computed by a different algorithm.
            self.string()?;
            0
        };
        self.seal()?;
        // Zxid 0: the writer had no digest, only the section.
        Ok((zxid > Zxid::ZERO).then_some(SnapshotDigest { zxid, version, digest }))
    }

    /// Compares the checksum of everything so far with the one that follows.
    fn seal(&mut self) -> Result<(), SnapshotError> {
        self.sum();
        let expected = i64::from(self.adler.finish());
        if self.i64()? != expected {
            return Err(self.damaged("checksum mismatch"));
        }
        if self.array::<5>()? != *b"\0\0\0\x01/" {
            return Err(self.damaged("the checksum is not followed by its end mark"));
        }
        Ok(())
    }

    fn count(&mut self, of: &str) -> Result<u32, SnapshotError> {
        u32::try_from(self.i32()?).map_err(|_| self.damaged(format!("negative number of {of}")))
    }

    fn string(&mut self) -> Result<Option<String>, SnapshotError> {
        let Some(len) = self.peek_len(0)? else {
            self.pos += 4;
            return Ok(None);
        };
        let string = decode_string(&self.peek(4 + len)?[4..]).into_owned();
        self.pos += 4 + len;
        Ok(Some(string))
    }

    fn i32(&mut self) -> Result<i32, SnapshotError> {
        self.array().map(i32::from_be_bytes)
    }

    fn i64(&mut self) -> Result<i64, SnapshotError> {
        self.array().map(i64::from_be_bytes)
    }

    fn array<const N: usize>(&mut self) -> Result<[u8; N], SnapshotError> {
        let array = fixed(self.peek(N)?);
        self.pos += N;
        Ok(array)
    }

    /// The length prefix `at` bytes ahead; `None` for null.
    fn peek_len(&mut self, at: usize) -> Result<Option<usize>, SnapshotError> {
        match i32::from_be_bytes(fixed(&self.peek(at + 4)?[at..])) {
            -1 => Ok(None),
            len => match usize::try_from(len) {
                Ok(len) if len <= VALUE_MAX => Ok(Some(len)),
                _ => Err(self.damaged(format!("implausible length {len}"))),
            },
        }
    }

    /// The next `n` bytes, without consuming them.
    fn peek(&mut self, n: usize) -> Result<&[u8], SnapshotError> {
        if self.end - self.pos < n {
            self.fill(n)?;
        }
        Ok(&self.window[self.pos..self.pos + n])
    }

    #[cold]
    fn fill(&mut self, n: usize) -> Result<(), SnapshotError> {
        self.sum();
        self.window.copy_within(self.pos..self.end, 0);
        self.offset += self.pos as u64;
        self.end -= self.pos;
        (self.pos, self.summed) = (0, 0);
        while self.end < n {
            if self.end == self.window.len() {
                // Grow with the bytes actually read, not with an untrusted length.
                self.window.resize(self.window.len() * 2, 0);
            }
            if self.read_more()? == 0 {
                self.pos = self.end;
                return Err(self.damaged("unexpected end of file"));
            }
        }
        Ok(())
    }

    /// Brings the rest of the stream into the window and returns its length.
    fn read_to_end(&mut self) -> Result<usize, SnapshotError> {
        while self.end - self.pos <= TAIL_MAX {
            if self.end == self.window.len() {
                self.window.resize(self.window.len() + TAIL_MAX, 0);
            }
            if self.read_more()? == 0 {
                return Ok(self.end - self.pos);
            }
        }
        Err(self.damaged("trailing data after the last section"))
    }

    fn read_more(&mut self) -> Result<usize, SnapshotError> {
        use io::ErrorKind::{Interrupted, InvalidData, InvalidInput, Other, UnexpectedEof};
        let n = loop {
            match self.source.read(&mut self.window[self.end..]) {
                Ok(n) => break n,
                Err(e) if e.kind() == Interrupted => {}
                // The decompressors report bad input with these kinds; disk errors have others.
                Err(e) if [InvalidData, InvalidInput, UnexpectedEof, Other].contains(&e.kind()) => {
                    return Err(self.damaged(format!("bad compressed data: {e}")));
                }
                Err(e) => return Err(Err::<(), _>(e).at("read", self.path).unwrap_err().into()),
            }
        };
        self.end += n;
        if self.offset + self.end as u64 > self.limit {
            return Err(SnapshotError::TooLarge { path: self.path.to_owned(), limit: self.limit });
        }
        Ok(n)
    }

    /// Brings the checksum up to the parse position.
    fn sum(&mut self) {
        self.adler.write(&self.window[self.summed..self.pos]);
        self.summed = self.pos;
    }

    fn position(&self) -> u64 {
        self.offset + self.pos as u64
    }

    fn damaged(&self, reason: impl Into<String>) -> SnapshotError {
        SnapshotError::Damaged { path: self.path.to_owned(), offset: self.position(), reason: reason.into() }
    }
}

/// The error for a node that the sink rejected.
pub(super) fn refused(path: &Path, offset: u64, source: LoadError) -> SnapshotError {
    SnapshotError::Refused { path: path.to_owned(), offset, source }
}

fn fixed<const N: usize>(bytes: &[u8]) -> [u8; N] {
    let mut array = [0; N];
    array.copy_from_slice(&bytes[..N]);
    array
}
