//! Runs the replica and carries out its outputs.
//!
//! The replica has no thread of its own. Inputs are queued, and the thread that acquires the replica lock drains the
//! queue (flat combining): usually the submitting I/O thread, or the log thread after a sync. A thread that fails to
//! acquire the lock just returns, because the holder checks the queue again after unlocking.

pub(crate) mod peers;

use std::net::SocketAddr;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::mpsc::Receiver;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use parking_lot::Mutex;
use zk_proto::Zxid;

use super::core::peers::Peers;
use super::memory::MemoryMonitor;
use super::snapshots::SnapshotQueue;
use super::space::SpaceMonitor;
use crate::config::{HostPort, ServerSpec};
use crate::disk::storage::{FlushHandle, LogThread};
use crate::engine::member::{self, Dial, DiskOp, Member, MemberShell, Serving};
use crate::engine::replica::messages::{Input, IoThread, Now, OutboundBatch, Shell, thread_of};
use crate::engine::replica::{Replica, Shared};
use crate::engine::tree::SnapshotPin;
use crate::engine::zab::PeerConn;
use crate::model::budget::UNLIMITED;
use crate::model::metrics::{Latency, Recorder, Summary};
use crate::net::Inbox;
use crate::platform::supervisor::Supervisor;

/// How long a requested snapshot waits for the log to catch up with the tree.
const SNAPSHOT_LOG_WAIT_MAX: Duration = Duration::from_secs(30);

/// The replica, its lock and its input queue.
pub(crate) struct Core {
    queue: Mutex<Vec<Event>>,
    running: Mutex<Running>,
    inboxes: Arc<[Inbox]>,
    /// The I/O thread that submitted the latest requests.
    last_submitter: AtomicUsize,
    standalone: bool,
    started: Instant,
    supervisor: Supervisor,
}

struct Running {
    /// The replica panicked. Its state may be inconsistent, so it must never run or be snapshotted again.
    broken: bool,
    /// Inputs stay queued until [`Core::begin`]. A peer can connect before the shell has its peer network, and the
    /// member would wait forever for the result of a dial that the shell dropped.
    begun: bool,
    node: Node,
    shell: ServerShell,
    inputs: Vec<Event>,
    memory: Option<MemoryMonitor>,
    recorder: Recorder,
}

/// The deterministic state machine.
pub(crate) enum Node {
    Standalone(Box<Replica>),
    Member(Box<Member>),
}

/// An input for a [`Node`].
enum Event {
    Replica(Input),
    /// A batch of client requests, and when it was queued.
    Requests(Input, Instant),
    Member(member::Input),
    Begin,
}

impl Node {
    fn replica(&self) -> &Replica {
        match self {
            Node::Standalone(replica) => replica,
            Node::Member(member) => member.replica(),
        }
    }

    fn replica_mut(&mut self) -> &mut Replica {
        match self {
            Node::Standalone(replica) => replica,
            Node::Member(member) => member.replica_mut(),
        }
    }

    /// Processes an event, and attributes its duration to preparing or applying transactions.
    fn timed_step(&mut self, now: Now, event: Event, shell: &mut ServerShell, recorder: &Recorder) {
        let started = Instant::now();
        if let Event::Requests(_, queued) = &event {
            recorder.latency(Latency::PrepProcessorQueueTimeMs, (started - *queued).as_micros() as u64);
        }
        let before = self.replica().stats();
        let (prepared, applied) = (before.prepared, before.applied);
        self.step(now, event, shell);
        let after = self.replica().stats();
        if after.applied != applied {
            recorder.summary(Summary::CommitProcessTime, started.elapsed().as_micros() as u64);
        } else if after.prepared != prepared {
            recorder.summary(Summary::PrepProcessTime, started.elapsed().as_micros() as u64);
        }
    }

    fn step(&mut self, now: Now, event: Event, shell: &mut ServerShell) {
        match (self, event) {
            (Node::Standalone(replica), Event::Replica(input) | Event::Requests(input, _)) => {
                replica.step(now, input, shell)
            }
            (Node::Standalone(_), Event::Member(_) | Event::Begin) => {}
            (Node::Member(member), Event::Replica(input) | Event::Requests(input, _)) => {
                member.step(now, member::Input::Replica(input), shell);
            }
            (Node::Member(member), Event::Member(input)) => member.step(now, input, shell),
            (Node::Member(member), Event::Begin) => member.begin(now, shell),
        }
    }
}

/// The transaction log.
pub(crate) enum Log {
    /// No log: transactions count as durable immediately.
    Memory,
    /// On disk.
    Disk(LogThread),
    /// The server has stopped.
    Closed,
}

/// Carries out the replica's outputs: log writes, replies, snapshots and peer traffic.
struct ServerShell {
    shared: Arc<Shared>,
    log: Log,
    inboxes: Arc<[Inbox]>,
    snapshots: SnapshotQueue,
    space: Option<Arc<SpaceMonitor>>,
    /// Work for the log thread, in order. Submitted after each batch of inputs.
    log_work: Vec<LogWork>,
    /// Work has been submitted, but the log thread has not been woken yet.
    log_needs_wake: bool,
    /// The last zxid appended to [`Log::Memory`] that is not yet reported as durable.
    durable: Option<Zxid>,
    /// I/O threads to wake after unlocking.
    to_wake: Vec<IoThread>,
    /// The other members of the ensemble.
    peers: Option<Peers>,
}

enum LogWork {
    Append { records: Bytes, first: Zxid, last: Zxid },
    Roll,
    Disk(DiskOp),
}

impl Core {
    /// A panic of the replica is reported to `supervisor`.
    pub(crate) fn new(
        node: Node,
        inboxes: Arc<[Inbox]>,
        snapshots: SnapshotQueue,
        started: Instant,
        supervisor: Supervisor,
        recorder: Recorder,
    ) -> Self {
        let shell = ServerShell {
            shared: node.replica().shared().clone(),
            log: Log::Memory,
            inboxes: inboxes.clone(),
            snapshots,
            space: None,
            log_work: Vec::new(),
            log_needs_wake: false,
            durable: None,
            to_wake: Vec::new(),
            peers: None,
        };
        Core {
            queue: Mutex::default(),
            inboxes,
            last_submitter: AtomicUsize::new(0),
            standalone: matches!(node, Node::Standalone(_)),
            running: Mutex::new(Running {
                broken: false,
                begun: false,
                node,
                shell,
                inputs: Vec::new(),
                memory: None,
                recorder,
            }),
            started,
            supervisor,
        }
    }

    /// Sets the log, before the first transaction. Returns the previous one.
    pub(crate) fn set_log(&self, log: Log) -> Log {
        std::mem::replace(&mut self.running.lock().shell.log, log)
    }

    /// Sets the monitor of the log's disk, before the first transaction.
    pub(crate) fn set_space(&self, space: Arc<SpaceMonitor>) {
        self.running.lock().shell.space = Some(space);
    }

    /// Sets the monitor of the process's memory, before [`Core::begin`].
    pub(crate) fn set_memory(&self, memory: MemoryMonitor) {
        self.running.lock().memory = Some(memory);
    }

    /// Sets the peer connections, before [`Core::begin`].
    pub(crate) fn set_peers(&self, peers: Peers) {
        self.running.lock().shell.peers = Some(peers);
    }

    /// Starts processing inputs, beginning with an ensemble member's first election.
    pub(crate) fn begin(&self) {
        self.queue.lock().insert(0, Event::Begin);
        self.running.lock().begun = true;
        self.work();
    }

    /// Detaches the log, after which no further write is acknowledged. Shut the returned log down without holding a
    /// lock.
    pub(crate) fn close(&self) -> Log {
        let mut running = self.running.lock();
        running.shell.snapshots.close();
        running.shell.peers = None;
        std::mem::replace(&mut running.shell.log, Log::Closed)
    }

    /// Queues a snapshot of a pinned tree.
    pub(crate) fn request_snapshot(&self, pin: Arc<SnapshotPin>) {
        self.running.lock().shell.snapshots.request(pin);
    }

    /// Whether [`Core::snapshot_now`] would find the tree committed and no snapshot in progress.
    pub(crate) fn could_snapshot(&self) -> bool {
        let result = self.running.lock().could_snapshot();
        self.work();
        result
    }

    /// Runs `during` while a snapshot can begin, but not write.
    #[cfg(test)]
    pub(crate) fn hold_snapshots(&self, during: impl FnOnce()) {
        let gate = self.running.lock().shell.snapshots.gate();
        self.work();
        gate.exclusive(during);
    }

    pub(crate) fn is_writing_snapshot(&self) -> bool {
        let result = self.running.lock().shell.snapshots.is_busy();
        self.work();
        result
    }

    /// Waits for any snapshot in progress, then starts one. Returns its zxid and a channel that signals completion, or
    /// `None` if the server is stopping, the tree may contain uncommitted transactions, or the log is stalled. Without a
    /// `roll` of the log, its current file cannot be purged.
    pub(crate) fn snapshot_now(&self, roll: bool) -> Option<(Zxid, Receiver<bool>)> {
        let mut running = self.running.lock();
        // Under write load, periodic snapshots can follow each other without a pause.
        running.shell.snapshots.waiting += 1;
        let mut begun = None;
        let requested = loop {
            if !running.shell.snapshots.is_busy() {
                if !running.could_snapshot() {
                    break None;
                }
                let Running { node, shell, .. } = &mut *running;
                let (future, since) = begun.get_or_insert_with(|| match &shell.log {
                    Log::Disk(log) if roll => {
                        log.roll();
                        log.starter().wake();
                        (node.replica_mut().pin_after_appended(), Instant::now())
                    }
                    _ => (Arc::new(node.replica().pin().into()), Instant::now()),
                });
                if let Some(pin) = future.get().filter(|pin| node.replica().has_logged(pin.zxid)) {
                    break shell.snapshots.request_and_notify(pin.clone()).map(|written| (pin.zxid, written));
                } else if future.get().is_none() && Arc::weak_count(future) == 0 {
                    // The role has changed meanwhile.
                    begun = None;
                } else if since.elapsed() > SNAPSHOT_LOG_WAIT_MAX {
                    break None;
                }
            }
            drop(running);
            self.work();
            std::thread::sleep(Duration::from_millis(10));
            running = self.running.lock();
        };
        running.shell.snapshots.waiting -= 1;
        drop(running);
        self.work();
        requested
    }

    /// A peer connection's start time, remote address and unsent bytes.
    pub(crate) fn peer(&self, conn: PeerConn) -> Option<(SystemTime, SocketAddr, usize)> {
        let running = self.running.lock();
        let handle = running.shell.peers.as_ref().map(|peers| peers.handle().clone());
        drop(running);
        self.work();
        let handle = handle?;
        let (since, remote) = handle.origin(conn)?;
        Some((since, remote, handle.backlog(conn)))
    }

    pub(crate) fn now(&self) -> Now {
        now(self.started)
    }

    /// Submits an input to the replica. Must not be called with the tree or an inbox locked.
    pub(crate) fn submit(&self, input: Input) {
        let event = match &input {
            Input::Submit(submission) => {
                if let Some(item) = submission.items.first() {
                    self.last_submitter.store(thread_of(item.conn), Relaxed);
                }
                Event::Requests(input, Instant::now())
            }
            _ => Event::Replica(input),
        };
        self.queue.lock().push(event);
        self.work();
    }

    /// Reports a completed sync from the log thread.
    ///
    /// If the log has a backlog, an I/O thread applies the transactions while the disk works on the next sync. Should
    /// that thread be busy or stopped, the next report finds this one still queued and processes both. An ensemble
    /// member always processes the report at once, because other servers wait for its ACK or COMMIT.
    pub(crate) fn report_durable(&self, zxid: Zxid, log_has_backlog: bool) {
        let mut queue = self.queue.lock();
        let delegate = self.standalone && log_has_backlog && queue.is_empty();
        queue.push(Event::Replica(Input::Durable(zxid)));
        drop(queue);
        match self.inboxes.get(self.last_submitter.load(Relaxed)) {
            Some(inbox) if delegate => inbox.request_replica_run(),
            _ => self.work(),
        }
    }

    /// Submits network or disk events to an ensemble member.
    pub(crate) fn submit_member(&self, inputs: impl IntoIterator<Item = member::Input>) {
        self.queue.lock().extend(inputs.into_iter().map(Event::Member));
        self.work();
    }

    /// Inspects the ensemble member; `None` for a standalone server.
    pub(crate) fn with_member<T>(&self, inspect: impl FnOnce(&Member) -> T) -> Option<T> {
        let result = match &self.running.lock().node {
            Node::Standalone(_) => None,
            Node::Member(member) => Some(inspect(member)),
        };
        self.work();
        result
    }

    /// Modifies a running ensemble member between two inputs; `None` for any other server.
    pub(crate) fn change_member<T>(
        &self,
        change: impl FnOnce(&mut Member, &mut dyn MemberShell) -> T,
    ) -> Option<T> {
        let result = match &mut *self.running.lock() {
            Running { node: Node::Member(member), shell, broken: false, .. } => Some(change(member, shell)),
            _ => None,
        };
        // Processing an input carries out the effects of the change.
        self.submit(Input::Tick);
        result
    }

    /// Inspects the replica under its lock.
    pub(crate) fn with<T>(&self, inspect: impl FnOnce(&Replica) -> T) -> T {
        let result = inspect(self.running.lock().node.replica());
        // Drain the inputs that other threads queued while we held the lock.
        self.work();
        result
    }

    /// Inspects the log thread, if there is one.
    pub(crate) fn with_log<T>(&self, inspect: impl FnOnce(&LogThread) -> T) -> Option<T> {
        let result = match &self.running.lock().shell.log {
            Log::Disk(log) => Some(inspect(log)),
            Log::Memory | Log::Closed => None,
        };
        self.work();
        result
    }

    /// Modifies the replica of a standalone server between two inputs.
    pub(crate) fn with_standalone(&self, change: impl FnOnce(&mut Replica, &mut dyn Shell)) {
        if let Running { node: Node::Standalone(replica), shell, broken: false, .. } =
            &mut *self.running.lock()
        {
            change(replica, shell);
        }
        // Processing an input wakes the I/O threads that the change produced messages for.
        self.submit(Input::Tick);
    }

    /// Drains the queue, unless another thread holds the lock and will do so.
    pub(crate) fn work(&self) {
        while !self.queue.lock().is_empty() {
            let Some(mut running) =
                self.running.try_lock().filter(|running| running.begun && !running.broken)
            else {
                return;
            };
            if catch_unwind(AssertUnwindSafe(|| running.work(self))).is_err() {
                running.broken = true;
                drop(running);
                return self.supervisor.fail("the replica panicked");
            }
            let to_wake = std::mem::take(&mut running.shell.to_wake);
            let log = running.shell.take_waiting_log();
            drop(running);
            to_wake.into_iter().for_each(|thread| self.inboxes[thread].wake());
            if let Some(log) = log {
                log.wake();
            }
        }
    }
}

pub(crate) fn now(started: Instant) -> Now {
    Now {
        mono_ms: started.elapsed().as_millis() as u64,
        wall_ms: SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |time| time.as_millis() as i64),
    }
}

impl Running {
    fn could_snapshot(&self) -> bool {
        let settled = match &self.node {
            Node::Standalone(_) => true,
            Node::Member(member) => member.leads().is_some() || member.status().serving == Serving::Yes,
        };
        settled && !self.broken && self.node.replica().may_snapshot() && self.shell.snapshots.is_ready()
    }

    fn work(&mut self, core: &Core) {
        let Running { node, shell, inputs, memory, recorder, .. } = self;
        std::mem::swap(inputs, &mut *core.queue.lock());
        let now = core.now();
        memory.iter_mut().for_each(|memory| memory.measure_if_due(now.mono_ms));
        recorder.summary(Summary::PrepProcessorQueueSize, inputs.len() as u64);
        for event in inputs.drain(..) {
            node.timed_step(now, event, shell, recorder);
            while let Some(zxid) = shell.durable.take() {
                node.timed_step(now, Event::Replica(Input::Durable(zxid)), shell, recorder);
            }
        }
        // Send proposals before starting the local log write, so that the two overlap.
        if let Some(peers) = &shell.peers {
            peers.handle().flush();
        }
        shell.hand_over_log_work();
    }
}

impl ServerShell {
    fn take_waiting_log(&mut self) -> Option<FlushHandle> {
        match &self.log {
            Log::Disk(log) if std::mem::take(&mut self.log_needs_wake) => Some(log.starter()),
            _ => None,
        }
    }

    fn hand_over_log_work(&mut self) {
        self.log_needs_wake |= !self.log_work.is_empty();
        for work in self.log_work.drain(..) {
            match (&self.log, work) {
                (Log::Disk(log), LogWork::Append { records, first, last }) => {
                    log.submit(records, first, last)
                }
                (Log::Disk(log), LogWork::Roll) => log.roll(),
                (Log::Disk(log), LogWork::Disk(op)) => {
                    let Some(peers) = &self.peers else { continue };
                    let space = self.space.clone();
                    match op {
                        DiskOp::NoteCommitted(_) => log.run_between_syncs(peers.disk_operation(op, space)),
                        _ => log.run(peers.disk_operation(op, space)),
                    }
                }
                (Log::Memory | Log::Closed, _) => {}
            }
        }
    }
}

impl Shell for ServerShell {
    fn append(&mut self, records: Bytes, first: Zxid, last: Zxid) {
        if let Some(space) = &self.space {
            space.appended(records.len());
        }
        match self.log {
            Log::Memory => self.durable = Some(last),
            Log::Disk(_) => self.log_work.push(LogWork::Append { records, first, last }),
            // These transactions never become durable, so they are never acknowledged.
            Log::Closed => {}
        }
    }

    fn deliver(&mut self, thread: IoThread, outbound: &mut OutboundBatch) {
        let Some(inbox) = self.inboxes.get(thread) else { return };
        self.shared.budget.undelivered_bytes.change(0, outbound.bytes.len() as u64);
        self.shared.budget.recipient_bytes.change(0, outbound.recipient_bytes());
        inbox.deliver(outbound);
        if !self.to_wake.contains(&thread) {
            self.to_wake.push(thread);
        }
    }

    fn disk_is_low(&self) -> bool {
        self.space.as_ref().is_some_and(|space| space.is_low())
    }

    fn takes_snapshot(&self) -> bool {
        matches!(self.log, Log::Disk(_)) && self.snapshots.is_ready() && self.snapshots.waiting == 0
    }

    fn roll_log(&mut self) {
        self.log_work.push(LogWork::Roll);
    }

    fn snapshot(&mut self, pin: Arc<SnapshotPin>) {
        if matches!(self.log, Log::Disk(_)) {
            self.snapshots.request(pin);
        }
    }
}

impl MemberShell for ServerShell {
    fn can_connect(&self) -> bool {
        self.peers.as_ref().is_some_and(|peers| !peers.has_expired_certificate())
    }

    fn fits_log(&self, bytes: u64) -> bool {
        self.space.as_ref().is_none_or(|space| space.fits_log(bytes))
    }

    fn claim_for_log(&self, bytes: u64) -> bool {
        self.space.as_ref().is_none_or(|space| space.claim_for_log(bytes))
    }

    fn log_capacity(&self) -> u64 {
        self.space.as_ref().map_or(UNLIMITED, |space| space.log_capacity())
    }

    fn disk_credit(&self, tree_bytes: u64) -> u64 {
        self.space.as_ref().map_or(UNLIMITED, |space| space.credit(tree_bytes))
    }

    fn fits_snapshot(&self, bytes: u64) -> bool {
        self.space.as_ref().is_none_or(|space| space.fits_leaders_snapshot(bytes))
    }

    fn prefers_snapshot(&self, diff_bytes: u64, snapshot_bytes: u64) -> bool {
        self.space.as_ref().is_some_and(|space| space.prefers_snapshot(diff_bytes, snapshot_bytes))
    }

    fn disk(&mut self, op: DiskOp) {
        self.log_work.push(LogWork::Disk(op));
    }

    fn dial(&mut self, dial: Dial, addresses: Vec<HostPort>) {
        if let Some(peers) = &mut self.peers {
            peers.dial(dial, addresses, None);
        }
    }

    fn dial_verified(&mut self, dial: Dial, addresses: Vec<HostPort>, host: String) {
        if let Some(peers) = &mut self.peers {
            peers.dial(dial, addresses, Some(host));
        }
    }

    fn send(&mut self, conn: PeerConn, bytes: Vec<u8>) {
        if let Some(peers) = &self.peers {
            peers.handle().send(conn, bytes);
        }
    }

    fn flush(&mut self) {
        // `Running::work` flushes once per batch of inputs.
    }

    fn close(&mut self, conn: PeerConn, reason: &str) {
        if let Some(peers) = &self.peers {
            tracing::debug!(conn = conn.0, reason, "closing a peer connection");
            peers.handle().close_after_flush(conn);
        }
    }

    fn reject(&mut self, conn: PeerConn, reason: &str) {
        if let Some(peers) = &self.peers {
            peers.handle().reject(conn, reason);
        }
    }

    fn stream_snapshot(&mut self, conn: PeerConn, pin: Arc<SnapshotPin>) {
        if let Some(peers) = &self.peers {
            peers.stream_snapshot(conn, pin);
        }
    }

    fn listen(&mut self, open: bool) {
        if let Some(peers) = &mut self.peers {
            peers.listen(open);
        }
    }

    fn listen_to_observers(&mut self, open: bool) {
        if let Some(peers) = &mut self.peers {
            peers.listen_to_observers(open);
        }
    }

    fn backlog(&self, conn: PeerConn) -> usize {
        self.peers.as_ref().map_or(0, |peers| peers.handle().backlog(conn))
    }

    fn pause(&mut self, conn: PeerConn, paused: bool) {
        if let Some(peers) = &self.peers {
            match paused {
                true => peers.handle().pause(conn),
                false => peers.handle().resume(conn),
            }
        }
    }

    fn moved(&mut self, from: Option<&ServerSpec>, to: &ServerSpec) {
        if let Some(peers) = &mut self.peers {
            peers.moved(from, to);
        }
    }

    fn serve(&mut self, serving: Serving) {
        if let Some(peers) = &self.peers {
            peers.serve(serving);
        }
    }

    fn hold_clients(&mut self) {
        if let Some(peers) = &self.peers {
            peers.hold_clients();
        }
    }
}

#[cfg(test)]
mod tests;
