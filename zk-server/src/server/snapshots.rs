//! The thread that writes snapshots and purges old files.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, SyncSender, channel, sync_channel};
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use crate::admin::metrics::{Counter, Recorder, Summary};
use crate::config::ServerConfig;
use crate::replica::Shared;
use crate::storage::{DataDirs, Purger, SnapshotOptions};
use crate::tree::SnapshotPin;
use crate::tree_file::{Written, write_snapshot};

/// Sends requests to the snapshot thread.
#[derive(Debug, Clone)]
pub(super) struct SnapshotQueue {
    to: Option<SyncSender<Request>>,
    /// A snapshot is queued or being written.
    busy: Arc<AtomicBool>,
    /// Administrators that wait for the next snapshot. Periodic snapshots yield to them.
    pub(super) waiting: usize,
    stopping: Arc<AtomicBool>,
    gate: Arc<SnapshotGate>,
}

/// A snapshot request. It is dropped if the history has been truncated or replaced since.
pub(super) struct Request {
    pin: Arc<SnapshotPin>,
    history: u64,
    /// Receives a message once the snapshot exists; dropped on failure.
    notify: Option<Sender<()>>,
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
    pub(super) fn new(stopping: Arc<AtomicBool>, gate: Arc<SnapshotGate>) -> (Self, Receiver<Request>) {
        let (sender, receiver) = sync_channel(1);
        (SnapshotQueue { to: Some(sender), busy: Arc::default(), waiting: 0, stopping, gate }, receiver)
    }

    /// A queue that rejects all requests, for an in-memory server.
    pub(super) fn none() -> Self {
        SnapshotQueue {
            to: None,
            busy: Arc::default(),
            waiting: 0,
            stopping: Arc::default(),
            gate: Arc::default(),
        }
    }

    /// Cancels the current snapshot and lets the thread exit.
    pub(super) fn close(&mut self) {
        self.stopping.store(true, Ordering::Relaxed);
        self.to = None;
    }

    /// Whether a request would start at once. Requests never wait: the snapshot would be stale, and its pin
    /// would retain every node changed in the meantime.
    pub(super) fn is_ready(&self) -> bool {
        self.to.is_some() && !self.busy.load(Ordering::Relaxed)
    }

    /// Whether only a snapshot in progress prevents a request.
    pub(super) fn is_busy(&self) -> bool {
        self.to.is_some() && !self.is_ready()
    }

    /// Requests a snapshot. Returns `false` unless [`SnapshotQueue::is_ready`].
    pub(super) fn request(&self, pin: Arc<SnapshotPin>) -> bool {
        self.send(pin, None)
    }

    /// Like [`SnapshotQueue::request`], and returns a channel that signals completion.
    pub(super) fn request_and_notify(&self, pin: Arc<SnapshotPin>) -> Option<Receiver<()>> {
        let (notify, written) = channel();
        self.send(pin, Some(notify)).then_some(written)
    }

    fn send(&self, pin: Arc<SnapshotPin>, notify: Option<Sender<()>>) -> bool {
        let Some(queue) = self.to.as_ref().filter(|_| self.is_ready()) else { return false };
        self.busy.store(true, Ordering::Relaxed);
        let history = self.gate.history.load(Ordering::Relaxed);
        queue.try_send(Request { pin, history, notify, _busy: Busy(self.busy.clone()) }).is_ok()
    }
}

/// Excludes snapshot writing while the history on disk is truncated or replaced.
#[derive(Debug, Default)]
pub(super) struct SnapshotGate {
    cancel: AtomicBool,
    history: AtomicU64,
    writing: Mutex<()>,
}

impl SnapshotGate {
    /// Cancels any snapshot in progress and runs `change` before the next can start.
    pub(super) fn exclusive<T>(&self, change: impl FnOnce() -> T) -> T {
        self.cancel.store(true, Ordering::Relaxed);
        let _guard = self.writing.lock();
        self.cancel.store(false, Ordering::Relaxed);
        self.history.fetch_add(1, Ordering::Relaxed);
        change()
    }
}

/// The state of the snapshot thread.
pub(super) struct Snapshots {
    pub(super) shared: Arc<Shared>,
    pub(super) dirs: DataDirs,
    pub(super) options: SnapshotOptions,
    /// Whether snapshots carry the tree's digest.
    pub(super) digest: bool,
    pub(super) purger: Option<PurgeSchedule>,
    pub(super) recorder: Recorder,
    pub(super) stopping: Arc<AtomicBool>,
    pub(super) gate: Arc<SnapshotGate>,
}

impl Snapshots {
    /// Runs until every [`SnapshotQueue`] is closed or dropped.
    pub(super) fn run(mut self, requests: &Receiver<Request>) {
        loop {
            let request = match &self.purger {
                Some(schedule) => requests.recv_timeout(schedule.remaining()),
                None => requests.recv().map_err(|_| RecvTimeoutError::Disconnected),
            };
            match request {
                Ok(request) => self.write(&request),
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => return,
            }
            if let Some(schedule) = &mut self.purger {
                schedule.purge_if_due();
            }
        }
    }

    fn write(&self, Request { pin, history, notify, .. }: &Request) {
        let begun = Instant::now();
        let _writing = self.gate.writing.lock();
        if self.gate.history.load(Ordering::Relaxed) != *history {
            return;
        }
        let cancelled = || self.stopping.load(Ordering::Relaxed) || self.gate.cancel.load(Ordering::Relaxed);
        match write_snapshot(&self.shared, &self.dirs, &self.options, self.digest, pin, &cancelled) {
            Ok(Written::New) => {
                let took = begun.elapsed();
                tracing::info!(zxid = %pin.zxid, ms = took.as_millis() as u64, "snapshot written");
                self.recorder.summary(Summary::SnapshotTime, took.as_micros() as u64);
            }
            Ok(Written::AlreadyExists) => {}
            Ok(Written::Cancelled) => return,
            Err(error) => {
                // No data is lost: the log has every transaction, and the next snapshot may succeed.
                tracing::error!(zxid = %pin.zxid, %error, "snapshot failed");
                self.recorder.count(Counter::SnapshotErrorCount);
                return;
            }
        }
        if let Some(notify) = notify {
            // The requester may have gone.
            let _ = notify.send(());
        }
    }
}

/// Runs a purge once per `autopurge.purgeInterval`.
pub(super) struct PurgeSchedule {
    purger: Purger,
    interval: Duration,
    /// The start of the current interval; `None` if a purge is due at startup.
    since: Option<Instant>,
}

impl PurgeSchedule {
    /// `None` if purging is off. A configured purge first runs at startup, as in Apache. One that is on only by
    /// default waits for an interval, because an operator who comes from Apache does not expect it.
    pub(super) fn new(config: &ServerConfig, dirs: &DataDirs) -> Option<Self> {
        let interval = Duration::from_millis(config.autopurge.purge_interval_ms?);
        let retain = config.autopurge.snap_retain_count as usize;
        let since = (!config.autopurge_explicit).then(Instant::now);
        Some(PurgeSchedule { purger: Purger::new(dirs.clone(), retain), interval, since })
    }

    /// Warns if purging is on only by default.
    pub(super) fn warn_if_default(config: &ServerConfig) {
        if let Some(interval_ms) = config.autopurge.purge_interval_ms.filter(|_| !config.autopurge_explicit) {
            tracing::warn!(
                "autopurge.purgeInterval is not set: unlike Apache, this server purges by default. In {} minutes it \
                 deletes all but the newest {} snapshots and their logs; set the key to 0 to keep them",
                interval_ms / 60_000,
                config.autopurge.snap_retain_count
            );
        }
    }

    fn remaining(&self) -> Duration {
        self.since.map_or(Duration::ZERO, |since| self.interval.saturating_sub(since.elapsed()))
    }

    fn purge_if_due(&mut self) {
        if self.remaining().is_zero() {
            if let Err(error) = self.purger.purge() {
                tracing::error!(%error, "purge failed");
            }
            self.since = Some(Instant::now());
        }
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use zk_proto::Zxid;

    use super::*;
    use crate::admin::metrics::Metrics;
    use crate::storage::sim::SimDisk;
    use crate::tree::Tree;

    /// Runs the thread over six existing snapshots and four requests. Returns how many snapshots remain.
    fn remaining_snapshots(explicit: bool) -> usize {
        let dirs = DataDirs::open(Arc::new(SimDisk::new()), Path::new("/data"), None, true).unwrap();
        let (mut config, _) = ServerConfig::dev(Path::new("/data"), 0, &Default::default(), false).unwrap();
        config.autopurge_explicit = explicit;
        let mut tree = Tree::new(0);
        let (queue, requests) = channel();
        for zxid in 1..=10 {
            tree.set_last_zxid(Zxid(zxid));
            if zxid <= 6 {
                tree = crate::tree_file::write_tree(tree, &dirs).unwrap();
            } else {
                queue
                    .send(Request { pin: tree.pin(), history: 0, notify: None, _busy: Busy(Arc::default()) })
                    .unwrap();
            }
        }
        drop(queue);
        let snapshots = Snapshots {
            shared: Arc::new(Shared::new(tree)),
            dirs: dirs.clone(),
            options: SnapshotOptions::default(),
            digest: true,
            purger: PurgeSchedule::new(&config, &dirs),
            recorder: Metrics::default().recorder(),
            stopping: Arc::default(),
            gate: Arc::default(),
        };
        snapshots.run(&requests);
        dirs.fs().list(dirs.data()).unwrap().len()
    }

    #[test]
    fn a_configured_purge_runs_at_startup_and_not_after_each_snapshot() {
        assert_eq!(remaining_snapshots(true), 5 + 3);
    }

    #[test]
    fn the_default_purge_waits_for_one_interval() {
        assert_eq!(remaining_snapshots(false), 10);
    }
}
