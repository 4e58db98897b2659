"""Runs a system's processes and a workload on three servers, and kills the ensemble's leader under them.

A workload is a program that reads one command per line, and writes one reply line to the file named by its first
argument. `write N` stores the record N and replies once the system has acknowledged it. `read` replies with all stored
records. The program exits if a command fails."""

import contextlib
import logging
import os
import select
import socket
import subprocess
import threading
from collections import Counter
from collections.abc import Iterator, Mapping
from concurrent.futures import Future, ThreadPoolExecutor
from pathlib import Path
from xml.sax.saxutils import escape

from harness import DEADLINE, client, process, require, three_servers
from kazoo.exceptions import NoNodeError
from servers import WORK, Ensemble, Failed, say, until

KIND = os.environ["ZK_INTEROP_KIND"]
# Long enough for a JVM to reconnect on a busy machine. Each failover of a system waits for one expiry.
SESSION_TIMEOUT_MS = 30_000
# Seconds between writes, and the number of writes that show progress. Workloads change metadata at least that often.
WRITE_INTERVAL = 0.2
BATCH = 25
HOSTS_FILE = Path(WORK, "hosts")


def java(main_class: str, *options: str) -> list[str]:
    """The command of a small JVM that resolves this machine's name to loopback, and no other name."""
    return [
        "java", "-Xmx384m", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1", "-XX:-UsePerfData",
        "-Djava.net.preferIPv4Stack=true", f"-Djdk.net.hosts.file={HOSTS_FILE}", f"-Djava.io.tmpdir={WORK}",
        "-Dorg.slf4j.simpleLogger.defaultLogLevel=warn", "-Dlog4j2.level=WARN", *options, main_class,
    ]


def properties_file(name: str, settings: Mapping[str, object]) -> str:
    path = Path(WORK, f"{name}.properties")
    path.write_text("".join(f"{key}={value}\n" for key, value in settings.items()))
    return str(path)


def site_file(name: str, settings: Mapping[str, object]) -> None:
    """Writes a Hadoop configuration file to the class path."""
    entries = (f"<property><name>{key}</name><value>{escape(str(value))}</value></property>\n" for key, value in settings.items())
    Path(WORK, "classes", name).write_text(f"<configuration>\n{''.join(entries)}</configuration>\n")


def exposed_addresses(pid: int) -> list[str]:
    """The addresses other than 127.0.0.1 on which a process listens, in the notation of /proc."""
    descriptors = set()
    for descriptor in Path(f"/proc/{pid}/fd").iterdir():
        with contextlib.suppress(FileNotFoundError):
            descriptors.add(os.readlink(descriptor))
    sockets = [line.split() for table in Path("/proc/net").glob("tcp*") for line in table.read_text().splitlines()[1:]]
    listening = [fields[1] for fields in sockets if fields[3] == "0A" and f"socket:[{fields[9]}]" in descriptors]
    return [address for address in listening if "0100007F:" not in address]


class Cluster:
    def __init__(self, ensemble: Ensemble, stack: contextlib.ExitStack) -> None:
        self.ensemble = ensemble
        self.hosts = ensemble.hosts()
        self.written = 0
        self._stack = stack
        self._processes: dict[str, subprocess.Popen[bytes]] = {}
        self._session = stack.enter_context(client(self.hosts))
        self._call_lock = threading.Lock()
        self._stop_writing = threading.Event()
        self._writer: Future[None] | None = None

    def start(self, name: str, command: list[str], **options: object) -> subprocess.Popen[bytes]:
        child = self._stack.enter_context(process(name, command, **options))
        # A graceful shutdown is slow, and nothing needs it.
        self._stack.callback(child.wait)
        self._stack.callback(child.kill)
        self._processes[name] = child
        return child

    def run_to_completion(self, name: str, command: list[str]) -> None:
        require(self.start(name, command).wait(DEADLINE) == 0, f"{name} failed")
        del self._processes[name]

    def kill(self, *names: str) -> None:
        say("  kill", " and ".join(names))
        for name in names:
            self._processes.pop(name).kill()

    def wait(self, what: str, condition):
        """Returns the first true result of `condition`. Fails early if a process or the workload has failed."""

        def poll():
            for name, child in self._processes.items():
                require(child.poll() is None, f"{name} exited with status {child.returncode} before {what}")
            if self._writer and self._writer.done():
                self._writer.result()
            return condition()

        return until(DEADLINE, what, poll)

    def children(self, path: str) -> list[str]:
        try:
            return sorted(self._session.retry(self._session.get_children, path))
        except NoNodeError:
            return []

    def data(self, path: str) -> bytes:
        try:
            return self._session.retry(self._session.get, path)[0]
        except NoNodeError:
            return b""

    def start_workload(self, command: list[str], *arguments: str) -> None:
        reader, writer = os.pipe()
        self._workload = self.start("workload", [*command, f"/dev/fd/{writer}", *arguments], stdin=subprocess.PIPE, pass_fds=[writer])
        os.close(writer)
        self._replies = self._stack.enter_context(os.fdopen(reader))

    def call(self, command: str) -> str:
        with self._call_lock:
            with contextlib.suppress(BrokenPipeError):
                os.write(self._workload.stdin.fileno(), f"{command}\n".encode())
            require(select.select([self._replies], [], [], DEADLINE)[0], f"no reply to `{command}` within {DEADLINE} s")
            reply = self._replies.readline()
        require(reply, f"the workload failed at `{command}`")
        return reply.strip()

    def start_writing(self) -> None:
        def write() -> None:
            while not self._stop_writing.wait(WRITE_INTERVAL):
                self.call(f"write {self.written}")
                self.written += 1

        self._stack.callback(self._stop_writing.set)
        self._writer = ThreadPoolExecutor(1).submit(write)
        self.await_progress()
        for name, child in self._processes.items():
            exposed = exposed_addresses(child.pid)
            require(not exposed, f"{name} listens outside loopback: {exposed}")

    def await_progress(self) -> None:
        target = self.written + BATCH
        self.wait(f"{target} records are acknowledged", lambda: self.written >= target)
        say(f"  {self.written} records acknowledged")

    def kill_ensemble_leader(self, *ephemerals: str) -> None:
        """Requires that writes continue without the leader, and that the owners of these nodes keep their sessions."""

        def identities() -> list[tuple[int, int] | None]:
            stats = [self._session.retry(self._session.exists, path) for path in ephemerals]
            return [stat and (stat.ephemeralOwner, stat.czxid) for stat in stats]

        def reconnected() -> bool:
            connections = "".join(server.word("cons") for server in self.ensemble.servers)
            return all(f"sid={owner % 2**64:#x}," in connections for owner, _ in before)

        before = identities()
        require(before and all(identity and identity[0] for identity in before), f"not all ephemeral: {ephemerals}")
        leader = self.ensemble.leader()
        say(f"  kill the ensemble's leader, {leader}")
        leader.kill()
        self.ensemble.settle(DEADLINE)
        self.wait("all sessions have reconnected", reconnected)
        self.await_progress()
        leader.start()
        self.ensemble.settle(DEADLINE)
        require(identities() == before, f"an ephemeral node was deleted or replaced: {ephemerals}")

    def verify_records(self) -> None:
        """Stops writing, and requires each acknowledged record exactly once."""
        self._stop_writing.set()
        self._writer.result()
        found, expected = Counter(map(int, self.call("read").split())), Counter(range(self.written))
        if found != expected:
            raise Failed(f"missing records: {sorted(expected - found)}; surplus records: {sorted(found - expected)}")


@contextlib.contextmanager
def cluster(summary: str) -> Iterator[Cluster]:
    # kazoo warns of every reconnect.
    logging.getLogger("kazoo").setLevel(logging.ERROR)
    HOSTS_FILE.write_text(f"127.0.0.1 localhost {socket.gethostname()}\n")
    with three_servers(kind=KIND) as ensemble, contextlib.ExitStack() as stack:
        system = Cluster(ensemble, stack)
        yield system
        ensemble.check_logs()
    say(f"{summary} on {KIND}: {system.written} records, none lost or duplicated")
