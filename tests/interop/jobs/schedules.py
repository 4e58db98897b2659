"""Schedules that fire every second submit no occurrence twice, and lose none against their policy."""

import json
import os
import subprocess
import sys
from contextlib import ExitStack
from datetime import UTC, datetime
from itertools import pairwise
from pathlib import Path

from kazoo.client import KazooClient
from kazoo.retry import KazooRetry

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "ensemble"))

from servers import Ensemble, Failed, run, say, until

ROUNDS = 3
DOCUMENT = Path(__file__).resolve().parents[3] / "docs/reference/job-format.md"


class Queue:
    """The `zk job` commands of one queue."""

    def __init__(self, hosts: str, cleanup: ExitStack) -> None:
        self.cleanup = cleanup
        self.options = ["--connect", hosts, "--connect-timeout", "60s", "--session-timeout", "4s"]

    def command(self, verb: str, *args: str) -> list[str]:
        return [os.environ["ZK_INTEROP_CLI"], "job", *verb.split(), *self.options, *args]

    def call(self, verb: str, *args: str) -> str:
        return subprocess.run(self.command(verb, *args), check=True, stdout=subprocess.PIPE, text=True).stdout

    def start_worker(self, name: str) -> subprocess.Popen[bytes]:
        process = subprocess.Popen(self.command("work", "--name", name, "-j", "4", "--", "tr", "a-z", "A-Z"))
        self.cleanup.callback(process.wait)
        self.cleanup.callback(process.kill)
        return process

    def jobs(self, schedule: str) -> list[dict]:
        return [job for job in json.loads(self.call("list", "--json")) if job["id"].startswith(f"{schedule}-")]


def second_of(job: dict) -> int:
    return int(datetime.strptime(job["id"].split("-")[1], "%Y%m%dT%H%M%SZ").replace(tzinfo=UTC).timestamp())


def check_occurrences(every: list[dict], latest: list[dict]) -> None:
    """The lists are in submission order, so an ID that was submitted again would be out of place."""
    for job in every + latest:
        if job["submitted_ms"] < 1000 * second_of(job):
            raise Failed(f"submitted early: {job}")
    if any(second_of(later) != second_of(earlier) + 1 for earlier, later in pairwise(every)):
        raise Failed(f"--missed all lost or repeated an occurrence: {[job['id'] for job in every]}")
    if any(second_of(later) <= second_of(earlier) for earlier, later in pairwise(latest)):
        raise Failed(f"--missed latest repeated an occurrence: {[job['id'] for job in latest]}")
    # The other schedule shows when a master was available. An occurrence that it got on time was not missed.
    submitted = {second_of(job) for job in latest}
    for job in every:
        on_time = job["submitted_ms"] < 1000 * second_of(job) + 200
        if on_time and min(submitted) < second_of(job) < max(submitted) and second_of(job) not in submitted:
            raise Failed(f"--missed latest lost the occurrence of {job['id']}, although a master was available")
    skipped = max(submitted) - min(submitted) + 1 - len(submitted)
    if skipped == 0:
        raise Failed("no occurrence was missed, so the policies were not exercised")
    say(f"all: {len(every)} consecutive occurrences; latest: {len(latest)} submitted, {skipped} missed in failovers")


def run_documented_program(hosts: str) -> None:
    program = DOCUMENT.read_text().split("```python\n")[1].split("```")[0].replace("127.0.0.1:2181", hosts)
    output = subprocess.run([sys.executable, "-c", program], check=True, stdout=subprocess.PIPE, timeout=60).stdout
    if output != b"HELLO\n":
        raise Failed(f"the kazoo program printed {output!r}")


def main() -> None:
    with ExitStack() as cleanup:
        ensemble = Ensemble("job-schedules", [os.environ["ZK_INTEROP_KIND"]] * 3)
        cleanup.callback(ensemble.kill)
        ensemble.start()
        observer = KazooClient(ensemble.hosts(), timeout=60, command_retry=KazooRetry(max_tries=60, max_delay=1))
        observer.start(60)
        cleanup.callback(observer.stop)
        queue = Queue(ensemble.hosts(), cleanup)
        for policy in ("all", "latest"):
            queue.call("schedule add", policy, "tick", "--cron", "* * * * * *", "--missed", policy)
        workers = {name: queue.start_worker(name) for name in map(str, range(ROUNDS + 1))}

        def wait_for_occurrences() -> None:
            count = len(queue.jobs("latest"))
            until(120, "three more occurrences", lambda: len(queue.jobs("latest")) >= count + 3)

        for _ in range(ROUNDS):
            wait_for_occurrences()
            say("kill -9 the master")
            workers.pop(observer.retry(observer.get, "/jobs/leader")[0].decode()).kill()
            until(120, "another master", lambda: json.loads(queue.call("stats", "--json"))["master"] in workers)
            wait_for_occurrences()
            say("kill -9 the ensemble's leader")
            leader = ensemble.leader()
            leader.kill()
            wait_for_occurrences()
            leader.start()
            ensemble.settle()
        run_documented_program(ensemble.hosts())
        for policy in ("all", "latest"):
            queue.call("schedule remove", policy)
        jobs = [queue.jobs("all"), queue.jobs("latest")]
        if any(queue.call("wait", job["id"], "--timeout", "2m") != "TICK" for job in jobs[0] + jobs[1]):
            raise Failed("an occurrence has a wrong result")
        check_occurrences(*jobs)


run(main)
