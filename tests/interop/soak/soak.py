"""Injects faults into three servers and three applications, and checks that no resource grows.

A restart would hide a leak. So the applications and server 3 run throughout, and that server is frozen where another would be killed.
"""

import json
import os
import random
import re
import signal
import subprocess
import sys
import time
from collections import Counter, defaultdict
from contextlib import ExitStack
from pathlib import Path
from statistics import median

from servers import Ensemble, Failed, run, say, until

CLIENT, MINUTES = sys.argv[1], float(sys.argv[2])
SETTINGS = ["snapCount=1000", "preAllocSize=1024", "autopurge.purgeInterval=5s", "znode.container.checkIntervalMs=1000"]
SERVER_METRICS = {"nodes": "zk_znode_count", "watches": "zk_watch_count", "sessions": "zk_global_sessions"}
PATIENCE = 60
# How far the median of the last quarter may exceed that of the second, in addition to a tenth. The first quarter is the warm-up.
NOISE = {"resident KiB": 1024, "heap KiB": 32, "disk KiB": 512, "nodes": 60}


def process_gauges(pid):
    status = dict(re.findall(r"(\w+):\s*(\d+)", Path(f"/proc/{pid}/status").read_text()))
    return {"resident KiB": int(status["RssAnon"]), "threads": int(status["Threads"]), "descriptors": len(os.listdir(f"/proc/{pid}/fd"))}


def server_gauges(server):
    # `find` tolerates the files that a purge removes meanwhile.
    listing = ["find", f"{server.directory}/data", "-ignore_readdir_race", "-type", "f", "-printf", "%k "]
    sizes = [int(size) for size in subprocess.check_output(listing).split()]
    metrics = {name: int(until(PATIENCE, f"{server} reports {key}", lambda key=key: server.monitor(key))) for name, key in SERVER_METRICS.items()}
    return process_gauges(server.process.pid) | metrics | {"files": len(sizes), "disk KiB": sum(sizes)}


def ask(client, line=""):
    print(line, file=client.stdin, flush=True)
    if not (reply := client.stdout.readline()):
        raise Failed(f"an application has exited with {client.wait()}")
    return json.loads(reply)


class Soak(ExitStack):
    def __init__(self, seed):
        super().__init__()
        self.random, self.ensemble = random.Random(seed), Ensemble("soak", ["ours"] * 3, SETTINGS, tick=200)
        self.clients, self.samples, self.sessions = [], defaultdict(list), set()

    def start(self):
        self.callback(self.ensemble.kill)
        self.ensemble.start()
        for number in "123":
            self.clients.append(subprocess.Popen([CLIENT, self.ensemble.hosts(), number], stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True))
            self.callback(self.clients[-1].kill)

    def reconnect(self):
        for client in self.clients:
            ask(client, "disconnect")

    def session_expiry(self):
        client = self.random.choice(self.clients)
        session = ask(client)["session"]
        client.send_signal(signal.SIGSTOP)
        time.sleep(2)
        leader = self.ensemble.leader()
        until(PATIENCE, "the session expires", lambda: (dump := leader.word("dump")) and f"{session:#x}" not in dump)
        client.send_signal(signal.SIGCONT)
        until(PATIENCE, "the application has a new session", lambda: ask(client)["session"] not in (0, session))

    def leader_failure(self):
        leader = self.ensemble.leader()
        fail, repair = (leader.pause, leader.resume) if leader.sid == 3 else (leader.kill, leader.start)
        fail()
        self.ensemble.settle(servers=[server for server in self.ensemble.servers if server is not leader])
        repair()

    def quorum_loss(self):
        for server in self.ensemble.servers[:2]:
            server.kill()
        time.sleep(self.random.uniform(0, 3))
        for server in self.ensemble.servers[:2]:
            server.start()

    def rolling_restart(self, count=2):
        for server in self.ensemble.servers[:count]:
            server.stop()
            server.start()
            self.ensemble.settle()

    def recover(self):
        """Waits until every activity of every application works again."""
        self.ensemble.settle()
        before = [ask(client)["done"] for client in self.clients]
        for client, done in zip(self.clients, before, strict=True):
            for name, count in done.items():
                until(PATIENCE, f"more {name}", lambda client=client, name=name, count=count: ask(client)["done"][name] > count + 3)
            until(PATIENCE, "all lasting providers are listed", lambda client=client: ask(client)["lasting_providers"] == 3)
        until(PATIENCE, "the lasting latch has one leader", lambda: sum(ask(client)["is_leader"] for client in self.clients) == 1)

    def sample(self):
        """Measures at rest, because what is in progress depends on the machine's load."""
        for client in self.clients:
            ask(client, "pause")
        time.sleep(0.3)
        gauges = {f"server {server.sid}": server_gauges(server) for server in self.ensemble.servers}
        # The clients take their watches from server to server.
        gauges["ensemble"] = {"watches": sum(values.pop("watches") for values in gauges.values())}
        for number, client in enumerate(self.clients, 1):
            reply = ask(client)
            self.sessions.add(reply["session"])
            gauges[f"client {number}"] = process_gauges(client.pid) | reply["gauges"]
        # The master of the job queue has more of these, and that role moves from client to client.
        clients = [gauges[f"client {number}"] for number in "123"]
        for name in ("heap KiB", "tasks", "watches"):
            for rank, value in zip(("lowest", "middle", "highest"), sorted(values.pop(name) for values in clients), strict=True):
                gauges.setdefault(f"{rank} client", {})[name] = value
        for client in self.clients:
            ask(client, "resume")
        for process, values in gauges.items():
            for name, value in values.items():
                self.samples[process, name].append(value)

    def check_growth(self):
        grown = []
        print("The median of each quarter of the run:")
        for (process, name), values in self.samples.items():
            quarters = [median(values[len(values) * n // 4:len(values) * (n + 1) // 4]) for n in range(4)]
            print(f"{process:14} {name:18}", *(f"{value:8.0f}" for value in quarters))
            if quarters[3] > 1.1 * quarters[1] + NOISE.get(name, 2):
                grown.append(f"{name} of {process}")
        if grown:
            raise Failed(f"these have grown: {', '.join(grown)}")


def main():
    seed, end, counts = int(os.environ.get("ZK_SEED", "1")), time.monotonic() + 60 * MINUTES, Counter()
    with Soak(seed) as soak:
        soak.start()
        soak.recover()
        faults = [soak.reconnect, soak.session_expiry, soak.leader_failure, soak.quorum_loss, soak.rolling_restart]
        while not counts or time.monotonic() < end:
            for fault in soak.random.sample(faults, len(faults)):
                say(fault.__name__)
                fault()
                soak.recover()
                soak.sample()
                counts["faults"] += 1
        soak.rolling_restart(3)
        soak.recover()
        soak.ensemble.check_logs()
        soak.check_growth()
        for client in soak.clients:
            counts.update(ask(client)["done"])
        print(f"nothing grew beyond its allowance in {MINUTES:g} minutes: {len(soak.sessions)} sessions,", ", ".join(f"{n} {name}" for name, n in counts.items()))


run(main)
