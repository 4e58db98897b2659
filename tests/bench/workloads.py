"""Runs the job workloads in interleaved rounds, and prints a Markdown table. `workloads` starts it.

A peer is a program that reads one command per line and replies with one line. It exits at the first wrong result.

    work QUEUE SLOTS WORKERS FAILURES MILLIS                            ready
                                    starts workers, which fail the first attempts of each job, and are replaced after MILLIS unless it is 0
    stop                            stops them                          HANDLER_CALLS
    jobs QUEUE IN_FLIGHT MILLIS     runs one job, then the timed ones   TIMED_JOBS MICROS MEDIAN_MICROS
    blocked QUEUE JOBS MILLIS       blocks JOBS jobs, then as `jobs`    TIMED_JOBS MICROS MEDIAN_MICROS
    bulk QUEUE SIZE MILLIS          submits batches of SIZE jobs        TIMED_JOBS MICROS 0
    storm QUEUE JOBS MILLIS         runs batches with a short backoff   TIMED_JOBS MICROS 0
    keys QUEUE KEYS MILLIS          runs batches of two jobs per key    TIMED_JOBS MICROS 0
    fan-out QUEUE SHARDS MILLIS     runs fan-outs with a final job      TIMED_JOBS MICROS 0
    steps QUEUE JOBS MILLIS         runs batches of jobs with 10 steps  TIMED_JOBS MICROS 0

The backlog rows have a fixed number of jobs, whose payloads are their number and BYTES of padding.

    prepare QUEUE                   connects, and updates statistics    ready
    submit QUEUE JOBS BYTES         submits them, 1,000 at a time       MICROS
    drain QUEUE JOBS BYTES SLOTS MILLIS                                 JOBS_RUN_ONCE MICROS HANDLER_MICROS SPAN_MICROS
                                    runs a worker until JOBS handlers have slept for MILLIS, and stops it gracefully. The span is
                                    from the first handler's start to the last one's end; without a sleep, the last two are 0
    remove QUEUE JOBS               deletes them                        UNFINISHED_JOBS
"""

import argparse
import itertools
import os
import select
import shlex
import socket
import statistics
import subprocess
import sys
from contextlib import ExitStack, suppress
from dataclasses import dataclass, replace
from pathlib import Path

WORKER_CONCURRENCY = 100
STEPS_PER_JOB = 10
REPLY_TIMEOUT = 300
BACKLOG_COMMANDS = ("submit", "drain")
BACKLOG_WARMUP_SHARE = 0.2
GRAPHILE_LOCAL_QUEUES = (2000, 10_000)
NAMES = (f"bench-{number}" for number in itertools.count())


@dataclass(frozen=True)
class Row:
    title: str
    command: str
    size: int
    is_latency: bool = False
    workers: int = 1
    failures: int = 0
    lifetime_ms: int = 0
    slots: int = 1000
    padding: int = 0
    sleep_ms: int = 0

    def scaled(self, factor: float) -> Row:
        size = max(round(self.size * factor), min(self.size, 2))
        return replace(self, title=self.title.format(size), size=size)

    def format(self, value: float) -> str:
        if self.sleep_ms:
            return f"{value:.1%}"
        return f"{value:.2f}" if self.is_latency else f"{value:,.0f}"


ROWS = {
    "jobs": Row("jobs per second", "jobs", 500),
    "bulk": Row("jobs per second, submitted {:,} at a time", "bulk", 1000),
    "latency": Row("one job at a time, p50 in ms", "jobs", 1, is_latency=True),
    "keys": Row("jobs per second, {:,} keys", "keys", 10_000),
    "fan-out": Row("jobs per second, fan-outs of {:,}", "fan-out", 1000),
    "storm": Row("jobs per second, {:,} that fail twice on 30 workers", "storm", 10_000, workers=30, failures=2),
    "deployment": Row("jobs per second while 5 workers restart every 2 s", "jobs", 500, workers=5, lifetime_ms=2000),
    "blocked": Row("jobs per second beside {:,} blocked jobs", "blocked", 100_000),
    "steps": Row("steps per second, {:,} jobs of 10 at a time", "steps", 1000),
    "drain-1000": Row("jobs finished per second, {:,} waiting, 1,000 slots", "drain", 100_000),
    "drain-24": Row("jobs finished per second, {:,} waiting, 24 slots", "drain", 50_000, slots=24),
    "drain-1k": Row("jobs finished per second, {:,} of 1 KB waiting, 24 slots", "drain", 50_000, slots=24, padding=1000),
    "submit": Row("jobs submitted per second, {:,} without a worker", "submit", 100_000),
    "busy": Row("time of 24 slots in handlers, {:,} jobs of 5 ms", "drain", 10_000, slots=24, sleep_ms=5),
}


def stat_fields(pid: int) -> list[str]:
    return Path(f"/proc/{pid}/stat").read_text(errors="replace").rpartition(")")[2].split()


def cpu_micros(pid: int) -> float:
    """The CPU time of a process and its children, including those that have ended."""
    while True:
        fields, ticks = stat_fields(pid), 0
        for other in filter(str.isdigit, os.listdir("/proc")):
            with suppress(FileNotFoundError, ProcessLookupError, PermissionError):
                if (child := stat_fields(int(other)))[1] == str(pid):
                    ticks += sum(map(int, child[11:15]))
        # A child that was reaped meanwhile has moved its time to the parent.
        if stat_fields(pid)[13:15] == fields[13:15]:
            return (ticks + sum(map(int, fields[11:15]))) * 1e6 / os.sysconf("SC_CLK_TCK")


def call(process: subprocess.Popen, command: str, seconds: float = 0) -> list[str]:
    print(command, file=process.stdin, flush=True)
    if not select.select([process.stdout], [], [], seconds + REPLY_TIMEOUT)[0]:
        sys.exit(f"{process.args[0]} did not reply to '{command}'")
    return process.stdout.readline().split() or sys.exit(f"{process.args[0]} failed during '{command}'")


class System:
    """A running server, and the peer processes that use it."""

    def __init__(self, stack: ExitStack, name: str, port: str, pid: str, command: str, *, warmup: float, has_mntr=True):
        self.stack, self.name, self.port, self.warmup, self.has_mntr = stack, name, int(port), warmup, has_mntr
        self.command = [*shlex.split(command), f"127.0.0.1:{port}"]
        self.server_pid = int(pid)
        self.processes: dict[str, subprocess.Popen] = {}

    def process(self, role: str) -> subprocess.Popen:
        if role not in self.processes:
            process = subprocess.Popen(self.command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
            self.stack.enter_context(process)
            self.stack.callback(process.kill)
            self.processes[role] = process
        return self.processes[role]

    def usage(self, roles: list[str]) -> dict[str, float]:
        """The CPU time and the requests so far."""
        usage = {"server µs": cpu_micros(self.server_pid)}
        usage |= {f"{role} µs": cpu_micros(self.process(role).pid) for role in roles}
        if self.has_mntr:
            with socket.create_connection(("127.0.0.1", self.port)) as connection:
                connection.sendall(b"mntr")
                values = dict(line.split("\t", 1) for line in connection.makefile() if "\t" in line)
            usage |= {"reads": int(values["zk_cnt_readlatency"]), "writes": int(values["zk_cnt_updatelatency"])}
        return usage

    def measure(self, row: Row, seconds: float, label: str) -> float:
        if row.command in BACKLOG_COMMANDS:
            return self.measure_backlog(row, label)
        name = next(NAMES)
        roles = ["client", "worker"]
        os.sync()
        fleet = f"{WORKER_CONCURRENCY // row.workers} {row.workers} {row.failures} {row.lifetime_ms}"
        call(self.process("worker"), f"work {name} {fleet}")
        before = self.usage(roles)
        reply = call(self.process("client"), f"{row.command} {name} {row.size} {seconds * 1000:.0f}", seconds)
        after = self.usage(roles)
        count, micros, last = map(int, reply)
        total = count + 1
        if (calls := int(call(self.process("worker"), "stop")[0])) != total * (row.failures + 1):
            sys.exit(f"{self.name} called the handler {calls} times for {total} jobs")
        count *= STEPS_PER_JOB if row.command == "steps" else 1
        value = last / 1000 if row.is_latency else count * 1e6 / micros
        self.log(row, label, value, total, before, after)
        return value

    def measure_backlog(self, row: Row, label: str) -> float:
        """Submits jobs, drains them and removes them. The row's command says which step counts."""
        name = next(NAMES)

        def step(role: str, command: str) -> tuple[list[int], dict[str, float], dict[str, float]]:
            call(self.process(role), f"prepare {name}")
            os.sync()
            before = self.usage([role])
            return list(map(int, call(self.process(role), command))), before, self.usage([role])

        jobs = f"{name} {row.size} {row.padding}"
        (submit_micros,), *submit_usage = step("client", f"submit {jobs}")
        (once, micros, handler_micros, span_micros), *usage = step("worker", f"drain {jobs} {row.slots} {row.sleep_ms}")
        if once != row.size:
            sys.exit(f"{self.name} ran {once} of {row.size} jobs exactly once")
        if unfinished := int(call(self.process("client"), f"remove {name} {row.size}")[0]):
            sys.exit(f"{self.name} had not stored the success of {unfinished} of {row.size} jobs when its worker stopped")
        if row.command == "submit":
            micros, usage = submit_micros, submit_usage
        value = row.size * 1e6 / micros
        before, after = usage
        if row.sleep_ms:
            value = handler_micros / (row.slots * span_micros)
            before["µs asleep"], after["µs asleep"] = 0, handler_micros
        self.log(row, label, value, row.size, before, after)
        return value

    def log(self, row: Row, label: str, value: float, total: int, before: dict[str, float], after: dict[str, float]) -> None:
        costs = ", ".join(f"{(after[key] - before[key]) / total:.1f} {key}" for key in before)
        print(f"{label}, {self.name}, {row.title}: {row.format(value)}; each: {costs}", file=sys.stderr)


def summary(values: list[float], show) -> str:
    return f"{show(statistics.median(values))} ({show(min(values))}–{show(max(values))})"


def compare(row: Row, systems: list[System], args: argparse.Namespace) -> str:
    """Measures one row. The first system is ours."""
    warmup_row = row.scaled(min(BACKLOG_WARMUP_SHARE * args.warmup, 1)) if row.command in BACKLOG_COMMANDS else row
    for system in systems:
        system.measure(warmup_row, max(system.warmup * args.warmup, 0.1), "warm-up")
    samples = {system: [] for system in systems}
    for number in range(args.rounds):
        first = number % len(systems)
        for system in systems[first:] + systems[:first]:
            samples[system].append(system.measure(row, args.seconds, f"round {number + 1}"))
    ours = samples.pop(systems[0])
    cells = [row.title, summary(ours, row.format)]
    if samples:
        # The peer is represented by its best configuration.
        best = (min if row.is_latency else max)(samples, key=lambda system: statistics.median(samples[system]))
        ratios = [our / their for our, their in zip(ours, samples[best])]
        cells += [summary(samples[best], row.format), summary(ratios, "{:.2f}".format), best.name]
    return f"| {' | '.join(cells)} |"


def main() -> None:
    parser = argparse.ArgumentParser(prog="workloads")
    for system in ("--ours", "--bullmq", "--graphile", "--river"):
        parser.add_argument(system, nargs=4, help=argparse.SUPPRESS)  # name, port, server's process ID, peer's command
    parser.add_argument("--rows", default=",".join(ROWS), help="default: %(default)s")
    parser.add_argument("--rounds", type=int, default=5, help="default: %(default)s")
    parser.add_argument("--seconds", type=float, default=2, help="length of each measurement; default: %(default)s")
    parser.add_argument("--warmup", type=float, default=1, help="factor for the warm-up times; default: %(default)s")
    parser.add_argument("--scale", type=float, default=1, help="factor for the sizes, up to 1; default: %(default)s")
    args = parser.parse_args()
    if unknown := set(args.rows.split(",")) - set(ROWS):
        parser.error(f"unknown rows {sorted(unknown)}; choose from {', '.join(ROWS)}")
    if args.rounds < 1 or args.seconds < 0.1:
        parser.error("--rounds must be at least 1, and --seconds at least 0.1")
    if not 0 < args.scale <= 1:
        parser.error("--scale must be above 0 and at most 1")

    with ExitStack() as stack:
        ours = System(stack, *args.ours, warmup=1)
        bullmq: list[System] = []
        peers = dict.fromkeys(["jobs", "bulk", "storm", "keys", "fan-out"], bullmq) | {"blocked": [], "steps": []}
        if args.bullmq:
            name, port, pid, command = args.bullmq
            for note, flag in ("", ""), (", auto-pipelining", " --pipelining"):
                bullmq.append(System(stack, name + note, port, pid, command + flag, warmup=5, has_mntr=False))
        postgres: list[System] = []
        if args.graphile:
            name, port, pid, command = args.graphile
            for size in GRAPHILE_LOCAL_QUEUES:
                note = f", local queue of {size:,}"
                postgres.append(System(stack, name + note, port, pid, f"{command} {size}", warmup=0, has_mntr=False))
        if args.river:
            postgres.append(System(stack, *args.river, warmup=0, has_mntr=False))
        peers |= dict.fromkeys(BACKLOG_COMMANDS, bullmq + postgres)
        rows = [ROWS[name].scaled(args.scale) for name in args.rows.split(",")]
        lines = [compare(row, [ours, *peers[row.command]], args) for row in rows]
    if any(peers.values()):
        print("| | zk-recipes | peer | ratio | peer's versions |\n|---|--:|--:|--:|---|")
    else:
        print("| | zk-recipes |\n|---|--:|")
    print("\n".join(lines))


main()
