//! Block-aligned appends for direct I/O. Each write starts with the partial block left by the previous one
//! and is padded with zeros to a block boundary.
//!
//! Rewriting a partial block does not change its durable bytes, so a torn write cannot damage them.

use std::io::{self, IoSlice};

use super::aligned::{AlignedBuffer, BUFFER_MAX};
use super::fs::{BLOCK, DiskFile};

/// Initial buffer size.
const BUFFER_MIN: usize = 16 << 10;

const _: () = assert!(BUFFER_MAX.is_multiple_of(BLOCK) && BUFFER_MIN.is_multiple_of(BLOCK));

/// Rounds `len` up to whole blocks.
pub(crate) fn round_up(len: u64) -> u64 {
    len.next_multiple_of(BLOCK as u64)
}

/// Appends to one file.
#[derive(Debug)]
pub(crate) struct BlockWriter {
    buffer: AlignedBuffer,
    /// Bytes of the buffer in use.
    len: usize,
    /// File offset of the buffer; a multiple of [`BLOCK`].
    offset: u64,
}

impl BlockWriter {
    /// A writer for an empty file.
    pub(crate) fn new() -> Self {
        BlockWriter { buffer: AlignedBuffer::new(BUFFER_MIN), len: 0, offset: 0 }
    }

    /// Offset after the last byte appended.
    pub(crate) fn end(&self) -> u64 {
        self.offset + self.len as u64
    }

    /// Appends `parts` and pads the last block with zeros.
    pub(crate) fn append(&mut self, file: &dyn DiskFile, parts: &[impl AsRef<[u8]>]) -> io::Result<()> {
        self.reserve(parts.iter().map(|part| part.as_ref().len()).sum());
        for part in parts {
            let mut rest = part.as_ref();
            while !rest.is_empty() {
                let room = &mut self.buffer[self.len..];
                let (now, later) = rest.split_at(rest.len().min(room.len()));
                room[..now.len()].copy_from_slice(now);
                self.len += now.len();
                rest = later;
                if self.len == self.buffer.len() {
                    self.flush(file)?;
                }
            }
        }
        if self.len > 0 { self.flush(file) } else { Ok(()) }
    }

    /// Writes `len` zeros after the last block. `len` must be whole blocks and less than [`BUFFER_MAX`].
    pub(crate) fn write_zeros_ahead(&mut self, file: &dyn DiskFile, len: usize) -> io::Result<()> {
        self.reserve(BLOCK + len);
        let offset = round_up(self.end());
        // The first block holds the partial block that the next append rewrites.
        let zeros = &mut self.buffer[BLOCK..BLOCK + len];
        zeros.fill(0);
        file.write_if_room(&[IoSlice::new(zeros)], offset)
    }

    fn reserve(&mut self, bytes: usize) {
        let wanted = self.len.saturating_add(bytes).min(BUFFER_MAX);
        if wanted > self.buffer.len() {
            let mut buffer = AlignedBuffer::new(wanted.next_power_of_two().min(BUFFER_MAX));
            buffer[..self.len].copy_from_slice(&self.buffer[..self.len]);
            self.buffer = buffer;
        }
    }

    /// Writes the buffer and retains its last partial block.
    fn flush(&mut self, file: &dyn DiskFile) -> io::Result<()> {
        let whole = self.len.next_multiple_of(BLOCK);
        let bytes = &mut *self.buffer;
        bytes[self.len..whole].fill(0);
        file.write_at(&[IoSlice::new(&bytes[..whole])], self.offset)?;
        let full = self.len - self.len % BLOCK;
        bytes.copy_within(full..self.len, 0);
        self.len -= full;
        self.offset += full as u64;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::super::{Fs, RealFs};
    use super::*;

    #[test]
    fn a_reused_buffer_leaks_no_stale_bytes_and_padding_preserves_the_partial_block() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("log");
        let file = RealFs.create_in_blocks(&path).unwrap();
        let mut writer = BlockWriter::new();
        writer.buffer.fill(0xff);
        let mut expected = Vec::new();
        // The second padding replaces the buffer with a larger one.
        for zeros in [BLOCK, 2 * BUFFER_MIN] {
            writer.append(&*file, &[b"before"]).unwrap();
            writer.write_zeros_ahead(&*file, zeros).unwrap();
            writer.append(&*file, &[b"after"]).unwrap();
            expected.extend_from_slice(b"beforeafter");
            let mut padded = expected.clone();
            padded.resize(BLOCK + zeros, 0);
            assert!(std::fs::read(&path).unwrap() == padded);
        }
    }

    #[test]
    fn appends_of_any_size_are_written_intact() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("log");
        let file = RealFs.create_in_blocks(&path).unwrap();
        let mut writer = BlockWriter::new();
        writer.append(&*file, &[b"head of the file"]).unwrap();
        let mut expected = b"head of the file".to_vec();
        let mut rng = fastrand::Rng::with_seed(1);
        let sizes = [1, 4095 - 16, 1, 4096, 0, 5000, 65_536, 100_000, BUFFER_MAX, 3 * BUFFER_MAX + 1, 7];
        for size in sizes {
            let mut records = vec![0; size];
            rng.fill(&mut records);
            let (first, second) = records.split_at(size / 3);
            expected.extend_from_slice(&records);
            writer.append(&*file, &[first, second]).unwrap();
            assert_eq!(writer.end(), expected.len() as u64);
            let found = std::fs::read(&path).unwrap();
            assert!(found.starts_with(&expected), "after {size} bytes");
            assert_eq!(found.len() as u64, round_up(expected.len() as u64));
            assert!(found[expected.len()..].iter().all(|&b| b == 0));
        }
    }
}
