"""Replaces the workers of a busy queue one at a time: from the previous release to this one, which converts it.

Usage: upgrade.py HOSTS PREVIOUS_ZK ZK DIRECTORY
"""

import itertools
import json
import subprocess
import sys
import time
from collections.abc import Callable
from contextlib import ExitStack
from datetime import UTC, datetime
from pathlib import Path

from order import SCRIPT, check_order

HOSTS, PREVIOUS, CURRENT, DIRECTORY = sys.argv[1:]
KEYS, JOBS_PER_STEP = 8, 10
# Above 1,000 jobs, clients of this release rely on the master's catalog.
SHARDS = 1000


def command(zk: str, verb: str, *args: str) -> list[str]:
    return [zk, "job", *verb.split(), "--connect", HOSTS, "--session-timeout", "30s", *args]


def call(zk: str, verb: str, *args: str, stdin: str = "") -> str:
    argv = command(zk, verb, *args)
    return subprocess.run(argv, input=stdin, check=True, stdout=subprocess.PIPE, text=True, timeout=300).stdout


def listing(zk: str) -> list[dict]:
    return json.loads(call(zk, "list", "--json"))


def stats(zk: str) -> dict:
    return json.loads(call(zk, "stats", "--json"))


def until(what: str, is_true: Callable[[], bool]) -> None:
    deadline = time.monotonic() + 120
    while not is_true():
        if time.monotonic() > deadline:
            sys.exit(f"timed out before {what}")
        time.sleep(0.2)


def check_occurrences(jobs: list[dict]) -> int:
    ids = [job["id"] for job in jobs if job["id"].startswith("tick-")]
    seconds = [datetime.strptime(name, "tick-%Y%m%dT%H%M%SZ").replace(tzinfo=UTC).timestamp() for name in ids]
    if len(ids) < 2 or any(later != earlier + 1 for earlier, later in itertools.pairwise(seconds)):
        sys.exit(f"an occurrence was lost or repeated: {ids}")
    return len(ids)


def scenario(cleanup: ExitStack) -> None:
    log = Path(DIRECTORY, "attempts")
    log.touch()
    workers: dict[str, subprocess.Popen[bytes]] = {}
    names = (f"w{number}" for number in itertools.count())
    steps = Path(DIRECTORY, "steps")
    script = f"""case $ZK_JOB_ID in steps-*)
        zk=$(readlink /proc/$PPID/exe)
        $zk job step note -- sh -c 'echo "$ZK_JOB_ID" >>{steps}' && $zk job sleep nap 2s; exit;;
        name:*) exit 0;; esac
        [ -n "$ZK_JOB_KEY" ] || exit 0{SCRIPT}"""

    def start_worker(zk: str) -> None:
        name = next(names)
        argv = command(zk, "work", "--name", name, "-j", "4", "--", "sh", "-c", script, str(log))
        with Path(DIRECTORY, f"{name}.log").open("w") as stderr:
            workers[name] = subprocess.Popen(argv, stderr=stderr)
        cleanup.callback(workers[name].wait)
        cleanup.callback(workers[name].kill)

    for _ in range(3):
        start_worker(PREVIOUS)
    call(PREVIOUS, "submit", "", "--id", "old", "--shards", str(SHARDS), "--final", "", "--wait")
    call(PREVIOUS, "schedule add", "tick", "", "--cron", "* * * * * *", "--missed", "all")
    releases = [PREVIOUS] + [CURRENT] * 5
    for step, zk in enumerate(releases):
        # The last worker of the previous release stops in step 3, while both releases have jobs waiting.
        client = PREVIOUS if step < 3 else CURRENT
        payloads = "".join(f"{step * JOBS_PER_STEP + number}\n" for number in range(JOBS_PER_STEP))
        for key in range(KEYS):
            options = ["--id", f"k{key}-{step}", "--key", f"key-{key}", "--backoff", "50ms"]
            call(client, "submit", "--lines", *options, stdin=payloads)
        call(client, "submit", "", "--id", f"after-{step}", "--after", f"k0-{step}-{JOBS_PER_STEP}", "--after", "old")
        call(client, "submit", "", "--id", f"steps-{step}", "--max-attempts", "1000")
        call(CURRENT, "submit", "", "--id", f"report-{step}", "--after-finished", f"steps-{step}")
        call(client, "submit", "", "--id", "name", "--debounce", "100ms")
        oldest = workers.pop(next(iter(workers)))
        oldest.terminate()
        if oldest.wait(120) != 0:
            sys.exit("a worker failed to drain")
        start_worker(zk)
        if step != 2:
            call(CURRENT, "wait", f"after-{step}")
    call(CURRENT, "schedule remove", "tick")
    until("every job has succeeded", lambda: all(job["state"] == "succeeded" for job in listing(CURRENT)))

    jobs = listing(CURRENT)
    if subprocess.run(command(PREVIOUS, "submit", "", "--id", "late"), check=False, timeout=60).returncode == 0:
        sys.exit("the previous release has submitted a job to the converted queue")
    check_order(log, KEYS, len(releases) * JOBS_PER_STEP)
    if sorted(steps.read_text().split()) != [f"steps-{step}" for step in range(len(releases))]:
        sys.exit(f"a recorded step was repeated: {steps.read_text()}")
    occurrences = check_occurrences(jobs)
    call(CURRENT, "limit", "--retained-jobs", "10")
    until("the limit applies to the jobs of both releases", lambda: len(listing(CURRENT)) == 10)
    print(f"{len(releases)} replaced workers kept {len(jobs)} jobs, their keys and {occurrences} occurrences", file=sys.stderr)


with ExitStack() as stack:
    scenario(stack)
