"""Well-behaved applications that run throughout a trial, and must not be harmed."""

import itertools
import os
import subprocess
import threading
import time
from collections import Counter
from collections.abc import Callable
from pathlib import Path

from findings import Findings
from hosts import Hosts

ZK = os.environ["ZK_INTEROP_CLI"]
# How long an application waits for a lock, a leader, a cache or a job, in seconds.
PATIENCE = 45
PROBES = ("curator-latch", "curator-watch", "curator-lock", "curator-election", "curator-cache", "zk-lock-holder", "zk-lock", "zk-job")


def zk(*arguments: str, **options: object) -> str | None:
    """Runs `zk`, and returns why it failed, or None."""
    try:
        done = subprocess.run([ZK, *arguments], capture_output=True, text=True, timeout=PATIENCE, check=False, **options)
    except subprocess.TimeoutExpired:
        return f"no result within {PATIENCE} s"
    return f"status {done.returncode}: {done.stderr.strip()[-300:]}" if done.returncode else None


class Bystanders:
    PERMANENT_PATHS = ("/catalog/299", "/signal")

    def __init__(self, hosts: Hosts, findings: Findings) -> None:
        self.findings, self.directory, self.stopped = findings, Path(hosts.directory), False
        self.attempts: Counter[str] = Counter()
        self.processes: list[subprocess.Popen[str]] = []
        connect = ["--connect", hosts.hosts(), "--connect-timeout", f"{PATIENCE}s", "--session-timeout", "30s"]
        curator = self.spawn("curator", "java", "-Xmx128m", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-Dlog4j2.level=OFF",
                             "-cp", os.environ["ZK_INTEROP_CLASSPATH"], "Bystander", hosts.hosts(), str(PATIENCE))
        threading.Thread(target=self.follow, args=[curator], daemon=True).start()
        self.spawn("worker", ZK, "job", "work", *connect, "--", "cat")
        holder = self.spawn("holder", ZK, "lock", *connect, "/held", "--", "sh", "-c", "echo && exec sleep infinity")
        holder.stdout.readline()
        self.repeat("zk-lock-holder", lambda _: None if holder.poll() is None else f"exited: {self.log('holder')[-300:]}")
        self.repeat("zk-lock", lambda number: zk("lock", *connect, f"/zk-locks/{number}", "--", "true"))
        self.repeat("zk-job", lambda number: zk("job", "submit", *connect, "--lines", "--wait", input=f"{number}\n"))

    def spawn(self, name: str, *command: str) -> subprocess.Popen[str]:
        with (self.directory / f"{name}.log").open("w") as log:
            self.processes.append(subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=log, text=True))
        return self.processes[-1]

    def log(self, name: str) -> str:
        return (self.directory / f"{name}.log").read_text().strip()

    def record(self, probe: str, failure: str | None) -> None:
        if failure and not self.stopped:
            self.findings.add(probe, failure)
        self.attempts[probe] += 1

    def follow(self, curator: subprocess.Popen[str]) -> None:
        for line in curator.stdout:
            probe, _, outcome = line.strip().partition(" ")
            if probe in PROBES:
                self.record(probe, None if outcome == "ok" else outcome)

    def repeat(self, probe: str, attempt: Callable[[int], str | None]) -> None:
        def loop() -> None:
            for number in itertools.takewhile(lambda _: not self.stopped, itertools.count()):
                self.record(probe, attempt(number))
                time.sleep(1)

        threading.Thread(target=loop, daemon=True).start()

    def pending(self, since: Counter[str]) -> list[str]:
        """The probes that have neither failed nor made a whole attempt since `attempts` had these counts."""
        return [probe for probe in PROBES if self.attempts[probe] < since[probe] + 2 and not self.findings.has(probe)]

    def stop(self) -> None:
        self.stopped = True
        for process in self.processes:
            process.kill()
