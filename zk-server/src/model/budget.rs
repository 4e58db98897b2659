//! The room that a server has left, as its threads share it.
//!
//! The replica publishes what the data takes, and `runtime` measures the process and the disks. Everything that buffers
//! for clients or peers gets a fixed part of the memory that remains. Nothing is limited until `runtime` has measured.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};

/// A size or rate without a limit.
pub(crate) const UNLIMITED: u64 = u64::MAX;

/// The memory of one session, in the tree and in the session tracker.
pub(crate) const SESSION_BYTES: u64 = 256;

/// Requests and replies up to this size never wait for memory. Pings and the operations of locks are smaller.
pub(crate) const SMALL_MESSAGE_BYTES: usize = 2 << 10;

/// What large requests may log at the start of a shortage of disk space. It may end at once, because a follower's report
/// can be out of date, and a new leader's followers synchronize one by one.
pub(crate) const DISK_ALLOWANCE_BYTES: u64 = 1 << 20;

/// Writes are slowed down so that the rest of a buffer lasts this long, but to no less than this many bytes a second.
const BUFFER_SECONDS: u64 = 4;
const BUFFER_RATE_MIN: u64 = 256 << 10;

/// A value that one thread sets and others read. It has a cache line of its own.
#[derive(Debug, Default)]
#[repr(align(64))]
pub(crate) struct Gauge(AtomicU64);

impl Gauge {
    fn new(value: u64) -> Self {
        Gauge(AtomicU64::new(value))
    }

    #[inline]
    pub(crate) fn get(&self) -> u64 {
        self.0.load(Relaxed)
    }

    pub(crate) fn set(&self, value: u64) {
        // Readers keep their cached copy of an unchanged value.
        if self.get() != value {
            self.0.store(value, Relaxed);
        }
    }

    /// Replaces a part of the value.
    pub(crate) fn change(&self, old: u64, new: u64) {
        if old != new {
            self.0.fetch_add(new.wrapping_sub(old), Relaxed);
        }
    }
}

/// A condition that one thread sets and others read.
#[derive(Debug, Default)]
pub(crate) struct Flag(AtomicBool);

impl Flag {
    pub(crate) fn get(&self) -> bool {
        self.0.load(Relaxed)
    }

    /// Returns whether that is a change.
    pub(crate) fn set(&self, value: bool) -> bool {
        self.get() != value && self.0.swap(value, Relaxed) != value
    }
}

/// The largest tree that a learner takes from a leader that has more memory.
#[derive(Debug)]
pub(crate) struct TreeCapacity {
    pub(crate) bytes: Gauge,
    /// Set before a connection is closed because its snapshot is larger.
    pub(crate) was_exceeded: Flag,
}

impl Default for TreeCapacity {
    fn default() -> Self {
        TreeCapacity { bytes: Gauge::new(UNLIMITED), was_exceeded: Flag::default() }
    }
}

/// What the log's thread reports of its work, so that a slow, a hung and a full disk can be told apart.
#[derive(Debug, Default)]
pub(crate) struct LogActivity {
    /// Counts the completed reads, writes and syncs.
    pub(crate) operations: Gauge,
    /// An operation waits because the disk is full.
    pub(crate) awaits_room: Flag,
}

#[derive(Debug)]
pub(crate) struct Budget {
    pub(crate) tree_capacity: Arc<TreeCapacity>,
    /// The memory of the tree, the watches and the sessions.
    pub(crate) data_bytes: Gauge,
    pub(crate) sessions: Gauge,
    /// What the process can allocate before its memory is exhausted.
    pub(crate) free_bytes: Gauge,
    /// The memory for all buffers.
    pub(crate) buffer_bytes: Gauge,
    /// Replies that the replica has produced and no I/O thread has taken yet.
    pub(crate) undelivered_bytes: Gauge,
    /// The same for the lists of events' recipients.
    pub(crate) recipient_bytes: Gauge,
    /// The bytes per second that the disk can log until it has freed space.
    pub(crate) disk_rate: Gauge,
    /// The bytes that may wait for the log, so that a snapshot still fits once they are written.
    pub(crate) log_room: Gauge,
    pub(crate) log_activity: Arc<LogActivity>,
    /// The bytes per second that this server's clients may write together.
    pub(crate) write_rate: Gauge,
    /// The process uses so much memory that the tree must not grow.
    pub(crate) memory_is_short: Flag,
    /// It is about to be killed.
    pub(crate) memory_is_exhausted: Flag,
    /// More log would take the space of the snapshot that is being written.
    pub(crate) disk_is_exhausted: Flag,
    /// A snapshot is complete, and the purge after it is about to return space.
    pub(crate) purge_is_pending: Flag,
    /// The disk has no room for the copy of a history that a leader is about to replace.
    pub(crate) copy_awaits_room: Flag,
    /// This server is a member that does not lead, so a leader's snapshot could replace its history.
    pub(crate) is_learner: Flag,
}

impl Default for Budget {
    fn default() -> Self {
        Budget {
            tree_capacity: Arc::default(),
            data_bytes: Gauge::default(),
            sessions: Gauge::default(),
            free_bytes: Gauge::new(UNLIMITED),
            buffer_bytes: Gauge::new(UNLIMITED),
            undelivered_bytes: Gauge::default(),
            recipient_bytes: Gauge::default(),
            disk_rate: Gauge::new(UNLIMITED),
            log_room: Gauge::new(UNLIMITED),
            log_activity: Arc::default(),
            write_rate: Gauge::new(UNLIMITED),
            memory_is_short: Flag::default(),
            memory_is_exhausted: Flag::default(),
            disk_is_exhausted: Flag::default(),
            purge_is_pending: Flag::default(),
            copy_awaits_room: Flag::default(),
            is_learner: Flag::default(),
        }
    }
}

impl Budget {
    /// For the requests, replies, events and identities of all client connections.
    #[inline]
    pub(crate) fn for_clients(&self) -> u64 {
        self.buffer_bytes.get() / 2
    }

    /// What they may take before some are disconnected. It includes half of the memory that was measured to be free.
    pub(crate) fn for_clients_max(&self) -> u64 {
        let measured = Some(self.free_bytes.get()).filter(|free| *free != UNLIMITED);
        self.for_clients() + measured.unwrap_or(0) / 2
    }

    /// What is left for the events that no I/O thread has taken yet.
    #[inline]
    pub(crate) fn for_events(&self) -> u64 {
        (self.for_clients() / 2).saturating_sub(self.recipient_bytes.get())
    }

    /// The largest reply. It leaves room for the other connections.
    pub(crate) fn reply_max(&self) -> u64 {
        self.for_clients() / 4 * 3
    }

    /// The part of [`Budget::for_clients`] for unanswered writes. It is small because the leader copies the writes of all
    /// members for each learner.
    #[inline]
    pub(crate) fn for_pending_writes(&self) -> u64 {
        self.buffer_bytes.get() / 32
    }

    /// The part of [`Budget::for_clients`] for the replies to reads that follow those writes. They are copied twice on their way.
    pub(crate) fn for_pending_replies(&self) -> u64 {
        self.buffer_bytes.get() / 16
    }

    /// For the prepared transactions that close sessions.
    #[inline]
    pub(crate) fn for_closes(&self) -> u64 {
        self.buffer_bytes.get() / 4
    }

    /// For what the learners have not received yet.
    pub(crate) fn for_learners(&self) -> u64 {
        self.buffer_bytes.get() / 4
    }

    /// For the old values that snapshots in progress still need.
    pub(crate) fn for_old_values(&self) -> u64 {
        self.buffer_bytes.get() / 4
    }

    /// Whether new sessions must be rationed, because they take much memory or the log has little room.
    pub(crate) fn rations_sessions(&self) -> bool {
        self.sessions.get() * SESSION_BYTES > self.buffer_bytes.get() / 4
            || self.write_rate.get() < BUFFER_RATE_MIN
    }
}

/// The write rate for a buffer that writes fill: unlimited until it is half full.
pub(crate) fn rate_for_buffer(used: u64, limit: u64) -> u64 {
    match used <= limit / 2 {
        true => UNLIMITED,
        false => (limit.saturating_sub(used) / BUFFER_SECONDS).max(BUFFER_RATE_MIN),
    }
}

/// The bytes per second of writes that a server can take for now.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct WriteRates {
    /// Limited while it frees disk space.
    pub(crate) disk: u64,
    /// Limited while a snapshot needs many old values.
    pub(crate) memory: u64,
}

impl Default for WriteRates {
    fn default() -> Self {
        WriteRates { disk: UNLIMITED, memory: UNLIMITED }
    }
}

impl WriteRates {
    pub(crate) fn lowest(self) -> u64 {
        self.disk.min(self.memory)
    }
}
