"""Java, Curator, kazoo and C clients, each of which increments the version of its own node without retries.

The Java and Curator clients count every client's writes with a persistent recursive watch. The kazoo and C clients
set a one-time watch on their own node before each write. The Curator clients also contend for one LeaderLatch.

A client program reads the commands `start`, `status` and `stop`, one per line. It answers each with a line that has
a comma-separated entry per client: the name, followed by the fields of `Status`.
"""

import contextlib
import os
import re
import select
import subprocess
import sys
from pathlib import Path
from typing import NamedTuple

from clients import connect, equal_trees
from servers import WORK, Ensemble, Failed, say, until

SESSION_TIMEOUT_MS = 30_000
TIMEOUT = 60
WATCH_ALL_COUNTERS = ("java", "curator")


class Status(NamedTuple):
    acknowledged: int
    errors: int
    state_changes: int
    events: int
    latch_changes: int


class Disturbed(Failed):
    """A client has noticed a leader change."""


class Counters:
    """One client of each library on each of `servers`. A client knows only the address of its own server."""

    def __init__(self, ensemble, servers):
        self.ensemble, self.servers = ensemble, servers
        self.programs = []
        self.log = Path(ensemble.directory, "clients.log")

    def start(self):
        admin = connect(self.ensemble.hosts())
        for server in self.servers:
            for library in ("java", "curator", "kazoo", "c"):
                admin.create(f"/counters/{library}-{server.sid}", makepath=True)
        admin.stop()
        admin.close()
        self.spawn("java", "-Xmx128m", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-Dlog4j2.level=OFF",
                   "-cp", os.environ["ZK_INTEROP_CLASSPATH"], "CounterClients", SESSION_TIMEOUT_MS,
                   *(f"{server.sid}=127.0.0.1:{server.port}" for server in self.servers))
        for server in self.servers:
            address = f"127.0.0.1:{server.port}"
            self.spawn(sys.executable, Path(__file__).with_name("counter_client.py"), SESSION_TIMEOUT_MS,
                       f"kazoo-{server.sid}", address)
            self.spawn(f"{WORK}/counter_client", SESSION_TIMEOUT_MS, f"c-{server.sid}", address)
        # No client writes before all watches are set.
        until(TIMEOUT, "a Curator client acquires the latch", lambda: total(self.send("status"), "latch_changes"))
        self.send("start")
        self.await_progress()

    def spawn(self, *command):
        with self.log.open("a") as log:
            self.programs.append(subprocess.Popen([str(word) for word in command], text=True, bufsize=1,
                                                  stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=log))

    def kill(self):
        for program in self.programs:
            program.kill()
            program.wait()

    def send(self, command):
        """Sends a command to all programs, and returns each client's status by name."""
        statuses = {}
        for program in self.programs:
            program.stdin.write(f"{command}\n")
        for program in self.programs:
            line = select.select([program.stdout], [], [], TIMEOUT)[0] and program.stdout.readline()
            if not line:
                raise Failed(f"{program.args[0]} did not answer `{command}`: {self.log.read_text()[-2000:]}")
            for name, *fields in map(str.split, line.split(",")):
                statuses[name] = Status(*map(int, fields))
        return statuses

    def await_progress(self):
        """Waits until every client has completed a write that began after this call."""
        before = self.send("status")
        # Up to four writes may be in flight already.
        until(TIMEOUT, "every client completes more writes", lambda: all(
            status.acknowledged > before[name].acknowledged + 4 for name, status in self.send("status").items()))

    def assert_undisturbed(self, after):
        self.await_progress()
        statuses = self.send("status")
        # The one latch change is the initial acquisition.
        if total(statuses, "errors") or total(statuses, "state_changes") or total(statuses, "latch_changes") != 1:
            outcomes = {str(server): hold_metrics(server) for server in self.servers}
            raise Disturbed(f"clients noticed {after}: {statuses}\n{outcomes}\n{self.log.read_text()[:2000]}")

    def finish(self):
        """Stops writing, and compares acknowledgements, watch events and all servers' trees. Returns the writes."""
        self.assert_undisturbed("the last leader change")
        statuses = self.send("stop")
        writes = total(statuses, "acknowledged")
        expected = {name: writes if name.startswith(WATCH_ALL_COUNTERS) else status.acknowledged
                    for name, status in statuses.items()}

        def events():
            return {name: status.events for name, status in self.send("status").items()}

        with contextlib.suppress(Failed):
            until(TIMEOUT, "all watch events arrive", lambda: events() == expected)
        tree = equal_trees(self.ensemble)
        if events() != expected:
            raise Failed(f"received watch events {events()}, expected {expected}")
        for name, status in statuses.items():
            version = tree[f"/counters/{name}"]["stat"][4]
            if status.errors or version != status.acknowledged:
                raise Failed(f"the counter of {name} is {version}, but its client reports {status}")
        self.ensemble.check_logs()
        say(f"  {writes} writes;", "; ".join(f"{server}: {hold_metrics(server)}" for server in self.servers))
        return writes


def total(statuses, field):
    return sum(getattr(status, field) for status in statuses.values())


def hold_metrics(server):
    """The nonzero counters of held connections and writes, by outcome."""
    found = re.findall(r"^zk_(\w+)_held_(?:connections|writes)\t([1-9]\d*)", server.word("mntr"), re.MULTILINE)
    return {outcome: int(count) for outcome, count in found}


@contextlib.contextmanager
def running(name, kinds, *lines, **options):
    """A serving ensemble."""
    ensemble = Ensemble(name, kinds, lines, **options)
    try:
        ensemble.start()
        yield ensemble
    finally:
        ensemble.kill()


@contextlib.contextmanager
def counting(ensemble, *sids):
    """Clients that write through these servers."""
    counters = Counters(ensemble, [ensemble[sid] for sid in sids])
    try:
        counters.start()
        yield counters
    finally:
        counters.kill()


def await_leader(ensemble):
    """The leader, once all running servers serve and follow it."""

    def leader():
        servers = [server for server in ensemble.servers if server.process and not server.paused]
        leaders = [server for server in servers if server.mode() == "leader"]
        followers = sum(not server.observer for server in servers) - 1
        synced = len(leaders) == 1 and leaders[0].monitor("zk_synced_followers") == str(followers)
        return synced and all(server.mode() for server in servers) and leaders[0]

    return until(TIMEOUT, "all running servers follow one leader", leader)


def transfer(ensemble, successor):
    """Makes `successor` the leader with `zk member transfer`. Returns whether leadership had to move."""
    if await_leader(ensemble) is successor:
        return False
    command = [os.environ["ZK_INTEROP_CLI"], "--connect", ensemble.hosts(), "member", "transfer", str(successor.sid)]
    result = subprocess.run(command, env={**os.environ, "ZK_AUTH": "digest:super:test"}, capture_output=True, text=True,
                            timeout=TIMEOUT, check=False)
    if result.returncode:
        raise Failed(f"the transfer to {successor} failed: {result.stderr}")
    if (leader := await_leader(ensemble)) is not successor:
        raise Failed(f"{leader} leads after a transfer to {successor}")
    return True


def terminate(leader):
    """Stops a leader with SIGTERM, and requires that it hands over first."""
    process = leader.process
    leader.stop()
    shutdown = leader.log().partition("stopping signal=")[2]
    followed_successor = re.search(r"handing over leadership.*FOLLOWING: synchronized", shutdown, re.DOTALL)
    if process.returncode or not followed_successor or "stopping without" in shutdown:
        raise Failed(f"{leader} did not hand over and exit cleanly (status {process.returncode}):\n{leader.log()[-3000:]}")
