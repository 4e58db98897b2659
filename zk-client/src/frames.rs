//! Splits received bytes into frames, and exchanges single frames during connection setup.

use std::io;

use bytes::{Buf, Bytes, BytesMut};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use zk_proto::{Reader, ReplyHeader, Request, RequestHeader};

use crate::error::TlsError;
use crate::transport::Transport;

/// Minimum growth of the receive buffer.
const READ_BYTES: usize = 16 * 1024;

/// A frame length that is negative or above the limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("frame of {length} bytes, limit {max}")]
pub(crate) struct BadLength {
    length: i64,
    max: usize,
}

impl BadLength {
    /// Names the protocol whose first bytes were mistaken for a length.
    fn explain(self) -> io::Error {
        match (self.length as i32).to_be_bytes() {
            [0x15, 0x03, ..] => io::Error::other(TlsError::Required),
            [b'H', b'T', b'T', b'P'] => io::Error::other("this is an HTTP port, not a ZooKeeper client port"),
            text if text.iter().all(|byte| byte.is_ascii_graphic() || *byte == b' ') => io::Error::other(
                format!("not a ZooKeeper client port: the reply starts with \"{}\"", text.escape_ascii()),
            ),
            _ => io::Error::other(self),
        }
    }
}

/// A frame received on an established connection.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Incoming {
    Frame(Bytes),
    /// A frame above the limit. Only its reply header is retained.
    Oversized {
        header: Bytes,
        bytes: usize,
    },
}

/// A receive buffer that yields frames without copying.
#[derive(Debug)]
pub(crate) struct Frames {
    buffer: BytesMut,
    max: usize,
    /// Bytes of an oversized frame that are still to be discarded.
    skip: usize,
}

impl Frames {
    /// A buffer for frames of up to `max` bytes.
    pub(crate) fn new(max: usize) -> Self {
        Frames { buffer: BytesMut::new(), max, skip: 0 }
    }

    /// Changes the frame size limit.
    pub(crate) fn set_max(&mut self, max: usize) {
        self.max = max;
    }

    /// Returns the buffer to read into. It grows with the bytes actually received, so a length prefix alone
    /// allocates nothing.
    pub(crate) fn space(&mut self) -> &mut BytesMut {
        if self.buffer.capacity() - self.buffer.len() < READ_BYTES / 4 {
            self.buffer.reserve(self.buffer.len().clamp(READ_BYTES, 4 * 1024 * 1024));
        }
        &mut self.buffer
    }

    /// Like [`next`](Self::next), but discards the body of an oversized frame instead of failing.
    pub(crate) fn next_reply(&mut self) -> Result<Option<Incoming>, BadLength> {
        let skipped = self.skip.min(self.buffer.len());
        self.buffer.advance(skipped);
        self.skip -= skipped;
        let error = match self.next() {
            Ok(frame) => return Ok(frame.map(Incoming::Frame)),
            Err(error) => error,
        };
        let bytes =
            usize::try_from(error.length).ok().filter(|&n| n >= ReplyHeader::WIRE_LEN).ok_or(error)?;
        let Some(header) = self.buffer.get(4..4 + ReplyHeader::WIRE_LEN) else { return Ok(None) };
        self.skip = 4 + bytes;
        Ok(Some(Incoming::Oversized { header: Bytes::copy_from_slice(header), bytes }))
    }

    /// Returns the next complete frame, without its length prefix.
    pub(crate) fn next(&mut self) -> Result<Option<Bytes>, BadLength> {
        let Some(prefix) = self.buffer.first_chunk::<4>() else { return Ok(None) };
        let length = i32::from_be_bytes(*prefix);
        let bad = BadLength { length: length.into(), max: self.max };
        let length = usize::try_from(length).ok().filter(|&length| length <= self.max).ok_or(bad)?;
        if self.buffer.len() < 4 + length {
            return Ok(None);
        }
        self.buffer.advance(4);
        Ok(Some(self.buffer.split_to(length).freeze()))
    }
}

/// Sends a request during connection setup, and returns the reply's header and frame.
pub(crate) async fn round_trip(
    stream: &mut dyn Transport,
    frames: &mut Frames,
    xid: i32,
    request: &Request<'_>,
) -> io::Result<(ReplyHeader, Bytes)> {
    let mut frame = Vec::new();
    zk_proto::jute::frame(&mut frame, |out| {
        RequestHeader { xid, op: request.op() as i32 }.encode(out);
        request.encode(out);
    });
    stream.write_all(&frame).await?;
    stream.flush().await?;
    let reply = next_frame(stream, frames, || io::Error::other("connection closed before the reply")).await?;
    let header = ReplyHeader::decode(&mut Reader::new(&reply)).map_err(io::Error::other)?;
    match header.xid == xid {
        true => Ok((header, reply)),
        false => Err(io::Error::other("reply with an unexpected xid")),
    }
}

/// Reads one frame. `closed` builds the error for end of stream.
pub(crate) async fn next_frame(
    stream: &mut dyn Transport,
    frames: &mut Frames,
    closed: impl FnOnce() -> io::Error,
) -> io::Result<Bytes> {
    loop {
        if let Some(frame) = frames.next().map_err(BadLength::explain)? {
            return Ok(frame);
        }
        if stream.read_buf(frames.space()).await? == 0 {
            return Err(closed());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_oversized_frame_is_skipped_for_any_chunk_size() {
        let bytes = [&[0, 0, 0, 30][..], &[7; 30], &[0, 0, 0, 1, 9]].concat();
        for piece in 1..=bytes.len() {
            let (mut frames, mut seen) = (Frames::new(20), Vec::new());
            for part in bytes.chunks(piece) {
                frames.space().extend_from_slice(part);
                seen.extend(std::iter::from_fn(|| frames.next_reply().unwrap()));
            }
            let oversized = Incoming::Oversized { header: vec![7; 16].into(), bytes: 30 };
            assert_eq!(seen, [oversized, Incoming::Frame(vec![9].into())]);
        }
    }

    #[test]
    fn frames_are_reassembled_for_any_chunk_size() {
        let bytes = [0, 0, 0, 2, 7, 8, 0, 0, 0, 0, 0, 0, 0, 1, 9];
        for piece in 1..bytes.len() {
            let mut frames = Frames::new(10);
            let mut seen = Vec::new();
            for part in bytes.chunks(piece) {
                frames.space().extend_from_slice(part);
                while let Some(frame) = frames.next().unwrap() {
                    seen.push(frame.to_vec());
                }
            }
            assert_eq!(seen, [vec![7, 8], vec![], vec![9]]);
        }
    }

    #[test]
    fn hostile_lengths_cause_no_large_allocation() {
        for length in [-1, i32::MIN, i32::MAX, 11] {
            let mut frames = Frames::new(10);
            frames.space().extend_from_slice(&length.to_be_bytes());
            assert!(frames.next().is_err(), "{length}");
        }
        let mut frames = Frames::new(1 << 30);
        frames.space().extend_from_slice(&(1i32 << 30).to_be_bytes());
        assert_eq!(frames.next(), Ok(None));
        assert!(frames.space().capacity() <= READ_BYTES);
    }
}
