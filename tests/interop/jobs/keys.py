"""The jobs of each key run one at a time and in submission order, through retries and crashes."""

import json
import os
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "ensemble"))

from order import SCRIPT, check_order
from servers import WORK, Ensemble, Failed, run, say, until


def scenario(jobs: int, keys: int, cleanup: ExitStack) -> None:
    ensemble = Ensemble("job-keys", [os.environ["ZK_INTEROP_KIND"]] * 3)
    cleanup.callback(ensemble.kill)
    ensemble.start()
    log, length, limit = Path(WORK, "attempts"), jobs // keys, 120 + jobs / 10
    log.touch()
    workers: dict[str, subprocess.Popen[bytes]] = {}

    def command(verb: str, *args: str) -> list[str]:
        options = ["--connect", ensemble.hosts(), "--connect-timeout", "60s", "--session-timeout", "10s"]
        return [os.environ["ZK_INTEROP_CLI"], "job", verb, *options, *args]

    def call(verb: str, *args: str, stdin: str = "") -> str:
        return subprocess.run(command(verb, *args), input=stdin, check=True, stdout=subprocess.PIPE, text=True).stdout

    def start_worker(name: str) -> None:
        argv = command("work", "--name", name, "-j", "6", "--", "sh", "-c", SCRIPT, str(log))
        with Path(WORK, f"worker-{name}.log").open("w") as stderr:
            workers[name] = subprocess.Popen(argv, stderr=stderr)
        cleanup.callback(workers[name].wait)
        cleanup.callback(workers[name].kill)

    def submit(key: int) -> None:
        payloads = "".join(f"{number}\n" for number in range(length))
        call("submit", "--lines", "--id", f"k{key}", "--key", f"key-{key}", "--backoff", "50ms", stdin=payloads)

    def stats() -> dict:
        return json.loads(call("stats", "--json"))

    began = time.monotonic()
    for name in "abcd":
        start_worker(name)
    # The submissions overlap with the first crashes.
    submissions = cleanup.enter_context(ThreadPoolExecutor(10)).map(submit, range(keys))
    for step, victim in enumerate(["the ensemble's leader", "a worker", "the master"] * 2, 1):
        ended = keys * length * step // 8
        until(limit, f"{ended} jobs end", lambda ended=ended: log.read_bytes().count(b"end\n") >= ended)
        if victim == "the ensemble's leader":
            leader = ensemble.leader()
            leader.kill()
            leader.start()
            say(f"kill -9 {victim}")
            continue
        until(limit, "a live worker is master", lambda: stats()["master"] in workers)
        master = stats()["master"]
        workers.pop(master if victim == "the master" else min(workers.keys() - {master})).kill()
        count = log.read_bytes().count(b"end\n")
        say(f"kill -9 {victim} after {count} jobs")
        start_worker(f"w{step}")
    list(submissions)
    for key in range(keys):
        call("wait", f"k{key}-{length}", "--timeout", f"{limit:.0f}s")
    if (states := stats()["jobs"])["succeeded"] != keys * length:
        raise Failed(f"not every job succeeded: {states}")
    attempts = check_order(log, keys, length)
    say(f"{keys * length} jobs over {keys} keys in order: {attempts} attempts in {time.monotonic() - began:.0f} s")


def main() -> None:
    jobs, keys = map(int, filter(str.isdigit, sys.argv[1:]))
    with ExitStack() as cleanup:
        scenario(jobs, keys, cleanup)


run(main)
