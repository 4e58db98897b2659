//! Streams a snapshot into a connection's output from a helper thread.

use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use super::shared::{Command, Shared};
use super::socket::PeerSocket;
use crate::engine::replica;
use crate::engine::tree::SnapshotPin;
use crate::net::tree_stream::SnapStreamEncoder;

/// Bytes handed to the connection at a time.
const CHUNK_BYTES: usize = 64 << 10;

/// Writes a snapshot.
pub(super) type Source = Box<dyn FnOnce(&mut dyn io::Write) -> io::Result<()> + Send>;

/// Encodes a pinned tree for [`super::PeerHandle::stream_snapshot`]. The tree is locked for one chunk at a time, and
/// never while waiting for the peer.
pub fn tree_source(
    shared: Arc<replica::Shared>,
    pin: Arc<SnapshotPin>,
) -> impl FnOnce(&mut dyn io::Write) -> io::Result<()> + Send + 'static {
    move |out| {
        let mut encoder = SnapStreamEncoder::new(pin.clone());
        let mut piece = Vec::new();
        loop {
            let tree = shared.tree.read();
            if !tree.has_pin(&pin) {
                return Err(io::Error::other("it was abandoned"));
            }
            let more = encoder.next(&tree, &mut piece);
            drop(tree);
            out.write_all(&piece)?;
            piece.clear();
            if !more {
                return Ok(());
            }
        }
    }
}

/// Starts sending a snapshot after the current output.
pub(super) fn stream(shared: &Arc<Shared>, socket: Arc<PeerSocket>, source: Source) {
    // Reserve the position before the thread starts, so that later output follows the snapshot.
    let Some(id) = socket.begin_snapshot() else { return };
    let conn = socket.conn;
    let sink = Sink { shared: shared.clone(), socket, id, chunk: Vec::new() };
    let spawned = std::thread::Builder::new().name("zk-peer-snap".into()).spawn(move || run(sink, source));
    if let Err(error) = spawned {
        shared.command(Command::Close { conn, reason: format!("cannot start a thread: {error}") });
    }
}

fn run(mut sink: Sink, source: Source) {
    let made = catch_unwind(AssertUnwindSafe(|| source(&mut sink).and_then(|()| sink.complete())));
    let reason = match made {
        Ok(Ok(())) => return,
        Ok(Err(error)) => format!("cannot send the snapshot: {error}"),
        Err(_) => "cannot send the snapshot: its source panicked".into(),
    };
    // Has no effect if the connection is already closed.
    sink.shared.command(Command::Close { conn: sink.socket.conn, reason });
}

/// The writer passed to the source.
struct Sink {
    shared: Arc<Shared>,
    socket: Arc<PeerSocket>,
    id: u64,
    chunk: Vec<u8>,
}

impl Sink {
    fn hand_over(&mut self) -> io::Result<()> {
        if self.chunk.is_empty() {
            return Ok(());
        }
        let chunk = std::mem::take(&mut self.chunk);
        let written = self.socket.extend_snapshot(self.id, chunk)?;
        self.shared.after_writing(&self.socket, written);
        Ok(())
    }

    fn complete(&mut self) -> io::Result<()> {
        self.hand_over()?;
        let written = self.socket.complete_snapshot(self.id)?;
        self.shared.after_writing(&self.socket, written);
        Ok(())
    }
}

impl io::Write for Sink {
    fn write(&mut self, buf: &[u8]) -> io::Result<usize> {
        self.chunk.reserve_exact(CHUNK_BYTES - self.chunk.len());
        let taken = buf.len().min(CHUNK_BYTES - self.chunk.len());
        self.chunk.extend_from_slice(&buf[..taken]);
        if self.chunk.len() == CHUNK_BYTES {
            self.hand_over()?;
        }
        Ok(taken)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.hand_over()
    }
}
