"""Sessions for the workloads. Like a stock client, they ping, reconnect to another member, and restore their watches.

Unlike wire.Session, they never wait to send, so a server that stops reading one of them does not hold up the others.
"""

import contextlib
import itertools
import select
import socket
import struct
import threading
import time
from collections import Counter, deque
from collections.abc import Callable, Sequence

import operations
import wire
from machines import Member
from operations import OK, Operation

SESSION_TIMEOUT = 20
READ_TIMEOUT = SESSION_TIMEOUT * 2 / 3
PING_INTERVAL = 3
# Keeps thousands of stalled connections from exhausting the kernel's memory for TCP, which the bystanders share.
SOCKET_BUFFER_BYTES = 128 << 10
# The outcomes of a request that has no reply.
DISCONNECTED, TIMED_OUT, EXPIRED = -4, -7, -112
UNANSWERED = {DISCONNECTED, TIMED_OUT, EXPIRED}


class Abandoned(Exception):
    """Ends a workload whose trial is over."""


class Connection:
    """Raises OSError when the server closes it or stays silent."""

    def __init__(self, member: Member, source: str, timeout: float) -> None:
        self.socket = socket.create_connection((member.host, member.port), timeout, source_address=(source, 0))
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        for option in (socket.SO_SNDBUF, socket.SO_RCVBUF):
            self.socket.setsockopt(socket.SOL_SOCKET, option, SOCKET_BUFFER_BYTES)
        self.socket.setblocking(False)
        self.unsent: deque[memoryview] = deque()
        self.received = bytearray()
        # The opcodes of the requests that have no reply yet.
        self.pending: deque[int] = deque()

    def send(self, data: bytes) -> None:
        self.unsent.append(memoryview(data))
        self.flush()

    def flush(self) -> None:
        with contextlib.suppress(BlockingIOError):
            while self.unsent:
                self.unsent[0] = self.unsent[0][self.socket.send(self.unsent[0]):]
                if not self.unsent[0]:
                    self.unsent.popleft()

    def poll(self, events: int, timeout: float) -> bool:
        poll = select.poll()
        poll.register(self.socket, events)
        return bool(poll.poll(timeout * 1000))

    def frame(self, timeout: float) -> bytes:
        while len(self.received) < (end := 4 + int.from_bytes(self.received[:4], "big")):
            if not self.poll(select.POLLIN | (select.POLLOUT if self.unsent else 0), timeout):
                raise TimeoutError
            self.flush()
            with contextlib.suppress(BlockingIOError):
                if not (chunk := self.socket.recv(1 << 18)):
                    raise ConnectionResetError
                self.received += chunk
        frame = bytes(self.received[4:end])
        del self.received[:end]
        return frame


class Client:
    def __init__(self, pool: Pool, member: Member) -> None:
        self.pool, self.member = pool, member
        self.connection: Connection | None = None
        self.session_id, self.password, self.last_zxid = 0, bytes(16), 0
        self.xids, self.granted_handshakes = itertools.count(1), 0
        # Produces the requests that restore the watches, given the last zxid seen.
        self.restore: Callable[[int], list[Operation]] = lambda _: []
        # Whether the pool pings and reconnects for this client.
        self.kept_alive = True
        self.lock = threading.RLock()

    def connect(self) -> int:
        """Tries once. After an expiry, the next attempt opens a new session."""
        if self.pool.abandoned:
            raise Abandoned
        with self.lock:
            if self.connection:
                return OK
            try:
                timeout = SESSION_TIMEOUT / len(self.pool.members)
                self.connection = Connection(self.member, self.pool.source, timeout)
                hello = struct.pack(">iqiqi", 0, self.last_zxid, SESSION_TIMEOUT * 1000, self.session_id, 16) + self.password + b"\0"
                self.connection.send(operations.integer(len(hello)) + hello)
                _, granted_ms, self.session_id, _, self.password = struct.unpack_from(">iiqi16s", self.connection.frame(timeout))
            except OSError as failure:
                time.sleep(0.1)
                return self.fail(failure)
            if granted_ms <= 0:
                self.disconnect()
                self.session_id, self.restore = 0, lambda _: []
                self.pool.count([EXPIRED])
                return EXPIRED
            self.granted_handshakes += 1
            return self.restore_watches()

    def restore_watches(self) -> int:
        """Returns OK if the connection survives, even if the server refuses the watches."""
        requests = self.restore(self.last_zxid)
        if error := self.send(requests):
            return error
        errors = self.receive(len(requests))
        self.pool.count([error for error in errors if error not in UNANSWERED])
        return next((error for error in errors if error in UNANSWERED), OK)

    def disconnect(self) -> None:
        with self.lock:
            if self.connection:
                self.connection.socket.close()
            self.connection = None

    def fail(self, failure: OSError) -> int:
        self.disconnect()
        self.member = self.pool.member(self.member.sid)
        return TIMED_OUT if isinstance(failure, TimeoutError) else DISCONNECTED

    def send_bytes(self, data: bytes) -> int:
        with self.lock:
            try:
                return self.connect() or self.connection.send(data) or OK
            except OSError as failure:
                return self.fail(failure)

    def send(self, requests: Sequence[Operation]) -> int:
        frames = b"".join(struct.pack(">iii", len(body) + 8, next(self.xids), kind) + body for kind, body in requests)
        with self.lock:
            if not (error := self.send_bytes(frames)):
                self.connection.pending.extend(kind for kind, _ in requests)
            return error

    def receive(self, count: int) -> list[int]:
        """The outcomes of the next requests."""
        errors, missing = [], DISCONNECTED
        with self.lock:
            try:
                while self.connection and self.connection.pending and len(errors) < count:
                    reply = self.connection.frame(READ_TIMEOUT)
                    xid, zxid, error = struct.unpack_from(">iqi", reply)
                    if xid > 0:
                        self.last_zxid = max(self.last_zxid, zxid)
                        is_multi = self.connection.pending.popleft() == wire.MULTI
                        errors.append(error or (operations.multi_error(reply[16:]) if is_multi else OK))
            except OSError as failure:
                missing = self.fail(failure)
        return errors + [missing] * (count - len(errors))

    def call(self, requests: Sequence[Operation]) -> list[int]:
        with self.lock:
            error = self.send(requests)
            errors = [error] * len(requests) if error else self.receive(len(requests))
        self.pool.count(errors)
        return errors

    def ping(self) -> None:
        """Also sends what did not fit into the socket earlier."""
        if self.connection:
            if self.connection.poll(select.POLLRDHUP, 0):
                self.fail(ConnectionResetError())
            else:
                self.send_bytes(operations.PING_FRAME if self.kept_alive else b"")

    def resume(self) -> None:
        for _ in self.pool.members:
            if self.session_id and self.kept_alive:
                self.connect()


class Pool:
    """The clients of one workload, and the outcomes of their requests. They stay until the trial ends."""

    def __init__(self, members: Sequence[Member], source: str, first: int = 0) -> None:
        self.members, self.source, self.turns = members, source, itertools.count(first)
        self.clients: list[Client] = []
        self.outcomes: Counter[int] = Counter()
        self.counting = threading.Lock()
        self.abandoned = False
        # Separate threads, because a reconnect can take long.
        for action, interval in ((Client.ping, PING_INTERVAL), (Client.resume, 1)):
            threading.Thread(target=self.tend_idle_clients, args=[action, interval], daemon=True).start()

    def member(self, index: int) -> Member:
        return self.members[index % len(self.members)]

    def client(self, member: Member | None = None) -> Client:
        """A new client on the given member, or on each member in turn. It connects with its first request."""
        self.clients.append(client := Client(self, member or self.member(next(self.turns))))
        return client

    def count(self, errors: Sequence[int]) -> None:
        with self.counting:
            self.outcomes.update(errors)

    def tend_idle_clients(self, action: Callable[[Client], None], interval: float) -> None:
        with contextlib.suppress(Abandoned):
            while not self.abandoned:
                time.sleep(interval)
                for client in list(self.clients):
                    if client.lock.acquire(blocking=False):
                        try:
                            action(client)
                        finally:
                            client.lock.release()
