//! The thread that writes snapshots.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, Sender, SyncSender, channel, sync_channel};
use std::time::Instant;

use parking_lot::Mutex;

use super::space::SpaceMonitor;
use crate::disk::storage::{DataDirs, FlushHandle, SnapshotError, SnapshotOptions};
use crate::disk::tree_file::{Written, write_snapshot};
use crate::engine::replica::Shared;
use crate::engine::tree::SnapshotPin;
use crate::model::metrics::{Counter, Recorder, Summary};

/// Sends requests to the snapshot thread.
#[derive(Debug, Clone, Default)]
pub(crate) struct SnapshotQueue {
    to: Option<SyncSender<Request>>,
    /// A snapshot is queued or being written.
    busy: Arc<AtomicBool>,
    /// Administrators that wait for the next snapshot. Periodic snapshots yield to them.
    pub(crate) waiting: usize,
    stopping: Arc<AtomicBool>,
    gate: Arc<SnapshotGate>,
}

/// A snapshot request. It is dropped if the history has been truncated or replaced since.
pub(crate) struct Request {
    pin: Arc<SnapshotPin>,
    history: u64,
    /// Receives whether the snapshot exists; dropped if it is cancelled.
    notify: Option<Sender<bool>>,
    _busy: Busy,
}

/// Blocks further requests until dropped.
struct Busy(Arc<AtomicBool>);

impl Drop for Busy {
    fn drop(&mut self) {
        self.0.store(false, Ordering::Relaxed);
    }
}

impl SnapshotQueue {
    /// A queue for [`Snapshots::run`]. Setting `stopping` cancels the snapshot being written.
    pub(crate) fn new(stopping: Arc<AtomicBool>, gate: Arc<SnapshotGate>) -> (Self, Receiver<Request>) {
        let (sender, receiver) = sync_channel(1);
        (SnapshotQueue { to: Some(sender), busy: Arc::default(), waiting: 0, stopping, gate }, receiver)
    }

    /// A queue that rejects all requests, for an in-memory server.
    pub(crate) fn none() -> Self {
        SnapshotQueue::default()
    }

    /// Cancels the current snapshot and lets the thread exit.
    pub(crate) fn close(&mut self) {
        self.stopping.store(true, Ordering::Relaxed);
        self.to = None;
    }

    /// Whether a request would start at once. Requests never wait: the snapshot would be stale, and its pin
    /// would retain every node changed in the meantime.
    pub(crate) fn is_ready(&self) -> bool {
        self.to.is_some() && !self.busy.load(Ordering::Relaxed)
    }

    #[cfg(test)]
    pub(crate) fn gate(&self) -> Arc<SnapshotGate> {
        self.gate.clone()
    }

    /// Whether only a snapshot in progress prevents a request.
    pub(crate) fn is_busy(&self) -> bool {
        self.to.is_some() && !self.is_ready()
    }

    /// Requests a snapshot. Returns `false` unless [`SnapshotQueue::is_ready`].
    pub(crate) fn request(&self, pin: Arc<SnapshotPin>) -> bool {
        self.send(pin, None)
    }

    /// Like [`SnapshotQueue::request`], and returns a channel that signals completion.
    pub(crate) fn request_and_notify(&self, pin: Arc<SnapshotPin>) -> Option<Receiver<bool>> {
        let (notify, written) = channel();
        self.send(pin, Some(notify)).then_some(written)
    }

    fn send(&self, pin: Arc<SnapshotPin>, notify: Option<Sender<bool>>) -> bool {
        let Some(queue) = self.to.as_ref().filter(|_| self.is_ready()) else { return false };
        self.busy.store(true, Ordering::Relaxed);
        let history = self.gate.history.load(Ordering::Relaxed);
        queue.try_send(Request { pin, history, notify, _busy: Busy(self.busy.clone()) }).is_ok()
    }
}

/// Excludes snapshot writing while the history on disk is truncated or replaced.
#[derive(Debug, Default)]
pub(crate) struct SnapshotGate {
    cancel: AtomicBool,
    history: AtomicU64,
    writing: Mutex<()>,
}

impl SnapshotGate {
    /// Cancels any snapshot in progress and runs `change` before the next can start.
    pub(crate) fn exclusive<T>(&self, change: impl FnOnce() -> T) -> T {
        self.cancel.store(true, Ordering::Relaxed);
        let _guard = self.writing.lock();
        self.cancel.store(false, Ordering::Relaxed);
        self.history.fetch_add(1, Ordering::Relaxed);
        change()
    }
}

/// The purges that return the space which a snapshot borrows.
pub(crate) trait Purging: Send + Sync {
    /// Purges ahead of the schedule if space is short. Returns `false` if that fails.
    fn make_room(&self) -> bool;
}

/// The state of the snapshot thread.
pub(crate) struct Snapshots {
    pub(crate) shared: Arc<Shared>,
    pub(crate) dirs: DataDirs,
    pub(crate) options: SnapshotOptions,
    /// Whether snapshots carry the tree's digest.
    pub(crate) digest: bool,
    /// Whether the engine reloads a tree that has changed in memory, as a member's does.
    pub(crate) reloads_tree: bool,
    pub(crate) space: Arc<SpaceMonitor>,
    pub(crate) purging: Arc<dyn Purging>,
    pub(crate) log: FlushHandle,
    pub(crate) recorder: Recorder,
    pub(crate) stopping: Arc<AtomicBool>,
    pub(crate) gate: Arc<SnapshotGate>,
}

impl Snapshots {
    /// Runs until every [`SnapshotQueue`] is closed or dropped, or only a restart can repair the tree.
    pub(crate) fn run(self, requests: &Receiver<Request>) -> io::Result<()> {
        for Request { pin, history, notify, _busy: busy } in requests {
            let begin = || self.space.begin_snapshot();
            let space = begin().or_else(|| {
                self.purging.make_room();
                begin()
            });
            let exists = match &space {
                Some(_) => self.write(&pin, history),
                None => {
                    tracing::error!(zxid = %pin.zxid, "snapshot skipped: the disk has no room for it");
                    Some(false)
                }
            };
            drop(pin);
            match exists {
                // What it has made obsolete refills the reserve.
                Some(true) => _ = self.purging.make_room(),
                Some(false) => self.recorder.count(Counter::SnapshotErrorCount),
                None => {}
            }
            drop((space, busy));
            if let Some((notify, exists)) = notify.zip(exists) {
                // The requester may have gone.
                let _ = notify.send(exists);
            }
            if !self.reloads_tree && self.shared.tree.read().is_corrupt() {
                return Err(io::Error::other(SnapshotError::ChangedInMemory));
            }
        }
        Ok(())
    }

    /// Returns whether the snapshot exists now, or `None` if it was cancelled.
    fn write(&self, pin: &SnapshotPin, history: u64) -> Option<bool> {
        let begun = Instant::now();
        let writing = self.gate.writing.lock();
        if self.gate.history.load(Ordering::Relaxed) != history {
            return None;
        }
        let cancelled = || self.stopping.load(Ordering::Relaxed) || self.gate.cancel.load(Ordering::Relaxed);
        match write_snapshot(&self.shared, &self.dirs, &self.options, self.digest, pin, &cancelled) {
            Ok(Written::New) => {
                let took = begun.elapsed();
                tracing::info!(zxid = %pin.zxid, ms = took.as_millis() as u64, "snapshot written");
                self.recorder.summary(Summary::SnapshotTime, took.as_micros() as u64);
                self.space.calibrate(pin.encoded_size());
                drop(writing);
                self.log.note_snapshot();
                Some(true)
            }
            Ok(Written::AlreadyExists) => Some(true),
            Ok(Written::Cancelled) => None,
            Err(error) => {
                // No data is lost: the log has every transaction, and the next snapshot may succeed.
                tracing::error!(zxid = %pin.zxid, %error, "snapshot failed");
                Some(false)
            }
        }
    }
}
