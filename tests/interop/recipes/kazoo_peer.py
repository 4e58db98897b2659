"""kazoo's recipes, told line by line what to do. README.md has the protocol.

Usage: kazoo_peer.py HOST:PORT SESSION_TIMEOUT_MS
"""

import datetime
import json
import queue
import sys
import threading
import time

from kazoo.client import KazooClient
from kazoo.exceptions import CancelledError, LockTimeout
from kazoo.handlers.threading import KazooTimeoutError

client = KazooClient(sys.argv[1], timeout=int(sys.argv[2]) / 1000)
output = threading.Lock()


def say(line):
    with output:
        print(json.dumps(line, separators=(",", ":")), flush=True)


def until(ms, condition):
    end = time.monotonic() + int(ms) / 1000
    while not condition():
        if time.monotonic() > end:
            return False
        time.sleep(0.01)
    return True


class Holder:
    """What is acquired and released."""

    def __init__(self, held):
        self.held = held

    def acquire(self, ms):
        try:
            return bool(self.held.acquire(timeout=int(ms) / 1000))
        except LockTimeout:
            return False

    def release(self):
        self.held.release()

    def contenders(self):
        return self.held.contenders()

    def cycles(self, count, inside, mark, most):
        """Acquires and releases; in between, a node in `inside` shows to everybody else who is inside."""
        overlaps = 0
        for _ in range(int(count)):
            if not self.acquire(60_000):
                raise TimeoutError("not acquired within 60 s")
            node = client.create(f"{inside}/{mark}", ephemeral=True, sequence=True)
            names = client.get_children(inside)
            shared = mark.startswith("s") and not any(name.startswith("x") for name in names)
            overlaps += len(names) > (int(most) if shared else 1)
            client.delete(node)
            self.release()
        return {"cycles": int(count), "overlaps": overlaps}


class Lock(Holder):
    def __init__(self, path, identifier=""):
        super().__init__(client.Lock(path, identifier))


class Semaphore(Holder):
    def __init__(self, path, most, identifier=""):
        super().__init__(client.Semaphore(path, identifier, max_leases=int(most)))

    def contenders(self):
        return self.held.lease_holders()


class Election(Holder):
    """Leads from `acquire` to `release`."""

    def __init__(self, path, identifier):
        self.make = lambda: client.Election(path, identifier)

    def acquire(self, ms):
        self.held, leads, self.over = self.make(), threading.Event(), threading.Event()

        def lead():
            leads.set()
            self.over.wait()

        def run():
            try:
                self.held.run(lead)
            except CancelledError:
                pass

        self.thread = threading.Thread(target=run, daemon=True)
        self.thread.start()
        if not leads.wait(int(ms) / 1000):
            self.held.cancel()
            self.release()
            return False
        return True

    def release(self):
        self.over.set()
        self.thread.join()

    def contenders(self):
        return self.make().contenders()


class Barrier:
    def __init__(self, path):
        self.barrier = client.Barrier(path)

    def set(self):
        self.barrier.create()

    def remove(self):
        self.barrier.remove()

    def wait(self, ms):
        return bool(self.barrier.wait(int(ms) / 1000))


class DoubleBarrier:
    def __init__(self, path, members):
        self.barrier = client.DoubleBarrier(path, int(members))

    # kazoo waits without a limit.
    def enter(self, _ms):
        self.barrier.enter()
        return True

    def leave(self, _ms):
        self.barrier.leave()
        return True


class Counter:
    def __init__(self, path, default="0", curator=""):
        default = float(default) if "." in default else int(default)
        self.counter = client.Counter(path, default=default, support_curator=curator == "curator")

    def get(self):
        return self.counter.value

    def add(self, number, times="1"):
        for _ in range(int(times)):
            self.counter += float(number) if "." in number else int(number)
        return self.counter.value

    def until(self, number, ms):
        return until(ms, lambda: self.counter.value == int(number))


class Queue:
    def __init__(self, path):
        self.queue = client.Queue(path)

    def put(self, item, priority="100"):
        self.queue.put(bytes.fromhex(item), int(priority))

    def take(self, ms):
        found = []
        until(ms, lambda: found.append(self.queue.get()) or found[-1] is not None)
        return found[-1] and found[-1].hex()


class LockingQueue:
    def __init__(self, path):
        self.queue = client.LockingQueue(path)

    def put(self, item, priority="100"):
        self.queue.put(bytes.fromhex(item), int(priority))

    def put_all(self, items):
        self.queue.put_all([bytes.fromhex(item) for item in items.split(",")])

    def consume(self, _mode):
        pass

    def take(self, ms):
        item = self.queue.get(int(ms) / 1000)
        return item and item.hex()

    def done(self):
        return self.queue.consume()

    def fail(self):
        return self.queue.release()


class Party:
    def __init__(self, make, path, identifier):
        self.party = make(path, identifier)

    def join(self):
        self.party.join()

    def leave(self):
        self.party.leave()

    def members(self):
        return sorted(self.party)

    def until(self, names, ms):
        return until(ms, lambda: self.members() == sorted(names.split(",")))


class Partitioner:
    def __init__(self, path, items, identifier):
        # The party has to be quiet for a while before anybody takes anything.
        self.partitioner = client.SetPartitioner(
            path, items.split(","), identifier=identifier, time_boundary=1, max_reaction_time=1
        )

    def acquire(self, ms):
        def turn():
            if self.partitioner.release:
                self.partitioner.release_set()
            elif self.partitioner.allocating:
                self.partitioner.wait_for_acquire(0.2)
            return self.partitioner.acquired

        return until(ms, turn)

    def items(self):
        return sorted(self.partitioner)

    def settled(self):
        return self.partitioner.acquired

    def close(self):
        self.partitioner.finish()


class Lease:
    def __init__(self, path, seconds, identifier, count=None):
        duration = datetime.timedelta(seconds=int(seconds))
        if count is None:
            self.make = lambda: client.NonBlockingLease(path, duration, identifier=identifier)
        else:
            self.make = lambda: client.MultiNonBlockingLease(int(count), path, duration, identifier=identifier)

    def acquire(self):
        return bool(self.make())


kinds = {
    "lock": Lock,
    "read": lambda path: Holder(client.ReadLock(path)),
    "write": lambda path: Holder(client.WriteLock(path)),
    "semaphore": Semaphore,
    "election": Election,
    "barrier": Barrier,
    "double-barrier": DoubleBarrier,
    "counter": Counter,
    "queue": Queue,
    "locking-queue": LockingQueue,
    "party": lambda path, identifier: Party(client.Party, path, identifier),
    "shallow-party": lambda path, identifier: Party(client.ShallowParty, path, identifier),
    "partitioner": Partitioner,
    "lease": Lease,
    "multi-lease": lambda path, seconds, identifier, count: Lease(path, seconds, identifier, count),
}


def serve(commands):
    """One handle: its commands, one after the other."""
    thing = None
    while True:
        tag, method, args = commands.get()
        begin = time.monotonic_ns()
        try:
            if method == "new":
                thing, result = kinds[args[0]](*args[1:]), None
            else:
                result = getattr(thing, method)(*args)
            answer = {"tag": int(tag), "ok": result}
        except Exception as error:
            answer = {"tag": int(tag), "error": repr(error)}
        say(answer | {"us": (time.monotonic_ns() - begin) // 1000})


try:
    client.start(60)
except KazooTimeoutError:
    sys.exit("no connection")
handles = {}
say({"ready": client.client_id[0]})
for line in sys.stdin:
    tag, handle, method, *args = line.split()
    if handle not in handles:
        handles[handle] = queue.Queue()
        threading.Thread(target=serve, args=(handles[handle],), daemon=True).start()
    handles[handle].put((tag, method, args))
client.stop()
