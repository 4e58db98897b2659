"""Runs the workloads of plan.py."""

import contextlib
import itertools
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field

import operations as op
import plan
import wire
from connection import EXPIRED, SESSION_TIMEOUT, UNANSWERED, Abandoned, Client, Pool
from findings import Findings
from machines import Member
from operations import Operation
from servers import say

BATCH_BYTES, BATCH_NODES = 2 * plan.MIB, 500
BUCKETS = 100
# Bounds for one cycle of a workload that the server slows down or does not stop.
GROW_SECONDS, MAX_SESSIONS = 60, 5000
# How long a client goes on at full speed while everything is refused, and the time between a leak's later attempts.
INSIST_SECONDS, LEAK_INTERVAL = 4, 0.02
# The time for the server to delete what `Churn` left. Members sweep every `hosts.SWEEP_SECONDS`.
SWEEP_DEADLINE = 30
# Bytes per second. It is far below what any disk does, and detects a server that starves a client instead of refusing it.
MIN_REWRITE_RATE = 50 * plan.KIB
# Apache's client splits the watches that it restores into requests of about this size.
SET_WATCHES_BYTES = 128 * plan.KIB
NOT_REFUSALS = {op.OK, op.NO_NODE, op.NODE_EXISTS, *UNANSWERED}


@dataclass
class Nodes:
    """The nodes that a `Grow` has created and not deleted, with the sizes of their data."""

    directory: str = "/"
    sizes: dict[str, int] = field(default_factory=dict)


@dataclass
class Context:
    name: str
    pool: Pool
    # Checks the workload's effects, from the address of the bystanders.
    observer: Client
    # The member that a workload aims at, if it uses only one.
    member: Member
    existing: Nodes
    findings: Findings
    # Whether the round's time has passed.
    is_over: Callable[[], bool]
    is_ordinary: bool

    @property
    def root(self) -> str:
        """Exists from the start of the trial, when there is still room."""
        return f"/{self.name}"

    def require_progress(self, done_bytes: float, needed_bytes: float) -> None:
        if self.is_ordinary and done_bytes < needed_bytes:
            self.findings.add("ordinary-starved", f"{self.name} wrote {done_bytes:.0f} bytes, and needed {needed_bytes:.0f}")

    def paths(self) -> Iterator[str]:
        return itertools.cycle(list(self.existing.sizes) or ["/"])


def is_refused(errors: list[int]) -> bool:
    return not NOT_REFUSALS.issuperset(errors)


def insist(client: Client, requests: list[Operation], seconds: float = SESSION_TIMEOUT) -> list[int]:
    """Repeats the requests while the connection is lost."""
    deadline = time.monotonic() + seconds
    while UNANSWERED & set(errors := client.call(requests)) and time.monotonic() < deadline:
        pass
    return errors


def pace(began: float, done: float, per_second: float) -> None:
    time.sleep(max(0, began + done / per_second - time.monotonic()))


class Grower:
    def __init__(self, grow: plan.Grow, context: Context) -> None:
        self.grow, self.context, self.client = grow, context, context.pool.client()
        self.nodes = Nodes("/" if grow.layout == "top-level" else context.root)
        self.numbers, self.stored = itertools.count(), 0
        self.has_parent = grow.layout in ("nested", "container")

    def path(self, number: int) -> str:
        name, root = f"{number:0{self.grow.name_bytes}}", self.context.root
        match self.grow.layout:
            case "flat":
                return f"{root}/{name}"
            case "buckets":
                return f"{root}/{number % BUCKETS}/{name}"
            case "top-level":
                return f"{root}-{name}"
            case _:
                return f"{root}/{name}/state"

    def cost(self, size: int) -> int:
        return size + self.grow.name_bytes + plan.NODE_OVERHEAD * (1 + self.has_parent) + 60 * self.grow.acl_entries

    def creates(self, number: int, size: int) -> list[Operation]:
        path, grow = self.path(number), self.grow
        mode = {"persistent": op.PERSISTENT, "ttl": op.TTL}.get(grow.lifetime, op.EPHEMERAL)
        node = op.create(path, size, mode, op.unique_acl(f"{self.context.name}-{number}", grow.acl_entries))
        parent_mode = op.CONTAINER if grow.layout == "container" else op.PERSISTENT
        return [op.create(path.rpartition("/")[0], mode=parent_mode), node] if self.has_parent else [node]

    def create(self, numbers: list[int], size: int) -> list[int]:
        client = self.context.pool.client() if self.grow.lifetime == "session" else self.client
        return client.call(op.grouped([create for number in numbers for create in self.creates(number, size)], self.grow.per_multi))

    def keep_leaking(self) -> None:
        """Takes whatever space becomes free, as a leak does that nobody has stopped."""
        with contextlib.suppress(Abandoned):
            while len(self.context.pool.clients) < MAX_SESSIONS:
                self.create([next(self.numbers)], self.grow.data_bytes)
                time.sleep(LEAK_INTERVAL)

    def create_batch(self, size: int) -> bool:
        """Returns whether all of it was refused. A batch counts as stored only if all of it succeeded."""
        count = 1 if self.grow.lifetime == "session" else max(1, min(BATCH_NODES, BATCH_BYTES // self.cost(size)))
        numbers = list(itertools.islice(self.numbers, count))
        errors = self.create(numbers, size)
        if not any(errors):
            self.nodes.sizes.update((self.path(number), size) for number in numbers)
            self.stored += count * self.cost(size)
        # A missing parent was refused earlier.
        return op.OK not in errors and (is_refused(errors) or op.NO_NODE in errors)

    def fill(self, size: int) -> None:
        began = progressed = time.monotonic()
        while self.stored < self.grow.total_bytes and len(self.context.pool.clients) < MAX_SESSIONS:
            if not self.create_batch(size):
                progressed = time.monotonic()
            if time.monotonic() > min(began + GROW_SECONDS, progressed + INSIST_SECONDS):
                return

    def delete_some(self, survivors: int) -> None:
        """Spares the survivors of earlier cycles."""
        recent = itertools.islice(self.nodes.sizes, survivors, None)
        paths = [path for index, path in enumerate(recent) if index % 10 < self.grow.deleted_tenths]
        deadline = time.monotonic() + GROW_SECONDS / 2
        for start in itertools.takewhile(lambda _: time.monotonic() < deadline, range(0, len(paths), BATCH_NODES)):
            deletes = []
            for path in paths[start:start + BATCH_NODES]:
                self.stored -= self.cost(self.nodes.sizes.pop(path))
                deletes += [wire.delete(path), *[wire.delete(path.rpartition("/")[0])] * (self.grow.layout == "nested")]
            insist(self.client, op.grouped(deletes, self.grow.per_multi))

    def run(self) -> Nodes:
        if self.grow.layout == "buckets":
            insist(self.client, [op.create(f"{self.context.root}/{bucket}") for bucket in range(BUCKETS)])
        size = self.grow.data_bytes
        for _ in range(self.grow.cycles):
            survivors = len(self.nodes.sizes)
            self.fill(size)
            self.context.require_progress(self.stored, self.grow.total_bytes)
            self.delete_some(survivors)
            size = min(max(size, 100) * self.grow.size_factor, 1_000_000)
        if self.grow.total_bytes == plan.UNBOUNDED and not self.grow.deleted_tenths:
            threading.Thread(target=self.keep_leaking, daemon=True).start()
        return self.nodes


def rewrite(spec: plan.Rewrite, context: Context) -> None:
    client, sizes = context.pool.client(), context.existing.sizes
    if spec.target == "own" or not sizes:
        sizes = {context.root: spec.data_bytes}
    nodes, began, written, accepted = enumerate(itertools.cycle(list(sizes.items()))), time.monotonic(), 0, 0
    batch_bytes = min(BATCH_BYTES, (spec.bytes_per_second or plan.UNBOUNDED) // 20)
    while not context.is_over():
        requests: list[Operation] = []
        limit = written + batch_bytes
        while written < limit and len(requests) < BATCH_NODES:
            number, (path, size) = next(nodes)
            if spec.operation == "data":
                requests.append(op.set_data(path, size))
            elif spec.operation == "acl":
                requests.append(op.set_acl(path, op.unique_acl(f"{context.name}-{number}", spec.data_bytes // 100)))
            else:
                requests += [wire.delete(path), op.create(path, size)]
            written += len(requests[-1][1])
        # A multi cannot set an ACL.
        requests = op.grouped(requests, 1 if spec.operation == "acl" else spec.per_multi)
        accepted += sum(len(body) for (_, body), error in zip(requests, client.call(requests)) if not error)
        if spec.bytes_per_second:
            pace(began, written, spec.bytes_per_second)
    context.require_progress(accepted, min(spec.bytes_per_second or 0, MIN_REWRITE_RATE) * (time.monotonic() - began))


def read(spec: plan.Read, context: Context) -> None:
    paths, directory = context.paths(), context.existing.directory
    request = {
        "data": lambda: wire.get(next(paths)),
        "children": lambda: wire.children(directory),
        "multi": lambda: op.multi_read(itertools.islice(paths, 200)),
        "acl": lambda: (op.GET_ACL, wire.text(next(paths))),
        "count": lambda: (op.COUNT_DESCENDANTS, wire.text("/")),
    }[spec.operation]
    clients = [context.pool.client(context.member) for _ in range(spec.sessions)]
    for client in itertools.takewhile(lambda _: not context.is_over(), clients):
        client.connect()
    while not context.is_over():
        requests = [request() for _ in range(spec.pipelined)]
        for client in itertools.takewhile(lambda _: not context.is_over(), clients):
            client.send(requests)
        if not spec.reads_replies:
            return
        for client, _ in itertools.product(clients, requests):
            if context.is_over():
                return
            context.pool.count(client.receive(1))
        time.sleep(0.05)


def leak_watches(spec: plan.Watch, client: Client, paths: Iterator[str]) -> list[str]:
    """Returns the paths that are watched."""
    watched: list[str] = []
    deadline = time.monotonic() + GROW_SECONDS / 2 / spec.sessions
    # A watch on a missing node is set although the request fails.
    accepted = {op.OK, op.NO_NODE} if spec.operation == "exists" else {op.OK}
    for _ in range(0, spec.watches, BATCH_NODES):
        batch = list(itertools.islice(paths, BATCH_NODES))
        errors = client.call([op.watch(spec.operation, path) for path in batch])
        watched += [path for path, error in zip(batch, errors) if error in accepted]
        if not batch or is_refused(errors) or time.monotonic() > deadline:
            break
    return watched


def restoring(kind: str, watched: list[str]) -> Callable[[int], list[Operation]]:
    step = SET_WATCHES_BYTES // max(map(len, watched), default=1)
    return lambda zxid: [op.set_watches(zxid, kind, watched[start:start + step]) for start in range(0, len(watched), step)]


def move(client: Client, lock: str, context: Context) -> None:
    """Keeps reconnecting to one member for as long as that accepts the session. If it can never work, it must lose its lock."""
    # When each of the latest handshakes in a row was granted.
    granted: list[float] = []
    deadline = time.monotonic() + 3 * SESSION_TIMEOUT
    with client.lock:
        client.disconnect()
        client.member = context.member
        while time.monotonic() < deadline:
            member, handshakes = client.member, client.granted_handshakes
            if client.connect() in (op.OK, EXPIRED):
                return
            if client.granted_handshakes == handshakes:
                granted.clear()
                continue
            granted.append(time.monotonic())
            if granted[-1] - granted[0] > 2 * SESSION_TIMEOUT and insist(context.observer, [wire.get(lock)]) == [op.OK]:
                context.findings.add("stuck-session", f"a session could not restore its watches in {len(granted)} reconnects, "
                                     f"and keeps {lock} after twice its timeout")
                return
            client.member = member
            time.sleep(1)


def watch(spec: plan.Watch, context: Context) -> None:
    locks = {context.pool.client(): f"{context.root}/lock-{index}" for index in range(spec.sessions)}
    for client, lock in locks.items():
        insist(client, [op.create(lock, mode=op.EPHEMERAL)])
        missing = (f"{lock}-missing/{number:0{spec.name_bytes}}" for number in itertools.count())
        paths = iter(list(context.existing.sizes) or [lock]) if spec.operation in ("data", "children") else missing
        client.restore = restoring(spec.operation, leak_watches(spec, client, paths))
    for client, lock in locks.items():
        if spec.moves and not context.findings.has("stuck-session"):
            move(client, lock, context)


def churn(spec: plan.Churn, context: Context) -> None:
    client, began, done = context.pool.client(), time.monotonic(), 0
    # A request that is refused or lost can leave a node that is not the server's to delete.
    due: list[str] = []
    while not context.is_over():
        paths = [f"{context.root}/{done + offset}" for offset in range(spec.per_second // 10)]
        if spec.leaves == "ttl":
            requests = [op.create(path, mode=op.TTL, ttl_ms=1000) for path in paths]
        else:
            requests = [request for path in paths for request in (
                op.create(path, mode=op.CONTAINER), op.create(f"{path}/lock", mode=op.EPHEMERAL), wire.delete(f"{path}/lock"))]
        if not any(client.call(requests)):
            due += paths
        done += len(paths)
        pace(began, done, spec.per_second)
    deadline, sample = time.monotonic() + SWEEP_DEADLINE, due[::max(1, len(due) // 100)]
    say(f"  {len(due)} nodes were left for the sweep")
    while left := len(sample) - insist(context.observer, [wire.get(path) for path in sample]).count(op.NO_NODE):
        if time.monotonic() > deadline:
            context.findings.add("late-sweep", f"{100 * left // len(sample)}% of {len(due)} {spec.leaves} nodes remain "
                                 f"{SWEEP_DEADLINE} s after the last one was due")
            return
        time.sleep(1)


def connect(spec: plan.Connect, context: Context) -> None:
    partial = op.integer(spec.request_bytes) + bytes(spec.request_bytes - 1)
    for _ in itertools.takewhile(lambda _: not context.is_over(), range(spec.sessions)):
        client = context.pool.client(context.member)
        if spec.then == "partial":
            # A ping would complete the request.
            client.kept_alive = False
            client.send_bytes(partial)
        elif spec.then == "identities":
            client.send([op.log_in(f"{number:0200}") for number in range(min(250, spec.request_bytes // 250))])
        else:
            client.connect()


def flood(spec: plan.Flood, context: Context) -> None:
    clients, numbers = [context.pool.client() for _ in range(spec.sessions)], itertools.count()

    def write(client: Client) -> list[int]:
        if spec.operation == "data":
            return client.call([op.set_data(context.root, spec.data_bytes)])
        return client.call([op.create(f"{context.root}/{next(numbers)}", spec.data_bytes)])

    def repeat(client: Client) -> None:
        while not context.is_over():
            if any(write(client)):
                time.sleep(10 * LEAK_INTERVAL)

    for client in clients:
        client.connect()
    with ThreadPoolExecutor(spec.sessions) as threads:
        list(threads.map(repeat, clients))


def run(workload: plan.Workload, context: Context) -> Nodes | None:
    if isinstance(workload, plan.Grow):
        return Grower(workload, context).run()
    runners = {plan.Rewrite: rewrite, plan.Read: read, plan.Watch: watch, plan.Churn: churn, plan.Connect: connect,
               plan.Flood: flood}
    return runners[type(workload)](workload, context)
