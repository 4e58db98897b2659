"""The worker in the job format's documentation runs jobs for `zk job master`, and handles failures, cancellations and its crash."""

import json
import os
import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "ensemble"))

from servers import Ensemble, Failed, run, say, until

DOCUMENT = Path(__file__).resolve().parents[3] / "docs/reference/job-format.md"
HANDLER = 'report, result = {"outcome": "succeeded"}'


def expect(actual: object, expected: object) -> None:
    if actual != expected:
        raise Failed(f"expected {expected!r}, got {actual!r}")


def scenario(cleanup: ExitStack) -> None:
    ensemble = Ensemble("job-kazoo-worker", [os.environ["ZK_INTEROP_KIND"]] * 3)
    cleanup.callback(ensemble.kill)
    ensemble.start()
    program = DOCUMENT.read_text().split("```python\n")[2].split("```")[0].replace("127.0.0.1:2181", ensemble.hosts())
    expect((program.count(HANDLER), program.count("\n") <= 35), (1, True))
    program = program.replace(HANDLER, f"__import__('time').sleep(3 * (payload == b'slow')); {HANDLER}")

    def command(verb: str, *args: str) -> list[str]:
        return [os.environ["ZK_INTEROP_CLI"], "job", verb, "--connect", ensemble.hosts(), "--connect-timeout", "60s", *args]

    def call(verb: str, *args: str, stdin: bytes = b"", check: bool = True) -> bytes:
        return subprocess.run(command(verb, *args), input=stdin, check=check, stdout=subprocess.PIPE, timeout=90).stdout

    def status(job: str) -> dict:
        return json.loads(call("status", job, "--json"))

    def start(argv: list[str]) -> subprocess.Popen[bytes]:
        process = subprocess.Popen(argv)
        cleanup.callback(process.wait)
        cleanup.callback(process.kill)
        return process

    def submit_slow(job: str) -> None:
        call("submit", "slow", "--id", job, "--key", "k")
        until(60, f"{job} runs", lambda: status(job)["state"] == "running")

    start(command("master"))
    until(60, "the master runs", lambda: b"has job format" in subprocess.run(
        [os.environ["ZK_INTEROP_CLI"], "get", "/jobs/master", "--connect", ensemble.hosts()], capture_output=True, check=False).stdout)
    worker = start([sys.executable, "-c", program])
    expect(call("submit", "--lines", "--key", "k", "--wait", stdin=b"a\nb\nc\n"), b"A\nB\nC\n")
    expect(call("submit", "-", "--wait", stdin=b"x" * 5000), b"X" * 5000)
    expect(call("submit", "shard", "--shards", "3", "--final", "final", "--wait"), b"FINAL")

    call("submit", "-", "--id", "invalid", "--backoff", "10ms", "--max-attempts", "3", "--wait", stdin=b"\xff", check=False)
    failed = status("invalid")
    expect((failed["state"], failed["attempts"], "decode" in failed["error"]), ("failed", 3, True))

    submit_slow("cancelled")
    call("cancel", "cancelled")
    expect(call("submit", "next", "--key", "k", "--wait"), b"NEXT")
    expect(status("cancelled")["state"], "cancelled")

    submit_slow("interrupted")
    worker.kill()
    start([sys.executable, "-c", program])
    expect((call("wait", "interrupted"), status("interrupted")["attempts"]), (b"SLOW", 2))
    expect(json.loads(call("stats", "--json"))["jobs"]["succeeded"], 10)
    say("the kazoo worker ran, failed, gave up and took over jobs")


def main() -> None:
    with ExitStack() as cleanup:
        scenario(cleanup)


run(main)
