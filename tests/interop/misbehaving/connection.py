"""Sessions for the workloads. Like a stock client, they ping, and reconnect to any member."""

import contextlib
import itertools
import os
import threading
import time
from collections import Counter
from collections.abc import Sequence

import operations
import wire
from machines import Member
from operations import Operation

SESSION_TIMEOUT = 20
PING_INTERVAL = 4
# The outcomes of a request that has no reply.
DISCONNECTED, EXPIRED = -4, -112


class Abandoned(Exception):
    """Ends a workload whose trial is over."""


class Client:
    def __init__(self, pool: "Pool", member: Member) -> None:
        self.pool, self.member = pool, member
        self.session: wire.Session | None = None
        self.credentials: tuple[int, bytes] | tuple[()] = ()
        self.last_zxid = 0
        # Held while a frame is written, so that no ping lands inside it.
        self.sending = threading.Lock()
        self.pings = True

    def connect(self) -> int:
        """Tries once, and chooses the next member after a failure."""
        try:
            session = wire.Session(self.member.port, SESSION_TIMEOUT * 1000, *self.credentials, host=self.member.host,
                                   socket_timeout=SESSION_TIMEOUT * 2 / 3)
        except wire.Gone:
            self.member = self.pool.member(self.member.sid)
            time.sleep(0.1)
            return DISCONNECTED
        if session.timeout_ms <= 0:
            session.socket.close()
            self.credentials = ()
            return EXPIRED
        self.session, self.credentials = session, (session.id, session.password)
        return operations.OK

    def disconnect(self) -> None:
        with self.sending:
            if self.session:
                self.session.socket.close()
            self.session = None

    def send(self, requests: Sequence[Operation]) -> int:
        if self.pool.abandoned:
            raise Abandoned
        if not self.session and (error := self.connect()):
            return error
        with self.sending:
            self.session.send(requests)
        return operations.OK

    def receive(self, requests: Sequence[Operation]) -> list[int]:
        """The outcome of each of the requests that were sent."""
        errors: list[int] = []
        try:
            while self.session and len(errors) < len(requests):
                xid, zxid, error, body = self.session.reply()
                if xid > 0:
                    self.last_zxid = max(self.last_zxid, zxid)
                    is_multi = requests[len(errors)][0] == wire.MULTI
                    errors.append(error or (operations.multi_error(body) if is_multi else operations.OK))
        except wire.Gone:
            self.disconnect()
        return errors + [DISCONNECTED] * (len(requests) - len(errors))

    def call(self, requests: Sequence[Operation]) -> list[int]:
        error = self.send(requests)
        errors = [error] * len(requests) if error else self.receive(requests)
        self.pool.count(errors)
        return errors

    def send_partial(self, size: int) -> None:
        """Sends a request without its last byte, and nothing after it."""
        if self.session or not self.connect():
            with self.sending, contextlib.suppress(OSError):
                self.pings = False
                self.session.socket.sendall(operations.integer(size) + bytes(size - 1))

    def ping(self) -> None:
        if not self.sending.acquire(blocking=False):
            return
        try:
            # Unlike the socket's own method, this does not wait for buffer space.
            if self.session and self.pings:
                with contextlib.suppress(OSError):
                    os.write(self.session.socket.fileno(), operations.PING_FRAME)
        finally:
            self.sending.release()


class Pool:
    """The clients of one workload, and the outcomes of their requests. They stay until the trial ends."""

    def __init__(self, members: Sequence[Member], first: int) -> None:
        self.members, self.turns = members, itertools.count(first)
        self.clients: list[Client] = []
        self.outcomes: Counter[int] = Counter()
        self.counting = threading.Lock()
        self.abandoned = False
        threading.Thread(target=self.keep_alive, daemon=True).start()

    def member(self, index: int) -> Member:
        return self.members[index % len(self.members)]

    def client(self, member: Member | None = None) -> Client:
        """A new client on the given member, or on each member in turn. It connects with its first request."""
        self.clients.append(client := Client(self, member or self.member(next(self.turns))))
        return client

    def count(self, errors: Sequence[int]) -> None:
        with self.counting:
            self.outcomes.update(errors)

    def keep_alive(self) -> None:
        while not self.abandoned:
            time.sleep(PING_INTERVAL)
            for client in list(self.clients):
                client.ping()
