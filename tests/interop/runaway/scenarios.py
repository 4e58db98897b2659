"""No runaway client takes the ensemble down, and the operator can recover with the documented commands."""

import contextlib
import itertools
import re
import sys
import threading
from concurrent.futures import ThreadPoolExecutor

import wire
from deployment import (
    MIB,
    REFUSED,
    TIMEOUT,
    Bystanders,
    deployment,
    free_bytes,
    require,
    session,
    volume,
    zk,
)
from servers import Failed, run, say, until

REWRITE = wire.set_data("/app/large", "x" * 200_000)
NO_NODE = -101
PURGING_OFF = "autopurge.purgeInterval=0"


def rewrite(client, count=50):
    """Pipelines rewrites of a 200 KB node, and returns how many were accepted."""
    errors = [error for error, _ in client.call([REWRITE] * count)]
    if set(errors) - {0, REFUSED}:
        raise Failed(f"unexpected errors: {set(errors)}")
    return errors.count(0)


def rewriter(server):
    client = session(server)
    client.call([wire.create("/app"), wire.create("/app/large")])
    return client


def rewrite_mib(client, mib):
    accepted = 0

    def is_done():
        nonlocal accepted
        while accepted * 200_000 < mib * MIB and (more := rewrite(client)):
            accepted += more
        return accepted * 200_000 >= mib * MIB

    until(3 * TIMEOUT, f"{mib} MiB of rewrites are accepted", is_done)


@contextlib.contextmanager
def rewriting(server):
    """Rewrites go on in the background, whether or not they are refused."""
    client, stop = rewriter(server), threading.Event()

    def rewrite_until_stopped():
        while not stop.wait(0.05):
            rewrite(client)

    with ThreadPoolExecutor() as pool:
        done = pool.submit(rewrite_until_stopped)
        try:
            yield
        finally:
            stop.set()
    done.result()


def doctor_warns(ensemble, about):
    findings = zk("doctor", "--connect", ensemble.hosts()).stdout
    require(re.search(about, findings), f"zk doctor reports {about!r}")


def rewriter_with_purging():
    """Rewrites of four times the volume's size go through, because the servers snapshot and purge early."""
    with deployment("rewriter") as ensemble, Bystanders(ensemble):
        rewrite_mib(rewriter(ensemble[3]), 1024)
        purges = [int(server.monitor("zk_early_purges")) for server in ensemble.servers]
        require(all(purges), f"early purges: {purges}")


def rewriter_without_purging(volumes=(256, 256, 256)):
    """With purging off, growth is refused until the operator runs `zk snapshot` and `zk purge`."""
    with deployment(f"no-purging-{volumes[0]}", PURGING_OFF, volumes=volumes) as ensemble, Bystanders(ensemble) as others:
        client = rewriter(ensemble[2])
        client.call([wire.create("/other")])
        with rewriting(ensemble[2]):
            until(TIMEOUT, "rewrites are refused", lambda: not rewrite(client, 1))
            replies = client.call([wire.get("/app/large"), wire.delete("/other")])
            require(not any(error for error, _ in replies), "reads and deletes work")
            for _ in range(5):
                others.carry_on()
            doctor_warns(ensemble, "WARNING +capacity .*dataDir of server 1")
        say("  free MiB:", [free_bytes(server) // MIB for server in ensemble.servers])
        low = [server for server in ensemble.servers if "zk purge --data-dir" in server.log()]
        require(low and all((volume(server) / "version-2/snapshot.0").exists() for server in low),
                "nothing was purged, and the log names the command")

        require(not zk("snapshot", "--connect", ensemble.hosts()).returncode, "zk snapshot")
        others.carry_on()
        require(not zk("snapshot", "--connect", ensemble.hosts()).returncode, "zk snapshot again")
        for server in ensemble.servers:
            purged = zk("purge", "--config", f"{server.directory}/zoo.cfg", "--retain", 1)
            require(not purged.returncode, purged.stderr.strip())
        until(TIMEOUT, "rewrites are accepted again", lambda: rewrite(client, 1))


def rewriter_with_small_followers():
    """The same, if only the followers run out of space."""
    rewriter_without_purging(volumes=(192, 192, 1024))


def full_at_start():
    """Servers whose disks are full of obsolete files heal at their start, or name the command that does."""
    with deployment("full-at-start", PURGING_OFF, volumes=(128, 128, 128)) as ensemble:
        client = rewriter(ensemble[3])
        for _ in range(7):
            rewrite(client, 20)
            require(not zk("snapshot", "--connect", ensemble.hosts()).returncode, "zk snapshot")
        ensemble.kill()
        for server in ensemble.servers:
            with contextlib.suppress(OSError), (volume(server) / "filler").open("wb", buffering=0) as filler:
                while filler.write(bytes(4096)):
                    pass
        manual, *automatic = ensemble.servers
        manual.start()
        require(manual.process.wait(TIMEOUT) == 3, "with purging off, the server does not start")
        manual.kill()
        command = re.search(r"`zk (purge[^`]*)`", manual.log())
        require(command and not zk(*command[1].split()).returncode, "the command in its error succeeds")
        for server in automatic:
            config = volume(server).with_name("zoo.cfg")
            config.write_text(config.read_text().replace(PURGING_OFF, ""))
        ensemble.start()
        for server in ensemble.servers:
            [(_, body)] = session(server).call([wire.get("/app/large")])
            require(wire.data_version(wire.split_get(body)[1]) == 140, f"{server} has every write")


def leak(client, operations, count):
    """Pipelines the next operations, and returns whether any was refused."""
    errors = {error for error, _ in client.call(itertools.islice(operations, count))}
    if errors - {0, NO_NODE, REFUSED}:
        raise Failed(f"unexpected errors: {errors}")
    return REFUSED in errors


def usage(server, budget):
    used, limit = (int(server.monitor(f"zk_{budget}_budget_{name}_bytes")) for name in ("used", "limit"))
    return used / limit


def node_leak():
    """A client leaks nodes. It is refused, the ensemble restarts at the limit, and the operator deletes the leak."""
    with deployment("node-leak", volumes=(2048, 2048, 2048)) as ensemble:
        with Bystanders(ensemble) as others:
            client, names = session(ensemble[1]), (f"/leak/{number}" for number in itertools.count())
            client.call([wire.create("/leak")])
            large, small = (wire.create(name, "x" * 4000) for name in names), map(wire.create, names)
            until(3 * TIMEOUT, "the tree is at 85% of its limit",
                  lambda: leak(client, large, 1000) or usage(ensemble[3], "tree") > 0.85)
            require(ensemble[3].monitor("zk_tree_budget_refusals") == "0", "nothing was refused yet")
            doctor_warns(ensemble, "% of maxTreeBytes")
            for operations in (large, small):
                until(TIMEOUT, "creates are refused", lambda operations=operations: leak(client, operations, 1000))
                leak(client, operations, 10_000)
                others.carry_on()
            refusal = re.search("refusing growth.*", ensemble[3].log())
            require(refusal and f"{client.id:#x}" in refusal[0] and "/leak (" in refusal[0],
                    "the log names the session and the subtree")
        ensemble.kill()
        ensemble.start()
        require("/leak" in zk("du", "/", "--connect", ensemble.hosts()).stdout, "after a restart, zk du finds the leak")
        deleted = zk("delete", "-r", "/leak", "--connect", ensemble.hosts())
        require(not deleted.returncode, f"zk delete -r {deleted.stderr}")
        require(not session(ensemble[1]).call([wire.create("/after", "x" * 500_000)])[0][0], "growth is accepted again")


def watch_leak():
    """A client leaks watches on each server in turn. It alone is disconnected."""
    with deployment("watch-leak") as ensemble, Bystanders(ensemble) as others:
        watches = ((wire.EXISTS, wire.text(f"/missing-{number:0400}") + b"\1") for number in itertools.count())
        for server in ensemble.servers:
            client = session(server)
            until(TIMEOUT, "the watches are at 85% of the session's limit",
                  lambda client=client, server=server: leak(client, watches, 500) or usage(server, "session_watches") > 0.85)
            doctor_warns(ensemble, f"server {server.sid} uses .*% of maxWatchBytesPerSession")
            with contextlib.suppress(wire.Gone):
                leak(client, watches, 100_000)
                raise Failed(f"{server} did not disconnect the client")
            until(TIMEOUT, "the watches are gone", lambda server=server: usage(server, "watches") < 0.1)
            require(f"{client.id:#x}" in server.log(), "the log names the session")
            require(not leak(session(server), watches, 100), f"another session on {server} can set watches")
            others.carry_on()


SCENARIOS = {scenario.__name__.replace("_", "-"): scenario for scenario in (
    rewriter_with_purging, rewriter_without_purging, rewriter_with_small_followers, full_at_start, node_leak, watch_leak)}


def main():
    if unknown := set(sys.argv[1:]) - set(SCENARIOS):
        raise Failed(f"unknown scenario {min(unknown)}; choose from {', '.join(SCENARIOS)}")
    for name in sys.argv[1:] or SCENARIOS:
        say(name)
        SCENARIOS[name]()


run(main)
