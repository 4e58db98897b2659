"""Clients that write through one member, check every reply, and record when it arrived."""

import collections
import contextlib
import itertools
import select
import statistics
import threading
import time

import wire
from machines import TIMEOUT
from servers import Failed, until

NAMES = itertools.count()
# The keywords of a writer that measures gaps: it keeps sending during a stall, as independent callers would.
STEADY = {"rate": 50, "window": 128}


class Writer:
    """Keeps up to `window` writes of `size` bytes in flight, and starts at most `rate` per second."""

    def __init__(self, member, window=1, rate=None, size=1024):
        self.member, self.window, self.interval, self.value = member, window, 1 / rate if rate else 0, "x" * size
        self.path = f"/writer-{next(NAMES)}"
        # When each acknowledged write was sent and answered, in the order of the answers.
        self.writes = []
        self.disconnects, self.failure, self.stopping = 0, None, threading.Event()
        self.threads = []

    def start(self):
        self.spawn(self.run)

    def spawn(self, function):
        def guarded():
            try:
                function()
            except Exception as error:  # noqa: BLE001
                self.failure = error

        self.threads.append(threading.Thread(target=guarded, daemon=True))
        self.threads[-1].start()

    def check(self):
        if self.failure:
            raise Failed(f"the client of {self.member} failed: {self.failure!r}")

    def run(self):
        """Sets one node. After a connection loss, it resumes its session on the same member."""
        session = self.member.session()
        if error := session.call([wire.create(self.path)])[0][0]:
            raise Failed(f"create returned error {error}")
        version, in_doubt, due, pending = 0, 0, 0, collections.deque()
        while not self.stopping.is_set():
            while len(pending) < self.window and due <= (now := time.monotonic()):
                session.send([wire.set_data(self.path, self.value)])
                pending.append((session.next, now))
                due = max(due, now - self.interval) + self.interval
            wait = max(0, due - time.monotonic()) if len(pending) < self.window else 0.1
            if not session.received and not select.select([session.socket], [], [], wait)[0]:
                continue
            try:
                xid, _, error, stat = session.reply()
            except wire.Gone:
                self.disconnects += 1
                in_doubt += len(pending)
                pending.clear()
                session = self.reconnect(session)
                continue
            expected, sent = pending.popleft()
            if error or xid != expected or not 0 < wire.data_version(stat) - version <= 1 + in_doubt:
                raise Failed(f"request {expected} after version {version} got xid {xid}, error {error}, stat {stat.hex()}")
            version, in_doubt = wire.data_version(stat), 0
            self.writes.append((sent, time.monotonic()))
        session.send([(wire.CLOSE, b"")])

    def reconnect(self, old):
        # A server that is starting may accept a connection and never answer it.
        resumed, patience = (old.id, old.password), 0.25
        while not self.stopping.wait(0.005):
            try:
                session = self.member.session(*resumed, socket_timeout=patience)
            except wire.Gone as gone:
                patience *= 2 if isinstance(gone.__cause__, TimeoutError) else 1
                continue
            if session.timeout_ms > 0:
                session.socket.settimeout(TIMEOUT)
                return session
            resumed = ()
        return old

    def await_progress(self):
        self.await_write_after(time.monotonic())

    def await_write_after(self, begin):
        """Waits for the reply to a write that was sent after `begin`."""
        until(TIMEOUT, f"a write through {self.member} completes",
              lambda: self.check() or self.writes and self.writes[-1][0] > begin)

    def gap_since(self, begin):
        """The longest time between two replies, from `begin` until a new write has completed."""
        self.await_progress()
        answers = [answered for _, answered in self.writes]
        return max(later - earlier for earlier, later in itertools.pairwise([answers[0], *answers]) if later > begin)


@contextlib.contextmanager
def writing(members, writer_class=Writer, **options):
    """One running writer for each member."""
    writers = [writer_class(member, **options) for member in members]
    try:
        for writer in writers:
            writer.start()
        for writer in writers:
            writer.await_progress()
        yield writers
    finally:
        for writer in writers:
            writer.stopping.set()
    for writer in writers:
        for thread in writer.threads:
            thread.join(TIMEOUT)
        writer.check()


def measure(writers, seconds):
    """The median latency in milliseconds, and the writes per second, of the writes in flight during the next `seconds`."""
    begin = time.monotonic()
    time.sleep(seconds)
    end = time.monotonic()
    for writer in writers:
        writer.await_write_after(end)
    writes = [(sent, answered) for writer in writers for sent, answered in writer.writes if answered > begin and sent < end]
    # Replies come in batches, so writes at the edges count in proportion. Otherwise one batch more or less decides a ratio.
    count = sum((min(answered, end) - max(sent, begin)) / (answered - sent) for sent, answered in writes)
    return statistics.median(answered - sent for sent, answered in writes) * 1000, count / (end - begin)
