//! Runs the replica and carries out its outputs.
//!
//! Inputs are queued, and the thread that acquires the replica lock drains the
//! queue (flat combining): usually the submitting I/O thread, or the log thread after a sync. A thread that fails to
//! acquire the lock just returns, because the holder checks the queue again after unlocking.
//!
//! Those threads have other duties, so after a [`TURN`] they leave the rest to the [engine thread](super::engine_thread).

pub(crate) mod peers;
mod shell;

use std::net::SocketAddr;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize};
use std::sync::mpsc::Receiver;
use std::sync::{Arc, OnceLock};
use std::thread::Thread;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use parking_lot::{Mutex, MutexGuard};
use zk_proto::Zxid;

pub(crate) use self::shell::Log;
use self::shell::ServerShell;
use super::core::peers::Peers;
use super::memory::{MemoryLimits, MemoryMonitor};
use super::snapshots::SnapshotQueue;
use super::space::SpaceMonitor;
use crate::disk::storage::LogThread;
use crate::engine::member::{self, Member, MemberShell, Serving};
use crate::engine::replica::Replica;
use crate::engine::replica::messages::{Input, Now, Shell, thread_of};
use crate::engine::tree::SnapshotPin;
use crate::engine::zab::PeerConn;
use crate::model::budget::Budget;
use crate::model::metrics::{Latency, Recorder, Summary};
use crate::model::room::UNLIMITED;
use crate::net::Inbox;
use crate::platform::supervisor::Supervisor;

/// How long a requested snapshot waits for the log to catch up with the tree.
const SNAPSHOT_LOG_WAIT_MAX: Duration = Duration::from_secs(30);

/// How long a thread processes inputs before it carries out their effects, and lets go.
const TURN: Duration = Duration::from_millis(10);

/// The peer thread stops reading while this many bytes of its packets are queued.
const QUEUED_PACKET_BYTES_MAX: usize = 8 << 20;

/// The replica, its lock and its input queue.
pub(crate) struct Core {
    queue: Mutex<Vec<Event>>,
    running: Mutex<Running>,
    inboxes: Arc<[Inbox]>,
    /// The I/O thread that submitted the latest requests.
    last_submitter: AtomicUsize,
    engine_thread: OnceLock<Thread>,
    queued_packet_bytes: AtomicUsize,
    /// When the last tick was queued.
    ticked_ms: AtomicU64,
    /// The server has stopped, or the replica has panicked.
    closed: AtomicBool,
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

impl Event {
    fn packet_bytes(&self) -> usize {
        let Event::Member(member::Input::Packets { packets, .. }) = self else { return 0 };
        packets
            .iter()
            .map(|packet| size_of_val(packet) + packet.data.as_ref().map_or(0, |data| data.len()))
            .sum()
    }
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

impl Core {
    /// A panic of the replica is reported to `supervisor`.
    pub(crate) fn new(
        node: Node,
        budget: Arc<Budget>,
        inboxes: Arc<[Inbox]>,
        snapshots: SnapshotQueue,
        started: Instant,
        supervisor: Supervisor,
        recorder: Recorder,
    ) -> Self {
        let shell = ServerShell {
            budget,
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
            engine_thread: OnceLock::new(),
            queued_packet_bytes: AtomicUsize::new(0),
            ticked_ms: AtomicU64::new(0),
            closed: AtomicBool::new(false),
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

    /// Applies the limits on memory, of which the kernel takes `kernel_bytes`.
    pub(crate) fn set_memory(&self, limits: MemoryLimits, kernel_bytes: u64) {
        let Running { node, shell, memory, .. } = &mut *self.running.lock();
        let budget = &shell.budget;
        if memory.as_ref().is_none_or(|memory| memory.total() != limits.total) {
            node.replica_mut().set_tree_limit(limits.tree);
            budget.tree_capacity.bytes.set(limits.tree_capacity().unwrap_or(UNLIMITED));
            if let Node::Member(member) = node {
                member.set_buffer_limits(limits.history, limits.backlog);
            }
        }
        *memory = Some(MemoryMonitor::new(budget.clone(), limits, kernel_bytes));
        let mut watches = node.replica().shared().watches.lock();
        let refusals = watches.refusals();
        watches.set_limits(limits.watches);
        budget.evictions.change(refusals, watches.refusals());
    }

    /// Makes the calling thread the one that is unparked for the inputs that others leave.
    pub(crate) fn adopt_current_thread(&self) {
        self.engine_thread.get_or_init(std::thread::current);
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.closed.load(Relaxed)
    }

    /// Queues a tick for a member that has had none for this long.
    pub(crate) fn tick_if_overdue(&self, now_ms: u64, interval_ms: u64) {
        if !self.standalone && now_ms >= self.ticked_ms.load(Relaxed) + interval_ms {
            self.submit(Input::Tick);
        }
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
        self.closed.store(true, Relaxed);
        self.engine_thread.get().into_iter().for_each(Thread::unpark);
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
            Input::Tick => {
                self.ticked_ms.store(self.started.elapsed().as_millis() as u64, Relaxed);
                Event::Replica(input)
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
        let count = |event: &Event| _ = self.queued_packet_bytes.fetch_add(event.packet_bytes(), Relaxed);
        self.queue.lock().extend(inputs.into_iter().map(Event::Member).inspect(count));
        self.work();
    }

    /// Blocks while the member is far behind with the packets of other servers.
    pub(crate) fn await_room_for_packets(&self) {
        while self.queued_packet_bytes.load(Relaxed) > QUEUED_PACKET_BYTES_MAX && !self.is_closed() {
            std::thread::sleep(Duration::from_millis(1));
        }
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

    /// Drains the queue for one turn, unless another thread holds the lock and will do so.
    pub(crate) fn work(&self) {
        let mut began = None;
        while !self.queue.lock().is_empty() {
            let now = Instant::now();
            if let Some(thread) = self.engine_thread.get().filter(|_| now >= *began.get_or_insert(now) + TURN)
            {
                return thread.unpark();
            }
            let Some(mut running) =
                self.running.try_lock().filter(|running| running.begun && !running.broken)
            else {
                return;
            };
            if catch_unwind(AssertUnwindSafe(|| running.work(self, now + TURN))).is_err() {
                running.broken = true;
                self.closed.store(true, Relaxed);
                drop(running);
                return self.supervisor.fail("the replica panicked");
            }
            let to_wake = std::mem::take(&mut running.shell.to_wake);
            let log = running.shell.take_waiting_log();
            // Under a backlog, this thread would otherwise have the lock again before one that waits to inspect the replica.
            MutexGuard::unlock_fair(running);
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

    fn work(&mut self, core: &Core, until: Instant) {
        let Running { node, shell, inputs, memory, recorder, .. } = self;
        std::mem::swap(inputs, &mut *core.queue.lock());
        let now = core.now();
        memory.iter_mut().for_each(|memory| memory.measure_if_due(now.mono_ms));
        recorder.summary(Summary::PrepProcessorQueueSize, inputs.len() as u64);
        let mut events = inputs.drain(..);
        while let Some(event) = events.next() {
            core.queued_packet_bytes.fetch_sub(event.packet_bytes(), Relaxed);
            node.timed_step(now, event, shell, recorder);
            while let Some(zxid) = shell.durable.take() {
                node.timed_step(now, Event::Replica(Input::Durable(zxid)), shell, recorder);
            }
            if events.len() > 0 && Instant::now() >= until {
                core.queue.lock().splice(..0, &mut events);
            }
        }
        // Send proposals before starting the local log write, so that the two overlap.
        if let Some(peers) = &shell.peers {
            peers.handle().flush();
        }
        shell.hand_over_log_work();
    }
}

#[cfg(test)]
mod tests;
